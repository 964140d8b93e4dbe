//! Starts the configured load balancers: backend discovery, listeners, and the nftables redirect for those on the VIPs.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::base::clock::now;
use crate::base::keyed::Set;
use crate::base::observed::AnnouncerState;
use crate::base::publish;
use crate::base::tasks::Tasks;
use crate::base::time::LogThrottle;
use crate::base::vip::Vip;
use crate::daemon::balance::{self, Backends, ProbeProtocol, follow, serve};
use crate::host::listen::{self, wildcard};
use crate::host::net::Firewall;
use crate::integrations::kube::context::Kubernetes;
use crate::integrations::kube::{Endpoints, Vips};
use crate::protocols::dns::Directory;
use crate::settings::{BalancerConfig, Config, split_host_port};

/// How often the list of API servers is refreshed.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(15);
/// Delay before retrying a failed nftables update.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A running load balancer, for status and metrics.
#[derive(Clone, Debug)]
pub(crate) struct Balancer {
    pub(crate) port: u16,
    pub(crate) servers: Arc<Backends>,
    listen_error: publish::Receiver<Option<String>>,
}

impl Balancer {
    /// Why the load balancer is not listening, for `vipcast status`.
    pub(crate) fn problem(&self) -> Option<String> {
        let error = self.listen_error.get();
        let error = error.as_deref()?;
        let port = self.port;
        Some(format!(
            "load balancer failed to listen on port {port}: {error}; free the port or configure a different one"
        ))
    }
}

/// Starts every configured load balancer.
pub(crate) fn start(
    tasks: &mut Tasks,
    config: &Config,
    kubernetes: Option<&Kubernetes>,
    vips: &Vips,
    announcer: &publish::Receiver<AnnouncerState>,
) -> Arc<[Balancer]> {
    config.balancers.iter().map(|balancer| start_one(tasks, balancer, kubernetes, vips, announcer)).collect()
}

fn start_one(
    tasks: &mut Tasks,
    config: &BalancerConfig,
    kubernetes: Option<&Kubernetes>,
    vips: &Vips,
    announcer: &publish::Receiver<AnnouncerState>,
) -> Balancer {
    let servers = Arc::new(Backends::default());
    let (wanted, protocol) = match kubernetes {
        Some(kubernetes) if config.servers.is_empty() => {
            (watch_api_servers(kubernetes.api.clone()), ProbeProtocol::ApiServer)
        }
        Some(_) | None => {
            let protocol = if config.is_http { ProbeProtocol::Http } else { ProbeProtocol::Unknown };
            (static_backends(config.servers.clone()), protocol)
        }
    };
    tasks.spawn("load balancer health checks", follow(servers.clone(), wanted, protocol, vips.clone()));

    let redirected_vips = config.at_vips.then(|| vips.clone());
    let (errors, listen_error) = publish::channel(None);
    tasks.spawn(
        "load balancer",
        listen_and_serve(config.port, servers.clone(), redirected_vips, announcer.clone(), errors),
    );
    Balancer { port: config.port, servers, listen_error }
}

/// Resolves the configured backends and tracks DNS changes.
fn static_backends(servers: Vec<String>) -> publish::Receiver<Vec<String>> {
    let parsed = servers.iter().filter_map(|server| split_host_port(server));
    let hosts = parsed.map(|(host, _)| host.to_owned()).collect();

    let directory = Directory::default();
    let (wanted, wanted_rx) = publish::channel(servers.clone());
    tokio::spawn(async move {
        let publish_addresses = || {
            // Several names may resolve to the same address.
            let addresses: BTreeSet<_> = servers.iter().flat_map(|server| resolve(&directory, server)).collect();
            wanted.set(addresses.into_iter().collect());
        };
        directory.follow(hosts, publish_addresses).await;
    });
    wanted_rx
}

/// The addresses of a `HOST:PORT` backend.
fn resolve(directory: &Directory, server: &str) -> Vec<String> {
    let (host, port) = split_host_port(server).unwrap_or_default();
    let mut found: BTreeSet<IpAddr> = directory.of(host).into_iter().collect();
    // Keep an unresolved name, so that its health check reports the error.
    if found.is_empty() {
        return vec![server.to_owned()];
    }
    // A dual-stack backend counts once.
    if found.iter().any(IpAddr::is_ipv4) {
        found.retain(IpAddr::is_ipv4);
    }
    found.into_iter().map(|address| SocketAddr::new(address, port).to_string()).collect()
}

/// Tracks the addresses of the cluster's API servers.
fn watch_api_servers(mut api: Endpoints) -> publish::Receiver<Vec<String>> {
    let (servers, wanted) = publish::channel(api.servers());
    tokio::spawn(async move {
        loop {
            match timeout(DISCOVERY_INTERVAL, api.changed()).await {
                Ok(Ok(())) => {
                    servers.set(api.servers());
                }
                Ok(Err(_closed)) => return,
                Err(_elapsed) => api.refresh(),
            }
        }
    });
    wanted
}

