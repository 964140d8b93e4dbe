//! Graceful Restart (RFC 4724) in the role of the restarting speaker.
//!
//! ```text
//! stop ─► deliver pending UPDATEs ─► close without NOTIFICATION      the peer retains the routes as stale
//! start ─► OPEN ─► routes ─► route set complete ─► End-of-RIB        the peer removes those that are still stale
//! ```

use std::collections::BTreeSet;
use std::time::Duration;

use ipnetwork::IpNetwork;

use crate::bgp::RouteSet;
use crate::bgp::settings::PeerSettings;
use vipcast_base::time::Until;
use vipcast_base::vip::Deadline;
use vipcast_runtime::publish;
use vipcast_wire::bgp::{Open, RestartState};

/// Whether the route set contains everything that this node should advertise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loading {
    /// An End-of-RIB would make peers remove stale routes that are about to be advertised again.
    Incomplete,
    /// All routes have been published. The state does not change again.
    Complete,
}

/// The speaker-wide Graceful Restart settings.
#[derive(Clone, Debug)]
pub struct GracefulRestart {
    /// How long peers retain the routes after the connection closes.
    pub time: Duration,
    /// Whether the route set is complete. It must change only after the complete set has been published.
    pub loading: publish::Receiver<Loading>,
}

/// The Graceful Restart state of one peer.
#[derive(Debug)]
pub(super) struct Restart {
    settings: GracefulRestart,
    /// The Restart State bit for the next OPEN.
    state: RestartState,
    /// Whether End-of-RIB markers are suppressed.
    defers_end_of_rib: bool,
    /// Whether the peer's last OPEN lacked the capability.
    is_unsupported: bool,
    /// The last route set, against which the next one is compared.
    last_set: RouteSet,
    /// The routes of `last_set` that have a deadline. They are not advertised, and each is logged once.
    leased_prefixes: BTreeSet<IpNetwork>,
}

impl Restart {
    pub(super) fn new(settings: GracefulRestart) -> Self {
        Self {
            settings,
            state: RestartState::Restarted,
            defers_end_of_rib: true,
            is_unsupported: false,
            last_set: RouteSet::default(),
            leased_prefixes: BTreeSet::new(),
        }
    }

    /// Adds the capability to the local OPEN.
    pub(super) fn add_capability(&self, open: &mut Open) {
        open.offer_graceful_restart(self.settings.time, self.state);
    }

    /// Records whether the peer supports Graceful Restart.
    pub(super) fn record_peer_open(&mut self, open: &Open, settings: &PeerSettings) {
        let was_unsupported = self.is_unsupported;
        self.is_unsupported = !open.supports_graceful_restart();
        if self.is_unsupported && !was_unsupported {
            let peer = settings.key();
            let description = settings.description();
            tracing::warn!(
                %peer,
                description,
                event = "graceful_restart_unsupported",
                "the peer does not support Graceful Restart and will drop the routes when vipcast restarts; \
                 enable helper mode on the router"
            );
        }
    }

    /// Clears the Restart State bit for later sessions (RFC 4724 §4.1).
    pub(super) const fn on_established(&mut self) {
        self.state = RestartState::Running;
    }

    pub(super) const fn defers_end_of_rib(&self) -> bool {
        self.defers_end_of_rib
    }

    /// Removes the routes that have a deadline. The peer would retain them past it, even after a connection reset.
    pub(super) fn without_leased_routes(&mut self, set: &RouteSet, settings: &PeerSettings) -> RouteSet {
        let previous_set = std::mem::replace(&mut self.last_set, set.clone());
        for change in set.routes.changes_since(&previous_set.routes) {
            let prefix = *change.key;
            let is_leased = change.new.is_some_and(|route| route.deadline != Deadline::Fixed(Until::Forever));
            if !is_leased {
                self.leased_prefixes.remove(&prefix);
                continue;
            }

            let is_new = self.leased_prefixes.insert(prefix);
            if is_new {
                let peer = settings.key();
                let description = settings.description();
                let reason = "the route depends on a lease, which --bgpGracefulRestart would outlast";
                tracing::warn!(
                    %peer,
                    description,
                    %prefix,
                    reason,
                    event = "route_not_advertised",
                    "route not advertised"
                );
            }
        }

        // Validation rejects configurations with such routes, so there are normally none.
        let mut permanent_routes = set.clone();
        for prefix in &self.leased_prefixes {
            permanent_routes.put(*prefix, None);
        }
        permanent_routes
    }

    /// Waits until the route set may have become complete. Cancel-safe.
    pub(super) async fn changed(restart: &mut Option<Self>) {
        if let Some(restart) = restart
            && restart.settings.loading.changed().await.is_ok()
        {
            return;
        }
        std::future::pending().await
    }

    pub(super) const fn is_supported(&self) -> bool {
        !self.is_unsupported
    }

    /// Stops deferring End-of-RIB once the route set is complete, and returns whether that has just happened. A drained
    /// node does not wait, because its stale routes must go.
    pub(super) fn end_deferral(&mut self, is_drained: bool) -> bool {
        let is_over = self.defers_end_of_rib && (is_drained || *self.settings.loading.get() == Loading::Complete);
        if is_over {
            self.defers_end_of_rib = false;
        }
        is_over
    }
}
