//! Maintains the ordered list of API servers and their clients. The list never contains a VIP.

mod known;
mod order;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kube::Client;
use tokio::sync::{Notify, watch};

use super::client::{ClientOptions, Vips, api_client, server_name};
use super::credentials::{self, Credentials};
use super::local::{self, Resolved, SERVER_NAME, is_own};
use super::rights;
use super::route::Route;
use super::staleness::Staleness;
use super::url::BaseUrl;
use crate::base::clock;
use known::KnownServers;
use order::{Candidates, Origin, Target};

/// How often the list is refreshed without a request.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
/// The interval while no other node's server is known, because more nodes are likely to join.
const SINGLE_SERVER_INTERVAL: Duration = Duration::from_secs(10);
/// The shortest interval between refreshes.
const MIN_REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// How often credentials that cannot be used are read again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Settings for API server discovery.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The kubeconfig file. If it does not exist, the service account is used.
    pub kubeconfig: PathBuf,
    /// The port of the local API server.
    pub api_port: u16,
    /// The current VIPs, which are never used as endpoints.
    pub vips: Vips,
    /// The timeout of discovery calls.
    pub call_limit: Duration,
    /// The namespace of the Lease. Until the kubeconfig may write Leases there, a `super-admin.conf` next to it is
    /// used. `None` disables this fallback.
    pub leases_in: Option<String>,
}

/// One API server.
#[derive(Clone)]
pub struct Endpoint {
    /// Its address, for log lines.
    pub name: String,
    /// The client for this server. It does not fail over.
    pub client: Client,
    /// Whether the `kubernetes` Service lists it at another node's address. The kubeconfig's server does not count,
    /// because it may be a load balancer in front of this node.
    pub another: bool,
}

impl std::fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.name)
    }
}

/// A handle on the endpoint list, which creates a [`Route`] for each caller.
#[derive(Clone, Debug)]
pub struct Endpoints {
    list: watch::Receiver<Arc<[Endpoint]>>,
    /// The address of this node's API server.
    local: watch::Receiver<Option<SocketAddr>>,
    trigger: RefreshTrigger,
    staleness: Staleness,
}

/// Requests a refresh from the [`Keeper`].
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
        let Ok(request) = http::Request::get("/readyz").body(Vec::new()) else { return false };
        matches!(tokio::time::timeout(limit, self.client.request_text(request)).await, Ok(Ok(_)))
    }
}

/// The initial endpoint list, without discovery.
///
/// # Errors
/// If the credentials cannot be loaded.
pub async fn endpoints_now(settings: Settings) -> Result<Vec<Endpoint>, String> {
    let (endpoints, mut keeper) = Endpoints::new(settings);
    keeper.publish().await?;
    Ok(endpoints.list())
}

impl Endpoints {
    /// Returns the handle and the task that maintains the list. The list is empty until that task runs.
    #[must_use]
    pub fn new(settings: Settings) -> (Self, Keeper) {
        let (tx, list) = watch::channel(Arc::from([]));
        let trigger = RefreshTrigger::default();
        let (local_tx, local) = watch::channel(None);
        let staleness = Staleness::default();
        let keeper = Keeper {
            staleness: staleness.clone(),
            local: local_tx,
            has_local: false,
            settings,
            tx,
            trigger: trigger.clone(),
            discovered: KnownServers::default(),
            published: (Vec::new(), 0),
            last_error: None,
            uses_super_admin: false,
            port_warning_logged: false,
        };
        (Self { list, local, trigger, staleness }, keeper)
    }

    /// A fixed list that is never refreshed.
    #[must_use]
    pub fn fixed(list: Vec<Endpoint>) -> Self {
        let (_, list) = watch::channel(Arc::from(list));
        Self {
            list,
            local: watch::channel(None).1,
            trigger: RefreshTrigger::default(),
            staleness: Staleness::default(),
        }
    }

    /// The current endpoints.
    #[must_use]
    pub fn list(&self) -> Vec<Endpoint> {
        self.list.borrow().to_vec()
    }

    /// The load balancer's backends: this node's API server and those of the other nodes.
    #[must_use]
    pub fn servers(&self) -> Vec<String> {
        let list = self.list.borrow();
        let local = *self.local.borrow();
        let is_local = |address: SocketAddr| {
            Some(address) == local || address.ip() == Ipv4Addr::LOCALHOST && !local::is_kubernetes_addr(address)
        };
        let own = list.iter().filter(|endpoint| {
            !endpoint.another && endpoint.name.trim_start_matches("https://").parse().is_ok_and(is_local)
        });
        let all = own.chain(list.iter().filter(|endpoint| endpoint.another));
        all.filter_map(|endpoint| endpoint.name.strip_prefix("https://")).map(str::to_owned).collect()
    }

