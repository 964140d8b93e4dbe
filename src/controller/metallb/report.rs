//! Decides which of MetalLB's status objects this node has to create, update or delete. Performs no I/O.
//!
//! The [`StatusReconciler`] derives the *desired* status of each object from the Services and pools, and compares it
//! with the *observed* one, which lists and responses of the API supply.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::object::Kind;
use super::specs::{BgpStatus, InterfaceStatus, L2Status, PoolStatus};
use crate::ipam::usage::Usages;
use vipcast_base::keyed::{Change, Set};
use vipcast_base::peer::PeerName;
use vipcast_base::vip::{Claim, Interface, ObjectName, Owner, ServiceClaims, Vip};

/// A status object by kind and name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct StatusKey {
    pub(super) kind: Kind,
    pub(super) name: String,
}

/// Compares the desired status objects with the observed ones, and yields a [`StatusUpdate`] for each difference.
#[derive(Default)]
pub(super) struct StatusReconciler {
    /// This node's name.
    node: String,
    /// The status of each object that should exist.
    desired: BTreeMap<StatusKey, PackedStatus>,
    /// The objects as last listed or written.
    observed: BTreeMap<StatusKey, StoredObject>,
    /// The objects for which `desired` and `observed` have to be compared again.
    dirty: BTreeSet<StatusKey>,
    /// The claims as last set, which the next ones are compared with.
    claims: ServiceClaims,
    /// The VIPs that this node has bound, as last set.
    bound: Set<Vip>,
    /// The peers to which this node advertises, as last set.
    peers: BTreeSet<PeerName>,
    /// The claimed addresses of each Service.
    addresses: BTreeMap<ObjectName, Vec<Vip>>,
    /// The pools whose status this node writes, as last set.
    pools: Usages,
}

/// An object as the API last returned it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ObservedStatus {
    /// Tells the object from a later one of the same name.
    pub(super) uid: Option<String>,
    pub(super) status: Value,
}

/// A status as JSON text, which takes a tenth of the memory of a [`Value`].
#[derive(PartialEq, Eq)]
struct PackedStatus(Box<str>);

impl PackedStatus {
    fn new(status: &Value) -> Self {
        Self(status.to_string().into())
    }

    fn unpack(&self) -> Value {
        serde_json::from_str(&self.0).unwrap_or_default()
    }
}

/// An [`ObservedStatus`] as it is kept between updates.
struct StoredObject {
    uid: Option<String>,
    status: PackedStatus,
}

impl StoredObject {
    fn new(ObservedStatus { uid, status }: ObservedStatus) -> Self {
        Self { uid, status: PackedStatus::new(&status) }
    }

    fn unpack(&self) -> ObservedStatus {
        ObservedStatus { uid: self.uid.clone(), status: self.status.unpack() }
    }
}

/// One object to bring up to date.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct StatusUpdate {
    pub(super) key: StatusKey,
    /// The object as it is. `None` if it does not exist.
    pub(super) observed: Option<ObservedStatus>,
    /// The status that it should have. `None` if it should not exist.
    pub(super) desired: Option<Value>,
}

impl StatusReconciler {
    pub(super) fn new(node: String) -> Self {
        Self { node, ..Self::default() }
    }

    /// Updates the desired statuses of Services. It visits only those whose claims or bound addresses have changed,
    /// unless the peers have.
    pub(super) fn set_services(&mut self, claims: &ServiceClaims, bound: &Set<Vip>, peers: BTreeSet<PeerName>) {
        let mut changed = BTreeSet::new();
        for change in claims.changes_since(&self.claims) {
            for service in change.old.into_iter().flat_map(|old| services_of(old)) {
                self.addresses.entry(service.clone()).or_default().retain(|vip| vip != change.key);
                changed.insert(service.clone());
            }
            for service in change.new.into_iter().flat_map(|new| services_of(new)) {
                let addresses = self.addresses.entry(service.clone()).or_insert_with(|| Vec::with_capacity(1));
                if !addresses.contains(change.key) {
                    addresses.push(*change.key);
                }
                changed.insert(service.clone());
            }
        }
        for vip in bound.changed_keys(&self.bound) {
            if let Some(vip_claims) = claims.get(vip) {
                changed.extend(services_of(vip_claims).cloned());
            }
        }
        if peers != self.peers {
            changed.extend(self.addresses.keys().cloned());
        }

        self.claims = claims.clone();
        self.bound = bound.clone();
        self.peers = peers;
        for service in changed {
            self.update_service(&service);
        }
    }

