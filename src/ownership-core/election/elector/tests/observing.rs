//! A follower: when it claims the lease.

use super::*;

#[test]
fn waits_for_the_longer_duration_since_the_last_change() {
    let mut e = elector();
    timeout(&mut e, 0);
    let theirs = record(10, "node-b", 30, 0);
    assert_eq!(
        handle(&mut e, 1000, read_response(1, Some(theirs.clone()))),
        [
            report(Event::NewHolder { holder: Some("node-b".to_owned()) }),
            report(Event::DurationMismatch { theirs: 30, ours: 15 })
        ]
    );
    assert_eq!(e.leadership(ms(1000)), follower("node-b", 31_000));
    assert_eq!(e.next_deadline(), Some(ms(31_000)));
    // A renewal counts as a change. Annotations and versions do not.
    assert_eq!(handle(&mut e, 2000, watch_event(record(11, "node-b", 30, 2000))), []);
    let annotated = marked(record(12, "node-b", 30, 2000), "b1", EPOCH + 500);
    assert_eq!(handle(&mut e, 20_000, watch_event(annotated.clone())), []);
    assert_eq!(timeout(&mut e, 31_999), []);
    let mut claim = ours(12, EPOCH + 501, 32_000, 32_000, 4);
    assert_eq!(timeout(&mut e, 32_000), [update(2, claim.clone())]);
    claim.version = version(13);
    assert_eq!(handle(&mut e, 32_100, write_response(2, claim)), [report(Event::BecameHolder { term: EPOCH + 501 })]);
}

#[test]
fn own_duration_applies_if_it_is_longer() {
    let mut e = elector();
    timeout(&mut e, 0);
    handle(&mut e, 0, read_response(1, Some(record(10, "node-b", 5, 0))));
    assert_eq!(e.next_deadline(), Some(ms(15_000)));
}

#[test]
fn released_lease_is_claimed_at_once() {
    let newer = Spec { duration_seconds: Some(1), ..record(0, "", 1, 500).spec };
    let older =
        Spec { holder: Some(String::new()), duration_seconds: Some(15), transitions: Some(3), ..Spec::default() };
    for (spec, transitions) in [(newer, 4), (older, 4), (Spec::default(), 1)] {
        let mut e = elector();
        timeout(&mut e, 0);
        let free = Record { version: version(10), spec, ..Record::default() };
        let claim = ours(10, EPOCH + 1, 1000, 1000, transitions);
        assert_eq!(handle(&mut e, 1000, read_response(1, Some(free))), [update(2, claim)]);
    }
}

#[test]
fn a_release_seen_by_a_waiting_observer_is_taken_at_once() {
    let mut e = elector();
    timeout(&mut e, 0);
    handle(&mut e, 0, read_response(1, Some(record(10, "node-b", 15, 0))));
    assert_eq!(
        handle(&mut e, 4000, watch_event(record(11, "", 1, 3900))),
        [report(Event::NewHolder { holder: None }), update(2, ours(11, EPOCH + 4, 4000, 4000, 4))]
    );
    // Another node claims it first.
    assert_eq!(handle(&mut e, 4010, rejected(2, WriteError::Conflict)), [get(3)]);
    assert_eq!(
        handle(&mut e, 4020, read_response(3, Some(record(12, "node-c", 15, 4005)))),
        [report(Event::NewHolder { holder: Some("node-c".to_owned()) })]
    );
    assert_eq!(e.next_deadline(), Some(ms(19_020)));
}

#[test]
fn an_observer_waits_out_a_deleted_record() {
    let mut e = elector();
    timeout(&mut e, 0);
    handle(&mut e, 0, read_response(1, Some(record(10, "node-b", 15, 0))));
    assert_eq!(handle(&mut e, 5000, deletion(11)), []);
    assert_eq!(e.next_deadline(), Some(ms(15_000)));
    assert_eq!(timeout(&mut e, 15_000), [create(2, ours(0, EPOCH + 15, 15_000, 15_000, 0))]);
    assert_eq!(handle(&mut e, 15_100, rejected(2, WriteError::AlreadyExists)), [get(3)]);
    assert_eq!(
        handle(&mut e, 15_200, read_response(3, Some(record(12, "node-c", 15, 15_000)))),
        [report(Event::NewHolder { holder: Some("node-c".to_owned()) })]
    );
}

