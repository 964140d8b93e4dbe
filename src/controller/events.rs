//! Records Events on Services when they are announced, not announced or misconfigured.

mod scheduler;

use futures::future::OptionFuture;

use self::scheduler::{EventScheduler, Round};
use super::ServiceVerdict;
use super::writer::terms::Terms;
use super::writer::{Reporting, ServiceWriter};
use crate::base::clock::{now, sleep_until, wall};
use crate::integrations::kube::events::{Notice, Subject};
use crate::ownership::placement::Placements;

const REFUSED: &str = "Refused";
const SERVED: &str = "Served";

impl ServiceVerdict {
    /// The Service as the involved object of an Event.
    pub(super) fn subject(&self) -> Subject {
        let (namespace, name) = self.name.parts();
        Subject::service(namespace, name, &self.request.uid)
    }
}

impl ServiceWriter {
    /// Records an Event for each change in the state of a Service, until the process exits.
    pub(crate) async fn record_events(self, reporting: Reporting) {
        let mut inputs = self.watch_view(&reporting);
        let mut scheduler = EventScheduler::default();
        loop {
            let changed = inputs.update();
            let round = Round {
                now: now(),
                minute: wall().as_secs() / 60,
                view: &inputs.view,
                records_shared: reporting.records_shared_events(),
            };
            for notice in scheduler.update(&round, changed) {
                self.notice(notice);
            }

            tokio::select! {
                () = inputs.changed() => {}
                Some(()) = OptionFuture::from(scheduler.next().map(sleep_until)) => {}
            }
        }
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
        // Only placed Services have an entry, and it is empty until they have an owner.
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
        None if verdict.request.is_local => "announced by all nodes with a ready endpoint".to_owned(),
        None => "announced by all nodes".to_owned(),
    };
    let addresses = verdict.served.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let text = format!("{addresses} {announcers}");
    Notice { occasion: term.unwrap_or_default(), ..Notice::normal(verdict.subject(), SERVED, text) }
}

/// Why a Service is not served, if this node is the one to report it.
fn unserved_reason(verdict: &ServiceVerdict, terms: &Terms, node: &str, placements: &Placements) -> Option<String> {
    let reason = verdict.why_not.as_ref()?;
    let has_grant = terms.contains_key(&verdict.nodes);
    let is_leader = terms.get(&verdict.nodes).is_some_and(Option::is_some);
    let is_placed = placements.services.contains_key(&verdict.name);

    // All nodes know a general reason. If there is a leader, it reports it.
    if verdict.is_general && has_grant {
        return Some(reason.clone());
    }
    // The coordinator alone reports on placed Services.
    if is_placed {
        return None;
    }
    if verdict.is_general && verdict.request.is_local {
        return Some(reason.clone());
    }
    if is_leader {
        return Some(format!("node {node} holds the lease but cannot announce the Service: {reason}"));
    }
    None
}
