//! The routers and clients of the failover benchmark.

use std::net::IpAddr;
use std::rc::Rc;

use anyhow::{Result, bail, ensure};

use super::subject::{HOLD, Subject};
use crate::bench::TIMEOUT;
use crate::fabric::{Fabric, Layout, Leaf};
use crate::host::Host;
use crate::lab::{Net, next_node, node_address, node_numbers};
use crate::parts::bfd::{Bfd, Session};
use crate::parts::rib::Rib;
use crate::parts::router::{Neighbor, Router, RouterConfig, RouterKind};
use crate::site::{PREFIX, Site};
use crate::support::bfd::FAST;

/// The host number of the client behind FRR.
const FRR_CLIENT_HOST: u8 = 11;

/// How the nodes are connected to the routers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Topology {
    /// On one LAN with all routers.
    Lan,
    /// In three racks, each with a leaf router that is its node's only peer.
    Fabric,
}

/// The running routers of a [`Topology`].
pub(super) enum Routers {
    Lan {
        routers: Vec<Rc<Router>>,
        /// gobgpd's table, if gobgpd is a peer.
        rib: Option<Rib>,
        /// A client behind FRR. The site's default client is behind BIRD.
        frr_client: Host,
    },
    Fabric(Fabric),
}

impl Routers {
    /// Starts the routers with real-time scheduling, so that they do not wait for the API servers' CPU time.
    pub(super) fn start(site: &mut Site, subject: &Subject, topology: Topology) -> Result<Self> {
        let bfd = if subject.has_standby_routes { Some(FAST) } else { None };
        match topology {
            Topology::Lan => Self::start_lan(site, subject, bfd),
            Topology::Fabric => Self::start_fabric(site, bfd),
        }
    }

    fn start_fabric(site: &mut Site, bfd: Option<Bfd>) -> Result<Self> {
        let fabric = Fabric::start(site, Layout { hold: HOLD, bfd, ..Layout::THREE_RACKS })?;
        for router in fabric.routers() {
            router.set_realtime()?;
        }
        Ok(Self::Fabric(fabric))
    }

    fn start_lan(site: &mut Site, subject: &Subject, bfd: Option<Bfd>) -> Result<Self> {
        // A switch to a standby route can take only some 15 ms, to which zebra's batching would add 10 ms.
        let no_zebra_batching = subject.has_standby_routes;
        let mut routers = Vec::new();
        for &kind in subject.routers() {
            let neighbors = node_numbers().map(|node| Neighbor { bfd, ..Neighbor::new(node_address(node)) }).collect();
            let conf = RouterConfig { hold: HOLD, neighbors, no_zebra_batching, ..RouterConfig::new(kind) };
            let router = site.router(kind, conf)?;
            router.set_realtime()?;
            routers.push(router);
        }

        let gobgpd = routers.iter().find(|router| router.kind() == RouterKind::Gobgpd);
        let rib = gobgpd.map(|router| Rib::watch(router)).transpose()?;

        let frr_client = site.lab.host("client-frr", &[(Net::Client, FRR_CLIENT_HOST)])?;
        frr_client.ip(&format!("route add default via {}", Net::Client.v4(RouterKind::Frr.number())))?;
        Ok(Self::Lan { routers, rib, frr_client })
    }

    /// The clients, each with the name of its column in the tables. A leaf stands for the hosts in its rack.
    pub(super) fn clients(&self, site: &Site, leader: u8) -> Vec<(String, Host)> {
        let client = site.lab.client.clone();
        match self {
            Self::Lan { frr_client, .. } => {
                vec![(RouterKind::Bird.to_string(), client), (RouterKind::Frr.to_string(), frr_client.clone())]
            }
            Self::Fabric(fabric) => vec![
                ("spine".to_owned(), client),
                ("other rack".to_owned(), fabric.leaf_of(next_node(leader)).host().clone()),
                ("own rack".to_owned(), fabric.leaf_of(leader).host().clone()),
            ],
        }
    }

    /// A node's peers, each with the node's address in that session.
    fn peers_of(&self, node: u8) -> Vec<(&Router, IpAddr)> {
        match self {
            Self::Lan { routers, .. } => routers.iter().map(|router| (router.as_ref(), node_address(node))).collect(),
            Self::Fabric(fabric) => vec![(fabric.leaf_of(node), fabric.session_address(node))],
        }
    }

    /// Waits until all BGP and BFD sessions are up.
    pub(super) fn wait_sessions(&self, subject: &Subject) -> Result<()> {
        if let Self::Fabric(fabric) = self {
            fabric.wait_uplinks()?;
        }
        for (router, address) in node_numbers().flat_map(|node| self.peers_of(node)) {
            router.wait_established(address, TIMEOUT)?;
            if subject.has_standby_routes {
                // Until BFD is up, a silent failure would not make the router switch to a standby route.
                router.wait_bfd(address, "up", TIMEOUT, Session::is_up)?;
            }
        }
        Ok(())
    }

    /// Asserts that the routers forward to the leader, and have no routes of other nodes except standby routes.
    pub(super) fn expect_forwarding_to(&self, leader: u8, subject: &Subject) -> Result<()> {
        for node in node_numbers() {
            for (router, address) in self.peers_of(node) {
                let paths = router.paths(PREFIX)?;
                let path = paths.iter().find(|path| path.next_hop == address);
                let is_expected = if node == leader {
                    path.is_some_and(|path| path.best)
                } else if subject.has_standby_routes {
                    path.is_some_and(|path| !path.best)
                } else {
                    path.is_none()
                };
                ensure!(is_expected, "n{leader} holds the lease, {} has {paths:?}", router.host().name());
            }
        }
        match self {
            Self::Lan { .. } => Ok(()),
            Self::Fabric(fabric) => fabric.expect_all_toward(leader).map(drop),
        }
    }

    /// Drops all frames between a node's leaf and the spine.
    pub(super) fn cut_uplink(&self, site: &Site, node: u8) -> Result<()> {
        let Self::Fabric(fabric) = self else { bail!("a LAN has no leaves") };
        Fabric::cut_uplinks(&site.lab, &[Leaf::first(fabric.layout.rack_of(node))])
    }
}
