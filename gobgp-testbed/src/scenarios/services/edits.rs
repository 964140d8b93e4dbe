//! Pool addresses survive restarts and edits, and unusable addresses are never assigned.

pub(super) mod allocation;
pub(super) mod keeping;
mod restore;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{MAIN_SLICE, NetworkChange, neighbor_host, print_timing, wait_warning};
use crate::http_status::{CONFLICT, OK};
use crate::lab::Net;
use crate::outcome::timing;
use crate::parts::api::Api;
use crate::parts::service::{ADDRESSES, KUBE_SYSTEM_SERVICES, POOL, POOL_NAME, SERVICES, Service, ready_on};
use crate::support::services::observe::wait_owner;
use crate::support::services::{SERVICES_LEASE, lan_address, lan_spec, write_foreign_status};
use crate::wait::{self, TIMEOUT};

/// The pool's only IPv6 address.
const IPV6_ADDRESS: &str = "fd90::1";
const MISTYPED: &str = "10.77.0.2100";

/// The host numbers of the pool's IPv4 addresses, in the order in which they are allocated.
const POOL_FIRST: u8 = 130;
const POOL_SECOND: u8 = 131;
const POOL_THIRD: u8 = 132;
const POOL_FOURTH: u8 = 133;
const POOL_LAST: u8 = 139;
/// The host number of the LAN's broadcast address.
const BROADCAST: u8 = 255;

/// The port of `web`, which is the default of [`Service::create`].
const WEB_PORT: u16 = 80;
/// Services may share an address only on different ports.
const OTHER_PORT: u16 = 81;
const HTTPS_PORT: u16 = 443;

/// An address in the nodes' LAN, as it appears in a Service.
fn lan_ip(host: u8) -> String {
    lan_address(host).to_string()
}

fn ports(port: u16) -> Value {
    json!([{"name": "http", "protocol": "TCP", "port": port}])
}

/// The manifest of a Service without a selector.
fn manifest(metadata: &Value, port: u16) -> Value {
    let spec = json!({"type": "LoadBalancer", "allocateLoadBalancerNodePorts": false, "ports": ports(port)});
    json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec})
}

