//! The conflicts between Cilium's settings and what this node does. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnetwork::IpNetwork;

use vipcast_base::findings::{Code, Finding, Kind};
use vipcast_controller::dataplane::effects::{EgressState, Treatment};
use vipcast_host::net::{LOOPBACK_NAME, Links, is_routable};

const DROPS_REPLIES: Code = Code::new("cilium_drops_replies");
const BYPASSES_EGRESS: Code = Code::new("cilium_bypasses_egress");
const MASQUERADES_TO_VIP: Code = Code::new("cilium_masquerades_to_vip");

/// The routable networks that Cilium does not regard as public.
const PRIVATE_NETWORKS: [&str; 12] = [
    "10.0.0.0/8",
    "100.64.0.0/10",
    "172.16.0.0/12",
    "192.0.0.0/24",
    "192.0.2.0/24",
    "192.168.0.0/16",
    "198.18.0.0/15",
    "198.51.100.0/24",
    "203.0.113.0/24",
    "2001:2::/48",
    "2001:db8::/48",
    "fc00::/7",
];

/// The settings of Cilium that affect vipcast.
#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    pub(super) replaces_kube_proxy: bool,
    /// Whether it drops packets to the other ports of a Service without a class.
    drops_other_ports: bool,
    /// Whether it masquerades in eBPF, and so routes the pods' packets past netfilter.
    pub(super) has_bpf_masquerade: bool,
    masquerades_ipv4: bool,
    masquerades_ipv6: bool,
}

impl Settings {
    /// Reads the data of Cilium's ConfigMap.
    pub(super) fn parse(data: &BTreeMap<String, String>) -> Self {
        let is = |key: &str, expected: &str| data.get(key).is_some_and(|value| value == expected);
        // Releases before 1.14 call it `strict`.
        let replaces_kube_proxy = is("kube-proxy-replacement", "true") || is("kube-proxy-replacement", "strict");
        let has_wildcards = is("default-lb-service-ipam", "lbipam") && !is("bpf-lb-enable-wildcard-entries", "false");
        Self {
            replaces_kube_proxy,
            drops_other_ports: replaces_kube_proxy && has_wildcards,
            has_bpf_masquerade: is("enable-bpf-masquerade", "true"),
            masquerades_ipv4: !is("enable-ipv4-masquerade", "false"),
            masquerades_ipv6: !is("enable-ipv6-masquerade", "false"),
        }
    }

    const fn masquerades(self, address: IpAddr) -> bool {
        if address.is_ipv4() { self.masquerades_ipv4 } else { self.masquerades_ipv6 }
    }
}

/// The state of this node.
pub(super) struct Node<'a> {
    pub(super) links: &'a Links,
    /// All addresses of the interfaces, each with the index of its link.
    pub(super) addresses: BTreeMap<IpAddr, u32>,
    /// The VIPs that this node has, in whatever form.
    pub(super) vips: Vec<IpAddr>,
    /// The addresses of the Services without a class.
    pub(super) without_class: BTreeSet<IpAddr>,
    pub(super) egress: &'a [EgressState],
}

pub(super) fn check_all(settings: Settings, node: &Node<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for egress in node.egress.iter().filter(|egress| egress.pods > 0) {
        findings.extend(check_replies(settings, node, egress));
        findings.extend(check_translation(settings, egress));
    }
    findings.extend(node.vips.iter().filter_map(|vip| check_source(settings, node, *vip)));
    findings
}

/// Replies to egress connections arrive at ports that the Service does not have. Cilium spares a bound address.
fn check_replies(settings: Settings, node: &Node<'_>, egress: &EgressState) -> Option<Finding> {
    let address = egress.address?;
    let is_dropped =
        settings.drops_other_ports && node.without_class.contains(&address) && !node.addresses.contains_key(&address);
    if !is_dropped || egress.treatment != Treatment::Translated {
        return None;
    }
    let cause = format!(
        "the egress connections of Service {} get no replies, because the address is not bound and Cilium 1.19 or \
         later drops them with defaultLBServiceIPAM=lbipam",
        egress.service
    );
    let remedy = "set Cilium's Helm value defaultLBServiceIPAM=none, and restart its agents";
    Some(Finding::warning(DROPS_REPLIES, Kind::Address.named(address), cause, remedy))
}

fn check_translation(settings: Settings, egress: &EgressState) -> Option<Finding> {
    let address = egress.address?;
    if !settings.has_bpf_masquerade || egress.treatment == Treatment::Untranslated {
        return None;
    }
    let cause = format!(
        "the pods of Service {} leave with their node's address, because Cilium's bpf.masquerade=true bypasses the \
         egress rules",
        egress.service
    );
    let remedy = "set Cilium's Helm value bpf.masquerade=false, and restart its agents";
    Some(Finding::warning(BYPASSES_EGRESS, Kind::Address.named(address), cause, remedy))
}

/// Cilium masquerades to one address of each interface, and prefers any public one to the node's private address.
fn check_source(settings: Settings, node: &Node<'_>, vip: IpAddr) -> Option<Finding> {
    if !settings.has_bpf_masquerade || !settings.masquerades(vip) {
        return None;
    }
    let index = node.addresses.get(&vip)?;
    let link = node.links.get(index).filter(|link| link.name != LOOPBACK_NAME)?;
    let own: Vec<IpAddr> = link.own().filter(|own| is_routable(own) && own.is_ipv4() == vip.is_ipv4()).collect();
    if own.is_empty() || own.into_iter().any(is_public) || !is_public(vip) {
        return None;
    }
    let cause = format!(
        "can become the source address of all pods on this node, because Cilium's bpf.masquerade=true prefers it to \
         the private address of {}",
        link.name
    );
    let remedy = "set Cilium's Helm value bpf.masquerade=false and restart its agents, or in BGP mode bind VIPs to lo";
    Some(Finding::warning(MASQUERADES_TO_VIP, Kind::Address.named(vip), cause, remedy))
}

