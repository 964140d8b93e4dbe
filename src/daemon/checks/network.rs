//! Checks of the interface for the VIPs: its state, its subnets and its ARP settings.

use std::fs;
use std::net::IpAddr;
use std::path::Path;

use vipcast_base::findings::{Code, Finding, Kind, Severity};
use vipcast_base::vip::Interface;
use vipcast_host::net::{LOOPBACK_NAME, Link, Links, without_carrier};
use vipcast_settings::Config;

pub(super) const INTERFACE_DOWN: Code = Code::new("interface_down");
const INTERFACE_NOT_ETHERNET: Code = Code::new("interface_not_ethernet");
const WRONG_INTERFACE: Code = Code::new("wrong_interface");
const VIP_OUTSIDE_SUBNET: Code = Code::new("vip_outside_subnet");
const VIP_ON_LINK: Code = Code::new("vip_on_link");
const SYSCTL: Code = Code::new("sysctl");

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

/// All checks of this module. `interface` is the configured or detected one.
pub(super) fn check_all(config: &Config, links: &Links, interface: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    if config.arp.is_some() || config.interface.is_some() {
        findings.extend(check_link(links, interface));
    }
    if config.arp.is_some() {
        findings.extend(check_link_types(config, links, interface));
        findings.extend(check_sysctls(config, interface));
    }
    findings.extend(config.vips.iter().filter_map(|vip| check_subnet(config, links, interface, vip.address())));
    findings
}

pub(crate) fn check_link(links: &Links, interface: &str) -> Option<Finding> {
    let object = Kind::Interface.named(interface);
    let Some((index, link)) = links.iter().find(|(_, link)| link.is_named(interface)) else {
        let remedy = "create it, or change --interface (vip_interface)";
        return Some(Finding::error(INTERFACE_DOWN, object, "does not exist", remedy));
    };
    let cause = format!("no carrier on {}", without_carrier(links, *index)?);
    let remedy = "bring the interface up, or in BGP mode bind VIPs to lo";
    Some(Finding::warning(INTERFACE_DOWN, object, cause, remedy).with_command(format!("ip link set {} up", link.name)))
}

/// Finds the interfaces of ARP mode that cannot carry its Ethernet frames.
pub(crate) fn check_link_types(config: &Config, links: &Links, interface: &str) -> Vec<Finding> {
    let mut findings = Vec::from_iter(check_link_type(links, interface, "--interface (vip_interface)"));
    if let Some(services) = &config.services
        && let Interface::Named(name) = &services.interface
        && **name != *interface
    {
        findings.extend(check_link_type(links, name, "--serviceInterface (vip_servicesinterface)"));
    }
    findings
}

fn check_link_type(links: &Links, interface: &str, option: &str) -> Option<Finding> {
    let link = links.values().find(|link| link.is_named(interface))?;
    let kind = match link.mac {
        _ if link.is_infiniband => "is an InfiniBand interface",
        None => "has no Ethernet address",
        Some(_) => return None,
    };
    let cause = format!("{kind}, so ARP mode cannot announce addresses on it");
    let remedy = format!("set {option} to an Ethernet interface, or use --bgp or --table instead of --arp");
    Some(Finding::error(INTERFACE_NOT_ETHERNET, Kind::Interface.named(interface), cause, remedy))
}

/// ARP needs a VIP in the LAN's subnet, and the other modes one outside of it.
pub(crate) fn check_subnet(config: &Config, links: &Links, interface: &str, vip: IpAddr) -> Option<Finding> {
    if config.arp.is_some() {
        let finding = check_arp_subnet(links, interface, vip)?;
        let is_routed = config.bgp.is_on && finding.code == VIP_OUTSIDE_SUBNET;
        return if is_routed { None } else { Some(finding) };
    }
    let lan = &link_in_subnet(links, vip)?.name;
    let cause = "is in a directly connected subnet, where hosts resolve it by ARP or NDP";
    let remedy = format!(
        "choose an address outside this host's subnets, because BGP routes do not reach on-link hosts; or add --arp \
         and set --interface (vip_interface) to {lan}"
    );
    Some(Finding::warning(VIP_ON_LINK, Kind::Address.named(vip), cause, remedy))
}

