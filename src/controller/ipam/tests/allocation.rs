//! No address is allocated twice, whatever happens to a write or to the lease.

use std::future::pending;
use std::time::Duration;

use super::*;
use crate::ipam::Allocator;
use crate::ipam::ledger::{Ledger, PoolErrors};
use crate::ipam::source::PoolSource;
use crate::pools::model::Model;
use crate::pools::model::tests::pool;
use vipcast_base::annotations::{ADDRESSES, ALLOCATED, ALLOCATED_FROM, REPLACED, VIP_HOST};
use vipcast_integrations::kube::policy::SLOTS;
use vipcast_ownership_core::election::record::RESUMED;

/// How long after a takeover a write of the previous holder can still be stored.
const LATE_WRITE: Duration = Duration::from_millis(5500);

/// Starts an allocator with this range, and these Services without an address, the oldest first.
fn start(pool: &str, services: &[&str]) -> (Node, publish::Receiver<PoolErrors>) {
    let (node, writer) = Node::new(range(pool));
    for (name, second) in services.iter().zip(10..) {
        node.api.create(name, second, &json!({}));
    }
    node.sync();
    let (errors, errors_rx) = publish::channel(PoolErrors::new());
    let config = config(&Pools::ConfigMap(node.pool.get()));
    let source = PoolSource::ConfigMap(node.pool.subscribe());
    tokio::spawn(Allocator { lease: lease(), config, source, writer, errors }.run());
    (node, errors_rx)
}

impl Node {
    async fn address_of(&self, name: &str) -> String {
        self.api.wait_annotation(name, ADDRESSES, true).await.unwrap()
    }

    /// Takes over from a holder whose write of 10.0.0.1 to the Service `late` is still on its way.
    async fn expect_wait_for_predecessor(&self, term: u64, tenure: Tenure) {
        let stored_at = now() + LATE_WRITE;
        let mut has_listed = false;
        self.api.set_faults(move |request, services| {
            if now() >= stored_at {
                let late = services.get_mut("late").unwrap();
                late["metadata"]["annotations"] = json!({ADDRESSES: "10.0.0.1", ALLOCATED: "10.0.0.1"});
            }
            // Without a list, the new holder does not know of that write.
            if request == Request::List && !has_listed {
                has_listed = true;
                return Response::Failure(500);
            }
            Response::Normal
        });
        self.lead(term, tenure);
        assert_eq!(self.address_of("web").await, "10.0.0.2");
    }
}

#[tokio::test]
async fn a_new_holder_waits_for_the_write_of_its_predecessor_unless_it_has_none() {
    let [successor, resumed, lapsed, returning, first] =
        [(); 5].map(|()| start("10.0.0.1-10.0.0.9", &["web", "late"]).0);
    resumed.api.lease.send(json!({"metadata": {"annotations": {RESUMED: "1"}}, "spec": {"leaseTransitions": 0}}));
    lapsed.api.lease.send(json!({"metadata": {}, "spec": {"leaseTransitions": 1}}));

    // In an earlier term, this node has tried in vain to give the address to `web`.
    let (attempted, mut attempts) = publish::channel(false);
    let facts = returning.facts.clone();
    returning.api.set_faults(move |request, _| match request {
        Request::Write(_) => {
            set_grant(&facts, FOLLOWER);
            attempted.send(true);
            Response::Failure(500)
        }
        Request::List | Request::Read(_) => Response::Normal,
    });
    returning.lead(1, Tenure::First);
    expect("the first attempt", attempts.wait_for(|has_attempted| *has_attempted)).await.unwrap();

    let led_at = now();
    first.lead(1, Tenure::First);
    tokio::join!(
        successor.expect_wait_for_predecessor(2, Tenure::Settled),
        resumed.expect_wait_for_predecessor(2, Tenure::First),
        lapsed.expect_wait_for_predecessor(2, Tenure::First),
        returning.expect_wait_for_predecessor(3, Tenure::First),
        async {
            assert_eq!(first.address_of("web").await, "10.0.0.1");
            assert_eq!(first.address_of("late").await, "10.0.0.2");
            assert!(now() < led_at + LATE_WRITE, "the first holder has waited");
        },
    );
}

