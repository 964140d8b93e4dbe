//! The agent's side of early takeover and holdover. See docs/design/failover.md.
//!
//! An owner sends heartbeats to its *successors*, and keeps serving through an API outage (holdover). As a successor,
//! the node passes the failure detector's [`Evidence`] to `succession`, which decides when to take over. The
//! [`Interest`]s tell the detector with which processes to exchange heartbeats.
//!
//! In a large cluster the successors come from the node's *cell*: a few members that watch each other's Leases. The
//! coordinator assigns the cells, and each member states its own in its Lease.
//!
//! During an *absence* this node serves nothing, because a successor may have taken its addresses in an API outage.
//! `ownership::session` has the rules.

use std::net::IpAddr;
use std::sync::Arc;

use super::super::demand::Demand;
use super::super::eligibility::Candidate;
use super::super::plan::Node;
use super::super::planner::SMALL_CLUSTER;
use super::super::recovery::was_recently_disconnected;
use super::super::report::{MemberState, Profile, Report};
use super::super::roster::Member;
use super::super::succession::{
    AddressInputs, Assigner, CellReport, FormerPeers, Interim, TakeoverInputs, Tier, rank_candidates, requested_cell,
};
use super::{Agent, AgentInputs};
use crate::liveness::{AnnounceMode, Evidence, Interest, Protection};
use vipcast_base::keyed::Map;
use vipcast_base::time::Instant;

/// The number of this node's demands by which the candidates are ranked. It bounds the cost of an evaluation.
const SAMPLE_SIZE: usize = 32;

impl Agent {
    /// Applies the failure detector's evidence, which may end this node's entitlement. Returns whether it needs an
    /// evaluation.
    pub(super) fn apply_evidence(&mut self, now: Instant, evidence: Arc<Evidence>) -> bool {
        let previous_until = self.membership.until();
        let has_path_changed = evidence.is_path_lost != self.membership.session().evidence().is_path_lost;
        self.membership.session_mut().set_evidence(now, evidence);
        self.update_absence(now);
        has_path_changed || previous_until != self.membership.until()
    }

    /// Whether this node reaches nobody, while other nodes report the loss of their path. A process that starts while
    /// all links are dead finds no witness, so its health check cannot blame its own path. With BGP it has no session.
    pub(super) fn shares_path_loss(&self, now: Instant) -> bool {
        let evidence = self.membership.session().evidence();
        if !self.profile.uses_arp() || !evidence.is_path_lost || evidence.has_witness {
            return false;
        }
        // The failure of a single peer also silences the LAN of two nodes, if this one has no gateway.
        let others = self.view.roster.alive(now).filter(|(node, _)| !self.is_own_node(node));
        others.filter(|(_, member)| member.report.has_lost_path()).count() > 1
    }

    /// Whether this node has to keep renewing its Lease to find out if the API works. That is so while an owner reports
    /// that its requests fail, has stopped sending heartbeats, or has been replaced by this node.
    pub(super) fn is_needed_by_owner(&self) -> bool {
        let evidence = self.membership.session().evidence();
        let has_silent_owner = !evidence.silent.is_empty();
        let is_replacing = !self.succession.interim().is_empty();
        evidence.is_store_doubted || has_silent_owner || is_replacing
    }

    fn is_own_node(&self, node: &str) -> bool {
        node == self.settings.node
    }

    /// Whether no other node is known that could take over.
    fn is_alone(&self) -> bool {
        let mut others = self.view.roster.iter().filter(|(node, _)| !self.is_own_node(node));
        self.knows_all_members && others.all(|(_, member)| member.report.state == MemberState::Revoked)
    }

