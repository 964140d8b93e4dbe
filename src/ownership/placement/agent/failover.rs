//! The agent's side of early takeover and holdover.

use std::net::IpAddr;
use std::sync::Arc;

use super::super::eligibility::Candidate;
use super::super::plan::Node;
use super::super::planner::SMALL_CLUSTER;
use super::super::report::{MemberState, Profile};
use super::super::roster::Member;
use super::super::succession::{
    Addresses, Assigner, CellReport, FormerPeers, Interim, TakeoverInputs, candidates, requested_cell,
};
use super::{Agent, AgentInputs, WatchScope};
use crate::base::keyed::Map;
use crate::base::time::Instant;
use crate::base::vip::{Grant, Leftovers, Rank, Role, RoleGrant, Tenure};
use crate::ownership::liveness::{AnnounceMode, Evidence, Extension, Interest, Protection};
use crate::ownership::session::{Announcement, FenceStep};

/// The number of this node's addresses by which candidates for its successors are ranked.
const SAMPLE_SIZE: usize = 32;

const KEEP_LEFTOVERS: RoleGrant = RoleGrant::Uniform(Grant::Withdraw(Leftovers::Keep));
const REMOVE_LEFTOVERS: RoleGrant = RoleGrant::Uniform(Grant::Withdraw(Leftovers::Remove));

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
        self.membership.session_mut().update_absence(now, is_reported_replaced);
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
        if self.listed.is_some() {
            let others = self.roster.alive(now).filter(|(node, _)| ***node != *self.settings.node);
            self.recoveries.join(now, others.map(|(_, member)| &member.report.profile));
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
        self.update_cell(now);
    }

    /// Ranks the candidates for this node's successors, and updates the addresses that it serves for failed owners.
    pub(super) fn evaluate_failover(&mut self, now: Instant, inputs: &AgentInputs<'_>, profile: &Profile) {
        self.remember_peers(now);
        self.choose_candidates(inputs, profile);

        let addresses = Addresses {
            entries: self.plan().map(|plan| plan.entries.clone()).unwrap_or_default(),
            demands: inputs.demands.clone(),
            duties: self.duties().clone(),
        };
        let takeover = TakeoverInputs {
            node: &self.settings.node,
            profile,
            roster: &self.roster,
            inventory: inputs.inventory,
            addresses,
            is_entitled: !self.is_late(now),
        };
        self.succession.update(now, takeover);
    }

    /// The records that a node watches in a large cluster, unless it is the coordinator.
    pub(super) fn follower_scope(&self) -> WatchScope {
        self.membership.cell().map_or(WatchScope::Broadcast, WatchScope::Cell)
    }

    /// Joins the cell that the coordinator asks for and, as the coordinator, assigns the cells.
    fn update_cell(&mut self, now: Instant) {
        // Until the plan is known, a restarted process stays in the cell of the previous one.
        let is_large = self.plan().map_or(self.membership.cell().is_some(), |plan| plan.is_large);
        if !is_large {
            self.succession.assigner = Assigner::default();
            self.membership.set_cell(None);
            return;
        }

        // After an outage all members look dead until they have renewed.
        let is_liveness_known = self.listed == Some(WatchScope::All) && !self.was_failing && now >= self.grace.until();
        if !self.is_coordinator {
            self.succession.assigner = Assigner::default();
        } else if is_liveness_known {
            self.succession.assigner.update(now, self.settings.lease.retry_period, &self.roster);
        }

        // The coordinator receives every member's renewals, and must not search them all each time.
        let requested = if self.is_coordinator {
            self.succession.assigner.move_of(&self.settings.node)
        } else {
            requested_cell(now, &self.settings.node, &self.roster)
        };
        let id = requested.or(self.membership.cell());
        if id != self.membership.cell() {
            self.is_dirty = true;
        }
        self.membership.set_cell(Some(CellReport { id, moves: self.succession.assigner.moves() }));
    }

    /// Notes which processes have left this node's watch. With the whole cluster in view, none that still runs does.
    fn remember_peers(&mut self, now: Instant) {
        let is_large = self.plan().is_some_and(|plan| plan.is_large);
        if !is_large || self.is_coordinator {
            self.succession.former_peers = FormerPeers::default();
            return;
        }
        let peers = self.roster.iter().filter_map(|(_, member)| member.report.contact.as_ref());
        self.succession.former_peers.update(now, now + self.settings.lease.duration, peers);
    }

    /// Passes the members that could succeed this node to the session, best first.
    fn choose_candidates(&mut self, inputs: &AgentInputs<'_>, profile: &Profile) {
        let own = self.duties().keys().filter_map(|address| inputs.demands.get(address));
        let sample: Vec<_> = own.flat_map(|demands| demands.iter()).take(SAMPLE_SIZE).collect();
        let count_servable = |name: &str, profile: &Profile| {
            let candidate = Candidate { name, profile, labels: inputs.inventory.get(name).map(|node| &node.labels) };
            sample.iter().filter(|demand| candidate.obstacle(demand, || false).is_none()).count()
        };

        let node = &self.settings.node;
        let mut ranked = Vec::new();
        // The coordinator prefers its cell too, which goes on watching it after it has lost that role.
        if let Some(cell) = self.membership.cell()
            && !sample.is_empty()
        {
            let members = self.roster.iter().filter(|(_, member)| member.report.cell() == Some(cell));
            ranked = candidates(node, profile, members, count_servable);
        }

        // During an API outage, holdover needs successors in a cluster of any size.
        self.is_unmonitored = ranked.is_empty() && self.would_overload_coordinator() && !self.was_failing;
        if ranked.is_empty() && !sample.is_empty() && !self.is_unmonitored {
            ranked = candidates(node, profile, self.roster.iter(), count_servable);
        }
        self.membership.session_mut().set_candidates(ranked);
    }

    /// In a large cluster an owner without a cell knows only the coordinator. That cannot monitor every node all the
    /// time, and its failure must not fence all routes.
    fn would_overload_coordinator(&self) -> bool {
        let Some(plan) = self.plan() else { return false };
        let has_many_owners = plan.epochs.len() > SMALL_CLUSTER;
        plan.is_large && !self.is_coordinator && (has_many_owners || self.settings.announce_mode != AnnounceMode::Arp)
    }

    /// The other members, and the groups that they have named.
    pub(crate) fn directory(&self) -> Interest {
        let mut interest = Interest { replaced: self.succession.replaced_keys(&self.roster), ..Interest::default() };
        interest.peers.extend(self.succession.former_peers.contacts().cloned());
        for (node, Member { report, .. }) in self.roster.iter() {
            if **node == *self.settings.node {
                continue;
            }
            interest.peers.extend(report.contact.clone());
            if report.state == MemberState::Active {
                interest.groups.extend(report.group.clone());
            }
        }
        interest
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
            format!(
                "with more than {SMALL_CLUSTER} nodes, successors come from this node's cell, and it has none with an \
                 available node"
            )
        });
        Some(self.membership.session().protection(is_unleased || is_replacing, obstacle))
    }

    /// The addresses that this node serves in place of a failed owner.
    pub(crate) const fn interim(&self) -> &Map<IpAddr, Interim> {
        self.succession.interim()
    }

    /// The failed owners whose addresses this node serves.
    pub(crate) fn replaced(&self) -> impl Iterator<Item = &Node> {
        self.succession.replaced()
    }

    /// Whether this node has evidence that allows it to revoke the member's epoch before it expires.
    pub(crate) fn has_failed(&self, node: &str) -> bool {
        self.succession.failed().any(|failed| **failed == *node)
    }

    /// The grant for all addresses with this role. `standby` is the grant for standby routes, if they apply.
    pub(crate) fn role_grant(&self, now: Instant, role: Role, standby: Option<Grant>) -> RoleGrant {
        match role {
            Role::Serve { tenure, limit } => self.owner_grant(now, tenure, limit),
            Role::Interim { is_defended } => self.interim_grant(now, is_defended),
            Role::Await => KEEP_LEFTOVERS,
            Role::Standby => standby.map_or(REMOVE_LEFTOVERS, RoleGrant::Uniform),
            Role::Idle => REMOVE_LEFTOVERS,
        }
    }

    /// The grant for addresses that the plan gives to this node.
    fn owner_grant(&self, now: Instant, tenure: Tenure, limit: Option<Instant>) -> RoleGrant {
        if tenure == Tenure::Ending && self.membership.session().evidence().outage().is_some() {
            // This node would not receive its successor's announcement, and would answer beside it if the path
            // recovered.
            return REMOVE_LEFTOVERS;
        }

        let holdover_prepend = FenceStep::new(self.settings.fence).holdover(tenure);
        let announcement = Announcement { tenure, holdover_prepend, limit };
        self.membership.session().role_grant(now, &announcement).unwrap_or(KEEP_LEFTOVERS)
    }

    /// The grant for addresses that this node serves in place of a failed owner. Once the API works, an address is
    /// yielded to whichever node announces it.
    fn interim_grant(&self, now: Instant, is_defended: bool) -> RoleGrant {
        let Some(Extension { until, .. }) = self.succession.extension(now) else { return REMOVE_LEFTOVERS };
        let is_store_failing = self.membership.session().store().is_failing(now);
        let tenure = if is_defended && is_store_failing { Tenure::Settled } else { Tenure::Holdover };
        // Like holdover, this rests on no Lease.
        RoleGrant::Own { until, tenure, rank: Rank::Worst { prepend: 0 } }
    }

    pub(crate) fn failover_deadline(&self, now: Instant) -> Option<Instant> {
        self.membership.session().deadline(now).into_iter().chain(self.succession.deadline(now)).min()
    }
}
