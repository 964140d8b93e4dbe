//! The Services that have a problem, for the status document.

use std::collections::BTreeSet;

use super::Report;
use crate::daemon::status::document;
use vipcast_base::findings::{Kind, Severity};
use vipcast_controller::ServiceVerdict;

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
        let errors = self.snapshot.findings.iter().filter(|finding| finding.severity == Severity::Error);
        let objects = errors.map(|finding| &finding.object).filter(|object| object.kind == Kind::Service);
        let down: BTreeSet<&String> = objects.map(|object| &object.name).collect();
        let names = self.snapshot.services.by_age().into_iter().map(|verdict| verdict.name.to_string());
        names.filter(|name| down.contains(name)).collect()
    }
}

fn report_service(verdict: &ServiceVerdict) -> document::Service {
    document::Service {
        name: verdict.name.to_string(),
        addresses: verdict.addresses.iter().map(ToString::to_string).collect(),
        why_not: verdict.unserved_reason.as_ref().map(ToString::to_string),
        refused: verdict.refusals.iter().map(ToString::to_string).collect(),
    }
}