fn is_public(address: IpAddr) -> bool {
    let mut networks = PRIVATE_NETWORKS.iter().filter_map(|text| text.parse::<IpNetwork>().ok());
    !networks.any(|network| network.contains(address))
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_base::vip::ObjectName;
    use vipcast_host::net::Link;

    const PRIVATE_VIP: &str = "10.0.0.80";
    const PUBLIC_VIP: &str = "192.88.99.80";
    const BPF_MASQUERADE: (&str, &str) = ("enable-bpf-masquerade", "true");

    // The indexes of the links.
    const LOOPBACK: u32 = 1;
    const PRIVATE_LINK: u32 = 2;
    const PUBLIC_LINK: u32 = 3;

    /// One VIP on a node whose Cilium replaces kube-proxy.
    #[derive(Clone, Copy, Debug)]
    struct Case {
        /// The keys of the ConfigMap that differ from the chart's defaults.
        settings: &'static [(&'static str, &'static str)],
        vip: &'static str,
        bound_on: Option<u32>,
        has_class: bool,
        treatment: Treatment,
        pods: usize,
    }

    const EGRESS: Case = Case {
        settings: &[],
        vip: PRIVATE_VIP,
        bound_on: None,
        has_class: false,
        treatment: Treatment::Translated,
        pods: 1,
    };

    fn findings(case: Case) -> Vec<Finding> {
        let defaults = [("kube-proxy-replacement", "true"), ("default-lb-service-ipam", "lbipam")];
        let pairs = defaults.iter().chain(case.settings);
        let mut data = BTreeMap::new();
        data.extend(pairs.map(|(key, value)| ((*key).to_owned(), (*value).to_owned())));

        let link = |name: &str, address: &str| Link::new(name, true, &[address.parse().unwrap()]);
        let links = Links::from([
            (LOOPBACK, link("lo", "10.9.0.1/32")),
            (PRIVATE_LINK, link("eth0", "10.0.0.1/24")),
            (PUBLIC_LINK, link("eth1", "192.88.99.1/24")),
        ]);
        let vip: IpAddr = case.vip.parse().unwrap();
        let service = ObjectName::new("a", "mail");
        let egress =
            [EgressState { service, address: Some(vip), owner: None, treatment: case.treatment, pods: case.pods }];
        let node = Node {
            links: &links,
            addresses: case.bound_on.map(|index| (vip, index)).into_iter().collect(),
            vips: vec![vip],
            without_class: if case.has_class { BTreeSet::new() } else { BTreeSet::from([vip]) },
            egress: &egress,
        };
        check_all(Settings::parse(&data), &node)
    }

    fn codes(case: Case) -> Vec<Code> {
        findings(case).into_iter().map(|finding| finding.code).collect()
    }

    #[test]
    fn egress_with_an_unbound_address_needs_another_default_ipam() {
        assert_eq!(codes(EGRESS), [DROPS_REPLIES]);
        assert!(findings(EGRESS)[0].remedy.contains("defaultLBServiceIPAM=none"));
        for case in [
            Case { settings: &[("default-lb-service-ipam", "none")], ..EGRESS },
            Case { settings: &[("bpf-lb-enable-wildcard-entries", "false")], ..EGRESS },
            Case { settings: &[("kube-proxy-replacement", "false")], ..EGRESS },
            Case { bound_on: Some(PRIVATE_LINK), ..EGRESS },
            Case { has_class: true, ..EGRESS },
            Case { treatment: Treatment::Forwarded, ..EGRESS },
            Case { pods: 0, ..EGRESS },
        ] {
            assert!(codes(case).is_empty(), "{case:?}");
        }
    }

    #[test]
    fn bpf_masquerade_bypasses_egress_on_the_owner_and_on_other_nodes() {
        let owner = Case { settings: &[BPF_MASQUERADE], bound_on: Some(PRIVATE_LINK), ..EGRESS };
        assert_eq!(codes(owner), [BYPASSES_EGRESS]);
        assert_eq!(codes(Case { treatment: Treatment::Forwarded, bound_on: None, ..owner }), [BYPASSES_EGRESS]);
        assert!(codes(Case { treatment: Treatment::Untranslated, ..owner }).is_empty());
    }

    #[test]
    fn bpf_masquerade_prefers_a_public_vip_to_a_private_node_address() {
        let public =
            Case { settings: &[BPF_MASQUERADE], vip: PUBLIC_VIP, bound_on: Some(PRIVATE_LINK), pods: 0, ..EGRESS };
        assert_eq!(codes(public), [MASQUERADES_TO_VIP]);
        for case in [
            Case { settings: &[], ..public },
            Case { settings: &[BPF_MASQUERADE, ("enable-ipv4-masquerade", "false")], ..public },
            Case { vip: PRIVATE_VIP, ..public },
            Case { bound_on: Some(PUBLIC_LINK), ..public },
            Case { bound_on: Some(LOOPBACK), ..public },
            Case { bound_on: None, ..public },
        ] {
            assert!(codes(case).is_empty(), "{case:?}");
        }
    }
}
