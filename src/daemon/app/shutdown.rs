//! Graceful shutdown: hand over, withdraw, unbind, release the leases.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::OptionFuture;
use tokio::task::AbortHandle;

use crate::announcer::{ElasticIpStatuses, return_path};
use crate::base::clock::{now, timeout_at};
use crate::base::observed::AnnouncerState;
use crate::base::publish;
use crate::base::tasks::Tasks;
use crate::base::vip::{Facts, Leftovers, Vip};
use crate::daemon::hooks;
use crate::ownership::election::groups::ElectionsHandle;
use crate::ownership::liveness::Liveness;
use crate::ownership::placement;
use crate::protocols::bgp::SpeakerHandle;

/// The Shutdown Communication sent to peers (RFC 9003).
const SHUTDOWN_MESSAGE: &str = "vipcast is shutting down on this node";
/// The handover timeout. It leaves part of the pod's 30 s grace period for the remaining steps.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(15);
/// The timeout for sending withdrawals and closing the sessions. It is short because a router that does not close its
/// side uses all of it, while the next leader waits for the lease.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(1500);
/// The base timeout for unbinding the VIPs.
const UNBIND_TIMEOUT: Duration = Duration::from_millis(500);
/// The additional time per VIP, because the kernel scans all addresses on each removal.
const UNBIND_TIMEOUT_PER_VIP: Duration = Duration::from_millis(2);
/// The timeout for unassigning the Elastic IPs that no successor has taken, after the lease is released.
const DETACH_TIMEOUT: Duration = Duration::from_secs(4);
/// The timeout for releasing the leases. An unreleased lease expires.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for removing the Node labels.
const UNLABEL_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for the loss hooks, after the leases are released.
const HOOKS_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for a leader to stop naming this node as its only successor.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(2);
/// The name of the speaker task, which exits on request.
pub(super) const SPEAKER_TASK: &str = "BGP speaker";

/// The handles needed for shutdown.
pub(super) struct Daemon {
    pub(super) facts: publish::Sender<Facts>,
    pub(super) announcer: publish::Receiver<AnnouncerState>,
    pub(super) speaker: SpeakerHandle,
    /// Stops configuration reloads.
    pub(super) reloader: AbortHandle,
    pub(super) elections: ElectionsHandle,
    pub(super) liveness: Liveness,
    pub(super) placement: Option<placement::ShutdownHandle>,
    /// Whether BGP Graceful Restart is enabled.
    pub(super) may_restart: bool,
    /// Whether any peer may have Graceful Restart, even if the addresses are unbound as usual.
    pub(super) may_retain_routes: bool,
    /// Removed last, once nothing attracts traffic.
    pub(super) return_path: Option<return_path::Handle>,
    pub(super) cleanup: Cleanup,
}

/// What is awaited after the leases are released, because the next leader does not depend on it.
pub(super) struct Cleanup {
    /// The state of the Elastic IPs, if they replace BGP.
    pub(super) elastic_ips: Option<publish::Receiver<ElasticIpStatuses>>,
    /// Whether all Node labels have been removed, if labelling is enabled.
    pub(super) labels_removed: Option<publish::Receiver<bool>>,
    pub(super) hooks: Option<hooks::Handle>,
}

impl Daemon {
    /// Shuts down in order: hands leases over to healthy nodes, signals BGP graceful shutdown if configured, delivers
    /// the withdrawals, sends Cease, unbinds, and releases the remaining leases. Leases are renewed until the sessions
    /// close, and losing one withdraws its routes immediately.
    pub(super) async fn drain(mut self, tasks: &mut Tasks) {
        // A reload must not add VIPs or peers from here on.
        self.reloader.abort();
        self.hand_over().await;

        // A drained node must stop attracting traffic, so it does not use Graceful Restart.
        let is_restarting = self.may_restart && !self.speaker.is_draining();
        let retains_routes = self.may_retain_routes && !self.speaker.is_draining();
        if is_restarting {
            tracing::info!(event = "graceful_restart", "leaving routes and addresses in place for the next process");
        }
        self.close_sessions(tasks, retains_routes).await;
        if is_restarting {
            // The routers still send traffic here, so the addresses and Node labels stay.
            self.elections.release(now() + RELEASE_TIMEOUT).await;
            return;
        }

        self.stop_placement().await;

        // Unbind before releasing, so that the next owner never shares an address with this node.
        self.facts.update(|facts| facts.is_leaving = true);
        self.wait_unbound().await;

        let release_placement = self.placement.as_mut().map(placement::ShutdownHandle::release);
        let release_leases = self.elections.release(now() + RELEASE_TIMEOUT);
        tokio::join!(release_leases, OptionFuture::from(release_placement));
        self.cleanup.wait().await;
    }

