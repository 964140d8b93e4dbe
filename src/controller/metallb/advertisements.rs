//! Translates L2Advertisements and BGPAdvertisements. Performs no I/O.
//!
//! That takes two steps. `parse` validates an object, and its result is kept if a later edit is invalid. `resolve`
//! applies its selectors to the current pools and nodes. An *aggregate* is a route that is shorter than a host route.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::communities::{self, Aliases};
use super::object::Object;
use super::pools::{Overlap, has_block_of};
use super::schema::{self, Invalid};
use super::specs::{BgpSpec, L2Spec, LabelSelector, any_of};
use crate::pools::model::{AddressPool, AnyOf, BgpAdvertisement, Coverage, L2Advertisement, PoolId, Range};
use vipcast_base::labels::{Labels, Selector};
use vipcast_base::message::Message;
use vipcast_base::peer::PeerName;

/// The prefix lengths of host routes.
const HOST_V4: u8 = 32;
const HOST_V6: u8 = 128;

/// The pools and nodes to which the selectors of an advertisement are applied.
pub(super) struct Candidates<'a> {
    /// The labels of each pool.
    pub(super) pools: &'a BTreeMap<PoolId, Labels>,
    pub(super) overlaps: Vec<Overlap>,
    /// The eligible nodes.
    pub(super) nodes: Vec<(&'a String, Labels)>,
    /// The nodes that only the exclusion label makes ineligible.
    pub(super) excluded_nodes: Vec<(&'a String, Labels)>,
}

/// The pools, nodes and Services that an advertisement of either kind applies to, before its selectors are resolved.
struct Selection {
    /// The advertisement, as `KIND NAME`.
    source: String,
    /// The pools that are listed by name.
    pools: BTreeSet<PoolId>,
    /// Selects further pools by their labels.
    pool_selectors: AnyOf,
    nodes: AnyOf,
    services: AnyOf,
}

impl Selection {
    fn new(
        source: String,
        pools: Vec<String>,
        pool_selectors: Vec<LabelSelector>,
        nodes: Vec<LabelSelector>,
        services: Vec<LabelSelector>,
    ) -> Result<Self, Invalid> {
        Ok(Self {
            source,
            pools: pools.into_iter().map(PoolId::from).collect(),
            pool_selectors: any_of("ipAddressPoolSelectors", pool_selectors)?,
            nodes: any_of("nodeSelectors", nodes)?,
            services: any_of("serviceSelectors", services)?,
        })
    }

    /// The pools that are named or selected. Without names or selectors that is every pool, for which `None` stands.
    fn selected_pools(&self, pool_labels: &BTreeMap<PoolId, Labels>) -> Option<BTreeSet<PoolId>> {
        if self.pool_selectors.0.is_empty() {
            return if self.pools.is_empty() { None } else { Some(self.pools.clone()) };
        }
        let selected = pool_labels.iter().filter(|(_, labels)| self.pool_selectors.matches(labels));
        Some(selected.map(|(name, _)| name).chain(&self.pools).cloned().collect())
    }

    /// The selected pools, and those whose addresses a selected one waits for. A mistyped range must not expose another
    /// pool, so that has to have the same ranges, or be in the advertisement's `previous` coverage.
    fn covered_pools(&self, candidates: &Candidates<'_>, previous: Option<&Coverage>) -> Option<BTreeSet<PoolId>> {
        let selected = self.selected_pools(candidates.pools)?;
        let mut covered = selected.clone();
        for Overlap { waiting, holder, is_exact } in &candidates.overlaps {
            let was_covered =
                previous.is_some_and(|previous| previous.pools.as_ref().is_none_or(|pools| pools.contains(holder)));
            if selected.contains(waiting) && (*is_exact || was_covered) {
                covered.insert(holder.clone());
            }
        }
        Some(covered)
    }

    fn resolve(&self, candidates: &Candidates<'_>, previous: Option<&Coverage>) -> Coverage {
        let selected = candidates.nodes.iter().filter(|(_, labels)| self.nodes.matches(labels));
        let excluded = candidates.excluded_nodes.iter().filter(|(_, labels)| self.nodes.matches(labels));
        Coverage {
            source: self.source.clone(),
            excluded_nodes: excluded.map(|(name, _)| (*name).clone()).collect(),
            pools: self.covered_pools(candidates, previous),
            pool_selectors: self.pool_selectors.clone(),
            services: self.services.clone(),
            nodes: selected.map(|(name, _)| (*name).clone()).collect(),
        }
    }
}

/// A valid L2Advertisement.
pub(super) struct ParsedL2 {
    selection: Selection,
    interfaces: BTreeSet<String>,
    preferences: Vec<NodePreference>,
}

/// An entry of `preferredNodeSelectors`. A node's weight is the sum over all entries that select it.
struct NodePreference {
    selector: Selector,
    weight: u32,
}

impl ParsedL2 {
    pub(super) fn parse(object: &Object, warnings: &mut Vec<Message>) -> Result<Self, Invalid> {
        let spec: L2Spec = schema::read(&object.spec, warnings)?;
        let source = format!("L2Advertisement {}", object.name());
        let selection =
            Selection::new(source, spec.pools, spec.pool_selectors, spec.node_selectors, spec.service_selectors)?;
        let mut preferences = Vec::new();
        for preference in spec.preferences {
            let selector = preference.selector.convert("preferredNodeSelectors")?;
            preferences.push(NodePreference { selector, weight: preference.weight });
        }
        Ok(Self { selection, interfaces: spec.interfaces.into_iter().collect(), preferences })
    }

    pub(super) fn resolve(&self, candidates: &Candidates<'_>, previous: Option<&Coverage>) -> L2Advertisement {
        let coverage = self.selection.resolve(candidates, previous);
        let mut weights = BTreeMap::new();
        for NodePreference { selector, weight } in &self.preferences {
            for (name, labels) in &candidates.nodes {
                if coverage.nodes.contains(*name) && selector.matches(Some(labels)) {
                    *weights.entry((*name).clone()).or_default() += weight;
                }
            }
        }
        L2Advertisement { coverage, interfaces: self.interfaces.clone(), weights }
    }
}

/// A valid BGPAdvertisement.
pub(super) struct ParsedBgp {
    selection: Selection,
    /// Without its coverage, which [`Self::resolve`] adds.
    advertisement: BgpAdvertisement,
}

impl ParsedBgp {
    pub(super) fn parse(
        object: &Object,
        aliases: &Aliases,
        pools: &[AddressPool],
        pool_labels: &BTreeMap<PoolId, Labels>,
        warnings: &mut Vec<Message>,
    ) -> Result<Self, Invalid> {
        let spec: BgpSpec = schema::read(&object.spec, warnings)?;
        let Ok(local_pref) = u32::try_from(spec.local_pref) else {
            return Err(Invalid::new(
                format!("localPref {} is out of range", spec.local_pref),
                format!("expected 0 to {}", u32::MAX),
            ));
        };
        let advertisement = BgpAdvertisement {
            coverage: Coverage::default(),
            length_v4: aggregation_length("aggregationLength", spec.length_v4, HOST_V4)?,
            length_v6: aggregation_length("aggregationLengthV6", spec.length_v6, HOST_V6)?,
            peers: selected_peers(spec.peers),
            communities: communities::resolve(&spec.communities, aliases)?,
            // Zero stands for a field that is not set.
            local_pref: if local_pref == 0 { None } else { Some(local_pref) },
            prepend: spec.prepend,
        };
        let is_aggregated = advertisement.length_v4 != HOST_V4 || advertisement.length_v6 != HOST_V6;
        if is_aggregated && !spec.service_selectors.is_empty() {
            return Err(Invalid::new(
                "an aggregate would cover Services that serviceSelectors excludes",
                "remove one of them",
            ));
        }

        let source = format!("BGPAdvertisement {}", object.name());
        let selection =
            Selection::new(source, spec.pools, spec.pool_selectors, spec.node_selectors, spec.service_selectors)?;
        let parsed = Self { selection, advertisement };
        parsed.check_aggregates(pools, pool_labels, warnings)?;
        Ok(parsed)
    }

    /// Warns of each selected pool that is smaller than an aggregate. Fails if all of them are.
    fn check_aggregates(
        &self,
        pools: &[AddressPool],
        pool_labels: &BTreeMap<PoolId, Labels>,
        warnings: &mut Vec<Message>,
    ) -> Result<(), Invalid> {
        let selected_pools = self.selection.selected_pools(pool_labels);
        let mut covers_any = false;
        let mut size_warnings = Vec::new();
        for pool in pools.iter().filter(|pool| selected_pools.as_ref().is_none_or(|names| names.contains(&pool.name))) {
            match self.undersized_range(pool) {
                Some((first, last)) => size_warnings.push(Message::new(
                    format!(
                        "the aggregate is larger than {first}-{last}, so it cannot cover IPAddressPool {}",
                        pool.name
                    ),
                    "raise the aggregation length",
                )),
                None => covers_any = true,
            }
        }
        // One small pool must not withdraw the routes of the others.
        if !covers_any && let Some(text) = size_warnings.last() {
            return Err(Invalid(text.clone()));
        }
        warnings.extend(size_warnings);
        Ok(())
    }

    /// A range of the pool that is too small for an aggregate.
    fn undersized_range<'a>(&self, pool: &'a AddressPool) -> Option<&'a Range> {
        let BgpAdvertisement { length_v4, length_v6, .. } = self.advertisement;
        pool.ranges.iter().find(|range| {
            let (first, _) = range;
            let length = if first.is_ipv4() { length_v4 } else { length_v6 };
            !has_block_of(range, length)
        })
    }

    /// Resolves the selectors, and leaves out the pools that are too small for an aggregate.
    pub(super) fn resolve(
        &self,
        candidates: &Candidates<'_>,
        pools: &[AddressPool],
        previous: Option<&Coverage>,
    ) -> BgpAdvertisement {
        let mut coverage = self.selection.resolve(candidates, previous);
        for pool in pools.iter().filter(|pool| self.undersized_range(pool).is_some()) {
            // `None` covers every pool, so it has to become a list before one can be left out.
            let covered = coverage.pools.get_or_insert_with(|| candidates.pools.keys().cloned().collect());
            covered.remove(&pool.name);
        }
        BgpAdvertisement { coverage, ..self.advertisement.clone() }
    }
}

