//! Binds and advertises the desired VIPs: bind → verify → advertise, and withdraw → confirm delivery → unbind.

mod arp;
mod arp_backend;
mod backend;
pub(crate) mod backends;
mod bgp;
mod binder;
mod cadence;
mod change_log;
pub(crate) mod eip;
mod elastic_ip;
mod job;
mod metal;
mod responders;
pub(crate) mod restart;
pub(crate) mod return_path;
mod schedule;
mod sharing;
pub(crate) mod speaker;
mod table;
mod task;

pub use arp_backend::ArpBackend;
pub use backend::{Audience, Backend, Order, Orders, Told};
pub use bgp::BgpBackend;
pub use binder::Binder;
pub use elastic_ip::{ApiFailure, Assignments, ElasticIpApi, ElasticIpBackend, ElasticIpSync, Moved, Moves};
pub use job::Failure;
pub use schedule::{Steps, View, orders, steps};
pub use table::{RouteInstaller, TableBackend};
pub use task::{Announcer, State};

// The deprecated name of `ElasticIpApi`. Rust cannot mark a re-export as deprecated.
#[doc(hidden)]
pub use ElasticIpApi as Elastic;

#[cfg(test)]
mod tests;
