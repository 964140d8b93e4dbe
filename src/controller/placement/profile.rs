//! Describes this node for placement: its health and its networks.
//!
//! The node publishes this [`Profile`] in its member Lease, from which the coordinator decides what it can serve.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::proxy::Proxy;
use super::service_links::LinkStatus;
use crate::pools::model::EXCLUDE_LABEL;
use vipcast_base::inventory::Inventory;
use vipcast_base::vip::{NodeHealth, Peering};
use vipcast_host::net::{Links, without_carrier};
use vipcast_ownership_core::placement::demand::Demand;
use vipcast_ownership_core::placement::report::{Attachment, Impairment, Profile};

/// The maximum number of interfaces in a profile.
const MAX_LINKS: usize = 64;

/// The interfaces that Services name, each with the number of its demands.
#[derive(Clone, Debug, Default)]
pub(crate) struct NamedInterfaces(BTreeMap<Arc<str>, usize>);

impl NamedInterfaces {
    /// Replaces the demands of one address. Returns whether an interface was added or removed.
    pub(super) fn replace(&mut self, old: Option<&Arc<[Demand]>>, new: Option<&Arc<[Demand]>>) -> bool {
        let mut is_changed = false;
        for name in interfaces_of(new) {
            let count = self.0.entry(name.clone()).or_default();
            is_changed |= *count == 0;
            *count += 1;
        }
        for name in interfaces_of(old) {
            let Some(count) = self.0.get_mut(name) else { continue };
            *count -= 1;
            if *count == 0 {
                self.0.remove(name);
                is_changed = true;
            }
        }
        is_changed
    }
}

fn interfaces_of(demands: Option<&Arc<[Demand]>>) -> impl Iterator<Item = &Arc<str>> {
    demands
        .into_iter()
        .flat_map(|demands| demands.iter())
        .flat_map(|demand| demand.interface.iter().chain(&demand.listed_interfaces).chain(&demand.hints.vlan_parent))
}

/// The inputs of a profile that change at run time.
pub(crate) struct ProfileInputs<'a> {
    pub(crate) health: NodeHealth,
    /// The number of established BGP sessions whose router is not silent.
    pub(crate) sessions: usize,
    pub(crate) peering: Option<Peering>,
    /// The health of kube-proxy on this node.
    pub(crate) proxy: Proxy,
    /// This node's name.
    pub(crate) node: &'a str,
    pub(crate) inventory: &'a Inventory,
    pub(crate) honors_exclude_label: bool,
    /// Whether the process is shutting down.
    pub(crate) is_leaving: bool,
    pub(crate) links: &'a Links,
    pub(crate) link_status: &'a LinkStatus,
    /// The interfaces that Services name.
    pub(crate) named: &'a NamedInterfaces,
}

impl ProfileInputs<'_> {
    /// Completes `static_profile`, which has the parts that never change. `None` until the node's health is known.
    pub(crate) fn profile(&self, static_profile: &Profile) -> Option<Profile> {
        if self.proxy == Proxy::Unknown {
            return None;
        }

        let mut impairments = match self.health {
            NodeHealth::Unknown => return None,
            NodeHealth::Healthy => BTreeSet::new(),
            NodeHealth::Starting | NodeHealth::Disconnected | NodeHealth::Unhealthy => {
                BTreeSet::from([Impairment::Disconnected])
            }
            NodeHealth::Drained => BTreeSet::from([Impairment::Drained]),
        };
        let is_labelled = self.inventory.get(self.node).is_some_and(|node| node.labels.contains_key(EXCLUDE_LABEL));
        if self.honors_exclude_label && is_labelled {
            impairments.insert(Impairment::Excluded);
        }
        if self.proxy == Proxy::Down || self.proxy.has_only_agent() {
            impairments.insert(Impairment::NoProxy);
        }
        if !is_ready(self.node, self.inventory) {
            impairments.insert(Impairment::NotReady);
        }
        if self.is_leaving {
            impairments.insert(Impairment::Leaving);
        }

        // These faults have begun, but have not lasted long enough to count as impairments.
        let mut suspected = BTreeSet::new();
        if matches!(self.proxy, Proxy::Suspect | Proxy::AgentSuspect) {
            suspected.insert(Impairment::NoProxy);
        }
        let uses_bgp = static_profile.asn.is_some();
        if self.health == NodeHealth::Healthy && uses_bgp && self.sessions == 0 {
            suspected.insert(Impairment::Disconnected);
        }

        Some(Profile {
            impairments,
            suspected,
            has_only_agent: self.proxy.has_only_agent(),
            lacks_session: !uses_bgp && self.sessions == 0,
            peering: self.peering.clone(),
            links: self.attachments(&static_profile.interface),
            link_reports: self.link_status.reports.clone(),
            ..static_profile.clone()
        })
    }

    /// The interfaces that matter for placement. Those of pods come and go, and are left out. `default` is the default
    /// interface, or empty without ARP.
    fn attachments(&self, default: &str) -> Vec<Attachment> {
        let mut attachments = Vec::new();
        let mut unnamed = Vec::new();
        for (index, link) in self.links {
            // Without ARP there is no default interface, and subnets do not matter.
            let mut subnets = BTreeSet::new();
            if !default.is_empty() {
                subnets.extend(link.subnet_addresses().map(|subnet| (subnet.network(), subnet.prefix())));
            }
            let is_named = link.names().any(|name| name == default || self.named.0.contains_key(name.as_str()));
            if !is_named && subnets.is_empty() {
                continue;
            }

            let is_dead = self.link_status.dead.contains(&link.name);
            let has_carrier = !is_dead && without_carrier(self.links, *index).is_none();
            let attachment = Attachment { names: link.names().cloned().collect(), has_carrier, subnets };
            if is_named {
                attachments.push(attachment);
            } else {
                unnamed.push(attachment);
            }
        }

        // The limit drops the interfaces that nothing names first.
        attachments.append(&mut unnamed);
        attachments.truncate(MAX_LINKS);
        attachments
    }
}

