//! One node's part in placement: member, follower of the plan and, while it holds the Services lease, coordinator.
//!
//! The agent performs no I/O. The caller passes in watch events and responses, and then calls [`Agent::poll`], which
//! returns the requests to send. Early or repeated calls are harmless. If an input has changed or a timer is due, a
//! poll first *evaluates*: it derives the addresses that this node serves, its report and, on the coordinator, the next
//! plan. The parent module defines the terms.

mod commands;
mod coordinator;
mod failover;
mod failures;
mod fallback;
mod grants;
mod types;
mod watch_check;

use std::net::IpAddr;
use std::time::Duration;

use super::duties::{Duties, Duty, DutyInputs};
use super::grace::Grace;
use super::membership::{Membership, ReportContent, RequestFailure, Response};
use super::plan::Plan;
use super::planner::{Decision, Planner};
use super::progress::{ProgressInputs, ProgressTracker};
use super::recovery::Recoveries;
use super::report::{Impairment, MemberState, Profile, Progress};
use super::roster::{Roster, Source};
use super::storage::{Form, PlanStore};
use super::succession::{Assigner, FormerPeers, Succession};
use crate::base::keyed::Map;
use crate::base::message::Message;
use crate::base::time::{Instant, Until, lifetime};
use crate::base::vip::ObjectName;
use crate::ownership::election::elector::Moment;
use commands::SentCommand;
use failures::RequestFailures;
pub(crate) use types::{Actions, AgentInputs, AgentSettings, Command, PlacementMode, WatchEvent, WatchScope};
use watch_check::WatchCheck;

/// The placement state machine of one node. It decides which addresses the node serves and what it writes to the API.
#[derive(Debug)]
pub(crate) struct Agent {
    settings: AgentSettings,
    /// Whether an input has changed since the last evaluation.
    is_dirty: bool,
    /// When the last evaluation ran. Members that expire later need another one.
    evaluated_at: Instant,
    failures: RequestFailures,

    // What the watch has shown.
    /// The member Leases of the nodes in the scope of the watch.
    roster: Roster,
    plan_store: PlanStore,
    /// The scope of the current watch. `None` until its first list.
    listed_scope: Option<WatchScope>,

    // This node as a member.
    /// This node's own member Lease, and the time for which it entitles the node to serve.
    membership: Membership,
    duties: Duties,
    progress_tracker: ProgressTracker,
    /// The faults from which this node has recently recovered, which it reports in its profile.
    recoveries: Recoveries,
    /// The profile to publish, as of the last evaluation.
    profile: Profile,
    /// The progress to publish, as of the last evaluation.
    progress: Progress,
    /// Whether this node's routers have just the routes that it currently advertises.
    is_synced: bool,
    /// Whether the process is shutting down, and has given up its epoch.
    is_released: bool,

    // This node as the coordinator.
    is_coordinator: bool,
    /// `None` if there is no election.
    planner: Option<Planner>,
    /// Postpones revocations after an API outage.
    grace: Grace,
    /// What the last evaluation has decided to store and to revoke.
    decision: Decision,
    /// Whether the plan in `decision` is to be stored whole or in shards. `None` if nothing was decided, so that there
    /// is no plan to store.
    decision_form: Option<Form>,
    /// The last plan write or revocation, which paces the next one.
    last_command: Option<SentCommand>,
    /// Detects a watch that has missed the effect of a revocation.
    watch_check: WatchCheck,

    // Coexistence with kube-vip and older releases.
    mode: PlacementMode,
    /// The revision of the plan when this node fell back to leases.
    fallback_revision: Option<u64>,
    /// Since when no older vipcast has been present, while the plan is suspended.
    upgraded_since: Option<Instant>,

    // Early takeover and holdover.
    /// This node's state as a successor, which may take over from an owner whose heartbeats stop.
    succession: Succession,
    /// Whether the watch covered all members at the last renewal.
    knows_all_members: bool,
    /// Whether requests for the member Lease were failing at the last poll.
    was_api_failing: bool,
    /// Whether this node names no successors, because its only candidate is the coordinator of a large cluster.
    is_unmonitored: bool,

