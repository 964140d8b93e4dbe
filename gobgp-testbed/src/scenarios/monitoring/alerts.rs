//! The rules in docs/alerts.yaml, evaluated by a real Prometheus.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::Fixture;
use crate::cluster::Cluster;
use crate::lab::node_address;
use crate::parts::prometheus::{Prometheus, RULES};
use crate::parts::router::Router;
use crate::scenarios::TIMEOUT;
use crate::scenarios::control::Control;
use crate::wait;

const INVALID_CONFIG: &str = "apiVersion: vipcast.io/v1alpha1\nkind: Config\nlog: {level: loud}\n";

/// No alert fires on a healthy cluster. Then each fault is added to the previous ones, and must fire its alert.
pub(super) fn alerts(cluster: &mut Cluster) -> Result<()> {
    let Fixture { prometheus, bird, vipcasts, .. } = Fixture::new(cluster)?;
    let expect_no_alerts = || {
        let firing = prometheus.firing()?;
        ensure!(firing.is_empty(), "alerts are firing: {firing:?}");
        Ok(())
    };
    wait::until("the start-up alerts to resolve", TIMEOUT, expect_no_alerts)?;
    wait::holds("no alert on a healthy cluster", Duration::from_secs(3), expect_no_alerts)?;

    let mut tested_alerts = BTreeSet::new();
    let mut wait_firing = |alert: &str| {
        tested_alerts.insert(alert.to_owned());
        prometheus.wait_firing(alert, TIMEOUT * 3)
    };

    // The only router fails, and then flaps.
    bird.kill();
    wait_firing("VipcastSessionDown")?;
    wait_firing("VipcastVirtualIPIncomplete")?;
    wait_firing("VipcastVirtualIPDown")?;

    for _ in 0..4 {
        bird.restart()?;
        bird.wait_established(node_address(1), TIMEOUT)?;
        bird.kill();
    }

    bird.restart()?;
    wait_firing("VipcastSessionFlaps")?;

    std::fs::write(cluster.site.node(2)?.file("vipcast.yaml"), INVALID_CONFIG)?;
    wait_firing("VipcastConfigurationRefused")?;

    // n3 loses its API server and n2 is drained, which leaves the leader without a successor.
    cluster.servers.last_mut().context("no API server")?.kill();
    wait_firing("VipcastNodeUnfit")?;

    Control::of(cluster.site.node(2)?).run(&["drain"])?;
    wait_firing("VipcastNoSuccessor")?;

    for server in &mut cluster.servers {
        server.kill();
    }

    wait_firing("VipcastNoHolder")?;

    vipcasts.last().context("no vipcast")?.kill();
    wait_firing("VipcastGone")?;

    // The scenarios that cause these faults call `wait_alert`: 72-fast-steady, the holdover, hook and egress scenarios.
    let tested_elsewhere = ["VipcastFailoverDegraded", "VipcastHoldover", "VipcastHookFailing", "VipcastEgressBlocked"];
    tested_alerts.extend(tested_elsewhere.map(str::to_owned));
    // So does the scenario for pools.
    tested_alerts.extend(["VipcastPoolNearlyFull", "VipcastPoolExhausted"].map(str::to_owned));
    let defined_alerts = RULES.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).map(str::to_owned);
    ensure!(tested_alerts == defined_alerts.collect(), "some alert rules are untested; tested: {tested_alerts:?}");
    expect_alert_without_election(cluster, &prometheus, &bird)
}

/// Without leader election, the alert must fire although no lease metric shows the outage.
fn expect_alert_without_election(cluster: &mut Cluster, prometheus: &Prometheus, bird: &Router) -> Result<()> {
    let spec = cluster.spec(3, &[bird])?.without("leaderElection").switch("leaderElection=false");
    cluster.site.vipcast(3, &spec.flag("address", "10.88.0.41"))?;
    let alert = r#"ALERTS{alertname="VipcastVirtualIPDown",alertstate="firing",address="10.88.0.41"}"#;
    wait::until("the alert for an address without election", TIMEOUT, || {
        ensure!(!prometheus.query(alert)?.is_empty(), "the alert is not firing");
        Ok(())
    })
}
