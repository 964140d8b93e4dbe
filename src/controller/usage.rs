//! Which optional features the existing Services use, for `vipcast check`.

use kube::Client;
use kube::api::{Api, ListParams};

use super::egress::{ALL_NODES, EGRESS};
use super::flush::FLUSH;
use super::vlan::VLAN;
use super::{HostState, Service, ServiceCache, object};
use crate::base::keyed::Set;
use crate::settings::ServicesConfig;

#[derive(Debug)]
pub(crate) struct Usage {
    pub(crate) has_egress: bool,
    /// Whether any Service forwards pods on other nodes.
    pub(crate) forwards: bool,
    pub(crate) has_flush: bool,
    /// The name and the parent of each VLAN interface.
    pub(crate) vlans: Vec<(String, String)>,
    pub(crate) names: Vec<String>,
    /// The errors in the annotations of these features.
    pub(crate) warnings: Vec<String>,
}

impl Usage {
    pub(crate) async fn list(config: &ServicesConfig, client: Client) -> kube::Result<Self> {
        let api: Api<Service> = match &config.namespace {
            Some(namespace) => Api::namespaced(client, namespace),
            None => Api::all(client),
        };

        let mut services = ServiceCache::new(config.clone());
        services.replace(api.list(&ListParams::default()).await?.into_iter().map(object));
        services.replace_endpoints(std::iter::empty());
        let all = services.reconcile(&HostState { nodes: Some(Set::new()), ..HostState::default() });

        let mut warnings = Vec::new();
        for verdict in all.desired.by_age() {
            let relevant = verdict.refusals.iter().filter(|text| concerns_feature(text));
            warnings.extend(relevant.map(|text| format!("{}: {text}", verdict.name)));
        }

        Ok(Self {
            has_egress: !all.needs.egress.is_empty(),
            forwards: all.needs.egress.iter().any(|one| one.request.covers_all_nodes),
            has_flush: !all.needs.flushes.is_empty(),
            vlans: all.needs.vlans.iter().map(|(vlan, _)| (vlan.name().to_string(), vlan.parent.clone())).collect(),
            names: services.names.all(),
            warnings,
        })
    }
}

/// Whether a refusal is about the annotation of an optional feature.
fn concerns_feature(refusal: &str) -> bool {
    [EGRESS, ALL_NODES, FLUSH, VLAN].iter().any(|key| refusal.starts_with(key))
}
