//! Lets a process for BGP Services run on a control-plane node. See "Two processes on one node" in docs/design/bgp.md.
//!
//! The process is either *idle*, and starts no component, or serves. It then passes its routes to the control-plane
//! process for each session that is *reserved* for that one. It decides this at its start, and restarts for a change.

mod neighbour;
mod plan;
mod record;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::block_in_place;
use tokio::time::{sleep, timeout};

use self::neighbour::Stage;
use self::plan::{Evidence, Memory, Record};
use self::record::RecordStore;
use super::{Error, restart};
use crate::daemon::control::endpoints::serve_endpoints;
use crate::daemon::control::idle::{IdleNode, Idleness};
use crate::daemon::control::location::SERVICES_SOCKET;
use crate::daemon::http::NodeAddresses;
use crate::daemon::reload::ConfigLoader;
use crate::daemon::status::snapshot::Sources;
use vipcast_base::inventory::{Inventory, NodeInfo};
use vipcast_base::labels::CONTROL_PLANE_LABELS;
use vipcast_base::time::LogThrottle;
use vipcast_controller::inputs::reservations::services_lease;
use vipcast_host::net::LinkWatch;
use vipcast_integrations::kube::context::Kubernetes;
use vipcast_integrations::kube::nodes::NodeWatch;
use vipcast_protocols::bgp::{PeerKey, PeerSettings, Relay};
use vipcast_runtime::clock::now;
use vipcast_runtime::publish;
use vipcast_runtime::tasks::Tasks;
use vipcast_settings::{Config, RuntimeInputs};

/// How often a process that serves looks for a change, and how often an idle one does.
const SERVING_INTERVAL: Duration = Duration::from_secs(2);
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// How long a process waits for the API if it can be of use without it, as with Graceful Restart.
const API_PATIENCE: Duration = Duration::from_secs(5);
/// An ordinary start is over before the status of a waiting process is served.
const STATUS_DELAY: Duration = Duration::from_millis(500);

/// The state of a process for Services that may have a control-plane process beside it.
pub(super) struct Sharing {
    kubernetes: Kubernetes,
    inventory: publish::Receiver<Option<Arc<Inventory>>>,
    store: RecordStore,
    memory: Memory,
    log_throttle: LogThrottle,
    /// The peers whose routes this process passes on.
    relayed: BTreeSet<PeerKey>,
}

impl Sharing {
    /// `None` unless the process serves only Services by BGP, and is set up as the generated pods are.
    pub(super) fn new(
        tasks: &mut Tasks,
        config: &Config,
        vips: publish::Receiver<Vec<IpAddr>>,
        nodes: &NodeWatch,
    ) -> Option<Self> {
        let services = config.services.as_ref()?;
        let socket_name = config.control_socket.as_deref().and_then(Path::file_name);
        let may_share_node = config.prefers_workers || socket_name == Path::new(SERVICES_SOCKET).file_name();
        if config.has_control_plane() || !config.bgp.is_on || !may_share_node {
            return None;
        }
        let kubernetes = Kubernetes::connect(tasks, config, vips)?;
        Some(Self {
            inventory: nodes.inventory(&kubernetes.api),
            store: RecordStore::new(kubernetes.api.clone(), &services_lease(config, services), &config.node_name),
            kubernetes,
            memory: Memory::new(Record::default(), now()),
            log_throttle: LogThrottle::default(),
            relayed: BTreeSet::new(),
        })
    }

    /// Serves the status for as long as the process is idle. Returns the configuration with which to start.
    pub(super) async fn wait_while_idle(
        &mut self,
        config: Config,
        loader: &ConfigLoader,
        vips: publish::Receiver<Vec<IpAddr>>,
    ) -> Result<Config, Error> {
        let node = Arc::new(IdleNode::new(&config));
        tokio::select! {
            config = self.leave_idleness(config.clone(), loader, &node) => Ok(config),
            Err(error) = serve_status(&config, vips, node.clone()) => Err(error),
        }
    }

    async fn leave_idleness(&mut self, mut config: Config, loader: &ConfigLoader, node: &IdleNode) -> Config {
        let needs_api = config.prefers_workers && config.graceful_restart.is_none();
        let gives_up_at = now() + API_PATIENCE;
        loop {
            let _ = timeout(API_PATIENCE, self.inventory.wait_for(Option::is_some)).await;
            match self.review(&config, Stage::Unconfigured).await {
                Some(Idleness::Undecided) if !needs_api && now() >= gives_up_at => return config,
                Some(idleness) => node.set_idleness(idleness),
                None if node.has_temporary_drain() => node.set_idleness(Idleness::Drained),
                None => return config,
            }
            if self.inventory.get().is_some() {
                sleep(if self.store.is_loaded() { IDLE_INTERVAL } else { SERVING_INTERVAL }).await;
            }
            // No reloader runs yet. This reads files and may block.
            if let Ok(checked) = block_in_place(|| loader.load(&RuntimeInputs::default())) {
                config = checked.config;
            }
        }
    }

    /// Decides which sessions the process leaves to the control plane.
    async fn choose_sessions(&mut self, config: &Config) -> Relay {
        self.review(config, Stage::Starting).await;
        self.relayed = self.reserved(config);
        Relay::Guest(self.relayed.clone())
    }

