//! Allocation from either kind of pool.

use super::*;

impl Node {
    /// The numbers of assigned and available IPv4 addresses in each pool.
    fn usage(&self) -> Vec<(u128, u128)> {
        self.outputs.pool_usage.get().values().map(|usage| (usage.assigned_v4, usage.available_v4)).collect()
    }
}

#[test]
#[ignore = "needs root"]
fn the_config_map_supplies_addresses_and_confines_requests() {
    on_lan(async |cluster| {
        cluster.create("web", &json!({}));
        let node = Node::start(&cluster, "n1", &[("servicesPool", "kubevip")]).await;
        expect_eq(|| node.findings("pool_missing"), ["pool kube-system/kubevip"]).await;

        cluster.put(
            "configmaps",
            json!({"metadata": {"name": "kubevip"}, "data": {"range-global": "192.0.2.1-192.0.2.3"}}),
        );
        expect_eq(|| cluster.ingress("web"), "192.0.2.1").await;
        expect_eq(|| node.usage(), [(1, 2)]).await;

        cluster.create("outside", &json!({ADDRESSES: "192.0.2.9"}));
        until("the verdict", || node.outputs.desired.get().verdicts.contains_key(&name("outside"))).await;
        assert_eq!(node.outputs.desired.get().verdicts[&name("outside")].addresses, Vec::<IpAddr>::new());
        expect_eq(|| node.announced(), ["192.0.2.1"]).await;
    });
}

#[test]
#[ignore = "needs root"]
fn the_objects_of_metallb_supply_addresses_and_peers_and_select_by_label() {
    on_lan(async |cluster| {
        let put =
            |resource: &str, spec: Value| cluster.put(resource, json!({"metadata": {"name": resource}, "spec": spec}));
        let allocation = json!({"serviceSelectors": [{"matchLabels": {"tier": "front"}}]});
        put("ipaddresspools", json!({"addresses": ["192.0.2.1-192.0.2.3"], "serviceAllocation": allocation}));
        put("bgpadvertisements", json!({}));
        put("bgppeers", json!({"myASN": 65000, "peerASN": 65001, "peerAddress": "10.0.0.253"}));
        cluster.create("web", &json!({}));
        cluster.edit("web", |web| web["metadata"]["labels"]["tier"] = json!("front"));

        let node = Node::start(&cluster, "n1", &[("metallbNamespace", "lb")]).await;
        expect_eq(|| cluster.ingress("web"), "192.0.2.1").await;
        expect_eq(|| node.announced(), ["192.0.2.1"]).await;
        expect_eq(|| node.usage(), [(1, 2)]).await;
        assert_eq!(Vec::from_iter(node.daemon.declared_peers.get().iter().map(|peer| &*peer.name)), ["bgppeers"]);
        let status = format!("bgp-{:x}", name("web").hash_with("n1"));
        expect_eq(|| cluster.get(&status)["kind"].take(), "ServiceBGPStatus").await;
    });
}