/// Listens on `port`. With `vips`, listens on an ephemeral port and redirects to it instead, because the local API
/// server may have bound `port` on all addresses.
async fn listen_and_serve(
    port: u16,
    servers: Arc<Backends>,
    vips: Option<Vips>,
    announcer: publish::Receiver<AnnouncerState>,
    errors: publish::Sender<Option<String>>,
) -> io::Result<()> {
    let is_redirected = vips.is_some();
    let address = wildcard(if is_redirected { 0 } else { port });
    let bind = move |address: SocketAddr| {
        let result = balance::listen(address);
        let error = result.as_ref().err().map(ToString::to_string);
        errors.send(error);
        std::future::ready(result)
    };
    let (internal_port, listeners) =
        listen::bind_with_retry(address, "load balancer connections (--loadBalancers or --lbPort)", bind).await;
    serve(listeners, &servers, is_redirected)?;
    tracing::info!(port, event = "balancer_listening", "load balancer listening");

    if let Some(vips) = vips {
        let _table = filter_by_original_port(port, internal_port).await;
        sync_redirects(port, internal_port, vips, announcer).await;
    }
    std::future::pending().await
}

/// Makes a host firewall's rules for `port` apply to the redirected connections, until the returned table is dropped.
async fn filter_by_original_port(port: u16, internal: u16) -> Option<Firewall> {
    let (table, result) = Firewall::change(None, move |table| table.filter_by_original_port(port, internal)).await;
    if let Err(error) = result {
        tracing::warn!(
            port,
            reason = %error,
            event = "balancer_firewall_rule_needed",
            "failed to install nftables rules, so a host firewall sees load balancer connections on port {internal}; \
             if it blocks them, add the input rule \"meta l4proto tcp ct original proto-dst {port} accept\""
        );
    }
    table
}

/// Tracks which VIPs of the control plane are bound, without visiting the addresses that have not changed.
#[derive(Default)]
struct BoundVips {
    configured: Arc<Vec<IpAddr>>,
    /// The same addresses as `configured`.
    lookup: BTreeSet<IpAddr>,
    /// All bound addresses at the last update, including those of Services.
    seen: Set<Vip>,
    /// The configured addresses that are bound.
    bound: Set<IpAddr>,
}

impl BoundVips {
    fn update(&mut self, configured: Arc<Vec<IpAddr>>, all_bound: &Set<Vip>) -> Set<IpAddr> {
        // After a reload, start over so that every bound address is checked against the new list.
        if !Arc::ptr_eq(&configured, &self.configured) {
            *self = Self { lookup: configured.iter().copied().collect(), configured, ..Self::default() };
        }
        for vip in all_bound.changed_keys(&self.seen) {
            if self.lookup.contains(&vip.address()) {
                self.bound.put(vip.address(), all_bound.contains(vip));
            }
        }
        self.seen = all_bound.clone();
        self.bound.clone()
    }
}

/// Keeps the redirect rules in sync with the VIPs that are bound on this node.
async fn sync_redirects(from: u16, to: u16, mut vips: Vips, mut announcer: publish::Receiver<AnnouncerState>) {
    let mut firewall = None;
    let mut bound_vips = BoundVips::default();
    let mut redirected = Set::new();
    let mut log_throttle = LogThrottle::default();
    loop {
        let bound = bound_vips.update(vips.get_and_update(), &announcer.get_and_update().bound);
        let mut needs_retry = false;
        if bound != redirected {
            let addresses: BTreeSet<IpAddr> = bound.iter().copied().collect();
            let (table, result) = Firewall::change(firewall, move |table| table.redirect(&addresses, from, to)).await;
            firewall = table;
            match result {
                Ok(()) => redirected = bound,
                Err(error) => {
                    needs_retry = true;
                    if log_throttle.should_log(now(), &error.to_string()) {
                        log_redirect_failure(&error);
                    }
                }
            }
        }

        tokio::select! {
            changed = announcer.changed() => if changed.is_err() { return },
            changed = vips.changed() => if changed.is_err() { return },
            () = sleep(RETRY_INTERVAL), if needs_retry => {}
        }
    }
}

fn log_redirect_failure(error: &impl Display) {
    tracing::error!(
        reason = %error,
        event = "balancer_redirect_failed",
        "failed to redirect VIP traffic to the load balancer (requires CAP_NET_ADMIN and Linux 5.12); retrying"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bound_vips_of_the_control_plane_are_redirected() {
        let [first, second, service] = [1, 2, 3].map(|last| IpAddr::from([192, 0, 2, last]));
        let configured = Arc::new(vec![first, second]);
        let mut own = BoundVips::default();
        let mut bound = Set::from([Vip::new(first), Vip::new(service)]);
        assert_eq!(own.update(configured.clone(), &bound), [first].into());
        bound.insert(Vip::new(second));
        bound.remove(&Vip::new(first));
        assert_eq!(own.update(configured, &bound), [second].into());
        assert_eq!(own.update(Arc::new(vec![first, service]), &bound), [service].into());
    }
}
