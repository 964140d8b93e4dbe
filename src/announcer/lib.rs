//! Binds and advertises the desired VIPs: bind → verify → advertise, and withdraw → confirm delivery → unbind.
//!
//! The pure [`reconciler`] decides, and [`task`] runs it against the kernel and the backends. A [`Backend`] attracts
//! traffic by one mechanism, and each has one module: [`bgp`], [`arp`] (with NDP), [`routing_table`] and
//! [`elastic_ip`]. [`backends`] builds those that are enabled. See docs/design/addresses.md.
//!
//! It follows claims and grants, and does not decide which node serves an address.

pub mod arp;
pub mod backend;
pub mod backends;
pub mod bgp;
mod binder;
mod change_log;
pub mod desired;
mod elastic_ip;
mod job;
pub mod operation;
pub mod reconciler;
pub mod return_path;
mod routing_table;
mod schedule;
mod task;
pub mod unbinding;

pub(crate) use arp::ArpBackend;
pub(crate) use backend::Backend;
pub(crate) use bgp::BgpBackend;
pub use elastic_ip::ElasticIpStatuses;
pub(crate) use routing_table::TableBackend;
pub use task::Announcer;

#[cfg(test)]
mod tests;