#[tokio::test]
async fn an_address_whose_write_has_timed_out_goes_to_no_other_service() {
    let (node, _) = start("10.0.0.1-10.0.0.9", &["web"]);
    let mut is_written = false;
    node.api.set_faults(move |request, _| {
        is_written |= request == Request::Write("web");
        if is_written && matches!(request, Request::Read("web") | Request::Write("web")) {
            return Response::Lost;
        }
        Response::Normal
    });
    // The watch shows an older Service next, which is served first, and not yet the write.
    node.api.create("older", 1, &json!({}));
    let next = node.api.desired(&Pools::ConfigMap(node.pool.get()));
    node.lead(1, Tenure::First);
    assert_eq!(node.address_of("web").await, "10.0.0.1");
    node.desired.send(next);
    assert_eq!(node.address_of("older").await, "10.0.0.2");
}

#[tokio::test]
async fn a_rejected_write_blocks_no_other_service_and_no_address_and_is_repeated() {
    for code in [400, 403] {
        let log = CapturedLog::start();
        let (mut node, _) = start("10.0.0.1-10.0.0.9", &["rejected", "web"]);
        node.api.set_faults(move |request, _| match request {
            Request::Write("rejected") => Response::Failure(code),
            _ => Response::Normal,
        });
        node.lead(1, Tenure::First);
        assert_eq!(node.address_of("web").await, "10.0.0.1");
        node.api.set_faults(|_, _| Response::Normal);
        assert_eq!(node.address_of("rejected").await, "10.0.0.2");
        assert_eq!(log.count("ip_allocation_failed"), 1);
        assert!(node.notice("WriteFailed").await.contains(&format!("({code} Test")));
    }
}

#[tokio::test]
async fn a_write_that_never_completes_blocks_no_other_service_and_keeps_its_address() {
    let (mut node, _) = start("10.0.0.1-10.0.0.9", &["silent", "failing", "web"]);
    node.api.set_faults(move |request, _| match request {
        Request::Read("silent") => Response::Lost,
        Request::Write("failing") => Response::Failure(500),
        _ => Response::Normal,
    });
    node.lead(1, Tenure::First);
    assert!(node.notice("WriteFailed").await.contains("timed out"));
    assert!(node.notice("WriteFailed").await.contains("(500 Test"));
    assert_eq!(node.address_of("web").await, "10.0.0.3");

    // The Service that still fails does not starve the one that has recovered.
    node.api
        .set_faults(|request, _| if request == Request::Read("silent") { Response::Lost } else { Response::Normal });
    assert_eq!(node.address_of("failing").await, "10.0.0.2");
    node.api.set_faults(|_, _| Response::Normal);
    assert_eq!(node.address_of("silent").await, "10.0.0.1");
}

#[tokio::test]
async fn allocation_continues_while_other_requests_take_all_slots() {
    let (node, _) = start("10.0.0.1-10.0.0.9", &["web", "mail"]);
    for _ in 0..SLOTS {
        let mut route = node.endpoints.background_route("test");
        let (sent, mut is_sent) = publish::channel(false);
        let hang = move |_| {
            sent.send(true);
            pending::<kube::Result<()>>()
        };
        tokio::spawn(async move { route.call(Duration::from_secs(3600), hang).await });
        expect("a slot", is_sent.wait_for(|is_sent| *is_sent)).await.unwrap();
    }

    node.lead(1, Tenure::First);
    assert_eq!(node.address_of("web").await, "10.0.0.1");
    assert_eq!(node.address_of("mail").await, "10.0.0.2");
}

#[tokio::test]
async fn a_write_that_conflicts_is_repeated_without_news_from_the_watch() {
    let (mut node, _) = start("10.0.0.1-10.0.0.9", &["web"]);
    let log = CapturedLog::start();
    let mut conflicts = 0..2;
    node.api.set_faults(move |request, _| match request {
        Request::Write(_) if conflicts.next().is_some() => Response::Failure(409),
        _ => Response::Normal,
    });
    node.lead(1, Tenure::First);
    assert_eq!(node.notice("AddressAssigned").await, "allocated 10.0.0.1 from the pool");
    assert!(node.notices.is_empty());
    assert_eq!((log.count("ip_allocated"), log.count("ip_allocation_failed")), (1, 0));
    assert_eq!(node.address_of("web").await, "10.0.0.1");
}

