//! Decides which permissions the service account needs, and in which namespaces.
//!
//! All nodes share the account, so the rules cover the settings of every override in the configuration file.

use std::collections::BTreeSet;

use crate::commands::cli::manifest::options::Options;
use vipcast_controller::metallb::access::{self, Access};
use vipcast_settings::PoolName;
use vipcast_settings::options::{
    ENDPOINTS as ENABLE_ENDPOINTS, LEASE_NAME, NODE_LABELING as ENABLE_NODE_LABELING, ON_DEMAND_ELECTION,
    SERVICES_ELECTION, SERVICES_LEASE, SERVICES_NAMESPACE, SERVICES_POOL,
};

/// The namespace of the `kubernetes` Service.
const DEFAULT_NAMESPACE: &str = "default";

// The API groups.
const CORE: &str = "";
const COORDINATION: &str = "coordination.k8s.io";
const DISCOVERY: &str = "discovery.k8s.io";
const NETWORKING: &str = "networking.k8s.io";

/// For the election Lease and the candidate Leases.
pub(super) const LEASES: Rule = Rule::new(COORDINATION, &["leases"], &["get", "list", "watch", "create", "update"]);
/// For discovering the other API servers.
const API_SERVER_DISCOVERY: Rule = Rule::new(DISCOVERY, &["endpointslices"], &["list"]);
/// For reading cordons and Node annotations.
const NODES: Rule = Rule::new(CORE, &["nodes"], &["get", "list", "watch"]);

/// For also labelling the Node.
const NODE_LABELING: Rule = Rule::new(CORE, &["nodes"], &["get", "list", "watch", "patch"]);
/// For recording Events.
const EVENTS: Rule = Rule::new(CORE, &["events"], &["create"]);
/// For the legacy Endpoints API.
const ENDPOINTS: Rule = Rule::new(CORE, &["endpoints"], &["list", "watch"]);
/// For the address pool.
pub(super) const POOL: Rule = Rule::new(CORE, &["configmaps"], &["list", "watch"]);
/// For the findings about Cilium's settings. vipcast works without it.
pub(super) const CILIUM: Rule = Rule::new(CORE, &["configmaps"], &["get"]);
/// For distinguishing the deletion of a MetalLB object from that of its CRD.
pub(super) const CRDS: Rule = Rule::new("apiextensions.k8s.io", &["customresourcedefinitions"], &["get"]);

/// For watching and updating Services.
const SERVICES: [Rule; 3] = [
    Rule::new(CORE, &["services"], &["get", "list", "watch", "update"]),
    Rule::new(CORE, &["services/status"], &["update"]),
    Rule::new(DISCOVERY, &["endpointslices"], &["list", "watch"]),
];
/// For reserving the Service networks, and the control-plane VIP, which static pods publish in a Lease.
const RESERVATIONS: [Rule; 2] = [
    Rule::new(NETWORKING, &["servicecidrs"], &["list", "watch"]),
    Rule::new(COORDINATION, &["leases"], &["list", "watch"]),
];

/// The rules of kube-vip's manifest, used for its image and for unsupported modes.
const KUBE_VIP_RULES: [Rule; 7] = [
    Rule::new(CORE, &["services/status"], &["update"]),
    Rule::new(CORE, &["services", "endpoints"], &["list", "get", "watch", "update"]),
    Rule::new(CORE, &["nodes"], &["list", "get", "watch", "update", "patch"]),
    Rule::new(COORDINATION, &["leases"], &["list", "get", "watch", "update", "create"]),
    Rule::new(DISCOVERY, &["endpointslices"], &["list", "get", "watch", "update"]),
    Rule::new(CORE, &["pods"], &["list"]),
    Rule::new(NETWORKING, &["servicecidrs"], &["list", "get", "watch"]),
];

/// A `PolicyRule` that can be a constant.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Rule {
    pub(crate) group: &'static str,
    pub(crate) resources: &'static [&'static str],
    pub(crate) verbs: &'static [&'static str],
}

