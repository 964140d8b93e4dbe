//! Pool allocation stays unique when the allocator moves between nodes.

use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::{SERVICES_LEASE, spec};
use crate::cluster::Cluster;
use crate::events::event;
use crate::parts::api::Api;
use crate::parts::prometheus::wait_alert;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::service::{ADDRESSES, Service};
use crate::process::Process;
use crate::scenarios::TIMEOUT;
use crate::wait;

/// The API path of the collection that holds the pool's ConfigMap.
pub(in crate::scenarios) const POOL: &str = "/api/v1/namespaces/kube-system/configmaps";

/// Creates a pool of forty addresses.
pub(in crate::scenarios) fn make_pool(api: &Api) -> Result<()> {
    let map = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "kubevip"},
        "data": {"range-global": "10.90.1.1-10.90.1.40"},
    });
    api.create(POOL, &map)
}

/// The address in a Service's status.
fn assigned_address(service: &Service) -> Result<String> {
    let object = service.object()?;
    let address = object.pointer("/status/loadBalancer/ingress/0/ip").and_then(Value::as_str);
    address.map(str::to_owned).with_context(|| format!("{} has no address", service.name))
}

/// Waits until every Service has a distinct address.
fn wait_unique_addresses(services: &[Service]) -> Result<()> {
    wait::until("a distinct address for each Service", TIMEOUT * 2, || {
        let addresses = services.iter().map(assigned_address).collect::<Result<BTreeSet<_>>>()?;
        ensure!(addresses.len() == services.len(), "only {} different addresses: {addresses:?}", addresses.len());
        Ok(())
    })
}

/// A pool address that was assigned before vipcast managed the pool.
const PREASSIGNED: &str = "10.90.1.7";

/// Creates a Service as kube-vip-cloud-provider would have left it.
fn cloud_provider_service(api: &Api) -> Result<Service> {
    let service = Service::create(api, "before", &[(ADDRESSES, PREASSIGNED)], &json!({"loadBalancerIP": PREASSIGNED}))?;
    let finalizers = ["service.kubernetes.io/load-balancer-cleanup"];
    service.patch(&json!({"metadata": {"labels": {"implementation": "kube-vip"}, "finalizers": finalizers}}))?;
    Ok(service)
}

/// Creates a Service without a requested address for each of these numbers.
fn create_services(api: &Api, numbers: Range<u8>) -> Result<Vec<Service>> {
    numbers.map(|number| Service::create(api, &format!("web-{number}"), &[], &json!({}))).collect()
}

/// Forty Services fill the pool while the allocator changes twice. A further one waits for a free address.
pub(super) fn pool(cluster: &mut Cluster) -> Result<()> {
    let gobgpd = cluster.site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let api = cluster.api(1)?;
    api.grant_events()?;
    make_pool(&api)?;

    let n1 = start_allocator(cluster, &gobgpd, 1)?;
    wait_services_leader(&api, "n1")?;
    let n2 = start_allocator(cluster, &gobgpd, 2)?;
    n1.wait_log(&event("candidates_changed").field_has("nodes", "n2"), TIMEOUT)?;

    // Create Services during a handover. The next allocator must not reuse assigned or in-flight addresses.
    let mut services = vec![cloud_provider_service(&api)?];
    services.extend(create_services(&api, 1..10)?);
    n1.term()?;
    services.extend(create_services(&api, 10..20)?);
    n1.wait_exit(TIMEOUT)?;
    wait_services_leader(&api, "n2")?;
    start_allocator(cluster, &gobgpd, 1)?;
    wait_unique_addresses(&services)?;

    // The same with a crash.
    services.extend(create_services(&api, 20..30)?);
    n2.kill();
    services.extend(create_services(&api, 30..40)?);
    wait_unique_addresses(&services)?;

    // The pool is full, so one more Service has to wait.
    let waiting_service = Service::create(&api, "web-40", &[], &json!({}))?;
    waiting_service.wait_event("Warning NoAddress: pool range-global has no free IPv4 address; extend it", TIMEOUT)?;
    let running_nodes = [cluster.site.node(1)?.clone()];
    wait_alert(&running_nodes, "VipcastPoolExhausted", "pool", &["range-global"], TIMEOUT)?;

    // It gets the address that a deletion frees. The deleted Service is the cloud provider's, which has a finalizer.
    let deleted = services.swap_remove(0);
    let freed_address = assigned_address(&deleted)?;
    ensure!(freed_address == PREASSIGNED, "the address changed from {PREASSIGNED} to {freed_address}");
    deleted.delete()?;
    wait::until("the deleted Service to be gone", TIMEOUT, || {
        ensure!(deleted.object().is_err(), "the Service still exists");
        Ok(())
    })?;
    waiting_service.wait_status(&[&freed_address], TIMEOUT * 6)?;

    // One free address is still too few.
    waiting_service.delete()?;
    wait_alert(&running_nodes, "VipcastPoolNearlyFull", "pool", &["range-global"], TIMEOUT)?;
    api.delete(&format!("{POOL}/kubevip"))?;
    services.iter().try_for_each(Service::delete)
}

/// Starts a node that allocates from the pool while it holds the Services lease.
fn start_allocator(cluster: &mut Cluster, router: &Router, number: u8) -> Result<Rc<Process>> {
    let spec = spec(cluster, number, &[router])?.flag("servicesPool", "kubevip");
    let spec = spec.flag("leaseDuration", 5).flag("leaseRenewDuration", 3).flag("leaseRetry", 1);
    cluster.site.vipcast(number, &spec)
}

fn wait_services_leader(api: &Api, node: &str) -> Result<()> {
    wait::until(&format!("{node} to hold the Services' lease"), TIMEOUT, || {
        let lease = api.lease_at(SERVICES_LEASE)?.context("there is no Lease")?;
        ensure!(lease.holder() == node, "the holder is {:?}", lease.holder());
        Ok(())
    })
}
