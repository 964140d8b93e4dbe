//! A node's kernel: its addresses, its carrier, and both ends of its BGP session.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use rand::RngExt as _;

use super::clock::Clock;
use super::random::Random;
use vipcast_base::time::Instant;
use vipcast_base::vip::{Preference, Vip};

/// The delays between the speaker's attempts to restore a session, in milliseconds.
const RECONNECT_DELAYS: std::ops::Range<u64> = 375..500;
/// How long after a route's deadline the watchdog resets its session.
const WATCHDOG_GRACE: Duration = Duration::from_millis(100);

/// The state that the kernel keeps for a node. It outlives the vipcast process.
#[derive(Clone)]
pub(super) struct Host {
    pub(super) clock: Clock,
    /// The bound addresses, each with the end of its lifetime on the node's clock, if it has one.
    pub(super) addresses: BTreeMap<Vip, Option<Instant>>,
    pub(super) has_carrier: bool,
    /// How late an expired address is removed.
    expiry_delay: Duration,
    pub(super) session: Session,
    pub(super) forwarding: Forwarding,
}

impl Host {
    pub(super) fn new(clock: Clock, expiry_delay: Duration) -> Self {
        Self {
            clock,
            addresses: BTreeMap::new(),
            has_carrier: true,
            expiry_delay,
            session: Session::default(),
            forwarding: Forwarding::default(),
        }
    }

    /// Binds an address or renews it. `lifetime` is in seconds.
    pub(super) fn bind(&mut self, now: Instant, vip: Vip, lifetime: Option<u32>) {
        let expiry = lifetime.map(|seconds| now + Duration::from_secs(seconds.into()) + self.expiry_delay);
        self.addresses.insert(vip, expiry);
    }

    /// Removes the expired addresses. Returns whether there were any.
    pub(super) fn expire(&mut self, now: Instant) -> bool {
        let previous_count = self.addresses.len();
        self.addresses.retain(|_, expiry| expiry.is_none_or(|expiry| now < expiry));
        self.addresses.len() != previous_count
    }

    /// The true time at which the kernel, the session or the router next has something to do.
    pub(super) fn deadline(&self, now: Instant) -> Option<Instant> {
        let expiries = self.addresses.values().flatten().map(|expiry| self.clock.time_of(*expiry));
        let session = &self.session;
        let next_update = self.forwarding.pending.front().map(|(at, _)| *at);
        let timers =
            [session.connect_at, session.drop_at, session.watchdog_at, session.withdrawal_deadline(), next_update];
        expiries.chain(timers.into_iter().flatten()).filter(|at| now < *at).min()
    }
}

/// The attributes of an advertised address by which the router chooses a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Route {
    pub(super) preference: Preference,
    pub(super) term: Option<u64>,
}

impl Route {
    pub(super) const fn is_standby(&self) -> bool {
        self.term.is_none()
    }
}

/// The routes of one node by which the routers forward. They follow the received ones with a delay.
#[derive(Clone, Default)]
pub(super) struct Forwarding {
    pub(super) routes: BTreeMap<Vip, Route>,
    /// The next versions of `routes`, in order, each with the earliest true time at which it applies.
    pending: VecDeque<(Instant, BTreeMap<Vip, Route>)>,
}

impl Forwarding {
    /// Returns whether the routes have changed.
    pub(super) fn update(
        &mut self,
        now: Instant,
        received: &BTreeMap<Vip, Route>,
        max_delay: Duration,
        random: &mut Random,
    ) -> bool {
        let latest = self.pending.back().map_or(&self.routes, |(_, routes)| routes);
        if latest != received {
            let delay = if max_delay.is_zero() { Duration::ZERO } else { max_delay.mul_f64(random.random()) };
            self.pending.push_back((now + delay, received.clone()));
        }

        let due_count = self.pending.iter().take_while(|(at, _)| *at <= now).count();
        let Some((_, routes)) = self.pending.drain(..due_count).next_back() else { return false };
        self.routes = routes;
        true
    }
}

/// Which parts of the speaker run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Speaker {
    Running,
    OnlyWatchdog,
    Stopped,
}

/// What a session depends on.
#[derive(Clone, Copy)]
pub(super) struct SessionPath {
    /// Whether TCP works between the node and the router.
    pub(super) is_connected: bool,
    pub(super) router_accepts: bool,
    /// Whether the router's OPEN sets the Restart State bit.
    pub(super) is_router_restarting: bool,
    pub(super) speaker: Speaker,
    pub(super) router_timeout: Option<Duration>,
}

