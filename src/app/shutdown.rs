//! Graceful shutdown: hand over, withdraw, unbind, release the leases.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::AbortHandle;

use crate::announce::{Moves, State};
use crate::bgp::SpeakerHandle;
use crate::clock::{now, sleep_until};
use crate::election::groups::Standing;
use crate::tasks::Tasks;
use crate::vip::{Facts, Leftovers, Vip};

/// What peers are told when this node leaves in good order (RFC 9003).
const SHUTDOWN_MESSAGE: &str = "vipcast is shutting down on this node";
/// How long handing over the lease may take: a pod has 30 s to end, and what follows needs some of them.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(15);
/// How long ending the sessions in good order may take: delivering withdrawals, saying goodbye. A router that does
/// not close its side keeps us for all of it, so it is short: the next node waits for the lease.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long unbinding may take after that, whatever the number of addresses.
const UNBIND_TIMEOUT: Duration = Duration::from_millis(500);
/// And for each of them: the kernel goes through all that are there.
const UNBIND_EACH: Duration = Duration::from_millis(2);
/// How long giving up Elastic IPs may take after the lease is released, where no successor has taken them already.
const DETACH_TIMEOUT: Duration = Duration::from_secs(4);
/// How long releasing the lease may take after that; a lease not released expires by itself.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long removing the node's labels may take after that.
const UNLABEL_TIMEOUT: Duration = Duration::from_secs(1);
/// The task that ends by itself when it is told to stop.
pub(super) const SPEAKER: &str = "BGP speaker";

/// What it takes to leave.
pub(super) struct Node {
    pub(super) facts: watch::Sender<Facts>,
    pub(super) served: watch::Receiver<State>,
    pub(super) speaker: SpeakerHandle,
    /// Aborting it ends the changes of the configuration.
    pub(super) live: AbortHandle,
    pub(super) standing: Standing,
    /// Where Elastic IPs take the place of BGP: what is known of them.
    pub(super) moves: Option<watch::Receiver<Moves>>,
    /// Where the node is labelled: whether it has no label any more.
    pub(super) unlabelled: Option<watch::Receiver<bool>>,
}

impl Node {
    /// Hand leases over where somebody is fit → graceful shutdown where it is set → withdraw → delivered → Cease →
    /// unbind → release the leases that are still ours. Until the sessions end, leases are renewed and the routes follow
    /// them: when one is lost, they go at once.
    pub(super) async fn drain(mut self, tasks: &mut Tasks) {
        self.live.abort();
        tokio::select! {
            () = self.standing.hand_over() => {}
            () = sleep_until(now() + HANDOVER_TIMEOUT) => tracing::warn!(event = "shutdown_handover_timeout", "handover timed out; shutting down without a successor"),
        }
        let deadline = now() + CLOSE_TIMEOUT;
        self.speaker.stop(SHUTDOWN_MESSAGE, deadline);
        tokio::select! {
            () = tasks.end_of(SPEAKER) => {}
            // It cuts what is left at its deadline by itself; should it not, the end of this process does.
            () = sleep_until(deadline + self.speaker.graceful_shutdown() + UNBIND_TIMEOUT) => tracing::warn!(event = "shutdown_sessions_timeout", "timed out closing BGP sessions"),
        }
        self.facts.send_modify(|facts| facts.is_leaving = true);
        self.unbound().await;
        self.standing.release(now() + RELEASE_TIMEOUT).await;
        // The next holder need not wait for it: it takes the address from whoever has it.
        if let Some(moves) = &mut self.moves {
            tokio::select! {
                _ = moves.wait_for(|moves| moves.values().all(|moved| moved.here == Some(false))) => {}
                () = sleep_until(now() + DETACH_TIMEOUT) => tracing::warn!(event = "shutdown_elastic_ip_timeout", "timed out releasing an Elastic IP; it stays assigned to this device"),
            }
        }
        if let Some(unlabelled) = &mut self.unlabelled {
            tokio::select! {
                _ = unlabelled.wait_for(|unlabelled| *unlabelled) => {}
                () = sleep_until(now() + UNLABEL_TIMEOUT) => tracing::warn!(event = "shutdown_labels_timeout", "timed out removing Node labels"),
            }
        }
    }

    /// Waits until nothing of ours is bound.
    async fn unbound(&mut self) {
        let foreign: BTreeSet<Vip> = {
            let facts = self.facts.borrow();
            let claims = facts.claims.iter().filter(|claim| facts.leftovers(claim) == Leftovers::Foreign);
            claims.map(|claim| claim.vip).collect()
        };
        let served = self.served.clone();
        let count = u32::try_from(served.borrow().bound.len()).unwrap_or(u32::MAX);
        tokio::select! {
            _ = self.served.wait_for(|served| served.bound.is_subset(&foreign)) => {}
            () = sleep_until(now() + UNBIND_TIMEOUT + UNBIND_EACH * count) => {
                let left = served.borrow().bound.difference(&foreign).map(ToString::to_string).collect::<Vec<_>>();
                tracing::warn!(addresses = left.join(","), event = "shutdown_unbind_timeout", "timed out removing VIPs; remove them with `ip address del`");
            }
        }
    }
}
