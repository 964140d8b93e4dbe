//! `status` and `check` diagnose an API server that rejects the requests for the Lease.

use std::net::{SocketAddr, TcpListener};

use anyhow::Result;
use serde_json::{Value, json};

use crate::clock;
use crate::cluster::Cluster;
use crate::lab::{Net, management_address};
use crate::parts::api::Api;
use crate::parts::apiserver;
use crate::support::control::Control;
use crate::support::preflight::Verdict;
use crate::support::store_diagnosis::{LEASE_CHECK, expect_check, wait_reason};
use crate::wait::TIMEOUT;

const WEBHOOKS: &str = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";

/// n2 has an expired client certificate, and an admission webhook then blocks the renewals of n1.
pub(super) fn lease_failures(cluster: &mut Cluster) -> Result<()> {
    let started = clock::now();
    let api = cluster.api(1)?;
    let node = cluster.site.node(1)?.clone();
    let spec = cluster.lan_spec(1, Net::Data.device())?;
    cluster.site.vipcast(1, &spec)?;
    cluster.wait_holder("n1", TIMEOUT)?;

    // n2's status reports that the API rejects its certificate.
    let kubeconfig = cluster.site.node(2)?.file("expired.conf");
    let server = format!("https://{}:{}", management_address(2), apiserver::PORT);
    let expired_user = cluster.pki.expired_client("expired")?;
    cluster.pki.kubeconfig(&kubeconfig, &server, &expired_user)?;
    let expired_spec = cluster.lan_spec(2, Net::Data.device())?.flag("k8sConfigPath", kubeconfig.display());
    cluster.site.vipcast(2, &expired_spec)?;
    wait_reason(cluster.site.node(2)?, started, &[LEASE_CHECK, "last get failed", "401"])?;

    // The kernel accepts connections to this socket, and nothing ever responds.
    let listener = node.in_namespace(|| Ok(TcpListener::bind((management_address(1), 0))?))?;
    create_webhook(&api, listener.local_addr()?)?;
    let report_result = wait_reason(&node, started, &[LEASE_CHECK, "no renewal seen for", "last update failed"])
        .and_then(|()| expect_check(&node, &spec, LEASE_CHECK, Verdict::Wrong, "dry-run write failed"));

    // The webhook would break later scenarios, so remove it before returning an error.
    api.delete(&format!("{WEBHOOKS}/hangs"))?;
    drop(listener);
    report_result?;

    // Without the webhook, n1 recovers: its status no longer has a reason for being unhealthy.
    Control::of(&node).wait(started, "/fitness/reason", &Value::Null)?;
    expect_check(&node, &spec, LEASE_CHECK, Verdict::Good, "n1")
}

/// Sends every update of the control plane's Lease to an admission webhook at `server`.
fn create_webhook(api: &Api, server: SocketAddr) -> Result<()> {
    let rule = json!({
        "apiGroups": ["coordination.k8s.io"],
        "apiVersions": ["v1"],
        "operations": ["UPDATE"],
        "resources": ["leases"],
    });
    let webhook = json!({
        "name": "hangs.vipcast.test",
        "admissionReviewVersions": ["v1"],
        "sideEffects": "None",
        "clientConfig": {"url": format!("https://{server}/")},
        "rules": [rule],
        "matchConditions": [{"name": "vip", "expression": "object.metadata.name == 'plndr-cp-lock'"}],
    });
    api.create(WEBHOOKS, &json!({"metadata": {"name": "hangs"}, "webhooks": [webhook]}))?;
    Ok(())
}
