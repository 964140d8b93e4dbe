//! The variants of the fabric, and their address plan.
//!
//! | Network | Use |
//! |---|---|
//! | 10.81.L.0/24 | The uplink of leaf L. A rack's first leaf has the rack's number, and its second one ten more. |
//! | 10.82.R.0/24 | The subnet of rack R |
//! | 10.83.L.0/24 | The /31 links of leaf L |
//! | 10.84.0.0/24 | Node addresses on `lo` |
//! | 10.244.N.0/26 | The pods of node N |

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use crate::lab::{NODE_AS, Net, Uplink, Wiring, node_host_number};
use crate::parts::bfd::Bfd;
use crate::parts::router::{DEFAULT_HOLD, RouterKind};

pub(super) const SPINE_AS: u32 = 65100;
/// The AS of [`HostRouter::OnlyPeer`].
const HOST_AS: u32 = 65001;
/// The distance between the nodes' AS numbers with [`NodeAs::PerNode`].
const NODE_AS_STEP: u32 = 10;
/// The number of a rack's second leaf is this much higher than that of its first.
const SECOND_LEAF_OFFSET: u8 = 10;
/// The leaves' host numbers are above this one, clear of the routers and nodes.
const LEAF_HOST_BASE: u8 = 20;

/// The topology of a fabric and the settings of its routers.
#[derive(Debug, Clone, Copy)]
pub struct Layout {
    /// The implementation of the leaves and the spine.
    pub kind: RouterKind,
    /// The routers' hold time, in seconds.
    pub hold: u16,
    /// Whether the routers have default timers instead, path filters and damping.
    pub has_ordinary_policy: bool,
    /// Whether the leaves can restart gracefully.
    pub restarts_gracefully: bool,
    /// BFD between the leaves and vipcast.
    pub bfd: Option<Bfd>,
    /// The rack of each node, from n1 on. There are three or four nodes.
    pub racks: &'static [u8],
    /// How nodes are connected to their leaves.
    pub attachment: Attachment,
    /// The nodes' AS numbers.
    pub node_as: NodeAs,
    /// The leaves' AS numbers.
    pub leaf_as: LeafAs,
    /// A BIRD on each node.
    pub host_router: Option<HostRouter>,
    /// Where vipcast reaches [`HostRouter::OnlyPeer`].
    pub host_peer: HostPeer,
}

/// How nodes are connected to their leaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Attachment {
    /// Nodes and leaves share the data network, so only clients' traffic crosses the spine.
    SharedLan,
    /// Each rack has one leaf and one subnet.
    RackSubnet,
    /// Each rack has two leaves, and each node a /31 link to both. The node address is on `lo`.
    DualHomed(Links),
}

/// Whether other racks can reach the addresses of /31 links.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Links {
    /// The spine has routes to them.
    Routed,
    /// The spine has routes only to the node addresses.
    Unrouted,
}

/// The nodes' AS numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeAs {
    /// All nodes are in [`NODE_AS`].
    Shared,
    /// Node `n` is in [`NODE_AS`] + 10 `n`.
    PerNode,
    /// Each node is in the AS of its leaves, and peers with them by iBGP.
    PerRack,
}

/// The leaves' AS numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeafAs {
    /// The leaves of a rack share an AS.
    PerRack,
    /// All leaves have the AS of the first rack. They reach other racks by their default route.
    Shared,
}

/// The address of the session between vipcast and the BIRD on its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostPeer {
    /// Both ends have a loopback address.
    Loopback,
    /// Both ends have the node address.
    NodeAddress,
}

/// A BIRD on each node that advertises the node's pod network to its leaves, as Calico does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostRouter {
    /// It peers from the node address, and vipcast from the link addresses. Only a dual-homed node has both.
    BesideVipcast,
    /// It peers from the link addresses. vipcast peers only with it, and it advertises vipcast's routes too.
    OnlyPeer,
}

/// One of a rack's leaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// The first leaf, and the only one unless nodes are dual-homed.
    A,
    /// The second leaf.
    B,
}

/// A top-of-rack router.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Leaf {
    /// The rack's number.
    pub rack: u8,
    /// Which of the rack's leaves it is.
    pub side: Side,
}

impl Leaf {
    /// A rack's first leaf.
    #[must_use]
    pub const fn first(rack: u8) -> Self {
        Self { rack, side: Side::A }
    }

    /// The L of the address plan.
    pub(super) const fn number(self) -> u8 {
        match self.side {
            Side::A => self.rack,
            Side::B => self.rack + SECOND_LEAF_OFFSET,
        }
    }

    /// The name of its host, of its uplink's segment and of the spine's device on that segment.
    pub(super) fn name(self) -> String {
        match self.side {
            Side::A => format!("leaf{}", self.rack),
            Side::B => format!("leaf{}b", self.rack),
        }
    }

    /// Its host number on the data network, whose address is also its router ID.
    pub(super) const fn host_number(self) -> u8 {
        LEAF_HOST_BASE + self.number()
    }

    /// Its address on its uplink.
    pub(super) const fn uplink_address(self) -> Ipv4Addr {
        Ipv4Addr::new(10, 81, self.number(), 1)
    }

    /// The spine's address on its uplink.
    pub(super) const fn spine_address(self) -> Ipv4Addr {
        Ipv4Addr::new(10, 81, self.number(), 2)
    }
}

