//! Grants vipcast its permissions. By default it has only those of kube-vip.

use anyhow::Result;
use serde_json::{Value, json};

use super::{Api, VIPCAST_USER};

const GROUP: &str = "rbac.authorization.k8s.io";
const API_VERSION: &str = "rbac.authorization.k8s.io/v1";
const KUBE_VIP_ROLE: &str = "system:kube-vip-role";
const EVENTS_ROLE: &str = "testbed-events";
const CILIUM_ROLE: &str = "testbed-cilium";

impl Api {
    /// Creates kube-vip's `ClusterRole`, which cannot patch or delete Leases, and binds [`VIPCAST_USER`] to it.
    ///
    /// # Errors
    /// If the server rejects the request.
    pub fn grant_kube_vip_role(&self) -> Result<()> {
        let rules = [
            rule("", &["services/status"], &["update"]),
            rule("", &["services", "endpoints"], &["list", "get", "watch", "update"]),
            rule("", &["nodes"], &["list", "get", "watch", "update", "patch"]),
            rule("coordination.k8s.io", &["leases"], &["list", "get", "watch", "update", "create"]),
            rule("discovery.k8s.io", &["endpointslices"], &["list", "get", "watch", "update"]),
            rule("", &["pods"], &["list"]),
            rule("networking.k8s.io", &["servicecidrs"], &["list", "get", "watch"]),
        ];
        self.create_cluster_role(KUBE_VIP_ROLE, &rules)?;
        self.bind_cluster_role("system:kube-vip-binding", KUBE_VIP_ROLE, &vipcast_subject())
    }

    /// Binds a service account of kube-system to kube-vip's `ClusterRole`.
    ///
    /// # Errors
    /// If the server rejects the request.
    pub fn grant_kube_vip_role_to(&self, account: &str) -> Result<()> {
        let subject = json!({"kind": "ServiceAccount", "name": account, "namespace": "kube-system"});
        self.bind_cluster_role(&format!("testbed-{account}"), KUBE_VIP_ROLE, &subject)
    }

    /// Lets [`VIPCAST_USER`] write Events and read ConfigMaps, which kube-vip's own role does not.
    ///
    /// # Errors
    /// If the server rejects the request.
    pub fn grant_events(&self) -> Result<()> {
        let rules = [
            rule("", &["events"], &["create"]),
            json!({
                "apiGroups": [""], "resources": ["configmaps"], "resourceNames": ["kubevip"],
                "verbs": ["list", "watch"],
            }),
        ];
        self.create_cluster_role(EVENTS_ROLE, &rules)?;
        self.bind_cluster_role(EVENTS_ROLE, EVENTS_ROLE, &vipcast_subject())
    }

    /// Lets [`VIPCAST_USER`] read Cilium's ConfigMap.
    ///
    /// # Errors
    /// If the server rejects the request.
    pub fn grant_cilium_config(&self) -> Result<()> {
        let rule = json!({
            "apiGroups": [""], "resources": ["configmaps"], "resourceNames": ["cilium-config"], "verbs": ["get"],
        });
        self.create_cluster_role(CILIUM_ROLE, &[rule])?;
        self.bind_cluster_role(CILIUM_ROLE, CILIUM_ROLE, &vipcast_subject())
    }

    fn create_cluster_role(&self, name: &str, rules: &[Value]) -> Result<()> {
        let role =
            json!({"apiVersion": API_VERSION, "kind": "ClusterRole", "metadata": {"name": name}, "rules": rules});
        self.create(&format!("/apis/{API_VERSION}/clusterroles"), &role)
    }

    fn bind_cluster_role(&self, binding_name: &str, role: &str, subject: &Value) -> Result<()> {
        let binding = json!({
            "apiVersion": API_VERSION, "kind": "ClusterRoleBinding",
            "metadata": {"name": binding_name},
            "roleRef": {"apiGroup": GROUP, "kind": "ClusterRole", "name": role},
            "subjects": [subject],
        });
        self.create(&format!("/apis/{API_VERSION}/clusterrolebindings"), &binding)
    }
}

fn vipcast_subject() -> Value {
    json!({"apiGroup": GROUP, "kind": "User", "name": VIPCAST_USER})
}

/// An RBAC policy rule.
fn rule(group: &str, resources: &[&str], verbs: &[&str]) -> Value {
    json!({"apiGroups": [group], "resources": resources, "verbs": verbs})
}
