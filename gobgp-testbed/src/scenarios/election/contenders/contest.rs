//! Runs vipcast and a client-go candidate on one Lease and records leadership.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use crate::clock;
use crate::cluster::Cluster;
use crate::events::{Pattern, event, field};
use crate::json::Lookup as _;
use crate::lab::node_address;
use crate::parts::api::{LEASES, Lease};
use crate::parts::client_go::{Candidate, CandidateConfig, Timing, Version};
use crate::parts::router::Router;
use crate::process::Process;
use crate::site::PREFIX;
use crate::wait::{self, TIMEOUT};

/// The contender's identity in the Lease.
pub(super) const IDENTITY: &str = "go";
/// The messages with which the contender reports its own role.
pub(super) const STARTED_LEADING: &str = "started leading";
const STOPPED_LEADING: &str = "stopped leading";

/// A candidate started or stopped leading. The derived order is chronological, because `millis` comes first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct LeadershipChange {
    /// Unix time in milliseconds, which is the resolution of client-go's log.
    millis: u128,
    transition: Transition,
    candidate: String,
}

/// `Stopped` sorts first, so that a stop and a start in the same millisecond do not count as an overlap.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Transition {
    Stopped,
    Started,
}

/// vipcast and a client-go contender on one node, competing for one Lease.
pub(super) struct Contest {
    node: u8,
    lease_name: String,
    /// The client-go version that the contender is built with.
    version: Version,
    pub(super) timing: Timing,
    gobgpd: Rc<Router>,
    /// The latest vipcast process, which may have exited. `None` until the first one is started.
    vipcast: Option<Rc<Process>>,
    /// The latest contender, likewise.
    contender: Option<Candidate>,
    /// The history of leadership. A process's log is added when it is replaced, and at the end.
    changes: Vec<LeadershipChange>,
}

impl Contest {
    /// Prepares a contest on `node`. Neither candidate is started yet.
    pub(super) fn begin(
        cluster: &Cluster,
        gobgpd: &Rc<Router>,
        node: u8,
        version: Version,
        timing: Timing,
    ) -> Result<Self> {
        // Fail early if there is no such node.
        cluster.site.node(node)?;
        Ok(Self {
            node,
            lease_name: format!("duel{node}"),
            version,
            timing,
            gobgpd: Rc::clone(gobgpd),
            vipcast: None,
            contender: None,
            changes: Vec::new(),
        })
    }

    pub(super) fn node_name(&self) -> String {
        format!("n{}", self.node)
    }

    /// Names the contest by its client-go version and timing, for figures and errors.
    pub(super) fn name(&self) -> String {
        let Timing { lease_duration_secs, renew_deadline_secs, retry_period_secs } = self.timing;
        format!("{:?} client-go {lease_duration_secs}/{renew_deadline_secs}/{retry_period_secs}", self.version)
    }

    pub(super) fn print_timing(&self, label: &str, time: Duration) {
        println!("    figure: {}: {label}: {:.3} s", self.name(), time.as_secs_f64());
    }

    pub(super) fn lease(&self, cluster: &Cluster) -> Result<Lease> {
        cluster.api(self.node)?.lease_at(&format!("{LEASES}/{}", self.lease_name))?.context("there is no Lease")
    }

    /// Starts a new contender, after adding the previous one's log to the history.
    pub(super) fn start_contender(&mut self, cluster: &Cluster) -> Result<&Candidate> {
        let kubeconfig = cluster.kubeconfig(self.node)?;
        self.collect_contender_changes();
        let config =
            CandidateConfig { lease: &self.lease_name, identity: IDENTITY, version: self.version, timing: self.timing };
        let contender = Candidate::start(cluster.site.node(self.node)?, &kubeconfig, config)?;
        Ok(self.contender.insert(contender))
    }

    pub(super) fn contender(&self) -> Result<&Candidate> {
        self.contender.as_ref().context("no contender was started")
    }

    /// Starts a control-plane vipcast on this contest's Lease, with the same timing as the contender.
    pub(super) fn start_vipcast(&mut self, cluster: &mut Cluster) -> Result<()> {
        self.start_vipcast_with(cluster, self.timing)
    }

