//! The contents of the tables that a [`Keeper`](super::Keeper) maintains, and the edit from one version to the next.

use std::net::IpAddr;

use super::batch::Batch;
use super::unbound::{self, LoopLinks, Pings};
use super::{Allowed, rules};
use crate::base::keyed::Set;

/// The contents of one table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Ruleset {
    /// Drops all traffic to the listed addresses except ICMP, the listed ports and, optionally, replies.
    PortFilter {
        allowed: Set<Allowed>,
        accepts_replies: bool,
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
            Self::PortFilter { allowed, accepts_replies } => {
                rules::port_filter(batch, &allowed.iter().copied().collect(), *accepts_replies);
            }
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
            (
                Self::PortFilter { allowed: old, accepts_replies: accepted_replies },
                Self::PortFilter { allowed: new, accepts_replies },
            ) if accepted_replies == accepts_replies => rules::edit_port_filter(&mut batch, old, new),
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
