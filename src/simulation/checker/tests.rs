//! Shows that each property can fail, and what each exception still rejects, on observations that are written out.

use std::time::Duration;

use super::{Checker, Exception, LeaseRecord, Observation, Property, WrongRoute};
use crate::churn::{Policy, Services};
use crate::fault::{DeletedLease, Fault, FaultKind};
use crate::scenario::{CONTROL_PLANE, Fabric, LeaseStore, Protocol, Schedule, Topology};

const SERVICE: usize = 1;
const OTHER_SERVICE: usize = 2;
const ARP: Topology = Topology::new(Protocol::Arp, 3);
const BGP: Topology = Topology::new(Protocol::Bgp, 3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Passed,
    Excused(Exception),
    Violated(Property),
}

/// A checker that knows `faults`, each with its start and its end in milliseconds.
fn checker_with(topology: Topology, faults: &[(FaultKind, u64, u64)]) -> Checker {
    let mut checker = Checker::new(topology);
    for &(kind, start, end) in faults {
        checker.add_fault(Fault {
            kind,
            start: Duration::from_millis(start),
            duration: Duration::from_millis(end - start),
        });
    }
    checker
}

/// `timeline` has the state of the address from each time on, in milliseconds.
fn outcome(mut checker: Checker, address: usize, timeline: &[(u64, Observation)]) -> Outcome {
    for (millis, observation) in timeline {
        checker.observe(Duration::from_millis(*millis), address, observation.clone());
    }
    match (checker.violation, &Vec::from_iter(checker.exceptions)[..]) {
        (Some(violation), _) => Outcome::Violated(violation.property),
        (None, []) => Outcome::Passed,
        (None, [exception]) => Outcome::Excused(*exception),
        (None, several) => panic!("{several:?}"),
    }
}

fn held_by(node: usize, term: u64) -> Observation {
    Observation { lease_holders: vec![node], term: Some(term), ..served_by(&[node]) }
}

fn moved(from: usize, to: usize) -> [(u64, Observation); 2] {
    [(0, served_by(&[from])), (3000, served_by(&[to]))]
}

/// Node 0 serves the address, which then has `responders` from 1 s until `end`, and node 1 afterwards.
fn taken_over(responders: &[usize], end: u64) -> [(u64, Observation); 3] {
    [(0, served_by(&[0])), (1000, served_by(responders)), (end, served_by(&[1]))]
}

/// Node 0 holds the lease, and one router per flag prefers another route, which is replaced or not.
fn misrouted(are_replaced: &[bool]) -> Observation {
    let routes = are_replaced.iter().zip(1..).map(|(&is_replaced, node)| WrongRoute { node, is_replaced });
    Observation { wrong_routes: routes.collect(), ..held_by(0, 7) }
}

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
    Checker::new(ARP)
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

#[test]
fn the_term_of_an_arp_service_must_not_fall_in_a_storm() {
    let storm = checker_with(Topology { schedule: Schedule::Storm, ..ARP }, &[(FaultKind::Kill(0), 0, 9000)]);
    let timeline = [(0, held_by(0, 7)), (1000, held_by(1, 6))];
    assert_eq!(outcome(storm, SERVICE, &timeline), Outcome::Violated(Property::TermsIncrease));
}

#[test]
fn a_silent_node_justifies_no_move_while_all_links_are_dead() {
    for kind in [FaultKind::Kill(2), FaultKind::PowerLoss(2), FaultKind::Pause(2), FaultKind::ApiPartition(2)] {
        let checker = checker_with(ARP, &[(FaultKind::AllLinksDead, 1000, 9000), (kind, 1100, 2000)]);
        assert_eq!(outcome(checker, SERVICE, &moved(0, 2)), Outcome::Violated(Property::NoMoveWithoutCause));
    }
}