    /// Starts a new vipcast, after adding the previous one's log to the history.
    pub(super) fn start_vipcast_with(&mut self, cluster: &mut Cluster, timing: Timing) -> Result<()> {
        let spec = cluster
            .spec(self.node, &[&self.gobgpd])?
            .flag("leaseName", &self.lease_name)
            .flag("leaseDuration", timing.lease_duration_secs)
            .flag("leaseRenewDuration", timing.renew_deadline_secs)
            .flag("leaseRetry", timing.retry_period_secs)
            .flag("logFormat", "json");
        self.collect_vipcast_changes()?;
        self.vipcast = Some(cluster.site.vipcast(self.node, &spec)?);
        Ok(())
    }

    pub(super) fn vipcast(&self) -> Result<&Process> {
        self.vipcast.as_deref().context("no vipcast was started")
    }

    /// Waits for a log event and returns its JSON line.
    pub(super) fn vipcast_line(&self, pattern: &Pattern) -> Result<Value> {
        Ok(serde_json::from_str(&self.vipcast()?.wait_log(pattern, TIMEOUT)?)?)
    }

    /// Waits until vipcast sees the contender as the holder and has a session, then checks that it advertises nothing.
    pub(super) fn wait_vipcast_follows(&self) -> Result<()> {
        let line = self.vipcast_line(&event("leader_changed"))?;
        ensure!(line.text_at("/holder") == IDENTITY, "the log line is {line}");
        self.gobgpd.wait_established(node_address(self.node), TIMEOUT)?;
        self.expect_no_route()
    }

    /// Waits until vipcast logs that it acquired the lease, and returns that time. It must not be before `from`.
    pub(super) fn wait_vipcast_leads(&self, from: Duration) -> Result<Duration> {
        let line = self.vipcast_line(&event("lease_acquired"))?;
        let at = clock::parse(line.text_at("/timestamp"))?;
        ensure!(at >= from, "vipcast led at {at:?}, before {from:?}");
        Ok(at)
    }

    /// Waits for this node's route in gobgpd.
    pub(super) fn wait_route(&self) -> Result<()> {
        wait::until(&format!("n{}'s route in gobgpd", self.node), TIMEOUT, || {
            ensure!(self.count_routes()? == 1, "no route yet");
            Ok(())
        })
    }

    /// Fails if gobgpd has a route from this node.
    pub(super) fn expect_no_route(&self) -> Result<()> {
        let routes = self.count_routes()?;
        ensure!(routes == 0, "gobgpd has {routes} routes from n{}", self.node);
        Ok(())
    }

    fn count_routes(&self) -> Result<usize> {
        let paths = self.gobgpd.paths(PREFIX)?;
        Ok(paths.iter().filter(|path| path.next_hop == node_address(self.node)).count())
    }

    /// Kills the contender, and records the end of its leadership, which it cannot log.
    pub(super) fn kill_contender(&mut self) -> Result<()> {
        self.contender()?.process().kill();
        self.record(IDENTITY, Transition::Stopped, clock::wall());
        Ok(())
    }

    /// Sends SIGTERM and returns the time. Leadership ends now, as the contender logs "stopped" only after the release.
    pub(super) fn term_contender(&mut self) -> Result<Duration> {
        self.contender()?.process().term()?;
        let terminated = clock::wall();
        self.record(IDENTITY, Transition::Stopped, terminated);
        Ok(terminated)
    }

    /// Kills vipcast, and records the end of its leadership, which it cannot log.
    pub(super) fn kill_vipcast(&mut self) -> Result<()> {
        self.vipcast()?.kill();
        self.record(&self.node_name(), Transition::Stopped, clock::wall());
        Ok(())
    }

    pub(super) fn term_vipcast(&mut self) -> Result<()> {
        self.vipcast()?.term()
    }

    /// Waits for vipcast to exit successfully, and returns when it released the lease.
    pub(super) fn wait_vipcast_exit(&self) -> Result<Duration> {
        let status = self.vipcast()?.wait_exit(TIMEOUT)?;
        ensure!(status.code() == Some(0), "vipcast on n{} exited with {status}", self.node);
        let line = self.vipcast_line(&event("lease_released"))?;
        clock::parse(line.text_at("/timestamp"))
    }

    fn record(&mut self, candidate: &str, transition: Transition, at: Duration) {
        self.changes.push(LeadershipChange { millis: at.as_millis(), transition, candidate: candidate.to_owned() });
    }

    /// Adds the leadership changes in the current contender's log to the history.
    fn collect_contender_changes(&mut self) {
        let events: Vec<_> = self.contender.iter().flat_map(Candidate::events).collect();
        for (time, message) in events {
            match message.as_str() {
                STARTED_LEADING => self.record(IDENTITY, Transition::Started, time),
                STOPPED_LEADING => self.record(IDENTITY, Transition::Stopped, time),
                // Other events, such as "new leader", do not change this candidate's role.
                _ => {}
            }
        }
    }

