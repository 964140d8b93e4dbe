//! Tracks which VIPs this node should serve. Performs no I/O.
//!
//! The [`Facts`] hold *claims*, which request addresses, and *grants*, which allow this node to serve them. The result
//! equals that of [`vipcast_base::vip::desired_of`], but an update evaluates only the VIPs that a change affects.
//!
//! A grant says what this node may do with all VIPs of one lease or role, and until when. It is renewed often, and may
//! cover thousands of VIPs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use vipcast_base::time::{Instant, Until};
use vipcast_base::vip::{Assignment, Deadlines, Facts, Grant, GrantKey, Nodes, Role, RoleGrant, Vip, VipSet};

/// The VIPs that the claims and grants allow this node to serve.
#[derive(Clone, Debug, Default)]
pub struct DesiredVips {
    /// The facts as of the last update.
    facts: Facts,
    grants: GrantIndex,
    pub vips: VipSet,
}

impl DesiredVips {
    /// Follows the facts and the time, which must not go backwards.
    pub fn update(&mut self, facts: &Facts, now: Instant) -> Changes {
        let mut vips: BTreeSet<Vip> = facts.changed_vips(&self.facts).collect();
        self.grants.follow(&self.facts, facts, &vips);
        let renewed = self.grants.refresh(facts, now, &mut vips);
        // A shutdown overrides every grant.
        if facts.is_leaving != self.facts.is_leaving {
            vips.extend(facts.claims().map(|claim| claim.vip));
        }

        for &vip in &vips {
            self.vips.put(vip, facts.desired(vip, now));
        }
        self.facts = facts.clone();
        Changes { vips, renewed }
    }

    pub const fn vips(&self) -> &VipSet {
        &self.vips
    }

    /// The deadlines of the grants that have claims.
    pub(crate) const fn deadlines(&self) -> &Deadlines {
        self.grants.deadlines()
    }

    /// When the next grant ends, which needs an update.
    pub fn next_end(&self) -> Option<Instant> {
        self.grants.next_end()
    }

    /// The VIPs that have a claim under this grant.
    pub(super) fn claimed_under(&self, key: &GrantKey) -> impl Iterator<Item = Vip> + use<'_> {
        self.grants.vips(key)
    }
}

/// What an update has affected.
#[derive(Debug)]
pub struct Changes {
    /// The VIPs whose claims or grants have changed or ended. A renewal affects only those with several grants.
    pub vips: BTreeSet<Vip>,
    /// The grants whose deadline has changed.
    pub(crate) renewed: Vec<GrantKey>,
}

/// The claimed VIPs by grant, and the deadlines of those grants.
///
/// It finds the VIPs that a change or the end of a grant affects. It tells a renewal, which only moves a deadline, from
/// a change that needs those VIPs to be evaluated again.
#[derive(Clone, Debug, Default)]
struct GrantIndex {
    groups: BTreeMap<GrantKey, GrantGroup>,
    /// The groups whose grant or members have changed since the last refresh.
    stale_grants: BTreeSet<GrantKey>,
    /// When each active grant ends.
    ends: BTreeSet<(Instant, GrantKey)>,
    deadlines: Deadlines,
}

impl GrantIndex {
    const fn deadlines(&self) -> &Deadlines {
        &self.deadlines
    }