    // The cells of a large cluster.
    /// Assigns the members to cells, while this node is the coordinator.
    cell_assigner: Assigner,
    /// The processes that have just left this node's cell, and whose heartbeats it still acknowledges.
    former_peers: FormerPeers,
}

impl Agent {
    pub(crate) fn new(settings: AgentSettings) -> Self {
        let AgentSettings { lease, node, instance, strategy, fences, announce_mode, .. } = &settings;
        let membership = Membership::new(lease.clone(), node, instance, *announce_mode, settings.has_holdover);
        let uses_arp = announce_mode.uses_arp();
        let planner = strategy.map(|strategy| Planner::new(lease.clone(), node, strategy, *fences, uses_arp));
        let start = Instant::from_boot(Duration::ZERO);

        Self {
            membership,
            planner,
            grace: Grace::new(lease.retry_period),
            plan_store: PlanStore::new(settings.limits),
            settings,
            roster: Roster::default(),
            listed_scope: None,
            mode: PlacementMode::Pending,
            fallback_revision: None,
            duties: Duties::default(),
            progress_tracker: ProgressTracker::default(),
            progress: Progress::default(),
            recoveries: Recoveries::default(),
            profile: Profile::default(),
            is_dirty: true,
            evaluated_at: start,
            failures: RequestFailures::default(),
            is_synced: false,
            is_released: false,
            is_coordinator: false,
            decision: Decision::default(),
            decision_form: None,
            last_command: None,
            watch_check: WatchCheck::default(),
            upgraded_since: None,
            succession: Succession::default(),
            knows_all_members: false,
            was_api_failing: false,
            is_unmonitored: false,
            cell_assigner: Assigner::default(),
            former_peers: FormerPeers::default(),
        }
    }

    pub(crate) const fn settings(&self) -> &AgentSettings {
        &self.settings
    }

    pub(crate) const fn mode(&self) -> PlacementMode {
        self.mode
    }

    pub(crate) const fn membership(&self) -> &Membership {
        &self.membership
    }

    pub(crate) const fn roster(&self) -> &Roster {
        &self.roster
    }

    /// The plan, if it is in force.
    pub(crate) fn plan(&self) -> Option<&Plan> {
        if self.mode == PlacementMode::Placed { self.plan_store.plan() } else { None }
    }

    /// The addresses that this node serves under the plan.
    pub(crate) const fn duties(&self) -> &Map<IpAddr, Duty> {
        self.duties.all()
    }

    /// Why Services are not served. Only the coordinator knows.
    pub(crate) const fn unserved(&self) -> &Map<ObjectName, Message> {
        &self.decision.unserved
    }

    /// The failure of the last request, if any.
    pub(crate) fn failure(&self) -> Option<&RequestFailure> {
        self.failures.current()
    }

    /// The records to watch, if any. `is_holder` is whether this node holds the Services lease.
    pub(crate) fn scope(&self, profile: Option<&Profile>, is_holder: bool) -> Option<WatchScope> {
        if self.planner.is_some() {
            // If every node of a large cluster watched all members, the load on the API would be quadratic.
            let is_large = self.plan_store.plan().is_some_and(|plan| plan.is_large);
            return Some(if is_large && !is_holder { self.follower_scope() } else { WatchScope::All });
        }

        // Without an election the member Leases are optional, so a node that is denied access does without them.
        if self.failures.is_denied() {
            return None;
        }
        // Every node advertises, and an impaired one withdraws its routes only if a healthier one exists. It therefore
        // watches just those nodes, and a healthy node watches none.
        let Profile { impairments, has_only_agent, .. } = profile?;
        if impairments.contains(&Impairment::NotReady) || impairments.contains(&Impairment::Excluded) {
            return Some(WatchScope::Healthy);
        }
        if impairments.contains(&Impairment::NoProxy) {
            return Some(if *has_only_agent { WatchScope::Unimpaired } else { WatchScope::Proxied });
        }
        None
    }

