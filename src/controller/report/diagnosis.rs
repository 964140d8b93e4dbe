//! Keeps the findings about each Service current. The status and the Events both show these. Performs no I/O.
//!
//! A finding is held back while it may be a normal step, such as pods that are starting.
//!
//! A node does not watch all others. If it has a *doubt* that any node announces a Service, it asks for a *survey*: one
//! list of the member Leases. So does a node that has just been drained.
//!
//! [`Checker`] decides what is wrong with one Service now. The daemon and `vipcast check` both run it.

mod checker;
mod observations;
mod survey;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(super) use self::checker::Checker;
pub(super) use self::observations::{Context, Observations, Sessions};
pub(super) use self::survey::Members;
use crate::findings::{INVALID_REQUEST, NO_USABLE_POOL, OUTSIDE_POOL, POOL_FULL};
use crate::writer::view::View;
use vipcast_base::findings::{Finding, Findings, Severity};
use vipcast_base::schedule::Schedule;
use vipcast_base::time::Instant;
use vipcast_base::vip::{Nodes, ObjectName};

/// How long a fault has to last: pods or sessions may be starting, or an address may be moving.
const DELAY: Duration = Duration::from_secs(10);
/// How long a Service may wait for the allocator or a DHCP server without a known cause.
const ALLOCATION_DELAY: Duration = Duration::from_secs(60);
/// How long a status has to stay as vipcast wrote it, before another controller counts as stopped.
const OVERWRITE_HOLD: Duration = Duration::from_secs(60);
/// The time between the surveys of two nodes, which keeps the load on the API linear in the size of the cluster.
const SURVEY_SPACING: Duration = Duration::from_secs(1);
/// How long a survey can dispel doubts.
const SURVEY_LIFETIME: Duration = Duration::from_secs(300);

/// Whether the findings name the Services that the drain of this node has left without a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DrainSurvey {
    /// The node is not drained, or each Service has an owner.
    #[default]
    NotNeeded,
    /// A survey has been needed since this time, and none has begun since.
    Due(Instant),
    /// The member Leases could not be listed.
    Failed,
    Done,
}

/// The findings about all Services.
#[derive(Debug, Default)]
pub(super) struct Diagnosis {
    observed: Observations,
    entries: BTreeMap<ObjectName, Box<[Entry]>>,
    /// The findings that are due.
    reported: Findings,
    /// When each Service has to be checked although its inputs have not changed.
    schedule: Schedule<ObjectName>,
    /// The Services in doubt, each with the time from which a survey counts against it.
    doubts: Schedule<ObjectName>,
    /// The Services whose status is being overwritten, each with the time when that counts as over.
    overwritten_until: Schedule<ObjectName>,
    /// The result of the last survey, and when it began.
    members: Members,
    surveyed_at: Option<Instant>,
    drain: DrainSurvey,
}

impl Diagnosis {
    /// Checks the `changed` Services, and adds those to them that `observed` or the time affect.
    pub(super) fn update(
        &mut self,
        now: Instant,
        view: &View,
        observed: Observations,
        changed: &mut BTreeSet<ObjectName>,
    ) {
        let earlier = std::mem::replace(&mut self.observed, observed);
        let Observations { reconciled, pool_errors, context } = &self.observed;
        if *context != earlier.context {
            changed.extend(view.desired.verdicts.keys().cloned());
        }
        if context.is_drained && self.drain == DrainSurvey::NotNeeded {
            let mut verdicts = changed.iter().filter_map(|service| view.desired.verdicts.get(service));
            if verdicts.any(|verdict| verdict.nodes == Nodes::All) {
                self.drain = DrainSurvey::Due(now);
            }
        } else if earlier.context.is_drained && !context.is_drained {
            // Only a new doubt causes further surveys.
            (self.drain, self.members, self.surveyed_at) = (DrainSurvey::NotNeeded, Members::default(), None);
        }
        changed.extend(pool_errors.changed_keys(&earlier.pool_errors).cloned());
        for change in reconciled.remarks.changes_since(&earlier.reconciled.remarks) {
            changed.insert(change.key.clone());
            let [old, new] = [change.old, change.new].map(|remarks| remarks.and_then(|remarks| remarks.overwrites));
            // A single overwrite may be the last act of a predecessor.
            if old != new && new.is_some_and(|overwrites| overwrites.count > 1) {
                self.overwritten_until.insert(change.key.clone(), now + OVERWRITE_HOLD);
            }
        }
        while let Some(service) = self.overwritten_until.pop_due(now) {
            changed.insert(service);
        }
        for change in reconciled.demands.changes_since(&earlier.reconciled.demands) {
            let demands = change.old.into_iter().chain(change.new).flat_map(|demands| demands.iter());
            changed.extend(demands.map(|demand| demand.service.clone()));
        }
        while let Some(service) = self.schedule.pop_due(now) {
            changed.insert(service);
        }

        for service in changed.iter() {
            let entries = self.check(now, view, service);
            self.store(now, service, entries);
        }
    }

