//! Computes what to advertise, bind and unbind.
//!
//! Preserves these parts of the released `vipcast::announce`. [`Order`] converts to the daemon's `Directive`, and
//! [`View`] to `BoundAddresses`.

use std::collections::{BTreeMap, BTreeSet};

use super::Steps;
use crate::announcer::{self, BoundAddresses, Directive, Directives};
use crate::compat::convert::Released;
use crate::compat::vip::{Announcement, Facts, Vip, VipSet};

/// The instruction for one VIP. A VIP without an order is withdrawn completely.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    /// Advertise the VIP.
    Announce(Announcement),
    /// Withdraw this process's advertisement. One from a previous run may stay, because no other owner is known.
    KeepLeftover,
    /// Do not advertise the VIP, and leave persistent state unchanged: the VIP is about to be bound, is bound only for
    /// bootstrap, or belongs to another process.
    HandsOff,
}

/// The instructions for all VIPs.
pub type Orders = BTreeMap<Vip, Order>;

impl Released for Order {
    type Internal = Directive;

    fn from_internal(internal: &Directive) -> Self {
        match internal {
            Directive::Announce(announcement) => Self::Announce(Announcement::from_internal(announcement)),
            Directive::KeepLeftover => Self::KeepLeftover,
            Directive::HandsOff => Self::HandsOff,
        }
    }

    fn to_internal(&self) -> Directive {
        match self {
            Self::Announce(announcement) => Directive::Announce(announcement.to_internal().into()),
            Self::KeepLeftover => Directive::KeepLeftover,
            Self::HandsOff => Directive::HandsOff,
        }
    }
}

/// Converts orders for a backend. Each order carries its own deadline, so the result has no shared ones.
pub(super) fn to_directives(orders: &Orders) -> Directives {
    Directives { vips: orders.to_internal(), ..Directives::default() }
}

/// Converts directives to orders. A deadline that several VIPs share is copied into each of their orders.
pub(super) fn from_directives(directives: &Directives) -> Orders {
    let mut orders = Orders::new();
    for (vip, mut directive) in directives.vips.clone() {
        if let Directive::Announce(announcement) = directive {
            directive = Directive::Announce(announcement.fixed(&directives.deadlines).into());
        }
        orders.insert(vip, Order::from_internal(&directive));
    }
    orders
}

/// The observed address state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct View {
    /// VIPs known to be bound here.
    pub bound: BTreeSet<Vip>,
    /// Bound VIPs that a previous run left. They are bound again before they are advertised, and removed only when
    /// another node serves them.
    pub leftover: BTreeSet<Vip>,
}

impl View {
    fn addresses(&self) -> BoundAddresses {
        BoundAddresses {
            bound: self.bound.iter().copied().collect(),
            leftover: self.leftover.iter().copied().collect(),
        }
    }
}

/// Computes the backends' orders. A VIP that needs binding is advertised only after this process has bound it.
#[must_use]
pub fn orders(facts: &Facts, wanted: &VipSet, view: &View) -> Orders {
    from_directives(&announcer::plan_directives(&facts.to_internal(), &wanted.to_internal(), &view.addresses()))
}

/// The steps from `view` to `wanted`. `outstanding` holds the VIPs that may still attract traffic.
#[must_use]
pub fn steps(wanted: &VipSet, orders: &Orders, view: &View, outstanding: &BTreeSet<Vip>) -> Steps {
    let outstanding = outstanding.iter().copied().collect();
    announcer::steps(&wanted.to_internal(), &to_directives(orders), &view.addresses(), &outstanding)
}