    /// Extends this node's ownership, checks on the owners that it monitors, and updates its cell. It runs on every
    /// poll, and does nothing without an election. Returns whether an evaluation is needed.
    pub(super) fn poll_failover(&mut self, now: Instant) -> bool {
        if self.settings.strategy.is_none() {
            return false;
        }

        // The first list shows whether this process has started during a fault that all nodes share.
        if self.view.listed_scope.is_some() {
            let own_node = self.settings.node.as_str();
            let others = self.view.roster.alive(now).filter(|(node, _)| node.as_ref() != own_node);
            self.recoveries.observe_first_list(now, others.map(|(_, member)| &member.report.profile));
        }

        if self.recoveries.has_startup_disconnection() && self.may_others_be_disconnected(now) {
            self.recoveries.share_startup_disconnection();
        }

        let is_alone = self.is_alone();
        self.membership.session_mut().hold_over(now, is_alone);
        self.update_absence(now);
        let is_absence_unreported = self.is_absent() != self.progress.is_absent;
        let have_owners_changed = self.assess_owners(now);

        // Duties depend on whether the store works, so a change in either direction needs a new evaluation.
        let is_failing = self.membership.session().store().is_failing(now);
        let has_api_changed = is_failing != self.was_api_failing;
        self.was_api_failing = is_failing;
        // An owner has failed while the API is down. Its successors need time to report their takeover afterwards.
        if self.succession.has_vacancy() {
            self.coordinator.note_outage(now);
        }
        // The watch and the candidates for successors depend on the cell.
        let has_new_cell = self.update_cell(now);
        is_absence_unreported || have_owners_changed || has_api_changed || has_new_cell
    }

    /// Whether the other nodes may lack a connection too, although the first list has not shown that. A fenced owner
    /// reports it late, and no node reports it during an API outage.
    fn may_others_be_disconnected(&self, now: Instant) -> bool {
        let others = self.view.roster.alive(now).filter(|(node, _)| !self.is_own_node(node));
        let profiles: Vec<&Profile> = others.map(|(_, member)| &member.report.profile).collect();
        // The fault of a single other node may be its own.
        let are_all_disconnected = profiles.len() > 1 && profiles.into_iter().all(was_recently_disconnected);
        are_all_disconnected || self.membership.has_started_in_outage()
    }

    /// Finds the monitored owners that have failed. Returns whether an evaluation is needed.
    fn assess_owners(&mut self, now: Instant) -> bool {
        // Only ARP addresses are taken over without the lease store, because only their owner notices that.
        let may_replace = self.settings.has_holdover && self.settings.announce_mode == AnnounceMode::Arp;
        let address_lifetime = if may_replace { Some(self.settings.lease.duration) } else { None };
        let session = self.membership.session();
        let needs_update =
            self.succession.assess(now, session.evidence(), session.store(), &self.view.roster, address_lifetime);
        for group in self.succession.failed().filter_map(|node| self.view.roster.get(node)?.report.group.as_ref()) {
            self.membership.session_mut().record_alarm(group);
        }
        needs_update
    }

    /// Learns from the false alarms in this node's cell, or in the whole of a small cluster.
    pub(super) fn adopt_patience(&mut self, now: Instant, report: &Report) {
        // A revocation repeats a report of any age.
        let is_current = report.state != MemberState::Revoked;
        let is_neighbor = !self.is_own_node(&report.node) && report.cell() == self.membership.cell();
        if is_current
            && is_neighbor
            && let Some(patience) = report.patience
        {
            self.membership.session_mut().adopt_patience(now, patience);
        }
    }

    /// Ranks the candidates for this node's successors, and updates the addresses that it serves for failed owners.
    pub(super) fn evaluate_failover(&mut self, now: Instant, inputs: &AgentInputs<'_>, profile: &Profile) {
        self.remember_peers(now, inputs);
        self.choose_candidates(inputs, profile);

        let addresses = AddressInputs {
            entries: self.plan().map(|plan| plan.entries.clone()).unwrap_or_default(),
            demands: inputs.demands.clone(),
            duties: self.duties().clone(),
        };
        let takeover = TakeoverInputs {
            node: &self.settings.node,
            profile,
            roster: &self.view.roster,
            inventory: inputs.inventory,
            addresses,
            is_entitled: !self.is_renewal_overdue(now),
        };
        self.succession.update(now, takeover);
    }

