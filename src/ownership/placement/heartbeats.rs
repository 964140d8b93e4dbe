//! Connects the placement agent to the failure detector, and reports its failovers.

use std::collections::BTreeSet;

use super::agent::{Agent, Command};
use super::plan::Node;
use super::records::Records;
use crate::base::clock::now;
use crate::base::publish::Receiver;
use crate::ownership::liveness::{Client, Evidence, Incident, Liveness};

/// The agent's two registrations with the failure detector, and the takeovers that are still to be logged.
pub(crate) struct Heartbeats {
    /// Requests the heartbeats to this node's successors, and reports their state.
    own: Client,
    /// Lists the other members. It is separate because it is large and changes less often.
    directory: Client,
    pub(crate) evidence: Receiver<Evidence>,
    records: Records,
    /// The owners whose addresses this node serves, as last reported.
    replaced: BTreeSet<Node>,
    /// The owner whose epoch the command in flight revokes early.
    revoking: Option<String>,
}

impl Heartbeats {
    pub(crate) fn new(liveness: &Liveness, records: Records, node: &str) -> Self {
        let evidence = liveness.evidence.clone();
        let own = liveness.client(records.member(node).to_string());
        // It holds no lease, and so needs no name in the status.
        let directory = liveness.client(String::new());
        Self { own, directory, evidence, records, replaced: BTreeSet::new(), revoking: None }
    }

    /// Applies the result of a command. An early takeover counts only once its revocation has succeeded.
    pub(crate) fn handle_result(&mut self, has_succeeded: bool) {
        let revoked = self.revoking.take();
        if let Some(node) = revoked
            && has_succeeded
        {
            self.record_takeover(Incident::EarlyTakeover, &node);
        }
    }

    /// Publishes the agent's state after a poll. `is_changed` is the poll's result, and `command` is about to be sent.
    pub(crate) fn follow(&mut self, agent: &Agent, is_changed: bool, command: Option<&Command>) {
        self.own.report(agent.protection(now()));
        self.own.set_interest(agent.interest(now()));
        if let Some(Command::Revoke { report, .. }) = command {
            // A revocation after the Lease has expired is no early takeover.
            self.revoking = agent.has_failed(&report.node).then(|| report.node.clone());
        }
        if !is_changed {
            return;
        }

        self.directory.set_interest(agent.directory());
        let replaced: BTreeSet<Node> = agent.replaced().cloned().collect();
        for node in replaced.difference(&self.replaced) {
            self.record_takeover(Incident::OutageTakeover, node);
        }
        self.replaced = replaced;
    }

    /// Records a takeover from `owner` under the name of its member Lease.
    fn record_takeover(&self, incident: Incident, owner: &str) {
        let lease = self.records.member(owner).to_string();
        self.own.record(incident, Some(&lease));
    }
}
