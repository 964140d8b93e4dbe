//! Assertions on metrics and Events.

use anyhow::{Result, ensure};

use crate::cluster::Cluster;
use crate::expect::STATUS_PORT;
use crate::host::Host;
use crate::parts::service::EVENTS;
use crate::wait::{self, TIMEOUT};

/// Waits until the node's metrics contain all of `lines`.
pub(crate) fn expect_metrics(node: &Host, lines: &[&str]) -> Result<()> {
    wait::until("the metrics", TIMEOUT, || {
        let url = format!("http://127.0.0.1:{STATUS_PORT}/metrics");
        let output = node.exec("curl", &["--silent", "--show-error", &url])?;
        let missing: Vec<&&str> = lines.iter().filter(|line| !output.lines().any(|actual| actual == **line)).collect();
        ensure!(missing.is_empty(), "{missing:#?} are not in\n{output}");
        Ok(())
    })
}

/// Waits for an Event on the Node that starts with `prefix`.
pub(crate) fn expect_event(cluster: &Cluster, node: &str, prefix: &str) -> Result<()> {
    wait::until(&format!("an Event on {node}"), TIMEOUT, || {
        let events = cluster.api(1)?.events(EVENTS, "Node", node)?;
        ensure!(events.iter().any(|event| event.starts_with(prefix)), "the Events are {events:#?}");
        Ok(())
    })
}