#[test]
fn a_storm_excuses_a_move_but_no_second_holder() {
    let with = |schedule, kind| checker_with(Topology { schedule, ..ARP }, &[(kind, 1000, 9000)]);
    let two_holders = [(3000, Observation { lease_holders: vec![0, 1], ..served_by(&[0]) })];
    let outcomes = [
        outcome(with(Schedule::Storm, FaultKind::Kill(0)), SERVICE, &moved(0, 1)),
        outcome(with(Schedule::Storm, FaultKind::Kill(2)), SERVICE, &moved(0, 1)),
        outcome(with(Schedule::Round, FaultKind::Kill(2)), SERVICE, &moved(0, 1)),
        outcome(with(Schedule::Storm, FaultKind::Kill(2)), SERVICE, &two_holders),
    ];
    let expected = [
        Outcome::Passed,
        Outcome::Excused(Exception::StormMove),
        Outcome::Violated(Property::NoMoveWithoutCause),
        Outcome::Violated(Property::OneOwner),
    ];
    assert_eq!(outcomes, expected);
}

#[test]
fn spreading_takes_only_from_a_node_with_all_services_and_gives_only_to_one_that_has_had_none() {
    // Node 0 has one Service, and hands it to node 2.
    let after = |other_owners: &[usize]| {
        let faults = [(FaultKind::ApiStall, 1000, 2000), (FaultKind::Kill(2), 1000, 2000)];
        let mut checker = checker_with(BGP, &faults);
        for owner in other_owners {
            checker.observe(Duration::ZERO, OTHER_SERVICE, served_by(&[*owner]));
        }
        outcome(checker, SERVICE, &moved(0, 2))
    };
    assert_eq!(after(&[0]), Outcome::Excused(Exception::Spreading));
    assert_eq!([after(&[1]), after(&[2, 0])], [Outcome::Violated(Property::NoMoveWithoutCause); 2]);
}

#[test]
fn a_slow_api_returns_a_service_only_to_the_node_whose_link_has_failed_meanwhile() {
    let returned = |address, node, start| {
        let slow_api = FaultKind::SlowApi { latency: Duration::from_millis(2500) };
        let checker = checker_with(ARP, &[(slow_api, 0, 2000), (FaultKind::DeadLink(node), start, 2900)]);
        outcome(checker, address, &moved(1, 0))
    };
    assert_eq!(returned(SERVICE, 0, 1000), Outcome::Excused(Exception::ResumedOwner));
    let rejected = [returned(SERVICE, 2, 1000), returned(SERVICE, 0, 2001), returned(CONTROL_PLANE, 0, 1000)];
    assert_eq!(rejected, [Outcome::Violated(Property::NoMoveWithoutCause); 3]);
}

#[test]
fn only_a_machine_whose_clock_has_just_stopped_may_be_a_second_holder() {
    let held_twice = |kind, at| {
        let timeline = [(at, Observation { lease_holders: vec![0, 1], ..served_by(&[0]) })];
        outcome(checker_with(ARP, &[(kind, 1000, 9000)]), SERVICE, &timeline)
    };
    assert_eq!(held_twice(FaultKind::Suspend(0), 13_999), Outcome::Excused(Exception::StoppedClock));
    let rejected = [
        held_twice(FaultKind::Suspend(0), 14_000),
        held_twice(FaultKind::Suspend(2), 9000),
        held_twice(FaultKind::Pause(0), 9000),
    ];
    assert_eq!(rejected, [Outcome::Violated(Property::OneOwner); 3]);
}

#[test]
fn only_a_plan_from_a_coordinator_whose_clock_has_just_stopped_may_have_outdated_fences() {
    let planned_by = |coordinator, written, observed| {
        let mut checker = checker_with(BGP, &[(FaultKind::Suspend(2), 1000, 9000)]);
        checker.note_plan_write(coordinator, Duration::from_millis(written));
        outcome(checker, SERVICE, &[(observed, misrouted(&[false]))])
    };
    assert_eq!(planned_by(2, 9100, 13_999), Outcome::Excused(Exception::OutdatedFence));
    let rejected = [planned_by(1, 9100, 9200), planned_by(2, 900, 9200), planned_by(2, 9100, 14_000)];
    assert_eq!(rejected, [Outcome::Violated(Property::NewestRouteWins); 3]);
}

