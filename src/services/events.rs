//! Tells people what becomes of their Services, by Events on them.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Verdict;
use super::writer::{self, Terms, Writer, terms};
use crate::clock::{now, sleep_until, wall};
use crate::kube::events::{Notice, Subject};
use crate::time::Instant;
use crate::vip::Nodes;

/// The API forgets an Event after an hour and a minute: what is wrong still is said again.
const REPEAT_INTERVAL: Duration = Duration::from_secs(3700);
/// What is not served now may be in a moment: pods start, and another program may be about to give an address.
const PATIENCE: Duration = Duration::from_secs(10);
/// What all nodes say alike they say so long after each other, so that thousands of Services are no flood.
const PACE: Duration = Duration::from_secs(1);

const REFUSED: &str = "Refused";
const SERVED: &str = "Served";

impl Verdict {
    /// The Service, as Events know it.
    pub(super) fn subject(&self) -> Subject {
        let (namespace, name) = self.name.parts();
        Subject::service(namespace, name, &self.wanted.uid)
    }
}

impl Writer {
    /// Has said what is new of each Service, for as long as the process runs.
    pub async fn keep_people_informed(mut self) {
        // By what is so: when that is said, and on which occasion; `None`: it was.
        let mut known = BTreeMap::<u64, Option<(Instant, u64)>>::new();
        let (mut was_there, mut free) = (false, now());
        loop {
            let (asked, terms) = (self.asked.borrow_and_update().clone(), terms(&self.facts.borrow()));
            let (before, now) = (std::mem::take(&mut known), now());
            for notice in asked.verdicts.iter().flat_map(|verdict| notices_of(verdict, &terms, &self.node)) {
                let id = notice.id();
                let mut due = before.get(&id).copied().unwrap_or_else(|| first(&notice, now, was_there));
                let is_paced = notice.occasion == 0 && notice.reason != REFUSED;
                match due.filter(|(at, _)| *at <= now) {
                    Some((_, occasion)) if is_paced && now < free => due = Some((free, occasion)),
                    Some((_, occasion)) => {
                        free = if is_paced { now + PACE } else { free };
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

/// When something is said that is new to this node, and on which occasion. `was_there`: it saw how that came to be.
fn first(notice: &Notice, now: Instant, was_there: bool) -> Option<(Instant, u64)> {
    // All nodes see it in the same minute, so it is one Event; and another one than before something else was so.
    let minute = if was_there { wall().as_secs() / 60 } else { 0 };
    match notice.reason {
        REFUSED => Some((now, 0)),
        // What all nodes announce when this one comes the others have said.
        SERVED => (was_there || notice.occasion > 0).then_some((now, minute)),
        _ => Some((now + PATIENCE, minute)),
    }
}

/// What is to be said of a Service by this node.
pub(super) fn notices_of(verdict: &Verdict, terms: &Terms, node: &str) -> Vec<Notice> {
    let term = terms.get(&verdict.nodes);
    let refused = verdict.refusals.iter().filter(|_| term.is_some());
    let refused = refused.map(|text| Notice::warning(verdict.subject(), REFUSED, text.clone()));
    // Where all announce it, it does not matter when this one has the address.
    let is_here = |term: &&Option<u64>| verdict.is_here || (term.is_none() && !verdict.served.is_empty());
    let served = term.filter(is_here).map(|term| {
        let whom = match term {
            Some(_) => format!("served by the node {node}"),
            None if verdict.wanted.is_local => "announced by all nodes with a ready endpoint".to_owned(),
            None => "announced by all nodes".to_owned(),
        };
        let addresses = verdict.served.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let text = format!("{addresses} {whom}");
        Notice { occasion: term.unwrap_or_default(), ..Notice::normal(verdict.subject(), SERVED, text) }
    });
    let why_not = verdict.why_not.as_ref().and_then(|why| match term {
        // Everybody knows it; where one node serves, it says so.
        _ if verdict.is_general && (term.is_some() || verdict.wanted.is_local) => Some(why.clone()),
        Some(Some(_)) => Some(format!("the node {node} holds its lease, and does not serve it: {why}")),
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
        let (now, about) = (Instant::from_boot(PATIENCE), || Subject::service("a", "web", "uid"));
        let served = Notice::normal(about(), SERVED, String::new());
        assert_eq!(first(&served, now, false), None);
        assert_eq!(first(&served, now, true).map(|(at, _)| at), Some(now));
        let idle = Notice::warning(about(), "NotServed", String::new());
        assert_eq!(first(&idle, now, false), Some((now + PATIENCE, 0)));
    }
}
