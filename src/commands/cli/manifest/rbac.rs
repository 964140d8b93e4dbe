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
const OF_KUBE_VIP: [Rule; 7] = [
    (CORE, &["services/status"], &["update"]),
    (CORE, &["services", "endpoints"], &["list", "get", "watch", "update"]),
    (CORE, &["nodes"], &["list", "get", "watch", "update", "patch"]),
    (COORDINATION, &["leases"], &["list", "get", "watch", "update", "create"]),
    (DISCOVERY, &["endpointslices"], &["list", "get", "watch", "update"]),
    (CORE, &["pods"], &["list"]),
    (NETWORKING, &["servicecidrs"], &["list", "get", "watch"]),
];

/// The YAML documents and notes for the operator.
pub(super) fn documents(words: &Options<'_>, role: bool, rolebinding: bool) -> (Vec<String>, Vec<String>) {
    let namespace = words.namespace();
    let rules: Vec<Rule> = if is_vipcasts(words) {
        let more = of_services(words).into_iter().map(|(_, rule)| rule).filter(|rule| ![LEASES, EVENTS].contains(rule));
        let nodes = if words.is_on_by("enable_node_labeling") { LABELS } else { NODES };
        [LEASES, SERVERS, nodes, EVENTS].into_iter().chain(more).collect()
    } else {
        OF_KUBE_VIP.to_vec()
    };
    let account = ServiceAccount { metadata: meta(NAME, Some(namespace)), ..ServiceAccount::default() };
    let mut documents = vec![yaml::document(&account)];
    let mut notes = Vec::new();
    if role {
        documents.extend(in_namespaces(words));
        notes.push(
            "note: a Role cannot grant access to nodes; --drainOnCordon, --enableNodeLabeling, node annotations and \
             the protection of node addresses from Services need the ClusterRole"
                .to_owned(),
        );
        if words.is_on_by("svc_enable") && words.text("svc_namespace").is_none() {
            let note = "note: watching Services in all namespaces needs the ClusterRole; with svc_namespace, a Role in that \
                 namespace is enough";
            notes.push(note.to_owned());
        }
        return (documents, notes);
    }
    let cluster_role =
        ClusterRole { metadata: meta(CLUSTER_ROLE, None), rules: Some(policies(words, rules)), aggregation_rule: None };
    documents.push(yaml::document(&cluster_role));
    if rolebinding {
        let places = by_namespace(words);
        let bound = |place| yaml::document(&binding(NAME, place, namespace, "ClusterRole", CLUSTER_ROLE));
        documents.extend(places.into_iter().map(|(place, _)| bound(place)));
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
fn is_vipcasts(words: &Options<'_>) -> bool {
    words.is_ours() && !words.is_unbuilt()
}

/// The rules for Services and their namespaces, if Services are enabled.
fn of_services<'a>(words: &'a Options<'_>) -> Vec<(&'a str, Rule)> {
    if !words.is_on_by("svc_enable") {
        return Vec::new();
    }
    let endpoints = words.is_on_by("enable_endpoints").then_some(ENDPOINTS);
    let rules = [LEASES, EVENTS].into_iter().chain(SERVICES).chain(endpoints);
    let pool =
        words.text("svc_pool").map(|name| (name.split_once('/').map_or("kube-system", |(place, _)| place), POOL));
    let namespace = words.text("svc_namespace").unwrap_or(words.namespace());
    rules.map(|rule| (namespace, rule)).chain(pool).collect()
}

/// Groups the rules by the namespaces of the lease, the `kubernetes` Service, the Services and the pool. kube-vip's
/// rules go into the pod's namespace.
fn by_namespace<'a>(words: &'a Options<'_>) -> Vec<(&'a str, Vec<Rule>)> {
    let lease = words.lease_namespace();
    if is_vipcasts(words) {
        let mut places: Vec<(&str, Vec<Rule>)> = Vec::new();
        for (place, rule) in [(lease, LEASES), (lease, EVENTS), (DEFAULT, SERVERS), (DEFAULT, EVENTS)]
            .into_iter()
            .chain(of_services(words))
        {
            match places.iter_mut().find(|(known, _)| *known == place) {
                Some((_, rules)) if rules.contains(&rule) => {}
                Some((_, rules)) => rules.push(rule),
                None => places.push((place, vec![rule])),
            }
        }
        return places;
    }
    let all =
        OF_KUBE_VIP.into_iter().filter(|(_, resources, _)| *resources != NODES.1 && *resources != ["servicecidrs"]);
    let mut places = vec![(words.namespace(), all.collect())];
    for (place, rules) in [(lease, vec![LEASES]), (DEFAULT, vec![SERVERS])] {
        if places.iter().all(|(other, _)| *other != place) {
            places.push((place, rules));
        } else if place == DEFAULT && words.namespace() != DEFAULT {
            places.iter_mut().filter(|(other, _)| *other == place).for_each(|(_, mine)| mine.extend(&rules));
        }
    }
    places
}

/// A Role and a RoleBinding for each namespace.
fn in_namespaces(words: &Options<'_>) -> Vec<String> {
    let of = |(place, rules): (&str, Vec<Rule>)| {
        let role = Role { metadata: meta(NAME, Some(place)), rules: Some(policies(words, rules)) };
        [yaml::document(&role), yaml::document(&binding(NAME, place, words.namespace(), "Role", NAME))]
    };
    by_namespace(words).into_iter().flat_map(of).collect()
}

fn meta(name: &str, namespace: Option<&str>) -> ObjectMeta {
    ObjectMeta { name: Some(name.to_owned()), namespace: namespace.map(str::to_owned), ..ObjectMeta::default() }
}

/// Builds the policy rules, restricting ConfigMap access to the pool.
fn policies(words: &Options<'_>, rules: Vec<Rule>) -> Vec<PolicyRule> {
    let list = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>();
    let pool = words.text("svc_pool").and_then(|name| name.rsplit('/').next());
    let policy = |rule| {
        let (group, resources, verbs) = rule;
        PolicyRule {
            api_groups: Some(list(&[group])),
            resource_names: pool.filter(|_| rule == POOL).map(|name| list(&[name])),
            resources: Some(list(resources)),
            verbs: list(verbs),
            ..PolicyRule::default()
        }
    };
    rules.into_iter().map(policy).collect()
}

fn binding(name: &str, place: &str, account: &str, kind: &str, role: &str) -> RoleBinding {
    let metadata = meta(name, Some(place));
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
