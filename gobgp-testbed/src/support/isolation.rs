//! Assertions on a leader during and after a network partition.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::pair::{Pair, Takeover};
use crate::cluster::Cluster;
use crate::events::{Pattern, event, field};
use crate::outcome::timing;
use crate::wait::TIMEOUT;

/// The first leader of a [`Pair`], which every scenario partitions.
pub(crate) const LEADER: u8 = 1;
/// A hold time long enough for a stale route to outlast any of these scenarios.
pub(crate) const LONG_HOLD: u16 = 60;

/// Timing tolerance for a loaded machine.
pub(crate) const SLACK: Duration = Duration::from_secs(1);
/// How much earlier than the stored lease the holder's own deadline may be. A renewal whose response is lost extends
/// only the former.
pub(crate) const RETRY_PERIOD: Duration = Duration::from_secs(1);

/// A session was reset at the lease deadline, by its own task or by the watchdog.
pub(crate) fn session_reset() -> Pattern {
    event("session_state").field("to", "Idle").field_has("reason", "the lease expired")
}

/// Checks that the session's own task made the reset in this log line. The watchdog does so if the task is 100 ms late,
/// which is safe, and happens on a busy machine.
pub(crate) fn expect_reset_by_session(line: &str) -> Result<()> {
    const BY_SESSION: &str = "the lease expired before the withdrawal was delivered: connection reset";
    const BY_WATCHDOG: &str = "the lease expired while vipcast was unresponsive: connection reset by the watchdog";
    let reason = field(line, "reason").unwrap_or_default();
    ensure!(reason.ends_with(BY_SESSION) || reason.ends_with(BY_WATCHDOG), "the log line is {line}");
    timing!(reason.ends_with(BY_SESSION), "the watchdog had to reset the session: {line}");
    Ok(())
}

/// Ends the partition, and checks that n1 learns of its successor and stays a follower.
pub(crate) fn heal_and_expect_follower(cluster: &Cluster, pair: &Pair, takeover: &Takeover) -> Result<()> {
    let mark = pair.n1.log().mark();
    cluster.site.lab.heal_all()?;
    pair.n1.wait_log_since(mark, &event("leader_changed").field("holder", "n2"), TIMEOUT)?;
    pair.expect_settled(cluster, takeover)
}
