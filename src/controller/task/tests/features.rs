//! What Services make the node change in its kernel.

use super::*;
use crate::dataplane::effects::Treatment;
use vipcast_base::annotations::{EGRESS, KEEP_CONNECTIONS};

fn ruleset() -> String {
    run("nft", "list ruleset")
}

#[test]
#[ignore = "needs root"]
fn a_bound_address_is_filtered_and_translates_its_pods_once_egress_is_requested() {
    on_lan(async |cluster| {
        cluster.create("web", &json!({ADDRESSES: "10.0.0.1"}));
        let node = Node::start(&cluster, "n1", &[ARP, &[("egress_podcidr", "10.244.0.0/16")]].concat()).await;
        expect_eq(|| cluster.ingress("web"), "10.0.0.1").await;
        until("the port filter", || ruleset().contains("10.0.0.1 . tcp . 80")).await;

        // The addresses of the pods were not kept, so they have to be listed again.
        cluster.edit("web", |web| {
            web["metadata"]["annotations"][EGRESS] = json!("true");
            web["spec"]["externalTrafficPolicy"] = json!("Local");
        });
        let egress = || Vec::from_iter(node.outputs.effects.get().egress.iter().map(|one| (one.treatment, one.pods)));
        expect_eq(egress, [(Treatment::Translated, 1)]).await;
        cluster.delete("web-pods");
        until("the pod to go", || !ruleset().contains("10.244.1.5")).await;
    });
}

#[test]
#[ignore = "needs root"]
fn a_routed_address_gets_a_loop_guard_and_answers_pings_only_on_request() {
    for (answers_ping, tables) in [("false", 1), ("true", 2)] {
        on_lan(async |cluster| {
            cluster.create("web", &json!({ADDRESSES: "192.0.2.1"}));
            let _node = Node::start(&cluster, "n1", &[("servicesAnswerPing", answers_ping)]).await;
            expect_eq(|| ruleset().split("table ").filter(|table| table.contains("192.0.2.1")).count(), tables).await;
        });
    }
}

#[test]
#[ignore = "needs root"]
fn with_ecmp_a_node_records_that_it_may_have_connections_of_a_service_that_keeps_them() {
    on_lan(async |cluster| {
        const LEASE: &str = "plndr-svcs-lock-connections.n1";
        let record = || cluster.record(LEASE, "vipcast.io/connections");
        cluster.create("web", &json!({ADDRESSES: "192.0.2.1", KEEP_CONNECTIONS: "true"}));
        let node = Node::start(&cluster, "n1", ECMP).await;
        expect_eq(|| record()["addresses"]["192.0.2.1"].is_object(), true).await;
        expect_eq(|| cluster.owner_uid(LEASE), "uid-n1").await;
        until("the effects", || node.outputs.effects.get().connections.is_carrier).await;
        assert_eq!(node.findings("connections_not_kept"), NOTHING);
    });
}
