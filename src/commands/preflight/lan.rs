//! Preflight checks for ARP mode: kernel ARP settings and address conflicts.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use super::{Check, LeaseState, Verdict};
use crate::announcer::backends;
use crate::base::vip::Vip;
use crate::host::net::lan::describe_host;
use crate::host::net::{Lan, Link, LinkWatch, Mac};
use crate::settings::Config;

/// How long to wait for replies to address probes.
const PROBE_TIMEOUT: Duration = Duration::from_millis(200);

/// The sysctls in `net.ipv4.conf` that affect ARP mode.
const ARP_IGNORE: &str = "arp_ignore";
const ARP_ANNOUNCE: &str = "arp_announce";
const RP_FILTER: &str = "rp_filter";

/// `arp_ignore`: answer only for addresses of the receiving interface. Higher values also exclude a /32.
const ARP_IGNORE_OTHER_INTERFACES: u32 = 1;
/// `arp_announce`: send requests from the best local address for the target.
const ARP_ANNOUNCE_BEST: u32 = 2;
/// The modes of `rp_filter` (RFC 3704).
const RP_FILTER_STRICT: u32 = 1;
const RP_FILTER_LOOSE: u32 = 2;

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
pub(super) async fn run_checks(config: &Config, lease: LeaseState) -> Vec<Check> {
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

    let mut checks = check_sysctls(interface);
    let local_addresses = addresses.all().await.unwrap_or_default();
    checks.extend(check_conflicts(config, interface, &local_addresses, lease).await);
    checks
}

/// Checks the interface's sysctls.
fn check_sysctls(interface: &str) -> Vec<Check> {
    let arp_ignore = sysctl(interface, ARP_IGNORE);
    let rp_filter = sysctl(interface, RP_FILTER);

    let mut checks = Vec::new();
    if arp_ignore > ARP_IGNORE_OTHER_INTERFACES {
        let text = "the kernel would not answer ARP for a virtual IP";
        checks.push(sysctl_check(interface, Verdict::Wrong, text, &[(ARP_IGNORE, ARP_IGNORE_OTHER_INTERFACES)]));
    }

    checks.extend(check_strict_arp(interface));

    // Strict filtering drops a packet unless the route back to its sender uses the interface on which it arrived.
    if rp_filter == RP_FILTER_STRICT && !is_default_route_interface(interface) {
        let text = "reverse path filtering drops routed traffic from this LAN, because the return route uses another \
             interface (not with --symmetricReturnPath)";
        checks.push(sysctl_check(interface, Verdict::Warning, text, &[(RP_FILTER, RP_FILTER_LOOSE)]));
    }
    if checks.is_empty() {
        checks.push(Check::pass(format!("ARP on {interface}"), "the kernel answers for VIPs on this interface"));
    }
    checks
}

/// Fails if kube-proxy makes this host answer ARP for every Service address.
pub(super) fn check_strict_arp(interface: &str) -> Option<Check> {
    // These are the values that kube-proxy's `strictARP` sets. Its interface exists only in IPVS mode.
    let values = [(ARP_IGNORE, ARP_IGNORE_OTHER_INTERFACES), (ARP_ANNOUNCE, ARP_ANNOUNCE_BEST)];
    let is_strict = values.iter().all(|(name, value)| sysctl(interface, name) >= *value);
    if is_strict || !Path::new("/sys/class/net/kube-ipvs0").exists() {
        return None;
    }
    let text = "kube-proxy binds all Service addresses to kube-ipvs0, so every node answers ARP for them: set \
         strictARP: true in kube-proxy's configuration, or";
    Some(sysctl_check(interface, Verdict::Wrong, text, &values))
}

/// The effective value of a sysctl. The kernel uses the greater of the per-interface and `all` values.
fn sysctl(interface: &str, name: &str) -> u32 {
    read_sysctl("all", name).max(read_sysctl(interface, name))
}

/// The value for one interface or for `all`; 0 if it cannot be read.
fn read_sysctl(scope: &str, name: &str) -> u32 {
    let text = fs::read_to_string(format!("/proc/sys/net/ipv4/conf/{scope}/{name}")).unwrap_or_default();
    text.trim().parse().unwrap_or_default()
}

/// A finding whose remedy is to set these sysctls.
fn sysctl_check(interface: &str, verdict: Verdict, finding: &str, values: &[(&str, u32)]) -> Check {
    // sysctl keys use a slash for a dot in an interface name, such as a VLAN's.
    let path = interface.replace('.', "/");
    let mut assignments = Vec::new();
    for (name, value) in values {
        assignments.push(format!("net.ipv4.conf.all.{name}={value}"));
        assignments.push(format!("net.ipv4.conf.{path}.{name}={value}"));
    }

    let names: Vec<&str> = values.iter().map(|(name, _)| *name).collect();
    Check::new(format!("{} of {interface}", names.join(" and ")), verdict, finding)
        .remedy(format!("set {}, and persist it in /etc/sysctl.d", assignments.join(" and ")))
        .command(format!("sysctl -w {}", assignments.join(" ")))
}

/// Whether an IPv4 default route uses this interface, or none exists.
fn is_default_route_interface(interface: &str) -> bool {
    let table = fs::read_to_string("/proc/self/net/route").unwrap_or_default();
    let mut default_interfaces = Vec::new();
    // The first line has the headings.
    for line in table.lines().skip(1) {
        let mut columns = line.split_whitespace();
        let Some(device) = columns.next() else { continue };
        // The destination is in hexadecimal.
        if columns.next() == Some("00000000") {
            default_interfaces.push(device);
        }
    }
    default_interfaces.is_empty() || default_interfaces.contains(&interface)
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
                .remedy("choose another address, remove it from that host, or set --arpTakeAddress")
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
