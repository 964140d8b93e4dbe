//! Decides which Events apply to a Service, and whether this node is the one to record them. Performs no I/O.
//!
//! A [`Notice`] is an Event that has not been recorded yet.

use std::time::Duration;

use crate::controller::ServiceVerdict;
use crate::controller::writer::terms::Terms;
use crate::integrations::kube::events::Notice;
use crate::ownership::placement::Placements;

/// The reason of an Event about an invalid setting or a rejected address.
pub(in crate::controller) const REFUSED: &str = "Refused";
/// The reason of an Event that names the announcing nodes.
pub(super) const SERVED: &str = "Served";
/// The reason of an Event about a Service without an address.
pub(in crate::controller) const NO_ADDRESS: &str = "NoAddress";
/// The reason of an Event about a Service whose address is not announced.
pub(in crate::controller) const NOT_SERVED: &str = "NotServed";

/// Events expire after 61 minutes, so a warning that still applies is recorded again.
pub(in crate::controller) const REPEAT_INTERVAL: Duration = Duration::from_secs(3700);

/// The notices that this node records for a Service.
pub(in crate::controller) fn notices_of(
    verdict: &ServiceVerdict,
    terms: &Terms,
    node: &str,
    placements: &Placements,
) -> Vec<Notice> {
    let mut notices = Vec::new();
    // Only a node that may serve the Service reports its errors and its announcement.
    if let Some(&term) = terms.get(&verdict.nodes) {
        for text in &verdict.refusals {
            notices.push(Notice::warning(verdict.subject(), REFUSED, text.clone()));
        }

        notices.extend(announcement_notice(verdict, term, node, placements));
    }

    if let Some(text) = reportable_reason(verdict, terms, node, placements) {
        let reason = if verdict.addresses.is_empty() { NO_ADDRESS } else { NOT_SERVED };
        notices.push(Notice::warning(verdict.subject(), reason, text));
    }
    notices
}

/// The notice that names who announces a Service, once it is announced. `term` is `None` if there is no election.
fn announcement_notice(
    verdict: &ServiceVerdict,
    term: Option<u64>,
    node: &str,
    placements: &Placements,
) -> Option<Notice> {
    // The plan decides about a placed Service, which may have no owner yet.
    if let Some(placement) = placements.services.get(&verdict.name) {
        let (owner, owner_term) = placement.as_ref()?;
        return Some(served_notice(verdict, owner, Some(*owner_term)));
    }
    // Without a BGP session or carrier, this node cannot tell that anything is announced.
    if placements.is_disconnected {
        return None;
    }
    // If all nodes announce the Service, do not wait for the local binding.
    let is_announced_by_all = term.is_none() && !verdict.served.is_empty();
    if verdict.is_served_here || is_announced_by_all { Some(served_notice(verdict, node, term)) } else { None }
}

fn served_notice(verdict: &ServiceVerdict, node: &str, term: Option<u64>) -> Notice {
    let announcers = match term {
        Some(_) => format!("announced by node {node}"),
        None if verdict.request.is_local => "announced by all nodes with a ready endpoint".to_owned(),
        None => "announced by all nodes".to_owned(),
    };
    let addresses = verdict.served.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let text = format!("{addresses} {announcers}");
    // With the term as the occasion, each new leader records an Event, even if the text is the same.
    Notice { occasion: term.unwrap_or_default(), ..Notice::normal(verdict.subject(), SERVED, text) }
}

/// Why a Service is not served, if this node is the one to report it.
fn reportable_reason(verdict: &ServiceVerdict, terms: &Terms, node: &str, placements: &Placements) -> Option<String> {
    let reason = verdict.unserved_reason.as_ref()?;
    let has_grant = terms.contains_key(&verdict.nodes);
    let is_leader = terms.get(&verdict.nodes).is_some_and(Option::is_some);
    let is_placed = placements.services.contains_key(&verdict.name);

    // All nodes know a cluster-wide reason. If there is a leader, it reports it.
    if verdict.is_reason_cluster_wide && has_grant {
        return Some(reason.clone());
    }
    // The coordinator alone reports on placed Services.
    if is_placed {
        return None;
    }
    // With policy Local and no endpoint, no election is held, so there may be no leader.
    if verdict.is_reason_cluster_wide && verdict.request.is_local {
        return Some(reason.clone());
    }
    if is_leader {
        return Some(format!("node {node} holds the lease but cannot announce the Service: {reason}"));
    }
    None
}