#[tokio::test]
async fn a_round_ends_with_its_term_and_a_follower_still_knows_the_errors() {
    let (node, mut errors) = start("10.0.0.1-10.0.0.2", &["web", "next"]);
    let facts = node.facts.clone();
    node.api.set_faults(move |request, _| {
        if request == Request::Write("web") {
            set_grant(&facts, FOLLOWER);
        }
        Response::Normal
    });
    node.lead(1, Tenure::First);
    assert_eq!(node.address_of("web").await, "10.0.0.1");
    node.pool.send(range("10.0.0.1-10.0.0.1"));
    expect("the error", errors.wait_for(|errors| errors.contains_key(&reconcile::name("next")))).await.unwrap();
    assert_eq!(node.api.annotation("next", ADDRESSES), None);
}

#[tokio::test]
async fn a_waiting_service_gets_an_address_when_the_pool_grows() {
    let (node, mut errors) = start("10.0.0.1-10.0.0.1", &["web", "next"]);
    node.lead(1, Tenure::First);
    expect("the error", errors.wait_for(|errors| !errors.is_empty())).await.unwrap();
    // A list of all Services is too costly for each round.
    node.api.set_faults(|request, _| if request == Request::List { Response::Failure(500) } else { Response::Normal });
    node.pool.send(range("10.0.0.1-10.0.0.2"));
    assert_eq!(node.address_of("next").await, "10.0.0.2");
    expect("the error to end", errors.wait_for(|errors| errors.is_empty())).await.unwrap();
}

#[tokio::test]
async fn a_service_that_shares_an_address_from_a_pool_object_is_marked() {
    let (node, writer) = Node::new(Pool::default());
    let model = Arc::new(Model { pools: vec![pool("lan", &["10.0.0.1-10.0.0.1"])], ..Model::default() });
    let pools = Pools::Objects(model.clone());
    for (name, second) in [("web", 1), ("mail", 2)] {
        node.api.create(name, second, &json!({"metallb.io/allow-shared-ip": "key"}));
    }
    node.api.edit("web", |web| web["status"] = json!({"loadBalancer": {"ingress": [{"ip": "10.0.0.1"}]}}));
    node.api.edit("mail", |mail| mail["spec"]["ports"][0]["port"] = json!(25));
    node.desired.send(node.api.desired(&pools));
    let source = PoolSource::Objects(publish::constant(Some(model)));
    tokio::spawn(
        Allocator { lease: lease(), config: config(&pools), source, writer, errors: Default::default() }.run(),
    );

    node.lead(1, Tenure::First);
    assert_eq!(node.api.wait_annotation("mail", ALLOCATED_FROM, true).await.unwrap(), "lan");
    let status = &node.api.service("mail")["status"];
    assert_eq!(status["loadBalancer"], json!({"ingress": [{"ip": "10.0.0.1"}]}));
    assert!(status["conditions"].as_array().unwrap().iter().any(|mark| mark["reason"] == "Joined"), "{status}");
}

#[tokio::test]
async fn an_address_that_a_service_brings_from_another_cluster_is_replaced_with_a_warning() {
    let (mut node, _) = start("10.0.0.1-10.0.0.1", &[]);
    node.api.create("web", 1, &json!({ADDRESSES: "10.5.0.1", ALLOCATED: "10.5.0.1", VIP_HOST: "n9"}));
    node.sync();
    node.lead(1, Tenure::First);
    let warning = node.notice("AddressReplaced").await;
    assert!(warning.starts_with("the Service came with 10.5.0.1, "), "{warning}");
    let expected = json!({ADDRESSES: "10.0.0.1", ALLOCATED: "10.0.0.1", REPLACED: "10.5.0.1=10.0.0.1"});
    assert_eq!(node.api.service("web")["metadata"]["annotations"], expected);
}

#[tokio::test]
async fn a_write_ends_with_the_lease_and_none_begins_in_another_term() {
    let (node, writer) = Node::new(Pool::default());
    let config = config(&Pools::ConfigMap(node.pool.get()));
    let source = PoolSource::ConfigMap(node.pool.subscribe());
    let allocator = Allocator { lease: lease(), config, source, writer, errors: Default::default() };
    node.lead(1, Tenure::Settled);
    assert_eq!([1, 2].map(|term| allocator.write_timeout(term)), [Some(Duration::from_secs(2)), None]);

    for remaining in [Duration::from_secs(1), Duration::ZERO] {
        let until = Until::At(now() + remaining);
        let preference = Preference::default();
        set_grant(&node.facts, Grant::Advertise { until, term: Some(1), tenure: Tenure::Settled, preference });
        let timeout = allocator.write_timeout(1);
        assert!(timeout.is_none_or(|timeout| !timeout.is_zero() && timeout <= remaining), "{timeout:?}");
    }
}

