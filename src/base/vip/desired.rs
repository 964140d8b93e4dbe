//! Computes the VIPs to bind and advertise from claims and grants.
//!
//! An address can have several claims, for example if Services share it. The one with the strongest grant decides.

use std::num::NonZeroU32;
use std::sync::Arc;

use super::{Attributes, Claim, Deadline, Deadlines, Facts, Grant, Interface, Preference, Tenure, Via, Vip};
use crate::keyed::Map;
use crate::time::{Instant, Until};

/// The complete desired state of this node's VIPs.
pub type VipSet = Map<Vip, DesiredVip>;

/// What this node should do with one VIP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DesiredVip {
    /// Bind it without advertising it.
    Bind {
        /// When the binding expires.
        until: Instant,
    },
    /// Bind it, then announce it. The announcement is large, so the announcer's maps share it.
    Announce(Arc<Announcement>),
}

/// The advertisement of a VIP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Announcement {
    /// When ownership expires. Nothing may refresh the advertisement after that.
    pub deadline: Deadline,
    /// The leader's term, or `None` if this node is not an elected leader.
    pub term: Option<u64>,
    /// The phase of the leadership.
    pub tenure: Tenure,
    /// The path attributes to use unless `attributes` overrides them.
    pub preference: Preference,
    /// The interface to bind on.
    pub interface: Interface,
    /// The configured route attributes.
    pub attributes: Attributes,
    /// How it attracts traffic.
    pub via: Via,
    /// This node's share of the traffic in a weighted ECMP group.
    pub weight: Option<NonZeroU32>,
    /// Whether it is another process's, so that the attributes which this one has for the peer do not apply.
    pub is_relayed: bool,
}

impl Announcement {
    /// An advertisement with default settings and a deadline of its own.
    pub fn new(until: Until) -> Self {
        Self {
            deadline: Deadline::Fixed(until),
            term: None,
            tenure: Tenure::default(),
            preference: Preference::default(),
            interface: Interface::default(),
            attributes: Attributes::default(),
            via: Via::Configured,
            weight: None,
            is_relayed: false,
        }
    }

    /// When ownership expires.
    pub fn until(&self, deadlines: &Deadlines) -> Until {
        deadlines.resolve(&self.deadline)
    }

    /// The same advertisement, which later renewals no longer extend.
    #[cfg(any(test, feature = "testing"))]
    pub fn fixed(&self, deadlines: &Deadlines) -> Self {
        Self { deadline: Deadline::Fixed(self.until(deadlines)), ..self.clone() }
    }
}

impl DesiredVip {
    /// When ownership expires.
    pub fn until(&self, deadlines: &Deadlines) -> Until {
        match self {
            Self::Bind { until } => Until::At(*until),
            Self::Announce(announcement) => announcement.until(deadlines),
        }
    }

    /// The same state, which later renewals no longer extend.
    #[cfg(test)]
    pub(crate) fn fixed(self, deadlines: &Deadlines) -> Self {
        match self {
            Self::Bind { .. } => self,
            Self::Announce(announcement) => Self::Announce(announcement.fixed(deadlines).into()),
        }
    }

    /// The interface to bind on.
    pub fn interface(&self) -> &Interface {
        match self {
            Self::Bind { .. } => &Interface::Usual,
            Self::Announce(announcement) => &announcement.interface,
        }
    }

    /// Whether it is announced by ARP and NDP alone, whatever the flags enable.
    pub fn is_lan_only(&self) -> bool {
        matches!(self, Self::Announce(announcement) if announcement.via.is_lan())
    }

    /// Whether it is to be bound here, or answered for instead.
    pub fn is_bound(&self) -> bool {
        *self.interface() != Interface::None
    }
}

