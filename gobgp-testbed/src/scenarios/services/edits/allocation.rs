//! A Service gets the right address and keeps it, whatever happens to its writes, its type or its request.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::keeping::{copy, ignore};
use super::restore::set_pool;
use super::{OTHER_PORT, WEB_PORT, lan_ip, manifest, wait_allocated, wait_kept};
use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{NetworkChange, neighbor_host, print_timing, wait_warning};
use crate::json::Lookup as _;
use crate::lab::Net;
use crate::outcome::timing;
use crate::parts::api::Api;
use crate::parts::release;
use crate::parts::service::{ADDRESSES, KUBE_SYSTEM_SERVICES, POOL, POOL_NAME, SERVICES, Service};
use crate::process::Process;
use crate::support::services::mistakes::create;
use crate::support::services::observe::{expect_bound_on, wait_bound_on, wait_owner};
use crate::support::services::pool::allow;
use crate::support::services::{annotate, lan_address, lan_spec};
use crate::wait::{self, TIMEOUT};

/// The host numbers of the pool. The steps request addresses from `REQUESTED` on, which no allocation reaches.
const POOL_FIRST: u8 = 130;
const REQUESTED: u8 = 155;
const POOL_LAST: u8 = 169;
/// Exceeds the time after which a conflict counts.
const OBSERVATION: Duration = Duration::from_secs(7);

type Step = fn(&mut Cluster, &Api, &[Rc<Process>]) -> Result<()>;

fn prepare(cluster: &Cluster) -> Result<Api> {
    let api = cluster.api(1)?;
    api.grant_events()?;
    set_pool(&api, &format!("{}-{}", lan_ip(POOL_FIRST), lan_ip(POOL_LAST)))?;
    Ok(api)
}

