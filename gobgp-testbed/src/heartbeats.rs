//! Reads from vipcast's log whether a leader is ready for an early takeover.
//!
//! A leader exchanges heartbeats with up to two *successors*. If the heartbeats stop, one of them takes over early,
//! without waiting for the lease to expire. A scenario that measures this must first wait until they are named.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::events::{event, field};
use crate::process::Process;
use crate::wait;

/// The default UDP port of the heartbeats.
pub const PORT: u16 = 7470;
/// The environment variable for the heartbeat interval in milliseconds. 0 leaves only the lease timer.
pub const INTERVAL: &str = "vip_heartbeat_interval";
/// The number of successors that a leader names if enough nodes are healthy.
pub(crate) const MAX_SUCCESSORS: usize = 2;

/// What a node owns. Each has its own lease and its own successors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// The control-plane VIP.
    Leader,
    /// Service addresses, under the node's member Lease.
    ServiceOwner,
}

impl Role {
    /// Whether the Lease with this name belongs to the role.
    fn uses_lease(self, lease: &str) -> bool {
        match self {
            // All Leases for Services have this in their names, including the member Leases.
            Self::Leader => !lease.contains("svcs-lock"),
            Self::ServiceOwner => lease.contains("-member."),
        }
    }
}

/// Waits until the process's latest report for this role names `count` successors, and returns them.
///
/// # Errors
/// If the wait times out or the process exits.
pub fn wait_ready(vipcast: &Process, role: Role, count: usize, within: Duration) -> Result<Vec<String>> {
    wait::until(&format!("fast failover with {count} successors for {role:?}"), within, || {
        vipcast.alive()?;
        let successors = parse_successors(&vipcast.output(), role)?;
        ensure!(successors.len() == count, "the successors are {successors:?}");
        Ok(successors)
    })
}

/// Whether the process's latest report for this role names a successor.
#[must_use]
pub fn has_successor(vipcast: &Process, role: Role) -> bool {
    parse_successors(&vipcast.output(), role).is_ok_and(|successors| !successors.is_empty())
}

/// The successors that the latest report for this role names.
///
/// Fails if there is no report, or if fast failover has since become unavailable or the lease was lost.
fn parse_successors(log: &str, role: Role) -> Result<Vec<String>> {
    let ready = event("fast_failover_ready");
    let cancellations = [event("fast_failover_unavailable"), event("lease_lost")];
    let latest_report = log.lines().rfind(|line| {
        let is_report = ready.matches(line) || cancellations.iter().any(|pattern| pattern.matches(line));
        is_report && field(line, "lease").is_some_and(|name| role.uses_lease(&name))
    });
    let line = latest_report.context("nothing was reported")?;
    ensure!(ready.matches(line), "the latest report is {line}");

    let successors = field(line, "successors").unwrap_or_default();
    Ok(successors.split_terminator(',').map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_report_for_a_role_counts() {
        let lines = [
            r#"{"event":"fast_failover_ready","lease":"kube-system/plndr-cp-lock","successors":"n2,n3"}"#,
            r#"{"event":"fast_failover_ready","lease":"kube-system/plndr-svcs-lock-member.n1","successors":"n3"}"#,
            r#"{"event":"lease_lost","lease":"kube-system/plndr-svcs-lock"}"#,
            r#"{"event":"lease_lost","lease":"kube-system/plndr-cp-lock"}"#,
        ];
        let after =
            |count: usize, role| parse_successors(&lines[..count].join("\n"), role).ok().map(|all| all.join(" "));
        assert_eq!([after(0, Role::Leader), after(1, Role::ServiceOwner), after(4, Role::Leader)], [None, None, None]);
        assert_eq!(after(3, Role::Leader).as_deref(), Some("n2 n3"));
        assert_eq!(after(4, Role::ServiceOwner).as_deref(), Some("n3"));
    }
}