    /// Waits until a decision of the start no longer holds, and returns that as the reason for a restart.
    pub(super) async fn wait_for_change(mut self, config: publish::Receiver<Config>, sources: Sources) -> String {
        loop {
            sleep(SERVING_INTERVAL).await;
            let config = config.get();
            let is_advertising = sources.peers.get().values().any(|peer| !peer.announced.is_empty());
            if config.prefers_workers && is_advertising && self.store.is_loaded() && !self.has_workers() {
                self.memory.record.has_served = true;
            }
            let idleness = self.review(&config, Stage::Running).await;

            let reserved = self.reserved(&config);
            if !reserved.is_subset(&self.relayed) {
                return "the control-plane process on this node needs a BGP session".to_owned();
            }
            // Only the VIP's session is worth a restart that ends a drain or reads a rejected file.
            if !restart::is_harmless(&sources) {
                continue;
            }
            if let Some(idleness) = idleness.filter(|idleness| *idleness != Idleness::Undecided) {
                return idleness.to_string();
            }
            let mut peers = config.bgp.peers.iter().map(PeerSettings::key);
            let is_released = peers.any(|peer| self.relayed.contains(&peer) && !reserved.contains(&peer));
            // The next process would otherwise find the session reserved again.
            if is_released && self.store.has(&self.memory.record) {
                return "the control-plane process on this node no longer needs a BGP session".to_owned();
            }
        }
    }

    /// Updates the record from what the node shows. Returns why the process should be idle, if it should.
    async fn review(&mut self, config: &Config, stage: Stage) -> Option<Idleness> {
        let inventory = self.inventory.get();
        let local_node = Option::as_ref(&inventory).and_then(|nodes| nodes.get(&config.node_name));
        let is_labelled = local_node.is_some_and(is_control_plane);
        if is_labelled
            && !self.store.is_loaded()
            && let Some(mut record) = self.store.load().await
        {
            record.reserved.append(&mut self.memory.record.reserved);
            self.memory = Memory::new(record, now());
        }

        // On a worker, only a process that offers its session counts.
        let status = if is_labelled { neighbour::status(config).await } else { None };
        let defers_to_others = is_labelled && config.prefers_workers;
        let mut evidence = Evidence::default();
        if defers_to_others {
            evidence.serves_services = status.as_ref().and_then(neighbour::serves_services);
        }
        if stage != Stage::Unconfigured {
            evidence.sessions = Some(neighbour::sessions(config, status.as_ref(), stage, defers_to_others).await);
        }
        self.memory.observe(now(), evidence);
        self.save().await;

        if inventory.is_none() || (is_labelled && !self.store.is_loaded()) {
            return Some(Idleness::Undecided);
        }
        if defers_to_others { self.memory.idleness(self.has_workers(), status.is_some()) } else { None }
    }

    async fn save(&mut self) {
        if self.store.has(&self.memory.record) {
            return;
        }
        if let Err(error) = self.store.save(&self.memory.record).await
            && self.log_throttle.should_log(now(), &error.to_string())
        {
            tracing::warn!(
                reason = %error,
                event = "sharing_record_failed",
                "failed to record which BGP sessions the control plane needs; retrying"
            );
        }
    }

    fn has_workers(&self) -> bool {
        Option::as_ref(&self.inventory.get()).is_some_and(|nodes| !nodes.values().all(is_control_plane))
    }

    fn reserved(&self, config: &Config) -> BTreeSet<PeerKey> {
        let peers = config.bgp.peers.iter().filter(|peer| self.memory.record.reserved.contains(&peer.name()));
        peers.map(PeerSettings::key).collect()
    }
}

/// The part of the process's speaker in sharing its sessions.
pub(super) async fn choose_relay(sharing: Option<&mut Sharing>, config: &Config) -> Relay {
    match sharing {
        Some(sharing) => sharing.choose_sessions(config).await,
        None if config.has_control_plane() => Relay::Host,
        None => Relay::Off,
    }
}

/// The client that `sharing` has started, or else a new one.
pub(super) fn connect(
    sharing: Option<&Sharing>,
    tasks: &mut Tasks,
    config: &Config,
    vips: publish::Receiver<Vec<IpAddr>>,
) -> Option<Kubernetes> {
    match sharing {
        Some(sharing) => Some(sharing.kubernetes.clone()),
        None => Kubernetes::connect(tasks, config, vips),
    }
}

fn is_control_plane(node: &NodeInfo) -> bool {
    CONTROL_PLANE_LABELS.iter().any(|label| node.labels.contains_key(*label))
}

async fn serve_status(
    config: &Config,
    vips: publish::Receiver<Vec<IpAddr>>,
    node: Arc<IdleNode>,
) -> Result<Infallible, Error> {
    sleep(STATUS_DELAY).await;
    let (link_watch, links) = LinkWatch::new().await?;
    let endpoints = serve_endpoints(config, NodeAddresses::new(config, links, vips), node);
    let ((), never) = futures::future::join(link_watch.run(), endpoints).await;
    Ok(never)
}

#[cfg(test)]
mod tests;
