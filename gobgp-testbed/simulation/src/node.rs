//! The state of a simulated node: its machine, its vipcast process, and the faults that affect them.

use std::time::Duration;

use vipcast::election::Leadership;
use vipcast::election::candidates::Table;
use vipcast::election::elector::Elector;
use vipcast::election::record::Spec;
use vipcast::time::Instant;
use vipcast::vip::{Fitness as NodeHealth, Preference};

use crate::clock::{Clock, Ms};
use crate::lan::ArpState;
use crate::members::Member;
use crate::random::{Random, Stream};

/// The longest time that a machine has been up when a run starts.
const MAX_UPTIME_MICROS: i64 = 1_000_000_000;
/// Clocks are up to 1 % fast or slow.
const MAX_DRIFT_PPM: i64 = 10_000;
/// Wall clocks are off by up to this long.
const MAX_WALL_OFFSET_SECONDS: i64 = 30;

/// The route as a node announces it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Announcement {
    /// Zero for a standby route.
    pub term: u64,
    pub preference: Preference,
    /// Whether it is a follower's backup route.
    pub standby: bool,
}

/// An announcement, and the time on the node's clock at which it must end.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TimedAnnouncement {
    pub announcement: Announcement,
    /// `None` if it never expires.
    pub until: Option<Instant>,
}

/// One BGP session, seen from the node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Session {
    /// `None` if the session is down.
    pub number: Option<u32>,
    /// The advertised route and its deadline.
    pub sent: Option<TimedAnnouncement>,
    /// The deadline of a route whose withdrawal is not acknowledged, if there is such a route and it has one.
    pub withdrawn_until: Option<Instant>,
    /// Messages that are not acknowledged.
    pub unacknowledged: u32,
    /// When the last of them arrives. They arrive in order.
    pub arrives: Ms,
}

/// The faults between a node and the API.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ApiLink {
    /// No request gets a response until then.
    pub cut_until: Ms,
    /// Whether requests still arrive meanwhile.
    pub requests_arrive: bool,
    pub degraded_until: Ms,
    /// The percentage of messages that are lost while the link is degraded.
    pub loss_percent: i64,
    /// The percentage that are delayed.
    pub delay_percent: i64,
}

/// The shutdown phase of a process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ShutdownPhase {
    #[default]
    Running,
    /// It waits for a successor before it withdraws.
    HandingOver,
    Withdrawing,
    Releasing,
}

/// How long a process may advertise as leader. The checker derives it from the API's history, without the elector.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entitlement {
    /// On the node's clock.
    pub until: Instant,
    /// When the write was sent.
    pub sent: Ms,
}

/// One machine. A field that ends in `_until` is the end of a fault.
pub(crate) struct Node {
    // The machine and its process.
    pub clock: Clock,
    pub random: Random,
    pub powered: bool,
    /// The process, if one runs.
    pub elector: Option<Elector>,
    /// The number of the current or last process.
    pub incarnation: u32,
    /// Until then, all threads are stopped.
    pub frozen_until: Ms,
    /// Until then, only the watchdog and BFD run.
    pub hung_until: Ms,
    pub shutdown: ShutdownPhase,
    /// The delay between the end of a graceful shutdown and the next process.
    pub restart_after: Ms,

    // Health and candidates.
    pub health: NodeHealth,
    pub started: Ms,
    /// When a session was last established or closed.
    pub session_changed_at: Ms,
    pub unhealthy_until: Ms,
    pub drained_until: Ms,
    /// The other candidates.
    pub candidates: Table,
    /// When the last event of their watch arrives. Events arrive in order.
    pub last_candidate_event_at: Ms,
    /// When the next candidate expires.
    pub candidates_expire_at: Option<Instant>,
    /// The term that was reported to the elector as advertised.
    pub announced_term: Option<u64>,

    // The lease store.
    pub api: ApiLink,
    pub member: Member,
    /// The ID of the request in flight.
    pub in_flight: Option<u64>,
    /// The ID of the last request that was hedged.
    pub hedged: Option<u64>,
    /// The leadership that the speaker last received.
    pub published: Leadership,
    /// The elector's deadline, on its own clock and on the simulation's.
    pub elector_deadline: Option<(Instant, Ms)>,
    /// When the last event of the Lease's watch arrives.
    pub last_watch_event_at: Ms,
    /// Until then, both watches deliver nothing.
    pub stalled_until: Ms,
    /// Until then, the Lease's watch lags by up to `max_lag`.
    pub lag_until: Ms,
    pub max_lag: Ms,

