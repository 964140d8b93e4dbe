//! MetalLB's objects with Services that ServiceLB, MetalLB or a cloud controller has written to.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use crate::cluster::Cluster;
use crate::expect::wait_warning;
use crate::http_status::NOT_FOUND;
use crate::json::Lookup as _;
use crate::lab::{Net, management_address};
use crate::parts::api::Api;
use crate::parts::k3s::servicelb::{self, FINALIZER};
use crate::parts::metallb::{Crds, Installation, object};
use crate::parts::service::{ADDRESSES, SERVICES, Service};
use crate::support::services::mistakes::create;
use crate::support::services::write_foreign_status;
use crate::wait::{self, TIMEOUT};

/// The host numbers of the pool's addresses that no node has.
const SPARE_HOSTS: [u8; 2] = [200, 201];
/// An address outside the pools.
const PROVIDER_IP: &str = "198.51.100.7";
/// Many times what vipcast needs to write to a Service.
const OBSERVATION: Duration = Duration::from_secs(3);

fn spare_addresses() -> [String; 2] {
    SPARE_HOSTS.map(|host| Net::Data.v4(host).to_string())
}

/// Starts n1 with a pool of the spare addresses and those of the nodes.
fn start(cluster: &mut Cluster, installation: &mut Installation) -> Result<()> {
    let api = cluster.api(1)?;
    let nodes = format!("{}-{}", management_address(1), management_address(3));
    api.apply(&object("IPAddressPool", "lan", json!({"addresses": [nodes, spare_addresses().join("-")]})))?;
    api.apply(&object("L2Advertisement", "lan", json!({})))?;
    let spec = installation.spec(cluster, 1)?;
    cluster.site.vipcast(1, &spec).map(drop)
}

fn set_finalizers(service: &Service, finalizers: &[&str]) -> Result<()> {
    service.patch(&json!({"metadata": {"finalizers": finalizers}}))
}

fn wait_gone(api: &Api, service: &Service) -> Result<()> {
    wait::until(&format!("{} to be deleted", service.name), TIMEOUT, || {
        let (code, object) = api.request("GET", &format!("{SERVICES}/{}", service.name), None)?;
        ensure!(code == NOT_FOUND, "it has the finalizers {:?}", object.items_at("/metadata/finalizers"));
        Ok(())
    })
}

/// vipcast removes the finalizer that ServiceLB has left, and leaves that of a cloud controller.
pub(super) fn finalizers(cluster: &mut Cluster) -> Result<()> {
    let mut installation = Installation::new(cluster, Crds::Vipcast)?;
    let api = cluster.api(1)?;
    let [first_ip, second_ip] = spare_addresses();
    let replaced = create(&api, "replaced", &[])?;
    let deleted_early = create(&api, "deleted-early", &[])?;
    servicelb::reconcile(&api)?;
    deleted_early.delete()?;
    start(cluster, &mut installation)?;
    wait_gone(&api, &deleted_early)?;
    replaced.wait_status(&[&first_ip], TIMEOUT)?;

    // One controller puts its address into a pool and requests it. Another writes the status itself.
    let requested = create(&api, "requested", &[("metallb.io/loadBalancerIPs", &second_ip)])?;
    requested.wait_status(&[&second_ip], TIMEOUT)?;
    let external = create(&api, "external", &[])?;
    write_foreign_status(&api, &external, &json!({"ip": PROVIDER_IP}))?;
    let guarded = [requested, external];
    for service in &guarded {
        set_finalizers(service, &[FINALIZER])?;
        service.delete()?;
    }

    replaced.delete()?;
    wait_gone(&api, &replaced)?;
    let result = wait::holds("the Services to wait for their controller", OBSERVATION, || {
        guarded.iter().try_for_each(|service| service.object().map(drop))
    });
    for service in guarded.iter().filter(|service| service.object().is_ok()) {
        set_finalizers(service, &[])?;
    }
    result
}

/// In both Services the annotation has the running address, and the spec another one.
pub(super) fn cloud_provider(cluster: &mut Cluster) -> Result<()> {
    let mut installation = Installation::new(cluster, Crds::Vipcast)?;
    let api = cluster.api(1)?;
    let [first_ip, second_ip] = spare_addresses();
    let inherit = |name: &str, address: &str, in_spec: &str| -> Result<Service> {
        let service = create(&api, name, &[(ADDRESSES, address)])?;
        let labels = json!({"implementation": "kube-vip"});
        service.patch(&json!({"metadata": {"labels": labels}, "spec": {"loadBalancerIP": in_spec}}))?;
        write_foreign_status(&api, &service, &json!({"ip": address}))?;
        Ok(service)
    };
    let overridden = inherit("overridden", &first_ip, &second_ip)?;
    let outside = inherit("outside", PROVIDER_IP, PROVIDER_IP)?;
    start(cluster, &mut installation)?;
    wait_warning(|| overridden.events(), "was overridden by")?;
    wait_warning(|| outside.events(), "is in no IPAddressPool")?;

    outside.patch(&json!({"spec": {"loadBalancerIP": second_ip}}))?;
    outside.wait_status(&[&second_ip], TIMEOUT)?;
    overridden.wait_status(&[&first_ip], Duration::ZERO)
}

/// Two statuses have the address of one node, from a pool that no annotation names. Only ServiceLB's is replaced.
pub(super) fn node_addresses(cluster: &mut Cluster) -> Result<()> {
    let mut installation = Installation::new(cluster, Crds::Vipcast)?;
    let api = cluster.api(1)?;
    let node_ip = management_address(2).to_string();
    let allocated = create(&api, "allocated", &[])?;
    write_foreign_status(&api, &allocated, &json!({"ip": node_ip}))?;
    let listed = create(&api, "listed", &[])?;
    set_finalizers(&listed, &[FINALIZER])?;
    write_foreign_status(&api, &listed, &json!({"ip": management_address(3)}))?;
    start(cluster, &mut installation)?;

    let result = wait::until("the list to be replaced", TIMEOUT, || {
        let object = listed.object()?;
        let address = object.text_at("/status/loadBalancer/ingress/0/ip");
        ensure!(spare_addresses().iter().any(|spare| spare == address), "the status has {address}");
        Ok(())
    });
    set_finalizers(&listed, &[])?;
    result?;
    wait::holds("the allocated address to stay", OBSERVATION, || allocated.wait_status(&[&node_ip], Duration::ZERO))?;
    wait_warning(|| allocated.events(), "list the ports that Services may take from the node in")
}
