//! Finds the owners that have failed, and revokes their epochs.
//!
//! An address is reassigned only after its owner's epoch has ended, or the owner could serve beside the next one. Until
//! then a failing owner is a *suspect*, and keeps its entries. After an API outage every deadline is postponed by a
//! grace period, because the other nodes may have been unable to renew too.

use std::collections::BTreeSet;

use super::super::plan::{NO_BARRIER, Node};
use super::super::report::{Impairment, MemberState};
use super::super::roster::Member;
use super::{Planner, PlannerInputs, Round};
use crate::election::elector::Moment;
use vipcast_base::time::Instant;

/// What the coordinator concludes about an owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OwnerStatus {
    /// It renews its member Lease on time.
    Alive,
    /// It may have failed, and may still serve its addresses.
    Suspect,
    /// Its epoch has ended, so its addresses can be reassigned.
    Gone,
}

impl Planner {
    /// Finds the owners that have failed, and those whose epoch has ended.
    pub(super) fn check_owners(&mut self, round: &mut Round<'_>) {
        let owner_usage = self.cache.ledger.usage_by_node().iter().filter(|(_, usage)| usage.owned_count > 0);
        let owners: Vec<Node> = owner_usage.map(|(node, _)| node.clone()).collect();

        // A timer continues only if the checks below find its cause again and put it back.
        let now = round.inputs.at.now;
        let previous_silent_since = std::mem::take(&mut self.silent_since);
        for node in owners {
            let silent_since = previous_silent_since.get(&node).copied().unwrap_or(now);
            let status = self.check_owner(round, &node, silent_since);
            if status != OwnerStatus::Alive {
                round.statuses.insert(node, status);
            }
        }
    }

    /// Assesses an owner, and revokes its epoch if it has failed. `silent_since` is the start of its timer, which is
    /// kept only if the owner is missing, possibly absent, or idle with an unacknowledged change.
    fn check_owner(&mut self, round: &mut Round<'_>, node: &Node, silent_since: Instant) -> OwnerStatus {
        let PlannerInputs { at: Moment { now, .. }, roster, grace, .. } = round.inputs;
        let Some(member) = roster.get(node) else {
            // Its Lease was deleted, but its last renewal still entitles it for up to a lease duration.
            self.silent_since.insert(node.clone(), silent_since);
            let expires_at = silent_since + self.config.duration;
            let gone_at = grace.end_for(silent_since).map_or(expires_at, |grace_end| grace_end.max(expires_at));
            let is_gone = round.poll_deadline(gone_at);
            return if is_gone { OwnerStatus::Gone } else { OwnerStatus::Suspect };
        };
        let report = &member.report;
        let had_successors = report.group.is_some();
        let may_be_replaced = self.uses_arp && had_successors;

        if report.state == MemberState::Revoked {
            if !may_be_replaced {
                return OwnerStatus::Gone;
            }
            // After an API outage, its successors need time to report that they serve its ARP addresses. That they have
            // renewed proves nothing, because the write may date from before their takeover.
            return status_after_grace(round, member.changed_at, OwnerStatus::Gone);
        }

        // The report of a lost link may have waited out an API outage, and so precede the absence.
        let is_disconnected = report.profile.impairments.contains(&Impairment::Disconnected);
        let may_be_absent = report.progress.is_absent || (may_be_replaced && is_disconnected);
        if may_be_absent && member.is_alive(now) {
            // It has returned from a failure, and serves nothing until it knows whether a successor has taken its
            // addresses. After an API outage, its successors need time to report that.
            self.silent_since.insert(node.clone(), silent_since);
            return status_after_grace(round, silent_since, OwnerStatus::Alive);
        }

        let is_unacknowledged = report.progress.applied < self.awaited_revision(node);
        let has_failed = if report.state == MemberState::Idle && is_unacknowledged {
            // An idle member renews rarely, so its failure shows first in a missing acknowledgement.
            self.silent_since.insert(node.clone(), silent_since);
            round.poll_deadline(silent_since + self.config.retry_period)
        } else {
            now >= member.expires_at()
        };
        if has_failed {
            revoke_after_grace(round, node, member);
        }
        // A Lease that was listed with an old timestamp has not expired here yet, but its process may be long gone.
        if has_failed || !member.is_alive(now) { OwnerStatus::Suspect } else { OwnerStatus::Alive }
    }

    /// The last revision that the owner has to acknowledge, or zero.
    fn awaited_revision(&self, owner: &Node) -> u64 {
        let usage = self.cache.ledger.usage_by_node().get(owner);
        usage.and_then(|usage| usage.awaited_revisions.last()).unwrap_or_default()
    }

    /// Returns whether every node that may be serving addresses follows this plan, and then clears the barrier. It
    /// revokes the nodes that never will.
    ///
    /// A plan that replaces a lost one has a *barrier*: a revision that all active members must acknowledge before any
    /// address is placed, because they may still follow the lost plan.
    pub(super) fn poll_barrier(&mut self, round: &mut Round<'_>) -> bool {
        let inputs = round.inputs;
        let barrier = round.barrier;
        let mut lagging_members = BTreeSet::new();
        for (node, member) in inputs.roster.iter() {
            if member.report.state != MemberState::Active || member.report.progress.applied >= barrier {
                continue;
            }
            lagging_members.insert(node.clone());
            // A failed member never acknowledges the barrier, so only a revocation ends the wait for it.
            if inputs.at.now >= member.expires_at() {
                revoke_after_grace(round, node, member);
            }
        }

        // Deleting a member Lease is no acknowledgement: the node may still follow the lost plan.
        if self.behind_barrier.iter().any(|node| inputs.roster.get(node).is_none()) {
            self.await_missing_owner(inputs.at.now);
        }
        self.behind_barrier = lagging_members;
        let have_missing_members_expired = match self.missing_member_until {
            Some(until) if barrier != NO_BARRIER => round.poll_deadline(until),
            Some(_) | None => true,
        };

        let has_passed = self.behind_barrier.is_empty() && have_missing_members_expired;
        // A barrier that this round has raised is stored first. A later round clears it.
        if has_passed && barrier < round.revision {
            round.barrier = NO_BARRIER;
        }
        has_passed
    }
}

/// Returns whether a member that has been silent since this time has no grace period left. If some is left, schedules a
/// round for the end of that period.
fn poll_grace(round: &mut Round<'_>, silent_since: Instant) -> bool {
    match round.inputs.grace.end_for(silent_since) {
        Some(end) => round.poll_deadline(end),
        None => true,
    }
}

/// The status of an owner that is suspect during its grace period, and has the status `afterwards` from then on.
fn status_after_grace(round: &mut Round<'_>, silent_since: Instant, afterwards: OwnerStatus) -> OwnerStatus {
    let is_over = poll_grace(round, silent_since);
    if is_over { afterwards } else { OwnerStatus::Suspect }
}

/// Revokes the epoch of a failed member, unless it may only have been kept from renewing by an API outage.
fn revoke_after_grace(round: &mut Round<'_>, node: &Node, member: &Member) {
    let revocation_at = round.inputs.grace.revocation_at(member.changed_at);
    let is_grace_over = revocation_at.is_none_or(|at| round.poll_deadline(at));
    if is_grace_over {
        round.revoke.push(node.clone());
    }
}
