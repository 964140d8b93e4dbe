//! Notices that the interface detected at the start was only a fallback, because the LAN was not configured yet.
//!
//! A choice is final once its interface has been in the subnet of the addresses, so a later fault never changes it.
//! See "Choice of the interface" in docs/design/addresses.md.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use ipnetwork::IpNetwork;
use tokio::time::sleep;

use super::restart;
use crate::daemon::status::snapshot::Sources;
use vipcast_announcer::backends;
use vipcast_base::vip::Facts;
use vipcast_host::net::{GatewayCache, Link, Links, is_internal_bridge};
use vipcast_ownership_core::liveness::AnnounceMode;
use vipcast_runtime::publish;
use vipcast_settings::Config;

/// How often a choice that is not final is assessed. That reads only this process's memory.
const INTERVAL: Duration = Duration::from_secs(1);

/// What the subnets of the host's links show about the chosen interface.
#[derive(Debug, PartialEq, Eq)]
enum Choice {
    /// It is in the subnet of the addresses.
    Final,
    /// It is not. These other interfaces are, and may replace it.
    Fallback(BTreeSet<String>),
}

/// Whether the process announces by ARP on an interface that it has detected.
pub(super) const fn is_detected(config: &Config) -> bool {
    config.interface.is_none() && AnnounceMode::of(config).uses_arp()
}

/// Waits until a new process would choose an interface in the subnet of the addresses instead of `interface`, and
/// returns that as the reason for a restart.
pub(super) async fn wait_for_lan(
    interface: String,
    config: publish::Receiver<Config>,
    links: publish::Receiver<Links>,
    sources: Sources,
) -> String {
    let mut gateways = GatewayCache::default();
    let mut last_inputs = None;
    loop {
        let config = config.get();
        let links = links.get();
        let Choice::Fallback(candidates) = assess(&config, &sources.facts.get(), &links, &interface) else {
            return std::future::pending().await;
        };

        if !candidates.is_empty() && restart::is_harmless(&sources) {
            // A choice visits every route, so it is repeated only if it may differ.
            let inputs = Some((candidates.clone(), gateways.get(&links).await.ok()));
            if inputs != last_inputs
                && let Ok(addresses) = backends::addresses(&config).await
            {
                let chosen = addresses.interface();
                if candidates.contains(chosen) {
                    return format!("{chosen} now leads to the LAN of the VIPs, and {interface} was only a fallback");
                }
                last_inputs = inputs;
            }
        }
        sleep(INTERVAL).await;
    }
}

fn assess(config: &Config, facts: &Facts, links: &Links, interface: &str) -> Choice {
    let addresses = lan_addresses(config, facts);
    let current = links.values().find(|link| link.is_named(interface));
    if current.is_some_and(|link| is_in_subnet(link, &addresses)) {
        return Choice::Final;
    }
    // Without a VIP the default route decides, and that also moves if its link fails.
    if config.vips.is_empty() && !current.is_some_and(works) {
        return Choice::Fallback(BTreeSet::new());
    }
    let in_subnet = links.iter().filter(|(_, link)| link.is_on_a_lan() && is_in_subnet(link, &addresses));
    let candidates = in_subnet.filter(|(index, _)| !is_internal_bridge(links, **index));
    Choice::Fallback(candidates.map(|(_, link)| link.name.clone()).collect())
}

/// The first control-plane VIP, which decides at the start too, or else the Services' addresses.
fn lan_addresses(config: &Config, facts: &Facts) -> Vec<IpAddr> {
    if config.arp.is_some()
        && let Some(vip) = config.vips.first()
    {
        return vec![vip.address()];
    }
    let claims = facts.claims().filter(|claim| claim.owner.is_service() && !claim.via.is_routes());
    claims.map(|claim| claim.vip.address()).collect()
}

/// An address itself does not count, because kube-vip may have left it on the wrong interface with the LAN's prefix.
fn is_in_subnet(link: &Link, addresses: &[IpAddr]) -> bool {
    let contains = |subnet: IpNetwork, address: IpAddr| subnet.ip() != address && subnet.contains(address);
    link.subnet_addresses().any(|subnet| addresses.iter().any(|address| contains(subnet, *address)))
}

