//! A TCP load balancer that proxies connections to healthy backends, typically the cluster's API servers.

pub use crate::daemon::balance::{Dialect, Server, Servers, follow, listen, serve};
