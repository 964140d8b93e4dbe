//! The AS-path fence: its annotations and prepend counts.

use super::*;
use crate::election::fence::{Fence, Notice};
use crate::election::record::{FenceAnnotations, ROUTES};
use crate::session::Fences;

/// Hold time 9 s.
const BOUND: u64 = 18;

fn fenced() -> Elector {
    let mut e = elector();
    e.fence = Fence::new(65000, Fences { step: Some(3), ..Fences::default() });
    e.fence.set_stale_bound(Duration::from_secs(BOUND));
    e
}

fn with_fence(mut record: Record, prepend: u8, stale: u64) -> Record {
    let stale = Some(Duration::from_secs(stale));
    FenceAnnotations { asn: Some(65000), prepend: Some(prepend), stale }.write(&mut record.annotations);
    record
}

fn leading(until: u64, term: u64, prepend: u8) -> Leadership {
    let attributes = FenceAttributes { prepend, ..FenceAttributes::BEST };
    Leadership::Held { until: ms(until), term, attributes, successor: None }
}

/// A record of node-b, with the AS-path fence.
fn theirs(v: u64, renewed: u64, term: u64, prepend: u8) -> Record {
    with_fence(marked(record(v, "node-b", 15, renewed), "node-b/1", term), prepend, BOUND)
}

/// The holder that took the lease 15 s after node-b's last renewal, one step shorter than that.
fn successor() -> Elector {
    let mut e = fenced();
    assert_eq!(timeout(&mut e, 0), [get(1)]);
    let last = theirs(10, 0, 7, 12);
    let new = report(Event::NewHolder { holder: Some("node-b".to_owned()) });
    assert_eq!(handle(&mut e, 100, read_response(1, Some(last))), [new]);
    let mut claim = with_fence(ours(10, EPOCH + 15, 15_100, 15_100, 4), 9, BOUND);
    claim.version = version(10);
    let renew_time = claim.spec.renew_time.unwrap().0;
    let stale = r#"{"node":"node-b","term":7,"prepend":12,"origin":"igp","seconds":18}"#;
    let holder = r#"{"prepend":9,"origin":"igp"}"#;
    let routes = format!(r#"{{"renewTime":{renew_time},"boundSeconds":18,"holder":{holder},"stale":[{stale}]}}"#);
    claim.annotations.insert(ROUTES.to_owned(), routes);
    assert_eq!(timeout(&mut e, 15_100), [update(2, claim.clone())]);
    assert_eq!(e.leadership(ms(15_100)), follower("node-b", 15_100));
    let became = report(Event::BecameHolder { term: EPOCH + 15 });
    assert_eq!(handle(&mut e, 15_200, write_response(2, with_version(claim, 11))), [became]);
    e
}

#[test]
fn claim_records_the_path_in_the_same_write_before_announcing() {
    let e = successor();
    assert_eq!(e.leadership(ms(15_200)), leading(25_100, EPOCH + 15, 9));
}

#[test]
fn margin_is_restored_by_a_timer_and_recorded_later() {
    let mut e = successor();
    // node-b advertised until 15.1 s at most, and routers may keep its route for another 18 s.
    let mut now = 17_100;
    let mut attempt = 3;
    let mut restored = Vec::new();
    let mut stored = Vec::new();
    while now < 80_000 {
        for action in timeout(&mut e, now) {
            match action {
                Action::Update { record, .. } => {
                    stored.push((now, record.fence_annotations().prepend));
                    let stored = with_version(record, attempt + 100);
                    restored.extend(handle(&mut e, now, write_response(attempt, stored)));
                    attempt += 1;
                }
                other => restored.push(other),
            }
        }
        let path = match e.leadership(ms(now)) {
            Leadership::Held { attributes, .. } => attributes.prepend,
            Leadership::Follower { .. } => panic!("lost the lease at {now}"),
        };
        assert_eq!(path, if now < 33_100 { 9 } else { 12 }, "at {now}");
        now = u64::try_from(e.next_deadline().unwrap().since_boot().as_millis()).unwrap();
    }
    assert_eq!(restored, [report(Event::Fence(Notice::Restored))]);
    // The last renewal with a path of 9 was at 33.1 s, so that route may exist for another 15 + 18 s.
    let first_full = stored.iter().find(|(_, prepend)| *prepend == Some(12)).unwrap();
    assert_eq!(stored.iter().rfind(|(_, prepend)| *prepend == Some(9)).unwrap().0 + 2000, first_full.0);
    assert!((64_000..=68_100).contains(&first_full.0), "{first_full:?}");
}

#[test]
fn old_leader_keeps_its_path_during_a_handover() {
    let mut e = successor();
    e.set_candidates(
        at(16_000),
        healthy_candidates(&[Candidate { node: "node-b".to_owned(), instance: "node-b/2".to_owned() }]),
    );
    e.hand_over(at(16_000));
    let [Action::Update { record: offer, .. }] = &actions(&mut e)[..] else { panic!("no offer") };
    assert_eq!(offer.fence_annotations().prepend, Some(9));
    handle(&mut e, 16_100, write_response(3, with_version(offer.clone(), 12)));
    let mut taken = with_fence(marked(record(13, "node-b", 15, 16_200), "node-b/2", EPOCH + 17), 6, BOUND);
    taken.annotations.insert(FROM.to_owned(), format!("{} a1", EPOCH + 15));
    handle(&mut e, 16_300, watch_event(taken));
    let speaking = e.leadership(ms(16_300));
    assert!(
        matches!(speaking, Leadership::Held { attributes: FenceAttributes { prepend: 9, .. }, successor: Some(_), .. }),
        "{speaking:?}"
    );
}

#[test]
fn exhausted_margin_is_reported_on_acquisition() {
    let mut e = fenced();
    timeout(&mut e, 0);
    handle(&mut e, 100, read_response(1, Some(theirs(10, 0, 7, 0))));
    let [Action::Update { record: claim, .. }] = &timeout(&mut e, 15_100)[..] else { panic!("no claim") };
    assert_eq!(claim.fence_annotations().prepend, Some(0));
    let clear_in = Duration::from_millis(BOUND * 1000 - 100);
    let expected_events =
        [Event::Fence(Notice::Exhausted { clear_in }), Event::BecameHolder { term: EPOCH + 15 }].map(report);
    assert_eq!(handle(&mut e, 15_200, write_response(2, with_version(claim.clone(), 11))), expected_events);
}

#[test]
fn release_keeps_the_fence_annotations() {
    let mut e = successor();
    e.release(at(16_000));
    let released = actions(&mut e);
    let stored = released.iter().find_map(|action| match action {
        Action::Update { record, .. } => Some(record.fence_annotations()),
        Action::Get { .. } | Action::Create { .. } | Action::Report(_) => None,
    });
    let expected = FenceAnnotations { asn: Some(65000), prepend: Some(9), stale: Some(Duration::from_secs(BOUND)) };
    assert_eq!(stored, Some(expected));
}
