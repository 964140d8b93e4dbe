//! Serves control requests for a running node.

use std::collections::BTreeMap;

use tokio::sync::watch;

use super::{CommandError, Controllable};
use crate::base::publish::get;
use crate::base::time::{Instant, Until};
use crate::base::vip::{Facts, Mandate};
use crate::daemon::status::document::NodeStatus;
use crate::daemon::status::failover::Failover;
use crate::daemon::status::features::{Hooks, Priority};
use crate::daemon::status::history::EventLog;
use crate::daemon::status::report::{Report, moment};
use crate::daemon::status::service_features::ServiceFeatures;
use crate::daemon::status::snapshot::{Snapshot, Sources};
use crate::host::net;
use crate::ownership::drain::DrainControl;
use crate::protocols::bgp::{PeerKey, SpeakerConfig, SpeakerHandle};
use crate::settings::Features;

/// Implements the control requests of a running node.
#[derive(Debug)]
pub(crate) struct RunningNode {
    pub(crate) node: String,
    pub(crate) started: Instant,
    pub(crate) sources: Sources,
    pub(crate) log: watch::Receiver<EventLog>,
    pub(crate) speaker: SpeakerHandle,
    pub(crate) switch: DrainControl,
    pub(crate) features: Features,
    /// The ConfigMap with the address pools, as `NAMESPACE/NAME`.
    pub(crate) pool: Option<String>,
}

impl Controllable for RunningNode {
    fn status(&self) -> NodeStatus {
        let snapshot = self.sources.snapshot();
        let log = get(&self.log);
        let descriptions = descriptions(&get(&self.speaker.config()));
        let moment = moment();
        let report = Report {
            node: &self.node,
            started: self.started,
            snapshot: &snapshot,
            log: &log,
            descriptions: &descriptions,
            netlink_failures: net::failures(),
            moment,
        };
        NodeStatus {
            failover: self.failover(&snapshot),
            priority: Priority::new(self.features.priority, &snapshot.elections, moment.now),
            hooks: self.hooks(),
            pool: self.pool.clone(),
            standby: standby(&snapshot.facts),
            service_features: ServiceFeatures::new(&get(&self.sources.effects)),
            ..report.document()
        }
    }

    fn drain(&self, persistent: bool) -> Result<(), CommandError> {
        tracing::info!(persistent, event = "drained", "drain requested");
        self.switch.drain(persistent).map_err(CommandError::failed)
    }

    fn undrain(&self) -> Result<(), CommandError> {
        tracing::info!(event = "undrained", "undrain requested");
        self.switch.undrain().map_err(CommandError::failed)
    }
}

impl RunningNode {
    fn failover(&self, snapshot: &Snapshot) -> Option<Failover> {
        if !snapshot.elections.is_enabled {
            return None;
        }
        let evidence = get(&self.sources.node_state.liveness.evidence);
        let heartbeats = self.features.heartbeat_interval.is_some();
        Some(Failover::new(&snapshot.failover, &evidence, heartbeats))
    }

    fn hooks(&self) -> Option<Hooks> {
        let settings = self.features.hooks.as_ref()?;
        let progress = get(self.sources.hooks.as_ref()?);
        Some(Hooks::new(settings, &progress))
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
