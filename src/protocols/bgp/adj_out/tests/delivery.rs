//! Tracking of acknowledged advertisements and withdrawals.

use super::*;

#[test]
fn a_withdrawal_is_outstanding_until_it_is_delivered() {
    let mut adj = with_a_and_b();
    assert!(!adj.record_acknowledged(100));
    adj.set_routes(T0, &routes([(B, announcement(Until::Forever, 5))]));
    assert_eq!(adj.announced(), &[(net(B), Advertised { since: T0, term: None })].into());
    assert_eq!(poll_all(&mut adj, T0), [withdraw(A)]);
    // No acknowledgement covers a withdrawal whose offset is unknown.
    assert!(adj.has_withdrawals_without_offset() && !adj.record_acknowledged(u64::MAX));
    adj.record_offset(128);
    assert!(!adj.has_withdrawals_without_offset() && !adj.record_acknowledged(127));
    assert_eq!((outstanding(&adj), adj.expiry()), ([net(A), net(B)].into(), Some(at(10))));
    assert!(adj.awaits_delivery());
    assert!(adj.record_acknowledged(128));
    assert_eq!((outstanding(&adj), adj.expiry()), ([net(B)].into(), None));
    assert!(!adj.awaits_delivery());
}

#[test]
fn each_route_reports_its_term_once_delivered() {
    let mut adj = with_a_and_b();
    let terms = |adj: &AdjOut| adj.announced().values().map(|route| route.term).collect::<Vec<_>>();
    assert_eq!((terms(&adj), adj.awaits_delivery()), (vec![None, None], false));
    adj.record_offset(100);
    assert_eq!((terms(&adj), adj.awaits_delivery()), (vec![None, None], true));
    assert!(!adj.record_acknowledged(99) && adj.record_acknowledged(100) && !adj.awaits_delivery());
    assert_eq!(terms(&adj), [Some(9), Some(9)]);
    // A new expiry or term needs no UPDATE. A new path must be delivered, but delays no other route.
    let of = |term, until, med| Announcement { term: Some(term), ..announcement(Until::At(at(until)), med) };
    adj.set_routes(T0, &routes([(A, of(10, 30, 5)), (B, of(9, 40, 5))]));
    assert_eq!((poll_all(&mut adj, T0), terms(&adj)), (vec![], vec![Some(10), Some(9)]));
    adj.set_routes(T0, &routes([(A, of(11, 30, 4)), (B, of(9, 40, 5))]));
    assert_eq!(terms(&adj), [None, Some(9)]);
    assert_eq!(poll_all(&mut adj, T0), [announce(A, "10.0.0.1", 4)]);
    assert_eq!(terms(&adj), [None, Some(9)]);
    adj.record_offset(150);
    assert!(!adj.record_acknowledged(149) && terms(&adj) == [None, Some(9)] && adj.record_acknowledged(150));
    assert_eq!(terms(&adj), [Some(11), Some(9)]);
    adj.set_routes(T0, &routes([]));
    assert_eq!((poll_all(&mut adj, T0).len(), terms(&adj)), (2, vec![]));
}

#[test]
fn later_updates_do_not_delay_the_delivery_of_a_withdrawal() {
    let mut adj = with_a_and_b();
    adj.set_routes(T0, &routes([(B, announcement(Until::At(at(20)), 5))]));
    assert_eq!(poll_all(&mut adj, T0), [withdraw(A)]);
    adj.record_offset(128);
    adj.set_routes(T0, &routes([(B, announcement(Until::At(at(20)), 4))]));
    assert_eq!(poll_all(&mut adj, T0), [announce(B, "10.0.0.1", 4)]);
    adj.record_offset(180);
    adj.set_routes(T0, &routes([]));
    assert_eq!(poll_all(&mut adj, T0), [withdraw(B)]);
    adj.record_offset(208);
    assert_eq!((outstanding(&adj), adj.expiry()), ([net(A), net(B)].into(), Some(at(10))));
    assert!(adj.record_acknowledged(207) && adj.awaits_delivery());
    assert_eq!((outstanding(&adj), adj.expiry()), ([net(B)].into(), Some(at(20))));
    assert!(adj.record_acknowledged(208) && !adj.awaits_delivery());
    assert_eq!((outstanding(&adj), adj.expiry()), (BTreeSet::new(), None));
}

#[test]
fn the_later_of_two_withdrawals_must_be_delivered() {
    let mut adj = with_a_and_b();
    let only_b = routes([(B, announcement(Until::At(at(20)), 5))]);
    for (wanted, position, sent) in [
        (only_b.clone(), 128, withdraw(A)),
        (
            routes([(A, announcement(Until::At(at(15)), 5)), (B, announcement(Until::At(at(20)), 5))]),
            180,
            announce(A, "10.0.0.1", 5),
        ),
        (only_b, 208, withdraw(A)),
    ] {
        adj.set_routes(T0, &wanted);
        assert_eq!(poll_all(&mut adj, T0), [sent]);
        adj.record_offset(position);
    }
    adj.record_acknowledged(207);
    assert_eq!((outstanding(&adj), adj.expiry()), ([net(A), net(B)].into(), Some(at(15))));
    assert!(adj.record_acknowledged(208));
    assert_eq!((outstanding(&adj), adj.expiry()), ([net(B)].into(), Some(at(20))));
}
