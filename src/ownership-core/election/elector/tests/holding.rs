//! A leader: renewals, lost responses, and the end of its entitlement.

use std::collections::BTreeMap;

use super::*;
use crate::election::elector::tracker::IMMEDIATE_RETRIES;
use crate::election::record::UNSERVED;
use crate::liveness::AnnounceMode;

#[test]
fn creates_an_absent_lease_and_counts_from_before_it_was_sent() {
    let mut e = holder();
    assert_eq!(e.leadership(ms(1200)), held(11_000, EPOCH + 1));
    assert_eq!(e.leadership(ms(10_999)), held(11_000, EPOCH + 1));
    assert_eq!(e.leadership(ms(11_000)), no_leader());
    assert_eq!(e.next_deadline(), Some(ms(3000)));
    // Early calls do nothing.
    assert_eq!(timeout(&mut e, 2999), []);
    let renewal = ours(10, EPOCH + 1, 1000, 3000, 0);
    assert_eq!(timeout(&mut e, 3000), [update(3, renewal.clone())]);
    // With a request in flight, only the expiry is due.
    assert_eq!(e.next_deadline(), Some(ms(11_000)));
    assert_eq!(timeout(&mut e, 4000), []);
    assert_eq!(handle(&mut e, 4900, write_response(3, with_version(renewal, 11))), []);
    assert_eq!(e.leadership(ms(4900)), held(13_000, EPOCH + 1));
    assert_eq!(e.next_deadline(), Some(ms(5000)));
}

#[test]
fn the_entitlement_ends_before_others_may_take_the_lease() {
    let mut e = elector_with(LeaseConfig { renew_deadline: Duration::from_secs(60), ..config() });
    timeout(&mut e, 0);
    handle(&mut e, 0, read_response(1, None));
    handle(&mut e, 100, write_response(2, ours(10, EPOCH, 0, 0, 0)));
    assert_eq!(e.leadership(ms(100)), held(14_250, EPOCH));
}

#[test]
fn leader_keeps_the_lease_with_two_seconds_of_api_latency() {
    let mut e = elector_with(LeaseConfig {
        duration: Duration::from_secs(5),
        renew_deadline: Duration::from_secs(3),
        retry_period: Duration::from_secs(1),
        ..config()
    });
    timeout(&mut e, 0);
    handle(&mut e, 0, read_response(1, None));
    // The API is slow from the first renewal on.
    let mut written = ours(10, EPOCH, 0, 0, 0);
    written.spec.duration_seconds = Some(5);
    handle(&mut e, 10, write_response(2, written.clone()));
    assert_eq!(e.leadership(ms(10)), held(4000, EPOCH));
    let mut out = timeout(&mut e, 1000);
    for (attempt, sent) in (3..).zip([1000, 3100, 5200, 7300]) {
        written.spec.renew_time = Some(wall(sent));
        assert_eq!(out, [update(attempt, written.clone())]);
        assert!(matches!(e.leadership(ms(sent + 2099)), Leadership::Held { .. }), "{sent}");
        written.version = version(8 + attempt);
        out = handle(&mut e, sent + 2100, write_response(attempt, written.clone()));
        assert_eq!(e.leadership(ms(sent + 2100)), held(sent + 4750, EPOCH));
    }
}

#[test]
fn write_with_a_lost_response_counts_from_its_send_time() {
    let mut e = holder();
    let lost = ours(10, EPOCH + 1, 1000, 3000, 0);
    assert_eq!(timeout(&mut e, 3000), [update(3, lost.clone())]);
    // After the timeout, the next write is sent at once with the known version.
    let next = ours(10, EPOCH + 1, 1000, 5000, 0);
    assert_eq!(handle(&mut e, 5000, failed(3)), [update(4, next)]);
    assert_eq!(e.leadership(ms(5000)), held(11_000, EPOCH + 1));
    // The first write was stored, so the second conflicts. The read confirms the first in time.
    assert_eq!(handle(&mut e, 5100, rejected(4, WriteError::Conflict)), [get(5)]);
    let renewal = ours(11, EPOCH + 1, 1000, 5200, 0);
    assert_eq!(handle(&mut e, 5200, read_response(5, Some(with_version(lost, 11)))), [update(6, renewal)]);
    assert_eq!(e.leadership(ms(5200)), held(13_200, EPOCH + 1));
}

