//! A leaf-spine fabric with one AS per rack. [`Layout::THREE_RACKS`] is:
//!
//! ```text
//!   n1 ── 10.82.1.0/24 ── leaf1  AS 65101 ──┐
//!   n2 ── 10.82.2.0/24 ── leaf2  AS 65102 ──┼── spine  AS 65100 ── client
//!   n3 ── 10.82.3.0/24 ── leaf3  AS 65103 ──┘
//! ```
//!
//! BGP carries the VIPs and pod networks. Static routes, which follow the carrier, stand in for an IGP between the
//! nodes. A leaf keeps its carrier when a node loses power, so the node's routes stay until the hold timer expires.
//! The API servers remain on the management network. The fabric forwards only IPv4.

mod host_router;
mod layout;
mod setup;

use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::host::Host;
use crate::lab::{Lab, Net, VIP};
use crate::outcome::SetupFailed;
use crate::parts::bfd::Bfd;
use crate::parts::router::{BgpPath, Router, RouterKind};
use crate::parts::vipcast::VipcastSpec;
use crate::site::{PREFIX, Site};
use crate::wait;

pub use layout::{Attachment, HostPeer, HostRouter, Layout, Leaf, LeafAs, Links, NodeAs, Side};

/// Timeout for the sessions between the fabric's routers.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(20);

/// Whether a router prefers a path to its other paths for the prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PathRank {
    /// The router selected this path.
    Best,
    /// The router has this path, but selected another.
    Backup,
}

/// The routers of a fabric. [`Site::reset`] stops them and reconnects the nodes; drop this first.
#[derive(Debug)]
pub struct Fabric {
    /// The router that connects the leaves to the client.
    pub spine: Rc<Router>,
    /// The topology.
    pub layout: Layout,
    /// Each leaf with its router, in the order of their racks.
    leaves: Vec<(Leaf, Rc<Router>)>,
    /// The nodes, from n1 on, whose routes are restored when the fabric is dropped.
    nodes: Vec<Host>,
}

impl Fabric {
    /// Starts two leaves on the data network, one for n1 and one for n2 and n3, with this hold time and BFD.
    ///
    /// # Errors
    /// As [`Fabric::start`].
    pub fn build(site: &mut Site, kind: RouterKind, hold: u16, bfd: Option<Bfd>) -> Result<Self> {
        let attachment = Attachment::SharedLan;
        Self::start(site, Layout { kind, hold, bfd, racks: &[1, 2, 2], attachment, ..Layout::THREE_RACKS })
    }

    /// Connects and starts the routers, routes the client and the nodes through them, and waits for convergence.
    ///
    /// # Errors
    /// If the layout is contradictory, a network command fails or a router does not start.
    pub fn start(site: &mut Site, layout: Layout) -> Result<Self> {
        let is_dual_homed = matches!(layout.attachment, Attachment::DualHomed(_));
        ensure!(
            is_dual_homed || layout.host_router != Some(HostRouter::BesideVipcast),
            "two speakers on a node need two addresses, so the nodes must be dual-homed"
        );

        while site.lab.nodes.len() < layout.racks.len() {
            site.add_node()?;
        }

        let spine = setup::start_spine(site, &layout)?;
        let mut leaves = Vec::new();
        for leaf in layout.leaves() {
            leaves.push((leaf, setup::start_leaf(site, &layout, leaf)?));
        }
        let fabric = Self { spine, layout, leaves, nodes: site.lab.nodes.clone() };
        for node in layout.nodes() {
            setup::attach_node(site, &layout, node)?;
        }

        fabric.wait_uplinks().context(SetupFailed)?;
        // Only host routers advertise pod networks.
        if layout.host_router.is_some() {
            for node in layout.nodes() {
                wait::until("the pod routes", CONVERGENCE_TIMEOUT, || Self::expect_pods(&site.lab, node))
                    .context(SetupFailed)?;
            }
        }
        Ok(fabric)
    }

    /// Waits until the spine has a session with every leaf.
    ///
    /// # Errors
    /// If the wait times out.
    pub fn wait_uplinks(&self) -> Result<()> {
        for (leaf, _) in &self.leaves {
            self.spine.wait_established(leaf.uplink_address().into(), CONVERGENCE_TIMEOUT)?;
        }
        Ok(())
    }

