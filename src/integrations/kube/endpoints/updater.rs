//! The task that reloads credentials, discovers API servers and publishes the endpoint list.
//!
//! During `kubeadm init` it chooses between the kubeconfig and `super-admin.conf`. kubeadm grants `admin.conf` its
//! permissions through the VIP, so the first node needs `super-admin.conf` to acquire the Lease. That file bypasses
//! RBAC, so it is dropped for good once the kubeconfig may write Leases.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::task::{JoinError, spawn_blocking};

use super::known::KnownServers;
use super::order::{Candidates, Origin, Target};
use super::{Endpoint, EndpointSettings, Endpoints, RefreshTrigger};
use crate::http::url::{BaseUrl, UrlError, server_name};
use crate::http::{ClientOptions, SetupError, Vips};
use crate::kube::client::api_client;
use crate::kube::credentials::{self, Credentials, CredentialsError};
use crate::kube::local::{self, Resolved, SERVER_NAME, is_own};
use crate::kube::policy::{Class, Operation};
use crate::kube::servers::Servers;
use crate::kube::staleness::Staleness;
use crate::kube::{Route, discovery, rbac};
use vipcast_runtime::{clock, publish};

/// How often the list is refreshed without a request.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
/// The interval while servers are likely to appear: no other node's server is known, or a known one is missing.
const UNSETTLED_INTERVAL: Duration = Duration::from_secs(10);
/// The shortest interval between refreshes.
const MIN_REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// How often credentials that cannot be used are read again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The task that reloads credentials and discovers API servers.
#[derive(Debug)]
pub(crate) struct EndpointUpdater {
    settings: EndpointSettings,
    /// The API servers in order of preference, which every route reads.
    list: publish::Sender<Vec<Endpoint>>,
    /// Fired by routes after a failed call.
    trigger: RefreshTrigger,
    /// Shared by all routes, including the one for discovery.
    staleness: Staleness,
    servers: Servers,
    /// The address of this node's API server, once it is known.
    local: publish::Sender<Option<SocketAddr>>,
    /// Whether the local API server has ever accepted a connection.
    has_local: bool,
    /// The endpoints of the `kubernetes` Service.
    discovered: KnownServers,
    /// What the current list was built from.
    published_source: ListSource,
    /// The last logged error, which is not logged again.
    last_error: Option<String>,
    /// Whether `super-admin.conf` is in use.
    uses_super_admin: bool,
    /// Whether the warning about `--port` has been logged.
    port_warning_logged: bool,
}

impl EndpointUpdater {
    /// Returns the handle on the list, and the task that maintains it. The list is empty until that task runs.
    pub(crate) fn new(settings: EndpointSettings) -> (Endpoints, Self) {
        let list = publish::Sender::new(Vec::new());
        let updater = Self {
            settings,
            servers: Servers::new(list.subscribe()),
            list,
            trigger: RefreshTrigger::default(),
            staleness: Staleness::default(),
            local: publish::Sender::new(None),
            has_local: false,
            discovered: KnownServers::default(),
            published_source: ListSource::default(),
            last_error: None,
            uses_super_admin: false,
            port_warning_logged: false,
        };
        let endpoints = Endpoints {
            list: updater.list.subscribe(),
            local: updater.local.subscribe(),
            kubernetes_addr: updater.settings.kubernetes_addr.clone(),
            trigger: updater.trigger.clone(),
            staleness: updater.staleness.clone(),
            servers: updater.servers.clone(),
        };
        (endpoints, updater)
    }

