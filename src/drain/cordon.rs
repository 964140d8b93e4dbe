//! `--drainOnCordon`: a node that is cordoned in Kubernetes is drained.

use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use tokio::sync::watch;

use crate::clock::now;
use crate::config::Config;
use crate::drain::{Drains, set_cordoned};
use crate::kube::context::Kubernetes;
use crate::kube::{Follow, QUIET, Route, Select};
use crate::tasks::Tasks;
use crate::time::Said;

/// How long one answer may take.
const LIMIT: Duration = Duration::from_secs(2);

/// Follows this node's own object where that is asked for.
pub(crate) fn watch(
    tasks: &mut Tasks,
    config: &Config,
    kubernetes: Option<&Kubernetes>,
    drains: watch::Sender<Drains>,
) {
    if let Some(kubernetes) = kubernetes.filter(|_| config.drain_on_cordon) {
        let (route, node) = (kubernetes.api.route("node"), config.node_name.clone());
        tasks.spawn("the watch over cordons", follow(route, node, drains));
    }
}

/// Follows the Node object of this name, for as long as the process runs. While the API does not answer, and while there is
/// none, what it said last holds: a node is drained neither because its API server died nor undrained.
async fn follow(route: Route, name: String, drains: watch::Sender<Drains>) {
    let mut nodes = Follow::<Node>::of_cluster(route, Select::Named(name.clone()), LIMIT);
    let mut said = Said::default();
    loop {
        let reason =
            format!("there is no node {name}: give this one's name in Kubernetes by --nodeName (vip_nodename)");
        match nodes.next(QUIET).await.only() {
            Some(node) => set_cordoned(&drains, is_cordoned(&node)),
            None if said.is_news(now(), &reason) => {
                tracing::warn!(
                    reason,
                    event = "cordon_watch_failed",
                    "failed to see whether this node is cordoned; what was seen last holds"
                );
            }
            None => {}
        }
    }
}

fn is_cordoned(node: &Node) -> bool {
    node.spec.as_ref().and_then(|spec| spec.unschedulable).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::NodeSpec;

    use super::*;

    #[test]
    fn only_a_node_that_says_so_is_cordoned() {
        let node = |spec: Option<Option<bool>>| {
            let spec = spec.map(|unschedulable| NodeSpec { unschedulable, ..NodeSpec::default() });
            is_cordoned(&Node { spec, ..Node::default() })
        };
        assert_eq!([None, Some(None), Some(Some(false)), Some(Some(true))].map(node), [false, false, false, true]);
    }
}
