//! Planned handover on both sides, and the eligibility to claim.

use super::*;

const TERM_A: u64 = EPOCH + 1;

fn with_annotations(mut record: Record, annotations: &[(&str, String)]) -> Record {
    record.annotations.extend(annotations.iter().map(|(key, text)| ((*key).to_owned(), text.clone())));
    record
}

fn candidate(node: &str, instance: &str) -> Candidate {
    Candidate { node: node.to_owned(), instance: instance.to_owned() }
}

/// This node's renewal, sent at `renewed`, that offers the lease to a process.
fn offering(v: u64, renewed: u64, to: &str) -> Record {
    with_annotations(ours(v, TERM_A, 1000, renewed, 0), &[(OFFER, format!("{TERM_A} {} {to}", wall(renewed).0))])
}

/// The record of node-b after it has accepted this node's offer.
fn taken(v: u64, renewed: u64, acknowledged: bool) -> Record {
    let term = TERM_A + 5;
    let record = marked(record(v, "node-b", 15, renewed), "b1", term);
    let from = (FROM, format!("{TERM_A} a1"));
    match acknowledged {
        true => with_annotations(record, &[from, (ACKNOWLEDGED, term.to_string())]),
        false => with_annotations(record, &[from]),
    }
}

fn ending(until: u64) -> Leadership {
    Leadership::Held {
        until: ms(until),
        term: TERM_A,
        attributes: FenceAttributes::BEST,
        successor: Some("node-b".to_owned()),
    }
}

fn offered(to: &str) -> Action {
    report(Event::Offered { to: to.to_owned() })
}

fn over(to: Option<&str>) -> Action {
    report(Event::HandedOver { to: to.map(str::to_owned) })
}

fn new_holder(name: &str) -> Action {
    report(Event::NewHolder { holder: Some(name.to_owned()) })
}

/// A leader that shuts down. Its offer to node-b, sent at 2.0 s, is confirmed as version 11.
fn leaving() -> Elector {
    let mut e = holder();
    e.set_candidates(at(1500), healthy_candidates(&[candidate("node-b", "b1")]));
    assert_eq!(actions(&mut e), []);
    e.hand_over(at(2000));
    let offer = offering(10, 2000, "b1");
    assert_eq!(actions(&mut e), [update(3, offer.clone())]);
    assert_eq!(handle(&mut e, 2100, write_response(3, with_version(offer, 11))), [offered("node-b")]);
    e
}

#[test]
fn old_leader_announces_until_shortly_after_the_acknowledgement() {
    let mut e = leaving();
    assert_eq!(e.leadership(ms(2100)), held(12_000, TERM_A));
    let hands_over = report(Event::HandingOver { to: "node-b".to_owned() });
    assert_eq!(handle(&mut e, 2200, watch_event(taken(12, 2150, false))), [hands_over, new_holder("node-b")]);
    assert_eq!(e.leadership(ms(2200)), ending(12_000));
    assert_eq!(handle(&mut e, 2300, watch_event(taken(13, 2250, true))), []);
    assert_eq!(e.leadership(ms(2300)), ending(3050));
    assert_eq!(e.next_deadline(), Some(ms(3050)));
    // A later renewal does not lengthen it.
    assert_eq!(handle(&mut e, 2500, watch_event(taken(14, 2450, true))), []);
    assert_eq!(timeout(&mut e, 3049), []);
    let lost = report(Event::Lost(Loss::HandedOver { to: "node-b".to_owned(), acknowledged: true }));
    assert_eq!(timeout(&mut e, 3050), [lost, over(Some("node-b"))]);
    assert_eq!(e.leadership(ms(3050)), follower("node-b", 17_500));
    assert_eq!(e.next_deadline(), None);
}

#[test]
fn the_renewal_after_a_slow_offer_leaves_the_successor_time_to_accept() {
    for (confirmed_at, renewal_at) in [(2100, 4000), (3500, 4000), (3900, 4400), (5000, 5500)] {
        let mut e = holder();
        e.set_candidates(at(1500), healthy_candidates(&[candidate("node-b", "b1")]));
        e.hand_over(at(2000));
        let offer = offering(10, 2000, "b1");
        assert_eq!(actions(&mut e), [update(3, offer.clone())]);
        assert_eq!(handle(&mut e, confirmed_at, write_response(3, with_version(offer, 11))), [offered("node-b")]);
        assert_eq!(e.next_deadline(), Some(ms(renewal_at)));
    }
}

