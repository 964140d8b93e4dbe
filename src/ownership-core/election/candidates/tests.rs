use super::*;
use crate::kube_vip::holder::PLACING;

fn at(seconds: u64) -> Instant {
    Instant::from_boot(Duration::from_secs(seconds))
}

fn candidate(node: &str, process: u32) -> Candidate {
    Candidate { node: node.to_owned(), instance: format!("{node}/{process}") }
}

/// The `count`-th write of this node's process.
fn record(node: &str, process: u32, health: NodeHealth, count: i64) -> CandidateRecord {
    let reason = String::new();
    let renewed = Some(MicroTime(count));
    CandidateRecord {
        candidate: candidate(node, process),
        health,
        impairment: None,
        reason,
        established_sessions: 0,
        page: None,
        renewed,
        version: Version::default(),
    }
}

fn healthy_record(node: &str, count: i64) -> CandidateRecord {
    record(node, 1, NodeHealth::Healthy, count)
}

fn nodes(table: &CandidateTable, seconds: u64) -> Vec<String> {
    table.others(at(seconds)).healthy.into_iter().map(|candidate| candidate.node).collect()
}

/// The table of n1, after an empty initial list.
fn table() -> CandidateTable {
    let mut table = CandidateTable::new(at(0), "n1");
    table.replace(at(0), &Version::default(), Vec::new());
    table
}

#[test]
fn health_states_round_trip_and_other_values_are_unknown() {
    let encoded = HEALTH_STATES.map(encode_health);
    assert_eq!(encoded, ["unknown", "fit", "starting", "unheard", "unfit", "drained"]);
    assert_eq!(encoded.map(parse_health), HEALTH_STATES);
    assert_eq!(["", "FIT", "splendid"].map(parse_health), [NodeHealth::Unknown; 3]);
}

#[test]
fn own_node_is_not_a_candidate() {
    let mut table = table();
    table.set(at(1), healthy_record("n1", 1));
    table.set(at(1), healthy_record("n2", 1));
    assert_eq!(table.others(at(1)).healthy, [candidate("n2", 1)]);
}

#[test]
fn longest_healthy_candidate_is_first_and_unhealthy_ones_are_left_out() {
    let mut table = table();
    table.set(at(1), record("n2", 1, NodeHealth::Unhealthy, 1));
    table.set(at(2), healthy_record("n3", 1));
    table.set(at(3), healthy_record("n4", 1));
    assert_eq!(nodes(&table, 3), ["n3", "n4"]);
    table.set(at(4), record("n3", 1, NodeHealth::Disconnected, 2));
    table.set(at(5), healthy_record("n3", 3));
    assert_eq!(nodes(&table, 5), ["n4", "n3"]);
    // Renewals change nothing.
    table.set(at(12), healthy_record("n3", 4));
    table.set(at(13), healthy_record("n4", 2));
    assert_eq!(nodes(&table, 13), ["n4", "n3"]);
}

#[test]
fn candidate_that_places_addresses_is_before_one_that_would_suspend_the_plan() {
    let mut table = table();
    table.set(at(1), CandidateRecord { established_sessions: 2, ..healthy_record("n2", 1) });
    let placing = Candidate { node: "n3".to_owned(), instance: format!("n3/{PLACING}1") };
    table.set(at(2), CandidateRecord { candidate: placing, ..healthy_record("n3", 1) });
    assert_eq!(nodes(&table, 2), ["n3", "n2"]);
}

#[test]
fn candidate_with_more_sessions_is_first() {
    let mut table = table();
    let with_sessions = |established_sessions, record| CandidateRecord { established_sessions, ..record };
    table.set(at(1), with_sessions(1, healthy_record("n2", 1)));
    table.set(at(2), with_sessions(2, healthy_record("n3", 1)));
    assert_eq!(nodes(&table, 2), ["n3", "n2"]);
    table.set(at(3), with_sessions(2, healthy_record("n2", 2)));
    assert_eq!(nodes(&table, 3), ["n2", "n3"]);
}

#[test]
fn restart_resets_the_time_healthy() {
    let mut table = table();
    table.set(at(1), healthy_record("n2", 1));
    table.set(at(2), healthy_record("n3", 1));
    table.set(at(3), record("n2", 2, NodeHealth::Healthy, 2));
    assert_eq!(table.others(at(3)).healthy, [candidate("n3", 1), candidate("n2", 2)]);
}

#[test]
fn candidate_without_updates_expires() {
    let mut table = table();
    table.set(at(1), healthy_record("n2", 1));
    table.set(at(10), healthy_record("n3", 1));
    // An unchanged entry in a new list is no sign of life.
    table.replace(at(20), &Version::default(), vec![healthy_record("n2", 1), healthy_record("n3", 1)]);
    assert_eq!(table.next_deadline(at(20)), Some(at(26)));
    assert_eq!(nodes(&table, 25), ["n2", "n3"]);
    assert_eq!(nodes(&table, 26), ["n3"]);
    assert_eq!(table.next_deadline(at(26)), Some(at(35)));
    table.replace(at(30), &Version::default(), vec![healthy_record("n2", 1), healthy_record("n3", 1)]);
    assert_eq!(nodes(&table, 30), ["n3"]);
    assert_eq!((nodes(&table, 35), table.next_deadline(at(35))), (Vec::new(), None));
    // It returns, and counts as healthy from now.
    table.set(at(36), healthy_record("n3", 2));
    table.set(at(37), healthy_record("n2", 2));
    assert_eq!(nodes(&table, 37), ["n3", "n2"]);
}

