//! Scenario 5: the leader's process is frozen while its kernel keeps running.

use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rustix::process::Signal;

use super::pair::{LO, Pair, Takeover, VIP_ADDRESS};
use super::{Run, Scenario, TIMEOUT};
use crate::cluster::Cluster;
use crate::events::event;
use crate::lab::node_address;
use crate::parts::router::{Conf, Kind};
use crate::site::Site;
use crate::{clock, wait};

/// The scenarios of this module.
pub(super) const FROZEN: &[Scenario] = &[
    Scenario {
        name: "05-frozen",
        description: "SIGSTOP for longer than the lease but within the hold time: no traffic returns to the resumed \
             node",
        run: Run::Cluster(within_the_hold_time),
    },
    Scenario {
        name: "05-frozen-long",
        description: "SIGSTOP for longer than the lease and the hold time: no traffic returns to the resumed node",
        run: Run::Cluster(beyond_the_hold_time),
    },
    Scenario {
        name: "05-hung",
        description: "the runtime hangs: the watchdog removes the route at the renew deadline and the VIP fails over",
        run: Run::Cluster(hung),
    },
    Scenario {
        name: "05-systemd",
        description: "systemd receives ready, watchdog and stopping notifications, and none from a hung runtime",
        run: Run::Site(supervised),
    },
];

const ROUTERS: [Kind; 2] = [Kind::Gobgpd, Kind::Bird];
/// BGP hold times in seconds: one that outlasts the freeze, and one that expires during it.
const LONG_HOLD: u16 = 60;
const SHORT_HOLD: u16 = 6;
/// How long a route may outlive the leader's grant, even if the process hangs.
const BOUND: Duration = Duration::from_millis(200);
/// The tolerance for reading two routing tables on a busy machine.
const TOLERANCE: Duration = Duration::from_millis(500);

/// The session stays up and the stale route remains. The new leader's lower MED keeps the traffic away from it.
fn within_the_hold_time(cluster: &mut Cluster) -> Result<()> {
    let pair = Pair::start(cluster, &ROUTERS, LONG_HOLD)?;
    let frozen = clock::now();
    pair.n1.freeze()?;
    let takeover = pair.wait_takeover(cluster)?;
    pair.expect_tables(&[pair.stale_route(), takeover.route()])?;
    for router in &pair.routers {
        router.wait_established(node_address(1), Duration::ZERO)?;
    }
    thaw(cluster, &pair, &takeover, frozen)
}

/// The routers' hold timers expire before the process resumes.
fn beyond_the_hold_time(cluster: &mut Cluster) -> Result<()> {
    let pair = Pair::start(cluster, &ROUTERS, SHORT_HOLD)?;
    let frozen = clock::now();
    pair.n1.freeze()?;
    let takeover = pair.wait_takeover(cluster)?;
    for router in &pair.routers {
        wait::until(&format!("{} to close its session with n1", router.kind()), Duration::from_secs(30), || {
            let session = router.session(node_address(1))?;
            ensure!(!session.established, "{session:?}");
            Ok(())
        })?;
    }
    pair.expect_tables(&[takeover.route()])?;
    thaw(cluster, &pair, &takeover, frozen)
}

fn thaw(cluster: &Cluster, pair: &Pair, takeover: &Takeover, frozen: Duration) -> Result<()> {
    // The frozen node still has the address bound, and would reply to any traffic that reached it.
    cluster.site.node(1)?.expect_bound(LO, VIP_ADDRESS)?;
    println!("    figure: frozen for {:.1?}", clock::since(frozen));
    pair.n1.thaw()?;
    pair.expect_settled(cluster, takeover)?;

    let replies = pair.probe.replies()?;
    let last = replies.iter().rfind(|reply| reply.node == Some(1)).context("n1 never answered")?;
    println!(
        "    figure: freeze to n1's last reply {:.1?}, to n2's first reply {:.1?}; longest outage {:.1?}",
        last.received.saturating_sub(frozen),
        takeover.first_answer.saturating_sub(frozen),
        pair.probe.longest_gap(frozen, clock::now())?
    );
    Ok(())
}

/// systemd receives the ready, watchdog and stopping notifications. A hung process sends none, so systemd restarts it.
fn supervised(site: &mut Site) -> Result<()> {
    let gobgpd = site.router(Kind::Gobgpd, Conf::new(Kind::Gobgpd))?;
    let path = site.node(1)?.file("notify.sock");
    let socket = UnixDatagram::bind(&path)?;
    socket.set_read_timeout(Some(TIMEOUT))?;

    let spec = site.spec(1, &[&gobgpd]).env("NOTIFY_SOCKET", path.display()).env("WATCHDOG_USEC", 300_000);
    let vipcast = site.vipcast(1, &spec)?;
    let initial = [receive(&socket)?, receive(&socket)?, receive(&socket)?];
    ensure!(initial == ["READY=1", "WATCHDOG=1", "WATCHDOG=1"], "{initial:?}");
    vipcast.wait_log(&event("route_advertised"), TIMEOUT)?;

    vipcast.signal(Signal::USR2)?;
    vipcast.wait_log(&event("fault_hang"), TIMEOUT)?;
    socket.set_read_timeout(Some(Duration::from_millis(600)))?;

    // Notifications sent before the hang may still be queued.
    wait::until("notifications to systemd to stop", TIMEOUT, || match receive(&socket) {
        Ok(notification) => bail!("{notification}"),
        Err(_) => vipcast.alive(),
    })?;

    vipcast.kill();
    let vipcast = site.vipcast(1, &spec)?;
    wait_notification(&socket, "READY=1")?;
    vipcast.term()?;
    wait_notification(&socket, "STOPPING=1")?;
    vipcast.wait_exit(TIMEOUT).map(drop)
}

/// The next notification on systemd's socket.
fn receive(socket: &UnixDatagram) -> Result<String> {
    let mut buffer = [0; 64];
    let length = socket.recv(&mut buffer).context("systemd received no notification")?;
    let message = String::from_utf8_lossy(buffer.get(..length).unwrap_or_default());
    Ok(message.trim_end().to_owned())
}

fn wait_notification(socket: &UnixDatagram, expected: &str) -> Result<()> {
    wait::until(&format!("systemd to receive {expected}"), TIMEOUT, || {
        let notification = receive(socket)?;
        ensure!(notification == expected, "{notification}");
        Ok(())
    })
}

/// Every runtime thread blocks. The watchdog's own thread must remove the routes without them.
fn hung(cluster: &mut Cluster) -> Result<()> {
    let pair = Pair::with_lease_timer(cluster, &ROUTERS, LONG_HOLD)?;
    let mark = pair.n1.log().mark();
    let hung_at = clock::now();
    pair.n1.signal(Signal::USR2)?;
    let line = pair.n1.wait_log_since(mark, &event("fault_hang"), TIMEOUT);
    line.context("is VIPCAST_BIN built with the feature test-faults?")?;

    let deadline = Pair::grant_deadline(cluster)?;
    for offset in pair.wait_withdrawn(deadline)? {
        // An earlier withdrawal would not be the watchdog's. The lower bound allows for a renewal in flight.
        offset.expect("a route was withdrawn", Duration::from_secs(1), BOUND + TOLERANCE)?;
    }

    let takeover = pair.wait_takeover(cluster)?;
    println!("    figure: outage {:.2?}", pair.probe.longest_gap(hung_at, takeover.first_answer)?);
    pair.expect_tables(&[takeover.route()])?;
    pair.n1.never_logged_since(mark, &event("session_state")).context("the runtime was not hung")?;
    pair.expect_no_return(&takeover)?;
    pair.n1.alive()
}
