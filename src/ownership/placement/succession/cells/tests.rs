use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

/// Applies one review to `members`, and returns how many of them have changed their cell.
fn review(members: &mut BTreeMap<String, Option<Cell>>) -> usize {
    let contact = Contact::new(String::new(), "10.0.0.1:7470".parse().unwrap(), Key([0; 32]));
    let before = members.clone();
    let nodes: Vec<_> = before.iter().map(|(node, cell)| CellMember { node, contact: &contact, cell: *cell }).collect();
    for (cell, nodes) in divide(&nodes, &mut before.values().flatten().copied().collect()) {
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

#[test]
fn the_report_has_only_the_fields_in_use() {
    assert_eq!(serde_json::to_string(&CellReport::default()).unwrap(), "{}");
    let report = CellReport { id: Some(Cell(3)), moves: [("n1".to_owned(), Cell(4))].into() };
    assert_eq!(serde_json::to_string(&report).unwrap(), r#"{"id":3,"moves":{"n1":4}}"#);
}
