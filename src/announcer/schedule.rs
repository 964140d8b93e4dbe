//! Computes what to advertise, bind and unbind from the desired and observed state. Performs no I/O.

use std::collections::BTreeSet;

use super::backend::{Directive, Directives};
use crate::base::vip::{DesiredVip, Facts, Leftovers, Vip, VipSet};

/// The observed address state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BoundAddresses {
    /// VIPs known to be bound here.
    pub bound: BTreeSet<Vip>,
    /// Bound VIPs that a previous run left. They are bound again before they are advertised, and removed only when
    /// another node serves them.
    pub leftover: BTreeSet<Vip>,
}

impl BoundAddresses {
    /// Whether this process has bound and verified the VIP.
    pub(super) fn is_ours(&self, vip: &Vip) -> bool {
        self.bound.contains(vip) && !self.leftover.contains(vip)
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

/// Computes the backends' directives. A VIP that needs binding is advertised only after this process has bound it.
#[must_use]
pub fn plan_directives(facts: &Facts, wanted: &VipSet, addresses: &BoundAddresses) -> Directives {
    let mut directives = Directives::new();
    for claim in &facts.claims {
        let directive = match wanted.get(&claim.vip) {
            Some(desired @ DesiredVip::Announce(announcement))
                if !desired.is_bound() || addresses.is_ours(&claim.vip) =>
            {
                Directive::Announce(announcement.clone())
            }
            Some(DesiredVip::Announce(_) | DesiredVip::Bind { .. }) => Directive::HandsOff,
            None => match facts.leftovers(claim) {
                Leftovers::Remove => continue,
                Leftovers::Keep => Directive::KeepLeftover,
                Leftovers::Foreign => Directive::HandsOff,
            },
        };
        // Of two claims for one VIP, the less disruptive directive wins.
        if directive != Directive::KeepLeftover || !directives.contains_key(&claim.vip) {
            directives.insert(claim.vip, directive);
        }
    }

    // An unclaimed leftover may belong to a Service that is not listed yet.
    if facts.is_incomplete {
        let claimed: BTreeSet<Vip> = facts.claims.iter().map(|claim| claim.vip).collect();
        directives.extend(addresses.leftover.difference(&claimed).map(|vip| (*vip, Directive::KeepLeftover)));
    }
    directives
}

/// The steps from `addresses` to `wanted`. `outstanding` holds the VIPs that may still attract traffic.
#[must_use]
pub fn steps(
    wanted: &VipSet,
    directives: &Directives,
    addresses: &BoundAddresses,
    outstanding: &BTreeSet<Vip>,
) -> Steps {
    let is_removable = |vip: &&Vip| {
        // Withdraw first, unbind last: traffic that still arrives must be served.
        if wanted.contains_key(vip) || outstanding.contains(vip) {
            return false;
        }
        match directives.get(vip) {
            None => true,
            Some(Directive::KeepLeftover) => !addresses.leftover.contains(vip),
            Some(Directive::HandsOff | Directive::Announce(_)) => false,
        }
    };
    Steps {
        bind: wanted.keys().filter(|vip| !addresses.is_ours(vip)).copied().collect(),
        unbind: addresses.bound.iter().filter(is_removable).copied().collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::time::{Instant, Until};
    use crate::base::vip::{Announcement, Claim, Interface, Mandate, Nodes, Preference, Tenure};

    const NOW: Instant = Instant::from_boot(std::time::Duration::ZERO);

    fn vip(last: u8) -> Vip {
        Vip::new([192, 0, 2, last].into())
    }

    fn facts(mandate: Mandate) -> Facts {
        let claims = [1, 2].map(|last| Claim::new(vip(last), Nodes::Fit)).to_vec();
        Facts { claims, mandates: [(Nodes::Fit, mandate)].into(), ..Facts::default() }
    }

    fn speak() -> Mandate {
        Mandate::Speak { until: Until::Forever, term: None, tenure: Tenure::Settled, preference: Preference::default() }
    }

    fn announce() -> Directive {
        Directive::Announce(Announcement::new(Until::Forever))
    }

    /// The directives and steps, given the bound, leftover and outstanding VIPs.
    fn plan(mandate: Mandate, bound: &[u8], leftover: &[u8], outstanding: &[u8]) -> (Vec<(Vip, Directive)>, Steps) {
        plan_for(&facts(mandate), bound, leftover, outstanding)
    }

    fn plan_for(facts: &Facts, bound: &[u8], leftover: &[u8], outstanding: &[u8]) -> (Vec<(Vip, Directive)>, Steps) {
        let set = |all: &[u8]| all.iter().copied().map(vip).collect::<BTreeSet<Vip>>();
        let addresses = BoundAddresses { bound: set(bound), leftover: set(leftover) };
        let (mut wanted, _) = crate::base::vip::desired(facts, NOW);
        let directives = plan_directives(facts, &wanted, &addresses);
        wanted.retain(|_, desired| desired.is_bound());
        let steps = steps(&wanted, &directives, &addresses, &set(outstanding));
        (directives.into_iter().collect(), steps)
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
        assert_eq!(plan(speak(), &[1], &[], &[]), (mixed.clone(), bind(&[2])));
        assert_eq!(plan(speak(), &[1, 2], &[2], &[]), (mixed, bind(&[2])));
    }

    #[test]
    fn a_vip_without_an_interface_is_advertised_unbound() {
        let mut facts = facts(speak());
        facts.claims[0].interface = Interface::None;
        let unbound =
            Directive::Announce(Announcement { interface: Interface::None, ..Announcement::new(Until::Forever) });
        assert_eq!(
            plan_for(&facts, &[], &[], &[]),
            (vec![(vip(1), unbound), (vip(2), Directive::HandsOff)], bind(&[2]))
        );
    }

    #[test]
    fn a_leftover_stays_until_all_claims_are_known() {
        let mut facts = facts(speak());
        facts.is_incomplete = true;
        let all = vec![(vip(1), announce()), (vip(2), announce()), (vip(3), Directive::KeepLeftover)];
        assert_eq!(plan_for(&facts, &[1, 2, 3], &[3], &[]), (all.clone(), Steps::default()));
        facts.is_incomplete = false;
        assert_eq!(plan_for(&facts, &[1, 2, 3], &[3], &[]), (all[..2].to_vec(), unbind(&[3])));
    }

    #[test]
    fn a_bootstrap_vip_is_not_advertised() {
        let only = Mandate::Bind { until: NOW + std::time::Duration::from_secs(1) };
        let left = vec![(vip(1), Directive::HandsOff), (vip(2), Directive::HandsOff)];
        assert_eq!(plan(only, &[1], &[], &[]), (left, bind(&[2])));
    }

    #[test]
    fn an_outstanding_vip_is_not_unbound() {
        let silent = Mandate::Silent(Leftovers::Remove);
        assert_eq!(plan(silent, &[1, 2, 3], &[], &[1]), (vec![], unbind(&[2, 3])));
    }

    #[test]
    fn a_leftover_stays_until_another_node_serves_it_and_a_foreign_one_always() {
        let all = |directive: Directive| vec![(vip(1), directive.clone()), (vip(2), directive)];
        let silent = |leftovers| plan(Mandate::Silent(leftovers), &[1, 2], &[1], &[]);
        assert_eq!(silent(Leftovers::Keep), (all(Directive::KeepLeftover), unbind(&[2])));
        assert_eq!(silent(Leftovers::Foreign), (all(Directive::HandsOff), Steps::default()));
        assert_eq!(silent(Leftovers::Remove), (vec![], unbind(&[1, 2])));
    }
}