    /// Adds the AS number and peers of a node: its leaves, or its host router.
    #[must_use]
    pub fn peered(&self, spec: VipcastSpec, node: u8) -> VipcastSpec {
        let layout = &self.layout;
        let mut spec = spec.flag("localAS", layout.local_as(node));
        if layout.attachment != Attachment::SharedLan {
            // The site's router IDs are addresses on the data network, which this node has left.
            spec = spec.without("bgpRouterID");
        }

        if layout.host_router == Some(HostRouter::OnlyPeer) {
            let (listen, source) = host_router::session_addresses(layout, node);
            let peer = format!("{listen}:{}", layout.external_as(node));
            return spec.peer_text(peer).flag("sourceIP", source);
        }
        self.peers(node).into_iter().fold(spec, VipcastSpec::peer_text)
    }

    /// A node's leaves in the syntax of `--bgppeers`.
    #[must_use]
    pub fn peers(&self, node: u8) -> Vec<String> {
        let layout = &self.layout;
        // The fields are address, AS, password and multihop. BFD follows after two more, which stay empty.
        let bfd_fields = match layout.bfd {
            Some(Bfd { tx, rx, multiplier }) => format!(":::true;{rx};{tx};{multiplier}"),
            None => String::new(),
        };

        let mut peers = Vec::new();
        for leaf in layout.leaves_in(layout.rack_of(node)) {
            let address = layout.link(node, leaf).gateway;
            peers.push(format!("{address}:{}::false{bfd_fields}", layout.leaf_asn(leaf)));
        }
        peers
    }

    /// The spine and all leaves.
    pub fn routers(&self) -> impl Iterator<Item = &Rc<Router>> {
        std::iter::once(&self.spine).chain(self.leaves.iter().map(|(_, router)| router))
    }

    /// The first leaf of a node's rack.
    ///
    /// # Panics
    /// If the layout has no such node.
    #[must_use]
    #[expect(clippy::expect_used, reason = "node numbers come from the layout")]
    pub fn leaf_of(&self, node: u8) -> &Rc<Router> {
        self.router(Leaf::first(self.layout.rack_of(node))).expect("every node has a leaf")
    }

    fn router(&self, leaf: Leaf) -> Result<&Rc<Router>> {
        let entry = self.leaves.iter().find(|(candidate, _)| *candidate == leaf);
        entry.map(|(_, router)| router).with_context(|| format!("the fabric has no {leaf:?}"))
    }

    /// The address from which a node peers with [`Fabric::leaf_of`].
    #[must_use]
    pub fn session_address(&self, node: u8) -> IpAddr {
        self.layout.link(node, Leaf::first(self.layout.rack_of(node))).address.into()
    }

    /// The spine's next hop toward [`Fabric::leaf_of`].
    #[must_use]
    pub fn spine_next_hop(&self, node: u8) -> IpAddr {
        Leaf::first(self.layout.rack_of(node)).uplink_address().into()
    }

    /// Removes the carrier of a leaf's link to the spine.
    ///
    /// # Errors
    /// If a network command fails.
    pub fn drop_uplink_carrier(lab: &Lab, leaf: Leaf) -> Result<()> {
        lab.drop_segment_carrier(&leaf.name())
    }

    /// Reverses [`Fabric::drop_uplink_carrier`].
    ///
    /// # Errors
    /// If a network command fails.
    pub fn restore_uplink_carrier(lab: &Lab, leaf: Leaf) -> Result<()> {
        lab.restore_segment_carrier(&leaf.name())
    }

    /// Drops all frames between these leaves and the spine, without loss of carrier, until [`Lab::heal_all`].
    ///
    /// # Errors
    /// If a network command fails.
    pub fn cut_uplinks(lab: &Lab, leaves: &[Leaf]) -> Result<()> {
        let segments: Vec<String> = leaves.iter().map(|leaf| leaf.name()).collect();
        lab.cut_segments(&segments)
    }