/// The VIPs to bind and advertise at `now`, and when that next changes. Only claims whose source passes `is_selected`
/// count. Visits every claim.
#[cfg(any(test, feature = "testing"))]
pub fn desired_of(facts: &Facts, is_selected: fn(&super::Owner) -> bool, now: Instant) -> (VipSet, Option<Instant>) {
    let mut vips = VipSet::new();
    for claim in facts.claims().filter(|claim| is_selected(&claim.owner)) {
        let competing = facts.claims_of(claim.vip).filter(|other| is_selected(&other.owner));
        vips.put(claim.vip, apply_strongest_grant(facts, competing, now));
    }
    (vips, facts.next_end(now))
}

impl Facts {
    /// What to do with one VIP at `now`, apart from the routes of [`Self::routed`].
    pub fn desired(&self, vip: Vip, now: Instant) -> Option<DesiredVip> {
        apply_strongest_grant(self, self.claims_of(vip), now)
    }

    /// The [`Via::Routes`] claims of one address that this node advertises. Their routes carry no deadline, so only a
    /// grant that never expires allows them.
    pub fn routed(&self, vip: Vip) -> impl Iterator<Item = &Claim> {
        let is_granted = |claim: &&Claim| self.grant(&claim.nodes).until() == Some(Until::Forever);
        self.claims_of(vip).filter(|claim| claim.via.is_routes()).filter(is_granted)
    }
}

/// What the strongest active grant among the claims for one address allows. An advertisement beats a binding, and then
/// the grant that expires later wins.
fn apply_strongest_grant<'a>(
    facts: &Facts,
    claims: impl Iterator<Item = &'a Claim>,
    now: Instant,
) -> Option<DesiredVip> {
    let mut strongest: Option<(&Claim, Grant)> = None;
    for claim in claims.filter(|claim| !claim.via.is_routes()) {
        let grant = facts.grant(&claim.nodes);
        let is_stronger = strongest.is_none_or(|(_, strongest_grant)| strength(strongest_grant) < strength(grant));
        if grant.is_active(now) && is_stronger {
            strongest = Some((claim, grant));
        }
    }

    let (claim, grant) = strongest?;
    apply_grant(claim, grant)
}

/// Orders the grants that compete for one address. The fields are compared in order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Strength {
    may_advertise: bool,
    until: Option<Until>,
}

fn strength(grant: Grant) -> Strength {
    Strength { may_advertise: matches!(grant, Grant::Advertise { .. }), until: grant.until() }
}

