//! Publishes the claims, mandates and verdicts of placement, and the progress of a shutdown.

use std::sync::Arc;

use super::super::log;
use super::super::output::Output;
use super::{Channels, Driver};
use crate::base::clock::now;
use crate::base::publish;
use crate::base::time::Instant;
use crate::base::vip::{Leftovers, Mandate, NodeHealth, Nodes, Owner, Tenure};
use crate::ownership::election::groups::Leases;
use crate::ownership::placement::report::MemberState;
use crate::ownership::placement::role::Role;
use crate::ownership::placement::shutdown::{ShutdownProgress, ShutdownStage};
use crate::ownership::session::worst_preference;

impl Driver {
    pub(super) fn publish(&mut self, mut output: Output) {
        self.logger.log_changes(&self.agent);
        output.placements.problem = log::problem(&self.agent);
        let Channels { desired, placements, leases, facts, .. } = &self.setup.channels;
        publish::set(leases, self.leases(&output));

        // The outputs are large, so each channel is updated only if its part has changed.
        let is_changed = !Arc::ptr_eq(&self.output.desired, &output.desired) && self.output.desired != output.desired;
        let has_other_claims = is_changed && self.output.desired.claims != output.desired.claims;
        if has_other_claims || facts.borrow().is_incomplete != output.desired.is_incomplete {
            // Claims and their mandates change in one step, so that the announcer never sees one without the other.
            let mandates = self.mandates(&output);
            facts.send_modify(|facts| {
                facts.is_incomplete = output.desired.is_incomplete;
                facts.replace(Owner::is_service, output.desired.claims.clone());
                facts.mandates.retain(|nodes, _| !nodes.is_placed());
                facts.mandates.extend(mandates);
            });
        }

        let is_moved = **placements.borrow() != output.placements;
        if is_moved {
            placements.send_replace(Arc::new(output.placements.clone()));
        }
        // The writers read the placements whenever the verdicts change.
        if is_changed || is_moved || desired.borrow().is_incomplete != output.desired.is_incomplete {
            desired.send_replace(output.desired.clone());
        }
        self.output = output;
    }

    /// The leases whose elections this node takes part in.
    fn leases(&self, output: &Output) -> Leases {
        let services = &self.setup.services;
        let mut leases = Leases::new();
        if self.agent.settings().strategy.is_some()
            && let Some(lease) = &services.lease
        {
            leases.insert(lease.lease(), None);
        }
        if let Some(lease) = services.for_all() {
            leases.insert(lease.lease(), None);
        }
        leases.extend(output.desired.leases.clone());
        leases
    }

    fn mandates(&self, output: &Output) -> Vec<(Nodes, Mandate)> {
        let standby = self.standby();
        let now = now();
        output.roles.iter().map(|(nodes, role)| (nodes.clone(), self.mandate(now, *role, standby))).collect()
    }

    fn mandate(&self, now: Instant, role: Role, standby: Option<Mandate>) -> Mandate {
        // Another process has this node's name. If it runs on this host, the bound addresses belong to it.
        let membership = self.agent.membership();
        if membership.has_local_twin() {
            return Mandate::Silent(Leftovers::Foreign);
        }
        if membership.is_taken() {
            return Mandate::Silent(Leftovers::Remove);
        }

        match role.mandate(now, &self.agent, standby) {
            // The addresses stay bound for the next process.
            Mandate::Speak { term: Some(_), .. } if self.lingers => Mandate::Silent(Leftovers::Foreign),
            mandate => mandate,
        }
    }

    /// The mandate for standby routes. They last as long as those of the Services lease would.
    fn standby(&self) -> Option<Mandate> {
        let prepend = self.setup.standby?;
        if self.condition.borrow().fitness != NodeHealth::Fit {
            return None;
        }
        let main = self.setup.channels.facts.borrow().mandate(&Nodes::Holder(self.agent.settings().lease.lease()));
        let Mandate::Speak { until, .. } = main else { return None };
        Some(Mandate::Speak { until, term: None, tenure: Tenure::Settled, preference: worst_preference(prepend) })
    }

    /// Decides, once, whether the addresses without a successor stay bound after the process exits.
    pub(super) fn decide_lingering(&mut self, stage: ShutdownStage) {
        let is_undecided = matches!(*self.reply.borrow(), ShutdownProgress::Running | ShutdownProgress::HandedOver);
        if stage == ShutdownStage::Stop && is_undecided {
            self.lingers =
                self.agent.settings().announce_mode.uses_arp() && self.is_entitled() && self.output.is_serving();
        }
    }

    fn is_entitled(&self) -> bool {
        self.agent.membership().until().is_some_and(|until| now() < until)
    }

    pub(super) fn renew_mandates(&self) {
        let mandates = self.mandates(&self.output);
        self.setup.channels.facts.send_if_modified(|facts| {
            let mut is_changed = false;
            for (nodes, mandate) in mandates {
                is_changed |= facts.mandates.insert(nodes, mandate) != Some(mandate);
            }
            is_changed
        });
    }

    /// Reports how far the shutdown has come.
    pub(super) fn report_shutdown(&self, stage: ShutdownStage) {
        let reply = match stage {
            ShutdownStage::HandOver if self.is_handed_over() => ShutdownProgress::HandedOver,
            ShutdownStage::Release if self.is_released() => ShutdownProgress::Released,
            ShutdownStage::Stop | ShutdownStage::Release => ShutdownProgress::Stopped { lingers: self.lingers },
            ShutdownStage::Run | ShutdownStage::HandOver => return,
        };
        publish::set(&self.reply, reply);
    }

    /// Whether every address that has a successor has moved.
    fn is_handed_over(&self) -> bool {
        let node = self.agent.settings().node.as_str();
        let is_stranded = self.agent.plan().is_some_and(|plan| plan.stranded.contains(node));
        !self.is_entitled() || self.agent.duties().values().all(|duty| is_stranded && duty.limit.is_none())
    }

    /// Whether this node's epoch has ended, or waiting for that is pointless.
    fn is_released(&self) -> bool {
        let membership = self.agent.membership();
        let cannot_write = self.agent.failure().is_some() || self.profile.is_none() || membership.is_taken();
        membership.stored_state() == Some(MemberState::Revoked) || cannot_write
    }
}
