//! The interaction of BFD with a BGP session (RFC 5882).
//!
//! The BFD session runs on the BFD thread, over a *path*: the addresses of the BGP connection. When the path fails, BGP
//! is reset without waiting for its hold time. In *strict mode*, BGP does not connect until BFD is Up.

mod hop_mode;
mod log;
mod strict;

use std::net::SocketAddr;
use std::time::Duration;

use self::hop_mode::is_neighbour;
use self::log::{log_errors, log_state, log_timers};
use self::strict::PATH_REFRESH_INTERVAL;
use super::Peer;
use super::status::StatusWriter;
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

/// What a new BFD status means for BGP. Both can apply, because status updates are coalesced.
pub(super) struct PathChange {
    pub(super) has_failed: bool,
    /// A path that does not flap has come Up.
    pub(super) has_recovered: bool,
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
    pub(super) fn on_connected(&mut self, now: Instant, path: Path) {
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

    /// Logs and publishes the new status, because the BFD thread must not log.
    pub(super) fn read_change(
        &mut self,
        settings: &PeerSettings,
        writer: &StatusWriter,
        is_stopping: bool,
    ) -> PathChange {
        let status = self.handle.status();
        let before = std::mem::replace(&mut self.last_status, status.clone());
        // Status updates are coalesced, so only the counter reveals a failure from which BFD has already recovered.
        let has_failed = status.failures > before.failures;
        if has_failed {
            let was_up = before.view.state == bfd::State::Up;
            self.is_stable = was_up && status.since - before.since >= STABLE_AFTER;
        }

        log_state(settings, &before, &status, is_stopping);
        log_timers(settings, &before.view, &status.view);
        log_errors(settings, &before, &status);
        let has_come_up = status.up_count > before.up_count && status.view.state == bfd::State::Up;
        writer.update(|peer_status| peer_status.bfd = Some(status));
        PathChange { has_failed, has_recovered: has_come_up && self.is_stable }
    }

    /// Requests AdminDown. Returns true once it has been signaled, or if BFD is not running.
    ///
    /// Call this only after the BGP session has closed. FRR 8.4 treats AdminDown as a failure, contrary to RFC 5882
    /// §3.2, and would send Cease 6/10 before reading the local Cease.
    pub(super) fn take_down(&self) -> bool {
        if self.path.is_none() {
            return true;
        }
        self.handle.take_down();
        self.handle.is_admin_down()
    }

    /// Whether strict mode keeps BGP down.
    pub(super) fn blocks_bgp(&self) -> bool {
        self.is_strict && !self.handle.is_up()
    }

    /// Why it does.
    pub(super) fn obstacle(&self) -> String {
        let status = &self.last_status;
        let detail = match (&status.error, status.last_cause) {
            (Some(error), _) => error.clone(),
            (None, Some(cause)) => cause.to_string(),
            (None, None) => "no packets received from the peer".to_owned(),
        };
        format!("BFD is {} in strict mode: {detail}", status.view.state)
    }

    /// Schedules the next path refresh and reports a new obstacle. Other peers do both in their outgoing attempts.
    pub(super) fn track_passive_obstacle(
        &mut self,
        now: Instant,
        obstacle: Option<&str>,
        settings: &PeerSettings,
        status: &StatusWriter,
    ) {
        self.refresh_at = if obstacle.is_some() { Some(now + PATH_REFRESH_INTERVAL) } else { None };

        if let Some(reason) = obstacle
            && self.logged_reason.as_deref() != obstacle
        {
            let peer = settings.key();
            let description = settings.description();
            tracing::warn!(
                %peer,
                description,
                reason,
                event = "bfd_blocks_session",
                "rejecting incoming connections until BFD is up"
            );
            status.update(|status| status.last_error = Some(reason.to_owned()));
        }
        self.logged_reason = obstacle.map(str::to_owned);
    }
}

/// The path of a BGP connection with these endpoints.
pub(super) fn path_between(local: SocketAddr, remote: SocketAddr, settings: &PeerSettings, ibgp: bool) -> Path {
    let scope = match local {
        SocketAddr::V6(v6) if v6.ip().is_unicast_link_local() => v6.scope_id(),
        SocketAddr::V4(_) | SocketAddr::V6(_) => 0,
    };
    // BFD packets must leave through the same interface or VRF as those of BGP.
    let interface = match &settings.source {
        LocalEnd::Interface(name) => Some(primary_name(name)),
        LocalEnd::Any | LocalEnd::Address(_) => settings.vrf.clone(),
    };
    let reach = hop_mode(settings.hops, ibgp, || is_neighbour(remote.ip()));
    Path { local: local.ip(), remote: remote.ip(), scope, interface, reach }
}

impl Peer {
    /// Sets the BFD path to a connection's endpoints. BFD keeps running there if the connection is lost.
    pub(super) fn set_bfd_path(&mut self, now: Instant, local: SocketAddr, remote: SocketAddr) {
        let Some(bfd) = &mut self.bfd else { return };
        bfd.on_connected(now, path_between(local, remote, &self.settings, self.ibgp));
    }

    /// Handles a BFD status change.
    pub(super) fn on_bfd_change(&mut self, now: Instant) {
        let Some(bfd) = &mut self.bfd else { return };
        let change = bfd.read_change(&self.settings, &self.context.status, self.shutdown.is_some());

        // A path failure ends the BGP session at once.
        if change.has_failed {
            self.fsm.handle_both(now, &Input::Reset(Reset::BfdDown));
            self.run_actions(now);
            for side in Side::ALL {
                self.links[side].close_by(now + CEASE_TIMEOUT);
            }
        }

        // The peer is reachable again, so skip the remaining backoff.
        if change.has_recovered && self.is_backing_off() {
            self.fsm.handle(now, Side::Outgoing, Input::Start);
        }
    }
}

#[cfg(test)]
mod tests;