    /// Notes that the watch now has another scope. Timers continue for the members that the next list includes.
    pub(crate) fn restart_watch(&mut self, scope: Option<WatchScope>) {
        self.listed_scope = None;
        if scope.is_none() {
            self.roster = Roster::default();
        }
    }

    /// Marks the [`AgentInputs`] as changed, apart from the local state of addresses.
    pub(crate) const fn invalidate(&mut self) {
        self.is_dirty = true;
    }

    /// Marks the local state of an address as changed.
    pub(crate) fn invalidate_address(&mut self, address: IpAddr) {
        let needs_evaluation = self.progress_tracker.invalidate(address);
        if needs_evaluation {
            self.is_dirty = true;
        }
    }

    /// Sets whether this node's routers have just the routes that it currently advertises.
    pub(crate) const fn set_synced(&mut self, is_synced: bool) {
        if self.is_synced != is_synced {
            self.is_synced = is_synced;
            self.is_dirty = true;
        }
    }

    /// Ends this node's epoch, so that its addresses can move at once. They must be withdrawn already.
    pub(crate) const fn release(&mut self) {
        self.is_released = true;
    }

    /// Applies a watch event to the roster or the stored plan.
    pub(crate) fn handle_event(&mut self, at: Moment, event: WatchEvent) {
        match event {
            WatchEvent::List { scope, plan, shards, members } => {
                self.listed_scope = Some(scope);
                self.roster.replace(at, members);
                self.plan_store.replace_shards(shards);
                self.handle_event(at, WatchEvent::Plan(plan));
            }
            WatchEvent::Plan(lease) => {
                self.plan_store.observe_head(lease);
                self.is_dirty = true;
            }
            WatchEvent::Shard { slot, lease } => {
                let is_changed = self.plan_store.observe_shard(slot, lease);
                self.is_dirty |= is_changed;
            }
            WatchEvent::Member(lease) => {
                self.adopt_patience(at.now, &lease.report.value);
                let is_changed = self.roster.observe(at, *lease, Source::Event);
                self.is_dirty |= is_changed;
            }
            WatchEvent::MemberGone(node) => {
                self.roster.remove(&node);
                self.is_dirty = true;
            }
        }
    }

    /// Applies the response to a request for the member Lease.
    pub(crate) fn handle_response(&mut self, at: Moment, response: Response) {
        // The status shows the failure, and a denial can change the mode.
        let involves_failure = self.failures.record_response(&response);
        if involves_failure {
            self.is_dirty = true;
        }

        match response {
            Response::Failed(RequestFailure::Unavailable(_)) => self.note_slow_request(at.now),
            Response::Wrote(_) => self.note_renewal(at.now),
            // A write that has timed out is followed by a read, and the grace period must last until the next write.
            Response::Read(_) if self.has_slow_request(at.now) => self.note_slow_request(at.now),
            Response::Failed(RequestFailure::Conflict | RequestFailure::Denied(_)) | Response::Read(_) => {}
        }
        self.update_membership(at, response);
    }

    /// Whether a request for the member Lease has been in flight for more than a retry period.
    fn has_slow_request(&self, now: Instant) -> bool {
        self.membership.sent_at().is_some_and(|sent| now > sent + self.settings.lease.retry_period)
    }

    /// Gives the other members time to renew, because a request for the member Lease has failed or was slow.
    fn note_slow_request(&mut self, now: Instant) {
        let recovery_time = self.membership.session().recovery_time(now);
        self.grace.note_slow_request(now, recovery_time);
    }

    /// Notes a successful write of the member Lease.
    fn note_renewal(&mut self, now: Instant) {
        // If this write was slow, those of the other members may have been too.
        if self.membership.session().store().waited(now) > self.settings.lease.retry_period {
            self.note_slow_request(now);
        }
        if let Some(sent) = self.membership.sent_at() {
            self.grace.note_renewal(sent);
        }
        // Each renewal may end the grace period of a silent member.
        if self.is_coordinator && self.grace.delays_revocations(now) {
            self.is_dirty = true;
        }
        self.knows_all_members = self.listed_scope == Some(WatchScope::All);
    }

