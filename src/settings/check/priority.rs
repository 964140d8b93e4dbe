//! Validates the node priority and the fail-back delay.
//!
//! Among equally healthy nodes, the one with the highest priority takes over the control-plane VIP. With fail-back, it
//! also takes the VIP from a working leader with a lower priority.

use std::collections::BTreeMap;
use std::time::Duration;

use super::node_names::{NodeNames, find_near_miss};
use super::reader::{Reader, Validated};
use crate::options::{FAILBACK_DELAY, MAX_FAILBACK_SECONDS, NODE_PRIORITY};
use crate::scalar::{OFF, decimal, listed, shortened};
use crate::{Config, Priority};

pub(super) fn parse_priority(reader: &mut Reader<'_>, node: &str) -> Validated<Priority> {
    let value = node_priority(reader, node);
    let failback = parse_failback_delay(reader);
    Ok(Priority { value: value?, failback: failback? })
}

/// Resets the priority, with a warning, if there is no control-plane election.
pub(super) fn reset_without_election(reader: &mut Reader<'_>, config: &mut Config) {
    if config.election.is_none() {
        let text = "has no effect: it applies only to a control-plane VIP with leader election";
        reader.warn_if_set(&[&NODE_PRIORITY, &FAILBACK_DELAY], text);
        config.priority = Priority::default();
    }
}

/// The number given for `node`, or else the one without a name.
fn node_priority(reader: &mut Reader<'_>, node: &str) -> Validated<u8> {
    let priorities = parse_priorities(reader)?;
    if let Some(&priority) = priorities.by_node.get(node) {
        return Ok(priority);
    }

    // This node is not listed, which may be a spelling error.
    let node = NodeNames { name: node, alias: None };
    for name in priorities.by_node.keys() {
        if let Some(near_miss) = find_near_miss(reader, name, node, "separate the items with commas") {
            reader.warn(&NODE_PRIORITY, near_miss);
        }
    }
    Ok(priorities.other_nodes.unwrap_or(Priority::default().value))
}

/// The items of the priority option.
#[derive(Default)]
struct Priorities {
    /// The items with a node name, which is in lower case.
    by_node: BTreeMap<String, u8>,
    /// The item without a name.
    other_nodes: Option<u8>,
}

fn parse_priorities(reader: &mut Reader<'_>) -> Validated<Priorities> {
    let mut priorities = Priorities::default();
    for item in listed(reader.required_text(&NODE_PRIORITY)?) {
        let Some((name, number)) = parse_item(item) else {
            let expected = "expected 1 to 255, or a list such as cp1=200,cp2=150";
            return reader.reject(&NODE_PRIORITY, format!("{} is not a priority; {expected}", shortened(item)));
        };
        let earlier = match name {
            Some(name) => priorities.by_node.insert(name, number),
            None => priorities.other_nodes.replace(number),
        };
        // Repeating the same priority is harmless.
        if let Some(earlier) = earlier
            && earlier != number
        {
            let text = format!("{} contradicts the earlier priority {earlier}; remove one of them", shortened(item));
            return reader.reject(&NODE_PRIORITY, text);
        }
    }
    Ok(priorities)
}

/// Parses `[NODE=]NUMBER`.
fn parse_item(item: &str) -> Option<(Option<String>, u8)> {
    let (name, number) = match item.rsplit_once('=') {
        Some((name, number)) => (Some(name.trim().to_lowercase()), number.trim()),
        None => (None, item),
    };
    let number = u8::try_from(decimal(number)?).ok()?;
    if number == 0 || name.as_deref() == Some("") {
        return None;
    }
    Some((name, number))
}

/// The fail-back delay. `None` if fail-back is off.
fn parse_failback_delay(reader: &mut Reader<'_>) -> Validated<Option<Duration>> {
    let text = reader.required_text(&FAILBACK_DELAY)?;
    if text == OFF {
        return Ok(None);
    }

    match decimal(text) {
        Some(seconds @ 0..=MAX_FAILBACK_SECONDS) => Ok(Some(Duration::from_secs(seconds))),
        Some(_) | None => {
            let expected = format!("expected 0 to {MAX_FAILBACK_SECONDS}, or off");
            reader.reject(&FAILBACK_DELAY, format!("{} is not a number of seconds; {expected}", shortened(text)))
        }
    }
}