    /// Derives the ServiceL2Status and the ServiceBGPStatus of one Service from this node's claims.
    fn update_service(&mut self, service: &ObjectName) {
        if self.addresses.get(service).is_some_and(Vec::is_empty) {
            self.addresses.remove(service);
        }

        // All nodes use one L2 name, so that an owner replaces the object of one that has failed.
        let l2_name = format!("l2-{:x}", service.hash_with(""));
        self.set_desired(StatusKey { kind: Kind::L2Status, name: l2_name }, self.l2_status(service));
        let bgp_name = format!("bgp-{:x}", service.hash_with(&self.node));
        self.set_desired(StatusKey { kind: Kind::BgpStatus, name: bgp_name }, self.bgp_status(service));
    }

    fn claims_of(&self, service: &ObjectName) -> impl Iterator<Item = &Claim> {
        let owner = Owner::Service(service.clone());
        let by_address = self.addresses.get(service).into_iter().flatten().filter_map(|vip| self.claims.get(vip));
        by_address.flat_map(|claims| claims.iter()).filter(move |claim| claim.owner == owner)
    }

    /// `None` unless this node answers ARP or NDP for the Service.
    fn l2_status(&self, service: &ObjectName) -> Option<Value> {
        let mut is_answering = false;
        let mut interfaces = BTreeSet::new();
        for claim in self.claims_of(service).filter(|claim| claim.via.is_lan() && self.bound.contains(&claim.vip)) {
            is_answering = true;
            interfaces.extend(claim.via.secondary_interfaces().iter().map(ToString::to_string));
            if let Interface::Named(name) = &claim.interface {
                interfaces.insert(name.to_string());
            }
        }
        if !is_answering {
            return None;
        }

        let (namespace, name) = service.parts();
        let interfaces = interfaces.into_iter().map(|name| InterfaceStatus { name }).collect();
        Some(json!(L2Status { node: self.node.clone(), name: name.into(), namespace: namespace.into(), interfaces }))
    }

    /// `None` unless this node advertises the Service to a peer.
    fn bgp_status(&self, service: &ObjectName) -> Option<Value> {
        let mut peers = BTreeSet::new();
        for route in self.claims_of(service).flat_map(|claim| claim.via.routes()) {
            // A route without a selection goes to all peers. A selection may name peers of other nodes.
            let selected = route.peers.as_deref().unwrap_or(&self.peers);
            peers.extend(selected.intersection(&self.peers).map(ToString::to_string));
        }
        if peers.is_empty() {
            return None;
        }

        let (namespace, name) = service.parts();
        let peers = peers.into_iter().collect();
        Some(json!(BgpStatus { node: self.node.clone(), name: name.into(), namespace: namespace.into(), peers }))
    }

    /// Sets the pools whose status this node writes. It visits only those that have changed.
    pub(super) fn set_pools(&mut self, pools: &Usages) {
        let earlier = std::mem::replace(&mut self.pools, pools.clone());
        for Change { key: name, new, .. } in pools.changes_since(&earlier) {
            let key = StatusKey { kind: Kind::Pool, name: name.to_string() };
            let Some(usage) = new else {
                self.desired.remove(&key);
                // Another node may write it from now on.
                self.observed.remove(&key);
                continue;
            };
            let status = PoolStatus {
                assigned_v4: saturating_count(usage.assigned_v4),
                assigned_v6: saturating_count(usage.assigned_v6),
                available_v4: saturating_count(usage.available_v4),
                available_v6: saturating_count(usage.available_v6),
            };
            self.set_desired(key, Some(json!(status)));
        }
    }

    /// Sets the desired status of an object. `None` means that the object should not exist.
    fn set_desired(&mut self, key: StatusKey, status: Option<Value>) {
        let status = status.as_ref().map(PackedStatus::new);
        if self.desired.get(&key) == status.as_ref() {
            return;
        }
        self.dirty.insert(key.clone());
        match status {
            Some(status) => self.desired.insert(key, status),
            None => self.desired.remove(&key),
        };
    }

    /// Whether this node writes the status of any pool.
    pub(super) fn has_pools(&self) -> bool {
        !self.pools.is_empty()
    }

    /// Replaces the observed objects of one kind with the result of a list, and compares all of that kind again.
    pub(super) fn replace_observed(&mut self, kind: Kind, objects: impl Iterator<Item = (String, ObservedStatus)>) {
        self.observed.retain(|key, _| key.kind != kind);
        self.observed.extend(objects.map(|(name, observed)| (StatusKey { kind, name }, StoredObject::new(observed))));
        let keys = self.desired.keys().chain(self.observed.keys());
        self.dirty.extend(keys.filter(|key| key.kind == kind).cloned());
    }

