//! `status` and `check` diagnose an API server that rejects the requests for the Lease.

use anyhow::Result;
use serde_json::Value;

use crate::clock;
use crate::cluster::Cluster;
use crate::lab::{Net, management_address};
use crate::parts::apiserver;
use crate::support::control::Control;
use crate::support::preflight::Verdict;
use crate::support::store_diagnosis::{LEASE_CHECK, expect_check, wait_reason};
use crate::wait::TIMEOUT;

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

    api.with_silent_webhook(
        &node,
        ("coordination.k8s.io", "leases"),
        "object.metadata.name == 'plndr-cp-lock'",
        || {
            wait_reason(&node, started, &[LEASE_CHECK, "no renewal seen for", "last update failed"])?;
            expect_check(&node, &spec, LEASE_CHECK, Verdict::Wrong, "dry-run write failed")
        },
    )?;

    // Without the webhook, n1 recovers: its status no longer has a reason for being unhealthy.
    Control::of(&node).wait(started, "/fitness/reason", &Value::Null)?;
    expect_check(&node, &spec, LEASE_CHECK, Verdict::Good, "n1")
}
