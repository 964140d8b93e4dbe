//! A backup or a copy of a Service carries its allocation, which holds only if it suits the cluster.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::wait_allocated;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{host_prefix, wait_warning};
use crate::json::Lookup as _;
use crate::parts::api::Api;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::parts::service::{ADDRESSES, KUBE_SYSTEM_SERVICES, POOL, POOL_NAME, SERVICES, Service};
use crate::support::services::mistakes::create;
use crate::support::services::observe::wait_nodes;
use crate::support::services::pool::allow;
use crate::support::services::{SPARE_IP, run_as_admin, spec};
use crate::wait::{self, TIMEOUT};

const ALLOCATED: &str = "vipcast.io/allocated-ips";
const PRODUCTION_POOL: &str = "10.90.1.1-10.90.1.9";
/// Not the pool's first address, which a new allocation would choose.
const PRODUCTION_IP: &str = "10.90.1.2";
const NEXT_IP: &str = "10.90.1.3";
const TEST_POOL: &str = "10.90.2.1-10.90.2.9";
/// A replacement comes from the far end of the pool.
const TEST_IP: &str = "10.90.2.9";
const COPY_IP: &str = "10.90.2.8";

/// Starts n1 in BGP mode, where no probe protects another cluster's address, and leaves it running without a pool.
pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    let router = cluster.site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let api = cluster.api(1)?;
    set_pool(&api, PRODUCTION_POOL)?;
    let spec = spec(cluster, 1, &[&router])?.flag("servicesPool", POOL_NAME);
    let vipcast = cluster.site.vipcast(1, &spec)?;

    let filler = create(&api, "filler", &[])?;
    let shop = create(&api, "shop", &[])?;
    shop.wait_status(&[PRODUCTION_IP], TIMEOUT * 2)?;
    let chosen = create(&api, "chosen", &[])?;
    chosen.wait_status(&[NEXT_IP], TIMEOUT)?;
    chosen.patch(&json!({"spec": {"loadBalancerIP": SPARE_IP}}))?;
    allow(cluster, &chosen, &format!("{SPARE_IP} is outside pool"))?;
    chosen.wait_status(&[SPARE_IP], TIMEOUT)?;
    let backups = [back_up(&shop)?, back_up(&chosen)?];
    // The EndpointSlices stay, so a restored Service can be advertised at once.
    let delete_services = || {
        [&filler, &shop, &chosen].into_iter().try_for_each(Service::delete)?;
        [PRODUCTION_IP, SPARE_IP].into_iter().try_for_each(|address| wait_nodes(&router, address, &[]))
    };
    let restore = || backups.iter().try_for_each(|backup| api.create(SERVICES, backup));

    // The same pool, which is there first or is restored last.
    delete_services()?;
    restore()?;
    shop.wait_status(&[PRODUCTION_IP], TIMEOUT)?;
    delete_services()?;
    api.delete(&format!("{POOL}/{POOL_NAME}"))?;
    restore()?;
    shop.wait_status(&[PRODUCTION_IP], TIMEOUT)?;
    chosen.wait_status(&[SPARE_IP], TIMEOUT)?;
    set_pool(&api, PRODUCTION_POOL)?;

    // An edit of the pool does not renumber the running Service.
    set_pool(&api, TEST_POOL)?;
    wait_warning(
        || shop.events(),
        &format!("{PRODUCTION_IP} is outside pool range-global (strict mode) but stays assigned"),
    )?;
    shop.wait_status(&[PRODUCTION_IP], TIMEOUT)?;
    wait_nodes(&router, PRODUCTION_IP, &[1])?;

    // Another pool.
    delete_services()?;
    let mark = vipcast.log().mark();
    restore()?;
    shop.wait_status(&[TEST_IP], TIMEOUT)?;
    shop.wait_event(&format!("Normal AddressAssigned: allocated {TEST_IP} from the pool"), TIMEOUT)?;
    // An address that the owner chose is not replaced.
    allow(cluster, &chosen, &format!("{SPARE_IP} is outside pool"))?;
    wait_nodes(&router, SPARE_IP, &[1])?;
    let advertised = |address: &str| event("route_advertised").field("prefix", host_prefix(address));
    vipcast.wait_log_since(mark, &advertised(TEST_IP), TIMEOUT)?;
    // The backup is applied a second time.
    substitute(&shop, PRODUCTION_IP)?;
    wait_allocated(&shop, &[TEST_IP])?;
    vipcast.never_logged_since(mark, &advertised(PRODUCTION_IP))?;

    expect_copy_renumbered(&api, &shop)?;

    // Both steps that keep the old address: the Event's command afterwards, and an edit of the backup beforehand.
    run_as_admin(cluster, &wait_replacement_warning(&shop)?)?;
    allow(cluster, &shop, &format!("{PRODUCTION_IP} is outside pool range-global (strict mode);"))?;
    shop.wait_status(&[PRODUCTION_IP], TIMEOUT)?;
    wait_nodes(&router, PRODUCTION_IP, &[1])?;
    shop.delete()?;
    wait_nodes(&router, PRODUCTION_IP, &[])?;
    let [shop_backup, _] = backups;
    api.create(SERVICES, &without_allocation(shop_backup)?)?;
    shop.wait_status(&[PRODUCTION_IP], TIMEOUT)?;
    wait_nodes(&router, PRODUCTION_IP, &[1])?;
    shop.delete()?;
    api.delete(&format!("{POOL}/{POOL_NAME}"))
}

