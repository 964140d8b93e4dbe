//! An unhealthy leader that knows no other vipcast.

use super::*;

const TERM: u64 = EPOCH + 1;

/// An unhealthy leader since 1.2 s that renewed at 11.0 s and knows no candidate. Its dwell time ends at 11.2 s.
fn unhealthy_leader() -> Elector {
    let mut e = holder();
    e.set_candidates(at(1500), OtherCandidates { are_unknown: true, ..OtherCandidates::default() });
    e.set_health(at(2000), NodeHealth::Unhealthy);
    assert_eq!(actions(&mut e), []);
    for (attempt, sent) in (3..).zip([3000, 5000, 7000, 9000, 11_000]) {
        let renewal = ours(7 + attempt, TERM, 1000, sent, 0);
        let done = with_version(renewal.clone(), 8 + attempt);
        assert_eq!(timeout(&mut e, sent), [update(attempt, renewal)]);
        handle(&mut e, sent + 50, write_response(attempt, done));
    }
    assert_eq!((e.leadership(ms(11_199)), e.next_deadline()), (held(21_000, TERM), Some(ms(11_200))));
    e
}

/// The empty record after [`unhealthy_leader`].
fn emptied(v: u64, renewed: u64) -> Record {
    let mut record = ours(v, TERM, renewed, renewed, 0);
    record.spec.holder = Some(String::new());
    record.spec.duration_seconds = Some(1);
    record
}

fn yields() -> Action {
    report(Event::Lost(Loss::Yielding))
}

#[test]
fn unhealthy_leader_withdraws_releases_and_campaigns_after_recovery() {
    let mut e = unhealthy_leader();
    assert_eq!(timeout(&mut e, 11_200), [yields()]);
    assert_eq!((e.leadership(ms(11_200)), e.next_deadline()), (no_leader(), Some(ms(12_200))));
    e.record_withdrawal(at(11_300));
    let free = emptied(15, 12_300);
    assert_eq!(actions(&mut e), [update(8, free.clone())]);
    assert_eq!(handle(&mut e, 11_350, write_response(8, with_version(free.clone(), 16))), [report(Event::Yielded)]);
    // While unhealthy, it claims only a lease that has long been vacant, and then keeps it.
    assert_eq!((e.next_deadline(), e.leadership(ms(11_350))), (Some(ms(41_350)), no_leader()));
    let mut last = e.clone();
    let claim = timeout(&mut last, 41_350);
    let [Action::Update { record, .. }] = &claim[..] else { panic!("{claim:?}") };
    handle(&mut last, 41_350, write_response(9, with_version(record.clone(), 17)));
    assert_eq!((last.yield_at(), last.next_deadline()), (None, Some(ms(43_350))));
    e.set_health(at(20_000), NodeHealth::Healthy);
    let mut claim = ours(16, EPOCH + 20, 20_000, 20_000, 1);
    claim.spec.acquire_time = Some(wall(20_000));
    assert_eq!(actions(&mut e), [update(9, claim)]);
}

#[test]
fn lease_is_released_after_a_second_even_if_a_vip_stays_bound() {
    let mut e = unhealthy_leader();
    assert_eq!(timeout(&mut e, 11_200), [yields()]);
    assert_eq!(timeout(&mut e, 12_199), []);
    assert_eq!(timeout(&mut e, 12_200), [update(8, emptied(15, 12_200))]);
    // The release is retried until it is confirmed, even beyond the entitlement.
    assert_eq!(handle(&mut e, 22_000, failed(8)), [update(9, emptied(15, 22_000))]);
}

#[test]
fn yielding_leader_follows_a_new_holder() {
    let mut e = unhealthy_leader();
    timeout(&mut e, 11_200);
    let theirs = record(16, "go", 15, 11_250);
    let new = report(Event::NewHolder { holder: Some("go".to_owned()) });
    assert_eq!(handle(&mut e, 11_300, watch_event(theirs)), [new]);
    e.record_withdrawal(at(11_400));
    assert_eq!((actions(&mut e), e.leadership(ms(11_400))), (vec![], follower("go", 26_300)));
}

