//! Reports allocations in the log and as Events on the Service.

use super::Allocator;
use crate::controller::ServiceVerdict;
use crate::controller::events::notices::REFUSED;
use crate::controller::ipam::pool::Allocation;
use crate::controller::ipam::source::PoolSource;
use crate::integrations::kube::events::Notice;

impl Allocator {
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

    /// Reports the errors in the pool ConfigMap to a Service whose allocation they may have affected.
    fn report_pool_warnings(&self, verdict: &ServiceVerdict) {
        let PoolSource::ConfigMap(pool) = &self.source else { return };
        for warning in pool.get().warnings() {
            self.writer.notice(Notice::warning(verdict.subject(), REFUSED, warning));
        }
    }
}
