//! Keeps the session down while another speaker on this node needs the same pair of addresses.
//!
//! A router accepts one session per neighbor address, so connecting could end the session of a CNI plugin such as
//! Calico. There are three signs of such a speaker:
//!
//! - A *search* of the node's TCP sockets before each attempt finds its connection.
//! - A *watch* during the first minutes of a session sees the router reject its attempts.
//! - The router keeps answering with Cease, Connection Collision Resolution.
//!
//! The session is *blocked* while the speaker is present, and during a [`HoldOff`] in which it may return.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::task::JoinSet;

use super::status::StatusWriter;
use crate::bgp::fsm::{Reason, StateName};
use crate::bgp::other_speaker::{self, COLLISION_REMEDY, Endpoints, REMEDY};
use crate::bgp::settings::PeerSettings;
use crate::bgp::{BGP_PORT, Obstacle};
use vipcast_base::message::Message;
use vipcast_base::time::Instant;
use vipcast_runtime::clock::{self, sleep_until};
use vipcast_wire::bgp::error;

/// How often a blocked session checks whether the other speaker has gone.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a new session yields to a speaker that the router rejects. After a reboot, vipcast starts before the CNI.
/// An older session is kept, so that a later change to the CNI cannot take the VIPs down on all nodes at once.
const YIELD_PERIOD: Duration = Duration::from_secs(300);

/// The delay before that period, in which this process's other connections to the router close.
const YIELD_DELAY: Duration = Duration::from_secs(1);

/// The shortest time for which a router is assumed to keep a stale session: kube-vip's default hold time.
const MIN_STALE_TIME: Duration = Duration::from_secs(30);

/// The bounds of the hold-off, which otherwise equals the time since the speaker was first seen. The longest covers the
/// usual Graceful Restart time and connect retry time, both 120 s.
const MIN_HOLD_OFF: Duration = Duration::from_secs(10);
const MAX_HOLD_OFF: Duration = Duration::from_secs(150);

/// A peer's knowledge of other speakers.
#[derive(Debug)]
pub(super) struct Conflict {
    hold_off: HoldOff,
    /// How long the router may keep an earlier session of this node.
    stale_session_time: Duration,
    /// Set while the session stays down.
    block: Option<Block>,
    /// Watches for another speaker's attempts while the session is new. Holds at most one task.
    watch: JoinSet<io::Result<WatchResult>>,
    /// Whether a failed search was logged, which happens only once.
    has_logged_failure: bool,
}

/// Why the session stays down.
#[derive(Debug)]
struct Block {
    /// The addresses on which the other speaker was found.
    endpoints: Endpoints,
    reason: Message,
    /// When to search for it again.
    recheck_at: Instant,
}

/// Whether another speaker tried to connect during [`YIELD_PERIOD`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WatchResult {
    /// It did, and the router rejected it.
    Rejected(Endpoints),
    NoAttempt,
}

impl Conflict {
    pub(super) fn new(hold_time: Duration) -> Self {
        Self {
            hold_off: HoldOff::default(),
            stale_session_time: hold_time.max(MIN_STALE_TIME),
            block: None,
            watch: JoinSet::new(),
            has_logged_failure: false,
        }
    }

    /// Notes the hold time of a session, which a fallback can have raised.
    pub(super) fn allow_for(&mut self, hold_time: Duration) {
        self.stale_session_time = self.stale_session_time.max(hold_time);
    }

    pub(super) const fn is_blocked(&self) -> bool {
        self.block.is_some()
    }

    /// Why the session stays down, if it is blocked.
    pub(super) fn reason(&self) -> Option<&Message> {
        self.block.as_ref().map(|block| &block.reason)
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.block.as_ref().map(|block| block.recheck_at)
    }

    /// Aborts the watch and discards its result.
    fn cancel_watch(&mut self) {
        self.watch = JoinSet::new();
    }

    /// Waits for the result of the watch. Never completes if none is running. Cancel-safe.
    pub(super) async fn watch_result(&mut self) -> io::Result<WatchResult> {
        match self.watch.join_next().await {
            Some(result) => result?,
            None => std::future::pending().await,
        }
    }

    /// Starts the watch for a session that has just been established.
    pub(super) fn start_watch(&mut self, local: SocketAddr, mut remote: SocketAddr) {
        // The local scope also applies to a link-local peer.
        if let (SocketAddr::V6(local), SocketAddr::V6(remote)) = (local, &mut remote) {
            remote.set_scope_id(local.scope_id());
        }
        self.watch.spawn(watch_attempts(Endpoints { local, remote }));
    }

