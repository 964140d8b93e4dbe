//! One node's part in placement: member, follower of the plan and, while it holds the Services lease, coordinator.
//!
//! The agent performs no I/O. It takes watch events, responses and the time, and returns requests. Early or repeated
//! calls are harmless.

mod echo;
mod failover;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use super::choice::Strategy;
use super::demand::{Demand, History};
use super::duties::{Duties, Duty, LocalState};
use super::grace::Grace;
use super::membership::{Membership, ReportContent, Request, RequestFailure, Response};
use super::plan::{Entry, Node, Phase, Plan};
use super::planner::{Decision, Planner, PlannerInputs, next_revision};
use super::recovery::Recoveries;
use super::report::{Impairment, MemberState, Profile, Progress, Report, Stored};
use super::roster::{Member, ObservedLease, Roster};
use super::succession::Succession;
use crate::base::time::{Instant, Until, lifetime};
use crate::base::vip::ObjectName;
use crate::integrations::kube::inventory::Inventory;
use crate::ownership::election::elector::Moment;
use crate::ownership::election::record::Version;
use crate::ownership::election::{Census, Holder};
use crate::ownership::liveness::Medium;
use crate::settings::LeaseConfig;
use echo::Echo;

/// How long addresses stay after kube-vip or an older vipcast has taken over, so that it can announce them first.
const FALLBACK_OVERLAP: Duration = Duration::from_millis(1500);

/// The fixed settings of an agent.
#[derive(Clone, Debug)]
pub(crate) struct AgentSettings {
    pub(crate) lease: LeaseConfig,
    pub(crate) node: String,
    pub(crate) instance: String,
    /// `None` if there is no election, so that every eligible node advertises every address.
    pub(crate) strategy: Option<Strategy>,
    /// The configured step of the AS path fence. Zero turns it off, and `None` leaves it to the coordinator.
    pub(crate) fence: Option<u8>,
    pub(crate) medium: Medium,
    /// Whether owners keep serving while the API is down.
    pub(crate) has_holdover: bool,
}

/// What decides which addresses this node serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PlacementMode {
    /// Nothing yet.
    Pending,
    /// The plan.
    Placed,
    /// The leases that kube-vip and older releases use.
    Leases,
}

/// The records that this node needs to watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WatchScope {
    /// The plan and all members.
    All,
    /// The plan and the coordinator.
    Broadcast,
    /// The members that are healthy, apart from kube-proxy.
    Healthy,
    /// The healthy members that also run kube-proxy.
    Proxied,
}

/// A watch event.
#[derive(Clone, Debug)]
pub(crate) enum WatchEvent {
    /// A complete list.
    List {
        scope: WatchScope,
        plan: Option<Stored<Option<Plan>>>,
        members: Vec<ObservedLease>,
    },
    /// The plan's Lease, if it exists. The plan is `None` if it cannot be parsed.
    Plan(Option<Stored<Option<Plan>>>),
    Member(Box<ObservedLease>),
    MemberGone(String),
}

/// A write by the coordinator, or a revocation by a successor. Each replaces `version`, or creates the record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    Plan { version: Option<Version>, plan: Plan },
    Revoke { version: Version, report: Box<Report> },
}

/// The state of the other components.
pub(crate) struct AgentInputs<'a> {
    /// `None` until the Services and this node's health are known.
    pub(crate) profile: Option<&'a Profile>,
    pub(crate) demands: &'a [Demand],
    pub(crate) inventory: &'a Inventory,
    pub(crate) holder: Holder,
    /// The term of the Services lease, if this node holds it.
    pub(crate) term: Option<u64>,
    pub(crate) census: Census,
    pub(crate) local: &'a dyn Fn(IpAddr) -> LocalState,
    /// The holder of the per-Service lease that covers an address.
    pub(crate) lease_holder: &'a dyn Fn(&Demand) -> Option<String>,
}

/// What to do next.
#[derive(Debug, Default)]
pub(crate) struct Actions {
    pub(crate) request: Option<Request>,
    pub(crate) command: Option<Command>,
    pub(crate) deadline: Option<Instant>,
    /// Whether the mode, the plan, the duties or the members have changed since the last call.
    pub(crate) is_changed: bool,
    /// Whether the watch is to be replaced, because it has missed a change.
    pub(crate) is_watch_stale: bool,
}

