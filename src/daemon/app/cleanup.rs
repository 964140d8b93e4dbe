//! The last step of a shutdown: waits for the Elastic IPs, the Node labels and the loss hooks.

use std::time::Duration;

use crate::daemon::hooks;
use vipcast_announcer::ElasticIpStatuses;
use vipcast_runtime::clock::{now, timeout_at};
use vipcast_runtime::publish;

/// The timeout for unassigning the Elastic IPs that no successor has taken, after the lease is released.
const DETACH_TIMEOUT: Duration = Duration::from_secs(4);
/// The timeout for removing the Node labels.
const UNLABEL_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for the loss hooks, after the leases are released.
const HOOKS_TIMEOUT: Duration = Duration::from_secs(5);

/// What is awaited after the leases are released, because the next leader does not depend on it.
pub(super) struct Cleanup {
    /// The state of the Elastic IPs, if they replace BGP.
    pub(super) elastic_ips: Option<publish::Receiver<ElasticIpStatuses>>,
    /// Whether all Node labels have been removed, if labelling is enabled.
    pub(super) labels_removed: Option<publish::Receiver<bool>>,
    pub(super) hooks: Option<hooks::Handle>,
}

impl Cleanup {
    /// Each step has its own timeout, so that one that hangs does not skip the others.
    pub(super) async fn wait(mut self) {
        // The next leader reassigns the address from any device.
        if let Some(elastic_ips) = &mut self.elastic_ips {
            let detached = elastic_ips.wait_for(are_all_detached);
            let result = timeout_at(now() + DETACH_TIMEOUT, detached).await;
            if result.is_none() {
                tracing::warn!(
                    event = "shutdown_elastic_ip_timeout",
                    "timed out releasing an Elastic IP; it stays assigned to this device"
                );
            }
        }

        if let Some(labels_removed) = &mut self.labels_removed {
            let removed = labels_removed.wait_for(|is_removed| *is_removed);
            let result = timeout_at(now() + UNLABEL_TIMEOUT, removed).await;
            if result.is_none() {
                tracing::warn!(event = "shutdown_labels_timeout", "timed out removing Node labels");
            }
        }

        if let Some(hooks) = self.hooks {
            let finished = hooks.finish();
            let result = timeout_at(now() + HOOKS_TIMEOUT, finished).await;
            if result.is_none() {
                tracing::warn!(event = "shutdown_hooks_timeout", "timed out waiting for the loss hooks");
            }
        }
    }
}

/// Whether every Elastic IP is known not to be assigned to this device.
fn are_all_detached(statuses: &ElasticIpStatuses) -> bool {
    statuses.values().all(|status| status.here == Some(false))
}
