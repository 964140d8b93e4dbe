//! Scenario 5: the leader's process is frozen while its kernel keeps running.

pub(super) mod systemd;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;

use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{LO, VIP_ADDRESS};
use crate::lab::node_address;
use crate::parts::router::RouterKind;
use crate::support::isolation::RETRY_PERIOD;
use crate::support::pair::{Pair, Takeover};
use crate::wait::{self, TIMEOUT};

/// The first leader of a [`Pair`].
const FROZEN_NODE: u8 = 1;
const ROUTERS: [RouterKind; 2] = [RouterKind::Gobgpd, RouterKind::Bird];

/// Makes a vipcast that was built with the feature `test-faults` block all of its runtime threads.
const HANG_SIGNAL: Signal = Signal::USR2;
/// BGP hold times in seconds: one that outlasts the freeze, and one that expires during it.
const LONG_HOLD: u16 = 60;
const SHORT_HOLD: u16 = 6;

/// The session stays up and the stale route remains. The new leader's lower MED keeps the traffic away from it.
pub(super) fn within_the_hold_time(cluster: &mut Cluster) -> Result<()> {
    let pair = Pair::start(cluster, &ROUTERS, LONG_HOLD)?;
    let frozen_at = clock::now();
    pair.n1.freeze()?;
    let takeover = pair.wait_takeover(cluster)?;
    pair.wait_tables(&[pair.stale_route(), takeover.route()])?;

    // The sessions must still be up, so there is nothing to wait for.
    for router in &pair.routers {
        router.wait_established(node_address(FROZEN_NODE), Duration::ZERO)?;
    }
    resume_leader(cluster, &pair, &takeover, frozen_at)
}

/// The routers' hold timers expire before the process resumes.
pub(super) fn beyond_the_hold_time(cluster: &mut Cluster) -> Result<()> {
    let pair = Pair::start(cluster, &ROUTERS, SHORT_HOLD)?;
    let frozen_at = clock::now();
    pair.n1.freeze()?;
    let takeover = pair.wait_takeover(cluster)?;
    for router in &pair.routers {
        wait::until(&format!("{} to close its session with n1", router.kind()), TIMEOUT, || {
            let session = router.session(node_address(FROZEN_NODE))?;
            ensure!(!session.established, "the session is {session:?}");
            Ok(())
        })?;
    }
    pair.wait_tables(&[takeover.route()])?;
    resume_leader(cluster, &pair, &takeover, frozen_at)
}

/// Resumes the frozen n1, checks that it settles as a follower, and prints the outage.
fn resume_leader(cluster: &Cluster, pair: &Pair, takeover: &Takeover, frozen_at: Duration) -> Result<()> {
    // The frozen node still has the address bound, and would reply to any traffic that reached it.
    cluster.site.node(FROZEN_NODE)?.expect_bound(LO, VIP_ADDRESS)?;
    println!("    figure: frozen for {:.1?}", clock::since(frozen_at));
    pair.n1.thaw()?;
    pair.expect_settled(cluster, takeover)?;

    let replies = pair.probe.replies()?;
    let last_reply = replies.iter().rfind(|reply| reply.node == Some(FROZEN_NODE)).context("n1 never answered")?;
    println!(
        "    figure: freeze to n1's last reply {:.1?}, to n2's first reply {:.1?}; longest outage {:.1?}",
        last_reply.received.saturating_sub(frozen_at),
        takeover.first_reply.saturating_sub(frozen_at),
        pair.probe.longest_gap(frozen_at, clock::now())?
    );
    Ok(())
}

/// Every runtime thread blocks. The watchdog's own thread must remove the routes without them.
pub(super) fn hung(cluster: &mut Cluster) -> Result<()> {
    let pair = Pair::start_without_heartbeats(cluster, &ROUTERS, LONG_HOLD)?;
    let captures = pair.capture_at_routers()?;
    let mark = pair.n1.log().mark();
    let hung_at = clock::now();
    pair.n1.signal(HANG_SIGNAL)?;
    let line = pair.n1.wait_log_since(mark, &event("fault_hang"), TIMEOUT);
    line.context("is VIPCAST_BIN built with the feature test-faults?")?;

    // The routes disappear when the grant of the last renewal ends.
    let deadline = Pair::wait_grant_deadline(cluster)?;
    // An earlier withdrawal would not be the watchdog's. The lower bound allows for a renewal in flight.
    pair.expect_withdrawn(&captures, deadline, RETRY_PERIOD)?;

    let takeover = pair.wait_takeover(cluster)?;
    println!("    figure: outage {:.2?}", pair.probe.longest_gap(hung_at, takeover.first_reply)?);
    pair.wait_tables(&[takeover.route()])?;
    pair.n1.never_logged_since(mark, &event("session_state")).context("the runtime was not hung")?;
    pair.expect_no_failback(&takeover)?;
    pair.n1.alive()
}
