//! Several processes under one node name.

use super::*;
use crate::election::AnnounceRule;
use crate::election::access::Access;
use vipcast_base::vip::{Grant, Leftovers};

const OWN: &str = "node-a/1.here.v4";
const SIBLING: &str = "node-a/2.here.v6";
const REMOTE: &str = "node-a/3.there.v4";

fn written_by(instance: &str, version: u64, renewed: u64) -> Record {
    marked(record(version, instance.split_once('/').unwrap().0, 15, renewed), instance, 7)
}

fn started() -> Elector {
    let mut e = elector();
    e.author.instance = OWN.to_owned();
    assert_eq!(timeout(&mut e, 900), [get(1)]);
    e
}

/// Joins a sibling at 1 s and sees it renew at 2 s.
fn joined() -> Elector {
    let mut e = started();
    assert_eq!(
        handle(&mut e, 1000, read_response(1, Some(written_by(SIBLING, 9, 0)))),
        [update(2, written_by(OWN, 9, 1000))]
    );
    assert_eq!(
        handle(&mut e, 1200, write_response(2, written_by(OWN, 10, 1000))),
        [report(Event::BecameHolder { term: 7 })]
    );
    let before = e.leadership(ms(2000));
    assert_eq!(handle(&mut e, 2000, watch_event(written_by(SIBLING, 11, 2000))), []);
    assert_eq!(e.leadership(ms(2000)), before, "a sibling's write neither ends nor extends leadership");
    e
}

#[test]
fn siblings_both_renew_and_agree_on_the_term() {
    let mut e = joined();
    assert_eq!(handle(&mut e, 2500, watch_event(marked(written_by(SIBLING, 12, 2500), SIBLING, 8))), []);
    assert_eq!(timeout(&mut e, 3000), [update(3, marked(written_by(OWN, 12, 3000), OWN, 8))]);
}

#[test]
fn a_shared_lease_is_not_released() {
    let mut e = joined();
    e.release(at(2100));
    assert_eq!(actions(&mut e), [report(Event::Lost(Loss::Released)), report(Event::Released { was_held: false })]);
}

#[test]
fn an_unhealthy_process_leaves_the_lease_to_its_sibling_and_joins_again() {
    let mut e = joined();
    e.set_candidates(at(2100), OtherCandidates { are_unknown: true, ..OtherCandidates::default() });
    e.set_health(at(2100), NodeHealth::Unhealthy);
    assert_eq!(timeout(&mut e, 10_000), [update(3, written_by(OWN, 11, 10_000))]);
    handle(&mut e, 10_000, write_response(3, written_by(OWN, 12, 10_000)));
    assert_eq!(timeout(&mut e, 11_200), [report(Event::Lost(Loss::Yielding))]);
    e.record_withdrawal(at(11_300));
    assert_eq!((actions(&mut e), e.next_deadline()), (vec![], Some(ms(41_200))));
    assert_eq!(handle(&mut e, 13_000, watch_event(written_by(SIBLING, 13, 13_000))), []);
    assert_eq!(e.leadership(ms(13_000)), no_leader());
    e.set_health(at(14_000), NodeHealth::Healthy);
    assert_eq!(actions(&mut e), [update(4, written_by(OWN, 13, 14_000))]);
}

#[test]
fn a_lease_is_shared_from_the_moment_of_joining() {
    let mut e = started();
    handle(&mut e, 1000, read_response(1, Some(written_by(SIBLING, 9, 0))));
    handle(&mut e, 1200, write_response(2, written_by(OWN, 10, 1000)));
    e.release(at(1300));
    assert_eq!(actions(&mut e), [report(Event::Lost(Loss::Released)), report(Event::Released { was_held: false })]);
}

#[test]
fn the_longer_duration_of_a_sibling_is_kept_until_it_has_passed() {
    let long = |instance, version, renewed| marked(record(version, "node-a", 60, renewed), instance, 7);
    let mut e = started();
    assert_eq!(handle(&mut e, 1000, read_response(1, Some(long(SIBLING, 9, 0)))), [update(2, long(OWN, 9, 1000))]);
    handle(&mut e, 1200, write_response(2, long(OWN, 10, 1000)));
    handle(&mut e, 2000, watch_event(long(SIBLING, 11, 2000)));
    for step in 0..30 {
        let now = 3000 + step * 2000;
        assert_eq!(timeout(&mut e, now), [update(3 + step, long(OWN, 11 + step, now))]);
        handle(&mut e, now, write_response(3 + step, long(OWN, 12 + step, now)));
    }
    assert_eq!(timeout(&mut e, 63_000), [update(33, written_by(OWN, 41, 63_000))]);
}

#[test]
fn a_handover_by_a_sibling_leaves_no_gap() {
    let mut e = joined();
    let mut offer = written_by(SIBLING, 12, 2900);
    offer.annotations.insert(OFFER.to_owned(), format!("7 {} node-b/4.b.v4", wall(2900).0));
    assert_eq!(handle(&mut e, 2900, watch_event(offer)), []);
    assert_eq!((timeout(&mut e, 3000), e.is_ending()), (vec![], true));
    for (version, instance) in [(13, "node-b/4.b.v4"), (14, "node-b/5.b.v6")] {
        let mut taken = marked(written_by(instance, version, 3000 + version), instance, 8);
        taken.annotations.insert(FROM.to_owned(), format!("7 {SIBLING}"));
        handle(&mut e, 3100, watch_event(taken));
        assert!(matches!(e.leadership(ms(3100)), Leadership::Held { successor: Some(_), .. }));
    }
}

#[test]
fn another_host_with_the_same_name_is_waited_out() {
    let mut e = started();
    assert_eq!(handle(&mut e, 1000, read_response(1, Some(written_by(REMOTE, 9, 0)))), []);
    assert_eq!(e.next_deadline(), Some(ms(16_000)));
}

#[test]
fn losing_to_another_host_with_the_same_name_unbinds_at_once() {
    let mut e = joined();
    let lost = Event::Lost(Loss::Taken { by: Some("node-a (another host)".to_owned()) });
    let duplicate = Event::DuplicateIdentity { instance: Some(REMOTE.to_owned()) };
    assert_eq!(handle(&mut e, 2500, watch_event(written_by(REMOTE, 12, 2500))), [lost, duplicate].map(report));
    let mut rule = AnnounceRule::new("node-a".to_owned(), None, Duration::from_secs(8));
    let grant = rule.grant(ms(2500), &e.leadership(ms(2500)), NodeHealth::Healthy, Access::Granted);
    assert_eq!(grant, Grant::Withdraw(Leftovers::Remove));
}
