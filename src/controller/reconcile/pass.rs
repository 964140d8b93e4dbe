//! Finds the Services that the changes since the last reconciliation affect, and evaluates them.
//!
//! Services affect each other only through an address, the limit of addresses and the limit of VLANs.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::endpoints::EndpointSync;
use super::{HostState, ServiceCache};
use crate::base::keyed::Set;
use crate::base::vip::ObjectName;
use crate::controller::reconciled::Reconciled;

/// What the next reconciliation has to evaluate.
#[derive(Clone, Debug, Default)]
pub(super) struct Dirty {
    /// Set at startup, after a list, and by an input that affects every Service.
    pub(super) is_all: bool,
    pub(super) services: BTreeSet<ObjectName>,
    pub(super) addresses: BTreeSet<IpAddr>,
}

impl ServiceCache {
    /// Computes the desired state for this host.
    pub(crate) fn reconcile(&mut self, host: &HostState) -> Reconciled {
        let mut dirty = self.take_dirty(host);
        for address in &dirty.addresses {
            self.note_host_address(*address);
            self.results.put_usage(*address, self.address_state(*address));
        }

        // At the limit, the age of their Services decides between all addresses that no status has yet.
        let is_over_limit = self.results.requested_count() > self.address_limit;
        let was_over_limit = std::mem::replace(&mut self.results.is_over_limit, is_over_limit);
        if is_over_limit || was_over_limit {
            dirty.addresses.extend(&self.results.new_addresses);
        }
        self.evaluate_dirty(&mut dirty);

        // Only now is it known which VLANs are the oldest.
        let vlan_limit_changes = self.results.merge_needs();
        if !vlan_limit_changes.is_empty() {
            dirty.services.extend(vlan_limit_changes);
            self.evaluate_dirty(&mut dirty);
        }

        for address in &dirty.addresses {
            let reserved_by = self.published_reservation(*address);
            self.results.reconciled.desired.reserved.put(*address, reserved_by);
            self.note_accepted(*address);
        }
        self.results.reconciled.clone()
    }

    /// Adopts `host`, and returns all keys that changed inputs affect directly.
    fn take_dirty(&mut self, host: &HostState) -> Dirty {
        let mut dirty = std::mem::take(&mut self.dirty);
        self.mark_host_changes(host, &mut dirty);
        self.host = host.clone();
        self.update_node_interface(&mut dirty);

        let api_servers = self.endpoints.api_servers();
        dirty.addresses.extend(api_servers.symmetric_difference(&self.api_servers));
        self.api_servers = api_servers;

        let is_incomplete = !self.has_services
            || self.endpoints.sync == EndpointSync::Pending
            || host.nodes.is_none()
            || self.admission.awaits_pool;
        let was_incomplete = std::mem::replace(&mut self.results.reconciled.desired.is_incomplete, is_incomplete);
        if dirty.is_all || is_incomplete != was_incomplete {
            dirty.services.extend(self.services.keys().cloned());
            dirty.addresses.extend(self.by_address.keys());
            dirty.addresses.extend(self.reservable_addresses());
            dirty.addresses.extend(self.results.reconciled.desired.reserved.keys());
        }
        dirty
    }

    /// Finds the interface that has this node's address, on which L2 addresses outside its subnets are answered.
    fn update_node_interface(&mut self, dirty: &mut Dirty) {
        let (Some(pooled), Some(nodes)) = (&mut self.pooled, &self.host.nodes) else { return };
        let node_subnet = self.attachments.iter().find(|(subnet, _)| nodes.contains(&subnet.ip()));
        let interface = node_subnet.map(|(_, name)| name.clone());
        if pooled.node_interface != interface {
            pooled.node_interface = interface;
            dirty.is_all = true;
        }
    }

    fn mark_host_changes(&self, host: &HostState, dirty: &mut Dirty) {
        let before = &self.host;
        if host.node != before.node || host.peers != before.peers {
            dirty.is_all = true;
        }
        if host.cluster.node_names != before.cluster.node_names {
            dirty.services.extend(self.hints.keys().cloned());
        }
        if host.cluster.subnets.is_empty() != before.cluster.subnets.is_empty() {
            dirty.is_all = true;
        }
        for subnet in host.cluster.subnets.changed_keys(&before.cluster.subnets) {
            dirty.addresses.extend(self.by_address.keys().filter(|address| subnet.contains(**address)));
        }
        for interface in host.interfaces.changed_keys(&before.interfaces) {
            dirty.services.extend(self.by_interface.get(interface.as_str()).iter().cloned());
            if self.pooled.as_ref().is_some_and(|pooled| pooled.names_interface(interface)) {
                dirty.is_all = true;
            }
        }

        let no_nodes = Set::new();
        let nodes = host.nodes.as_ref().unwrap_or(&no_nodes);
        dirty.addresses.extend(nodes.changed_keys(before.nodes.as_ref().unwrap_or(&no_nodes)));
        dirty.addresses.extend(host.addresses.changed_keys(&before.addresses));
        dirty.addresses.extend(host.floating.changed_keys(&before.floating));
        dirty.addresses.extend(host.bound.changed_keys(&before.bound).map(|vip| vip.address()));
        dirty.addresses.extend(host.vacant.changed_keys(&before.vacant));
        dirty.addresses.extend(host.cluster.addresses.changed_keys(&before.cluster.addresses));
        dirty.addresses.extend(host.cluster.floating.changed_keys(&before.cluster.floating));
        if host.cluster.networks != before.cluster.networks {
            dirty.addresses.extend(&self.results.new_addresses);
        }
        dirty.addresses.extend(host.reserved.changed_keys(&before.reserved));
        dirty.addresses.extend(host.answered_elsewhere.changed_keys(&before.answered_elsewhere));
    }

    /// Extends `dirty` to everything that is connected to it by a shared address, and replaces the results for that.
    fn evaluate_dirty(&mut self, dirty: &mut Dirty) {
        self.mark_connected(dirty);

        let is_incomplete = self.results.reconciled.desired.is_incomplete;
        let evaluations = if is_incomplete { Vec::new() } else { self.evaluate(&dirty.services) };
        self.results.replace(dirty, evaluations);
    }

    /// Services that share an address are evaluated together, because their ages decide their conflicts.
    fn mark_connected(&self, dirty: &mut Dirty) {
        for address in &dirty.addresses {
            dirty.services.extend(self.by_address.get(address).iter().cloned());
        }
        let mut unvisited: Vec<ObjectName> = dirty.services.iter().cloned().collect();
        while let Some(name) = unvisited.pop() {
            for address in self.request(&name).into_iter().flat_map(|request| &request.addresses) {
                let is_new_address = dirty.addresses.insert(*address);
                if !is_new_address {
                    continue;
                }
                for other in self.by_address.get(address) {
                    let is_new_service = dirty.services.insert(other.clone());
                    if is_new_service {
                        unvisited.push(other.clone());
                    }
                }
            }
        }
    }
}