#[test]
fn conflict_of_a_hedged_write_is_resolved_by_a_read() {
    let mut e = holder();
    let renewal = ours(10, EPOCH + 1, 1000, 3000, 0);
    assert_eq!(timeout(&mut e, 3000), [update(3, renewal.clone())]);
    assert_eq!(handle(&mut e, 3100, rejected(3, WriteError::HedgedConflict)), [get(4)]);
    assert_eq!(handle(&mut e, 3200, read_response(4, Some(with_version(renewal, 11)))), []);
    assert_eq!((e.leadership(ms(3200)), e.next_deadline()), (held(13_000, EPOCH + 1), Some(ms(5000))));
}

#[test]
fn watch_can_confirm_a_write_before_its_response() {
    let mut e = holder();
    let renewal = ours(10, EPOCH + 1, 1000, 3000, 0);
    assert_eq!(timeout(&mut e, 3000), [update(3, renewal.clone())]);
    assert_eq!(handle(&mut e, 3100, watch_event(with_version(renewal.clone(), 11))), []);
    assert_eq!(e.leadership(ms(3100)), held(13_000, EPOCH + 1));
    assert_eq!(handle(&mut e, 3200, write_response(3, with_version(renewal, 11))), []);
    assert_eq!(e.leadership(ms(3200)), held(13_000, EPOCH + 1));
    assert_eq!(e.next_deadline(), Some(ms(5000)));
}

#[test]
fn entitlement_expires_during_a_hung_request_and_is_regained() {
    let mut e = holder();
    let hangs = ours(10, EPOCH + 1, 1000, 3000, 0);
    assert_eq!(timeout(&mut e, 3000), [update(3, hangs)]);
    assert_eq!(timeout(&mut e, 11_000), [report(Event::Lost(Loss::Expired))]);
    assert_eq!(e.leadership(ms(11_000)), no_leader());
    assert_eq!(e.next_deadline(), None);
    // No other node has claimed the lease, so the term continues.
    let renewal = ours(10, EPOCH + 1, 1000, 12_000, 0);
    assert_eq!(handle(&mut e, 12_000, failed(3)), [update(4, renewal.clone())]);
    let became = report(Event::BecameHolder { term: EPOCH + 1 });
    assert_eq!(handle(&mut e, 12_100, write_response(4, with_version(renewal, 12))), [became]);
    assert_eq!(e.leadership(ms(12_100)), held(22_000, EPOCH + 1));
}

#[test]
fn response_after_its_own_entitlement_grants_nothing() {
    let mut e = elector();
    timeout(&mut e, 0);
    let claim = ours(10, EPOCH, 0, 0, 0);
    assert_eq!(handle(&mut e, 0, read_response(1, None)), [create(2, claim.clone())]);
    // The process was frozen meanwhile.
    let renewal = ours(10, EPOCH, 0, 14_250, 0);
    assert_eq!(handle(&mut e, 14_250, write_response(2, claim)), [update(3, renewal)]);
    assert_eq!(e.leadership(ms(14_250)), no_leader());
}

#[test]
fn failures_are_retried_four_times_a_period() {
    let mut e = holder();
    assert_eq!(timeout(&mut e, 3000), [update(3, ours(10, EPOCH + 1, 1000, 3000, 0))]);
    assert_eq!(handle(&mut e, 3010, failed(3)), []);
    assert_eq!(e.next_deadline(), Some(ms(3500)));
    assert_eq!(timeout(&mut e, 3499), []);
    assert_eq!(timeout(&mut e, 3500), [update(4, ours(10, EPOCH + 1, 1000, 3500, 0))]);
    // A second response to a request is ignored.
    assert_eq!(handle(&mut e, 3510, failed(3)), []);
    assert_eq!(timeout(&mut e, 9000), []);
}

