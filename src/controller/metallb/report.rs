//! Decides which status objects this node should have written. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::object::Kind;
use super::specs::{BgpStatus, InterfaceStatus, L2Status, PoolStatus};
use crate::base::keyed::Set;
use crate::base::peer::PeerName;
use crate::base::vip::{Claim, Interface, ObjectName, Owner, ServiceClaims, Via, Vip};
use crate::controller::ipam::usage::PoolUsage;
use crate::controller::model::PoolId;

/// A status object by kind and name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) kind: Kind,
    pub(super) name: String,
}

/// The status objects that should exist, and those that do.
#[derive(Default)]
pub(super) struct Report {
    node: String,
    wanted: BTreeMap<Key, Value>,
    written: BTreeMap<Key, Written>,
    /// The objects that may differ between the two.
    outdated: BTreeSet<Key>,
    /// The last inputs, which the next ones are compared with.
    claims: ServiceClaims,
    bound: Set<Vip>,
    peers: BTreeSet<PeerName>,
    /// The claimed addresses of each Service.
    addresses: BTreeMap<ObjectName, BTreeSet<Vip>>,
}

/// An object in the API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Written {
    pub(super) uid: Option<String>,
    pub(super) status: Value,
}

/// One object to bring up to date.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Write {
    pub(super) key: Key,
    /// The object as it is.
    pub(super) old: Option<Written>,
    /// The status that it should have. `None` if it should not exist.
    pub(super) status: Option<Value>,
}

impl Report {
    pub(super) fn new(node: String) -> Self {
        Self { node, ..Self::default() }
    }

    /// Visits only the Services whose claims or addresses have changed, unless the peers have.
    pub(super) fn set_services(&mut self, claims: &ServiceClaims, bound: &Set<Vip>, peers: BTreeSet<PeerName>) {
        let mut changed = BTreeSet::new();
        for change in claims.changes_since(&self.claims) {
            for service in change.old.into_iter().flat_map(|claims| services(claims)) {
                self.addresses.entry(service.clone()).or_default().remove(change.key);
                changed.insert(service.clone());
            }
            for service in change.new.into_iter().flat_map(|claims| services(claims)) {
                self.addresses.entry(service.clone()).or_default().insert(*change.key);
                changed.insert(service.clone());
            }
        }
        for claims in bound.changed_keys(&self.bound).filter_map(|vip| claims.get(vip)) {
            changed.extend(services(claims).cloned());
        }
        if peers != self.peers {
            changed.extend(self.addresses.keys().cloned());
        }

        self.claims = claims.clone();
        self.bound = bound.clone();
        self.peers = peers;
        for service in changed {
            self.evaluate(&service);
        }
    }

