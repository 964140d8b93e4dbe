//! Records Events on Services when they are announced, not announced or misconfigured.

use std::collections::BTreeMap;
use std::time::Duration;

use super::ServiceVerdict;
use super::writer::{self, Reporting, ServiceWriter, Terms, terms};
use crate::base::clock::{now, sleep_until, wall};
use crate::base::time::Instant;
use crate::base::vip::Nodes;
use crate::integrations::kube::events::{Notice, Subject};
use crate::ownership::placement::Placements;

/// Events expire after 61 minutes, so a warning that still applies is recorded again.
const REPEAT_INTERVAL: Duration = Duration::from_secs(3700);
/// Delay before a warning: pods may be starting, or another controller may be about to assign an address.
const WARNING_DELAY: Duration = Duration::from_secs(10);
/// Minimum interval between Events that all nodes record, which bounds the load with thousands of Services.
const MIN_INTERVAL: Duration = Duration::from_secs(1);

const REFUSED: &str = "Refused";
const SERVED: &str = "Served";

/// When a notice is to be recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Due {
    at: Instant,
    /// Added to the occasion of the notice, to tell a recurrence from the first Event.
    occasion: u64,
}

impl ServiceVerdict {
    /// The Service as the involved object of an Event.
    pub(super) fn subject(&self) -> Subject {
        let (namespace, name) = self.name.parts();
        Subject::service(namespace, name, &self.wanted.uid)
    }
}

impl ServiceWriter {
    /// Records an Event for each change in the state of a Service, until the process exits.
    pub(crate) async fn record_events(mut self, reporting: Reporting) {
        // By notice ID; `None` once the Event is recorded.
        let mut schedule = BTreeMap::<u64, Option<Due>>::new();
        let mut was_announcing = false;
        let mut paced_until = now();
        loop {
            let desired = self.asked.borrow_and_update().clone();
            let terms = terms(&self.facts.borrow());
            let before = std::mem::take(&mut schedule);
            let now = now();
            let placements = reporting.placements();
            let records_shared = reporting.records_shared_events();

            for verdict in desired.verdicts.iter().filter(|verdict| records_shared || verdict.nodes != Nodes::All) {
                // The term of a placed address identifies its Event, so a new coordinator does not repeat it.
                let saw_change = was_announcing && !placements.services.get(&verdict.name).is_some_and(Option::is_some);
                for notice in notices_of(verdict, &terms, &self.node, &placements) {
                    let id = notice.id();
                    let due = before.get(&id).copied().unwrap_or_else(|| first_due(&notice, now, saw_change));
                    schedule.insert(id, due.and_then(|due| self.record_if_due(now, notice, due, &mut paced_until)));
                }
            }
            was_announcing = !desired.is_incomplete && terms.contains_key(&Nodes::All);

            let next = schedule.values().flatten().map(|due| due.at).min();
            tokio::select! {
                Ok(()) = self.asked.changed() => {}
                Ok(_) = self.facts.wait_for(|facts| writer::terms(facts) != terms) => {}
                () = sleep_until(next.unwrap_or(now + REPEAT_INTERVAL)) => {}
            }
        }
    }

    /// Returns when the notice is due next, if ever.
    fn record_if_due(&self, now: Instant, notice: Notice, due: Due, paced_until: &mut Instant) -> Option<Due> {
        if now < due.at {
            return Some(due);
        }

        // A notice without a term may come from every node.
        if notice.occasion == 0 && notice.reason != REFUSED {
            if now < *paced_until {
                return Some(Due { at: *paced_until, ..due });
            }
            *paced_until = now + MIN_INTERVAL;
        }

        let repetition = notice.is_warning.then_some(Due { at: now + REPEAT_INTERVAL, occasion: 0 });
        self.notice(Notice { occasion: notice.occasion + due.occasion, ..notice });
        repetition
    }
}

/// When a new notice is due. `saw_change` is true if this node observed the transition.
fn first_due(notice: &Notice, now: Instant, saw_change: bool) -> Option<Due> {
    // Using the minute merges the Events of all nodes, but keeps a later recurrence separate.
    let minute = if saw_change { wall().as_secs() / 60 } else { 0 };
    match notice.reason {
        REFUSED => Some(Due { at: now, occasion: 0 }),
        // Other nodes have already reported a Service that they announced before this node started.
        SERVED if !saw_change && notice.occasion == 0 => None,
        SERVED => Some(Due { at: now, occasion: minute }),
        _ => Some(Due { at: now + WARNING_DELAY, occasion: minute }),
    }
}

/// The notices that this node records for a Service.
pub(super) fn notices_of(verdict: &ServiceVerdict, terms: &Terms, node: &str, placements: &Placements) -> Vec<Notice> {
    let mut notices = Vec::new();
    if let Some(&term) = terms.get(&verdict.nodes) {
        for text in &verdict.refusals {
            notices.push(Notice::warning(verdict.subject(), REFUSED, text.clone()));
        }

        // If all nodes announce the Service, do not wait for the local binding.
        let is_here = verdict.is_here || (term.is_none() && !verdict.served.is_empty());
        match placements.services.get(&verdict.name) {
            Some(Some((owner, term))) => notices.push(served_notice(verdict, owner, Some(*term))),
            None if is_here && !placements.is_disconnected => notices.push(served_notice(verdict, node, term)),
            Some(None) | None => {}
        }
    }

    if let Some(text) = unserved_reason(verdict, terms, node, placements) {
        let reason = if verdict.addresses.is_empty() { "NoAddress" } else { "NotServed" };
        notices.push(Notice::warning(verdict.subject(), reason, text));
    }
    notices
}

/// `term` is `None` if there is no election.
fn served_notice(verdict: &ServiceVerdict, node: &str, term: Option<u64>) -> Notice {
    let announcers = match term {
        Some(_) => format!("announced by node {node}"),
        None if verdict.wanted.is_local => "announced by all nodes with a ready endpoint".to_owned(),
        None => "announced by all nodes".to_owned(),
    };
    let addresses = verdict.served.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let text = format!("{addresses} {announcers}");
    Notice { occasion: term.unwrap_or_default(), ..Notice::normal(verdict.subject(), SERVED, text) }
}

/// Why a Service is not served, if this node is the one to report it.
fn unserved_reason(verdict: &ServiceVerdict, terms: &Terms, node: &str, placements: &Placements) -> Option<String> {
    let reason = verdict.why_not.as_ref()?;
    let term = terms.get(&verdict.nodes);
    if placements.services.contains_key(&verdict.name) {
        return (term.is_some() && verdict.is_general).then(|| reason.clone());
    }

    // All nodes know a general reason. If there is a leader, it reports it.
    if verdict.is_general && (term.is_some() || verdict.wanted.is_local) {
        return Some(reason.clone());
    }
    let is_leader = term.is_some_and(Option::is_some);
    is_leader.then(|| format!("node {node} holds the lease but cannot announce the Service: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_starting_node_does_not_repeat_served_events() {
        let now = Instant::from_boot(WARNING_DELAY);
        let about = || Subject::service("a", "web", "uid");
        let served = Notice::normal(about(), SERVED, String::new());
        assert_eq!(first_due(&served, now, false), None);
        assert_eq!(first_due(&served, now, true).map(|due| due.at), Some(now));
        let idle = Notice::warning(about(), "NotServed", String::new());
        assert_eq!(first_due(&idle, now, false), Some(Due { at: now + WARNING_DELAY, occasion: 0 }));
    }
}
