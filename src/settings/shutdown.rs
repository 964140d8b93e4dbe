//! How long a shutdown can take, compared with the time that the kubelet allows a pod.

use std::time::Duration;

use super::PeerSettings;

/// The default `terminationGracePeriodSeconds` of a pod.
pub const GRACE_PERIOD: Duration = Duration::from_secs(30);
/// The time allowed for handover, withdrawal, unbinding and release, excluding BGP graceful shutdown.
pub const SHUTDOWN_ALLOWANCE: Duration = Duration::from_secs(20);

/// The `terminationGracePeriodSeconds` that a node with these peers needs.
pub fn required_seconds(peers: &[PeerSettings]) -> u64 {
    let total = longest_graceful_shutdown(peers) + SHUTDOWN_ALLOWANCE;
    // Round up.
    total.as_secs() + u64::from(total.subsec_millis() > 0)
}

/// The advice to extend the grace period, if the default is too short for these peers.
pub fn grace_period_warning(peers: &[PeerSettings]) -> Option<String> {
    let default = GRACE_PERIOD.as_secs();
    let required = required_seconds(peers);
    if required <= default {
        return None;
    }
    let millis = longest_graceful_shutdown(peers).as_millis();
    Some(format!(
        "graceful-shutdown={millis}: set the pod's terminationGracePeriodSeconds ({default} by default) to {required} \
         or more, or the kubelet kills vipcast during shutdown"
    ))
}

fn longest_graceful_shutdown(peers: &[PeerSettings]) -> Duration {
    peers.iter().filter_map(|peer| peer.graceful_shutdown).max().unwrap_or_default()
}