    fn check(&mut self, now: Instant, view: &View, service: &ObjectName) -> Vec<Entry> {
        let doubted_from = self.doubts.get(service).unwrap_or(now + DELAY);
        self.doubts.remove(service);
        let Some(verdict) = view.desired.verdicts.get(service) else { return Vec::new() };
        let checker = Checker { view, observed: &self.observed, members: &self.members, verdict };

        let mut entries = Vec::new();
        for finding in checker.findings() {
            let due = if is_certain(&finding) { now } else { now + DELAY };
            entries.push(Entry { finding, due });
        }

        if self.overwritten_until.get(service).is_some() {
            entries.extend(checker.overwrite_finding().map(|finding| Entry { finding, due: now }));
        }

        if self.drain == DrainSurvey::Done
            && let Some(finding) = checker.explain_drain()
        {
            // Further surveys show when another node has returned.
            self.doubts.insert(service.clone(), doubted_from);
            entries.push(Entry { finding, due: now });
        }

        // The remaining findings are less specific, so they apply only if nothing else explains the outage.
        if entries.iter().any(|entry| entry.finding.severity == Severity::Error) {
            return entries;
        }
        if let Some(finding) = checker.still_waiting() {
            entries.push(Entry { finding, due: now + ALLOCATION_DELAY });
        } else if checker.is_in_doubt() {
            self.doubts.insert(service.clone(), doubted_from);
            if self.surveyed_at.is_some_and(|at| doubted_from <= at) {
                entries.extend(checker.explain_outage().map(|finding| Entry { finding, due: now }));
            }
        }
        entries
    }

    /// Replaces the entries of a Service. A finding that it had before keeps its time.
    fn store(&mut self, now: Instant, service: &ObjectName, mut entries: Vec<Entry>) {
        for earlier in self.entries.remove(service).unwrap_or_default() {
            match entries.iter_mut().find(|entry| entry.finding == earlier.finding) {
                Some(entry) => entry.due = entry.due.min(earlier.due),
                None => _ = self.reported.remove(&earlier.finding),
            }
        }
        self.reported.extend(entries.iter().filter(|entry| entry.due <= now).map(|entry| entry.finding.clone()));

        match entries.iter().map(|entry| entry.due).filter(|due| now < *due).min() {
            Some(due) => self.schedule.insert(service.clone(), due),
            None => self.schedule.remove(service),
        }
        if !entries.is_empty() {
            self.entries.insert(service.clone(), entries.into());
        }
    }

    /// Applies a survey that began `at` this time. The next update checks the Services that it affects.
    pub(super) fn set_members(&mut self, at: Instant, view: &View, mut members: Members) {
        if self.drain != DrainSurvey::NotNeeded {
            members.assume_running(&view.node);
        }
        let is_first_of_drain = matches!(self.drain, DrainSurvey::Due(_) | DrainSurvey::Failed);
        let affects_all = is_first_of_drain || members != self.members;
        let affected: Vec<&ObjectName> =
            if affects_all { view.desired.verdicts.keys().collect() } else { self.doubts.keys().collect() };
        for service in affected {
            self.schedule.insert(service.clone(), at);
        }
        self.members = members;
        self.surveyed_at = Some(at);
        if is_first_of_drain {
            self.drain = DrainSurvey::Done;
        }
    }

    /// Applies a survey that has failed. The members stay as they were.
    pub(super) fn keep_members(&mut self, at: Instant, view: &View) {
        let drain = self.drain;
        self.set_members(at, view, self.members.clone());
        if drain != self.drain {
            self.drain = DrainSurvey::Failed;
        }
    }

    /// When the member Leases have to be listed. `None` if this node has never had a lasting doubt.
    pub(super) fn next_survey(&self, view: &View) -> Option<Instant> {
        let spacing = |nodes: usize| SURVEY_SPACING * u32::try_from(nodes).unwrap_or_default();
        let interval = DELAY.max(spacing(self.observed.context.inventory.len()));
        match self.drain {
            DrainSurvey::Due(since) => return Some(since),
            DrainSurvey::Failed => return self.surveyed_at.map(|at| at + interval),
            DrainSurvey::NotNeeded | DrainSurvey::Done => {}
        }
        let Some(doubted_from) = self.doubts.next() else {
            return self.surveyed_at.map(|at| at + interval.max(SURVEY_LIFETIME));
        };
        let turn = doubted_from + spacing(view.placements.write_position.unwrap_or_default());
        Some(self.surveyed_at.map_or(turn, |at| turn.max(at + interval)))
    }

    pub(super) const fn drain_survey(&self) -> DrainSurvey {
        self.drain
    }

    /// When the next finding is due.
    pub(super) fn next(&self) -> Option<Instant> {
        self.schedule.next().into_iter().chain(self.overwritten_until.next()).min()
    }

    pub(super) const fn findings(&self) -> &Findings {
        &self.reported
    }

    pub(super) fn findings_of(&self, service: &ObjectName) -> impl Iterator<Item = &Finding> {
        let all = self.entries.get(service).into_iter().flatten().map(|entry| &entry.finding);
        all.filter(|finding| self.reported.contains(*finding))
    }

    pub(super) const fn sessions(&self) -> Sessions {
        self.observed.context.sessions
    }
}

/// A finding that applies now.
#[derive(Debug)]
struct Entry {
    finding: Finding,
    /// When it has lasted long enough to be reported.
    due: Instant,
}

/// Whether a finding is never a normal step, so that it is reported at once.
pub(super) fn is_certain(finding: &Finding) -> bool {
    [INVALID_REQUEST, OUTSIDE_POOL, POOL_FULL, NO_USABLE_POOL].contains(&finding.code)
}

#[cfg(test)]
mod tests;