#[test]
fn overlap_without_an_acknowledgement_ends_with_the_entitlement() {
    let mut e = leaving();
    handle(&mut e, 2200, watch_event(taken(12, 2150, false)));
    assert_eq!(timeout(&mut e, 11_999), []);
    let lost = report(Event::Lost(Loss::HandedOver { to: "node-b".to_owned(), acknowledged: false }));
    assert_eq!(timeout(&mut e, 12_000), [lost, over(Some("node-b"))]);
}

#[test]
fn third_holder_ends_the_handover_at_once() {
    let others = [
        watch_event(record(13, "node-c", 15, 2250)),
        watch_event(marked(taken(13, 2250, true), "b2", TERM_A + 6)),
        deletion(13),
    ];
    for other in others {
        let mut e = leaving();
        handle(&mut e, 2200, watch_event(taken(12, 2150, false)));
        let lost = report(Event::Lost(Loss::HandedOver { to: "node-b".to_owned(), acknowledged: false }));
        assert_eq!(handle(&mut e, 2300, other)[..2], [lost, over(Some("node-b"))]);
        assert!(matches!(e.leadership(ms(2300)), Leadership::Follower { .. }));
    }
}

#[test]
fn takeover_without_an_offer_ends_the_term_at_once() {
    let unrelated = [
        marked(record(12, "node-b", 15, 2150), "b1", TERM_A + 5),
        with_annotations(taken(12, 2150, true), &[(FROM, format!("{} a1", TERM_A - 1))]),
        with_annotations(taken(12, 2150, true), &[(FROM, format!("{TERM_A} a2"))]),
        marked(taken(12, 2150, true), "b1", TERM_A),
    ];
    for other in unrelated {
        let mut e = leaving();
        let lost = report(Event::Lost(Loss::Taken { by: Some("node-b".to_owned()) }));
        assert_eq!(handle(&mut e, 2200, watch_event(other)), [lost, new_holder("node-b"), over(None)]);
        assert_eq!(e.leadership(ms(2200)), follower("node-b", 17_200));
    }
}

#[test]
fn unaccepted_offer_moves_to_the_next_candidate() {
    let mut e = leaving();
    e.set_candidates(at(2500), healthy_candidates(&[candidate("node-b", "b1"), candidate("node-c", "c1")]));
    assert_eq!(actions(&mut e), []);
    let offer = offering(11, 4000, "c1");
    assert_eq!(timeout(&mut e, 4000), [update(4, offer.clone())]);
    assert_eq!(handle(&mut e, 4000, write_response(4, with_version(offer, 12))), [offered("node-c")]);
    let renewal = ours(12, TERM_A, 1000, 6000, 0);
    assert_eq!(timeout(&mut e, 6000), [update(5, renewal.clone())]);
    assert_eq!(handle(&mut e, 6100, write_response(5, with_version(renewal, 13))), [over(None)]);
    // The lease is renewed until it is released.
    assert_eq!(e.leadership(ms(6100)), held(16_000, TERM_A));
    assert_eq!(e.next_deadline(), Some(ms(8000)));
}

#[test]
fn shutdown_without_candidates_does_not_wait() {
    let mut e = holder();
    e.hand_over(at(2000));
    assert_eq!(actions(&mut e), [over(None)]);
    assert_eq!(e.leadership(ms(2000)), held(11_000, TERM_A));

    let mut e = elector();
    timeout(&mut e, 0);
    e.hand_over(at(100));
    assert_eq!(handle(&mut e, 200, read_response(1, None)), [over(None)]);
    assert_eq!(e.next_deadline(), None);
}

#[test]
fn shutdown_waits_two_retry_periods_at_most_to_write_an_offer() {
    let mut e = holder();
    e.set_candidates(at(1500), healthy_candidates(&[candidate("node-b", "b1")]));
    e.hand_over(at(2000));
    let requested = |attempt, when| update(attempt, offering(10, when, "b1"));
    assert_eq!(actions(&mut e), [requested(3, 2000)]);
    assert_eq!(handle(&mut e, 4000, failed(3)), [requested(4, 4000)]);
    let renewal = update(5, ours(10, TERM_A, 1000, 6000, 0));
    assert_eq!(handle(&mut e, 6000, failed(4)), [over(None), renewal]);
    assert_eq!(e.leadership(ms(6000)), held(11_000, TERM_A));
}

