//! Checks each stored write of the Lease: terms increase, a takeover is legitimate, and the lease does not flap.
//!
//! A write also entitles its author to advertise, which `safety` then checks.
//!
//! A takeover is legitimate if the lease was released, offered to the new holder or has expired, or if a restarted
//! leader resumes it. A *move* is a takeover by another node.

use vipcast::election::elector::DWELL;
use vipcast::election::instance;
use vipcast::election::record::{OFFER, Record};

use crate::checker::{Invariant, ProcessId, Term, WITHDRAWAL_TOLERANCE};
use crate::clock::{Ms, millis};
use crate::event::Caller;
use crate::fault::FaultTarget;
use crate::members::is_record_lost;
use crate::node::Entitlement;
use crate::plan::SOLE_FLAPPING_NODE;
use crate::scenario::{FaultProfile, KUBE_VIP, NODES, node_name};
use crate::world::World;

/// The clock on which a candidate waits for expiry may be this fast.
const MAX_DRIFT_PER_MILLE: Ms = 15;
/// client-go compares whole seconds, so it may miss a renewal within the same second.
const CLIENT_GO_RESOLUTION: Ms = 1000;
/// The dwell time applies after this many moves within 45 s.
const FLAP_THRESHOLD: usize = 3;
/// The window that the checker uses instead, because nodes observe moves late and on drifting clocks.
const FLAP_WINDOW: Ms = 40_000;

/// How much simulated time a fast clock needs to measure `duration`.
fn on_fast_clock(duration: Ms) -> Ms {
    duration * (1000 - MAX_DRIFT_PER_MILLE) / 1000
}

/// Whether both records name the same process as the holder, in the same term.
fn is_same_term(previous: &Record, current: &Record) -> bool {
    previous.spec.holder() == current.spec.holder()
        && previous.instance() == current.instance()
        && previous.term() == current.term()
}

impl World {
    /// Checks the write that `from` has just stored in place of `previous`, and entitles the holder that it names.
    pub(crate) fn check_write(&mut self, from: Caller, previous: Option<&Record>) {
        let Some(object) = self.api.object.clone() else { return };
        let holder = object.spec.holder();
        if !previous.is_some_and(|previous| is_same_term(previous, &object)) {
            self.trace(|| format!("lease record: holder {holder:?}, term {}", object.term().unwrap_or(0)));
            self.check_takeover(from, previous, &object);
        }

        // Expiry counts from the last change of the spec. A change of the annotations alone is no renewal.
        let has_new_spec = previous.is_none_or(|previous| previous.spec != object.spec);
        if has_new_spec {
            // Members may complete a write long after it was requested.
            let at = if self.scenario.uses_members { from.sent } else { self.now };
            self.checker.spec_changed_at = self.checker.spec_changed_at.max(at);
        }

        // The old leader's time to withdraw counts from its successor's first acknowledgement.
        if object.is_acknowledged() && self.checker.acknowledged_at.is_none() {
            self.checker.acknowledged_at = Some(self.now);
        }

        // kube-vip has no terms, and its model keeps its own deadline.
        if from.node != KUBE_VIP && holder == Some(&node_name(from.node)) {
            self.check_term(from, object.term().unwrap_or(0));
            self.extend_entitlement(from);
        }
    }

    /// Checks that a new term is higher than all earlier ones, and records it.
    fn check_term(&mut self, from: Caller, term: u64) {
        let current = Term { number: term, node: from.node, incarnation: from.incarnation };
        let highest = self.checker.highest_term;
        let is_renewal = current == highest;
        if is_renewal {
            return;
        }
        // Without the record, a node cannot know the last term.
        if term <= highest.number && self.checker.has_kept_record() {
            self.report_violation(Invariant::TermsIncrease, format!("{current:?} follows {highest:?}"));
        }
        self.checker.terms += 1;
        self.checker.highest_term = highest.max(current);
    }

    /// Entitles the author of a write that names it as the holder.
    fn extend_entitlement(&mut self, from: Caller) {
        // It is the leader again, even if it has handed over or been a standby before.
        let author = ProcessId { node: from.node, incarnation: from.incarnation };
        self.checker.former_holders.retain(|process| *process != author);
        self.nodes[from.node].seen_record = None;

        // The longest entitlement, however late the response is. Other nodes wait longer.
        let lease = &self.scenario.lease;
        let until = from.sent_local + lease.entitlement(lease.duration);
        let host = &mut self.nodes[from.node];
        let is_extension = host.entitlement.is_none_or(|entitlement| entitlement.until < until);
        // A write can be stored after the process that sent it has ended. It does not entitle the next one.
        if host.incarnation == from.incarnation && is_extension {
            host.entitlement = Some(Entitlement { until, sent: from.sent });
            self.schedule_check_after(from.node, until + WITHDRAWAL_TOLERANCE);
        }
    }

