//! Shows that each property can fail, on observations that are written by hand.

use std::time::Duration;

use super::{Checker, LeaseRecord, Observation, Property};
use crate::simulation::fault::{Fault, FaultKind};
use crate::simulation::scenario::{Protocol, Topology};

const SERVICE: usize = 1;

/// Node 0 serves a Service by ARP until a fault of 10 s begins at 1 s. `timeline` has the responders from each time on.
fn violation(kind: FaultKind, timeline: &[(u64, &[usize])]) -> Option<Property> {
    let mut checker = checker();
    checker.observe(Duration::ZERO, SERVICE, served_by(&[0]));
    checker.add_fault(Fault { kind, start: Duration::from_secs(1), duration: Duration::from_secs(10) });
    for (millis, responders) in timeline {
        checker.observe(Duration::from_millis(*millis), SERVICE, served_by(responders));
    }
    checker.violation.map(|violation| violation.property)
}

fn checker() -> Checker {
    Checker::new(Topology::new(Protocol::Arp, 3))
}

fn served_by(responders: &[usize]) -> Observation {
    Observation { serving: responders.last().copied(), responders: responders.to_vec(), ..Observation::default() }
}

#[test]
fn two_lease_holders_are_never_allowed() {
    let mut checker = checker();
    checker.observe(Duration::from_secs(100), SERVICE, Observation { lease_holders: vec![0, 1], ..served_by(&[0]) });
    assert_eq!(checker.violation.map(|violation| violation.property), Some(Property::OneOwner));
}

#[test]
fn two_nodes_may_answer_only_briefly() {
    let overlap_until = |end| violation(FaultKind::ApiPartition(0), &[(6000, &[0, 1]), (end, &[1])]);
    assert_eq!([6300, 6301].map(overlap_until), [None, Some(Property::OneOwner)]);
}

#[test]
fn a_power_loss_is_covered_within_a_second() {
    let served_at = |end| violation(FaultKind::PowerLoss(0), &[(1000, &[]), (end, &[1])]);
    assert_eq!([1600, 2000].map(served_at), [None, Some(Property::ServedAgain)]);
}

#[test]
fn an_api_outage_does_not_interrupt_a_service() {
    assert_eq!(violation(FaultKind::ApiStall, &[(6000, &[]), (6001, &[0])]), Some(Property::ServedAgain));
}

#[test]
fn only_a_fault_of_the_owner_justifies_a_move() {
    let moved_by = |kind| violation(kind, &[(2000, &[1])]);
    let needless = Some(Property::NoMoveWithoutCause);
    assert_eq!([FaultKind::Kill(0), FaultKind::Kill(2), FaultKind::ApiStall].map(moved_by), [None, needless, needless]);
}

#[test]
fn a_new_holder_needs_a_higher_term() {
    let followed_by = |next_term| {
        let mut checker = checker();
        for (node, term) in [(0, 7), (1, next_term)] {
            let observation = Observation { lease_holders: vec![node], term: Some(term), ..served_by(&[node]) };
            checker.observe(Duration::from_secs(100), SERVICE, observation);
        }
        checker.violation.map(|violation| violation.property)
    };
    assert_eq!([8, 7].map(followed_by), [None, Some(Property::TermsIncrease)]);
}

#[test]
fn a_takeover_needs_an_expiry_or_an_offer_in_the_replaced_record() {
    let claimed = |seconds, offer: &str| {
        let mut checker = checker();
        let offer = Some(offer.to_owned());
        let held = LeaseRecord { is_held: true, renew_time: Some(42), offer, ..LeaseRecord::default() };
        checker.note_write(Duration::ZERO, held);
        let stored_at = Duration::from_secs(seconds);
        checker.note_write(stored_at, LeaseRecord { writer: 1, stored_at, is_held: true, ..LeaseRecord::default() });
        checker.violation.map(|violation| violation.property)
    };
    assert_eq!([claimed(5, ""), claimed(4, "7 42 n1/a")], [None; 2]);
    assert_eq!([claimed(4, "7 41 n1/a"), claimed(4, "7 42 n2/a")], [Some(Property::LegitimateTakeover); 2]);
}
