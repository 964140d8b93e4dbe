//! What the existing Services use and what is wrong with them, for `vipcast check`.

use std::fmt::Debug;
use std::sync::Arc;

use http::StatusCode;
use kube::api::{Api, ListParams};
use kube::core::NamespaceResourceScope;
use kube::{Client, Resource, ResourceExt as _};
use serde::de::DeserializeOwned;

use super::diagnosis::{Checker, Context, Members, Observations};
use crate::findings::NO_ENDPOINTS;
use crate::inputs::follow::{lan_interface, new_cache, set_links};
use crate::inputs::reservations;
use crate::inputs::reservations::services_lease;
use crate::ipam::ledger::initial_errors;
use crate::metallb::forecast::inventory;
use crate::pools::Pools;
use crate::reconcile::{HostState, ReservedBy, ServiceCache};
use crate::request::watched::{EndpointObject, WatchedService};
use crate::writer::view::View;
use vipcast_base::findings::{Finding, Severity};
use vipcast_base::keyed::Set;
use vipcast_host::net::{Link, Links};
use vipcast_integrations::kube::nodes::Node;
use vipcast_ownership::placement::records::Records;
use vipcast_protocols::dns;
use vipcast_runtime::clock::{now, wall};
use vipcast_settings::{Config, ServicesConfig};

/// The features that at least one Service requests, and the findings about all Services.
#[derive(Debug)]
pub struct Usage {
    pub has_egress: bool,
    /// Whether any Service forwards pods on other nodes.
    pub forwards: bool,
    pub has_flush: bool,
    /// The name and the parent of each VLAN interface.
    pub vlans: Vec<(String, String)>,
    /// The DNS names that Services request in place of addresses.
    pub names: Vec<String>,
    pub findings: Vec<Finding>,
}

/// What the daemon on this host would start with.
pub struct Inspection<'a> {
    pub config: &'a Config,
    pub services: &'a ServicesConfig,
    pub client: Client,
    /// `None` if there are none, or they cannot be read.
    pub pools: Option<Pools>,
    pub links: &'a Links,
    /// The default interface.
    pub interface: &'a str,
}

impl Inspection<'_> {
    /// Lists the objects, and runs the daemon's reconciliation and checks once.
    pub async fn run(self) -> kube::Result<Usage> {
        let mut cache = self.read_services().await?;
        let nodes = unless_denied(list_all(Api::<Node>::all(self.client.clone())).await)?.unwrap_or_default();
        let records = Records::new(&services_lease(self.config, self.services), self.services);
        let leases = unless_denied(records.list_members(self.client.clone()).await)?;
        let members = Members::new(leases.unwrap_or_default(), wall());
        let host = self.read_host(&nodes, &members).await?;

        let reconciled = cache.reconcile(&host);
        let needs = reconciled.needs.clone();
        let mut view = View::new(host.node);
        view.desired = reconciled.desired.clone();
        // Without MetalLB's objects, every Service would seem to be outside the pools.
        let can_diagnose = self.pools.is_some() || self.config.metallb_namespace.is_none();
        let pool_errors = self.pools.as_ref().map(|pools| initial_errors(now(), &view.desired, pools));
        let context = Context {
            pools: self.pools,
            pool_name: self.services.pool.clone(),
            inventory: Arc::new(inventory(&nodes)),
            nodes: Arc::new(Some(nodes.iter().map(|node| (node.name_any(), node.addresses())).collect())),
            ..Context::default()
        };
        let observed = Observations { reconciled, pool_errors: pool_errors.unwrap_or_default(), context };

        Ok(Usage {
            has_egress: !needs.egress.is_empty(),
            forwards: needs.egress.iter().any(|assignment| assignment.request.covers_all_nodes),
            has_flush: !needs.flushes.is_empty(),
            vlans: needs.vlans.iter().map(|need| (need.vlan.name().to_string(), need.vlan.parent.clone())).collect(),
            names: cache.names.all(),
            findings: if can_diagnose { diagnose(&view, &observed, &members) } else { Vec::new() },
        })
    }

    async fn read_services(&self) -> kube::Result<ServiceCache> {
        let mut cache = new_cache(self.config, self.services);
        cache.interfaces.default_lan = lan_interface(self.config, self.interface);
        set_links(&mut cache, self.links);
        if let Some(pools) = &self.pools {
            cache.set_pools(pools);
        }

        let services = self.list().await?.into_iter().map(WatchedService::with_labels);
        cache.replace_labelled(services.map(|service| (service.object, service.labels)));
        let names = cache.names.all();
        let answers = futures::future::join_all(names.iter().map(|name| dns::lookup(name))).await;
        for object in cache.names.update(now(), names.into_iter().zip(answers).collect()) {
            cache.apply(&object);
        }

        // Without this permission, the checks that need endpoints find nothing.
        let slices = unless_denied(self.list().await)?.unwrap_or_default();
        cache.replace_endpoints(std::iter::empty());
        for slice in slices.into_iter().filter_map(EndpointObject::of_slice) {
            cache.apply_slice(slice.service, slice.summary);
        }
        Ok(cache)
    }

    async fn read_host(&self, nodes: &[Node], members: &Members) -> kube::Result<HostState> {
        let lease = services_lease(self.config, self.services);
        let mut cluster = unless_denied(reservations::list(&lease, self.client.clone()).await)?.unwrap_or_default();
        cluster.node_names = inventory(nodes).by_any_name().map(|(name, _)| name.clone()).collect();

        cluster.has_ipvs |= self.links.values().any(Link::is_for_ipvs);

        // Until the nodes have published their subnets, this host's stand for them if all nodes share one with it.
        if members.is_empty() {
            cluster.subnets.extend(self.links.values().flat_map(Link::subnet_addresses));
            let is_attached = |address| cluster.subnets.iter().any(|subnet| subnet.contains(address));
            if !nodes.iter().all(|node| node.addresses().into_iter().any(is_attached)) {
                cluster.subnets = Set::new();
            }
        }

        let vips = self.config.vip_addresses().into_iter();
        Ok(HostState {
            node: self.config.node_name.clone(),
            interfaces: self.links.values().flat_map(Link::names).cloned().collect(),
            reserved: vips.map(|vip| (vip, ReservedBy::ControlPlane)).collect(),
            nodes: Some(nodes.iter().flat_map(Node::addresses).collect()),
            cluster,
            ..HostState::default()
        })
    }

    /// Lists the objects in the watched namespaces.
    async fn list<K>(&self) -> kube::Result<Vec<K>>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()> + Clone + Debug + DeserializeOwned,
    {
        let api = match &self.services.namespace {
            Some(namespace) => Api::namespaced(self.client.clone(), namespace),
            None => Api::all(self.client.clone()),
        };
        list_all(api).await
    }
}

