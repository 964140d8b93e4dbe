//! Finds heartbeats that use another interface than the Services, and so miss its failure. Performs no I/O.
//!
//! In ARP mode a process chooses the interface for heartbeats once, whereas each Service can have its own.

use std::collections::{BTreeMap, BTreeSet};

use super::detection::{HEARTBEATS_BLOCKED, HEARTBEATS_UNAVAILABLE};
use super::health::NODE_UNHEALTHY;
use vipcast_base::findings::{Code, Finding, Kind, Severity, summarize};
use vipcast_base::vip::{Interface, ServiceClaims};
use vipcast_host::net::{Link, Links};
use vipcast_ownership_core::liveness::{AnnounceMode, Evidence};
use vipcast_settings::Config;

pub(crate) const HEARTBEATS_ELSEWHERE: Code = Code::new("heartbeats_elsewhere");

/// `interface` is the configured or detected one, which carries the heartbeats.
pub(crate) fn check(config: &Config, links: &Links, interface: &str, claims: &ServiceClaims) -> Option<Finding> {
    if config.heartbeat_interval.is_none() || !AnnounceMode::of(config).uses_arp() {
        return None;
    }
    let used = links_of_services(links, interface, claims)?;
    let names = summarize(used.keys());
    let cause = format!("use {interface}, but the Services are announced on {names}, so they miss a failure there");
    let finding = |severity, remedy: String| {
        Finding::new(severity, HEARTBEATS_ELSEWHERE, Kind::Other.named("heartbeats"), cause, remedy)
    };

    let numbered = used.values().find(|link| link.subnet_addresses().next().is_some());
    let name = &numbered.or(used.values().next())?.name;
    let mut remedy = format!("set --interface (vip_interface) to {name}");
    if used.len() > 1 && config.selects_interface {
        // `manifest services` omits that option if the interface is given.
        remedy.push_str(", and keep --serviceInterface auto");
    }
    if numbered.is_none() {
        remedy = format!("give {name} an address on every node, and {remedy}");
    }

    if !config.vips.is_empty() {
        let remedy =
            format!("the control-plane VIP needs them there; run the Services in their own pods, and {remedy}");
        return Some(finding(Severity::Advice, remedy));
    }
    if numbered.is_none() {
        return Some(finding(Severity::Advice, remedy));
    }
    Some(finding(Severity::Warning, remedy))
}

/// The LAN interfaces of the Services by name. `None` if one of them is on the LAN of `interface`.
fn links_of_services<'a>(
    links: &'a Links,
    interface: &str,
    claims: &ServiceClaims,
) -> Option<BTreeMap<&'a str, &'a Link>> {
    let mut names = BTreeSet::new();
    for claim in claims.values().flat_map(|claims| claims.iter()).filter(|claim| !claim.via.is_routes()) {
        match &claim.interface {
            Interface::None => {}
            Interface::Named(name) if **name != *interface => {
                names.insert(name);
            }
            Interface::Named(_) | Interface::Usual => return None,
        }
    }

    let find = |name: &str| links.values().find(|link| link.is_named(name));
    let own_device = &find(interface)?.device(links).name;
    let mut used = BTreeMap::new();
    for link in names.into_iter().filter_map(|name| find(name)) {
        if link.device(links).name == *own_device {
            return None;
        }
        if !link.is_local_only() {
            used.insert(link.name.as_str(), link);
        }
    }
    Some(used)
}

