//! What a node publishes about its host, and which addresses it keeps from Services.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use k8s_openapi::jiff::Timestamp;

use super::*;
use crate::reconcile::ReservedBy;
use vipcast_host::namespace::Neighbor;

const RESERVED: &str = "vipcast.io/reserved";

impl Node {
    async fn expect_reserved(&self, address: &str, expected: Option<ReservedBy>) {
        let address: IpAddr = address.parse().unwrap();
        expect_eq(|| (address, self.outputs.desired.get().reserved.get(&address).copied()), (address, expected)).await;
    }

    fn refusals(&self, service: &str) -> Vec<String> {
        let desired = self.outputs.desired.get();
        let refusals = desired.verdicts.get(&name(service)).into_iter().flat_map(|verdict| &verdict.refusals);
        refusals.map(|refusal| refusal.cause.clone()).collect()
    }
}

#[test]
#[ignore = "needs root"]
fn a_node_publishes_its_addresses_routers_and_vips_in_a_lease_that_goes_with_its_node() {
    on_lan(async |cluster| {
        const LEASE: &str = "plndr-svcs-lock-reserved.n1";
        ip("address add 198.51.100.1/32 dev eth0");
        ip("address add 198.51.100.2/32 dev lo");
        ip("link add kube-ipvs0 type veth peer name unused");
        ip("address add 198.51.100.3/32 dev kube-ipvs0");
        let node = Node::start(&cluster, "n1", ECMP).await;
        let record = || {
            let mut record = cluster.record(LEASE, RESERVED);
            record.as_object_mut().and_then(|fields| fields.remove("statusKey"));
            record
        };
        let mut expected = json!({
            "addresses": ["10.0.0.11", "198.51.100.2"],
            "floating": ["198.51.100.1"],
            "loopback": ["198.51.100.2"],
            "subnets": [["10.0.0.0", 24]],
            "routers": ["10.0.0.253", "10.0.0.254"],
            "controlPlane": ["10.88.0.40"],
            "ipvs": true,
        });
        expect_eq(record, expected.clone()).await;

        node.daemon.vips.send(vec![[10, 88, 0, 41].into()]);
        expected["controlPlane"] = json!(["10.88.0.41"]);
        expect_eq(record, expected).await;
        expect_eq(|| cluster.owner_uid(LEASE), "uid-n1").await;

        // Only the record tells another node of this VIP.
        let other = Node::start(&cluster, "n2", ECMP).await;
        other.expect_reserved("10.88.0.41", Some(ReservedBy::ControlPlane)).await;
    });
}

#[test]
#[ignore = "needs root"]
fn a_node_that_cannot_publish_its_record_still_reserves_what_it_knows() {
    on_lan(async |cluster| {
        let node = Node::start(&cluster.with_fault(Fault::Forbidden, &["leases"]), "n1", ECMP).await;
        node.expect_reserved("10.0.0.6", Some(ReservedBy::ApiServer)).await;
        node.expect_reserved("10.0.0.12", Some(ReservedBy::Node)).await;
        node.expect_reserved("10.0.0.253", Some(ReservedBy::Router)).await;
        node.expect_reserved("10.0.0.254", Some(ReservedBy::Router)).await;
        node.expect_reserved("10.88.0.40", Some(ReservedBy::ControlPlane)).await;

        node.daemon.add_peer("10.0.0.252:179");
        node.expect_reserved("10.0.0.252", Some(ReservedBy::Router)).await;
        node.daemon.vips.send(Vec::new());
        node.expect_reserved("10.88.0.40", None).await;
        ip("route replace default via 10.0.0.251");
        ip("address add 10.0.1.11/24 dev eth0");
        node.expect_reserved("10.0.1.11", Some(ReservedBy::Node)).await;
        node.expect_reserved("10.0.0.251", Some(ReservedBy::Router)).await;
        cluster.delete("n2");
        node.expect_reserved("10.0.0.12", None).await;
    });
}

#[test]
#[ignore = "needs root"]
fn the_record_of_another_node_applies_until_it_is_deleted() {
    on_lan(async |cluster| {
        let node = Node::start(&cluster, "n1", ECMP).await;
        expect("the lists", node.outputs.listed()).await;
        let record = json!({"routers": ["10.0.2.1"], "controlPlane": ["10.0.0.12"]}).to_string();
        let metadata =
            json!({"name": "x-reserved.n2", "labels": {RESERVED: "true"}, "annotations": {RESERVED: record}});
        cluster.put("leases", json!({"metadata": metadata, "spec": {"renewTime": MicroTime(Timestamp::now())}}));
        node.expect_reserved("10.0.2.1", Some(ReservedBy::Router)).await;
        expect_eq(|| node.findings("node_reports_vip"), ["node n2"]).await;

        cluster.delete("x-reserved.n2");
        node.expect_reserved("10.0.2.1", None).await;
        expect_eq(|| node.findings("node_reports_vip"), NOTHING).await;
    });
}

#[test]
#[ignore = "needs root"]
fn an_address_in_a_network_of_the_cluster_is_refused_with_a_warning() {
    on_lan(async |cluster| {
        cluster.put("servicecidrs", json!({"metadata": {"name": "kubernetes"}, "spec": {"cidrs": ["10.96.0.0/16"]}}));
        cluster.edit("n2", |node| node["spec"] = json!({"podCIDRs": ["10.244.2.0/24"]}));
        let flags = [("egress_podcidr", "10.245.0.0/16"), ("egress_servicecidr", "10.97.0.0/16")];
        let mut node = Node::start(&cluster, "n1", &flags).await;
        let cases = [
            ("a", "10.96.0.5", "Service network 10.96.0.0/16"),
            ("b", "10.97.0.5", "Service network 10.97.0.0/16"),
            ("c", "10.244.2.5", "pod network 10.244.2.0/24"),
            ("d", "10.245.0.5", "pod network 10.245.0.0/16"),
        ];
        for (service, address, network) in cases {
            cluster.create(service, &json!({ADDRESSES: address}));
            expect_eq(|| node.refusals(service), [format!("{address} is in the {network}")]).await;
        }
        assert_eq!(node.announced(), NOTHING);
        assert!(node.notice("Refused").await.is_warning);
        expect_eq(|| node.findings("invalid_request"), ["a", "b", "c", "d"].map(|one| format!("Service a/{one}")))
            .await;
    });
}

#[test]
#[ignore = "needs root"]
fn a_service_without_pods_gets_its_status_only_if_no_host_answers_at_its_address() {
    isolated(async {
        let neighbor = Neighbor::new();
        neighbor.cable("eth0").await;
        ip("address add 10.0.0.11/24 dev eth0");
        neighbor.ip("address add 10.0.0.1/24 dev eth0");
        let cluster = Cluster::new().await;
        for (service, address) in [("taken", "10.0.0.1"), ("vacant", "10.0.0.2")] {
            cluster.put("services", load_balancer(service, 1, &json!({ADDRESSES: address})));
        }

        let _node = Node::start(&cluster, "n1", ARP).await;
        expect_eq(|| cluster.ingress("vacant"), "10.0.0.2").await;
        assert_eq!(cluster.ingress("taken"), Value::Null);
    });
}
