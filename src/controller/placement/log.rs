//! Logs placement decisions and problems.

use std::collections::BTreeMap;
use std::net::IpAddr;

use vipcast_base::message::Message;
use vipcast_ownership_core::placement::agent::{Agent, Command, PlacementMode};
use vipcast_ownership_core::placement::membership::RequestFailure;
use vipcast_ownership_core::placement::plan::{Phase, Plan};

/// Logs a revocation, or the addresses that a new plan gives to other nodes than `current` does.
pub(super) fn log_command(command: &Command, current: Option<&Plan>) {
    match command {
        Command::Revoke { report, .. } => tracing::info!(
            node = report.node,
            event = "member_expired",
            "a node has stopped renewing its member Lease; reassigning its Service addresses"
        ),
        Command::Plan(write) => log_assignments(&write.plan, current),
    }
}

/// The addresses that a new plan gives to one node.
struct NewAddresses {
    /// The lowest of them, which the log names as an example.
    first: IpAddr,
    count: usize,
}

fn log_assignments(plan: &Plan, current: Option<&Plan>) {
    let before = current.map(|plan| plan.entries.clone()).unwrap_or_default();
    let mut by_node = BTreeMap::new();
    for change in plan.entries.changes_since(&before) {
        let Some(entry) = change.new.filter(|entry| entry.phase != Phase::Settled) else { continue };
        if change.old.is_none_or(|old| old.owner != entry.owner) {
            let assigned = by_node.entry(&*entry.owner).or_insert(NewAddresses { first: *change.key, count: 0 });
            assigned.count += 1;
        }
    }

    for (node, NewAddresses { first, count }) in by_node {
        tracing::info!(node, vip = %first, count, event = "addresses_placed", "assigning Service addresses to a node");
    }
}

/// Logs a change of mode, and a new denial. The store logs connection errors.
pub(super) struct StateLogger {
    mode: PlacementMode,
    is_denied: bool,
}

impl StateLogger {
    pub(super) const fn new() -> Self {
        Self { mode: PlacementMode::Pending, is_denied: false }
    }

    pub(super) fn log_changes(&mut self, agent: &Agent) {
        if self.mode != agent.mode() {
            self.mode = agent.mode();
            log_mode(self.mode);
        }

        let Some(RequestFailure::Denied(reason)) = agent.failure() else {
            self.is_denied = false;
            return;
        };
        if !self.is_denied {
            self.is_denied = true;
            log_denial(agent, reason);
        }
    }
}

fn log_mode(mode: PlacementMode) {
    match mode {
        PlacementMode::Leases => tracing::info!(
            event = "placement_suspended",
            "Service addresses follow leases, for compatibility with kube-vip or an older vipcast"
        ),
        PlacementMode::Placed => {
            tracing::info!(event = "placement_active", "Service addresses follow the placement plan")
        }
        PlacementMode::Pending => {}
    }
}

fn log_denial(agent: &Agent, reason: &str) {
    if agent.settings().strategy.is_some() {
        tracing::warn!(
            reason,
            event = "placement_denied",
            "cannot write the Leases for Service placement; this node serves no placed address. If no node can, \
             addresses follow the Services lease. Check that the account may get, create and update leases"
        );
    } else {
        tracing::info!(
            reason,
            event = "placement_denied",
            "cannot write this node's member Lease; unhealthy nodes keep advertising Services"
        );
    }
}

/// Why placement does not work on this node, for the status.
pub(super) fn problem(agent: &Agent) -> Option<Message> {
    // Without a strategy no address is placed, so a failure is no problem of placement.
    agent.settings().strategy?;
    if agent.membership().is_taken() {
        let text = "another process with this node's name holds its member Lease; set a unique --nodeName";
        return Some(text.into());
    }
    let reason = match agent.failure()? {
        RequestFailure::Denied(reason) => Message::plain(reason),
        RequestFailure::Unavailable(reason) => reason.clone(),
        RequestFailure::Conflict => return None,
    };
    Some(reason.prefixed("Service placement: "))
}
