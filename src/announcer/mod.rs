//! Binds and advertises the desired VIPs: bind → verify → advertise, and withdraw → confirm delivery → unbind.
//!
//! The pure [`reconciler`] decides, and [`task`] runs it against the kernel and the backends. A [`Backend`] attracts
//! traffic by one mechanism, and each has one module: [`bgp`], [`arp`] (with NDP), [`routing_table`] and
//! [`elastic_ip`]. [`backends`] builds those that are enabled. See docs/design/addresses.md.

pub(crate) mod arp;
pub(crate) mod backend;
pub(crate) mod backends;
pub(crate) mod bgp;
mod binder;
mod change_log;
pub(crate) mod desired;
pub(crate) mod elastic_ip;
mod job;
pub(crate) mod operation;
pub(crate) mod reconciler;
pub(crate) mod return_path;
mod routing_table;
mod schedule;
mod task;
pub(crate) mod unbinding;

pub(crate) use arp::ArpBackend;
pub(crate) use backend::Backend;
pub(crate) use bgp::BgpBackend;
pub use elastic_ip::ElasticIpStatuses;
pub(crate) use routing_table::TableBackend;
pub(crate) use task::Announcer;

#[cfg(test)]
mod tests;