    /// Passes the members that could succeed this node to the session, best first, and sets `is_unmonitored`.
    fn choose_candidates(&mut self, inputs: &AgentInputs<'_>, profile: &Profile) {
        let own_demands = self.duties().keys().filter_map(|address| inputs.demands.get(address));
        let sample: Vec<_> = own_demands.flat_map(|demands| demands.iter()).take(SAMPLE_SIZE).collect();
        let count_servable = |name: &str, profile: &Profile| count_servable_demands(&sample, name, profile, inputs);

        // A node without addresses has candidates too, so that it can name successors with its first one.
        let is_owner = !sample.is_empty();
        let may_own = is_owner || profile.is_available();
        // During an API outage, holdover needs successors in a cluster of any size.
        let spares_coordinator = self.would_overload_coordinator(inputs) && !self.was_api_failing;
        // Without a usable cell, any member that the watch shows will do. In a large cluster that is the
        // coordinator, which only owners may burden.
        let is_large = self.plan().is_some_and(|plan| plan.is_large);
        let accepts_any = !spares_coordinator && (is_owner || (may_own && !is_large));

        let node = &self.settings.node;
        let cell = self.membership.cell();
        let mut candidates = Vec::new();
        for tier in [Tier::Available, Tier::StandIn] {
            // The coordinator prefers its cell too, which goes on watching it after it has lost that role.
            if candidates.is_empty() && may_own && cell.is_some() {
                let members = self.view.roster.iter().filter(|(_, member)| member.report.cell() == cell);
                candidates = rank_candidates(node, profile, tier, members, count_servable);
            }
            if candidates.is_empty() && accepts_any {
                candidates = rank_candidates(node, profile, tier, self.view.roster.iter(), count_servable);
            }
        }
        self.is_unmonitored = candidates.is_empty() && spares_coordinator;
        self.membership.session_mut().set_candidates(candidates);
    }

    /// Whether this node must not name the coordinator as its successor. In a large cluster an owner without a cell
    /// knows no other member.
    fn would_overload_coordinator(&self, inputs: &AgentInputs<'_>) -> bool {
        let Some(plan) = self.plan() else { return false };
        if !plan.is_large || inputs.term.is_some() {
            return false;
        }
        // The coordinator cannot monitor many nodes all the time, and its failure must not fence all routes.
        let has_many_owners = plan.epochs.len() > SMALL_CLUSTER;
        let advertises_routes = self.settings.announce_mode != AnnounceMode::Arp;
        has_many_owners || advertises_routes
    }

    /// Joins the cell that the coordinator asks for. Returns whether that is a new one.
    fn update_cell(&mut self, now: Instant) -> bool {
        // Until the plan is known, a restarted process stays in the cell of the previous one.
        let previous_id = self.membership.cell();
        let is_large = self.plan().map_or(previous_id.is_some(), |plan| plan.is_large);
        let assigner = self.coordinator.assign_cells(now, &self.view, is_large, self.was_api_failing);
        if !is_large {
            self.membership.set_cell(None);
            return false;
        }

        let requested_id = match assigner {
            // The coordinator receives every member's renewals, and must not search them all each time.
            Some(assigner) => assigner.requested_cell_of(&self.settings.node),
            None => requested_cell(now, &self.settings.node, &self.view.roster),
        };
        let id = requested_id.or(previous_id);
        self.membership.set_cell(Some(CellReport { id, moves: assigner.map(Assigner::moves).unwrap_or_default() }));
        id != previous_id
    }

    /// Notes which processes have left this node's watch, so that their heartbeats are still acknowledged. A node that
    /// watches all members loses sight of none that still runs, and needs no such memory.
    fn remember_peers(&mut self, now: Instant, inputs: &AgentInputs<'_>) {
        let is_large = self.plan().is_some_and(|plan| plan.is_large);
        if !is_large || inputs.term.is_some() {
            self.former_peers = FormerPeers::default();
            return;
        }
        let peers = self.view.roster.iter().filter_map(|(_, member)| member.report.contact.as_ref());
        let remember_until = now + self.settings.lease.duration;
        self.former_peers.update(now, remember_until, peers);
    }