    fn vips(&self, key: &GrantKey) -> impl Iterator<Item = Vip> + use<'_> {
        self.groups.get(key).into_iter().flat_map(|group| group.vips.iter().copied())
    }

    /// When the next grant ends.
    fn next_end(&self) -> Option<Instant> {
        self.ends.first().map(|(end, _)| *end)
    }

    /// Follows new facts. `changed` holds the VIPs whose claims differ.
    fn follow(&mut self, old: &Facts, new: &Facts, changed: &BTreeSet<Vip>) {
        for &vip in changed {
            for key in grant_keys_of(old, vip) {
                if let Some(group) = self.groups.get_mut(&key) {
                    group.vips.remove(&vip);
                    group.contended.remove(&vip);
                    // The next refresh removes an empty group.
                    if group.vips.is_empty() {
                        self.stale_grants.insert(key);
                    }
                }
            }
            self.insert(vip, grant_keys_of(new, vip), is_contended(new, vip));
        }

        self.stale_grants.extend(new.grants.changed_keys(&old.grants).map(Nodes::grant_key));
        self.stale_grants.extend(new.roles.changed_keys(&old.roles).copied().map(GrantKey::Role));
    }

    fn insert(&mut self, vip: Vip, keys: BTreeSet<GrantKey>, is_contended: bool) {
        for key in keys {
            let group = self.groups.entry(key.clone()).or_default();
            group.vips.insert(vip);
            if is_contended {
                group.contended.insert(vip);
            }
            // A new group gets its deadline in the next refresh.
            if group.summary.is_none() {
                self.stale_grants.insert(key);
            }
        }
    }

    /// Adds to `affected` the VIPs of the grants that have changed, or have ended by `now`. Returns the grants whose
    /// deadline has changed.
    fn refresh(&mut self, facts: &Facts, now: Instant, affected: &mut BTreeSet<Vip>) -> Vec<GrantKey> {
        let mut stale_grants = std::mem::take(&mut self.stale_grants);
        let ended = self.ends.iter().take_while(|(end, _)| *end <= now);
        stale_grants.extend(ended.map(|(_, key)| key.clone()));

        let mut renewed = Vec::new();
        for key in stale_grants {
            let until = self.refresh_group(&key, facts, now, affected);
            if self.deadlines.put(key.clone(), until) {
                renewed.push(key);
            }
        }
        renewed
    }

    /// Brings one group up to date with its grant, and adds the VIPs that this affects to `affected`. Returns the
    /// deadline of the group's advertisements, if it has any.
    fn refresh_group(
        &mut self,
        key: &GrantKey,
        facts: &Facts,
        now: Instant,
        affected: &mut BTreeSet<Vip>,
    ) -> Option<Until> {
        let group = self.groups.get_mut(key)?;
        if let Some(end) = group.end.take() {
            self.ends.remove(&(end, key.clone()));
        }
        if group.vips.is_empty() {
            self.groups.remove(key);
            return None;
        }

        let grant = grant_of(facts, key);
        // A role's grant is resolved for one address. The end is the same for all, so any assignment will do.
        let address_grant = grant.of(&Assignment::passive(Role::Idle));
        let is_active = address_grant.is_active(now);
        if is_active && let Some(end) = address_grant.end() {
            group.end = Some(end);
            self.ends.insert((end, key.clone()));
        }

        let summary = GrantSummary::new(grant, is_active);
        let is_renewal = group.summary == Some(summary);
        group.summary = Some(summary);
        affected.extend(if is_renewal { &group.contended } else { &group.vips });

        match address_grant {
            Grant::Advertise { until, .. } => Some(until),
            Grant::Bind { .. } | Grant::Withdraw(_) => None,
        }
    }
}

/// The VIPs that have a claim under one grant.
#[derive(Clone, Debug, Default)]
struct GrantGroup {
    vips: BTreeSet<Vip>,
    /// Those with a claim under another grant too. The grant that expires later wins, so a renewal affects them.
    contended: BTreeSet<Vip>,
    /// `None` until the first refresh.
    summary: Option<GrantSummary>,
    /// When the grant ends, as recorded in [`GrantIndex::ends`].
    end: Option<Instant>,
}

/// Everything about a grant that its VIPs depend on. A renewal leaves it unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct GrantSummary {
    grant: RoleGrant,
    is_active: bool,
}

impl GrantSummary {
    fn new(mut grant: RoleGrant, is_active: bool) -> Self {
        match &mut grant {
            // An advertisement only refers to its grant's deadline, so any fixed value can stand for it.
            RoleGrant::Own { until, .. } | RoleGrant::Uniform(Grant::Advertise { until: Until::At(until), .. }) => {
                *until = Instant::from_boot(Duration::ZERO);
            }
            RoleGrant::Uniform(Grant::Advertise { .. } | Grant::Bind { .. } | Grant::Withdraw(_)) => {}
        }
        Self { grant, is_active }
    }
}

fn grant_keys_of(facts: &Facts, vip: Vip) -> BTreeSet<GrantKey> {
    facts.claims_of(vip).map(|claim| claim.nodes.grant_key()).collect()
}

/// Whether claims under several grants compete for the address. Those that only yield routes compete with none.
fn is_contended(facts: &Facts, vip: Vip) -> bool {
    let claims = facts.claims_of(vip).filter(|claim| !claim.via.is_routes());
    let mut keys = claims.map(|claim| claim.nodes.grant_key());
    let first = keys.next();
    keys.any(|key| Some(key) != first)
}

/// The grant, whether or not the process is shutting down.
fn grant_of(facts: &Facts, key: &GrantKey) -> RoleGrant {
    let grant = match key {
        GrantKey::Lease(lease) => uniform_grant(facts, &Nodes::Holder(lease.clone())),
        GrantKey::Healthy => uniform_grant(facts, &Nodes::Healthy),
        GrantKey::All => uniform_grant(facts, &Nodes::All),
        GrantKey::Role(role) => facts.roles.get(role).copied(),
    };
    grant.unwrap_or(RoleGrant::Uniform(Grant::UNKNOWN))
}

/// The grant from an election or the health check, which is the same for all its addresses.
fn uniform_grant(facts: &Facts, nodes: &Nodes) -> Option<RoleGrant> {
    facts.grants.get(nodes).copied().map(RoleGrant::Uniform)
}
