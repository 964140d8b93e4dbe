//! Reports allocations and their errors, in the log and as Events on the Service.

use std::sync::Arc;

use super::Allocator;
use crate::base::keyed::Map;
use crate::base::vip::ObjectName;
use crate::controller::events::notices::{NO_ADDRESS, REFUSED};
use crate::controller::ipam::pool::Allocation;
use crate::controller::ipam::source::PoolSource;
use crate::controller::{DesiredServices, ServiceVerdict};
use crate::integrations::kube::events::Notice;

impl Allocator {
    /// Forgets the errors of the Services that have stopped waiting since the `earlier` verdicts.
    pub(super) fn forget_refusals(
        &mut self,
        desired: &DesiredServices,
        earlier: &Map<ObjectName, Arc<ServiceVerdict>>,
    ) {
        for change in desired.verdicts.changes_since(earlier) {
            if change.new.is_none_or(|verdict| !verdict.needs_address) {
                self.refused.remove(change.key);
            }
        }
    }

    /// Reports the addresses that are new to the Service.
    pub(super) fn report_allocation(&self, verdict: &ServiceVerdict, allocation: &Allocation) {
        let new = allocation.addresses.iter().filter(|address| !verdict.assigned().contains(address));
        let names = new.map(ToString::to_string).collect::<Vec<_>>().join(",");
        if !names.is_empty() {
            tracing::info!(
                service = %verdict.name,
                addresses = names,
                event = "ip_allocated",
                "allocated addresses from the pool"
            );
            let text = format!("allocated {names} from the pool");
            self.writer.notice(Notice::normal(verdict.subject(), "AddressAssigned", text));
            self.report_pool_warnings(verdict);
        }
    }

    /// Reports an allocation error once.
    pub(super) fn report_refusal(&mut self, verdict: &ServiceVerdict, reason: String) {
        if self.refused.get(&verdict.name) != Some(&reason) {
            self.refused.insert(verdict.name.clone(), reason.clone());
            self.writer.notice(Notice::warning(verdict.subject(), NO_ADDRESS, reason));
            self.report_pool_warnings(verdict);
        }
    }

    /// Reports the errors in the pool ConfigMap to a Service whose allocation they may have affected.
    fn report_pool_warnings(&self, verdict: &ServiceVerdict) {
        let PoolSource::ConfigMap(pool) = &self.source else { return };
        for warning in pool.get().warnings() {
            self.writer.notice(Notice::warning(verdict.subject(), REFUSED, warning));
        }
    }
}
