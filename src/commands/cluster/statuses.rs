//! Reads the status of all processes, without the Services and the pools.

use super::{ClusterReader, Error, Overview, Scope};
use crate::daemon::status::document::NodeStatus;
use vipcast_runtime::clock::wall;

pub(crate) struct Statuses {
    pub(crate) reachable: Vec<NodeStatus>,
    /// What could not be read, including each unreachable process.
    pub(crate) warnings: Vec<String>,
}

impl ClusterReader {
    /// The statuses lack their VIPs.
    pub(crate) async fn read_statuses(&self) -> Result<Statuses, Error> {
        let mut cluster = self.collect(Scope::Processes).await?;
        // The overview knows which processes are missing, and why. Its rows for the VIPs would only cost time.
        for status in cluster.responses.iter_mut().filter_map(|response| response.status.as_mut().ok()) {
            status.vips.clear();
        }
        let Overview { nodes, mut warnings, .. } = Overview::new(&cluster, wall());
        for node in nodes.into_iter().filter(|node| !node.reachable) {
            let name = if node.node.is_empty() { "a node" } else { &node.node };
            warnings.push(format!("{name} is unreachable: {}", node.reason.unwrap_or_default()));
        }

        cluster.responses.sort_by_key(|response| response.process());
        let reachable = cluster.responses.into_iter().filter_map(|response| response.status.ok()).collect();
        Ok(Statuses { reachable, warnings })
    }
}
