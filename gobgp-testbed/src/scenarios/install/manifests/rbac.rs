//! Checks that the permissions from `manifest rbac` are sufficient and minimal.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::events::event;
use crate::http_status::{CONFLICT, CREATED, OK};
use crate::json::Lookup as _;
use crate::lab::{node_address, node_numbers};
use crate::parts::api::{Api, LEASE, NODES, object_path};
use crate::parts::kubelet::Kubelet;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::process::Process;
use crate::site::PREFIX;
use crate::support::manifests::{account, collection, documents, first_document, name, run};
use crate::wait::{self, TIMEOUT};

/// Appears in vipcast's log when the API server denies a request.
const DENIAL_MARKER: &str = "(403 ";
/// Long enough for every kind of request to be made.
const ALL_REQUESTS_SENT: Duration = Duration::from_secs(5);
/// How many lines of the log an error includes.
const LOG_TAIL: usize = 30;

/// One verb of a rule in the role.
#[derive(Clone, Debug)]
struct Permission {
    /// The position of the rule in the role.
    rule_index: usize,
    /// The position of the verb in that rule.
    verb_index: usize,
    /// The API server's error message when this permission is missing.
    denial: String,
}

impl Permission {
    /// The service account that has every permission but this one.
    fn account_without(&self) -> String {
        format!("minus-{}-{}", self.rule_index, self.verb_index)
    }
}

/// With the full role, three nodes elect a leader and hand over on a cordon without any denied request. Removing any
/// single permission causes a denial.
pub(crate) fn permissions(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    let (yaml, _) = run(&cluster.site.lab.ops, &["manifest", "rbac", "--flowSchema", "v1"])?;
    let objects = documents(&yaml)?;
    for object in &objects {
        create_or_replace(&api, object)?;
    }

    // One role with the rules of the Role and the ClusterRole.
    let rules: Vec<&Value> = objects.iter().flat_map(|object| object.items_at("/rules")).collect();
    let role = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": "all"}, "rules": rules,
    });
    for number in node_numbers() {
        create_node(&api, number)?;
    }

    let outcome = expect_sufficient(cluster)
        .and_then(|()| expect_confined(&api))
        .and_then(|()| expect_priority(cluster, &api))
        .and_then(|()| expect_minimal(cluster, &api, &role));

    // Restore the role that the other scenarios use.
    for object in objects.iter().filter(|object| object.text_at("/kind") != "ServiceAccount") {
        api.delete(&object_path(object)?)?;
    }
    for number in node_numbers() {
        api.delete(&format!("{NODES}/n{number}"))?;
    }

    api.grant_kube_vip_role()?;
    outcome
}

/// Creates or replaces an object. kube-vip's role has the same name and may already exist.
fn create_or_replace(api: &Api, object: &Value) -> Result<()> {
    let (code, _) = api.request("POST", &collection(object)?, Some(object))?;
    if code == CONFLICT {
        let (code, response) =
            api.request("PUT", &format!("{}/{}", collection(object)?, name(object)), Some(object))?;
        ensure!(code == OK, "PUT {}: {code} {response}", name(object));
        return Ok(());
    }

    ensure!(code == CREATED, "POST {}: {code}", name(object));
    Ok(())
}

/// Creates a Node whose annotations configure its BGP peer.
fn create_node(api: &Api, number: u8) -> Result<()> {
    let annotations = json!({
        "vipcast.test/node-asn": "65000", "vipcast.test/peer-asn": "65001", "vipcast.test/peer-ip": "10.77.0.1",
        "vipcast.test/src-ip": node_address(number).to_string(),
    });
    let metadata = json!({"name": format!("n{number}"), "annotations": annotations});
    api.create(NODES, &json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata}))
}

/// Starts the DaemonSet's pod on a node with the given service account and lease name.
fn start_pod(cluster: &Cluster, number: u8, user: &str, lease: &str) -> Result<Process> {
    // `--annotations` and `--drainOnCordon` make the pod use its permissions for Nodes.
    let command = format!(
        "manifest daemonset --inCluster --interface lo --address 10.88.0.40 --controlplane --bgp --leaderElection \
         --localAS 65000 --annotations vipcast.test --drainOnCordon --leaseName {lease}"
    );
    let args: Vec<&str> = command.split_whitespace().collect();
    let (yaml, _) = run(&cluster.site.lab.ops, &args)?;

    let kubelet = Kubelet::new(cluster.site.node(number)?)?.account(account(cluster, user, number)?);
    kubelet.start(&first_document(&yaml)?)
}

/// Elects a leader and hands over on a cordon. No request may be denied.
fn expect_sufficient(cluster: &mut Cluster) -> Result<()> {
    let gobgpd = cluster.site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let pods = node_numbers()
        .map(|number| start_pod(cluster, number, "kube-vip", "plndr-cp-lock"))
        .collect::<Result<Vec<_>>>()?;
    let leader = cluster.wait_leader(TIMEOUT)?;
    gobgpd.wait_best(PREFIX, node_address(leader), TIMEOUT)?;
    let process = pods.get(usize::from(leader) - 1).context("no such node")?;

    // The leader needs a successor before it can hand over.
    process.wait_log(&event("candidates_changed"), TIMEOUT)?;
    let cordon = json!([{"op": "add", "path": "/spec/unschedulable", "value": true}]);
    cluster.api(1)?.patch(&format!("{NODES}/n{leader}"), &cordon)?;
    let successor = cluster.wait_holder_other_than(leader, TIMEOUT)?;
    gobgpd.wait_best(PREFIX, node_address(successor), TIMEOUT)?;

    wait::holds("nothing is refused", ALL_REQUESTS_SENT, || {
        let log_with_denial = pods.iter().map(Process::output).find(|output| output.contains(DENIAL_MARKER));
        ensure!(log_with_denial.is_none(), "a request was denied:\n{}", log_with_denial.unwrap_or_default());
        Ok(())
    })
}