impl Layout {
    /// Three BIRD leaves with one node each, in one AS, with a hold time of 9 s and no BFD.
    pub const THREE_RACKS: Self = Self {
        kind: RouterKind::Bird,
        hold: DEFAULT_HOLD,
        has_ordinary_policy: false,
        restarts_gracefully: false,
        bfd: None,
        racks: &[1, 2, 3],
        attachment: Attachment::RackSubnet,
        node_as: NodeAs::Shared,
        leaf_as: LeafAs::PerRack,
        host_router: None,
        host_peer: HostPeer::Loopback,
    };

    /// The nodes' numbers.
    pub fn nodes(&self) -> impl Iterator<Item = u8> + use<> {
        (1..).zip(self.racks).map(|(node, _)| node)
    }

    /// The nodes of a rack.
    pub fn nodes_in(&self, rack: u8) -> impl Iterator<Item = u8> + use<> {
        (1..).zip(self.racks).filter(move |(_, node_rack)| **node_rack == rack).map(|(node, _)| node)
    }

    /// A node's rack, or 0 if there is no such node.
    #[must_use]
    pub fn rack_of(&self, node: u8) -> u8 {
        (1..).zip(self.racks).find(|(number, _)| *number == node).map_or(0, |(_, rack)| *rack)
    }

    /// All leaves, by rack.
    #[must_use]
    pub fn leaves(&self) -> Vec<Leaf> {
        let racks: BTreeSet<u8> = self.racks.iter().copied().collect();
        racks.into_iter().flat_map(|rack| self.leaves_in(rack)).collect()
    }

    /// The leaves of a rack.
    #[must_use]
    pub fn leaves_in(&self, rack: u8) -> Vec<Leaf> {
        match self.attachment {
            Attachment::SharedLan | Attachment::RackSubnet => vec![Leaf::first(rack)],
            Attachment::DualHomed(_) => vec![Leaf::first(rack), Leaf { rack, side: Side::B }],
        }
    }

    /// The link between a node and one of its leaves.
    #[must_use]
    pub fn link(&self, node: u8, leaf: Leaf) -> Uplink {
        match self.attachment {
            Attachment::SharedLan => Uplink {
                segment: Net::Data.bridge(),
                address: Net::Data.v4(node_host_number(node)),
                prefix: 24,
                gateway: Net::Data.v4(leaf.host_number()),
            },
            Attachment::RackSubnet => Uplink {
                segment: format!("rack{}", leaf.rack),
                address: Ipv4Addr::new(10, 82, leaf.rack, node_host_number(node)),
                prefix: 24,
                gateway: Ipv4Addr::new(10, 82, leaf.rack, 1),
            },
            // In each /31, the leaf has the even address and the node the odd one.
            Attachment::DualHomed(_) => Uplink {
                segment: format!("n{node}l{}", leaf.number()),
                address: Ipv4Addr::new(10, 83, leaf.number(), 2 * node + 1),
                prefix: 31,
                gateway: Ipv4Addr::new(10, 83, leaf.number(), 2 * node),
            },
        }
    }

    /// The address at which all racks reach a node.
    #[must_use]
    pub fn node_address(&self, node: u8) -> Ipv4Addr {
        self.loopback(node).unwrap_or_else(|| self.link(node, Leaf::first(self.rack_of(node))).address)
    }

    /// The node address, if it is on `lo`.
    pub(super) fn loopback(&self, node: u8) -> Option<Ipv4Addr> {
        match self.attachment {
            Attachment::SharedLan | Attachment::RackSubnet => None,
            Attachment::DualHomed(_) => Some(Ipv4Addr::new(10, 84, 0, node_host_number(node))),
        }
    }

    /// A node's links and addresses.
    pub(super) fn wiring(&self, node: u8) -> Wiring {
        let uplinks = self.leaves_in(self.rack_of(node)).into_iter().map(|leaf| self.link(node, leaf)).collect();
        Wiring { uplinks, loopback: self.loopback(node) }
    }

    /// The network of a leaf's links to its nodes, if the spine has a route to it.
    pub(super) fn routed_links(&self, leaf: Leaf) -> Option<String> {
        match self.attachment {
            Attachment::SharedLan | Attachment::DualHomed(Links::Unrouted) => None,
            Attachment::RackSubnet => Some(format!("10.82.{}.0/24", leaf.rack)),
            Attachment::DualHomed(Links::Routed) => Some(format!("10.83.{}.0/24", leaf.number())),
        }
    }

    pub(super) fn leaf_asn(&self, leaf: Leaf) -> u32 {
        match self.leaf_as {
            LeafAs::PerRack => SPINE_AS + u32::from(leaf.rack),
            LeafAs::Shared => SPINE_AS + 1,
        }
    }

    /// vipcast's AS on a node.
    #[must_use]
    pub fn local_as(&self, node: u8) -> u32 {
        match self.node_as {
            NodeAs::Shared => NODE_AS,
            NodeAs::PerNode => NODE_AS + NODE_AS_STEP * u32::from(node),
            NodeAs::PerRack => self.leaf_asn(Leaf::first(self.rack_of(node))),
        }
    }

    /// The AS in which the leaves see a node.
    pub(super) fn external_as(&self, node: u8) -> u32 {
        match self.host_router {
            Some(HostRouter::OnlyPeer) => HOST_AS,
            Some(HostRouter::BesideVipcast) | None => self.local_as(node),
        }
    }
}
