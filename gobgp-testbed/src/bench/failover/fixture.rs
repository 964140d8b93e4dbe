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
use crate::parts::probe::{Probe, Reply};
use crate::parts::router::Kind;
use crate::process::Process;
use crate::site::PREFIX;
use crate::{clock, wait};

/// Ping interval.
const PING: Duration = Duration::from_millis(2);
/// Interval for polling the ping results.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Observation time after a failover.
const OBSERVATION: Duration = Duration::from_secs(1);
/// Runs differ in when they begin after a renewal; one lease renewal takes place each second.
const PHASE: Duration = Duration::from_millis(130);
/// Exceeds the 10 s dwell time, during which a leader does not hand over after repeated moves.
const DWELL_MARGIN: Duration = Duration::from_secs(11);

/// One contestant on three nodes.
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
        (1..=3).try_for_each(|number| fixture.start_speaker(number))?;
        Ok(fixture)
    }

    fn start_speaker(&mut self, number: u8) -> Result<()> {
        let mut environment = self.subject.environment(number, &self.cluster.kubeconfig(number)?);
        if let Routers::Fabric(fabric) = &self.routers {
            // The later value of a variable takes precedence.
            environment.push(("bgp_peers", fabric.peers(number).join(",")));
        }
        let arrange = |command: &mut Command| {
            command.arg("manager").env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").envs(environment);
        };
        let process = self.cluster.site.node(number)?.spawn("speaker", &self.subject.program, arrange)?;
        process.set_realtime()?;
        self.speakers.insert(number, process);
        Ok(())
    }

    pub(super) fn report(&mut self) -> String {
        let logs: String = (self.speakers.values())
            .map(|process| format!("--- {}\n{}\n", process.log().path().display(), process.log().tail(25)))
            .collect();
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
        let before = self.cluster.lease()?.context("there is no Lease")?.transitions();
        let clients = self.routers.clients(&self.cluster.site).into_iter();
        let probes: Vec<(String, Probe)> = clients
            .map(|(router, host)| Ok((router, Probe::start(&host, IpAddr::V4(VIP), PING)?)))
            .collect::<Result<_>>()?;
        for (_, probe) in &probes {
            probe.set_realtime()?;
            probe.wait_answer(leader, Duration::ZERO, TIMEOUT)?;
        }
        let from = clock::now();
        self.inject(case, leader)?;
        let next = self.wait_successor(&probes, leader, from)?;
        let end = clock::now();
        self.heal(case, leader)?;
        self.settle(false)?;
        let moves = self.cluster.lease()?.context("there is no Lease")?.transitions().saturating_sub(before);
        let sample = |router: String, outage, stale_replies| {
            let program = self.subject.name.clone();
            Sample { program, case, router, run, outage, stale_replies, moves }
        };
        let mut samples = Vec::new();
        for ((router, probe), next) in probes.iter().zip(next) {
            let outage = next.map(|_| probe.longest_gap(from, end)).transpose()?;
            let stale_replies =
                next.map(|next| stale_replies(&probe.answers().unwrap_or_default(), leader, next)).unwrap_or_default();
            samples.push(sample(router.clone(), outage, stale_replies));
        }
        if let Routers::Lan { rib: Some(rib), .. } = &self.routers {
            let moved = rib.wait("the next node's route", from, Duration::ZERO, |change| {
                change.prefix == PREFIX && !change.gone && change.next_hop != Some(node_address(leader))
            });
            samples.push(sample(Kind::Gobgpd.to_string(), moved.ok().map(|change| change.at.saturating_sub(from)), 0));
        }
        let shown: Vec<String> = samples.iter().map(|one| format!("{} {:?}", one.router, one.outage)).collect();
        println!("  {case}, run {run}: n{leader}; {}; moves {moves}, strays {}", shown.join(", "), total(&samples));
        Ok(samples)
    }

    /// Waits until all sessions are up and the leader has the best path. Returns the leader.
    fn settle(&self, wait_for_dwell: bool) -> Result<u8> {
        self.routers.wait_sessions(self.subject)?;
        wait::until("the leader to serve traffic", TIMEOUT, || {
            let lease = self.cluster.lease()?.context("there is no Lease")?;
            let leader: Option<u8> = lease.holder().strip_prefix('n').and_then(|number| number.parse().ok());
            let leader = leader.with_context(|| format!("it is held by {:?}", lease.holder()))?;
            self.routers.expect_toward(leader, self.subject)?;
            let since = clock::wall().saturating_sub(lease.time("acquireTime")?);
            ensure!(!wait_for_dwell || since >= DWELL_MARGIN, "n{leader} has held the lease for {since:?}");
            Ok(leader)
        })
    }

    /// Waits until another node has answered every client and holds the lease; each client's first such answer.
    fn wait_successor(&self, probes: &[(String, Probe)], leader: u8, from: Duration) -> Result<Vec<Option<Duration>>> {
        let first = |probe: &Probe| -> Result<Option<Duration>> {
            let answers = probe.answers()?;
            let next = answers.iter().find(|one| one.sent >= from && one.node.is_some_and(|node| node != leader));
            Ok(next.map(|answer| answer.received))
        };
        let other = self.cluster.api(leader % 3 + 1)?;
        loop {
            sleep(POLL_INTERVAL);
            let next: Vec<_> = probes.iter().map(|(_, probe)| first(probe)).collect::<Result<_>>()?;
            let moved = next.iter().all(Option::is_some)
                && other.lease()?.is_some_and(|lease| !["", &format!("n{leader}")].contains(&lease.holder()));
            if moved {
                sleep(OBSERVATION);
                return Ok(next);
            }
            if clock::since(from) > LIMIT {
                return Ok(next);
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
                // It must not live to see one link go before the other.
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

/// How often `node` answered after another one had, `since`.
fn stale_replies(answers: &[Reply], node: u8, since: Duration) -> usize {
    answers.iter().filter(|answer| answer.received > since && answer.node == Some(node)).count()
}

fn total(samples: &[Sample]) -> usize {
    samples.iter().map(|sample| sample.stale_replies).sum()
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
        let answers = [at(100, 1), at(110, 2), at(400, 1), at(410, 2)];
        let stale_replies = |node, since| stale_replies(&answers, node, Duration::from_millis(since));
        assert_eq!(
            [stale_replies(1, 50), stale_replies(1, 110), stale_replies(1, 400), stale_replies(3, 0)],
            [2, 1, 0, 0]
        );
    }
}
