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
use super::super::roster::Member;
use super::super::succession::{Interim, TakeoverInputs, candidates};
use super::{Agent, AgentInputs};
use crate::base::time::{Instant, Until};
use crate::base::vip::{Leftovers, Mandate, Tenure};
use crate::ownership::election::fence::{DEFAULT_STEP, standby_prepend};
use crate::ownership::election::{fenced, last_choice};
use crate::ownership::liveness::{Evidence, Extension, Interest, Medium, Protection};

/// The number of this node's addresses by which candidates for its successors are ranked.
const SAMPLE: usize = 32;

impl Agent {
    pub(crate) fn set_evidence(&mut self, now: Instant, evidence: Arc<Evidence>) {
        let before = self.membership.until();
        self.membership.guard.set_evidence(now, evidence);
        self.update_absence(now);
        self.is_dirty |= before != self.membership.until();
    }

    /// Decides whether this node must stay silent, because a successor may serve its addresses.
    pub(crate) fn update_absence(&mut self, now: Instant) {
        let reports_this_node =
            |(_, member): (_, &Member)| member.report.progress.replaces.contains(&self.settings.node);
        let is_reported_replaced = self.membership.is_absent() && self.roster.alive(now).any(reports_this_node);
        self.membership.update_absence(now, is_reported_replaced);
        if self.membership.is_absent() != self.progress.is_absent {
            self.is_dirty = true;
        }
    }

    /// Whether an owner that this node monitors needs it to know if the API works.
    pub(crate) fn is_needed_by_owner(&self) -> bool {
        let evidence = self.membership.guard.evidence();
        evidence.is_store_doubted || !evidence.silent.is_empty() || !self.succession.interim().is_empty()
    }

    /// Whether no other node is known that could take over.
    fn is_alone(&self) -> bool {
        let mut others = self.roster.iter().filter(|(node, _)| ***node != *self.settings.node);
        self.knows_members && others.all(|(_, member)| member.report.state == MemberState::Revoked)
    }

    /// Extends this node's ownership and checks on the owners that it monitors.
    pub(crate) fn update_failover(&mut self, now: Instant) {
        let Some(medium) = self.settings.strategy.map(|_| self.settings.medium) else { return };
        // Routers may prefer a stale route, and no node would notice.
        let is_safe = medium == Medium::Arp || self.is_alone() || self.membership.guard.is_outage_shared();
        if self.settings.has_holdover && is_safe {
            self.membership.hold_over(now);
        }
        self.update_absence(now);
        let lifetime = (self.settings.has_holdover && medium == Medium::Arp).then_some(self.settings.lease.duration);
        let known = (self.membership.guard.evidence(), &self.membership.store);
        self.is_dirty |= self.succession.assess(now, known, &self.roster, lifetime);
        self.is_dirty |= std::mem::replace(&mut self.was_failing, known.1.is_failing(now)) != self.was_failing;
        if self.succession.has_vacancy() {
            self.grace.note_outage(now);
        }
    }

    /// Ranks the candidates for this node's successors, and updates the addresses that it serves for failed owners.
    pub(crate) fn evaluate_failover(&mut self, now: Instant, inputs: &AgentInputs<'_>, profile: &Profile) {
        let (node, plan) =
            (self.settings.node.as_str(), self.plan.as_ref().filter(|_| self.mode == super::PlacementMode::Placed));
        let own = inputs.demands.iter().filter(|demand| self.duties.all().contains_key(&demand.address));
        let sample: Vec<_> = own.take(SAMPLE).collect();
        let can_serve = |name: &str, profile: &Profile| {
            let candidate = Candidate { name, profile, labels: inputs.inventory.get(name).map(|node| &node.labels) };
            sample.iter().filter(|demand| candidate.obstacle(demand, || false).is_none()).count()
        };
        // In a large cluster an owner knows only the coordinator. That cannot monitor every node all the time, and its
        // failure must not fence all routes.
        let is_large = plan.is_some_and(|plan| plan.is_large) && !self.is_coordinator;
        let has_many_owners = plan.is_some_and(|plan| plan.epochs.len() > SMALL_CLUSTER);
        let is_crowded = is_large && (has_many_owners || self.settings.medium != Medium::Arp);
        self.is_unmonitored = is_crowded && !self.was_failing;
        let is_monitored = !sample.is_empty() && !self.is_unmonitored;
        let ranked = if is_monitored { candidates((node, profile), &self.roster, can_serve) } else { Vec::new() };
        let has_time = !self.is_late(now);
        let is_entitled = &|address| has_time && self.duties.all().contains_key(&address);
        let (roster, demands, inventory) = (&self.roster, inputs.demands, inputs.inventory);
        self.succession.update(now, &TakeoverInputs { node, profile, plan, roster, demands, inventory, is_entitled });
        self.membership.guard.set_candidates(ranked);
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
        // A store that rejects requests is reachable.
        let is_store_failing = self.membership.store.is_failing(now) && !self.is_denied();
        Interest { targets: self.membership.guard.targets(), is_store_failing, ..Interest::default() }
    }

