//! The agent's side of early takeover and holdover.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use super::super::duties::Duty;
use super::super::eligibility::Candidate;
use super::super::plan::Node;
use super::super::planner::SMALL_CLUSTER;
use super::super::report::{MemberState, Profile};
use super::super::succession::{Interim, TakeoverInputs, candidates};
use super::{Agent, AgentInputs, PlacementMode};
use crate::base::time::{Instant, Until};
use crate::base::vip::{Leftovers, Mandate, Tenure};
use crate::ownership::election::fence::{DEFAULT_STEP, standby_prepend};
use crate::ownership::liveness::{AnnounceMode, Contact, Evidence, Extension, Interest, Protection};
use crate::ownership::session::{Announcement, worst_preference};

/// The number of this node's addresses by which candidates for its successors are ranked.
const SAMPLE: usize = 32;

impl Agent {
    pub(crate) fn set_evidence(&mut self, now: Instant, evidence: Arc<Evidence>) {
        let before = self.membership.until();
        self.membership.session_mut().set_evidence(now, evidence);
        self.update_absence(now);
        if before != self.membership.until() {
            self.is_dirty = true;
        }
    }

    /// Decides whether this node must stay silent, because a successor may serve its addresses.
    pub(crate) fn update_absence(&mut self, now: Instant) {
        let is_reported_replaced = self.membership.is_absent() && self.is_reported_replaced(now);
        self.membership.update_absence(now, is_reported_replaced);
        if self.membership.is_absent() != self.progress.is_absent {
            self.is_dirty = true;
        }
    }

    /// Whether a live member reports that it serves this node's addresses.
    pub(super) fn is_reported_replaced(&self, now: Instant) -> bool {
        self.roster.alive(now).any(|(_, member)| member.report.progress.replaces.contains(&self.settings.node))
    }

    /// Whether an owner that this node monitors needs it to know if the API works.
    pub(crate) fn is_needed_by_owner(&self) -> bool {
        let evidence = self.membership.session().evidence();
        evidence.is_store_doubted || !evidence.silent.is_empty() || !self.succession.interim().is_empty()
    }

    /// Whether no other node is known that could take over.
    fn is_alone(&self) -> bool {
        let mut others = self.roster.iter().filter(|(node, _)| ***node != *self.settings.node);
        self.knows_members && others.all(|(_, member)| member.report.state == MemberState::Revoked)
    }

    /// Extends this node's ownership and checks on the owners that it monitors.
    pub(super) fn update_failover(&mut self, now: Instant) {
        if self.settings.strategy.is_none() {
            return;
        }
        let is_alone = self.is_alone();
        self.membership.session_mut().hold_over(now, is_alone);
        self.update_absence(now);

        // Only ARP addresses are taken over without the lease store, because only their owner notices that.
        let may_replace = self.settings.has_holdover && self.settings.announce_mode == AnnounceMode::Arp;
        let lifetime = may_replace.then_some(self.settings.lease.duration);
        let session = self.membership.session();
        if self.succession.assess(now, session.evidence(), session.store(), &self.roster, lifetime) {
            self.is_dirty = true;
        }

        // Duties depend on whether the store works, so a change in either direction needs a new evaluation.
        let is_failing = session.store().is_failing(now);
        if is_failing != self.was_failing {
            self.was_failing = is_failing;
            self.is_dirty = true;
        }
        if self.succession.has_vacancy() {
            self.grace.note_outage(now);
        }
    }

    /// Ranks the candidates for this node's successors, and updates the addresses that it serves for failed owners.
    pub(super) fn evaluate_failover(&mut self, now: Instant, inputs: &AgentInputs<'_>, profile: &Profile) {
        // During an API outage, holdover needs successors in a cluster of any size.
        self.is_unmonitored = self.is_too_large_for_successors() && !self.was_failing;
        let candidates = self.successor_candidates(inputs, profile);
        self.membership.session_mut().set_candidates(candidates);

        let has_time = !self.is_late(now);
        let takeover = TakeoverInputs {
            node: &self.settings.node,
            profile,
            plan: if self.mode == PlacementMode::Placed { self.plan.as_ref() } else { None },
            roster: &self.roster,
            demands: inputs.demands,
            inventory: inputs.inventory,
            is_entitled: &|address| has_time && self.duties.all().contains_key(&address),
        };
        self.succession.update(now, &takeover);
    }

    /// In a large cluster an owner knows only the coordinator. That cannot monitor every node all the time, and its
    /// failure must not fence all routes.
    fn is_too_large_for_successors(&self) -> bool {
        let Some(plan) = self.plan() else { return false };
        let has_many_owners = plan.epochs.len() > SMALL_CLUSTER;
        plan.is_large && !self.is_coordinator && (has_many_owners || self.settings.announce_mode != AnnounceMode::Arp)
    }

