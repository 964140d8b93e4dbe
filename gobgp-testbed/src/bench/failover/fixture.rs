//! Injects one fault at a time and waits for the cluster to converge between faults.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::LIMIT;
use super::case::Case;
use super::routers::{Routers, Topology};
use super::samples::Sample;
use super::subject::Subject;
use crate::bench::TIMEOUT;
use crate::cluster::Cluster;
use crate::heartbeats::{self, Role};
use crate::host::Host;
use crate::lab::{Cut, Net, VIP, node_address};
use crate::parts::api::Lease;
use crate::parts::kubevip;
use crate::parts::probe::{Probe, Reply};
use crate::parts::router::Kind;
use crate::process::Process;
use crate::site::PREFIX;
use crate::{clock, wait};

/// Ping interval.
const PING_INTERVAL: Duration = Duration::from_millis(2);
/// Interval for polling the ping results.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Observation time after a failover.
const OBSERVATION: Duration = Duration::from_secs(1);
/// Each run injects its fault this much later, to spread the faults over the renewal period of one second.
const PHASE: Duration = Duration::from_millis(130);
/// Exceeds the 10 s dwell time, during which a leader does not hand over after repeated moves.
const DWELL_MARGIN: Duration = Duration::from_secs(11);

/// One subject running on three nodes, with its routers.
pub(super) struct FailoverFixture<'a> {
    cluster: &'a mut Cluster,
    subject: &'a Subject,
    routers: Routers,
    speakers: BTreeMap<u8, Process>,
}

impl<'a> FailoverFixture<'a> {
    pub(super) fn start(cluster: &'a mut Cluster, subject: &'a Subject, topology: Topology) -> Result<Self> {
        let routers = Routers::start(&mut cluster.site, subject, topology)?;
        let mut fixture = Self { cluster, subject, routers, speakers: BTreeMap::new() };
        for number in 1..=3 {
            fixture.start_speaker(number)?;
        }
        Ok(fixture)
    }

    fn start_speaker(&mut self, number: u8) -> Result<()> {
        let kubeconfig = self.cluster.kubeconfig(number)?;
        let home = kubevip::create_home(self.cluster.site.node(number)?, &kubeconfig)?;
        let mut environment = self.subject.environment(number, &kubeconfig);
        environment.push(("HOME", home.display().to_string()));
        if let Routers::Fabric(fabric) = &self.routers {
            // The later value of a variable takes precedence.
            environment.push(("bgp_peers", fabric.peers(number).join(",")));
        }

        let configure = |command: &mut Command| {
            command.arg("manager").env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").envs(environment);
        };
        let process = self.cluster.site.node(number)?.spawn("speaker", &self.subject.program, configure)?;
        process.set_realtime()?;
        self.speakers.insert(number, process);
        Ok(())
    }

    pub(super) fn report(&mut self) -> String {
        let mut logs = String::new();
        for process in self.speakers.values() {
            logs += &format!("--- {}\n{}\n", process.log().path().display(), process.log().tail(25));
        }
        self.cluster.site.lab.run.keep_logs();
        self.cluster.report() + &logs
    }

    /// Fails the leader, waits for a successor, restores the node and waits for convergence.
    pub(super) fn run(&mut self, case: Case, run: u32) -> Result<Vec<Sample>> {
        let leader = self.settle(case.needs_stable_leader())?;
        if self.subject.heartbeats {
            heartbeats::wait_ready(self.speaker(leader)?, Role::Leader, 2, TIMEOUT)?;
        }
        sleep(PHASE * run);
        let transitions_before = self.lease_transitions()?;
        let probes = self.start_probes(leader)?;

        let from = clock::now();
        self.inject(case, leader)?;
        let takeovers = self.wait_successor(&probes, leader, from)?;
        let end = clock::now();

        self.heal(case, leader)?;
        self.settle(false)?;
        let moves = self.lease_transitions()?.saturating_sub(transitions_before);

        let sample = |router: String, outage, stale_replies| {
            let program = self.subject.name.clone();
            Sample { program, case, router, run, outage, stale_replies, moves }
        };
        let mut samples = Vec::new();
        for ((router, probe), takeover) in probes.iter().zip(takeovers) {
            let Some(takeover) = takeover else {
                samples.push(sample(router.clone(), None, 0));
                continue;
            };
            let outage = probe.longest_gap(from, end)?;
            let stale = stale_replies(&probe.replies().unwrap_or_default(), leader, takeover);
            samples.push(sample(router.clone(), Some(outage), stale));
        }
        if let Routers::Lan { rib: Some(rib), .. } = &self.routers {
            let moved = rib.wait("the next node's route", from, Duration::ZERO, |change| {
                change.prefix == PREFIX && !change.gone && change.next_hop != Some(node_address(leader))
            });
            samples.push(sample(Kind::Gobgpd.to_string(), moved.ok().map(|change| change.at.saturating_sub(from)), 0));
        }

        let outages: Vec<String> =
            samples.iter().map(|sample| format!("{} {:?}", sample.router, sample.outage)).collect();
        let stale: usize = samples.iter().map(|sample| sample.stale_replies).sum();
        println!("  {case}, run {run}: n{leader}; {}; moves {moves}, stale replies {stale}", outages.join(", "));
        Ok(samples)
    }

    fn lease_transitions(&self) -> Result<u64> {
        Ok(self.cluster.lease()?.context("there is no Lease")?.transitions())
    }

    /// Starts a ping on every client and waits for the leader's replies. Returns each with the name of its router.
    fn start_probes(&self, leader: u8) -> Result<Vec<(String, Probe)>> {
        let mut probes = Vec::new();
        for (router, host) in self.routers.clients(&self.cluster.site) {
            probes.push((router, Probe::start(&host, IpAddr::V4(VIP), PING_INTERVAL)?));
        }
        for (_, probe) in &probes {
            probe.set_realtime()?;
            probe.wait_reply(leader, Duration::ZERO, TIMEOUT)?;
        }
        Ok(probes)
    }

