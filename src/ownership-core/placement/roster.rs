//! The members that this node has observed, and their liveness.
//!
//! Expiry is measured on the local clock from the last observed change, so clock skew cannot end an epoch early. A
//! member that appears only in a list may have failed long ago, and its own timestamp decides whether it can be given
//! an address.
//!
//! A *member* is a node that takes part in placement, and publishes a report in its member Lease. A report is only as
//! recent as its last write, so the roster also follows whether the reports that predate a lost path still hold.

use std::collections::BTreeMap;
use std::time::Duration;

use super::plan::Node;
use super::recovery::{Fault, detection_lag, was_recently_disconnected};
use super::report::{MemberState, Profile, Report, Stored};
use crate::election::candidates::GONE_AFTER;
use crate::election::elector::Moment;
use crate::election::record::{MicroTime, Version};
use vipcast_base::time::Instant;

/// Limits the lease duration that a member's report can claim.
const MAX_DURATION: Duration = Duration::from_secs(u32::MAX as u64);

/// A member Lease as read.
#[derive(Clone, Debug)]
pub struct ObservedLease {
    pub report: Stored<Report>,
    /// The write time on the member's wall clock.
    pub renewed: Option<MicroTime>,
}

/// How a member Lease was observed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// In a list, so it may have been written long ago.
    List,
    /// In a watch event, so it was just written.
    Event,
}

/// A member Lease, and the local times at which its changes were observed.
#[derive(Clone, Debug)]
pub struct Member {
    pub report: Report,
    pub(crate) version: Version,
    /// When the version was first observed.
    pub(crate) changed_at: Instant,
    /// Whether the process was running when this version was observed, as a watch event or a recent timestamp shows.
    pub(crate) was_running: bool,
    /// Since when the member has been alive with the same impairments. A fail-back waits for that.
    pub(crate) steady_since: Instant,
    /// When the member last reported a new fault, or was first observed. `recovery` compares this with `recovered_at`
    /// of another member.
    pub(crate) failed_at: Instant,
    /// When the member last reported the end of a fault, or was first observed.
    pub(crate) recovered_at: Instant,
}

impl Member {
    /// When the member counts as failed, unless its Lease changes.
    pub(crate) fn expires_at(&self) -> Instant {
        match self.report.state {
            MemberState::Active => self.changed_at + self.report.duration().min(MAX_DURATION),
            MemberState::Idle => self.changed_at + GONE_AFTER,
            MemberState::Revoked => self.changed_at,
        }
    }

    /// Whether the member can be given an address.
    pub(crate) fn is_alive(&self, now: Instant) -> bool {
        self.was_running && now < self.expires_at()
    }

    /// Whether `next` has a fault that the member did not have.
    fn has_new_fault_in(&self, next: &Profile) -> bool {
        has_additional_fault(next, &self.report.profile)
    }

    /// Whether `next` shows the end of a fault, including one that the member could not report in time.
    fn has_recovery_in(&self, next: &Profile) -> bool {
        let profile = &self.report.profile;
        let has_fault_ended = has_additional_fault(profile, next);
        let reports_new_recovery = !next.recovered.is_subset(&profile.recovered);
        has_fault_ended || reports_new_recovery
    }
}

/// Whether `profile` shows a fault that `other` does not.
fn has_additional_fault(profile: &Profile, other: &Profile) -> bool {
    // Most renewals repeat the profile, and need no sets of faults.
    profile != other && !Fault::of_profile(profile).is_subset(&Fault::of_profile(other))
}

/// Whether the member itself reports that it has been connected throughout. A revocation only repeats its last report.
fn shows_working_path(report: &Report) -> bool {
    report.state != MemberState::Revoked && !report.has_lost_path() && !was_recently_disconnected(&report.profile)
}

/// The members that this node's watch shows, by node name.
#[derive(Clone, Debug, Default)]
pub struct Roster {
    members: BTreeMap<Node, Member>,
    /// Set from when a member reports a lost path until another shows that its own works. A report shows that only
    /// after this time, because the fault may have taken longer to detect on its node.
    path_doubt: Option<Instant>,
}

impl Roster {
    /// Applies a complete list. Members whose Lease is unchanged keep their timers.
    pub(crate) fn replace(&mut self, at: Moment, leases: Vec<ObservedLease>) {
        let mut previous_members = std::mem::take(&mut self.members);
        for lease in leases {
            if let Some((node, member)) = previous_members.remove_entry(lease.report.value.node.as_str()) {
                self.members.insert(node, member);
            }
            self.observe(at, lease, Source::List);
        }
    }

