//! Validates the golden manifests against the API server.

use std::fs;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{chart, collection, documents, golden, make_account, name};
use crate::cluster::Cluster;
use crate::parts::api::Api;
use crate::paths;

/// Query for a server-side dry run that rejects unknown fields.
const DRY_RUN: &str = "?dryRun=All&fieldValidation=Strict";

// HTTP status codes.
const OK: u16 = 200;
const CREATED: u16 = 201;
const CONFLICT: u16 = 409;
const UNPROCESSABLE: u16 = 422;

/// The API server accepts every golden manifest. The DaemonSet can replace kube-vip's unless the selectors differ.
pub(super) fn validate(cluster: &mut Cluster) -> Result<()> {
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
        for object in documents(&fs::read_to_string(&path)?).with_context(|| file.clone())? {
            let (code, response) = api.request("POST", &format!("{}{DRY_RUN}", collection(&object)?), Some(&object))?;

            // The lab already has kube-vip's account and role.
            let is_account = name(&object) == "kube-vip" && object.get("kind") == Some(&"ServiceAccount".into());
            let already_exists = code == CONFLICT && (is_account || name(&object).starts_with("system:kube-vip"));
            ensure!(code == CREATED || already_exists, "{file}: the API server answered {code} {response}");
            count += 1;
        }
    }

    println!("    figure: {count} objects accepted by the API server");
    expect_replacement(&api, "1.2.3-daemonset", OK)?;
    expect_replacement(&api, "0.3.7-daemonset", UNPROCESSABLE)
}

/// The API server accepts everything that kustomize and Helm render.
pub(super) fn packages(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    make_account(&api, "kube-vip")?;
    let node = cluster.site.node(1)?;
    let directory = chart::docs("kustomize").display().to_string();
    let base = documents(&node.exec(paths::cached("kustomize")?, &["build", &directory])?)?;
    chart::check(node, &base)?;

    let rendered = chart::render(node, &chart::docs("chart"), chart::ALL_VALUES)?;
    for (program, objects) in [("kustomize", base), ("helm", rendered)] {
        // The API server lacks the types of the Prometheus Operator.
        for object in objects.iter().filter(|object| object.get("kind") != Some(&"PodMonitor".into())) {
            let (code, response) = api.request("POST", &format!("{}{DRY_RUN}", collection(object)?), Some(object))?;
            let already_exists = code == CONFLICT && name(object).contains("kube-");
            ensure!(code == CREATED || already_exists, "{program}: the API server answered {code} {response}");
        }
        println!("    figure: {} objects of {program}", objects.len());
    }
    Ok(())
}

/// Checks the status code for replacing a kube-vip DaemonSet with vipcast's.
fn expect_replacement(api: &Api, fixture: &str, expected: u16) -> Result<()> {
    let read = |path: &str| -> Result<Value> {
        documents(&fs::read_to_string(golden(path))?)?.into_iter().next().context("an empty file")
    };
    let old = read(&format!("inputs/{fixture}.yaml"))?;
    let object_path = format!("{}/{}", collection(&old)?, name(&old));
    api.delete(&object_path)?;
    let (code, response) = api.request("POST", &collection(&old)?, Some(&old))?;
    ensure!(code == CREATED, "{fixture}: the API server answered {code} {response}");

    let (code, response) =
        api.request("PUT", &format!("{object_path}{DRY_RUN}"), Some(&read("manifests/daemonset.yaml")?))?;
    api.delete(&object_path)?;
    ensure!(code == expected, "replacing {fixture}: {code} {response}");
    ensure!(
        code == OK || response.to_string().contains("field is immutable"),
        "rejected for another reason: {response}"
    );
    Ok(())
}
