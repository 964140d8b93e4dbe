//! Publishes each node's health and tracks the other candidates, using `election::candidates`.

use std::collections::BTreeMap;

use vipcast::election::candidates::{Note, PERIOD, Table};
use vipcast::election::record::Version;
use vipcast::election::{Candidate, instance};
use vipcast::vip::Fitness as NodeHealth;

use crate::Defect;
use crate::clock::Ms;
use crate::plan::{Fabric, NODES, millis};
use crate::world::{Event, World, name};

/// How long a node may be without sessions before it reports that.
const SESSION_GRACE: Ms = 1000;
/// How long a new process has to establish its first session.
const STARTUP_GRACE: Ms = 10_000;
/// The delay before a failed write is retried.
const RETRY_INTERVAL: Ms = 1000;
/// How long a node may take to notice a failing API server: three checks, at one per second.
const FALL_TIME: Ms = 3000;
/// How long it takes to notice the recovery: two checks.
const RISE_TIME: Ms = 2000;

impl World {
    /// Schedules a new process's health checks and the first write of its candidate Lease.
    pub(crate) fn start_candidacy(&mut self, node: usize, incarnation: u32) {
        let host = &mut self.nodes[node];
        host.table = Table::new(host.clock.now(self.now), &name(node));
        let first_check = 1 + host.random.below(500);
        self.after(first_check, Event::CheckHealth { node, incarnation });
        self.after(STARTUP_GRACE + 1, Event::CheckHealth { node, incarnation });
        for end in [self.nodes[node].unhealthy_until, self.nodes[node].drained_until] {
            self.at(end.max(self.now), Event::CheckHealth { node, incarnation });
        }
        self.after(first_check, Event::Publish { node, incarnation, again: true });
        self.list_candidates(node);
    }

    /// Notes that a session was established or has ended.
    pub(crate) fn note_session_change(&mut self, node: usize) {
        let host = &mut self.nodes[node];
        let incarnation = host.incarnation;
        host.session_changed_at = self.now;
        self.after(0, Event::CheckHealth { node, incarnation });
        self.after(SESSION_GRACE + 1, Event::CheckHealth { node, incarnation });
    }

    pub(crate) fn check_health(&mut self, node: usize, incarnation: u32) {
        let now = self.now;
        let is_cut = self.cut(node);
        let host = &mut self.nodes[node];
        if host.incarnation != incarnation || host.elector.is_none() {
            return;
        }

        let up = host.sessions.iter().any(|session| session.up.is_some());
        let is_connected = match self.scenario.fabric {
            Fabric::Lan => !is_cut,
            _ => up || now <= host.session_changed_at + SESSION_GRACE || now <= host.started + STARTUP_GRACE,
        };
        let health = if now < host.unhealthy_until {
            NodeHealth::Unfit
        } else if now < host.drained_until {
            NodeHealth::Drained
        } else if is_connected {
            NodeHealth::Fit
        } else {
            NodeHealth::Unheard
        };
        if host.health != health {
            host.health = health;
            self.note(|| format!("node-{node} is {health:?}"));
            // A drained leader skips the dwell time.
            let skips_dwell = health == NodeHealth::Unfit && self.defect == Some(Defect::NoDwell);
            let reported = if skips_dwell { NodeHealth::Drained } else { health };
            self.with(node, incarnation, |elector, at| elector.set_fitness(at, reported));
            self.publish(node, incarnation, false);
            self.reconcile_soon(node);
        }
    }

    /// Writes this node's candidate Lease. With `again`, it also schedules the next write.
    pub(crate) fn publish(&mut self, node: usize, incarnation: u32, again: bool) {
        let host = &mut self.nodes[node];
        if host.incarnation != incarnation || host.elector.is_none() {
            return;
        }

        let is_lost = self.now < host.api.degraded_until && host.random.chance(host.api.lost * 2);
        let reached = self.now >= host.api.cut_until && !is_lost && !self.scenario.denies_candidate_leases;
        if reached {
            let candidate = Candidate { node: name(node), instance: instance(&name(node), &incarnation.to_string()) };
            let renewed = Some(host.clock.wall(self.now));
            let reason = String::new();
            let version = Version::default();
            let note = Note { candidate, fitness: host.health, reason, heard_by: 0, page: None, renewed, version };
            self.notes.insert(node, note.clone());
            for to in (0..NODES).filter(|&to| to != node) {
                self.send_note(to, note.clone());
            }
        }
        if again || !reached {
            let delay = if reached { millis(PERIOD) } else { RETRY_INTERVAL };
            self.after(delay, Event::Publish { node, incarnation, again });
        }
    }

