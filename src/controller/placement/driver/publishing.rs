//! Publishes the claims, grants and verdicts of placement, and the progress of a shutdown.

use super::super::log;
use super::{Channels, Driver};
use crate::base::clock::now;
use crate::base::vip::{Grant, NodeHealth, Nodes, ObjectName, Preference, Tenure};
use crate::ownership::placement::Placements;
use crate::ownership::placement::report::MemberState;
use crate::ownership::placement::shutdown::{ShutdownProgress, ShutdownStage};

impl Driver {
    /// Passes the claims and grants to the announcer.
    pub(super) fn publish_facts(&self) {
        let standby = self.standby_grant();
        self.setup.channels.facts.update(|facts| self.placer.write_facts(now(), standby, facts));
    }

    /// Publishes what the elections and the writers read.
    pub(super) fn publish_output(&mut self) {
        self.logger.log_changes(&self.placer.agent);
        self.publish_leases();

        let Channels { desired, placements, .. } = &self.setup.channels;
        let output = self.placer.output();
        let problem = log::problem(&self.placer.agent);
        let have_placements_changed = placements.set(Placements { problem, ..output.placements.clone() });
        // The writers read the placements whenever the verdicts change. Unlike `set`, `send` always notifies them.
        if have_placements_changed {
            desired.send(output.desired.clone());
        } else {
            desired.set(output.desired.clone());
        }
    }

    /// Publishes the leases whose elections this node takes part in.
    fn publish_leases(&mut self) {
        let desired = self.placer.output().desired.leases.clone();
        let previous_leases = std::mem::replace(&mut self.service_leases, desired.clone());
        let permanent = self.permanent_leases();
        self.setup.channels.leases.update(|leases| {
            for lease in desired.changed_keys(&previous_leases).chain(&permanent) {
                let mut eligible = desired.get(lease).cloned();
                if eligible.is_none() && permanent.contains(lease) {
                    // An entry without a set of nodes makes all nodes eligible.
                    eligible = Some(None);
                }
                leases.put(lease.clone(), eligible);
            }
        });
    }

    /// The leases that are needed whatever Services exist.
    fn permanent_leases(&self) -> Vec<ObjectName> {
        let services = &self.setup.services;
        let coordinator = if self.uses_plan() { services.lease.as_ref() } else { None };
        coordinator.into_iter().chain(services.for_all()).map(|lease| lease.lease()).collect()
    }

    /// The grant for standby routes. They last as long as those of the Services lease would.
    fn standby_grant(&self) -> Option<Grant> {
        let prepend = self.placer.agent.standby_prepend(now(), self.setup.standby?);
        if self.condition.get().health != NodeHealth::Healthy {
            return None;
        }
        let services_grant = self.setup.channels.facts.get().grant(&Nodes::Holder(self.setup.settings.lease.lease()));
        let Grant::Advertise { until, .. } = services_grant else { return None };
        Some(Grant::Advertise { until, term: None, tenure: Tenure::Settled, preference: Preference::worst(prepend) })
    }

    /// Decides, once, whether the addresses without a successor stay bound after the process exits.
    pub(super) fn decide_lingering(&mut self, stage: ShutdownStage) {
        let is_undecided =
            matches!(*self.shutdown_progress.get(), ShutdownProgress::Running | ShutdownProgress::HandedOver);
        if stage == ShutdownStage::Stop && is_undecided {
            self.placer.decide_lingering(now());
        }
    }

    /// Reports how far the shutdown has come.
    pub(super) fn report_shutdown(&self, stage: ShutdownStage) {
        let stays_bound = self.placer.stays_bound();
        let progress = match stage {
            ShutdownStage::HandOver if self.placer.is_handed_over(now()) => ShutdownProgress::HandedOver,
            ShutdownStage::Release if self.is_released() => ShutdownProgress::Released,
            ShutdownStage::Stop if stays_bound && !self.setup.channels.connections.is_waiting() => {
                ShutdownProgress::Lingering
            }
            ShutdownStage::Stop | ShutdownStage::Release => ShutdownProgress::Stopped { stays_bound },
            ShutdownStage::Run | ShutdownStage::HandOver => return,
        };
        self.shutdown_progress.set(progress);
    }

    /// Whether this node's member Lease is stored as revoked, or the node cannot write it, so that waiting is
    /// pointless.
    fn is_released(&self) -> bool {
        let agent = &self.placer.agent;
        let membership = agent.membership();
        let cannot_write = agent.failure().is_some() || self.placer.profile().is_none() || membership.is_taken();
        let is_revoked = membership.stored_state() == Some(MemberState::Revoked);
        (is_revoked && !self.setup.channels.connections.is_waiting()) || cannot_write
    }
}
