//! The egress guard, and the removal of tables that outlive their process.
//!
//! The translating table disappears with the process, after which the pods' packets would leave with the node's
//! address. The guard is a second table that stays and drops them.

use std::io;

use netlink_packet_netfilter::NetfilterProtoFamily;
use netlink_packet_netfilter::nftables::InetHookNumber::{PostRouting, PreRouting};

use super::selector::{SelectorBuilder, Table};
use super::{POSTROUTING, PREROUTING, from_tunnel, into_tunnel};
use crate::host::net::egress::{NAME, Plan};
use crate::host::net::firewall::batch::{Batch, ChainType};
use crate::host::net::firewall::expr::Mark::Packet;
use crate::host::net::firewall::expr::{Field, octets, verdict};
use crate::host::net::firewall::{AFTER_DNAT, Firewall};
use crate::host::net::fwmark::{EgressMark, MarkMask};
use crate::host::net::ip_version::IpVersion;
use crate::host::net::step::ignore_missing;

/// Runs after all source NAT, so that it sees the address with which a packet leaves.
const AFTER_SNAT: i32 = libc::NF_IP_PRI_NAT_SRC + 10;

impl Firewall {
    /// Replaces the guard. It drops what would leave with another address than the Service's, and what comes out of the
    /// tunnel without having been admitted. No socket owns the table, so its pods expire instead.
    pub(in crate::host::net) fn guard_egress(plan: &Plan, mask: MarkMask) -> io::Result<()> {
        let mut batch = Batch::begin(NAME);
        // Adding the table first lets the deletion succeed whether or not it exists.
        batch.add_persistent_table();
        batch.delete_table();
        batch.add_persistent_table();
        let selectors = SelectorBuilder::new(&mut batch, plan, mask, Table::Guard);

        // Runs just after the chain of `add_steering_rules`, which marks the admitted packets.
        batch.add_chain(PREROUTING, ChainType::Filter, PreRouting, AFTER_DNAT + 1);
        let is_not_admitted = Packet.is_not(mask.egress(EgressMark::Admitted));
        batch.add_rule(PREROUTING, [from_tunnel(), is_not_admitted, verdict(libc::NF_DROP)]);

        batch.add_chain(POSTROUTING, ChainType::Filter, PostRouting, AFTER_SNAT);
        batch.add_rule(POSTROUTING, [into_tunnel(), verdict(libc::NF_ACCEPT)]);
        for (number, policy) in plan.policies.iter().enumerate().filter(|(_, policy)| policy.is_guarded) {
            let selector = selectors.add(&mut batch, number, policy);
            let is_leak = Field::Source(IpVersion::of(policy.address)).is_not(&octets(policy.address));
            batch.add_rule(POSTROUTING, [selector.matches, is_leak, verdict(libc::NF_DROP)]);
        }

        Self::new()?.commit(batch)
    }

    pub(in crate::host::net) fn remove_egress_guard() -> io::Result<()> {
        Self::remove_table(NetfilterProtoFamily::Inet, NAME)
    }

    /// Removes kube-vip's egress tables, whose names start with `prefix`.
    pub(in crate::host::net) fn remove_kube_vip_tables(prefix: &str) -> io::Result<()> {
        Self::remove_table(NetfilterProtoFamily::IPv4, &format!("{prefix}_v4"))?;
        Self::remove_table(NetfilterProtoFamily::IPv6, &format!("{prefix}_v6"))
    }

    fn remove_table(family: NetfilterProtoFamily, name: &str) -> io::Result<()> {
        let mut batch = Batch::begin_in(family, name);
        batch.delete_table();
        ignore_missing(Self::new()?.commit(batch))
    }
}
