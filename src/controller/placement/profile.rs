//! Describes this node for placement: its health, its networks and the state of its addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::proxy::Proxy;
use crate::announcer::State;
use crate::base::vip::{Fitness, Peering, Vip};
use crate::host::net::{Links, without_carrier};
use crate::integrations::kube::inventory::{Inventory, NodeInfo};
use crate::ownership::placement::demand::Demand;
use crate::ownership::placement::duties::LocalState;
use crate::ownership::placement::report::{Attachment, Impairment, Profile};
use crate::protocols::bgp::{PeerKey, PeerStatus};

const EXCLUDE_LABEL: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
/// The label by which a node is found if its configured name is not that of its Node.
const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";
/// The maximum number of interfaces in a profile.
const MAX_LINKS: usize = 64;

/// The inputs of a profile that change at run time.
pub(super) struct ProfileInputs<'a> {
    pub(super) fitness: Fitness,
    /// The number of established BGP sessions whose router is not silent.
    pub(super) sessions: usize,
    pub(super) peering: Option<Peering>,
    pub(super) proxy: Proxy,
    /// This node's name.
    pub(super) node: &'a str,
    pub(super) inventory: &'a Inventory,
    pub(super) honors_exclude_label: bool,
    pub(super) is_leaving: bool,
    pub(super) links: &'a Links,
    pub(super) demands: &'a [Demand],
}

impl ProfileInputs<'_> {
    /// Completes `fixed`. `None` until the node's health is known.
    pub(super) fn profile(&self, fixed: &Profile) -> Option<Profile> {
        let fitness = match self.fitness {
            _ if self.proxy == Proxy::Unknown => return None,
            Fitness::Unknown => return None,
            Fitness::Fit => None,
            Fitness::Starting | Fitness::Unheard | Fitness::Unfit => Some(Impairment::Disconnected),
            Fitness::Drained => Some(Impairment::Drained),
        };
        let is_labelled = self.inventory.get(self.node).is_some_and(|node| node.labels.contains_key(EXCLUDE_LABEL));
        let others = [
            (self.honors_exclude_label && is_labelled, Impairment::Excluded),
            (self.proxy == Proxy::Down, Impairment::NoProxy),
            (!is_ready(self.node, self.inventory), Impairment::NotReady),
            (self.is_leaving, Impairment::Leaving),
        ];
        let impairments =
            others.into_iter().filter_map(|(applies, one)| applies.then_some(one)).chain(fitness).collect();
        let mut suspected = BTreeSet::new();
        if self.proxy == Proxy::Suspect {
            suspected.insert(Impairment::NoProxy);
        }
        if self.fitness == Fitness::Fit && fixed.asn.is_some() && self.sessions == 0 {
            suspected.insert(Impairment::Disconnected);
        }
        Some(Profile {
            impairments,
            suspected,
            peering: self.peering.clone(),
            links: self.attachments(&fixed.interface),
            ..fixed.clone()
        })
    }

    /// The interfaces that matter for placement. Those of pods come and go, and are left out.
    fn attachments(&self, default: &str) -> Vec<Attachment> {
        let named: BTreeSet<&str> = self.demands.iter().filter_map(|demand| demand.interface.as_deref()).collect();
        let attachment = |(index, link): (&u32, &crate::host::net::Link)| {
            let subnets = link.subnet_addresses().filter(|_| !default.is_empty());
            let subnets: BTreeSet<_> = subnets.map(|net| (net.network(), net.prefix())).collect();
            let is_named = link.names().any(|name| name == default || named.contains(name.as_str()));
            (is_named || !subnets.is_empty()).then(|| {
                let has_carrier = without_carrier(self.links, *index).is_none();
                (!is_named, Attachment { names: link.names().cloned().collect(), has_carrier, subnets })
            })
        };
        let mut all: Vec<(bool, Attachment)> = self.links.iter().filter_map(attachment).collect();
        all.sort_by_key(|(is_unnamed, _)| *is_unnamed);
        all.into_iter().take(MAX_LINKS).map(|(_, attachment)| attachment).collect()
    }
}

/// Whether the node's Node is ready. One that was deleted is not. An empty inventory shows nothing, because the account
/// may be unable to list Nodes.
fn is_ready(name: &str, inventory: &Inventory) -> bool {
    let has_hostname =
        |node: &&NodeInfo| node.labels.get(HOSTNAME_LABEL).is_some_and(|label| label.eq_ignore_ascii_case(name));
    match inventory.get(name).or_else(|| inventory.values().find(has_hostname)) {
        Some(node) => node.is_ready,
        None => inventory.is_empty(),
    }
}

/// The state of an address that the plan gives to this node.
pub(super) fn local(address: IpAddr, state: &State, peers: &BTreeMap<PeerKey, PeerStatus>) -> LocalState {
    let vip = Vip::new(address);
    let is_bound = state.bound.contains(&vip);
    let mut sessions = peers.values().filter(|peer| peer.established()).peekable();
    let unsendable = sessions.peek().and_then(|peer| peer.unsendable.get(&vip.network()));
    let unsendable = unsendable.filter(|_| sessions.all(|peer| peer.unsendable.contains_key(&vip.network())));
    match (state.failures.get(&vip).filter(|_| !is_bound), state.told.untold.get(&vip), unsendable) {
        (Some(failure), ..) if failure.is_everywhere => LocalState::Conflict(format!("failed to {failure}")),
        (Some(failure), ..) => LocalState::Failed(format!("failed to {failure}")),
        (None, Some(reason), _) => LocalState::Failed(format!("failed to announce by ARP or NDP: {reason}")),
        (None, None, Some(reason)) => LocalState::Failed(format!("failed to advertise to any peer: {reason}")),
        (None, None, None) => match state.told.out.get(&vip) {
            Some(term) => LocalState::Announced(*term),
            None if is_bound || state.told.outstanding.contains(&vip) => LocalState::Partial,
            None => LocalState::Absent,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_ready_if_its_node_is_or_if_no_nodes_are_known() {
        let node = |hostname: &str, is_ready| {
            let labels = [(HOSTNAME_LABEL.to_owned(), hostname.to_owned())].into();
            (format!("{hostname}.example"), NodeInfo { labels, is_ready, ..NodeInfo::default() })
        };
        let inventory = Inventory::from([node("n1", true), node("n2", false)]);
        let names = ["n1.example", "n1", "n2.example", "n2", "deleted"];
        assert_eq!(names.map(|name| is_ready(name, &inventory)), [true, true, false, false, false]);
        assert!(is_ready("n1", &Inventory::new()));
    }
}
