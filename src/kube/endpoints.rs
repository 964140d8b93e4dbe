//! The ordered list of API endpoints: the local one, the kubeconfig's, those the cluster names. Never a VIP.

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
use super::url::BaseUrl;
use order::{Candidates, Origin, Target};

/// How often the list is made anew where nobody asks for that.
const REFRESH: Duration = Duration::from_secs(300);
/// And while no other node's server is known: they come one after the other.
const REFRESH_ALONE: Duration = Duration::from_secs(10);
/// How often at most, when calls fail.
const REFRESH_AT_LEAST: Duration = Duration::from_secs(5);
/// How often credentials that cannot be used are read again.
const RETRY: Duration = Duration::from_secs(1);

/// Where the list comes from.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The kubeconfig file; where it is absent the service account's is used.
    pub kubeconfig: PathBuf,
    /// The API server's port on 127.0.0.1.
    pub api_port: u16,
    /// The VIPs of now: calls never go through them.
    pub vips: Vips,
    /// The longest that an API server may take to answer while the list is made.
    pub call_limit: Duration,
    /// Where the account must be able to write Leases: kubeadm's `super-admin.conf`, where it lies beside the kubeconfig,
    /// is used for as long as that one may not. `None`: never.
    pub leases_in: Option<String>,
}

/// One API server.
#[derive(Clone)]
pub struct Endpoint {
    /// Its address, for log lines.
    pub name: String,
    /// The client that talks to it alone, without retries of its own.
    pub client: Client,
    /// Whether it is another node's server: the cluster names it, at an address that is not this node's. What the
    /// kubeconfig names may be a Service or a load balancer before this very node's.
    pub another: bool,
}

impl std::fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.name)
    }
}

/// A handle on the list: makes a [`Route`] for each user.
#[derive(Clone, Debug)]
pub struct Endpoints {
    list: watch::Receiver<Arc<[Endpoint]>>,
    /// The address of this node's API server.
    local: watch::Receiver<Option<SocketAddr>>,
    nudge: Nudge,
}

/// Asks the keeper for a new list.
#[derive(Clone, Debug, Default)]
pub(super) struct Nudge(Arc<Notify>);

impl Nudge {
    pub(super) fn ask(&self) {
        self.0.notify_one();
    }
}

impl Endpoint {
    /// Whether this server says that it is ready, within `limit`.
    pub async fn is_ready(&self, limit: Duration) -> bool {
        let Ok(request) = http::Request::get("/readyz").body(Vec::new()) else { return false };
        matches!(tokio::time::timeout(limit, self.client.request_text(request)).await, Ok(Ok(_)))
    }
}

/// The list as it would be at first, without what an API server says.
///
/// # Errors
/// What is wrong with the credentials.
pub async fn endpoints_now(settings: Settings) -> Result<Vec<Endpoint>, String> {
    let (endpoints, mut keeper) = Endpoints::new(settings);
    keeper.publish().await?;
    Ok(endpoints.list())
}

impl Endpoints {
    /// The list's handle, and the task that keeps the list: nothing is known before it runs.
    #[must_use]
    pub fn new(settings: Settings) -> (Self, Keeper) {
        let (tx, list) = watch::channel(Arc::from([]));
        let nudge = Nudge::default();
        let (local_tx, local) = watch::channel(None);
        let keeper = Keeper {
            local: local_tx,
            has_local: false,
            settings,
            tx,
            nudge: nudge.clone(),
            learned: Vec::new(),
            made_of: (Vec::new(), 0),
            last_fault: None,
            is_super: false,
            hinted: false,
        };
        (Self { list, local, nudge }, keeper)
    }

    /// A fixed list, for where the endpoints are known: nothing keeps it.
    #[must_use]
    pub fn fixed(list: Vec<Endpoint>) -> Self {
        let (_, list) = watch::channel(Arc::from(list));
        Self { list, local: watch::channel(None).1, nudge: Nudge::default() }
    }

    /// Those of now.
    #[must_use]
    pub fn list(&self) -> Vec<Endpoint> {
        self.list.borrow().to_vec()
    }

    /// Where the API servers are that a load balancer may pass connections on to: this node's own, and the other nodes'.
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

    /// Has the list made anew, soon.
    pub fn refresh(&self) {
        self.nudge.ask();
    }

    /// Waits until the list is another one.
    ///
    /// # Errors
    /// When nothing keeps it.
    pub async fn changed(&mut self) -> Result<(), watch::error::RecvError> {
        self.list.changed().await
    }

    /// A way to the API for one user; `purpose` stands in its log lines.
    #[must_use]
    pub fn route(&self, purpose: &'static str) -> Route {
        Route::new(purpose, self.list.clone(), self.nudge.clone())
    }
}