/// Turns the allocated address of a backup into a request.
fn without_allocation(mut backup: Value) -> Result<Value> {
    let annotations = backup.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut);
    annotations.context("no annotations")?.remove(ALLOCATED).context("no allocation")?;
    Ok(backup)
}

/// Returns the command with which the Warning offers to get the old address back.
fn wait_replacement_warning(service: &Service) -> Result<String> {
    let start = format!("Warning AddressReplaced: the Service came with {PRODUCTION_IP},");
    wait::until("the Warning about the replacement", TIMEOUT, || {
        let events = service.events()?;
        let warning = events.iter().find(|event| event.starts_with(&start));
        let (_, command) = warning.and_then(|text| text.split_once("run: ")).with_context(|| format!("{events:#?}"))?;
        Ok(command.to_owned())
    })
}

/// Replaces the address in the two annotations and the spec.
pub(super) fn substitute(service: &Service, address: &str) -> Result<()> {
    let annotations = json!({ADDRESSES: address, ALLOCATED: address});
    service.patch(&json!({"metadata": {"annotations": annotations}, "spec": {"loadBalancerIP": address}}))
}

pub(super) fn set_pool(api: &Api, range: &str) -> Result<()> {
    let metadata = json!({"name": POOL_NAME, "namespace": "kube-system"});
    api.apply(&json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"range-global": range}}))
}

/// The Service without the metadata and the ClusterIPs that the API server has set. The server discards the status.
pub(super) fn back_up(service: &Service) -> Result<Value> {
    let mut object = service.object()?;
    let metadata = object.get_mut("metadata").and_then(Value::as_object_mut).context("no metadata")?;
    metadata.retain(|key, _| ["name", "labels", "annotations"].contains(&key.as_str()));
    let spec = object.get_mut("spec").and_then(Value::as_object_mut).context("no spec")?;
    spec.retain(|key, _| !key.starts_with("clusterIP"));
    Ok(object)
}

/// A copy in another namespace gets an address of its own.
fn expect_copy_renumbered(api: &Api, original: &Service) -> Result<()> {
    api.create(KUBE_SYSTEM_SERVICES, &back_up(original)?)?;
    let path = format!("{KUBE_SYSTEM_SERVICES}/{}", original.name);
    let result = wait::until("the copy to get an address", TIMEOUT, || {
        let (_, copy) = api.request("GET", &path, None)?;
        let annotation = copy.pointer("/metadata/annotations").and_then(|annotations| annotations.get(ADDRESSES));
        ensure!(annotation == Some(&json!(COPY_IP)), "the annotation is {annotation:?}");
        ensure!(copy.text_at("/status/loadBalancer/ingress/0/ip") == COPY_IP, "the copy is {copy}");
        Ok(())
    });
    api.delete(&path)?;
    result?;
    original.wait_status(&[TEST_IP], TIMEOUT)
}
