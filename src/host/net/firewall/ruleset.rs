//! The contents of the tables that a [`Keeper`](super::Keeper) maintains, and the edit from one version to the next.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::batch::Batch;
use super::tunnel::add_tunnel_guard;
use super::unbound::{self, LoopLinks, Pings};
use super::{Allowed, port_filter, rules};
use vipcast_base::findings::Severity;
use vipcast_base::keyed::Set;

/// The contents of one table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ruleset {
    /// Drops all traffic to the listed addresses except ICMP, the listed ports and replies.
    PortFilter {
        allowed: Set<Allowed>,
        /// That of a failure to install it.
        severity: Severity,
    },
    /// Drops the packets that this node would forward to the tunnel `port` of the `nodes`.
    TunnelGuard {
        nodes: BTreeSet<IpAddr>,
        port: u16,
    },
    /// Drops the packets for `addresses` that both arrive and leave on `uplinks`. A translated packet has another
    /// destination by then. Other interfaces stay open, because pods may call another host that has the address, and
    /// some CNI plugins route a Service's traffic into their own.
    LoopGuard {
        addresses: Set<IpAddr>,
        uplinks: LoopLinks,
    },
    Ping(Pings),
    /// Redirects TCP connections for port `from` of `addresses` to the local port `to`.
    Redirect {
        addresses: Set<IpAddr>,
        from: u16,
        to: u16,
    },
    /// Makes the host firewall filter redirected connections by their original port `from` instead of `to`.
    ///
    /// It must not be updated: a packet in flight during a replacement could miss the second of its two rules.
    OriginalPort {
        from: u16,
        to: u16,
    },
}

impl Ruleset {
    /// Fills an empty table.
    pub(super) fn add_to(&self, batch: &mut Batch) {
        match self {
            Self::PortFilter { allowed, .. } => port_filter::add_rules(batch, allowed, None),
            Self::TunnelGuard { nodes, port } => add_tunnel_guard(batch, nodes, *port),
            Self::LoopGuard { addresses, uplinks } => unbound::add_loop_guard(batch, addresses, uplinks),
            Self::Ping(pings) => pings.add_to(batch),
            Self::Redirect { addresses, from, to } => {
                rules::redirect(batch, &addresses.iter().copied().collect(), *from, *to);
            }
            Self::OriginalPort { from, to } => rules::original_port(batch, *from, *to),
        }
    }

    /// The transaction that adds and deletes the set elements that differ from the `installed` ones. `None` if the
    /// rules differ too.
    pub(super) fn edit(&self, table: &str, installed: &Self) -> Option<Batch> {
        let mut batch = Batch::begin(table);
        match (installed, self) {
            (Self::PortFilter { allowed: old, .. }, Self::PortFilter { allowed: new, .. }) => {
                port_filter::edit_sets(&mut batch, old, new);
            }
            (Self::LoopGuard { addresses: old, uplinks: old_uplinks }, Self::LoopGuard { addresses: new, uplinks })
                if old_uplinks == uplinks =>
            {
                unbound::edit_loop_guard(&mut batch, old, new)
            }
            (Self::Ping(old), Self::Ping(new)) if new.has_rules_of(old) => new.edit(&mut batch, old),
            _ => return None,
        }
        Some(batch)
    }
}