#[test]
fn a_restart_within_the_lease_resumes_at_once_in_a_new_term() {
    let mut e = elector();
    timeout(&mut e, 0);
    let predecessor = marked(record(10, "node-a", 15, 0), "a0", EPOCH + 7);
    let claim = resumed(ours(10, EPOCH + 8, 0, 1000, 3));
    assert_eq!(handle(&mut e, 1000, read_response(1, Some(predecessor))), [update(2, claim.clone())]);
    let became = report(Event::BecameHolder { term: EPOCH + 8 });
    assert_eq!(handle(&mut e, 1100, write_response(2, with_version(claim, 11))), [became]);
}

#[test]
fn live_predecessor_is_reported_as_a_duplicate() {
    let mut e = elector();
    timeout(&mut e, 0);
    let living = |v, renewed| marked(record(v, "node-a", 15, renewed), "a0", EPOCH + 7);
    let claim = resumed(ours(10, EPOCH + 8, 0, 1000, 3));
    assert_eq!(handle(&mut e, 1000, read_response(1, Some(living(10, 0)))), [update(2, claim)]);
    assert_eq!(handle(&mut e, 1100, rejected(2, WriteError::Conflict)), [get(3)]);
    let duplicate = report(Event::DuplicateIdentity { instance: Some("a0".to_owned()) });
    assert_eq!(handle(&mut e, 1200, read_response(3, Some(living(11, 1050)))), [duplicate]);
    assert_eq!(e.next_deadline(), Some(ms(16_200)));
}

#[test]
fn the_term_is_above_everything_seen() {
    let mut e = elector();
    timeout(&mut e, 0);
    // A term remains the lower bound after it has disappeared from the record.
    let high = marked(record(10, "node-b", 15, 0), "b1", EPOCH + 9000);
    handle(&mut e, 0, read_response(1, Some(high)));
    assert_eq!(
        handle(&mut e, 1000, watch_event(record(11, "", 1, 900))),
        [report(Event::NewHolder { holder: None }), update(2, ours(11, EPOCH + 9001, 1000, 1000, 4))]
    );
}

#[test]
fn duration_mismatch_is_reported_once() {
    let mut e = elector();
    timeout(&mut e, 0);
    let first = handle(&mut e, 0, read_response(1, Some(record(10, "node-b", 5, 0))));
    let again = handle(&mut e, 1000, watch_event(record(11, "node-b", 5, 1000)));
    let other = handle(&mut e, 2000, watch_event(record(12, "node-b", 6, 2000)));
    let named = report(Event::NewHolder { holder: Some("node-b".to_owned()) });
    let differs = |theirs| report(Event::DurationMismatch { theirs, ours: 15 });
    assert_eq!((first, again, other), (vec![named, differs(5)], vec![], vec![differs(6)]));
}

#[test]
fn cached_records_from_before_a_restore_are_ignored() {
    let mut e = elector();
    timeout(&mut e, 0);
    handle(&mut e, 0, read_response(1, Some(record(20, "node-b", 15, 0))));
    // After a restore, an old record of this node is not a duplicate, and must expire.
    assert_eq!(handle(&mut e, 1000, watch_event(ours(10, EPOCH, 0, 0, 0))), [get(2)]);
    assert_eq!(handle(&mut e, 1100, read_response(2, Some(ours(10, EPOCH, 0, 0, 0)))), []);
    assert_eq!(e.next_deadline(), Some(ms(16_100)));
    // A cache still has a version from before the restore. A read corrects it, and the wait continues.
    assert_eq!(handle(&mut e, 6000, watch_event(record(20, "node-b", 15, 0))), [get(3)]);
    assert_eq!(handle(&mut e, 6100, read_response(3, Some(ours(10, EPOCH, 0, 0, 0)))), []);
    assert_eq!(e.next_deadline(), Some(ms(16_100)));
    // A version above all earlier ones is trusted again.
    let newer = report(Event::NewHolder { holder: Some("node-c".to_owned()) });
    assert_eq!(handle(&mut e, 7000, watch_event(record(21, "node-c", 15, 7000))), [newer]);
    assert_eq!(e.next_deadline(), Some(ms(22_000)));
}

