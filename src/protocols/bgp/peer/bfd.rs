//! The interaction of BFD with a BGP session (RFC 5882).
//!
//! The BFD session runs on the BFD thread, over a *path*: the addresses of the BGP connection. When the path fails, BGP
//! is reset without waiting for its hold time. In *strict mode*, BGP does not connect until BFD is Up.

mod hop_mode;
mod log;
mod strict;

use std::net::SocketAddr;
use std::time::Duration;

use self::hop_mode::{hop_mode, is_neighbour};
use super::Peer;
use crate::base::time::Instant;
use crate::host::net::primary_name;
use crate::protocols::bfd::{BfdSettings, Path, Service, SessionHandle, SessionStatus};
use crate::protocols::bgp::fsm::{Input, Reset, STABLE_AFTER, Side};
use crate::protocols::bgp::settings::{LocalEnd, PeerSettings};
use crate::wire::bfd;

/// The timeout for delivering the Cease after a path failure. It arrives within a round trip or not at all, and the
/// routes stay outstanding until it does or the connection is reset.
const CEASE_TIMEOUT: Duration = Duration::from_millis(100);

/// The delay from Established to the first BFD packet. When a neighbor is first established, FRR replaces its BFD
/// session. It signals Down instead of AdminDown (RFC 5880 §6.8.16), so a session that is already Up resets BGP.
const START_DELAY: Duration = Duration::from_secs(1);

/// The delay from a connection to the first BFD packet if BGP is not established, as the router may be waiting for BFD.
const STALLED_START_DELAY: Duration = Duration::from_secs(3);

/// A path on which BFD is about to start.
#[derive(Debug)]
struct PendingStart {
    path: Path,
    at: Instant,
}

/// A peer's BFD session.
#[derive(Debug)]
pub(super) struct Bfd {
    handle: SessionHandle,
    is_strict: bool,
    /// The most recently set path.
    path: Option<Path>,
    /// A new path on which BFD has not started yet.
    pending: Option<PendingStart>,
    /// Whether the path never failed, or was Up for [`STABLE_AFTER`] before its last failure. A flapping path is
    /// subject to the normal reconnect backoff.
    is_stable: bool,
    /// The status that was last logged and published.
    last_status: SessionStatus,
    /// The last logged reason for blocking incoming connections.
    logged_reason: Option<String>,
    /// When to refresh the path while incoming connections are blocked.
    refresh_at: Option<Instant>,
}

impl Bfd {
    /// Creates the session without starting it. Returns `None` if the peer does not use BFD.
    pub(super) fn new(service: Option<&Service>, settings: &PeerSettings, now: Instant) -> Option<Self> {
        let bfd_settings = settings.bfd?;
        let mut handle = service?.session(bfd_settings, now);
        let last_status = handle.status();
        Some(Self {
            handle,
            is_strict: bfd_settings.strict,
            path: None,
            pending: None,
            is_stable: true,
            last_status,
            logged_reason: None,
            refresh_at: None,
        })
    }

