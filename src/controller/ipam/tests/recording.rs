//! What an allocation changes in its Service.

use std::time::Duration;

use super::*;
use crate::ipam::recording::{AllocationWrite, WriteOutcome};
use crate::pools::config_map::Allocation;
use crate::pools::model::Model;
use crate::pools::model::tests::pool;
use vipcast_base::annotations::{ADDRESSES, ALLOCATED, ALLOCATED_FROM, INTERFACE, PINNED, VIP_HOST};

fn objects() -> Pools {
    Pools::Objects(Arc::new(Model { pools: vec![pool("lan", &["10.0.0.1-10.0.0.9"])], ..Model::default() }))
}

/// An API with the Service `web`.
fn api(annotations: &Value) -> Api {
    let api = Api::new();
    api.create("web", 1, annotations);
    api
}

/// Allocates an address on eth1 to `web`, which `edit` changes before the write.
async fn write(api: &Api, pools: Pools, address: &str, edit: impl FnOnce(&mut Value)) -> WriteOutcome {
    let verdict = api.desired(&pools).verdicts[&reconcile::name("web")].clone();
    api.edit("web", edit);
    let allocation = Allocation { addresses: vec![address.parse().unwrap()], interface: Some("eth1".to_owned()) };
    let write = AllocationWrite { config: config(&pools), pools, verdict, allocation, marks: Default::default() };
    write.send(&mut api.endpoints().background_route("test"), Duration::from_secs(20)).await.unwrap()
}

#[tokio::test]
async fn an_allocation_from_the_config_map_is_stored_as_the_cloud_provider_stores_it() {
    let api = api(&json!({}));
    assert_eq!(write(&api, config_map(), "10.0.0.1", |_| ()).await, WriteOutcome::Written);
    let web = api.service("web");
    assert_eq!(
        web["metadata"]["annotations"],
        json!({ADDRESSES: "10.0.0.1", ALLOCATED: "10.0.0.1", INTERFACE: "eth1"})
    );
    assert_eq!(web["metadata"]["labels"], json!({"implementation": "kube-vip"}));
    assert_eq!(web["spec"]["loadBalancerIP"], "10.0.0.1");

    // The owner's own choice is remembered as such, until the owner removes it.
    api.edit("web", |web| web["spec"]["loadBalancerIP"] = json!("10.0.0.5"));
    assert_eq!(write(&api, config_map(), "10.0.0.5", |_| ()).await, WriteOutcome::Written);
    assert_eq!(api.annotation("web", PINNED).as_deref(), Some("10.0.0.5"));
    api.edit("web", |web| web["spec"]["loadBalancerIP"] = Value::Null);
    assert_eq!(write(&api, config_map(), "10.0.0.5", |_| ()).await, WriteOutcome::Written);
    assert_eq!(api.annotation("web", PINNED), None);
}

#[tokio::test]
async fn an_allocation_from_a_pool_object_replaces_the_status_and_its_owner() {
    let api = api(&json!({VIP_HOST: "n2", "metallb.universe.tf/ip-allocated-from-pool": "old"}));
    api.edit("web", |web| web["status"] = json!({"loadBalancer": {"ingress": [{"ip": "10.0.0.2"}]}}));
    assert_eq!(write(&api, objects(), "10.0.0.1", |_| ()).await, WriteOutcome::Written);
    let web = api.service("web");
    assert_eq!(web["metadata"]["annotations"], json!({ALLOCATED_FROM: "lan"}));
    assert_eq!(web["status"], json!({"loadBalancer": {"ingress": [{"ip": "10.0.0.1"}]}}));

    // Another program's entry stays as long as the addresses do.
    let status = json!({"loadBalancer": {"ingress": [{"ip": "10.0.0.1"}, {"hostname": "web.example"}]}});
    api.edit("web", |web| web["status"] = status.clone());
    assert_eq!(write(&api, objects(), "10.0.0.1", |_| ()).await, WriteOutcome::Written);
    assert_eq!(api.service("web")["status"], status);
}

#[tokio::test]
async fn the_owner_stays_while_the_service_keeps_one_of_its_addresses() {
    let api = api(&json!({VIP_HOST: "n2"}));
    api.edit("web", |web| {
        web["status"] = json!({"loadBalancer": {"ingress": [{"ip": "10.0.0.1"}, {"ip": "fd00::1"}]}})
    });
    assert_eq!(write(&api, objects(), "10.0.0.1", |_| ()).await, WriteOutcome::Written);
    assert_eq!(api.annotation("web", VIP_HOST).as_deref(), Some("n2"));

    let api = self::api(&json!({VIP_HOST: "n2"}));
    assert_eq!(write(&api, config_map(), "10.0.0.1", |_| ()).await, WriteOutcome::Written);
    assert_eq!(api.annotation("web", VIP_HOST).as_deref(), Some("n2"));
}

#[tokio::test]
async fn a_service_that_has_changed_or_has_its_own_address_is_left_alone() {
    type Edit = fn(&mut Value);
    let new_port: Edit = |web| web["spec"]["ports"][0]["port"] = json!(443);
    let cases: [(Pools, Value, Edit); 6] = [
        (config_map(), json!({}), new_port),
        (config_map(), json!({}), |web| web["metadata"]["annotations"][ADDRESSES] = json!("10.0.0.7")),
        (config_map(), json!({}), |web| web["metadata"]["uid"] = json!("another")),
        (config_map(), json!({ADDRESSES: "10.0.0.7"}), |_| ()),
        (objects(), json!({}), new_port),
        (objects(), json!({}), |web| web["metadata"]["annotations"]["metallb.io/address-pool"] = json!("other")),
    ];
    for (index, (pools, annotations, edit)) in cases.into_iter().enumerate() {
        let api = api(&annotations);
        api.set_faults(move |request, _| {
            assert_eq!(request, Request::Read("web"), "case {index}");
            Response::Normal
        });
        assert_eq!(write(&api, pools, "10.0.0.1", edit).await, WriteOutcome::ServiceChanged, "case {index}");
    }
}

#[tokio::test]
async fn an_allocation_overwrites_no_edit_between_its_read_and_its_write() {
    for pools in [config_map(), objects()] {
        let api = api(&json!({}));
        api.edit_before_writes(|web| web["metadata"]["annotations"][ADDRESSES] = json!("10.0.0.7"));
        assert_eq!(write(&api, pools, "10.0.0.1", |_| ()).await, WriteOutcome::ServiceChanged);
        let web = api.service("web");
        assert_eq!((&web["metadata"]["annotations"], &web["status"]), (&json!({ADDRESSES: "10.0.0.7"}), &json!({})));
    }
}
