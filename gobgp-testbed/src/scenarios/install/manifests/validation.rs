//! Validates the golden manifests against the API server.

use std::fs;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::chart;
use crate::cluster::Cluster;
use crate::http_status::{CONFLICT, CREATED, OK, UNPROCESSABLE_CONTENT};
use crate::json::Lookup as _;
use crate::parts::api::Api;
use crate::paths;
use crate::support::manifests::{collection, documents, first_document, golden, make_account, name, run};

/// Query for a server-side dry run that rejects unknown fields.
const DRY_RUN: &str = "?dryRun=All&fieldValidation=Strict";

/// The API server accepts every golden manifest. The DaemonSet can replace kube-vip's unless the selectors differ.
pub(crate) fn validate(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    for account in ["default", "kube-vip"] {
        make_account(&api, account)?;
    }

    let mut count = 0;
    for entry in fs::read_dir(golden("manifests"))? {
        let path = entry?.path();

        // This is a vipcast configuration file, not a Kubernetes object.
        if path.ends_with("sample-config.yaml") {
            continue;
        }
        let file = path.display().to_string();
        let yaml = fs::read_to_string(&path)?;
        let objects = documents(&yaml).with_context(|| file.clone())?;
        for object in objects {
            expect_accepted(&api, &file, &object, is_kube_vip_rbac)?;
            count += 1;
        }
    }

    println!("    figure: {count} objects accepted by the API server");

    // A DaemonSet's selector is immutable, and vipcast keeps that of current kube-vip versions.
    expect_replacement(&api, "1.2.3-daemonset", OK)?;
    expect_replacement(&api, "0.3.7-daemonset", UNPROCESSABLE_CONTENT)?;
    apply_secrets(cluster, "apply")?;
    apply_secrets(cluster, "apply --server-side")
}

/// Each generated Secret adds its key, and keeps those of the operator and of earlier manifests.
fn apply_secrets(cluster: &Cluster, apply: &str) -> Result<()> {
    let node = cluster.site.node(1)?;
    let kubeconfig = cluster.admin_kubeconfig(1)?.display().to_string();
    let kubectl = |line: &str| {
        let target = ["--kubeconfig", &kubeconfig, "--namespace", "kube-system"];
        node.exec(paths::kubernetes("kubectl")?, &Vec::from_iter(line.split(' ').chain(target)))
    };
    kubectl("create secret generic vipcast --from-literal own=kept")?;

    let file = node.file("secret.yaml");
    for peer in ["10.0.0.1:1:old", "10.0.0.1:1:first", "10.0.0.2:1:1234", "10.0.0.3:1:$(third)"] {
        let (yaml, _) = run(node, &["manifest", "services", "--bgp", "--bgppeers", peer])?;
        let secret = yaml.split("---\n").find(|text| text.contains("kind: Secret\n")).context("there is no Secret")?;
        fs::write(&file, secret)?;
        kubectl(&format!("{apply} -f {}", file.display()))?;
    }
    let keys = kubectl("get secret vipcast -o go-template={{range(.data)}}{{.|base64decode}},{{end}}")?;
    kubectl("delete secret vipcast")?;
    ensure!(keys.trim() == "first,1234,$(third),kept,", "after {apply}, the Secret has {keys}");
    Ok(())
}

/// The API server accepts everything that kustomize and Helm render.
pub(crate) fn packages(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    make_account(&api, "kube-vip")?;
    let node = cluster.site.node(1)?;
    let directory = chart::docs("kustomize").display().to_string();
    let yaml = node.exec(paths::kubernetes("kustomize")?, &["build", &directory])?;
    let base = documents(&yaml)?;
    chart::check(node, &base)?;

    let rendered = chart::render(node, &chart::docs("chart"), chart::ALL_VALUES)?;
    for (program, objects) in [("kustomize", base), ("helm", rendered)] {
        // The API server lacks the types of the Prometheus Operator.
        for object in objects.iter().filter(|object| object.get("kind") != Some(&"PodMonitor".into())) {
            expect_accepted(&api, program, object, has_kube_vip_name)?;
        }
        println!("    figure: {} objects of {program}", objects.len());
    }
    upgrade_duplicate_variable(cluster)
}

