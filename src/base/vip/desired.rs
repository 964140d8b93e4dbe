//! Computes the VIPs to bind and advertise from claims and election results.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Announcement, Claim, DesiredVip, Interface, Leftovers, Mandate, Nodes, Owner, Tenure, VipSet};
use crate::base::time::{Instant, Until};

/// The inputs that determine which VIPs are bound and advertised.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// The requested VIPs.
    pub claims: Vec<Claim>,
    /// This node's mandate in each election. A missing entry is unknown.
    pub mandates: BTreeMap<Nodes, Mandate>,
    /// Whether claims are still loading. Until they are complete, addresses from a previous run stay bound.
    pub is_incomplete: bool,
    /// Whether the process is shutting down, which overrides its mandates.
    pub is_leaving: bool,
}

/// How long before ownership expires the withdrawal starts. It covers one TCP retransmission (at least 200 ms on Linux)
/// or a delayed ACK. A session with an unacknowledged withdrawal is reset.
pub const WITHDRAW_LEAD: Duration = Duration::from_millis(250);

impl Facts {
    /// This node's mandate for claims served by `nodes`.
    #[must_use]
    pub fn mandate(&self, nodes: &Nodes) -> Mandate {
        match self.mandates.get(nodes).copied().unwrap_or(Mandate::UNKNOWN) {
            // The addresses belong to another process on this node, so they stay even during shutdown.
            Mandate::Silent(Leftovers::Foreign) => Mandate::Silent(Leftovers::Foreign),
            _ if self.is_leaving => Mandate::Silent(Leftovers::Remove),
            mandate => mandate,
        }
    }

    /// Replaces all claims of these owners, keeping the control plane's first. Returns whether anything changed.
    pub fn replace(&mut self, owners: fn(&Owner) -> bool, claims: Vec<Claim>) -> bool {
        if self.claims.iter().filter(|claim| owners(&claim.owner)).eq(&claims) {
            return false;
        }
        self.claims.retain(|claim| !owners(&claim.owner));
        let at = if owners(&Owner::ControlPlane) { 0 } else { self.claims.len() };
        self.claims.splice(at..at, claims);
        true
    }

    /// What to do with the claim's address if it is bound but not wanted.
    #[must_use]
    pub fn leftovers(&self, claim: &Claim) -> Leftovers {
        match self.mandate(&claim.nodes) {
            Mandate::Silent(leftovers) => leftovers,
            // The mandate has expired.
            Mandate::Speak { .. } | Mandate::Bind { .. } => Leftovers::Remove,
        }
    }
}

/// The VIPs to bind and advertise at `now`, and when that next changes. Of two claims for one address, the one that
/// expires later wins.
#[must_use]
pub fn desired(facts: &Facts, now: Instant) -> (VipSet, Option<Instant>) {
    desired_of(facts, |_| true, now)
}

/// Like [`desired`], for the claims of these owners only.
#[must_use]
pub fn desired_of(facts: &Facts, owners: fn(&Owner) -> bool, now: Instant) -> (VipSet, Option<Instant>) {
    let next = facts.mandates.values().filter_map(Mandate::end).filter(|end| now < *end).min();
    let mut wanted = VipSet::new();
    for claim in facts.claims.iter().filter(|claim| owners(&claim.owner)) {
        let Some(wish) = facts.mandate(&claim.nodes).wish(claim, now) else { continue };
        if wanted.get(&claim.vip).is_none_or(|known| known.rank() < wish.rank()) {
            wanted.insert(claim.vip, wish);
        }
    }
    (wanted, next)
}

impl DesiredVip {
    /// When ownership expires.
    #[must_use]
    pub const fn until(&self) -> Until {
        match self {
            Self::Bind { until } => Until::At(*until),
            Self::Announce(Announcement { until, .. }) => *until,
        }
    }

    /// The interface to bind on.
    #[must_use]
    pub const fn interface(&self) -> &Interface {
        match self {
            Self::Bind { .. } => &Interface::Usual,
            Self::Announce(Announcement { interface, .. }) => interface,
        }
    }

    /// Whether it is to be bound here.
    #[must_use]
    pub fn is_bound(&self) -> bool {
        *self.interface() != Interface::None
    }

