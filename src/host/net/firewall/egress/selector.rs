//! Builds the matches that select the connections of an egress policy, and the sets that they refer to.
//!
//! The translating table and the guard need the same matches, but sets cannot be shared between tables.

use netlink_packet_netfilter::nftables::InetHookNumber::PreRouting;

use super::DNAT;
use crate::host::net::egress::{GUARD_LIFETIME, NAME, Plan, Policy};
use crate::host::net::firewall::AFTER_DNAT;
use crate::host::net::firewall::batch::{Batch, ChainType};
use crate::host::net::firewall::expr::Mark::Packet;
use crate::host::net::firewall::expr::{
    Field, IP_CT_DIR_ORIGINAL, Statement, in_set, is_for_this_host, not_in_set, padded_name,
};
use crate::host::net::firewall::sets::{add_addresses, add_networks, add_ports, family_set_name};
use crate::host::net::fwmark::{EgressMark, MarkMask};
use crate::host::net::ip_version::IpVersion;

/// The chain that marks the packets that IPVS may handle.
const IPVS: &str = "ipvs";
/// The sets of destinations that are never translated.
const EXEMPT: &str = "exempt";
/// The sets of pod and Service networks.
const CLUSTER: &str = "cluster";

/// The table that a selector is for.
#[derive(Clone, Copy)]
pub(super) enum Table {
    /// Selects local and forwarded pods.
    Translation,
    /// Selects local pods, which expire after [`GUARD_LIFETIME`].
    Guard,
}

/// Adds the selectors of one table.
pub(super) struct SelectorBuilder<'a> {
    plan: &'a Plan,
    mask: MarkMask,
    table: Table,
}

/// The connections of one policy.
pub(super) struct Selector<'a> {
    /// The policy's position in the plan, which is the suffix of its set names.
    number: usize,
    pub(super) policy: &'a Policy,
    /// The matches that select the connections. They are valid in any chain that runs after DNAT.
    pub(super) matches: Statement,
}

impl Selector<'_> {
    /// The name of the set with the selected pods.
    pub(super) fn pods_set(&self) -> String {
        self.set_name("pods")
    }

    pub(super) fn set_name(&self, prefix: &str) -> String {
        format!("{prefix}{}", self.number)
    }
}

impl<'a> SelectorBuilder<'a> {
    /// Adds what the selectors of all policies share.
    pub(super) fn new(batch: &mut Batch, plan: &'a Plan, mask: MarkMask, table: Table) -> Self {
        if plan.has_ipvs {
            // Runs just before the chains that test its mark.
            batch.add_chain(IPVS, ChainType::Filter, PreRouting, AFTER_DNAT - 1);
        }
        for family in IpVersion::ALL {
            add_networks(batch, &family_set_name(EXEMPT, family), family, &plan.exempt);
            add_networks(batch, &family_set_name(CLUSTER, family), family, &plan.cluster);
        }
        Self { plan, mask, table }
    }

    /// Adds the sets of the policy at position `number` of the plan.
    pub(super) fn add(&self, batch: &mut Batch, number: usize, policy: &'a Policy) -> Selector<'a> {
        let mut selector = Selector { number, policy, matches: Statement::new() };
        let family = IpVersion::of(policy.address);
        let destination = Field::Destination(family);

        let pods = selector.pods_set();
        match self.table {
            Table::Translation => {
                add_addresses(batch, &pods, family, policy.local_pods.iter().chain(policy.remote_pods.keys()), None)
            }
            Table::Guard => add_addresses(batch, &pods, family, policy.local_pods.iter(), Some(GUARD_LIFETIME)),
        }

        // The pods' requests to destinations that are not exempt. Each option of the policy narrows this further.
        let mut matches = vec![
            Field::Direction.is(&[IP_CT_DIR_ORIGINAL]),
            family.matches(),
            in_set(&[Field::OriginalSource(family)], &pods),
            not_in_set(destination, &family_set_name(EXEMPT, family)),
        ];

        if !policy.includes_cluster {
            // A destination that was translated belongs to a Service.
            matches.extend([Field::Status.lacks(DNAT), not_in_set(destination, &family_set_name(CLUSTER, family))]);
            if self.plan.has_ipvs {
                matches.push(exclude_ipvs(batch, self.mask, family, &pods));
            }
        }
        if !policy.allowed.is_empty() {
            let set = selector.set_name("allowed");
            add_networks(batch, &set, family, &policy.allowed);
            matches.push(in_set(&[destination], &set));
        }
        if !policy.denied.is_empty() {
            let set = selector.set_name("denied");
            add_networks(batch, &set, family, &policy.denied);
            matches.push(not_in_set(destination, &set));
        }
        if !policy.ports.is_empty() {
            let set = selector.set_name("ports");
            add_ports(batch, &set, &policy.ports);
            matches.push(in_set(&[Field::Protocol, Field::DestinationPort], &set));
        }

        selector.matches = matches.concat();
        selector
    }
}

/// Marks the packets that `pods` send to this node, and returns the match for all others.
///
/// IPVS binds Service addresses to the node and translates them after routing, without the DNAT status. Before routing
/// such a packet is known by its local destination, and afterwards only by this mark.
fn exclude_ipvs(batch: &mut Batch, mask: MarkMask, family: IpVersion, pods: &str) -> Statement {
    let mark = mask.egress(EgressMark::ToService);
    let rule = [
        Field::InputName.is_not(&padded_name(NAME)),
        Field::Direction.is(&[IP_CT_DIR_ORIGINAL]),
        family.matches(),
        in_set(&[Field::OriginalSource(family)], pods),
        is_for_this_host(),
        Packet.set(mark),
    ];
    batch.add_rule(IPVS, rule);
    Packet.is_not(mark)
}
