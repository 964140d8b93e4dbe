//! The service account and the minimal RBAC rules for a configuration, named as in kube-vip.

use k8s_openapi::api::core::v1::ServiceAccount;
use k8s_openapi::api::rbac::v1::{ClusterRole, ClusterRoleBinding, PolicyRule, Role, RoleBinding, RoleRef, Subject};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::options::Options;
use super::yaml;

/// The name of the service account, and of its Roles and RoleBindings.
const NAME: &str = "kube-vip";
/// kube-vip's ClusterRole.
const CLUSTER_ROLE: &str = "system:kube-vip-role";
/// kube-vip's ClusterRoleBinding.
const CLUSTER_BINDING: &str = "system:kube-vip-binding";
/// The namespace of the `kubernetes` Service.
const DEFAULT: &str = "default";

const CORE: &str = "";
const COORDINATION: &str = "coordination.k8s.io";
const DISCOVERY: &str = "discovery.k8s.io";
const NETWORKING: &str = "networking.k8s.io";
const RBAC: &str = "rbac.authorization.k8s.io";

/// Group, resources, verbs.
type Rule = (&'static str, &'static [&'static str], &'static [&'static str]);

/// For the election Lease and the candidate Leases.
const LEASES: Rule = (COORDINATION, &["leases"], &["get", "list", "watch", "create", "update"]);
/// For discovering the other API servers.
const SERVERS: Rule = (DISCOVERY, &["endpointslices"], &["list"]);
/// For reading cordons and Node annotations.
const NODES: Rule = (CORE, &["nodes"], &["get", "list", "watch"]);

/// For also labelling the Node.
const LABELS: Rule = (CORE, &["nodes"], &["get", "list", "watch", "patch"]);
/// For recording Events.
const EVENTS: Rule = (CORE, &["events"], &["create"]);

/// For watching and updating Services.
const SERVICES: [Rule; 3] = [
    (CORE, &["services"], &["get", "list", "watch", "update"]),
    (CORE, &["services/status"], &["update"]),
    (DISCOVERY, &["endpointslices"], &["list", "watch"]),
];
/// For the legacy Endpoints API.
const ENDPOINTS: Rule = (CORE, &["endpoints"], &["list", "watch"]);
/// For the address pool.
const POOL: Rule = (CORE, &["configmaps"], &["list", "watch"]);

/// The rules of kube-vip's manifest, used for its image and for unsupported modes.
const KUBE_VIP_RULES: [Rule; 7] = [
    (CORE, &["services/status"], &["update"]),
    (CORE, &["services", "endpoints"], &["list", "get", "watch", "update"]),
    (CORE, &["nodes"], &["list", "get", "watch", "update", "patch"]),
    (COORDINATION, &["leases"], &["list", "get", "watch", "update", "create"]),
    (DISCOVERY, &["endpointslices"], &["list", "get", "watch", "update"]),
    (CORE, &["pods"], &["list"]),
    (NETWORKING, &["servicecidrs"], &["list", "get", "watch"]),
];

/// The YAML documents and notes for the operator.
pub(super) fn documents(options: &Options<'_>, role: bool, rolebinding: bool) -> (Vec<String>, Vec<String>) {
    let namespace = options.namespace();
    let rules: Vec<Rule> = if is_supported(options) {
        let more =
            service_rules(options).into_iter().map(|(_, rule)| rule).filter(|rule| ![LEASES, EVENTS].contains(rule));
        let nodes = if options.is_on_by("enable_node_labeling") { LABELS } else { NODES };
        [LEASES, SERVERS, nodes, EVENTS].into_iter().chain(more).collect()
    } else {
        KUBE_VIP_RULES.to_vec()
    };
    let account = ServiceAccount { metadata: meta(NAME, Some(namespace)), ..ServiceAccount::default() };
    let mut documents = vec![yaml::document(&account)];
    let mut notes = Vec::new();
    if role {
        documents.extend(in_namespaces(options));
        notes.push(
            "note: a Role cannot grant access to nodes; --drainOnCordon, --enableNodeLabeling, node annotations and \
             the protection of node addresses from Services need the ClusterRole"
                .to_owned(),
        );
        if options.is_on_by("svc_enable") && options.text("svc_namespace").is_none() {
            let note = "note: watching Services in all namespaces needs the ClusterRole; with svc_namespace, a Role in that \
                 namespace is enough";
            notes.push(note.to_owned());
        }
        return (documents, notes);
    }
    let cluster_role = ClusterRole {
        metadata: meta(CLUSTER_ROLE, None),
        rules: Some(policies(options, rules)),
        aggregation_rule: None,
    };
    documents.push(yaml::document(&cluster_role));
    if rolebinding {
        let namespaces = by_namespace(options);
        let bound = |scope| yaml::document(&binding(NAME, scope, namespace, "ClusterRole", CLUSTER_ROLE));
        documents.extend(namespaces.into_iter().map(|(scope, _)| bound(scope)));
    } else {
        let role_ref = reference("ClusterRole", CLUSTER_ROLE);
        let subjects = Some(vec![account_in(namespace)]);
        documents.push(yaml::document(&ClusterRoleBinding {
            metadata: meta(CLUSTER_BINDING, None),
            role_ref,
            subjects,
        }));
    }
    (documents, notes)
}

/// Whether the manifest runs vipcast in a supported mode.
fn is_supported(options: &Options<'_>) -> bool {
    options.is_vipcast() && !options.is_unsupported()
}

/// The rules for Services and their namespaces, if Services are enabled.
fn service_rules<'a>(options: &'a Options<'_>) -> Vec<(&'a str, Rule)> {
    if !options.is_on_by("svc_enable") {
        return Vec::new();
    }
    let endpoints = options.is_on_by("enable_endpoints").then_some(ENDPOINTS);
    let rules = [LEASES, EVENTS].into_iter().chain(SERVICES).chain(endpoints);
    let pool =
        options.text("svc_pool").map(|name| (name.split_once('/').map_or("kube-system", |(scope, _)| scope), POOL));
    let namespace = options.text("svc_namespace").unwrap_or(options.namespace());
    rules.map(|rule| (namespace, rule)).chain(pool).collect()
}

/// Groups the rules by the namespaces of the lease, the `kubernetes` Service, the Services and the pool.
fn by_namespace<'a>(options: &'a Options<'_>) -> Vec<(&'a str, Vec<Rule>)> {
    if !is_supported(options) {
        return kube_vip_by_namespace(options);
    }
    let lease = options.lease_namespace();
    let base = [(lease, LEASES), (lease, EVENTS), (DEFAULT, SERVERS), (DEFAULT, EVENTS)];
    let mut namespaces: Vec<(&str, Vec<Rule>)> = Vec::new();
    for (scope, rule) in base.into_iter().chain(service_rules(options)) {
        match namespaces.iter_mut().find(|(known, _)| *known == scope) {
            Some((_, rules)) if rules.contains(&rule) => {}
            Some((_, rules)) => rules.push(rule),
            None => namespaces.push((scope, vec![rule])),
        }
    }
    namespaces
}

/// kube-vip's rules go into the pod's namespace, except those for cluster-scoped resources, which a Role cannot grant.
fn kube_vip_by_namespace<'a>(options: &'a Options<'_>) -> Vec<(&'a str, Vec<Rule>)> {
    let namespaced =
        KUBE_VIP_RULES.into_iter().filter(|(_, resources, _)| *resources != NODES.1 && *resources != ["servicecidrs"]);
    let mut namespaces: Vec<(&str, Vec<Rule>)> = vec![(options.namespace(), namespaced.collect())];
    for (scope, rule) in [(options.lease_namespace(), LEASES), (DEFAULT, SERVERS)] {
        match namespaces.iter_mut().find(|(known, _)| *known == scope) {
            // The pod's namespace already has these rules.
            Some(_) if scope == options.namespace() => {}
            Some((_, rules)) => rules.push(rule),
            None => namespaces.push((scope, vec![rule])),
        }
    }
    namespaces
}

