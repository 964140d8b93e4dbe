//! The service account and the minimal RBAC rules for a configuration, named as in kube-vip.
//!
//! All nodes share the account, so the rules cover the settings of every override in the configuration file.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::ServiceAccount;
use k8s_openapi::api::rbac::v1::{ClusterRole, ClusterRoleBinding, PolicyRule, Role, RoleBinding, RoleRef, Subject};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::options::Options;
use super::{Manifest, to_strings, yaml};
use crate::controller::metallb::Kind;
use crate::controller::metallb::access::{self, Access};
use crate::settings::options::{
    ENDPOINTS as ENABLE_ENDPOINTS, LEASE_NAME, NODE_LABELING as ENABLE_NODE_LABELING, SERVICES_NAMESPACE, SERVICES_POOL,
};

/// The name of the service account, and of its Roles and RoleBindings.
const NAME: &str = "kube-vip";
/// kube-vip's ClusterRole.
const CLUSTER_ROLE: &str = "system:kube-vip-role";
/// kube-vip's ClusterRoleBinding.
const CLUSTER_BINDING: &str = "system:kube-vip-binding";
/// The Role and RoleBinding in MetalLB's namespace.
const METALLB_ROLE: &str = "kube-vip-metallb";
/// The namespace of the `kubernetes` Service.
const DEFAULT_NAMESPACE: &str = "default";

const CORE: &str = "";
const COORDINATION: &str = "coordination.k8s.io";
const DISCOVERY: &str = "discovery.k8s.io";
const NETWORKING: &str = "networking.k8s.io";
const RBAC: &str = "rbac.authorization.k8s.io";

/// Where the service account gets its permissions.
#[derive(Clone, Copy)]
pub(super) enum Scope {
    /// Everywhere, by a ClusterRole and a ClusterRoleBinding.
    Cluster,
    /// In the namespaces that it uses, by a ClusterRole and a RoleBinding in each (`--rolebinding`).
    RoleBindings,
    /// In the namespaces that it uses, by a Role and a RoleBinding in each (`--role`).
    Roles,
}

/// A `PolicyRule` that can be a constant.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Rule {
    group: &'static str,
    resources: &'static [&'static str],
    verbs: &'static [&'static str],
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
struct NamespaceRules<'a> {
    namespace: &'a str,
    rules: Vec<Rule>,
}

/// For the election Lease and the candidate Leases.
const LEASES: Rule = Rule::new(COORDINATION, &["leases"], &["get", "list", "watch", "create", "update"]);
/// For discovering the other API servers.
const API_SERVER_DISCOVERY: Rule = Rule::new(DISCOVERY, &["endpointslices"], &["list"]);
/// For reading cordons and Node annotations.
const NODES: Rule = Rule::new(CORE, &["nodes"], &["get", "list", "watch"]);

/// For also labelling the Node.
const NODE_LABELING: Rule = Rule::new(CORE, &["nodes"], &["get", "list", "watch", "patch"]);
/// For recording Events.
const EVENTS: Rule = Rule::new(CORE, &["events"], &["create"]);

/// For watching and updating Services.
const SERVICES: [Rule; 3] = [
    Rule::new(CORE, &["services"], &["get", "list", "watch", "update"]),
    Rule::new(CORE, &["services/status"], &["update"]),
    Rule::new(DISCOVERY, &["endpointslices"], &["list", "watch"]),
];
/// For the legacy Endpoints API.
const ENDPOINTS: Rule = Rule::new(CORE, &["endpoints"], &["list", "watch"]);
/// For the address pool.
const POOL: Rule = Rule::new(CORE, &["configmaps"], &["list", "watch"]);
/// For distinguishing the deletion of a MetalLB object from that of its CRD.
const CRDS: Rule = Rule::new("apiextensions.k8s.io", &["customresourcedefinitions"], &["get"]);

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

