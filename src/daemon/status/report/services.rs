//! The Services of the status document: those that this node does not serve, and those that no node does.
//!
//! Both derive from the controller's decision about each Service, its [`ServiceVerdict`]. A *refusal* in it is the
//! message about one rejected address or setting.

use super::Report;
use crate::controller::ServiceVerdict;
use crate::daemon::status::document;

impl Report<'_> {
    /// The Services that this node does not serve or that have rejected settings, the oldest first.
    pub(super) fn services(&self) -> Vec<document::Service> {
        let mut services = Vec::new();
        for verdict in self.snapshot.services.by_age() {
            if verdict.unserved_reason.is_some() || !verdict.refusals.is_empty() {
                services.push(report_service(verdict));
            }
        }
        services
    }

    /// The Services that are down on all nodes, the oldest first.
    pub(super) fn services_down(&self) -> Vec<String> {
        let down = self.snapshot.services.by_age().into_iter().filter(|verdict| self.is_down(verdict));
        down.map(|verdict| verdict.name.to_string()).collect()
    }

    /// Whether no node serves the Service in full, as far as this node can tell.
    fn is_down(&self, verdict: &ServiceVerdict) -> bool {
        // A Service that only waits for its address, or is being deleted, has no refusal.
        let has_no_valid_address = verdict.addresses.is_empty() && !verdict.refusals.is_empty();

        // The BGP attributes are missing if their annotation is invalid.
        let has_invalid_options = verdict.request.attributes.is_none() && !verdict.refusals.is_empty();
        let is_unannounced = self.snapshot.unannounced.contains(&verdict.name);
        // Other nodes may serve what this one does not, so only reasons that apply to all nodes count.
        let is_unserved = verdict.unserved_reason.is_some()
            && (verdict.is_reason_cluster_wide || has_invalid_options || is_unannounced);

        // Placement lists each Service that it handles, with `None` while no owner announces it.
        let is_placed_without_owner = self.snapshot.placements.services.get(&verdict.name) == Some(&None);
        // A Service that only shares a control-plane VIP has no address to place. The leader announces it, so it needs
        // no owner.
        let has_no_owner = !verdict.served.is_empty() && is_placed_without_owner;

        has_no_valid_address || is_unserved || has_no_owner
    }
}

fn report_service(verdict: &ServiceVerdict) -> document::Service {
    document::Service {
        name: verdict.name.to_string(),
        addresses: verdict.addresses.iter().map(ToString::to_string).collect(),
        why_not: verdict.unserved_reason.clone(),
        refused: verdict.refusals.clone(),
    }
}