#[test]
fn an_unhealthy_leader_hands_over_at_once_unless_the_lease_store_has_stalled() {
    for (response, expected) in [(3100, 3200), (5000, 10_000)] {
        let mut e = holder();
        let renewal = ours(10, TERM_A, 1000, 3000, 0);
        assert_eq!(timeout(&mut e, 3000), [update(3, renewal.clone())]);
        let mut pending = handle(&mut e, response, write_response(3, with_version(renewal, 11)));
        e.set_candidates(at(response), healthy_candidates(&[candidate("node-b", "b1")]));
        e.set_health(at(response + 100), NodeHealth::Unhealthy);
        let offered_at = (response + 100..12_000).step_by(100).find(|now| {
            pending.extend(timeout(&mut e, *now));
            for action in std::mem::take(&mut pending) {
                if let Action::Update { attempt, record } = action {
                    handle(&mut e, *now, write_response(attempt.0, with_version(record, attempt.0 + 8)));
                }
            }
            e.is_ending()
        });
        assert_eq!(offered_at, Some(expected));
    }
}

#[test]
fn after_repeated_moves_an_unhealthy_leader_waits_for_its_dwell_time_and_for_a_healthy_candidate() {
    let mut e = holder();
    for node in ["node-b", "node-c", "node-a"] {
        e.damping.record_holder(ms(1200), node);
    }
    e.set_health(at(1500), NodeHealth::Unhealthy);
    assert_eq!(e.next_deadline(), Some(ms(3000)));
    assert_eq!(e.leadership(ms(1500)), held(11_000, TERM_A));
    e.set_candidates(at(1600), healthy_candidates(&[candidate("node-b", "b1")]));
    assert_eq!(actions(&mut e), []);
    let mut version = 10;
    for (attempt, when) in [(3, 3000), (4, 5000), (5, 7000), (6, 9000), (7, 11_000)] {
        let renewal = ours(version, TERM_A, 1000, when, 0);
        assert_eq!(timeout(&mut e, when), [update(attempt, renewal.clone())]);
        version += 1;
        assert_eq!(handle(&mut e, when, write_response(attempt, with_version(renewal, version))), []);
    }
    // It was taken at 1.2 s.
    assert_eq!(e.next_deadline(), Some(ms(11_200)));
    // In a later second than the renewal before.
    let offer = offering(version, 12_200, "b1");
    assert_eq!(timeout(&mut e, 11_200), [update(8, offer.clone())]);
    handle(&mut e, 11_200, write_response(8, with_version(offer, 16)));
    assert_eq!(timeout(&mut e, 13_200), [update(9, offering(16, 13_200, "b1"))]);
    assert_eq!(e.leadership(ms(13_200)), held(21_200, TERM_A));
}

#[test]
fn only_an_unhealthy_leader_repeats_an_unanswered_offer_in_every_renewal() {
    let after_dwell_time = vec![(3000, "node-b"), (5000, "node-c"), (15_000, "node-b")];
    let in_turn = (3000..=15_000).step_by(2000).zip(["node-b", "node-c"].into_iter().cycle()).collect();
    for (health, expected) in [
        (NodeHealth::Unhealthy, in_turn),
        (NodeHealth::Disconnected, after_dwell_time.clone()),
        (NodeHealth::Drained, after_dwell_time),
    ] {
        let mut e = holder();
        e.set_candidates(at(1500), healthy_candidates(&[candidate("node-b", "b1"), candidate("node-c", "c1")]));
        e.requests.pause_until(ms(3000));
        e.set_health(at(2900), health);
        let expected: Vec<_> = expected.into_iter().map(|(when, node)| (when, offered(node))).collect();
        assert_eq!(offers_until(&mut e, 15_000), expected, "{health:?}");

        e.set_health(at(15_100), NodeHealth::Healthy);
        assert_eq!(offers_until(&mut e, 40_000), [], "{health:?}");
    }
}

