//! The nftables tables for egress: the one that translates and forwards, and the guard.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use ipnetwork::IpNetwork;
use netlink_packet_netfilter::NetfilterProtoFamily;
use netlink_packet_netfilter::nftables::Expressions;
use netlink_packet_netfilter::nftables::InetHookNumber::{Forward, LocalIn, PostRouting, PreRouting};
use rtnetlink::sys::protocols::NETLINK_NETFILTER;

use super::Firewall;
use super::batch::{Batch, ChainType, KeyType, element_lookup};
use super::expr::{
    Family, Field, IP_CT_DIR_ORIGINAL, clamp_mss, in_set, not_in_set, snat_to, snat_to_itself, update_set, verdict,
};
use super::return_path::{AFTER_DNAT, Mark::Packet, is_for_this_host};
use super::rules::{TYPE_BITS, TYPE_INET_PROTOCOL, TYPE_INET_SERVICE, octets};
use crate::host::net::egress::{GUARD_LIFETIME, NAME, Plan, Policy, Route, SENDER_LIFETIME};
use crate::host::net::fwmark::{EgressMark, MarkMask};
use crate::host::net::netlink::Socket;
use crate::host::net::step::removed;

/// The first NAT chain that translates a connection wins, and CNI plugins masquerade at the standard priority.
const BEFORE_MASQUERADING: i32 = libc::NF_IP_PRI_NAT_SRC - 10;
const AFTER_SNAT: i32 = libc::NF_IP_PRI_NAT_SRC + 10;
/// Only the confirmation of conntrack entries comes later.
const AFTER_ALL_FILTERS: i32 = libc::NF_IP_PRI_LAST - 1;
const IPPROTO_UDP: u8 = 17;
/// `IPS_DST_NAT`
const DNAT: u32 = 0x20;

const PREROUTING: &str = "prerouting";
const IPVS: &str = "ipvs";
const INPUT: &str = "input";
const ACCEPTED: &str = "accepted";
const FORWARD: &str = "forward";
const POSTROUTING: &str = "postrouting";
/// The sets of nodes whose tunnel packets have recently arrived.
const SENDERS: &str = "senders";

type Statement = Vec<Expressions>;

/// A policy whose connections must not leave with the node's address.
struct GuardedPolicy<'a> {
    /// The suffix of its set names.
    number: usize,
    policy: &'a Policy,
    /// The matches for its connections.
    selector: Statement,
}

impl Firewall {
    /// Translates, marks or drops the connections of the plan's pods. `mtu` is that of the tunnel.
    pub(in crate::host::net) fn translate_egress(&mut self, plan: &Plan, mask: MarkMask, mtu: u16) -> io::Result<()> {
        self.replace(|batch| {
            add_shared(batch, plan);
            batch.add_chain(POSTROUTING, ChainType::Nat, PostRouting, BEFORE_MASQUERADING);

            let mut guarded = Vec::new();
            for (number, policy) in plan.policies.iter().enumerate().filter(|(_, policy)| policy.has_rules()) {
                let pods = policy.local_pods.iter().chain(policy.remote_pods.keys());
                let selector = add_selector(batch, plan, mask, number, policy, pods, None);
                if policy.route == Route::Here {
                    batch.add_rule(POSTROUTING, [selector.clone(), snat_to(policy.address)]);
                }
                if policy.is_guarded {
                    guarded.push(GuardedPolicy { number, policy, selector });
                }
            }

            if plan.tunnel_port.is_some() || !guarded.is_empty() {
                steer(batch, mask, &guarded, plan.tunnel_port.is_some());
            }
            if let Some(port) = plan.tunnel_port {
                protect_tunnel(batch, &plan.nodes, port, mtu);
                record_senders(batch, port);
            }
        })
    }

