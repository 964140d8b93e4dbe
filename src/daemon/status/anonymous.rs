//! What a client without the key may read: addresses and states, but no name of a Service, namespace or pool.
//!
//! Any text that describes a fault can quote such a name, so texts are replaced instead of searched. The document keeps
//! its format, so `status --cluster` shows the state of each VIP even without the API, or if it is an earlier release.

mod metrics;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use super::document::{
    Configuration, HealthReport, NamesHidden, NodeStatus, OtherNode, ReasonCodes, RejectedConfig, Service, Vip,
};
use super::failover::Failover;
use super::features::{FailingHook, Hooks};
use super::service_features::{Egress, ServiceFeatures};
use vipcast_base::findings::{Finding, Kind};
use vipcast_controller::inputs::reservations::services_lease;
use vipcast_ownership::claims;
use vipcast_settings::{Config, Election, LeaseConfig};

/// Stands for the name of any Service.
pub(crate) const HIDDEN_NAME: &str = "(hidden)";
/// Stands for any text.
const HIDDEN_TEXT: &str = "details are hidden";

/// Removes the names from the outputs of one process.
#[derive(Debug, Default)]
pub(crate) struct AnonymousView {
    /// The namespace of the Lease with the key.
    key_namespace: String,
    /// The leases that the settings name. All others are named after a Service.
    configured_leases: Vec<LeaseConfig>,
    /// How Services are elected, if there are any.
    election: Option<Election>,
}

impl AnonymousView {
    pub(crate) fn new(config: &Config) -> Self {
        let Some(services) = &config.services else { return Self::default() };
        let lease = services_lease(config, services);
        let key_namespace = lease.namespace.clone();
        let mut configured_leases = claims::leases(config);
        configured_leases.push(lease);
        Self { key_namespace, configured_leases, election: Some(services.election) }
    }

    /// This names each field that it keeps, so a new field is hidden until it is added here.
    pub(crate) fn status(&self, status: NodeStatus) -> NodeStatus {
        NodeStatus {
            version: status.version,
            vipcast: status.vipcast,
            build: status.build,
            node: status.node,
            time: status.time,
            started: status.started,
            mode: status.mode,
            findings: findings(status.findings),
            configuration: configuration(status.configuration),
            vips: status.vips.into_iter().map(vip).collect(),
            services: status.services.into_iter().map(service).collect(),
            reason_codes: reason_codes(status.reason_codes),
            leadership: status.leadership,
            other_nodes: status.other_nodes.into_iter().map(other_node).collect(),
            balancers: status.balancers,
            health: HealthReport { reason: hide_text(status.health.reason), last_error: None, ..status.health },
            drain: status.drain,
            peers: status.peers,
            event_counts: status.event_counts,
            netlink_failures: status.netlink_failures,
            failover: status.failover.map(|failover| Failover { reason: hide_text(failover.reason), ..failover }),
            priority: status.priority,
            hooks: status.hooks.map(hooks),
            standby: status.standby,
            service_features: status.service_features.map(service_features),
            names_hidden: Some(NamesHidden { lease_namespace: self.key_namespace.clone() }),
            ..NodeStatus::default()
        }
    }
}

fn hide_text(text: Option<String>) -> Option<String> {
    text.map(|_| HIDDEN_TEXT.to_owned())
}

/// One `placeholder` for all items, or none if there are none.
fn hide_all<T: FromIterator<String>>(items: impl IntoIterator<Item = String>, placeholder: &str) -> T {
    items.into_iter().take(1).map(|_| placeholder.to_owned()).collect()
}

/// Keeps the codes, which docs/troubleshooting.md explains.
fn findings(findings: Vec<Finding>) -> Vec<Finding> {
    let mut distinct = BTreeSet::new();
    for Finding { severity, object, code, caused_by, .. } in findings {
        let object = match object.kind {
            Kind::Interface | Kind::Peer | Kind::Address | Kind::Node => object,
            // With its own kind, the finding would apply to all objects that have the placeholder as their name.
            Kind::Setting | Kind::Pool | Kind::Resource | Kind::Lease | Kind::Service | Kind::Other => {
                Kind::Other.named(object.kind.named(HIDDEN_NAME))
            }
        };
        let remedy = "run `vipcast status --cluster`, or `sudo vipcast status` on the node";
        distinct.insert(Finding::new(severity, code, object, HIDDEN_TEXT, remedy).caused_by(caused_by));
    }
    distinct.into_iter().collect()
}

fn configuration(configuration: Configuration) -> Configuration {
    let hide =
        |rejected: RejectedConfig| RejectedConfig { mistakes: hide_all(rejected.mistakes, HIDDEN_TEXT), ..rejected };
    Configuration { refused: configuration.refused.map(hide), ..configuration }
}

fn vip(vip: Vip) -> Vip {
    if vip.services.is_empty() {
        return vip;
    }
    Vip { services: hide_all(vip.services, HIDDEN_NAME), why_not: hide_text(vip.why_not), ..vip }
}

fn service(Service { addresses, why_not, refused, .. }: Service) -> Service {
    let name = HIDDEN_NAME.to_owned();
    Service { name, addresses, why_not: hide_text(why_not), refused: hide_all(refused, HIDDEN_TEXT) }
}

fn reason_codes(ReasonCodes { owned_by, leftover, address_rejected }: ReasonCodes) -> ReasonCodes {
    ReasonCodes { owned_by, leftover, address_rejected: hide_all(address_rejected, HIDDEN_NAME) }
}

fn other_node(other: OtherNode) -> OtherNode {
    OtherNode { reason: hide_text(other.reason), ..other }
}

fn hooks(Hooks { attempts, pending, failing, .. }: Hooks) -> Hooks {
    let failing = failing.into_iter().map(|hook| FailingHook { reason: HIDDEN_TEXT.to_owned(), ..hook }).collect();
    Hooks { attempts, pending, failing, ..Hooks::default() }
}

/// Keeps the egress addresses, because a blocked tunnel degrades its VIP.
fn service_features(features: ServiceFeatures) -> ServiceFeatures {
    let egress = features.egress.into_iter().map(|egress| Egress { service: HIDDEN_NAME.to_owned(), ..egress });
    ServiceFeatures { egress: egress.collect(), ..ServiceFeatures::default() }
}