    // The address and its routes.
    pub uplink_cut_until: Ms,
    /// Until then, BGP messages take up to `max_uplink_delay`.
    pub slow_until: Ms,
    pub max_uplink_delay: Ms,
    /// Whether the VIP was added to the interface and not removed. In ARP mode it may have expired since.
    pub bound: bool,
    /// Whether a request to add it is in progress.
    pub binding: bool,
    /// The state in ARP mode.
    pub lan: ArpState,
    /// By router.
    pub sessions: Vec<Session>,
    pub next_reconcile_at: Option<Ms>,
    pub watchdog_at: Option<Ms>,

    // What the checker allows the process to advertise.
    pub entitlement: Option<Entitlement>,
    /// The deadline of a standby route.
    pub standby_grant: Option<Instant>,
    /// The record that justifies the standby route, and when it first arrived.
    pub seen_record: Option<(Spec, Ms)>,

    // Injected defects.
    /// The deadline and term of a leadership that the process wrongly assumes.
    pub defective_grant: Option<(Instant, u64)>,
    /// How long its last write took.
    pub last_write_time: Ms,
}

impl Node {
    pub(crate) fn new(index: usize, seed: u64, routers: usize) -> Self {
        let mut random = Random::new(seed, Stream::Node(index));
        let uptime = random.below(MAX_UPTIME_MICROS);
        let drift = random.between(-MAX_DRIFT_PPM, MAX_DRIFT_PPM);
        let clock = Clock::new(uptime, drift, random_wall_offset(&mut random));
        Self {
            clock,
            random,
            powered: true,
            elector: None,
            incarnation: 0,
            frozen_until: 0,
            hung_until: 0,
            shutdown: ShutdownPhase::Running,
            restart_after: 0,
            health: NodeHealth::Unknown,
            started: 0,
            session_changed_at: 0,
            unhealthy_until: 0,
            drained_until: 0,
            candidates: Table::new(Instant::from_boot(Duration::ZERO), ""),
            last_candidate_event_at: 0,
            candidates_expire_at: None,
            announced_term: None,
            api: ApiLink::default(),
            member: Member::default(),
            in_flight: None,
            hedged: None,
            published: Leadership::UNKNOWN,
            elector_deadline: None,
            last_watch_event_at: 0,
            stalled_until: 0,
            lag_until: 0,
            max_lag: 0,
            uplink_cut_until: 0,
            slow_until: 0,
            max_uplink_delay: 0,
            bound: false,
            binding: false,
            lan: ArpState::default(),
            sessions: vec![Session::default(); routers],
            next_reconcile_at: None,
            watchdog_at: None,
            entitlement: None,
            standby_grant: None,
            seen_record: None,
            defective_grant: None,
            last_write_time: 0,
        }
    }

    /// Whether the process advertises the VIP as a leader, to a router or on the LAN.
    pub(crate) fn leads(&self) -> bool {
        let has_leader_route = self.advertised_routes().any(|announcement| !announcement.standby);
        self.lan.is_announcing() || has_leader_route
    }

    /// Whether it advertises a standby route.
    pub(crate) fn advertises_standby(&self) -> bool {
        self.advertised_routes().any(|announcement| announcement.standby)
    }

    fn advertised_routes(&self) -> impl Iterator<Item = Announcement> {
        let established = self.sessions.iter().filter(|session| session.number.is_some());
        established.filter_map(|session| session.sent).map(|sent| sent.announcement)
    }

    /// Whether the process with this number exists. It may be frozen or hung.
    pub(crate) fn has_process(&self, incarnation: u32) -> bool {
        self.incarnation == incarnation && self.elector.is_some()
    }

    /// Whether its process exists and is neither frozen nor hung.
    pub(crate) fn runs(&self, now: Ms) -> bool {
        self.elector.is_some() && now >= self.frozen_until && now >= self.hung_until
    }

    /// Clears the state of the process.
    pub(crate) fn reset_process(&mut self) {
        self.elector = None;
        self.published = Leadership::UNKNOWN;
        self.frozen_until = 0;
        self.hung_until = 0;
        self.shutdown = ShutdownPhase::Running;
        self.in_flight = None;
        self.hedged = None;
        self.elector_deadline = None;
        self.next_reconcile_at = None;
        self.watchdog_at = None;
        self.candidates_expire_at = None;
        self.announced_term = None;
        self.binding = false;
        self.entitlement = None;
        self.defective_grant = None;
        self.standby_grant = None;
        self.seen_record = None;
        self.sessions.fill(Session::default());
        self.lan.reset_process();
    }
}

/// Draws the offset of a wall clock, in microseconds.
pub(crate) fn random_wall_offset(random: &mut Random) -> i64 {
    random.between(-MAX_WALL_OFFSET_SECONDS, MAX_WALL_OFFSET_SECONDS) * 1_000_000
}
