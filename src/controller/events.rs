//! Records Events on Services when they are announced, not announced or misconfigured.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Verdict;
use super::writer::{self, Reporting, Terms, Writer, terms};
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

impl Verdict {
    /// The Service as the involved object of an Event.
    pub(super) fn subject(&self) -> Subject {
        let (namespace, name) = self.name.parts();
        Subject::service(namespace, name, &self.wanted.uid)
    }
}

impl Writer {
    /// Records an Event for each change in the state of a Service, until the process exits.
    pub async fn keep_people_informed(self) {
        self.record_events(Reporting::default()).await;
    }

    /// Like [`Self::keep_people_informed`], also for the Services that placement gives to other nodes.
    pub(super) async fn record_events(mut self, reporting: Reporting) {
        // By notice ID: the due time and the occasion, or `None` once recorded.
        let mut known = BTreeMap::<u64, Option<(Instant, u64)>>::new();
        let (mut was_there, mut free) = (false, now());
        loop {
            let (asked, terms) = (self.asked.borrow_and_update().clone(), terms(&self.facts.borrow()));
            let (before, now) = (std::mem::take(&mut known), now());
            let (placements, records_shared) = (reporting.placements(), reporting.records_shared_events());
            let verdicts = asked.verdicts.iter().filter(|verdict| records_shared || verdict.nodes != Nodes::All);
            let notices = verdicts.flat_map(|verdict| {
                // The term of a placed address identifies its Event, so a new coordinator does not repeat it.
                let saw_change = was_there && !placements.services.get(&verdict.name).is_some_and(Option::is_some);
                notices_of(verdict, &terms, &self.node, &placements).into_iter().map(move |one| (one, saw_change))
            });
            for (notice, saw_change) in notices {
                let id = notice.id();
                let mut due = before.get(&id).copied().unwrap_or_else(|| first_due(&notice, now, saw_change));
                let is_paced = notice.occasion == 0 && notice.reason != REFUSED;
                match due.filter(|(at, _)| *at <= now) {
                    Some((_, occasion)) if is_paced && now < free => due = Some((free, occasion)),
                    Some((_, occasion)) => {
                        free = if is_paced { now + MIN_INTERVAL } else { free };
                        due = notice.is_warning.then_some((now + REPEAT_INTERVAL, 0));
                        self.notice(Notice { occasion: notice.occasion + occasion, ..notice });
                    }
                    None => {}
                }
                known.insert(id, due);
            }
            was_there = !asked.is_incomplete && terms.contains_key(&Nodes::All);
            let next = known.values().flatten().map(|(at, _)| *at).min();
            tokio::select! {
                Ok(()) = self.asked.changed() => {}
                Ok(_) = self.facts.wait_for(|facts| writer::terms(facts) != terms) => {}
                () = sleep_until(next.unwrap_or(now + REPEAT_INTERVAL)) => {}
            }
        }
    }
}

/// The due time and occasion of a new notice. `was_there` is true if this node observed the transition.
fn first_due(notice: &Notice, now: Instant, was_there: bool) -> Option<(Instant, u64)> {
    // Using the minute merges the Events of all nodes, but keeps a later recurrence separate.
    let minute = if was_there { wall().as_secs() / 60 } else { 0 };
    match notice.reason {
        REFUSED => Some((now, 0)),
        // Other nodes have already reported a Service that they announced before this node started.
        SERVED => (was_there || notice.occasion > 0).then_some((now, minute)),
        _ => Some((now + WARNING_DELAY, minute)),
    }
}

/// The notices that this node records for a Service.
pub(super) fn notices_of(verdict: &Verdict, terms: &Terms, node: &str, placements: &Placements) -> Vec<Notice> {
    let term = terms.get(&verdict.nodes);
    let placed = placements.services.get(&verdict.name);
    let refused = verdict.refusals.iter().filter(|_| term.is_some());
    let refused = refused.map(|text| Notice::warning(verdict.subject(), REFUSED, text.clone()));
    // If all nodes announce the Service, do not wait for the local binding.
    let is_here = |term: &&Option<u64>| verdict.is_here || (term.is_none() && !verdict.served.is_empty());
    let announcer = match placed {
        Some(owner) => term.and(owner.as_ref()).map(|(node, term)| (&**node, Some(*term))),
        None => term.filter(is_here).filter(|_| !placements.is_disconnected).map(|term| (node, *term)),
    };
    let served = announcer.map(|(node, term)| {
        let whom = match term {
            Some(_) => format!("announced by node {node}"),
            None if verdict.wanted.is_local => "announced by all nodes with a ready endpoint".to_owned(),
            None => "announced by all nodes".to_owned(),
        };
        let addresses = verdict.served.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let text = format!("{addresses} {whom}");
        Notice { occasion: term.unwrap_or_default(), ..Notice::normal(verdict.subject(), SERVED, text) }
    });
    let why_not = verdict.why_not.as_ref().and_then(|why| match term {
        _ if placed.is_some() => term.filter(|_| verdict.is_general).map(|_| why.clone()),
        // All nodes know this reason. If there is a leader, it reports it.
        _ if verdict.is_general && (term.is_some() || verdict.wanted.is_local) => Some(why.clone()),
        Some(Some(_)) => Some(format!("node {node} holds the lease but cannot announce the Service: {why}")),
        Some(None) | None => None,
    });
    let reason = if verdict.addresses.is_empty() { "NoAddress" } else { "NotServed" };
    let why_not = why_not.map(|text| Notice::warning(verdict.subject(), reason, text));
    refused.chain(served).chain(why_not).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_all_announce_already_is_no_news_to_a_node_that_comes() {
        let (now, about) = (Instant::from_boot(WARNING_DELAY), || Subject::service("a", "web", "uid"));
        let served = Notice::normal(about(), SERVED, String::new());
        assert_eq!(first_due(&served, now, false), None);
        assert_eq!(first_due(&served, now, true).map(|(at, _)| at), Some(now));
        let idle = Notice::warning(about(), "NotServed", String::new());
        assert_eq!(first_due(&idle, now, false), Some((now + WARNING_DELAY, 0)));
    }
}