async fn list_all<K: Clone + Debug + DeserializeOwned>(api: Api<K>) -> kube::Result<Vec<K>> {
    Ok(api.list(&ListParams::default()).await?.items)
}

/// `None` for a missing permission, which another check reports.
fn unless_denied<T>(result: kube::Result<T>) -> kube::Result<Option<T>> {
    match result {
        Err(kube::Error::Api(status)) if status.code == StatusCode::FORBIDDEN.as_u16() => Ok(None),
        result => result.map(Some),
    }
}

fn diagnose(view: &View, observed: &Observations, members: &Members) -> Vec<Finding> {
    let mut all = Vec::new();
    for verdict in view.desired.verdicts.values() {
        let checker = Checker { view, observed, members, verdict };
        let mut findings = checker.findings();
        if findings.iter().all(|finding| finding.severity != Severity::Error) {
            findings.extend(checker.explain_outage());
        }
        // One look cannot tell failed pods from starting ones.
        all.extend(findings.into_iter().filter(|finding| finding.code != NO_ENDPOINTS));
    }
    all.sort();
    all
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::ipam::tests::load_balancer;
    use crate::task::tests::cluster::{Cluster, Fault};
    use vipcast_base::annotations::{ADDRESSES, ALL_NODES, EGRESS, FLUSH, VLAN};

    async fn inspect(cluster: &Cluster) -> kube::Result<Usage> {
        let flags = [("services", "true"), ("bgpAttachIPToInterface", "true"), ("interface", "eth0")];
        let config = vipcast_settings::testing::config(&flags, &[]);
        let services = config.services.as_ref().unwrap();
        let links = Links::new();
        Inspection {
            config: &config,
            services,
            client: cluster.client(),
            pools: None,
            links: &links,
            interface: "eth0",
        }
        .run()
        .await
    }

    fn invalid_requests(usage: &Usage) -> Vec<String> {
        let invalid = usage.findings.iter().filter(|finding| finding.code == crate::findings::INVALID_REQUEST);
        invalid.map(|finding| finding.object.name.clone()).collect()
    }

    #[tokio::test]
    async fn the_features_in_use_and_the_refused_services_are_found() {
        let cluster = Cluster::new().await;
        let put = |name, annotations| cluster.put("services", load_balancer(name, 1, &annotations));
        put("node", json!({ADDRESSES: "10.0.0.12"}));
        put("vip", json!({ADDRESSES: "10.88.0.40"}));
        put("web", json!({ADDRESSES: "192.0.2.1"}));
        let usage = inspect(&cluster).await.unwrap();
        assert_eq!((usage.has_egress, usage.forwards, usage.has_flush), (false, false, false));
        assert_eq!(invalid_requests(&usage), ["a/node", "a/vip"]);
        // A Service without endpoints may be starting.
        assert_eq!(usage.findings.len(), 2);

        put("web", json!({ADDRESSES: "192.0.2.1", EGRESS: "true", ALL_NODES: "true", FLUSH: "true", VLAN: "eth0.10"}));
        let usage = inspect(&cluster).await.unwrap();
        assert_eq!((usage.has_egress, usage.forwards, usage.has_flush), (true, true, true));
        assert_eq!(usage.vlans, [("eth0.10".to_owned(), "eth0".to_owned())]);
    }

    #[tokio::test]
    async fn only_the_permission_for_services_is_required() {
        let cluster = Cluster::new().await;
        cluster.put("services", load_balancer("vip", 1, &json!({ADDRESSES: "10.88.0.40"})));
        let restricted = cluster.with_fault(Fault::Forbidden, &["nodes", "leases", "endpointslices"]);
        assert_eq!(invalid_requests(&inspect(&restricted).await.unwrap()), ["a/vip"]);
        assert!(inspect(&cluster.with_fault(Fault::Forbidden, &["services"])).await.is_err());
    }
}
