//! A TCP load balancer that proxies connections to healthy backends, typically the cluster's API servers.
//!
//! Preserves the released `vipcast::balance`. It re-exports `daemon::balance` under the released names, and converts
//! `watch` channels.

use std::sync::Arc;

use tokio::sync::watch;

use super::channel;
use super::kube::Vips;
pub use crate::daemon::balance::{Backend as Server, Backends as Servers, ProbeProtocol as Dialect, listen, serve};

/// Keeps `servers` in sync with the `wanted` addresses and runs a health check for each. Never returns.
pub async fn follow(servers: Arc<Servers>, wanted: watch::Receiver<Vec<String>>, protocol: Dialect, vips: Vips) {
    let wanted = channel::import(wanted, Clone::clone);
    let vips = channel::import(vips, Clone::clone);
    crate::daemon::balance::follow(servers, wanted, protocol, vips).await;
}