    fn send_note(&mut self, to: usize, note: Note) {
        let host = &mut self.nodes[to];
        if host.elector.is_some() && self.now >= host.stalled_until {
            let delay = 1 + host.random.below(20);
            let incarnation = host.incarnation;
            // A watch delivers its events in order.
            host.candidate_watch_until = host.candidate_watch_until.max(self.now + delay);
            let at = host.candidate_watch_until;
            self.at(at, Event::CandidateSeen { node: to, incarnation, note: Box::new(note) });
        }
    }

    pub(crate) fn see_candidate(&mut self, node: usize, incarnation: u32, note: Note) {
        let host = &mut self.nodes[node];
        if host.incarnation == incarnation && host.elector.is_some() {
            host.table.set(host.clock.now(self.now), note);
            self.candidates(node, incarnation);
        }
    }

    /// Delivers the list of candidate Leases with which a watch begins.
    pub(crate) fn list_candidates(&mut self, node: usize) {
        let notes: BTreeMap<usize, Note> = self.notes.clone();
        let host = &mut self.nodes[node];
        if host.elector.is_some() {
            host.table.replace(host.clock.now(self.now), &Version::default(), notes.into_values().collect());
            let incarnation = host.incarnation;
            self.after(1, Event::Candidates { node, incarnation });
        }
    }

    /// Passes the other healthy candidates to the elector.
    pub(crate) fn candidates(&mut self, node: usize, incarnation: u32) {
        let host = &mut self.nodes[node];
        if host.incarnation != incarnation || host.elector.is_none() {
            return;
        }

        let now = host.clock.now(self.now);
        let others = host.table.others(now);
        let next = host.table.next_deadline(now);
        self.with(node, incarnation, |elector, at| elector.set_others(at, others));
        let Some(next) = next else { return };
        let host = &mut self.nodes[node];
        if host.candidates_expire_at.is_none_or(|at| next < at || at <= now) {
            host.candidates_expire_at = Some(next);
            let at = host.clock.when(next, self.now);
            self.at(at, Event::Candidates { node, incarnation });
        }
    }

    /// Reports to the elector that the VIP is bound and advertised on every session, of which there is at least one.
    pub(crate) fn report_announced(&mut self, node: usize, term: u64) {
        let host = &mut self.nodes[node];
        let mut up = host.sessions.iter().filter(|session| session.up.is_some()).peekable();
        let is_advertised = up.peek().is_some()
            && up.all(|session| session.sent.is_some_and(|(announcement, _)| announcement.term == term));
        let is_announced = is_advertised || host.lan.is_announcing();
        if is_announced && host.bound && host.announced_term != Some(term) {
            host.announced_term = Some(term);
            let incarnation = host.incarnation;
            self.with(node, incarnation, |elector, at| elector.announced(at, term));
        }
    }

    /// Drains the node for this long.
    pub(crate) fn drain(&mut self, node: usize, duration: Ms) {
        let host = &mut self.nodes[node];
        let incarnation = host.incarnation;
        let until = self.now + duration;
        host.drained_until = host.drained_until.max(until);

        self.after(0, Event::CheckHealth { node, incarnation });
        self.at(until, Event::CheckHealth { node, incarnation });
    }

    /// Makes the node's API server fail for this long.
    pub(crate) fn fail_api_server(&mut self, node: usize, duration: Ms) {
        let host = &mut self.nodes[node];
        let incarnation = host.incarnation;
        let detection_time = host.random.below(FALL_TIME);
        let until = self.now + duration.max(detection_time) + RISE_TIME;
        host.unhealthy_until = host.unhealthy_until.max(until);

        self.after(detection_time, Event::CheckHealth { node, incarnation });
        self.at(until, Event::CheckHealth { node, incarnation });
    }

    /// Makes the node unhealthy for exactly this long.
    pub(crate) fn fail_checks(&mut self, node: usize, duration: Ms) {
        let host = &mut self.nodes[node];
        host.unhealthy_until = self.now + duration;
        let incarnation = host.incarnation;
        self.after(0, Event::CheckHealth { node, incarnation });
        self.after(duration, Event::CheckHealth { node, incarnation });
    }
}
