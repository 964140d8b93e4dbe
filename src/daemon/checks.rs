//! The checks that keep the list of findings current. `vipcast check` runs those of the host once.
//!
//! The controller adds the findings about Services and pools.

pub(crate) mod agreement;
pub(crate) mod api_server;
pub(crate) mod catalog;
pub(crate) mod cilium;
mod detection;
mod health;
pub(crate) mod host;
mod lasting;
pub(crate) mod mounts;
pub(crate) mod network;
pub(crate) mod permissions;
mod redundancy;
pub(crate) mod state;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use self::agreement::AgreementCheck;
use self::detection::DetectionCheck;
use self::mounts::MountedFiles;
use self::redundancy::RedundancyCheck;
use crate::daemon::status::snapshot::{Sources, has_no_api_server};
use vipcast_base::findings::{Finding, Findings, Severity};
use vipcast_host::net::Links;
use vipcast_integrations::kube::Endpoints;
use vipcast_ownership::health::vip_port::{Reachability, VipPort};
use vipcast_ownership_core::election::initial_holdover;
use vipcast_ownership_core::health::HealthState;
use vipcast_runtime::clock::now;
use vipcast_runtime::publish;
use vipcast_runtime::publisher::Publisher;
use vipcast_runtime::tasks::Tasks;
use vipcast_settings::Config;

/// The pause after a check, which bounds its cost during a burst of changes.
const MIN_INTERVAL: Duration = Duration::from_millis(200);
/// How often state is checked that changes with every lease renewal, or without notice.
const STATE_INTERVAL: Duration = Duration::from_secs(3);
/// How often files and sysctls are read, while they have no finding and while they have one.
const HOST_INTERVAL: Duration = Duration::from_secs(60);
const HOST_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How often the API server's certificate is read, while it has no finding. With one, [`HOST_INTERVAL`] applies.
const CERTIFICATE_INTERVAL: Duration = Duration::from_secs(600);
/// How often the permissions are reviewed, by the last result. Each review takes one request per verb.
const REVIEW_INTERVAL: Duration = Duration::from_secs(3600);
const REVIEW_INTERVAL_AFTER_WARNING: Duration = Duration::from_secs(300);
const REVIEW_INTERVAL_AFTER_ERROR: Duration = Duration::from_secs(30);

/// What the checks read, and the list that they write.
#[derive(Clone)]
pub(crate) struct Checks {
    pub(crate) config: publish::Receiver<Config>,
    /// The configured or detected interface for the VIPs.
    pub(crate) interface: String,
    pub(crate) links: publish::Receiver<Links>,
    pub(crate) sources: Sources,
    pub(crate) list: publish::Sender<Findings>,
    pub(crate) data_plane: publish::Sender<cilium::DataPlane>,
}

impl Checks {
    pub(crate) fn start(self, tasks: &mut Tasks, api: Option<Endpoints>, mounted: MountedFiles) {
        Publisher::new(&self.list).set(host::check_process(&self.config.get()).collect());
        tasks.spawn("API server checks", self.clone().follow_api_server(api.clone()));
        if let Some(api) = api.clone() {
            tasks.spawn("Cilium checks", cilium::follow(self.clone(), api.clone()));
            tasks.spawn("permission checks", self.clone().follow_permissions(api));
        }
        tasks.spawn("mounted file checks", mounted.follow(self.clone(), api.clone()));
        tasks.spawn("host checks", self.clone().follow_host());
        tasks.spawn("state checks", self.follow_state(api));
    }

    async fn follow_state(mut self, api: Option<Endpoints>) -> Infallible {
        let mut publisher = Publisher::new(&self.list);
        let mut routes = Publisher::new(&self.list);
        let mut peers = Arc::default();
        let mut agreement = AgreementCheck::new();
        let mut detection = DetectionCheck::new();
        let mut redundancy = RedundancyCheck::new();
        loop {
            let sources = &mut self.sources;
            // A dual-stack cluster has many routes that one of its sessions does not carry.
            if !Arc::ptr_eq(&peers, &sources.peers.get()) {
                peers = sources.peers.get();
                routes.set(state::check_routes(&peers).into_iter().collect());
            }
            let snapshot = sources.snapshot();
            let mut findings = state::check_all(&self.config.get(), &snapshot, now());
            if let Some(member) = &sources.member {
                findings.extend(state::check_members(&snapshot, &member.link_errors()));
                if initial_holdover::is_enabled(&self.config.get()) {
                    findings.extend(state::check_initial_holdover(&snapshot, &member.survey().get()));
                }
            }
            findings.extend(agreement.check(now(), &self.config.get().node_name, &sources.candidate_settings.get()));
            let evidence = sources.evidence.get();
            findings.extend(detection.check(now(), &snapshot, &evidence));
            let api_servers = api.iter().flat_map(Endpoints::list).filter(|endpoint| endpoint.is_on_other_node).count();
            findings.extend(redundancy.check(now(), &self.config.get(), &snapshot, api_servers));
            drop(snapshot);
            if let Some(hooks) = &sources.hooks {
                findings.extend(state::check_hooks(&hooks.get()));
            }
            let has_error = findings.iter().any(|finding| finding.severity == Severity::Error);
            publisher.set(findings.into_iter().collect());

            let pause_ends_at = now() + MIN_INTERVAL;
            tokio::select! {
                Ok(()) = sources.announcer.changed() => {}
                Ok(()) = sources.peers.changed() => {}
                Ok(()) = sources.condition.changed() => {}
                Ok(()) = sources.for_services.changed() => {}
                Ok(()) = sources.reload.changed() => {}
                Ok(()) = sources.elections.changed(), if has_error => {}
                () = sleep(STATE_INTERVAL) => continue,
            }
            sleep(pause_ends_at - now()).await;
        }
    }

