//! Binds and advertises the desired VIPs: bind → verify → advertise, and withdraw → confirm delivery → unbind.
//!
//! The pure [`reconciler`] decides, and [`task`] runs it against the kernel and the backends. A [`Backend`] attracts
//! traffic by one mechanism: BGP, ARP and NDP, a routing table, or an Elastic IP. See docs/design/addresses.md.

pub(crate) mod arp;
mod arp_backend;
mod backend;
pub(crate) mod backends;
mod bgp;
mod binder;
mod change_log;
pub(crate) mod desired;
pub(crate) mod eip;
mod elastic_ip;
mod job;
mod metal;
pub(crate) mod operation;
pub(crate) mod reconciler;
pub(crate) mod restart;
pub(crate) mod return_path;
mod schedule;
mod sharing;
pub(crate) mod speaker;
mod table;
mod task;

pub(crate) use arp::ArpSettings;
pub(crate) use arp_backend::ArpBackend;
pub(crate) use backend::{Backend, Directive, Directives};
pub(crate) use bgp::BgpBackend;
pub use binder::Binder;
pub(crate) use elastic_ip::{ApiFailure, Assignments, ElasticIpApi, ElasticIpBackend, ElasticIpSync};
pub use elastic_ip::{ElasticIpStatus, ElasticIpStatuses};
pub(crate) use job::is_kernel_timeout;
pub use schedule::Steps;
pub(crate) use schedule::{BoundAddresses, plan_directives, steps};
pub(crate) use table::{RouteInstaller, TableBackend};
pub(crate) use task::Announcer;

#[cfg(test)]
mod tests;