#[test]
fn late_renewal_does_not_restore_the_leadership() {
    let renewal = ours(15, TERM, 1000, 13_000, 0);
    let mut late = unhealthy_leader();
    late.set_candidates(at(11_100), OtherCandidates { are_unknown: false, ..OtherCandidates::default() });
    assert_eq!(timeout(&mut late, 13_000), [update(8, renewal.clone())]);
    late.set_candidates(at(13_100), OtherCandidates { are_unknown: true, ..OtherCandidates::default() });
    // It yields after the response, because only one request is in flight at a time.
    assert_eq!((actions(&mut late), late.leadership(ms(13_100))), (vec![], held(21_000, TERM)));
    assert_eq!(handle(&mut late, 14_900, failed(8)), [yields()]);
    assert_eq!(handle(&mut late, 14_950, watch_event(with_version(renewal, 16))), []);
    assert_eq!(late.leadership(ms(14_950)), no_leader());
}

#[test]
fn leader_does_not_yield_with_a_known_candidate_or_another_fault() {
    let mut e = unhealthy_leader();
    e.set_candidates(at(11_100), OtherCandidates { are_unknown: false, ..OtherCandidates::default() });
    let renewal = |attempt| update(attempt, ours(15, TERM, 1000, 13_000, 0));
    assert_eq!((timeout(&mut e, 13_000), e.leadership(ms(13_000))), (vec![renewal(8)], held(21_000, TERM)));
    for health in
        [NodeHealth::Unknown, NodeHealth::Healthy, NodeHealth::Starting, NodeHealth::Disconnected, NodeHealth::Drained]
    {
        let mut e = unhealthy_leader();
        e.set_health(at(11_100), health);
        assert_eq!((timeout(&mut e, 13_000), e.leadership(ms(13_000))), (vec![renewal(8)], held(21_000, TERM)));
    }
}

#[test]
fn shutdown_while_yielding_releases_the_lease_once() {
    let mut e = unhealthy_leader();
    timeout(&mut e, 11_200);
    e.hand_over(at(11_250));
    assert_eq!(actions(&mut e), [report(Event::HandedOver { to: None })]);
    e.record_withdrawal(at(11_300));
    let free = emptied(15, 12_300);
    assert_eq!(actions(&mut e), [update(8, free.clone())]);
    e.release(at(11_310));
    let done = report(Event::Released { was_held: true });
    assert_eq!(handle(&mut e, 11_350, write_response(8, with_version(free, 16))), [done]);
}

#[test]
fn after_an_outage_of_the_store_the_other_candidates_get_time_to_reappear() {
    let mut e = holder();
    e.set_health(at(2000), NodeHealth::Unhealthy);
    timeout(&mut e, 3000);
    assert_eq!(timeout(&mut e, 11_000), [report(Event::Lost(Loss::Expired))]);
    e.set_candidates(at(27_000), OtherCandidates { are_unknown: true, ..OtherCandidates::default() });
    let renewal = ours(10, TERM, 1000, 40_000, 0);
    assert_eq!(handle(&mut e, 40_000, failed(3)), [update(4, renewal.clone())]);
    let became = report(Event::BecameHolder { term: TERM });
    assert_eq!(handle(&mut e, 40_100, write_response(4, with_version(renewal, 12))), [became]);
    assert_eq!(e.yield_at(), Some(ms(50_100)));
}

#[test]
fn a_node_that_has_yielded_keeps_the_long_delay_until_it_recovers() {
    let mut e = unhealthy_leader();
    e.situation.impairment = Some(HealthImpairment::CheckTimedOut);
    timeout(&mut e, 11_200);
    timeout(&mut e, 12_200);
    assert_eq!(handle(&mut e, 12_300, write_response(8, emptied(16, 12_200))), [report(Event::Yielded)]);
    assert_eq!(e.next_deadline(), Some(ms(42_300)));
    e.set_health(at(13_000), NodeHealth::Disconnected);
    e.set_health(at(14_000), NodeHealth::Unhealthy);
    assert_eq!(e.next_deadline(), Some(ms(22_300)));
}

#[test]
fn a_withdrawal_counts_in_the_observation_that_yields_but_not_before() {
    let mut e = unhealthy_leader();
    e.record_withdrawal(at(11_200));
    assert_eq!(actions(&mut e), [yields(), update(8, emptied(15, 12_200))]);

    let mut e = unhealthy_leader();
    e.record_withdrawal(at(11_100));
    assert_eq!((timeout(&mut e, 11_200), e.next_deadline()), (vec![yields()], Some(ms(12_200))));
}
