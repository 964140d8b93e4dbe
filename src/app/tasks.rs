//! The running tasks, and the end in good order.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::Future;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};

use super::Error;
use super::elections::Standing;
use crate::announce::{Moves, State};
use crate::bgp::SpeakerHandle;
use crate::clock::{now, sleep_until};
use crate::vip::{Facts, Leftovers, Vip};

/// What peers are told when this node leaves in good order (RFC 9003).
const LEAVING: &str = "vipcast is shutting down on this node";
/// How long handing over the lease may take: a pod has 30 s to end, and what follows needs some of them.
const HANDOVER: Duration = Duration::from_secs(15);
/// How long ending the sessions in good order may take: delivering withdrawals, saying goodbye. A router that does
/// not close its side keeps us for all of it, so it is short: the next node waits for the lease.
const GOODBYE: Duration = Duration::from_millis(1500);
/// How long unbinding may take after that, whatever the number of addresses.
const UNBIND: Duration = Duration::from_millis(500);
/// And for each of them: the kernel goes through all that are there.
const UNBIND_EACH: Duration = Duration::from_millis(2);
/// How long giving up Elastic IPs may take after the lease is released, where no successor has taken them already.
const GIVE_UP: Duration = Duration::from_secs(4);
/// How long releasing the lease may take after that; a lease not released expires by itself.
const RELEASE: Duration = Duration::from_secs(2);
/// How long removing the node's labels may take after that.
const UNLABEL: Duration = Duration::from_secs(1);
/// How long the tasks may take to end after all that.
const LAST: Duration = Duration::from_millis(200);
/// The task that ends by itself when it is told to stop.
pub(super) const SPEAKER: &str = "the BGP speaker";

/// What a task leaves that should never have ended.
pub(super) trait Ending {
    fn outcome(self) -> Result<(), Error>;
}

impl Ending for () {
    fn outcome(self) -> Result<(), Error> {
        Ok(())
    }
}

impl Ending for Infallible {
    fn outcome(self) -> Result<(), Error> {
        match self {}
    }
}

impl<E: Into<Error>> Ending for Result<(), E> {
    fn outcome(self) -> Result<(), Error> {
        self.map_err(Into::into)
    }
}

/// Tasks that never end before the process does; one that does is an error with its name.
#[derive(Default)]
pub(super) struct Tasks(JoinSet<(&'static str, Result<(), Error>)>);

impl Tasks {
    pub(super) fn spawn(
        &mut self,
        name: &'static str,
        task: impl Future<Output: Ending> + Send + 'static,
    ) -> AbortHandle {
        self.0.spawn(async move { (name, task.await.outcome()) })
    }

    /// Waits until one of them ends, which none should.
    pub(super) async fn ended(&mut self) -> Error {
        match self.0.join_next().await {
            Some(Ok((name, Ok(())))) => Error::TaskEnded(name),
            Some(Ok((name, Err(Error::Io(error))))) => Error::TaskFailed(name, error),
            Some(Ok((_, Err(error)))) => error,
            Some(Err(_)) | None => Error::TaskEnded("a task"),
        }
    }

    /// Ends all: what they hold, the control socket's file among it, is given up.
    pub(super) async fn end(mut self) {
        // One that hangs does not keep the process.
        let _ = tokio::time::timeout(LAST, self.0.shutdown()).await;
    }

    /// Waits until `name` has ended, or none is left.
    async fn end_of(&mut self, name: &'static str) {
        while let Some(ended) = self.0.join_next().await {
            if ended.is_ok_and(|(ended, _)| ended == name) {
                return;
            }
        }
    }
}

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
            () = sleep_until(now() + HANDOVER) => tracing::warn!(event = "shutdown_handover_timeout", "leaving without a successor: the handover takes too long"),
        }
        let deadline = now() + GOODBYE;
        self.speaker.stop(LEAVING, deadline);
        tokio::select! {
            () = tasks.end_of(SPEAKER) => {}
            // It cuts what is left at its deadline by itself; should it not, the end of this process does.
            () = sleep_until(deadline + self.speaker.graceful_shutdown() + UNBIND) => tracing::warn!(event = "shutdown_sessions_timeout", "leaving sessions behind: they did not end in time"),
        }
        self.facts.send_modify(|facts| facts.is_leaving = true);
        self.unbound().await;
        self.standing.release(now() + RELEASE).await;
        // The next holder need not wait for it: it takes the address from whoever has it.
        if let Some(moves) = &mut self.moves {
            tokio::select! {
                _ = moves.wait_for(|moves| moves.values().all(|moved| moved.here == Some(false))) => {}
                () = sleep_until(now() + GIVE_UP) => tracing::warn!(event = "shutdown_elastic_ip_timeout", "leaving an Elastic IP behind: giving it up took too long"),
            }
        }
        if let Some(unlabelled) = &mut self.unlabelled {
            tokio::select! {
                _ = unlabelled.wait_for(|unlabelled| *unlabelled) => {}
                () = sleep_until(now() + UNLABEL) => tracing::warn!(event = "shutdown_labels_timeout", "leaving labels on this node behind: removing them took too long"),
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
            () = sleep_until(now() + UNBIND + UNBIND_EACH * count) => {
                let left = served.borrow().bound.difference(&foreign).map(ToString::to_string).collect::<Vec<_>>();
                tracing::warn!(addresses = left.join(","), event = "shutdown_unbind_timeout", "leaving addresses behind: unbinding them took too long; remove them by ip address del");
            }
        }
    }
}