/// Makes the warning of this module the cause of the findings that arise on the interface of the heartbeats.
pub(super) fn explain(findings: &mut [Finding], evidence: &Evidence) {
    if !findings.iter().any(|finding| finding.code == HEARTBEATS_ELSEWHERE && !finding.is_advice()) {
        return;
    }
    for finding in findings {
        let is_about_heartbeats = [HEARTBEATS_BLOCKED, HEARTBEATS_UNAVAILABLE].contains(&finding.code);
        let is_about_path =
            finding.code == NODE_UNHEALTHY && evidence.outage().is_some_and(|reason| finding.cause.contains(reason));
        if is_about_heartbeats || is_about_path {
            finding.caused_by = Some(HEARTBEATS_ELSEWHERE);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::daemon::status::causes;
    use vipcast_base::vip::{Claim, Nodes, Via, Vip, by_address};
    use vipcast_ownership_core::liveness::Path;
    use vipcast_settings::testing::config;

    const SERVICES: &[(&str, &str)] = &[
        ("bgp", "false"),
        ("bgppeers", ""),
        ("controlplane", "false"),
        ("address", ""),
        ("arp", "true"),
        ("services", "true"),
        ("serviceInterface", "auto"),
    ];

    fn services_config() -> Config {
        Config { interface: None, ..config(SERVICES, &[]) }
    }

    fn links() -> Links {
        let all = [
            ("lo", "127.0.0.1/8"),
            ("eth0", "10.0.0.1/24"),
            ("eth1", "10.1.0.1/24"),
            ("eth1.7", "10.7.0.1/24"),
            ("spare", "fe80::1/64"),
        ];
        (1..).zip(all.map(|(name, address)| Link::new(name, true, &[address.parse().unwrap()]))).collect()
    }

    /// One claim for each of these interfaces.
    fn claims(interfaces: &[&str], via: &Via) -> ServiceClaims {
        by_address((1..).zip(interfaces).map(|(host, name)| {
            let interface = match *name {
                "none" => Interface::None,
                "usual" => Interface::Usual,
                name => Interface::Named(name.into()),
            };
            Claim { interface, via: via.clone(), ..Claim::new(Vip::new([10, 1, 0, host].into()), Nodes::All) }
        }))
    }

    fn finding(config: &Config, interface: &str, services: &[&str]) -> Option<Finding> {
        check(config, &links(), interface, &claims(services, &Via::Configured))
    }

    #[test]
    fn services_on_another_link_get_its_name() {
        let found = finding(&services_config(), "eth0", &["eth1", "eth1", "none"]).unwrap();
        let message = "use eth0, but the Services are announced on eth1, so they miss a failure there; set --interface \
                       (vip_interface) to eth1";
        assert_eq!((found.severity, found.message().as_str()), (Severity::Warning, message));
    }

    #[test]
    fn several_links_keep_their_selection() {
        let config = Config { interface: Some("eth0".to_owned()), ..services_config() };
        let remedy = finding(&config, "eth0", &["spare", "eth1.7", "eth1"]).unwrap().remedy;
        assert_eq!(remedy, "set --interface (vip_interface) to eth1, and keep --serviceInterface auto");
    }

    #[test]
    fn only_the_primary_interface_of_an_l2_advertisement_counts() {
        let config = Config { arp: None, metallb_namespace: Some("lb".to_owned()), ..services_config() };
        let claims = claims(&["eth1"], &Via::Lan([Arc::from("eth0")].into()));
        let is_found = |interface| check(&config, &links(), interface, &claims).is_some();
        assert_eq!(["lo", "eth0", "eth1"].map(is_found), [true, true, false]);
    }

    #[test]
    fn it_is_advice_if_the_option_alone_does_not_help() {
        let unnumbered = finding(&services_config(), "eth0", &["spare"]).unwrap();
        assert!(unnumbered.is_advice() && unnumbered.remedy.starts_with("give spare an address"), "{unnumbered}");
        let with_vip = Config { vips: vec![Vip::new([10, 0, 0, 75].into())], ..services_config() };
        let shared = finding(&with_vip, "eth0", &["eth1"]).unwrap();
        assert!(shared.is_advice() && shared.remedy.contains("in their own pods"), "{shared}");
    }

    #[test]
    fn ordinary_nodes_have_no_finding() {
        let arp = services_config();
        let cases: [&[&str]; 7] =
            [&[], &["eth0"], &["usual", "eth1"], &["eth1", "eth0", "eth1.7"], &["none"], &["lo"], &["missing"]];
        for services in cases {
            assert_eq!(finding(&arp, "eth0", services), None, "{services:?}");
        }
        assert_eq!(check(&arp, &links(), "eth0", &claims(&["eth1"], &Via::Routes([].into()))), None);
        assert_eq!(finding(&config(&[("services", "true")], &[]), "eth0", &["eth1"]), None);
        assert_eq!(finding(&Config { heartbeat_interval: None, ..arp }, "eth0", &["eth1"]), None);
    }

    #[test]
    fn it_explains_a_lost_path_but_no_other_fault() {
        let evidence = Evidence { path: Path::Unaddressed, ..Evidence::default() };
        let count_causes = |reason: &str| {
            let degraded = Finding::error(NODE_UNHEALTHY, Kind::Node.named("n1"), reason, "restore the links");
            let blocked = Finding::warning(HEARTBEATS_BLOCKED, Kind::Other.named("heartbeats"), "silent", "allow UDP");
            let mut findings = [degraded, blocked, finding(&services_config(), "eth0", &["eth1"]).unwrap()];
            explain(&mut findings, &evidence);
            causes::of_node(&findings).len()
        };
        assert_eq!([evidence.outage().unwrap(), "its health check fails"].map(count_causes), [1, 2]);
    }
}
