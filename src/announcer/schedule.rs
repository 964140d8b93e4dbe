//! The rules for what to advertise, bind and unbind, given the desired and the observed state. Performs no I/O.
//!
//! The reconciler applies [`directive`] to one VIP at a time. [`plan_directives`] and [`steps`] evaluate all VIPs at
//! once, for the released Rust API and as the reference in the reconciler's property test.

use super::backend::{Directive, Directives};
use crate::base::keyed::{Map, Set};
use crate::base::vip::{DesiredVip, Facts, Leftovers, Vip, VipSet};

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

/// What [`BoundAddresses`] says about one VIP.
#[derive(Clone, Copy, Debug)]
pub(super) struct AddressState {
    pub(super) is_bound: bool,
    pub(super) is_leftover: bool,
}

impl AddressState {
    /// Whether this process has bound and verified the VIP.
    pub(super) const fn is_ours(self) -> bool {
        self.is_bound && !self.is_leftover
    }

    /// Whether an unwanted address may be unbound, once it attracts no traffic.
    pub(super) const fn is_removable(self, directive: Option<&Directive>) -> bool {
        let is_protected = match directive {
            None => false,
            Some(Directive::KeepLeftover) => self.is_leftover,
            Some(Directive::HandsOff | Directive::Announce(_)) => true,
        };
        self.is_bound && !is_protected
    }
}

/// The addresses to bind and unbind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Steps {
    /// VIPs to bind. They are advertised afterwards.
    pub bind: Vec<Vip>,
    /// VIPs to unbind: unwanted and no longer attracting traffic.
    pub unbind: Vec<Vip>,
}