#[test]
fn two_leaders_overlap_only_briefly_after_their_own_lease_is_deleted() {
    let held_twice = |lease, at| {
        let timeline = [(at, Observation { lease_holders: vec![0, 1], ..served_by(&[0]) })];
        outcome(checker_with(ARP, &[(FaultKind::Deletion(lease), 1000, 1000)]), CONTROL_PLANE, &timeline)
    };
    assert_eq!(held_twice(DeletedLease::ControlPlane, 6009), Outcome::Excused(Exception::ReplacedLease));
    let rejected = [held_twice(DeletedLease::ControlPlane, 6010), held_twice(DeletedLease::Services, 2000)];
    assert_eq!(rejected, [Outcome::Violated(Property::OneOwner); 2]);
}

#[test]
fn a_lost_record_excuses_nothing_after_twelve_calm_seconds() {
    let members = Topology { store: LeaseStore::Members, schedule: Schedule::Storm, ..ARP };
    let deletion = (FaultKind::Deletion(DeletedLease::Plan), 1000, 1000);
    for (topology, faults, end) in [
        (ARP, vec![deletion], 13_000),
        (ARP, vec![deletion, (FaultKind::Pause(1), 12_000, 20_000)], 32_000),
        (ARP, vec![deletion, (FaultKind::Pause(1), 13_000, 20_000)], 13_000),
        (members, vec![(FaultKind::Kill(1), 1000, 3000)], 15_000),
    ] {
        let falls_at =
            |at| outcome(checker_with(topology, &faults), SERVICE, &[(0, held_by(0, 7)), (at, held_by(0, 6))]);
        assert_eq!(falls_at(end - 1), Outcome::Excused(Exception::LostRecord));
        assert_eq!(falls_at(end), Outcome::Violated(Property::TermsIncrease));
    }
}

#[test]
fn a_term_falls_only_after_the_loss_of_its_own_record() {
    let falls_after = |topology, kind, address| {
        let checker = checker_with(topology, &[(kind, 1000, 1000)]);
        outcome(checker, address, &[(0, held_by(0, 7)), (2000, held_by(0, 6))])
    };
    let plan_deletion = FaultKind::Deletion(DeletedLease::Plan);
    let members = Topology { store: LeaseStore::Members, schedule: Schedule::Storm, ..ARP };
    let excused = [falls_after(ARP, plan_deletion, SERVICE), falls_after(members, FaultKind::Kill(1), CONTROL_PLANE)];
    assert_eq!(excused, [Outcome::Excused(Exception::LostRecord); 2]);
    let rejected = [
        falls_after(ARP, plan_deletion, CONTROL_PLANE),
        falls_after(ARP, FaultKind::Deletion(DeletedLease::Services), SERVICE),
        falls_after(members, FaultKind::Pause(1), CONTROL_PLANE),
    ];
    assert_eq!(rejected, [Outcome::Violated(Property::TermsIncrease); 3]);
}

#[test]
fn a_withdrawal_that_one_router_has_not_applied_excuses_no_other_router() {
    let routed = |are_replaced: &[bool]| outcome(Checker::new(BGP), SERVICE, &[(0, misrouted(are_replaced))]);
    assert_eq!(routed(&[true, true]), Outcome::Excused(Exception::UnappliedWithdrawal));
    assert_eq!([routed(&[false]), routed(&[true, false])], [Outcome::Violated(Property::NewestRouteWins); 2]);
}

#[test]
fn a_handover_leaves_a_gap_only_for_the_router_delay_and_only_if_med_does_not_decide() {
    let gap_until = |fabric, end| {
        let topology = Topology { fabric, router_delay: Duration::from_millis(50), schedule: Schedule::Planned, ..BGP };
        outcome(checker_with(topology, &[(FaultKind::Drain(0), 900, 9000)]), SERVICE, &taken_over(&[], end))
    };
    assert_eq!(gap_until(Fabric::LeafSpine, 1050), Outcome::Excused(Exception::HandoverGap));
    let rejected = [gap_until(Fabric::LeafSpine, 1051), gap_until(Fabric::Router, 1001)];
    assert_eq!(rejected, [Outcome::Violated(Property::ServedAgain); 2]);
}

