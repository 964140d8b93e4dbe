//! Scenario 46: with `--bgpStandby`, every node advertises the VIP, and the followers' routes are the least preferred.
//! A router with BFD then switches to a standby without waiting for the election. This file has the shared set-up.

pub(super) mod fabric;
pub(super) mod faults;
pub(super) mod planned;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::cluster::Cluster;
use crate::lab::{VIP, node_address};
use crate::parts::router::{BgpPath, Neighbor, Router, RouterConfig, RouterKind};
use crate::process::Process;
use crate::site::PREFIX;
use crate::support::bfd::{FAST, direct_peer};
use crate::wait::{self, TIMEOUT};

/// Long enough that the hold timer never expires.
const HOLD: u16 = 60;
/// A router detects that the node has lost its session when it sends its next KEEPALIVE.
const KEEPALIVE: u16 = 2;
/// Interval between the client's pings.
const PING_INTERVAL: Duration = Duration::from_millis(2);
/// Far above the target of 0.2 s, to allow for a loaded machine, but far below the lease and the hold time.
const OUTAGE_BOUND: Duration = Duration::from_secs(2);
/// How long to watch for misrouted traffic after a move or a recovery.
const OBSERVATION: Duration = Duration::from_secs(1);
/// The node's AS, and the six prepends of a standby route without the AS-path fence.
const STANDBY_PATH_LENGTH: usize = 7;
/// The least preferred MED.
const STANDBY_MED: u32 = u32::MAX;

/// Three nodes with standby routes and BFD behind one router.
struct Fixture<'a> {
    cluster: &'a mut Cluster,
    router: Rc<Router>,
    vipcasts: BTreeMap<u8, Rc<Process>>,
}

impl<'a> Fixture<'a> {
    /// Starts three nodes with BFD behind one router, with n1 as the leader.
    fn build(cluster: &'a mut Cluster, kind: RouterKind) -> Result<Self> {
        let neighbors = (1..=3).map(|node| Neighbor { bfd: Some(FAST), ..Neighbor::new(node_address(node)) }).collect();
        let conf = RouterConfig { hold: HOLD, keepalive: Some(KEEPALIVE), neighbors, ..RouterConfig::new(kind) };
        let router = cluster.site.router(kind, conf)?;

        // The nodes' replies always return through BIRD's host, whichever router forwarded the request.
        cluster.site.router_host(RouterKind::Bird)?;
        cluster.site.lab.client_via(kind.number())?;
        let mut fixture = Self { cluster, router, vipcasts: BTreeMap::new() };
        for node in 1..=3 {
            fixture.start(node)?;
        }
        Ok(fixture)
    }

    fn vipcast(&self, node: u8) -> Result<&Process> {
        let vipcast = self.vipcasts.get(&node).with_context(|| format!("n{node} runs no vipcast"))?;
        Ok(vipcast)
    }

    /// Starts or restarts a node, and waits for its BFD session. The first node becomes the leader.
    fn start(&mut self, node: u8) -> Result<()> {
        let kind = self.router.kind();
        let peer = direct_peer(kind.address(), kind.asn(), FAST);
        let spec = self.cluster.spec(node, &[])?.peer_text(peer).switch("bgpStandby").flag("bgpHoldTimer", HOLD);
        self.vipcasts.insert(node, self.cluster.site.vipcast(node, &spec)?);
        if self.vipcasts.len() == 1 {
            self.cluster.wait_holder(&format!("n{node}"), TIMEOUT)?;
        }
        self.router.wait_bfd(node_address(node), "up", TIMEOUT, |session| session.is_up()).map(drop)
    }

    /// Waits until the leader's path is the best and both standbys have least-preferred paths. Returns the leader.
    fn wait_settled(&self) -> Result<u8> {
        wait::until("one holder's path and two standbys'", TIMEOUT * 2, || {
            let holder = self.cluster.wait_leader(Duration::ZERO)?;
            let paths = self.router.paths(PREFIX)?;
            ensure!(paths.len() == 3, "n{holder} holds the lease: {paths:?}");
            for path in &paths {
                let is_leader = path.next_hop == node_address(holder);
                let is_expected = if is_leader { is_leader_path(path) } else { is_standby_path(path) };
                ensure!(is_expected, "n{holder} holds the lease: {paths:?}");
            }
            Ok(holder)
        })
    }

    /// How often the Lease has changed hands, according to this node's API server.
    fn transitions(&self, node: u8) -> Result<u64> {
        Ok(self.cluster.api(node)?.lease()?.context("there is no Lease")?.transitions())
    }

    /// Fails fatally if the router forwards to more than one node.
    fn expect_single_next_hop(&self) -> Result<()> {
        let best_paths = self.router.paths(PREFIX)?.into_iter().filter(|path| path.best).count();
        let installed = self.router.host().ip(&format!("route show {VIP}"))?;
        let next_hops = installed.matches("via ").count();
        if best_paths > 1 || next_hops > 1 {
            return Err(wait::Fatal(format!("{best_paths} best paths, and in the kernel {installed:?}")).into());
        }
        Ok(())
    }
}

/// The leader's path is in use, and has no prepends.
fn is_leader_path(path: &BgpPath) -> bool {
    path.best && path.as_path.len() == 1 && path.med != Some(STANDBY_MED)
}

/// A standby's path loses by both the length of its AS path and its MED.
fn is_standby_path(path: &BgpPath) -> bool {
    !path.best && path.as_path.len() == STANDBY_PATH_LENGTH && path.med == Some(STANDBY_MED)
}

/// Waits until a node other than `holder`, which may be unreachable, has the lease. Checks `invariant` on every poll.
fn wait_other_holder(cluster: &Cluster, holder: u8, invariant: impl Fn() -> Result<()>) -> Result<u8> {
    // Read the Lease from the API server of another node.
    let api_node = if holder == 1 { 2 } else { 1 };
    wait::until(&format!("a holder other than n{holder}"), TIMEOUT * 2, || {
        invariant()?;
        let lease = cluster.api(api_node)?.lease()?.context("there is no Lease")?;
        let current = lease.holder().strip_prefix('n').and_then(|number| number.parse().ok());
        let successor = current.filter(|node| *node != holder);
        successor.with_context(|| format!("the Lease is held by {:?}", lease.holder()))
    })
}
