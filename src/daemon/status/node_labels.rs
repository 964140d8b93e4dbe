//! `--enableNodeLabeling`: labels the local Node with the VIPs that it holds, in kube-vip's format.

mod desired;

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use kube::api::{Api, Patch, PatchParams};
use serde_json::json;

use crate::base::clock::{Timer, now};
use crate::base::observed::AnnouncerState;
use crate::base::publish;
use crate::base::tasks::{Error, Tasks};
use crate::base::time::LogThrottle;
use crate::controller::DesiredServices;
use crate::integrations::kube::context::Kubernetes;
use crate::integrations::kube::{CallError, Route, Vips};
use crate::settings::Config;
use desired::{DesiredLabels, HAS_IP, Labels, SERVICE_PREFIX};

/// Timeout of one API request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between reads of the labels.
const RESYNC_INTERVAL: Duration = Duration::from_secs(60);
/// Delay after a failed request.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// What the labels are derived from.
pub(crate) struct Subscriptions {
    pub(crate) announcer: publish::Receiver<AnnouncerState>,
    /// The VIPs of the control plane.
    pub(crate) vips: Vips,
    pub(crate) services: publish::Receiver<DesiredServices>,
}

/// The kinds of label that this process manages. Another vipcast process on this node may manage the other kind.
#[derive(Clone, Copy)]
struct ManagedLabels {
    control_plane: bool,
    services: bool,
}

impl ManagedLabels {
    fn contains(self, name: &str) -> bool {
        (self.control_plane && name == HAS_IP) || (self.services && name.starts_with(SERVICE_PREFIX))
    }
}

/// Starts labelling if it is enabled. The receiver reports whether all labels have been removed.
pub(crate) fn watch(
    tasks: &mut Tasks,
    config: &Config,
    kubernetes: Option<&Kubernetes>,
    subscriptions: Subscriptions,
) -> Option<publish::Receiver<bool>> {
    if !config.labels_node {
        return None;
    }
    let route = kubernetes?.api.route("labels");
    let (all_removed, all_removed_rx) = publish::channel(true);

    let managed = ManagedLabels { control_plane: !config.vips.is_empty(), services: config.services.is_some() };
    let node = config.node_name.clone();
    tasks.spawn("node labeller", reconcile(route, node, managed, subscriptions, all_removed));
    Some(all_removed_rx)
}

/// Reconciles the labels until the process exits. `all_removed` is true while there are none.
async fn reconcile(
    mut route: Route,
    node: String,
    managed: ManagedLabels,
    Subscriptions { mut announcer, mut vips, mut services }: Subscriptions,
    all_removed: publish::Sender<bool>,
) -> Result<(), Error> {
    let mut timer = Timer::new()?;
    let mut log_throttle = LogThrottle::default();
    let mut desired = DesiredLabels::default();
    // The labels that the Node has. `None` until they have been read, and after a failure.
    let mut cached_labels = None;
    let mut next_read = now();
    loop {
        desired.update(&announcer.get_and_update().bound, vips.get_and_update(), &services.get_and_update().verdicts);
        let desired_labels = desired.labels().clone();

        let current = match cached_labels.take() {
            Some(labels) => Ok(labels),
            None => {
                next_read = now() + RESYNC_INTERVAL;
                read_labels(&mut route, &node, managed).await
            }
        };
        let outcome = match current {
            Ok(current) => patch_labels(&mut route, &node, &current, &desired_labels).await,
            Err(error) => Err(error),
        };

        all_removed.set(outcome.is_ok() && desired_labels.is_empty());
        match outcome {
            Ok(()) => cached_labels = Some(desired_labels),
            Err(error) => {
                next_read = now() + RETRY_INTERVAL;
                let should_log = log_throttle.should_log(now(), &error.to_string());
                if should_log {
                    tracing::warn!(
                        node,
                        reason = %error,
                        event = "node_label_failed",
                        "failed to update the Node labels; retrying"
                    );
                }
            }
        }

        tokio::select! {
            Ok(()) = announcer.changed() => {}
            Ok(()) = vips.changed() => {}
            Ok(()) = services.changed() => {}
            // The labels may have been removed, or the Node recreated.
            () = timer.until(Some(next_read)) => cached_labels = None,
        }
    }
}

/// Patches the labels from `current` to `desired_labels`.
async fn patch_labels(
    route: &mut Route,
    node: &str,
    current: &Labels,
    desired_labels: &Labels,
) -> Result<(), CallError> {
    // In a merge patch, null removes a label.
    let changes: BTreeMap<&String, Option<&String>> =
        desired_labels.changes_since(current).map(|change| (change.key, change.new)).collect();
    if changes.is_empty() {
        return Ok(());
    }

    let patch = json!({"metadata": {"labels": changes}});
    let response = route.call(REQUEST_TIMEOUT, |client| {
        let node = node.to_owned();
        let patch = patch.clone();
        async move {
            let nodes = Api::<Node>::all(client);
            nodes.patch_metadata(&node, &PatchParams::default(), &Patch::Merge(patch)).await
        }
    });
    response.await?;
    Ok(())
}

/// Reads the labels that this process manages.
async fn read_labels(route: &mut Route, node: &str, managed: ManagedLabels) -> Result<Labels, CallError> {
    let response = route.call(REQUEST_TIMEOUT, |client| {
        let node = node.to_owned();
        async move { Api::<Node>::all(client).get_metadata(&node).await }
    });
    let labels = response.await?.metadata.labels.unwrap_or_default();
    Ok(labels.into_iter().filter(|(name, _)| managed.contains(name)).collect())
}