    /// Powers off a leaf permanently. The spine and its nodes lose carrier.
    ///
    /// # Errors
    /// If the leaves share the data network, or a network command fails.
    pub fn power_off(&self, lab: &Lab, leaf: Leaf) -> Result<()> {
        ensure!(self.layout.attachment != Attachment::SharedLan, "a leaf on the data network has no links of its own");

        let router = self.router(leaf)?;
        // Freeze first, so that the router does not observe its links going down one by one.
        router.freeze()?;
        Self::drop_uplink_carrier(lab, leaf)?;
        for node in self.layout.nodes_in(leaf.rack) {
            lab.drop_segment_carrier(&self.layout.link(node, leaf).segment)?;
        }
        router.kill();
        Ok(())
    }

    /// Asserts that the client reaches the pods of a node that has a host router.
    ///
    /// # Errors
    /// If a ping gets no reply.
    pub fn expect_pods(lab: &Lab, node: u8) -> Result<()> {
        let pod = host_router::pod_address(node).to_string();
        let ping = lab.client.exec("ping", &["-c", "1", "-W", "1", &pod]);
        ping.with_context(|| format!("the pods of n{node} are unreachable"))?;
        Ok(())
    }

    /// Asserts that every best path leads to this node: directly on its leaf, through that leaf on the spine, and
    /// through the spine on a leaf of another rack. Returns the paths in that order.
    ///
    /// # Errors
    /// If a router has another best path. The error names the router and the path.
    pub fn expect_all_toward(&self, node: u8) -> Result<[BgpPath; 3]> {
        let local_leaf = Leaf::first(self.layout.rack_of(node));
        let other_rack = self.leaves.iter().find(|(leaf, _)| leaf.rack != local_leaf.rack);
        let (remote_leaf, remote_router) = other_rack.context("the fabric has only one rack")?;

        let local_leaf_path = best_path_via(self.router(local_leaf)?, self.session_address(node))?;
        let spine_path = best_path_via(&self.spine, self.spine_next_hop(node))?;
        let remote_leaf_path = best_path_via(remote_router, remote_leaf.spine_address().into())?;
        Ok([local_leaf_path, spine_path, remote_leaf_path])
    }

    /// Waits until every best path leads to this node.
    ///
    /// # Errors
    /// If the wait times out.
    pub fn wait_all_toward(&self, node: u8, within: Duration) -> Result<[BgpPath; 3]> {
        wait::until(&format!("leaves and spine to forward to n{node}"), within, || self.expect_all_toward(node))
    }

    /// Asserts that a node's leaf has its route, with this rank.
    ///
    /// # Errors
    /// If the route is missing or has the other rank.
    pub fn expect_leaf_route(&self, node: u8, rank: PathRank) -> Result<()> {
        let should_be_best = rank == PathRank::Best;
        let leaf = self.leaf_of(node);
        let paths = leaf.paths(PREFIX)?;
        let has_route =
            paths.iter().any(|path| path.next_hop == self.session_address(node) && path.best == should_be_best);
        ensure!(has_route, "no matching route from n{node}; {} has {paths:?}", leaf.host().name());
        Ok(())
    }

    /// The rack to which the spine forwards traffic for the VIP.
    ///
    /// # Errors
    /// If the spine has no route.
    pub fn spine_toward(&self) -> Result<u8> {
        let best = self.spine.best(PREFIX)?.with_context(|| format!("the spine has no route to {VIP}"))?;
        let leaf = self.leaves.iter().find(|(leaf, _)| best.next_hop == leaf.uplink_address());
        leaf.map(|(leaf, _)| leaf.rack).with_context(|| format!("{best:?}"))
    }
}

/// The router's best path to the VIP, which must have this next hop.
fn best_path_via(router: &Router, next_hop: IpAddr) -> Result<BgpPath> {
    let paths = router.paths(PREFIX)?;
    let best = paths.iter().find(|path| path.best && path.next_hop == next_hop).cloned();
    best.with_context(|| format!("{} has {paths:?}", router.host().name()))
}

impl Drop for Fabric {
    fn drop(&mut self) {
        // Later scenarios reuse the nodes, so undo the routes of `setup::attach_node`.
        for (node, number) in self.nodes.iter().zip(1..) {
            if self.layout.attachment == Attachment::SharedLan {
                let _ = node.ip(&format!("route replace default via {}", Net::Data.v4(RouterKind::Bird.number())));
            }
            if self.layout.host_router.is_some() {
                let _ = node.ip(&format!("route del local {} dev lo", host_router::pod_network(number)));
            }
        }
    }
}
