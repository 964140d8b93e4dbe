//! Services in a cluster where kube-vip or MetalLB runs, or has run before.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::MAIN_SLICE;
use crate::lab::Net;
use crate::parts::api::Api;
use crate::parts::client_go::{Candidate, CandidateConfig, Timing, Version};
use crate::parts::router::{RouterConfig, RouterKind};
use crate::parts::service::{Service, ready_on};
use crate::support::services::observe::{expect_bound_on, owners, wait_bound_on, wait_nodes, wait_owner};
use crate::support::services::{WEB_HOST, WEB_IP, lan_address, lan_spec, spec, start_lan_node, write_foreign_status};
use crate::wait::{self, TIMEOUT};

/// Longer than the lease of [`Timing::FAST`], after which vipcast could take it.
const PAST_EXPIRY: Duration = Duration::from_secs(7);

/// kube-vip 0.8 does not mark its addresses and leaves them bound when it exits.
pub(super) fn leftovers(cluster: &mut Cluster) -> Result<()> {
    expect_arp_leftover_removed(cluster)?;
    expect_bgp_leftover_removed(cluster)
}

/// Binds an address as kube-vip does.
fn add_leftover(cluster: &Cluster, number: u8, address: IpAddr) -> Result<()> {
    cluster.site.node(number)?.ip(&format!("address add {address}/32 dev {}", Net::Data.device())).map(drop)
}

/// In ARP mode, two nodes have the address. It stays only on the owner.
fn expect_arp_leftover_removed(cluster: &Cluster) -> Result<()> {
    let address = lan_address(WEB_HOST);
    let web = service_with_status(&cluster.api(1)?, "web", address)?;
    for number in [1, 2] {
        add_leftover(cluster, number, address)?;
    }

    // n1 starts alone and becomes the owner, so n2 has to remove its leftover.
    let n1 = lan_spec(cluster, 1)?.start(cluster.site.node(1)?)?;
    n1.wait_log(&event("address_bound").vip(address), TIMEOUT)?;
    let n2 = lan_spec(cluster, 2)?.start(cluster.site.node(2)?)?;
    ensure!(wait_owner(cluster, address)? == 1, "n1 lost the address");

    // n2 stops first, so that n1 has nobody to hand the address to.
    for vipcast in [n2, n1] {
        vipcast.term()?;
        vipcast.wait_exit(TIMEOUT)?;
    }

    web.delete()
}

/// In BGP mode, the address is recognized as a leftover, and is gone once the Service is deleted.
fn expect_bgp_leftover_removed(cluster: &mut Cluster) -> Result<()> {
    let address: IpAddr = WEB_IP.parse()?;
    let web = service_with_status(&cluster.api(1)?, "routed", address)?;
    add_leftover(cluster, 1, address)?;
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let spec = spec(cluster, 1, &[&bird])?.flag("interface", Net::Data.device());

    // The announcer looks for a leftover only while a Service claims the address.
    cluster.site.vipcast(1, &spec)?.wait_log(&event("address_leftover").vip(address), TIMEOUT)?;
    wait_nodes(&bird, WEB_IP, &[1])?;
    web.delete()?;
    wait_bound_on(cluster, address, &[])
}

/// Creates a ready Service whose status already has its address, as kube-vip would have left it.
pub(super) fn service_with_status(api: &Api, name: &str, address: IpAddr) -> Result<Service> {
    let service = Service::at(api, name, &address.to_string())?;
    write_foreign_status(api, &service, &json!({"ip": address}))?;
    service.set_endpoints(MAIN_SLICE, &[ready_on("n3")])?;
    Ok(service)
}

/// kube-vip holds the Services lease on one node, and MetalLB handles the Services of its class.
pub(super) fn beside_other_controllers(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    let address = lan_address(WEB_HOST);
    let web = Service::at(&api, "web", &address.to_string())?;
    web.set_endpoints(MAIN_SLICE, &[ready_on("n3")])?;

    // MetalLB records its assignment in the status.
    let metallb_class = json!({"loadBalancerClass": "metallb.io/metallb"});
    let metallb_ip = lan_address(WEB_HOST + 1);
    let metallb_service = Service::create(&api, "other", &[], &metallb_class)?;
    metallb_service.set_endpoints(MAIN_SLICE, &[ready_on("n3")])?;
    write_foreign_status(&api, &metallb_service, &json!({"ip": metallb_ip, "ipMode": "VIP"}))?;

    // client-go's leader election stands in for kube-vip. While it holds the lease, no vipcast serves.
    let node = cluster.site.node(1)?;
    let config =
        CandidateConfig { lease: "plndr-svcs-lock", identity: "n1", version: Version::Current, timing: Timing::FAST };
    let kube_vip = Candidate::start(node, &cluster.kubeconfig(1)?, config)?;
    kube_vip.wait_event("started leading", TIMEOUT)?;
    for number in 2..=3 {
        start_lan_node(cluster, number)?;
    }

    wait::holds("no vipcast to have the address", PAST_EXPIRY, || expect_bound_on(cluster, address, &[]))?;

    // Once it stops, vipcast takes over its Service and leaves MetalLB's alone.
    kube_vip.process().term()?;
    let owner = wait_owner(cluster, address)?;
    ensure!(owner != 1, "the address is bound on n1");
    web.wait_status(&[&address.to_string()], TIMEOUT)?;
    ensure!(owners(cluster, metallb_ip)?.is_empty(), "vipcast bound MetalLB's address");
    metallb_service.wait_status(&[&metallb_ip.to_string()], TIMEOUT)?;
    [web, metallb_service].iter().try_for_each(Service::delete)
}
