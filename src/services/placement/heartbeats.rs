//! Connects the placement agent to the failure detector, and reports its failovers.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::sync::watch;

use super::agent::{Agent, Command};
use super::plan::Node;
use super::records::Records;
use crate::clock::now;
use crate::liveness::{Client, Evidence, Incident, Liveness};

pub(super) struct Heartbeats {
    /// This node's heartbeats and their state.
    own: Client,
    /// The other members, which change less often.
    directory: Client,
    pub(super) evidence: watch::Receiver<Arc<Evidence>>,
    records: Records,
    /// The owners whose addresses this node serves, as last reported.
    replaced: BTreeSet<Node>,
    /// The owners whose early revocation has been reported.
    revoked: BTreeSet<String>,
}

impl Heartbeats {
    pub(super) fn new(liveness: &Liveness, records: Records, node: &str) -> Self {
        let mut evidence = liveness.evidence.clone();
        evidence.mark_changed();
        let (own, directory) = (liveness.client(records.member(node).to_string()), liveness.client(String::new()));
        Self { own, directory, evidence, records, replaced: BTreeSet::new(), revoked: BTreeSet::new() }
    }

    /// Publishes the agent's state after a poll. `is_changed` is the poll's result, and `command` is about to be sent.
    pub(super) fn follow(&mut self, agent: &Agent, is_changed: bool, command: Option<&Command>) {
        self.own.report(agent.protection(now()));
        self.own.set_interest(agent.interest(now()));
        self.revoked.retain(|node| agent.has_failed(node));
        if let Some(Command::Revoke { report, .. }) = command
            && agent.has_failed(&report.node)
            && self.revoked.insert(report.node.clone())
        {
            self.own.record(Incident::EarlyTakeover, Some(&self.records.member(&report.node).to_string()));
        }
        if is_changed {
            self.directory.set_interest(agent.directory());
            let before = std::mem::replace(&mut self.replaced, agent.replaced().cloned().collect());
            for node in self.replaced.difference(&before) {
                self.own.record(Incident::OutageTakeover, Some(&self.records.member(node).to_string()));
            }
        }
    }
}