#[test]
fn deletion_ends_the_entitlement_and_is_waited_out() {
    let mut e = holder();
    assert_eq!(handle(&mut e, 2000, deletion(12)), [report(Event::Lost(Loss::Deleted))]);
    assert_eq!(e.leadership(ms(2000)), no_leader());
    // The deleted record granted nothing beyond its entitlement.
    assert_eq!(e.next_deadline(), Some(ms(11_000)));
    assert_eq!(timeout(&mut e, 11_000), [create(3, ours(0, EPOCH + 11, 11_000, 11_000, 0))]);
}

#[test]
fn a_404_on_renewal_ends_the_entitlement() {
    let mut e = holder();
    timeout(&mut e, 3000);
    assert_eq!(handle(&mut e, 3100, rejected(3, WriteError::NotFound)), [report(Event::Lost(Loss::Deleted))]);
    assert_eq!(e.leadership(ms(3100)), no_leader());
    // A stale event with the deleted record only causes a read.
    assert_eq!(handle(&mut e, 3200, watch_event(ours(10, EPOCH + 1, 1000, 1000, 0))), [get(4)]);
    assert_eq!(handle(&mut e, 3300, read_response(4, None)), []);
    assert_eq!(e.next_deadline(), Some(ms(11_000)));
}

#[test]
fn rollback_of_the_own_record_ends_the_entitlement() {
    let mut e = holder();
    timeout(&mut e, 3000);
    handle(&mut e, 3100, write_response(3, ours(20, EPOCH + 1, 1000, 3000, 0)));
    // The watch reports the older record, but may only be lagging.
    assert_eq!(handle(&mut e, 3200, watch_event(ours(10, EPOCH + 1, 1000, 1000, 0))), [get(4)]);
    assert_eq!(e.leadership(ms(3200)), held(13_000, EPOCH + 1));
    let restored = ours(10, EPOCH + 1, 1000, 1000, 0);
    assert_eq!(handle(&mut e, 3300, read_response(4, Some(restored.clone()))), [report(Event::Lost(Loss::RolledBack))]);
    assert_eq!(e.leadership(ms(3300)), no_leader());
    // It claims in a new term, once the lost record has expired.
    assert_eq!(timeout(&mut e, 13_000), [update(5, ours(10, EPOCH + 13, 1000, 13_000, 0))]);
}

#[test]
fn stale_watch_event_does_not_end_the_entitlement() {
    let mut e = holder();
    assert_eq!(handle(&mut e, 1300, watch_event(record(9, "node-b", 15, 0))), [get(3)]);
    let held_record = ours(10, EPOCH + 1, 1000, 1000, 0);
    assert_eq!(handle(&mut e, 1400, read_response(3, Some(held_record))), []);
    assert_eq!(e.leadership(ms(1400)), held(11_000, EPOCH + 1));
    assert_eq!(e.next_deadline(), Some(ms(3000)));
}

#[test]
fn a_restored_record_of_another_holder_is_waited_out() {
    let mut e = holder();
    timeout(&mut e, 3000);
    assert_eq!(handle(&mut e, 3100, rejected(3, WriteError::Conflict)), [get(4)]);
    assert_eq!(
        handle(&mut e, 3200, read_response(4, Some(record(5, "node-b", 15, 0)))),
        [report(Event::Lost(Loss::RolledBack)), report(Event::NewHolder { holder: Some("node-b".to_owned()) })]
    );
    assert_eq!(e.leadership(ms(3200)), follower("node-b", 18_200));
    assert_eq!(e.next_deadline(), Some(ms(18_200)));
}

#[test]
fn another_holder_ends_the_entitlement() {
    let mut e = holder();
    let taken = Loss::Taken { by: Some("node-b".to_owned()) };
    assert_eq!(
        handle(&mut e, 2000, watch_event(record(11, "node-b", 15, 2000))),
        [report(Event::Lost(taken)), report(Event::NewHolder { holder: Some("node-b".to_owned()) })]
    );
    assert_eq!(e.leadership(ms(2000)), follower("node-b", 17_000));
}