fn check_arp_subnet(links: &Links, interface: &str, vip: IpAddr) -> Option<Finding> {
    let link = links.values().find(|link| link.is_named(interface))?;
    if prefix_containing(link, vip).is_some() {
        return None;
    }

    let object = Kind::Address.named(vip);
    let Some(Link { name: other, .. }) = link_in_subnet(links, vip) else {
        let cause = format!(
            "is outside the subnets of {interface}, so this node has no address of its own in the VIP's subnet"
        );
        let first_step = if link.is_local_only() {
            format!("ignore this if a routing daemon advertises the addresses of {interface}; otherwise")
        } else {
            format!(
                "give {interface} an address in that subnet on every node, so that it can reply to the clients \
                 there; or"
            )
        };
        let remedy = format!(
            "{first_step} choose an address in the LAN's subnet, change --interface (vip_interface), or add --bgp"
        );
        return Some(Finding::warning(VIP_OUTSIDE_SUBNET, object, cause, remedy));
    };

    // The kernel answers ARP on all interfaces, so the VIP seems to work until it moves.
    let cause = format!("is in the subnet of {other}, but is announced on {interface}, so clients miss its moves");
    let remedy = format!("set --interface (vip_interface) to {other}");
    if link.subnet_addresses().next().is_none() {
        let exception = if link.name == LOOPBACK_NAME { "" } else { ", unless both interfaces are on the same LAN" };
        let remedy = remedy + exception;
        return Some(Finding::warning(WRONG_INTERFACE, object, cause, remedy));
    }
    Some(Finding::error(WRONG_INTERFACE, object, cause, remedy))
}

/// The link with the most specific subnet that contains the VIP.
fn link_in_subnet(links: &Links, vip: IpAddr) -> Option<&Link> {
    let external = links.values().filter(|link| link.name != LOOPBACK_NAME && !link.is_for_ipvs());
    let matching = external.filter_map(|link| Some((prefix_containing(link, vip)?, link)));
    matching.max_by_key(|(length, _)| *length).map(|(_, link)| link)
}

/// The VIP itself does not count, because kube-vip may have left it on the wrong interface with the LAN's prefix.
fn prefix_containing(link: &Link, vip: IpAddr) -> Option<u8> {
    let subnets = link.addresses().into_iter().filter(|subnet| subnet.ip() != vip && subnet.contains(vip));
    subnets.map(|subnet| subnet.prefix()).max()
}

pub(crate) fn check_sysctls(config: &Config, interface: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    if sysctl(interface, ARP_IGNORE) > ARP_IGNORE_OTHER_INTERFACES {
        let cause = "the kernel would not answer ARP for a virtual IP";
        findings.push(sysctl_finding(interface, Severity::Error, cause, &[(ARP_IGNORE, ARP_IGNORE_OTHER_INTERFACES)]));
    }
    // kube-proxy does not bind the control plane's VIPs.
    if config.services.is_some() {
        findings.extend(check_strict_arp(interface));
    }

    // Strict filtering drops a packet unless the route back to its sender uses the interface on which it arrived.
    let is_strict = sysctl(interface, RP_FILTER) == RP_FILTER_STRICT;
    if is_strict && !config.symmetric_return_path && !is_default_route_interface(interface) {
        let cause = "reverse path filtering drops routed traffic from this LAN, because the return route uses another \
             interface (not with --symmetricReturnPath)";
        findings.push(sysctl_finding(interface, Severity::Warning, cause, &[(RP_FILTER, RP_FILTER_LOOSE)]));
    }
    findings
}

