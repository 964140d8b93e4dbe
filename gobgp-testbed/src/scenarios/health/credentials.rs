//! Health checks against an API server that requires authentication.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::anycast::spec_with_default_check;
use crate::cluster::Cluster;
use crate::events::event;
use crate::lab::node_address;
use crate::parts::apiserver::PORT;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::scenarios::TIMEOUT;
use crate::scenarios::expect::wait_equal;
use crate::site::PREFIX;
use crate::wait;

/// The timeout for an API server to start on a busy machine.
const API_START: Duration = Duration::from_secs(60);
/// The role binding that allows everyone to read `/readyz` by default.
const BINDING: &str = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings/system:public-info-viewer";
/// The annotation that makes a starting API server restore the default binding.
const AUTOUPDATE: &str = "/metadata/annotations/rbac.authorization.kubernetes.io~1autoupdate";

/// Whether a starting API server resets [`BINDING`] to its default.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Autoupdate {
    Enabled,
    Disabled,
}

/// n1's API server rejects anonymous requests with 401, and n2's with 403. Both nodes serve with the kubeconfig's
/// credentials. With only a CA, neither does, and the log gives the reason.
pub(in crate::scenarios) fn with_credentials(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster
        .site
        .router(RouterKind::Bird, RouterConfig { multipath: true, ..RouterConfig::new(RouterKind::Bird) })?;

    // Without the binding, anonymous requests get 403. The restart of n1's server must not restore it.
    let authenticated =
        json!([{"kind": "Group", "apiGroup": "rbac.authorization.k8s.io", "name": "system:authenticated"}]);
    let original_subjects = set_subjects(cluster, &authenticated, Autoupdate::Disabled)?;

    // Without anonymous authentication, they get 401.
    let server = cluster.server(1)?;
    let outcome =
        server.run_with(&["--anonymous-auth=false"]).and_then(|()| expect_credentials_required(cluster, &bird));

    // Restore the binding for later scenarios.
    set_subjects(cluster, &original_subjects, Autoupdate::Enabled)?;
    outcome
}

/// n1 and n2 advertise only if their health check has the kubeconfig's credentials.
fn expect_credentials_required(cluster: &mut Cluster, bird: &Router) -> Result<()> {
    for (number, code) in [(1, "401"), (2, "403")] {
        wait_anonymous_status(cluster, number, code)?;

        // Without credentials the node is unhealthy, and logs the status code.
        let authenticated = spec_with_default_check(cluster, number, &[bird])?;
        let anonymous = authenticated.clone().flag("k8sConfigPath", "/nowhere/admin.conf");
        let anonymous = anonymous.flag("controlPlaneHealthCheckCAPath", cluster.pki.ca.display());
        let vipcast = cluster.site.vipcast(number, &anonymous)?;

        // If the API server was too busy to respond at first, that reason is reported for up to a minute.
        vipcast.wait_log(&event("unhealthy").field_has("reason", code), TIMEOUT * 3)?;
        let is_advertising = bird.paths(PREFIX)?.iter().any(|path| path.next_hop == node_address(number));
        ensure!(!is_advertising, "an unhealthy node advertises");
        vipcast.kill();

        // With credentials it advertises, beside the node that was started before it.
        cluster.site.vipcast(number, &authenticated)?;
        let nodes: Vec<u8> = (1..=number).collect();
        wait_equal(bird, &nodes)?;
    }
    Ok(())
}

/// Waits until a node's API server answers an anonymous request for `/readyz` with this status code.
fn wait_anonymous_status(cluster: &Cluster, number: u8, code: &str) -> Result<()> {
    let url = format!("https://127.0.0.1:{PORT}/readyz");
    let request = ["-sk", "-o", "/dev/null", "-w", "%{http_code}", &url];
    wait::until(&format!("{code} for anonymous requests to n{number}'s API server"), API_START, || {
        let output = cluster.site.node(number)?.exec("curl", &request)?;
        ensure!(output == code, "got {output}");
        Ok(())
    })
}

/// Replaces the subjects of [`BINDING`], and returns the previous ones.
fn set_subjects(cluster: &Cluster, subjects: &Value, autoupdate: Autoupdate) -> Result<Value> {
    let api = cluster.api(3)?;
    let (code, mut binding) = api.request("GET", BINDING, None)?;
    ensure!(code == 200, "GET {BINDING}: {code} {binding}");

    let current = binding.pointer_mut("/subjects").context("no subjects")?;
    let original_subjects = std::mem::replace(current, subjects.clone());
    let is_enabled = autoupdate == Autoupdate::Enabled;
    *binding.pointer_mut(AUTOUPDATE).context("no autoupdate")? = json!(is_enabled.to_string());

    let (code, body) = api.request("PUT", BINDING, Some(&binding))?;
    ensure!(code == 200, "PUT {BINDING}: {code} {body}");
    Ok(original_subjects)
}
