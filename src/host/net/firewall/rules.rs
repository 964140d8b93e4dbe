//! The chains, sets and rules of each nftables table.

use std::collections::BTreeSet;
use std::net::IpAddr;

use netlink_packet_netfilter::nftables::InetHookNumber::{LocalIn, LocalOut, PreRouting};

use super::Allowed;
use super::batch::{Batch, ChainType, KeyType};
use super::expr::{Family, Field, IP_CT_DIR_ORIGINAL, dnat_to_port, in_set, set_tcp_port, verdict};

/// Runs before kube-proxy's DNAT changes the destination.
const BEFORE_KUBE_PROXY: i32 = libc::NF_IP_PRI_MANGLE;
/// Runs before the `raw`, `mangle` and `filter` priorities.
const BEFORE_HOST_FIREWALL: i32 = libc::NF_IP_PRI_RAW - 10;
/// Runs after the `filter` and `security` priorities, but before IPVS and source NAT, which must see the translated port.
const AFTER_HOST_FIREWALL: i32 = libc::NF_IP_PRI_NAT_SRC - 10;

const IPPROTO_ICMP: u8 = 1;
pub(super) const IPPROTO_TCP: u8 = 6;
const IPPROTO_ICMPV6: u8 = 58;

// Data types of the `nft` tool. A concatenation packs the type of each part into TYPE_BITS bits.
pub(super) const TYPE_IPADDR: u32 = 7;
pub(super) const TYPE_IP6ADDR: u32 = 8;
pub(super) const TYPE_INET_PROTOCOL: u32 = 12;
pub(super) const TYPE_INET_SERVICE: u32 = 13;
pub(super) const TYPE_BITS: u32 = 6;

/// Accepts the allowed ports, then drops everything else for their addresses except ICMP and, optionally, replies.
/// Recognizing replies turns on connection tracking for the whole host.
pub(super) fn port_filter(batch: &mut Batch, allowed: &BTreeSet<Allowed>, accepts_replies: bool) {
    const CHAIN: &str = "services";
    batch.add_chain(CHAIN, ChainType::Filter, PreRouting, BEFORE_KUBE_PROXY);
    for (family, port_set, address_set, address_type, icmp) in [
        (Family::V4, "ports4", "addresses4", TYPE_IPADDR, IPPROTO_ICMP),
        (Family::V6, "ports6", "addresses6", TYPE_IP6ADDR, IPPROTO_ICMPV6),
    ] {
        let entries = allowed.iter().filter(|entry| Family::of(entry.address) == family);
        let is_family = || Field::Family.is(&[family.nfproto()]);
        let address = Field::Destination(family);

        let fields = [address, Field::Protocol, Field::DestinationPort];
        let datatype = (((address_type << TYPE_BITS) | TYPE_INET_PROTOCOL) << TYPE_BITS) | TYPE_INET_SERVICE;
        let key = KeyType { datatype, length: fields.into_iter().map(Field::padded_length).sum() };
        batch.add_set(port_set, key, &entries.clone().map(port_key).collect::<Vec<_>>());
        batch.add_rule(CHAIN, [is_family(), in_set(&fields, port_set), verdict(libc::NF_ACCEPT)]);

        let mut addresses: Vec<_> = entries.map(|entry| octets(entry.address)).collect();
        addresses.dedup();
        batch.add_set(address_set, KeyType { datatype: address_type, length: address.padded_length() }, &addresses);
        let not_icmp = Field::Protocol.is_not(&[icmp]);
        if accepts_replies {
            // A packet without a conntrack entry has no direction, so the drop rule cannot test for it.
            let is_reply = Field::Direction.is_not(&[IP_CT_DIR_ORIGINAL]);
            batch.add_rule(CHAIN, [is_family(), in_set(&[address], address_set), is_reply, verdict(libc::NF_ACCEPT)]);
        }
        batch.add_rule(CHAIN, [is_family(), in_set(&[address], address_set), not_icmp, verdict(libc::NF_DROP)]);
    }
}

/// Translates TCP port `from` of `addresses` to port `to`, for remote and local clients.
pub(super) fn redirect(batch: &mut Batch, addresses: &BTreeSet<IpAddr>, from: u16, to: u16) {
    for (chain, hook) in [("prerouting", PreRouting), ("output", LocalOut)] {
        batch.add_chain(chain, ChainType::Nat, hook, BEFORE_KUBE_PROXY);
        for &address in addresses {
            let family = Family::of(address);
            let rule = [
                Field::Family.is(&[family.nfproto()]),
                Field::Destination(family).is(&octets(address)),
                Field::Protocol.is(&[IPPROTO_TCP]),
                Field::DestinationPort.is(&from.to_be_bytes()),
                dnat_to_port(family, to),
            ];
            batch.add_rule(chain, rule);
        }
    }
}

/// Gives redirected packets their original port while they traverse the host firewall's input chains.
///
/// DNAT runs before the input hook, so the firewall would otherwise see the ephemeral port `to`, for which no administrator can
/// write a rule. These rules accept nothing: the firewall's policy for port `from` decides. TPROXY would avoid the translation,
/// but it does not work for packets that arrive on a bridge with `br_netfilter`, which is common on Kubernetes nodes.
pub(super) fn original_port(batch: &mut Batch, from: u16, to: u16) {
    for (chain, priority, current, new) in
        [("before-firewall", BEFORE_HOST_FIREWALL, to, from), ("after-firewall", AFTER_HOST_FIREWALL, from, to)]
    {
        batch.add_chain(chain, ChainType::Filter, LocalIn, priority);
        let rule = [
            Field::Protocol.is(&[IPPROTO_TCP]),
            Field::DestinationPort.is(&current.to_be_bytes()),
            Field::Direction.is(&[IP_CT_DIR_ORIGINAL]),
            Field::OriginalPort.is(&from.to_be_bytes()),
            Field::TranslatedPort.is(&to.to_be_bytes()),
            set_tcp_port(new),
        ];
        batch.add_rule(chain, rule);
    }
}

/// `address . protocol . port`, each part padded to whole registers.
fn port_key(entry: &Allowed) -> Vec<u8> {
    let [high, low] = entry.port.to_be_bytes();
    [&octets(entry.address)[..], &[entry.protocol, 0, 0, 0], &[high, low, 0, 0]].concat()
}

pub(super) fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(v4) => v4.octets().to_vec(),
        IpAddr::V6(v6) => v6.octets().to_vec(),
    }
}
