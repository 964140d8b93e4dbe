//! The tunnel between a pod's node and the owner of its egress address.

use super::*;
use crate::namespace::until;
use crate::net::testing::{alone, assert_lines, lan, lines, parse, routing, ruleset};

/// This node forwards the traffic of an IPv4 pod, and owns the address of a remote IPv6 pod.
fn forwarding_plan() -> Plan {
    let hop = Hop { from: parse("10.0.0.1"), to: parse("10.0.0.2") };
    let mut plan = plan(Route::Via(hop), true);
    plan.policies.push(Policy {
        address: parse("2001:db8::80"),
        route: Route::Here,
        local_pods: [].into(),
        remote_pods: [(parse("fd44::5"), Hop { from: parse("fd00::1"), to: parse("fd00::2") })].into(),
        ..plan.policies[0].clone()
    });
    plan.nodes = ["10.0.0.1", "10.0.0.2", "fd00::1", "fd00::2"].map(parse).into();
    plan.service_ports = [(parse(VIP), [(6, 443)].into())].into();
    plan.has_ipvs = true;
    plan
}

#[tokio::test]
#[ignore = "needs root"]
async fn only_the_selected_connections_pass_the_tunnel_and_only_between_nodes() {
    isolate();
    let _peer = lan(0).await;
    let mut egress = process();
    apply(&mut egress, &forwarding_plan());
    assert_lines(&[routing(), ruleset()].concat(), include_str!("forwarding.txt"));

    let link = ip("-d link show vipcast-egress");
    assert!(link.contains("mtu 1444") && link.contains("dstport 7480") && link.contains("nolearning"), "{link}");
    assert_eq!(std::fs::read_to_string("/proc/sys/net/ipv4/conf/vipcast-egress/rp_filter").unwrap(), "2\n");
    // The gate drops each packet that the firewall has not marked as admitted.
    let gate = run("tc", "filter show dev vipcast-egress ingress");
    assert!(gate.contains("21 0 1 1979711606,6 0 0 4294967295,6 0 0 2'"), "{gate}");
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_tunnel_follows_the_plan_and_spares_the_rules_of_other_programs() {
    isolate();
    let _peer = lan(0).await;
    ip("rule add priority 1178 fwmark 0x1c/0x101e table 7");
    let rules = lines(&ip("rule"));
    let mut egress = process();
    apply(&mut egress, &forwarding_plan());
    let complete = routing();
    ip("link del vipcast-egress");
    apply(&mut egress, &forwarding_plan());
    assert_eq!(routing(), complete);

    apply(&mut egress, &Plan { tunnel_port: Some(7000), ..forwarding_plan() });
    assert!(ip("-d link show vipcast-egress").contains("dstport 7000"));
    apply(&mut egress, &Plan { tunnel_port: Some(7000), ..Plan::default() });
    assert_eq!(routing(), [""; 0]);
    assert_eq!(alone(|| egress.apply(&Plan::default())).errors.len(), 0);
    assert_eq!((ruleset().len(), ip("link").contains(NAME)), (0, false));

    apply(&mut egress, &forwarding_plan());
    drop(egress);
    assert_eq!((lines(&ip("rule")), ip("link").contains(NAME)), (rules, false));
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_node_probes_the_owner_which_answers_only_then() {
    isolate();
    let other = lan(0).await;
    let plan = Plan { policies: Vec::new(), ..forwarding_plan() };
    let (mut node, mut owner) = (process(), process());
    assert!(!node.can_probe());
    apply(&mut node, &plan);
    other.enter(|| apply(&mut owner, &plan));
    assert!(node.can_probe());
    let is_receiving = |egress: &Egress, from, to, is_owner| {
        let peer = Peer { hop: Hop { from: parse(from), to: parse(to) }, addresses: vec![parse(to)], is_owner };
        egress.probe(&[("peer".to_owned(), peer)].into())["peer"]
    };
    let at_node = || is_receiving(&node, "10.0.0.1", "10.0.0.2", true);
    let at_owner = || other.enter(|| is_receiving(&owner, "10.0.0.2", "10.0.0.1", false));
    assert_eq!([at_owner(), at_owner(), at_node()], [false; 3]);
    until("the answer", || [at_owner(), at_node()] == [true; 2]).await;
    other.enter(|| drop(owner));
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_new_policy_ends_the_tracking_of_its_pods_connections_only() {
    let mut network = Network::start().await;
    let mut egress = process();
    apply(&mut egress, &plan(Route::Here, false));
    assert_eq!(network.source_at(SERVER).as_deref(), Some(VIP));
    let flushed = [Route::Here, Route::Elsewhere].map(|route| egress.apply(&plan(route, false)).flushed);
    assert_eq!(flushed, [0, 1]);
}

#[test]
#[ignore = "needs root"]
fn only_the_tables_of_the_named_kube_vip_are_removed_and_a_check_leaves_none() {
    isolate();
    for table in ["ip kube_vip_v4", "ip kube_vip_a_v4", "ip6 kube_vip_a_v6"] {
        run("nft", &format!("add table {table}"));
    }
    Egress::remove_kube_vip_tables(Some("a")).unwrap();
    Egress::check().unwrap();
    assert_eq!(run("nft", "list tables"), "table ip kube_vip_v4\n");
}