#[test]
fn a_drained_holder_hands_over_at_once_and_claims_nothing_after() {
    let mut e = holder();
    e.set_candidates(at(1500), healthy_candidates(&[candidate("node-b", "b1")]));
    e.set_health(at(1600), NodeHealth::Drained);
    assert_eq!(actions(&mut e), [update(3, offering(10, 2600, "b1"))]);
    handle(&mut e, 1700, write_response(3, offering(11, 2600, "b1")));
    handle(&mut e, 1800, watch_event(taken(12, 1750, true)));
    assert_eq!(e.leadership(ms(1800)), ending(2550));
    assert_eq!(timeout(&mut e, 2550).len(), 1);
    assert_eq!(timeout(&mut e, 60_000), []);
    assert_eq!(e.next_deadline(), None);
    // It claims again once the drain ends.
    e.set_health(at(60_000), NodeHealth::Healthy);
    let mut claim = ours(12, EPOCH + 60, 60_000, 60_000, 4);
    claim.annotations.retain(|key, _| key != ACKNOWLEDGED && key != FROM);
    assert_eq!(actions(&mut e), [update(4, claim)]);
}

/// Another holder's offer to a process, in term 7.
fn offer_of_b(v: u64, renewed: u64, to: &str) -> Record {
    let offer = format!("7 {} {to}", wall(renewed).0);
    with_annotations(marked(record(v, "node-b", 15, renewed), "b1", 7), &[(OFFER, offer)])
}

/// The claim that accepts `offer_of_b`.
fn claim_from_b(v: u64, when: u64) -> Record {
    with_annotations(ours(v, EPOCH + when / 1000, when, when, 4), &[(FROM, "7 b1".to_owned())])
}

#[test]
fn an_offer_is_taken_at_once_and_acknowledged_when_the_routes_are_out() {
    let mut e = elector();
    timeout(&mut e, 0);
    handle(&mut e, 0, read_response(1, Some(record(10, "node-b", 15, 0))));
    let claim = claim_from_b(11, 3000);
    assert_eq!(handle(&mut e, 3000, watch_event(offer_of_b(11, 2900, "a1"))), [update(2, claim.clone())]);
    let became = report(Event::BecameHolder { term: EPOCH + 3 });
    let took = report(Event::TookOver { from: "b1".to_owned() });
    assert_eq!(handle(&mut e, 3100, write_response(2, with_version(claim.clone(), 12))), [became, took]);
    assert_eq!(e.leadership(ms(3100)), held(13_000, EPOCH + 3));
    // An announcement in an earlier term does not count.
    e.record_announcement(at(3150), EPOCH + 2);
    assert_eq!(actions(&mut e), []);
    e.record_announcement(at(3200), EPOCH + 3);
    let mut renewal = with_annotations(with_version(claim, 12), &[(ACKNOWLEDGED, (EPOCH + 3).to_string())]);
    renewal.spec.renew_time = Some(wall(4200));
    assert_eq!(actions(&mut e), [update(3, renewal.clone())]);
    assert_eq!(handle(&mut e, 3300, write_response(3, with_version(renewal, 13))), []);
    // After the acknowledgement, renewals return to their regular schedule.
    e.record_announcement(at(3400), EPOCH + 3);
    assert_eq!(actions(&mut e), []);
    assert_eq!(e.next_deadline(), Some(ms(5200)));
}

#[test]
fn an_unhealthy_new_leader_hands_over_once_its_predecessor_has_stopped() {
    for (acknowledged_at, expected) in [(None, 4600), (Some(3300), 4050), (Some(4400), 4600)] {
        let mut e = elector();
        timeout(&mut e, 0);
        handle(&mut e, 0, read_response(1, Some(record(10, "node-b", 15, 0))));
        handle(&mut e, 3000, watch_event(offer_of_b(11, 2900, "a1")));
        let claim = with_version(claim_from_b(11, 3000), 12);
        handle(&mut e, 3100, write_response(2, claim.clone()));
        let now = acknowledged_at.unwrap_or(3100);
        if acknowledged_at.is_some() {
            e.record_announcement(at(now), EPOCH + 3);
            let [Action::Update { record, .. }] = &actions(&mut e)[..] else { panic!("no acknowledgement") };
            handle(&mut e, now, write_response(3, with_version(record.clone(), 13)));
        }
        e.set_candidates(at(now), healthy_candidates(&[candidate("node-c", "c1")]));
        e.set_health(at(now), NodeHealth::Unhealthy);
        assert_eq!((actions(&mut e), e.next_deadline()), (vec![], Some(ms(expected))));
    }
}