    /// Maintains the list forever. Failures are logged and retried.
    pub(crate) async fn run(mut self) {
        // A failed discovery call must not trigger another refresh.
        let mut route = Route::new(
            "endpoint list",
            Class::Background,
            self.servers.clone(),
            RefreshTrigger::default(),
            self.staleness.clone(),
        );
        loop {
            match self.refresh(&mut route).await {
                Ok(()) => self.wait_for_next_refresh().await,
                Err(error) => {
                    self.log_error(error.to_string());
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }

    async fn wait_for_next_refresh(&self) {
        tokio::time::sleep(MIN_REFRESH_INTERVAL).await;
        // There is no server to fail over to yet, or super-admin.conf must be dropped as soon as possible.
        if self.discovered.addresses().is_empty() || self.uses_super_admin {
            return;
        }

        // Failed calls request a refresh, so a long wait is safe.
        let has_no_other_node = !self.list.get().iter().any(|endpoint| endpoint.is_on_other_node);
        let interval =
            if has_no_other_node || self.discovered.has_missing() { UNSETTLED_INTERVAL } else { REFRESH_INTERVAL };
        tokio::select! {
            () = tokio::time::sleep(interval) => {}
            () = self.trigger.0.notified() => {}
            () = self.wait_for_local_server(), if !self.has_local => {}
        }
    }

    /// Waits until the local API server accepts connections, as it does once this node has joined the control plane.
    async fn wait_for_local_server(&self) {
        let Some(address) = *self.local.get() else { return };
        while !local::is_listening(address).await {
            tokio::time::sleep(MIN_REFRESH_INTERVAL).await;
        }
    }

    /// Publishes the list from what is known, uses it to discover the API servers, and publishes any change.
    async fn refresh(&mut self, route: &mut Route) -> Result<(), UpdateError> {
        self.publish().await?;
        self.last_error = None;
        let listing = route.send(Operation::Collection, self.settings.call_limit, discovery::api_servers);
        // The route logs a failure, and the known servers are kept.
        let Ok(listed) = listing.await else { return Ok(()) };
        let has_changed = self.discovered.update(clock::now(), &listed);
        if has_changed {
            self.publish().await?;
        }
        Ok(())
    }

    fn log_error(&mut self, reason: String) {
        if self.last_error.as_ref() != Some(&reason) {
            tracing::error!(
                %reason,
                event = "api_unavailable",
                "cannot create a Kubernetes API client; retrying every second"
            );
            self.last_error = Some(reason);
        }
    }

    /// Resolves the configured servers, and probes the local one.
    async fn find_candidates(&self, credentials: &Credentials) -> Candidates {
        let options = &credentials.options;
        let addr_lookup = local::resolve(self.settings.kubernetes_addr.as_ref());
        let (kubeconfig, kubernetes_addr) = tokio::join!(Resolved::lookup(&options.url), addr_lookup);
        let local = local::address(self.settings.api_port, kubernetes_addr.as_ref(), &self.settings.vips);
        let has_local = self.has_local || local::is_listening(local).await;
        Candidates {
            local,
            has_local,
            kubernetes_addr,
            kubeconfig,
            has_proxy: options.proxy.is_some(),
            discovered: self.discovered.addresses(),
            vips: self.settings.vips.get().to_vec(),
        }
    }

    /// Rebuilds the list and publishes it if it changed.
    pub(super) async fn publish(&mut self) -> Result<(), UpdateError> {
        let credentials = self.credentials().await?;
        let candidates = self.find_candidates(&credentials).await;
        self.has_local = candidates.has_local;
        self.local.send(Some(candidates.local));
        if !self.port_warning_logged
            && let Some(hint) = candidates.port_hint()
        {
            tracing::warn!(event = "api_endpoint_warning", "{hint}");
            self.port_warning_logged = true;
        }

        let source = ListSource { targets: candidates.ordered(is_own), fingerprint: credentials.fingerprint };
        if source == self.published_source {
            return Ok(());
        }
        let targets = source.targets.clone();
        let vips = self.settings.vips.clone();
        let mut list = spawn_blocking(move || build_endpoints(&credentials, &targets, &vips)).await??;
        self.keep_connections(&source, &mut list);
        tracing::info!(endpoints = ?list, event = "api_endpoints", "API endpoints updated");
        self.published_source = source;
        self.list.send(list);
        Ok(())
    }

    /// Gives each server that stays its previous client, unless the credentials have changed.
    fn keep_connections(&self, source: &ListSource, list: &mut [Endpoint]) {
        if source.fingerprint != self.published_source.fingerprint {
            return;
        }
        let previous_list = self.list.get();
        for (target, endpoint) in source.targets.iter().zip(list) {
            let mut previous = self.published_source.targets.iter().zip(previous_list.iter());
            if let Some((_, kept)) = previous.find(|(old, _)| old.url == target.url && old.origin == target.origin) {
                endpoint.client = kept.client.clone();
            }
        }
    }

    /// Loads the credentials to use: those of the kubeconfig, or `super-admin.conf` while they are not sufficient.
    async fn credentials(&mut self) -> Result<Credentials, UpdateError> {
        let path = self.settings.kubeconfig.clone();
        let namespace = self.settings.leases_in.clone();
        let allows_super_admin = namespace.is_some();
        let task = spawn_blocking(move || {
            let super_admin = if allows_super_admin { credentials::load_super_admin(&path) } else { None };
            (credentials::load(&path), super_admin)
        });
        let (kubeconfig_credentials, super_admin) = task.await?;
        // Without the fallback, or without a usable super-admin.conf, there is nothing to choose.
        let Some(namespace) = namespace else { return Ok(kubeconfig_credentials?) };
        let Some(Ok(super_admin)) = super_admin else {
            // The operator may have deleted the file while it was in use.
            self.uses_super_admin = false;
            return Ok(kubeconfig_credentials?);
        };

        let access = match &kubeconfig_credentials {
            Ok(credentials) => self.review_lease_access(credentials, &namespace).await,
            // A kubeconfig that cannot be loaded permits nothing.
            Err(_) => LeaseAccess::Denied,
        };
        match access {
            LeaseAccess::Allowed => {
                // Bootstrap is over: never fall back to super-admin.conf again.
                self.settings.leases_in = None;
                self.set_super_admin(false);
            }
            LeaseAccess::Denied => self.set_super_admin(true),
            // An outage shows nothing about the permissions.
            LeaseAccess::Unknown => {}
        }
        if self.uses_super_admin { Ok(super_admin) } else { Ok(kubeconfig_credentials?) }
    }

    /// Switches to or from `super-admin.conf`, and logs the change.
    fn set_super_admin(&mut self, is_used: bool) {
        if is_used == self.uses_super_admin {
            return;
        }
        self.uses_super_admin = is_used;
        if is_used {
            tracing::warn!(
                event = "super_admin_used",
                "the kubeconfig has no permission to write Leases yet; using super-admin.conf until it does"
            );
        } else {
            tracing::info!(
                event = "super_admin_dropped",
                "the kubeconfig can now write Leases; no longer using super-admin.conf"
            );
        }
    }

    /// Asks the preferred API server whether this account may write Leases in `namespace`.
    async fn review_lease_access(&self, credentials: &Credentials, namespace: &str) -> LeaseAccess {
        let candidates = self.find_candidates(credentials).await;
        let Some(preferred_server) = candidates.ordered(is_own).into_iter().next() else { return LeaseAccess::Unknown };
        let credentials = credentials.clone();
        let vips = self.settings.vips.clone();
        let task = spawn_blocking(move || build_endpoint(&credentials, &preferred_server, vips));
        let Ok(Ok(endpoint)) = task.await else { return LeaseAccess::Unknown };
        match rbac::is_allowed(endpoint.client, rbac::LEASE_WRITE, Some(namespace), self.settings.call_limit).await {
            Ok(true) => LeaseAccess::Allowed,
            Ok(false) => LeaseAccess::Denied,
            Err(_) => LeaseAccess::Unknown,
        }
    }
}

/// Why the endpoint list could not be built.
#[derive(Debug, thiserror::Error)]
pub enum UpdateError {
    #[error("failed to {0}")]
    Credentials(#[from] CredentialsError),
    #[error("failed to create a client for {name}: {reason}")]
    Client { name: String, reason: SetupError },
    #[error(transparent)]
    Url(#[from] UrlError),
    #[error(transparent)]
    Task(#[from] JoinError),
}

/// What a list is built from. It is rebuilt only if this changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ListSource {
    targets: Vec<Target>,
    /// The fingerprint of the credentials.
    fingerprint: u64,
}

/// Whether an account may write Leases.
enum LeaseAccess {
    Allowed,
    Denied,
    /// No API server has responded to the access review.
    Unknown,
}

/// Builds the clients. Blocks if it reads the system's CAs.
fn build_endpoints(credentials: &Credentials, targets: &[Target], vips: &Vips) -> Result<Vec<Endpoint>, UpdateError> {
    targets.iter().map(|target| build_endpoint(credentials, target, vips.clone())).collect()
}

/// Builds the client for one server from the kubeconfig's options.
fn build_endpoint(credentials: &Credentials, target: &Target, vips: Vips) -> Result<Endpoint, UpdateError> {
    let cluster = &credentials.options;
    let mut options = ClientOptions { url: BaseUrl::server(&target.url, "https")?, ..cluster.clone() };
    if target.origin != Origin::Proxied {
        options.proxy = None;
    }

    // A certificate need not name the address at which its server was discovered. The kubeconfig's name is accepted
    // too, and so is the name that every API server's certificate has.
    let standard_name = server_name(SERVER_NAME)?;
    let accepted_names = [cluster.verified_name(), options.verified_name(), Some(standard_name.clone())];
    options.aliases = accepted_names.into_iter().flatten().collect();
    // SNI selects the certificate. A discovered server is asked for the standard name, unless it is the kubeconfig's.
    if target.origin == Origin::Discovered && options.url.uri() != cluster.url.uri() {
        options.server_name = Some(standard_name);
    }

    let name = match &options.proxy {
        Some(proxy) => format!("{} via {proxy}", target.url),
        None => target.url.clone(),
    };
    match api_client(options, &credentials.namespace, vips) {
        Ok(client) => Ok(Endpoint { name, client, is_on_other_node: target.is_other_node }),
        Err(reason) => Err(UpdateError::Client { name, reason }),
    }
}

#[cfg(test)]
mod tests;
