//! One node's part in placement: member, follower of the plan and, while it holds the Services lease, coordinator.
//!
//! The agent performs no I/O, and only [`Agent::step`] changes it. Early or repeated steps are harmless. If an input
//! has changed or a timer is due, a step *evaluates*: it derives the addresses that this node serves, its report and,
//! on the coordinator, the next plan. The parent module defines the terms.

mod commands;
mod coordinator;
mod failover;
mod failures;
mod fallback;
mod grants;
mod types;
mod view;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use super::duties::{Duties, Duty, DutyInputs};
use super::membership::{Membership, ReportContent, RequestFailure, Response};
use super::plan::Plan;
use super::progress::{ProgressInputs, ProgressTracker};
use super::recovery::Recoveries;
use super::report::{Impairment, MemberState, Profile, Progress};
use super::roster::Roster;
use super::succession::{FormerPeers, Succession};
use crate::election::elector::Moment;
use commands::Commands;
use coordinator::{Coordinator, Knowledge};
use fallback::Fallback;
pub use types::{Actions, AgentInputs, AgentSettings, Command, Event, PlacementMode, WatchEvent, WatchScope};
use view::View;
use vipcast_base::keyed::Map;
use vipcast_base::message::Message;
use vipcast_base::time::{Instant, Until, lifetime};
use vipcast_base::vip::ObjectName;

/// How long addresses stay after kube-vip has taken over, so that it can announce them first.
const FALLBACK_OVERLAP: Duration = Duration::from_millis(1500);

/// The placement state machine of one node. It decides which addresses the node serves and what it writes to the API.
#[derive(Clone, Debug)]
pub struct Agent {
    pub settings: Arc<AgentSettings>,
    /// Whether an input has changed since the last evaluation.
    is_dirty: bool,
    /// When the last evaluation ran. Members that expire later need another one.
    evaluated_at: Instant,
    view: View,
    coordinator: Coordinator,
    fallback: Fallback,
    commands: Commands,

    // This node as a member.
    /// This node's own member Lease, and the time for which it entitles the node to serve.
    pub membership: Membership,
    pub duties: Duties,
    progress_tracker: ProgressTracker,
    /// The faults from which this node has recently recovered, which it reports in its profile.
    recoveries: Recoveries,
    /// The profile to publish, as of the last evaluation.
    profile: Profile,
    /// The progress to publish, as of the last evaluation.
    progress: Progress,
    /// Whether this node's routers have just the routes that it currently advertises.
    is_synced: bool,

    // Early takeover and holdover.
    /// This node's state as a successor, which may take over from an owner whose heartbeats stop.
    succession: Succession,
    /// Whether the watch covered all members at the last renewal.
    knows_all_members: bool,
    /// Whether requests for the member Lease were failing at the last poll.
    was_api_failing: bool,
    /// Whether this node names no successors, because its only candidate is the coordinator of a large cluster.
    is_unmonitored: bool,
    /// The processes that have just left this node's cell, and whose heartbeats it still acknowledges.
    former_peers: FormerPeers,
}

impl Agent {
    pub fn new(settings: AgentSettings) -> Self {
        let settings = Arc::new(settings);
        let AgentSettings { lease, node, instance, announce_mode, .. } = &*settings;
        let membership = Membership::new(lease.clone(), node, instance, *announce_mode, settings.has_holdover);
        Self {
            membership,
            view: View::new(settings.limits),
            coordinator: Coordinator::new(settings.clone()),
            fallback: Fallback::new(settings.clone()),
            commands: Commands::default(),
            settings,
            duties: Duties::default(),
            progress_tracker: ProgressTracker::default(),
            progress: Progress::default(),
            recoveries: Recoveries::default(),
            profile: Profile::default(),
            is_dirty: true,
            evaluated_at: Instant::from_boot(Duration::ZERO),
            is_synced: false,
            succession: Succession::default(),
            knows_all_members: false,
            was_api_failing: false,
            is_unmonitored: false,
            former_peers: FormerPeers::default(),
        }
    }

    pub fn settings(&self) -> &AgentSettings {
        &self.settings
    }

    pub const fn mode(&self) -> PlacementMode {
        self.fallback.mode()
    }

    pub const fn membership(&self) -> &Membership {
        &self.membership
    }

    pub const fn roster(&self) -> &Roster {
        &self.view.roster
    }

    /// The plan, if it is in force.
    pub fn plan(&self) -> Option<&Plan> {
        if self.mode() == PlacementMode::Placed { self.view.plan_store.plan() } else { None }
    }

    /// The addresses that this node serves under the plan.
    pub const fn duties(&self) -> &Map<IpAddr, Duty> {
        self.duties.all()
    }

    /// Why Services are not served. Only the coordinator knows.
    pub const fn unserved(&self) -> &Map<ObjectName, Message> {
        &self.coordinator.decision().unserved
    }