    /// The members that could succeed this node, best first.
    fn successor_candidates(&self, inputs: &AgentInputs<'_>, profile: &Profile) -> Vec<Contact> {
        let own = inputs.demands.iter().filter(|demand| self.duties().contains_key(&demand.address));
        let sample: Vec<_> = own.take(SAMPLE).collect();
        if sample.is_empty() || self.is_unmonitored {
            return Vec::new();
        }

        candidates(&self.settings.node, profile, &self.roster, |name, profile| {
            let candidate = Candidate { name, profile, labels: inputs.inventory.get(name).map(|node| &node.labels) };
            sample.iter().filter(|demand| candidate.obstacle(demand, || false).is_none()).count()
        })
    }

    /// The other members, and the groups that they have named.
    pub(crate) fn directory(&self) -> Interest {
        let others = || self.roster.iter().map(|(_, one)| &one.report).filter(|one| one.node != self.settings.node);
        Interest {
            peers: others().filter_map(|one| one.contact.clone()).collect(),
            groups: others()
                .filter(|one| one.state == MemberState::Active)
                .filter_map(|one| one.group.clone())
                .collect(),
            replaced: self.succession.replaced_keys(&self.roster),
            ..Interest::default()
        }
    }

    /// This node's own heartbeats.
    pub(crate) fn interest(&self, now: Instant) -> Interest {
        let mut interest = self.membership.session().interest(now);
        // A store that rejects requests is reachable.
        if self.is_denied() {
            interest.is_store_failing = false;
        }
        interest
    }

    /// `None` if this node serves nothing.
    pub(crate) fn protection(&self, now: Instant) -> Option<Protection> {
        let is_replacing = !self.interim().is_empty();
        if self.duties().is_empty() && !is_replacing {
            return None;
        }

        let is_unleased = self.membership.extension(now).is_some_and(|extension| extension.is_unleased);
        let obstacle = self.is_unmonitored.then(|| {
            format!("with more than {SMALL_CLUSTER} nodes, only the coordinator and a few ARP owners have successors")
        });
        Some(self.membership.session().protection(is_unleased || is_replacing, obstacle))
    }

    /// The addresses that this node serves in place of a failed owner.
    pub(crate) const fn interim(&self) -> &BTreeMap<IpAddr, Interim> {
        self.succession.interim()
    }

    /// The failed owners whose addresses this node serves.
    pub(crate) fn replaced(&self) -> impl Iterator<Item = &Node> {
        self.succession.replaced().into_iter()
    }

    /// Whether this node has evidence that allows it to revoke the member's epoch before it expires.
    pub(crate) fn has_failed(&self, node: &str) -> bool {
        self.succession.failed().any(|failed| **failed == *node)
    }

    /// The mandate for an address that the plan gives to this node.
    pub(crate) fn mandate(&self, now: Instant, duty: Duty) -> Mandate {
        if duty.tenure == Tenure::Ending && self.membership.session().evidence().outage().is_some() {
            // This node would not receive its successor's announcement, and would answer beside it if the path recovered.
            return Mandate::Silent(Leftovers::Remove);
        }

        let announcement = Announcement {
            term: duty.term,
            tenure: duty.tenure,
            prepend: duty.prepend,
            holdover_prepend: self.holdover_prepend(duty.tenure),
            stale_until: Some(duty.since + Duration::from_secs(self.profile.stale_seconds)),
            limit: duty.limit,
        };
        self.membership.mandate(now, &announcement).unwrap_or(Mandate::Silent(Leftovers::Keep))
    }

    /// The prepend count of a route that the member Lease no longer protects.
    fn holdover_prepend(&self, tenure: Tenure) -> u8 {
        let step = self.settings.fence.filter(|step| *step > 0);
        let prepend = standby_prepend(step);
        // If the outage has interrupted a move, the successor may be in holdover too, and its route must win.
        if tenure == Tenure::Ending { prepend.saturating_add(step.unwrap_or(DEFAULT_STEP)) } else { prepend }
    }

    /// The mandate for an address that this node serves in place of a failed owner. Once the API works, the address is
    /// yielded to whichever node announces it.
    pub(crate) fn interim_mandate(&self, now: Instant, term: u64, is_defended: bool) -> Mandate {
        let Some(Extension { until, .. }) = self.succession.extension(now) else {
            return Mandate::Silent(Leftovers::Remove);
        };
        let is_store_failing = self.membership.session().store().is_failing(now);
        let tenure = if is_defended && is_store_failing { Tenure::Settled } else { Tenure::Ending };
        // Like holdover, this rests on no Lease.
        Mandate::Speak { until: Until::At(until), term: Some(term), tenure, preference: worst_preference(0) }
    }

    pub(crate) fn failover_deadline(&self, now: Instant) -> Option<Instant> {
        self.membership.failover_deadline(now).into_iter().chain(self.succession.deadline(now)).min()
    }
}
