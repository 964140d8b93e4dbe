//! Serves control requests for a running node.

use std::collections::BTreeMap;

use tokio::sync::watch;

use super::Controllable;
use crate::base::clock::now;
use crate::base::time::{Instant, Until};
use crate::base::vip::{Facts, Mandate};
use crate::daemon::status::document::Status;
use crate::daemon::status::extras::{Extras, Hooks, Priority};
use crate::daemon::status::failover::Failover;
use crate::daemon::status::history::EventLog;
use crate::daemon::status::report::{Report, moment};
use crate::daemon::status::service_features::ServiceFeatures;
use crate::daemon::status::snapshot::Sources;
use crate::daemon::telemetry;
use crate::host::net;
use crate::ownership::drain::Switch;
use crate::protocols::bgp::{PeerKey, SpeakerConfig, SpeakerHandle};
use crate::settings::Features;

/// Implements the control requests of a running node.
#[derive(Debug)]
pub(crate) struct StatusSource {
    pub(crate) node: String,
    pub(crate) started: Instant,
    pub(crate) sources: Sources,
    pub(crate) log: watch::Receiver<EventLog>,
    pub(crate) speaker: SpeakerHandle,
    pub(crate) switch: Switch,
    pub(crate) features: Features,
    /// The ConfigMap with the address pools, as `NAMESPACE/NAME`.
    pub(crate) pool: Option<String>,
}

impl Controllable for StatusSource {
    fn status(&self) -> Status {
        let report = Report {
            node: &self.node,
            started: self.started,
            snapshot: &self.sources.snapshot(),
            log: &self.log.borrow().clone(),
            descriptions: &descriptions(&self.speaker.config().borrow()),
            netlink_failures: net::failures(),
            moment: moment(),
        };
        report.document()
    }

    fn failover(&self) -> Option<Failover> {
        let evidence = self.sources.node_state.liveness.evidence.borrow().clone();
        let heartbeats = self.features.heartbeat_interval.is_some();
        let are_on = self.sources.elections.borrow().are_on;
        are_on.then(|| Failover::new(&self.sources.failover.borrow(), &evidence, heartbeats))
    }

    fn extras(&self) -> Extras {
        let hooks = self.features.hooks.as_ref().zip(self.sources.hooks.as_ref());
        Extras {
            priority: Priority::new(self.features.priority, &self.sources.elections.borrow(), now()),
            hooks: hooks.map(|(hooks, progress)| Hooks::new(hooks, &progress.borrow())),
            pool: self.pool.clone(),
            service_features: ServiceFeatures::new(&self.sources.effects.borrow()),
            standby: standby(&self.sources.node_state.facts.borrow()),
        }
    }

    fn drain(&self, persistent: bool) -> Result<(), String> {
        tracing::info!(persistent, event = "drained", "drain requested");
        self.switch.drain(persistent)
    }

    fn undrain(&self) -> Result<(), String> {
        tracing::info!(event = "undrained", "undrain requested");
        self.switch.undrain()
    }

    fn log(&self, level: &str) -> Result<(), String> {
        telemetry::set_level_by_name(level)
    }
}

/// The VIPs whose mandate has a deadline but no term.
fn standby(facts: &Facts) -> Vec<String> {
    let is_standby = |nodes| matches!(facts.mandate(nodes), Mandate::Speak { term: None, until: Until::At(_), .. });
    facts.claims.iter().filter(|claim| is_standby(&claim.nodes)).map(|claim| claim.vip.address().to_string()).collect()
}

/// The configured peer descriptions.
fn descriptions(config: &SpeakerConfig) -> BTreeMap<PeerKey, String> {
    config.peers.iter().filter_map(|peer| Some((peer.key(), peer.description.clone()?))).collect()
}
