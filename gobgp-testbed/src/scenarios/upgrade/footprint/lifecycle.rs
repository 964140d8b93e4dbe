//! Takes one program through a start, a handover, a power loss and its removal, and records its footprint.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use anyhow::{Context, Result, ensure};

use super::node_state::NodeState;
use super::{Announcers, Footprint, Protocol, Virtual, messages};
use crate::cluster::Cluster;
use crate::lab::{NODE_AS, Net, node_address, node_numbers};
use crate::parts::arp::Observer;
use crate::parts::capture::Capture;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::process::Process;
use crate::wait::{self, TIMEOUT};

/// The router in another AS, and the one in the nodes' AS.
pub(super) const EXTERNAL_ROUTER: RouterKind = RouterKind::Bird;
pub(super) const INTERNAL_ROUTER: RouterKind = RouterKind::Frr;
/// The number of the host that sends ARP requests.
const OBSERVER: u8 = 74;

/// Starts the program on a node.
pub(super) type Start<'a> = dyn FnMut(&mut Cluster, u8) -> Result<Rc<Process>> + 'a;

/// Records the footprint of a program that announces `virtuals`. The faults hit a node that announces the first one.
/// All nodes have power again afterwards.
pub(super) fn record(cluster: &mut Cluster, virtuals: &[Virtual], start: &mut Start<'_>) -> Result<Footprint> {
    let network = Network::start(cluster, virtuals)?;
    let mut nodes = BTreeMap::new();
    for number in node_numbers() {
        let before = NodeState::read(cluster.site.node(number)?, virtuals)?;
        nodes.insert(number, Node { before, process: start(cluster, number)? });
    }
    let mut run = Lifecycle { virtuals, network, nodes, footprint: Footprint::new() };

    let owner = run.settle(cluster).context("after the start")?;
    run.restart(cluster, owner, start)?;
    let owner = run.settle(cluster).context("after the handover")?;
    run.power_off(cluster, owner)?;
    let outcome = run.settle(cluster).context("after the power loss");
    let outcome = outcome.and_then(|_| run.remove(cluster));
    cluster.site.lab.power_on_all()?;
    outcome
}

struct Node {
    /// The state before the program first ran.
    before: NodeState,
    process: Rc<Process>,
}

struct Lifecycle<'a> {
    virtuals: &'a [Virtual],
    network: Network,
    /// The nodes that have power.
    nodes: BTreeMap<u8, Node>,
    footprint: Footprint,
}

impl Lifecycle<'_> {
    /// Waits until all addresses are announced, and records the nodes. Returns a node that announces the first one.
    fn settle(&mut self, cluster: &Cluster) -> Result<u8> {
        let running: BTreeSet<u8> = self.nodes.keys().copied().collect();
        let owner = wait::until("all addresses to be announced", TIMEOUT * 2, || {
            self.network.expect_sessions(&running)?;
            self.network.expect_announced(self.virtuals, &running)
        })?;

        let states = NodeState::read_steady(cluster, &running, self.virtuals)?;
        for (node, state) in self.nodes.values().zip(states) {
            node.process.alive()?;
            self.footprint.extend(state.changes_since(&node.before));
        }
        Ok(owner)
    }

    /// Stops the program on a node as the kubelet does, and starts it again once other nodes have its addresses.
    fn restart(&mut self, cluster: &mut Cluster, number: u8, start: &mut Start<'_>) -> Result<()> {
        let node = self.nodes.remove(&number).context("the owner does not run")?;
        stop(&node.process)?;
        self.settle(cluster).context("during the handover")?;
        self.nodes.insert(number, Node { process: start(cluster, number)?, ..node });
        Ok(())
    }

    fn power_off(&mut self, cluster: &Cluster, number: u8) -> Result<()> {
        let node = self.nodes.remove(&number).context("the owner does not run")?;
        // Frozen, the program cannot react to one link going down before the other.
        node.process.freeze()?;
        cluster.site.lab.power_off(cluster.site.node(number)?)?;
        node.process.kill();
        Ok(())
    }

    /// Stops the program on all nodes at once, as the deletion of a DaemonSet does, and records what it leaves.
    fn remove(mut self, cluster: &Cluster) -> Result<Footprint> {
        self.nodes.values().try_for_each(|node| node.process.term())?;
        for (number, node) in &self.nodes {
            node.process.wait_exit(TIMEOUT)?;
            let state = NodeState::read_after_expiry(cluster.site.node(*number)?, self.virtuals)?;
            for mut leftover in state.changes_since(&node.before) {
                leftover.subject.push_str(" after removal");
                self.footprint.insert(leftover);
            }
        }

        for (_, capture) in &self.network.routers {
            self.footprint.extend(messages::observe(&capture.messages()?, self.virtuals)?);
        }
        Ok(self.footprint)
    }
}

/// Unlike [`Process::terminate`], this accepts any exit status, which is no part of a footprint.
fn stop(process: &Process) -> Result<()> {
    process.term()?;
    process.wait_exit(TIMEOUT).map(drop)
}

/// The nodes' neighbours.
struct Network {
    /// None if no address uses BGP.
    routers: Vec<(Rc<Router>, Capture)>,
    observer: Observer,
}

impl Network {
    fn start(cluster: &mut Cluster, virtuals: &[Virtual]) -> Result<Self> {
        let mut routers = Vec::new();
        if virtuals.iter().any(|known| known.protocol == Protocol::Bgp) {
            for (kind, asn) in [(EXTERNAL_ROUTER, EXTERNAL_ROUTER.asn()), (INTERNAL_ROUTER, NODE_AS)] {
                let router = cluster.site.router(kind, RouterConfig { asn, ..RouterConfig::new(kind) })?;
                let capture = Capture::start(router.host(), Net::Data)?;
                routers.push((router, capture));
            }
        }
        let host = cluster.site.host("observer", OBSERVER)?;
        Ok(Self { routers, observer: Observer::start(&host, OBSERVER)? })
    }

    fn expect_sessions(&self, running: &BTreeSet<u8>) -> Result<()> {
        for (router, _) in &self.routers {
            for number in running {
                let session = router.session(node_address(*number))?;
                ensure!(session.established, "{} has no session with n{number}", router.kind());
            }
        }
        Ok(())
    }

    /// Checks the announcers of each address among the running nodes. Returns one of the first address.
    fn expect_announced(&self, virtuals: &[Virtual], running: &BTreeSet<u8>) -> Result<u8> {
        let mut owners = Vec::new();
        for known in virtuals {
            let expected = match known.announcers {
                Announcers::One => 1,
                Announcers::All => running.len(),
            };
            for seen in self.announcers(known)? {
                let announcers: Vec<u8> = seen.intersection(running).copied().collect();
                ensure!(announcers.len() == expected, "the {} is announced by {announcers:?}", known.name);
                owners.extend(announcers);
            }
        }
        owners.first().copied().context("there is no address")
    }

    /// The nodes that announce an address, as each neighbour sees them.
    fn announcers(&self, known: &Virtual) -> Result<Vec<BTreeSet<u8>>> {
        if known.protocol == Protocol::Arp {
            let replies = self.observer.sweep(&[known.address])?;
            return Ok(vec![replies.into_keys().collect()]);
        }
        let mut views = Vec::new();
        for (router, _) in &self.routers {
            let paths = router.paths(&format!("{}/32", known.address))?;
            let is_next_hop = |number: &u8| paths.iter().any(|path| path.next_hop == node_address(*number));
            views.push(node_numbers().filter(is_next_hop).collect());
        }
        Ok(views)
    }
}
