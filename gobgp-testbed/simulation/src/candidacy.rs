//! Each node's candidate Lease, in which it publishes its health, and its watch on those of the other nodes.
//!
//! The shipped candidate table ranks what the watch delivers, and the elector picks its successors from the result. The
//! released API calls a candidate's health `fitness`, and its number of BGP sessions `heard_by`.

use vipcast::election::candidates::{Note as CandidateRecord, PERIOD, Table};
use vipcast::election::record::Version;
use vipcast::election::{Candidate, instance};

use crate::clock::{Ms, millis};
use crate::event::Event;
use crate::health::STARTUP_GRACE;
use crate::requests::MAX_API_LATENCY;
use crate::scenario::{NODES, node_name};
use crate::world::World;

/// The delay before a failed write is retried.
const RETRY_INTERVAL: Ms = 1000;
/// The longest time that a new process takes for its first health check.
const MAX_FIRST_CHECK_DELAY: Ms = 500;

/// Why a node writes its candidate Lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteCause {
    /// A periodic write, which schedules the next one.
    Period,
    /// An extra write that reports a change at once.
    HealthChange,
}

impl World {
    /// Schedules a new process's health checks and the first write of its candidate Lease.
    pub(crate) fn start_candidacy(&mut self, node: usize, incarnation: u32) {
        let host = &mut self.nodes[node];
        host.candidates = Table::new(host.clock.now(self.now), &node_name(node));
        let first_check = 1 + host.random.below(MAX_FIRST_CHECK_DELAY);
        self.schedule_in(first_check, Event::CheckHealth { node, incarnation });
        // A process without a session becomes disconnected when its grace period has passed.
        self.schedule_in(STARTUP_GRACE + 1, Event::CheckHealth { node, incarnation });
        // Faults outlive a process, but the checks that were scheduled for their ends do not.
        for end in [self.nodes[node].unhealthy_until, self.nodes[node].drained_until] {
            self.schedule_at(end.max(self.now), Event::CheckHealth { node, incarnation });
        }
        self.schedule_in(first_check, Event::WriteCandidate { node, incarnation, cause: WriteCause::Period });
        self.list_candidates(node);
    }

    /// Writes this node's candidate Lease, retrying until that succeeds, and notifies the other nodes' watches.
    pub(crate) fn write_candidate(&mut self, node: usize, incarnation: u32, cause: WriteCause) {
        let host = &mut self.nodes[node];
        if !host.has_process(incarnation) {
            return;
        }

        // Either the request or its response can be lost.
        let is_lost = self.now < host.api.degraded_until && host.random.chance(host.api.loss_percent * 2);
        let has_failed = is_lost || self.now < host.api.cut_until || self.scenario.denies_candidate_leases;
        let next_write = Event::WriteCandidate { node, incarnation, cause };
        if has_failed {
            self.schedule_in(RETRY_INTERVAL, next_write);
            return;
        }

        let record = CandidateRecord {
            candidate: Candidate {
                node: node_name(node),
                instance: instance(&node_name(node), &incarnation.to_string()),
            },
            fitness: host.health,
            reason: String::new(),
            heard_by: 0,
            page: None,
            renewed: Some(host.clock.wall(self.now)),
            version: Version::default(),
        };
        self.candidate_records.insert(node, record.clone());
        for to in (0..NODES).filter(|&to| to != node) {
            self.send_candidate_event(to, record.clone());
        }
        if cause == WriteCause::Period {
            self.schedule_in(millis(PERIOD), next_write);
        }
    }

    fn send_candidate_event(&mut self, to: usize, record: CandidateRecord) {
        let host = &mut self.nodes[to];
        if host.has_any_process() && self.now >= host.watches_stalled_until {
            let delay = 1 + host.random.below(MAX_API_LATENCY);
            let incarnation = host.incarnation;
            // A watch delivers its events in order.
            host.last_candidate_event_at = host.last_candidate_event_at.max(self.now + delay);
            let at = host.last_candidate_event_at;
            self.schedule_at(at, Event::CandidateReceived { node: to, incarnation, record: Box::new(record) });
        }
    }

    /// Applies a watch event for another node's candidate Lease.
    pub(crate) fn receive_candidate(&mut self, node: usize, incarnation: u32, record: CandidateRecord) {
        let host = &mut self.nodes[node];
        if host.has_process(incarnation) {
            host.candidates.set(host.clock.now(self.now), record);
            self.update_candidates(node, incarnation);
        }
    }

    /// Delivers the list of candidate Leases with which a watch begins.
    pub(crate) fn list_candidates(&mut self, node: usize) {
        let records = self.candidate_records.values().cloned().collect();
        let host = &mut self.nodes[node];
        if host.has_any_process() {
            host.candidates.replace(host.clock.now(self.now), &Version::default(), records);
            let incarnation = host.incarnation;
            self.schedule_in(1, Event::UpdateCandidates { node, incarnation });
        }
    }

    /// Passes the other healthy candidates to the elector, and schedules the next expiry of one.
    pub(crate) fn update_candidates(&mut self, node: usize, incarnation: u32) {
        let host = &mut self.nodes[node];
        if !host.has_process(incarnation) {
            return;
        }

        let now = host.clock.now(self.now);
        let others = host.candidates.others(now);
        let next_expiry = host.candidates.next_deadline(now);
        self.call_elector(node, incarnation, |elector, at| elector.set_others(at, others));
        let Some(next_expiry) = next_expiry else { return };
        let host = &mut self.nodes[node];
        // A timer is needed unless a pending one fires in time.
        let needs_timer = host.candidates_expire_at.is_none_or(|at| next_expiry < at || at <= now);
        if needs_timer {
            host.candidates_expire_at = Some(next_expiry);
            let at = host.clock.simulated_time_of(next_expiry, self.now);
            self.schedule_at(at, Event::UpdateCandidates { node, incarnation });
        }
    }
}