/// An upgrade of a release that has a variable twice keeps the entry of `extraEnv`.
fn upgrade_duplicate_variable(cluster: &Cluster) -> Result<()> {
    let kubeconfig = cluster.admin_kubeconfig(1)?.display().to_string();
    let helm = |args: &[&str]| {
        let target = ["--kubeconfig", &kubeconfig, "--namespace", "kube-system"];
        cluster.site.node(1)?.exec(paths::kubernetes("helm")?, &[args, &target].concat())
    };
    let chart = chart::docs("chart").display().to_string();
    let install = |earlier: &str| {
        let node_name = "extraEnv[1].name=vip_nodename,extraEnv[1].value=other";
        let values = format!("servicesOnly=true,extraEnv[0].name=EARLIER,extraEnv[0].value={earlier},{node_name}");
        helm(&["upgrade", "--install", "duplicate", &chart, "--set", &values])
    };

    // The reference keeps the chart's own entry.
    install("$(vip_nodename)")?;
    install("plain")?;
    let path = "/apis/apps/v1/namespaces/kube-system/daemonsets/vipcast-services";
    let (_, daemon_set) = cluster.api(1)?.request("GET", path, None)?;
    helm(&["uninstall", "duplicate"])?;

    let variables = daemon_set.items_at("/spec/template/spec/containers/0/env");
    let last = variables.iter().rfind(|variable| variable.text_at("/name") == "vip_nodename");
    ensure!(last.is_some_and(|variable| variable.text_at("/value") == "other"), "the variables are {variables:?}");
    Ok(())
}

/// Creates `object` in a dry run, and fails if the API server rejects it. A conflict is tolerated for the objects that
/// `may_exist` selects. `source` names the file or program that the object came from.
fn expect_accepted(api: &Api, source: &str, object: &Value, may_exist: fn(&Value) -> bool) -> Result<()> {
    let path = format!("{}{DRY_RUN}", collection(object)?);
    let (code, response) = api.request("POST", &path, Some(object))?;
    let already_exists = code == CONFLICT && may_exist(object);
    ensure!(code == CREATED || already_exists, "{source}: the API server answered {code} {response}");
    Ok(())
}

/// Whether this is kube-vip's account, role or role binding, which the lab already has.
fn is_kube_vip_rbac(object: &Value) -> bool {
    let is_account = name(object) == "kube-vip" && object.get("kind") == Some(&"ServiceAccount".into());
    is_account || name(object).starts_with("system:kube-vip")
}

/// Whether an object has one of kube-vip's names. The packages keep those names, so the lab may already have it.
fn has_kube_vip_name(object: &Value) -> bool {
    name(object).contains("kube-")
}

/// Returns the first object in a golden file.
fn read_golden_object(path: &str) -> Result<Value> {
    let yaml = fs::read_to_string(golden(path))?;
    first_document(&yaml)
}

/// Creates the kube-vip DaemonSet of a golden input, and checks the status code for replacing it with vipcast's.
fn expect_replacement(api: &Api, input: &str, expected: u16) -> Result<()> {
    let original = read_golden_object(&format!("inputs/{input}.yaml"))?;
    let object_path = format!("{}/{}", collection(&original)?, name(&original));
    api.delete(&object_path)?;
    let (code, response) = api.request("POST", &collection(&original)?, Some(&original))?;
    ensure!(code == CREATED, "{input}: the API server answered {code} {response}");

    let replacement = read_golden_object("manifests/daemonset.yaml")?;
    let (code, response) = api.request("PUT", &format!("{object_path}{DRY_RUN}"), Some(&replacement))?;
    api.delete(&object_path)?;
    ensure!(code == expected, "replacing {input}: {code} {response}");
    ensure!(
        code == OK || response.to_string().contains("field is immutable"),
        "rejected for another reason: {response}"
    );
    Ok(())
}
