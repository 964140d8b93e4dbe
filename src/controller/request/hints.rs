//! Parses the annotations that steer a Service to particular nodes. Performs no I/O.

use std::collections::BTreeSet;

use super::annotations::Annotations;
use super::{AUTO_INTERFACE, ServiceObject};
use vipcast_base::annotations::{FAIL_BACK, INTERFACE, NODE_SELECTOR, PREFERRED_NODES};
use vipcast_base::labels::{MAX_REQUIREMENTS, Selector};
use vipcast_base::message::Message;
use vipcast_ownership_core::placement::hints::{Hints, MAX_ITEMS};
use vipcast_settings::{is_dns_subdomain, listed};

/// Parses the annotations. An invalid one adds to `errors` and keeps its value from `previous`.
pub(crate) fn read(object: &ServiceObject, previous: &Hints, errors: &mut Vec<Message>) -> Hints {
    let mut annotations = Annotations { object, errors };
    let selector = parse_selector(&mut annotations);
    let preferred = parse_preferred_nodes(&mut annotations);
    Hints {
        selector: selector.unwrap_or_else(|| previous.selector.clone()),
        preferred: preferred.unwrap_or_else(|| previous.preferred.clone()),
        fails_back: annotations.switch(FAIL_BACK).unwrap_or(previous.fails_back),
        selects_interface: annotations.text(INTERFACE) == AUTO_INTERFACE,
        // Reconciliation derives these from the endpoints, the advertisements and the other Services.
        egress_nodes: BTreeSet::new(),
        vlan_parent: None,
        groups: None,
        is_guest: false,
    }
}

fn parse_selector(annotations: &mut Annotations<'_>) -> Option<Selector> {
    let text = annotations.text(NODE_SELECTOR);
    annotations.check_length(NODE_SELECTOR, Selector::count_requirements(text), MAX_REQUIREMENTS, "terms")?;
    Selector::parse(text).or_else(|| annotations.invalid(NODE_SELECTOR, text, "a label selector such as rack=a,edge"))
}

fn parse_preferred_nodes(annotations: &mut Annotations<'_>) -> Option<Vec<String>> {
    let text = annotations.text(PREFERRED_NODES);
    let nodes: Vec<String> = listed(text).map(str::to_lowercase).collect();
    annotations.check_length(PREFERRED_NODES, nodes.len(), MAX_ITEMS, "nodes")?;
    if !nodes.iter().all(|node| is_dns_subdomain(node)) {
        let expected = format!("up to {MAX_ITEMS} node names, separated by commas");
        return annotations.invalid(PREFERRED_NODES, text, &expected);
    }
    Some(nodes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_annotation_keeps_its_previous_value() {
        let parse = |values: [&str; 3], previous: &Hints| {
            let keys = [NODE_SELECTOR, PREFERRED_NODES, FAIL_BACK].map(str::to_owned);
            let annotations = keys.into_iter().zip(values.map(str::to_owned)).collect();
            let mut errors = Vec::new();
            (read(&ServiceObject { annotations, ..ServiceObject::default() }, previous, &mut errors), errors)
        };
        let (valid, errors) = parse(["rack=a", "N2, n1", "true"], &Hints::default());
        assert_eq!((["n2", "n1", "n3"].map(|node| valid.preference(node)), errors), ([0, 1, MAX_ITEMS], Vec::new()));
        let (kept, errors) = parse(["rack: a", "n1 n2", "yes"], &valid);
        assert_eq!((&kept, errors.len()), (&valid, 3));
        assert_eq!(errors[2], "vipcast.io/fail-back: \"yes\" is invalid and has no effect; expected true or false");
    }

    #[test]
    fn a_list_that_is_too_long_is_reported_with_its_limit() {
        let errors = |key: &str, item: &str, count: usize| {
            let annotations = [(key.to_owned(), vec![item; count].join(","))].into();
            let mut errors = Vec::new();
            read(&ServiceObject { annotations, ..ServiceObject::default() }, &Hints::default(), &mut errors);
            errors
        };
        for (key, item, noun) in [(NODE_SELECTOR, "rack in (a,b)", "terms"), (PREFERRED_NODES, "n1", "nodes")] {
            assert_eq!(errors(key, item, 32), [""; 0]);
            assert_eq!(errors(key, item, 33), [format!("{key}: has 33 {noun}, so it has no effect; the limit is 32")]);
        }
    }
}
