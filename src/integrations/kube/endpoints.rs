//! Maintains the ordered list of API servers and their clients. The list never contains a VIP.

mod known;
mod order;
mod updater;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kube::Client;
use tokio::sync::Notify;

use super::local;
use super::policy::Class;
use super::route::Route;
use super::servers::Servers;
use super::staleness::Staleness;
use super::startup::READYZ;
use crate::http::{BaseUrl, Vips};
pub(crate) use updater::EndpointUpdater;
use updater::UpdateError;
use vipcast_runtime::publish;
use vipcast_settings::Config;

/// Settings for API server discovery.
#[derive(Clone, Debug)]
pub struct EndpointSettings {
    /// The kubeconfig file. If it does not exist, the service account is used.
    pub kubeconfig: PathBuf,
    /// The port of the local API server.
    pub api_port: u16,
    /// The configured API server, which is tried before the kubeconfig's.
    pub kubernetes_addr: Option<BaseUrl>,
    /// The current VIPs, which are never used as endpoints.
    pub vips: Vips,
    /// The timeout of discovery calls.
    pub call_limit: Duration,
    /// The namespace of the Lease. Until the kubeconfig may write Leases there, a `super-admin.conf` next to it is
    /// used. `None` disables this fallback.
    pub leases_in: Option<String>,
}

impl EndpointSettings {
    /// The configured settings, without the fallback to `super-admin.conf`.
    pub fn new(config: &Config, vips: Vips, call_limit: Duration) -> Self {
        Self {
            kubeconfig: config.kubeconfig.clone(),
            api_port: config.api_port,
            kubernetes_addr: local::kubernetes_addr(config),
            vips,
            call_limit,
            leases_in: None,
        }
    }
}

/// One API server.
#[derive(Clone)]
pub struct Endpoint {
    /// Its URL, followed by that of its proxy if it has one. It identifies the endpoint in the list and in the log.
    pub name: String,
    /// The client for this server. It does not fail over.
    pub client: Client,
    /// Whether the `kubernetes` Service lists it at another node's address. The kubeconfig's server does not count,
    /// because it may be a load balancer in front of this node.
    pub is_on_other_node: bool,
}

impl std::fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.name)
    }
}

/// A handle on the endpoint list, which creates a [`Route`] for each caller.
#[derive(Clone, Debug)]
pub struct Endpoints {
    /// The API servers in order of preference.
    pub list: publish::Receiver<Vec<Endpoint>>,
    /// The address of this node's API server.
    local: publish::Receiver<Option<SocketAddr>>,
    kubernetes_addr: Option<BaseUrl>,
    /// Lets a route request a new list after a failed call.
    trigger: RefreshTrigger,
    /// Lets a route warn the watches of all other routes about an etcd restore.
    staleness: Staleness,
    /// What all routes know about the servers.
    pub servers: Servers,
}

/// Requests a refresh from the [`EndpointUpdater`].
#[derive(Clone, Debug, Default)]
pub(super) struct RefreshTrigger(Arc<Notify>);

impl RefreshTrigger {
    pub(super) fn fire(&self) {
        self.0.notify_one();
    }
}

impl Endpoint {
    /// Whether this server's `/readyz` succeeds within `limit`.
    pub async fn is_ready(&self, limit: Duration) -> bool {
        let Ok(request) = http::Request::get(READYZ).body(Vec::new()) else { return false };
        matches!(tokio::time::timeout(limit, self.client.request_text(request)).await, Ok(Ok(_)))
    }
}

/// The initial endpoint list, without discovery.
pub async fn initial_endpoints(settings: EndpointSettings) -> Result<Vec<Endpoint>, UpdateError> {
    let (endpoints, mut updater) = EndpointUpdater::new(settings);
    updater.publish().await?;
    Ok(endpoints.list())
}

impl Endpoints {
    /// A fixed list that is never refreshed.
    #[must_use]
    pub fn fixed(list: Vec<Endpoint>) -> Self {
        // The sender is dropped, so that `changed` fails instead of waiting forever.
        let (_, list) = publish::channel(list);
        Self {
            servers: Servers::new(list.clone()),
            list,
            local: publish::constant(None),
            kubernetes_addr: None,
            trigger: RefreshTrigger::default(),
            staleness: Staleness::default(),
        }
    }

    /// A list that a test publishes. Also returns what is notified of each request for a refresh.
    #[cfg(any(test, feature = "testing"))]
    pub fn following(list: publish::Receiver<Vec<Endpoint>>) -> (Self, Arc<Notify>) {
        let endpoints = Self { servers: Servers::new(list.clone()), list, ..Self::fixed(Vec::new()) };
        let refreshes = endpoints.trigger.0.clone();
        (endpoints, refreshes)
    }

    /// The current endpoints.
    #[must_use]
    pub fn list(&self) -> Vec<Endpoint> {
        self.list.get().to_vec()
    }

    /// The load balancer's backends as `HOST:PORT`: this node's API server and those of the other nodes.
    #[must_use]
    pub fn servers(&self) -> Vec<String> {
        let list = self.list.get();
        let on_this_node = list.iter().filter(|endpoint| !endpoint.is_on_other_node && self.is_local(endpoint));
        let on_other_nodes = list.iter().filter(|endpoint| endpoint.is_on_other_node);
        let urls = on_this_node.chain(on_other_nodes).map(|endpoint| &endpoint.name);
        urls.filter_map(|url| url.strip_prefix("https://")).map(str::to_owned).collect()
    }

    /// Whether `endpoint` is this node's API server.
    fn is_local(&self, endpoint: &Endpoint) -> bool {
        // A server with a host name or behind a proxy is not known to be local.
        let Ok(address) = endpoint.name.trim_start_matches("https://").parse::<SocketAddr>() else { return false };
        if *self.local.get() == Some(address) {
            return true;
        }
        // Any other server on loopback is this node's too. The exception is `kubernetes_addr`, which at another port
        // is a local proxy for all servers.
        address.ip() == Ipv4Addr::LOCALHOST && !self.is_kubernetes_addr(address)
    }

    fn is_kubernetes_addr(&self, address: SocketAddr) -> bool {
        let Some(url) = &self.kubernetes_addr else { return false };
        url.host().parse() == Ok(address.ip()) && url.port() == address.port()
    }

    /// Whether another node's API server is known.
    #[must_use]
    pub fn has_others(&self) -> bool {
        self.list.get().iter().any(|endpoint| endpoint.is_on_other_node)
    }

    /// Requests a refresh.
    pub fn refresh(&self) {
        self.trigger.fire();
    }

    /// Waits until the list changes.
    ///
    /// # Errors
    /// If the list is fixed or its [`EndpointUpdater`] has stopped.
    pub async fn changed(&mut self) -> Result<(), publish::Closed> {
        self.list.changed().await
    }

    /// Creates a route for requests that can wait. `purpose` appears in its log lines.
    pub fn background_route(&self, purpose: &'static str) -> Route {
        self.route_in_class(purpose, Class::Background)
    }

    pub fn route_in_class(&self, purpose: &'static str, class: Class) -> Route {
        Route::new(purpose, class, self.servers.clone(), self.trigger.clone(), self.staleness.clone())
    }
}

#[cfg(test)]
mod tests;
