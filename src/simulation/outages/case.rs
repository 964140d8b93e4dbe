//! The dimensions of the table, and the cluster and the faults that each value stands for.

use std::time::Duration;

use crate::fault::FaultKind;
use crate::scenario::{ApiModel, CONTROL_PLANE, HealthCheck, Protocol, Schedule, Timers, Topology};
use vipcast_base::time::SESSION_LOSS_GRACE;

const NODES: usize = 3;
/// The duration of a fault that outlasts the trial.
const FOR_GOOD: Duration = Duration::from_secs(600);
/// With its default timers, etcd has a new leader after 1 to 2 s.
const ETCD_ELECTION: Duration = Duration::from_millis(1800);
/// With the timers of k3s and RKE2, that takes 5 to 10 s.
const K3S_ELECTION: Duration = Duration::from_secs(7);
const SHORTEST_K3S_ELECTION: Duration = Duration::from_secs(5);

/// Faults that begin together, each with its duration.
pub(super) type Faults = Vec<(FaultKind, Duration)>;

#[derive(Clone, Copy, Debug)]
pub(super) struct Column {
    pub(super) address: usize,
    pub(super) protocol: Protocol,
}

pub(super) const COLUMNS: [(&str, Column); 4] = [
    ("vip-arp", Column { address: CONTROL_PLANE, protocol: Protocol::Arp }),
    ("vip-bgp", Column { address: CONTROL_PLANE, protocol: Protocol::Bgp }),
    ("service-arp", Column { address: CONTROL_PLANE + 1, protocol: Protocol::Arp }),
    ("service-bgp", Column { address: CONTROL_PLANE + 1, protocol: Protocol::Bgp }),
];

pub(super) const TIMERS: [(&str, Timers); 2] = [("5/3/1", Timers::Default), ("15/10/2", Timers::Long)];

/// The state of the cluster before the event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Calm,
    SlowEtcd(Duration),
    /// As `SlowEtcd`, and the watch confirms each write before its response does.
    SlowEtcdWatchFirst(Duration),
    RecentPause,
    /// Requests were late until a second before the event, so all API servers have just passed a probe.
    RecentlySlowEtcd,
    NodeDown,
    /// As `Calm`, and ARP runs beside BGP.
    AllHaveSessions,
    /// The owner has lost its session, and its offer is on the way when the event occurs.
    OwnerLostSession,
    OnlyOwnerHasSession,
    NoSession,
    /// etcd needs this long to elect a leader.
    SlowElection(Duration),
    /// The same on k3s. No kubelet probes its API servers, so vipcast's probes seldom get an earlier result.
    K3sElection(Duration),
    /// Only the owner has a session. That of one follower returns this long after the event.
    SessionReturns(Duration),
    CheckByUrl(HealthCheck),
    /// The Services use another link than the heartbeats.
    SecondLink,
}

pub(super) const STATES: [(&str, State); 17] = [
    ("calm", State::Calm),
    ("etcd-takes-1.5s", State::SlowEtcd(Duration::from_millis(1500))),
    ("etcd-1.5s-watch-1st", State::SlowEtcdWatchFirst(Duration::from_millis(1500))),
    ("after-pause-3s", State::RecentPause),
    ("after-late-requests", State::RecentlySlowEtcd),
    ("one-node-down", State::NodeDown),
    ("all-have-sessions", State::AllHaveSessions),
    ("owner-lost-session", State::OwnerLostSession),
    ("only-owner-session", State::OnlyOwnerHasSession),
    ("no-session", State::NoSession),
    ("etcd-elects-in-7s", State::SlowElection(K3S_ELECTION)),
    ("k3s-elects-in-5s", State::K3sElection(SHORTEST_K3S_ELECTION)),
    ("session-back-in-5s", State::SessionReturns(Duration::from_secs(5))),
    ("url-period-1s", State::CheckByUrl(HealthCheck::UrlWithPeriod(1))),
    ("url-timeout-10s", State::CheckByUrl(HealthCheck::UrlWithTimeout(10))),
    ("url-timeout-0", State::CheckByUrl(HealthCheck::UrlWithTimeout(0))),
    ("second-link", State::SecondLink),
];

