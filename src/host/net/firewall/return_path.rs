//! The nftables table that marks the packets of connections whose replies need policy routing.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use netlink_packet_netfilter::nftables::InetHookNumber::{LocalOut, PostRouting, PreRouting};
use netlink_packet_netfilter::nftables::{Expressions, Lookup, Meta, MetaKey, Operator};
use rtnetlink::packet_core::DefaultNla;

use super::Firewall;
use super::batch::{Batch, ChainType, KeyType};
use super::expr::{
    Family, Field, IP_CT_DIR_ORIGINAL, NFTA_CT_DIRECTION, NFTA_CT_DREG, NFTA_CT_KEY, REGISTER, and_xor, be32, compare,
};
use super::rules::octets;
use crate::host::net::fwmark::{Fwmark, MarkMask};
use crate::host::net::return_path::{IpVersion, Network, Slot};

/// Runs after DNAT, so that route lookups see the same addresses as `rp_filter` and the reply do.
pub(super) const AFTER_DNAT: i32 = libc::NF_IP_PRI_NAT_DST + 10;
/// Runs after rules at the `mangle` priority, which may overwrite the whole mark.
const AFTER_MANGLE: i32 = libc::NF_IP_PRI_MANGLE + 10;

const PREROUTING: &str = "prerouting";
const OUTPUT: &str = "output";
const POSTROUTING: &str = "postrouting";

// From linux/netfilter/nf_tables.h.
const NFTA_CT_SREG: u16 = 4;
const NFTA_FIB_DREG: u16 = 1;
const NFTA_FIB_RESULT: u16 = 2;
const NFTA_FIB_FLAGS: u16 = 3;
const NFT_FIB_RESULT_OIF: u32 = 1;
const NFT_FIB_RESULT_ADDRTYPE: u32 = 3;
const NFTA_FIB_F_SADDR: u32 = 1;
const NFTA_FIB_F_DADDR: u32 = 2;