    /// Returns the endpoints on which the router has rejected another speaker, if it has.
    pub(super) fn finish_watch(
        &mut self,
        result: io::Result<WatchResult>,
        settings: &PeerSettings,
    ) -> Option<Endpoints> {
        match result {
            Ok(WatchResult::Rejected(endpoints)) => return Some(endpoints),
            // No other speaker needs these addresses, so earlier sightings no longer lengthen a hold-off.
            Ok(WatchResult::NoAttempt) => self.hold_off = HoldOff::default(),
            Err(error) => self.log_search_failure(&error, settings),
        }
        None
    }

    pub(super) fn start_hold_off(&mut self, now: Instant) {
        self.hold_off.start(now);
    }

    /// The endpoints of a blocked session, if it is time to search them again.
    pub(super) fn due_recheck(&self, now: Instant) -> Option<Endpoints> {
        let block = self.block.as_ref()?;
        if now >= block.recheck_at { Some(block.endpoints) } else { None }
    }

    /// Searches for another speaker between `endpoints`, and blocks or unblocks the session. Returns why it is blocked.
    pub(super) fn search(
        &mut self,
        now: Instant,
        endpoints: Endpoints,
        settings: &PeerSettings,
        status: &StatusWriter,
    ) -> Option<String> {
        let result = match other_speaker::find(endpoints, BGP_PORT) {
            Ok(Some(other)) if other.is_routing_daemon => SearchResult::RoutingDaemon,
            Ok(Some(_)) => SearchResult::Speaker,
            Ok(None) => SearchResult::None,
            // A kernel that cannot list sockets must not keep the session down.
            Err(error) => {
                self.log_search_failure(&error, settings);
                SearchResult::None
            }
        };

        self.hold_off.observe(now, result);
        let local = endpoints.local.ip();
        let (finding, remedy) = match result {
            SearchResult::Speaker | SearchResult::RoutingDaemon => {
                (format!("another BGP speaker on this node is connected to this router from {local}"), REMEDY)
            }
            SearchResult::None if !self.hold_off.is_running(now) => {
                self.block = None;
                return None;
            }
            SearchResult::None if self.hold_off.colliding_since.is_some() => {
                (format!("the router keeps reporting another session with {local} (Cease 6/7)"), COLLISION_REMEDY)
            }
            SearchResult::None => {
                (format!("waiting for another BGP speaker to reconnect to this router from {local}"), REMEDY)
            }
        };

        let reason = Message::new(format!("{finding}, and a router accepts one session per address"), remedy);
        self.block(Block { endpoints, reason: reason.clone(), recheck_at: now + RECHECK_INTERVAL }, settings, status);
        Some(reason.to_string())
    }

    /// Keeps the session down. Logs and publishes a new reason.
    fn block(&mut self, block: Block, settings: &PeerSettings, status: &StatusWriter) {
        let reason = &block.reason;
        if self.block.as_ref().is_none_or(|before| before.reason != *reason) {
            let peer = settings.key();
            let description = settings.description();
            tracing::warn!(
                %peer,
                description,
                reason = reason.to_string(),
                event = "bgp_speaker_conflict",
                "keeping the session down for another BGP speaker"
            );
            status.update(|status| {
                status.last_error = Some(reason.clone());
                status.obstacle = Some(Obstacle::OtherSpeaker);
            });
        }

        self.block = Some(block);
    }

    /// Tracks a state transition. Returns a hint if it is a failure that points to another speaker.
    /// `to` describes one connection, and `peer_state` the one that is closest to Established.
    pub(super) fn track(
        &mut self,
        now: Instant,
        to: StateName,
        peer_state: StateName,
        reason: &Reason,
    ) -> Option<Message> {
        if to == StateName::Established {
            self.hold_off.end_collisions();
            self.block = None;
            self.cancel_watch();
        } else if peer_state != StateName::Established {
            // The watch applies only to a running session.
            self.cancel_watch();
        }

        // Only a failure that leaves no connection counts: a collision with this peer's other connection is normal. A
        // blocked attempt has not reached the router.
        if to != StateName::Idle || peer_state.is_connected() || self.is_blocked() {
            return None;
        }

        if !is_collision(reason) {
            self.hold_off.end_collisions();
            return None;
        }

        self.hold_off.record_collision(now, self.stale_session_time);
        Some(Message::new("the router has another session with this address", COLLISION_REMEDY))
    }

