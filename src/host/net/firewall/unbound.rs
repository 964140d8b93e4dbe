//! The rules for Service addresses that are not bound: the loop guard, and the redirect of pings.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use netlink_packet_netfilter::nftables::InetHookNumber::{Forward, LocalOut, PreRouting};

use super::batch::{Batch, ChainType};
use super::expr::{Field, dnat_to, in_set, verdict};
use super::rules::{BEFORE_KUBE_PROXY, icmp};
use super::sets::{add_addresses, add_networks, family_set_name};
use super::{Firewall, OUTPUT, PREROUTING};
use crate::host::net::ip_version::IpVersion;
use crate::host::net::relay::echo_request;

const LOOP_GUARD: &str = "loop-guard";

/// The contents of one table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum UnboundRules {
    /// Drops the packets for `addresses` that would be forwarded to one of the `uplinks`. A translated packet has
    /// another destination by then. Other interfaces stay open, because some CNI plugins route a Service's traffic into
    /// their own.
    LoopGuard { addresses: BTreeSet<IpAddr>, uplinks: Vec<String> },
    /// Translates echo requests to an address of the node, so that its kernel answers them.
    Ping {
        /// The addresses by the networks that may ping them. No networks stand for all clients.
        by_clients: BTreeMap<BTreeSet<IpNetwork>, BTreeSet<IpAddr>>,
        /// At most one address of the node for each family.
        targets: Vec<IpAddr>,
    },
}

impl UnboundRules {
    pub(super) fn add_to(&self, batch: &mut Batch) {
        match self {
            Self::LoopGuard { addresses, uplinks } => add_loop_guard(batch, addresses, uplinks),
            Self::Ping { by_clients, targets } => {
                batch.add_chain(PREROUTING, ChainType::Nat, PreRouting, BEFORE_KUBE_PROXY);
                batch.add_chain(OUTPUT, ChainType::Nat, LocalOut, BEFORE_KUBE_PROXY);
                for (number, (clients, addresses)) in by_clients.iter().enumerate() {
                    for target in targets {
                        redirect_pings(batch, number, clients, addresses, *target);
                    }
                }
            }
        }
    }
}

impl Firewall {
    /// Replaces the table's contents with these rules.
    pub(crate) fn handle_unbound(&mut self, rules: &UnboundRules) -> io::Result<()> {
        self.replace(|batch| rules.add_to(batch))
    }
}

fn add_loop_guard(batch: &mut Batch, addresses: &BTreeSet<IpAddr>, uplinks: &[String]) {
    batch.add_chain(LOOP_GUARD, ChainType::Filter, Forward, libc::NF_IP_PRI_FILTER);
    for family in IpVersion::ALL {
        let set = &family_set_name("addresses", family);
        add_addresses(batch, set, family, addresses.iter(), None);
        for input in uplinks {
            for output in uplinks {
                // With an index, a saved ruleset could be loaded only while the interface exists.
                let rule = [
                    family.matches(),
                    in_set(&[Field::Destination(family)], set),
                    Field::InputName.is_interface(input),
                    Field::OutputName.is_interface(output),
                    verdict(libc::NF_DROP),
                ];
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
    addresses: &BTreeSet<IpAddr>,
    target: IpAddr,
) {
    let family = IpVersion::of(target);
    if addresses.iter().all(|address| IpVersion::of(*address) != family) {
        return;
    }
    let set = &family_set_name(&format!("pinged{number}v"), family);
    add_addresses(batch, set, family, addresses.iter(), None);
    let mut rule = vec![
        family.matches(),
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
