//! Services that had an address under kube-vip which vipcast reserves: a control-plane VIP, or one on the nodes' `lo`.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use super::coexistence::service_with_status;
use crate::cluster::Cluster;
use crate::expect::{LO, MAIN_SLICE, NetworkChange, neighbor_host, wait_warning};
use crate::lab::{NODE_AS, Net};
use crate::parts::metallb::{Crds, Installation, object};
use crate::parts::router::{RouterConfig, RouterKind};
use crate::parts::service::{POOL_NAME, Service, ready_on};
use crate::support::services::observe::{expect_bound_on, owners, wait_bound_on, wait_nodes, wait_owner};
use crate::support::services::pool::make_pool;
use crate::support::services::{CONTROL_PLANE_HOST, OTHER_IP, WEB_HOST, WEB_IP, lan_address, lan_spec, spec};
use crate::wait::{self, TIMEOUT};

/// Longer than two probes of an address in `--address`.
const PROBING: Duration = Duration::from_secs(5);

/// The same process serves the control plane, without `--servicesShareControlPlaneVIP`.
pub(super) fn control_plane_vip(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    api.grant_events()?;
    let vip = lan_address(CONTROL_PLANE_HOST);
    let ingress = service_with_status(&api, "ingress", vip)?;
    let spec = lan_spec(cluster, 1)?.switch("controlplane").flag("address", vip);
    cluster.site.vipcast(1, &spec)?;
    wait_assigned(&ingress, vip)?;
    wait_bound_on(cluster, vip, &[1])?;

    let ports = json!({"ports": [{"protocol": "TCP", "port": 81}]});
    let new = Service::create(&api, "new", &[("kube-vip.io/loadbalancerIPs", &vip.to_string())], &ports)?;
    wait_warning(|| new.events(), "set svc_share_control_plane_vip=true")?;
    new.wait_status(&[], TIMEOUT)?;
    wait_assigned(&ingress, vip)
}

/// `--address` without `--controlplane` names one address that another host has, and one that nobody has.
pub(super) fn named_by_arp(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    let [taken, vacant] = [CONTROL_PLANE_HOST, WEB_HOST].map(lan_address);
    let ingress = service_with_status(&api, "ingress", taken)?;
    let web = service_with_status(&api, "web", vacant)?;
    let other_host = neighbor_host(&mut cluster.site)?;
    let binding = NetworkChange::address(&other_host, &format!("{taken}/32"), Net::Data.device())?;

    let start = |cluster: &mut Cluster, number| {
        let spec = lan_spec(cluster, number)?.flag("address", format!("{taken},{vacant}"));
        cluster.site.vipcast(number, &spec)
    };
    let first = start(cluster, 1)?;
    ensure!(wait_owner(cluster, vacant)? == 1, "n1 does not have {vacant}");
    start(cluster, 2)?;
    wait_assigned(&ingress, taken)?;
    wait_assigned(&web, vacant)?;
    let expect_unchanged = |cluster: &Cluster| {
        expect_bound_on(cluster, taken, &[])?;
        ensure!(!owners(cluster, vacant)?.is_empty(), "no node has {vacant}");
        Ok(())
    };
    wait::holds("only the vacant address to be bound", PROBING, || expect_unchanged(cluster))?;

    // The other program fails over.
    binding.revert()?;
    wait::holds("the silent address to stay unbound", PROBING * 2, || expect_unchanged(cluster))?;
    let _binding = NetworkChange::address(&other_host, &format!("{taken}/32"), Net::Data.device())?;

    // n2 has not mistaken n1's answers for those of another program.
    first.terminate(TIMEOUT)?;
    wait_bound_on(cluster, vacant, &[2])?;
    expect_bound_on(cluster, taken, &[])?;

    // The other program was away for longer, and returns.
    start(cluster, 1)?;
    let _returned = NetworkChange::address(&other_host, &format!("{vacant}/32"), Net::Data.device())?;
    wait_bound_on(cluster, vacant, &[])?;
    wait::holds("the address to stay with the other host", PROBING * 3, || expect_bound_on(cluster, vacant, &[]))
}

