//! The state of a simulated node: clocks, process, links and advertised routes.

use std::time::Duration;

use vipcast::election::Leadership;
use vipcast::election::candidates::Table;
use vipcast::election::elector::Elector;
use vipcast::election::record::Spec;
use vipcast::time::Instant;
use vipcast::vip::{Fitness as NodeHealth, Preference};

use crate::client_go::GoCandidate;
use crate::clock::{Clock, Ms};
use crate::lan::ArpState;
use crate::members::Member;
use crate::plan::NODES;
use crate::random::Random;

/// The route as a node announces it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Announcement {
    /// Zero for a standby route.
    pub term: u64,
    pub preference: Preference,
    pub standby: bool,
}

/// One session, seen from the node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Session {
    /// Its number, or `None` if it is down.
    pub up: Option<u32>,
    /// The advertised route and its deadline.
    pub sent: Option<(Announcement, Option<Instant>)>,
    /// The deadline of a route whose withdrawal is not acknowledged, if there is such a route and it has one.
    pub withdrawn: Option<Instant>,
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
    pub lost: i64,
    /// The percentage that are delayed.
    pub late: i64,
}

/// The shutdown phase of a process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Leaving {
    #[default]
    No,
    /// It waits for a successor before it withdraws.
    HandingOver,
    /// It withdraws.
    Quiet,
    /// It releases the lease.
    Releasing,
}

/// A process's entitlement, derived from the API's history without the elector.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entitlement {
    /// On the node's clock.
    pub until: Instant,
    /// When the write was sent.
    pub sent: Ms,
}

pub(crate) struct Node {
    pub clock: Clock,
    pub random: Random,
    pub powered: bool,
    /// The process, if one runs.
    pub elector: Option<Elector>,
    /// Counts processes.
    pub incarnation: u32,
    pub frozen_until: Ms,
    pub hung_until: Ms,
    pub leaving: Leaving,
    /// The delay between the end of a graceful shutdown and the next process.
    pub restart_after: Ms,

    pub health: NodeHealth,
    pub started: Ms,
    /// When a session was last established or closed.
    pub session_changed_at: Ms,
    pub unhealthy_until: Ms,
    pub drained_until: Ms,
    /// The other candidates.
    pub table: Table,
    pub candidate_watch_until: Ms,
    /// When the next of them expires.
    pub candidates_expire_at: Option<Instant>,
    /// The term that was reported to the elector as advertised.
    pub announced_term: Option<u64>,

    pub api: ApiLink,
    pub member: Member,
    /// The request in flight.
    pub awaits: Option<u64>,
    /// The last request that was hedged.
    pub doubled: Option<u64>,
    /// The leadership that the speaker last received.
    pub published: Leadership,
    /// The elector's deadline, on its own clock and on the simulation's.
    pub due: Option<(Instant, Ms)>,
    pub watch_until: Ms,
    pub stalled_until: Ms,
    pub lag_until: Ms,
    pub lag: Ms,

    pub uplink_cut_until: Ms,
    pub slow_until: Ms,
    pub late: Ms,
    pub bound: bool,
    pub binding: bool,
    /// The state in ARP mode.
    pub lan: ArpState,
    /// By router.
    pub sessions: Vec<Session>,
    pub next_reconcile_at: Option<Ms>,
    pub watchdog_at: Option<Ms>,
    pub entitlement: Option<Entitlement>,
    /// The deadline of a standby route. `seen_record` is the record behind it, with the time of its first arrival.
    pub standby_grant: Option<Instant>,
    pub seen_record: Option<(Spec, Ms)>,
    /// The entitlement and term that a defect makes the process assume. `last_write_time` is the duration of its last
    /// write.
    pub defective_grant: Option<(Instant, u64)>,
    pub last_write_time: Ms,
}

impl Node {
    pub(crate) fn new(index: usize, seed: u64, routers: usize) -> Self {
        let mut random = Random::new(seed, 10 + u64::try_from(index).unwrap_or(0));
        // Up to 1 % of drift, and a wall clock that is off by up to 30 s.
        let clock = Clock::new(
            random.below(1_000_000_000),
            random.between(-10_000, 10_000),
            random.between(-30, 30) * 1_000_000,
        );
        Self {
            clock,
            random,
            powered: true,
            elector: None,
            incarnation: 0,
            frozen_until: 0,
            hung_until: 0,
            leaving: Leaving::No,
            restart_after: 0,
            health: NodeHealth::Unknown,
            started: 0,
            session_changed_at: 0,
            unhealthy_until: 0,
            drained_until: 0,
            table: Table::new(Instant::from_boot(Duration::ZERO), ""),
            candidate_watch_until: 0,
            candidates_expire_at: None,
            announced_term: None,
            api: ApiLink::default(),
            member: Member::default(),
            awaits: None,
            doubled: None,
            published: Leadership::UNKNOWN,
            due: None,
            watch_until: 0,
            stalled_until: 0,
            lag_until: 0,
            lag: 0,
            uplink_cut_until: 0,
            slow_until: 0,
            late: 0,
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
        let has_leader_route = self.sessions.iter().any(|session| {
            let Some((announcement, _)) = session.sent else { return false };
            session.up.is_some() && !announcement.standby
        });
        self.lan.is_announcing() || has_leader_route
    }

    /// Whether it advertises a standby route.
    pub(crate) fn stands_by(&self) -> bool {
        let stands_by = |(announcement, _): (Announcement, _)| announcement.standby;
        self.sessions.iter().any(|session| session.up.is_some() && session.sent.is_some_and(stands_by))
    }

    /// Whether its process exists and is neither frozen nor hung.
    pub(crate) fn runs(&self, now: Ms) -> bool {
        self.elector.is_some() && now >= self.frozen_until && now >= self.hung_until
    }

    /// Clears the state of the process.
    pub(crate) fn clear(&mut self) {
        self.elector = None;
        self.published = Leadership::UNKNOWN;
        self.frozen_until = 0;
        self.hung_until = 0;
        self.leaving = Leaving::No;
        self.awaits = None;
        self.doubled = None;
        self.due = None;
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

/// kube-vip, on a node of its own.
pub(crate) struct KubeVip {
    pub candidate: GoCandidate,
    pub attempt: u64,
    /// The offset of its wall clock, in microseconds.
    pub wall: i64,
    pub announces: bool,
    pub api: ApiLink,
    pub random: Random,
}

impl KubeVip {
    pub(crate) fn new(seed: u64) -> Self {
        let mut random = Random::new(seed, 10 + u64::try_from(NODES).unwrap_or(0));
        let wall = random.between(-30, 30) * 1_000_000;
        Self { candidate: GoCandidate::default(), attempt: 0, wall, announces: false, api: ApiLink::default(), random }
    }
}