/// The steps are independent, so all of them run, and each failure is reported.
pub(in crate::scenarios::services) fn run(cluster: &mut Cluster) -> Result<()> {
    let api = prepare(cluster)?;
    let mut vipcasts = Vec::new();
    for number in [1, 2] {
        let spec = lan_spec(cluster, number)?.flag("servicesPool", POOL_NAME);
        vipcasts.push(cluster.site.vipcast(number, &spec)?);
    }
    let steps: [(&str, Step); 6] = [
        ("a return", expect_returns_served),
        ("a copy", expect_copy_beside_original),
        ("a misspelled key", expect_misspelled_request_awaited),
        ("an occupied address", expect_address_kept_until_probe),
        ("a silent webhook", expect_silent_webhook_harmless),
        ("a large Service", expect_large_service_harmless),
    ];
    let mut failures = Vec::new();
    for (name, step) in steps {
        failures.extend(step(cluster, &api, &vipcasts).err().map(|error| format!("{name}: {error:#}")));
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

/// Waits until the status of the Service at `path` has an address, and returns it.
fn wait_address_at(api: &Api, path: &str) -> Result<String> {
    wait::until(&format!("{path} to have an address"), TIMEOUT, || {
        let (_, object) = api.request("GET", path, None)?;
        let address = object.text_at("/status/loadBalancer/ingress/0/ip");
        ensure!(!address.is_empty(), "the status is {:?}", object.get("status"));
        Ok(address.to_owned())
    })
}

fn wait_address(api: &Api, service: &Service) -> Result<String> {
    wait_address_at(api, &format!("{SERVICES}/{}", service.name))
}

fn expect_returns_served(_: &mut Cluster, api: &Api, _: &[Rc<Process>]) -> Result<()> {
    let retype = [json!({"spec": {"type": "ClusterIP"}}), json!({"spec": {"type": "LoadBalancer"}})];
    let toggle = [ignore(&json!("true")), ignore(&Value::Null)];
    let cases = [
        (&retype, SERVICES, WEB_PORT),
        (&toggle, SERVICES, WEB_PORT),
        (&retype, KUBE_SYSTEM_SERVICES, OTHER_PORT),
        (&toggle, SERVICES, OTHER_PORT),
    ];
    for (index, ([leave, come_back], collection, port)) in cases.into_iter().enumerate() {
        let web = create(api, &format!("away-{index}"), &[])?;
        let address = wait_address(api, &web)?;
        web.patch(leave)?;
        web.wait_status(&[], TIMEOUT)?;

        let path = format!("{collection}/next-{index}");
        api.create(collection, &manifest(&json!({"name": format!("next-{index}")}), port))?;
        let addresses = wait_address_at(api, &path).and_then(|given| {
            web.patch(come_back)?;
            Ok((given, wait_address(api, &web)?, wait_address_at(api, &path)?))
        });
        api.delete(&path)?;
        let (given, new, kept) = addresses?;
        ensure!(given == address && kept == address && new != address, "case {index}: {given}, {kept} and {new}");

        // Now its address stays free, and is not the pool's first.
        web.patch(leave)?;
        web.wait_status(&[], TIMEOUT)?;
        web.patch(come_back)?;
        wait_allocated(&web, &[&new])?;
        web.delete()?;
    }
    Ok(())
}

fn expect_copy_beside_original(cluster: &mut Cluster, api: &Api, _: &[Rc<Process>]) -> Result<()> {
    let original = create(api, "original", &[])?;
    let address = wait_address(api, &original)?;
    let twin = copy(api, &original, "twin", &address)?;
    allow(cluster, &twin, "is already used by default/original")?;
    let own = wait_address(api, &twin)?;
    ensure!(own != address, "the copy has {own} too");
    original.wait_status(&[&address], Duration::ZERO)
}

fn expect_misspelled_request_awaited(_: &mut Cluster, api: &Api, _: &[Rc<Process>]) -> Result<()> {
    const KEY: &str = "kube-vip.io/loadBalancerIPs";
    let requested = lan_ip(REQUESTED);
    let misspelled = create(api, "misspelled", &[(KEY, &requested)])?;
    // The allocator serves the older Service first.
    let running = create(api, "running", &[])?;
    let address = wait_address(api, &running)?;
    let object = misspelled.object()?;
    ensure!(
        object.pointer("/spec/loadBalancerIP").is_none(),
        "it has an allocation: {}",
        object.text_at("/spec/loadBalancerIP")
    );
    wait_warning(|| misspelled.events(), &format!("rename it to {ADDRESSES}"))?;

    annotate(&running, &json!({KEY: lan_ip(REQUESTED + 1)}))?;
    wait_warning(|| running.events(), &format!("did you mean {ADDRESSES}?"))?;
    annotate(&misspelled, &json!({KEY: null, ADDRESSES: requested}))?;
    misspelled.wait_status(&[&requested], TIMEOUT)?;
    running.wait_status(&[&address], Duration::ZERO)
}

/// One Service has a ready pod, and one has none.
fn expect_address_kept_until_probe(cluster: &mut Cluster, api: &Api, vipcasts: &[Rc<Process>]) -> Result<()> {
    let [ready_host, idle_host, ready_target, idle_target] = [2, 3, 4, 5].map(|offset| REQUESTED + offset);
    let ready = create(api, "ready", &[(ADDRESSES, &lan_ip(ready_host))])?;
    let idle = Service::at(api, "idle", &lan_ip(idle_host))?;
    let moves = [(&ready, ready_host, ready_target), (&idle, idle_host, idle_target)];
    let neighbor = neighbor_host(&mut cluster.site)?;
    let mut occupied = Vec::new();
    for (service, own, target) in moves {
        service.wait_status(&[&lan_ip(own)], TIMEOUT)?;
        occupied.push(NetworkChange::address(&neighbor, &format!("{}/24", lan_ip(target)), Net::Data.device())?);
    }
    let owner = wait_owner(cluster, lan_address(ready_host))?;

    moves.iter().try_for_each(|(service, _, target)| service.set_address(Some(&lan_ip(*target))))?;
    wait::holds("both Services to keep their addresses", OBSERVATION, || {
        expect_bound_on(cluster, lan_address(ready_host), &[owner])?;
        moves.iter().try_for_each(|(service, own, _)| service.wait_status(&[&lan_ip(*own)], Duration::ZERO))
    })?;
    moves.iter().try_for_each(|(service, own, _)| wait_kept(service, &lan_ip(*own)))?;
    vipcasts.iter().try_for_each(|vipcast| vipcast.never_logged(&event("address_unbound").vip(lan_ip(ready_host))))?;

    // Removing the first address of a subnet may remove the later ones with it.
    occupied.into_iter().rev().for_each(drop);
    moves.iter().try_for_each(|(service, _, target)| service.wait_status(&[&lan_ip(*target)], TIMEOUT))?;
    wait_owner(cluster, lan_address(ready_target))?;
    wait_bound_on(cluster, lan_address(ready_host), &[])
}

fn expect_silent_webhook_harmless(cluster: &mut Cluster, api: &Api, _: &[Rc<Process>]) -> Result<()> {
    let condition = "object.metadata.name.startsWith('silent')";
    let requested = lan_ip(REQUESTED + 6);
    let (silent, fixed, taken) = api.with_silent_webhook(cluster.site.node(1)?, ("", "services"), condition, || {
        wait_webhook(api)?;
        let silent = create(api, "silent", &[])?;
        let fixed = create(api, "silent-fixed", &[(ADDRESSES, &requested)])?;
        let mut taken = Vec::new();
        for name in ["later", "last"] {
            let created = clock::now();
            taken.push(wait_address(api, &create(api, name, &[])?)?);
            let elapsed = clock::since(created);
            print_timing("creation to address, beside a silent webhook", elapsed);
            timing!(elapsed < Duration::from_secs(6), "{name} waited for {elapsed:?}");
        }
        wait_warning(|| silent.events(), "WriteFailed: failed to write the allocated address")?;
        wait_warning(|| fixed.events(), "WriteFailed: failed to write the status")?;
        Ok((silent, fixed, taken))
    })?;
    let address = wait_address(api, &silent)?;
    ensure!(!taken.contains(&address), "{address} was given out twice");
    fixed.wait_status(&[&requested], TIMEOUT)
}

/// The API server needs seconds for each write to such a Service.
fn expect_large_service_harmless(_: &mut Cluster, api: &Api, _: &[Rc<Process>]) -> Result<()> {
    let ranges: Vec<String> =
        (0..60_000_u32).map(|number| format!("11.{}.{}.0/24", number / 256, number % 256)).collect();
    let large = Service::create(api, "large", &[], &json!({"loadBalancerSourceRanges": ranges}))?;
    let result = create(api, "small", &[]).and_then(|small| wait_address(api, &small));
    large.delete()?;
    result.map(drop)
}

/// Waits until the API server calls the webhook, which it learns of by a watch.
fn wait_webhook(api: &Api) -> Result<()> {
    let internal = json!({"type": "ClusterIP", "allocateLoadBalancerNodePorts": null});
    let canary = Service::create(api, "silent-canary", &[], &internal)?;
    let path = format!("{SERVICES}/{}?dryRun=All&timeout=1s", canary.name);
    let object = canary.object()?;
    wait::until("the webhook to block an update", TIMEOUT, || {
        let (code, response) = api.request("PUT", &path, Some(&object))?;
        ensure!(code >= 500, "PUT {path}: {code} {response}");
        Ok(())
    })
}

/// Each build acts on the conditions that the other one has written.
pub(in crate::scenarios::services) fn rollback(cluster: &mut Cluster) -> Result<()> {
    let released = release::program()?;
    let api = prepare(cluster)?;
    let spec = lan_spec(cluster, 1)?.flag("servicesPool", POOL_NAME);
    let current = cluster.site.vipcast(1, &spec)?;
    let first = create(&api, "first", &[])?;
    let address = wait_address(&api, &first)?;
    let ignored = create(&api, "ignored", &[])?;
    let own = wait_address(&api, &ignored)?;
    let second = copy(&api, &first, "second", &address)?;
    ignored.patch(&ignore(&json!("true")))?;
    ignored.wait_status(&[], TIMEOUT)?;

    current.terminate(TIMEOUT)?;
    let previous = cluster.site.vipcast(1, &spec.clone().program(released))?;
    ignored.patch(&ignore(&Value::Null))?;
    wait_allocated(&ignored, &[&own])?;
    first.delete()?;
    wait_allocated(&second, &[&address])?;
    let third = copy(&api, &second, "third", &address)?;

    previous.terminate(TIMEOUT)?;
    cluster.site.vipcast(1, &spec)?;
    // By the time of this allocation, the allocator has passed the waiting copy.
    wait_address(&api, &create(&api, "new", &[])?)?;
    second.delete()?;
    wait_allocated(&third, &[&address])?;
    let object = ignored.object()?;
    let conditions = object.items_at("/status/conditions");
    ensure!(conditions.len() == 1, "conditions remain: {conditions:?}");
    wait_allocated(&ignored, &[&own]).context("after the upgrade")?;
    api.delete(&format!("{POOL}/{POOL_NAME}"))
}