/// Keeps the list.
#[derive(Debug)]
pub struct Keeper {
    settings: Settings,
    tx: watch::Sender<Arc<[Endpoint]>>,
    nudge: Nudge,
    local: watch::Sender<Option<SocketAddr>>,
    /// Whether the local API server has ever accepted a connection.
    has_local: bool,
    learned: Vec<SocketAddr>,
    /// What the published list was made of: the targets, and the credentials' fingerprint.
    made_of: (Vec<Target>, u64),
    last_fault: Option<String>,
    /// Whether `super-admin.conf` is in use.
    is_super: bool,
    /// Whether the kubeconfig's other port was spoken of.
    hinted: bool,
}

impl Keeper {
    /// Keeps the list, for ever: what fails is said and tried again.
    pub async fn run(mut self) {
        // Its own failures are no reason to hurry: a nudge nobody hears.
        let mut route = Route::new("endpoint list", self.tx.subscribe(), Nudge::default());
        loop {
            let pause = match self.refresh(&mut route).await {
                Ok(()) => REFRESH_AT_LEAST,
                Err(fault) => {
                    self.complain(fault);
                    RETRY
                }
            };
            tokio::time::sleep(pause).await;
            if pause == REFRESH_AT_LEAST && !self.learned.is_empty() && !self.is_super {
                // Whoever could not call meanwhile has asked; else there is no hurry. (Whoever knows only the local
                // server, though, has nobody to turn to when that one dies; and whoever may do everything should not for long.)
                let is_alone = !self.tx.borrow().iter().any(|endpoint| endpoint.another);
                let rest = if is_alone { REFRESH_ALONE } else { REFRESH };
                tokio::select! {
                    () = tokio::time::sleep(rest) => {}
                    () = self.nudge.0.notified() => {}
                    () = self.local_server_started(), if !self.has_local => {}
                }
            }
        }
    }

    /// Waits until the local API server accepts connections, as it does once this node has joined the control plane.
    async fn local_server_started(&self) {
        let Some(address) = *self.local.borrow() else { return };
        while !local::is_listening(address).await {
            tokio::time::sleep(REFRESH_AT_LEAST).await;
        }
    }

    async fn refresh(&mut self, route: &mut Route) -> Result<(), String> {
        self.publish().await?;
        self.last_fault = None;
        // The route logs a failure, and the known servers are kept.
        let Ok(learned) = route.call(self.settings.call_limit, super::discovery::api_servers).await else {
            return Ok(());
        };
        if !learned.is_empty() && learned != self.learned {
            self.learned = learned;
            self.publish().await?;
        }
        Ok(())
    }

    fn complain(&mut self, fault: String) {
        if self.last_fault.as_ref() != Some(&fault) {
            tracing::error!(reason = %fault, event = "api_unavailable", "no way to the Kubernetes API; trying again every second");
            self.last_fault = Some(fault);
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
        let was_super = self.is_super;
        let may = match &own {
            Ok(own) => self.may_write_leases(own, &namespace).await,
            Err(_) => Some(false),
        };
        self.is_super = may.map_or(was_super, |may| !may);
        if may == Some(true) {
            // That is for good: nobody asks again.
            self.settings.leases_in = None;
        }
        match (was_super, self.is_super) {
            (false, true) => tracing::warn!(
                event = "super_admin_used",
                "the kubeconfig may not write leases yet: using super-admin.conf beside it, until it may"
            ),
            (true, false) => tracing::info!(
                event = "super_admin_dropped",
                "the kubeconfig may write leases: super-admin.conf is not used any more"
            ),
            (true, true) | (false, false) => {}
        }
        if self.is_super { Ok(more) } else { own }
    }

    /// Whether this account may write Leases there; `None`: no API server says.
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
        let (discovered, vips) = (self.learned.clone(), self.settings.vips.borrow().clone());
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

    /// Makes the list from what is known; publishes it if it is another one.
    async fn publish(&mut self) -> Result<(), String> {
        let credentials = self.credentials().await?;
        let candidates = self.candidates(&credentials).await;
        self.has_local = candidates.has_local;
        self.local.send_replace(Some(candidates.local));
        if let Some(hint) = candidates.port_hint().filter(|_| !self.hinted) {
            tracing::warn!(event = "api_endpoint_warning", "{hint}");
            self.hinted = true;
        }
        let targets = candidates.ordered(is_own);
        if self.made_of == (targets.clone(), credentials.fingerprint) {
            return Ok(());
        }
        let (config, wanted, vips) = (credentials.options, targets.clone(), self.settings.vips.clone());
        let built = tokio::task::spawn_blocking(move || endpoints(&config, &wanted, &vips)).await;
        let list = built.map_err(|error| error.to_string())??;
        tracing::info!(endpoints = ?list, event = "api_endpoints", "API endpoints in order");
        self.made_of = (targets, credentials.fingerprint);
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
