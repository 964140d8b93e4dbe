//! Graceful shutdown, in an order that never attracts traffic to a VIP that is no longer bound:
//!
//! 1. Hand the leases and Service addresses over to healthy nodes. This node serves until they do.
//! 2. Withdraw the remaining routes and close the BGP sessions.
//! 3. Unbind the VIPs, which no longer attract traffic.
//! 4. Release the remaining leases, so that the next owner need not wait for them to expire.
//! 5. Wait for the [`Cleanup`] that no other node depends on.
//!
//! Every step has a timeout, so that one that hangs does not prevent the others. With BGP Graceful Restart the routes
//! and VIPs stay for the next process, and steps 3 and 5 are skipped.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::OptionFuture;
use tokio::task::AbortHandle;

use super::cleanup::Cleanup;
use crate::announcer::{restart, return_path};
use crate::base::clock::{now, timeout_at};
use crate::base::observed::AnnouncerState;
use crate::base::publish;
use crate::base::tasks::Tasks;
use crate::base::vip::{Facts, Leftovers, Vip};
use crate::ownership::election::groups::ElectionsHandle;
use crate::ownership::liveness::Liveness;
use crate::ownership::placement;
use crate::protocols::bgp::SpeakerHandle;
use crate::settings::Config;

/// The Shutdown Communication sent to peers (RFC 9003).
const SHUTDOWN_MESSAGE: &str = "vipcast is shutting down on this node";
/// The handover timeout. It leaves part of the pod's 30 s grace period for the remaining steps.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(15);
/// The timeout for sending withdrawals and closing the sessions. It is short because a router that does not close its
/// side uses all of it, while the next leader waits for the lease.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long the speaker task may take to exit after its own deadline.
const SPEAKER_EXIT_MARGIN: Duration = Duration::from_millis(500);
/// The base timeout for unbinding the VIPs.
const UNBIND_TIMEOUT: Duration = Duration::from_millis(500);
/// The additional time per VIP, because the kernel scans all addresses on each removal.
const UNBIND_TIMEOUT_PER_VIP: Duration = Duration::from_millis(2);
/// The timeout for releasing the leases. An unreleased lease expires.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for a leader to stop naming this node as its only successor, that is, as the only node that answers
/// its heartbeats.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(2);
/// The name of the speaker task, which exits on request.
pub(super) const SPEAKER_TASK: &str = "BGP speaker";

/// What BGP Graceful Restart (RFC 4724) preserves while vipcast restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GracefulRestart {
    /// Nothing: all routes are withdrawn.
    Off,
    /// The routes at those of MetalLB's BGPPeers that enable it. The VIPs are unbound as usual.
    Routes,
    /// The routes and the bound VIPs, because vipcast's own configuration enables it.
    RoutesAndVips,
}

impl GracefulRestart {
    pub(super) fn of(config: &Config) -> Self {
        if config.graceful_restart.is_some() {
            Self::RoutesAndVips
        } else if restart::is_allowed_for_declared_peers(config) {
            Self::Routes
        } else {
            Self::Off
        }
    }
}

/// The handles on the running components that shutdown needs.
pub(super) struct Daemon {
    /// Shutdown sets `is_leaving` here, which makes the announcer unbind the VIPs.
    pub(super) facts: publish::Sender<Facts>,
    /// Shows when the VIPs are unbound.
    pub(super) announcer: publish::Receiver<AnnouncerState>,
    pub(super) speaker: SpeakerHandle,
    /// Stops configuration reloads.
    pub(super) reloader: AbortHandle,
    pub(super) elections: ElectionsHandle,
    /// The heartbeat failure detector, which knows whether a leader relies on this node as its successor.
    pub(super) liveness: Liveness,
    /// Placement spreads the Service addresses over the nodes. `None` if it is off.
    pub(super) placement: Option<placement::ShutdownHandle>,
    pub(super) graceful_restart: GracefulRestart,
    /// Removed last, once nothing attracts traffic.
    pub(super) return_path: Option<return_path::Handle>,
    pub(super) cleanup: Cleanup,
}

impl Daemon {
    /// Runs the steps of the shutdown. Leases are renewed until the sessions close, and losing one withdraws its routes
    /// immediately.
    pub(super) async fn shut_down(mut self, tasks: &mut Tasks) {
        // A reload must not add VIPs or peers from here on.
        self.reloader.abort();
        self.hand_over().await;

        // A drained node must stop attracting traffic, so it does not use Graceful Restart.
        let graceful_restart = if self.speaker.is_draining() { GracefulRestart::Off } else { self.graceful_restart };
        let keeps_vips = graceful_restart == GracefulRestart::RoutesAndVips;
        if keeps_vips {
            tracing::info!(event = "graceful_restart", "leaving routes and addresses in place for the next process");
        }
        self.close_sessions(tasks, graceful_restart).await;
        if keeps_vips {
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
        let result = timeout_at(now() + HANDOVER_TIMEOUT, handover).await;
        if result.is_none() {
            tracing::warn!(
                event = "shutdown_handover_timeout",
                "handover timed out; shutting down without a successor"
            );
        }

        // A leader that loses its only successor stops serving, so give it time to stop relying on this node.
        timeout_at(now() + SUCCESSOR_TIMEOUT, self.liveness.released()).await;
    }

    /// Stops the speaker, and waits until its task has exited.
    async fn close_sessions(&mut self, tasks: &mut Tasks, graceful_restart: GracefulRestart) {
        let deadline = now() + CLOSE_TIMEOUT;
        if graceful_restart == GracefulRestart::Off {
            self.speaker.stop(SHUTDOWN_MESSAGE, deadline);
        } else {
            self.speaker.stop_for_restart(SHUTDOWN_MESSAGE, deadline);
        }

        // The speaker aborts the remaining sessions at its deadline. Failing that, process exit closes them.
        let exit_deadline = deadline + self.speaker.graceful_shutdown() + SPEAKER_EXIT_MARGIN;
        let result = timeout_at(exit_deadline, tasks.wait_for_exit(SPEAKER_TASK)).await;
        if result.is_none() {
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
        let foreign_claims = facts.claims().filter(|claim| facts.leftovers(claim) == Leftovers::Foreign);
        let foreign_vips: BTreeSet<Vip> = foreign_claims.map(|claim| claim.vip).collect();

        let bound_count = u32::try_from(self.announcer.get().bound.len()).unwrap_or(u32::MAX);
        let deadline = now() + UNBIND_TIMEOUT + UNBIND_TIMEOUT_PER_VIP * bound_count;
        let unbound = self.announcer.wait_for(|state| state.bound.iter().all(|vip| foreign_vips.contains(vip)));
        let result = timeout_at(deadline, unbound).await;
        if result.is_some() {
            return;
        }

        let state = self.announcer.get();
        let remaining = state.bound.iter().filter(|vip| !foreign_vips.contains(vip));
        let addresses: Vec<String> = remaining.map(ToString::to_string).collect();
        tracing::warn!(
            addresses = addresses.join(","),
            event = "shutdown_unbind_timeout",
            "timed out removing VIPs; remove them with `ip address del`"
        );
    }
}
