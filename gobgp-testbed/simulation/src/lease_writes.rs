//! Classifies writes to the Lease and checks that each was legitimate.

use vipcast::election::elector::DWELL;
use vipcast::election::instance;
use vipcast::election::record::{OFFER, Record};

use crate::checker::{Invariant, ROUNDING, Term};
use crate::clock::Ms;
use crate::members::is_forgotten;
use crate::node::Entitlement;
use crate::plan::{FaultProfile, FaultTarget, NODES, millis};
use crate::speaker::GRACE;
use crate::world::{Caller, Event, World, name};

/// The clock on which a candidate waits for expiry may be this fast.
const MAX_DRIFT_PER_MILLE: Ms = 15;
/// client-go compares whole seconds, so it may miss a renewal within the same second.
const CLIENT_GO_RESOLUTION: Ms = 1000;

impl World {
    /// Checks a stored write, and entitles the holder that it names.
    pub(crate) fn written(&mut self, from: Caller, before: Option<&Record>) {
        let Some(object) = self.api.object.clone() else { return };
        let holder = object.spec.holder();
        let same_process = before.is_some_and(|before| {
            before.spec.holder() == holder && before.instance() == object.instance() && before.term() == object.term()
        });
        if !same_process {
            self.note(|| format!("lease record: holder {holder:?}, term {}", object.term().unwrap_or(0)));
            self.check_takeover(from, before, &object);
        }

        if before.map(|before| &before.spec) != Some(&object.spec) {
            // Members may complete a write long after it was requested.
            let at = if self.scenario.members { from.sent } else { self.now };
            self.checker.changed = self.checker.changed.max(at);
        }
        if object.is_acknowledged() && self.checker.acknowledged.is_none() {
            self.checker.acknowledged = Some(self.now);
        }
        if from.node < NODES && holder == Some(&name(from.node)) {
            self.entitle(from, object.term().unwrap_or(0));
        }
    }

    fn entitle(&mut self, from: Caller, term: u64) {
        let this = Term { number: term, node: from.node, incarnation: from.incarnation };
        let highest = self.checker.highest;
        if this != highest && term <= highest.number && self.checker.knows_terms() {
            self.violate(Invariant::TermsIncrease, format!("{this:?} follows {highest:?}"));
        }
        if this != highest {
            self.checker.terms += 1;
        }
        self.checker.highest = highest.max(this);
        self.checker.handed_over_by.retain(|handed_over_by| *handed_over_by != (from.node, from.incarnation));

        // The longest entitlement, however late the response is. Other nodes wait longer.
        let lease = &self.scenario.lease;
        let until = from.sent_local + lease.entitlement(lease.duration);
        let host = &mut self.nodes[from.node];
        host.seen_record = None;
        if host.incarnation == from.incarnation && host.entitlement.is_none_or(|entitlement| entitlement.until < until)
        {
            host.entitlement = Some(Entitlement { until, sent: from.sent });
            // There may be no other event at that time.
            let end = host.clock.when(until + GRACE + ROUNDING, self.now) + 1;
            self.at(end, Event::Check);
        }
    }

    /// Checks a change of the holding process or of its term.
    fn check_takeover(&mut self, from: Caller, before: Option<&Record>, object: &Record) {
        self.checker.acknowledged = None;
        let Some(before) = before else { return };
        let Some(previous_holder) = before.spec.holder() else { return };
        let is_release = object.spec.holder().is_none();
        let is_kube_vip_renewal = from.node == NODES && previous_holder == name(NODES);
        if is_release || is_kube_vip_renewal {
            return;
        }

        // No node could still rely on a record that the members have lost. The other invariants show that.
        if self.checker.is_forgotten && is_forgotten(before, object) {
            return;
        }
        if previous_holder != name(from.node) {
            self.check_move_rate();
        }
        if self.is_handed_over(from, before) {
            if let Some(node) = (0..NODES).find(|&node| name(node) == previous_holder) {
                self.checker.handed_over_by.push((node, self.nodes[node].incarnation));
            }
            return self.note(|| format!("{previous_holder} has handed over"));
        }

        let resolution = if from.node == NODES { CLIENT_GO_RESOLUTION } else { 0 };
        let waited = self.scenario.duration() * (1000 - MAX_DRIFT_PER_MILLE) / 1000 - resolution;
        let waited_out = self.now - self.checker.changed >= waited;
        if from.node == NODES && self.checker.object_fault.is_some() && !waited_out {
            // Timestamps repeat after a restore, and client-go may mistake one for a record that it has already seen.
            self.checker.object_fault = Some(self.now);
            return;
        }

        let resumes = from.node < NODES && previous_holder == name(from.node) && !before.is_resumed();
        let follows_object_fault =
            self.checker.object_fault.is_some_and(|fault| self.now <= fault + self.scenario.duration());
        if !waited_out && !resumes && !follows_object_fault && !self.is_after_object_fault() {
            let by = name(from.node);
            let description = format!(
                "{by} takes the lease from {previous_holder}, which had renewed it {} ms ago",
                self.now - self.checker.changed
            );
            self.violate(Invariant::LegitimateTakeover, description);
        }
    }

    /// Checks the rate at which the lease moves to another node.
    fn check_move_rate(&mut self) {
        let [first, second, last] = self.checker.moved;
        // The dwell time applies after three moves within 45 s. Nodes observe them late and on drifting clocks.
        let since = self.now - last;
        let is_repeated = self.checker.moves >= 3 && last - first < 40_000;
        self.checker.moves += 1;
        self.checker.moved = [second, last, self.now];

        let min_dwell = millis(DWELL) * (1000 - MAX_DRIFT_PER_MILLE) / 1000;
        let is_too_soon = is_repeated && since < min_dwell;
        let affects_one_node = self.plan.iter().all(|fault| fault.target == FaultTarget::Node(0));
        let is_needless = affects_one_node && self.checker.moves > 1;
        if self.scenario.faults == FaultProfile::Flapping && (is_too_soon || is_needless) {
            let moves = self.checker.moves;
            self.violate(
                Invariant::MovesAreDamped,
                format!("lease transition {moves}, {since} ms after the previous one"),
            );
        }
    }

    /// Whether the replaced record offers the lease to this process. It does not use the elector's parser.
    fn is_handed_over(&self, from: Caller, before: &Record) -> bool {
        if from.node == NODES {
            return false;
        }
        let Some(offer) = before.annotations.get(OFFER) else { return false };
        let to = instance(&name(from.node), &from.incarnation.to_string());
        let renewed = before.spec.renew_time.map_or(0, |time| time.0);
        before.is_of_vipcast() && *offer == format!("{} {renewed} {to}", before.term().unwrap_or(0))
    }
}
