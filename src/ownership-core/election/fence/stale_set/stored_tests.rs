//! Reads the stale sets that earlier builds wrote.

use super::*;
use crate::election::record::read_sample;
use vipcast_wire::bgp::Origin;

fn fence(prepend: u8, med: Option<u8>) -> FenceAttributes {
    FenceAttributes { prepend, origin: Origin::Igp, med }
}

fn stale(node: &str, term: u64, attributes: FenceAttributes, seconds: u32) -> StoredRoute {
    StoredRoute { route: Route { node: node.to_owned(), term, attributes }, seconds }
}

#[test]
fn stored_routes_are_read_whole() {
    let egp = FenceAttributes { origin: Origin::Egp, ..fence(3, Some(7)) };
    let incomplete = |med| FenceAttributes { origin: Origin::Incomplete, ..fence(4, Some(med)) };
    let cases = [
        (include_str!("../../../../../tests/golden/stored/3-election.json"), None),
        (
            include_str!("../../../../../tests/golden/stored/5-election.json"),
            Some(StoredRoutes {
                renew_time: 1799164496159348,
                bound_seconds: 600,
                holder: Some(fence(3, None)),
                stale: vec![stale("n1", 1799164488, fence(4, None), 605)],
            }),
        ),
        (
            include_str!("../../../../../tests/golden/stored/6-election.json"),
            Some(StoredRoutes {
                renew_time: 1799173191980369,
                bound_seconds: 600,
                holder: Some(egp),
                stale: vec![stale("n3", 1799173174, incomplete(8), 605)],
            }),
        ),
        (
            include_str!("../../../../../tests/golden/stored/7-election.json"),
            Some(StoredRoutes {
                renew_time: 1799173422679454,
                bound_seconds: 600,
                holder: Some(incomplete(7)),
                stale: vec![stale("n1", 1799173400, egp, 587)],
            }),
        ),
        (
            include_str!("../../../../../tests/golden/stored/8-election.json"),
            Some(StoredRoutes {
                renew_time: 1799162861435018,
                bound_seconds: 600,
                holder: Some(fence(4, Some(5))),
                stale: vec![stale("n3", 1799162845, fence(1, Some(5)), 596)],
            }),
        ),
    ];
    for (sample, expected) in cases {
        assert_eq!(StoredRoutes::of(&read_sample(sample)), expected);
    }
}