/// Creates a pool with one entry per line: a single address, a range with spaces, and an IPv6 address.
fn create_pool(api: &Api) -> Result<()> {
    let range = format!("{} - {}", lan_ip(POOL_SECOND), lan_ip(POOL_LAST));
    let entries = format!("{}\n{range}\n{IPV6_ADDRESS}\n", lan_ip(POOL_FIRST));
    // The last step turns strict mode on. Until then, Services also request addresses outside the pool.
    let pool = json!({"range-global": entries, "strict": "false"});
    api.create(POOL, &json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": POOL_NAME}, "data": pool}))
}

/// Waits until the annotation and the status both have these addresses.
fn wait_allocated(service: &Service, addresses: &[&str]) -> Result<()> {
    wait::until(&format!("{} to be annotated with {addresses:?}", service.name), TIMEOUT * 2, || {
        let object = service.object()?;
        let annotation = object.pointer("/metadata/annotations").and_then(|annotations| annotations.get(ADDRESSES));
        ensure!(annotation == Some(&json!(addresses.join(","))), "the annotation is {annotation:?}");
        Ok(())
    })?;
    service.wait_status(addresses, TIMEOUT)
}

/// Waits until the Service is refused this address, and has none in its status.
fn wait_refused(service: &Service, address: &str, reason: &str) -> Result<()> {
    wait_warning(|| service.events(), &format!("Refused: {address} {reason}; choose a different address"))?;
    service.wait_status(&[], TIMEOUT)
}

/// Waits until the Service is told that it keeps this address.
fn wait_kept(service: &Service, address: &str) -> Result<()> {
    let cause = "stays assigned, because the requested addresses are not all usable";
    service.wait_event(&format!("Warning Refused: {address} {cause}; correct the request"), TIMEOUT)?;
    service.wait_status(&[address], TIMEOUT)
}

/// The Service `web` keeps its pool address through a restart of vipcast and through edits, and it is never unbound.
pub(super) fn edits(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    api.grant_events()?;
    create_pool(&api)?;

    // A waiting Service gets its address as soon as there is a leader.
    let spec = lan_spec(cluster, 1)?.flag("servicesPool", POOL_NAME);
    let older_service = Service::create(&api, "older", &[], &json!({"ports": ports(OTHER_PORT)}))?;
    let first_process = cluster.site.vipcast(1, &spec)?;
    wait::until("the Services lease", TIMEOUT, || api.lease_at(SERVICES_LEASE)?.context("no Lease"))?;
    let lease_created = clock::now();
    first_process.wait_log(&event("ip_allocated"), TIMEOUT)?;
    let elapsed = clock::since(lease_created);
    wait_allocated(&older_service, &[&lan_ip(POOL_FIRST)])?;
    print_timing("lease creation to first allocation", elapsed);
    timing!(elapsed < Duration::from_secs(1), "the first allocation took {elapsed:?}");

    let web = Service::create(&api, "web", &[], &json!({}))?;
    let address = lan_ip(POOL_SECOND);
    web.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;
    wait_allocated(&web, &[&address])?;

    // Sharing web's address frees a lower one, which a new allocation would choose.
    older_service.patch(&json!({"spec": {"loadBalancerIP": address}}))?;
    wait_allocated(&older_service, &[&address])?;

    // A mistyped address takes nothing away.
    web.set_address(Some(MISTYPED))?;
    wait_kept(&web, &address)?;
    first_process.never_logged(&event("address_unbound").vip(&address))?;

    // The next process has only the Services to learn the assignments from.
    first_process.term()?;
    first_process.wait_exit(TIMEOUT)?;
    let vipcast = cluster.site.vipcast(1, &spec)?;
    vipcast.wait_log(&event("garp_sent"), TIMEOUT)?;
    wait_owner(cluster, lan_address(POOL_SECOND))?;
    web.wait_status(&[&address], TIMEOUT)?;

    // Replacing the Service drops its annotation, but it keeps the address.
    replace(&api, &format!("{SERVICES}/web"), manifest(&json!({"name": "web"}), WEB_PORT))?;
    wait_allocated(&web, &[&address])?;

    // The Service whose edit causes a port conflict is refused, although it is the older one.
    older_service.patch(&json!({"spec": {"ports": ports(WEB_PORT)}}))?;
    wait_refused(&older_service, &address, "is already used by default/web on port 80/TCP")?;

    // The IPv4 address stays while a second family is added and removed.
    web.patch(&json!({"spec": {"ipFamilyPolicy": "PreferDualStack"}}))?;
    wait_allocated(&web, &[&address, IPV6_ADDRESS])?;
    web.patch(&json!({"spec": {"ipFamilyPolicy": "SingleStack"}}))?;
    wait_allocated(&web, &[&address])?;

    expect_unusable_addresses_avoided(cluster, &api)?;
    expect_failed_edits_harmless(cluster, &api)?;
    expect_strict_mode_enforced(&api)?;
    web.wait_status(&[&address], TIMEOUT)?;
    vipcast.never_logged(&event("address_unbound").vip(&address))?;
    vipcast.terminate(TIMEOUT)?;
    api.delete(&format!("{POOL}/{POOL_NAME}"))?;

    restore::run(cluster)?;
    expect_removed_address_freed(&api)
}

/// Addresses that another load balancer or host has, and the subnet's broadcast address, are refused or skipped.
fn expect_unusable_addresses_avoided(cluster: &mut Cluster, api: &Api) -> Result<()> {
    // The pool's first address has become free, and MetalLB assigns it.
    let metallb_service = Service::create(api, "foreign", &[], &json!({"loadBalancerClass": "metallb.io/metallb"}))?;
    write_foreign_status(api, &metallb_service, &json!({"ip": lan_ip(POOL_FIRST), "ipMode": "VIP"}))?;
    let duplicate = Service::at(api, "taken", &lan_ip(POOL_FIRST))?;
    wait_refused(&duplicate, &lan_ip(POOL_FIRST), "is assigned to default/foreign by another load balancer")?;

    let broadcast = Service::at(api, "broadcast", &lan_ip(BROADCAST))?;
    wait_refused(&broadcast, &lan_ip(BROADCAST), "is the broadcast address of a node's subnet")?;

    // The allocator skips an address that a host on the LAN answers for.
    let neighbor = neighbor_host(&mut cluster.site)?;
    let _occupied = NetworkChange::address(&neighbor, &format!("{}/24", lan_ip(POOL_THIRD)), Net::Data.device())?;
    let newcomer = Service::create(api, "next", &[], &json!({}))?;
    newcomer.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;
    wait_allocated(&newcomer, &[&lan_ip(POOL_FOURTH)])?;
    wait_owner(cluster, lan_address(POOL_FOURTH)).map(drop)
}

/// A Service keeps its address if it requests an invalid or an occupied one, and two Services can swap theirs.
fn expect_failed_edits_harmless(cluster: &mut Cluster, api: &Api) -> Result<()> {
    // The first is the next that the pool would allocate, once the occupied one is skipped.
    const HOSTS: [u8; 3] = [POOL_FOURTH + 1, POOL_FOURTH + 2, POOL_FOURTH + 3];
    let [first_ip, second_ip, third_ip] = HOSTS.map(lan_ip);
    let serve = |name: &str, expected: &str| -> Result<Service> {
        let service = Service::create(api, name, &[], &json!({}))?;
        service.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;
        wait_allocated(&service, &[expected])?;
        Ok(service)
    };

    let first = serve("first", &first_ip)?;
    first.set_address(Some(MISTYPED))?;
    wait_kept(&first, &first_ip)?;
    let second = serve("second", &second_ip)?;

    second.set_address(Some(&first_ip))?;
    wait_kept(&second, &second_ip)?;
    first.set_address(Some(&second_ip))?;
    first.wait_status(&[&second_ip], TIMEOUT)?;
    second.wait_status(&[&first_ip], TIMEOUT)?;

    // The address returns once the probe has found a host at the requested one, and goes when that host has left.
    let third = serve("third", &third_ip)?;
    let neighbor = neighbor_host(&mut cluster.site)?;
    let occupied_ip = lan_ip(POOL_LAST + 3);
    let occupied = NetworkChange::address(&neighbor, &format!("{occupied_ip}/24"), Net::Data.device())?;
    third.set_address(Some(&occupied_ip))?;
    wait_kept(&third, &third_ip)?;
    for host in HOSTS {
        wait_owner(cluster, lan_address(host))?;
    }
    drop(occupied);
    third.wait_status(&[&occupied_ip], TIMEOUT)
}

/// An entry that was always unusable does not keep an address that the owner removes from the request.
fn expect_removed_address_freed(api: &Api) -> Result<()> {
    let [kept_ip, removed_ip] = [POOL_LAST + 4, POOL_LAST + 5].map(lan_ip);
    let several = Service::at(api, "several", &format!("{kept_ip},{removed_ip},{MISTYPED}"))?;
    several.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;
    several.wait_status(&[&kept_ip, &removed_ip], TIMEOUT)?;

    several.set_address(Some(&format!("{kept_ip},{MISTYPED}")))?;
    several.wait_status(&[&kept_ip], TIMEOUT)?;
    let successor = Service::at(api, "successor", &removed_ip)?;
    successor.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;
    successor.wait_status(&[&removed_ip], TIMEOUT)
}

/// Strict mode refuses new addresses outside the pool, and sharing across namespaces without the owner's consent.
fn expect_strict_mode_enforced(api: &Api) -> Result<()> {
    let outside_ip = lan_ip(POOL_LAST + 1);
    let shared_ip = lan_ip(POOL_LAST);
    let existing_service = Service::at(api, "existing", &outside_ip)?;
    existing_service.wait_status(&[&outside_ip], TIMEOUT)?;
    api.merge(&format!("{POOL}/{POOL_NAME}"), &json!({"data": {"strict": "true"}}))?;

    // An address outside the pool stays with a Service that has it, but no other Service gets one.
    let reason = "is outside pool range-global (strict mode)";
    wait_warning(|| existing_service.events(), &format!("Refused: {outside_ip} {reason} but stays assigned; "))?;
    let new_outside_ip = lan_ip(POOL_LAST + 2);
    let newcomer = Service::at(api, "outside", &new_outside_ip)?;
    wait_refused(&newcomer, &new_outside_ip, reason)?;

    // Sharing across namespaces needs an annotation on the Service that has the address.
    let owner_path = format!("{KUBE_SYSTEM_SERVICES}/owner");
    let metadata = json!({"name": "owner", "annotations": {ADDRESSES: shared_ip}});
    api.create(KUBE_SYSTEM_SERVICES, &manifest(&metadata, HTTPS_PORT))?;
    wait::until("the owner to have its address", TIMEOUT, || {
        let (_, object) = api.request("GET", &owner_path, None)?;
        ensure!(object.pointer("/status/loadBalancer/ingress/0").is_some(), "the status is empty");
        Ok(())
    })?;

    let guest = Service::at(api, "guest", &shared_ip)?;
    let reason = "is used by a Service of another namespace, which does not list default in vipcast.io/share-with \
         (strict mode)";
    wait_refused(&guest, &shared_ip, reason)?;
    api.merge(&owner_path, &json!({"metadata": {"annotations": {"vipcast.io/share-with": "default"}}}))?;
    guest.wait_status(&[&shared_ip], TIMEOUT)?;
    existing_service.wait_status(&[&outside_ip], TIMEOUT)?;
    api.delete(&owner_path)
}

/// Replaces a Service. Kubernetes 1.21 requires the version and the fields that it has allocated.
fn replace(api: &Api, path: &str, mut manifest: Value) -> Result<()> {
    // The request conflicts if vipcast writes to the Service meanwhile.
    let (code, response) = wait::until("the Service to be replaced", TIMEOUT, || {
        let (_, stored) = api.request("GET", path, None)?;
        for (parent, field) in [("/metadata", "resourceVersion"), ("/spec", "clusterIP"), ("/spec", "ipFamilies")] {
            let value = stored.pointer(&format!("{parent}/{field}")).context(field)?;
            let object = manifest.pointer_mut(parent).and_then(Value::as_object_mut).context(parent)?;
            object.insert(field.to_owned(), value.clone());
        }
        let (code, response) = api.request("PUT", path, Some(&manifest))?;
        ensure!(code != CONFLICT, "PUT {path}: {response}");
        Ok((code, response))
    })?;
    ensure!(code == OK, "PUT {path}: {code} {response}");
    Ok(())
}