/// A Role and a RoleBinding for each namespace.
fn in_namespaces(options: &Options<'_>) -> Vec<String> {
    let mut documents = Vec::new();
    for (scope, rules) in by_namespace(options) {
        let role = Role { metadata: meta(NAME, Some(scope)), rules: Some(policies(options, rules)) };
        documents.push(yaml::document(&role));
        documents.push(yaml::document(&binding(NAME, scope, options.namespace(), "Role", NAME)));
    }
    documents
}

fn meta(name: &str, namespace: Option<&str>) -> ObjectMeta {
    ObjectMeta { name: Some(name.to_owned()), namespace: namespace.map(str::to_owned), ..ObjectMeta::default() }
}

/// Builds the policy rules, restricting ConfigMap access to the pool.
fn policies(options: &Options<'_>, rules: Vec<Rule>) -> Vec<PolicyRule> {
    let list = |items: &[&str]| items.iter().map(|item| (*item).to_owned()).collect::<Vec<_>>();
    let pool = options.text("svc_pool").and_then(|name| name.rsplit('/').next());
    let policy = |rule| {
        let (group, resources, verbs) = rule;
        PolicyRule {
            api_groups: Some(list(&[group])),
            resource_names: if rule == POOL { pool.map(|name| list(&[name])) } else { None },
            resources: Some(list(resources)),
            verbs: list(verbs),
            ..PolicyRule::default()
        }
    };
    rules.into_iter().map(policy).collect()
}

fn binding(name: &str, scope: &str, account: &str, kind: &str, role: &str) -> RoleBinding {
    let metadata = meta(name, Some(scope));
    RoleBinding { metadata, role_ref: reference(kind, role), subjects: Some(vec![account_in(account)]) }
}

fn reference(kind: &str, name: &str) -> RoleRef {
    RoleRef { api_group: RBAC.to_owned(), kind: kind.to_owned(), name: name.to_owned() }
}

/// The service account subject. The API server requires the namespace, which kube-vip's manifest omits.
fn account_in(namespace: &str) -> Subject {
    Subject {
        api_group: None,
        kind: "ServiceAccount".to_owned(),
        name: NAME.to_owned(),
        namespace: Some(namespace.to_owned()),
    }
}
