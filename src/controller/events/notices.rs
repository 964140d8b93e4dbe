//! Decides which Events apply to a Service, and whether this node is the one to record them. Performs no I/O.
//!
//! A [`Notice`] is an Event that has not been recorded yet.

use std::time::Duration;

use crate::base::findings::{Finding, Severity};
use crate::controller::ServiceVerdict;
use crate::controller::diagnosis::{Diagnosis, is_certain};
use crate::controller::findings::{INVALID_REQUEST, NO_USABLE_POOL, OUTSIDE_POOL, POOL_FULL};
use crate::controller::writer::view::View;
use crate::integrations::kube::events::Notice;
use crate::ownership::placement::Placements;

/// The reason of an Event about an invalid setting or a rejected address.
pub(in crate::controller) const REFUSED: &str = "Refused";
/// The reason of an Event that names the announcing nodes.
pub(super) const SERVED: &str = "Served";
/// The reason of an Event about a Service without an address.
pub(in crate::controller) const NO_ADDRESS: &str = "NoAddress";
/// The reason of an Event about a Service whose address is not announced.
const NOT_SERVED: &str = "NotServed";
/// The reason of an Event about a setting that applies, but probably not as intended.
const MISCONFIGURED: &str = "Misconfigured";

/// Events expire after 61 minutes, so a warning that still applies is recorded again.
pub(in crate::controller) const REPEAT_INTERVAL: Duration = Duration::from_secs(3700);

/// A notice that applies to a Service.
pub(in crate::controller) struct ServiceNotice {
    pub(in crate::controller) notice: Notice,
    /// Whether it is about an error in the request, which must not wait behind other Events.
    pub(super) is_urgent: bool,
}

/// The notices that this node records for a Service.
pub(in crate::controller) fn notices_of(
    verdict: &ServiceVerdict,
    view: &View,
    diagnosis: &Diagnosis,
) -> Vec<ServiceNotice> {
    let term = view.terms.get(&verdict.nodes).copied();
    // With policy Local and no endpoint, no election is held, so there may be no leader to report that.
    let may_lack_leader = verdict.request.is_local && !view.placements.services.contains_key(&verdict.name);

    let mut notices = Vec::new();
    for finding in diagnosis.findings_of(&verdict.name) {
        if term.is_some() || (may_lack_leader && finding.severity == Severity::Error) {
            let notice = Notice::warning(verdict.subject(), reason_of(finding, verdict), finding.message());
            notices.push(ServiceNotice { notice, is_urgent: is_certain(finding) });
        }
    }

    // Without an election, only a session shows that anything is announced.
    if let Some(term) = term
        && (term.is_some() || !diagnosis.sessions().are_down())
        && let Some(notice) = announcement_notice(verdict, term, &view.node, &view.placements)
    {
        notices.push(ServiceNotice { notice, is_urgent: false });
    }
    notices
}

fn reason_of(finding: &Finding, verdict: &ServiceVerdict) -> &'static str {
    match finding.severity {
        _ if [INVALID_REQUEST, OUTSIDE_POOL].contains(&finding.code) => REFUSED,
        _ if [POOL_FULL, NO_USABLE_POOL].contains(&finding.code) => NO_ADDRESS,
        Severity::Error if verdict.addresses.is_empty() => NO_ADDRESS,
        Severity::Error => NOT_SERVED,
        Severity::Warning => MISCONFIGURED,
    }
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
