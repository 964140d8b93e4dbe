//! Reads the election Leases that earlier builds wrote.

use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;

use super::convert::{to_lease, to_record};
use vipcast_ownership_core::election::record::{FenceAnnotations, Record};
use vipcast_settings::LeaseConfig;
use vipcast_settings::testing::config;

fn record(sample: &str) -> Record {
    to_record(serde_json::from_str(sample).unwrap())
}

/// What the elector reads from a record, apart from the JSON annotations.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Reading<'a> {
    instance: &'a str,
    term: u64,
    fence: FenceAnnotations,
    offered_to: Option<&'a str>,
    has_degraded_offer: bool,
    predecessor: Option<(u64, &'a str)>,
    is_acknowledged: bool,
    is_unserved: bool,
    is_resumed: bool,
}

fn held(instance: &str, term: u64, prepend: Option<u8>, stale_seconds: u64) -> Reading<'_> {
    let fence = FenceAnnotations { asn: Some(65000), prepend, stale: Some(Duration::from_secs(stale_seconds)) };
    Reading { instance, term, fence, ..Reading::default() }
}

#[test]
#[expect(clippy::too_many_lines, reason = "a table of samples")]
fn stored_records_are_read_and_written_back_whole() {
    let cases = [
        (
            include_str!("../../../../tests/golden/stored/1-election.json"),
            Reading { offered_to: Some("n3/42cac78dfd5f93ea"), ..held("n2/036a7dffcbf0dfdf", 1799163726, Some(3), 60) },
        ),
        (
            include_str!("../../../../tests/golden/stored/2-election-new.json"),
            Reading { is_unserved: true, ..held("n1/f6249453c3d3f547", 1799163318, Some(4), 60) },
        ),
        (
            include_str!("../../../../tests/golden/stored/2-election-service.json"),
            Reading {
                predecessor: Some((1799163358, "n1/d14078a3ae2906be")),
                is_acknowledged: true,
                ..held("n3/0811d8d6e68ca7cd", 1799163364, None, 60)
            },
        ),
        (
            include_str!("../../../../tests/golden/stored/3-election.json"),
            Reading {
                offered_to: Some("n3/59ee19a1d5d3ea0a.9e4b170934f4.1ebec615273f"),
                ..held("n2/3ed051564f72e248.2e81a7ef3f98.1ebec615273f", 1799163025, Some(3), 60)
            },
        ),
        (
            include_str!("../../../../tests/golden/stored/5-election.json"),
            held("n3/2d4c0a341931006a.928b7371773e.1ebec615273f", 1799164496, Some(3), 605),
        ),
        (
            include_str!("../../../../tests/golden/stored/6-election.json"),
            held("n1/32cb8d8a89d98017.41ee687e7250.1ebec615273f", 1799173190, Some(3), 605),
        ),
        (
            include_str!("../../../../tests/golden/stored/7-election.json"),
            Reading {
                offered_to: Some("n2/ea53cf7b00fb9632.2965b787fd91.1ebec615273f"),
                has_degraded_offer: true,
                ..held("n1/447798cbf66ee692.cbddd714137f.1ebec615273f", 1799173400, Some(3), 600)
            },
        ),
        (
            include_str!("../../../../tests/golden/stored/8-election.json"),
            Reading {
                offered_to: Some("n1/35ab05401523f314.cbddd714137f.1ebec615273f"),
                has_degraded_offer: true,
                predecessor: Some((1799162839, "n2/d41d4f06d1e20a86.2965b787fd91.1ebec615273f")),
                is_acknowledged: true,
                ..held("n3/a00f4c734d69d12c.4cdc73603366.1ebec615273f", 1799162845, Some(1), 600)
            },
        ),
    ];
    let election = config(&[("leaderElection", "true")], &[]).election.unwrap();
    for (sample, expected) in cases {
        let record = record(sample);
        let reading = Reading {
            instance: record.instance().unwrap(),
            term: record.term().unwrap(),
            fence: record.fence_annotations(),
            offered_to: record.offered_to(),
            has_degraded_offer: record.has_degraded_offer(),
            predecessor: expected.predecessor.and_then(|(term, _)| Some((term, record.predecessor_in(term)?))),
            is_acknowledged: record.is_acknowledged(),
            is_unserved: record.is_unserved(),
            is_resumed: record.is_resumed(),
        };
        assert_eq!(reading, expected);
        assert_eq!((record.is_of_vipcast(), record.spec.duration()), (true, Some(Duration::from_secs(5))));

        let lease: Lease = serde_json::from_str(sample).unwrap();
        let config = LeaseConfig { name: lease.metadata.name.clone().unwrap(), ..election.clone() };
        assert_eq!(to_lease(&record, &config), lease);
    }
}
