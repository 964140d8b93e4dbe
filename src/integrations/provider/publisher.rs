//! The channel through which providers publish their settings and errors.

use std::collections::BTreeMap;

use vipcast_base::message::Message;
use vipcast_runtime::publish;
use vipcast_settings::{Provided, RuntimeInputs};

/// The output of the providers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reported {
    /// The last valid settings from each provider.
    pub learned: RuntimeInputs,
    /// The current errors by provider.
    pub errors: BTreeMap<String, Vec<Message>>,
}

impl Reported {
    /// The current errors.
    pub fn errors(&self) -> Vec<Message> {
        self.errors.values().flatten().cloned().collect()
    }

    /// Stores a provider's BGP settings, or its errors. After an error the last valid settings are kept.
    pub(super) fn set_provided(&mut self, provider: &str, result: Result<Provided, Vec<Message>>) {
        match result {
            Ok(provided) => {
                self.learned.provided = Some(provided);
                self.set_errors(provider, Vec::new());
            }
            Err(errors) => self.set_errors(provider, errors),
        }
    }

    /// Replaces the errors of a provider.
    pub(super) fn set_errors(&mut self, provider: &str, errors: Vec<Message>) {
        self.errors.insert(provider.to_owned(), errors);
        self.errors.retain(|_, errors| !errors.is_empty());
    }
}

/// The sending side of the channel.
#[derive(Clone, Debug)]
pub(super) struct Publisher(publish::Sender<Reported>);

impl Publisher {
    pub(super) fn new() -> (Self, publish::Receiver<Reported>) {
        let (publisher, reported) = publish::channel(Reported::default());
        (Self(publisher), reported)
    }

    /// Applies a change atomically. Receivers wake only if the value differs.
    pub(super) fn change(&self, change: impl FnOnce(&mut Reported)) {
        self.0.update(change);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn provided(local_as: u32) -> Provided {
        let local_as = Some(local_as);
        Provided { source: "x".to_owned(), local_as, router_id: None, source_ip: None, peers: vec![] }
    }

    /// What a receiver sees after a change.
    #[derive(Debug, PartialEq)]
    struct Observation {
        has_changed: bool,
        local_as: Option<u32>,
        errors: String,
    }

    fn changed(local_as: Option<u32>, errors: &str) -> Observation {
        Observation { has_changed: true, local_as, errors: errors.to_owned() }
    }

    fn unchanged(local_as: Option<u32>, errors: &str) -> Observation {
        Observation { has_changed: false, ..changed(local_as, errors) }
    }

    #[test]
    fn the_last_valid_settings_stay_and_only_changes_are_published() {
        let (publisher, mut receiver) = Publisher::new();
        let mut apply = |change: &dyn Fn(&mut Reported)| {
            publisher.change(change);
            let has_changed = receiver.has_changed().unwrap();
            let reported = receiver.get_and_update();
            let local_as = reported.learned.provided.as_ref().and_then(|provided| provided.local_as);
            Observation {
                has_changed,
                local_as,
                errors: Vec::from_iter(reported.errors().iter().map(Message::to_string)).join("; "),
            }
        };
        assert_eq!(apply(&|reported| reported.set_errors("x", vec![])), unchanged(None, ""));
        assert_eq!(apply(&|reported| reported.set_provided("x", Ok(provided(1)))), changed(Some(1), ""));
        assert_eq!(apply(&|reported| reported.set_provided("x", Ok(provided(1)))), unchanged(Some(1), ""));

        let fail = |reported: &mut Reported| reported.set_provided("x", Err(vec!["bad".into()]));
        assert_eq!(apply(&fail), changed(Some(1), "bad"));
        assert_eq!(apply(&fail), unchanged(Some(1), "bad"));

        // Errors are ordered by provider, and a provider that recovers clears only its own.
        let fail_other = |reported: &mut Reported| reported.set_errors("a", vec!["worse".into(), "worst".into()]);
        assert_eq!(apply(&fail_other), changed(Some(1), "worse; worst; bad"));
        assert_eq!(apply(&|reported| reported.set_provided("x", Ok(provided(2)))), changed(Some(2), "worse; worst"));
    }
}