    /// Applies a response to the membership, and ends the duties if their epoch is over.
    fn update_membership(&mut self, at: Moment, response: Response) {
        let previous_epoch = self.membership.epoch();
        let previous_until = self.membership.until();
        let previous_extension = self.membership.extension(at.now);
        let was_taken = self.membership.is_taken();
        let was_renewal_overdue = self.is_renewal_overdue(at.now);

        self.membership.handle(at, response);
        self.update_absence(at.now);
        // An API server that has just started denies the other members too.
        if self.membership.is_denied_briefly(at.now) {
            self.grace.note_outage(at.now);
        }
        // Failures to bind are not reported while renewals are late, and count again now.
        if was_renewal_overdue && !self.is_renewal_overdue(at.now) {
            self.is_dirty = true;
        }

        // The duties also end if another process with this node's name has taken the member Lease, or has left it.
        let has_new_epoch = previous_epoch != self.membership.epoch();
        let has_writer_changed = was_taken != self.membership.is_taken();
        if has_new_epoch || has_writer_changed {
            match previous_extension {
                // An ARP owner in holdover yields each address when it receives the next owner's announcement.
                Some(extension) if self.settings.announce_mode.uses_arp() => self.duties.hand_over(extension.until),
                // Any other owner serves no longer than the old epoch entitled it to.
                Some(_) | None => self.duties.retire(previous_until.unwrap_or(at.now)),
            }
            self.is_dirty = true;
        }
    }

    /// Evaluates if necessary, and returns the requests to send and when to poll again.
    pub(crate) fn poll(&mut self, at: Moment, inputs: &AgentInputs<'_>) -> Actions {
        let Some(profile) = inputs.profile else { return Actions::default() };
        self.poll_failover(at.now);
        let is_changed = self.is_dirty || self.next_evaluation().is_some_and(|deadline| at.now >= deadline);
        if is_changed {
            self.evaluate(at, inputs, profile);
        }

        let is_holder = inputs.term.is_some();
        let state = self.member_state(is_holder);
        let is_owner = !self.duties().is_empty();
        let content = ReportContent { state, profile: &self.profile, progress: &self.progress, is_owner };
        let request = self.membership.poll(at.now, content);
        let is_watch_stale = self.watch_check.poll_staleness(at.now, &self.roster);
        let command = self.next_command(at.now);

        let deadlines = [
            request.deadline(),
            command.deadline(),
            self.next_evaluation(),
            self.failover_deadline(at.now),
            self.watch_check.deadline(),
        ];
        let deadline = deadlines.into_iter().flatten().min();
        Actions { request: request.into_due(), command: command.into_due(), deadline, is_changed, is_watch_stale }
    }

    /// The state to publish. Only an active member is entitled to serve, and an idle one spares the API its renewals.
    fn member_state(&self, is_holder: bool) -> MemberState {
        if self.is_released {
            return MemberState::Revoked;
        }
        // Without an election, no address depends on the entitlement.
        if self.settings.strategy.is_none() {
            return MemberState::Idle;
        }

        let has_addresses = !self.duties().is_empty() || !self.progress.pending.is_empty();
        // Addresses that follow leases are adopted without a gap only if the node is already entitled.
        let is_needed = is_holder || self.is_needed_by_owner() || self.follows_service_leases();
        if has_addresses || is_needed { MemberState::Active } else { MemberState::Idle }
    }

