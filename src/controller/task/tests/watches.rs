//! From the watches of Services and endpoints to claims, statuses, Events and metrics.

use super::*;

#[test]
#[ignore = "needs root"]
fn a_service_is_announced_while_it_exists_and_has_an_endpoint() {
    on_lan(async |cluster| {
        let mut node = Node::start(&cluster, "n1", ECMP).await;
        expect("the lists", node.outputs.listed()).await;
        cluster.create("web", &json!({ADDRESSES: "192.0.2.1"}));
        expect_eq(|| node.announced(), ["192.0.2.1"]).await;
        expect_eq(|| cluster.ingress("web"), "192.0.2.1").await;
        let served = node.notice("Served").await;
        assert_eq!((served.is_warning, served.text.as_str()), (false, "192.0.2.1 announced by at least one node"));
        assert!(!node.daemon.facts.get().is_incomplete);

        cluster.delete("web-pods");
        expect_eq(|| node.announced(), NOTHING).await;
        cluster.put_slice("web");
        expect_eq(|| node.announced(), ["192.0.2.1"]).await;
        let has_series = || node.registry.gather().iter().any(|all| all.name() == "kube_vip_service_election_loops");
        assert!(has_series());

        cluster.delete("web");
        expect_eq(|| node.announced(), NOTHING).await;
        assert!(!has_series());
        assert!(node.registry.gather().iter().any(|all| all.name() == "kube_vip_manager_all_services_events"));
    });
}

#[test]
#[ignore = "needs root"]
fn a_process_for_one_namespace_watches_no_other_and_only_the_leases_of_administrators() {
    on_lan(async |cluster| {
        let flags = [("svc_namespace", "a"), ("namespace", "lb"), ("servicesKeepConnectionsPort", "0")];
        let _node = Node::start(&cluster, "n1", &flags).await;
        let expected = [
            "/api/v1/namespaces/a/services all",
            "/api/v1/nodes all",
            "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases labelSelector=vipcast.io%2Freserved",
            "/apis/coordination.k8s.io/v1/namespaces/lb/leases labelSelector=vipcast.io%2Freserved",
            "/apis/discovery.k8s.io/v1/namespaces/a/endpointslices labelSelector=%21service.kubernetes.io%2Fheadless",
            "/apis/networking.k8s.io/v1/servicecidrs all",
        ];
        // Whether placement watches the members depends on their health.
        let is_lasting = |watch: &&String| !watch.contains("plndr-svcs-lock");
        expect_eq(|| Vec::from_iter(cluster.watches.get().iter().filter(is_lasting).cloned()), expected).await;
    });
}

/// An incomplete result would remove the addresses that the previous process has left, or grant reserved ones.
#[test]
#[ignore = "needs root"]
fn the_services_are_incomplete_until_every_list_is_answered_or_denied() {
    on_lan(async |cluster| {
        let flags = [("servicesPool", "kubevip")];
        let mut delayed = Vec::new();
        for resource in ["services", "endpointslices", "nodes", "leases", "configmaps"] {
            let account = cluster.with_fault(Fault::Delayed, &[resource]);
            delayed.push((resource, Node::start(&account, "n1", &flags).await, account));
        }

        // This one starts later, so the others have had as much time.
        let optional = ["endpointslices", "endpoints", "nodes", "leases", "configmaps", "servicecidrs"];
        let denied = Node::start(&cluster.with_fault(Fault::Forbidden, &optional), "n2", &flags).await;
        expect("the denied lists", denied.outputs.listed()).await;
        for (resource, node, _) in &delayed {
            assert_eq!(futures::future::poll_immediate(node.outputs.listed()).await, None, "{resource}");
            assert!(node.daemon.facts.get().is_incomplete, "{resource}");
        }
        for (resource, node, account) in &delayed {
            account.faults.send(BTreeMap::new());
            expect(resource, node.outputs.listed()).await;
        }
    });
}

#[test]
#[ignore = "needs root"]
fn endpoints_come_from_the_preferred_api_or_else_from_the_other() {
    on_lan(async |cluster| {
        // The Service has a slice, but no Endpoints object.
        cluster.create("web", &json!({ADDRESSES: "192.0.2.1"}));
        let prefers_endpoints: Flags<'_> = &[("enableEndpoints", "true")];
        let cases: [(_, &[_], _); 5] = [
            (ECMP, &[], 1),
            (ECMP, &["endpointslices"], 0),
            (prefers_endpoints, &[], 0),
            (prefers_endpoints, &["endpoints"], 1),
            // Without either, the Service is announced unchecked.
            (prefers_endpoints, &["endpointslices", "endpoints"], 1),
        ];
        for (flags, forbidden, claims) in cases {
            let node = Node::start(&cluster.with_fault(Fault::Forbidden, forbidden), "n1", flags).await;
            expect("the lists", node.outputs.listed()).await;
            expect_eq(|| node.outputs.desired.get().claims.len(), claims).await;
        }
    });
}

#[test]
#[ignore = "needs root"]
fn no_status_is_written_if_updates_are_disabled() {
    on_lan(async |cluster| {
        cluster.create("web", &json!({ADDRESSES: "192.0.2.1"}));
        let before = cluster.get("web");
        let node = Node::start(&cluster, "n1", &[("disableServiceUpdates", "true")]).await;
        expect_eq(|| node.announced(), ["192.0.2.1"]).await;
        // A second Service gives a writer time for the first.
        cluster.create("mail", &json!({ADDRESSES: "192.0.2.2"}));
        expect_eq(|| node.announced(), ["192.0.2.1", "192.0.2.2"]).await;
        assert_eq!(cluster.get("web"), before);
    });
}

#[test]
#[ignore = "needs root"]
fn without_an_election_the_other_nodes_have_a_link_unless_the_page_is_on_loopback() {
    on_lan(async |cluster| {
        for (listen, page) in [("0.0.0.0:2112", Some("http://10.0.0.12:2112/")), ("127.0.0.1:2112", None)] {
            let node = Node::start(&cluster, "n1", &[("prometheusHTTPServer", listen)]).await;
            let neighbours = node.outputs.neighbours.clone().unwrap();
            let pages =
                || Vec::from_iter(neighbours.get().iter().map(|other| (other.node.clone(), other.page.clone())));
            expect_eq(pages, [("n2".to_owned(), page.map(str::to_owned))]).await;
        }
    });
}