impl State {
    /// Whether the table has a row for `event` in this state. Each row costs time, so some inputs get only a few.
    pub(super) fn is_tried_with(self, event: Event) -> bool {
        match (self, event) {
            (_, Event::LinkDrops(_) | Event::LanFails(_)) => self == Self::SecondLink,
            (Self::SecondLink, _) => matches!(event, Event::None | Event::PowerLoss | Event::NeighborFails),
            (_, Event::NeighborFails) => false,
            (_, Event::StopAsSessionsEnd { .. }) => self == Self::AllHaveSessions,
            (Self::AllHaveSessions | Self::OwnerLostSession, _) => matches!(event, Event::RouterRestarts(_)),
            (Self::SlowElection(_) | Self::K3sElection(_) | Self::RecentlySlowEtcd, _) => {
                matches!(event, Event::PowerLossOfEtcdLeader { .. } | Event::EtcdLeaderFailsElsewhere { .. })
            }
            (Self::SlowEtcdWatchFirst(_), _) => matches!(event, Event::ServerStops { .. }),
            (Self::SessionReturns(_), _) => {
                matches!(event, Event::ServerStops { restart_after: FOR_GOOD } | Event::ServerFreezes)
            }
            (Self::CheckByUrl(_), _) => {
                matches!(event, Event::ServerFreezes | Event::ServerIsSlow(_) | Event::EtcdLeaderFailsElsewhere { .. })
            }
            (_, Event::Drain) => self == Self::Calm || self.concerns_sessions(),
            (_, Event::NetlinkFails(_)) => self == Self::Calm,
            _ => true,
        }
    }

    const fn concerns_sessions(self) -> bool {
        matches!(
            self,
            Self::AllHaveSessions
                | Self::OwnerLostSession
                | Self::OnlyOwnerHasSession
                | Self::NoSession
                | Self::SessionReturns(_)
        )
    }

    /// How long before the event the state begins, unless it lasts for the whole warm-up.
    pub(super) fn lead_time(self) -> Option<Duration> {
        if self == Self::OwnerLostSession {
            return Some(SESSION_LOSS_GRACE + Duration::from_millis(3));
        }
        (self == Self::RecentlySlowEtcd).then_some(Duration::from_secs(3))
    }

    /// The faults of a state that begins `lead_time` before the event.
    pub(super) fn faults(self, owner: usize, lead_time: Duration) -> Faults {
        let without_session = |node| (FaultKind::SessionLoss(node), FOR_GOOD);
        match self {
            Self::Calm
            | Self::AllHaveSessions
            | Self::SlowElection(_)
            | Self::K3sElection(_)
            | Self::CheckByUrl(_)
            | Self::SecondLink => Vec::new(),
            Self::SessionReturns(delay) => {
                let follower = next_node(owner);
                vec![(FaultKind::SessionLoss(follower), lead_time + delay), without_session(next_node(follower))]
            }
            Self::SlowEtcd(latency) | Self::SlowEtcdWatchFirst(latency) => {
                vec![(FaultKind::SlowApi { latency }, FOR_GOOD)]
            }
            Self::OwnerLostSession => vec![(FaultKind::SessionLoss(owner), Duration::from_secs(3))],
            Self::RecentPause => vec![(FaultKind::Pause(owner), Duration::from_secs(3))],
            Self::RecentlySlowEtcd => {
                vec![(FaultKind::SlowApi { latency: Duration::from_millis(500) }, Duration::from_secs(2))]
            }
            Self::NodeDown => vec![(FaultKind::PowerLoss(next_node(owner)), FOR_GOOD)],
            Self::OnlyOwnerHasSession => (0..NODES).filter(|node| *node != owner).map(without_session).collect(),
            Self::NoSession => (0..NODES).map(without_session).collect(),
        }
    }
}

