//! The nftables tables that translate, forward and guard egress connections.
//!
//! On the node that owns an address, SNAT gives it to the selected connections. A *guarded* policy's connections must
//! not leave with any other address, so other nodes mark them for the tunnel to the owner, or drop them.
//!
//! The translating table disappears with the process, after which the pods' packets would leave with the node's
//! address. The guard is a second table that stays and drops them. Tables that outlive their process are removed here
//! too.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use netlink_packet_netfilter::NetfilterProtoFamily;
use netlink_packet_netfilter::nftables::InetHookNumber::{Forward, LocalIn, PostRouting, PreRouting};
use rtnetlink::sys::protocols::NETLINK_NETFILTER;

use super::batch::{Batch, ChainType, KeyType, element_lookup};
use super::expr::Mark::Packet;
use super::expr::{
    Field, INVALID, IP_CT_DIR_ORIGINAL, IPPROTO_TCP, NEW, Statement, TCP_ACK, clamp_mss, has_state, in_family, in_set,
    is_for_this_host, not_in_set, octets, padded_name, snat_to, snat_to_itself, update_set, verdict,
};
use super::port_filter::accept_allowed_ports;
use super::sets::{add_addresses, add_networks, add_ports, family_set_name};
use super::tunnel::{ACCEPTED, add_gate_chains, admit, drop_forwarded, to_tunnel_port};
use super::{AFTER_DNAT, Allowed, Firewall, POSTROUTING, PREROUTING};
use crate::net::egress::{GUARD_LIFETIME, NAME, Plan, Policy, Route, SENDER_LIFETIME};
use crate::net::fwmark::{EgressMark, MarkMask};
use crate::net::netlink::Socket;
use vipcast_base::ip_version::IpVersion;

/// The first NAT chain that translates a connection wins, and CNI plugins masquerade at the standard priority.
const BEFORE_MASQUERADING: i32 = libc::NF_IP_PRI_NAT_SRC - 10;
/// Runs after all source NAT, so that it sees the address with which a packet leaves.
const AFTER_SNAT: i32 = libc::NF_IP_PRI_NAT_SRC + 10;
/// `IPS_DST_NAT`: the conntrack status bit of a connection whose destination was translated.
pub(super) const DNAT: u32 = 0x20;

// The names of the chains that only this table has.
const INPUT: &str = "input";
const FORWARD: &str = "forward";
/// The sets of nodes whose tunnel packets have recently arrived.
const SENDERS: &str = "senders";
/// The sets of destinations that are never translated.
const EXEMPT: &str = "exempt";
/// The sets of pod and Service networks.
const CLUSTER: &str = "cluster";

/// The chain that marks the packets that IPVS may handle.
const IPVS: &str = "ipvs";

impl Firewall {
    /// Translates, marks or drops the connections of the plan's pods. `mtu` is that of the tunnel.
    pub(in crate::net) fn translate_egress(&mut self, plan: &Plan, mask: MarkMask, mtu: u16) -> io::Result<()> {
        self.replace(|batch| {
            let selectors = SelectorBuilder::new(batch, plan, mask, Table::Translation);
            batch.add_chain(POSTROUTING, ChainType::Nat, PostRouting, BEFORE_MASQUERADING);

            let mut guarded_selectors = Vec::new();
            for (number, policy) in plan.policies.iter().enumerate().filter(|(_, policy)| policy.has_rules()) {
                let selector = selectors.add(batch, number, policy);
                if policy.route == Route::Here {
                    batch.add_rule(POSTROUTING, [selector.matches.clone(), snat_to(policy.address)]);
                }
                if policy.is_guarded {
                    guarded_selectors.push(selector);
                }
            }

            // Guarded connections are dropped even if another process has the tunnel.
            if plan.tunnel_port.is_some() || !guarded_selectors.is_empty() {
                add_steering_rules(batch, mask, &guarded_selectors, plan);
            }
            if let Some(port) = plan.tunnel_port {
                protect_tunnel(batch, &plan.nodes, port, mtu);
                admit_senders(batch, port);
            }
        })
    }