/// The watch confirms the claim before the response does, and the routes are advertised in between.
#[test]
fn late_response_does_not_cancel_the_acknowledgement() {
    let mut e = elector();
    timeout(&mut e, 0);
    handle(&mut e, 0, read_response(1, Some(record(10, "node-b", 15, 0))));
    let claim = claim_from_b(11, 3000);
    assert_eq!(handle(&mut e, 3000, watch_event(offer_of_b(11, 2900, "a1"))), [update(2, claim.clone())]);
    let claim = with_version(claim, 12);
    assert_eq!(handle(&mut e, 3100, watch_event(claim.clone())).len(), 2);
    e.record_announcement(at(3110), EPOCH + 3);
    assert_eq!(actions(&mut e), []);
    let mut renewal = with_annotations(claim.clone(), &[(ACKNOWLEDGED, (EPOCH + 3).to_string())]);
    renewal.spec.renew_time = Some(wall(4200));
    assert_eq!(handle(&mut e, 3200, write_response(2, claim)), [update(3, renewal)]);
}

/// The same order for an offer.
#[test]
fn an_offer_that_the_watch_showed_first_is_reported_once() {
    let mut e = holder();
    e.set_candidates(at(1500), healthy_candidates(&[candidate("node-b", "b1")]));
    e.hand_over(at(2000));
    let offer = offering(10, 2000, "b1");
    assert_eq!(actions(&mut e), [update(3, offer.clone())]);
    let offer = with_version(offer, 11);
    assert_eq!(handle(&mut e, 2050, watch_event(offer.clone())), [offered("node-b")]);
    assert_eq!(handle(&mut e, 2100, write_response(3, offer)), []);
}

#[test]
fn lease_can_return_before_the_handover_ends() {
    let mut e = holder();
    e.set_candidates(at(1500), healthy_candidates(&[candidate("node-b", "b1")]));
    e.set_health(at(1600), NodeHealth::Drained);
    actions(&mut e);
    handle(&mut e, 1700, write_response(3, offering(11, 2000, "b1")));
    handle(&mut e, 1800, watch_event(taken(12, 1750, true)));
    assert_eq!(e.leadership(ms(1800)), ending(2550));
    e.set_health(at(1900), NodeHealth::Healthy);
    let back = with_annotations(taken(13, 1950, true), &[(OFFER, format!("{} {} a1", TERM_A + 5, wall(1950).0))]);
    let requested = handle(&mut e, 2000, watch_event(back));
    let [Action::Update { attempt: Attempt(4), record: claim }] = &requested[..] else { panic!("{requested:?}") };
    let term = TERM_A + 6;
    let ended = report(Event::Lost(Loss::HandedOver { to: "node-b".to_owned(), acknowledged: true }));
    let events = [ended, report(Event::BecameHolder { term }), report(Event::TookOver { from: "b1".to_owned() })];
    assert_eq!(handle(&mut e, 2100, write_response(4, with_version(claim.clone(), 14))), events);
    assert_eq!(e.leadership(ms(2100)), held(12_000, term));
    assert_eq!(timeout(&mut e, 2550), []);
}

#[test]
fn offer_for_another_process_or_record_is_ignored() {
    let mut renewed = offer_of_b(11, 2900, "a1");
    renewed.spec.renew_time = Some(wall(2950));
    let mut released = offer_of_b(11, 2900, "a1");
    released.spec.holder = Some("node-c".to_owned());
    released.annotations.insert(TERM.to_owned(), "8".to_owned());
    for stale in [renewed, released, offer_of_b(11, 2900, "a0"), offer_of_b(11, 2900, "b1")] {
        let mut e = elector();
        timeout(&mut e, 0);
        handle(&mut e, 0, read_response(1, Some(record(10, "node-b", 15, 0))));
        let writes =
            handle(&mut e, 3000, watch_event(stale)).into_iter().filter(|a| !matches!(a, Action::Report(_))).count();
        assert_eq!(writes, 0);
        assert_eq!(e.next_deadline(), Some(ms(18_000)));
    }
}

#[test]
fn offer_in_a_restored_record_is_ignored() {
    let mut e = elector();
    timeout(&mut e, 0);
    handle(&mut e, 0, read_response(1, Some(record(20, "node-c", 15, 0))));
    assert_eq!(handle(&mut e, 3000, watch_event(offer_of_b(11, 2900, "a1"))), [get(2)]);
    assert_eq!(handle(&mut e, 3000, read_response(2, Some(offer_of_b(11, 2900, "a1")))), [new_holder("node-b")]);
    assert_eq!(e.next_deadline(), Some(ms(18_000)));
}