/// What happens. It hits the owner, unless its name says otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    None,
    Stop,
    /// The owner stops just as this many nodes, from the next one on, lose their sessions for 5 s.
    StopAsSessionsEnd {
        nodes: usize,
    },
    Drain,
    Kill {
        restart_after: Duration,
    },
    Pause(Duration),
    PowerLoss,
    PowerLossOfEtcdLeader {
        election: Duration,
    },
    EtcdLeaderFailsElsewhere {
        election: Duration,
    },
    ServerStops {
        restart_after: Duration,
    },
    ServerFreezes,
    ServerIsSlow(Duration),
    RouterRestarts(Duration),
    NetlinkFails(Duration),
    /// The second link drops all frames and keeps its carrier.
    LinkDrops(Duration),
    /// The second links of all nodes do. The owner's works again 3 s after the others.
    LanFails(Duration),
    /// Another node loses power.
    NeighborFails,
}

pub(super) const EVENTS: [(&str, Event); 23] = [
    ("none", Event::None),
    ("stop", Event::Stop),
    ("stop-next-session-ends", Event::StopAsSessionsEnd { nodes: 1 }),
    ("stop-all-sessions-end", Event::StopAsSessionsEnd { nodes: NODES }),
    ("drain", Event::Drain),
    ("kill", Event::Kill { restart_after: FOR_GOOD }),
    ("kill-restart-1s", Event::Kill { restart_after: Duration::from_secs(1) }),
    ("pause-0.7s", Event::Pause(Duration::from_millis(700))),
    ("pause-3s", Event::Pause(Duration::from_secs(3))),
    ("power-loss", Event::PowerLoss),
    ("power-loss-etcd-leader", Event::PowerLossOfEtcdLeader { election: ETCD_ELECTION }),
    ("etcd-leader-elsewhere", Event::EtcdLeaderFailsElsewhere { election: ETCD_ELECTION }),
    ("api-stops", Event::ServerStops { restart_after: FOR_GOOD }),
    ("api-restarts-2s", Event::ServerStops { restart_after: Duration::from_secs(2) }),
    ("api-freezes", Event::ServerFreezes),
    ("api-takes-2.5s", Event::ServerIsSlow(Duration::from_millis(2500))),
    ("router-restarts-3s", Event::RouterRestarts(Duration::from_secs(3))),
    ("netlink-fails", Event::NetlinkFails(FOR_GOOD)),
    ("netlink-fails-0.2s", Event::NetlinkFails(Duration::from_millis(200))),
    ("link-drops", Event::LinkDrops(FOR_GOOD)),
    ("link-drops-0.3s", Event::LinkDrops(Duration::from_millis(300))),
    ("lan-fails-5s", Event::LanFails(Duration::from_secs(5))),
    ("neighbor-fails", Event::NeighborFails),
];

