//! Decides whether a pool lets a Service use the address of a node. Performs no I/O.
//!
//! kube-proxy takes a Service's ports from the node that has the address, so the administrator has to list them.
//! Admission and allocation both apply these rules.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::num::NonZeroU16;

use super::model::Model;
use crate::request::ServiceRequest;
use vipcast_base::keyed::Set;
use vipcast_base::labels::Labels;
use vipcast_base::message::Message;
use vipcast_settings::{listed, shortened};

/// The annotation of an IPAddressPool that lists the ports.
pub const PORTS_ANNOTATION: &str = "vipcast.io/node-address-ports";

/// The addresses that Nodes report, and that no router, VIP or other load balancer has. A copy is cheap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeAddresses {
    pub(crate) addresses: Set<IpAddr>,
    /// Whether any node implements Services with IPVS.
    pub(crate) has_ipvs: bool,
}

/// Why a Service cannot use the address of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeRefusal {
    OutsidePool,
    NoPorts { setting: String },
    Port { port: u16, setting: String },
    Ipvs,
}

impl NodeRefusal {
    pub(crate) fn message(&self, address: IpAddr) -> Message {
        match self {
            Self::OutsidePool => Message::new(format!("{address} belongs to a node"), "choose a different address"),
            Self::NoPorts { setting } => Message::new(
                format!("{address} belongs to a node"),
                format!("use other addresses, or list the ports that Services may take from the node in {setting}"),
            ),
            Self::Port { port, setting } => Message::new(
                format!("{address} belongs to a node, and {setting} does not list port {port}"),
                "use a listed port, or another address",
            ),
            Self::Ipvs => Message::new(
                format!(
                    "{address} belongs to a node, and with IPVS every node would bind it and lose contact with \
                 that node"
                ),
                "use other addresses, or run kube-proxy in iptables or nftables mode and delete its interface \
                 kube-ipvs0",
            ),
        }
    }
}

/// The ports that a pool allows, and the setting that lists them.
pub(crate) struct NodePorts {
    pub(crate) ports: BTreeSet<u16>,
    pub(crate) setting: String,
}

/// Checks a Service against the ports that its pool allows at a node's address. They are `None` outside that pool.
pub(crate) fn check(allowed: Option<NodePorts>, request: &ServiceRequest, has_ipvs: bool) -> Result<(), NodeRefusal> {
    let NodePorts { ports, setting } = allowed.ok_or(NodeRefusal::OutsidePool)?;
    if ports.is_empty() {
        return Err(NodeRefusal::NoPorts { setting });
    }
    if has_ipvs {
        return Err(NodeRefusal::Ipvs);
    }
    match request.ports.iter().find(|port| !ports.contains(&port.port)) {
        Some(port) => Err(NodeRefusal::Port { port: port.port, setting }),
        None => Ok(()),
    }
}

impl Model {
    /// The ports of the pool that contains an address, if that pool admits a Service.
    pub(crate) fn node_ports(&self, namespace: &str, labels: &Labels, address: IpAddr) -> Option<NodePorts> {
        let pool = self.pool_of(address).filter(|pool| pool.admits(namespace, labels))?;
        let setting = format!("the annotation {PORTS_ANNOTATION} of IPAddressPool {}", pool.name);
        Some(NodePorts { ports: pool.node_ports.clone(), setting })
    }
}

/// The valid ports of a list. A typing error in one leaves the Services on the others running.
pub(crate) fn parse_ports(text: &str) -> BTreeSet<u16> {
    items(text).filter_map(parse_port).collect()
}

/// Describes the first item of a list that is no port.
pub(crate) fn ports_warning(text: &str) -> Option<Message> {
    let item = items(text).find(|item| parse_port(item).is_none())?;
    Some(Message::new(
        format!("{} is no port number and has no effect", shortened(item)),
        "expected a list such as 80,443",
    ))
}

fn items(text: &str) -> impl Iterator<Item = &str> {
    listed(text).flat_map(str::split_whitespace)
}

fn parse_port(text: &str) -> Option<u16> {
    text.parse().ok().map(NonZeroU16::get)
}
