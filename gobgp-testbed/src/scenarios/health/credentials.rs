//! Health checks against an API server that requires authentication.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::fixture::spec_with_default_check;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{start_multipath_router, wait_equal};
use crate::lab::node_address;
use crate::parts::apiserver::PORT;
use crate::parts::router::{Router, RouterKind};
use crate::site::PREFIX;
use crate::wait::{self, TIMEOUT};

/// The timeout for an API server to start on a busy machine.
const API_START: Duration = Duration::from_secs(60);
/// The role binding that allows everyone to read `/readyz` by default.
const BINDING: &str = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings/system:public-info-viewer";
/// The annotation that makes a starting API server restore the default binding.
const AUTOUPDATE: &str = "/metadata/annotations/rbac.authorization.kubernetes.io~1autoupdate";
/// The node whose API server has anonymous authentication turned off, and one whose server only denies the request.
const UNAUTHORIZED_NODE: u8 = 1;
const FORBIDDEN_NODE: u8 = 2;

/// Whether a starting API server resets [`BINDING`] to its default.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Autoupdate {
    Enabled,
    Disabled,
}

/// n1's API server rejects anonymous requests with 401, and n2's with 403. Both nodes serve with the kubeconfig's
/// credentials. With only a CA, neither does, and the log gives the reason.
pub(super) fn with_credentials(cluster: &mut Cluster) -> Result<()> {
    let bird = start_multipath_router(&mut cluster.site, RouterKind::Bird)?;

    // Without the binding, anonymous requests get 403. The restart of n1's server must not restore it.
    let authenticated_users =
        json!([{"kind": "Group", "apiGroup": "rbac.authorization.k8s.io", "name": "system:authenticated"}]);
    let original_subjects = set_subjects(cluster, &authenticated_users, Autoupdate::Disabled)?;

    let outcome = expect_credentials_required(cluster, &bird);

    // Restore the binding for later scenarios.
    set_subjects(cluster, &original_subjects, Autoupdate::Enabled)?;
    outcome
}

/// n1 and n2 advertise only if their health check has the kubeconfig's credentials.
fn expect_credentials_required(cluster: &mut Cluster, bird: &Router) -> Result<()> {
    // Without anonymous authentication, anonymous requests get 401.
    cluster.server(UNAUTHORIZED_NODE)?.run_with(&["--anonymous-auth=false"])?;

    let mut advertising_nodes = Vec::new();
    for (number, code) in [(UNAUTHORIZED_NODE, "401"), (FORBIDDEN_NODE, "403")] {
        wait_anonymous_status(cluster, number, code)?;

        // Without credentials the node is unhealthy, and logs the status code.
        let credentials_spec = spec_with_default_check(cluster, number, &[bird])?;
        let anonymous_spec = credentials_spec.clone().flag("k8sConfigPath", "/nowhere/admin.conf");
        let anonymous_spec = anonymous_spec.flag("controlPlaneHealthCheckCAPath", cluster.pki.ca.display());
        let vipcast = cluster.site.vipcast(number, &anonymous_spec)?;

        // If the API server was too busy to respond at first, that reason is reported for up to a minute.
        vipcast.wait_log(&event("unhealthy").field_has("reason", code), TIMEOUT * 3)?;
        let is_advertising = bird.paths(PREFIX)?.iter().any(|path| path.next_hop == node_address(number));
        ensure!(!is_advertising, "an unhealthy node advertises");
        vipcast.kill();

        // With credentials it advertises, beside the node that was started before it.
        cluster.site.vipcast(number, &credentials_spec)?;
        advertising_nodes.push(number);
        wait_equal(bird, &advertising_nodes)?;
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
    // n1's API server is restarted during the scenario, so use another one.
    let api = cluster.api(3)?;
    let (code, mut binding) = api.request("GET", BINDING, None)?;
    ensure!(code == 200, "GET {BINDING}: {code} {binding}");

    let stored_subjects = binding.pointer_mut("/subjects").context("no subjects")?;
    let original_subjects = std::mem::replace(stored_subjects, subjects.clone());
    let is_enabled = autoupdate == Autoupdate::Enabled;
    *binding.pointer_mut(AUTOUPDATE).context("no autoupdate")? = json!(is_enabled.to_string());

    let (code, body) = api.request("PUT", BINDING, Some(&binding))?;
    ensure!(code == 200, "PUT {BINDING}: {code} {body}");
    Ok(original_subjects)
}
