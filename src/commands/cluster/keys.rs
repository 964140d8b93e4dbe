//! Finds the key of each process's status page among the Leases. Pure.

use std::collections::BTreeSet;
use std::net::IpAddr;

use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::jiff::Timestamp;

use super::discovery::Instance;
use vipcast_controller::inputs::reservations::status_key;
use vipcast_ownership::status_page::{PublishedKey, StatusKey};

/// The keys that the processes have published.
#[derive(Debug, Default)]
pub(super) struct Keys(Vec<Entry>);

#[derive(Debug)]
struct Entry {
    published: PublishedKey,
    /// The addresses of its host.
    addresses: BTreeSet<IpAddr>,
    renewed: Option<Timestamp>,
}

impl Keys {
    pub(super) fn add(&mut self, leases: &[Lease]) {
        for lease in leases {
            let Some((published, addresses)) = status_key(lease) else { continue };
            let renewed = lease.spec.as_ref().and_then(|spec| spec.renew_time.as_ref()).map(|time| time.0);
            self.0.push(Entry { published, addresses, renewed });
        }
    }

    /// The key of `instance`. A Lease outlasts its process, so the newest one counts.
    pub(super) fn of(&self, instance: &Instance) -> Option<StatusKey> {
        let node = instance.node.as_deref().unwrap_or_default();
        let has_name = |entry: &Entry| entry.published.node.eq_ignore_ascii_case(node);
        // With --nodeName, a process and its pod name the node differently.
        let hosts = instance.addresses().into_iter().filter_map(|address| address.host.parse().ok()).collect();
        let has_address = |entry: &Entry| !entry.addresses.is_disjoint(&hosts);

        let at_port = self.0.iter().filter(|entry| Some(entry.published.port) == instance.port());
        let on_node = at_port.filter(|entry| has_name(entry) || has_address(entry));
        let best = on_node.max_by_key(|entry| (has_name(entry), entry.renewed))?;
        Some(best.published.key)
    }
}
