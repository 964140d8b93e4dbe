//! Sources of settings that are learned at run time: the local Node, the Equinix Metal API, DNS and DHCP.
//!
//! Each provider runs until the process exits, and publishes its last valid settings and its current errors.

pub(crate) mod annotations;
#[cfg(feature = "daemon")]
mod leased;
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
    node::Follower,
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
    Node(Follower),
    /// The API of Equinix Metal.
    Metal(metal::Follower),
    /// DNS.
    Names(NamesConfig),
    /// DHCP, on this interface.
    Leases(NamesConfig, Option<String>),
}

#[cfg(feature = "daemon")]
impl Provider {
    async fn run(self, publisher: Publisher) {
        match self {
            Self::Node(follower) => follower.run(publisher).await,
            Self::Metal(follower) => follower.run(publisher).await,
            Self::Names(names) => names::follow(names, publisher).await,
            Self::Leases(names, interface) => leased::keep(names, interface, publisher).await,
        }
    }
}

/// Returns the task that runs the configured providers, and their output. API requests never go through `vips`.
#[cfg(feature = "daemon")]
pub fn watch(
    config: &Config,
    vips: watch::Receiver<Vec<IpAddr>>,
) -> (impl Future<Output = ()> + Send + use<>, watch::Receiver<Reported>) {
    let (nodes, node_watch) = NodeWatch::new(config.node_name.clone());
    let (providers, reported) = watch_with(config, vips, &nodes);
    let run = async {
        tokio::join!(node_watch, providers);
    };
    (run, reported)
}

/// Like [`watch()`], with a Node watch that the caller runs and shares.
#[cfg(feature = "daemon")]
pub(crate) fn watch_with(
    config: &Config,
    vips: watch::Receiver<Vec<IpAddr>>,
    nodes: &NodeWatch,
) -> (impl Future<Output = ()> + Send + use<>, watch::Receiver<Reported>) {
    let (publisher, reported) = Publisher::new();
    let metal = metal::Follower::new(config).map(Provider::Metal);
    let names = config.names.clone().map(|names| match names.by_dhcp {
        true => Provider::Leases(names, config.interface.clone()),
        false => Provider::Names(names),
    });
    let providers = [Follower::new(config, vips, nodes).map(Provider::Node), metal, names];
    let running = providers.into_iter().flatten().map(move |provider| provider.run(publisher.clone()));
    let running = futures::future::join_all(running.collect::<Vec<_>>());
    let run = async {
        running.await;
        std::future::pending().await
    };
    (run, reported)
}
