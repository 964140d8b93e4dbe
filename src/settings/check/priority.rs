//! Validates the node priority and the fail-back delay.

use std::collections::BTreeMap;
use std::time::Duration;

use super::reader::Reader;
use crate::settings::options::{FAILBACK_DELAY, MAX_FAILBACK_SECONDS, NODE_PRIORITY};
use crate::settings::scalar::{decimal, listed, shortened};
use crate::settings::{Config, Priority};

pub(super) fn priority(reader: &mut Reader<'_>, config: &Config) -> Option<Priority> {
    let value = value(reader, &config.node_name);
    let failback = failback(reader);
    let priority = Priority { value: value?, failback: failback? };
    if config.election.is_some() {
        return Some(priority);
    }
    let text = "has no effect: it applies only to a control-plane VIP with leader election";
    reader.warn_if_set(&[&NODE_PRIORITY, &FAILBACK_DELAY], text);
    Some(Priority::default())
}

/// The number given for `node`, or else the one without a name.
fn value(reader: &mut Reader<'_>, node: &str) -> Option<u8> {
    let mut priorities = BTreeMap::new();
    for item in listed(reader.text(&NODE_PRIORITY)?) {
        let (name, number) = match item.rsplit_once('=') {
            Some((name, number)) => (Some(name.trim().to_lowercase()), number.trim()),
            None => (None, item),
        };
        let number = decimal(number).and_then(|number| u8::try_from(number).ok());
        let Some(number) = number.filter(|number| *number > 0 && name.as_deref() != Some("")) else {
            let expected = "expected 1 to 255, or a list such as cp1=200,cp2=150";
            return reader.reject(&NODE_PRIORITY, format!("{} is not a priority; {expected}", shortened(item)));
        };
        if let Some(earlier) = priorities.insert(name, number).filter(|earlier| *earlier != number) {
            let text = format!("{} contradicts the earlier priority {earlier}; remove one of them", shortened(item));
            return reader.reject(&NODE_PRIORITY, text);
        }
    }
    Some(priorities.get(&Some(node.to_owned())).or(priorities.get(&None)).copied().unwrap_or(Priority::default().value))
}

fn failback(reader: &mut Reader<'_>) -> Option<Option<Duration>> {
    let text = reader.text(&FAILBACK_DELAY)?;
    match decimal(text).filter(|seconds| *seconds <= MAX_FAILBACK_SECONDS) {
        Some(seconds) => Some(Some(Duration::from_secs(seconds))),
        None if text == "off" => Some(None),
        None => {
            let expected = format!("expected 0 to {MAX_FAILBACK_SECONDS}, or off");
            reader.reject(&FAILBACK_DELAY, format!("{} is not a number of seconds; {expected}", shortened(text)))
        }
    }
}
