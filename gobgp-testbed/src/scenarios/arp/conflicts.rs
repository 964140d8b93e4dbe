//! Another host on the LAN uses the VIP.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use super::check::find_conflict_check;
use super::fixture::{dual_stack_vips, start_nodes};
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{NetworkChange, print_timing};
use crate::host::Host;
use crate::lab::Net;
use crate::lan::{self, Lan, vip6};
use crate::outcome::timing;
use crate::support::arp::{lan_mac, vip_status};
use crate::support::monitoring::expect_event;
use crate::wait::{self, TIMEOUT};
use crate::{clock, paths};

/// How long the VIP must stay unbound. It spans more than two leases of 5 s.
const REFUSAL_OBSERVATION: Duration = Duration::from_secs(13);
/// The period after a takeover in which a conflicting host could be a former leader whose address is about to expire.
const FORMER_LEADER_EXPIRY: Duration = Duration::from_secs(6);
/// How long a conflicting host may divert the traffic before the leader has defended the VIP.
const MAX_DIVERSION: Duration = Duration::from_secs(1);
/// An address on the LAN that no host has.
const UNUSED_ADDRESS: &str = "10.77.0.99";
/// [`start_nodes`] makes this node the first leader.
const FIRST_LEADER: u8 = 1;

/// A host on the LAN that vipcast does not know, and that uses a VIP as its own address.
struct ConflictingHost {
    name: &'static str,
    host_number: u8,
}

/// Has the VIP before any node starts.
const EXISTING_HOST: ConflictingHost = ConflictingHost { name: "existing", host_number: 72 };
/// Takes the VIP while a node serves it.
const LATE_HOST: ConflictingHost = ConflictingHost { name: "latecomer", host_number: 73 };

impl ConflictingHost {
    fn mac(&self) -> String {
        lan_mac(self.host_number)
    }

    /// Adds the VIP to the host until the returned guard is dropped.
    fn claim(&self, cluster: &mut Cluster, vip: IpAddr) -> Result<(Host, NetworkChange)> {
        let host = cluster.site.host(self.name, self.host_number)?;

        // Skip duplicate address detection, which would reject the IPv6 address.
        let suffix = if vip.is_ipv4() { "24" } else { "64 nodad" };
        let address = NetworkChange::address(&host, &format!("{vip}/{suffix}"), Net::Data.device())?;
        Ok((host, address))
    }
}

/// No leader binds a VIP that another host answers for, until that host gives it up.
pub(super) fn unknown_host(cluster: &mut Cluster) -> Result<()> {
    let (_host, address) = EXISTING_HOST.claim(cluster, lan::vip())?;

    // The Lease has no holder yet, so `vipcast check` cannot take the host for a leader.
    let spec = cluster.lan_spec(1, Net::Data.device())?.flag("address", lan::vip());
    let mut command = cluster.site.node(1)?.command(paths::vipcast()?);
    command.args(spec.check().switch("json").args());
    let finding = find_conflict_check(command)?;
    ensure!(finding.get("verdict") == Some(&json!("warning")), "expected a warning: {finding}");

    let mut lan = start_nodes(cluster, Vec::new())?;
    expect_vip_refused(&mut lan, FIRST_LEADER)?;

    // The next leader must not mistake the unknown host for a former leader either.
    lan.speaker(FIRST_LEADER)?.kill();
    let next_leader = lan.cluster().wait_holder_other_than(FIRST_LEADER, TIMEOUT * 2)?;
    expect_vip_refused(&mut lan, next_leader)?;

    drop(address);
    let holder = lan.settle(Duration::ZERO)?;
    println!("    n{holder} owns the VIP after the conflict ends");
    Ok(())
}

/// Waits until `leader` reports the conflicting host, then checks that no node binds the VIP.
fn expect_vip_refused(lan: &mut Lan<'_>, leader: u8) -> Result<()> {
    let conflict = event("address_change_failed").field_has("reason", EXISTING_HOST.mac());
    lan.speaker(leader)?.wait_log(&conflict, TIMEOUT)?;
    wait::holds("the VIP to stay unbound", REFUSAL_OBSERVATION, || {
        let nodes = &lan.cluster().site.lab.nodes;
        nodes.iter().try_for_each(|node| node.expect_unbound(Net::Data.device(), lan::vip()))
    })
}

/// With `--arpTakeAddress`, a node binds the VIP although another host answers for it.
pub(super) fn take_address(cluster: &mut Cluster) -> Result<()> {
    let (_host, _address) = EXISTING_HOST.claim(cluster, lan::vip())?;
    let lan = start_nodes(cluster, vec![("vip_arp_take_address", "true".to_owned())])?;
    let holder = lan.settle(Duration::ZERO)?;
    println!("    n{holder} owns the VIP despite the conflict");
    Ok(())
}

/// Another host claims a VIP that the leader serves. The leader reports it and restores its neighbors' ARP caches.
pub(super) fn address_conflict(cluster: &mut Cluster) -> Result<()> {
    cluster.api(1)?.grant_events()?;
    let mut lan = start_nodes(cluster, vec![("address", dual_stack_vips())])?;

    // From here on, the leader cannot take another host for its predecessor.
    let holder = lan.settle(FORMER_LEADER_EXPIRY)?;
    let node = lan.cluster().site.node(holder)?.clone();
    let probe = lan.start_probe(lan::vip())?;
    probe.wait_reply(holder, Duration::ZERO, TIMEOUT)?;

    let from = clock::now();
    let (host, address) = LATE_HOST.claim(lan.cluster(), lan::vip())?;

    // The ping fails, but its ARP request claims the VIP for this host.
    let _ = host.exec("ping", &["-c", "1", "-W", "1", "-I", &lan::vip().to_string(), UNUSED_ADDRESS]);
    let conflict_reason = format!("address conflict: {}", LATE_HOST.mac());
    wait::until("the status to name the other machine", TIMEOUT, || {
        let why_not = vip_status(&node, "why_not")?;
        ensure!(why_not.as_str().is_some_and(|reason| reason.starts_with(&conflict_reason)), "the reason is {why_not}");
        Ok(())
    })?;
    expect_event(lan.cluster(), node.name(), &format!("Warning AddressProblem: {}: {conflict_reason}", lan::vip()))?;
    lan.speaker(holder)?.wait_log(&event("address_conflict").vip(lan::vip()), TIMEOUT)?;

    // The leader has defended the address, so the neighbors were diverted only briefly.
    drop(address);
    probe.wait_reply(holder, clock::now(), TIMEOUT)?;
    let outage = probe.longest_gap(from, clock::now())?;
    print_timing("longest LAN outage", outage);
    let replies = probe.replies_by_node(from)?;
    timing!(outage < MAX_DIVERSION, "replies came from {replies:?}");

    // An IPv6 conflict is reported too.
    let (_host, _address) = LATE_HOST.claim(lan.cluster(), vip6())?;
    lan.speaker(holder)?.wait_log(&event("address_conflict").vip(vip6()), TIMEOUT).map(drop)
}