    /// Takes the next update that is needed.
    ///
    /// The caller reports its success to [`Self::record_observed`]. A failure needs no report: the object still differs
    /// at the next [`Self::replace_observed`], so the update is returned again then.
    pub(super) fn next_update(&mut self) -> Option<StatusUpdate> {
        while let Some(key) = self.dirty.pop_first() {
            let observed = self.observed.get(&key);
            let desired = self.desired.get(&key);
            // The list returns all pools, including those whose status this node does not write.
            let is_foreign = key.kind == Kind::Pool && desired.is_none();
            let is_current = observed.map(|object| &object.status) == desired;
            if !is_foreign && !is_current {
                let observed = observed.map(StoredObject::unpack);
                let desired = desired.map(PackedStatus::unpack);
                return Some(StatusUpdate { key, observed, desired });
            }
        }
        None
    }

    /// Records the result of a write. `None` means that the object was deleted.
    pub(super) fn record_observed(&mut self, key: StatusKey, observed: Option<ObservedStatus>) {
        match observed {
            Some(observed) => self.observed.insert(key, StoredObject::new(observed)),
            None => self.observed.remove(&key),
        };
    }
}

/// An IPv6 pool can have more addresses than the status can express.
fn saturating_count(count: u128) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

/// The Services that own these claims.
fn services_of(claims: &[Claim]) -> impl Iterator<Item = &ObjectName> {
    claims.iter().filter_map(|claim| match &claim.owner {
        Owner::Service(name) => Some(name),
        Owner::ControlPlane => None,
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::ipam::usage::PoolUsage;
    use vipcast_base::vip::{Nodes, Route, Via};
    use vipcast_wire::bgp::Communities;

    /// Performs all writes, and returns their kinds and statuses.
    fn flush(reconciler: &mut StatusReconciler) -> Vec<(Kind, Option<Value>)> {
        let mut updates = Vec::new();
        while let Some(StatusUpdate { key, desired: status, .. }) = reconciler.next_update() {
            updates.push((key.kind, status.clone()));
            reconciler.record_observed(key, status.map(|status| ObservedStatus { uid: None, status }));
        }
        updates
    }

    #[test]
    fn statuses_follow_what_the_node_announces() {
        let vip = Vip::new([192, 0, 2, 1].into());
        let names = |names: &[&str]| names.iter().map(|name| PeerName::from(*name)).collect::<BTreeSet<_>>();
        let peers = Some(Arc::new(names(&["here", "elsewhere"])));
        let route =
            Route { prefix_length: 32, peers, communities: Communities::default(), local_pref: None, prepend: None };
        let owner = Owner::Service(ObjectName::new("shop", "web"));
        let claim = |via| Claim { owner: owner.clone(), via, ..Claim::new(vip, Nodes::All) };
        let claims: ServiceClaims =
            [(vip, [Via::Lan([].into()), Via::Routes([route].into())].map(claim).into())].into();

        let mut reconciler = StatusReconciler::new("n1".to_owned());
        let mut bound = Set::new();
        reconciler.set_services(&claims, &bound, names(&["here", "unselected"]));
        let bgp = json!({"node": "n1", "serviceName": "web", "serviceNamespace": "shop", "peers": ["here"]});
        assert_eq!(flush(&mut reconciler), [(Kind::BgpStatus, Some(bgp))]);

        bound.insert(vip);
        reconciler.set_services(&claims, &bound, names(&["here"]));
        let l2 = json!({"node": "n1", "serviceName": "web", "serviceNamespace": "shop", "interfaces": []});
        assert_eq!(flush(&mut reconciler), [(Kind::L2Status, Some(l2.clone()))]);

        // Somebody else has deleted it.
        reconciler.replace_observed(Kind::L2Status, std::iter::empty());
        assert_eq!(flush(&mut reconciler), [(Kind::L2Status, Some(l2))]);

        reconciler.set_services(&ServiceClaims::new(), &bound, names(&["here"]));
        assert_eq!(flush(&mut reconciler), [(Kind::L2Status, None), (Kind::BgpStatus, None)]);
        assert!(reconciler.addresses.is_empty());
    }

    #[test]
    fn a_pool_status_saturates_and_is_never_removed() {
        let mut reconciler = StatusReconciler::new("n1".to_owned());
        reconciler.set_pools(&[("p".into(), PoolUsage { available_v6: u128::MAX, ..PoolUsage::default() })].into());
        let status = json!({"assignedIPv4": 0, "assignedIPv6": 0, "availableIPv4": 0, "availableIPv6": i64::MAX});
        assert_eq!(flush(&mut reconciler), [(Kind::Pool, Some(status.clone()))]);
        reconciler.set_pools(&Usages::new());
        reconciler.replace_observed(Kind::Pool, [("p".to_owned(), ObservedStatus { uid: None, status })].into_iter());
        assert_eq!(flush(&mut reconciler), []);
    }
}