#[derive(Debug)]
pub(crate) struct Agent {
    settings: AgentSettings,
    membership: Membership,
    roster: Roster,
    /// The scope of the last list.
    listed: Option<WatchScope>,
    /// The last valid plan. It stays in force if its Lease is deleted or damaged.
    plan: Option<Plan>,
    /// The version of the plan's Lease, and whether it holds `plan`.
    stored_plan: Option<(Version, bool)>,
    mode: PlacementMode,
    /// The revision of the plan when this node fell back to leases.
    fell_back_at: Option<u64>,
    duties: Duties,
    progress: Progress,
    recoveries: Recoveries,
    /// The profile to publish, as of the last evaluation.
    profile: Profile,
    /// Whether an input has changed since the last evaluation.
    is_dirty: bool,
    evaluated_at: Instant,
    /// The last failure of a request, until one of its kind succeeds.
    member_failure: Option<RequestFailure>,
    command_failure: Option<RequestFailure>,
    /// How often the member Lease was denied since the last successful write.
    denials: u32,
    grace: Grace,
    is_released: bool,
    is_coordinator: bool,
    planner: Option<Planner>,
    decision: Decision,
    /// The last command and when it was sent, until the watch shows its effect. `true` while it is in flight.
    sent: Option<(Instant, Option<Version>, bool)>,
    echo: Echo,
    /// Since when no older vipcast has been present, while the plan is suspended.
    upgraded_since: Option<Instant>,
    succession: Succession,
    /// Whether the watch covered all members at the last renewal.
    knows_members: bool,
    /// Whether requests for the member Lease were failing at the last poll.
    was_failing: bool,
    /// Whether too many nodes own addresses for this one to have successors.
    is_unmonitored: bool,
}

