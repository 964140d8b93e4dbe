//! Sources of settings that are learned at run time: the local Node, the Equinix Metal API, DNS and DHCP.
//!
//! Each provider runs until the process exits, and publishes its last valid settings and its current errors.

pub(crate) mod annotations;
#[cfg(feature = "daemon")]
mod dhcp;
pub(crate) mod metal;
#[cfg(feature = "daemon")]
mod names;
#[cfg(feature = "daemon")]
mod node;
#[cfg(feature = "daemon")]
mod publisher;

#[cfg(feature = "daemon")]
pub use publisher::Reported;

#[cfg(feature = "daemon")]
use {
    crate::integrations::kube::nodes::NodeWatch,
    crate::settings::{Config, NamesConfig},
    metal::MetalProvider,
    node::NodeProvider,
    publisher::Publisher,
    std::future::Future,
    std::net::IpAddr,
    tokio::sync::watch,
};

/// A source of run-time settings.
#[cfg(feature = "daemon")]
#[derive(Debug)]
enum Provider {
    /// This node's Node object: its annotations, its labels or both.
    Node(NodeProvider),
    /// The API of Equinix Metal.
    Metal(MetalProvider),
    /// VIP names, resolved by DNS.
    Dns(NamesConfig),
    /// VIP names, leased by DHCP on this interface.
    Dhcp(NamesConfig, Option<String>),
}

#[cfg(feature = "daemon")]
impl Provider {
    async fn run(self, publisher: Publisher) {
        match self {
            Self::Node(provider) => provider.run(publisher).await,
            Self::Metal(provider) => provider.run(publisher).await,
            Self::Dns(names) => names::run(names, publisher).await,
            Self::Dhcp(names, interface) => dhcp::run(names, interface, publisher).await,
        }
    }
}

/// Returns the task that runs the configured providers, and their output. API requests never go through `vips`.
#[cfg(feature = "daemon")]
pub(crate) fn watch(
    config: &Config,
    vips: watch::Receiver<Vec<IpAddr>>,
    nodes: &NodeWatch,
) -> (impl Future<Output = ()> + Send + use<>, watch::Receiver<Reported>) {
    let (publisher, reported) = Publisher::new();
    let node = NodeProvider::new(config, vips, nodes).map(Provider::Node);
    let metal = MetalProvider::new(config).map(Provider::Metal);
    let names = config.names.clone().map(|names| {
        if names.by_dhcp { Provider::Dhcp(names, config.interface.clone()) } else { Provider::Dns(names) }
    });
    let providers = [node, metal, names].into_iter().flatten();
    let running = futures::future::join_all(providers.map(|provider| provider.run(publisher.clone())));
    let run = async {
        running.await;
        std::future::pending().await
    };
    (run, reported)
}
