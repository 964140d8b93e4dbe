//! The rules for what to advertise, bind and unbind, given the desired and the observed state. Performs no I/O.
//!
//! The reconciler applies [`directive`] to one VIP at a time.

#[cfg(test)]
pub(super) mod reference;

use super::backend::Directive;
use vipcast_base::vip::{DesiredVip, Facts, Leftovers, Vip};

/// Whether one VIP is bound, and by which run.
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
        // A VIP that needs no binding, because kube-proxy handles its traffic, is advertised at once.
        Some(desired @ DesiredVip::Announce(announcement)) if !desired.is_bound() || address.is_ours() => {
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

#[cfg(test)]
mod tests {
    use super::reference::{BoundAddresses, Steps, plan_directives, steps};
    use super::*;
    use vipcast_base::keyed::Set;
    use vipcast_base::time::{Instant, Until};
    use vipcast_base::vip::{Announcement, Claim, Grant, Interface, Nodes, Preference, Tenure};

    const NOW: Instant = Instant::from_boot(std::time::Duration::ZERO);

    fn vip(last: u8) -> Vip {
        Vip::new([192, 0, 2, last].into())
    }

    /// VIPs 1 and 2 are claimed under this grant.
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

    /// The state of the node. Each VIP is given by its last byte.
    #[derive(Clone, Copy, Default)]
    struct Observed {
        bound: &'static [u8],
        leftover: &'static [u8],
        outstanding: &'static [u8],
    }

    fn vip_set(last_bytes: &[u8]) -> Set<Vip> {
        last_bytes.iter().copied().map(vip).collect()
    }

    /// The directives and the steps.
    fn plan(facts: &Facts, observed: Observed) -> (Vec<(Vip, Directive)>, Steps) {
        let addresses = BoundAddresses { bound: vip_set(observed.bound), leftover: vip_set(observed.leftover) };
        let (mut desired, _) = vipcast_base::vip::desired_of(facts, |_| true, NOW);
        let directives = plan_directives(facts, &desired, &addresses);
        desired.retain(|_, desired| desired.is_bound());
        let steps = steps(&desired, &directives, &addresses, &vip_set(observed.outstanding));
        (directives.vips.into_iter().collect(), steps)
    }

    /// The same directive for both claimed VIPs.
    fn for_both(directive: Directive) -> Vec<(Vip, Directive)> {
        vec![(vip(1), directive.clone()), (vip(2), directive)]
    }

    fn bind(vips: &[u8]) -> Steps {
        Steps { bind: vips.iter().copied().map(vip).collect(), unbind: Vec::new() }
    }

    fn unbind(vips: &[u8]) -> Steps {
        Steps { unbind: vips.iter().copied().map(vip).collect(), bind: Vec::new() }
    }

    #[test]
    fn nothing_is_announced_before_it_is_bound_by_this_process() {
        let facts = facts(advertise());
        let expected = (vec![(vip(1), announce()), (vip(2), Directive::HandsOff)], bind(&[2]));
        assert_eq!(plan(&facts, Observed { bound: &[1], ..Observed::default() }), expected);
        assert_eq!(plan(&facts, Observed { bound: &[1, 2], leftover: &[2], outstanding: &[] }), expected);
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
            plan(&facts, Observed::default()),
            (vec![(vip(1), unbound), (vip(2), Directive::HandsOff)], bind(&[2]))
        );
    }

    #[test]
    fn a_leftover_stays_until_all_claims_are_known() {
        let mut facts = facts(advertise());
        facts.is_incomplete = true;
        let observed = Observed { bound: &[1, 2, 3], leftover: &[3], outstanding: &[] };
        let directives = vec![(vip(1), announce()), (vip(2), announce()), (vip(3), Directive::KeepLeftover)];
        assert_eq!(plan(&facts, observed), (directives, Steps::default()));
        facts.is_incomplete = false;
        assert_eq!(plan(&facts, observed), (for_both(announce()), unbind(&[3])));
    }

    #[test]
    fn a_bootstrap_vip_is_not_advertised() {
        let facts = facts(Grant::Bind { until: NOW + std::time::Duration::from_secs(1) });
        let observed = Observed { bound: &[1], ..Observed::default() };
        assert_eq!(plan(&facts, observed), (for_both(Directive::HandsOff), bind(&[2])));
    }

    #[test]
    fn an_outstanding_vip_is_not_unbound() {
        let observed = Observed { bound: &[1, 2, 3], leftover: &[], outstanding: &[1] };
        assert_eq!(plan(&facts(Grant::Withdraw(Leftovers::Remove)), observed), (vec![], unbind(&[2, 3])));
    }

    #[test]
    fn a_leftover_stays_until_another_node_serves_it_and_a_foreign_one_always() {
        let observed = Observed { bound: &[1, 2], leftover: &[1], outstanding: &[] };
        let withdraw = |leftovers| plan(&facts(Grant::Withdraw(leftovers)), observed);
        assert_eq!(withdraw(Leftovers::Keep), (for_both(Directive::KeepLeftover), unbind(&[2])));
        assert_eq!(withdraw(Leftovers::Foreign), (for_both(Directive::HandsOff), Steps::default()));
        assert_eq!(withdraw(Leftovers::Remove), (vec![], unbind(&[1, 2])));
    }
}
