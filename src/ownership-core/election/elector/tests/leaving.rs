//! The release at shutdown.

use super::*;

fn released(renewed: u64, v: u64, term: u64) -> Record {
    let mut record = ours(v, term, renewed, renewed, 0);
    record.spec.holder = Some(String::new());
    record.spec.duration_seconds = Some(1);
    record
}

#[test]
fn held_lease_is_released() {
    let mut e = holder();
    e.release(at(2000));
    let free = released(2000, 10, EPOCH + 1);
    assert_eq!(actions(&mut e), [report(Event::Lost(Loss::Released)), update(3, free.clone())]);
    assert_eq!(e.leadership(ms(2000)), no_leader());
    let done = report(Event::Released { was_held: true });
    assert_eq!(handle(&mut e, 2100, write_response(3, with_version(free.clone(), 11))), [done]);
    // It no longer campaigns.
    assert_eq!(handle(&mut e, 2200, watch_event(with_version(free, 11))), []);
    assert_eq!(e.next_deadline(), None);
    assert_eq!(e.leadership(ms(2200)), no_leader());
}

#[test]
fn lease_from_a_claim_in_flight_is_released() {
    let mut e = elector();
    timeout(&mut e, 0);
    handle(&mut e, 0, read_response(1, None));
    e.release(at(100));
    assert_eq!(actions(&mut e), []);
    let free = released(1200, 10, EPOCH);
    assert_eq!(handle(&mut e, 200, write_response(2, ours(10, EPOCH, 0, 0, 0))), [update(3, free)]);
    assert_eq!(e.leadership(ms(200)), no_leader());
}

#[test]
fn unconfirmed_write_is_resolved_before_the_release_ends() {
    let mut e = elector();
    timeout(&mut e, 0);
    handle(&mut e, 0, read_response(1, None));
    e.release(at(100));
    assert_eq!(handle(&mut e, 2000, failed(2)), [get(3)]);
    assert_eq!(handle(&mut e, 2100, read_response(3, None)), [report(Event::Released { was_held: false })]);
}

#[test]
fn lease_of_another_holder_is_not_released() {
    let mut e = elector();
    timeout(&mut e, 0);
    handle(&mut e, 0, read_response(1, Some(record(10, "node-b", 15, 0))));
    e.release(at(100));
    assert_eq!(actions(&mut e), [report(Event::Released { was_held: false })]);

    let mut e = holder();
    e.release(at(2000));
    actions(&mut e);
    assert_eq!(handle(&mut e, 2100, rejected(3, WriteError::Conflict)), [get(4)]);
    assert_eq!(
        handle(&mut e, 2200, read_response(4, Some(record(12, "node-b", 15, 2050)))),
        [report(Event::NewHolder { holder: Some("node-b".to_owned()) }), report(Event::Released { was_held: false })]
    );
}
