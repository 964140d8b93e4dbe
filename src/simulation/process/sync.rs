//! Shows the simulated BGP session to the shipped `RouterSync`, as `stale_routes::watch` does.

use super::health::HealthMonitor;
use super::settings::Settings;
use crate::api::Purpose;
use crate::host::Session;
use crate::scenario::CONTROL_PLANE;
use vipcast_base::peer::BGP_PORT;
use vipcast_base::time::Instant;
use vipcast_base::vip::RetentionPolicy;
use vipcast_ownership::stale_routes::sync::{Reachability, RouterSync};
use vipcast_ownership_core::liveness::Evidence;
use vipcast_protocols::bgp::fsm::StateName;
use vipcast_protocols::bgp::{PeerHost, PeerKey, PeerStatus};

const ROUTER: [u8; 4] = [10, 0, 0, 254];

#[derive(Clone, Copy, PartialEq, Eq)]
struct Observation {
    is_established: bool,
    has_routes: bool,
    is_deferring: bool,
    reachability: Reachability,
}

/// Follows whether the router has just the routes that this node advertises.
#[derive(Clone)]
pub(super) struct SyncTracker {
    sync: RouterSync,
    last_observation: Option<Observation>,
    routes_lost_at: Option<Instant>,
    pub(super) is_synced: bool,
    pub(super) deadline: Option<Instant>,
}

impl SyncTracker {
    pub(super) fn new(now: Instant, settings: &Settings) -> Self {
        let sync = RouterSync::new(now, settings.config.bgp.hold_time);
        Self { sync, last_observation: None, routes_lost_at: None, is_synced: false, deadline: None }
    }

    /// Returns whether [`Self::is_synced`] has changed. `is_closing` is set once the shutdown has closed the session.
    pub(super) fn poll(&mut self, now: Instant, session: &Session, evidence: &Evidence, is_closing: bool) -> bool {
        let Session { is_established, is_deferring, .. } = *session;
        // The speaker withdraws its routes before it closes a session, whereas the model closes at once.
        let is_withdrawn = is_closing && session.received.is_empty();
        let had_routes = self.last_observation.is_some_and(|last| last.has_routes);
        if had_routes && !is_established && !is_withdrawn {
            self.routes_lost_at = Some(now);
        }

        let has_routes = is_established && (!session.received.is_empty() || (!is_closing && !session.sent.is_empty()));
        let reachability = Reachability::of(evidence);
        let observation = Observation { is_established, has_routes, is_deferring, reachability };
        if self.last_observation.replace(observation) != Some(observation) {
            let key = PeerKey { host: PeerHost::Address(ROUTER.into()), port: BGP_PORT };
            let status = PeerStatus { routes_lost_at: self.routes_lost_at, ..peer_status(now, observation) };
            self.sync.update(now, &[(key, status)].into(), reachability);
        }

        let was_synced = self.is_synced;
        self.is_synced = self.sync.is_synced(now);
        self.deadline = self.sync.deadline(now);
        self.is_synced != was_synced
    }

    pub(super) fn retention(&self, now: Instant, health: &HealthMonitor) -> RetentionPolicy {
        RetentionPolicy {
            control_plane: self.sync.retention(now, health.condition(Purpose::ControlPlane).health),
            services: self.sync.retention(now, health.condition(Purpose::Services).health),
            subnets: Vec::new(),
        }
    }
}

fn peer_status(now: Instant, observation: Observation) -> PeerStatus {
    let has_password = false;
    let mut status = PeerStatus::unknown(now, has_password);
    if observation.is_established {
        status.state = StateName::Established;
    }
    status.is_deferring = observation.is_deferring;
    if observation.has_routes {
        // Which routes they are does not matter.
        status.outstanding.insert(Settings::vip(CONTROL_PLANE).network());
    }
    status
}
