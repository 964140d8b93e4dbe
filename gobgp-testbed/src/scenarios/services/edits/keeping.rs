//! A Service that has had its allocated address in this cluster is not taken for a restored one.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::restore::{back_up, set_pool, substitute};
use super::{OTHER_PORT, ports, wait_allocated, wait_kept};
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{MAIN_SLICE, wait_warning};
use crate::json::Lookup as _;
use crate::parts::api::Api;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::service::{KUBE_SYSTEM_SERVICES, POOL, POOL_NAME, SERVICES, Service, ready_on};
use crate::support::services::mistakes::create;
use crate::support::services::observe::wait_nodes;
use crate::support::services::pool::allow;
use crate::support::services::spec;
use crate::wait::{self, TIMEOUT};

const RANGE: &str = "10.90.1.1-10.90.1.9";
const FIRST_IP: &str = "10.90.1.1";
const SECOND_IP: &str = "10.90.1.2";
const OUTSIDE_IP: &str = "10.90.3.1";

pub(in crate::scenarios::services) fn run(cluster: &mut Cluster) -> Result<()> {
    let router = cluster.site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let api = cluster.api(1)?;
    api.grant_events()?;
    set_pool(&api, RANGE)?;
    let spec = spec(cluster, 1, &[&router])?.flag("servicesPool", POOL_NAME);
    let mut vipcast = cluster.site.vipcast(1, &spec)?;
    let original = create(&api, "original", &[])?;
    wait_allocated(&original, &[FIRST_IP])?;

    let web = rename(&api, &original, "web", FIRST_IP)?;
    wait_nodes(&router, FIRST_IP, &[1])?;
    expect_substitution_followed(cluster, &api, &router, &web)?;

    // No process sees both the Service's address and its return.
    let absences = [
        (json!({"spec": {"type": "ClusterIP"}}), json!({"spec": {"type": "LoadBalancer"}})),
        (ignore(&json!("true")), ignore(&Value::Null)),
    ];
    for (leave, come_back) in absences {
        web.patch(&leave)?;
        web.wait_status(&[], TIMEOUT)?;
        vipcast.terminate(TIMEOUT)?;
        wait_nodes(&router, OUTSIDE_IP, &[])?;
        web.patch(&come_back)?;
        vipcast = cluster.site.vipcast(1, &spec)?;
        wait_allocated(&web, &[OUTSIDE_IP])?;
        wait_nodes(&router, OUTSIDE_IP, &[1])?;
    }

    let renamed = rename(&api, &web, "renamed", OUTSIDE_IP)?;
    wait_nodes(&router, OUTSIDE_IP, &[1])?;
    vipcast.never_logged(&event("ip_allocated"))?;
    renamed.delete()?;

    expect_first_holder_kept(&api)
}

pub(super) fn ignore(value: &Value) -> Value {
    json!({"metadata": {"annotations": {"kube-vip.io/ignore": value}}})
}

/// Copies a Service in its namespace, and deletes the original once the copy waits for its address.
fn rename(api: &Api, original: &Service, name: &str, address: &str) -> Result<Service> {
    let copy = copy(api, original, name, address)?;
    original.delete()?;
    wait_allocated(&copy, &[address])?;
    Ok(copy)
}

/// Copies a Service in its namespace, and returns once the copy waits for its address.
pub(super) fn copy(api: &Api, original: &Service, name: &str, address: &str) -> Result<Service> {
    let mut object = back_up(original)?;
    *object.pointer_mut("/metadata/name").context("no name")? = json!(name);
    let spec = object.get_mut("spec").and_then(Value::as_object_mut).context("no spec")?;
    spec.insert("allocateLoadBalancerNodePorts".to_owned(), json!(false));
    spec.insert("ports".to_owned(), ports(super::WEB_PORT));
    api.create(SERVICES, &object)?;
    let mut copy = original.clone();
    name.clone_into(&mut copy.name);
    copy.set_endpoints(MAIN_SLICE, &[ready_on("n3")])?;

    wait_warning(|| copy.events(), &format!("{address} is already used by default/{}", original.name))?;
    wait::until("the copy's condition", TIMEOUT, || {
        let object = copy.object()?;
        let mut kinds = object.items_at("/status/conditions").iter().map(|condition| condition.text_at("/type"));
        ensure!(kinds.any(|kind| kind == format!("confirmed.vipcast.io/{address}")), "the copy is {object}");
        Ok(())
    })?;
    Ok(copy)
}

/// A running Service stays if the substituted address is taken, and moves outside the pool once that is allowed.
fn expect_substitution_followed(cluster: &Cluster, api: &Api, router: &Router, web: &Service) -> Result<()> {
    let other = create(api, "other", &[])?;
    wait_allocated(&other, &[SECOND_IP])?;
    substitute(web, SECOND_IP)?;
    wait_kept(web, FIRST_IP)?;
    wait_nodes(router, FIRST_IP, &[1])?;

    substitute(web, OUTSIDE_IP)?;
    allow(cluster, web, &format!("{OUTSIDE_IP} is outside pool"))?;
    wait_allocated(web, &[OUTSIDE_IP])?;
    wait_nodes(router, OUTSIDE_IP, &[1])?;
    wait_nodes(router, FIRST_IP, &[])?;
    other.delete()
}

/// Only the guest's namespace has `allow-share`. The holder is created again from an export.
fn expect_first_holder_kept(api: &Api) -> Result<()> {
    api.merge(&format!("{POOL}/{POOL_NAME}"), &json!({"data": {"allow-share-kube-system": "true"}}))?;
    let holder = create(api, "holder", &[])?;
    holder.wait_status(&[FIRST_IP], TIMEOUT * 2)?;
    api.create(KUBE_SYSTEM_SERVICES, &super::manifest(&json!({"name": "guest"}), OTHER_PORT))?;
    wait::until("the guest to join", TIMEOUT, || {
        let (_, guest) = api.request("GET", &format!("{KUBE_SYSTEM_SERVICES}/guest"), None)?;
        ensure!(guest.text_at("/status/loadBalancer/ingress/0/ip") == FIRST_IP, "the guest is {guest}");
        Ok(())
    })?;

    let export = back_up(&holder)?;
    holder.delete()?;
    api.create(SERVICES, &export)?;
    wait_allocated(&holder, &[FIRST_IP])
}
