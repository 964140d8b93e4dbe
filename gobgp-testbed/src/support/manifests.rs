//! Reads manifests, creates their accounts and runs their pods.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::host::Host;
use crate::lab::management_address;
use crate::parts::api::Api;
use crate::parts::kubelet::{Account, Kubelet};
use crate::paths;

/// A file or directory below tests/golden.
pub(crate) fn golden(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/golden").join(path)
}

/// The documents of a YAML file.
pub(crate) fn documents(text: &str) -> Result<Vec<Value>> {
    Ok(serde_saphyr::from_multiple(text)?)
}

/// The first document of a YAML file.
pub(crate) fn first_document(text: &str) -> Result<Value> {
    documents(text)?.into_iter().next().context("the YAML text has no document")
}

/// Runs vipcast to completion on `host` and returns its stdout and stderr.
pub(crate) fn run(host: &Host, args: &[&str]) -> Result<(String, String)> {
    let mut command = host.command(paths::vipcast()?);
    let output = command.args(args).env_clear().env("PATH", paths::SYSTEM_PATH).output()?;
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.status.success(), "vipcast {args:?} ended with {}: {stderr}", output.status);
    Ok((String::from_utf8(output.stdout)?, stderr))
}

/// Returns the API path of the collection that `object` belongs to.
pub(crate) fn collection(object: &Value) -> Result<String> {
    let kind = object.get("kind").and_then(Value::as_str).context("an object without kind")?;
    let group = match object.get("apiVersion").and_then(Value::as_str).context("an object without apiVersion")? {
        "v1" => "/api/v1".to_owned(),
        group => format!("/apis/{group}"),
    };
    // This rule is enough for the kinds that the manifests contain.
    let plural = format!("{}s", kind.to_lowercase());
    Ok(match object.pointer("/metadata/namespace").and_then(Value::as_str) {
        Some(namespace) => format!("{group}/namespaces/{namespace}/{plural}"),
        None => format!("{group}/{plural}"),
    })
}

/// An object's name.
pub(crate) fn name(object: &Value) -> &str {
    object.pointer("/metadata/name").and_then(Value::as_str).unwrap_or_default()
}

/// Returns credentials for a service account in kube-system, creating it if necessary. They point to the API server on
/// node `number`.
pub(crate) fn account(cluster: &Cluster, name: &str, number: u8) -> Result<Account> {
    let api = cluster.api(1)?;
    make_account(&api, name)?;
    let request =
        json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {"expirationSeconds": 3600}});
    let path = format!("/api/v1/namespaces/kube-system/serviceaccounts/{name}/token");
    let (code, response) = api.request("POST", &path, Some(&request))?;
    let token = response.pointer("/status/token").and_then(Value::as_str);
    let token = token.with_context(|| format!("no token for {name}: {code} {response}"))?.to_owned();
    let server = management_address(number).to_string();
    Ok(Account { token, ca: cluster.pki.ca.clone(), server })
}

/// Creates a service account in kube-system, unless it exists.
pub(crate) fn make_account(api: &Api, name: &str) -> Result<()> {
    let account =
        json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": name, "namespace": "kube-system"}});
    api.create(&collection(&account)?, &account)
}

/// Returns a kubelet for the node, with a kubeconfig for the local API server at kubeadm's path.
pub(crate) fn kubelet(cluster: &Cluster, number: u8) -> Result<Kubelet> {
    let kubelet = Kubelet::new(cluster.site.node(number)?)?;
    kubelet.write("/etc/kubernetes/admin.conf", &std::fs::read_to_string(cluster.kubeconfig(number)?)?)?;
    Ok(kubelet)
}