fn works(link: &Link) -> bool {
    link.is_local_only() || (link.has_carrier && link.subnet_addresses().next().is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_base::vip::{Claim, Nodes, ObjectName, Owner, Via, Vip, by_address};
    use vipcast_host::net::Mac;
    use vipcast_settings::testing::config;

    const MANAGEMENT: &str = "10.0.0.1/24";
    const LAN: &str = "10.1.0.1/24";

    fn link(name: &str, addresses: &[&str]) -> Link {
        let addresses: Vec<IpNetwork> = addresses.iter().map(|text| text.parse().unwrap()).collect();
        let mut link = Link::new(name, true, &addresses);
        link.mac = Some(Mac([2, 0, 0, 0, 0, 1]));
        link
    }

    fn without_carrier(mut link: Link) -> Link {
        link.has_carrier = false;
        link
    }

    /// Assesses the first of `links`, for a process with these VIPs and a Service at 10.1.0.80.
    fn choice(vips: &[&str], via: Via, links: &[Link]) -> Choice {
        let vips = vips.iter().map(|text| Vip::new(text.parse().unwrap())).collect();
        let config = Config { vips, ..config(&[("arp", "true"), ("bgp", "false")], &[]) };
        let owner = Owner::Service(ObjectName::new("a", "web"));
        let claim = Claim { owner, via, ..Claim::new(Vip::new([10, 1, 0, 80].into()), Nodes::All) };
        let facts = Facts { services: by_address([claim]), ..Facts::default() };
        assess(&config, &facts, &(1..).zip(links.iter().cloned()).collect(), &links[0].name)
    }

    fn fallback(candidates: &[&str]) -> Choice {
        Choice::Fallback(candidates.iter().map(|name| (*name).to_owned()).collect())
    }

    #[test]
    fn a_link_in_the_subnet_of_the_first_vip_replaces_a_fallback() {
        let eth0 = || link("eth0", &[MANAGEMENT]);
        let eth1 = || link("eth1", &[LAN, "fd01::1/64"]);
        let mut tunnel = link("tun0", &[LAN]);
        tunnel.mac = None;
        let cases = [
            (&["10.1.0.75"][..], [eth0(), eth1()], fallback(&["eth1"])),
            (&["fd01::75"], [eth0(), eth1()], fallback(&["eth1"])),
            (&["10.1.0.75"], [without_carrier(eth0()), eth1()], fallback(&["eth1"])),
            // kube-vip has left the VIP on eth0.
            (&["10.1.0.75"], [link("eth0", &[MANAGEMENT, "10.1.0.75/24"]), eth1()], fallback(&["eth1"])),
            (&["10.1.0.75"], [eth0(), link("eth1", &[])], fallback(&[])),
            (&["10.1.0.75"], [eth0(), without_carrier(eth1())], fallback(&[])),
            (&["10.1.0.75"], [eth0(), tunnel], fallback(&[])),
            // Neither a later VIP nor a Service counts.
            (&["10.9.0.75", "fd01::75"], [eth0(), eth1()], fallback(&[])),
            (&["10.1.0.75"], [without_carrier(eth1()), link("eth2", &["10.1.0.2/24"])], Choice::Final),
        ];
        for (vips, links, expected) in cases {
            assert_eq!(choice(vips, Via::Configured, &links), expected, "{vips:?} {links:?}");
        }
    }

    #[test]
    fn without_a_vip_the_services_count_unless_the_chosen_link_has_failed() {
        let cases = [
            (link("eth0", &[MANAGEMENT]), Via::Configured, fallback(&["eth1"])),
            (link("lo", &["127.0.0.1/8"]), Via::Lan([].into()), fallback(&["eth1"])),
            (link("eth0", &[MANAGEMENT]), Via::Routes([].into()), fallback(&[])),
            (without_carrier(link("eth0", &[MANAGEMENT])), Via::Configured, fallback(&[])),
            (link("eth0", &[]), Via::Configured, fallback(&[])),
            (link("eth0", &["10.1.0.2/24"]), Via::Configured, Choice::Final),
        ];
        for (current, via, expected) in cases {
            let links = [current, link("eth1", &[LAN])];
            assert_eq!(choice(&[], via, &links), expected, "{links:?}");
        }
    }
}