/// Fails if kube-proxy makes this host answer ARP for every Service address.
pub(crate) fn check_strict_arp(interface: &str) -> Option<Finding> {
    // These are the values that kube-proxy's `strictARP` sets. Its interface exists only in IPVS mode.
    let values = [(ARP_IGNORE, ARP_IGNORE_OTHER_INTERFACES), (ARP_ANNOUNCE, ARP_ANNOUNCE_BEST)];
    let is_strict = values.iter().all(|(name, value)| sysctl(interface, name) >= *value);
    if is_strict || !Path::new("/sys/class/net/kube-ipvs0").exists() {
        return None;
    }
    let cause = "kube-proxy binds all Service addresses to kube-ipvs0, so every node answers ARP for them";
    let mut finding = sysctl_finding(interface, Severity::Error, cause, &values);
    finding.remedy.insert_str(0, "set strictARP: true in kube-proxy's configuration, or ");
    Some(finding)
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
fn sysctl_finding(interface: &str, severity: Severity, cause: &str, values: &[(&str, u32)]) -> Finding {
    // sysctl keys use a slash for a dot in an interface name, such as a VLAN's.
    let path = interface.replace('.', "/");
    let mut assignments = Vec::new();
    for (name, value) in values {
        assignments.push(format!("net.ipv4.conf.all.{name}={value}"));
        assignments.push(format!("net.ipv4.conf.{path}.{name}={value}"));
    }

    let names: Vec<&str> = values.iter().map(|(name, _)| *name).collect();
    let object = Kind::Setting.named(format!("{} of {interface}", names.join(" and ")));
    let remedy = format!("set {}, and persist it in /etc/sysctl.d", assignments.join(" and "));
    Finding::new(severity, SYSCTL, object, cause, remedy).with_command(format!("sysctl -w {}", assignments.join(" ")))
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

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_settings::testing::config;

    fn links() -> Links {
        let addresses: [(&str, &[&str]); 6] = [
            ("lo", &["10.9.0.1/24"]),
            ("eth0", &["10.0.0.1/24", "10.0.5.1/24", "fd00::1/64"]),
            ("eth1", &["10.1.0.1/24", "10.0.0.77/24"]),
            ("eth2", &["10.2.0.1/16"]),
            ("eth2.7", &["10.2.7.1/24"]),
            ("spare", &["fe80::1/64"]),
        ];
        let links = addresses.map(|(name, addresses)| {
            Link::new(name, true, &addresses.iter().map(|text| text.parse().unwrap()).collect::<Vec<_>>())
        });
        (1..).zip(links).collect()
    }

    #[test]
    fn an_arp_vip_must_be_in_a_subnet_of_its_interface() {
        let wrong = Some((Severity::Error, WRONG_INTERFACE));
        let outside = Some((Severity::Warning, VIP_OUTSIDE_SUBNET));
        let cases = [
            ("eth0", "10.0.0.9", None),
            ("eth0", "10.0.5.9", None),
            ("eth0", "fd00::9", None),
            ("eth2", "10.0.0.9", wrong.clone()),
            ("eth2", "fd00::9", wrong.clone()),
            // kube-vip has left the VIP on eth1.
            ("eth1", "10.0.0.77", wrong),
            ("spare", "10.0.0.9", Some((Severity::Warning, WRONG_INTERFACE))),
            ("eth0", "10.9.0.9", outside.clone()),
            ("eth0", "fd01::9", outside),
        ];
        for (interface, vip, expected) in cases {
            let finding = check_arp_subnet(&links(), interface, vip.parse().unwrap());
            assert_eq!(finding.map(|finding| (finding.severity, finding.code)), expected, "{vip} on {interface}");
        }
    }

    #[test]
    fn the_remedy_names_the_interface_with_the_most_specific_subnet() {
        let finding = check_arp_subnet(&links(), "eth0", [10, 2, 7, 9].into()).unwrap();
        assert_eq!(finding.remedy, "set --interface (vip_interface) to eth2.7");
    }

    #[test]
    fn the_remedies_for_a_bgp_vip_on_the_lan_lead_to_no_finding() {
        let mut links = links();
        links.insert(1, Link::new("lo", true, &[]));
        let bgp = config(&[], &[]);
        let with_arp = config(&[("arp", "true"), ("leaderElection", "true")], &[]);
        for (vip, lan) in [("10.0.5.9", "eth0"), ("fd00::9", "eth0"), ("10.2.7.9", "eth2.7")] {
            let vip = vip.parse().unwrap();
            let step = format!("set --interface (vip_interface) to {lan}");
            let remedy = check_subnet(&bgp, &links, "lo", vip).unwrap().remedy;
            assert!(remedy.ends_with(&format!("add --arp and {step}")), "{remedy}");
            assert_eq!(check_subnet(&with_arp, &links, "lo", vip).unwrap().remedy, step);
            assert!(check_subnet(&with_arp, &links, lan, vip).is_none());
        }
    }

    #[test]
    fn a_vip_in_another_subnet_needs_a_node_address_there() {
        for (vip, own) in [("10.66.0.5", "10.66.0.11/24"), ("fd66::5", "fd66::11/64")] {
            let vip = vip.parse().unwrap();
            let remedy = check_arp_subnet(&links(), "eth0", vip).unwrap().remedy;
            assert!(remedy.starts_with("give eth0 an address in that subnet"), "{remedy}");
            let links = Links::from([(2, Link::new("eth0", true, &[own.parse().unwrap()]))]);
            assert!(check_arp_subnet(&links, "eth0", vip).is_none());
        }
    }

    #[test]
    fn no_address_is_advised_for_an_interface_without_a_lan() {
        let remedy = check_arp_subnet(&links(), "lo", [10, 66, 0, 5].into()).unwrap().remedy;
        assert!(remedy.starts_with("ignore this if a routing daemon advertises the addresses of lo;"), "{remedy}");
    }

    #[test]
    fn the_interface_must_exist_and_have_carrier() {
        let mut links = links();
        links.insert(9, Link::new("dark", false, &[]));
        let causes = ["eth0", "dark", "eth9"].map(|name| check_link(&links, name).map(|finding| finding.cause));
        assert_eq!(causes, [None, Some("no carrier on dark".to_owned()), Some("does not exist".to_owned())]);
    }

    #[test]
    fn arp_mode_needs_ethernet() {
        let mut links = links();
        links.get_mut(&2).unwrap().mac = Some(vipcast_host::net::Mac([2, 0, 0, 0, 0, 1]));
        links.get_mut(&3).unwrap().is_infiniband = true;
        let cause = |name| check_link_type(&links, name, "--interface").map(|finding| finding.cause);
        assert_eq!([cause("eth0"), cause("eth9")], [None, None]);
        assert_eq!(cause("eth1").unwrap(), "is an InfiniBand interface, so ARP mode cannot announce addresses on it");
        assert_eq!(cause("eth2").unwrap(), "has no Ethernet address, so ARP mode cannot announce addresses on it");
    }
}
