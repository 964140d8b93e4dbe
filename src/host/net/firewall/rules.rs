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
/// Runs after the `filter` and `security` priorities, but before IPVS and source NAT, which must see the translated
/// port.
const AFTER_HOST_FIREWALL: i32 = libc::NF_IP_PRI_NAT_SRC - 10;

/// The chain of the port filter.
const SERVICES: &str = "services";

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
    batch.add_chain(SERVICES, ChainType::Filter, PreRouting, BEFORE_KUBE_PROXY);
    for family in [Family::V4, Family::V6] {
        accept_allowed_ports(batch, family, allowed);
        drop_other_traffic(batch, family, allowed, accepts_replies);
    }
}

fn accept_allowed_ports(batch: &mut Batch, family: Family, allowed: &BTreeSet<Allowed>) {
    let set = match family {
        Family::V4 => "ports4",
        Family::V6 => "ports6",
    };
    let fields = [Field::Destination(family), Field::Protocol, Field::DestinationPort];
    let address_type = KeyType::address(family).datatype;
    let datatype = (((address_type << TYPE_BITS) | TYPE_INET_PROTOCOL) << TYPE_BITS) | TYPE_INET_SERVICE;
    let key = KeyType { datatype, length: fields.into_iter().map(Field::padded_length).sum() };

    let entries = allowed.iter().filter(|entry| Family::of(entry.address) == family);
    let elements: Vec<_> = entries.map(port_key).collect();
    batch.add_set(set, key, &elements);
    batch.add_rule(SERVICES, [family.matches(), in_set(&fields, set), verdict(libc::NF_ACCEPT)]);
}

fn drop_other_traffic(batch: &mut Batch, family: Family, allowed: &BTreeSet<Allowed>, accepts_replies: bool) {
    let (set, icmp) = match family {
        Family::V4 => ("addresses4", IPPROTO_ICMP),
        Family::V6 => ("addresses6", IPPROTO_ICMPV6),
    };
    let entries = allowed.iter().filter(|entry| Family::of(entry.address) == family);
    let mut addresses: Vec<_> = entries.map(|entry| octets(entry.address)).collect();
    addresses.dedup();
    batch.add_set(set, KeyType::address(family), &addresses);

    let is_for_service = in_set(&[Field::Destination(family)], set);
    if accepts_replies {
        // A packet without a conntrack entry has no direction, so the drop rule cannot test for it.
        let is_reply = Field::Direction.is_not(&[IP_CT_DIR_ORIGINAL]);
        batch.add_rule(SERVICES, [family.matches(), is_for_service.clone(), is_reply, verdict(libc::NF_ACCEPT)]);
    }
    let not_icmp = Field::Protocol.is_not(&[icmp]);
    batch.add_rule(SERVICES, [family.matches(), is_for_service, not_icmp, verdict(libc::NF_DROP)]);
}

/// Translates TCP port `from` of `addresses` to port `to`, for remote and local clients.
pub(super) fn redirect(batch: &mut Batch, addresses: &BTreeSet<IpAddr>, from: u16, to: u16) {
    for (chain, hook) in [("prerouting", PreRouting), ("output", LocalOut)] {
        batch.add_chain(chain, ChainType::Nat, hook, BEFORE_KUBE_PROXY);
        for &address in addresses {
            let family = Family::of(address);
            let rule = [
                family.matches(),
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
/// DNAT runs before the input hook, so the firewall would otherwise see the ephemeral port `to`, for which no
/// administrator can write a rule. These rules accept nothing: the firewall's policy for port `from` decides. TPROXY
/// would avoid the translation, but it does not work for packets that arrive on a bridge with `br_netfilter`, which is
/// common on Kubernetes nodes.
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