    /// Whether a tunnel packet from one of these addresses has passed the host's firewall within [`SENDER_LIFETIME`].
    pub(in crate::net) fn has_tunnel_sender(&self, addresses: &[IpAddr]) -> io::Result<bool> {
        let mut socket = Socket::open(NETLINK_NETFILTER)?;
        for address in addresses {
            let lookup =
                element_lookup(&self.name, &family_set_name(SENDERS, IpVersion::of(*address)), &octets(*address));
            match socket.execute(lookup) {
                Ok(()) => return Ok(true),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok(false)
    }

    /// Sends a rule with the expressions that egress depends on, in a transaction that is never committed.
    pub(in crate::net) fn check_egress() -> io::Result<()> {
        let firewall = Self::new()?;
        let mut batch = Batch::begin(&firewall.name);
        batch.add_table();
        batch.add_chain(POSTROUTING, ChainType::Nat, PostRouting, BEFORE_MASQUERADING);
        batch.add_rule(POSTROUTING, [Field::Status.lacks(DNAT), snat_to_itself(IpVersion::V4)]);
        firewall.socket.send(&batch.dry_run())?;
        firewall.drain_replies()
    }

    /// Replaces the guard. It drops what would leave with another address than the Service's, and what comes out of the
    /// tunnel without having been admitted. No socket owns the table, so its pods expire instead.
    pub(in crate::net) fn guard_egress(plan: &Plan, mask: MarkMask) -> io::Result<()> {
        Self::replace_persistent(NAME, |batch| add_guard(batch, plan, mask))
    }

    pub(in crate::net) fn remove_egress_guard() -> io::Result<()> {
        Self::remove_table(NetfilterProtoFamily::Inet, NAME)
    }

    /// Removes kube-vip's egress tables, whose names start with `prefix`.
    pub(in crate::net) fn remove_kube_vip_tables(prefix: &str) -> io::Result<()> {
        Self::remove_table(NetfilterProtoFamily::IPv4, &format!("{prefix}_v4"))?;
        Self::remove_table(NetfilterProtoFamily::IPv6, &format!("{prefix}_v6"))
    }
}

pub(super) fn add_guard(batch: &mut Batch, plan: &Plan, mask: MarkMask) {
    let selectors = SelectorBuilder::new(batch, plan, mask, Table::Guard);

    // Runs just after the chain of `add_steering_rules`, which marks the admitted packets.
    batch.add_chain(PREROUTING, ChainType::Filter, PreRouting, AFTER_DNAT + 1);
    let is_not_admitted = Packet.is_not(mask.egress(EgressMark::Admitted));
    batch.add_rule(PREROUTING, [from_tunnel(), is_not_admitted, verdict(libc::NF_DROP)]);

    batch.add_chain(POSTROUTING, ChainType::Filter, PostRouting, AFTER_SNAT);
    batch.add_rule(POSTROUTING, [into_tunnel(), verdict(libc::NF_ACCEPT)]);
    for (number, policy) in plan.policies.iter().enumerate().filter(|(_, policy)| policy.is_guarded) {
        let selector = selectors.add(batch, number, policy);
        let is_leak = Field::Source(IpVersion::of(policy.address)).is_not(&octets(policy.address));
        batch.add_rule(POSTROUTING, [selector.matches, is_leak, verdict(libc::NF_DROP)]);
    }
    drop_early_replies(batch, plan);
}

/// Drops the TCP segments for an egress address that conntrack cannot translate.
///
/// A new owner learns a connection from the pod's next segment. If the server's arrives first, the kernel would answer
/// it with a reset. The clients of a Service need that reset, so its ports are left out.
fn drop_early_replies(batch: &mut Batch, plan: &Plan) {
    batch.add_chain(INPUT, ChainType::Filter, LocalIn, libc::NF_IP_PRI_FILTER);
    for family in IpVersion::ALL {
        let addresses = &family_set_name("egress", family);
        add_addresses(batch, addresses, family, plan.service_ports.keys(), Some(GUARD_LIFETIME));
        accept_allowed_ports(batch, INPUT, "served", family, &service_destinations(plan));
        let rule = [
            in_family(family),
            in_set(&[Field::Destination(family)], addresses),
            Field::Protocol.is(&[IPPROTO_TCP]),
            Field::TcpFlags.has_any(&[TCP_ACK]),
            has_state(NEW | INVALID),
            verdict(libc::NF_DROP),
        ];
        batch.add_rule(INPUT, rule);
    }
}

fn service_destinations(plan: &Plan) -> BTreeSet<Allowed> {
    let mut destinations = BTreeSet::new();
    for (&address, ports) in &plan.service_ports {
        destinations.extend(ports.iter().map(|&(protocol, port)| Allowed { address, protocol, port }));
    }
    destinations
}

/// Admits the expected packets from the tunnel, and marks those that have to enter it.
fn add_steering_rules(batch: &mut Batch, mask: MarkMask, guarded_selectors: &[Selector<'_>], plan: &Plan) {
    batch.add_chain(PREROUTING, ChainType::Filter, PreRouting, AFTER_DNAT);

    // These rules come last, so that no packet from the tunnel reaches them.
    let mut outbound_rules = Vec::new();
    for selector in guarded_selectors {
        let policy = selector.policy;
        let family = IpVersion::of(policy.address);
        match policy.route {
            // Local pods need only SNAT.
            Route::Here if policy.remote_pods.is_empty() => {}
            // The owner admits the requests of remote pods, and sends their replies back.
            Route::Here => {
                let set = selector.set_name("remote");
                add_addresses(batch, &set, family, policy.remote_pods.keys(), None);
                batch.add_rule(
                    PREROUTING,
                    [from_tunnel(), selector.matches.clone(), mark_and_accept(mask, EgressMark::Admitted)],
                );
                let is_translated = Field::TranslatedSource(family).is(&octets(policy.address));
                outbound_rules.push(
                    [is_reply_to(family, &set), is_translated, mark_and_accept(mask, EgressMark::ToPod)].concat(),
                );
            }
            // A pod's node admits the replies, and sends the requests to the owner.
            Route::Via(_) => {
                let is_reply = is_reply_to(family, &selector.pods_set());
                batch.add_rule(PREROUTING, [from_tunnel(), is_reply, mark_and_accept(mask, EgressMark::Admitted)]);
                outbound_rules.push([selector.matches.clone(), mark_and_accept(mask, EgressMark::ToOwner)].concat());
            }
            // Without a path to an owner, the packets would leave with the node's address.
            Route::Elsewhere | Route::Nowhere => {
                outbound_rules.push([selector.matches.clone(), verdict(libc::NF_DROP)].concat())
            }
        }
    }

    // Nothing else may come out of the tunnel.
    if plan.tunnel_port.is_some() {
        batch.add_rule(PREROUTING, [from_tunnel(), verdict(libc::NF_DROP)]);
    }
    for rule in outbound_rules {
        batch.add_rule(PREROUTING, [rule]);
    }
}

fn mark_and_accept(mask: MarkMask, mark: EgressMark) -> Statement {
    [Packet.set(mask.egress(mark)), verdict(libc::NF_ACCEPT)].concat()
}

/// Matches the replies on connections that were opened by an address in `set`.
fn is_reply_to(family: IpVersion, set: &str) -> Statement {
    let is_reply = Field::Direction.is_not(&[IP_CT_DIR_ORIGINAL]);
    [is_reply, in_family(family), in_set(&[Field::OriginalSource(family)], set)].concat()
}

/// Restricts the tunnel to nodes, keeps the CNI plugin from masquerading inside it, and fits TCP segments into it.
fn protect_tunnel(batch: &mut Batch, nodes: &BTreeSet<IpAddr>, port: u16, mtu: u16) {
    batch.add_chain(INPUT, ChainType::Filter, LocalIn, libc::NF_IP_PRI_FILTER);
    batch.add_chain(FORWARD, ChainType::Filter, Forward, libc::NF_IP_PRI_MANGLE);

    for family in IpVersion::ALL {
        let set = &family_set_name("nodes", family);
        add_addresses(batch, set, family, nodes.iter(), None);
        let is_tunnel = to_tunnel_port(family, port);

        // Masquerading would give a pod's packet the address of a node. Its own node can drop only those to other
        // nodes' addresses, so the tunnel must not be reachable at any other address, such as a VIP.
        for field in [Field::Source(family), Field::Destination(family)] {
            batch.add_rule(INPUT, [is_tunnel.clone(), not_in_set(field, set), verdict(libc::NF_DROP)]);
        }

        batch.add_rule(FORWARD, [drop_forwarded(family, port, set)]);
        batch.add_rule(FORWARD, [into_tunnel(), in_family(family), clamp_mss(max_segment_size(family, mtu))]);
        batch.add_rule(POSTROUTING, [into_tunnel(), in_family(family), snat_to_itself(family)]);
    }
}

/// The MTU less the IP and TCP headers.
fn max_segment_size(family: IpVersion, mtu: u16) -> u16 {
    const TCP_HEADER: u16 = 20;
    mtu.saturating_sub(family.header_length() + TCP_HEADER)
}

/// Admits the tunnel packets that no chain has dropped, and remembers their sources.
fn admit_senders(batch: &mut Batch, port: u16) {
    add_gate_chains(batch, NAME);
    for family in IpVersion::ALL {
        let set = family_set_name(SENDERS, family);
        batch.add_dynamic_set(&set, KeyType::address(family), SENDER_LIFETIME);
        batch.add_rule(ACCEPTED, [to_tunnel_port(family, port), admit(), update_set(&set, &[Field::Source(family)])]);
    }
}

fn from_tunnel() -> Statement {
    Field::InputName.is_interface(NAME)
}

fn into_tunnel() -> Statement {
    Field::OutputName.is_interface(NAME)
}

/// Adds the selectors of one table.
///
/// A selector is the matches for the connections of a policy, and the sets that they refer to. The translating table
/// and the guard need the same matches, but sets cannot be shared between tables.
struct SelectorBuilder<'a> {
    plan: &'a Plan,
    mask: MarkMask,
    table: Table,
}

impl<'a> SelectorBuilder<'a> {
    /// Adds what the selectors of all policies share.
    fn new(batch: &mut Batch, plan: &'a Plan, mask: MarkMask, table: Table) -> Self {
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
    fn add(&self, batch: &mut Batch, number: usize, policy: &'a Policy) -> Selector<'a> {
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
            in_family(family),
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

/// The connections of one policy.
struct Selector<'a> {
    /// The policy's position in the plan, which is the suffix of its set names.
    number: usize,
    policy: &'a Policy,
    /// The matches that select the connections. They are valid in any chain that runs after DNAT.
    matches: Statement,
}

impl Selector<'_> {
    /// The name of the set with the selected pods.
    fn pods_set(&self) -> String {
        self.set_name("pods")
    }

    fn set_name(&self, prefix: &str) -> String {
        format!("{prefix}{}", self.number)
    }
}

/// The table that a selector is for.
#[derive(Clone, Copy)]
enum Table {
    /// Selects local and forwarded pods.
    Translation,
    /// Selects local pods, which expire after [`GUARD_LIFETIME`].
    Guard,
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
        in_family(family),
        in_set(&[Field::OriginalSource(family)], pods),
        is_for_this_host(),
        Packet.set(mark),
    ];
    batch.add_rule(IPVS, rule);
    Packet.is_not(mark)
}
