//! The desired state of one running peer.

use super::Peer;
use super::link::Link;
use crate::base::time::Instant;
use crate::protocols::bgp::fsm::{Input, Reset, Side};
use crate::protocols::bgp::settings::PeerSettings;

/// The desired state of a peer task.
#[derive(Clone, Debug)]
pub(in crate::protocols::bgp) struct DesiredPeer {
    /// The desired settings. Only those that need no session reset are applied.
    pub(in crate::protocols::bgp) settings: PeerSettings,
    /// Set if the task should exit.
    pub(in crate::protocols::bgp) exit_reason: Option<ExitReason>,
}

/// Why a single peer task should exit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::protocols::bgp) enum ExitReason {
    /// The peer was removed from the configuration.
    Removed,
    /// A session parameter changed, so a new task will replace this one.
    Changed,
}

impl Peer {
    /// Applies new settings to the running session, or starts to close it.
    pub(super) fn on_desired_state(&mut self, now: Instant) {
        let DesiredPeer { settings, exit_reason } = DesiredPeer::clone(&self.context.desired.get_and_update());
        match exit_reason {
            Some(reason) => self.stop_peer(now, reason),
            None => {
                // A removed peer may have been configured again before its shutdown got far.
                self.cancel_removal();
                self.apply_settings(settings);
                self.reset_if_source_is_vip(now);
            }
        }
    }

    /// Applies the settings that a running session can change. The supervisor replaces the task for any other.
    fn apply_settings(&mut self, settings: PeerSettings) {
        if let (Some(bfd), Some(timers)) = (&self.bfd, settings.bfd) {
            bfd.set_timers(timers);
        }

        let PeerSettings { description, avoid_source, attributes, shutdown_text, graceful_shutdown, .. } = settings;
        for side in Side::ALL {
            if let Some(adj_out) = self.links[side].adj_out_mut() {
                adj_out.set_attributes(attributes.clone());
                adj_out.set_names(settings.names.clone());
            }
        }

        self.fsm.set_connect_retry(settings.connect_retry);
        self.settings.connect_retry = settings.connect_retry;
        self.settings.names = settings.names;
        self.settings.description = description;
        self.settings.shutdown_text = shutdown_text;
        self.settings.graceful_shutdown = graceful_shutdown;
        self.settings.avoid_source = avoid_source;
        self.settings.attributes = attributes;
        self.settings.bfd = settings.bfd;
        self.routes_changed = true;
        // The next hops depend on `avoid_source`.
        self.update_next_hops();
    }

    /// Resets the session if its local address has become a VIP, which moves on failover.
    fn reset_if_source_is_vip(&mut self, now: Instant) {
        let is_vip = self.is_vip();
        let mut local_addresses = self.links.iter().filter_map(Link::local);
        if self.shutdown.is_none() && local_addresses.any(|local| is_vip(local.ip())) {
            self.fsm.handle_both(now, &Input::Reset(Reset::ConfigChange));
        }
    }
}
