//! The chains, sets and rules of the Service port filter and of the load balancer's redirect.

use std::collections::BTreeSet;
use std::net::IpAddr;

use netlink_packet_netfilter::nftables::InetHookNumber::{LocalIn, LocalOut, PreRouting};

use super::batch::{Batch, ChainType, KeyType};
use super::expr::{
    Field, IP_CT_DIR_ORIGINAL, IPPROTO_TCP, Statement, dnat_to_port, in_set, octets, set_tcp_port, verdict,
};
use super::sets::{family_set_name, port_key, put_address};
use super::{Allowed, OUTPUT, PREROUTING};
use crate::base::keyed::Set;
use crate::host::net::ip_version::IpVersion;

/// Runs before kube-proxy's DNAT changes the destination.
pub(super) const BEFORE_KUBE_PROXY: i32 = libc::NF_IP_PRI_MANGLE;
/// Runs before the `raw`, `mangle` and `filter` priorities.
const BEFORE_HOST_FIREWALL: i32 = libc::NF_IP_PRI_RAW - 10;
/// Runs after the `filter` and `security` priorities, but before IPVS and source NAT, which must see the translated
/// port.
const AFTER_HOST_FIREWALL: i32 = libc::NF_IP_PRI_NAT_SRC - 10;

/// The chain of the port filter.
const SERVICES: &str = "services";
const BEFORE_FIREWALL_CHAIN: &str = "before-firewall";
const AFTER_FIREWALL_CHAIN: &str = "after-firewall";

// The sets of the port filter.
const PORTS: &str = "ports";
const ADDRESSES: &str = "addresses";

const IPPROTO_ICMP: u8 = 1;
const IPPROTO_ICMPV6: u8 = 58;

/// Accepts the allowed ports, then drops everything else for their addresses except ICMP and, optionally, replies.
/// Recognizing replies turns on connection tracking for the whole host.
pub(super) fn port_filter(batch: &mut Batch, allowed: &BTreeSet<Allowed>, accepts_replies: bool) {
    batch.add_chain(SERVICES, ChainType::Filter, PreRouting, BEFORE_KUBE_PROXY);
    for family in IpVersion::ALL {
        accept_allowed_ports(batch, SERVICES, PORTS, family, allowed);
        drop_other_traffic(batch, family, allowed, accepts_replies);
    }
}

/// Changes the sets of a port filter from `old` to `new`.
pub(super) fn edit_port_filter(batch: &mut Batch, old: &Set<Allowed>, new: &Set<Allowed>) {
    let mut addresses = BTreeSet::new();
    for entry in new.changed_keys(old) {
        let set = family_set_name(PORTS, IpVersion::of(entry.address));
        batch.put_element(&set, &allowed_key(entry), new.contains(entry));
        addresses.insert(entry.address);
    }
    for address in addresses {
        let first = Allowed { address, protocol: u8::MIN, port: u16::MIN };
        let is_filtered = new.range(first..).next().is_some_and(|entry| entry.address == address);
        put_address(batch, ADDRESSES, address, is_filtered);
    }
}

pub(super) fn accept_allowed_ports(
    batch: &mut Batch,
    chain: &str,
    set: &str,
    family: IpVersion,
    allowed: &BTreeSet<Allowed>,
) {
    let set = &family_set_name(set, family);
    let fields = [Field::Destination(family), Field::Protocol, Field::DestinationPort];
    let key = KeyType::address_protocol_and_port(family);

    let entries = allowed.iter().filter(|entry| IpVersion::of(entry.address) == family);
    let elements: Vec<_> = entries.map(allowed_key).collect();
    batch.add_set(set, key, &elements);
    batch.add_rule(chain, [family.matches(), in_set(&fields, set), verdict(libc::NF_ACCEPT)]);
}

fn drop_other_traffic(batch: &mut Batch, family: IpVersion, allowed: &BTreeSet<Allowed>, accepts_replies: bool) {
    let set = &family_set_name(ADDRESSES, family);
    let entries = allowed.iter().filter(|entry| IpVersion::of(entry.address) == family);
    let mut addresses: Vec<_> = entries.map(|entry| octets(entry.address)).collect();
    // The entries are sorted by address, so duplicates are adjacent.
    addresses.dedup();
    batch.add_set(set, KeyType::address(family), &addresses);

    let is_for_service = in_set(&[Field::Destination(family)], set);
    if accepts_replies {
        // A packet without a conntrack entry has no direction, so the drop rule cannot test for it.
        let is_reply = Field::Direction.is_not(&[IP_CT_DIR_ORIGINAL]);
        batch.add_rule(SERVICES, [family.matches(), is_for_service.clone(), is_reply, verdict(libc::NF_ACCEPT)]);
    }
    let not_icmp = Field::Protocol.is_not(&[icmp(family)]);
    batch.add_rule(SERVICES, [family.matches(), is_for_service, not_icmp, verdict(libc::NF_DROP)]);
}

/// Translates TCP port `from` of `addresses` to port `to`, for remote and local clients.
pub(super) fn redirect(batch: &mut Batch, addresses: &BTreeSet<IpAddr>, from: u16, to: u16) {
    for (chain, hook) in [(PREROUTING, PreRouting), (OUTPUT, LocalOut)] {
        batch.add_chain(chain, ChainType::Nat, hook, BEFORE_KUBE_PROXY);
        for &address in addresses {
            let family = IpVersion::of(address);
            let rule = [
                family.matches(),
                Field::Destination(family).is(&octets(address)),
                is_to_tcp_port(from),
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
    let is_redirected = [
        Field::Direction.is(&[IP_CT_DIR_ORIGINAL]),
        Field::OriginalPort.is(&from.to_be_bytes()),
        Field::TranslatedPort.is(&to.to_be_bytes()),
    ]
    .concat();

    batch.add_chain(BEFORE_FIREWALL_CHAIN, ChainType::Filter, LocalIn, BEFORE_HOST_FIREWALL);
    batch.add_rule(BEFORE_FIREWALL_CHAIN, [is_to_tcp_port(to), is_redirected.clone(), set_tcp_port(from)]);

    batch.add_chain(AFTER_FIREWALL_CHAIN, ChainType::Filter, LocalIn, AFTER_HOST_FIREWALL);
    batch.add_rule(AFTER_FIREWALL_CHAIN, [is_to_tcp_port(from), is_redirected, set_tcp_port(to)]);
}

pub(super) const fn icmp(family: IpVersion) -> u8 {
    match family {
        IpVersion::V4 => IPPROTO_ICMP,
        IpVersion::V6 => IPPROTO_ICMPV6,
    }
}

/// `tcp dport PORT`
fn is_to_tcp_port(port: u16) -> Statement {
    [Field::Protocol.is(&[IPPROTO_TCP]), Field::DestinationPort.is(&port.to_be_bytes())].concat()
}

/// `address . protocol . port`, each part padded to whole registers.
fn allowed_key(entry: &Allowed) -> Vec<u8> {
    [octets(entry.address), port_key(entry.protocol, entry.port)].concat()
}