/// The service account with its roles and bindings.
pub(super) fn manifest(options: &Options<'_>, scope: Scope) -> Manifest {
    let account =
        ServiceAccount { metadata: object_meta(NAME, Some(options.namespace())), ..ServiceAccount::default() };
    let mut documents = vec![yaml::document(&account)];
    for namespace in options.metallb_namespaces() {
        documents.extend(metallb_role(options, namespace));
    }
    let mut notes = Vec::from_iter(options.file_warning.clone());

    match scope {
        Scope::Cluster => {
            documents.push(yaml::document(&cluster_role(options)));
            documents.push(yaml::document(&cluster_binding(options.namespace())));
        }
        Scope::RoleBindings => {
            documents.push(yaml::document(&cluster_role(options)));
            for NamespaceRules { namespace, .. } in rules_by_namespace(options) {
                let binding = binding(NAME, namespace, options.namespace(), role_ref("ClusterRole", CLUSTER_ROLE));
                documents.push(yaml::document(&binding));
            }
        }
        Scope::Roles => {
            documents.extend(namespaced_roles(options));
            notes.extend(role_notes(options));
        }
    }
    Manifest { yaml: documents.join("---\n"), notes }
}

/// The access to MetalLB's namespace. It includes Secrets, so it is never part of the ClusterRole.
fn metallb_role(options: &Options<'_>, namespace: &str) -> [String; 2] {
    let rules = policy_rules(options, access::IN_NAMESPACE.iter().map(Rule::from_access).collect());
    let role = Role { metadata: object_meta(METALLB_ROLE, Some(namespace)), rules: Some(rules) };
    let binding = binding(METALLB_ROLE, namespace, options.namespace(), role_ref("Role", METALLB_ROLE));
    [yaml::document(&role), yaml::document(&binding)]
}

/// What Roles cannot grant.
fn role_notes(options: &Options<'_>) -> Vec<String> {
    let nodes = "note: a Role cannot grant access to nodes; --drainOnCordon, --enableNodeLabeling, node \
                 annotations and the protection of node addresses from Services need the ClusterRole";
    let mut notes = vec![nodes.to_owned()];
    let watches_all_namespaces = options.values_or_default(&SERVICES_NAMESPACE).contains("");
    if options.has_services() && watches_all_namespaces {
        let services = "note: watching Services in all namespaces needs the ClusterRole; with svc_namespace, a Role in \
                        that namespace is enough";
        notes.push(services.to_owned());
    }
    if options.has_metallb() {
        notes.push("warning: --metallbNamespace needs the ClusterRole to read nodes; remove --role".to_owned());
    }
    notes
}

fn cluster_role(options: &Options<'_>) -> ClusterRole {
    let rules = policy_rules(options, cluster_rules(options));
    ClusterRole { metadata: object_meta(CLUSTER_ROLE, None), rules: Some(rules), aggregation_rule: None }
}

fn cluster_rules(options: &Options<'_>) -> Vec<Rule> {
    if !options.runs_supported_mode() {
        return KUBE_VIP_RULES.to_vec();
    }
    let nodes = if options.is_on(&ENABLE_NODE_LABELING) { NODE_LABELING } else { NODES };
    let mut rules = vec![LEASES, API_SERVER_DISCOVERY, nodes, EVENTS];
    if options.has_metallb() {
        rules.extend([Rule::from_access(&access::NAMESPACES), CRDS]);
    }
    for (_, rule) in service_rules(options) {
        if !rules.contains(&rule) {
            rules.push(rule);
        }
    }
    rules
}

fn cluster_binding(account_namespace: &str) -> ClusterRoleBinding {
    ClusterRoleBinding {
        metadata: object_meta(CLUSTER_BINDING, None),
        role_ref: role_ref("ClusterRole", CLUSTER_ROLE),
        subjects: Some(vec![account_subject(account_namespace)]),
    }
}

/// The lease's namespace on each node with a service account: the one in `--leaseName`, or else the pod's. As in
/// kube-vip, `--namespace` is ignored then.
fn lease_namespaces<'a>(options: &'a Options<'_>) -> impl Iterator<Item = &'a str> {
    let names = options.values_or_default(&LEASE_NAME);
    names.into_iter().map(|name| match name.split_once('/') {
        Some((namespace, _)) => namespace,
        None => options.namespace(),
    })
}

