//! The metrics of the pools follow the pools, the Services and the lease.

use super::*;
use crate::ipam::source::PoolSource;
use crate::ipam::usage;
use crate::pools::model::Model;
use crate::pools::model::tests::pool;
use vipcast_host::namespace::until;

/// The sum of a gauge over all pools. `None` if it has no series.
fn gauge(name: &str) -> Option<f64> {
    let family = prometheus::gather().into_iter().find(|family| family.name() == name)?;
    Some(family.get_metric().iter().map(|metric| metric.get_gauge().get_value()).sum())
}

/// Waits for the size and the assigned addresses, under vipcast's names and under MetalLB's.
async fn expect_gauges(own: [Option<f64>; 2], metallb: [Option<f64>; 2]) {
    let names = [
        ["vipcast_pool_addresses", "vipcast_pool_addresses_assigned"],
        ["metallb_allocator_addresses_total", "metallb_allocator_addresses_in_use_total"],
    ];
    until(&format!("{own:?} and {metallb:?}"), || names.map(|pair| pair.map(gauge)) == [own, metallb]).await;
}

#[tokio::test]
#[ignore = "registers metrics, which the tests of a scrape would see"]
async fn all_nodes_export_the_usage_and_only_the_allocator_does_under_the_names_of_metallb() {
    let model = |range| {
        let pools = vec![pool("lan", &[range]), pool("other", &["10.0.1.1-10.0.1.2"])];
        Some(Arc::new(Model { pools, ..Model::default() }))
    };
    let (node, writer) = Node::new(Pool::default());
    let models = publish::Sender::new(model("10.0.0.1-10.0.0.4"));
    let (usages, published) = publish::channel(Default::default());
    node.desired.update(|desired| desired.is_incomplete = true);
    let source = PoolSource::Objects(models.subscribe());
    let mut task = Box::pin(usage::task::run(source, writer, lease(), usages, prometheus::default_registry().clone()));
    // An incomplete list would understate the usage.
    assert!(futures::future::poll_immediate(&mut task).await.is_none());
    assert_eq!(gauge("vipcast_pool_addresses"), None);
    tokio::spawn(task);

    for (name, port) in [("web", 80), ("mail", 25)] {
        node.api.create(name, 1, &json!({"metallb.io/allow-shared-ip": "key"}));
        node.api.edit(name, |service| {
            service["spec"]["ports"][0]["port"] = json!(port);
            service["status"] = json!({"loadBalancer": {"ingress": [{"ip": "10.0.0.1"}]}});
        });
    }
    node.desired.send(node.api.desired(&Pools::Objects(Option::clone(&models.get()).unwrap())));
    expect_gauges([Some(6.0), Some(1.0)], [None; 2]).await;
    assert_eq!(published.get()["lan"].assigned_v4, 1);

    node.lead(1, Tenure::Settled);
    expect_gauges([Some(6.0), Some(1.0)], [Some(6.0), Some(1.0)]).await;
    models.send(model("10.0.0.1-10.0.0.8"));
    expect_gauges([Some(10.0), Some(1.0)], [Some(10.0), Some(1.0)]).await;
    set_grant(&node.facts, FOLLOWER);
    expect_gauges([Some(10.0), Some(1.0)], [None; 2]).await;
}
