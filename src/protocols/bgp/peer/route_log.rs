//! Logs the routes that are advertised to a peer, withdrawn from it, or cannot be sent to it.

use ipnetwork::IpNetwork;

use crate::base::keyed::{Change, Map};
use crate::protocols::bgp::adj_out::{AdjOut, PendingUpdate, Unsendable};
use crate::protocols::bgp::settings::PeerSettings;
use crate::wire::bgp::{Origin, Route, Update};

/// The maximum number of routes logged individually per iteration. The rest are logged as a count.
const MAX_LOGGED_ROUTES: usize = 50;

/// Logs one batch of updates.
pub(super) struct UpdateLog<'a> {
    settings: &'a PeerSettings,
    /// The number of updates in the batch so far.
    updates: usize,
    /// The route changes beyond [`MAX_LOGGED_ROUTES`].
    unlogged_changes: usize,
}

impl<'a> UpdateLog<'a> {
    pub(super) const fn new(settings: &'a PeerSettings) -> Self {
        Self { settings, updates: 0, unlogged_changes: 0 }
    }

    pub(super) fn record(&mut self, update: &PendingUpdate, origin: Origin) {
        self.updates += 1;
        if self.updates <= MAX_LOGGED_ROUTES {
            log_update(self.settings, update, origin);
        } else if update.is_change() {
            self.unlogged_changes += 1;
        }
    }

    /// Logs how many changes were left out. Returns the number of updates in the batch.
    pub(super) fn finish(self) -> usize {
        if self.unlogged_changes > 0 {
            log_truncation(self.settings, self.unlogged_changes);
        }
        self.updates
    }
}

/// Logs an update. Re-advertisements use debug level, because a peer can request any number of route refreshes.
fn log_update(settings: &PeerSettings, pending: &PendingUpdate, origin: Origin) {
    let peer = settings.key();
    let description = settings.description();
    match &pending.update {
        Update::Announce(Route { prefix, .. }) if pending.is_repeated => {
            tracing::debug!(%peer, description, %prefix, event = "route_readvertised", "route re-advertised");
        }
        Update::Announce(Route { prefix, next_hop, as_path, med, communities, .. }) => {
            let communities = if communities.is_empty() { None } else { Some(tracing::field::display(communities)) };
            tracing::info!(
                %peer,
                description,
                %prefix,
                %next_hop,
                %origin,
                as_path_length = as_path.len(),
                med,
                communities,
                event = "route_advertised",
                "route advertised"
            );
        }
        Update::Withdraw(prefix) => {
            tracing::info!(%peer, description, %prefix, event = "route_withdrawn", "route withdrawn")
        }
        Update::EndOfRib(family) => {
            tracing::debug!(%peer, description, ?family, event = "end_of_rib", "initial route advertisement complete")
        }
    }
}

fn log_truncation(settings: &PeerSettings, count: usize) {
    let peer = settings.key();
    let description = settings.description();
    tracing::info!(
        %peer,
        description,
        count,
        event = "route_log_truncated",
        "further route changes are not logged individually"
    );
}

/// Warns about the routes that have become unsendable since `before`.
pub(super) fn log_newly_unsendable(settings: &PeerSettings, adj_out: &AdjOut, before: &Map<IpNetwork, Unsendable>) {
    for change in adj_out.unsendable().changes_since(before) {
        let Change { key: prefix, old: None, new: Some(reason) } = change else { continue };
        // A restriction to other peers is intended.
        if *reason == Unsendable::OtherPeers {
            continue;
        }
        let peer = settings.key();
        let description = settings.description();
        tracing::warn!(
            %peer,
            description,
            %prefix,
            %reason,
            event = "route_not_advertised",
            "route not advertised"
        );
    }
}
