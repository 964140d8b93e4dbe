//! Pool addresses survive restarts and edits, and unusable addresses are never assigned.

use super::lan::{lan_spec, wait_owner};
use super::pool::POOL;
use super::*;
use crate::outcome::timing;
use crate::parts::service::{SERVICES as DEFAULT_NAMESPACE, ready_on};
use crate::scenarios::expect::Undo;

const OTHER_NAMESPACE: &str = "/api/v1/namespaces/kube-system/services";
const IPV6_ADDRESS: &str = "fd90::1";

fn lan(host: u8) -> String {
    Net::Data.v4(host).to_string()
}

fn ports(port: u16) -> Value {
    json!([{"name": "http", "protocol": "TCP", "port": port}])
}

fn manifest(metadata: &Value, port: u16) -> Value {
    let spec = json!({"type": "LoadBalancer", "allocateLoadBalancerNodePorts": false, "ports": ports(port)});
    json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec})
}

/// Waits until the annotation and the status both have these addresses.
fn wait_allocated(service: &Service, addresses: &[&str]) -> Result<()> {
    wait::until(&format!("{} to be annotated with {addresses:?}", service.name), TIMEOUT * 2, || {
        let object = service.object()?;
        let found = object.pointer("/metadata/annotations").and_then(|all| all.get(ADDRESSES));
        ensure!(found == Some(&json!(addresses.join(","))), "the annotation is {found:?}");
        Ok(())
    })?;
    service.wait_status(addresses, TIMEOUT)
}

fn wait_refused(service: &Service, address: &str, reason: &str) -> Result<()> {
    service.wait_event(&format!("Warning Refused: {address} {reason}; choose a different address"), TIMEOUT)?;
    service.wait_status(&[], TIMEOUT)
}

pub(super) fn edits(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    api.grant_events()?;
    let data = json!({"range-global": format!("{}\n{} - {}\n{IPV6_ADDRESS}\n", lan(130), lan(131), lan(139))});
    api.create(POOL, &json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "kubevip"}, "data": data}))?;

    let spec = lan_spec(cluster, 1)?.flag("servicesPool", "kubevip");
    let older = Service::create(&api, "older", &[], &json!({"ports": ports(81)}))?;
    let first = cluster.site.vipcast(1, &spec)?;
    wait::until("the Services lease", TIMEOUT, || {
        api.lease_at(&format!("{LEASES}/plndr-svcs-lock"))?.context("no Lease")
    })?;
    let elapsed = timed("lease creation to first allocation", || Ok(()), || wait_allocated(&older, &[&lan(130)]))?;
    timing!(elapsed < Duration::from_secs(1), "the first allocation took {elapsed:?}");

    let web = Service::create(&api, "web", &[], &json!({}))?;
    let address = lan(131);
    web.set_endpoints("a", &[ready_on("n1")])?;
    wait_allocated(&web, &[&address])?;

    // Sharing web's address frees a lower one, which a new allocation would choose.
    older.patch(&json!({"spec": {"loadBalancerIP": address}}))?;
    wait_allocated(&older, &[&address])?;

    first.term()?;
    first.wait_exit(TIMEOUT)?;
    let vipcast = cluster.site.vipcast(1, &spec)?;
    let ip: IpAddr = address.parse()?;
    vipcast.wait_log(&event("garp_sent"), TIMEOUT)?;

    // Replacing the Service drops its annotation, but it keeps the address.
    let original = manifest(&json!({"name": "web"}), 80);
    let (code, response) = api.request("PUT", &format!("{DEFAULT_NAMESPACE}/web"), Some(&original))?;
    ensure!(code == 200, "PUT web: {code} {response}");
    wait_allocated(&web, &[&address])?;

    // The Service whose edit causes a port conflict is refused, although it is the older one.
    older.patch(&json!({"spec": {"ports": ports(80)}}))?;
    wait_refused(&older, &address, "is already used by default/web on port 80/TCP")?;

    // The IPv4 address stays while a second family is added and removed.
    web.patch(&json!({"spec": {"ipFamilyPolicy": "PreferDualStack"}}))?;
    wait_allocated(&web, &[&address, IPV6_ADDRESS])?;
    web.patch(&json!({"spec": {"ipFamilyPolicy": "SingleStack"}}))?;
    wait_allocated(&web, &[&address])?;

    unusable(cluster, &api)?;
    strict(&api)?;
    web.wait_status(&[&address], TIMEOUT)?;
    vipcast.never_logged(&event("address_unbound").vip(ip))?;
    api.delete(&format!("{POOL}/kubevip"))
}

/// Another load balancer has .130 and another host has .132.
fn unusable(cluster: &mut Cluster, api: &Api) -> Result<()> {
    Service::create(api, "foreign", &[], &json!({"loadBalancerClass": "metallb.io/metallb"}))?;
    let status = json!({"status": {"loadBalancer": {"ingress": [{"ip": lan(130), "ipMode": "VIP"}]}}});
    api.merge(&format!("{DEFAULT_NAMESPACE}/foreign/status"), &status)?;
    let taken = Service::at(api, "taken", &lan(130))?;
    wait_refused(&taken, &lan(130), "is assigned to default/foreign by another load balancer")?;
    let broadcast = Service::at(api, "broadcast", &lan(255))?;
    wait_refused(&broadcast, &lan(255), "is the broadcast address of a node's subnet")?;

    let neighbor = cluster.site.host("neighbour", 70)?;
    let change = |verb: &str| format!("address {verb} {}/24 dev {}", lan(132), Net::Data.device());
    let _occupied = Undo::ip(&neighbor, &change("add"), &change("del"))?;
    let next = Service::create(api, "next", &[], &json!({}))?;
    next.set_endpoints("a", &[ready_on("n1")])?;
    wait_allocated(&next, &[&lan(133)])?;
    wait_owner(cluster, lan(133).parse()?).map(drop)
}

/// Strict mode refuses new addresses outside the pool, and sharing across namespaces without the owner's consent.
fn strict(api: &Api) -> Result<()> {
    let outside = lan(140);
    let shared = lan(139);
    let existing = Service::at(api, "existing", &outside)?;
    existing.wait_status(&[&outside], TIMEOUT)?;
    api.merge(&format!("{POOL}/kubevip"), &json!({"data": {"strict": "true"}}))?;

    let reason = "is outside pool range-global (strict mode)";
    let remedy = "add it to the pool or choose a different address";
    existing.wait_event(&format!("Warning Refused: {outside} {reason} but stays assigned; {remedy}"), TIMEOUT)?;
    wait_refused(&Service::at(api, "outside", &lan(141))?, &lan(141), reason)?;

    let owner = format!("{OTHER_NAMESPACE}/owner");
    api.create(OTHER_NAMESPACE, &manifest(&json!({"name": "owner", "annotations": {ADDRESSES: shared}}), 443))?;
    wait::until("the owner to have its address", TIMEOUT, || {
        let (_, object) = api.request("GET", &owner, None)?;
        ensure!(object.pointer("/status/loadBalancer/ingress/0").is_some(), "the status is empty");
        Ok(())
    })?;

    let guest = Service::at(api, "guest", &shared)?;
    let reason = "is used by kube-system/owner, which does not list default in vipcast.io/share-with (strict mode)";
    wait_refused(&guest, &shared, reason)?;
    api.merge(&owner, &json!({"metadata": {"annotations": {"vipcast.io/share-with": "default"}}}))?;
    guest.wait_status(&[&shared], TIMEOUT)?;
    existing.wait_status(&[&outside], TIMEOUT)?;
    api.delete(&owner)
}