#[test]
fn second_vipcast_on_this_node_ends_the_leadership() {
    let mut e = holder();
    let duplicate = |v, renewed| marked(record(v, "node-a", 15, renewed), "a2", EPOCH + 2);
    assert_eq!(
        handle(&mut e, 2000, watch_event(duplicate(11, 2000))),
        [
            report(Event::Lost(Loss::DuplicateIdentity)),
            report(Event::DuplicateIdentity { instance: Some("a2".to_owned()) })
        ]
    );
    assert_eq!(e.leadership(ms(2000)), follower_of_duplicate());
    // The duplicate keeps renewing. It is reported once, and this process waits until it stops.
    assert_eq!(handle(&mut e, 4000, watch_event(duplicate(12, 4000))), []);
    assert_eq!(timeout(&mut e, 18_999), []);
    assert_eq!(timeout(&mut e, 19_000), [update(3, ours(12, EPOCH + 19, 0, 19_000, 3))]);
}

#[test]
fn kube_vip_on_this_node_is_a_duplicate_despite_the_annotations() {
    let mut e = holder();
    let mut duplicate = ours(11, EPOCH + 1, 1000, 1700, 0);
    duplicate.spec.duration_seconds = Some(15);
    assert_eq!(
        handle(&mut e, 2000, watch_event(duplicate)),
        [
            report(Event::Lost(Loss::DuplicateIdentity)),
            report(Event::DuplicateIdentity { instance: Some("a1".to_owned()) })
        ]
    );
    assert_eq!(e.next_deadline(), Some(ms(17_000)));
}

#[test]
fn foreign_annotation_causes_a_read_and_is_preserved() {
    let mut e = holder();
    timeout(&mut e, 3000);
    assert_eq!(handle(&mut e, 3050, rejected(3, WriteError::Conflict)), [get(4)]);
    let annotated = |mut record: Record| {
        record.annotations.insert("example.org/note".to_owned(), "kept".to_owned());
        record.metadata = "{\"labels\":{\"kept\":\"too\"}}".to_owned();
        record
    };
    let renewal = annotated(ours(11, EPOCH + 1, 1000, 3100, 0));
    let found = annotated(ours(11, EPOCH + 1, 1000, 1000, 0));
    assert_eq!(handle(&mut e, 3100, read_response(4, Some(found))), [update(5, renewal)]);
    assert_eq!(e.leadership(ms(3100)), held(11_000, EPOCH + 1));
}

#[test]
fn repeated_rejections_are_rate_limited() {
    let mut e = holder();
    let mut when = 3000;
    let mut attempt = 3;
    let mut out = timeout(&mut e, when);
    for _ in 0..IMMEDIATE_RETRIES {
        assert_eq!(out, [update(attempt, ours(7 + attempt, EPOCH + 1, 1000, when, 0))]);
        assert_eq!(handle(&mut e, when + 1, rejected(attempt, WriteError::Conflict)), [get(attempt + 1)]);
        when += 2;
        out = handle(&mut e, when, read_response(attempt + 1, Some(ours(9 + attempt, EPOCH + 1, 1000, 1000, 0))));
        attempt += 2;
    }
    assert_eq!(out, [update(attempt, ours(7 + attempt, EPOCH + 1, 1000, when, 0))]);
    assert_eq!(handle(&mut e, when + 1, rejected(attempt, WriteError::Conflict)), []);
    assert_eq!(e.next_deadline(), Some(ms(when + 500)));
}

#[test]
fn every_renewal_changes_the_record_as_client_go_sees_it() {
    // The clock is set back to the stored timestamp, to an earlier one, and by an hour, which counts as an error.
    let hour = 3600 * 1_000_000;
    let cases = [
        (wall(1000), MicroTime(wall(1000).0 + 1_000_000)),
        (wall(200), wall(2200)),
        (MicroTime(wall(1000).0 - hour), MicroTime(wall(1000).0 - hour)),
    ];
    for (wall, written) in cases {
        let mut e = holder();
        e.handle_timeout(Moment { now: ms(3000), wall });
        let mut renewal = ours(10, EPOCH + 1, 1000, 1000, 0);
        renewal.spec.renew_time = Some(written);
        assert_eq!(actions(&mut e), [update(3, renewal)]);
    }
}

