//! The tasks of one election in a group, and how they end.

use std::io;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::group::EligibleNodes;
use super::publisher::Publisher;
use crate::election::{LeaseElection, Releaser, Report, Withdrawal};
use vipcast_base::time::Instant;
use vipcast_ownership_core::election::Leadership;
use vipcast_runtime::clock::{now, timeout_at};
use vipcast_runtime::publish;

/// The timeout for each step that ends an unused election: unbinding its addresses, and releasing the lease.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// The supervisor's handle on the election for one lease.
pub(super) struct RunningElection {
    pub(super) releaser: Releaser,
    /// Shows when the lease's VIPs are gone, so that it can be released.
    pub(super) withdrawal: Withdrawal,
    /// The nodes that can serve its VIPs.
    pub(super) eligible: publish::Sender<EligibleNodes>,
    /// The election's tasks, which are aborted when this is dropped.
    pub(super) tasks: JoinSet<()>,
}

impl RunningElection {
    /// Ends an unused election, releasing the lease once its VIPs are unbound.
    pub(super) async fn end(mut self) {
        timeout_at(now() + RELEASE_TIMEOUT, self.withdrawal.completed()).await;
        self.release(now() + RELEASE_TIMEOUT).await;
    }

    /// Releases the lease by `deadline`, and stops the election's tasks.
    pub(super) async fn release(mut self, deadline: Instant) {
        self.releaser.release(deadline).await;
        // The tasks must outlive the release, and none may publish the state afterwards.
        self.tasks.shutdown().await;
    }
}

/// Runs one election and publishes its reports. `failure_tx` receives the error if it cannot run.
pub(super) async fn run_election(
    election: LeaseElection,
    mut publisher: Publisher,
    is_held: publish::Sender<bool>,
    failure_tx: mpsc::Sender<io::Error>,
) {
    let publish = |report: Report| {
        is_held.set(matches!(report.state.leadership, Leadership::Held { .. }));
        publisher.publish(report);
    };
    if let Err(error) = election.run(publish).await {
        // The send fails only if the supervisor has already ended.
        let _ = failure_tx.send(error).await;
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::future::poll_immediate;

    use super::*;
    use crate::election::ShutdownCommand;

    #[tokio::test]
    async fn an_unused_lease_is_released_only_after_its_addresses_and_the_unclaimed_ones_are_gone() {
        for (is_absent_at_first, has_unclaimed_at_first) in [(false, false), (true, true)] {
            let (releaser, listener) = Releaser::new();
            let is_absent = publish::Sender::new(is_absent_at_first);
            let has_unclaimed = publish::Sender::new(has_unclaimed_at_first);
            let withdrawal = Withdrawal { is_absent: is_absent.subscribe(), has_unclaimed: has_unclaimed.subscribe() };
            let eligible = publish::Sender::default();
            let mut end = pin!(RunningElection { releaser, withdrawal, eligible, tasks: JoinSet::new() }.end());
            let is_releasing = || matches!(*listener.command.get(), ShutdownCommand::Release(_));
            assert_eq!((poll_immediate(&mut end).await, is_releasing()), (None, false));

            is_absent.set(true);
            has_unclaimed.set(false);
            assert_eq!((poll_immediate(&mut end).await, is_releasing()), (None, true));
            drop(listener);
            assert_eq!(poll_immediate(&mut end).await, Some(()));
        }
    }
}
