//! The tables as the kernel has them.

use super::*;
use crate::namespace::{isolate, run, until};
use crate::net::firewall::keeper::Table;
use crate::net::testing::{alone, assert_lines, parse, ruleset};
use vipcast_base::findings::Findings;
use vipcast_runtime::publish;

#[test]
#[ignore = "needs root"]
fn each_ruleset_replaces_the_last_and_has_its_hooks_and_priorities() {
    isolate();
    let addresses = numbered(1..2);
    let transit = LoopLinks { transit_inputs: vec!["cni0".to_owned()], ..uplinks(&["eth0"], &["eth0"]) };
    let allowed = [Allowed { address: parse("10.0.0.1"), protocol: 6, port: 443 }].into();
    let by_clients = [(BTreeSet::new(), addresses.clone())].into();
    let rulesets = [
        Ruleset::TunnelGuard { nodes: ["10.0.0.11", "fd00::11"].map(parse).into(), port: 7481 },
        Ruleset::LoopGuard { addresses: addresses.clone(), uplinks: transit },
        Ruleset::PortFilter { allowed, severity: Severity::Error },
        Ruleset::Ping(Pings { by_clients, targets: vec![parse("10.0.0.11")] }),
        Ruleset::Redirect { addresses, from: 6443, to: 40000 },
        Ruleset::OriginalPort { from: 6443, to: 40000 },
    ];
    let mut table = Table::default();
    let mut listed = Vec::new();
    for rules in &rulesets {
        table.apply(Some(rules)).unwrap();
        listed.extend(ruleset());
    }
    assert_lines(&listed, include_str!("installed.txt"));
    alone(|| table.apply(None)).unwrap();
    assert_eq!(ruleset(), [""; 0]);
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_kept_table_survives_a_flush_follows_edits_and_ends_with_its_keeper() {
    isolate();
    assert!(Firewall::find_refusal().is_none());
    let keeper = Keeper::start(&publish::Sender::new(Findings::new()));
    let guard = |numbers| Ruleset::LoopGuard { addresses: numbered(numbers), uplinks: uplinks(&["eth0"], &["eth0"]) };
    let has = |text| ruleset().concat().contains(text);
    keeper.set(Some(guard(1..2)));
    until("the table", || has("{ 10.0.0.1 }")).await;
    run("nft", "flush ruleset");
    keeper.set(Some(guard(2..3)));
    until("the edit", || has("{ 10.0.0.2 }")).await;
    drop(keeper);
    until("the table to go", || ruleset().is_empty()).await;
}
