//! Runs the steps of a graceful shutdown, in the order that [`Step`] gives.

use std::time::Duration;

use futures::future::OptionFuture;
use tokio::task::AbortHandle;

use super::cleanup::Cleanup;
use super::restart::RestartRequest;
use vipcast_announcer::bgp::restart;
use vipcast_announcer::return_path;
use vipcast_announcer::unbinding::{is_foreign, is_unbinding};
use vipcast_base::observed::AnnouncerState;
use vipcast_base::vip::Facts;
use vipcast_ownership::election::groups::ElectionsHandle;
use vipcast_ownership::liveness::Liveness;
use vipcast_ownership::placement;
use vipcast_ownership_core::shutdown_order::{
    CLOSE_TIMEOUT, HANDOVER_TIMEOUT, RELEASE_TIMEOUT, SUCCESSOR_TIMEOUT, Step,
};
use vipcast_protocols::bgp::SpeakerHandle;
use vipcast_runtime::clock::{now, timeout_at};
use vipcast_runtime::publish;
use vipcast_runtime::tasks::Tasks;
use vipcast_settings::Config;

/// The Shutdown Communication sent to peers (RFC 9003).
const SHUTDOWN_MESSAGE: &str = "vipcast is shutting down on this node";
/// How long the speaker task may take to exit after its own deadline.
const SPEAKER_EXIT_MARGIN: Duration = Duration::from_millis(500);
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
    pub(super) restart: RestartRequest,
}

impl Daemon {
    /// Runs the steps of the shutdown. Leases are renewed until the sessions close, and losing one withdraws its routes
    /// immediately.
    pub(super) async fn shut_down(mut self, tasks: &mut Tasks) {
        // A reload must not add VIPs or peers from here on.
        self.reloader.abort();

        let mut keeps_vips = false;
        let mut next_step = Some(Step::FIRST);
        while let Some(step) = next_step {
            match step {
                Step::HandOver => self.hand_over().await,
                Step::LeaveSuccession => _ = timeout_at(now() + SUCCESSOR_TIMEOUT, self.liveness.released()).await,
                Step::CloseSessions => keeps_vips = self.close_sessions(tasks).await,
                Step::StopPlacement => self.stop_placement().await,
                Step::Unbind => unbind(&self.facts, &mut self.announcer).await,
                Step::Release => self.release(keeps_vips).await,
            }
            next_step = step.next(keeps_vips);
        }
        // No other node depends on the cleanup. The Node labels stay if the addresses do.
        if !keeps_vips {
            self.cleanup.wait().await;
        }
    }

    /// Offers the leases to healthy nodes.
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
    }

    /// Stops the speaker, and waits until its task has exited. Returns whether the VIPs stay for the next process.
    async fn close_sessions(&mut self, tasks: &mut Tasks) -> bool {
        // A drained node must stop attracting traffic, so it does not use Graceful Restart.
        let graceful_restart = if self.speaker.is_draining() { GracefulRestart::Off } else { self.graceful_restart };
        let keeps_vips = graceful_restart == GracefulRestart::RoutesAndVips;
        if keeps_vips {
            tracing::info!(event = "graceful_restart", "leaving routes and addresses in place for the next process");
        }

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
        keeps_vips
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

    /// Releases the leases. The membership ends too, unless the addresses stay bound.
    async fn release(&mut self, keeps_vips: bool) {
        let placement = if keeps_vips { None } else { self.placement.as_mut() };
        let release_placement = placement.map(placement::ShutdownHandle::release);
        let release_leases = self.elections.release(now() + RELEASE_TIMEOUT);
        tokio::join!(release_leases, OptionFuture::from(release_placement));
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
    let remaining = state.bound.iter().chain(&state.retained).filter(|vip| !is_foreign(&facts, **vip));
    let addresses: Vec<String> = remaining.map(ToString::to_string).collect();
    if !addresses.is_empty() {
        tracing::warn!(
            addresses = addresses.join(","),
            event = "shutdown_unbind_timeout",
            "failed to remove VIPs; remove them with `ip address del`"
        );
    }
}

#[cfg(test)]
mod tests;