/// The BGP session between a node and the router. Its timers use the true time.
#[derive(Clone, Default)]
pub(super) struct Session {
    /// The state at the node's end.
    pub(super) is_established: bool,
    /// Whether the router has opened the session with the Restart State bit, and has sent no End-of-RIB since.
    pub(super) is_deferring: bool,
    /// When the speaker next tries to connect. `None` while it is connected or no process runs.
    connect_at: Option<Instant>,
    /// When the router drops the routes of a node that has gone silent.
    drop_at: Option<Instant>,
    /// When the watchdog resets the session of a speaker that hangs.
    watchdog_at: Option<Instant>,
    /// When the node's ownership of each address ends. The router does not know it.
    pub(super) deadlines: BTreeMap<Vip, Instant>,
    /// The routes that the process wants to advertise.
    pub(super) sent: BTreeMap<Vip, Route>,
    /// The routes that the router has.
    pub(super) received: BTreeMap<Vip, Route>,
}

impl Session {
    /// Closes the node's end. `connect_at` is `None` if no process is left.
    pub(super) const fn close(&mut self, connect_at: Option<Instant>) {
        self.is_established = false;
        self.connect_at = connect_at;
    }

    /// When the speaker resets the session, because the router has not acknowledged a withdrawal.
    fn withdrawal_deadline(&self) -> Option<Instant> {
        if !self.is_established {
            return None;
        }
        let withdrawn = self.received.iter().filter(|(vip, _)| !self.sent.contains_key(vip));
        withdrawn.filter_map(|(vip, _)| self.deadlines.get(vip).copied()).min()
    }

    /// Connects, and delivers the routes. Returns whether either end has changed.
    pub(super) fn update(&mut self, now: Instant, path: SessionPath, random: &mut Random) -> bool {
        let was_established = self.is_established;
        match path.speaker {
            Speaker::Running => self.run_timers(now, path, random),
            Speaker::OnlyWatchdog => self.run_watchdog(now),
            Speaker::Stopped => {}
        }

        let is_dropped = self.run_router_timer(now, path);
        let mut is_changed = is_dropped || self.is_established != was_established;
        if path.is_connected && self.is_established && self.received != self.sent {
            self.received.clone_from(&self.sent);
            is_changed = true;
        }
        // The node's kernel resets a connection that no process has open.
        if path.is_connected && !self.is_established && !self.received.is_empty() {
            self.received.clear();
            is_changed = true;
        }
        is_changed
    }

    /// Returns whether the router's hold timer or BFD has expired.
    fn run_router_timer(&mut self, now: Instant, path: SessionPath) -> bool {
        let Some(timeout) = path.router_timeout else { return false };
        let is_open = self.is_established || !self.received.is_empty();
        if !is_open || (path.is_connected && path.speaker == Speaker::Running) {
            self.drop_at = None;
            return false;
        }
        if now < *self.drop_at.get_or_insert(now + timeout) {
            return false;
        }
        self.reset(now);
        true
    }

    /// Closes the router's end. The node notices at once.
    pub(super) fn reset(&mut self, now: Instant) {
        self.received.clear();
        if self.is_established {
            self.close(Some(now + Duration::from_millis(1)));
        }
    }

    fn run_watchdog(&mut self, now: Instant) {
        let deadlines = self.sent.keys().chain(self.received.keys()).filter_map(|vip| self.deadlines.get(vip));
        self.watchdog_at = deadlines.min().map(|deadline| *deadline + WATCHDOG_GRACE);
        if self.is_established && self.watchdog_at.is_some_and(|at| now >= at) {
            self.close(Some(now));
        }
    }

    fn run_timers(&mut self, now: Instant, path: SessionPath, random: &mut Random) {
        let is_overdue = !path.is_connected && self.withdrawal_deadline().is_some_and(|at| now >= at);
        let is_attempt_due = self.connect_at.is_some_and(|at| now >= at);
        if is_attempt_due && path.is_connected && path.router_accepts {
            self.is_established = true;
            self.is_deferring = path.is_router_restarting;
            self.connect_at = None;
        } else if is_attempt_due || is_overdue {
            self.close(Some(now + Duration::from_millis(random.random_range(RECONNECT_DELAYS))));
        }
    }
}
