//! Evaluates all VIPs at once, as the reference for the tests of the rules and of the reconciler.

use super::{AddressState, directive};
use crate::backend::Directives;
use vipcast_base::keyed::{Map, Set};
use vipcast_base::vip::{Facts, Vip, VipSet};

/// The observed address state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BoundAddresses {
    /// VIPs known to be bound here.
    pub(crate) bound: Set<Vip>,
    /// Bound VIPs that a previous run left. They are bound again before they are advertised, and removed only when
    /// another node serves them.
    pub(crate) leftover: Set<Vip>,
}

impl BoundAddresses {
    fn state(&self, vip: &Vip) -> AddressState {
        AddressState { is_bound: self.bound.contains(vip), is_leftover: self.leftover.contains(vip) }
    }
}

/// The addresses to bind and unbind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Steps {
    /// VIPs to bind. They are advertised afterwards.
    pub(crate) bind: Vec<Vip>,
    /// VIPs to unbind: unwanted and no longer attracting traffic.
    pub(crate) unbind: Vec<Vip>,
}

/// Computes the directives of all VIPs at once.
pub(crate) fn plan_directives(facts: &Facts, desired: &VipSet, addresses: &BoundAddresses) -> Directives {
    let mut vips = Map::new();
    for vip in facts.claims().map(|claim| claim.vip).chain(addresses.leftover.iter().copied()) {
        vips.put(vip, directive(facts, vip, desired.get(&vip), addresses.state(&vip)));
    }
    Directives { vips, deadlines: facts.deadlines(), ..Directives::default() }
}

/// The steps from `addresses` to `desired`. `outstanding` holds the VIPs that may still attract traffic.
pub(crate) fn steps(
    desired: &VipSet,
    directives: &Directives,
    addresses: &BoundAddresses,
    outstanding: &Set<Vip>,
) -> Steps {
    let bind = desired.keys().copied().filter(|vip| !addresses.state(vip).is_ours()).collect();

    // Withdraw first, unbind last: traffic that still arrives must be served.
    let mut unbind = Vec::new();
    for vip in &addresses.bound {
        let is_in_use = desired.contains_key(vip) || outstanding.contains(vip);
        if !is_in_use && addresses.state(vip).is_removable(directives.vips.get(vip)) {
            unbind.push(*vip);
        }
    }
    Steps { bind, unbind }
}