impl Agent {
    pub(crate) fn new(settings: AgentSettings) -> Self {
        let AgentSettings { lease, node, instance, strategy, fence, medium, .. } = &settings;
        let start = Instant::from_boot(Duration::ZERO);
        Self {
            membership: Membership::new(lease.clone(), node, instance, *medium, settings.has_holdover),
            planner: strategy.map(|strategy| Planner::new(lease.clone(), node, strategy, *fence, medium.uses_arp())),
            grace: Grace::new(lease.retry_period),
            settings,
            roster: Roster::default(),
            listed: None,
            plan: None,
            stored_plan: None,
            mode: PlacementMode::Pending,
            fell_back_at: None,
            duties: Duties::default(),
            progress: Progress::default(),
            recoveries: Recoveries::default(),
            profile: Profile::default(),
            is_dirty: true,
            evaluated_at: start,
            member_failure: None,
            command_failure: None,
            denials: 0,
            is_released: false,
            is_coordinator: false,
            decision: Decision::default(),
            sent: None,
            echo: Echo::default(),
            upgraded_since: None,
            succession: Succession::default(),
            knows_members: false,
            was_failing: false,
            is_unmonitored: false,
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
        self.plan.as_ref().filter(|_| self.mode == PlacementMode::Placed)
    }

    pub(crate) const fn duties(&self) -> &BTreeMap<IpAddr, Duty> {
        self.duties.all()
    }

    /// Why Services are not served. Only the coordinator knows.
    pub(crate) const fn unserved(&self) -> &BTreeMap<ObjectName, String> {
        &self.decision.unserved
    }

    /// The failure of the last request, if any.
    pub(crate) fn failure(&self) -> Option<&RequestFailure> {
        self.member_failure.as_ref().or(self.command_failure.as_ref())
    }

    /// The records to watch, if any.
    pub(crate) fn scope(&self, profile: Option<&Profile>, is_holder: bool) -> Option<WatchScope> {
        if self.planner.is_some() {
            let is_large = self.plan.as_ref().is_some_and(|plan| plan.is_large);
            return Some(if is_large && !is_holder { WatchScope::Broadcast } else { WatchScope::All });
        }
        // Without an election, a node needs to know the others only to decide whether it may yield.
        let impairments = &profile.filter(|_| !self.is_denied())?.impairments;
        match impairments.contains(&Impairment::NotReady) || impairments.contains(&Impairment::Excluded) {
            true => Some(WatchScope::Healthy),
            false => impairments.contains(&Impairment::NoProxy).then_some(WatchScope::Proxied),
        }
    }

    /// Notes that the watch now has another scope. Timers continue for the members that the next list includes.
    pub(crate) fn restart_watch(&mut self, scope: Option<WatchScope>) {
        self.listed = None;
        if scope.is_none() {
            self.roster = Roster::default();
        }
    }

    /// Marks the [`AgentInputs`] as changed.
    pub(crate) const fn invalidate(&mut self) {
        self.is_dirty = true;
    }

    /// Ends this node's epoch, so that its addresses can move at once. They must be withdrawn already.
    pub(crate) const fn release(&mut self) {
        self.is_released = true;
    }

    pub(crate) fn handle_event(&mut self, at: Moment, event: WatchEvent) {
        match event {
            WatchEvent::List { scope, plan, members } => {
                self.listed = Some(scope);
                self.roster.replace(at, members);
                self.handle_event(at, WatchEvent::Plan(plan));
            }
            WatchEvent::Plan(stored) => {
                self.stored_plan = stored.as_ref().map(|stored| (stored.version.clone(), stored.value.is_some()));
                self.plan = stored.and_then(|stored| stored.value).or(self.plan.take());
                self.is_dirty = true;
            }
            WatchEvent::Member(lease) => self.is_dirty |= self.roster.observe(at, *lease, true),
            WatchEvent::MemberGone(node) => {
                self.roster.remove(&node);
                self.is_dirty = true;
            }
        }
    }

    /// Applies the response to a [`Request`].
    pub(crate) fn handle_response(&mut self, at: Moment, response: Response) {
        let failure = match &response {
            Response::Failed(RequestFailure::Conflict) | Response::Read(_) => self.member_failure.clone(),
            Response::Failed(failure) => Some(failure.clone()),
            Response::Wrote(_) => None,
        };
        match response {
            Response::Failed(RequestFailure::Unavailable(_)) => self.grace.note_outage(at.now),
            Response::Failed(RequestFailure::Denied(_)) => self.denials = self.denials.saturating_add(1),
            Response::Wrote(_) => {
                if self.membership.store.waited(at.now) > self.settings.lease.retry_period {
                    self.grace.note_outage(at.now);
                }
                if let Some(sent) = self.membership.sent_at() {
                    self.grace.note_renewal(sent);
                }
                // Each renewal may end the grace period of a silent member.
                self.is_dirty |= self.is_coordinator && at.now < self.grace.until();
                self.knows_members = self.listed == Some(WatchScope::All);
                self.denials = 0;
            }
            Response::Failed(RequestFailure::Conflict) | Response::Read(_) => {}
        }
        let before = (self.membership.epoch(), self.membership.until(), self.membership.is_taken());
        let (was_late, extension) = (self.is_late(at.now), self.extension(at.now));
        self.membership.handle(at, response);
        self.update_absence(at.now);
        if self.membership.is_denied_briefly(at.now) {
            self.grace.note_outage(at.now);
        }
        self.is_dirty |= was_late && !self.is_late(at.now);
        if before.0 != self.membership.epoch() || before.2 != self.membership.is_taken() {
            match extension.filter(|_| self.settings.medium.uses_arp()) {
                Some(extension) => self.duties.hand_over(extension.until),
                None => self.duties.retire(before.1.unwrap_or(at.now)),
            }
            self.is_dirty = true;
        }
        self.is_dirty |= failure.is_some() || self.member_failure.is_some();
        self.member_failure = failure;
    }

    /// Applies the result of a [`Command`].
    pub(crate) fn handle_result(&mut self, now: Instant, result: Result<(), RequestFailure>) {
        self.sent = self.sent.take().map(|(_, version, _)| (now, version, false));
        if matches!(result, Err(RequestFailure::Unavailable(_))) {
            self.grace.note_outage(now);
        }
        let failure = result.err().filter(|failure| *failure != RequestFailure::Conflict);
        if failure.is_none() {
            self.echo.confirm(now);
        }
        self.is_dirty |= failure != self.command_failure;
        self.command_failure = failure;
    }

    pub(crate) fn poll(&mut self, at: Moment, inputs: &AgentInputs<'_>) -> Actions {
        let Some(profile) = inputs.profile else { return Actions::default() };
        self.update_failover(at.now);
        let is_changed = self.is_dirty || self.next_evaluation().is_some_and(|due| at.now >= due);
        if is_changed {
            self.evaluate(at, inputs, profile);
        }
        let is_owner = !self.duties().is_empty();
        let is_busy =
            inputs.term.is_some() || is_owner || !self.progress.pending.is_empty() || self.is_needed_by_owner();
        let state = match self.settings.strategy {
            _ if self.is_released => MemberState::Revoked,
            // Addresses that follow leases are adopted without a gap only if the node is already entitled.
            Some(Strategy::Spread) if self.mode == PlacementMode::Leases => MemberState::Active,
            Some(_) if is_busy => MemberState::Active,
            Some(_) | None => MemberState::Idle,
        };
        let content = ReportContent { state, profile: &self.profile, progress: &self.progress, is_owner };
        let request = self.membership.poll(at.now, content);
        let is_watch_stale = self.echo.is_missed(at.now, &self.roster);
        let command = self.command(at.now);
        let waits = [request.as_ref().err().copied(), command.as_ref().err().copied()];
        let timers = [self.next_evaluation(), self.failover_deadline(at.now), self.echo.deadline()];
        let deadline = waits.into_iter().flatten().chain(timers).flatten().min();
        Actions { request: request.ok(), command: command.ok(), deadline, is_changed, is_watch_stale }
    }

    fn next_evaluation(&self) -> Option<Instant> {
        let expiry = self.roster.next_expiry(self.evaluated_at);
        [expiry, self.duties.deadline(), self.decision.deadline, self.recoveries.deadline()].into_iter().flatten().min()
    }

    /// Whether too little of the entitlement is left to bind an address with a lifetime.
    fn is_late(&self, now: Instant) -> bool {
        self.membership.until().is_none_or(|until| lifetime(Until::At(until), now).is_none())
    }

    fn is_denied(&self) -> bool {
        [&self.member_failure, &self.command_failure].iter().any(|one| matches!(one, Some(RequestFailure::Denied(_))))
    }

    fn evaluate(&mut self, at: Moment, inputs: &AgentInputs<'_>, profile: &Profile) {
        (self.is_dirty, self.evaluated_at) = (false, at.now);
        self.profile.clone_from(profile);
        if self.planner.is_none() {
            // Only a coordinator reads these.
            self.profile.suspected.clear();
            self.profile.peering = None;
            return;
        }
        self.profile.recovered = self.recoveries.update(at.now, profile);
        self.update_mode(at, inputs);
        let was_coordinator = std::mem::replace(&mut self.is_coordinator, inputs.term.is_some());
        if self.is_coordinator && !was_coordinator && self.has_long_expired_owner(at.now) {
            self.grace.note_outage(at.now);
        }
        let plan = self.plan.as_ref().filter(|_| self.mode == PlacementMode::Placed && !self.membership.is_taken());
        self.duties.update(at.now, plan, &self.settings.node, self.membership.epoch(), &self.membership.store);
        if self.membership.is_absent() {
            self.duties.end_handovers();
        }
        // Binding also fails if renewals are late, which is no fault of the address.
        let is_late = self.is_late(at.now);
        let local = |address| match (inputs.local)(address) {
            LocalState::Failed(_) if is_late => LocalState::Absent,
            state => state,
        };
        self.progress = self.duties.progress(at.now, (plan, self.progress.applied), &self.settings.node, &local);
        self.evaluate_failover(at.now, inputs, profile);
        self.progress.replaces = self.replaced().map(ToString::to_string).collect();
        self.progress.is_absent = self.membership.is_absent();
        let follows_leases = self.mode == PlacementMode::Leases && self.settings.strategy == Some(Strategy::Spread);
        self.progress.follows_leases = follows_leases.then(|| self.fell_back_at.unwrap_or_default());
        self.decision = self.decide(at, inputs).unwrap_or_default();
        if inputs.term.is_none() {
            (self.command_failure, self.upgraded_since) = (None, None);
        }
    }

    fn update_mode(&mut self, at: Moment, inputs: &AgentInputs<'_>) {
        // If a plan exists, other nodes follow it, so a node that cannot join serves nothing. If the watch has not shown
        // whether one exists, one denial is not enough: an API server that has just started also denies requests.
        let is_refused = self.plan.is_none() && self.is_denied() && (self.listed.is_some() || self.denials > 1);
        let revision = self.plan.as_ref().map(|plan| plan.revision);
        // A lease stays in force until a coordinator has adopted its holder.
        let uses_leases = self.settings.strategy == Some(Strategy::Spread) || inputs.term.is_some();
        let is_latched = self.mode == PlacementMode::Leases && uses_leases && revision == self.fell_back_at;
        let mode = match (inputs.holder, &self.plan) {
            _ if is_refused || is_latched => PlacementMode::Leases,
            (Holder::Foreign, _) => PlacementMode::Leases,
            (Holder::Unknown, _) | (Holder::Placing, None) => PlacementMode::Pending,
            (Holder::Placing, Some(plan)) if plan.is_suspended && self.settings.strategy == Some(Strategy::Spread) => {
                PlacementMode::Leases
            }
            (Holder::Placing, Some(_)) => PlacementMode::Placed,
        };
        if mode == PlacementMode::Leases && self.mode != PlacementMode::Leases {
            let limit = self.membership.until().unwrap_or(at.now).min(at.now + FALLBACK_OVERLAP);
            self.duties.hand_over(limit);
            if self.membership.epoch().is_some() {
                self.membership.renew_epoch(at);
            }
        }
        if let Some(planner) =
            self.planner.as_mut().filter(|_| mode == PlacementMode::Leases || self.mode == PlacementMode::Leases)
        {
            planner.inherit(at.now);
            self.fell_back_at = revision;
        }
        self.mode = mode;
    }

    /// Whether an owner expired well before this node could acquire the Services lease, which suggests an API outage.
    fn has_long_expired_owner(&self, now: Instant) -> bool {
        let mut owners = self.plan.iter().flat_map(|plan| plan.epochs.keys()).filter_map(|node| self.roster.get(node));
        let limit = self.settings.lease.retry_period * 2;
        owners.any(|owner| owner.report.state == MemberState::Active && owner.expires_at() + limit < now)
    }

    /// The coordinator's decision; `None` if this node is not the coordinator or lacks information.
    fn decide(&mut self, at: Moment, inputs: &AgentInputs<'_>) -> Option<Decision> {
        let term = inputs.term.filter(|_| self.listed == Some(WatchScope::All) && !self.is_released)?;
        // The first plan must not be made before this node is among the members, unless it cannot become one.
        let is_member =
            self.roster.get(&self.settings.node).is_some_and(|own| own.report.instance == self.settings.instance);
        let is_barred = self.membership.is_taken() || (self.plan.is_some() && self.denials > 0);
        if !is_member && !is_barred {
            return None;
        }
        let revision = self.plan.as_ref().map_or(0, |plan| plan.revision);
        let mut term_of_leases = term;
        if self.settings.strategy == Some(Strategy::Spread) {
            let is_mixed = match inputs.census {
                Census::Unknown => return None,
                Census::Older => true,
                // The Lease of a node that was removed long ago is no reason to move addresses.
                Census::PerhapsOlder => self.mode != PlacementMode::Placed,
                Census::Current => false,
            };
            let follows_leases = |member: &Member| member.report.progress.follows_leases == Some(revision);
            let is_split =
                self.mode != PlacementMode::Leases && self.roster.alive(at.now).any(|(_, one)| follows_leases(one));
            let is_upgraded = !is_mixed && self.mode == PlacementMode::Leases;
            self.upgraded_since = is_upgraded.then(|| self.upgraded_since.unwrap_or(at.now));
            // Wait until this node has seen the holder of every lease.
            let due = self.upgraded_since.map(|since| since + self.settings.lease.duration).filter(|due| at.now < *due);
            if is_mixed || is_split || due.is_some() {
                let plan = Plan { revision, is_suspended: true, ..Plan::default() };
                return Some(Decision { is_made: true, plan, deadline: due, ..Decision::default() });
            }
            term_of_leases = term.max(at.wall.seconds());
        }
        if self.mode == PlacementMode::Leases {
            let plan = self.adopt(inputs, term_of_leases)?;
            return Some(Decision { is_made: true, plan, ..Decision::default() });
        }
        let roster = &self.roster;
        let grace = &self.grace;
        let inputs = PlannerInputs { at, demands: inputs.demands, roster, inventory: inputs.inventory, term, grace };
        let mut decision = self.planner.as_mut()?.plan(self.plan.as_ref(), inputs);
        decision.plan.is_suspended = false;
        Some(decision)
    }

    /// A plan that leaves every address with the holder of its lease. `None` while a holder is not yet entitled to
    /// serve under a plan.
    fn adopt(&self, inputs: &AgentInputs<'_>, term: u64) -> Option<Plan> {
        let since = next_revision(self.plan.as_ref(), &self.roster);
        // The new revision makes even an empty plan differ from the stored one.
        let mut plan = Plan { revision: since, ..Plan::default() };
        for demand in inputs.demands {
            let has_endpoint = |node: &String| demand.endpoints.as_ref().is_none_or(|nodes| nodes.contains(node));
            let Some(owner) = (inputs.lease_holder)(demand).filter(has_endpoint).map(Node::from) else { continue };
            let Some(member) = self.roster.get(&owner).filter(|one| one.report.state != MemberState::Revoked) else {
                continue;
            };
            if member.report.state == MemberState::Idle {
                return None;
            }
            let needs_probe = self.settings.medium.uses_arp() && demand.history == History::New;
            plan.epochs.insert(owner.clone(), member.report.epoch);
            let entry = Entry { owner, term, prepend: 0, needs_probe, phase: Phase::Starting { since } };
            plan.entries.entry(demand.address).or_insert(entry);
        }
        Some(plan)
    }

    /// The command to send now, if any, and otherwise when to ask again.
    fn command(&mut self, now: Instant) -> Result<Command, Option<Instant>> {
        // If this node's own renewals are late, a revocation would only make it announce everything again.
        let is_other = |member: &&Member| member.report.instance != self.settings.instance || self.denials > 0;
        let revoke = self
            .succession
            .failed()
            .chain(&self.decision.revoke)
            .filter_map(|node| self.roster.get(node))
            .find(is_other);
        let is_stored = self.stored_plan.as_ref().is_some_and(|(_, is_valid)| *is_valid);
        let has_plan = self.decision.is_made && (!is_stored || self.plan.as_ref() != Some(&self.decision.plan));
        let version = match revoke {
            Some(member) => Some(member.version.clone()),
            None if has_plan => self.stored_plan.clone().map(|(version, _)| version),
            None => return Err(None),
        };
        match &self.sent {
            Some((_, _, true)) => return Err(None),
            Some((at, sent, false)) if *sent == version && now < *at + self.settings.lease.retry_period => {
                return Err(Some(*at + self.settings.lease.retry_period));
            }
            Some(_) | None => self.sent = Some((now, version.clone(), true)),
        }
        self.echo.sending(revoke.map(|member| (member.report.node.clone(), member.version.clone())));
        Ok(match revoke {
            Some(member) => {
                let report =
                    Report { state: MemberState::Revoked, progress: Progress::default(), ..member.report.clone() };
                Command::Revoke { version: member.version.clone(), report: Box::new(report) }
            }
            None => {
                let revision = next_revision(self.plan.as_ref(), &self.roster);
                Command::Plan { version, plan: Plan { revision, ..self.decision.plan.clone() } }
            }
        })
    }
}