#[test]
fn unhealthy_node_declines_an_offer() {
    let unhealthy = [
        NodeHealth::Unknown,
        NodeHealth::Starting,
        NodeHealth::Disconnected,
        NodeHealth::Unhealthy,
        NodeHealth::Drained,
    ];
    for health in unhealthy {
        let mut e = elector();
        e.set_health(at(0), health);
        actions(&mut e);
        handle(&mut e, 0, read_response(1, Some(record(10, "node-b", 15, 0))));
        assert_eq!(handle(&mut e, 3000, watch_event(offer_of_b(11, 2900, "a1"))), []);
    }
}

#[test]
fn last_resorts_claim_in_order_disconnected_drained_unhealthy() {
    for (health, from) in
        [(NodeHealth::Disconnected, 19_000), (NodeHealth::Drained, 23_000), (NodeHealth::Unhealthy, 45_000)]
    {
        let mut e = elector();
        e.set_health(at(0), health);
        actions(&mut e);
        handle(&mut e, 0, read_response(1, Some(record(10, "node-b", 15, 0))));
        assert_eq!(e.next_deadline(), Some(ms(from)));
        e.set_candidates(at(100), healthy_candidates(&[candidate("node-c", "c1")]));
        assert_eq!(e.next_deadline(), None);
        e.set_candidates(at(200), healthy_candidates(&[]));
        assert_eq!(timeout(&mut e, from - 1), []);
        assert_eq!(timeout(&mut e, from).len(), 1);
    }
}

/// A follower of node-b, whose lease expires at 15 s.
fn impaired_follower(health: NodeHealth, impairment: Option<HealthImpairment>) -> Elector {
    let mut e = elector();
    e.situation.impairment = impairment;
    e.set_health(at(0), health);
    actions(&mut e);
    handle(&mut e, 0, read_response(1, Some(marked(record(10, "node-b", 15, 0), "b1", 7))));
    e
}

#[test]
fn a_node_that_has_only_timed_out_claims_after_five_retry_periods() {
    for (impairment, healthy, expected) in [
        (HealthImpairment::CheckTimedOut, vec![], Some(25_000)),
        (HealthImpairment::CheckTimedOut, vec![candidate("node-b", "b1")], Some(25_000)),
        (HealthImpairment::CheckTimedOut, vec![candidate("node-b", "b2")], None),
        (HealthImpairment::CheckTimedOut, vec![candidate("node-c", "c1")], None),
        (HealthImpairment::CheckFailed, vec![], Some(45_000)),
        (HealthImpairment::CheckFailed, vec![candidate("node-b", "b1")], None),
    ] {
        let mut e = impaired_follower(NodeHealth::Unhealthy, Some(impairment));
        e.set_candidates(at(100), healthy_candidates(&healthy));
        assert_eq!(e.next_deadline(), expected.map(ms), "{impairment:?} {healthy:?}");
    }
}

#[test]
fn a_worker_claims_one_lease_duration_after_an_unhealthy_control_plane_node() {
    for (is_worker, from) in [(false, 45_000), (true, 60_000)] {
        let mut e = elector();
        e.situation.is_worker = is_worker;
        e.set_health(at(0), NodeHealth::Unhealthy);
        actions(&mut e);
        handle(&mut e, 0, read_response(1, Some(record(10, "node-b", 15, 0))));
        assert_eq!(e.next_deadline(), Some(ms(from)));
        assert_eq!(timeout(&mut e, from - 1), []);
        assert_eq!(timeout(&mut e, from).len(), 1);
    }
}

#[test]
fn nothing_is_claimed_before_the_first_check() {
    let mut e = elector();
    e.set_health(at(0), NodeHealth::Unknown);
    actions(&mut e);
    assert_eq!(handle(&mut e, 0, read_response(1, None)), []);
    assert_eq!(e.next_deadline(), None);
    e.set_health(at(500), NodeHealth::Healthy);
    assert_eq!(actions(&mut e), [create(2, ours(0, EPOCH, 500, 500, 0))]);
}

