//! The interaction of BFD with a BGP session (RFC 5882).
//!
//! The BFD session runs on the BFD thread, over a *path*: the addresses of the BGP connection. When the path fails, BGP
//! is reset without waiting for its hold time. In *strict mode*, BGP does not connect until BFD is Up.

mod hop_mode;
mod log;

use std::net::SocketAddr;
use std::time::Duration;

use self::hop_mode::{hop_mode, is_neighbour};
use super::Peer;
use crate::base::clock;
use crate::base::time::Instant;
use crate::host::net::primary_name;
use crate::protocols::bfd::{Path, Service, SessionHandle, SessionStatus};
use crate::protocols::bgp::fsm::{Input, Reset, STABLE_AFTER, Side};
use crate::protocols::bgp::settings::{Connect, LocalEnd, PeerSettings};
use crate::wire::bfd;

/// The timeout for delivering the Cease after a path failure. It arrives within a round trip or not at all, and the
/// routes stay outstanding until it does or the connection is reset.
const CEASE_TIMEOUT: Duration = Duration::from_millis(100);

/// How often the BFD path is refreshed while strict mode blocks a passive peer. Active peers do so on each attempt.
const PATH_REFRESH_INTERVAL: Duration = Duration::from_secs(1);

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
    /// The last reported status.
    reported: SessionStatus,
    /// The last logged reason for blocking incoming connections.
    logged_reason: Option<String>,
    /// When to refresh the path while incoming connections are blocked.
    refresh_at: Option<Instant>,
}