impl Firewall {
    /// Marks the connections to `vips` that arrive on one of `networks` while the route to the client leads elsewhere.
    pub(in crate::host::net) fn mark_return_path(
        &mut self,
        mask: MarkMask,
        networks: &[(Slot, Network)],
        vips: &BTreeSet<IpAddr>,
    ) -> io::Result<()> {
        self.replace(|batch| {
            batch.add_chain(PREROUTING, ChainType::Filter, PreRouting, AFTER_DNAT);
            batch.add_chain(OUTPUT, ChainType::Route, LocalOut, AFTER_MANGLE);
            batch.add_chain(POSTROUTING, ChainType::Filter, PostRouting, AFTER_MANGLE);
            for (version, family) in [(IpVersion::V4, Family::V4), (IpVersion::V6, Family::V6)] {
                let of_version = vips.iter().copied().filter(|vip| IpVersion::of(*vip) == version);
                let elements: Vec<_> = of_version.map(octets).collect();
                batch.add_set(set_name(version), KeyType::address(family), &elements);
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

fn add_network(batch: &mut Batch, mask: MarkMask, slot: Slot, network: &Network) {
    use Mark::{Connection, Packet};
    let mark = mask.network(slot.number());
    let hairpin = mask.hairpin(slot.number());
    let arrived = vec![meta(MetaKey::Iif), compare(Operator::Equal, network.index)];

    // Mark a request and its connection if the route back to the client uses another interface.
    for version in network.gateways.keys() {
        let rule = [
            arrived.clone(),
            Field::Direction.is(&[IP_CT_DIR_ORIGINAL]),
            is_for_vip(*version),
            vec![outgoing_interface(NFTA_FIB_F_SADDR), compare(Operator::NotEqual, network.index)],
            Connection.set(mark),
            Packet.set(mark),
        ];
        batch.add_rule(PREROUTING, rule);
    }

    // A request that leaves through the interface on which it arrived is a hairpin.
    let leaves_again = vec![outgoing_interface(NFTA_FIB_F_DADDR), compare(Operator::Equal, network.index)];
    batch.add_rule(PREROUTING, [arrived.clone(), Packet.is(mark), leaves_again, Packet.set(hairpin)]);

    // Replies get the mark of their connection.
    let is_reply = Field::Direction.is_not(&[IP_CT_DIR_ORIGINAL]);
    for chain in [PREROUTING, OUTPUT] {
        batch.add_rule(chain, [Connection.is(mark), is_reply.clone(), Packet.set(mark)]);
    }
    batch.add_rule(PREROUTING, [arrived, Connection.is(mark), is_reply, Packet.set(hairpin)]);

    // A tunnel such as VXLAN routes its outer packet by the inner packet's mark.
    batch.add_rule(POSTROUTING, [Connection.is(mark), Packet.set(mask.unmarked())]);
}

const fn set_name(version: IpVersion) -> &'static str {
    match version {
        IpVersion::V4 => "vips4",
        IpVersion::V6 => "vips6",
    }
}

/// `ct original ip daddr @vips4` or `ct original ip6 daddr @vips6`
fn is_for_vip(version: IpVersion) -> Vec<Expressions> {
    let (family, key) = match version {
        IpVersion::V4 => (Family::V4, libc::NFT_CT_DST_IP),
        IpVersion::V6 => (Family::V6, libc::NFT_CT_DST_IP6),
    };
    let direction = DefaultNla::new(NFTA_CT_DIRECTION, vec![IP_CT_DIR_ORIGINAL]);
    let lookup = vec![Lookup::Set(set_name(version).to_owned()), Lookup::SourceRegister(REGISTER)];

    let mut expressions = family.matches();
    expressions.push(conntrack(key, NFTA_CT_DREG, Some(direction)));
    expressions.push(Expressions::Lookup(lookup));
    expressions
}

/// vipcast's bits of a mark.
#[derive(Clone, Copy)]
pub(super) enum Mark {
    /// `meta mark`
    Packet,
    /// `ct mark`
    Connection,
}

impl Mark {
    /// `MARK & MASK == VALUE`
    fn is(self, Fwmark { value, mask }: Fwmark) -> Vec<Expressions> {
        vec![self.load(), and_xor(mask, 0), compare(Operator::Equal, value)]
    }

    /// `MARK & MASK != VALUE`
    pub(super) fn is_not(self, Fwmark { value, mask }: Fwmark) -> Vec<Expressions> {
        vec![self.load(), and_xor(mask, 0), compare(Operator::NotEqual, value)]
    }

    /// `MARK set MARK & ~MASK | VALUE`
    pub(super) fn set(self, Fwmark { value, mask }: Fwmark) -> Vec<Expressions> {
        let store = match self {
            Self::Packet => Expressions::Meta(vec![Meta::Key(MetaKey::Mark), Meta::SourceRegister(REGISTER)]),
            Self::Connection => conntrack(libc::NFT_CT_MARK, NFTA_CT_SREG, None),
        };
        vec![self.load(), and_xor(!mask, value), store]
    }

    fn load(self) -> Expressions {
        match self {
            Self::Packet => meta(MetaKey::Mark),
            Self::Connection => conntrack(libc::NFT_CT_MARK, NFTA_CT_DREG, None),
        }
    }
}

fn meta(key: MetaKey) -> Expressions {
    Expressions::Meta(vec![Meta::DestinationRegister(REGISTER), Meta::Key(key)])
}

/// Loads or stores a conntrack value, depending on the `register` attribute.
fn conntrack(key: i32, register: u16, direction: Option<DefaultNla>) -> Expressions {
    let mut attributes = vec![be32(register, REGISTER.into()), be32(NFTA_CT_KEY, key.cast_unsigned())];
    attributes.extend(direction);
    Expressions::Other { expression_type: "ct".to_owned(), attributes }
}

/// `fib daddr type local`
pub(super) fn is_for_this_host() -> Vec<Expressions> {
    vec![fib(NFTA_FIB_F_DADDR, NFT_FIB_RESULT_ADDRTYPE), compare(Operator::Equal, libc::RTN_LOCAL.into())]
}

/// `fib saddr oif` or `fib daddr oif`
fn outgoing_interface(address: u32) -> Expressions {
    fib(address, NFT_FIB_RESULT_OIF)
}

fn fib(address: u32, result: u32) -> Expressions {
    let attributes =
        vec![be32(NFTA_FIB_DREG, REGISTER.into()), be32(NFTA_FIB_RESULT, result), be32(NFTA_FIB_FLAGS, address)];
    Expressions::Other { expression_type: "fib".to_owned(), attributes }
}