#[test]
fn a_killed_holder_resumes_its_lease_once_a_minute() {
    let predecessor = marked(record(10, "node-a", 15, 0), "a0", 7);
    let mut e = elector();
    timeout(&mut e, 1000);
    let claim = resumed(ours(10, EPOCH + 1, 0, 1000, 3));
    assert_eq!(handle(&mut e, 1000, read_response(1, Some(predecessor))), [update(2, claim.clone())]);
    handle(&mut e, 1000, write_response(2, with_version(claim.clone(), 11)));
    // The mark stays for a minute.
    let mut renewal = with_version(claim, 11);
    renewal.spec.renew_time = Some(wall(3000));
    assert_eq!(timeout(&mut e, 3000), [update(3, renewal.clone())]);
    handle(&mut e, 3000, write_response(3, with_version(renewal.clone(), 12)));
    let mut later = with_version(renewal.clone(), 12);
    later.annotations.remove(RESUMED);
    later.spec.renew_time = Some(wall(61_000));
    let requested = timeout(&mut e, 61_000);
    assert_eq!(requested, [report(Event::Lost(Loss::Expired)), update(4, later)]);

    // A process that starts within that minute waits for the lease to expire.
    let mut e = elector();
    timeout(&mut e, 5000);
    assert_eq!(handle(&mut e, 5000, read_response(1, Some(with_version(renewal, 13)))), []);
    assert_eq!(e.leadership(ms(5000)), no_leader());
    assert_eq!(e.next_deadline(), Some(ms(20_000)));
}

/// Sets healthy candidates with these priorities. Those named in `failback` request it after 20 s.
fn rank(e: &mut Elector, when: u64, all: &[(&Candidate, u8)], failback: &[&str]) {
    use crate::election::priority::HealthyCandidate;
    use vipcast_settings::Priority;

    let contenders = all.iter().map(|&(candidate, value)| {
        let failback = failback.contains(&candidate.node.as_str()).then_some(Duration::from_secs(20));
        HealthyCandidate {
            candidate,
            priority: Priority { value, failback },
            sessions: 0,
            acknowledges_heartbeats: true,
            lease_written_at: None,
        }
    });
    e.situation.ranking = e.situation.ranking.updated(ms(when), 100, 0, &contenders.collect::<Vec<_>>());
    e.set_candidates(at(when), healthy_candidates(&all.iter().map(|(one, _)| (*one).clone()).collect::<Vec<_>>()));
}

/// Confirms every renewal until `end`, and returns the offers with their times.
fn offers_until(e: &mut Elector, end: u64) -> Vec<(u64, Action)> {
    let mut offers = Vec::new();
    while let Some(when) = e.next_deadline().filter(|when| *when <= ms(end)) {
        let when = u64::try_from(when.since_boot().as_millis()).unwrap();
        let [Action::Update { attempt, record }] = &timeout(e, when)[..] else { panic!("no renewal at {when}") };
        let reports = handle(e, when, write_response(attempt.0, with_version(record.clone(), when)));
        offers.extend(reports.into_iter().map(|report| (when, report)));
    }
    offers
}

#[test]
fn a_healthy_leader_fails_back_after_the_delay_and_only_to_a_node_that_asks() {
    let b = candidate("node-b", "b1");
    let c = candidate("node-c", "c1");
    let mut e = holder();
    rank(&mut e, 1500, &[(&b, 200), (&c, 150)], &[]);
    assert_eq!(offers_until(&mut e, 60_000), []);
    rank(&mut e, 60_000, &[(&b, 200), (&c, 150)], &["node-c"]);
    assert_eq!(offers_until(&mut e, 95_000), [(80_000, offered("node-c")), (90_000, offered("node-c"))]);
    rank(&mut e, 95_000, &[(&b, 100), (&c, 50)], &["node-b", "node-c"]);
    assert_eq!(offers_until(&mut e, 150_000), []);
}

#[test]
fn an_expired_lease_is_left_briefly_to_each_higher_priority_except_its_holder() {
    let all = ["node-b", "node-c", "node-d", "node-e"].map(|node| candidate(node, node));
    let claim_at = |count| {
        let mut e = elector();
        handle(&mut e, 1000, watch_event(record(10, "node-b", 15, 1000)));
        rank(&mut e, 1000, &all.iter().take(count).map(|one| (one, 200)).collect::<Vec<_>>(), &[]);
        e.next_deadline().unwrap().since_boot().as_millis()
    };
    assert_eq!([0, 1, 2, 3, 4].map(claim_at), [16_000, 16_000, 16_666, 17_333, 17_333]);
}

