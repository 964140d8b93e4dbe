//! A Service whose address comes from DHCP.

use anyhow::{Result, bail, ensure};
use serde_json::json;

use super::{
    FIRST_POOL, KEA4_DECLINED, KEA4_STARTED, OCCUPANT, OCCUPIED_POOL, SERVER_HOST, expect_route, on_data_network,
    wait_logged,
};
use crate::cluster::Cluster;
use crate::expect::{MAIN_SLICE, timed, wait_warning};
use crate::host::Host;
use crate::lab::{Net, node_numbers};
use crate::nodes::Nodes;
use crate::parts::api::Api;
use crate::parts::dhcp::{Kind as Program, Server};
use crate::parts::router::{RouterConfig, RouterKind};
use crate::parts::service::{POOL, POOL_NAME, Service, ready_on};
use crate::support::services;
use crate::support::services::pool::{allow, make_pool};
use crate::wait::{self, TIMEOUT};

/// The address with which a Service asks for a DHCP lease.
const FROM_DHCP: &str = "0.0.0.0";
const REFUSAL: &str = "Refused: the pool does not allow DHCP";
/// Every node advertises the Service. The routes of these two are checked before and after the first one is killed.
const FAILING_NODE: u8 = 1;
const SURVIVING_NODE: u8 = 2;

/// A Service that requests 0.0.0.0 leases an address, keeps it when a node dies, and releases it on deletion.
pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let host = cluster.site.host("dhcp", SERVER_HOST)?;
    let server = Server::start(Program::Dnsmasq, &host, FIRST_POOL)?;
    let api = cluster.api(1)?;
    api.grant_events()?;
    make_pool(&api)?;
    let web = Service::at(&api, "web", FROM_DHCP)?;
    web.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;

    let mut nodes = Nodes::default();
    for number in node_numbers() {
        let spec = on_data_network(services::spec(cluster, number, &[&bird])?).flag("servicesPool", POOL_NAME);
        nodes.start(&mut cluster.site, number, spec)?;
    }

    // A range does not allow DHCP.
    let refusal = wait_warning(|| web.events(), REFUSAL);
    let leases = server.leases()?;
    ensure!(leases.is_empty(), "the server has leased {leases:?} without the administrator's consent");
    refusal?;
    allow(cluster, &web, REFUSAL)?;

    let address = wait::until("the Service's address to be announced", TIMEOUT, || {
        let leases = server.leases()?;
        let [address] = leases[..] else { bail!("the server's leases: {leases:?}") };
        expect_route(&bird, address, FAILING_NODE)?;
        Ok(address)
    })?;
    web.wait_status(&[&address.to_string()], TIMEOUT)?;
    web.wait_event(&format!("Normal AddressAssigned: Assigned {address} from DHCP"), TIMEOUT)?;

    // The lease survives the end of that consent, as in an upgrade, and the loss of a node.
    api.merge(&format!("{POOL}/{POOL_NAME}"), &json!({"data": {"allow-dhcp-default.web": null}}))?;
    wait_warning(|| web.events(), "the address stays only as long as its lease")?;
    nodes.vipcast(FAILING_NODE)?.kill();
    wait::until("the other nodes to advertise the address", TIMEOUT, || expect_route(&bird, address, SURVIVING_NODE))?;

    // A surviving node runs the DHCP client, and renews the lease.
    let earlier_contents = server.lease_file_contents()?;
    wait::until("the lease to be renewed", TIMEOUT, || {
        ensure!(server.lease_file_contents()? != earlier_contents, "not yet");
        Ok(())
    })?;

    timed("Service deletion to DHCP release", || web.delete(), || wait_released(&server))?;

    // Without a pool, it needs no consent.
    api.delete(&format!("{POOL}/{POOL_NAME}"))?;
    drop(server);
    expect_occupied_address_declined(cluster, &api, &host)
}

fn wait_released(server: &Server) -> Result<()> {
    wait::until("the lease to end", TIMEOUT * 2, || {
        let leases = server.leases()?;
        ensure!(leases.is_empty(), "remaining leases: {leases:?}");
        Ok(())
    })
}

/// An offered address that another host uses is declined, and reported in an Event.
fn expect_occupied_address_declined(cluster: &mut Cluster, api: &Api, server_host: &Host) -> Result<()> {
    cluster.site.host("occupant", OCCUPANT)?;
    let server = Server::start(Program::Kea, server_host, OCCUPIED_POOL)?;
    wait_logged(&server, &[KEA4_STARTED])?;

    let address = Net::Data.v4(OCCUPANT).to_string();
    let service = Service::at(api, "conflicting", FROM_DHCP)?;
    wait::until("an Event about the declined address", TIMEOUT, || {
        let events = service.events()?;
        let is_reported = events.iter().any(|event| event.starts_with("Warning NoAddress") && event.contains(&address));
        ensure!(is_reported, "Events: {events:?}");
        Ok(())
    })?;
    service.delete()?;
    wait_logged(&server, &[KEA4_DECLINED])
}