/// The rules for Services and their namespaces, if Services are enabled.
fn service_rules<'a>(options: &'a Options<'_>) -> Vec<(&'a str, Rule)> {
    if !options.has_services() {
        return Vec::new();
    }
    let mut rules = Vec::new();
    for watched in options.values_or_default(&SERVICES_NAMESPACE) {
        let namespace = if watched.is_empty() { options.namespace() } else { watched };
        rules.extend([(namespace, LEASES), (namespace, EVENTS)]);
        rules.extend(SERVICES.map(|rule| (namespace, rule)));
        if options.is_on(&ENABLE_ENDPOINTS) {
            rules.push((namespace, ENDPOINTS));
        }
    }
    for pool in options.values(&SERVICES_POOL) {
        rules.push((pool_namespace(pool), POOL));
    }
    rules
}

/// The namespace in `[NAMESPACE/]NAME`.
fn pool_namespace(pool: &str) -> &str {
    pool.split_once('/').map_or("kube-system", |(namespace, _)| namespace)
}

/// The names of the pool ConfigMaps of all nodes, without their namespaces.
fn pool_names(options: &Options<'_>) -> Vec<String> {
    let pools = options.values(&SERVICES_POOL);
    let names: BTreeSet<&str> = pools.into_iter().filter_map(|pool| pool.rsplit('/').next()).collect();
    names.into_iter().map(str::to_owned).collect()
}

/// Groups the rules by the namespaces of the lease, the `kubernetes` Service, the Services and the pools.
fn rules_by_namespace<'a>(options: &'a Options<'_>) -> Vec<NamespaceRules<'a>> {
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

/// A Role and a RoleBinding for each namespace.
fn namespaced_roles(options: &Options<'_>) -> Vec<String> {
    let mut documents = Vec::new();
    for NamespaceRules { namespace, rules } in rules_by_namespace(options) {
        let role = Role { metadata: object_meta(NAME, Some(namespace)), rules: Some(policy_rules(options, rules)) };
        documents.push(yaml::document(&role));
        let binding = binding(NAME, namespace, options.namespace(), role_ref("Role", NAME));
        documents.push(yaml::document(&binding));
    }
    documents
}

fn object_meta(name: &str, namespace: Option<&str>) -> ObjectMeta {
    ObjectMeta { name: Some(name.to_owned()), namespace: namespace.map(str::to_owned), ..ObjectMeta::default() }
}

/// Builds the policy rules, restricting ConfigMaps to the pools and CRDs to MetalLB's.
fn policy_rules(options: &Options<'_>, rules: Vec<Rule>) -> Vec<PolicyRule> {
    let mut policies = Vec::new();
    for rule in rules {
        let resource_names = if rule == POOL {
            Some(pool_names(options))
        } else if rule == CRDS {
            Some(Kind::CONFIGURATION.map(Kind::definition).to_vec())
        } else {
            None
        };
        policies.push(PolicyRule {
            api_groups: Some(to_strings(&[rule.group])),
            resource_names,
            resources: Some(to_strings(rule.resources)),
            verbs: to_strings(rule.verbs),
            ..PolicyRule::default()
        });
    }
    policies
}

/// A RoleBinding in `namespace` for the service account.
fn binding(name: &str, namespace: &str, account_namespace: &str, role_ref: RoleRef) -> RoleBinding {
    let metadata = object_meta(name, Some(namespace));
    RoleBinding { metadata, role_ref, subjects: Some(vec![account_subject(account_namespace)]) }
}

fn role_ref(kind: &str, name: &str) -> RoleRef {
    RoleRef { api_group: RBAC.to_owned(), kind: kind.to_owned(), name: name.to_owned() }
}

/// The service account subject. The API server requires the namespace, which kube-vip's manifest omits.
fn account_subject(namespace: &str) -> Subject {
    Subject {
        api_group: None,
        kind: "ServiceAccount".to_owned(),
        name: NAME.to_owned(),
        namespace: Some(namespace.to_owned()),
    }
}