    /// Adds the leadership changes in the current vipcast's log to the history.
    fn collect_vipcast_changes(&mut self) -> Result<()> {
        if self.vipcast.is_none() {
            return Ok(());
        }

        let node = self.node_name();
        let events = [
            ("lease_acquired", Transition::Started),
            ("lease_lost", Transition::Stopped),
            ("lease_leaving", Transition::Stopped),
        ];
        for (name, transition) in events {
            for line in self.vipcast()?.logged(&event(name)) {
                let timestamp = field(&line, "timestamp").context("no timestamp")?;
                self.record(&node, transition, clock::parse(&timestamp)?);
            }
        }
        Ok(())
    }

    /// Fails if one candidate started leading before the other had stopped, according to their logs and kill times.
    pub(super) fn expect_no_overlap(&mut self) -> Result<()> {
        self.collect_contender_changes();
        self.collect_vipcast_changes()?;
        self.changes.sort();
        let terms = count_terms(&self.changes)?;
        println!("    figure: {}: {terms} terms of leadership, no two at once", self.name());
        Ok(())
    }
}

/// Counts the terms of leadership in the sorted `changes`, and fails if two terms overlap.
fn count_terms(changes: &[LeadershipChange]) -> Result<usize> {
    let mut leader: Option<&str> = None;
    let mut terms = 0;
    for change in changes {
        match change.transition {
            Transition::Started => {
                if let Some(other) = leader {
                    bail!("{} led while {other} did: {changes:?}", change.candidate);
                }
                leader = Some(change.candidate.as_str());
                terms += 1;
            }
            Transition::Stopped if leader == Some(change.candidate.as_str()) => leader = None,
            // A stop can be recorded twice, or for a candidate that did not lead.
            Transition::Stopped => {}
        }
    }
    Ok(terms)
}

/// Waits until each Lease is held by `successor`.
///
/// Returns the time from the previous holder's last renewal to the takeover, according to the timestamps in each Lease.
pub(super) fn wait_takeovers(
    cluster: &Cluster,
    contests: &[Contest],
    successor: impl Fn(&Contest) -> String,
) -> Result<Vec<Duration>> {
    // A takeover overwrites the renewal time, so keep the last version that each previous holder wrote.
    let mut previous_leases: Vec<Lease> =
        contests.iter().map(|contest| contest.lease(cluster)).collect::<Result<_>>()?;
    let bounds = contests.iter().map(|contest| contest.timing.lease() + contest.timing.max_poll_interval());
    let longest_bound = bounds.max().unwrap_or_default();
    let mut delays: Vec<Option<Duration>> = vec![None; contests.len()];
    wait::until("all Leases to be taken over", longest_bound + TIMEOUT, || {
        for ((contest, previous), delay) in contests.iter().zip(&mut previous_leases).zip(&mut delays) {
            let current = contest.lease(cluster)?;
            // This takeover has already been measured.
            if delay.is_some() {
                continue;
            }
            if current.holder() == successor(contest) {
                let acquired_at = current.time("acquireTime")?;
                let renewed_at = previous.time("renewTime")?;
                *delay = Some(acquired_at.saturating_sub(renewed_at));
            } else {
                *previous = current;
            }
        }
        let all_delays: Option<Vec<Duration>> = delays.iter().copied().collect();
        all_delays.with_context(|| format!("{delays:?}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start(millis: u128, candidate: &str) -> LeadershipChange {
        LeadershipChange { millis, transition: Transition::Started, candidate: candidate.to_owned() }
    }

    fn stop(millis: u128, candidate: &str) -> LeadershipChange {
        LeadershipChange { millis, transition: Transition::Stopped, candidate: candidate.to_owned() }
    }

    fn count(changes: &[LeadershipChange]) -> Option<usize> {
        let mut changes = changes.to_vec();
        changes.sort();
        count_terms(&changes).ok()
    }

    #[test]
    fn detects_overlapping_terms_to_the_millisecond() {
        assert_eq!(count(&[start(1, "a"), start(5, "b"), stop(5, "a"), stop(6, "a")]), Some(2));
        assert_eq!(count(&[start(1, "a"), start(5, "b"), stop(6, "a")]), None);
        assert_eq!(count(&[start(1, "a"), stop(2, "b"), start(3, "b")]), None);
    }
}