impl Bfd {
    pub(super) fn new(service: Option<&Service>, settings: &PeerSettings, now: Instant) -> Option<Self> {
        let desired = settings.bfd?;
        let mut handle = service?.session(desired, now);
        let reported = handle.status();
        Some(Self {
            handle,
            is_strict: desired.strict,
            path: None,
            pending: None,
            is_stable: true,
            reported,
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
        let interface = match &self.settings.source {
            LocalEnd::Interface(name) => Some(primary_name(name)),
            LocalEnd::Any | LocalEnd::Address(_) => self.options.vrf.clone(),
        };
        let reach = hop_mode(self.settings.hops, self.ibgp, || is_neighbour(remote.ip()));
        let path = Path { local: local.ip(), remote: remote.ip(), scope, interface, reach };
        bfd.on_connected(now, path);
    }

    /// Returns the reason if strict mode blocks BGP because BFD is not Up. In that case it also refreshes the BFD path,
    /// because either address or the interface may have changed.
    pub(super) fn strict_bfd_obstacle(&mut self) -> Option<String> {
        let bfd = self.bfd.as_ref()?;
        if !bfd.is_strict || bfd.handle.is_up() {
            return None;
        }

        match self.target.ends(&self.is_vip()) {
            Ok((local, remote)) => self.set_bfd_path(clock::now(), local, remote),
            Err(error) => return Some(error.to_string()),
        }

        let reported = &self.bfd.as_ref()?.reported;
        let obstacle = match (&reported.error, reported.last_cause) {
            (Some(error), _) => error.clone(),
            (None, Some(cause)) => cause.to_string(),
            (None, None) => "no packets received from the peer".to_owned(),
        };
        Some(format!("BFD is {} in strict mode: {obstacle}", reported.view.state))
    }

    /// Whether strict mode blocks incoming connections. A passive peer has no outgoing attempts to log the reason and
    /// retry the BFD setup, so both are done here.
    pub(super) fn holds_incoming_for_bfd(&mut self, now: Instant) -> bool {
        // BFD must not start for a blocked session, whose connections are rejected in any case.
        if self.conflict.is_blocked() {
            return false;
        }

        let obstacle = self.strict_bfd_obstacle();
        let Some(bfd) = &mut self.bfd else { return false };
        if self.settings.connect == Connect::Passive {
            bfd.refresh_at = if obstacle.is_some() { Some(now + PATH_REFRESH_INTERVAL) } else { None };
            if let Some(reason) = &obstacle
                && bfd.logged_reason != obstacle
            {
                let peer = self.settings.key();
                let description = self.settings.description();
                tracing::warn!(
                    %peer,
                    description,
                    reason,
                    event = "bfd_blocks_session",
                    "rejecting incoming connections until BFD is up"
                );
                self.context.status.update(|status| status.last_error = Some(reason.clone()));
            }
            bfd.logged_reason.clone_from(&obstacle);
        }
        obstacle.is_some()
    }

    /// Handles a BFD status change.
    pub(super) fn on_bfd_change(&mut self, now: Instant) {
        let Some(bfd) = &mut self.bfd else { return };
        let status = bfd.handle.status();
        let before = std::mem::replace(&mut bfd.reported, status.clone());
        // Status updates are coalesced, so only the counter reveals a failure from which BFD has already recovered.
        let has_failed = status.failures > before.failures;
        if has_failed {
            let was_up = before.view.state == bfd::State::Up;
            bfd.is_stable = was_up && status.since - before.since >= STABLE_AFTER;
        }

        let is_stable = bfd.is_stable;
        self.log_bfd(&before, &status);
        let has_come_up = status.ups > before.ups && status.view.state == bfd::State::Up;
        self.context.status.update(|peer_status| peer_status.bfd = Some(status));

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
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use super::*;
    use crate::base::publish;
    use crate::base::vip::PeerHost;
    use crate::protocols::bfd::BfdSettings;
    use crate::protocols::bgp::declared::SessionOptions;
    use crate::protocols::bgp::peer::status::Statuses;
    use crate::protocols::bgp::peer::{DesiredPeer, PeerContext, PeerStatus, StatusWriter};
    use crate::protocols::bgp::settings::Passwords;
    use crate::protocols::bgp::socket::Target;
    use crate::protocols::bgp::watchdog::Watchdog;
    use crate::protocols::bgp::{HostAddresses, RouteSet, fsm};

    /// An unresponsive loopback peer with BFD in strict mode.
    fn strict(connect: Connect, source: LocalEnd) -> (Peer, Statuses) {
        let host = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let interval = Duration::from_millis(300);
        let bfd = BfdSettings { tx: interval, rx: interval, multiplier: 3, strict: true };
        let settings =
            PeerSettings { bfd: Some(bfd), connect, ..PeerSettings::new(PeerHost::Address(host), 179, Some(65000)) };
        let key = settings.key();
        let statuses = Statuses::new([(key.clone(), PeerStatus::unknown(clock::now(), false))].into());
        let context = PeerContext {
            routes: publish::channel(RouteSet::default()).1,
            passwords: publish::channel(Passwords::new()).1,
            addresses: publish::channel(HostAddresses::new()).1,
            stop: publish::channel(None).1,
            desired: publish::channel(DesiredPeer {
                settings: settings.clone(),
                options: SessionOptions::default(),
                end: None,
            })
            .1,
            draining: publish::channel(false).1,
            status: StatusWriter::new(statuses.clone(), key),
            watchdog: Watchdog::start().unwrap(),
            bfd: Some(Service::start().unwrap()),
            incoming: (connect != Connect::Active).then(|| tokio::sync::mpsc::channel(1).1),
            listener: None,
            graceful_restart: None,
        };
        let machine = fsm::Config {
            local_as: 65001,
            router_id: Ipv4Addr::new(10, 0, 0, 1),
            peer_as: Some(65000),
            hold_time: 90,
            keepalive: Duration::from_secs(30),
            families: settings.families.clone(),
            require_families: false,
            extended_next_hop: false,
            seed: 1,
        };
        let target = Target { peer: SocketAddr::new(host, 179), password: None, ttl: 1, lowest_ttl: None, source };
        (Peer::new(machine, target, settings, context).unwrap(), statuses)
    }

    fn local(peer: &Peer) -> Option<IpAddr> {
        peer.bfd.as_ref()?.path.as_ref().map(|path| path.local)
    }

    #[tokio::test]
    async fn strict_bfd_follows_the_bgp_source_address() {
        let [one, two] = [2, 3].map(|n| IpAddr::V4(Ipv4Addr::new(127, 0, 0, n)));
        let (mut peer, _) = strict(Connect::Active, LocalEnd::Address(one));
        assert_eq!(local(&peer), None);
        let waits = Some("BFD is Down in strict mode: no packets received from the peer".to_owned());
        assert_eq!((peer.strict_bfd_obstacle(), local(&peer)), (waits.clone(), Some(one)));
        peer.target.source = LocalEnd::Address(two);
        assert_eq!((peer.strict_bfd_obstacle(), local(&peer)), (waits, Some(two)));
    }

    #[tokio::test]
    async fn strict_bfd_of_a_passive_peer_is_retried_and_reported() {
        let [vip, own] = [2, 3].map(|n| IpAddr::V4(Ipv4Addr::new(127, 0, 0, n)));
        let (mut peer, statuses) = strict(Connect::Passive, LocalEnd::Address(vip));
        peer.settings.avoid_source.push(vip);
        let key = peer.settings.key();
        peer.fsm.handle_both(clock::now(), &Input::Start);
        peer.run_ready_work();
        assert_eq!(peer.next_deadline(), None);
        let no_end = format!(
            "source address {vip} for peer {key} is a VIP, which moves on failover; use one of the node's own \
             addresses"
        );
        let no_packets = "BFD is Down in strict mode: no packets received from the peer".to_owned();
        for (source, path, obstacle) in [(vip, None, no_end), (own, Some(own), no_packets)] {
            peer.target.source = LocalEnd::Address(source);
            let now = clock::now();
            assert!(!peer.can_admit(now));
            assert_eq!(peer.next_deadline(), Some(now + PATH_REFRESH_INTERVAL));
            assert_eq!((local(&peer), &statuses.get()[&key].last_error), (path, &Some(obstacle)));
        }
        // A stop cancels the path refresh.
        peer.on_stop_request(false);
        assert!(!peer.can_admit(clock::now()));
        assert_eq!(peer.bfd.as_ref().unwrap().next_deadline(), None);
    }

    #[tokio::test]
    async fn bfd_starts_a_second_after_established_or_three_after_a_stalled_connection() {
        let local_end = "127.0.0.4:0".parse().unwrap();
        let remote = "127.0.0.1:179".parse().unwrap();
        let start = clock::now();
        let at = |millis| start + Duration::from_millis(millis);
        for (established, due) in [(Some(at(100)), 1100), (Some(at(2900)), 3900), (None, 3000)] {
            let (mut peer, _) = strict(Connect::Active, LocalEnd::Any);
            peer.bfd.as_mut().unwrap().is_strict = false;
            peer.set_bfd_path(at(0), local_end, remote);
            peer.set_bfd_path(at(50), local_end, remote);
            let bfd = peer.bfd.as_mut().unwrap();
            if let Some(now) = established {
                bfd.on_established(now);
            }
            bfd.start_if_due(at(due - 1));
            assert_eq!((bfd.path.is_some(), bfd.next_deadline()), (false, Some(at(due))));
            bfd.start_if_due(at(due));
            // A reconnect on the same path does not interrupt BFD.
            peer.set_bfd_path(at(5000), local_end, remote);
            assert_eq!((local(&peer), peer.bfd.as_ref().unwrap().next_deadline()), (Some(local_end.ip()), None));
        }
    }
}
