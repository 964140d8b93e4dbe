//! Finds the owners that have failed, and revokes their epochs.

use std::collections::{BTreeMap, BTreeSet};

use super::super::plan::Node;
use super::super::report::MemberState;
use super::super::roster::Member;
use super::{Planner, PlannerInputs, Round};
use crate::base::time::Instant;
use crate::ownership::election::elector::Moment;

/// What the coordinator concludes about an owner.
enum OwnerStatus {
    Alive,
    /// It may have failed, and may still serve its addresses.
    Suspect,
    /// Its epoch has ended, so its addresses can be reassigned.
    Gone,
}

impl Planner {
    /// Finds the owners that have failed, and takes the addresses from those whose epoch has ended.
    pub(super) fn check_owners(&mut self, round: &mut Round<'_>) {
        // The last revision that each owner has to acknowledge.
        let mut awaited: BTreeMap<Node, u64> = BTreeMap::new();
        for entry in round.decision.plan.entries.values() {
            let revision = awaited.entry(entry.owner.clone()).or_default();
            *revision = entry.phase.since().unwrap_or_default().max(*revision);
        }

        let silent_before = std::mem::take(&mut self.silent_since);
        let mut gone = BTreeSet::new();
        for (node, revision) in awaited {
            let silent_since = silent_before.get(&node).copied().unwrap_or(round.inputs.at.now);
            match self.check_owner(round, &node, revision, silent_since) {
                OwnerStatus::Alive => {}
                OwnerStatus::Suspect => {
                    round.suspects.insert(node);
                }
                OwnerStatus::Gone => {
                    gone.insert(node);
                }
            }
        }
        round.orphans = round.decision.plan.entries.extract_if(.., |_, entry| gone.contains(&entry.owner)).collect();
    }

    /// Assesses an owner that has to acknowledge the revision `awaited`, and revokes its epoch if it has failed.
    fn check_owner(&mut self, round: &mut Round<'_>, node: &Node, awaited: u64, silent_since: Instant) -> OwnerStatus {
        let PlannerInputs { at: Moment { now, .. }, roster, grace, .. } = round.inputs;
        let Some(member) = roster.get(node) else {
            // Its Lease was deleted, but its last renewal still entitles it for up to a lease duration.
            self.silent_since.insert(node.clone(), silent_since);
            let gone_at = (silent_since + self.config.duration).max(grace.end_for(silent_since));
            return if round.is_due(gone_at) { OwnerStatus::Gone } else { OwnerStatus::Suspect };
        };
        let report = &member.report;

        if report.state == MemberState::Revoked {
            // After an API outage, its successors need time to report that they serve its ARP addresses. That they have
            // renewed proves nothing, because the write may date from before their takeover.
            let may_be_replaced = self.probes && report.group.is_some();
            let is_gone = !may_be_replaced || round.is_due(grace.end_for(member.changed));
            return if is_gone { OwnerStatus::Gone } else { OwnerStatus::Suspect };
        }

        if report.progress.is_absent && member.is_alive(now) {
            // It has returned from a failure. After an API outage, its successors need time to report.
            self.silent_since.insert(node.clone(), silent_since);
            return if round.is_due(grace.end_for(silent_since)) { OwnerStatus::Alive } else { OwnerStatus::Suspect };
        }

        let has_failed = if report.state == MemberState::Idle && report.progress.applied < awaited {
            // An idle member renews rarely, so its failure shows first in a missing acknowledgement.
            self.silent_since.insert(node.clone(), silent_since);
            round.is_due(silent_since + self.config.retry_period)
        } else {
            now >= member.expires_at()
        };
        if has_failed && round.is_due(grace.end_for(member.changed)) {
            round.decision.revoke.push(node.clone());
        }
        if has_failed || !member.is_alive(now) { OwnerStatus::Suspect } else { OwnerStatus::Alive }
    }

    /// Whether every node that may be serving addresses follows this plan.
    pub(super) fn has_passed_barrier(&self, round: &mut Round<'_>) -> bool {
        let inputs = round.inputs;
        let barrier = round.decision.plan.barrier;
        let is_behind =
            |member: &Member| member.report.state == MemberState::Active && member.report.progress.applied < barrier;
        let behind: Vec<_> = inputs.roster.iter().filter(|(_, member)| is_behind(member)).collect();
        for (node, member) in &behind {
            if inputs.at.now >= member.expires_at() && round.is_due(inputs.grace.end_for(member.changed)) {
                round.decision.revoke.push((*node).clone());
            }
        }

        if behind.is_empty() && barrier < round.revision {
            round.decision.plan.barrier = 0;
        }
        behind.is_empty()
    }
}
