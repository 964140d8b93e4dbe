//! The rules for Service addresses that are not bound: the loop guard, and the redirect of pings.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use netlink_packet_netfilter::nftables::InetHookNumber::{Forward, LocalOut, PreRouting};

use super::batch::{Batch, ChainType};
use super::expr::{Field, dnat_to, in_family, in_set, verdict};
use super::rules::{BEFORE_KUBE_PROXY, icmp};
use super::sets::{add_addresses, add_networks, family_set_name, put_address};
use super::{OUTPUT, PREROUTING};
use crate::net::relay::echo_request;
use vipcast_base::ip_version::IpVersion;
use vipcast_base::keyed::Set;

const LOOP_GUARD: &str = "loop-guard";
/// The sets of the loop guard.
const ADDRESSES: &str = "addresses";
/// The TTLs with which operating systems send packets.
const INITIAL_TTLS: [u8; 3] = [64, 128, 255];

/// The names of the interfaces that a looping packet passes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoopLinks {
    /// Those on which routers deliver packets.
    pub inputs: Vec<String>,
    /// Those that may lead to routers or to pods. A packet passes if it comes straight from its sender.
    pub transit_inputs: Vec<String>,
    /// Those of the default routes.
    pub outputs: Vec<String>,
}

/// Translates echo requests to an address of the node, so that its kernel answers them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pings {
    /// The addresses by the networks that may ping them. No networks stand for all clients.
    pub by_clients: BTreeMap<BTreeSet<IpNetwork>, Set<IpAddr>>,
    /// At most one address of the node for each family.
    pub targets: Vec<IpAddr>,
}

impl Pings {
    pub(super) fn add_to(&self, batch: &mut Batch) {
        batch.add_chain(PREROUTING, ChainType::Nat, PreRouting, BEFORE_KUBE_PROXY);
        batch.add_chain(OUTPUT, ChainType::Nat, LocalOut, BEFORE_KUBE_PROXY);
        for (number, (clients, addresses)) in self.by_clients.iter().enumerate() {
            for target in &self.targets {
                redirect_pings(batch, number, clients, addresses, *target);
            }
        }
    }

    /// Whether the tables differ at most in the elements of their address sets.
    pub(super) fn has_rules_of(&self, other: &Self) -> bool {
        self.targets == other.targets
            && self.by_clients.keys().eq(other.by_clients.keys())
            && self.by_clients.values().map(families).eq(other.by_clients.values().map(families))
    }

    /// Changes the address sets of the `installed` table, which has the same rules.
    pub(super) fn edit(&self, batch: &mut Batch, installed: &Self) {
        for (number, (old, new)) in installed.by_clients.values().zip(self.by_clients.values()).enumerate() {
            for address in new.changed_keys(old) {
                if self.targets.iter().any(|target| target.is_ipv4() == address.is_ipv4()) {
                    put_address(batch, &pinged_set(number), *address, new.contains(address));
                }
            }
        }
    }
}

/// The families that occur among `addresses`, which are sorted by family.
fn families(addresses: &Set<IpAddr>) -> BTreeSet<IpVersion> {
    addresses.get_min().into_iter().chain(addresses.get_max()).copied().map(IpVersion::of).collect()
}

fn pinged_set(number: usize) -> String {
    format!("pinged{number}v")
}

/// Changes the addresses of a loop guard from `old` to `new`.
pub(super) fn edit_loop_guard(batch: &mut Batch, old: &Set<IpAddr>, new: &Set<IpAddr>) {
    for address in new.changed_keys(old) {
        put_address(batch, ADDRESSES, *address, new.contains(address));
    }
}

pub(super) fn add_loop_guard(batch: &mut Batch, addresses: &Set<IpAddr>, uplinks: &LoopLinks) {
    batch.add_chain(LOOP_GUARD, ChainType::Filter, Forward, libc::NF_IP_PRI_FILTER);
    for family in IpVersion::ALL {
        let set = &family_set_name(ADDRESSES, family);
        add_addresses(batch, set, family, addresses.iter(), None);
        for input in uplinks.inputs.iter().chain(&uplinks.transit_inputs) {
            for output in &uplinks.outputs {
                // With an index, a saved ruleset could be loaded only while the interface exists.
                let mut rule = vec![
                    in_family(family),
                    in_set(&[Field::Destination(family)], set),
                    Field::InputName.is_interface(input),
                    Field::OutputName.is_interface(output),
                ];
                if !uplinks.inputs.contains(input) {
                    // The node has decremented the TTL once. A packet that returns has a lower one, so it cannot loop.
                    rule.extend(INITIAL_TTLS.map(|ttl| Field::Ttl(family).is_not(&[ttl - 1])));
                }
                rule.push(verdict(libc::NF_DROP));
                batch.add_rule(LOOP_GUARD, rule);
            }
        }
    }
}

/// Adds the rules for the `addresses` in the family of `target`. `number` makes the names of their sets unique.
fn redirect_pings(
    batch: &mut Batch,
    number: usize,
    clients: &BTreeSet<IpNetwork>,
    addresses: &Set<IpAddr>,
    target: IpAddr,
) {
    let family = IpVersion::of(target);
    if !families(addresses).contains(&family) {
        return;
    }
    let set = &family_set_name(&pinged_set(number), family);
    add_addresses(batch, set, family, addresses.iter(), None);
    let mut rule = vec![
        in_family(family),
        Field::Protocol.is(&[icmp(family)]),
        Field::IcmpType.is(&[echo_request(family)]),
        in_set(&[Field::Destination(family)], set),
    ];
    if !clients.is_empty() {
        let set = &family_set_name(&format!("clients{number}v"), family);
        add_networks(batch, set, family, clients);
        rule.push(in_set(&[Field::Source(family)], set));
    }
    rule.push(dnat_to(target));

    batch.add_rule(PREROUTING, rule.clone());
    batch.add_rule(OUTPUT, rule);
}