/// Whether the node's Node is ready. One that was deleted is not. An empty inventory shows nothing, because the account
/// may be unable to list Nodes.
fn is_ready(name: &str, inventory: &Inventory) -> bool {
    match inventory.get(name) {
        Some(node) => node.is_ready,
        None => inventory.is_empty(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_base::inventory::{HOSTNAME_LABEL, NodeInfo};
    use vipcast_host::net::Link;

    /// What [`ProfileInputs`] borrows.
    #[derive(Default)]
    struct Host {
        inventory: Inventory,
        links: Links,
        link_status: LinkStatus,
        named: NamedInterfaces,
    }

    impl Host {
        fn healthy(&self) -> ProfileInputs<'_> {
            ProfileInputs {
                health: NodeHealth::Healthy,
                sessions: 1,
                peering: None,
                proxy: Proxy::Healthy,
                node: "n1",
                inventory: &self.inventory,
                honors_exclude_label: true,
                is_leaving: false,
                links: &self.links,
                link_status: &self.link_status,
                named: &self.named,
            }
        }
    }

    #[test]
    fn a_node_is_ready_if_its_node_is_or_if_no_nodes_are_known() {
        let node = |hostname: &str, is_ready| {
            let labels = [(HOSTNAME_LABEL.to_owned(), hostname.to_owned())].into();
            (format!("{hostname}.example"), NodeInfo { labels, is_ready, ..NodeInfo::default() })
        };
        let inventory = Inventory::from_iter([node("n1", true), node("n2", false)]);
        let names = ["n1.example", "n1", "n2.example", "n2", "deleted"];
        assert_eq!(names.map(|name| is_ready(name, &inventory)), [true, true, false, false, false]);
        assert!(is_ready("n1", &Inventory::default()));
    }

    #[test]
    fn each_fault_of_the_node_is_an_impairment_or_a_suspicion() {
        use Impairment::{Disconnected, Drained, Excluded, Leaving, NoProxy, NotReady};
        type Edit = fn(&mut ProfileInputs<'_>);
        type Expected = Option<(&'static [Impairment], &'static [Impairment])>;
        let cases: [(Edit, Expected); 13] = [
            (|_| (), Some((&[], &[]))),
            (|node| node.health = NodeHealth::Unknown, None),
            (|node| node.proxy = Proxy::Unknown, None),
            (|node| node.health = NodeHealth::Starting, Some((&[Disconnected], &[]))),
            (|node| node.health = NodeHealth::Unhealthy, Some((&[Disconnected], &[]))),
            (|node| node.health = NodeHealth::Drained, Some((&[Drained], &[]))),
            (|node| node.node = "excluded", Some((&[Excluded], &[]))),
            (|node| (node.node, node.honors_exclude_label) = ("excluded", false), Some((&[], &[]))),
            (|node| node.node = "deleted", Some((&[NotReady], &[]))),
            (|node| node.is_leaving = true, Some((&[Leaving], &[]))),
            (|node| node.proxy = Proxy::AgentOnly, Some((&[NoProxy], &[]))),
            (|node| node.proxy = Proxy::Suspect, Some((&[], &[NoProxy]))),
            (|node| node.sessions = 0, Some((&[], &[Disconnected]))),
        ];
        let ready = NodeInfo { is_ready: true, ..NodeInfo::default() };
        let excluded = NodeInfo { labels: [(EXCLUDE_LABEL.to_owned(), String::new())].into(), ..ready.clone() };
        let inventory = Inventory::from_iter([("n1".to_owned(), ready), ("excluded".to_owned(), excluded)]);
        let host = Host { inventory, ..Host::default() };
        for (case, (edit, expected)) in cases.into_iter().enumerate() {
            let mut inputs = host.healthy();
            edit(&mut inputs);
            let profile = inputs.profile(&Profile { asn: Some(65000), ..Profile::default() });
            let found = profile.map(|profile| (Vec::from_iter(profile.impairments), Vec::from_iter(profile.suspected)));
            assert_eq!(
                found,
                expected.map(|(lasting, suspected)| (lasting.to_vec(), suspected.to_vec())),
                "case {case}"
            );
        }
    }

    #[test]
    fn the_profile_has_the_named_links_first_and_none_of_pods_and_a_dead_one_lacks_carrier() {
        let subnet = ["10.0.1.11/24".parse().unwrap()];
        let links = [
            Link::new("storage", true, &subnet),
            Link::new("pod", true, &[]),
            Link::new("eth0", true, &[]),
            Link::new("unplugged", false, &[]),
            Link::new("dead", true, &[]),
        ];
        let host = Host {
            links: (2..).zip(links).collect(),
            link_status: LinkStatus { dead: ["dead".to_owned()].into(), ..LinkStatus::default() },
            named: NamedInterfaces([("unplugged".into(), 1), ("dead".into(), 1)].into()),
            ..Host::default()
        };
        let attachments = host.healthy().attachments("eth0");
        let found = attachments.iter().map(|link| (link.names[0].as_str(), link.has_carrier, link.subnets.len()));
        assert_eq!(
            Vec::from_iter(found),
            [("eth0", true, 0), ("unplugged", false, 0), ("dead", false, 0), ("storage", true, 1)]
        );
    }
}