#[test]
fn a_host_answers_until_its_address_expires_only_if_its_process_stops_while_it_is_replaced() {
    let overlap_until = |second_fault, end| {
        let checker = checker_with(ARP, &[(FaultKind::Kill(0), 1000, 9000), (second_fault, 500, 1500)]);
        outcome(checker, SERVICE, &taken_over(&[0, 1], end))
    };
    assert_eq!(overlap_until(FaultKind::DeadLink(0), 2300), Outcome::Passed);
    assert_eq!(overlap_until(FaultKind::DeadLink(0), 6000), Outcome::Excused(Exception::UnattendedHost));
    let rejected = [overlap_until(FaultKind::DeadLink(0), 6001), overlap_until(FaultKind::DeadLink(2), 2301)];
    assert_eq!(rejected, [Outcome::Violated(Property::OneOwner); 2]);
}

#[test]
fn only_an_arp_host_that_is_back_before_the_takeover_delays_it_until_its_lease_expires() {
    let served_at = |topology, back, end| {
        outcome(checker_with(topology, &[(FaultKind::PowerLoss(0), 1000, back)]), SERVICE, &taken_over(&[], end))
    };
    assert_eq!(served_at(ARP, 1699, 7080), Outcome::Excused(Exception::QuickReboot));
    let rejected = [served_at(ARP, 1699, 7081), served_at(ARP, 1700, 2000), served_at(BGP, 1699, 2000)];
    assert_eq!(rejected, [Outcome::Violated(Property::ServedAgain); 3]);
}

#[test]
fn a_node_withdraws_promptly_once_its_own_process_can_read_a_deletion() {
    let announced_until = |kind, informed_node, end| {
        let mut checker = checker_with(ARP, &[(kind, 500, 3000)]);
        checker.observe_announcers(Duration::ZERO, SERVICE, vec![0]);
        // A further event does not restart the time.
        for millis in [1000, 1050] {
            checker.note_delivery(Duration::from_millis(millis), informed_node, Some(&Services::default()));
        }
        checker.observe_announcers(Duration::from_millis(end), SERVICE, Vec::new());
        checker.violation.map(|violation| violation.property)
    };
    for (kind, limit) in [(FaultKind::DeadLink(0), 1100), (FaultKind::Pause(1), 1100), (FaultKind::Pause(0), 3100)] {
        assert_eq!(announced_until(kind, 0, limit), None);
        assert_eq!(announced_until(kind, 0, limit + 1), Some(Property::DeletionTakesEffect));
        assert_eq!(announced_until(kind, 1, limit + 1), None);
    }
}

#[test]
fn an_address_that_is_used_again_must_be_served_in_time_and_in_a_higher_term() {
    let served_at = |millis, term| {
        let mut checker = Checker::new(Topology { schedule: Schedule::Storm, ..ARP });
        checker.observe(Duration::ZERO, SERVICE, held_by(0, 7));
        checker.note_edit(&Services::default());
        checker.observe(Duration::from_secs(1), SERVICE, served_by(&[]));
        checker.note_edit(&Services::initial());
        outcome(checker, SERVICE, &[(60_000, served_by(&[])), (millis, held_by(1, term))])
    };
    assert_eq!(served_at(72_120, 8), Outcome::Passed);
    assert_eq!(served_at(72_121, 8), Outcome::Violated(Property::ServedAgain));
    assert_eq!(served_at(72_120, 7), Outcome::Violated(Property::TermsIncrease));
}

#[test]
fn policy_local_justifies_a_move_only_from_a_node_without_a_pod() {
    let moved_with = |pods: [usize; 2]| {
        let mut checker = checker_with(ARP, &[(FaultKind::ApiStall, 1000, 2000)]);
        checker.observe(Duration::ZERO, SERVICE, served_by(&[0]));
        let mut services = Services::initial();
        services.0[0].policy = Policy::Local;
        services.0[0].pods = pods.into();
        checker.note_edit(&services);
        outcome(checker, SERVICE, &[(3000, served_by(&[1]))])
    };
    assert_eq!([[1, 2], [0, 1]].map(moved_with), [Outcome::Passed, Outcome::Violated(Property::NoMoveWithoutCause)]);
}
