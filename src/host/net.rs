//! Host networking: addresses, links and routes over netlink, ARP and NDP sockets, and nftables rules.
//!
//! vipcast removes only addresses and routes that carry its mark, and configured VIPs that a crash or kube-vip left on
//! the configured interface.

mod address;
mod address_cache;
mod anchor;
mod arp_responder;
mod bpf;
mod connections;
pub(crate) mod conntrack;
mod datagrams;
mod destination_filter;
mod dump;
pub(crate) mod egress;
mod error;
mod firewall;
mod fwmark;
mod gateway_cache;
mod identity;
mod interface;
pub(crate) mod lan;
mod links;
mod listed;
mod local_route;
mod mark;
pub(crate) mod monitor;
mod ndp_responder;
pub(crate) mod neighbors;
mod netlink;
mod owner;
mod pacer;
mod packet_socket;
pub(crate) mod relay;
mod removals;
pub(crate) mod return_path;
mod routes;
mod routing;
mod step;
pub(crate) mod tcp_sockets;
pub(crate) mod vlan;
pub(crate) mod vxlan;

pub use crate::wire::arp::Mac;
pub(crate) use address::BoundByOthers;
pub use address::{Addresses, Binding, Form};
pub(crate) use anchor::{ANCHOR, remove_abandoned};
pub(crate) use arp_responder::ArpResponder;
pub use datagrams::Datagrams;
pub(crate) use destination_filter::DestinationFilter;
pub(crate) use dump::{interface_addresses, link_names};
pub use error::Error;
pub(crate) use error::FailureCount;
pub use firewall::{Allowed, Firewall};
pub(crate) use firewall::{FilterTables, Guard, Keeper, LoopLinks, Pings, Ruleset};
pub(crate) use fwmark::MarkMask;
pub(crate) use gateway_cache::GatewayCache;
pub(crate) use identity::source_towards;
pub use identity::{Identity, router_id};
pub(crate) use interface::{LOOPBACK, LOOPBACK_NAME, primary_name};
pub use lan::Lan;
pub use links::{Link, Links, without_carrier};
pub(crate) use links::{LinkWatch, index_of, is_routable};
pub(crate) use ndp_responder::NdpResponder;
pub(crate) use pacer::Pacer;
pub use removals::removals;
pub use routes::Table;
pub(crate) use routing::{BEYOND_THE_GATEWAY, links_towards, uplinks};
pub(crate) use step::StepError;

/// Drives a netlink socket on a blocking thread until its handles are dropped. A request can block for seconds on the
/// RTNL lock, which must not stall the runtime's workers.
fn drive(connection: impl Future<Output = ()> + Send + 'static) {
    let runtime = tokio::runtime::Handle::current();
    tokio::task::spawn_blocking(move || runtime.block_on(connection));
}