impl Event {
    fn faults(self, owner: usize) -> Faults {
        match self {
            Self::None => Vec::new(),
            Self::Stop => vec![(FaultKind::Shutdown(owner), FOR_GOOD)],
            Self::StopAsSessionsEnd { nodes } => {
                let loss = |step| (FaultKind::SessionLoss((owner + step) % NODES), Duration::from_secs(5));
                (1..=nodes).map(loss).chain(Self::Stop.faults(owner)).collect()
            }
            Self::Drain => vec![(FaultKind::Drain(owner), FOR_GOOD)],
            Self::NetlinkFails(duration) => vec![(FaultKind::NetlinkFailure(owner), duration)],
            Self::LinkDrops(duration) => vec![(FaultKind::DeadSecondLink(owner), duration)],
            Self::LanFails(duration) => {
                let delay = |node| if node == owner { Duration::from_secs(3) } else { Duration::ZERO };
                (0..NODES).map(|node| (FaultKind::DeadSecondLink(node), duration + delay(node))).collect()
            }
            Self::NeighborFails => vec![(FaultKind::PowerLoss(next_node(owner)), FOR_GOOD)],
            Self::Kill { restart_after } => vec![(FaultKind::Kill(owner), restart_after)],
            Self::Pause(duration) => vec![(FaultKind::Pause(owner), duration)],
            Self::PowerLoss => vec![(FaultKind::PowerLoss(owner), FOR_GOOD)],
            Self::PowerLossOfEtcdLeader { election } => {
                vec![(FaultKind::PowerLoss(owner), FOR_GOOD), (FaultKind::EtcdElection, election)]
            }
            Self::EtcdLeaderFailsElsewhere { election } => {
                vec![(FaultKind::PowerLoss(next_node(owner)), FOR_GOOD), (FaultKind::EtcdElection, election)]
            }
            Self::ServerStops { restart_after } => vec![(FaultKind::LocalApiRestart(owner), restart_after)],
            Self::ServerFreezes => vec![(FaultKind::FrozenServer(owner), FOR_GOOD)],
            Self::ServerIsSlow(latency) => vec![(FaultKind::SlowServer { node: owner, latency }, FOR_GOOD)],
            Self::RouterRestarts(duration) => {
                vec![(FaultKind::RouterRestart { last: owner, stagger: Duration::from_millis(500) }, duration)]
            }
        }
    }
}

const fn next_node(node: usize) -> usize {
    (node + 1) % NODES
}

/// The inputs of one cell.
#[derive(Clone, Copy, Debug)]
pub(super) struct Case {
    pub(super) timers: Timers,
    pub(super) state: State,
    pub(super) event: Event,
    pub(super) column: Column,
}

impl Case {
    pub(super) fn event_faults(&self, owner: usize) -> Faults {
        let event = match (self.state, self.event) {
            (State::SlowElection(election) | State::K3sElection(election), Event::PowerLossOfEtcdLeader { .. }) => {
                Event::PowerLossOfEtcdLeader { election }
            }
            (State::SlowElection(election) | State::K3sElection(election), Event::EtcdLeaderFailsElsewhere { .. }) => {
                Event::EtcdLeaderFailsElsewhere { election }
            }
            (_, event) => event,
        };
        event.faults(owner)
    }

    pub(super) fn can_exist(&self) -> bool {
        // Services do not depend on the health check, nor on their owner's API server.
        let concerns_api_server =
            matches!(self.state, State::CheckByUrl(_) | State::SessionReturns(_) | State::SlowEtcdWatchFirst(_));
        if concerns_api_server && self.column.address != CONTROL_PLANE {
            return false;
        }
        if self.state == State::SecondLink {
            return self.column.address != CONTROL_PLANE && self.column.protocol == Protocol::Arp;
        }
        match self.event {
            // One of three members elects no leader.
            Event::PowerLossOfEtcdLeader { .. } | Event::EtcdLeaderFailsElsewhere { .. } => {
                self.state != State::NodeDown
            }
            Event::RouterRestarts(_) => self.topology().has_bgp && self.state != State::NoSession,
            _ => true,
        }
    }

    pub(super) fn topology(&self) -> Topology {
        let has_bgp = self.column.protocol == Protocol::Bgp || self.state.concerns_sessions();
        Topology {
            has_bgp,
            spreads_services: has_bgp,
            has_services: self.column.address != CONTROL_PLANE,
            has_second_link: self.state == State::SecondLink,
            api_model: ApiModel::PerServer,
            is_watch_first: matches!(self.state, State::SlowEtcdWatchFirst(_)),
            has_kubelet_probes: !matches!(self.state, State::K3sElection(_)),
            timers: self.timers,
            health_check: if let State::CheckByUrl(check) = self.state { check } else { HealthCheck::Default },
            has_fast_heartbeats: true,
            // The checker then enforces safety, and leaves the outages and moves to the table.
            schedule: Schedule::Storm,
            ..Topology::new(self.column.protocol, NODES)
        }
    }
}