fn for_degraded_node(mut record: Record) -> Record {
    record.mark_degraded_offer();
    record
}

#[test]
fn a_running_leader_with_a_session_offers_the_lease_to_a_degraded_node_only_if_its_check_fails() {
    let to_degraded = || vec![update(3, for_degraded_node(offering(10, 2000, "b1")))];
    let to_healthy = vec![update(3, offering(10, 2000, "c1"))];
    for (health, impairment, healthy, expected) in [
        (NodeHealth::Unhealthy, Some(HealthImpairment::CheckFailed), vec![], to_degraded()),
        (NodeHealth::Unhealthy, Some(HealthImpairment::CheckTimedOut), vec![], to_degraded()),
        (NodeHealth::Unhealthy, Some(HealthImpairment::CheckFailed), vec![candidate("node-c", "c1")], to_healthy),
        (NodeHealth::Unhealthy, None, vec![], vec![]),
        (NodeHealth::Disconnected, Some(HealthImpairment::Degraded), vec![], vec![]),
        (NodeHealth::Drained, None, vec![], vec![]),
        (NodeHealth::Healthy, None, vec![], vec![]),
    ] {
        let mut e = holder();
        let degraded = vec![candidate("node-b", "b1")];
        e.set_candidates(at(1500), OtherCandidates { healthy, degraded, are_unknown: false });
        e.situation.impairment = impairment;
        e.set_health(at(2000), health);
        assert_eq!(actions(&mut e), expected, "{health:?} {impairment:?}");
    }
}

#[test]
fn a_leader_that_stops_or_is_drained_without_a_session_offers_the_lease_to_a_degraded_node() {
    let leader_with = |healthy, lacks_session| {
        let mut e = holder();
        e.situation.lacks_session = lacks_session;
        let degraded = vec![candidate("node-b", "b1")];
        e.set_candidates(at(1500), OtherCandidates { healthy, degraded, are_unknown: false });
        e
    };
    let to_degraded = [update(3, for_degraded_node(offering(10, 2000, "b1")))];
    for lacks_session in [false, true] {
        let mut e = leader_with(vec![], lacks_session);
        e.hand_over(at(2000));
        assert_eq!(actions(&mut e), to_degraded);
    }

    let mut e = leader_with(vec![], true);
    e.set_health(at(2000), NodeHealth::Disconnected);
    assert_eq!(actions(&mut e), []);
    e.set_health(at(2000), NodeHealth::Drained);
    assert_eq!(actions(&mut e), to_degraded);

    let mut e = leader_with(vec![candidate("node-c", "c1")], true);
    e.hand_over(at(2000));
    assert_eq!(actions(&mut e), [update(3, offering(10, 2000, "c1"))]);
}

#[test]
fn a_degraded_node_accepts_only_an_offer_that_is_meant_for_one() {
    let plain = offer_of_b(11, 2900, "a1");
    let meant = for_degraded_node(plain.clone());
    // An older leader preserves the mark of an earlier offer.
    let mut preserved = plain.clone();
    preserved.annotations = for_degraded_node(offer_of_b(9, 900, "a1")).annotations;
    preserved.annotations.extend(plain.annotations.clone());

    let degraded = Some(HealthImpairment::Degraded);
    for (health, impairment, offer, expected) in [
        (NodeHealth::Disconnected, degraded, &meant, vec![update(2, claim_from_b(11, 3000))]),
        (NodeHealth::Disconnected, degraded, &plain, vec![]),
        (NodeHealth::Disconnected, degraded, &preserved, vec![]),
        (NodeHealth::Disconnected, None, &meant, vec![]),
        (NodeHealth::Drained, None, &meant, vec![]),
        (NodeHealth::Unhealthy, Some(HealthImpairment::CheckFailed), &meant, vec![]),
    ] {
        let mut e = impaired_follower(health, impairment);
        assert_eq!(handle(&mut e, 3000, watch_event(offer.clone())), expected, "{health:?} {impairment:?}");
        // An offer that arrived during a worse fault stays declined.
        e.situation.impairment = degraded;
        e.set_health(at(3100), NodeHealth::Disconnected);
        assert_eq!(actions(&mut e), []);
    }
}