#[test]
fn candidate_known_only_from_a_list_is_last() {
    let mut table = CandidateTable::new(at(0), "n1");
    table.replace(at(0), &Version::default(), vec![healthy_record("n2", 7), healthy_record("n3", 7)]);
    assert_eq!(nodes(&table, 0), ["n2", "n3"]);
    table.set(at(5), healthy_record("n3", 8));
    table.set(at(6), healthy_record("n4", 1));
    assert_eq!(nodes(&table, 6), ["n3", "n4", "n2"]);
    assert_eq!(nodes(&table, 25), ["n3", "n4"]);
}

#[test]
fn deleted_candidate_is_removed_at_once() {
    let mut table = table();
    table.set(at(1), healthy_record("n2", 1));
    table.set(at(1), healthy_record("n3", 1));
    table.set(at(1), healthy_record("n4", 1));
    table.remove("n2");
    assert_eq!(nodes(&table, 1), ["n3", "n4"]);
    // A list without it means that the watch missed the deletion.
    table.replace(at(2), &Version::default(), vec![healthy_record("n4", 1)]);
    assert_eq!(nodes(&table, 2), ["n4"]);
}

#[test]
fn candidates_are_unknown_after_a_period_without_any_update() {
    let mut table = CandidateTable::new(at(0), "n1");
    let unknown =
        |table: &CandidateTable, seconds| (table.others(at(seconds)).are_unknown, table.next_deadline(at(seconds)));
    assert_eq!([unknown(&table, 24), unknown(&table, 25)], [(false, Some(at(25))), (true, None)]);
    table.replace(
        at(30),
        &Version::default(),
        vec![record("n2", 1, NodeHealth::Unhealthy, 7), healthy_record("n1", 3)],
    );
    assert_eq!([unknown(&table, 54), unknown(&table, 55)], [(false, Some(at(55))), (true, None)]);
    // Neither an unchanged entry nor this node's own counts as an update.
    table.replace(at(60), &Version::default(), vec![record("n2", 1, NodeHealth::Unhealthy, 7)]);
    table.set(at(60), healthy_record("n1", 4));
    assert_eq!(unknown(&table, 60), (true, None));
    table.set(at(61), record("n2", 1, NodeHealth::Drained, 8));
    // A deleted Lease does not prove that its node is gone.
    table.remove("n2");
    assert_eq!([unknown(&table, 85), unknown(&table, 86)], [(false, Some(at(86))), (true, None)]);
}

/// The entry with this resourceVersion.
fn at_version(version: u64, record: CandidateRecord) -> CandidateRecord {
    CandidateRecord { version: Version(version.to_string()), ..record }
}

#[test]
fn lagging_server_does_not_revive_a_candidate() {
    let list = |table: &mut CandidateTable, seconds, version: u64, records: Vec<CandidateRecord>| {
        table.replace(at(seconds), &Version(version.to_string()), records);
    };
    let mut table = CandidateTable::new(at(0), "n1");
    list(&mut table, 0, 100, Vec::new());
    table.set(at(1), at_version(110, healthy_record("n2", 5)));
    table.set(at(2), at_version(120, healthy_record("n3", 5)));
    // A list from before both writes, followed by its watch events.
    list(&mut table, 20, 90, vec![at_version(80, healthy_record("n2", 4))]);
    table.set(at(20), at_version(95, healthy_record("n3", 4)));
    assert_eq!(
        (nodes(&table, 20), table.next_deadline(at(20))),
        (vec!["n2".to_owned(), "n3".to_owned()], Some(at(26)))
    );
    list(&mut table, 30, 90, vec![at_version(80, healthy_record("n2", 4))]);
    assert_eq!(nodes(&table, 30), Vec::<String>::new());
    // A candidate known only from a list ranks behind those seen alive.
    list(&mut table, 31, 130, vec![at_version(125, healthy_record("n4", 1)), at_version(126, healthy_record("n3", 6))]);
    table.set(at(32), at_version(131, healthy_record("n5", 1)));
    assert_eq!(nodes(&table, 32), ["n5", "n3", "n4"]);
}

#[test]
fn candidate_survives_a_clock_step_and_an_etcd_restore() {
    let mut table = table();
    table.set(at(1), at_version(110, healthy_record("n2", 50)));
    // The candidate's clock is set back.
    table.set(at(20), at_version(120, healthy_record("n2", 40)));
    assert_eq!((nodes(&table, 40), nodes(&table, 45)), (vec!["n2".to_owned()], Vec::new()));
    // etcd is restored from a snapshot.
    table.replace(at(40), &Version("90".to_owned()), vec![at_version(80, healthy_record("n2", 20))]);
    table.set(at(41), at_version(91, healthy_record("n2", 60)));
    assert_eq!(nodes(&table, 65), ["n2"]);
}

#[test]
fn priority_ranks_below_health_and_sessions_and_above_seniority() {
    let mut table = CandidateTable::new(at(0), "n1");
    table.replace(at(0), &Version::default(), vec![healthy_record("n5", 1)]);
    table.set(at(1), healthy_record("n2", 1));
    table.set(
        at(2),
        CandidateRecord {
            established_sessions: healthy_record("n3", 1).established_sessions + 1,
            ..healthy_record("n3", 1)
        },
    );
    table.set(at(3), record("n4", 1, NodeHealth::Unhealthy, 1));
    let priority = |node: &str| Priority { value: if node >= "n4" { 200 } else { 100 }, failback: None };
    let ranked: Vec<String> =
        table.others_by_priority(at(3), priority).healthy.into_iter().map(|one| one.node).collect();
    assert_eq!(ranked, ["n3", "n5", "n2"]);
    assert_eq!(nodes(&table, 3), ["n3", "n2", "n5"]);
}
