//! The rules in docs/alerts.yaml, evaluated by a real Prometheus.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::Fixture;
use crate::cluster::Cluster;
use crate::lab::node_address;
use crate::parts::prometheus::{Prometheus, RULES};
use crate::parts::router::Router;
use crate::parts::vipcast::NO_ELECTION_SWITCH;
use crate::support::control::Control;
use crate::wait::{self, TIMEOUT};

/// A configuration file with a log level that does not exist.
const INVALID_CONFIG: &str = "apiVersion: vipcast.io/v1alpha1\nkind: Config\nlog: {level: loud}\n";

/// The alerts whose faults other scenarios cause and check with `wait_alert`.
const TESTED_ELSEWHERE: [&str; 6] = [
    // In `fast::steady`, `fast::holdover` and `hooks`.
    "VipcastFailoverDegraded",
    "VipcastHoldover",
    "VipcastHookFailing",
    // In `services::egress` and `services::pool`.
    "VipcastEgressBlocked",
    "VipcastPoolNearlyFull",
    "VipcastPoolExhausted",
];

/// `VipcastSessionFlaps` fires when a session has come up more than three times.
const FLAPS: u32 = 4;
/// How long a healthy cluster is watched for false alerts.
const OBSERVATION: Duration = Duration::from_secs(3);
/// The VIP of the node without leader election. It differs from the others' VIP, whose alert is already firing.
const SECOND_VIP: &str = "10.88.0.41";

/// Waits for alerts, and remembers which rules that has tested.
struct AlertCoverage<'a> {
    prometheus: &'a Prometheus,
    tested: BTreeSet<&'static str>,
}

impl AlertCoverage<'_> {
    fn wait_firing(&mut self, alert: &'static str) -> Result<()> {
        self.tested.insert(alert);
        self.prometheus.wait_firing(alert, TIMEOUT * 3)
    }

    /// Fails if docs/alerts.yaml has a rule that no scenario tests.
    fn expect_complete(&self) -> Result<()> {
        let rule_names: BTreeSet<&str> =
            RULES.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
        ensure!(self.tested == rule_names, "some alert rules are untested; tested: {:?}", self.tested);
        Ok(())
    }
}

/// No alert fires on a healthy cluster. Then each fault is added to the previous ones, and must fire its alert.
pub(crate) fn alerts(cluster: &mut Cluster) -> Result<()> {
    let Fixture { prometheus, bird, vipcasts, .. } = Fixture::new(cluster)?;
    wait::until("the start-up alerts to resolve", TIMEOUT, || expect_no_alerts(&prometheus))?;
    wait::holds("no alert on a healthy cluster", OBSERVATION, || expect_no_alerts(&prometheus))?;
    let mut coverage = AlertCoverage { prometheus: &prometheus, tested: TESTED_ELSEWHERE.into() };

    // The only router fails.
    bird.kill();
    coverage.wait_firing("VipcastSessionDown")?;
    coverage.wait_firing("VipcastFinding")?;
    coverage.wait_firing("VipcastVirtualIPIncomplete")?;
    coverage.wait_firing("VipcastVirtualIPDown")?;

    // It flaps, and then stays up.
    for _ in 0..FLAPS {
        bird.restart()?;
        bird.wait_established(node_address(1), TIMEOUT)?;
        bird.kill();
    }
    bird.restart()?;
    coverage.wait_firing("VipcastSessionFlaps")?;

    // n2's configuration file becomes invalid.
    std::fs::write(cluster.site.node(2)?.file("vipcast.yaml"), INVALID_CONFIG)?;
    coverage.wait_firing("VipcastConfigurationRefused")?;

    // n3 loses its API server and n2 is drained, which leaves the leader without a successor.
    cluster.server(3)?.kill();
    coverage.wait_firing("VipcastNodeUnfit")?;
    Control::of(cluster.site.node(2)?).run(&["drain"])?;
    coverage.wait_firing("VipcastNoSuccessor")?;

    // The whole API fails, and then n3's vipcast.
    cluster.kill_servers();
    coverage.wait_firing("VipcastNoHolder")?;
    vipcasts.last().context("no vipcast")?.kill();
    coverage.wait_firing("VipcastGone")?;

    coverage.expect_complete()?;
    expect_alert_without_election(cluster, &prometheus, &bird)
}

fn expect_no_alerts(prometheus: &Prometheus) -> Result<()> {
    let firing = prometheus.firing()?;
    ensure!(firing.is_empty(), "alerts are firing: {firing:?}");
    Ok(())
}

/// Without leader election, the alert must fire although no lease metric shows the outage.
fn expect_alert_without_election(cluster: &mut Cluster, prometheus: &Prometheus, bird: &Router) -> Result<()> {
    let spec = cluster.spec(3, &[bird])?.without("leaderElection").switch(NO_ELECTION_SWITCH);
    cluster.site.vipcast(3, &spec.flag("address", SECOND_VIP))?;
    let alert = format!(r#"ALERTS{{alertname="VipcastVirtualIPDown",alertstate="firing",address="{SECOND_VIP}"}}"#);
    wait::until("the alert for an address without election", TIMEOUT, || {
        ensure!(!prometheus.query(&alert)?.is_empty(), "the alert is not firing");
        Ok(())
    })
}