    /// Whether another node's API server is known.
    #[must_use]
    pub fn has_others(&self) -> bool {
        self.list.borrow().iter().any(|endpoint| endpoint.another)
    }

    /// Requests a refresh.
    pub fn refresh(&self) {
        self.trigger.fire();
    }

    /// Waits until the list changes.
    ///
    /// # Errors
    /// If the list is fixed or its [`Keeper`] has stopped.
    pub async fn changed(&mut self) -> Result<(), watch::error::RecvError> {
        self.list.changed().await
    }

    /// Creates a route for one caller. `purpose` appears in its log lines.
    #[must_use]
    pub fn route(&self, purpose: &'static str) -> Route {
        Route::new(purpose, self.list.clone(), self.trigger.clone(), self.staleness.clone())
    }
}

/// The task that reloads credentials and discovers API servers.
#[derive(Debug)]
pub struct Keeper {
    settings: Settings,
    tx: watch::Sender<Arc<[Endpoint]>>,
    trigger: RefreshTrigger,
    staleness: Staleness,
    local: watch::Sender<Option<SocketAddr>>,
    /// Whether the local API server has ever accepted a connection.
    has_local: bool,
    discovered: KnownServers,
    /// What the published list was made of: the targets, and the credentials' fingerprint.
    published: (Vec<Target>, u64),
    last_error: Option<String>,
    /// Whether `super-admin.conf` is in use.
    uses_super_admin: bool,
    /// Whether the warning about `--port` has been logged.
    port_warning_logged: bool,
}

impl Keeper {
    /// Maintains the list forever. Failures are logged and retried.
    pub async fn run(mut self) {
        // A failed discovery call must not trigger another refresh.
        let mut route =
            Route::new("endpoint list", self.tx.subscribe(), RefreshTrigger::default(), self.staleness.clone());
        loop {
            let pause = match self.refresh(&mut route).await {
                Ok(()) => MIN_REFRESH_INTERVAL,
                Err(fault) => {
                    self.log_error(fault);
                    RETRY_INTERVAL
                }
            };
            tokio::time::sleep(pause).await;
            if pause == MIN_REFRESH_INTERVAL && !self.discovered.addresses().is_empty() && !self.uses_super_admin {
                // Failed calls request a refresh, so a long wait is safe. It is skipped until a server has been
                // discovered to fail over to, and while super-admin.conf is in use.
                let is_alone = !self.tx.borrow().iter().any(|endpoint| endpoint.another);
                let is_changing = is_alone || self.discovered.has_missing();
                let rest = if is_changing { SINGLE_SERVER_INTERVAL } else { REFRESH_INTERVAL };
                tokio::select! {
                    () = tokio::time::sleep(rest) => {}
                    () = self.trigger.0.notified() => {}
                    () = self.local_server_started(), if !self.has_local => {}
                }
            }
        }
    }

    /// Waits until the local API server accepts connections, as it does once this node has joined the control plane.
    async fn local_server_started(&self) {
        let Some(address) = *self.local.borrow() else { return };
        while !local::is_listening(address).await {
            tokio::time::sleep(MIN_REFRESH_INTERVAL).await;
        }
    }

    async fn refresh(&mut self, route: &mut Route) -> Result<(), String> {
        self.publish().await?;
        self.last_error = None;
        // The route logs a failure, and the known servers are kept.
        let Ok(learned) = route.call(self.settings.call_limit, super::discovery::api_servers).await else {
            return Ok(());
        };
        if self.discovered.update(clock::now(), &learned) {
            self.publish().await?;
        }
        Ok(())
    }

    fn log_error(&mut self, fault: String) {
        if self.last_error.as_ref() != Some(&fault) {
            tracing::error!(reason = %fault, event = "api_unavailable", "cannot create a Kubernetes API client; retrying every second");
            self.last_error = Some(fault);
        }
    }