    /// Whether a tunnel packet from one of these addresses has passed the host's firewall within [`SENDER_LIFETIME`].
    pub(in crate::host::net) fn has_tunnel_sender(&self, addresses: &[IpAddr]) -> io::Result<bool> {
        let mut socket = Socket::open(NETLINK_NETFILTER)?;
        for address in addresses {
            let lookup = element_lookup(&self.name, &shared_set(SENDERS, Family::of(*address)), &octets(*address));
            match socket.request(lookup, 0, |_| ()) {
                Ok(()) => return Ok(true),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok(false)
    }

    /// Replaces the guard. It drops what would leave with another address than the Service's, and what comes out of the
    /// tunnel without having been admitted. It has no owner, so its pods expire instead.
    pub(in crate::host::net) fn guard_egress(plan: &Plan, mask: MarkMask) -> io::Result<()> {
        let mut batch = Batch::begin(NAME);
        // Adding the table first lets the deletion succeed whether or not it exists.
        batch.add_persistent_table();
        batch.delete_table();
        batch.add_persistent_table();
        add_shared(&mut batch, plan);

        // Runs just after the chain of `steer`, which marks the admitted packets.
        batch.add_chain(PREROUTING, ChainType::Filter, PreRouting, AFTER_DNAT + 1);
        let is_not_admitted = Packet.is_not(mask.egress(EgressMark::Admitted));
        batch.add_rule(PREROUTING, [from_tunnel(), is_not_admitted, verdict(libc::NF_DROP)]);

        batch.add_chain(POSTROUTING, ChainType::Filter, PostRouting, AFTER_SNAT);
        batch.add_rule(POSTROUTING, [into_tunnel(), verdict(libc::NF_ACCEPT)]);
        for (number, policy) in plan.policies.iter().enumerate().filter(|(_, policy)| policy.is_guarded) {
            let selector =
                add_selector(&mut batch, plan, mask, number, policy, policy.local_pods.iter(), Some(GUARD_LIFETIME));
            let is_leak = Field::Source(Family::of(policy.address)).is_not(&octets(policy.address));
            batch.add_rule(POSTROUTING, [selector, is_leak, verdict(libc::NF_DROP)]);
        }

        Self::new()?.commit(batch)
    }

    /// Sends a rule with the expressions that egress depends on, in a transaction that is never committed.
    pub(in crate::host::net) fn check_egress() -> io::Result<()> {
        let firewall = Self::new()?;
        let mut batch = Batch::begin(&firewall.name);
        batch.add_table();
        batch.add_chain(POSTROUTING, ChainType::Nat, PostRouting, BEFORE_MASQUERADING);
        batch.add_rule(POSTROUTING, [Field::Status.lacks(DNAT), snat_to_itself(Family::V4)]);
        firewall.socket.send(&batch.dry_run())?;
        firewall.drain_replies()
    }

    pub(in crate::host::net) fn remove_egress_guard() -> io::Result<()> {
        Self::remove_table(NetfilterProtoFamily::Inet, NAME)
    }

    pub(in crate::host::net) fn remove_kube_vip_tables(prefix: &str) -> io::Result<()> {
        Self::remove_table(NetfilterProtoFamily::IPv4, &format!("{prefix}_v4"))?;
        Self::remove_table(NetfilterProtoFamily::IPv6, &format!("{prefix}_v6"))
    }

    fn remove_table(family: NetfilterProtoFamily, name: &str) -> io::Result<()> {
        let mut batch = Batch::begin_in(family, name);
        batch.delete_table();
        removed(Self::new()?.commit(batch))
    }
}

/// Admits the expected packets from the tunnel, and marks those that have to enter it.
fn steer(batch: &mut Batch, mask: MarkMask, guarded: &[GuardedPolicy<'_>], has_tunnel: bool) {
    batch.add_chain(PREROUTING, ChainType::Filter, PreRouting, AFTER_DNAT);

    // These rules come last, so that no packet from the tunnel reaches them.
    let mut outbound = Vec::new();
    for GuardedPolicy { number, policy, selector } in guarded {
        let family = Family::of(policy.address);
        match policy.route {
            Route::Here if policy.remote_pods.is_empty() => {}
            // The owner admits the requests of remote pods, and sends their replies back.
            Route::Here => {
                let set = format!("remote{number}");
                add_addresses(batch, &set, family, policy.remote_pods.keys(), None);
                batch.add_rule(
                    PREROUTING,
                    [from_tunnel(), selector.clone(), mark_and_accept(mask, EgressMark::Admitted)],
                );
                let is_translated = Field::TranslatedSource(family).is(&octets(policy.address));
                outbound.push(
                    [is_reply_to(family, &set), is_translated, mark_and_accept(mask, EgressMark::ToPod)].concat(),
                );
            }
            // A pod's node admits the replies, and sends the requests to the owner.
            Route::Via(_) => {
                let is_reply = is_reply_to(family, &format!("pods{number}"));
                batch.add_rule(PREROUTING, [from_tunnel(), is_reply, mark_and_accept(mask, EgressMark::Admitted)]);
                outbound.push([selector.clone(), mark_and_accept(mask, EgressMark::ToOwner)].concat());
            }
            // Without a path to an owner, the packets would leave with the node's address.
            Route::Elsewhere | Route::Nowhere => outbound.push([selector.clone(), verdict(libc::NF_DROP)].concat()),
        }
    }

    if has_tunnel {
        batch.add_rule(PREROUTING, [from_tunnel(), verdict(libc::NF_DROP)]);
    }
    for rule in outbound {
        batch.add_rule(PREROUTING, [rule]);
    }
}

fn mark_and_accept(mask: MarkMask, mark: EgressMark) -> Statement {
    [Packet.set(mask.egress(mark)), verdict(libc::NF_ACCEPT)].concat()
}

/// Matches the replies on connections that were opened by an address in `set`.
fn is_reply_to(family: Family, set: &str) -> Statement {
    let is_reply = Field::Direction.is_not(&[IP_CT_DIR_ORIGINAL]);
    [is_reply, family.matches(), in_set(&[Field::OriginalSource(family)], set)].concat()
}

/// Restricts the tunnel to nodes, keeps the CNI plugin from masquerading inside it, and fits TCP segments into it.
fn protect_tunnel(batch: &mut Batch, nodes: &BTreeSet<IpAddr>, port: u16, mtu: u16) {
    batch.add_chain(INPUT, ChainType::Filter, LocalIn, libc::NF_IP_PRI_FILTER);
    batch.add_chain(FORWARD, ChainType::Filter, Forward, libc::NF_IP_PRI_MANGLE);

    for family in [Family::V4, Family::V6] {
        let set = &shared_set("nodes", family);
        add_addresses(batch, set, family, nodes.iter(), None);
        let is_tunnel = to_tunnel_port(family, port);

        // Masquerading would give a pod's packet the address of a node. Its own node can drop only those to other
        // nodes' addresses, so the tunnel must not be reachable at any other address, such as a VIP.
        for field in [Field::Source(family), Field::Destination(family)] {
            batch.add_rule(INPUT, [is_tunnel.clone(), not_in_set(field, set), verdict(libc::NF_DROP)]);
        }

        batch.add_rule(FORWARD, [is_tunnel, in_set(&[Field::Destination(family)], set), verdict(libc::NF_DROP)]);
        batch.add_rule(FORWARD, [into_tunnel(), family.matches(), clamp_mss(max_segment_size(family, mtu))]);
        batch.add_rule(POSTROUTING, [into_tunnel(), family.matches(), snat_to_itself(family)]);
    }
}

/// The MTU less the IP and TCP headers.
fn max_segment_size(family: Family, mtu: u16) -> u16 {
    let headers = match family {
        Family::V4 => 40,
        Family::V6 => 60,
    };
    mtu.saturating_sub(headers)
}

/// Remembers the sources of the tunnel packets that no chain has dropped.
fn record_senders(batch: &mut Batch, port: u16) {
    batch.add_chain(ACCEPTED, ChainType::Filter, LocalIn, AFTER_ALL_FILTERS);
    for family in [Family::V4, Family::V6] {
        let set = shared_set(SENDERS, family);
        batch.add_dynamic_set(&set, KeyType::address(family), SENDER_LIFETIME);
        batch.add_rule(ACCEPTED, [to_tunnel_port(family, port), update_set(&set, Field::Source(family))]);
    }
}

fn to_tunnel_port(family: Family, port: u16) -> Statement {
    [Field::Protocol.is(&[IPPROTO_UDP]), Field::DestinationPort.is(&port.to_be_bytes()), family.matches()].concat()
}

fn from_tunnel() -> Statement {
    Field::InputName.is(&interface_name())
}

fn into_tunnel() -> Statement {
    Field::OutputName.is(&interface_name())
}

fn interface_name() -> Vec<u8> {
    NAME.bytes().chain(std::iter::repeat(0)).take(libc::IFNAMSIZ).collect()
}

/// Adds what the selectors of all policies share.
fn add_shared(batch: &mut Batch, plan: &Plan) {
    if plan.has_ipvs {
        batch.add_chain(IPVS, ChainType::Filter, PreRouting, AFTER_DNAT - 1);
    }
    for family in [Family::V4, Family::V6] {
        add_networks(batch, &shared_set("exempt", family), family, &plan.exempt);
        add_networks(batch, &shared_set("cluster", family), family, &plan.cluster);
    }
}

fn shared_set(name: &str, family: Family) -> String {
    format!("{name}{}", if family == Family::V4 { 4 } else { 6 })
}

/// Adds a policy's sets, and returns the matches for its connections. They apply after DNAT.
///
/// `number` is the suffix of the set names. With a `lifetime`, the pods expire from their set.
fn add_selector<'a>(
    batch: &mut Batch,
    plan: &Plan,
    mask: MarkMask,
    number: usize,
    policy: &Policy,
    pods: impl Iterator<Item = &'a IpAddr>,
    lifetime: Option<Duration>,
) -> Statement {
    let family = Family::of(policy.address);
    let name = |set: &str| format!("{set}{number}");
    let destination = Field::Destination(family);

    add_addresses(batch, &name("pods"), family, pods, lifetime);
    let mut matches = vec![
        Field::Direction.is(&[IP_CT_DIR_ORIGINAL]),
        family.matches(),
        in_set(&[Field::OriginalSource(family)], &name("pods")),
        not_in_set(destination, &shared_set("exempt", family)),
    ];

    if !policy.includes_cluster {
        matches.extend([Field::Status.lacks(DNAT), not_in_set(destination, &shared_set("cluster", family))]);
        if plan.has_ipvs {
            matches.push(exclude_ipvs(batch, mask, family, &name("pods")));
        }
    }

    if !policy.allowed.is_empty() {
        add_networks(batch, &name("allowed"), family, &policy.allowed);
        matches.push(in_set(&[destination], &name("allowed")));
    }
    if !policy.denied.is_empty() {
        add_networks(batch, &name("denied"), family, &policy.denied);
        matches.push(not_in_set(destination, &name("denied")));
    }
    if !policy.ports.is_empty() {
        add_ports(batch, &name("ports"), policy);
        matches.push(in_set(&[Field::Protocol, Field::DestinationPort], &name("ports")));
    }

    matches.concat()
}

/// Marks the packets that `pods` send to this node, and returns the match for all others.
///
/// IPVS binds Service addresses to the node and translates them after routing, without the DNAT status. Before routing
/// such a packet is known by its local destination, and afterwards only by this mark.
fn exclude_ipvs(batch: &mut Batch, mask: MarkMask, family: Family, pods: &str) -> Statement {
    let mark = mask.egress(EgressMark::ToService);
    let rule = [
        Field::InputName.is_not(&interface_name()),
        Field::Direction.is(&[IP_CT_DIR_ORIGINAL]),
        family.matches(),
        in_set(&[Field::OriginalSource(family)], pods),
        is_for_this_host(),
        Packet.set(mark),
    ];
    batch.add_rule(IPVS, rule);
    Packet.is_not(mark)
}

fn add_addresses<'a>(
    batch: &mut Batch,
    name: &str,
    family: Family,
    addresses: impl Iterator<Item = &'a IpAddr>,
    lifetime: Option<Duration>,
) {
    let keys: Vec<_> = addresses.copied().filter(|address| Family::of(*address) == family).map(octets).collect();
    batch.add_expiring_set(name, KeyType::address(family), &keys, lifetime);
}

fn add_networks(batch: &mut Batch, name: &str, family: Family, networks: &BTreeSet<IpNetwork>) {
    batch.add_interval_set(name, KeyType::address(family), &intervals(family, networks));
}

fn add_ports(batch: &mut Batch, name: &str, policy: &Policy) {
    let key_type = KeyType { datatype: (TYPE_INET_PROTOCOL << TYPE_BITS) | TYPE_INET_SERVICE, length: 8 };
    let keys: Vec<_> = policy.ports.iter().map(|&(protocol, port)| port_key(protocol, port)).collect();
    batch.add_set(name, key_type, &keys);
}

/// Each part of a concatenated key is padded to four octets.
fn port_key(protocol: u8, port: u16) -> Vec<u8> {
    let [high, low] = port.to_be_bytes();
    vec![protocol, 0, 0, 0, high, low, 0, 0]
}

/// The first address of each range, and the one after its last unless it ends the address space. The kernel rejects
/// overlapping ranges, so they are merged.
fn intervals(family: Family, networks: &BTreeSet<IpNetwork>) -> Vec<(Vec<u8>, Option<Vec<u8>>)> {
    let of_family = networks.iter().filter(|network| Family::of(network.ip()) == family);
    let ranges: BTreeSet<(u128, u128)> = of_family.copied().map(address_range).collect();

    let mut intervals = Vec::new();
    for (first, last) in merge_ranges(ranges) {
        let Some(start) = address_key(family, first) else { continue };
        let end = last.checked_add(1).and_then(|next| address_key(family, next));
        intervals.push((start, end));
    }
    intervals
}

/// The first and the last address of a network.
fn address_range(network: IpNetwork) -> (u128, u128) {
    match network {
        IpNetwork::V4(v4) => (u128::from(v4.network().to_bits()), u128::from(v4.broadcast().to_bits())),
        IpNetwork::V6(v6) => (v6.network().to_bits(), v6.broadcast().to_bits()),
    }
}

/// Joins the ranges that overlap or are adjacent.
fn merge_ranges(ranges: BTreeSet<(u128, u128)>) -> Vec<(u128, u128)> {
    let mut merged: Vec<(u128, u128)> = Vec::new();
    for (first, last) in ranges {
        match merged.last_mut() {
            Some((_, end)) if first <= end.saturating_add(1) => *end = last.max(*end),
            _ => merged.push((first, last)),
        }
    }
    merged
}

/// The octets of an address, or `None` if `number` is beyond the address space.
fn address_key(family: Family, number: u128) -> Option<Vec<u8>> {
    match family {
        Family::V4 => u32::try_from(number).ok().map(|number| number.to_be_bytes().to_vec()),
        Family::V6 => Some(number.to_be_bytes().to_vec()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_and_adjacent_networks_become_one_interval() {
        let networks = ["10.0.1.7/24", "10.0.0.0/24", "10.0.0.9/32", "10.0.3.1/32", "224.0.0.0/3", "::/0", "fd00::/8"];
        let networks = networks.map(|text| text.parse().unwrap()).into();
        let expected = [
            (vec![10, 0, 0, 0], Some(vec![10, 0, 2, 0])),
            (vec![10, 0, 3, 1], Some(vec![10, 0, 3, 2])),
            (vec![224, 0, 0, 0], None),
        ];
        assert_eq!(intervals(Family::V4, &networks), expected);
        assert_eq!(intervals(Family::V6, &networks), [(vec![0; 16], None)]);
    }
}
