//! Connects the placement agent to the failure detector, and reports its failovers.

use std::collections::BTreeSet;

use super::agent::{Agent, Command};
use super::plan::Node;
use super::records::Records;
use crate::base::clock::now;
use crate::base::publish::Receiver;
use crate::ownership::liveness::{Client, Evidence, Incident, Liveness};

pub(crate) struct Heartbeats {
    /// This node's heartbeats and their state.
    own: Client,
    /// The other members, which change less often.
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
        let directory = liveness.client(String::new());
        Self { own, directory, evidence, records, replaced: BTreeSet::new(), revoking: None }
    }

    /// Applies the result of a command.
    pub(crate) fn handle_result(&mut self, has_succeeded: bool) {
        if let Some(node) = self.revoking.take()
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