/// What `grant` allows for `claim`.
fn apply_grant(claim: &Claim, grant: Grant) -> Option<DesiredVip> {
    match grant {
        Grant::Advertise { until, term, tenure, preference } => {
            // The announcement refers to the grant's expiry, so that a renewal does not change it.
            let deadline = match until {
                Until::At(_) => Deadline::Shared(claim.nodes.grant_key()),
                Until::Forever => Deadline::Fixed(until),
            };
            // An address that nobody has served before must not be taken from a host that already uses it.
            let tenure = if claim.is_new && tenure == Tenure::Settled { Tenure::First } else { tenure };
            let announcement = Announcement {
                deadline,
                term,
                tenure,
                preference,
                interface: claim.interface.clone(),
                attributes: claim.attributes.clone(),
                via: claim.via.clone(),
                weight: claim.weight,
                is_relayed: false,
            };
            Some(DesiredVip::Announce(Arc::new(announcement)))
        }
        Grant::Bind { until } => Some(DesiredVip::Bind { until }),
        Grant::Withdraw(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::vip::{Leftovers, Nodes, ObjectName, Owner};

    const TERM: u64 = 7;
    const PREFERENCE: Preference = Preference { med: Some(1), local_pref: Some(2), ..Preference::worst(3) };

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

    fn advertise(until: Until, term: u64) -> Grant {
        Grant::Advertise { until, term: Some(term), tenure: Tenure::Settled, preference: PREFERENCE }
    }

    fn announce(until: Until, term: u64) -> DesiredVip {
        DesiredVip::Announce(
            Announcement { term: Some(term), preference: PREFERENCE, ..Announcement::new(until) }.into(),
        )
    }

    /// The desired VIPs with the time of each deadline filled in, and when they next change.
    fn desired(facts: &Facts, now: Instant) -> (VipSet, Option<Instant>) {
        let (vips, next) = desired_of(facts, |_| true, now);
        let deadlines = facts.deadlines();
        let fixed = vips.into_iter().map(|(vip, desired)| (vip, desired.fixed(&deadlines)));
        (fixed.collect(), next)
    }

    /// VIP 1 is claimed under the lease "a", which gives this grant.
    fn facts(grant: Grant) -> Facts {
        Facts {
            control_plane: vec![claim(1, lease("a"))].into(),
            grants: [(lease("a"), grant)].into(),
            ..Facts::default()
        }
    }

    #[test]
    fn the_leader_withdraws_shortly_before_expiry() {
        let until = Until::At(at(10_000));
        let facts = facts(advertise(Until::At(at(10_000)), TERM));
        // The withdrawal starts `WITHDRAW_LEAD` before the expiry.
        let announced = (VipSet::from([(vip(1), announce(until, TERM))]), Some(at(9_750)));
        assert_eq!(desired(&facts, at(0)), announced);
        assert_eq!(desired(&facts, at(9_749)), announced);
        assert_eq!(desired(&facts, at(9_750)), (VipSet::new(), None));
        assert_eq!(facts.leftovers(&facts.control_plane[0]), Leftovers::Remove);
    }

    #[test]
    fn a_vip_without_expiry_is_advertised_indefinitely() {
        let facts = facts(advertise(Until::Forever, TERM));
        assert_eq!(desired(&facts, at(0)), (VipSet::from([(vip(1), announce(Until::Forever, TERM))]), None));
    }

    #[test]
    fn a_new_address_has_first_tenure_except_during_handover() {
        let mut facts = facts(Grant::UNKNOWN);
        facts.control_plane = vec![Claim { is_new: true, ..claim(1, lease("a")) }].into();
        let tenures = [Tenure::First, Tenure::Settled, Tenure::Ending].map(|tenure| {
            facts.grants.insert(lease("a"), advertise(Until::Forever, TERM).at(tenure));
            match desired(&facts, at(0)).0.remove(&vip(1)) {
                Some(DesiredVip::Announce(announcement)) => announcement.tenure,
                other => panic!("{other:?}"),
            }
        });
        assert_eq!(tenures, [Tenure::First, Tenure::First, Tenure::Ending]);
    }

    #[test]
    fn a_bind_only_node_advertises_nothing() {
        let facts = facts(Grant::Bind { until: at(10_000) });
        assert_eq!(
            desired(&facts, at(9_999)),
            (VipSet::from([(vip(1), DesiredVip::Bind { until: at(10_000) })]), Some(at(10_000)))
        );
        assert_eq!(desired(&facts, at(10_000)), (VipSet::new(), None));
    }

    #[test]
    fn followers_and_unknown_elections_yield_no_vips() {
        for leftovers in [Leftovers::Remove, Leftovers::Keep, Leftovers::Foreign] {
            let facts = facts(Grant::Withdraw(leftovers));
            assert_eq!(
                (desired(&facts, at(0)), facts.leftovers(&facts.control_plane[0])),
                ((VipSet::new(), None), leftovers)
            );
        }
        let unknown = Facts { grants: Map::new(), ..facts(Grant::UNKNOWN) };
        assert_eq!(desired(&unknown, at(0)), (VipSet::new(), None));
        assert_eq!(unknown.leftovers(&unknown.control_plane[0]), Leftovers::Keep);
    }

    #[test]
    fn shutdown_withdraws_every_vip() {
        let facts = Facts { is_leaving: true, ..facts(advertise(Until::Forever, TERM)) };
        assert_eq!(
            (desired(&facts, at(0)), facts.leftovers(&facts.control_plane[0])),
            ((VipSet::new(), None), Leftovers::Remove)
        );
    }

    #[test]
    fn a_renewal_changes_the_deadline_and_no_vip() {
        let before = facts(advertise(Until::At(at(5_000)), TERM));
        let after = facts(advertise(Until::At(at(6_000)), TERM));
        let (vips, _) = desired_of(&after, |_| true, at(0));
        assert_eq!(desired_of(&before, |_| true, at(0)).0, vips);
        assert_eq!(vips[&vip(1)].until(&after.deadlines()), Until::At(at(6_000)));
        // A deadline whose grant is gone has passed.
        assert!(vips[&vip(1)].until(&Deadlines::default()).is_over(at(0)));
    }

    #[test]
    fn claims_are_selected_by_owner() {
        let service = Claim { owner: Owner::Service(ObjectName::new("a", "b")), ..claim(2, lease("a")) };
        let mut facts = facts(advertise(Until::Forever, TERM));
        facts.services.insert(vip(2), [service].into());
        let vips = |owners| desired_of(&facts, owners, at(0)).0.keys().copied().collect::<Vec<_>>();
        assert_eq!(vips(Owner::is_service), [vip(2)]);
        assert_eq!(vips(Owner::is_control_plane), [vip(1)]);
    }

    #[test]
    fn each_claim_follows_its_own_lease() {
        let early = Until::At(at(5_000));
        let late = Until::At(at(6_000));
        let facts = Facts {
            control_plane: vec![
                claim(1, lease("a")),
                claim(2, lease("b")),
                claim(3, lease("c")),
                claim(4, Nodes::Healthy),
            ]
            .into(),
            grants: [
                (lease("a"), advertise(early, TERM)),
                (lease("b"), advertise(late, TERM + 1)),
                (lease("c"), Grant::Withdraw(Leftovers::Remove)),
                (Nodes::Healthy, advertise(Until::Forever, TERM + 2)),
            ]
            .into(),
            ..Facts::default()
        };
        let expected = [
            (vip(1), announce(early, TERM)),
            (vip(2), announce(late, TERM + 1)),
            (vip(4), announce(Until::Forever, TERM + 2)),
        ];
        assert_eq!(desired(&facts, at(0)), (VipSet::from(expected.clone()), Some(at(4_750))));
        assert_eq!(desired(&facts, at(4_750)), (expected[1..].iter().cloned().collect(), Some(at(5_750))));
    }

    #[test]
    fn the_claim_that_expires_later_wins() {
        let early = Until::At(at(5_000));
        let late = Until::At(at(6_000));
        for (first, second) in [("a", "b"), ("b", "a")] {
            let facts = Facts {
                control_plane: vec![claim(1, lease(first)), claim(1, lease(second)), claim(1, lease("c"))].into(),
                grants: [
                    (lease("a"), advertise(early, TERM)),
                    (lease("b"), advertise(late, TERM + 1)),
                    (lease("c"), Grant::Bind { until: at(9_000) }),
                ]
                .into(),
                ..Facts::default()
            };
            assert_eq!(desired(&facts, at(0)).0, VipSet::from([(vip(1), announce(late, TERM + 1))]));
            // The binding lasts longest, but applies only when both advertisements have ended.
            assert_eq!(desired(&facts, at(5_750)).0, VipSet::from([(vip(1), DesiredVip::Bind { until: at(9_000) })]));
        }
    }

    #[test]
    fn each_vip_has_its_configured_attributes() {
        let attributes = Attributes { med: Some(7), prepend: Some(2), ..Attributes::default() };
        let mut facts = facts(Grant::Advertise {
            until: Until::Forever,
            term: None,
            tenure: Tenure::Settled,
            preference: Preference::default(),
        });
        facts.control_plane = vec![Claim { attributes: attributes.clone(), ..claim(1, lease("a")) }].into();
        let expected = DesiredVip::Announce(Announcement { attributes, ..Announcement::new(Until::Forever) }.into());
        assert_eq!(desired(&facts, at(0)), (VipSet::from([(vip(1), expected)]), None));
    }
}
