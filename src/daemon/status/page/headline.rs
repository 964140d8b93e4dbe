//! The one line at the top of the status page, which is also its title.

use super::html::Tone;
use super::pluralize;
use crate::daemon::status::document::{NodeStatus, state_label};

/// The most urgent problem, or else what the node is doing.
pub(super) struct Headline {
    pub(super) tone: Tone,
    pub(super) text: String,
}

impl Headline {
    pub(super) fn of(status: &NodeStatus) -> Self {
        match most_urgent_problem(status) {
            Some(text) => Self { tone: Tone::Bad, text },
            None => Self { tone: Tone::Good, text: describe_role(status) },
        }
    }
}

/// The first of: a VIP that is not fully announced, an unready node, a vacant lease, and Services that are down.
fn most_urgent_problem(status: &NodeStatus) -> Option<String> {
    if let Some(vip) = status.vips.iter().find(|vip| vip.is_incomplete()) {
        let reason = vip.why_not.as_deref().unwrap_or_default();
        return Some(format!("{}: {reason}", vip.address));
    }
    if let Some(reason) = status.unready_reason() {
        return Some(reason);
    }
    if let Some(lease) = &status.leadership
        && lease.holder.is_none()
        && !status.drain.drained
    {
        return Some(format!("lease {} has no known holder", lease.lease));
    }
    match status.services_down.as_slice() {
        [] => None,
        [only] => Some(format!("Service {only} is down")),
        [first, more @ ..] => Some(format!("Service {first} and {} more are down", more.len())),
    }
}

/// What a node without problems is doing.
fn describe_role(status: &NodeStatus) -> String {
    let served = status.vips.iter().filter(|vip| vip.wanted).count();
    if served > 0 {
        return format!("serving {}", pluralize(served, "VIP"));
    }
    if status.drain.drained {
        return "drained".to_owned();
    }
    match status.leadership.as_ref().and_then(|lease| lease.holder.as_ref()) {
        Some(holder) if *holder != status.node => format!("follower; {holder} holds the lease"),
        Some(_) | None => format!("serving no VIPs (state: {})", state_label(&status.health.state)),
    }
}
