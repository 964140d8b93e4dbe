//! The channels from which an election learns the node's state.

use std::time::Duration;

use futures::future::OptionFuture;

use crate::liveness::Liveness;
use vipcast_base::vip::{Condition, Peering};
use vipcast_ownership_core::election::OtherCandidates;
use vipcast_ownership_core::election::directory::{Rivals, WithdrawnTerms};
use vipcast_ownership_core::election::fence::Fence;
use vipcast_ownership_core::health::Health;
use vipcast_ownership_core::paxos::survey::Survey;
use vipcast_runtime::publish;

/// The election's inputs from the rest of the daemon.
#[derive(Clone, Debug)]
pub(crate) struct ElectionInputs {
    /// This node's health.
    pub(crate) condition: publish::Receiver<Condition>,
    /// The other candidates.
    pub(crate) others: publish::Receiver<OtherCandidates>,
    /// Whether the lease's VIPs are gone from this node.
    pub(crate) withdrawal: Withdrawal,
    /// The term for which the VIPs are bound and advertised to every established peer.
    pub(crate) announced_term: publish::Receiver<Option<u64>>,
    /// How long routers may keep this node's routes after it fails.
    pub(crate) stale_bound: publish::Receiver<Duration>,
    /// The initial state of the route fence.
    pub(crate) fence: Fence,
}

/// The inputs that failover needs in addition. The default has no heartbeats and knows no rivals.
#[derive(Clone, Debug)]
pub(crate) struct FailoverInputs {
    /// The handle on the failure detector.
    pub(crate) liveness: Liveness,
    /// The other candidates' heartbeat addresses, sessions and priorities.
    pub(crate) rivals: publish::Receiver<Rivals>,
    /// This node's AS and those of its routers. `None` without BGP.
    pub(crate) peering: publish::Receiver<Option<Peering>>,
    /// Whether this node's routers have just the routes that it currently advertises.
    pub(crate) is_synced: publish::Receiver<bool>,
    /// Receives the withdrawals that this node confirms to the leaders.
    pub(crate) withdrawn: publish::Sender<WithdrawnTerms>,
    /// The health check of the local API server, if the lease depends on it.
    pub(crate) api_health: Option<publish::Receiver<Health>>,
    /// What the local member has found out about the others. `None` with another lease store.
    pub(crate) survey: Option<publish::Receiver<Survey>>,
}

impl Default for FailoverInputs {
    fn default() -> Self {
        Self {
            liveness: Liveness::default(),
            rivals: publish::constant(Rivals::default()),
            peering: publish::constant(None),
            is_synced: publish::constant(false),
            withdrawn: publish::Sender::default(),
            api_health: None,
            survey: None,
        }
    }
}

impl FailoverInputs {
    /// Waits for a change of the evidence, the candidates or the survey or, if `awaits_check`, for a failed health
    /// check. Cancel-safe.
    pub(super) async fn changed(&mut self, awaits_check: bool) {
        let check = OptionFuture::from(self.api_health.as_mut().map(|health| health.changed()));
        let survey = OptionFuture::from(self.survey.as_mut().map(|survey| survey.changed()));
        tokio::select! {
            Some(Ok(())) = check, if awaits_check => {}
            Some(Ok(())) = survey => {}
            Ok(()) = self.liveness.evidence.changed() => {}
            Ok(()) = self.rivals.changed() => {}
            Ok(()) = self.peering.changed() => {}
            Ok(()) = self.is_synced.changed() => {}
            else => std::future::pending().await,
        }
    }
}

/// Whether all of a lease's VIPs are withdrawn and unbound on this node.
#[derive(Clone, Debug)]
pub(crate) struct Withdrawal {
    /// Whether none of the VIPs that the lease claims is present.
    pub(crate) is_absent: publish::Receiver<bool>,
    /// Whether a VIP without a claim is present. All leases share this channel, so that the deletion of a Service wakes
    /// only those that wait for a withdrawal.
    pub(crate) has_unclaimed: publish::Receiver<bool>,
}

impl Withdrawal {
    /// Whether no VIP of the lease is present. A VIP without a claim counts too, because it may have been the lease's.
    pub(super) fn is_complete(&mut self) -> bool {
        // A VIP that loses or regains its claim enters one channel before it leaves the other. Reading the shared one
        // before and after sees it in both directions.
        let had_unclaimed = *self.has_unclaimed.get_and_update();
        let is_absent = *self.is_absent.get_and_update();
        !had_unclaimed && is_absent && !*self.has_unclaimed.get()
    }

    /// Waits for a change. Cancel-safe.
    pub(super) async fn changed(&mut self) {
        tokio::select! {
            Ok(()) = self.is_absent.changed() => {}
            Ok(()) = self.has_unclaimed.changed() => {}
            else => std::future::pending().await,
        }
    }

    /// Waits until the withdrawal is complete.
    pub(crate) async fn completed(&mut self) {
        while !self.is_complete() {
            self.changed().await;
        }
    }
}
