//! The interaction of BFD with a BGP session (RFC 5882).
//!
//! The BFD session runs on the BFD thread, over a *path*: the addresses of the BGP connection. When the path fails, BGP
//! is reset without waiting for its hold time. In *strict mode*, BGP does not connect until BFD is Up. No
//! connection provides the path then, so it is derived from the addresses that one would have.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use super::status::StatusWriter;
use crate::bfd::session::Snapshot;
use crate::bfd::{BfdSettings, HopMode, Path, Service, SessionHandle, SessionStatus};
use crate::bgp::Obstacle;
use crate::bgp::fsm::STABLE_AFTER;
use crate::bgp::gtsm::MAX_TTL;
use crate::bgp::next_hops::is_link_local;
use crate::bgp::settings::{Hops, LocalEnd, PeerSettings};
use crate::bgp::socket::is_directly_connected;
use crate::bgp::validation::{TTL_IBGP, TTL_MULTIHOP};
use vipcast_base::time::Instant;
use vipcast_host::net::primary_name;
use vipcast_wire::bfd;

/// The timeout for delivering the Cease after a path failure. It arrives within a round trip or not at all, and the
/// routes stay outstanding until it does or the connection is reset.
pub(super) const CEASE_TIMEOUT: Duration = Duration::from_millis(100);

/// The delay from Established to the first BFD packet. When a neighbor is first established, FRR replaces its BFD
/// session. It signals Down instead of AdminDown (RFC 5880 §6.8.16), so a session that is already Up resets BGP.
const START_DELAY: Duration = Duration::from_secs(1);

/// The delay from a connection to the first BFD packet if BGP is not established, as the router may be waiting for BFD.
const STALLED_START_DELAY: Duration = Duration::from_secs(3);

/// How often the BFD path is refreshed while strict mode blocks a passive peer. Active peers do so on each attempt.
const PATH_REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// The initial TTL assumed for the peer's packets.
const DEFAULT_TTL: u8 = 64;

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
            status.update(|status| {
                status.last_error = Some(reason.into());
                status.obstacle = Some(Obstacle::BfdDown);
            });
        }
        self.logged_reason = obstacle.map(str::to_owned);
    }
}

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

/// Selects single hop BFD for a single hop BGP session (RFC 5881 §1), otherwise multihop with a minimum TTL derived
/// from the hop count. RFC 5883 specifies no initial TTL and BIRD uses 64, so 255 is assumed only with GTSM.
fn hop_mode(hops: Hops, ibgp: bool, is_on_link: impl Fn() -> bool) -> HopMode {
    match hops {
        Hops::Multihop => multihop(DEFAULT_TTL, TTL_MULTIHOP),
        Hops::Security(0 | 1) => HopMode::Single,
        Hops::Security(hops) => multihop(MAX_TTL, hops),
        // Unlike an eBGP peer, an iBGP peer may be several hops away by default.
        Hops::Default if ibgp && !is_on_link() => multihop(DEFAULT_TTL, TTL_IBGP),
        Hops::Default => HopMode::Single,
    }
}

/// The mode for a peer that sends with `initial_ttl` and is at most `hops` hops away.
fn multihop(initial_ttl: u8, hops: u8) -> HopMode {
    let routers = hops.saturating_sub(1);
    let min_ttl = initial_ttl.saturating_sub(routers).max(1);
    HopMode::Multihop(min_ttl)
}

/// Whether the address is on a directly connected network.
fn is_neighbour(address: IpAddr) -> bool {
    is_link_local(address) || is_directly_connected(address).unwrap_or(false)
}

fn log_state(settings: &PeerSettings, before: &SessionStatus, status: &SessionStatus, is_stopping: bool) {
    let peer = settings.key();
    let description = settings.description();
    let state = status.view.state;
    let has_failed = status.failures > before.failures;

    // During shutdown, a router that removes BFD with the BGP session signals Down. That is not a failure.
    if has_failed && !is_stopping {
        let reason = status.last_failure.map(|cause| cause.to_string());
        tracing::warn!(%peer, description, %state, reason, event = "bfd_down", "BFD session down");
    } else if state != before.view.state {
        let reason = status.last_cause.map(|cause| cause.to_string());
        tracing::info!(
            %peer,
            description,
            from = %before.view.state,
            to = %state,
            reason,
            event = "bfd_state",
            "BFD state changed"
        );
    }
}

/// Logs the timers of a session that is Up. In other states, they are not the negotiated ones.
fn log_timers(settings: &PeerSettings, before: &Snapshot, current: &Snapshot) {
    let has_changed = current.interval != before.interval || current.detection_time != before.detection_time;
    if current.state != bfd::State::Up || !has_changed {
        return;
    }

    let peer = settings.key();
    let description = settings.description();
    let interval = current.interval.map(milliseconds);
    let detection = current.detection_time.map(milliseconds);
    tracing::info!(
        %peer,
        description,
        interval,
        detection,
        event = "bfd_timers",
        "BFD timers negotiated (milliseconds)"
    );
}

/// Logs a new socket error, and a new reason for discarding packets.
fn log_errors(settings: &PeerSettings, before: &SessionStatus, status: &SessionStatus) {
    let peer = settings.key();
    let description = settings.description();
    if let Some(error) = &status.error
        && status.error != before.error
    {
        tracing::warn!(%peer, description, reason = error, event = "bfd_socket_failed", "BFD socket error");
    }

    if let Some(reason) = &status.discard_reason
        && status.discard_reason != before.discard_reason
    {
        tracing::warn!(
            %peer,
            description,
            reason,
            event = "bfd_packet_ignored",
            "discarding invalid BFD packets from the peer's address"
        );
    }
}

fn milliseconds(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}

#[cfg(test)]
mod tests;