    /// When the next path refresh or the pending start is due.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let start = self.pending.as_ref().map(|pending| pending.at);
        [self.refresh_at, start].into_iter().flatten().min()
    }

    /// Whether BFD is running or about to start.
    pub(super) const fn has_path(&self) -> bool {
        self.path.is_some() || self.pending.is_some()
    }

    /// Renegotiates the timers, which affects neither the BFD session's state nor BGP.
    pub(super) fn set_timers(&self, settings: BfdSettings) {
        self.handle.set_timers(settings);
    }

    /// Runs BFD on `path` from now on.
    fn start(&mut self, path: Path) {
        self.pending = None;
        if self.path.as_ref() != Some(&path) {
            self.handle.set_path(path.clone());
            self.path = Some(path);
        }
    }

    /// Handles a new BGP connection over `path`. BFD starts on a new path after a delay (see [`START_DELAY`]), except
    /// in strict mode, in which BGP waits for BFD.
    fn on_connected(&mut self, now: Instant, path: Path) {
        if self.is_strict || self.path.as_ref() == Some(&path) {
            return self.start(path);
        }
        // Further connections do not postpone the start.
        let at = self.pending.as_ref().map_or(now + STALLED_START_DELAY, |pending| pending.at);
        self.pending = Some(PendingStart { path, at });
    }

    /// Handles the establishment of the BGP session.
    pub(super) fn on_established(&mut self, now: Instant) {
        if let Some(pending) = &mut self.pending {
            pending.at = now + START_DELAY;
        }
    }

    /// Starts BFD on the pending path if that is due.
    pub(super) fn start_if_due(&mut self, now: Instant) {
        if let Some(pending) = self.pending.take_if(|pending| now >= pending.at) {
            self.start(pending.path);
        }
    }

    /// Cancels the path refresh.
    pub(super) const fn cancel_refresh(&mut self) {
        self.refresh_at = None;
    }

    /// Waits for a status change. Never completes if BFD is disabled. Cancel-safe.
    pub(super) async fn changed(bfd: &mut Option<Self>) {
        match bfd {
            Some(bfd) => bfd.handle.changed().await,
            None => std::future::pending().await,
        }
    }
}

impl Peer {
    /// Sets the BFD path to a connection's endpoints. BFD keeps running there if the connection is lost.
    pub(super) fn set_bfd_path(&mut self, now: Instant, local: SocketAddr, remote: SocketAddr) {
        let Some(bfd) = &mut self.bfd else { return };
        let scope = match local {
            SocketAddr::V6(v6) if v6.ip().is_unicast_link_local() => v6.scope_id(),
            SocketAddr::V4(_) | SocketAddr::V6(_) => 0,
        };
        // BFD packets must leave through the same interface or VRF as those of BGP.
        let interface = match &self.settings.source {
            LocalEnd::Interface(name) => Some(primary_name(name)),
            LocalEnd::Any | LocalEnd::Address(_) => self.settings.vrf.clone(),
        };
        let reach = hop_mode(self.settings.hops, self.ibgp, || is_neighbour(remote.ip()));
        let path = Path { local: local.ip(), remote: remote.ip(), scope, interface, reach };
        bfd.on_connected(now, path);
    }

    /// Handles a BFD status change.
    pub(super) fn on_bfd_change(&mut self, now: Instant) {
        let Some(bfd) = &mut self.bfd else { return };
        let status = bfd.handle.status();
        let before = std::mem::replace(&mut bfd.last_status, status.clone());
        // Status updates are coalesced, so only the counter reveals a failure from which BFD has already recovered.
        let has_failed = status.failures > before.failures;
        if has_failed {
            let was_up = before.view.state == bfd::State::Up;
            bfd.is_stable = was_up && status.since - before.since >= STABLE_AFTER;
        }

        let is_stable = bfd.is_stable;
        self.log_bfd(&before, &status);
        let has_come_up = status.up_count > before.up_count && status.view.state == bfd::State::Up;
        self.context.status.update(|peer_status| peer_status.bfd = Some(status));

        // A path failure ends the BGP session at once.
        if has_failed {
            self.fsm.handle_both(now, &Input::Reset(Reset::BfdDown));
            self.run_actions(now);
            for side in Side::ALL {
                self.links[side].close_by(now + CEASE_TIMEOUT);
            }
        }

        // The peer is reachable again, so skip the remaining backoff.
        if has_come_up && is_stable && self.is_backing_off() {
            self.fsm.handle(now, Side::Outgoing, Input::Start);
        }
    }

    /// Requests AdminDown. Returns true once it has been signaled, or if BFD is not running.
    ///
    /// Call this only after the BGP session has closed. FRR 8.4 treats AdminDown as a failure, contrary to RFC 5882
    /// §3.2, and would send Cease 6/10 before reading the local Cease.
    pub(super) fn take_down_bfd(&self) -> bool {
        let Some(bfd) = &self.bfd else { return true };
        if bfd.path.is_none() {
            return true;
        }
        bfd.handle.take_down();
        bfd.handle.is_admin_down()
    }
}

#[cfg(test)]
mod tests;
