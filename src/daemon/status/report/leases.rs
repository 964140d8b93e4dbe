//! The elections and their other candidates, for the status document.

use super::Report;
use crate::daemon::status::document::{self, LastHolder, Role, Since, seconds};
use vipcast_base::time::Instant;
use vipcast_base::vip::{Condition, Nodes, ObjectName};
use vipcast_ownership::election::groups::ElectionState;
use vipcast_ownership_core::election::history::{History, ObservedHolder};
use vipcast_ownership_core::election::{self, Leadership, candidates};

impl Report<'_> {
    /// Describes the election for `lease`.
    ///
    /// A lease still names its holder after that node has failed. A holder that has stopped renewing is *stale*, and is
    /// reported as the previous holder of a vacant lease.
    pub(super) fn leadership(&self, lease: &ObjectName, election: &ElectionState) -> document::Leadership {
        let ElectionState { leadership, history, candidates, .. } = election;
        let now = self.moment.now;
        let is_holder_stale = election.is_old(now);

        let standby_until = self.standby_until(lease);
        let holder = self.holder(election);
        // A follower has a deadline only as a standby.
        let (term, until) = match leadership {
            Leadership::Held { until, term, .. } => (Some(*term), Some(*until)),
            Leadership::Follower { .. } => (None, standby_until),
        };
        let role = self.role(leadership, holder.as_deref(), standby_until);

        // A holder that has stopped renewing is reported as gone since its last renewal.
        let since = match &history.renewed {
            Some(renewal) if is_holder_stale => renewal.at,
            Some(_) | None => self.log.leadership_since.get(lease).copied().unwrap_or(self.started),
        };
        let last_renewal = match &history.renewed {
            Some(renewal) if role == Role::Holder => Some(Since::new(renewal.at, &self.moment)),
            Some(_) | None => None,
        };
        let last_holder = if is_holder_stale { &history.holder } else { &history.former };
        let other_candidates =
            candidates.iter().map(|candidate| &candidate.node).filter(|node| Some(*node) != holder.as_ref());

        document::Leadership {
            fit_others: other_candidates.cloned().collect(),
            lease: lease.to_string(),
            role,
            holder,
            term,
            seconds_left: until.map(|until| seconds(until - now)),
            since: Since::new(since, &self.moment),
            last_holder: last_holder.as_ref().map(to_last_holder),
            handover: describe_handover(leadership, history),
            renewed: last_renewal,
            changes: history.changes,
            handovers: history.handovers,
        }
    }

    /// The node that is reported as the holder of the lease.
    fn holder(&self, election: &ElectionState) -> Option<String> {
        match &election.leadership {
            Leadership::Held { .. } => Some(self.node.to_owned()),
            // A holder that has stopped renewing is reported as the last holder instead.
            Leadership::Follower { .. } if election.is_old(self.moment.now) => None,
            Leadership::Follower { holder, .. } => holder.clone(),
        }
    }

    /// This node's role in an election.
    fn role(&self, leadership: &Leadership, holder: Option<&str>, standby_until: Option<Instant>) -> Role {
        match leadership {
            Leadership::Held { .. } => Role::Holder,
            // The lease has this node's name, but this process does not hold it.
            Leadership::Follower { .. } if holder == Some(self.node) => Role::Twin,
            Leadership::Follower { .. } if standby_until.is_some() => Role::Standby,
            Leadership::Follower { .. } => Role::Follower,
        }
    }

    /// Until when this node advertises standby routes for the lease, if it does.
    fn standby_until(&self, lease: &ObjectName) -> Option<Instant> {
        let grant = self.snapshot.facts.grant(&Nodes::Holder(lease.clone()));
        // A standby whose grant has expired announces nothing.
        grant.standby_until().filter(|until| self.moment.now < *until)
    }
}

pub(super) fn report_other_node(other_node: &election::OtherNode) -> document::OtherNode {
    let election::OtherNode { node, condition, page } = other_node.clone();
    let Condition { health, reason, .. } = condition;
    let reason = if reason.is_empty() { None } else { Some(reason) };
    document::OtherNode { node, state: candidates::encode_health(health).to_owned(), reason, page }
}

fn to_last_holder(former: &ObservedHolder) -> LastHolder {
    LastHolder { node: former.node.clone(), fenced: former.fenced }
}

fn describe_handover(leadership: &Leadership, history: &History) -> Option<String> {
    match leadership {
        Leadership::Held { successor: Some(successor), .. } => {
            Some(format!("{successor} has acquired the lease; this node announces until it takes over"))
        }
        Leadership::Held { successor: None, .. } => {
            history.offered_to.as_ref().map(|to| format!("handover to {to} in progress"))
        }
        Leadership::Follower { .. } => None,
    }
}