    /// Lets the session begin or end the absence.
    pub(super) fn update_absence(&mut self, now: Instant) {
        // The reports can only prolong an absence, so the roster is not searched without one.
        let is_reported_replaced = self.is_absent() && self.is_reported_replaced(now);
        self.membership.session_mut().update_absence(now, is_reported_replaced);
    }

    /// Begins an absence before this node takes up its first duty. A process that starts just after an API outage
    /// learns of its replacement together with the plan.
    pub(super) fn begin_absence_if_replaced(&mut self, now: Instant) {
        if self.duties.all().is_empty() && self.is_reported_replaced(now) {
            self.membership.session_mut().begin_absence();
        }
    }

    pub(super) const fn is_absent(&self) -> bool {
        self.membership.session().is_absent()
    }

    /// Whether a live member reports that it serves this node's addresses.
    fn is_reported_replaced(&self, now: Instant) -> bool {
        self.view.roster.alive(now).any(|(_, member)| member.report.progress.replaces.contains(&self.settings.node))
    }

    /// The processes whose packets the detector accepts, and the owners that it may have to monitor.
    pub fn directory(&self) -> Interest {
        let mut interest =
            Interest { replaced: self.succession.replaced_names(&self.view.roster), ..Interest::default() };
        interest.peers.extend(self.former_peers.contacts().cloned());
        for (node, Member { report, .. }) in self.view.roster.iter() {
            if self.is_own_node(node) {
                continue;
            }
            interest.peers.extend(report.contact.clone());
            // Only an active member serves addresses, so only its list of successors applies.
            if report.state == MemberState::Active {
                interest.groups.extend(report.group.clone());
            }
        }
        interest
    }

    /// The processes to which the detector sends this node's own heartbeats.
    pub fn interest(&self, now: Instant) -> Interest {
        let session = self.membership.session();
        let mut interest =
            if self.duties().is_empty() { session.prospective_interest(now) } else { session.interest(now) };
        // A store that rejects requests is reachable, but an API server that has just started rejects the owners too.
        if self.view.failures.is_denied() && !self.membership.is_denial_new(now) {
            interest.is_store_failing = false;
        }
        interest
    }

    /// The successors and the state of holdover, for the status. `None` if this node serves nothing.
    pub fn protection(&self, now: Instant) -> Option<Protection> {
        let is_replacing = !self.interim().is_empty();
        if self.duties().is_empty() && !is_replacing {
            return None;
        }

        let is_unleased = self.membership.extension(now).is_some_and(|extension| extension.is_unleased);
        let mut obstacle = None;
        if self.is_unmonitored {
            obstacle = Some(format!(
                "with more than {SMALL_CLUSTER} nodes, successors come from this node's cell, and it has none with an \
                 available node"
            ));
        }
        Some(self.membership.session().protection(now, is_unleased || is_replacing, obstacle))
    }

    /// The addresses that this node serves in place of a failed owner.
    pub const fn interim(&self) -> &Map<IpAddr, Interim> {
        self.succession.interim()
    }

    /// The failed owners whose addresses this node serves.
    pub fn replaced(&self) -> impl Iterator<Item = &Node> {
        self.succession.replaced()
    }

    /// Whether this node has evidence that allows it to revoke the member's epoch before it expires.
    pub fn has_failed(&self, node: &str) -> bool {
        self.succession.failed().any(|failed| **failed == *node)
    }

    /// When the next timer of this node's holdover, or of a takeover, is due.
    pub(super) fn failover_deadline(&self, now: Instant) -> Option<Instant> {
        let deadlines = [self.membership.session().deadline(now), self.succession.deadline(now)];
        deadlines.into_iter().flatten().min()
    }
}

/// How many of `demands` the node with this name and profile could serve.
fn count_servable_demands(demands: &[&Demand], name: &str, profile: &Profile, inputs: &AgentInputs<'_>) -> usize {
    let labels = inputs.inventory.get(name).map(|node| &node.labels);
    let candidate = Candidate { name, profile, labels };
    // This is only a ranking, so it does not search all members for the address's subnet.
    let is_on_a_lan = || false;
    demands.iter().filter(|demand| candidate.obstacle(demand, is_on_a_lan).is_none()).count()
}
