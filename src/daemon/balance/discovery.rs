//! Finds the backends of a load balancer, and publishes them as a list of `HOST:PORT` that follows changes.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::time::timeout;

use vipcast_integrations::kube::Endpoints;
use vipcast_protocols::dns::Directory;
use vipcast_runtime::publish;
use vipcast_settings::split_host_port;

/// How often the list of API servers is refreshed.
pub(super) const DISCOVERY_INTERVAL: Duration = Duration::from_secs(15);

/// Resolves the configured backends and tracks DNS changes.
pub(super) fn static_backends(servers: Vec<String>) -> publish::Receiver<Vec<String>> {
    let hosts_and_ports = servers.iter().filter_map(|server| split_host_port(server));
    let hosts = hosts_and_ports.map(|(host, _)| host.to_owned()).collect();

    let directory = Directory::default();
    let (backends, backends_rx) = publish::channel(servers.clone());
    tokio::spawn(async move {
        let publish_addresses = || {
            // Several names may resolve to the same address.
            let addresses: BTreeSet<_> = servers.iter().flat_map(|server| resolve(&directory, server)).collect();
            backends.set(addresses.into_iter().collect());
        };
        directory.follow(hosts, publish_addresses).await;
    });
    backends_rx
}

/// The addresses of a `HOST:PORT` backend, according to the DNS answers in `directory`.
fn resolve(directory: &Directory, server: &str) -> Vec<String> {
    let (host, port) = split_host_port(server).unwrap_or_default();
    let mut addresses: BTreeSet<IpAddr> = directory.of(host).into_iter().collect();
    // Keep an unresolved name, so that its health check reports the error.
    if addresses.is_empty() {
        return vec![server.to_owned()];
    }
    // A dual-stack backend counts once.
    if addresses.iter().any(IpAddr::is_ipv4) {
        addresses.retain(IpAddr::is_ipv4);
    }
    addresses.into_iter().map(|address| SocketAddr::new(address, port).to_string()).collect()
}

/// Tracks the addresses of the cluster's API servers. A list that has not changed for `interval` is refreshed.
pub(super) fn watch_api_servers(mut api: Endpoints, interval: Duration) -> publish::Receiver<Vec<String>> {
    let (servers, servers_rx) = publish::channel(api.servers());
    tokio::spawn(async move {
        loop {
            match timeout(interval, api.changed()).await {
                Ok(Ok(())) => {
                    servers.set(api.servers());
                }
                Ok(Err(_closed)) => return,
                Err(_elapsed) => api.refresh(),
            }
        }
    });
    servers_rx
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_host::namespace::expect;

    #[tokio::test]
    async fn a_list_of_api_servers_that_does_not_change_is_refreshed_again_and_again() {
        let list = publish::Sender::default();
        let (api, refreshes) = Endpoints::following(list.subscribe());
        let mut servers = watch_api_servers(api, Duration::from_millis(1));
        expect("a refresh", refreshes.notified()).await;
        expect("the next refresh", refreshes.notified()).await;

        drop(list);
        assert!(expect("the end of the list", servers.changed()).await.is_err());
    }
}