#[tokio::test]
async fn a_service_that_is_created_later_gets_an_address_with_the_warnings_of_the_pool() {
    let (mut node, _) = start("10.0.0.1-10.0.0.9", &["web"]);
    node.lead(1, Tenure::First);
    node.notice("AddressAssigned").await;
    let data = [("range-global", "10.0.0.1-10.0.0.9"), ("rnage-b", "10.0.1.1-10.0.1.9")];
    node.pool.send(Pool::new(data.map(|(key, text)| (key.to_owned(), text.to_owned())).into()));
    expect_idle().await;
    node.api.create("next", 20, &json!({}));
    node.sync();
    assert_eq!(node.address_of("next").await, "10.0.0.2");
    assert!(node.notice("Refused").await.contains("rnage-b"));
}

#[tokio::test]
async fn a_pool_that_changes_while_the_services_are_listed_applies_to_the_first_round() {
    let (node, _) = start("10.0.0.1-10.0.0.9", &["web"]);
    let pool = node.pool.clone();
    node.api.set_faults(move |request, _| {
        if request == Request::List {
            pool.send(range("10.0.1.1-10.0.1.9"));
        }
        Response::Normal
    });
    node.lead(1, Tenure::First);
    assert_eq!(node.address_of("web").await, "10.0.1.1");
}

#[tokio::test]
async fn a_service_that_lacks_its_second_family_is_written_only_once() {
    let (node, _) = start("10.0.0.1-10.0.0.9", &[]);
    node.api.create("web", 1, &json!({}));
    node.api.edit("web", |web| {
        web["spec"]["ipFamilies"] = json!(["IPv4", "IPv6"]);
        web["spec"]["ipFamilyPolicy"] = json!("PreferDualStack");
    });
    node.sync();
    node.lead(1, Tenure::First);
    assert_eq!(node.address_of("web").await, "10.0.0.1");

    // Neither this holder nor one that only lists the allocation writes it again.
    let (other, _) = start("10.0.0.1-10.0.0.9", &[]);
    other.api.services.send(Services::clone(&node.api.services.get()));
    other.lead(1, Tenure::First);
    for node in [node, other] {
        node.api.create("next", 2, &json!({}));
        node.api.set_faults(|request, _| {
            assert_ne!(request, Request::Read("web"));
            Response::Normal
        });
        node.sync();
        assert_eq!(node.address_of("next").await, "10.0.0.2");
    }
}

/// No change in the watch wakes the allocator.
#[tokio::test]
async fn a_list_of_nodes_that_comes_back_is_replaced_again_after_a_delay() {
    let (node, _) = start("10.0.0.1-10.0.0.9", &[]);
    node.api.create("web", 1, &json!({}));
    node.api.edit("web", |web| web["status"] = json!({"loadBalancer": {"ingress": NODES.map(|ip| json!({"ip": ip}))}}));
    let listing = node.api.service("web");
    node.sync();
    node.lead(1, Tenure::First);
    assert_eq!(node.address_of("web").await, "10.0.0.1");
    node.api.edit("web", |web| *web = listing);
    assert_eq!(node.address_of("web").await, "10.0.0.1");
}

#[tokio::test]
async fn a_new_holder_writes_what_it_has_set_aside_as_a_follower_and_lists_only_its_namespace() {
    let (node, writer) = Node::new(Pool::default());
    let model = Arc::new(Model { pools: vec![pool("lan", &["10.0.0.1-10.0.0.1"])], ..Model::default() });
    let pools = Pools::Objects(model.clone());
    // Only the name of its pool is missing.
    node.api.create("web", 1, &json!({}));
    node.api.edit("web", |web| web["status"] = json!({"loadBalancer": {"ingress": [{"ip": "10.0.0.1"}]}}));
    node.desired.send(node.api.desired(&pools));

    let api = node.api.clone();
    let namespaced = server(move |method, uri, body| {
        if uri.path().contains("/namespaces/") { api.respond(method, uri.path(), body) } else { Some(failure(403)) }
    });
    let writer = ServiceWriter { api: namespaced, ..writer };
    let config = ServicesConfig { namespace: Some("a".to_owned()), ..config(&pools) };
    let source = PoolSource::Objects(publish::constant(Some(model)));
    let mut allocator =
        Box::pin(Allocator { lease: lease(), config, source, writer, errors: Default::default() }.run());
    assert!(futures::future::poll_immediate(&mut allocator).await.is_none());
    tokio::spawn(allocator);
    node.lead(1, Tenure::First);
    assert_eq!(node.api.wait_annotation("web", ALLOCATED_FROM, true).await.unwrap(), "lan");
}