    fn log_search_failure(&mut self, error: &io::Error, settings: &PeerSettings) {
        if !self.has_logged_failure {
            self.has_logged_failure = true;
            let peer = settings.key();
            let description = settings.description();
            tracing::warn!(
                %peer,
                description,
                reason = %error,
                event = "bgp_speaker_search_failed",
                "failed to list TCP sockets, so other BGP speakers on this node go undetected; \
                 the kernel needs CONFIG_INET_DIAG"
            );
        }
    }
}

/// Watches for another speaker's rejected connection attempt until [`YIELD_PERIOD`] ends.
async fn watch_attempts(endpoints: Endpoints) -> io::Result<WatchResult> {
    let start = clock::now();
    sleep_until(start + YIELD_DELAY).await;
    tokio::select! {
        result = other_speaker::wait_for_rejected_attempt(endpoints) => {
            result.map(|()| WatchResult::Rejected(endpoints))
        }
        () = sleep_until(start + YIELD_PERIOD) => Ok(WatchResult::NoAttempt),
    }
}

/// Whether the router has reported another connection from this node's address.
fn is_collision(reason: &Reason) -> bool {
    matches!(reason, Reason::Received(notification) if notification.error() == error::CEASE_COLLISION)
}

/// The result of a search for another speaker's connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SearchResult {
    None,
    /// A speaker that may be vipcast's predecessor. It causes no hold-off, which would delay the takeover.
    Speaker,
    /// A routing daemon, which reconnects after a restart.
    RoutingDaemon,
}

/// Tracks other speakers on a session's addresses. The *hold-off* is the time after such a speaker has disconnected in
/// which the session stays down, so that the speaker can reconnect.
#[derive(Debug, Default)]
struct HoldOff {
    /// When a speaker that is expected to return was first seen.
    first_seen: Option<Instant>,
    /// Whether the last search found a connection.
    is_present: bool,
    /// When the hold-off ends.
    until: Option<Instant>,
    /// Since when the router has rejected every attempt with Cease, Connection Collision Resolution.
    colliding_since: Option<Instant>,
}

impl HoldOff {
    /// Records the result of a search.
    fn observe(&mut self, now: Instant, result: SearchResult) {
        if result == SearchResult::RoutingDaemon {
            self.first_seen.get_or_insert(now);
        }
        let has_left = self.is_present && result == SearchResult::None;
        // Without `first_seen`, the speaker was never seen as a routing daemon, and is not expected to return.
        if has_left && self.first_seen.is_some() {
            self.start(now);
        }
        self.is_present = result != SearchResult::None;
    }

    /// Starts the hold-off for a speaker that has no connection at the moment. It grows with the time since the speaker
    /// was first seen, until it covers the interval between that speaker's connection attempts.
    fn start(&mut self, now: Instant) {
        let first_seen = *self.first_seen.get_or_insert(now);
        let hold_off = (now - first_seen).clamp(MIN_HOLD_OFF, MAX_HOLD_OFF);
        self.until = Some(now + hold_off);
    }

    /// Records a Cease, Connection Collision Resolution. For up to `stale_session_time`, the router's other session may
    /// be an earlier one of this node that has not timed out.
    fn record_collision(&mut self, now: Instant, stale_session_time: Duration) {
        let since = *self.colliding_since.get_or_insert(now);
        if now - since >= stale_session_time {
            self.start(now);
        }
    }

    /// Records that the router has accepted an attempt, or rejected it for another reason.
    const fn end_collisions(&mut self) {
        self.colliding_since = None;
    }