impl Rule {
    const fn new(group: &'static str, resources: &'static [&'static str], verbs: &'static [&'static str]) -> Self {
        Self { group, resources, verbs }
    }

    const fn from_access(access: &Access) -> Self {
        Self::new(access.group, access.resources, access.verbs)
    }

    /// A Role cannot grant access to a cluster-scoped resource.
    fn is_cluster_scoped(&self) -> bool {
        matches!(self.resources, ["nodes" | "servicecidrs"])
    }
}

/// The rules that apply in one namespace.
pub(super) struct NamespaceRules<'a> {
    pub(crate) namespace: &'a str,
    pub(crate) rules: Vec<Rule>,
}

/// The rules in MetalLB's namespace.
pub(super) fn metallb_rules() -> Vec<Rule> {
    access::IN_NAMESPACE.iter().map(Rule::from_access).collect()
}

/// All rules, as a ClusterRole has them.
pub(super) fn cluster_rules(options: &Options<'_>) -> Vec<Rule> {
    if !options.runs_supported_mode() {
        return KUBE_VIP_RULES.to_vec();
    }
    let nodes = if options.is_on(&ENABLE_NODE_LABELING) { NODE_LABELING } else { NODES };
    let mut rules = vec![LEASES, API_SERVER_DISCOVERY, nodes, EVENTS];
    if options.has_metallb() {
        rules.extend([Rule::from_access(&access::NAMESPACES), CRDS]);
    }
    if options.has_services() {
        rules.push(CILIUM);
        rules.extend(RESERVATIONS);
    }
    // A ClusterRole has no namespaces, so a rule that several of them need appears once.
    for (_, rule) in service_rules(options) {
        if !rules.contains(&rule) {
            rules.push(rule);
        }
    }
    rules
}

/// Whether a Service may have a Lease in its own namespace. With `--servicesElection` it does while kube-vip or a
/// release without placement takes part. Neither reads MetalLB's objects, so that mode needs none.
fn has_service_leases(options: &Options<'_>) -> bool {
    let is_requested = options.is_on(&SERVICES_ELECTION) || options.is_on(&ON_DEMAND_ELECTION);
    // `--services` alone suffices for pods with any election, so only an explicit `false` rules them out.
    // `manifest services` generates the pods too, so it knows their election.
    let is_unspecified =
        options.values(&SERVICES_ELECTION).is_empty() && !options.has_metallb() && !options.is_services_bundle();
    options.has_services() && (is_requested || is_unspecified)
}

/// The namespaces to which access to Leases can be confined. `None` if it is needed in all of them.
///
/// `resourceNames` cannot narrow it further, because each node has Leases that are named after it.
pub(super) fn confined_lease_namespaces<'a>(options: &'a Options<'_>) -> Option<BTreeSet<&'a str>> {
    if !options.runs_supported_mode() {
        return None;
    }
    let mut namespaces: BTreeSet<&str> = lease_namespaces(options).collect();
    if has_service_leases(options) {
        namespaces.extend(options.values_or_default(&SERVICES_NAMESPACE));
    }
    if namespaces.contains("") { None } else { Some(namespaces) }
}

/// The leases' namespaces on each node with a service account: the one in a lease's name, or else the pod's. As in
/// kube-vip, `--namespace` is ignored then.
fn lease_namespaces<'a>(options: &'a Options<'_>) -> impl Iterator<Item = &'a str> {
    let mut names = Vec::from_iter(options.values_or_default(&LEASE_NAME));
    if options.has_services() {
        names.extend(options.values_or_default(&SERVICES_LEASE));
    }
    names.into_iter().map(|name| match name.split_once('/') {
        Some((namespace, _)) => namespace,
        None => options.namespace(),
    })
}

/// The rules for Services, each with the namespace in which it is needed. Empty unless Services are enabled.
fn service_rules<'a>(options: &'a Options<'_>) -> Vec<(&'a str, Rule)> {
    if !options.has_services() {
        return Vec::new();
    }
    let mut rules = Vec::new();
    for watched_namespace in options.values_or_default(&SERVICES_NAMESPACE) {
        // Empty means all namespaces, which only the ClusterRole can grant. A Role then gets the pod's namespace.
        let namespace = if watched_namespace.is_empty() { options.namespace() } else { watched_namespace };
        if has_service_leases(options) {
            rules.push((namespace, LEASES));
        }
        rules.push((namespace, EVENTS));
        rules.extend(SERVICES.map(|rule| (namespace, rule)));
        if options.is_on(&ENABLE_ENDPOINTS) {
            rules.push((namespace, ENDPOINTS));
        }
    }
    for pool in options.values(&SERVICES_POOL) {
        let (namespace, _name) = PoolName::split(pool);
        rules.push((namespace, POOL));
    }
    rules
}

/// Groups the rules by the namespaces of the lease, the `kubernetes` Service, the Services and the pools.
pub(super) fn rules_by_namespace<'a>(options: &'a Options<'_>) -> Vec<NamespaceRules<'a>> {
    if !options.runs_supported_mode() {
        return kube_vip_rules_by_namespace(options);
    }
    let mut groups = Vec::new();
    for namespace in lease_namespaces(options) {
        add_rule(&mut groups, namespace, LEASES);
        add_rule(&mut groups, namespace, EVENTS);
    }
    add_rule(&mut groups, DEFAULT_NAMESPACE, API_SERVER_DISCOVERY);
    // A Node has no namespace, so its Events are stored in the default one.
    add_rule(&mut groups, DEFAULT_NAMESPACE, EVENTS);
    for (namespace, rule) in service_rules(options) {
        add_rule(&mut groups, namespace, rule);
    }
    groups
}

/// kube-vip's rules go into the pod's namespace, except those for cluster-scoped resources, which a Role cannot grant.
fn kube_vip_rules_by_namespace<'a>(options: &'a Options<'_>) -> Vec<NamespaceRules<'a>> {
    let rules = KUBE_VIP_RULES.into_iter().filter(|rule| !rule.is_cluster_scoped()).collect();
    let mut groups = vec![NamespaceRules { namespace: options.namespace(), rules }];
    let lease_rules = lease_namespaces(options).map(|namespace| (namespace, LEASES));
    for (namespace, rule) in lease_rules.chain([(DEFAULT_NAMESPACE, API_SERVER_DISCOVERY)]) {
        // In the pod's namespace, kube-vip's rules already cover this one.
        if namespace != options.namespace() {
            add_rule(&mut groups, namespace, rule);
        }
    }
    groups
}

/// Adds a rule to its namespace, unless it is there. Namespaces and rules stay in the order in which they were added.
fn add_rule<'a>(groups: &mut Vec<NamespaceRules<'a>>, namespace: &'a str, rule: Rule) {
    match groups.iter_mut().find(|group| group.namespace == namespace) {
        Some(group) if group.rules.contains(&rule) => {}
        Some(group) => group.rules.push(rule),
        None => groups.push(NamespaceRules { namespace, rules: vec![rule] }),
    }
}
