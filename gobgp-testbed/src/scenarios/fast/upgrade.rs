//! Rolling upgrades from earlier releases in BGP mode, and their rollbacks.

use std::path::PathBuf;
use std::rc::Rc;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::client::{Client, MAX_GAP};
use super::racks::Racks;
use super::setups::{self, Configure};
use crate::cluster::Cluster;
use crate::events::event;
use crate::fabric::Layout;
use crate::lab::{Cut, VIP, VIP6, node_address};
use crate::nodes::{Fault, Nodes};
use crate::outcome::{skip, timing};
use crate::parts::api::LEASES;
use crate::parts::router::{Conf, Kind, Router};
use crate::scenarios::TIMEOUT;
use crate::{clock, paths, wait};

/// Four times the delay of an early takeover, and shorter than the lease.
const PAUSE: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Release {
    Previous,
    Current,
}

/// Upgrades from the release before heartbeats, and rolls back.
pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    let Ok(previous) = paths::cached("vipcast-previous") else {
        return skip("the previous release was not built, because this checkout lacks its commit");
    };
    let bird = cluster.site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    let fixture = Fixture { bird, previous };

    let mut nodes = Nodes::default();
    for number in 1..=3 {
        fixture.start(cluster, &mut nodes, number, Release::Previous)?;
    }
    let client = Client::routed(&cluster.site)?.dual_stack()?;
    let leader = client.owner()?;
    let followers = [leader % 3 + 1, (leader + 1) % 3 + 1];

    let from = clock::now();
    for number in followers {
        fixture.replace(cluster, &mut nodes, number, Release::Current)?;
    }
    expect_no_outage(&client, "upgrade of the followers", from)?;
    expect_not_preempted(cluster, &mut nodes, leader)?;
    client.owner()?;

    let from = clock::now();
    fixture.replace(cluster, &mut nodes, leader, Release::Current)?;
    let successor = cluster.wait_leader(TIMEOUT)?;
    nodes.vipcast(successor)?.wait_log(&event("fast_failover_ready"), TIMEOUT)?;
    expect_no_outage(&client, "upgrade of the leader", from)?;

    let from = clock::now();
    for number in followers.into_iter().chain([leader]) {
        fixture.replace(cluster, &mut nodes, number, Release::Previous)?;
    }
    expect_no_outage(&client, "rollback", from)
}

struct Fixture {
    bird: Rc<Router>,
    /// The binary of the previous release.
    previous: PathBuf,
}

impl Fixture {
    /// Starts a node, and waits until it could take over.
    fn start(&self, cluster: &mut Cluster, nodes: &mut Nodes, number: u8, release: Release) -> Result<()> {
        let mut spec = cluster.spec(number, &[&self.bird])?.flag("address", format!("{VIP},{VIP6}"));
        if release == Release::Previous {
            spec = spec.program(self.previous.clone());
        }
        nodes.start(&mut cluster.site, number, spec)?;
        self.bird.wait_established(node_address(number), TIMEOUT)?;
        wait_candidate(cluster, number)
    }

    fn replace(&self, cluster: &mut Cluster, nodes: &mut Nodes, number: u8, release: Release) -> Result<()> {
        nodes.vipcast(number)?.terminate(TIMEOUT)?;
        self.start(cluster, nodes, number, release)
    }
}

fn expect_no_outage(client: &Client, what: &str, from: Duration) -> Result<()> {
    let outage = client.outage(what, from)?;
    timing!(outage < MAX_GAP, "{what}: the outage lasted {outage:?}");
    Ok(())
}

/// With the AS-path fence, the whole fabric prefers the successor's route before the old one is withdrawn.
pub(super) fn fenced_fabric(cluster: &mut Cluster) -> Result<()> {
    on_fabric(cluster, |spec| spec.flag("bgpASPathFence", 3), 0)
}

/// Without the flag, 79f0222 advertises the shortest possible path, which no successor's route can displace. Its leaf
/// then has no route from the withdrawal until the spine sends the other one, which can cost a ping or two.
pub(super) fn default_fabric(cluster: &mut Cluster) -> Result<()> {
    on_fabric(cluster, |spec| spec, 2)
}

/// From 79f0222, with a control-plane VIP and elected Services in three racks. Each step may lose `limit` pings.
fn on_fabric(cluster: &mut Cluster, configure: Configure, limit: usize) -> Result<()> {
    let Ok(latest) = paths::cached("vipcast-79f0222") else {
        return skip("the release 79f0222 was not built, because this checkout lacks its commit");
    };
    let released = |spec| configure(setups::with_elected_services(spec)).program(latest.clone());
    let mut racks = Racks::start(cluster, Layout::THREE_RACKS, released)?;
    for router in racks.fabric.routers() {
        // On a busy machine, a router that waits for a CPU would lose pings. Real-time scheduling is best effort.
        let _ = router.set_realtime();
    }
    racks.wait_ready(cluster)?;
    let services = setups::elected_services(cluster, &racks.fixture)?;

    for (step, program) in [("upgrade", paths::vipcast()?), ("rollback", latest.clone())] {
        for node in 1..=3 {
            let what = format!("{step} of n{node}");
            let from = clock::now();
            let spec = racks.fabric.peered(cluster.spec(node, &[])?, node);
            let spec = configure(setups::with_elected_services(spec)).program(program.clone());
            racks.fixture.nodes.vipcast(node)?.terminate(TIMEOUT)?;
            racks.fixture.nodes.start(&mut cluster.site, node, spec)?;
            racks.fixture.nodes.vipcast(node)?.wait_log(&event("placement_active"), TIMEOUT)?;
            wait_candidate(cluster, node)?;

            // Heartbeats must work between the two releases.
            racks.wait_ready(cluster).context(what.clone())?;
            for client in std::iter::once(&racks.client).chain(&services) {
                client.expect_loss_within(&what, from, limit)?;
            }
        }
    }
    Ok(())
}

/// Waits until a node is a healthy candidate, and the others have had time to notice.
fn wait_candidate(cluster: &Cluster, number: u8) -> Result<()> {
    let what = format!("n{number} to be a healthy candidate");
    wait::until(&what, TIMEOUT, || wait::holds(&what, Duration::from_secs(1), || expect_healthy(cluster, number)))
}

fn expect_healthy(cluster: &Cluster, number: u8) -> Result<()> {
    let lease = cluster.api(1)?.lease_at(&format!("{LEASES}/plndr-cp-lock.n{number}"))?;
    ensure!(lease.is_some_and(|lease| lease.annotation("vipcast.io/fitness") == Some("fit")), "not healthy yet");
    Ok(())
}

/// A leader of the previous release does not fence itself, so it must keep its Lease when its data link fails.
fn expect_not_preempted(cluster: &mut Cluster, nodes: &mut Nodes, leader: u8) -> Result<()> {
    let transitions = cluster.wait_holder(&format!("n{leader}"), TIMEOUT)?.transitions();
    nodes.inject(&cluster.site, leader, Fault::SilentLink(Cut::Both))?;
    sleep(PAUSE);
    nodes.heal(&mut cluster.site, leader, Fault::SilentLink(Cut::Both))?;
    let lease = cluster.lease()?.context("there is no Lease")?;
    ensure!(lease.transitions() == transitions, "the previous release was preempted: {:#}", lease.0);
    Ok(())
}