/// With BGP, the hosts have two addresses on `lo`, and `--address` names a third one.
pub(super) fn routed(cluster: &mut Cluster) -> Result<()> {
    /// The pool starts with the loopback address of n1 alone.
    const UNIQUE: &str = "10.90.1.1";
    const POOLED: &str = "10.90.1.2";
    let api = cluster.api(1)?;
    api.grant_events()?;
    make_pool(&api)?;
    let running = service_with_status(&api, "running", WEB_IP.parse()?)?;
    service_with_status(&api, "named", OTHER_IP.parse()?)?;
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;

    let mut bindings = Vec::new();
    let mut vipcasts = Vec::new();
    for (number, addresses) in [(1, [WEB_IP, POOLED, UNIQUE].as_slice()), (2, [WEB_IP, POOLED].as_slice())] {
        for address in addresses {
            bindings.push(NetworkChange::address(cluster.site.node(number)?, &format!("{address}/32"), LO)?);
        }
        let spec = spec(cluster, number, &[&bird])?.flag("interface", LO).flag("servicesPool", POOL_NAME);
        vipcasts.push(cluster.site.vipcast(number, &spec.flag("address", OTHER_IP))?);
    }
    wait_nodes(&bird, WEB_IP, &[1, 2])?;
    wait_nodes(&bird, OTHER_IP, &[1, 2])?;

    let new = Service::create(&api, "new", &[], &json!({}))?;
    new.set_endpoints(MAIN_SLICE, &[ready_on("n3")])?;
    new.wait_status(&[POOLED], TIMEOUT)?;
    wait_nodes(&bird, POOLED, &[1, 2])?;

    // The addresses belong to the administrator, and outlast their Services and vipcast.
    running.delete()?;
    wait_nodes(&bird, WEB_IP, &[])?;
    vipcasts.iter().try_for_each(|vipcast| vipcast.terminate(TIMEOUT))?;
    for number in [1, 2] {
        let node = cluster.site.node(number)?;
        [WEB_IP, POOLED].into_iter().try_for_each(|address| node.expect_bound(LO, address.parse()?))?;
    }
    Ok(())
}

/// An IPAddressPool lists an address that the hosts have on `lo`.
pub(super) fn routed_from_pool_object(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let mut installation = Installation::new(cluster, Crds::Vipcast)?;
    let api = installation.api.clone();
    let prefix = format!("{WEB_IP}/32");
    api.apply(&object("IPAddressPool", "pool", json!({"addresses": [prefix]})))?;
    api.apply(&object("BGPAdvertisement", "all", json!({})))?;
    let peer = json!({"myASN": NODE_AS, "peerASN": bird.asn(), "peerAddress": RouterKind::Bird.address()});
    api.apply(&object("BGPPeer", "bird", peer))?;
    let web = Service::create(&api, "web", &[], &json!({}))?;
    web.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;

    let mut bindings = Vec::new();
    for number in [1, 2] {
        bindings.push(NetworkChange::address(cluster.site.node(number)?, &prefix, LO)?);
        let spec = installation.spec(cluster, number)?;
        cluster.site.vipcast(number, &spec)?;
    }
    web.wait_status(&[WEB_IP], TIMEOUT)?;
    wait_nodes(&bird, WEB_IP, &[1, 2])?;
    web.delete()?;
    wait_nodes(&bird, WEB_IP, &[])?;
    [1, 2].into_iter().try_for_each(|number| cluster.site.node(number)?.expect_bound(LO, WEB_IP.parse()?))
}

/// Waits until vipcast has confirmed the address in a status that kube-vip wrote.
fn wait_assigned(service: &Service, address: IpAddr) -> Result<()> {
    wait::until(&format!("vipcast to confirm the status of {}", service.name), TIMEOUT, || {
        let conditions = service.object()?.pointer("/status/conditions").map(ToString::to_string);
        ensure!(conditions.as_deref().is_some_and(|text| text.contains("vipcast.io/Assigned")), "{conditions:?}");
        Ok(())
    })?;
    service.wait_status(&[&address.to_string()], TIMEOUT)
}