    /// When the first timer is due that needs an evaluation.
    fn next_evaluation(&self) -> Option<Instant> {
        let deadlines = [
            self.roster.next_expiry(self.evaluated_at),
            self.duties.deadline(),
            self.progress_tracker.deadline(),
            self.decision.deadline,
            self.recoveries.deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Whether the last renewal is so old that too little of the entitlement is left to bind an address with a
    /// lifetime.
    fn is_renewal_overdue(&self, now: Instant) -> bool {
        self.membership.until().is_none_or(|until| lifetime(Until::At(until), now).is_none())
    }

    /// Derives the mode, the duties, this node's report and, on the coordinator, the next plan.
    fn evaluate(&mut self, at: Moment, inputs: &AgentInputs<'_>, profile: &Profile) {
        self.is_dirty = false;
        self.evaluated_at = at.now;

        self.profile.clone_from(profile);
        if self.planner.is_none() {
            // Without an election there is no plan to follow, and no coordinator that would read these.
            self.profile.suspected.clear();
            self.profile.peering = None;
            return;
        }
        if self.shares_path_loss(at.now) {
            self.profile.suspected.insert(Impairment::Disconnected);
        }
        self.profile.recovered = self.recoveries.update(at.now, &self.profile);
        self.profile.reads_shards = true;
        self.update_mode(at, inputs);

        let was_coordinator = self.is_coordinator;
        self.is_coordinator = inputs.term.is_some();
        // A new coordinator may have missed an API outage, after which the owners need time to renew.
        if self.is_coordinator && !was_coordinator && self.has_long_expired_owner(at.now) {
            self.grace.note_outage(at.now);
        }
        // After an outage, a revocation could overtake the response that starts the grace period.
        if self.is_coordinator && self.has_slow_request(at.now) {
            self.note_slow_request(at.now);
        }

        // The duties come first, because the successors are ranked by the addresses that this node serves.
        self.update_duties(at.now, inputs);
        self.evaluate_failover(at.now, inputs, profile);
        self.progress.replaces = self.replaced().map(ToString::to_string).collect();
        self.progress.is_absent = self.is_absent();
        self.progress.is_withdrawn = self.is_withdrawn();
        self.progress.follows_leases = self.ignored_revision();

        let decision = self.decide(at, inputs);
        self.decision_form = decision.as_ref().map(|decision| self.choose_form(at.now, &decision.plan));
        self.decision = decision.unwrap_or_default();
        if !self.is_coordinator {
            self.clear_coordinator_state(was_coordinator);
        }
    }

    /// Whether routers have no route of this node to an address that it has lost or released.
    fn is_withdrawn(&self) -> bool {
        // A duty with a limit is winding down. At the limit, its withdrawal has arrived or the session is reset.
        let is_changing = self.duties.deadline().is_some() || self.progress_tracker.is_releasing();
        // The last report of a process stays in its Lease, and must then cover all its addresses.
        let may_leave_routes = self.profile.is_leaving() && !self.duties().is_empty();
        self.is_synced && self.mode == PlacementMode::Placed && !is_changing && !may_leave_routes
    }

    /// Drops what only a coordinator keeps up to date, so that neither the status nor a later term sees it.
    fn clear_coordinator_state(&mut self, was_coordinator: bool) {
        self.failures.set_command_failure(None);
        self.upgraded_since = None;
        if was_coordinator && let Some(planner) = &mut self.planner {
            planner.forget();
        }
    }

    /// Derives this node's duties and its progress from the plan.
    fn update_duties(&mut self, now: Instant, inputs: &AgentInputs<'_>) {
        self.begin_absence_if_replaced(now);

        // If another process holds the member Lease, the plan's assignments to this node are that process's.
        let follows_plan = self.mode == PlacementMode::Placed && !self.membership.is_taken();
        let plan = if follows_plan { self.plan_store.plan() } else { None };
        let node = &self.settings.node;
        self.duties.update(&DutyInputs {
            now,
            node,
            plan,
            epoch: self.membership.epoch(),
            is_store_failing: self.membership.session().store().is_failing(now),
            is_absent: self.is_absent(),
        });

        let is_renewal_overdue = self.is_renewal_overdue(now);
        let inputs = ProgressInputs {
            now,
            node,
            plan,
            duties: self.duties.all(),
            is_renewal_overdue,
            local_state: inputs.local,
        };
        self.progress_tracker.update(&inputs, &mut self.progress);
    }
}

#[cfg(test)]
impl Agent {
    /// Makes the next evaluation derive everything again, as the reference for the incremental one.
    pub(crate) fn forget(&mut self) {
        self.duties.invalidate();
        self.progress_tracker.forget();
        if let Some(planner) = &mut self.planner {
            planner.forget();
        }
    }
}
