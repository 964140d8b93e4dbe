//! Publishes the grant and the state of one election.

use std::time::Duration;

use super::node::Outputs;
use super::{ElectionState, publish_grant};
use crate::election::Report;
use vipcast_base::time::Instant;
use vipcast_base::vip::{Grant, Nodes, ObjectName};
use vipcast_ownership_core::election::Leadership;
use vipcast_ownership_core::election::history::History;

/// Passes on the reports of one election if they differ from the last.
pub(super) struct Publisher {
    lease: ObjectName,
    outputs: Outputs,
    /// The last published grant.
    grant: Option<Grant>,
    /// The last published state.
    state: Option<ElectionState>,
}

impl Publisher {
    pub(super) const fn new(lease: ObjectName, outputs: Outputs) -> Self {
        Self { lease, outputs, grant: None, state: None }
    }

    pub(super) fn publish(&mut self, Report { grant, state }: Report) {
        let previous_grant = self.grant.replace(grant);
        if previous_grant != Some(grant) {
            log_bootstrap(previous_grant.unwrap_or(Grant::UNKNOWN), grant);
            publish_grant(&self.outputs.facts, Nodes::Holder(self.lease.clone()), grant);
        }

        if self.state.as_ref() == Some(&state) {
            return;
        }
        // Every change is stored, so that the status is current, but a mere renewal wakes no subscriber.
        let previous_state = self.state.replace(state.clone());
        let is_significant = previous_state.map(without_timestamps) != Some(without_timestamps(state.clone()));
        self.outputs.elections.update_if(|elections| {
            elections.all.insert(self.lease.clone(), state);
            is_significant
        });
    }
}

/// Replaces the fields that change with every request by constants. The result is only for comparing two states.
fn without_timestamps(state: ElectionState) -> ElectionState {
    let leadership = match state.leadership {
        Leadership::Held { until: _, term, attributes, successor } => {
            Leadership::Held { until: Instant::from_boot(Duration::ZERO), term, attributes, successor }
        }
        Leadership::Follower { holder, standby_until: _ } => Leadership::Follower { holder, standby_until: None },
    };
    ElectionState { leadership, history: History { renewed: None, ..state.history }, failure: None, ..state }
}

/// Logs when the bootstrap rule starts to apply.
fn log_bootstrap(before: Grant, grant: Grant) {
    let was_binding = matches!(before, Grant::Bind { .. });
    let is_binding = matches!(grant, Grant::Bind { .. });
    if is_binding && !was_binding {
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
    use vipcast_base::vip::FenceAttributes;
    use vipcast_ownership_core::election::record::{Record, Spec};

    #[test]
    fn new_term_wakes_subscribers_and_a_renewal_does_not() {
        let held = |term, seconds| {
            let now = Instant::from_boot(Duration::from_secs(seconds));
            let until = now + Duration::from_secs(4);
            let mut history = History::default();
            let spec = Spec { holder: Some("n1".to_owned()), ..Spec::default() };
            history.observe(now, &Record { spec, ..Record::default() });
            let leadership = Leadership::Held { until, term, attributes: FenceAttributes::BEST, successor: None };
            without_timestamps(ElectionState { leadership, history, ..ElectionState::default() })
        };
        assert_eq!(held(7, 1), held(7, 2));
        assert_ne!(held(7, 1), held(8, 1));
    }
}