/// The directive for one VIP. A VIP that needs binding is advertised only after this process has bound it.
pub(super) fn directive(
    facts: &Facts,
    vip: Vip,
    desired: Option<&DesiredVip>,
    address: AddressState,
) -> Option<Directive> {
    if facts.claims_of(vip).next().is_none() {
        // An unclaimed leftover may belong to a Service that is not listed yet.
        let may_be_claimed = facts.is_incomplete && address.is_leftover;
        return if may_be_claimed { Some(Directive::KeepLeftover) } else { None };
    }

    let has_leftover_policy = |leftovers| facts.claims_of(vip).any(|claim| facts.leftovers(claim) == leftovers);
    match desired {
        Some(announced @ DesiredVip::Announce(announcement)) if !announced.is_bound() || address.is_ours() => {
            Some(Directive::Announce(announcement.clone()))
        }
        // The VIP has yet to be bound, or is bound only for bootstrap.
        Some(DesiredVip::Announce(_) | DesiredVip::Bind { .. }) => Some(Directive::HandsOff),
        // Of two claims for one VIP, the less disruptive directive wins.
        None if has_leftover_policy(Leftovers::Foreign) => Some(Directive::HandsOff),
        None if has_leftover_policy(Leftovers::Keep) => Some(Directive::KeepLeftover),
        None => None,
    }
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
    let missing = desired.keys().filter(|vip| !addresses.state(vip).is_ours());
    let bind = missing.copied().collect();

    // Withdraw first, unbind last: traffic that still arrives must be served.
    let undesired = addresses.bound.iter().copied().filter(|vip| !desired.contains_key(vip));
    let unused = undesired.filter(|vip| !outstanding.contains(vip));
    let unbind = unused.filter(|vip| addresses.state(vip).is_removable(directives.vips.get(vip))).collect();
    Steps { bind, unbind }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::time::{Instant, Until};
    use crate::base::vip::{Announcement, Claim, Grant, Interface, Nodes, Preference, Tenure};

    const NOW: Instant = Instant::from_boot(std::time::Duration::ZERO);

    fn vip(last: u8) -> Vip {
        Vip::new([192, 0, 2, last].into())
    }

    fn facts(grant: Grant) -> Facts {
        let claims = [1, 2].map(|last| Claim::new(vip(last), Nodes::Healthy)).to_vec();
        Facts { control_plane: claims.into(), grants: [(Nodes::Healthy, grant)].into(), ..Facts::default() }
    }

    fn advertise() -> Grant {
        Grant::Advertise {
            until: Until::Forever,
            term: None,
            tenure: Tenure::Settled,
            preference: Preference::default(),
        }
    }

    fn announce() -> Directive {
        Directive::Announce(Announcement::new(Until::Forever).into())
    }

    /// The directives and steps, given the bound, leftover and outstanding VIPs.
    fn plan(grant: Grant, bound: &[u8], leftover: &[u8], outstanding: &[u8]) -> (Vec<(Vip, Directive)>, Steps) {
        plan_for(&facts(grant), bound, leftover, outstanding)
    }

    fn plan_for(facts: &Facts, bound: &[u8], leftover: &[u8], outstanding: &[u8]) -> (Vec<(Vip, Directive)>, Steps) {
        let set = |all: &[u8]| all.iter().copied().map(vip).collect::<Set<Vip>>();
        let addresses = BoundAddresses { bound: set(bound), leftover: set(leftover) };
        let (mut wanted, _) = crate::base::vip::desired_of(facts, |_| true, NOW);
        let directives = plan_directives(facts, &wanted, &addresses);
        wanted.retain(|_, desired| desired.is_bound());
        let steps = steps(&wanted, &directives, &addresses, &set(outstanding));
        (directives.vips.into_iter().collect(), steps)
    }

    fn bind(vips: &[u8]) -> Steps {
        Steps { bind: vips.iter().copied().map(vip).collect(), unbind: Vec::new() }
    }

    fn unbind(vips: &[u8]) -> Steps {
        Steps { unbind: vips.iter().copied().map(vip).collect(), bind: Vec::new() }
    }

    #[test]
    fn nothing_is_announced_before_it_is_bound_by_this_process() {
        let mixed = vec![(vip(1), announce()), (vip(2), Directive::HandsOff)];
        assert_eq!(plan(advertise(), &[1], &[], &[]), (mixed.clone(), bind(&[2])));
        assert_eq!(plan(advertise(), &[1, 2], &[2], &[]), (mixed, bind(&[2])));
    }

    #[test]
    fn a_vip_without_an_interface_is_advertised_unbound() {
        let mut facts = facts(advertise());
        let mut claims = facts.control_plane.to_vec();
        claims[0].interface = Interface::None;
        facts.control_plane = claims.into();
        let unbound = Directive::Announce(
            Announcement { interface: Interface::None, ..Announcement::new(Until::Forever) }.into(),
        );
        assert_eq!(
            plan_for(&facts, &[], &[], &[]),
            (vec![(vip(1), unbound), (vip(2), Directive::HandsOff)], bind(&[2]))
        );
    }

    #[test]
    fn a_leftover_stays_until_all_claims_are_known() {
        let mut facts = facts(advertise());
        facts.is_incomplete = true;
        let all = vec![(vip(1), announce()), (vip(2), announce()), (vip(3), Directive::KeepLeftover)];
        assert_eq!(plan_for(&facts, &[1, 2, 3], &[3], &[]), (all.clone(), Steps::default()));
        facts.is_incomplete = false;
        assert_eq!(plan_for(&facts, &[1, 2, 3], &[3], &[]), (all[..2].to_vec(), unbind(&[3])));
    }

    #[test]
    fn a_bootstrap_vip_is_not_advertised() {
        let only = Grant::Bind { until: NOW + std::time::Duration::from_secs(1) };
        let left = vec![(vip(1), Directive::HandsOff), (vip(2), Directive::HandsOff)];
        assert_eq!(plan(only, &[1], &[], &[]), (left, bind(&[2])));
    }

    #[test]
    fn an_outstanding_vip_is_not_unbound() {
        let withdraw = Grant::Withdraw(Leftovers::Remove);
        assert_eq!(plan(withdraw, &[1, 2, 3], &[], &[1]), (vec![], unbind(&[2, 3])));
    }

    #[test]
    fn a_leftover_stays_until_another_node_serves_it_and_a_foreign_one_always() {
        let all = |directive: Directive| vec![(vip(1), directive.clone()), (vip(2), directive)];
        let withdraw = |leftovers| plan(Grant::Withdraw(leftovers), &[1, 2], &[1], &[]);
        assert_eq!(withdraw(Leftovers::Keep), (all(Directive::KeepLeftover), unbind(&[2])));
        assert_eq!(withdraw(Leftovers::Foreign), (all(Directive::HandsOff), Steps::default()));
        assert_eq!(withdraw(Leftovers::Remove), (vec![], unbind(&[1, 2])));
    }
}
