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

#[cfg(test)]
mod tests {
    use futures::future::poll_immediate;
    use serde_json::json;

    use super::*;
    use vipcast_host::namespace::expect;
    use vipcast_integrations::kube::scripted::ScriptedApi;
    use vipcast_settings::testing::config;

    #[tokio::test]
    async fn a_cordon_drains_only_on_request_and_lasts_while_the_node_cannot_be_read() {
        let api = ScriptedApi::listing(json!([{"metadata": {"name": "n1"}, "spec": {"unschedulable": true}}]));
        let kubernetes = Kubernetes { api: api.endpoints, notices: tokio::sync::mpsc::channel(1).0 };
        let (nodes, task) = NodeWatch::new("n1".to_owned());
        tokio::spawn(task);
        let mut tasks = Tasks::default();
        let [without_option, drains] = ["false", "true"].map(|is_on| {
            let drains = publish::Sender::<DrainState>::default();
            watch(&mut tasks, &config(&[("drainOnCordon", is_on)], &[]), Some(&kubernetes), &nodes, drains.clone());
            drains
        });
        expect("the drain", drains.subscribe().wait_for(DrainState::is_wanted)).await.unwrap();
        tasks.abort_all().await;
        assert_eq!(*without_option.get(), DrainState::default());

        let Lookup::Found(mut uncordoned) = Lookup::clone(&nodes.local.get()) else { panic!("no Node") };
        uncordoned.is_cordoned = false;
        for (lookup, is_drained) in [
            (Lookup::Failed("denied".into()), true),
            (Lookup::Pending("no answer".into()), true),
            (Lookup::Found(uncordoned), false),
        ] {
            let (_sender, node) = publish::channel(lookup);
            assert_eq!(poll_immediate(run(node, drains.clone())).await, None);
            assert_eq!(drains.get().is_wanted(), is_drained);
        }
    }
}
