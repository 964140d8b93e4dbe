//! Checks of the RBAC permissions that the configuration needs.
//!
//! Each feature contributes [`Requirement`]s, and each verb is tested with an access review, which changes nothing.

use std::collections::BTreeSet;
use std::time::Duration;

use vipcast_base::call::CallError;
use vipcast_base::findings::{Code, Finding, Kind, Severity};
use vipcast_controller::metallb::access;
use vipcast_integrations::kube::Endpoint;
use vipcast_integrations::kube::nodes::WITHOUT_ADDRESSES;
use vipcast_integrations::kube::rbac::{self, Permission, Rule};
use vipcast_settings::options::NAMESPACE;
use vipcast_settings::{Config, Election, LeaseStoreKind, PoolName, ProviderConfig, ServicesConfig};

const PERMISSION_MISSING: Code = Code::new("permission_missing");

/// Timeout of one API request.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq)]
struct Resource {
    /// Empty for the core API group.
    group: &'static str,
    name: &'static str,
}

const LEASES: Resource = Resource { group: "coordination.k8s.io", name: "leases" };
const ENDPOINT_SLICES: Resource = Resource { group: "discovery.k8s.io", name: "endpointslices" };
const ENDPOINTS: Resource = Resource { group: "", name: "endpoints" };
const SERVICES: Resource = Resource { group: "", name: "services" };
const SERVICE_STATUS: Resource = Resource { group: "", name: "services/status" };
const NODES: Resource = Resource { group: "", name: "nodes" };

pub(crate) const READ_VERBS: &[&str] = &["list", "watch"];
const ELECTION_VERBS: &[&str] = &["get", "list", "watch", "create", "update"];

/// The permissions that one feature needs on one resource.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Requirement<'a> {
    resource: Resource,
    /// The resource that vipcast falls back to.
    alternative: Option<Resource>,
    verbs: &'static [&'static str],
    /// `None` for all namespaces.
    namespace: Option<&'a str>,
    /// The consequence of a missing verb.
    impact: &'static str,
    /// The severity of that consequence. `None` if the permission is optional.
    severity: Option<Severity>,
}

/// The consequence of missing permissions.
#[derive(Debug, PartialEq, Eq)]
struct Impact {
    severity: Option<Severity>,
    text: &'static str,
}

impl<'a> Requirement<'a> {
    /// A requirement of a feature that the configuration enables.
    const fn new(resource: Resource, verbs: &'static [&str], namespace: Option<&'a str>, impact: &'static str) -> Self {
        Self { resource, alternative: None, verbs, namespace, impact, severity: Some(Severity::Error) }
    }

    fn impact_of(&self, missing_verbs: &[&str]) -> Impact {
        if missing_verbs != ["watch"] {
            return Impact { severity: self.severity, text: self.impact };
        }
        // The daemon polls what it may not watch.
        let text = if self.resource == LEASES {
            "they are polled, so failover is slower"
        } else {
            "changes are detected late"
        };
        Impact { severity: self.severity.and(Some(Severity::Warning)), text }
    }

    /// The verbs that the account lacks; none if the alternative is permitted.
    async fn missing_verbs(&self, endpoint: &Endpoint) -> Result<Vec<&'static str>, CallError> {
        let denied = self.denied_verbs(self.resource, endpoint).await?;
        // The daemon falls back only if the list is denied.
        if denied.contains(&"list")
            && let Some(alternative) = self.alternative
            && self.denied_verbs(alternative, endpoint).await?.is_empty()
        {
            return Ok(Vec::new());
        }
        Ok(denied)
    }

    async fn denied_verbs(&self, resource: Resource, endpoint: &Endpoint) -> Result<Vec<&'static str>, CallError> {
        let Resource { group, name: resource } = resource;
        let mut denied = Vec::new();
        for &verb in self.verbs {
            let permission = Permission { group, resource, verb };
            if !rbac::is_allowed(endpoint.client.clone(), permission, self.namespace, REQUEST_TIMEOUT).await? {
                denied.push(verb);
            }
        }
        Ok(denied)
    }
}