/// `None` stands for all peers, which an empty list selects.
fn selected_peers(names: Vec<String>) -> Option<Arc<BTreeSet<PeerName>>> {
    if names.is_empty() {
        return None;
    }
    Some(Arc::new(names.into_iter().map(Arc::from).collect()))
}

/// Validates the prefix length in `field`. It defaults to that of a host route.
fn aggregation_length(field: &str, requested: Option<i64>, host_length: u8) -> Result<u8, Invalid> {
    let Some(requested) = requested else { return Ok(host_length) };
    let length = u8::try_from(requested).ok().filter(|length| *length <= host_length);
    length.ok_or_else(|| {
        Invalid::new(format!("{field} {requested} is out of range"), format!("expected 0 to {host_length}"))
    })
}

/// A warning for each advertisement that gives a route another LOCAL_PREF or AS path than an earlier one does. Both
/// maps are keyed by the name of the object.
pub(super) fn conflicts(advertisements: &BTreeMap<String, BgpAdvertisement>) -> BTreeMap<String, Message> {
    let mut conflicts = BTreeMap::new();
    for (position, (name, advertisement)) in advertisements.iter().enumerate() {
        let mut earlier_entries = advertisements.iter().take(position);
        if let Some((other, _)) = earlier_entries.find(|(_, other)| are_conflicting(advertisement, other)) {
            let text = Message::new(
                format!("localPref or asPathPrepend differs from BGPAdvertisement {other} for the same routes"),
                "the highest localPref and the fewest prepends apply",
            );
            conflicts.insert(name.clone(), text);
        }
    }
    conflicts
}

fn are_conflicting(first: &BgpAdvertisement, other: &BgpAdvertisement) -> bool {
    let attributes_differ = first.local_pref != other.local_pref || first.prepend != other.prepend;
    attributes_differ && share_routes(first, other)
}

/// Whether both send the same prefixes from some node to some peer. Different Service selectors count as disjoint,
/// because their overlap depends on the Services.
fn share_routes(first: &BgpAdvertisement, other: &BgpAdvertisement) -> bool {
    first.length_v4 == other.length_v4
        && first.length_v6 == other.length_v6
        && first.coverage.services == other.coverage.services
        && !first.coverage.nodes.is_disjoint(&other.coverage.nodes)
        && selections_overlap(first.coverage.pools.as_ref(), other.coverage.pools.as_ref())
        && selections_overlap(first.peers.as_deref(), other.peers.as_deref())
}

/// Whether two selections have a name in common. `None` selects all names.
fn selections_overlap(first: Option<&BTreeSet<Arc<str>>>, other: Option<&BTreeSet<Arc<str>>>) -> bool {
    let (Some(first), Some(other)) = (first, other) else { return true };
    !first.is_disjoint(other)
}
