//! Converts the state of one election into this node's mandate, and publishes both.

use std::time::Duration;

use tokio::sync::watch;

use super::publish_mandate;
use crate::base::clock::now;
use crate::base::time::Instant;
use crate::base::vip::{Condition, Facts, Mandate, Nodes, ObjectName, Tenure};
use crate::ownership::election::access::Access;
use crate::ownership::election::groups::{ElectionState, Elections};
use crate::ownership::election::history::History;
use crate::ownership::election::lease::failover::Authority;
use crate::ownership::election::lease::failure::FailedCall;
use crate::ownership::election::{AnnounceRule, Leadership, Others};
use crate::ownership::legacy::Holder;

/// The outputs of one election.
pub(super) struct MandatePublisher {
    pub(super) authority: watch::Receiver<Authority>,
    pub(super) history: watch::Receiver<History>,
    pub(super) access: watch::Receiver<Access>,
    pub(super) failure: watch::Receiver<Option<FailedCall>>,
    pub(super) holder: watch::Receiver<Holder>,
    pub(super) condition: watch::Receiver<Condition>,
    pub(super) others: watch::Receiver<Others>,
}

impl MandatePublisher {
    /// Runs until the election ends.
    pub(super) async fn run(
        mut self,
        lease: ObjectName,
        mut rule: AnnounceRule,
        facts: watch::Sender<Facts>,
        elections: watch::Sender<Elections>,
    ) {
        let nodes = Nodes::Holder(lease.clone());
        loop {
            // The leadership is published first, so reading it second never pairs a new holder with an old role.
            let holder = *self.holder.borrow_and_update();
            let Authority { leadership, holdover, failback } = self.authority.borrow_and_update().clone();
            let fitness = self.condition.borrow_and_update().fitness;
            let access = *self.access.borrow_and_update();
            let history = self.history.borrow_and_update().clone();

            let leased = rule.mandate(now(), &leadership, fitness, access).at(tenure(&history));
            // An address that no node has served yet is not worth keeping, and may belong to another host.
            let mandate = if history.is_first { leased } else { holdover.unwrap_or(leased) };
            log_bootstrap(facts.borrow().mandate(&nodes), mandate);
            publish_mandate(&facts, nodes.clone(), mandate);

            let candidates = self.others.borrow_and_update().fit.clone();
            let failure = self.failure.borrow_and_update().clone();
            let election = ElectionState { leadership, history, candidates, failure, holder, failback };
            elections.send_if_modified(|elections| {
                let before = elections.all.insert(lease.clone(), election.clone());
                before.map(without_timestamps) != Some(without_timestamps(election))
            });

            let more = tokio::select! {
                more = self.authority.changed() => more,
                more = self.history.changed() => more,
                more = self.access.changed() => more,
                more = self.failure.changed() => more,
                more = self.holder.changed() => more,
                more = self.condition.changed() => more,
                more = self.others.changed() => more,
            };
            if more.is_err() {
                return;
            }
        }
    }
}

/// Strips the fields that change with every request, so that they do not wake subscribers.
fn without_timestamps(state: ElectionState) -> ElectionState {
    let leadership = match state.leadership {
        Leadership::Held { until: _, term, prepend, successor } => {
            Leadership::Held { until: Instant::from_boot(Duration::ZERO), term, prepend, successor }
        }
        Leadership::Follower { holder, standby_until: _ } => Leadership::Follower { holder, standby_until: None },
    };
    ElectionState { leadership, history: History { renewed: None, ..state.history }, failure: None, ..state }
}

/// The phase of this node's term as leader.
const fn tenure(history: &History) -> Tenure {
    if history.is_ending {
        Tenure::Ending
    } else if history.is_first {
        Tenure::First
    } else {
        Tenure::Settled
    }
}

/// Logs when the bootstrap rule starts to apply.
fn log_bootstrap(before: Mandate, mandate: Mandate) {
    let is_bootstrap = |mandate| matches!(mandate, Mandate::Bind { .. });
    if is_bootstrap(mandate) && !is_bootstrap(before) {
        tracing::warn!(
            event = "bootstrap_bind",
            "the local API server is ready but denies access to the lease; binding the VIPs locally for up to 10 \
             minutes so that kubeadm can bootstrap. They are advertised only after the lease is acquired"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ownership::election::record::{Record, Spec};

    #[test]
    fn new_term_wakes_subscribers_and_a_renewal_does_not() {
        let held = |term, seconds| {
            let now = Instant::from_boot(Duration::from_secs(seconds));
            let until = now + Duration::from_secs(4);
            let mut history = History::default();
            let spec = Spec { holder: Some("n1".to_owned()), ..Spec::default() };
            history.observe(now, &Record { spec, ..Record::default() });
            let leadership = Leadership::Held { until, term, prepend: 0, successor: None };
            without_timestamps(ElectionState { leadership, history, ..ElectionState::default() })
        };
        assert_eq!(held(7, 1), held(7, 2));
        assert_ne!(held(7, 1), held(8, 1));
    }
}
