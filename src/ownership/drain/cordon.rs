//! `--drainOnCordon`: drains the node while it is cordoned in Kubernetes.

use crate::drain::{DrainState, set_cordoned};
use vipcast_base::time::LogThrottle;
use vipcast_integrations::kube::context::Kubernetes;
use vipcast_integrations::kube::nodes::{Lookup, NodeWatch};
use vipcast_runtime::clock::now;
use vipcast_runtime::publish;
use vipcast_runtime::tasks::Tasks;
use vipcast_settings::Config;

/// Subscribes to the local Node if the feature is enabled.
pub fn watch(
    tasks: &mut Tasks,
    config: &Config,
    kubernetes: Option<&Kubernetes>,
    nodes: &NodeWatch,
    drains: publish::Sender<DrainState>,
) {
    if config.drain_on_cordon
        && let Some(kubernetes) = kubernetes
    {
        tasks.spawn("cordon watch", run(nodes.local(&kubernetes.api), drains));
    }
}

/// Keeps the last known state while the Node cannot be read, so that an API outage neither starts nor ends a drain.
async fn run(mut node: publish::Receiver<Lookup>, drains: publish::Sender<DrainState>) {
    let mut throttle = LogThrottle::default();
    node.mark_changed();
    while node.changed().await.is_ok() {
        let lookup = node.get_and_update();
        match &*lookup {
            Lookup::Found(node) => set_cordoned(&drains, node.is_cordoned),
            Lookup::Failed(reason) if throttle.should_log(now(), &reason.to_string()) => tracing::warn!(
                reason = reason.to_string(),
                event = "cordon_watch_failed",
                "cannot determine whether this node is cordoned; keeping the last known state"
            ),
            Lookup::Failed(_) | Lookup::Pending(_) => {}
        }
    }
}