    /// The credentials to use.
    async fn credentials(&mut self) -> Result<Credentials, String> {
        let (path, wanted) = (self.settings.kubeconfig.clone(), self.settings.leases_in.clone());
        let more = wanted.is_some();
        let loaded = tokio::task::spawn_blocking(move || {
            let more = if more { credentials::load_super_admin(&path) } else { None };
            (credentials::load(&path), more)
        });
        let (own, more) = loaded.await.map_err(|error| error.to_string())?;
        let own = own.map_err(|error| format!("failed to {error}"));
        let (Some(namespace), Some(Ok(more))) = (wanted, more) else { return own };
        let was_super = self.uses_super_admin;
        let may = match &own {
            Ok(own) => self.may_write_leases(own, &namespace).await,
            Err(_) => Some(false),
        };
        self.uses_super_admin = may.map_or(was_super, |may| !may);
        if may == Some(true) {
            // Bootstrap is over: never fall back to super-admin.conf again.
            self.settings.leases_in = None;
        }
        match (was_super, self.uses_super_admin) {
            (false, true) => tracing::warn!(
                event = "super_admin_used",
                "the kubeconfig has no permission to write Leases yet; using super-admin.conf until it does"
            ),
            (true, false) => tracing::info!(
                event = "super_admin_dropped",
                "the kubeconfig can now write Leases; no longer using super-admin.conf"
            ),
            (true, true) | (false, false) => {}
        }
        if self.uses_super_admin { Ok(more) } else { own }
    }

    /// Whether this account may write Leases in `namespace`; `None` if the API server does not respond.
    async fn may_write_leases(&self, credentials: &Credentials, namespace: &str) -> Option<bool> {
        let local = self.candidates(credentials).await.ordered(is_own).into_iter().next()?;
        let (config, vips, limit) = (credentials.options.clone(), self.settings.vips.clone(), self.settings.call_limit);
        let built = tokio::task::spawn_blocking(move || endpoint(&config, &local, vips)).await;
        let client = built.ok()?.ok()?.client;
        rights::may(client, rights::LEASE_WRITE, Some(namespace), limit).await.ok()
    }

    async fn candidates(&self, Credentials { options, .. }: &Credentials) -> Candidates {
        let (kubeconfig, kubernetes_addr) = tokio::join!(Resolved::lookup(&options.url), local::kubernetes_addr());
        let local = local::address(self.settings.api_port, kubernetes_addr.as_ref(), &self.settings.vips);
        let has_local = self.has_local || local::is_listening(local).await;
        let (discovered, vips) = (self.discovered.addresses(), self.settings.vips.borrow().clone());
        Candidates {
            local,
            has_local,
            kubernetes_addr,
            kubeconfig,
            has_proxy: options.proxy.is_some(),
            discovered,
            vips,
        }
    }

    /// Rebuilds the list and publishes it if it changed.
    async fn publish(&mut self) -> Result<(), String> {
        let credentials = self.credentials().await?;
        let candidates = self.candidates(&credentials).await;
        self.has_local = candidates.has_local;
        self.local.send_replace(Some(candidates.local));
        if let Some(hint) = candidates.port_hint().filter(|_| !self.port_warning_logged) {
            tracing::warn!(event = "api_endpoint_warning", "{hint}");
            self.port_warning_logged = true;
        }
        let targets = candidates.ordered(is_own);
        if self.published == (targets.clone(), credentials.fingerprint) {
            return Ok(());
        }
        let (config, wanted, vips) = (credentials.options, targets.clone(), self.settings.vips.clone());
        let built = tokio::task::spawn_blocking(move || endpoints(&config, &wanted, &vips)).await;
        let list = built.map_err(|error| error.to_string())??;
        tracing::info!(endpoints = ?list, event = "api_endpoints", "API endpoints updated");
        self.published = (targets, credentials.fingerprint);
        self.tx.send_replace(Arc::from(list));
        Ok(())
    }
}

/// Builds the clients. Blocks if it reads the system's CAs.
fn endpoints(cluster: &ClientOptions, targets: &[Target], vips: &Vips) -> Result<Vec<Endpoint>, String> {
    targets.iter().map(|target| endpoint(cluster, target, vips.clone())).collect()
}

fn endpoint(cluster: &ClientOptions, target: &Target, vips: Vips) -> Result<Endpoint, String> {
    let mut options = ClientOptions { url: BaseUrl::server(&target.url, "https")?, ..cluster.clone() };
    let standard_name = server_name(SERVER_NAME)?;
    options.aliases = cluster.verified_name().into_iter().chain(options.verified_name()).collect();
    options.aliases.push(standard_name.clone());
    options.proxy.take_if(|_| target.origin != Origin::Proxied);
    if target.origin == Origin::Discovered && options.url.uri() != cluster.url.uri() {
        options.server_name = Some(standard_name);
    }
    let name = options.proxy.as_ref().map_or_else(|| target.url.clone(), |proxy| format!("{} via {proxy}", target.url));
    let client = api_client(options, vips).map_err(|error| format!("failed to create a client for {name}: {error}"))?;
    Ok(Endpoint { name, client, another: target.another })
}

#[cfg(test)]
mod tests;
