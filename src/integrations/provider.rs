//! Sources of settings that are learned at run time: the local Node, the Equinix Metal API, DNS and DHCP.
//!
//! Each provider runs until the process exits, and publishes its last valid settings and its current errors.

pub(crate) mod annotations;
mod dhcp;
pub mod metal;
mod names;
mod node;
mod publisher;

pub use publisher::Reported;

use crate::kube::nodes::NodeWatch;
use futures::FutureExt as _;
use metal::MetalProvider;
use node::NodeProvider;
use publisher::Publisher;
use std::future::Future;
use std::net::IpAddr;
use vipcast_runtime::publish;
use vipcast_settings::Config;

/// Returns the task that runs the configured providers, and their output. API requests never go through `vips`.
pub fn watch(
    config: &Config,
    vips: publish::Receiver<Vec<IpAddr>>,
    nodes: &NodeWatch,
) -> (impl Future<Output = ()> + Send + use<>, publish::Receiver<Reported>) {
    let (publisher, reported) = Publisher::new();
    let mut providers = Vec::new();
    if let Some(node) = NodeProvider::new(config, vips, nodes) {
        providers.push(node.run(publisher.clone()).boxed());
    }
    if let Some(metal) = MetalProvider::new(config) {
        providers.push(metal.run(publisher.clone()).boxed());
    }
    match config.names.clone() {
        Some(names) if names.by_dhcp => {
            providers.push(dhcp::run(names, config.interface.clone(), publisher.clone()).boxed())
        }
        Some(names) => providers.push(names::run(names, publisher.clone()).boxed()),
        None => {}
    }

    let run = async {
        futures::future::join_all(providers).await;
        // The task must not end, even if no provider is configured.
        std::future::pending().await
    };
    (run, reported)
}
