//! Finds the owners that have failed, and revokes their epochs.

use super::super::plan::Node;
use super::super::report::MemberState;
use super::super::roster::Member;
use super::super::storage::Form;
use super::{Planner, PlannerInputs, Round};
use crate::base::time::Instant;
use crate::ownership::election::elector::Moment;

/// What the coordinator concludes about an owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OwnerStatus {
    Alive,
    /// It may have failed, and may still serve its addresses.
    Suspect,
    /// It cannot read the plan, so its acknowledgements mean nothing, and its host may still have its addresses.
    Uninformed,
    /// Its epoch has ended, so its addresses can be reassigned.
    Gone,
}

impl Planner {
    /// Finds the owners that have failed, and those whose epoch has ended.
    pub(super) fn check_owners(&mut self, round: &mut Round<'_>) {
        // Each owner, with the last revision that it has to acknowledge.
        let accounts = self.cache.ledger.accounts().iter().filter(|(_, account)| account.owned > 0);
        let owners: Vec<(Node, u64)> =
            accounts.map(|(node, account)| (node.clone(), account.awaited.last().unwrap_or_default())).collect();

        // A timer continues only if the checks below find its cause again and put it back.
        let silent_before = std::mem::take(&mut self.silent_since);
        let uninformed_before = std::mem::take(&mut self.uninformed_since);
        for (node, awaited) in owners {
            let silent_since = silent_before.get(&node).copied().unwrap_or(round.inputs.at.now);
            let mut status = self.check_owner(round, &node, awaited, silent_since);
            let uninformed_since = uninformed_before.get(&node).copied().unwrap_or(round.inputs.at.now);
            if status != OwnerStatus::Gone && self.is_uninformed(round, &node, uninformed_since) {
                status = OwnerStatus::Uninformed;
            }
            if status != OwnerStatus::Alive {
                round.statuses.insert(node, status);
            }
        }
    }

    /// Whether an older release has replaced the owner's process too recently. It serves nothing under a sharded plan,
    /// but the addresses of its predecessor stay bound for up to a lease duration.
    fn is_uninformed(&mut self, round: &mut Round<'_>, node: &Node, since: Instant) -> bool {
        let Some(Member { report, .. }) = round.inputs.roster.get(node) else { return false };
        if report.profile.reads_shards || report.state == MemberState::Revoked || round.inputs.form == Form::Whole {
            return false;
        }
        self.uninformed_since.insert(node.clone(), since);
        !round.poll_timer(since + self.config.duration)
    }

    /// Assesses an owner that has to acknowledge the revision `awaited`, and revokes its epoch if it has failed.
    fn check_owner(&mut self, round: &mut Round<'_>, node: &Node, awaited: u64, silent_since: Instant) -> OwnerStatus {
        let PlannerInputs { at: Moment { now, .. }, roster, grace, .. } = round.inputs;
        let Some(member) = roster.get(node) else {
            // Its Lease was deleted, but its last renewal still entitles it for up to a lease duration.
            self.silent_since.insert(node.clone(), silent_since);
            let gone_at = (silent_since + self.config.duration).max(grace.end_for(silent_since));
            return if round.poll_timer(gone_at) { OwnerStatus::Gone } else { OwnerStatus::Suspect };
        };
        let report = &member.report;

        if report.state == MemberState::Revoked {
            // After an API outage, its successors need time to report that they serve its ARP addresses. That they have
            // renewed proves nothing, because the write may date from before their takeover.
            let may_be_replaced = self.probes && report.group.is_some();
            let is_gone = !may_be_replaced || round.poll_timer(grace.end_for(member.changed));
            return if is_gone { OwnerStatus::Gone } else { OwnerStatus::Suspect };
        }

        if report.progress.is_absent && member.is_alive(now) {
            // It has returned from a failure. After an API outage, its successors need time to report.
            self.silent_since.insert(node.clone(), silent_since);
            let is_grace_over = round.poll_timer(grace.end_for(silent_since));
            return if is_grace_over { OwnerStatus::Alive } else { OwnerStatus::Suspect };
        }

        let has_failed = if report.state == MemberState::Idle && report.progress.applied < awaited {
            // An idle member renews rarely, so its failure shows first in a missing acknowledgement.
            self.silent_since.insert(node.clone(), silent_since);
            round.poll_timer(silent_since + self.config.retry_period)
        } else {
            now >= member.expires_at()
        };
        if has_failed && round.poll_timer(grace.end_for(member.changed)) {
            round.revoke.push(node.clone());
        }
        if has_failed || !member.is_alive(now) { OwnerStatus::Suspect } else { OwnerStatus::Alive }
    }

    /// Whether every node that may be serving addresses follows this plan.
    pub(super) fn has_passed_barrier(&mut self, round: &mut Round<'_>) -> bool {
        let inputs = round.inputs;
        let barrier = round.barrier;
        let is_behind =
            |member: &Member| member.report.state == MemberState::Active && member.report.progress.applied < barrier;
        let behind: Vec<_> = inputs.roster.iter().filter(|(_, member)| is_behind(member)).collect();

        // A failed member never acknowledges the barrier, so only a revocation ends the wait for it.
        for (node, member) in &behind {
            if inputs.at.now >= member.expires_at() && round.poll_timer(inputs.grace.end_for(member.changed)) {
                round.revoke.push((*node).clone());
            }
        }

        // Deleting a member Lease is no acknowledgement: the node may still follow the lost plan.
        if self.behind.iter().any(|node| inputs.roster.get(node).is_none()) {
            self.await_missing_owner(inputs.at.now);
        }
        self.behind = behind.iter().map(|(node, _)| (*node).clone()).collect();
        let awaits_missing = barrier > 0 && self.missing_until.is_some_and(|until| !round.poll_timer(until));

        let has_passed = behind.is_empty() && !awaits_missing;
        // A barrier that this round has raised is stored first. A later round clears it.
        if has_passed && barrier < round.revision {
            round.barrier = 0;
        }
        has_passed
    }
}