    /// Offers the leases to healthy nodes, and waits until no leader depends on this node as its only successor.
    async fn hand_over(&mut self) {
        let move_addresses = self.placement.as_mut().map(placement::ShutdownHandle::hand_over);
        let handover = self.elections.hand_over(OptionFuture::from(move_addresses));
        if timeout_at(now() + HANDOVER_TIMEOUT, handover).await.is_none() {
            tracing::warn!(
                event = "shutdown_handover_timeout",
                "handover timed out; shutting down without a successor"
            );
        }

        timeout_at(now() + SUCCESSOR_TIMEOUT, self.liveness.released()).await;
    }

    /// Stops the speaker. With `retains_routes`, the routers that have Graceful Restart keep the routes.
    async fn close_sessions(&mut self, tasks: &mut Tasks, retains_routes: bool) {
        let deadline = now() + CLOSE_TIMEOUT;
        if retains_routes {
            self.speaker.stop_for_restart(SHUTDOWN_MESSAGE, deadline);
        } else {
            self.speaker.stop(SHUTDOWN_MESSAGE, deadline);
        }

        // The speaker aborts the remaining sessions at its deadline. Failing that, process exit closes them.
        let exit_deadline = deadline + self.speaker.graceful_shutdown() + UNBIND_TIMEOUT;
        if timeout_at(exit_deadline, tasks.end_of(SPEAKER_TASK)).await.is_none() {
            tracing::warn!(event = "shutdown_sessions_timeout", "timed out closing BGP sessions");
        }
    }

    /// Stops placement, which may leave addresses without a successor bound for the next process.
    async fn stop_placement(&mut self) {
        let Some(handle) = &mut self.placement else { return };
        let addresses_stay_bound = handle.stop().await;
        if addresses_stay_bound {
            // Releasing a lease that covers them would let another node bind them too.
            self.elections.keep_services();
            self.placement = None;
        }
    }

    /// Waits until this process's VIPs are unbound.
    async fn wait_unbound(&mut self) {
        // Addresses of another process on this node stay bound.
        let facts = self.facts.get();
        let claims = facts.claims().filter(|claim| facts.leftovers(claim) == Leftovers::Foreign);
        let foreign: BTreeSet<Vip> = claims.map(|claim| claim.vip).collect();

        let count = u32::try_from(self.announcer.get().bound.len()).unwrap_or(u32::MAX);
        let deadline = now() + UNBIND_TIMEOUT + UNBIND_TIMEOUT_PER_VIP * count;
        let unbound = self.announcer.wait_for(|state| state.bound.iter().all(|vip| foreign.contains(vip)));
        if timeout_at(deadline, unbound).await.is_some() {
            return;
        }

        let state = self.announcer.get();
        let remaining = state.bound.iter().filter(|vip| !foreign.contains(vip));
        let addresses: Vec<String> = remaining.map(ToString::to_string).collect();
        tracing::warn!(
            addresses = addresses.join(","),
            event = "shutdown_unbind_timeout",
            "timed out removing VIPs; remove them with `ip address del`"
        );
    }
}

impl Cleanup {
    /// Each step has its own timeout, so that one that hangs does not skip the others.
    async fn wait(mut self) {
        // The next leader reassigns the address from any device.
        if let Some(elastic_ips) = &mut self.elastic_ips {
            let detached = elastic_ips.wait_for(|statuses| statuses.values().all(|status| status.here == Some(false)));
            if timeout_at(now() + DETACH_TIMEOUT, detached).await.is_none() {
                tracing::warn!(
                    event = "shutdown_elastic_ip_timeout",
                    "timed out releasing an Elastic IP; it stays assigned to this device"
                );
            }
        }

        if let Some(labels_removed) = &mut self.labels_removed {
            let removed = labels_removed.wait_for(|is_removed| *is_removed);
            if timeout_at(now() + UNLABEL_TIMEOUT, removed).await.is_none() {
                tracing::warn!(event = "shutdown_labels_timeout", "timed out removing Node labels");
            }
        }

        if let Some(hooks) = self.hooks {
            let finished = hooks.finish();
            if timeout_at(now() + HOOKS_TIMEOUT, finished).await.is_none() {
                tracing::warn!(event = "shutdown_hooks_timeout", "timed out waiting for the loss hooks");
            }
        }
    }
}
