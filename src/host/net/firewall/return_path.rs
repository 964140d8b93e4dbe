//! The nftables table that marks the packets of connections whose replies need policy routing.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use netlink_packet_netfilter::nftables::InetHookNumber::{LocalOut, PostRouting, PreRouting};

use super::batch::{Batch, ChainType};
use super::expr::{
    Field, IP_CT_DIR_ORIGINAL, Mark, Statement, arrived_on, in_family, in_set, leaves_through, returns_elsewhere,
};
use super::sets::{add_addresses, family_set_name};
use super::{AFTER_DNAT, Firewall, OUTPUT, POSTROUTING, PREROUTING};
use crate::net::fwmark::{Fwmark, MarkMask};
use crate::net::return_path::{Network, Slot};
use vipcast_base::ip_version::IpVersion;

/// Runs after rules at the `mangle` priority, which may overwrite the whole mark.
const AFTER_MANGLE: i32 = libc::NF_IP_PRI_MANGLE + 10;

/// The sets of VIPs.
const VIPS: &str = "vips";

impl Firewall {
    /// Marks the connections to `vips` that arrive on one of `networks` while the route to the client leads elsewhere.
    pub(in crate::net) fn mark_return_path(
        &mut self,
        mask: MarkMask,
        networks: &[(Slot, Network)],
        vips: &BTreeSet<IpAddr>,
    ) -> io::Result<()> {
        self.replace(|batch| {
            batch.add_chain(PREROUTING, ChainType::Filter, PreRouting, AFTER_DNAT);
            batch.add_chain(OUTPUT, ChainType::Route, LocalOut, AFTER_MANGLE);
            batch.add_chain(POSTROUTING, ChainType::Filter, PostRouting, AFTER_MANGLE);
            for version in IpVersion::ALL {
                add_addresses(batch, &family_set_name(VIPS, version), version, vips.iter(), None);
            }
            for (slot, network) in networks {
                adopt_legacy_connections(batch, mask, *slot, network);
                add_network(batch, mask, *slot, network);
            }
        })
    }
}

/// Replaces the mark of connections that an earlier release accepted, whose next packet may be a reply.
fn adopt_legacy_connections(batch: &mut Batch, mask: MarkMask, slot: Slot, network: &Network) {
    use Mark::Connection;
    let Some(legacy) = mask.legacy_network(slot.number()) else { return };
    let replace = [Connection.set(Fwmark { value: 0, ..legacy }), Connection.set(mask.network(slot.number()))].concat();
    for version in network.gateways.keys() {
        for chain in [PREROUTING, OUTPUT] {
            batch.add_rule(chain, [Connection.is(legacy), is_for_vip(*version), replace.clone()]);
        }
    }
}

/// Adds the rules for one interface. The marks select the policy rules of the network's slot.
fn add_network(batch: &mut Batch, mask: MarkMask, slot: Slot, network: &Network) {
    use Mark::{Connection, Packet};
    let mark = mask.network(slot.number());
    let hairpin = mask.hairpin(slot.number());
    let arrived = arrived_on(network.index);

    // Mark a request and its connection if the route back to the client uses another interface.
    for version in network.gateways.keys() {
        let rule = [
            arrived.clone(),
            Field::Direction.is(&[IP_CT_DIR_ORIGINAL]),
            is_for_vip(*version),
            returns_elsewhere(network.index),
            Connection.set(mark),
            Packet.set(mark),
        ];
        batch.add_rule(PREROUTING, rule);
    }

    // A request that leaves through the interface on which it arrived is a hairpin.
    let leaves_again = leaves_through(network.index);
    batch.add_rule(PREROUTING, [arrived.clone(), Packet.is(mark), leaves_again, Packet.set(hairpin)]);

    // Replies get the mark of their connection.
    let is_reply = Field::Direction.is_not(&[IP_CT_DIR_ORIGINAL]);
    for chain in [PREROUTING, OUTPUT] {
        batch.add_rule(chain, [Connection.is(mark), is_reply.clone(), Packet.set(mark)]);
    }

    // A reply that arrives on that interface is a hairpin too.
    batch.add_rule(PREROUTING, [arrived, Connection.is(mark), is_reply, Packet.set(hairpin)]);

    // A tunnel such as VXLAN routes its outer packet by the inner packet's mark, so clear it.
    batch.add_rule(POSTROUTING, [Connection.is(mark), Packet.set(mask.unmarked())]);
}

/// `ct original ip daddr @vips4` or `ct original ip6 daddr @vips6`
fn is_for_vip(version: IpVersion) -> Statement {
    [in_family(version), in_set(&[Field::OriginalDestination(version)], &family_set_name(VIPS, version))].concat()
}