/// The permissions of all enabled features.
fn requirements(config: &Config) -> Vec<Requirement<'_>> {
    let mut requirements = config.services.as_ref().map(service_requirements).unwrap_or_default();
    for namespace in lease_namespaces(config) {
        requirements.push(Requirement::new(LEASES, ELECTION_VERBS, namespace, "leader election fails"));
    }
    if let Some(services) = &config.services
        && services.election == Election::Each
        && config.places_services()
        && config.metallb_namespace.is_none()
    {
        let impact = "policy Local fails while kube-vip or a release without placement also serves Services";
        let requirement = Requirement::new(LEASES, ELECTION_VERBS, services.namespace.as_deref(), impact);
        requirements.push(Requirement { severity: None, ..requirement });
    }
    if config.lease_in_kubernetes().is_some() {
        // The API servers are the endpoints of the Service `default/kubernetes`.
        let requirement =
            Requirement::new(ENDPOINT_SLICES, &["list"], Some("default"), "other API servers are not discovered");
        requirements.push(Requirement {
            alternative: Some(ENDPOINTS),
            severity: Some(Severity::Warning),
            ..requirement
        });
    }

    requirements.extend(node_and_metallb_requirements(config));
    requirements
}

/// Several features read Nodes. That permission is reported once, with the most severe impact.
fn node_and_metallb_requirements(config: &Config) -> Vec<Requirement<'_>> {
    let mut requirements = Vec::new();
    if let Some(namespace) = &config.metallb_namespace {
        requirements.extend(metallb_requirements(namespace));
        requirements.push(Requirement::new(NODES, READ_VERBS, None, "advertisements select no node"));
    } else if config.depends_on_labels || matches!(config.provider, Some(ProviderConfig::Annotations { .. })) {
        requirements.push(Requirement::new(NODES, READ_VERBS, None, "node labels and annotations cannot be read"));
    } else if config.drain_on_cordon {
        requirements.push(Requirement::new(NODES, READ_VERBS, None, "--drainOnCordon has no effect"));
    } else if config.services.is_some() {
        // Only a note, because a namespaced Role is a supported setup and cannot grant this.
        let requirement = Requirement::new(NODES, READ_VERBS, None, WITHOUT_ADDRESSES);
        requirements.push(Requirement { severity: None, ..requirement });
    }
    if config.labels_node {
        requirements.push(Requirement::new(NODES, &["get", "patch"], None, "--enableNodeLabeling has no effect"));
    }
    requirements
}

/// The namespaces in which elections use Leases. `None` stands for all namespaces.
fn lease_namespaces(config: &Config) -> BTreeSet<Option<&str>> {
    let mut namespaces = BTreeSet::new();
    if let Some(lease) = config.lease_in_kubernetes() {
        namespaces.insert(Some(lease.namespace.as_str()));
    }
    if let Some(services) = &config.services
        && config.lease_store == LeaseStoreKind::Kubernetes
        && let Some(lease) = &services.lease
    {
        namespaces.insert(Some(lease.namespace.as_str()));
        // A per-Service Lease is in the namespace of its Service.
        if needs_service_leases(services) {
            namespaces.insert(services.namespace.as_deref());
        }
    }
    namespaces
}

/// Whether Services have Leases of their own even if all nodes run this release. Placement needs none.
fn needs_service_leases(services: &ServicesConfig) -> bool {
    services.leases_on_demand && services.election != Election::Each
}

fn metallb_requirements(namespace: &str) -> Vec<Requirement<'_>> {
    let scoped = access::IN_NAMESPACE.iter().map(|access| (access, Some(namespace)));
    let mut requirements = Vec::new();
    for (access, namespace) in scoped.chain([(&access::NAMESPACES, None)]) {
        let severity = if access.is_optional { Some(Severity::Warning) } else { Some(Severity::Error) };
        for &name in access.resources {
            let resource = Resource { group: access.group, name };
            let requirement = Requirement::new(resource, access.verbs, namespace, access.impact);
            requirements.push(Requirement { severity, ..requirement });
        }
    }
    requirements
}