/// The account can change neither the kubelets' Leases nor Nodes.
fn expect_confined(api: &Api) -> Result<()> {
    for attributes in [
        json!({"verb": "update", "group": "coordination.k8s.io", "resource": "leases", "namespace": "kube-node-lease"}),
        json!({"verb": "patch", "resource": "nodes"}),
    ] {
        let review =
            json!({"spec": {"user": "system:serviceaccount:kube-system:kube-vip", "resourceAttributes": attributes}});
        let (_, reply) = api.request("POST", "/apis/authorization.k8s.io/v1/subjectaccessreviews", Some(&review))?;
        ensure!(reply.pointer("/status/allowed") == Some(&json!(false)), "the access review is {reply}");
    }
    Ok(())
}

/// A request for the Lease with the identity of kubeadm's admin.conf has the priority of leader elections.
fn expect_priority(cluster: &Cluster, api: &Api) -> Result<()> {
    let static_pod = Api { client: cluster.pki.client("static-pod", Some("kubeadm:cluster-admins"))?, ..api.clone() };
    let series = ["dispatched_requests_total{", r#"flow_schema="kube-vip-leases""#, r#"level="leader-election""#];
    let before: u64 = api.metric(&series)?;
    wait::until("the FlowSchema to match", TIMEOUT, || {
        static_pod.request("GET", LEASE, None)?;
        ensure!(api.metric::<u64>(&series)? > before, "the request had another priority");
        Ok(())
    })
}

/// Runs vipcast once without each permission of `role`. Each run must log the matching denial.
fn expect_minimal(cluster: &mut Cluster, api: &Api, role: &Value) -> Result<()> {
    let mut permissions = list_permissions(role)?;

    // This version never reads its Node. The role allows it so that a rollback works: earlier releases read their Node
    // before watching it.
    permissions.retain(|permission| permission.denial != "cannot get resource \"nodes\"");
    for permission in &permissions {
        grant_without(api, role, permission)?;
    }

    // Each node tests one permission at a time.
    for batch in permissions.chunks(node_numbers().count()) {
        let mut pods = Vec::new();
        for (permission, number) in batch.iter().zip(node_numbers()) {
            // With a Lease of its own, each pod has to create and renew it.
            let user = permission.account_without();
            pods.push((permission, start_pod(cluster, number, &user, &user)?));
        }
        for (permission, process) in &pods {
            wait_denial(process, permission)?;
        }
    }

    println!("    figure: {} permissions granted, all required", permissions.len());
    Ok(())
}

/// Waits until vipcast logs that the API server has denied it this permission.
fn wait_denial(vipcast: &Process, permission: &Permission) -> Result<()> {
    wait::until(&format!("vipcast to log {}", permission.denial), TIMEOUT, || {
        // The log escapes nested quotes.
        let log = vipcast.output().replace('\\', "");
        ensure!(log.contains(&permission.denial), "no denial was logged:\n{}", vipcast.log().tail(LOG_TAIL));
        Ok(())
    })
}

/// Lists every verb of every rule.
fn list_permissions(role: &Value) -> Result<Vec<Permission>> {
    let mut permissions = Vec::new();
    let rules = role.get("rules").and_then(Value::as_array).context("no rules")?;
    for (rule_index, rule) in rules.iter().enumerate() {
        let resource = rule.pointer("/resources/0").and_then(Value::as_str).context("no resource")?;
        let verbs = rule.get("verbs").and_then(Value::as_array).context("no verbs")?;
        for (verb_index, verb) in verbs.iter().enumerate() {
            let verb = verb.as_str().context("a verb is not a string")?;
            let denial = format!("cannot {verb} resource \"{resource}\"");
            permissions.push(Permission { rule_index, verb_index, denial });
        }
    }

    Ok(permissions)
}

/// Binds a copy of the role without `permission` to [`Permission::account_without`].
fn grant_without(api: &Api, role: &Value, permission: &Permission) -> Result<()> {
    let user = permission.account_without();
    let mut role = role.clone();
    *role.pointer_mut("/metadata/name").context("no name")? = json!(user);
    let rules = role.get_mut("rules").and_then(Value::as_array_mut).context("no rules")?;
    let verbs_field = rules.get_mut(permission.rule_index).and_then(|rule| rule.get_mut("verbs"));
    let verbs = verbs_field.and_then(Value::as_array_mut).context("no verbs")?;
    verbs.remove(permission.verb_index);
    // The API server rejects a rule without verbs.
    if verbs.is_empty() {
        rules.remove(permission.rule_index);
    }

    let binding = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding", "metadata": {"name": user},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": user},
        "subjects": [{"kind": "ServiceAccount", "name": user, "namespace": "kube-system"}],
    });
    api.create(&collection(&role)?, &role)?;
    api.create(&collection(&binding)?, &binding)
}
