//! Pool allocation stays unique when the allocator moves between nodes.

use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::events::event;
use crate::parts::api::Api;
use crate::parts::prometheus::wait_alert;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::service::{ADDRESSES, POOL_NAME, Service};
use crate::process::Process;
use crate::support::services::pool::{POOL_SIZE, make_pool};
use crate::support::services::{SERVICES_LEASE, spec};
use crate::wait::{self, TIMEOUT};

/// The scenario fills the pool in four batches: before and after each of two changes of the allocator.
const BATCH_SIZE: u8 = POOL_SIZE / 4;
/// A pool address that was assigned before vipcast managed the pool.
const PREASSIGNED: &str = "10.90.1.7";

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

/// Services fill the pool while the allocator changes twice. A further one waits for a free address.
pub(super) fn pool(cluster: &mut Cluster) -> Result<()> {
    let gobgpd = cluster.site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let api = cluster.api(1)?;
    api.grant_events()?;
    make_pool(&api)?;

    // n1 leads, and must know n2 as a candidate to hand over to it.
    let n1 = start_allocator(cluster, &gobgpd, 1)?;
    wait_services_leader(&api, "n1")?;
    let n2 = start_allocator(cluster, &gobgpd, 2)?;
    n1.wait_log(&event("candidates_changed").field_has("nodes", "n2"), TIMEOUT)?;

    // Create Services during a handover. The next allocator must not reuse assigned addresses. No write is delayed or
    // lost here; the unit tests in `src/controller/ipam/tests/allocation.rs` do that.
    let mut services = vec![cloud_provider_service(&api)?];
    services.extend(create_services(&api, 1..BATCH_SIZE)?);
    n1.term()?;
    services.extend(create_services(&api, BATCH_SIZE..2 * BATCH_SIZE)?);
    n1.wait_exit(TIMEOUT)?;
    wait_services_leader(&api, "n2")?;
    start_allocator(cluster, &gobgpd, 1)?;
    wait_unique_addresses(&services)?;

    // The same with a crash.
    services.extend(create_services(&api, 2 * BATCH_SIZE..3 * BATCH_SIZE)?);
    n2.kill();
    services.extend(create_services(&api, 3 * BATCH_SIZE..POOL_SIZE)?);
    wait_unique_addresses(&services)?;

    // The pool is full, so one more Service has to wait.
    let waiting_service = Service::create(&api, &format!("web-{POOL_SIZE}"), &[], &json!({}))?;
    waiting_service.wait_event("Warning NoAddress: pool range-global has no free IPv4 address; extend it", TIMEOUT)?;
    let running_nodes = [cluster.site.node(1)?.clone()];
    wait_alert(&running_nodes, "VipcastPoolExhausted", "pool", &["range-global"], TIMEOUT)?;

    // It gets the address that a deletion frees. The deleted Service is the cloud provider's, which has a finalizer.
    let provider_service = services.swap_remove(0);
    let freed_address = assigned_address(&provider_service)?;
    ensure!(freed_address == PREASSIGNED, "the address changed from {PREASSIGNED} to {freed_address}");
    provider_service.delete()?;
    wait::until("the deleted Service to be gone", TIMEOUT, || {
        ensure!(provider_service.object().is_err(), "the Service still exists");
        Ok(())
    })?;
    waiting_service.wait_status(&[&freed_address], TIMEOUT * 6)?;

    // With one free address, the pool is nearly full.
    waiting_service.delete()?;
    wait_alert(&running_nodes, "VipcastPoolNearlyFull", "pool", &["range-global"], TIMEOUT)?;
    services.iter().try_for_each(Service::delete)
}

/// Starts a node that allocates from the pool while it holds the Services lease.
fn start_allocator(cluster: &mut Cluster, router: &Router, number: u8) -> Result<Rc<Process>> {
    let spec = spec(cluster, number, &[router])?.flag("servicesPool", POOL_NAME);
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
