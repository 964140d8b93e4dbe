//! The claims and grants that determine which VIPs are bound and advertised.
//!
//! A [`Claim`] requests an address, and names the [`Nodes`] that may serve it. A [`Grant`] says what this node may do
//! with all claims that name the same nodes. Each component writes its own fields of [`Facts`], and the announcer reads
//! all of them.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use super::{Assignment, Claim, Grant, GrantKey, Leftovers, Nodes, RetentionPolicy, Role, RoleGrant, Vip};
use crate::keyed::Map;
use crate::peer::HoldTime;
#[cfg(any(test, feature = "testing"))]
use crate::time::Instant;

/// The claims of Services by address. Services that share an address have one claim each, the oldest first.
pub type ServiceClaims = Map<Vip, Arc<[Claim]>>;

/// The claims of the control plane, in the configured order. A configuration can list thousands, so they are also
/// indexed by address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ControlPlaneClaims {
    ordered: Arc<Vec<Claim>>,
    by_vip: Map<Vip, Arc<[Claim]>>,
}

impl ControlPlaneClaims {
    /// Whether the control plane claims this address.
    pub fn has(&self, vip: &Vip) -> bool {
        self.by_vip.contains_key(vip)
    }
}

impl Deref for ControlPlaneClaims {
    type Target = [Claim];

    fn deref(&self) -> &[Claim] {
        &self.ordered
    }
}

impl From<Vec<Claim>> for ControlPlaneClaims {
    fn from(ordered: Vec<Claim>) -> Self {
        Self { by_vip: by_address(ordered.iter().cloned()), ordered: Arc::new(ordered) }
    }
}

/// Groups claims by address, keeping their order within each.
pub fn by_address(claims: impl IntoIterator<Item = Claim>) -> Map<Vip, Arc<[Claim]>> {
    let mut groups: BTreeMap<Vip, Vec<Claim>> = BTreeMap::new();
    for claim in claims {
        groups.entry(claim.vip).or_default().push(claim);
    }
    groups.into_iter().map(|(vip, claims)| (vip, claims.into())).collect()
}

/// The inputs that determine which VIPs are bound and advertised. A copy is cheap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// The claims from the configuration.
    pub control_plane: ControlPlaneClaims,
    /// The claims from the Service controller.
    pub services: ServiceClaims,
    /// This node's grant from each election, and those that follow from its health. A missing entry means
    /// [`Grant::UNKNOWN`]. No key is [`Nodes::Placed`], because those grants are in `roles`.
    pub grants: Map<Nodes, Grant>,
    /// The grants for the addresses that placement assigns. A missing entry means [`Grant::UNKNOWN`].
    pub roles: Map<Role, RoleGrant>,
    /// How long addresses stay bound after their routes have ended.
    pub retention: RetentionPolicy,
    /// The longest hold time that a BGP session has had. A router or a reload can raise it above the configured one.
    pub longest_hold_time: Option<HoldTime>,
    /// Whether claims are still loading. Until they are complete, addresses from a previous run stay bound.
    pub is_incomplete: bool,
    /// Whether the process is shutting down, which overrides its grants.
    pub is_leaving: bool,
}

impl Facts {
    /// All claims, the control plane's first.
    pub fn claims(&self) -> impl Iterator<Item = &Claim> {
        self.control_plane.iter().chain(self.services.values().flat_map(|claims| claims.iter()))
    }

    /// The claims for one address, the control plane's first.
    pub fn claims_of(&self, vip: Vip) -> impl Iterator<Item = &Claim> {
        let lists = [self.control_plane.by_vip.get(&vip), self.services.get(&vip)];
        lists.into_iter().flatten().flat_map(|claims| claims.iter())
    }

    /// The addresses whose claims differ in `earlier`. One may be listed twice.
    pub fn changed_vips<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = Vip> {
        let control_plane = self.control_plane.by_vip.changed_keys(&earlier.control_plane.by_vip);
        control_plane.chain(self.services.changed_keys(&earlier.services)).copied()
    }

    /// This node's grant for claims served by `nodes`.
    pub fn grant(&self, nodes: &Nodes) -> Grant {
        let grant = match nodes {
            Nodes::Placed(assignment) => self.roles.get(&assignment.role).map(|grant| grant.of(assignment)),
            Nodes::Holder(_) | Nodes::Healthy | Nodes::All => self.grants.get(nodes).copied(),
        };
        match grant.unwrap_or(Grant::UNKNOWN) {
            // The addresses belong to another process on this node, so they stay even during shutdown.
            Grant::Withdraw(Leftovers::Foreign) => Grant::Withdraw(Leftovers::Foreign),
            _ if self.is_leaving => Grant::Withdraw(Leftovers::Remove),
            grant => grant,
        }
    }

    /// Every known grant, whether or not the process is shutting down. A role covers addresses with different terms, so
    /// its grant has the placeholder term 0 here.
    pub fn all_grants(&self) -> impl Iterator<Item = (GrantKey, Grant)> {
        let unplaced = self.grants.iter().map(|(nodes, grant)| (nodes.grant_key(), *grant));
        let placed =
            self.roles.iter().map(|(role, grant)| (GrantKey::Role(*role), grant.of(&Assignment::passive(*role))));
        unplaced.chain(placed)
    }

    /// The expiry of each grant that allows advertising.
    #[cfg(any(test, feature = "testing"))]
    pub fn deadlines(&self) -> super::Deadlines {
        let deadlines = self.all_grants().filter_map(|(key, grant)| match grant {
            Grant::Advertise { until, .. } => Some((key, until)),
            Grant::Bind { .. } | Grant::Withdraw(_) => None,
        });
        deadlines.collect()
    }

    /// When the next grant ends.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn next_end(&self, now: Instant) -> Option<Instant> {
        let ends = self.all_grants().filter_map(|(_, grant)| grant.end());
        ends.filter(|end| now < *end).min()
    }

    /// What to do with the claim's address if it is bound but not wanted.
    pub fn leftovers(&self, claim: &Claim) -> Leftovers {
        match self.grant(&claim.nodes) {
            Grant::Withdraw(leftovers) => leftovers,
            // The grant has expired.
            Grant::Advertise { .. } | Grant::Bind { .. } => Leftovers::Remove,
        }
    }
}
