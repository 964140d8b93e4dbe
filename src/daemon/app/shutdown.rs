//! Graceful shutdown, in an order that never attracts traffic to a VIP that is no longer bound:
//!
//! 1. Hand the leases and Service addresses over to healthy nodes. This node serves until they do.
//! 2. Withdraw the remaining routes and close the BGP sessions.
//! 3. Unbind the VIPs, which no longer attract traffic.
//! 4. Release the remaining leases, so that the next owner need not wait for them to expire.
//! 5. Wait for the [`Cleanup`] that no other node depends on.
//!
//! Every step but the third has a timeout, so that one that hangs does not prevent the others. Unbinding takes as long
//! as the kernel needs, because an address without a lifetime would stay forever. With BGP Graceful Restart the routes
//! and VIPs stay for the next process, and steps 3 and 5 are skipped.

use std::time::Duration;

use futures::future::OptionFuture;
use tokio::task::AbortHandle;

use super::cleanup::Cleanup;
use crate::announcer::bgp::restart;
use crate::announcer::{is_kernel_timeout, return_path};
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
        unbind(&self.facts, &mut self.announcer).await;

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
                "handover timed out; shutting down without a new owner"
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
}

/// Makes the announcer unbind this process's VIPs, and waits until only those are left that it cannot remove.
async fn unbind(facts: &publish::Sender<Facts>, announcer: &mut publish::Receiver<AnnouncerState>) {
    // The state that the announcer publishes in response also lists the VIPs that it is still binding.
    announcer.get_and_update();
    facts.update(|facts| facts.is_leaving = true);
    let mut is_running = announcer.changed().await.is_ok();

    let mut facts = facts.subscribe();
    while is_running && is_unbinding(&facts.get_and_update(), &announcer.get_and_update()) {
        tokio::select! {
            changed = announcer.changed() => is_running = changed.is_ok(),
            Ok(()) = facts.changed() => {}
        }
    }

    let facts = facts.get();
    let state = announcer.get();
    let remaining = state.bound.iter().filter(|vip| !is_foreign(&facts, **vip));
    let addresses: Vec<String> = remaining.map(ToString::to_string).collect();
    if !addresses.is_empty() {
        tracing::warn!(
            addresses = addresses.join(","),
            event = "shutdown_unbind_timeout",
            "failed to remove VIPs; remove them with `ip address del`"
        );
    }
}

/// Whether the announcer has yet to remove a VIP. It repeats a request that has timed out, but a refusal is final.
fn is_unbinding(facts: &Facts, state: &AnnouncerState) -> bool {
    state.bound.iter().any(|vip| {
        // An address of a previous run stays while its Service may not be listed yet.
        let may_be_claimed = facts.is_incomplete && facts.claims_of(*vip).next().is_none();
        let is_refused = state.failures.get(vip).is_some_and(|failure| !is_kernel_timeout(failure));
        !is_foreign(facts, *vip) && !may_be_claimed && !is_refused
    })
}

/// Whether the address stays bound for another process on this node.
fn is_foreign(facts: &Facts, vip: Vip) -> bool {
    facts.claims_of(vip).any(|claim| facts.leftovers(claim) == Leftovers::Foreign)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;
    use crate::base::observed::BindFailure;
    use crate::base::vip::{Claim, Grant, Nodes};

    fn vip(last: u8) -> Vip {
        Vip::new([192, 0, 2, last].into())
    }

    #[tokio::test]
    async fn shutdown_waits_for_each_address_that_the_announcer_can_remove() {
        let [own, refused, foreign, unlisted] = [1, 2, 3, 4].map(vip);
        let claims = [(own, Nodes::Healthy), (refused, Nodes::Healthy), (foreign, Nodes::All)];
        let facts = publish::Sender::new(Facts {
            control_plane: claims.map(|(vip, nodes)| Claim::new(vip, nodes)).to_vec().into(),
            grants: [(Nodes::All, Grant::Withdraw(Leftovers::Foreign))].into(),
            is_incomplete: true,
            ..Facts::default()
        });
        let (state, mut announcer) = publish::channel(AnnouncerState::default());
        let mut shutdown = std::pin::pin!(unbind(&facts, &mut announcer));
        let mut is_done_after = |change: &dyn Fn(&mut AnnouncerState)| {
            state.update(change);
            shutdown.as_mut().now_or_never().is_some()
        };

        // Nothing is bound, but a bind may be running.
        assert!(!is_done_after(&|_| ()));
        assert!(facts.get().is_leaving);
        assert!(!is_done_after(&|state| state.bound.extend([own, refused, foreign, unlisted])));
        assert!(!is_done_after(&|state| state.failures = [(refused, BindFailure::local("unbind"))].into()));
        let timeout = BindFailure::local("complete a netlink request: timed out after 10 s");
        assert!(!is_done_after(&|state| _ = state.failures.insert(own, timeout.clone())));
        assert!(is_done_after(&|state| _ = state.bound.remove(&own)));
    }
}
