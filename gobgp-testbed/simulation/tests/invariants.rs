//! Runs the first seeds in `cargo test`; `gobgp-testbed/run test` runs many more. Also shows that the checker finds
//! each deliberate defect.

#![expect(clippy::panic, reason = "a test may panic, and says where")]

use std::ops::Range;

use vipcast_simulation::{Defect, Invariant, explain, run_seed};

fn first_failure(defect: Option<Defect>, mut seeds: Range<u64>) -> Option<u64> {
    seeds.find(|&seed| run_seed(seed, defect).is_err())
}

#[track_caller]
fn holds(seeds: Range<u64>) {
    if let Some(seed) = first_failure(None, seeds) {
        panic!("{}", explain(seed, None).unwrap_or_default());
    }
}

/// Whether one of the first thousand seeds violates this invariant with this defect, also after it is shrunk.
fn breaks(defect: Defect, invariant: Invariant) -> bool {
    let is_broken = |seed: &u64| run_seed(*seed, Some(defect)).is_err_and(|violation| violation.invariant == invariant);
    let explanation = (0..1000).find(is_broken).and_then(|seed| explain(seed, Some(defect)));
    explanation.is_some_and(|explanation| explanation.contains(&format!("({invariant:?})")))
}

#[test]
fn invariants_hold_in_the_first_seeds() {
    holds(0..500);
}

#[test]
fn invariants_hold_in_the_next_seeds() {
    holds(500..1000);
}

#[test]
fn without_med_a_stale_route_wins() {
    assert!(breaks(Defect::NoMedFence, Invariant::NewestRouteWins));
}

#[test]
fn without_the_as_path_fence_a_fabric_keeps_a_stale_route() {
    assert!(breaks(Defect::NoPathFence, Invariant::NewestRouteWins));
}

#[test]
fn a_standby_with_a_short_path_takes_the_traffic() {
    assert!(breaks(Defect::ShortStandbyPath, Invariant::NewestRouteWins));
}

#[test]
fn without_the_deadline_check_a_route_outlasts_its_entitlement() {
    assert!(breaks(Defect::NoUntilCheck, Invariant::WithdrawnByDeadline));
}

#[test]
fn counted_from_the_response_an_entitlement_ends_too_late() {
    assert!(breaks(Defect::UntilFromAnswer, Invariant::WithdrawnByDeadline));
}

#[test]
fn releasing_before_withdrawing_lets_two_nodes_advertise() {
    assert!(breaks(Defect::EmptyHandover, Invariant::SingleAdvertiser));
}

#[test]
fn a_stale_offer_takes_the_lease_from_its_holder() {
    assert!(breaks(Defect::StaleOffer, Invariant::LegitimateTakeover));
}

#[test]
fn without_a_handover_traffic_is_lost() {
    assert!(breaks(Defect::NoHandover, Invariant::Lossless));
}

#[test]
fn without_a_dwell_time_the_lease_flaps() {
    assert!(breaks(Defect::NoDwell, Invariant::MovesAreDamped));
}

#[test]
fn without_a_lifetime_two_kernels_have_the_address() {
    assert!(breaks(Defect::NoLifetime, Invariant::SingleBinding));
}

#[test]
fn restarted_members_that_vote_at_once_let_two_nodes_advertise() {
    assert!(breaks(Defect::MemberVotesAtOnce, Invariant::SingleAdvertiser));
}