    /// Checks a change of the holding process or of its term, and records a handover.
    fn check_takeover(&mut self, from: Caller, previous: Option<&Record>, object: &Record) {
        self.checker.acknowledged_at = None;

        // Anybody may take a lease that is missing or vacant.
        let Some(previous) = previous else { return };
        let Some(previous_holder) = previous.spec.holder() else { return };

        let is_release = object.spec.holder().is_none();
        let is_kube_vip_renewal = from.node == KUBE_VIP && previous_holder == node_name(KUBE_VIP);
        if is_release || is_kube_vip_renewal {
            return;
        }

        // No node could still rely on a record that the members have lost. The other invariants show that.
        if self.checker.is_record_lost && is_record_lost(previous, object) {
            return;
        }
        if previous_holder != node_name(from.node) {
            self.check_move_rate();
        }

        // An offer lets the successor take over before the lease has expired.
        if self.is_handed_over(from, previous) {
            if let Some(node) = (0..NODES).find(|&node| node_name(node) == previous_holder) {
                self.checker.former_holders.push(ProcessId { node, incarnation: self.nodes[node].incarnation });
            }
            self.trace(|| format!("{previous_holder} has handed over"));
            return;
        }
        self.check_expiry(from, previous, previous_holder);
    }

    /// Checks that a claim without an offer has waited for the lease to expire, unless an exception applies.
    fn check_expiry(&mut self, from: Caller, previous: &Record, previous_holder: &str) {
        let resolution = if from.node == KUBE_VIP { CLIENT_GO_RESOLUTION } else { 0 };
        let min_wait = on_fast_clock(self.scenario.lease_duration()) - resolution;
        let since_renewal = self.now - self.checker.spec_changed_at;
        let has_expired = since_renewal >= min_wait;
        if from.node == KUBE_VIP && self.checker.object_fault_at.is_some() && !has_expired {
            // Timestamps repeat after a restore, and client-go may mistake one for a record that it has already seen.
            // The two leaders then overlap as they do after the restore itself.
            self.checker.object_fault_at = Some(self.now);
            return;
        }

        // A restarted leader may resume its own lease once.
        let is_resumption = from.node != KUBE_VIP && previous_holder == node_name(from.node) && !previous.is_resumed();
        // After a deletion or restore, the stored record does not show when the lease was last renewed.
        let follows_object_fault =
            self.checker.object_fault_at.is_some_and(|fault| self.now <= fault + self.scenario.lease_duration());
        let is_legitimate = has_expired || is_resumption || follows_object_fault || self.is_after_object_fault();
        if !is_legitimate {
            let claimant = node_name(from.node);
            let description = format!(
                "{claimant} takes the lease from {previous_holder}, which had renewed it {since_renewal} ms ago"
            );
            self.report_violation(Invariant::LegitimateTakeover, description);
        }
    }

    /// Records a move of the lease to another node, and checks the rate of moves if health is flapping.
    fn check_move_rate(&mut self) {
        let [first, second, last] = self.checker.last_moves;
        let since_last_move = self.now - last;
        let is_damped = self.checker.moves >= FLAP_THRESHOLD && last - first < FLAP_WINDOW;
        self.checker.moves += 1;
        self.checker.last_moves = [second, last, self.now];

        // After several moves in quick succession, a leader must keep the lease for the dwell time.
        let min_dwell = on_fast_clock(millis(DWELL));
        let is_too_soon = is_damped && since_last_move < min_dwell;
        // A single flapping node loses the lease once and has no reason to get it back.
        let affects_one_node = self.plan.iter().all(|fault| fault.target == FaultTarget::Node(SOLE_FLAPPING_NODE));
        let is_needless = affects_one_node && self.checker.moves > 1;
        if self.scenario.faults == FaultProfile::Flapping && (is_too_soon || is_needless) {
            let moves = self.checker.moves;
            self.report_violation(
                Invariant::MovesAreDamped,
                format!("lease transition {moves}, {since_last_move} ms after the previous one"),
            );
        }
    }

    /// Whether the replaced record offers the lease to this process. It does not use the elector's parser.
    fn is_handed_over(&self, from: Caller, previous: &Record) -> bool {
        // kube-vip does not read offers.
        if from.node == KUBE_VIP {
            return false;
        }
        let Some(offer) = previous.annotations.get(OFFER) else { return false };
        let successor = instance(&node_name(from.node), &from.incarnation.to_string());
        let renewed_at = previous.spec.renew_time.map_or(0, |time| time.0);
        // An offer names the term and renewal time of its record, so that it is void in any later one.
        previous.is_of_vipcast() && *offer == format!("{} {renewed_at} {successor}", previous.term().unwrap_or(0))
    }
}
