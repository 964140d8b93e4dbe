//! Carries out the detector's probes through the kernel's neighbor table, by ARP or NDP.
//!
//! A probe tests the hosts of other nodes, and the *witnesses*: the gateway or routers, whose answer shows that this
//! node's own link works.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::path::DataPath;
use vipcast_host::net::neighbors::{self, NextHop};
use vipcast_ownership_core::liveness::detector::{Probe, ProbeResult, Reachability};

/// Probes the next hops towards the hosts and the witnesses. It blocks for up to the timeout of the probe.
pub(super) fn run_probe(probe: &Probe, path: &DataPath) -> ProbeResult {
    let hops = find_next_hops(probe, path);
    let targets = hops.values().copied().collect();
    // A probe that cannot be sent has no answers, which leaves every host unknown.
    let answers = neighbors::probe(targets, probe.timeout, probe.is_urgent).unwrap_or_default();

    let mut hosts = BTreeMap::new();
    for host in &probe.hosts {
        // A router's answer says nothing about a host behind it.
        let direct_hop = hops.get(host).filter(|hop| hop.address == *host);
        let reachability = match direct_hop.and_then(|hop| answers.get(hop)) {
            Some(true) => Reachability::Answered,
            Some(false) => Reachability::Silent,
            None => Reachability::Unknown,
        };
        hosts.insert(*host, reachability);
    }

    // A next hop that is not one of the probed hosts is a gateway or a router.
    let is_witnessed = answers.iter().any(|(hop, has_answered)| *has_answered && !probe.hosts.contains(&hop.address));
    ProbeResult { started: probe.started, hosts, is_witnessed }
}

/// The next hop towards each probed host and witness that has one on the data path.
fn find_next_hops(probe: &Probe, path: &DataPath) -> BTreeMap<IpAddr, NextHop> {
    let mut hops = BTreeMap::new();
    for address in probe.hosts.iter().chain(&path.witnesses) {
        let Some(hop) = NextHop::towards(*address) else { continue };
        // In ARP mode, an answer on another interface would hide a failure of the one that carries the VIPs.
        let is_on_data_path = path.link.is_none_or(|link| hop.link == link);
        if is_on_data_path {
            hops.insert(*address, hop);
        }
    }
    hops
}
