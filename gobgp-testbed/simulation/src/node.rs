//! The state of a simulated node: its machine, its vipcast process, and the faults that affect them.

use std::time::Duration;

use vipcast::election::Leadership;
use vipcast::election::candidates::Table;
use vipcast::election::elector::Elector;
use vipcast::election::record::Spec;
use vipcast::time::Instant;
use vipcast::vip::{Fitness as NodeHealth, Preference};

use crate::clock::{Clock, Ms};
use crate::event::Caller;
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
    /// The ID of the session, which both ends share. `None` if the session is down.
    pub number: Option<u32>,
    /// The advertised route and its deadline.
    pub sent: Option<TimedAnnouncement>,
    /// The deadline of a route whose withdrawal is not acknowledged, if there is such a route and it has one.
    pub withdrawn_until: Option<Instant>,
    /// The number of messages that the router's TCP has not acknowledged.
    pub unacknowledged: u32,
    /// When the last message reaches the router. A later one cannot overtake it.
    pub last_arrival_at: Ms,
}

/// The faults between a node and the API.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ApiLink {
    /// No request gets a response until then.
    pub cut_until: Ms,
    /// Whether requests still arrive meanwhile.
    pub requests_arrive: bool,
    /// Messages are lost or delayed at random until then.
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

/// One machine and the vipcast process on it.
///
/// A fault is stored as the time at which it ends, in a field of type [`Ms`] whose name ends in `_until`. The fault is
/// active while the simulated time is less, so the initial value of zero means no fault.
pub(crate) struct Node {
    // The machine and its process.
    pub clock: Clock,
    /// This node's own random stream, which decides its latencies and losses.
    pub random: Random,
    pub is_powered: bool,
    /// The elector of the vipcast process. `None` while no process runs.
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
    /// The result of the process's last health evaluation.
    pub health: NodeHealth,
    /// When the current process started.
    pub started_at: Ms,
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
    /// The process's Paxos state, if the nodes store the Lease themselves.
    pub member: Member,
    /// The ID of the request in flight.
    pub in_flight: Option<u64>,
    /// The ID of the last request that was hedged.
    pub hedged_request: Option<u64>,
    /// The leadership after the last call to the elector. A change triggers a reconciliation.
    pub last_leadership: Leadership,
    /// The elector's deadline, on its own clock and on the simulation's.
    pub elector_deadline: Option<(Instant, Ms)>,
    /// When the last event of the Lease's watch arrives.
    pub last_watch_event_at: Ms,
    /// Until then, both watches deliver nothing.
    pub watches_stalled_until: Ms,
    /// Until then, the Lease's watch lags by up to `max_lag`.
    pub watch_lags_until: Ms,
    pub max_lag: Ms,

    // The address and its routes.
    pub uplink_cut_until: Ms,
    /// Until then, BGP messages take up to `max_uplink_delay`.
    pub uplink_slow_until: Ms,
    pub max_uplink_delay: Ms,
    /// Whether the VIP was added to the interface and not removed. In ARP mode it may have expired since.
    pub is_bound: bool,
    /// Whether the kernel has been asked to add the VIP and has not done so yet.
    pub is_binding: bool,
    /// The state in ARP mode.
    pub arp: ArpState,
    /// The node's end of its BGP session with each router, by router index.
    pub sessions: Vec<Session>,
    /// When the pending reconciliation is scheduled, if there is one.
    pub next_reconcile_at: Option<Ms>,
    /// When the watchdog next checks the routes' deadlines, if it is armed.
    pub watchdog_at: Option<Ms>,

    // What the checker allows the process to advertise.
    /// How long the process may advertise as leader. `None` until one of its writes is stored.
    pub entitlement: Option<Entitlement>,
    /// The deadline of a standby route.
    pub standby_until: Option<Instant>,
    /// The record that justifies the standby route, and when it first arrived.
    pub seen_record: Option<(Spec, Ms)>,

    // Injected defects.
    /// The deadline and term of a leadership that the process wrongly assumes.
    pub defective_grant: Option<(Instant, u64)>,
    /// How long the last write took, by which one defect prolongs the entitlement.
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
            is_powered: true,
            elector: None,
            incarnation: 0,
            frozen_until: 0,
            hung_until: 0,
            shutdown: ShutdownPhase::Running,
            restart_after: 0,
            health: NodeHealth::Unknown,
            started_at: 0,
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
            hedged_request: None,
            last_leadership: Leadership::UNKNOWN,
            elector_deadline: None,
            last_watch_event_at: 0,
            watches_stalled_until: 0,
            watch_lags_until: 0,
            max_lag: 0,
            uplink_cut_until: 0,
            uplink_slow_until: 0,
            max_uplink_delay: 0,
            is_bound: false,
            is_binding: false,
            arp: ArpState::default(),
            sessions: vec![Session::default(); routers],
            next_reconcile_at: None,
            watchdog_at: None,
            entitlement: None,
            standby_until: None,
            seen_record: None,
            defective_grant: None,
            last_write_time: 0,
        }
    }

    /// Whether the process advertises the VIP as a leader, to a router or on the LAN.
    pub(crate) fn advertises_as_leader(&self) -> bool {
        let has_leader_route = self.advertised_routes().any(|announcement| !announcement.standby);
        self.arp.is_announcing() || has_leader_route
    }

    /// Whether it advertises a standby route.
    pub(crate) fn advertises_standby(&self) -> bool {
        self.advertised_routes().any(|announcement| announcement.standby)
    }

    fn advertised_routes(&self) -> impl Iterator<Item = Announcement> {
        let established = self.sessions.iter().filter(|session| session.number.is_some());
        established.filter_map(|session| session.sent).map(|sent| sent.announcement)
    }

    /// Whether a process exists, whatever its number. It may be frozen or hung.
    pub(crate) fn has_any_process(&self) -> bool {
        self.elector.is_some()
    }

    /// Whether the process with this number exists. It may be frozen or hung.
    pub(crate) fn has_process(&self, incarnation: u32) -> bool {
        self.incarnation == incarnation && self.has_any_process()
    }

    /// Whether the process that sent this request still waits for its response.
    pub(crate) fn awaits_response(&self, from: Caller) -> bool {
        self.incarnation == from.incarnation && self.in_flight == Some(from.attempt)
    }

    /// Whether its process exists and is neither frozen nor hung.
    pub(crate) fn is_running(&self, now: Ms) -> bool {
        self.has_any_process() && now >= self.frozen_until && now >= self.hung_until
    }

    /// Clears the state of the process.
    pub(crate) fn reset_process(&mut self) {
        self.elector = None;
        self.last_leadership = Leadership::UNKNOWN;
        self.frozen_until = 0;
        self.hung_until = 0;
        self.shutdown = ShutdownPhase::Running;
        self.in_flight = None;
        self.hedged_request = None;
        self.elector_deadline = None;
        self.next_reconcile_at = None;
        self.watchdog_at = None;
        self.candidates_expire_at = None;
        self.announced_term = None;
        self.is_binding = false;
        self.entitlement = None;
        self.defective_grant = None;
        self.standby_until = None;
        self.seen_record = None;
        self.sessions.fill(Session::default());
        self.arp.reset_process();
    }
}

/// Draws the offset of a wall clock, in microseconds.
pub(crate) fn random_wall_offset(random: &mut Random) -> i64 {
    random.between(-MAX_WALL_OFFSET_SECONDS, MAX_WALL_OFFSET_SECONDS) * 1_000_000
}
