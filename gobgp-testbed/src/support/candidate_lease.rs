//! Reads a node's candidate Lease, in which it reports to the leader whether it could serve the control-plane VIP.

use anyhow::{Context, Result, ensure};

use crate::parts::api::{Api, LEASE, Lease};

/// The health that a node reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Health {
    Healthy,
    Unhealthy,
    Drained,
}

impl Health {
    /// The value in the Lease's annotation.
    const fn stored_value(self) -> &'static str {
        match self {
            Self::Healthy => "fit",
            Self::Unhealthy => "unfit",
            Self::Drained => "drained",
        }
    }
}

/// Reads the candidate Lease of `node`, and fails unless it reports the `expected` health.
pub(crate) fn expect_health(api: &Api, node: u8, expected: Health) -> Result<Lease> {
    let lease = api.lease_at(&format!("{LEASE}.n{node}"))?;
    let lease = lease.with_context(|| format!("n{node} has no candidate Lease"))?;
    let health = lease.annotation("vipcast.io/fitness");
    ensure!(health == Some(expected.stored_value()), "n{node} reports the health {health:?}");
    Ok(lease)
}
