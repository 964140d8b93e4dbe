//! Binds and advertises the desired VIPs: bind → verify → advertise, and withdraw → confirm delivery → unbind.

pub(crate) mod arp;
mod arp_backend;
mod backend;
pub(crate) mod backends;
mod bgp;
mod binder;
pub(crate) mod cadence;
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
pub(crate) mod task;

pub(crate) use arp::ArpSettings;
pub use arp_backend::ArpBackend;
pub(crate) use backend::Backend;
pub use backend::{Directive, Directives};
pub use bgp::BgpBackend;
pub use binder::Binder;
pub use elastic_ip::{
    ApiFailure, Assignments, ElasticIpApi, ElasticIpBackend, ElasticIpStatus, ElasticIpStatuses, ElasticIpSync,
};
pub use schedule::{BoundAddresses, Steps, plan_directives, steps};
pub use table::{RouteInstaller, TableBackend};
pub(crate) use task::Announcer;

#[cfg(test)]
mod tests;