#[test]
fn stored_write_is_not_mistaken_for_a_later_one() {
    let mut e = holder();
    // The wall clock was set back: both renewals follow the same record.
    let set_back = |when: u64| Moment { now: ms(when), wall: wall(500) };
    e.handle_timeout(set_back(3000));
    let lost = ours(10, EPOCH + 1, 1000, 2500, 0);
    assert_eq!(actions(&mut e), [update(3, lost.clone())]);
    e.handle(set_back(5000), failed(3));
    assert_eq!(actions(&mut e), [update(4, ours(10, EPOCH + 1, 1000, 3500, 0))]);
    // Each watch event confirms only the first write.
    for v in [11, 12] {
        assert_eq!(handle(&mut e, 5100, watch_event(with_version(lost.clone(), v))), []);
        assert_eq!(e.leadership(ms(5100)), held(13_100, EPOCH + 1));
    }
}

#[test]
fn overtaken_response_causes_a_read() {
    let mut e = holder();
    let renewal = ours(10, EPOCH + 1, 1000, 3000, 0);
    assert_eq!(timeout(&mut e, 3000), [update(3, renewal.clone())]);
    let duplicate = marked(record(12, "node-a", 15, 3100), "a2", EPOCH + 2);
    handle(&mut e, 3200, watch_event(duplicate.clone()));
    assert_eq!(handle(&mut e, 3300, write_response(3, with_version(renewal, 11))), [get(4)]);
    assert_eq!(handle(&mut e, 3400, read_response(4, Some(duplicate))), []);
    assert_eq!(e.leadership(ms(3400)), follower_of_duplicate());
    assert_eq!(e.next_deadline(), Some(ms(18_200)));
}

#[test]
fn removed_annotations_do_not_end_the_leadership() {
    let mut wanted = BTreeMap::new();
    wanted.insert(INSTANCE.to_owned(), "a1".to_owned());
    wanted.insert(TERM.to_owned(), (EPOCH + 1).to_string());
    let mut e = holder();
    // Removed annotations do not count as a change, and the next renewal restores them.
    let stripped = Record { annotations: BTreeMap::new(), ..ours(11, EPOCH + 1, 1000, 1000, 0) };
    assert_eq!(handle(&mut e, 2000, watch_event(stripped)), []);
    let Some(Action::Update { record, .. }) = timeout(&mut e, 3000).pop() else { panic!("no renewal") };
    assert_eq!((record.version, record.annotations), (version(11), wanted));
}

#[test]
fn the_first_leader_holds_over_once_it_has_announced_even_if_the_lease_does_not_say_so() {
    let policy = ElectorPolicy { announce_mode: AnnounceMode::Arp, wants_holdover: true, grants_head_start: true };
    for has_announced in [false, true] {
        // The notice of holdover counts only in a record whose instance ID names the node.
        let mut e = Elector::new(config(), "node-a", "node-a/1".to_owned(), Fence::default(), policy);
        e.situation.health = NodeHealth::Healthy;
        timeout(&mut e, 900);
        let request = handle(&mut e, 1000, read_response(1, None)).pop();
        let Some(Action::Create { record: mut claim, .. }) = request else { panic!("no claim") };
        claim.version = version(10);
        claim.annotations.insert(UNSERVED.to_owned(), "true".to_owned());
        handle(&mut e, 1200, write_response(2, claim));
        if has_announced {
            e.record_announcement(at(1300), EPOCH + 1);
        }

        // No renewal is answered.
        for when in (1500..=20_000).step_by(500) {
            timeout(&mut e, when);
        }
        assert_eq!(e.holdover(ms(20_000)).is_some(), has_announced);
        assert_eq!(e.protection(ms(20_000)).unwrap().is_holding_over, has_announced);
    }
}
