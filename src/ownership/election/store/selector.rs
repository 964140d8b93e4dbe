//! Evaluates Kubernetes selectors on the client, for the stores that cannot filter: etcd and the member election.

use k8s_openapi::api::coordination::v1::Lease;

use vipcast_base::labels::{self, Labels};
use vipcast_integrations::kube::Selector;

/// Whether `select` matches `lease`. An invalid label selector matches nothing.
pub(super) fn is_selected(select: &Selector, lease: &Lease) -> bool {
    match select {
        Selector::Named(name) => lease.metadata.name.as_ref() == Some(name),
        Selector::Labels(text) => {
            let no_labels = Labels::new();
            let labels = lease.metadata.labels.as_ref().unwrap_or(&no_labels);
            labels::Selector::parse(text).is_some_and(|selector| selector.matches(Some(labels)))
        }
        Selector::All => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selector_matches_one_value_or_any_of_a_list() {
        let leases = [Some("a"), Some("a-1"), Some("b"), None].map(|value| {
            let mut lease = Lease::default();
            lease.metadata.labels = value.map(|value| [("vipcast.io/key".to_owned(), value.to_owned())].into());
            lease
        });
        let matches =
            |text: &str| leases.each_ref().map(|lease| is_selected(&Selector::Labels(text.to_owned()), lease));
        assert_eq!(matches("vipcast.io/key=a"), [true, false, false, false]);
        assert_eq!(matches("vipcast.io/key in (a,a-1)"), [true, true, false, false]);
        assert_eq!(matches("vipcast.io/keys=a"), [false; 4]);
    }
}
