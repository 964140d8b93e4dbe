//! Which optional features the existing Services use, for `vipcast check`.

use kube::Client;
use kube::api::{Api, ListParams};

use super::egress::{ALL_NODES, EGRESS};
use super::flush::FLUSH;
use super::vlan::VLAN;
use super::{HostState, Service, ServiceCache, object};
use crate::base::keyed::Set;
use crate::settings::ServicesConfig;

/// The features that at least one Service requests.
#[derive(Debug)]
pub(crate) struct Usage {
    pub(crate) has_egress: bool,
    /// Whether any Service forwards pods on other nodes.
    pub(crate) forwards: bool,
    pub(crate) has_flush: bool,
    /// The name and the parent of each VLAN interface.
    pub(crate) vlans: Vec<(String, String)>,
    /// The DNS names that Services request in place of addresses.
    pub(crate) names: Vec<String>,
    /// The errors in the annotations of these features.
    pub(crate) warnings: Vec<String>,
}

impl Usage {
    /// Lists the Services, and reads their annotations as the daemon would.
    pub(crate) async fn list(config: &ServicesConfig, client: Client) -> kube::Result<Self> {
        let api: Api<Service> = match &config.namespace {
            Some(namespace) => Api::namespaced(client, namespace),
            None => Api::all(client),
        };

        let mut services = ServiceCache::new(config.clone());
        let list = api.list(&ListParams::default()).await?;
        services.replace(list.into_iter().map(object));

        // The cache evaluates no Service until the endpoints and the Nodes are listed. The features are requested by
        // annotations, so empty lists suffice.
        services.replace_endpoints(std::iter::empty());
        let host = HostState { nodes: Some(Set::new()), ..HostState::default() };
        let reconciled = services.reconcile(&host);

        let mut warnings = Vec::new();
        for verdict in reconciled.desired.by_age() {
            let relevant = verdict.refusals.iter().filter(|text| concerns_feature(text));
            warnings.extend(relevant.map(|text| format!("{}: {text}", verdict.name)));
        }

        let needs = &reconciled.needs;
        Ok(Self {
            has_egress: !needs.egress.is_empty(),
            forwards: needs.egress.iter().any(|assignment| assignment.request.covers_all_nodes),
            has_flush: !needs.flushes.is_empty(),
            vlans: needs.vlans.iter().map(|need| (need.vlan.name().to_string(), need.vlan.parent.clone())).collect(),
            names: services.names.all(),
            warnings,
        })
    }
}

/// Whether a refusal is about the annotation of an optional feature. Refusals are plain text for Events, and one about
/// an annotation begins with its key.
fn concerns_feature(refusal: &str) -> bool {
    [EGRESS, ALL_NODES, FLUSH, VLAN].iter().any(|key| refusal.starts_with(key))
}
