use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::election::elector::Moment;
use crate::election::record::{MicroTime, Version};
use crate::liveness::Key;
use crate::placement::report::Stored;
use crate::placement::roster::{ObservedLease, Source};

/// Applies one review to `members`, and returns how many of them have changed their cell.
fn review(members: &mut BTreeMap<String, Option<Cell>>) -> usize {
    let contact = Contact::new(String::new(), "10.0.0.1:7470".parse().unwrap(), Key([0; 32]));
    let before = members.clone();
    let nodes: Vec<_> = before.iter().map(|(node, cell)| CellMember { node, contact: &contact, cell: *cell }).collect();
    for (cell, nodes) in divide_into_cells(&nodes, &mut before.values().flatten().copied().collect()) {
        assert!((MIN_SIZE.min(before.len())..=MAX_SIZE).contains(&nodes.len()), "{nodes:?}");
        members.extend(nodes.iter().map(|member| (member.node.to_owned(), Some(cell))));
    }
    assert!(members.values().all(Option::is_some));
    before.iter().filter(|(node, cell)| members[*node] != **cell).count()
}

#[test]
fn one_member_that_joins_or_leaves_moves_at_most_half_a_cell() {
    let mut random = StdRng::seed_from_u64(1);
    for size in [1, 17, 500] {
        let mut members = (0..size).map(|number| (format!("n{number}"), None)).collect();
        assert_eq!(review(&mut members), size);
        for _ in 0..100 {
            let node = format!("n{}", random.random_range(0..40));
            if members.remove(&node).is_none() {
                members.insert(node, None);
            }
            assert!(review(&mut members) <= 1 + MAX_SIZE / 2);
            assert_eq!(review(&mut members), 0);
        }
    }
}

/// The Lease of a member without a cell, whose `eth0` has the address 10.0.`subnet`.`host`/24.
fn member_lease(interface: &str, subnet: u8, host: u8) -> ObservedLease {
    let node = format!("n{subnet}-{host}");
    let contact = Contact::new(node.clone(), ([10, 0, subnet, host], 7470).into(), Key([host; 32]));
    let links = serde_json::json!([
        {"names": ["lo"], "hasCarrier": true, "subnets": []},
        {"names": ["eth0"], "hasCarrier": true, "subnets": [[format!("10.0.{subnet}.0"), 24]]},
    ]);
    let report = serde_json::json!({
        "node": node, "instance": node, "epoch": 1, "state": "active", "durationSeconds": 5,
        "profile": {"interface": interface, "links": links}, "contact": contact, "cell": {},
    });
    let report = Stored { version: Version("1".to_owned()), value: serde_json::from_value(report).unwrap() };
    ObservedLease { report, renewed: None }
}

#[test]
fn a_cell_stays_within_one_subnet_only_if_addresses_are_announced_by_arp() {
    let at = Moment { now: Instant::from_boot(Duration::from_secs(100)), wall: MicroTime(0) };
    let without_arp = "";
    for (interface, expected) in
        [("eth0", [1, 1, 1, 2, 2, 2]), ("lo", [1, 1, 1, 2, 2, 2]), (without_arp, [1, 1, 1, 1, 1, 1])]
    {
        let mut roster = Roster::default();
        for subnet in 1..=2 {
            for host in 1..=3 {
                roster.observe(at, member_lease(interface, subnet, host), Source::Event);
            }
        }

        let mut assigner = Assigner::default();
        assigner.update(at.now, Duration::from_secs(1), &roster);
        let cells: Vec<Cell> = assigner.moves().into_values().collect();
        assert_eq!(cells, expected.map(Cell), "interface {interface:?}");
    }
}

#[test]
fn a_cell_that_spans_two_subnets_is_divided() {
    let at = Moment { now: Instant::from_boot(Duration::from_secs(100)), wall: MicroTime(0) };
    let mut roster = Roster::default();
    for subnet in 1..=2 {
        for host in 1..=3 {
            let mut lease = member_lease("eth0", subnet, host);
            lease.report.value.cell = Some(CellReport { id: Some(Cell(1)), moves: BTreeMap::new() });
            roster.observe(at, lease, Source::Event);
        }
    }

    let mut assigner = Assigner::default();
    assigner.update(at.now, Duration::from_secs(1), &roster);
    let expected = ["n2-1", "n2-2", "n2-3"].map(|node| (node.to_owned(), Cell(2)));
    assert_eq!(assigner.moves(), BTreeMap::from(expected));
}

#[test]
fn the_report_has_only_the_fields_in_use() {
    assert_eq!(serde_json::to_string(&CellReport::default()).unwrap(), "{}");
    let report = CellReport { id: Some(Cell(3)), moves: [("n1".to_owned(), Cell(4))].into() };
    assert_eq!(serde_json::to_string(&report).unwrap(), r#"{"id":3,"moves":{"n1":4}}"#);
}