    async fn follow_host(mut self) -> Infallible {
        let mut publisher = Publisher::new(&self.list);
        loop {
            let findings = self.check_host().await;
            let interval = if findings.is_empty() { HOST_INTERVAL } else { HOST_RETRY_INTERVAL };
            publisher.set(findings.into_iter().collect());

            // Links come and go with pods.
            sleep(Duration::from_secs(1)).await;
            tokio::select! {
                Ok(()) = self.links.changed() => {}
                Ok(()) = self.config.changed() => {}
                Ok(()) = self.sources.condition.changed() => {}
                () = sleep(interval) => {}
            }
        }
    }

    async fn check_host(&self) -> Vec<Finding> {
        let config = self.config.get();
        let links = self.links.get();
        let interface = self.interface.clone();
        let facts = self.sources.facts.get();
        let api_port = self.check_api_port(&config).await;
        let blocking = spawn_blocking(move || {
            let mut findings = network::check_all(&config, &links, &interface);
            // An L2Advertisement enables ARP without the flag.
            if config.metallb_namespace.is_some()
                && let Some(finding) = network::check_strict_arp(&interface)
                && facts.claims().any(|claim| claim.via.is_lan())
            {
                findings.push(finding);
            }
            findings.extend(host::check_files(&config));
            findings.extend(api_port);
            findings
        });
        // The task is cancelled only when the process exits.
        blocking.await.unwrap_or_default()
    }

    async fn check_api_port(&self, config: &Config) -> Option<Finding> {
        if self.sources.health.get().state != HealthState::Good {
            return None;
        }
        let url = config.health.as_ref()?.target.url();
        let port = VipPort::new(config, publish::constant(config.vip_addresses()))?;
        let Reachability::NeedsForwarding(vip) = port.reachability().await else { return None };
        Some(host::api_port_closed(&url, vip))
    }

    async fn follow_api_server(mut self, api: Option<Endpoints>) -> Infallible {
        let mut publisher = Publisher::new(&self.list);
        loop {
            // The first election and the discovery of the servers go first.
            sleep(STATE_INTERVAL).await;
            let config = self.config.get_and_update();
            let health = self.sources.health.get();
            let finding = if health.state == HealthState::Good {
                api_server::check_certificate(&config).await
            } else if has_no_api_server(&health) {
                let servers = api.iter().flat_map(Endpoints::servers);
                let ports = servers.filter_map(|server| server.parse().ok()).map(|server: SocketAddr| server.port());
                api_server::check_port(&config, ports.collect()).await
            } else {
                None
            };
            let is_settled = health.state == HealthState::Good && finding.as_ref().is_none_or(Finding::is_advice);
            publisher.set(finding.into_iter().collect());

            let state_changed = async { self.sources.health.wait_for(|new| new.state != health.state).await.is_ok() };
            tokio::select! {
                true = state_changed => {}
                Ok(()) = self.config.changed() => {}
                () = sleep(if is_settled { CERTIFICATE_INTERVAL } else { HOST_INTERVAL }) => {}
            }
        }
    }

    async fn follow_permissions(self, api: Endpoints) -> Infallible {
        let mut publisher = Publisher::new(&self.list);
        // The first election and the first lists go first.
        let mut delay = STATE_INTERVAL;
        loop {
            sleep(delay).await;
            // The last result stays while the API is down, which other checks report.
            delay = REVIEW_INTERVAL_AFTER_ERROR;
            let config = self.config.get();
            let endpoints = api.list();
            let Some(endpoint) = permissions::first_ready(&endpoints).await else { continue };
            let Ok(missing) = permissions::review(&config, endpoint).await else { continue };

            let finding = missing.finding(&config);
            delay = match finding.as_ref().map(|finding| finding.severity) {
                None | Some(Severity::Advice) => REVIEW_INTERVAL,
                Some(Severity::Warning) => REVIEW_INTERVAL_AFTER_WARNING,
                Some(Severity::Error) => REVIEW_INTERVAL_AFTER_ERROR,
            };
            publisher.set(finding.into_iter().collect());
        }
    }
}
