//! The service account and the minimal RBAC rules for a configuration, named as in kube-vip.
//!
//! [`rules`] decides what the account may do, and in which namespaces. This module turns that into roles and bindings.

mod rules;

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::ServiceAccount;
use k8s_openapi::api::rbac::v1::{ClusterRole, ClusterRoleBinding, PolicyRule, Role, RoleBinding, RoleRef, Subject};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::options::Options;
use super::{Manifest, to_strings, yaml};
use crate::controller::metallb::Kind;
use crate::settings::options::{SERVICES_NAMESPACE, SERVICES_POOL};
use rules::{CRDS, NamespaceRules, POOL, Rule, cluster_rules, metallb_rules, rules_by_namespace};

/// The name of the service account, and of its Roles and RoleBindings.
pub(super) const SERVICE_ACCOUNT: &str = "kube-vip";
/// kube-vip's ClusterRole.
const CLUSTER_ROLE: &str = "system:kube-vip-role";
/// kube-vip's ClusterRoleBinding.
const CLUSTER_BINDING: &str = "system:kube-vip-binding";
/// The Role and RoleBinding in MetalLB's namespace.
const METALLB_ROLE: &str = "kube-vip-metallb";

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

/// The service account with its roles and bindings.
pub(super) fn manifest(options: &Options<'_>, scope: Scope) -> Manifest {
    let account = ServiceAccount {
        metadata: object_meta(SERVICE_ACCOUNT, Some(options.namespace())),
        ..ServiceAccount::default()
    };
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
                let binding = role_binding(
                    SERVICE_ACCOUNT,
                    namespace,
                    options.namespace(),
                    role_ref("ClusterRole", CLUSTER_ROLE),
                );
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
    let rules = policy_rules(options, metallb_rules());
    let role = Role { metadata: object_meta(METALLB_ROLE, Some(namespace)), rules: Some(rules) };
    let binding = role_binding(METALLB_ROLE, namespace, options.namespace(), role_ref("Role", METALLB_ROLE));
    [yaml::document(&role), yaml::document(&binding)]
}

/// The notes about features whose permissions a Role cannot grant.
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

fn cluster_binding(account_namespace: &str) -> ClusterRoleBinding {
    ClusterRoleBinding {
        metadata: object_meta(CLUSTER_BINDING, None),
        role_ref: role_ref("ClusterRole", CLUSTER_ROLE),
        subjects: Some(vec![account_subject(account_namespace)]),
    }
}

/// The names of the pool ConfigMaps of all nodes, without their namespaces.
fn pool_names(options: &Options<'_>) -> Vec<String> {
    let pools = options.values(&SERVICES_POOL);
    let names: BTreeSet<&str> = pools.into_iter().filter_map(|pool| pool.rsplit('/').next()).collect();
    names.into_iter().map(str::to_owned).collect()
}

/// A Role and a RoleBinding for each namespace.
fn namespaced_roles(options: &Options<'_>) -> Vec<String> {
    let mut documents = Vec::new();
    for NamespaceRules { namespace, rules } in rules_by_namespace(options) {
        let role =
            Role { metadata: object_meta(SERVICE_ACCOUNT, Some(namespace)), rules: Some(policy_rules(options, rules)) };
        documents.push(yaml::document(&role));
        let binding = role_binding(SERVICE_ACCOUNT, namespace, options.namespace(), role_ref("Role", SERVICE_ACCOUNT));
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
fn role_binding(name: &str, namespace: &str, account_namespace: &str, role_ref: RoleRef) -> RoleBinding {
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
        name: SERVICE_ACCOUNT.to_owned(),
        namespace: Some(namespace.to_owned()),
    }
}
