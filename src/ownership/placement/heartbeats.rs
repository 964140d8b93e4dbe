//! Connects the placement agent to the failure detector, and reports its failovers.
//!
//! The agent tells the detector with which processes to exchange heartbeats. A takeover is logged when this node has
//! revoked a silent owner's membership before its Lease expired, or serves the owner's addresses during an API outage.

use std::collections::BTreeSet;

use super::records::Records;
use crate::liveness::{Client, Incident, Liveness};
use vipcast_ownership_core::liveness::Evidence;
use vipcast_ownership_core::placement::agent::{Agent, Command};
use vipcast_ownership_core::placement::plan::Node;
use vipcast_runtime::clock::now;
use vipcast_runtime::publish::Receiver;

/// The agent's two registrations with the failure detector, and the takeovers that are still to be logged.
pub struct Heartbeats {
    /// Requests the heartbeats to this node's successors, and reports their state.
    own_client: Client,
    /// Lists the other members. It is separate because it is large and changes less often.
    directory_client: Client,
    /// What the failure detector knows about this node and the owners that it monitors.
    pub evidence: Receiver<Evidence>,
    /// Names the member Leases, under which takeovers are logged.
    records: Records,
    /// The owners whose addresses this node serves, as last reported.
    replaced_owners: BTreeSet<Node>,
    /// The owner whose epoch the command in flight revokes early.
    revoking_owner: Option<String>,
}

impl Heartbeats {
    pub fn new(liveness: &Liveness, records: Records, node: &str) -> Self {
        let evidence = liveness.evidence.clone();
        let own_client = liveness.client(records.member(node).to_string());
        let directory_client = liveness.directory_client();
        Self { own_client, directory_client, evidence, records, replaced_owners: BTreeSet::new(), revoking_owner: None }
    }

    /// Applies the result of a command. An early takeover counts only once its revocation has succeeded.
    pub fn handle_result(&mut self, has_succeeded: bool) {
        let revoked_owner = self.revoking_owner.take();
        if let Some(node) = revoked_owner
            && has_succeeded
        {
            self.record_takeover(Incident::EarlyTakeover, &node);
        }
    }

    /// Publishes the agent's state after a step. `is_changed` is the step's result, and `command` is about to be sent.
    pub fn follow(&mut self, agent: &Agent, is_changed: bool, command: Option<&Command>) {
        self.own_client.report(agent.protection(now()));
        self.own_client.set_interest(agent.interest(now()));
        if let Some(Command::Revoke { report, .. }) = command {
            // A revocation after the Lease has expired is no early takeover.
            let is_early = agent.has_failed(&report.node);
            self.revoking_owner = if is_early { Some(report.node.clone()) } else { None };
        }
        if !is_changed {
            return;
        }

        self.directory_client.set_interest(agent.directory());
        let replaced_owners: BTreeSet<Node> = agent.replaced().cloned().collect();
        for node in replaced_owners.difference(&self.replaced_owners) {
            self.record_takeover(Incident::OutageTakeover, node);
        }
        self.replaced_owners = replaced_owners;
    }

    /// Records a takeover from `owner` under the name of its member Lease.
    fn record_takeover(&self, incident: Incident, owner: &str) {
        let lease = self.records.member(owner).to_string();
        self.own_client.record(incident, Some(&lease));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_settings::testing::config;

    #[test]
    fn an_early_takeover_counts_once_and_only_if_its_revocation_succeeds() {
        let services = config(&[("services", "true"), ("servicesElection", "true")], &[]).services.unwrap();
        let records = Records::new(services.lease.as_ref().unwrap(), &services);
        let liveness = Liveness::default();
        let mut heartbeats = Heartbeats::new(&liveness, records, "n1");
        for (owner, has_succeeded) in [("n2", true), ("n3", false)] {
            heartbeats.revoking_owner = Some(owner.to_owned());
            heartbeats.handle_result(has_succeeded);
            // The result of a later command, which revokes nobody.
            heartbeats.handle_result(true);
        }
        let expected = (Incident::EarlyTakeover, (1, "kube-system/plndr-svcs-lock-member.n2".to_owned()));
        assert_eq!(liveness.summary.get().incidents, [expected].into());
    }
}