    /// Applies one Lease. Returns whether anything has changed, apart from the renewal of a live member.
    pub(crate) fn observe(&mut self, at: Moment, lease: ObservedLease, source: Source) -> bool {
        let now = at.now;
        let ObservedLease { report: Stored { version, value: report }, renewed } = lease;
        let previous = self.members.get(report.node.as_str());
        if previous.is_some_and(|previous| previous.version == version) {
            return false;
        }

        // An event shows that the process has just written. A Lease in a list needs a recent timestamp for that.
        let age_seconds = renewed.map(|time| time.seconds().abs_diff(at.wall.seconds()));
        let is_recent = age_seconds.is_some_and(|age| age <= GONE_AFTER.as_secs());
        let was_running = source == Source::Event || is_recent;

        let failed_at = match previous {
            Some(previous) if !previous.has_new_fault_in(&report.profile) => previous.failed_at,
            Some(_) | None => now,
        };
        let recovered_at = match previous {
            Some(previous) if !previous.has_recovery_in(&report.profile) => previous.recovered_at,
            Some(_) | None => now,
        };

        // A member that was not alive throughout counts as new.
        let live_previous = if was_running { previous.filter(|previous| previous.is_alive(now)) } else { None };
        let is_changed = live_previous.is_none_or(|previous| previous.report != report);
        let steady_since = match live_previous {
            Some(previous) if previous.report.profile.impairments == report.profile.impairments => {
                previous.steady_since
            }
            Some(_) | None => now,
        };

        let had_lost_path = previous.is_some_and(|previous| previous.report.has_lost_path());
        let was_path_in_doubt = self.is_path_in_doubt();
        if was_running && report.has_lost_path() && !had_lost_path {
            self.path_doubt = Some(now + detection_lag(&report).min(MAX_DURATION));
        } else if source == Source::Event && shows_working_path(&report) {
            self.path_doubt.take_if(|conclusive_from| now >= *conclusive_from);
        }

        let member = Member { report, version, changed_at: now, was_running, steady_since, failed_at, recovered_at };
        self.members.insert(member.report.node.as_str().into(), member);
        is_changed || was_path_in_doubt != self.is_path_in_doubt()
    }

    /// Whether all links may be dead: a member has lost its path, and none has reported a working one since. A member
    /// that still looks connected may only have stopped, or lost the API, before it could report the same fault.
    pub(crate) const fn is_path_in_doubt(&self) -> bool {
        self.path_doubt.is_some()
    }

    pub(crate) fn remove(&mut self, node: &str) {
        self.members.remove(node);
    }

    pub(crate) fn get(&self, node: &str) -> Option<&Member> {
        self.members.get(node)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Node, &Member)> {
        self.members.iter()
    }

    pub fn alive(&self, now: Instant) -> impl Iterator<Item = (&Node, &Member)> {
        self.iter().filter(move |(_, member)| member.is_alive(now))
    }

    /// Whether `node` has had peers until now, and they are all stopping too, as when their DaemonSet is deleted.
    /// A peer that has failed cannot report that, so it does not count.
    pub fn are_others_leaving(&self, now: Instant, node: &str) -> bool {
        let others = self.iter().filter(|(name, _)| ***name != *node).map(|(_, member)| member);
        let recent = others.filter(|member| member.was_running && now < member.changed_at + GONE_AFTER);
        let mut peers = recent.filter(|member| member.is_alive(now) || member.report.profile.is_leaving()).peekable();
        peers.peek().is_some() && peers.all(|member| member.report.profile.is_leaving())
    }

    /// The first expiry after `time`.
    pub(crate) fn next_expiry(&self, time: Instant) -> Option<Instant> {
        self.members.values().map(Member::expires_at).filter(|at| time < *at).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Moment {
        Moment { now: Instant::from_boot(Duration::from_secs(seconds)), wall: MicroTime(0) }
    }

    fn lease(node: &str, state: &str, impairments: &[&str]) -> ObservedLease {
        let report = serde_json::json!({
            "node": node, "instance": node, "epoch": 1, "state": state, "durationSeconds": 5,
            "profile": {"impairments": impairments},
        });
        let version = Version(format!("{state} {impairments:?}"));
        ObservedLease { report: Stored { version, value: serde_json::from_value(report).unwrap() }, renewed: None }
    }

    #[test]
    fn all_nodes_stop_only_if_there_are_recent_peers_and_each_is_leaving() {
        let mut roster = Roster::default();
        let mut observe = |lease| {
            roster.observe(at(100), lease, Source::Event);
            [100, 100 + GONE_AFTER.as_secs()].map(|time| roster.are_others_leaving(at(time).now, "n1"))
        };
        assert_eq!(observe(lease("n1", "active", &["leaving"])), [false, false]);
        assert_eq!(observe(lease("n2", "idle", &["leaving"])), [true, false]);
        assert_eq!(observe(lease("n3", "idle", &["drained"])), [false, false]);
        assert_eq!(observe(lease("n3", "revoked", &["leaving"])), [true, false]);
        assert_eq!(observe(lease("n2", "idle", &[])), [false, false]);
    }

    #[test]
    fn a_failed_peer_counts_as_neither_stopping_nor_staying() {
        let are_leaving = |peers: &[(&str, &[&str])], seconds: u64| {
            let mut roster = Roster::default();
            for (number, (state, impairments)) in peers.iter().enumerate() {
                roster.observe(at(100), lease(&format!("peer{number}"), state, impairments), Source::Event);
            }
            roster.are_others_leaving(at(100 + seconds).now, "n1")
        };
        let stopped = ("revoked", ["leaving"].as_slice());
        assert!(are_leaving(&[stopped, ("revoked", &[])], 0));
        assert!(are_leaving(&[stopped, ("revoked", &["drained"])], 0));
        // Its Lease lasts 5 s.
        assert!(!are_leaving(&[stopped, ("active", &[])], 4));
        assert!(are_leaving(&[stopped, ("active", &[])], 5));
        // The last node that runs may only be restarting.
        assert!(!are_leaving(&[("revoked", &[])], 0));
        assert!(!are_leaving(&[("active", &[])], 5));
        assert!(!are_leaving(&[stopped, ("revoked", &[]), ("idle", &[])], 5));
    }
}
