//! Merges the needs of single Services into those of the node, oldest Service first, and limits the number of VLANs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Needs, ServiceNeeds, VlanNeed};
use crate::base::vip::ObjectName;
use crate::controller::vlan::{MAX_VLANS, VLAN, Vlan};
use crate::ownership::placement::demand::Age;

/// Collects the needs of all Services.
#[derive(Clone, Debug, Default)]
pub(in crate::controller) struct NeedsTable {
    /// The needs of the Services with egress or a flush, without their VLAN.
    rules: BTreeMap<Age, ServiceNeeds>,
    /// The VLAN of each Service that requests one.
    vlan_of: BTreeMap<Age, VlanNeed>,
    /// The Services that request each VLAN.
    vlan_users: BTreeMap<Vlan, BTreeSet<Age>>,
    /// The requested VLANs beyond [`MAX_VLANS`].
    excess: BTreeSet<Vlan>,
    /// Whether anything has changed since [`Self::merge_into`].
    is_changed: bool,
}

impl NeedsTable {
    /// Replaces the needs of one Service, which its `age` identifies.
    pub(in crate::controller) fn put(&mut self, age: &Age, mut needs: ServiceNeeds) {
        self.put_vlan(age, needs.vlan.take());
        let is_empty = needs == ServiceNeeds::default();
        if is_empty {
            let former = self.rules.remove(age);
            self.is_changed |= former.is_some();
        } else if self.rules.get(age) != Some(&needs) {
            self.rules.insert(age.clone(), needs);
            self.is_changed = true;
        }
    }

    fn put_vlan(&mut self, age: &Age, need: Option<VlanNeed>) {
        if self.vlan_of.get(age) == need.as_ref() {
            return;
        }
        self.is_changed = true;
        if let Some(VlanNeed { vlan: former, .. }) = self.vlan_of.remove(age)
            && let Some(users) = self.vlan_users.get_mut(&former)
        {
            users.remove(age);
            if users.is_empty() {
                self.vlan_users.remove(&former);
            }
        }
        if let Some(need) = need {
            self.vlan_users.entry(need.vlan.clone()).or_default().insert(age.clone());
            self.vlan_of.insert(age.clone(), need);
        }
    }

    /// Brings `needs` up to date. Returns the Services whose VLAN has crossed the limit in either direction.
    pub(in crate::controller) fn merge_into(&mut self, needs: &mut Arc<Needs>) -> Vec<ObjectName> {
        if !self.is_changed {
            return Vec::new();
        }
        self.is_changed = false;

        // VLANs rank by their oldest Service. Those beyond the limit stay in the iterator, and become the excess.
        let oldest: BTreeSet<&Age> = self.vlan_users.values().filter_map(BTreeSet::first).collect();
        let mut vlans = oldest.into_iter().filter_map(|age| self.vlan_of.get(age)).cloned();
        let merged = Needs {
            egress: self.rules.values().flat_map(|needs| &needs.egress).cloned().collect(),
            flushes: self.rules.values().flat_map(|needs| &needs.flushes).cloned().collect(),
            vlans: vlans.by_ref().take(MAX_VLANS).collect(),
        };
        if merged != **needs {
            *needs = Arc::new(merged);
        }

        let excess = vlans.map(|need| need.vlan).collect();
        let former = std::mem::replace(&mut self.excess, excess);
        let crossed = former.symmetric_difference(&self.excess).filter_map(|vlan| self.vlan_users.get(vlan));
        crossed.flatten().map(|age| age.service.clone()).collect()
    }

    /// A warning if the VLAN of a Service is beyond the limit.
    pub(in crate::controller) fn vlan_warning(&self, needs: &ServiceNeeds) -> Option<String> {
        let VlanNeed { vlan, .. } = needs.vlan.as_ref()?;
        if !self.excess.contains(vlan) {
            return None;
        }
        let remedy = "create the interface on the nodes";
        Some(format!("{VLAN}: {} would exceed the limit of {MAX_VLANS} VLANs; {remedy}", vlan.name()))
    }
}