    /// Derives the ServiceL2Status and the ServiceBGPStatus of one Service from this node's claims.
    fn evaluate(&mut self, service: &ObjectName) {
        if self.addresses.get(service).is_some_and(BTreeSet::is_empty) {
            self.addresses.remove(service);
        }

        // All nodes use one L2 name, so that an owner replaces the object of one that has failed.
        let l2_name = format!("l2-{:x}", service.hash_with(""));
        self.set_wanted(Key { kind: Kind::L2Status, name: l2_name }, self.l2_status(service));
        let bgp_name = format!("bgp-{:x}", service.hash_with(&self.node));
        self.set_wanted(Key { kind: Kind::BgpStatus, name: bgp_name }, self.bgp_status(service));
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
        for claim in self.claims_of(service).filter(|claim| claim.via == Via::Lan && self.bound.contains(&claim.vip)) {
            is_answering = true;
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

    /// Sets the pools whose status this node writes.
    pub(super) fn set_pools(&mut self, pools: &BTreeMap<PoolId, PoolUsage>) {
        // Pools sort before all other kinds.
        let earlier = self.wanted.keys().take_while(|key| key.kind == Kind::Pool);
        let gone: Vec<Key> = earlier.filter(|key| !pools.contains_key(key.name.as_str())).cloned().collect();
        for key in gone {
            self.wanted.remove(&key);
            // Another node may write it from now on.
            self.written.remove(&key);
        }

        let saturated = |count: u128| i64::try_from(count).unwrap_or(i64::MAX);
        for (name, usage) in pools {
            let status = PoolStatus {
                assigned_v4: saturated(usage.assigned_v4),
                assigned_v6: saturated(usage.assigned_v6),
                available_v4: saturated(usage.available_v4),
                available_v6: saturated(usage.available_v6),
            };
            self.set_wanted(Key { kind: Kind::Pool, name: name.to_string() }, Some(json!(status)));
        }
    }

    /// Sets the desired status of an object. `None` means that the object should not exist.
    fn set_wanted(&mut self, key: Key, status: Option<Value>) {
        if self.wanted.get(&key) == status.as_ref() {
            return;
        }
        self.outdated.insert(key.clone());
        match status {
            Some(status) => self.wanted.insert(key, status),
            None => self.wanted.remove(&key),
        };
    }

    /// Whether this node writes the status of any pool.
    pub(super) fn has_pools(&self) -> bool {
        self.wanted.first_key_value().is_some_and(|(key, _)| key.kind == Kind::Pool)
    }

    /// Replaces what is known about the objects of one kind.
    pub(super) fn set_listed(&mut self, kind: Kind, objects: impl Iterator<Item = (String, Written)>) {
        self.written.retain(|key, _| key.kind != kind);
        self.written.extend(objects.map(|(name, written)| (Key { kind, name }, written)));
        let keys = self.wanted.keys().chain(self.written.keys());
        self.outdated.extend(keys.filter(|key| key.kind == kind).cloned());
    }

    /// Takes the next write. Unless it is passed to [`Self::set_written`], it is repeated after the next list.
    pub(super) fn next_write(&mut self) -> Option<Write> {
        while let Some(key) = self.outdated.pop_first() {
            let old = self.written.get(&key);
            let status = self.wanted.get(&key);
            // The list returns all pools, including those whose status this node does not write.
            let is_foreign = key.kind == Kind::Pool && status.is_none();
            if !is_foreign && old.map(|old| &old.status) != status {
                return Some(Write { old: old.cloned(), status: status.cloned(), key });
            }
        }
        None
    }

    /// Records the result of a write. `None` means that the object was deleted.
    pub(super) fn set_written(&mut self, key: Key, written: Option<Written>) {
        match written {
            Some(written) => self.written.insert(key, written),
            None => self.written.remove(&key),
        };
    }
}

fn services(claims: &[Claim]) -> impl Iterator<Item = &ObjectName> {
    claims.iter().filter_map(|claim| match &claim.owner {
        Owner::Service(name) => Some(name),
        Owner::ControlPlane => None,
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::base::vip::{Nodes, Route};
    use crate::wire::bgp::Communities;

    /// Performs all writes, and returns their kinds and statuses.
    fn flush(report: &mut Report) -> Vec<(Kind, Option<Value>)> {
        let mut writes = Vec::new();
        while let Some(Write { key, status, .. }) = report.next_write() {
            writes.push((key.kind, status.clone()));
            report.set_written(key, status.map(|status| Written { uid: None, status }));
        }
        writes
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
        let claims: ServiceClaims = [(vip, [Via::Lan, Via::Routes([route].into())].map(claim).into())].into();

        let mut report = Report::new("n1".to_owned());
        let mut bound = Set::new();
        report.set_services(&claims, &bound, names(&["here", "unselected"]));
        let bgp = json!({"node": "n1", "serviceName": "web", "serviceNamespace": "shop", "peers": ["here"]});
        assert_eq!(flush(&mut report), [(Kind::BgpStatus, Some(bgp))]);

        bound.insert(vip);
        report.set_services(&claims, &bound, names(&["here"]));
        let l2 = json!({"node": "n1", "serviceName": "web", "serviceNamespace": "shop", "interfaces": []});
        assert_eq!(flush(&mut report), [(Kind::L2Status, Some(l2.clone()))]);

        // Somebody else has deleted it.
        report.set_listed(Kind::L2Status, std::iter::empty());
        assert_eq!(flush(&mut report), [(Kind::L2Status, Some(l2))]);

        report.set_services(&ServiceClaims::new(), &bound, names(&["here"]));
        assert_eq!(flush(&mut report), [(Kind::L2Status, None), (Kind::BgpStatus, None)]);
        assert!(report.addresses.is_empty());
    }

    #[test]
    fn a_pool_status_saturates_and_is_never_removed() {
        let mut report = Report::new("n1".to_owned());
        report.set_pools(&[("p".into(), PoolUsage { available_v6: u128::MAX, ..PoolUsage::default() })].into());
        let status = json!({"assignedIPv4": 0, "assignedIPv6": 0, "availableIPv4": 0, "availableIPv6": i64::MAX});
        assert_eq!(flush(&mut report), [(Kind::Pool, Some(status.clone()))]);
        report.set_pools(&BTreeMap::new());
        report.set_listed(Kind::Pool, [("p".to_owned(), Written { uid: None, status })].into_iter());
        assert_eq!(flush(&mut report), []);
    }
}