    /// Orders by whether the VIP is advertised, then by expiry.
    const fn rank(&self) -> (bool, Until) {
        (matches!(self, Self::Announce(_)), self.until())
    }
}

impl Mandate {
    /// When the mandate ends. Withdrawal starts shortly before ownership expires.
    fn end(&self) -> Option<Instant> {
        match self {
            Self::Speak { until, .. } => until.end().map(|until| until.saturating_sub(WITHDRAW_LEAD)),
            Self::Bind { until } => Some(*until),
            Self::Silent(_) => None,
        }
    }

    fn wish(&self, claim: &Claim, now: Instant) -> Option<DesiredVip> {
        if self.end().is_some_and(|end| now >= end) {
            return None;
        }

        match *self {
            Self::Speak { until, term, tenure, preference } => {
                let interface = claim.interface.clone();
                let attributes = claim.attributes.clone();
                // An address that nobody has served before must not be taken from a host that already uses it.
                let tenure = if claim.is_new && tenure == Tenure::Settled { Tenure::First } else { tenure };
                Some(DesiredVip::Announce(Announcement { until, term, tenure, preference, interface, attributes }))
            }
            Self::Bind { until } => Some(DesiredVip::Bind { until }),
            Self::Silent(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::vip::{Attributes, ObjectName, Preference, Vip};

    const PREFERENCE: Preference = Preference { med: Some(1), local_pref: Some(2), prepend: 3 };

    fn at(millis: u64) -> Instant {
        Instant::from_boot(Duration::from_millis(millis))
    }

    fn vip(last: u8) -> Vip {
        Vip::new([192, 0, 2, last].into())
    }

    fn lease(name: &str) -> Nodes {
        Nodes::Holder(ObjectName::new("kube-system", name))
    }

    fn claim(last: u8, nodes: Nodes) -> Claim {
        Claim::new(vip(last), nodes)
    }

    fn speak(until: Until, term: u64) -> Mandate {
        Mandate::Speak { until, term: Some(term), tenure: Tenure::Settled, preference: PREFERENCE }
    }

    fn announce(until: Until, term: u64) -> DesiredVip {
        DesiredVip::Announce(Announcement { term: Some(term), preference: PREFERENCE, ..Announcement::new(until) })
    }

    fn facts(mandate: Mandate) -> Facts {
        Facts { claims: vec![claim(1, lease("a"))], mandates: [(lease("a"), mandate)].into(), ..Facts::default() }
    }

    #[test]
    fn the_leader_withdraws_shortly_before_expiry() {
        let until = Until::At(at(10_000));
        let facts = facts(speak(Until::At(at(10_000)), 7));
        let announced = (VipSet::from([(vip(1), announce(until, 7))]), Some(at(9_750)));
        assert_eq!(desired(&facts, at(0)), announced);
        assert_eq!(desired(&facts, at(9_749)), announced);
        assert_eq!(desired(&facts, at(9_750)), (VipSet::new(), None));
        assert_eq!(facts.leftovers(&facts.claims[0]), Leftovers::Remove);
    }

    #[test]
    fn a_vip_without_expiry_is_advertised_indefinitely() {
        let facts = facts(speak(Until::Forever, 7));
        assert_eq!(desired(&facts, at(0)), (VipSet::from([(vip(1), announce(Until::Forever, 7))]), None));
    }

    #[test]
    fn a_new_address_has_first_tenure_except_during_handover() {
        let mut facts = facts(Mandate::UNKNOWN);
        facts.claims[0].is_new = true;
        let tenures = [Tenure::First, Tenure::Settled, Tenure::Ending].map(|tenure| {
            facts.mandates.insert(lease("a"), speak(Until::Forever, 7).at(tenure));
            match desired(&facts, at(0)).0.remove(&vip(1)) {
                Some(DesiredVip::Announce(announcement)) => announcement.tenure,
                other => panic!("{other:?}"),
            }
        });
        assert_eq!(tenures, [Tenure::First, Tenure::First, Tenure::Ending]);
    }

    #[test]
    fn a_bind_only_node_advertises_nothing() {
        let facts = facts(Mandate::Bind { until: at(10_000) });
        assert_eq!(
            desired(&facts, at(9_999)),
            (VipSet::from([(vip(1), DesiredVip::Bind { until: at(10_000) })]), Some(at(10_000)))
        );
        assert_eq!(desired(&facts, at(10_000)), (VipSet::new(), None));
    }

    #[test]
    fn followers_and_unknown_elections_yield_no_vips() {
        for leftovers in [Leftovers::Remove, Leftovers::Keep, Leftovers::Foreign] {
            let facts = facts(Mandate::Silent(leftovers));
            assert_eq!((desired(&facts, at(0)), facts.leftovers(&facts.claims[0])), ((VipSet::new(), None), leftovers));
        }
        let unknown = Facts { mandates: BTreeMap::new(), ..facts(Mandate::UNKNOWN) };
        assert_eq!(desired(&unknown, at(0)), (VipSet::new(), None));
        assert_eq!(unknown.leftovers(&unknown.claims[0]), Leftovers::Keep);
    }

    #[test]
    fn shutdown_withdraws_every_vip() {
        let facts = Facts { is_leaving: true, ..facts(speak(Until::Forever, 7)) };
        assert_eq!(
            (desired(&facts, at(0)), facts.leftovers(&facts.claims[0])),
            ((VipSet::new(), None), Leftovers::Remove)
        );
    }

    #[test]
    fn claims_are_replaced_by_owner() {
        let service = Claim { owner: Owner::Service(ObjectName::new("a", "b")), ..claim(2, Nodes::All) };
        let mut facts = facts(speak(Until::Forever, 7));
        assert!(facts.replace(Owner::is_service, vec![service.clone()]));
        assert!(!facts.replace(Owner::is_service, vec![service.clone()]));
        assert!(facts.replace(Owner::is_control_plane, vec![claim(3, Nodes::Fit)]));
        assert_eq!(facts.claims, [claim(3, Nodes::Fit), service.clone()]);
        assert_eq!(desired_of(&facts, Owner::is_service, at(0)).0, VipSet::new());
    }

    #[test]
    fn each_claim_follows_its_own_lease() {
        let early = Until::At(at(5_000));
        let late = Until::At(at(6_000));
        let facts = Facts {
            claims: vec![claim(1, lease("a")), claim(2, lease("b")), claim(3, lease("c")), claim(4, Nodes::Fit)],
            mandates: [
                (lease("a"), speak(early, 7)),
                (lease("b"), speak(late, 8)),
                (lease("c"), Mandate::Silent(Leftovers::Remove)),
                (Nodes::Fit, speak(Until::Forever, 9)),
            ]
            .into(),
            ..Facts::default()
        };
        let all = [(vip(1), announce(early, 7)), (vip(2), announce(late, 8)), (vip(4), announce(Until::Forever, 9))];
        assert_eq!(desired(&facts, at(0)), (VipSet::from(all.clone()), Some(at(4_750))));
        assert_eq!(desired(&facts, at(4_750)), (all[1..].iter().cloned().collect(), Some(at(5_750))));
    }

    #[test]
    fn the_claim_that_expires_later_wins() {
        let early = Until::At(at(5_000));
        let late = Until::At(at(6_000));
        for (one, other) in [("a", "b"), ("b", "a")] {
            let facts = Facts {
                claims: vec![claim(1, lease(one)), claim(1, lease(other)), claim(1, lease("c"))],
                mandates: [
                    (lease("a"), speak(early, 7)),
                    (lease("b"), speak(late, 8)),
                    (lease("c"), Mandate::Bind { until: at(9_000) }),
                ]
                .into(),
                ..Facts::default()
            };
            assert_eq!(desired(&facts, at(0)).0, VipSet::from([(vip(1), announce(late, 8))]));
            assert_eq!(desired(&facts, at(5_750)).0, VipSet::from([(vip(1), DesiredVip::Bind { until: at(9_000) })]));
        }
    }

    #[test]
    fn each_vip_has_its_configured_attributes() {
        let attributes = Attributes { med: Some(7), prepend: Some(2), ..Attributes::default() };
        let mut facts = facts(Mandate::Speak {
            until: Until::Forever,
            term: None,
            tenure: Tenure::Settled,
            preference: Preference::default(),
        });
        facts.claims[0].attributes = attributes.clone();
        let expected = DesiredVip::Announce(Announcement { attributes, ..Announcement::new(Until::Forever) });
        assert_eq!(desired(&facts, at(0)), (VipSet::from([(vip(1), expected)]), None));
    }
}
