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
pub mod conntrack;
mod datagrams;
mod destination_filter;
mod dump;
pub mod egress;
mod error;
mod firewall;
mod fwmark;
mod gateway_cache;
mod identity;
mod interface;
pub mod lan;
mod links;
mod listed;
mod local_route;
mod mark;
pub mod monitor;
mod ndp_responder;
pub mod neighbors;
mod netlink;
mod owner;
mod pacer;
mod packet_socket;
pub mod relay;
mod removals;
pub mod return_path;
mod routes;
mod routing;
pub(crate) mod slow_calls;
mod step;
pub mod tcp_sockets;
#[cfg(test)]
mod testing;
pub mod vlan;
pub mod vxlan;

pub use address::BoundByOthers;
pub use address::{Addresses, Binding, Form};
pub use anchor::{ANCHOR, remove_abandoned};
pub use arp_responder::ArpResponder;
pub use datagrams::Datagrams;
pub use destination_filter::DestinationFilter;
pub use dump::{interface_addresses, link_names};
pub use error::Error;
pub use error::FailureCount;
pub use firewall::{Allowed, Firewall};
pub use firewall::{FilterTables, Guard, Keeper, LoopLinks, Pings, Ruleset};
pub use fwmark::MarkMask;
pub use gateway_cache::GatewayCache;
pub use identity::source_towards;
pub use identity::{Identity, router_id};
pub use interface::{LOOPBACK, LOOPBACK_NAME, primary_name};
pub use lan::Lan;
pub use links::{Link, Links, is_internal_bridge, without_carrier};
pub use links::{LinkWatch, index_of, is_routable};
pub use ndp_responder::NdpResponder;
pub use pacer::Pacer;
pub use removals::removals;
pub use routes::Table;
pub use routing::{BEYOND_THE_GATEWAY, links_towards, uplinks};
pub use step::StepError;
pub use vipcast_wire::arp::Mac;

/// Drives a netlink socket on a blocking thread until its handles are dropped. A request can block for seconds on the
/// RTNL lock, which must not stall the runtime's workers.
fn drive(connection: impl Future<Output = ()> + Send + 'static) {
    let runtime = tokio::runtime::Handle::current();
    // Each poll sends the queued requests and reads their replies.
    let mut connection = Box::pin(connection);
    let timed = std::future::poll_fn(move |context| slow_calls::timed(|| connection.as_mut().poll(context)));
    tokio::task::spawn_blocking(move || runtime.block_on(timed));
}