/// The requirements of Services, except for Leases and the pool. Events are optional: warnings are logged as well.
fn service_requirements(services: &ServicesConfig) -> Vec<Requirement<'_>> {
    let namespace = services.namespace.as_deref();
    let preferred = if services.reads_endpoints { ENDPOINTS } else { ENDPOINT_SLICES };
    let alternative = if services.reads_endpoints { ENDPOINT_SLICES } else { ENDPOINTS };
    let endpoints = Requirement::new(preferred, READ_VERBS, namespace, "only externalTrafficPolicy Cluster works");
    let update =
        Requirement::new(SERVICES, &["update"], namespace, "Services get no annotations and no pool or DHCP addresses");

    let mut requirements = vec![
        Requirement::new(SERVICES, &["get", "list", "watch"], namespace, "Services are not reconciled"),
        update,
        Requirement { alternative: Some(alternative), ..endpoints },
    ];
    if services.writes_status {
        requirements.push(Requirement::new(SERVICE_STATUS, &["update"], namespace, "external IPs stay pending"));
    }
    requirements
}

/// The permissions that the account lacks.
#[derive(Default)]
pub(crate) struct Missing {
    /// The worst severity. `None` if all are optional.
    severity: Option<Severity>,
    pub(crate) impacts: Vec<String>,
    /// The rules that grant them.
    pub(crate) rules: Vec<String>,
}

impl Missing {
    pub(crate) fn finding(&self, config: &Config) -> Option<Finding> {
        let rules = self.rules.join("; ");
        let remedy =
            format!("{rules}; or repeat your `helm upgrade` or `vipcast manifest` with the current image and range");
        let object = Kind::Setting.named("permissions");
        let finding = Finding::new(self.severity?, PERMISSION_MISSING, object, self.impacts.join("; "), remedy);
        // A separate DaemonSet for Services can have its own account, and the command would replace the other's role.
        let is_separate = config.control_socket.as_ref().is_some_and(|path| path.ends_with("services.sock"));
        Some(if is_separate { finding } else { finding.with_command(grant_command(config)) })
    }
}

/// The first API server that reports itself as ready.
pub(crate) async fn first_ready(endpoints: &[Endpoint]) -> Option<&Endpoint> {
    for endpoint in endpoints {
        if endpoint.is_ready(REQUEST_TIMEOUT).await {
            return Some(endpoint);
        }
    }
    None
}

pub(crate) async fn review(config: &Config, endpoint: &Endpoint) -> Result<Missing, CallError> {
    let mut missing = Missing::default();
    for requirement in requirements(config) {
        let verbs = requirement.missing_verbs(endpoint).await?;
        if verbs.is_empty() {
            continue;
        }
        let Requirement { resource: Resource { group, name: resource }, namespace, .. } = requirement;
        let Impact { severity, text } = requirement.impact_of(&verbs);
        missing.severity = missing.severity.into_iter().chain(severity).min();
        let scope = namespace.map(|namespace| format!(" in {namespace}")).unwrap_or_default();
        missing.impacts.push(format!("cannot {} {resource}{scope}: {text}", verbs.join("/")));
        missing.rules.push(Rule { group, resource, verbs: &verbs, namespace, name: None }.to_string());
    }
    Ok(missing)
}

/// The command that replaces the role with one that grants everything the configuration needs.
pub(crate) fn grant_command(config: &Config) -> String {
    let mut flags = Vec::new();
    let services_lease = config.services.as_ref().and_then(|services| services.lease.as_ref());
    let services_lease = services_lease.or(config.services_lease.as_ref());
    for (flag, lease) in [("leaseName", config.lease_in_kubernetes()), ("servicesLeaseName", services_lease)] {
        if let Some(lease) = lease.filter(|lease| lease.namespace != NAMESPACE.default) {
            flags.push(format!(" --{flag} {}/{}", lease.namespace, lease.name));
        }
    }
    if let Some(services) = &config.services {
        flags.push(" --services".to_owned());
        if let Some(PoolName { namespace, name }) = &services.pool {
            flags.push(format!(" --servicesPool {namespace}/{name}"));
        }
    }
    if let Some(name) = &config.metallb_namespace {
        flags.push(format!(" --metallbNamespace {name}"));
    }
    if config.services.as_ref().is_some_and(|services| services.reads_endpoints) {
        flags.push(" --enableEndpoints".to_owned());
    }
    if config.labels_node {
        flags.push(" --enableNodeLabeling".to_owned());
    }

    format!("vipcast manifest rbac{} | kubectl apply -f -", flags.concat())
}

#[cfg(test)]
mod tests;
