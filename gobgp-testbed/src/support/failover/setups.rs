//! The configurations that the failover scenarios share. Each starts three nodes and a client.

use std::net::{IpAddr, Ipv4Addr};

use anyhow::Result;
use serde_json::json;

use super::client::{Client, LanHost};
use super::fixture::FailoverFixture;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::MAIN_SLICE;
use crate::heartbeats::{self, MAX_SUCCESSORS, Role};
use crate::lab::{Net, VIP, VIP6, node_numbers};
use crate::lan;
use crate::parts::client_go::Timing;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::service::{ADDRESSES, Service, ready_on};
use crate::parts::tcp_traffic;
use crate::parts::vipcast::VipcastSpec;
use crate::site::Site;
use crate::wait::TIMEOUT;

/// The host numbers of the VIPs in ARP mode.
const CONTROL_PLANE_HOST: u8 = 75;
const SERVICE_HOST: u8 = 76;
/// The control-plane VIP in [`bgp_service`], where the Service has [`VIP`].
pub(crate) const OTHER_VIP: &str = "10.88.0.41";

/// The addresses of [`elected_services`].
pub(crate) const SERVICE_ADDRESSES: [Ipv4Addr; 2] = [Ipv4Addr::new(10, 88, 0, 51), Ipv4Addr::new(10, 88, 0, 52)];

/// Adds flags to a configuration.
pub(crate) type Configure = fn(VipcastSpec) -> VipcastSpec;

/// Starts three nodes, each with the flags that `spec` returns for its number.
fn start(
    cluster: &mut Cluster,
    role: Role,
    spec: impl Fn(&Cluster, u8) -> Result<VipcastSpec>,
) -> Result<FailoverFixture> {
    let specs = node_numbers().map(|number| spec(cluster, number)).collect::<Result<Vec<_>>>()?;
    FailoverFixture::start(&mut cluster.site, role, specs)
}

/// Creates a Service at this address, with one endpoint. Its traffic policy is Cluster, so any node may own it.
///
/// It lists the port that [`Client::connect`] uses, because the owner closes all others.
pub(crate) fn create_service(cluster: &Cluster, name: &str, address: IpAddr) -> Result<()> {
    let address = address.to_string();
    let spec = json!({"ports": [{"name": "http", "protocol": "TCP", "port": tcp_traffic::PORT}]});
    let service = Service::create(&cluster.api(1)?, name, &[(ADDRESSES, &address)], &spec)?;
    service.set_endpoints(MAIN_SLICE, &[ready_on("n3")])
}

/// A client of the control-plane VIP in ARP mode.
pub(crate) fn control_plane_client(site: &mut Site, host: LanHost) -> Result<Client> {
    Client::on_lan(site, host, Net::Data.v4(CONTROL_PLANE_HOST))
}

/// A dual-stack control-plane VIP, advertised to BIRD.
pub(crate) fn bgp(cluster: &mut Cluster, configure: Configure) -> Result<(FailoverFixture, Client)> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let fixture = start(cluster, Role::Leader, |cluster, number| {
        let spec = cluster.spec(number, &[&bird])?.flag("address", format!("{VIP},{VIP6}"));
        Ok(configure(spec))
    })?;
    Ok((fixture, Client::routed(&cluster.site)?.dual_stack()?))
}

/// A dual-stack control-plane VIP in ARP mode.
pub(crate) fn arp(cluster: &mut Cluster) -> Result<(FailoverFixture, Client)> {
    let client = control_plane_client(&mut cluster.site, LanHost::FIRST)?.dual_stack()?;
    let fixture = start(cluster, Role::Leader, |cluster, number| {
        Ok(cluster.lan_spec(number, Net::Data.device())?.flag("address", format!("{},{}", lan::vip(), lan::vip6())))
    })?;
    Ok((fixture, client))
}

/// A Service and a control-plane VIP in ARP mode. The client is the Service's.
pub(crate) fn arp_service(cluster: &mut Cluster, configure: Configure) -> Result<(FailoverFixture, Client)> {
    let address = Net::Data.v4(SERVICE_HOST);
    create_service(cluster, "web", address.into())?;
    let client = Client::on_lan(&mut cluster.site, LanHost::FIRST, address)?;
    let fixture = start(cluster, Role::ServiceOwner, |cluster, number| {
        let spec = cluster.lan_spec(number, Net::Data.device())?.flag("address", lan::vip()).switch("services");
        Ok(configure(spec))
    })?;
    Ok((fixture, client))
}

/// An elected Service and a control-plane VIP, advertised to this router. The client is the Service's.
pub(crate) fn bgp_service(cluster: &mut Cluster, bird: &Router) -> Result<(FailoverFixture, Client)> {
    create_service(cluster, "web", VIP.into())?;
    let fixture = start(cluster, Role::ServiceOwner, |cluster, number| {
        let spec = cluster.spec(number, &[bird])?.flag("address", OTHER_VIP);
        Ok(with_elected_services(spec))
    })?;
    Ok((fixture, Client::routed(&cluster.site)?))
}

/// Adds the flag that the manual recommends for a fabric without BFD.
pub(crate) fn with_origin_fence(spec: VipcastSpec) -> VipcastSpec {
    spec.flag("bgpFence", "origin")
}

/// Adds elected Services to a node in BGP mode. Their addresses are bound, so that they answer pings.
pub(crate) fn with_elected_services(spec: VipcastSpec) -> VipcastSpec {
    spec.switch("services").switch("servicesElection").switch("bgpAttachIPToInterface")
}

/// Sets the lease timers to 15, 10 and 2 s.
pub(crate) fn with_long_lease(spec: VipcastSpec) -> VipcastSpec {
    spec.lease_timing(Timing::SLOW)
}

/// Creates two Services in BGP mode and waits until their owners have successors. Returns their clients.
pub(crate) fn elected_services(cluster: &Cluster, fixture: &FailoverFixture) -> Result<Vec<Client>> {
    // A new Service would move to a node that joins after it.
    for vipcast in fixture.nodes.all() {
        vipcast.wait_log(&event("placement_active"), TIMEOUT)?;
    }

    let mut clients = Vec::new();
    for (address, number) in SERVICE_ADDRESSES.into_iter().zip(1..) {
        create_service(cluster, &format!("web-{number}"), address.into())?;
        clients.push(Client::routed_to(&cluster.site, address.into())?);
    }

    for client in &clients {
        let owner = client.wait_owner()?;
        heartbeats::wait_ready(fixture.nodes.vipcast(owner)?, Role::ServiceOwner, MAX_SUCCESSORS, TIMEOUT)?;
    }
    Ok(clients)
}
