//! Service addresses that are already in use on the LAN.

use std::net::IpAddr;

use anyhow::{Context, Result, ensure};

use super::tenants::wait_reservation;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{NetworkChange, neighbor_host};
use crate::host::Host;
use crate::lab::Net;
use crate::parts::api::LEASES;
use crate::parts::service::Service;
use crate::support::services::observe::{owners, wait_bound_on, wait_owner};
use crate::support::services::{CONTROL_PLANE_HOST, SERVICES_LEASE, lan_address, lan_spec, ready_service};
use crate::wait::{self, TIMEOUT};

/// The host number of an address that another host in the LAN has.
const FOREIGN_HOST: u8 = 78;
/// The start of every MAC address in the lab.
const LAB_MAC_PREFIX: &str = "02:00:";
/// How the Event about an address that another host uses goes on.
pub(super) const CONFLICT_REMEDY: &str = "choose another address for the Service";

/// One Service requests another host's address, and one the control-plane VIP. No leader binds either until it is free.
pub(super) fn address_in_use(cluster: &mut Cluster) -> Result<()> {
    let other_host = neighbor_host(&mut cluster.site)?;
    let control_plane_vip = lan_address(CONTROL_PLANE_HOST);
    let foreign_ip = lan_address(FOREIGN_HOST);
    let conflict = occupy(&other_host, foreign_ip)?;
    let api = cluster.api(1)?;
    api.grant_events()?;

    // Two vipcasts run on the first node, as a static pod and a DaemonSet would.
    let control_plane_spec =
        lan_spec(cluster, 1)?.without("services").switch("controlplane").flag("address", control_plane_vip);
    let control_plane = control_plane_spec.start_as("control-plane", cluster.site.node(1)?)?;
    wait_owner(cluster, control_plane_vip)?;
    // An earlier release does not reserve its VIP, so that only the probe protects it.
    wait_reservation(&api, "plndr-cp-lock-reserved.n1")?;
    api.delete(&format!("{LEASES}/plndr-cp-lock-reserved.n1"))?;

    let n1 = lan_spec(cluster, 1)?.start_as("services", cluster.site.node(1)?)?;

    // The Services are created only once n1 is ready to serve them, so that it is the node that probes.
    wait::until("n1 to hold the Services lease with nothing unserved", TIMEOUT, || {
        let lease = api.lease_at(SERVICES_LEASE)?.context("there is no Lease")?;
        ensure!(lease.holder() == "n1" && lease.annotation("vipcast.io/unserved").is_none(), "the Lease is {lease:?}");
        Ok(())
    })?;

    let foreign_service = ready_service(&api, "theirs", foreign_ip, &[])?;
    let vip_service = ready_service(&api, "plane", control_plane_vip, &[])?;
    wait_refused(&foreign_service, CONFLICT_REMEDY)?;
    wait_refused(&vip_service, "in use by another vipcast on this node")?;

    // The next leader, on another node, finds both addresses in use on the LAN, and logs the MAC addresses that answer.
    let n2 = lan_spec(cluster, 2)?.start_as("services", cluster.site.node(2)?)?;
    n1.kill();
    for address in [control_plane_vip, foreign_ip] {
        n2.wait_log(&event("address_change_failed").vip(address).field_has("reason", LAB_MAC_PREFIX), TIMEOUT)?;
    }

    // Neither leader has bound an address even briefly.
    for vipcast in [&n1, &n2] {
        vipcast.never_logged(&event("address_bound"))?;
    }

    ensure!(wait_owner(cluster, control_plane_vip)? == 1, "the control plane lost its virtual IP");

    // Once both are free, n2 serves them.
    drop(conflict);
    control_plane.term()?;
    for (service, address) in [(&foreign_service, foreign_ip), (&vip_service, control_plane_vip)] {
        ensure!(wait_owner(cluster, address)? == 2, "n2 does not own {address}");
        service.wait_status(&[&address.to_string()], TIMEOUT)?;
        service.delete()?;
    }

    expect_probed_again(cluster, &other_host, foreign_ip)
}

/// Gives a host the address until the result is dropped.
pub(super) fn occupy(host: &Host, address: IpAddr) -> Result<NetworkChange> {
    NetworkChange::address(host, &format!("{address}/24"), Net::Data.device())
}

/// The node has bound the address before, but the other host has taken it back since.
fn expect_probed_again(cluster: &Cluster, other_host: &Host, foreign_ip: IpAddr) -> Result<()> {
    wait_bound_on(cluster, foreign_ip, &[])?;
    let _conflict = occupy(other_host, foreign_ip)?;
    let later_service = ready_service(&cluster.api(1)?, "later", foreign_ip, &[])?;
    wait_refused(&later_service, CONFLICT_REMEDY)?;
    ensure!(owners(cluster, foreign_ip)?.is_empty(), "a node has bound {foreign_ip}");
    later_service.delete()
}

/// Waits until the Service is refused for this reason and has no address in its status.
pub(super) fn wait_refused(service: &Service, reason: &str) -> Result<()> {
    wait::until("an Event that names the address owner", TIMEOUT, || {
        let events = service.events()?;
        let is_refused = events.iter().any(|event| event.starts_with("Warning Refused: ") && event.contains(reason));
        ensure!(is_refused, "the Events are {events:#?}");
        Ok(())
    })?;
    service.wait_status(&[], TIMEOUT)
}