#[test]
fn vacant_record_must_expire_unless_it_is_a_release() {
    let empty = |v, uid: &str| Record { uid: uid.to_owned(), ..record(v, "", 15, 0) };
    let free = || report(Event::NewHolder { holder: None });
    let observer = || {
        let mut e = elector();
        timeout(&mut e, 0);
        handle(&mut e, 0, read_response(1, Some(Record { uid: "a".to_owned(), ..record(10, "node-b", 15, 0) })));
        e
    };
    // Deleted and recreated, observed in two events or in one.
    let mut e = observer();
    handle(&mut e, 1000, deletion(11));
    assert_eq!(handle(&mut e, 1100, watch_event(empty(12, "b"))), [free()]);
    assert_eq!(e.next_deadline(), Some(ms(15_000)));
    let mut e = observer();
    assert_eq!(handle(&mut e, 1100, watch_event(empty(12, "b"))), [free()]);
    assert_eq!(e.next_deadline(), Some(ms(15_000)));
    // The same object, but older than its holder's record: restored.
    let mut e = observer();
    handle(&mut e, 1000, watch_event(empty(9, "a")));
    assert_eq!(handle(&mut e, 1100, read_response(2, Some(empty(9, "a")))), [free()]);
    assert_eq!(e.next_deadline(), Some(ms(15_000)));
}

#[test]
fn standby_routes_outlast_a_release_or_deletion() {
    let standing_by = |holder: Option<&str>, until| Leadership::Follower {
        holder: holder.map(str::to_owned),
        standby_until: Some(ms(until)),
    };
    let released = record(11, "", 1, 4000);
    for after in [watch_event(released), deletion(11)] {
        let mut e = elector();
        e.situation.health = NodeHealth::Unknown;
        assert_eq!(timeout(&mut e, 0), [get(1)]);
        handle(&mut e, 100, read_response(1, Some(record(10, "node-b", 15, 0))));
        // The lease of 15 s, and one attempt.
        assert_eq!(e.leadership(ms(100)), standing_by(Some("node-b"), 17_100));
        handle(&mut e, 4000, after);
        assert_eq!(e.leadership(ms(4000)), standing_by(None, 17_100));
    }
    // A lease that was vacant when first seen had no live holder.
    let mut e = elector();
    e.situation.health = NodeHealth::Unknown;
    timeout(&mut e, 0);
    handle(&mut e, 100, read_response(1, Some(record(10, "", 1, 0))));
    assert_eq!(e.leadership(ms(100)), no_leader());
}

/// A holder that continues from a restored record can repeat its earlier timestamps.
#[test]
fn rollback_restarts_the_expiry_even_if_the_record_is_unchanged() {
    let mut e = elector();
    timeout(&mut e, 0);
    handle(&mut e, 0, read_response(1, Some(record(20, "node-b", 15, 7000))));
    assert_eq!(handle(&mut e, 14_000, watch_event(record(12, "node-b", 15, 7000))), [get(2)]);
    assert_eq!(handle(&mut e, 14_100, read_response(2, Some(record(12, "node-b", 15, 7000)))), []);
    assert_eq!(e.next_deadline(), Some(ms(29_100)));
}

#[test]
fn response_overtaken_by_the_watch_is_not_a_rollback() {
    let mut e = holder();
    // A stale event causes a read. The watch then reports a foreign annotation before the response arrives.
    assert_eq!(handle(&mut e, 1300, watch_event(record(9, "node-b", 15, 0))), [get(3)]);
    let ours = |v| ours(v, EPOCH + 1, 1000, 1000, 0);
    assert_eq!(handle(&mut e, 1310, watch_event(ours(12))), []);
    assert_eq!(handle(&mut e, 1320, read_response(3, Some(ours(10)))), [get(4)]);
    assert_eq!(e.leadership(ms(1320)), held(11_000, EPOCH + 1));
    assert_eq!(handle(&mut e, 1330, read_response(4, Some(ours(12)))), []);
    assert_eq!((e.leadership(ms(1330)), e.next_deadline()), (held(11_000, EPOCH + 1), Some(ms(3000))));
}

#[test]
fn wall_clock_beyond_the_last_term_is_ignored() {
    let far = MicroTime(i64::try_from(LAST_TERM + 1).unwrap() * 1_000_000);
    let term = |known: u64| {
        let mut e = elector();
        timeout(&mut e, 0);
        let free = marked(record(10, "", 1, 500), "b1", known);
        e.handle(Moment { now: ms(1000), wall: far }, read_response(1, Some(free)));
        let Some(Action::Update { record, .. }) = actions(&mut e).pop() else { panic!("no claim") };
        record.annotations[TERM].clone()
    };
    assert_eq!(term(EPOCH + 7), (EPOCH + 8).to_string());
    // A term from an older release that does not fit a route attribute is ignored.
    assert_eq!(term(LAST_TERM + 1), "1");
}
