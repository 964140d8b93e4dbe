//! The kernel's addresses, links and routes, over rtnetlink; and the neighbours on a link.
//!
//! Whose addresses may be removed: those marked as ours, and the configured VIPs where they are host addresses on the
//! configured interface (a crash, or kube-vip, may have left them there). Nothing else is ever touched.

mod address;
mod connections;
mod datagrams;
mod dump;
mod error;
mod firewall;
mod identity;
mod interface;
pub mod lan;
mod links;
mod listed;
mod mark;
mod ndp_responder;
mod netlink;
mod owner;
mod removals;
mod routes;

pub use crate::wire::arp::Mac;
pub use address::{Addresses, Binding, Form};
pub use datagrams::Datagrams;
pub use error::{Error, failures};
pub use firewall::{Allowed, Firewall};
pub use identity::{Identity, router_id};
pub use interface::gateways;
pub(crate) use interface::primary_name;
pub use lan::Lan;
pub use links::{Link, LinkWatch, Links, without_carrier};
pub(crate) use ndp_responder::NdpResponder;
pub use removals::removals;
pub use routes::Table;

/// Drives a netlink socket in a thread beside the runtime's workers: while another program keeps the kernel's lock, a call
/// may take seconds, and no session is to wait for it. Ends when the socket's other ends are dropped.
fn drive(connection: impl Future<Output = ()> + Send + 'static) {
    let runtime = tokio::runtime::Handle::current();
    tokio::task::spawn_blocking(move || runtime.block_on(connection));
}