    /// Waits until all sessions are up and the leader has the best path. Returns the leader.
    fn settle(&self, wait_for_dwell: bool) -> Result<u8> {
        self.routers.wait_sessions(self.subject)?;
        wait::until("the leader to serve traffic", TIMEOUT, || {
            let lease = self.cluster.lease()?.context("there is no Lease")?;
            let leader: Option<u8> = lease.holder().strip_prefix('n').and_then(|number| number.parse().ok());
            let leader = leader.with_context(|| format!("the Lease is held by {:?}", lease.holder()))?;
            self.routers.expect_toward(leader, self.subject)?;
            let tenure = clock::wall().saturating_sub(lease.time("acquireTime")?);
            ensure!(!wait_for_dwell || tenure >= DWELL_MARGIN, "n{leader} has held the lease for {tenure:?}");
            Ok(leader)
        })
    }

    /// Waits up to [`LIMIT`] until another node holds the Lease and has replied to every client. Returns the time of
    /// that first reply for each client.
    fn wait_successor(&self, probes: &[(String, Probe)], leader: u8, from: Duration) -> Result<Vec<Option<Duration>>> {
        // The leader's own API server may be unreachable.
        let api = self.cluster.api(leader % 3 + 1)?;
        let old_holder = format!("n{leader}");
        let has_new_holder = |lease: Lease| !lease.holder().is_empty() && lease.holder() != old_holder;
        loop {
            sleep(POLL_INTERVAL);
            let mut takeovers = Vec::new();
            for (_, probe) in probes {
                takeovers.push(probe.first_takeover_reply(leader, from)?.map(|reply| reply.received));
            }

            if takeovers.iter().all(Option::is_some) && api.lease()?.is_some_and(has_new_holder) {
                sleep(OBSERVATION);
                return Ok(takeovers);
            }
            if clock::since(from) > LIMIT {
                return Ok(takeovers);
            }
        }
    }

    fn speaker(&self, number: u8) -> Result<&Process> {
        self.speakers.get(&number).with_context(|| format!("nothing runs on n{number}"))
    }

    fn inject(&mut self, case: Case, leader: u8) -> Result<()> {
        let node = self.cluster.site.node(leader)?.clone();
        match case {
            Case::Stopped => self.speaker(leader)?.term(),
            Case::Killed => {
                self.speaker(leader)?.kill();
                Ok(())
            }
            Case::Frozen => self.speaker(leader)?.freeze(),
            Case::NodeFrozen => {
                self.speaker(leader)?.freeze()?;
                self.cluster.server(leader)?.process()?.freeze()?;
                self.cut_off(&node)
            }
            Case::CutOff => self.cut_off(&node),
            Case::PowerLoss => {
                // Freeze first, so that the speaker does not observe the links going down one by one.
                self.speaker(leader)?.freeze()?;
                self.cluster.site.lab.power_off(&node)?;
                self.speaker(leader)?.kill();
                self.cluster.server(leader)?.kill();
                Ok(())
            }
            Case::NoCarrier => self.cluster.site.lab.carrier(&node, Net::Data, false),
            Case::UplinkSilent => self.cluster.site.lab.cut(&node, Net::Data, Cut::Both),
            Case::AddressLost => self.cluster.site.lab.remove_address(&node, leader),
            Case::LeafUplink => self.routers.cut_uplink(&self.cluster.site, leader),
        }
    }

    fn cut_off(&self, node: &Host) -> Result<()> {
        self.cluster.site.lab.cut(node, Net::Data, Cut::Both)?;
        self.cluster.site.lab.cut(node, Net::Management, Cut::Both)
    }

    fn heal(&mut self, case: Case, leader: u8) -> Result<()> {
        let node = self.cluster.site.node(leader)?.clone();
        match case {
            Case::Stopped => {
                self.speaker(leader)?.wait_exit(TIMEOUT)?;
                self.start_speaker(leader)
            }
            Case::Killed => self.start_speaker(leader),
            Case::Frozen => self.speaker(leader)?.thaw(),
            Case::NodeFrozen => {
                self.cluster.site.lab.heal_all()?;
                self.cluster.server(leader)?.process()?.thaw()?;
                self.speaker(leader)?.thaw()
            }
            Case::CutOff | Case::UplinkSilent | Case::LeafUplink => self.cluster.site.lab.heal_all(),
            Case::PowerLoss => {
                self.cluster.site.lab.power_on(&node, leader)?;
                let server = self.cluster.server(leader)?;
                server.restart()?;
                server.wait_ready(TIMEOUT)?;
                self.start_speaker(leader)
            }
            Case::NoCarrier => self.cluster.site.lab.carrier(&node, Net::Data, true),
            Case::AddressLost => self.cluster.site.lab.restore_address(&node, leader),
        }
    }
}

/// The number of replies from `node` that arrived after `since`.
fn stale_replies(replies: &[Reply], node: u8, since: Duration) -> usize {
    replies.iter().filter(|reply| reply.received > since && reply.node == Some(node)).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_replies_count_from_first_reply_of_successor() {
        let at = |millis, node| {
            let time = Duration::from_millis(millis);
            Reply { sent: time, received: time, node: Some(node) }
        };
        let replies = [at(100, 1), at(110, 2), at(400, 1), at(410, 2)];
        let stale_replies = |node, since| stale_replies(&replies, node, Duration::from_millis(since));
        assert_eq!(
            [stale_replies(1, 50), stale_replies(1, 110), stale_replies(1, 400), stale_replies(3, 0)],
            [2, 1, 0, 0]
        );
    }
}
