//! The egress task with the real kernel.

use super::*;
use crate::dataplane::effects::Treatment;
use crate::dataplane::egress::EgressTask;
use crate::request::egress::{Assignment, EgressRequest};
use vipcast_host::namespace::{pause_programs, until};
use vipcast_host::net::MarkMask;
use vipcast_host::net::egress::{Egress, Plan};
use vipcast_settings::EgressConfig;

const GUARD: &str = "table inet vipcast-egress";

/// Starts the task for one Service at 10.0.0.1, which has a pod on this node.
fn start(config: EgressConfig, covers_all_nodes: bool) -> Node {
    let node = Node::default();
    let request = Arc::new(EgressRequest { covers_all_nodes, ..EgressRequest::default() });
    let pods = [([10, 244, 1, 5].into(), "n1".to_owned())].into();
    node.set_needs(Needs {
        egress: vec![Assignment { target: target(ip(1), "n1"), request, pods }],
        ..Needs::default()
    });
    let task = EgressTask {
        config: EgressConfig { pod_networks: vec!["10.244.0.0/16".parse().unwrap()], ..config },
        locator: node.locator(),
        nodes: publish::constant(None),
        inventory: publish::constant(None),
        links: publish::constant(Default::default()),
        reporter: node.reporter().0,
    };
    tokio::spawn(task.run());
    node
}

impl Node {
    async fn wait_treatment(&self, treatment: Treatment) {
        self.wait_effects(treatment.name(), |effects| effects.egress.iter().any(|state| state.treatment == treatment))
            .await;
    }
}

fn has_table(name: &str) -> bool {
    run("nft", "list tables").lines().any(|line| line == name)
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_translation_follows_the_address_and_ends_with_the_service() {
    isolate();
    let is_translated = || run("nft", "list ruleset").contains("to 10.0.0.1");
    let node = start(EgressConfig::default(), true);
    node.wait_treatment(Treatment::Dropped).await;
    assert_eq!((has_table(GUARD), is_translated()), (true, false));

    node.bind(ip(1), advertise(Some(1)));
    node.wait_treatment(Treatment::Translated).await;
    assert!(is_translated());
    node.bind(ip(1), Grant::Withdraw(Leftovers::Remove));
    node.wait_treatment(Treatment::Dropped).await;
    assert!(!is_translated());

    // Another program removes the guard, which has no owner.
    run("nft", &format!("delete {GUARD}"));
    until("the guard to return", || has_table(GUARD)).await;

    node.set_needs(Needs::default());
    until("the tables to go", || run("nft", "list tables").is_empty()).await;
    until("the tunnel to go", || !run("ip", "link").contains("vipcast-egress")).await;
}

#[test]
#[ignore = "needs root"]
fn a_start_removes_an_unused_guard_and_kube_vips_tables_only_on_request() {
    let tables = ["table ip kube_vip_v4", "table ip kube_vip_blue_v4"];
    let cases = [(false, None, [true, true]), (true, None, [false, true]), (true, Some("blue"), [true, false])];
    for (removes_kube_vip_tables, instance, remaining) in cases {
        let case = async move {
            for table in tables {
                run("nft", &format!("add {table}"));
            }
            let config = EgressConfig::default();
            let earlier = Plan { tunnel_port: Some(config.tunnel_port), ..Plan::default() };
            let no_programs = pause_programs();
            Egress::new(MarkMask::new(config.fwmark_mask)).apply(&earlier);
            drop(no_programs);
            assert!(has_table(GUARD));

            let kube_vip_instance = instance.map(str::to_owned);
            let node = start(EgressConfig { removes_kube_vip_tables, kube_vip_instance, ..config }, false);
            node.wait_treatment(Treatment::Untranslated).await;
            assert_eq!((has_table(GUARD), tables.map(has_table)), (false, remaining), "{instance:?}");
        };
        isolated(case);
    }
}
