//! Placement between the elections, the member Leases and the facts.

use super::*;
use vipcast_base::annotations::{OWN_ELECTION, VIP_HOST};
use vipcast_base::vip::{Leftovers, Tenure};

const MEMBER: &str = "plndr-svcs-lock-member.n1";

impl Cluster {
    /// What n1 reports in its member Lease.
    fn report(&self) -> Value {
        self.record(MEMBER, "vipcast.io/member")
    }

    fn vip_host(&self) -> Value {
        self.get("web")["metadata"]["annotations"][VIP_HOST].clone()
    }
}

impl Node {
    /// The grant of each claim.
    fn grants(&self) -> Vec<Grant> {
        let facts = self.daemon.facts.get();
        facts.claims().map(|claim| facts.grant(&claim.nodes)).collect()
    }

    fn leases(&self) -> Vec<String> {
        self.outputs.leases.get().keys().map(ToString::to_string).collect()
    }
}

/// Starts n1, and waits until it owns the Service `web`.
async fn start_owner(cluster: &Cluster) -> Node {
    cluster.create("web", &json!({ADDRESSES: "10.0.0.1"}));
    let node = Node::start(cluster, "n1", ARP).await;
    expect_eq(|| node.announced(), ["10.0.0.1"]).await;
    let is_settled = || matches!(node.grants()[..], [Grant::Advertise { tenure: Tenure::Settled, .. }]);
    until("the first probe to count", is_settled).await;
    node
}

#[test]
#[ignore = "needs root"]
fn the_owner_is_named_in_the_service_and_reports_its_health_in_a_lease_that_goes_with_its_node() {
    on_lan(async |cluster| {
        let mut node = start_owner(&cluster).await;
        expect_eq(|| (cluster.ingress("web"), cluster.vip_host()), (json!("10.0.0.1"), json!("n1"))).await;
        assert_eq!(node.notice("Served").await.text, "10.0.0.1 announced by node n1");
        expect_eq(|| node.leases(), ["kube-system/plndr-svcs-lock"]).await;
        assert_eq!(cluster.report()["instance"], node.elections.services.instance);
        assert_eq!(node.outputs.placements.get().problem, None);
        assert!(node.outputs.neighbours.is_none());

        node.daemon.condition.update(|condition| condition.health = NodeHealth::Drained);
        expect_eq(|| cluster.report()["profile"]["impairments"].take(), json!(["drained"])).await;
        expect_eq(|| cluster.owner_uid(MEMBER), "uid-n1").await;
    });
}

#[test]
#[ignore = "needs root"]
fn a_stopping_node_hands_its_address_over_and_then_ends_its_membership() {
    on_lan(async |cluster| {
        let mut first = start_owner(&cluster).await;
        let second = Node::start(&cluster, "n2", ARP).await;
        until("the second member", || cluster.get("plndr-svcs-lock-member.n2").is_object()).await;
        assert_eq!(second.announced(), NOTHING);

        first.shutdown.hand_over().await;
        expect_eq(|| second.announced(), ["10.0.0.1"]).await;
        expect_eq(|| first.announced(), NOTHING).await;
        expect_eq(|| cluster.vip_host(), "n2").await;
        assert!(!first.shutdown.stop().await);
        first.shutdown.release().await;
        expect_eq(|| cluster.report()["state"].take(), "revoked").await;
    });
}

#[test]
#[ignore = "needs root"]
fn an_address_without_a_successor_stays_bound_for_the_next_process() {
    on_lan(async |cluster| {
        let mut node = start_owner(&cluster).await;
        // On a slow machine, one call may time out.
        expect("the decision to stay bound", async {
            while !node.shutdown.stop().await {
                tokio::task::yield_now().await;
            }
        })
        .await;
        assert_eq!(node.grants(), [Grant::Withdraw(Leftovers::Foreign)]);
    });
}

#[test]
#[ignore = "needs root"]
fn with_ecmp_a_node_without_kube_proxy_yields_only_once_another_has_one() {
    on_lan(async |cluster| {
        cluster.create("web", &json!({ADDRESSES: "10.0.0.1"}));
        let first = Node::start(&cluster, "n1", ECMP).await;
        expect_eq(|| first.announced(), ["10.0.0.1"]).await;
        first.daemon.data_plane.update(|data_plane| data_plane.state = Proxy::Down);
        expect_eq(|| cluster.report()["profile"]["impairments"].take(), json!(["noProxy"])).await;
        assert_eq!((first.announced(), first.findings("proxy_down")), (vec!["10.0.0.1".to_owned()], Vec::new()));

        let second = Node::start(&cluster, "n2", ECMP).await;
        expect_eq(|| second.announced(), ["10.0.0.1"]).await;
        expect_eq(|| first.announced(), NOTHING).await;
        expect_eq(|| first.findings("proxy_down"), ["node n1"]).await;
    });
}

#[test]
#[ignore = "needs root"]
fn a_node_that_may_not_write_leases_says_so_and_serves_no_placed_address() {
    on_lan(async |cluster| {
        cluster.create("web", &json!({ADDRESSES: "10.0.0.1"}));
        let node = Node::start(&cluster.with_fault(Fault::Forbidden, &["leases"]), "n1", ARP).await;
        until("the problem", || node.outputs.placements.get().problem.is_some()).await;
        assert_eq!(node.announced(), NOTHING);
    });
}

#[test]
#[ignore = "needs root"]
fn the_lease_of_one_service_is_elected_while_that_exists_and_belongs_to_it() {
    on_lan(async |cluster| {
        let flags =
            [("bgp", "false"), ("arp", "true"), ("leaderElection", "true"), ("perServiceElectionOnDemand", "true")];
        cluster.create("web", &json!({ADDRESSES: "10.0.0.1", OWN_ELECTION: "true"}));
        let node = Node::start(&cluster, "n1", &flags).await;
        expect_eq(|| node.announced(), ["10.0.0.1"]).await;
        assert_eq!(node.leases(), ["a/kubevip-web", "kube-system/plndr-svcs-lock"]);
        expect_eq(|| cluster.owner_uid("kubevip-web"), "web").await;

        cluster.delete("web");
        expect_eq(|| node.leases(), ["kube-system/plndr-svcs-lock"]).await;
    });
}
