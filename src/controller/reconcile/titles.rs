//! Remembers the addresses that a Service has had while its status lacks them. Performs no I/O.
//!
//! Such a *title* lets a Service return to an address outside its pool after a conflict, another controller,
//! `kube-vip.io/ignore` or a change of type has cleared its status. Only the status grants one.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::request::evidence::Mark;
use crate::request::{ServiceObject, ServiceRequest};
use vipcast_base::vip::ObjectName;

/// The titles of the Services that have any, each with the Service's UID.
#[derive(Clone, Debug, Default)]
pub(super) struct Titles(BTreeMap<ObjectName, (String, BTreeSet<IpAddr>)>);

impl Titles {
    /// Follows a new version of a Service. `before` and `request` are `None` if vipcast does not manage that version.
    pub(super) fn apply(
        &mut self,
        name: &ObjectName,
        object: &ServiceObject,
        before: Option<&ServiceRequest>,
        request: Option<&ServiceRequest>,
    ) {
        let earlier = self.0.remove(name).filter(|(uid, _)| *uid == object.uid);
        let mut addresses = earlier.map(|(_, addresses)| addresses).unwrap_or_default();
        if let Some(before) = before.filter(|before| before.uid == object.uid) {
            addresses.extend(before.possible_addresses().filter(|address| before.ingress.contains(address)));
        }
        for mark in Mark::all_of(object) {
            if let Mark::Confirmed(address) = mark {
                addresses.insert(address);
            }
        }
        if object.is_status_ours() {
            addresses.extend(object.ingress());
        }

        // An address that the Service has now ends its titles in that family.
        if let Some(request) = request {
            for assigned in request.possible_addresses().filter(|address| request.ingress.contains(address)) {
                addresses.retain(|address| address.is_ipv6() != assigned.is_ipv6());
            }
        }
        if !addresses.is_empty() {
            self.0.insert(name.clone(), (object.uid.clone(), addresses));
        }
    }

    pub(super) fn remove(&mut self, name: &ObjectName) {
        self.0.remove(name);
    }

    pub(super) fn of(&self, name: &ObjectName) -> impl Iterator<Item = IpAddr> {
        self.0.get(name).into_iter().flat_map(|(_, addresses)| addresses).copied()
    }
}