    /// `None` if this node serves nothing.
    pub(crate) fn protection(&self, now: Instant) -> Option<Protection> {
        let is_unleased = !self.duties().is_empty() && self.extension(now).is_some_and(|it| it.is_unleased);
        let mut protection = self.membership.guard.protection(is_unleased || !self.interim().is_empty());
        if let Some(reason) = protection.reason.as_mut().filter(|_| self.is_unmonitored) {
            *reason = format!(
                "with more than {SMALL_CLUSTER} nodes, only the coordinator and a few ARP owners have successors"
            );
        }
        (!self.duties().is_empty() || !self.interim().is_empty()).then_some(protection)
    }

    pub(crate) fn extension(&self, now: Instant) -> Option<Extension> {
        self.membership.extension(now).filter(|_| self.settings.has_holdover)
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

    /// Whether routers may still have a failed predecessor's route, which would beat the worst preference. This term's
    /// own preference beats it, and still loses to that of any later term.
    fn has_stale_rival(&self, now: Instant, duty: Duty) -> bool {
        let stale_until = duty.since + Duration::from_secs(self.profile.stale_seconds);
        self.settings.medium == Medium::Bgp && duty.tenure == Tenure::Settled && now < stale_until
    }

    /// The mandate for an address that the plan gives to this node.
    pub(crate) fn mandate(&self, now: Instant, duty: Duty) -> Mandate {
        let Duty { term, prepend, tenure, limit, .. } = duty;
        let speak = |until: Instant, tenure, preference| {
            let until = Until::At(limit.map_or(until, |limit| limit.min(until)));
            Mandate::Speak { until, term: Some(term), tenure, preference }
        };
        if tenure == Tenure::Ending && self.membership.guard.evidence().outage().is_some() {
            // This node would not hear its successor, and would answer beside it if the path recovered.
            return Mandate::Silent(Leftovers::Remove);
        }
        // An address that no node has served yet may belong to another host.
        match (self.extension(now).filter(|_| tenure != Tenure::First), self.membership.until()) {
            (Some(Extension { until, is_unleased: true }), _) if !self.has_stale_rival(now, duty) => {
                let step = self.settings.fence.filter(|step| *step > 0);
                let mut prepend = standby_prepend(step);
                // If the outage has interrupted a move, the successor may be in holdover too, and its route must win.
                if tenure == Tenure::Ending {
                    prepend = prepend.saturating_add(step.unwrap_or(DEFAULT_STEP));
                }
                let tenure = if self.settings.medium.uses_arp() { Tenure::Ending } else { tenure };
                speak(until, tenure, last_choice(prepend))
            }
            (Some(Extension { until, .. }), _) | (None, Some(until)) => speak(until, tenure, fenced(term, prepend)),
            (None, None) => Mandate::Silent(Leftovers::Keep),
        }
    }

    /// The mandate for an address that this node serves in place of a failed owner. Once the API works, the address is
    /// yielded to whichever node announces it.
    pub(crate) fn interim_mandate(&self, now: Instant, term: u64, is_defended: bool) -> Mandate {
        let Some(Extension { until, .. }) = self.succession.extension(now) else {
            return Mandate::Silent(Leftovers::Remove);
        };
        let tenure =
            if is_defended && self.membership.store.is_failing(now) { Tenure::Settled } else { Tenure::Ending };
        // Like holdover, this rests on no Lease.
        Mandate::Speak { until: Until::At(until), term: Some(term), tenure, preference: last_choice(0) }
    }

    pub(crate) fn failover_deadline(&self, now: Instant) -> Option<Instant> {
        self.membership.failover_deadline(now).into_iter().chain(self.succession.deadline(now)).min()
    }
}
