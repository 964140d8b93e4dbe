//! The service account and the minimal RBAC rules for a configuration.
//!
//! This file renders the objects, and [`rules`] decides what they allow.

mod rules;

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::ServiceAccount;
use k8s_openapi::api::rbac::v1::{ClusterRole, ClusterRoleBinding, PolicyRule, Role, RoleBinding, RoleRef, Subject};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Value, json};

use self::rules::{
    CILIUM, CRDS, LEASES, NamespaceRules, POOL, Rule, cluster_rules, confined_lease_namespaces, metallb_rules,
    rules_by_namespace,
};
use super::options::Options;
use super::{Manifest, to_strings, yaml};
use crate::daemon::checks::cilium;
use vipcast_controller::metallb::Kind;
use vipcast_settings::options::{SERVICES_NAMESPACE, SERVICES_POOL};

const RBAC: &str = "rbac.authorization.k8s.io";

/// Where the service account gets its permissions.
#[derive(Clone, Copy)]
pub(super) enum Scope {
    /// Everywhere, by a ClusterRole and a ClusterRoleBinding. Leases are granted by Roles if possible.
    Cluster,
    /// In the namespaces that it uses, by a ClusterRole and a RoleBinding in each (`--rolebinding`).
    RoleBindings,
    /// In the namespaces that it uses, by a Role and a RoleBinding in each (`--role`).
    Roles,
}

/// The service account with its roles and bindings, and a FlowSchema of the given API version.
pub(super) fn manifest(options: &Options<'_>, scope: Scope, flow_schema_version: Option<&str>) -> Manifest {
    let names = options.names();
    let account =
        ServiceAccount { metadata: object_meta(names.account, Some(options.namespace())), ..ServiceAccount::default() };
    let mut documents = vec![yaml::document(&account)];
    for namespace in options.metallb_namespaces() {
        // These rules include Secrets, so they are never part of the ClusterRole.
        documents.extend(bound_role(options, names.metallb_role, namespace, metallb_rules()));
    }
    let mut notes = Vec::from_iter(options.file_warning.clone());

    match scope {
        Scope::Cluster => {
            let mut rules = cluster_rules(options);
            // The Roles come first, so that running pods keep their access while an older ClusterRole is replaced.
            if let Some(namespaces) = confined_lease_namespaces(options) {
                rules.retain(|rule| *rule != LEASES);
                for namespace in namespaces {
                    documents.extend(bound_role(options, names.lease_access, namespace, vec![LEASES]));
                }
            }
            documents.push(yaml::document(&cluster_role(options, rules)));
            documents.push(yaml::document(&cluster_binding(options)));
        }
        Scope::RoleBindings => {
            documents.push(yaml::document(&cluster_role(options, cluster_rules(options))));
            for NamespaceRules { namespace, .. } in rules_by_namespace(options) {
                let binding =
                    role_binding(names.account, namespace, options, role_ref("ClusterRole", names.cluster_role));
                documents.push(yaml::document(&binding));
            }
        }
        Scope::Roles => {
            for NamespaceRules { namespace, rules } in rules_by_namespace(options) {
                documents.extend(bound_role(options, names.account, namespace, rules));
            }
            notes.extend(role_notes(options));
        }
    }
    if let Some(version) = flow_schema_version {
        documents.push(yaml::document(&flow_schema(version, options)));
    } else if options.namespace() != "kube-system" {
        let note =
            "note: outside kube-system, the account's Lease renewals have a low API priority; add --flowSchema v1";
        notes.push(note.to_owned());
    }
    Manifest { yaml: documents.join("---\n"), notes }
}

/// A Role and its RoleBinding.
fn bound_role(options: &Options<'_>, name: &str, namespace: &str, rules: Vec<Rule>) -> [String; 2] {
    let role = Role { metadata: object_meta(name, Some(namespace)), rules: Some(policy_rules(options, rules)) };
    let binding = role_binding(name, namespace, options, role_ref("Role", name));
    [yaml::document(&role), yaml::document(&binding)]
}