    fn is_running(&self, now: Instant) -> bool {
        self.until.is_some_and(|until| now < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::from_boot(Duration::from_secs(seconds))
    }

    /// The first second from `from` on at which the session may connect.
    fn end(hold_off: &HoldOff, from: u64) -> u64 {
        (from..1000).find(|second| !hold_off.is_running(at(*second))).unwrap()
    }

    #[test]
    fn a_routing_daemon_is_awaited_for_as_long_as_it_was_seen_and_a_predecessor_is_not() {
        use SearchResult::{RoutingDaemon, Speaker};
        // The length of the hold-off after a speaker that was connected from second 0 until `left_at`.
        let length = |result, left_at| {
            let mut hold_off = HoldOff::default();
            hold_off.observe(at(0), result);
            // A daemon that shuts down may close its listener first.
            hold_off.observe(at(left_at), Speaker);
            hold_off.observe(at(left_at), SearchResult::None);
            hold_off.observe(at(left_at + 1), SearchResult::None);
            end(&hold_off, left_at) - left_at
        };
        assert_eq!(length(Speaker, 500), 0);
        assert_eq!(length(RoutingDaemon, 1), 10, "the minimum");
        assert_eq!(length(RoutingDaemon, 40), 40);
        assert_eq!(length(RoutingDaemon, 500), 150, "the maximum");
    }

    #[test]
    fn the_hold_off_grows_until_it_covers_a_speakers_connect_retry_time() {
        let mut hold_off = HoldOff::default();
        let ends = [0, 120, 240].map(|attempt| {
            hold_off.start(at(attempt));
            end(&hold_off, attempt)
        });
        assert_eq!(ends, [10, 240, 390]);
    }

    #[test]
    fn collisions_count_only_if_they_outlast_a_stale_session() {
        let mut hold_off = HoldOff::default();
        let collide = |hold_off: &mut HoldOff, second| {
            hold_off.record_collision(at(second), Duration::from_secs(30));
            end(hold_off, second)
        };
        assert_eq!([0, 29, 30, 70].map(|second| collide(&mut hold_off, second)), [0, 29, 40, 110]);
        hold_off.end_collisions();
        assert_eq!(collide(&mut hold_off, 200), 200);
    }

    #[test]
    fn only_unbroken_collisions_that_leave_no_connection_start_a_hold_off() {
        use StateName::{Established, Idle, OpenConfirm};
        use vipcast_wire::bgp::Notification;
        let collision = Reason::Received(Notification::plain(error::CEASE_COLLISION));
        // An event between two collisions, the state that the last one leaves, and whether a hold-off follows.
        let cases = [
            (None, Idle, true),
            (None, OpenConfirm, false),
            (Some((Established, Reason::KeepaliveReceived)), Idle, false),
            (Some((Idle, Reason::ConnectTimeout)), Idle, false),
        ];
        for (between, peer_state, holds_off) in cases {
            let mut conflict = Conflict::new(MIN_STALE_TIME);
            conflict.track(at(0), Idle, Idle, &collision);
            if let Some((state, reason)) = &between {
                conflict.track(at(10), *state, *state, reason);
            }
            conflict.track(at(30), Idle, peer_state, &collision);
            assert_eq!(conflict.hold_off.is_running(at(31)), holds_off, "{between:?}, {peer_state:?}");
        }
    }

    #[test]
    fn a_hold_off_after_collisions_names_the_remedy_for_frr() {
        let router = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoints = Endpoints { local: "127.0.0.1:0".parse().unwrap(), remote: router.local_addr().unwrap() };
        let settings = PeerSettings::new(vipcast_base::vip::PeerHost::Interface("eth0".to_owned()), 179, None);
        let status = StatusWriter::new(Default::default(), settings.key());
        let collision = Reason::Received(vipcast_wire::bgp::Notification::plain(error::CEASE_COLLISION));

        let mut conflict = Conflict::new(MIN_STALE_TIME);
        for second in [0, 30] {
            conflict.track(at(second), StateName::Idle, StateName::Idle, &collision);
        }
        conflict.search(at(31), endpoints, &settings, &status);
        let cause = "the router keeps reporting another session with 127.0.0.1 (Cease 6/7), and a router accepts one \
                     session per address";
        assert_eq!(conflict.reason(), Some(&Message::new(cause, COLLISION_REMEDY)));
    }

    #[tokio::test]
    async fn the_watch_ends_with_its_session() {
        let mut conflict = Conflict::new(MIN_STALE_TIME);
        conflict.start_watch("127.0.0.1:1".parse().unwrap(), "127.0.0.1:179".parse().unwrap());
        conflict.track(at(0), StateName::Idle, StateName::Established, &Reason::Yielded);
        assert_eq!(conflict.watch.len(), 1);
        conflict.track(at(0), StateName::Idle, StateName::Idle, &Reason::Stopped);
        assert_eq!(conflict.watch.len(), 0);
    }

    #[test]
    fn a_session_that_no_other_speaker_has_contested_starts_the_hold_off_anew() {
        let mut conflict = Conflict::new(MIN_STALE_TIME);
        conflict.start_hold_off(at(0));
        let settings = PeerSettings::new(vipcast_base::vip::PeerHost::Interface("eth0".to_owned()), 179, None);
        assert_eq!(conflict.finish_watch(Ok(WatchResult::NoAttempt), &settings), None);
        conflict.start_hold_off(at(500));
        assert_eq!(end(&conflict.hold_off, 500), 510);
    }
}