    /// The failure of the last request, if any.
    pub fn failure(&self) -> Option<&RequestFailure> {
        self.view.failures.current()
    }

    /// The records to watch, if any. `is_holder` is whether this node holds the Services lease.
    fn scope(&self, profile: Option<&Profile>, is_holder: bool) -> Option<WatchScope> {
        if self.settings.strategy.is_some() {
            // If every node of a large cluster watched all members, the load on the API would be quadratic.
            let is_large = self.view.plan_store.plan().is_some_and(|plan| plan.is_large);
            let narrow_scope = self.membership.cell().map_or(WatchScope::Broadcast, WatchScope::Cell);
            return Some(if is_large && !is_holder { narrow_scope } else { WatchScope::All });
        }

        // Without an election the member Leases are optional, so a node that is denied access does without them.
        if self.view.failures.is_denied() {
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

    /// Applies the `events` in their order and then the `inputs`, and returns what the caller has to do.
    pub fn step(&mut self, at: Moment, events: Vec<Event>, inputs: &AgentInputs<'_>) -> Actions {
        for event in events {
            self.is_dirty |= self.handle_event(at, event, inputs);
        }
        for address in inputs.changed_addresses {
            self.is_dirty |= self.progress_tracker.invalidate(*address);
        }
        let has_new_evidence = self.apply_evidence(at.now, inputs.evidence.clone());
        self.is_dirty |= has_new_evidence || inputs.is_changed || inputs.is_synced != self.is_synced;
        self.is_synced = inputs.is_synced;

        let mut actions = self.poll(at, inputs);
        actions.scope = self.scope(inputs.profile, inputs.term.is_some());
        actions.replaces_watch |= actions.scope != inputs.watch;
        if actions.replaces_watch {
            self.view.listed_scope = None;
        }
        // With a new watch, the timers continue for the members that its list includes.
        if actions.scope.is_none() {
            self.view.roster = Roster::default();
        }
        actions
    }

    /// Returns whether the event needs an evaluation, as the handlers of each kind do.
    fn handle_event(&mut self, at: Moment, event: Event, inputs: &AgentInputs<'_>) -> bool {
        match event {
            Event::Watch(event) => {
                if let WatchEvent::Member(lease) = &event {
                    self.adopt_patience(at.now, &lease.report.value);
                }
                self.view.apply(at, event)
            }
            Event::Response(response) => self.handle_response(at, response, inputs),
            Event::Result(result) => self.handle_result(at.now, result),
        }
    }

    fn handle_result(&mut self, now: Instant, result: Result<(), RequestFailure>) -> bool {
        // A conflict is no failure: the watch will show the newer version.
        let failure = result.err().filter(|failure| *failure != RequestFailure::Conflict);
        self.commands.complete(now, self.settings.lease.retry_period, failure.is_none());
        if matches!(failure, Some(RequestFailure::Unavailable(_))) {
            self.coordinator.note_outage(now);
        }
        self.view.failures.set_command_failure(failure)
    }

    fn handle_response(&mut self, at: Moment, response: Response, inputs: &AgentInputs<'_>) -> bool {
        // A renewal must not be judged by outdated evidence.
        let has_new_evidence = self.apply_evidence(at.now, inputs.evidence.clone());
        // The status shows the failure, and a denial can change the mode.
        let involves_failure = self.view.failures.record_response(&response);
        let may_end_grace = self.coordinator.note_response(at.now, &response, &self.membership);
        if matches!(response, Response::Wrote(_)) {
            self.knows_all_members = self.view.listed_scope == Some(WatchScope::All);
        }
        let affects_duties = self.update_membership(at, response);
        has_new_evidence || involves_failure || may_end_grace || affects_duties
    }

    /// Applies a response to the membership, and ends the duties with their epoch. Returns whether it affects them.
    fn update_membership(&mut self, at: Moment, response: Response) -> bool {
        let previous_epoch = self.membership.epoch();
        let previous_until = self.membership.until();
        let previous_extension = self.membership.extension(at.now);
        let was_taken = self.membership.is_taken();
        let was_renewal_overdue = self.is_renewal_overdue(at.now);

        self.membership.handle(at, response);
        self.update_absence(at.now);
        // An API server that has just started denies the other members too.
        if self.membership.is_denied_briefly(at.now) {
            self.coordinator.note_outage(at.now);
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
            return true;
        }
        // Failures to bind are not reported while renewals are late, and count again now.
        was_renewal_overdue && !self.is_renewal_overdue(at.now)
    }

    /// Evaluates if necessary, and returns the requests to send and when to poll again.
    fn poll(&mut self, at: Moment, inputs: &AgentInputs<'_>) -> Actions {
        let Some(profile) = inputs.profile else { return Actions::default() };
        let affects_failover = self.poll_failover(at.now);
        let is_due = self.next_evaluation().is_some_and(|deadline| at.now >= deadline);
        let is_changed = self.is_dirty || affects_failover || is_due;
        if is_changed {
            self.evaluate(at, inputs, profile);
        }

        let state = self.member_state(inputs);
        let is_owner = !self.duties().is_empty();
        let content = ReportContent { state, profile: &self.profile, progress: &self.progress, is_owner };
        let request = self.membership.poll(at.now, content);
        let replaces_watch = self.commands.poll_staleness(at.now, &self.view.roster);
        let write = self.coordinator.needed_write(&self.view, self.succession.failed());
        let command = self.commands.poll(at.now, write, &self.view);

        let deadlines = [
            request.deadline(),
            command.deadline(),
            self.next_evaluation(),
            self.failover_deadline(at.now),
            self.commands.watch_deadline(),
        ];
        let deadline = deadlines.into_iter().flatten().min();
        let (request, command) = (request.into_due(), command.into_due());
        Actions { request, command, deadline, is_changed, replaces_watch, scope: inputs.watch }
    }

    /// The state to publish. Only an active member is entitled to serve, and an idle one spares the API its renewals.
    fn member_state(&self, inputs: &AgentInputs<'_>) -> MemberState {
        if inputs.is_released {
            return MemberState::Revoked;
        }
        // Without an election, no address depends on the entitlement.
        if self.settings.strategy.is_none() {
            return MemberState::Idle;
        }

        let has_addresses = !self.duties().is_empty() || !self.progress.pending.is_empty();
        // Addresses that follow leases are adopted without a gap only if the node is already entitled.
        let is_needed = inputs.term.is_some() || self.is_needed_by_owner() || self.fallback.follows_service_leases();
        if has_addresses || is_needed { MemberState::Active } else { MemberState::Idle }
    }

    /// When the first timer is due that needs an evaluation.
    fn next_evaluation(&self) -> Option<Instant> {
        let deadlines = [
            self.view.roster.next_expiry(self.evaluated_at),
            self.duties.deadline(),
            self.progress_tracker.deadline(),
            self.coordinator.decision().deadline,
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
        if self.settings.strategy.is_none() {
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

        // The duties come first, because the successors are ranked by the addresses that this node serves.
        self.update_duties(at.now, inputs);
        self.evaluate_failover(at.now, inputs, profile);
        self.progress.replaces = self.replaced().map(ToString::to_string).collect();
        self.progress.is_absent = self.is_absent();
        self.progress.is_withdrawn = self.is_withdrawn();
        self.progress.follows_leases = self.fallback.ignored_revision();

        let known = Knowledge { view: &self.view, inputs, membership: &self.membership, profile: &self.profile };
        self.coordinator.evaluate(at, known, &mut self.fallback);
        // Only a coordinator keeps this up to date. Neither the status nor a later term may see an old failure.
        if inputs.term.is_none() {
            self.view.failures.set_command_failure(None);
        }
    }

    /// Switches between the plan and the leases. A fallback to the leases ends the duties and the epoch.
    fn update_mode(&mut self, at: Moment, inputs: &AgentInputs<'_>) {
        let was_following_leases = self.mode() == PlacementMode::Leases;
        self.fallback.update(&self.view, inputs);
        let follows_leases = self.mode() == PlacementMode::Leases;

        if follows_leases && !was_following_leases {
            let entitled_until = self.membership.until().unwrap_or(at.now);
            self.duties.hand_over(entitled_until.min(at.now + FALLBACK_OVERLAP));
            // The assignments in the old plan must not apply again when the plan returns.
            if self.membership.epoch().is_some() {
                self.membership.renew_epoch(at);
            }
        }
        if follows_leases || was_following_leases {
            self.coordinator.note_legacy_owners(at.now);
        }
    }

    /// Whether routers have no route of this node to an address that it has lost or released.
    fn is_withdrawn(&self) -> bool {
        // A duty with a limit is winding down. At the limit, its withdrawal has arrived or the session is reset.
        let is_changing = self.duties.deadline().is_some() || self.progress_tracker.is_releasing();
        // The last report of a process stays in its Lease, and must then cover all its addresses.
        let may_leave_routes = self.profile.is_leaving() && !self.duties().is_empty();
        self.is_synced && self.mode() == PlacementMode::Placed && !is_changing && !may_leave_routes
    }

    /// Derives this node's duties and its progress from the plan.
    fn update_duties(&mut self, now: Instant, inputs: &AgentInputs<'_>) {
        self.begin_absence_if_replaced(now);

        // If another process holds the member Lease, the plan's assignments to this node are that process's.
        let follows_plan = self.mode() == PlacementMode::Placed && !self.membership.is_taken();
        let plan = if follows_plan { self.view.plan_store.plan() } else { None };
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
        self.coordinator.forget();
    }
}
