//! Preflight checks for ARP mode: kernel ARP settings and address conflicts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use super::{Check, LeaseState};
use crate::daemon::checks::network;
use vipcast_announcer::backends;
use vipcast_base::vip::Vip;
use vipcast_host::net::lan::describe_host;
use vipcast_host::net::{Lan, Link, LinkWatch, Links, Mac};
use vipcast_settings::Config;

/// How long to wait for replies to address probes.
const PROBE_TIMEOUT: Duration = Duration::from_millis(200);

/// Why the VIPs could not be probed.
#[derive(Debug, thiserror::Error)]
enum ProbeError {
    #[error("{0} is not an Ethernet interface")]
    NotEthernet(String),
    #[error(transparent)]
    Host(Box<dyn std::error::Error + Send + Sync>),
}

impl ProbeError {
    fn host(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self::Host(error.into())
    }
}

/// Runs the checks in ARP mode. The holder of the lease, if there is one, is expected to answer for the VIPs.
pub(super) async fn run_checks(config: &Config, links: &Links, lease: LeaseState) -> Vec<Check> {
    if config.arp.is_none() {
        return Vec::new();
    }

    // The VIP checks report this error.
    let Ok(addresses) = backends::addresses(config).await else { return Vec::new() };
    let interface = addresses.interface();
    // Without a default route, interface detection falls back to loopback.
    if interface == "lo" {
        let text = "cannot detect the LAN interface because this host has no default route";
        return vec![Check::fail("LAN", text).remedy("set --interface (vip_interface)")];
    }

    let unusable = network::check_link_types(config, links, interface);
    if !unusable.is_empty() {
        return unusable.into_iter().map(Check::from_finding).collect();
    }

    let mut checks: Vec<Check> =
        network::check_sysctls(config, interface).into_iter().map(Check::from_finding).collect();
    if checks.is_empty() {
        checks.push(Check::pass(format!("ARP on {interface}"), "the kernel answers for VIPs on this interface"));
    }
    let local_addresses = addresses.all().await.unwrap_or_default();
    checks.extend(check_conflicts(config, interface, &local_addresses, lease).await);
    checks
}

/// Fails if kube-proxy makes this host answer ARP for every Service address.
pub(super) fn check_strict_arp(interface: &str) -> Option<Check> {
    network::check_strict_arp(interface).map(Check::from_finding)
}

/// Probes each VIP for address conflicts.
async fn check_conflicts(
    config: &Config,
    interface: &str,
    local_addresses: &BTreeSet<IpAddr>,
    lease: LeaseState,
) -> Vec<Check> {
    let addresses = config.vip_addresses();
    let hosts_by_vip = match probe(interface, &addresses).await {
        Ok(hosts) => hosts,
        Err(error) => return vec![Check::unknown("LAN", format!("failed to probe: {error}"))],
    };

    let mut checks = Vec::new();
    for vip in addresses {
        let hosts = hosts_by_vip.get(&vip).map(Vec::as_slice).unwrap_or_default();
        checks.push(conflict_result(vip, hosts, local_addresses.contains(&vip), lease));
    }
    checks
}

/// The result for one VIP, given the hosts that answer for it.
fn conflict_result(vip: IpAddr, hosts: &[Mac], is_local: bool, lease: LeaseState) -> Check {
    let name = format!("{vip} in the LAN");
    let hosts: Vec<String> = hosts.iter().map(|mac| describe_host(*mac, vip)).collect();
    match hosts.as_slice() {
        [] => Check::pass(name, "no address conflict"),
        [host] if is_local => {
            Check::fail(name, format!("address conflict: bound on this node, and {host} also answers for it"))
                .remedy("remove the address from that host, unless a handover is in progress")
        }
        // Without a leader, no node of the cluster should answer.
        [host] if lease == LeaseState::Vacant => {
            Check::warning(name, format!("{host} answers for it, and no node holds the lease"))
                .remedy("if that host runs vipcast, use its lease name; otherwise choose another address, or free it")
        }
        [host] => {
            Check::pass(name, format!("{host} answers: either the leader (see the lease below) or an unknown host"))
        }
        several => {
            Check::fail(name, format!("split brain or address conflict: {} all answer for it", several.join(" and ")))
                .remedy("remove the address from every host except the leader")
                // Without the prefix length, the command would also remove a host's own address.
                .command(format!("ip address del {} dev INTERFACE", Vip::new(vip)))
        }
    }
}

/// The hosts that answer for each address.
async fn probe(interface: &str, addresses: &[IpAddr]) -> Result<BTreeMap<IpAddr, Vec<Mac>>, ProbeError> {
    // The probes need the interface's index and MAC address.
    let (_watch, links) = LinkWatch::new().await.map_err(ProbeError::host)?;
    let links = links.get();
    let link = links.iter().find(|(_, link)| link.name == interface);
    let Some((index, &Link { mac: Some(mac), .. })) = link else {
        return Err(ProbeError::NotEthernet(interface.to_owned()));
    };

    let lan = Lan::on_link(*index, mac).map_err(ProbeError::host)?;
    lan.listen_for(addresses).map_err(ProbeError::host)?;
    for address in addresses {
        lan.probe(*address).map_err(ProbeError::host)?;
    }
    Ok(lan.collect_claims(PROBE_TIMEOUT).await)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::preflight::Verdict;

    #[test]
    fn only_the_leader_may_answer_for_a_vip() {
        for (host_count, is_local, lease, expected) in [
            (0, true, LeaseState::Vacant, Verdict::Pass),
            (1, false, LeaseState::Held, Verdict::Pass),
            (1, false, LeaseState::Unknown, Verdict::Pass),
            (1, false, LeaseState::Vacant, Verdict::Warning),
            (1, true, LeaseState::Held, Verdict::Error),
            (2, false, LeaseState::Held, Verdict::Error),
        ] {
            let hosts = Vec::from_iter((0..host_count).map(|last| Mac([2, 0, 0, 0, 0, last])));
            let check = conflict_result([192, 0, 2, 40].into(), &hosts, is_local, lease);
            assert_eq!(check.verdict, expected, "{check:?}");
            assert_eq!(
                check.command.as_deref(),
                (host_count == 2).then_some("ip address del 192.0.2.40/32 dev INTERFACE")
            );
        }
    }
}
