//! A TCP load balancer that proxies connections to healthy backends, typically the cluster's API servers.

pub use crate::daemon::balance::{
    Backend as Server, Backends as Servers, ProbeProtocol as Dialect, follow, listen, serve,
};