/// Gives Lease renewals the priority of Kubernetes' own elections. The fields are the same in all API versions.
fn flow_schema(version: &str, options: &Options<'_>) -> Value {
    let account = json!({"name": options.names().account, "namespace": options.namespace()});
    json!({
        "apiVersion": format!("flowcontrol.apiserver.k8s.io/{version}"),
        "kind": "FlowSchema",
        "metadata": {"name": options.names().lease_access},
        "spec": {
            // All nodes are one flow, so they cannot crowd out the scheduler and the controller manager.
            "distinguisherMethod": {"type": "ByUser"},
            // After the built-in schemas for elections, and before those for all requests of an account.
            "matchingPrecedence": 300,
            "priorityLevelConfiguration": {"name": "leader-election"},
            "rules": [{
                "resourceRules": [{
                    "apiGroups": [LEASES.group],
                    "namespaces": ["*"],
                    "resources": LEASES.resources,
                    "verbs": ["get", "create", "update"],
                }],
                "subjects": [
                    {"kind": "ServiceAccount", "serviceAccount": account},
                    // Static pods use kubeadm's admin.conf.
                    {"group": {"name": "kubeadm:cluster-admins"}, "kind": "Group"},
                ],
            }],
        },
    })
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

fn cluster_role(options: &Options<'_>, rules: Vec<Rule>) -> ClusterRole {
    let rules = policy_rules(options, rules);
    ClusterRole {
        metadata: object_meta(options.names().cluster_role, None),
        rules: Some(rules),
        aggregation_rule: None,
    }
}

fn cluster_binding(options: &Options<'_>) -> ClusterRoleBinding {
    ClusterRoleBinding {
        metadata: object_meta(options.names().cluster_binding, None),
        role_ref: role_ref("ClusterRole", options.names().cluster_role),
        subjects: Some(vec![account_subject(options)]),
    }
}

/// The names of the pool ConfigMaps of all nodes, without their namespaces.
fn pool_names(options: &Options<'_>) -> Vec<String> {
    let pools = options.values(&SERVICES_POOL);
    let names: BTreeSet<&str> = pools.into_iter().filter_map(|pool| pool.rsplit('/').next()).collect();
    names.into_iter().map(str::to_owned).collect()
}

pub(super) fn object_meta(name: &str, namespace: Option<&str>) -> ObjectMeta {
    ObjectMeta { name: Some(name.to_owned()), namespace: namespace.map(str::to_owned), ..ObjectMeta::default() }
}

/// Builds the policy rules, restricting ConfigMaps to the pools and Cilium's, and CRDs to MetalLB's.
fn policy_rules(options: &Options<'_>, rules: Vec<Rule>) -> Vec<PolicyRule> {
    let mut policies = Vec::new();
    for rule in rules {
        let resource_names = if rule == POOL {
            Some(pool_names(options))
        } else if rule == CILIUM {
            Some(to_strings(&[cilium::CONFIG_MAP]))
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
fn role_binding(name: &str, namespace: &str, options: &Options<'_>, role_ref: RoleRef) -> RoleBinding {
    let metadata = object_meta(name, Some(namespace));
    RoleBinding { metadata, role_ref, subjects: Some(vec![account_subject(options)]) }
}

fn role_ref(kind: &str, name: &str) -> RoleRef {
    RoleRef { api_group: RBAC.to_owned(), kind: kind.to_owned(), name: name.to_owned() }
}

/// The service account subject. The API server requires the namespace, which kube-vip's manifest omits.
fn account_subject(options: &Options<'_>) -> Subject {
    Subject {
        api_group: None,
        kind: "ServiceAccount".to_owned(),
        name: options.names().account.to_owned(),
        namespace: Some(options.namespace().to_owned()),
    }
}
