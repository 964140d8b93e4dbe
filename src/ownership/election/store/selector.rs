//! Evaluates Kubernetes selectors on the client, for the stores that cannot filter: etcd and the member election.

use k8s_openapi::api::coordination::v1::Lease;

use crate::integrations::kube::Selector;

/// Whether `select` matches `lease`. A label selector must consist of one requirement.
pub(super) fn is_selected(select: &Selector, lease: &Lease) -> bool {
    match select {
        Selector::Named(name) => lease.metadata.name.as_ref() == Some(name),
        Selector::Labels(selector) => {
            lease.metadata.labels.iter().flatten().any(|(key, value)| selects_label(selector, key, value))
        }
        Selector::All => true,
    }
}

/// Whether a selector of the form `key=value` or `key in (one,other)` matches this label.
fn selects_label(selector: &str, key: &str, value: &str) -> bool {
    let Some(condition) = selector.strip_prefix(key) else { return false };
    match condition.strip_prefix(" in (").and_then(|list| list.strip_suffix(')')) {
        Some(list) => list.split(',').any(|listed| listed == value),
        None => condition.strip_prefix('=') == Some(value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selector_matches_one_value_or_any_of_a_list() {
        let matches = |selector| ["a", "a-1", "b"].map(|value| selects_label(selector, "key", value));
        assert_eq!(matches("key=a"), [true, false, false]);
        assert_eq!(matches("key in (a,a-1)"), [true, true, false]);
        assert_eq!(matches("keys=a"), [false; 3]);
    }
}
