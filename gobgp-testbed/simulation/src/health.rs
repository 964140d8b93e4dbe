//! A model of the node's health, which depends on its API server, on drains and on its connectivity.
//!
//! The released API calls the states `Fit` (healthy), `Unfit` (unhealthy) and `Unheard` (no router is connected).

use vipcast::vip::Fitness as NodeHealth;

use crate::Defect;
use crate::candidacy::WriteCause;
use crate::clock::Ms;
use crate::event::Event;
use crate::scenario::Fabric;
use crate::world::World;

/// How long a node may be without sessions before it reports that.
const SESSION_GRACE: Ms = 1000;
/// How long a new process has to establish its first session.
pub(crate) const STARTUP_GRACE: Ms = 10_000;
/// How long a node may take to notice a failing API server: three checks, at one per second.
const FALL_TIME: Ms = 3000;
/// How long it takes to notice the recovery: two checks.
const RISE_TIME: Ms = 2000;

impl World {
    /// Notes that a session was established or has ended.
    pub(crate) fn handle_session_change(&mut self, node: usize) {
        let host = &mut self.nodes[node];
        let incarnation = host.incarnation;
        host.session_changed_at = self.now;
        self.schedule_in(0, Event::CheckHealth { node, incarnation });
        self.schedule_in(SESSION_GRACE + 1, Event::CheckHealth { node, incarnation });
    }

    /// Evaluates the node's health, and passes a change to the elector, the other candidates and the speaker.
    pub(crate) fn check_health(&mut self, node: usize, incarnation: u32) {
        if !self.nodes[node].has_process(incarnation) {
            return;
        }
        let health = self.health_of(node);
        if self.nodes[node].health == health {
            return;
        }

        self.nodes[node].health = health;
        self.trace(|| format!("node-{node} is {health:?}"));
        // The defect reports a drain instead, because a drained leader skips the dwell time.
        let skips_dwell = health == NodeHealth::Unfit && self.defect == Some(Defect::NoDwell);
        let reported = if skips_dwell { NodeHealth::Drained } else { health };
        self.call_elector(node, incarnation, |elector, at| elector.set_fitness(at, reported));
        self.write_candidate(node, incarnation, WriteCause::HealthChange);
        self.reconcile_soon(node);
    }

    fn health_of(&self, node: usize) -> NodeHealth {
        let host = &self.nodes[node];
        if self.now < host.unhealthy_until {
            NodeHealth::Unfit
        } else if self.now < host.drained_until {
            NodeHealth::Drained
        } else if self.counts_as_connected(node) {
            NodeHealth::Fit
        } else {
            NodeHealth::Unheard
        }
    }

    /// In ARP mode the link decides. With BGP the node needs a session, except during the grace periods.
    fn counts_as_connected(&self, node: usize) -> bool {
        if self.scenario.fabric == Fabric::Lan {
            return !self.is_uplink_down(node);
        }
        let host = &self.nodes[node];
        let has_session = host.sessions.iter().any(|session| session.number.is_some());
        has_session
            || self.now <= host.session_changed_at + SESSION_GRACE
            || self.now <= host.started_at + STARTUP_GRACE
    }

    /// Drains the node for this long.
    pub(crate) fn drain(&mut self, node: usize, duration: Ms) {
        let host = &mut self.nodes[node];
        let incarnation = host.incarnation;
        let until = self.now + duration;
        host.drained_until = host.drained_until.max(until);

        self.schedule_in(0, Event::CheckHealth { node, incarnation });
        self.schedule_at(until, Event::CheckHealth { node, incarnation });
    }

    /// Makes the node's API server fail for this long. The node's health follows after the checks' delays.
    pub(crate) fn fail_api_server(&mut self, node: usize, duration: Ms) {
        let host = &mut self.nodes[node];
        let incarnation = host.incarnation;
        let detection_time = host.random.below(FALL_TIME);
        let until = self.now + duration.max(detection_time) + RISE_TIME;
        host.unhealthy_until = host.unhealthy_until.max(until);

        self.schedule_in(detection_time, Event::CheckHealth { node, incarnation });
        self.schedule_at(until, Event::CheckHealth { node, incarnation });
    }

    /// Makes the node unhealthy for exactly this long.
    pub(crate) fn fail_checks(&mut self, node: usize, duration: Ms) {
        let host = &mut self.nodes[node];
        host.unhealthy_until = self.now + duration;
        let incarnation = host.incarnation;
        self.schedule_in(0, Event::CheckHealth { node, incarnation });
        self.schedule_in(duration, Event::CheckHealth { node, incarnation });
    }
}
