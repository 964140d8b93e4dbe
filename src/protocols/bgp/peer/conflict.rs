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

use super::Peer;
use super::bfd::Bfd;
use super::hold_off::{HoldOff, SearchResult};
use super::status::StatusWriter;
use crate::base::clock::{self, sleep_until};
use crate::base::time::Instant;
use crate::protocols::bgp::BGP_PORT;
use crate::protocols::bgp::fsm::{Input, Reason, Reset, Side, StateName};
use crate::protocols::bgp::other_speaker::{self, Endpoints, REMEDY};
use crate::protocols::bgp::settings::PeerSettings;
use crate::wire::bgp::error;

/// How often a blocked session checks whether the other speaker has gone.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a new session yields to a speaker that the router rejects. After a reboot, vipcast starts before the CNI.
/// An older session is kept, so that a later change to the CNI cannot take the VIPs down on all nodes at once.
const YIELD_PERIOD: Duration = Duration::from_secs(300);

/// The delay before that period, in which this process's other connections to the router close.
const YIELD_DELAY: Duration = Duration::from_secs(1);

/// The shortest time for which a router is assumed to keep a stale session: kube-vip's default hold time.
const MIN_STALE_TIME: Duration = Duration::from_secs(30);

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
    reason: String,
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

    pub(super) const fn is_blocked(&self) -> bool {
        self.block.is_some()
    }

    /// Why the session stays down, if it is blocked.
    pub(super) fn reason(&self) -> Option<&str> {
        self.block.as_ref().map(|block| block.reason.as_str())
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
        let finding = match result {
            SearchResult::Speaker | SearchResult::RoutingDaemon => {
                format!("another BGP speaker on this node is connected to this router from {local}")
            }
            SearchResult::None if self.hold_off.is_running(now) => {
                format!("waiting for another BGP speaker to reconnect to this router from {local}")
            }
            SearchResult::None => {
                self.block = None;
                return None;
            }
        };

        let reason = format!("{finding}, and a router accepts one session per address; {REMEDY}");
        self.block(Block { endpoints, reason: reason.clone(), recheck_at: now + RECHECK_INTERVAL }, settings, status);
        Some(reason)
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
                reason,
                event = "bgp_speaker_conflict",
                "keeping the session down for another BGP speaker"
            );
            status.update(|status| status.last_error = Some(reason.clone()));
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
    ) -> Option<String> {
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
        Some(format!(
            "the router has another session with this address; if that persists, it is another BGP speaker's: {REMEDY}"
        ))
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

impl Peer {
    /// Returns the reason if another speaker rules out an outgoing connection.
    pub(super) fn outgoing_conflict(&mut self, now: Instant) -> Option<String> {
        // Without a route or a source address, the attempt itself reports the error.
        let (local, remote) = self.dialer.target.ends(&self.is_vip()).ok()?;
        self.check_conflict(now, Endpoints { local, remote })
    }

    /// Connects as soon as the other speaker has gone, without waiting for the backoff.
    pub(super) fn recheck_conflict(&mut self, now: Instant) {
        let Some(endpoints) = self.conflict.due_recheck(now) else { return };
        let is_clear = self.check_conflict(now, endpoints).is_none();
        if is_clear && self.is_backing_off() {
            self.fsm.handle(now, Side::Outgoing, Input::Start);
        }
    }

    /// Handles the result of the watch: closes the session if the router has rejected another speaker because of it.
    pub(super) fn on_watch_result(&mut self, now: Instant, result: io::Result<WatchResult>) {
        let Some(endpoints) = self.conflict.finish_watch(result, &self.settings) else { return };
        // The session is ending anyway.
        if self.shutdown.is_some() {
            return;
        }

        // The reset sends a Cease and reconnects at once, so the hold-off must be in force before it.
        self.conflict.start_hold_off(now);
        self.fsm.handle_both(now, &Input::Reset(Reset::ConfigChange));
        self.run_actions(now);
        // A passive peer makes no attempt that would block the session.
        self.check_conflict(now, endpoints);
    }

    /// Searches for another speaker, and returns why the session is blocked. That stops BFD unless it is in use.
    fn check_conflict(&mut self, now: Instant, endpoints: Endpoints) -> Option<String> {
        let reason = self.conflict.search(now, endpoints, &self.settings, &self.context.status)?;
        // The other speaker needs the BFD port as well. Dropping the handle releases it.
        let is_connected = self.fsm.state().name().is_connected();
        if !is_connected && self.bfd.as_ref().is_some_and(Bfd::has_path) {
            self.bfd = Bfd::new(self.context.bfd.as_ref(), &self.settings, clock::now());
            self.context.status.update(|status| status.bfd = None);
        }
        Some(reason)
    }
}