fn pool_object(range: &str) -> Pools {
    Pools::Objects(Arc::new(Model { pools: vec![pool("lan", &[range])], ..Model::default() }))
}

/// The address that the allocator would write to `web`, and the refusals of that Service.
fn decision(api: &Api, pools: &Pools) -> (Option<String>, String) {
    let desired = api.desired(pools);
    let mut ledger = Ledger::default();
    ledger.update(now(), &desired);
    let allocation = ledger.due().first().and_then(|verdict| ledger.attempt(pools, verdict));
    let refusals = desired.verdicts[&reconcile::name("web")].refusals.iter().map(ToString::to_string).collect();
    (allocation.map(|allocation| allocation.addresses[0].to_string()), refusals)
}

fn run_at(api: &Api, address: &str) {
    let conditions = json!([{"type": "vipcast.io/Assigned"}]);
    let status = json!({"loadBalancer": {"ingress": [{"ip": address}]}, "conditions": conditions});
    api.edit("web", |web| web["status"] = status);
}

#[test]
fn only_a_new_service_waits_for_the_correction_of_a_misspelled_request() {
    let config_map = Pools::ConfigMap(Arc::new(range("10.0.0.1-10.0.0.9")));
    let objects = pool_object("10.0.0.1-10.0.0.9");
    for (pools, key, intended) in [
        (&config_map, "kube-vip.io/loadBalancerIPs", ADDRESSES),
        (&config_map, "kube-vip.io/loadbalancerIP", ADDRESSES),
        (&config_map, "kubevip.io/load-balancer-ips", ADDRESSES),
        (&config_map, "vipcast.io/loadbalancerIPs", ADDRESSES),
        (&objects, "metallb.io/loadbalancerIPs", "metallb.io/loadBalancerIPs"),
        (&objects, "metallb.universe.tf/loadBalancerIP", "metallb.io/loadBalancerIPs"),
    ] {
        let api = Api::new();
        api.create("web", 1, &json!({key: "10.0.0.7"}));
        let (address, refusals) = decision(&api, pools);
        assert!(address.is_none() && refusals.contains(&format!("rename it to {intended}")), "{key}: {refusals}");
        run_at(&api, "10.0.0.3");
        assert_eq!(decision(&api, pools).0.as_deref(), Some("10.0.0.3"), "{key}");
    }

    for (pools, key, value) in [
        (&config_map, "kube-vip.io/loadBalancerIPs", " "),
        (&config_map, "kube-vip.io/serviceInterfac", "eth1"),
        (&config_map, "vipcast.io/loadbalancer-notes", "public"),
        (&objects, "metallb.io/allow-shared-ips", "key"),
        (&objects, "kube-vip.io/loadBalancerIPs", "10.0.0.7"),
    ] {
        let api = Api::new();
        api.create("web", 1, &json!({key: value}));
        assert_eq!(decision(&api, pools).0.as_deref(), Some("10.0.0.1"), "{key}");
    }
}

#[test]
fn a_service_of_the_cloud_provider_follows_its_spec_unless_a_pool_has_its_address() {
    let api = Api::new();
    api.create("web", 1, &json!({ADDRESSES: "10.0.0.3"}));
    api.edit("web", |web| {
        web["metadata"]["labels"] = json!({"implementation": "kube-vip"});
        web["spec"]["loadBalancerIP"] = json!("10.0.0.25");
    });
    run_at(&api, "10.0.0.3");
    let (address, refusals) = decision(&api, &pool_object("10.0.0.20-10.0.0.29"));
    assert!(address.as_deref() == Some("10.0.0.25") && !refusals.contains("overridden"), "{address:?} {refusals}");
    let (address, refusals) = decision(&api, &pool_object("10.0.0.1-10.0.0.29"));
    assert!(address.is_none() && refusals.contains("\"10.0.0.25\" was overridden"), "{address:?} {refusals}");
    assert_eq!(decision(&api, &pool_object("10.0.0.40-10.0.0.49")).0, None);
}
