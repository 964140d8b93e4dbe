//! Runs one case of the BGP failover benchmark: fails the leader, measures the outage behind each router, restores
//! the node and waits for the cluster to converge.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::case::Case;
use super::routers::{Routers, Topology};
use super::samples::Sample;
use super::subject::Subject;
use super::{LIMIT, OBSERVATION, PHASE, PING_INTERVAL};
use crate::bench::{LASTING_FAULT, TIMEOUT};
use crate::cluster::{Cluster, STABLE_TENURE};
use crate::heartbeats::{self, MAX_SUCCESSORS, Role};
use crate::host::Host;
use crate::lab::{Cut, Net, VIP, next_node, node_address, node_numbers};
use crate::parts::api::Api;
use crate::parts::kubevip;
use crate::parts::probe::{Probe, count_stale};
use crate::parts::rib::{Change, Rib};
use crate::parts::router::RouterKind;
use crate::process::Process;
use crate::site::PREFIX;
use crate::{clock, wait};

/// Interval for polling the ping results.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How many lines of each log a failed run prints.
const LOG_TAIL_LINES: usize = 25;
/// After a start or a node's return, the fence is at rest again within this time. Each run measures a single failure.
const FENCE_RECOVERY: Duration = Duration::from_secs(12);

/// One subject running on three nodes, with its routers.
pub(super) struct FailoverFixture<'a> {
    cluster: &'a mut Cluster,
    subject: &'a Subject,
    routers: Routers,
    /// The subject's process on each node.
    speakers: BTreeMap<u8, Process>,
}

/// A client that pings the VIP.
struct Client {
    /// The name of the router in front of it.
    router: String,
    probe: Probe,
}

impl<'a> FailoverFixture<'a> {
    pub(super) fn start(cluster: &'a mut Cluster, subject: &'a Subject, topology: Topology) -> Result<Self> {
        let routers = Routers::start(&mut cluster.site, subject, topology)?;
        let mut fixture = Self { cluster, subject, routers, speakers: BTreeMap::new() };
        for number in node_numbers() {
            fixture.start_speaker(number)?;
        }
        Ok(fixture)
    }

    fn start_speaker(&mut self, number: u8) -> Result<()> {
        let mut environment = kubevip::prepare_node(self.cluster, number)?;
        environment.extend(self.subject.settings(number));
        if let Routers::Fabric(fabric) = &self.routers {
            // The node's leaves replace the routers of the LAN.
            environment.push(("bgp_peers", fabric.peers(number).join(",")));
            // Other speakers ignore it.
            environment.push(("bgp_fence", "origin".to_owned()));
        }

        let node = self.cluster.site.node(number)?;
        let process = kubevip::start_as("speaker", node, &self.subject.program, environment)?;
        process.set_realtime()?;
        self.speakers.insert(number, process);
        Ok(())
    }

    /// Returns diagnostics for a failed run, and keeps the logs.
    pub(super) fn report(&mut self) -> String {
        let mut logs = String::new();
        for process in self.speakers.values() {
            logs += &format!("--- {}\n{}\n", process.log().path().display(), process.log().tail(LOG_TAIL_LINES));
        }
        self.cluster.site.lab.run.keep_logs();
        self.cluster.report() + &logs
    }

    /// Fails the leader, waits for a successor, restores the node and waits for convergence.
    pub(super) fn run(&mut self, case: Case, run: u32) -> Result<Vec<Sample>> {
        let min_tenure = if case.needs_stable_leader() { STABLE_TENURE } else { Duration::ZERO };
        let leader = self.wait_converged(min_tenure)?;
        // Without named successors, vipcast would wait for the lease to expire.
        if self.subject.has_heartbeats {
            heartbeats::wait_ready(self.speaker(leader)?, Role::Leader, MAX_SUCCESSORS, TIMEOUT)?;
            sleep(FENCE_RECOVERY);
        }
        // Each run fails the leader at another point between two renewals.
        sleep(PHASE * run);
        let transitions_before = self.lease_transitions()?;
        let clients = self.start_clients(leader)?;

        let from = clock::now();
        self.inject(case, leader)?;
        let takeovers = self.wait_successor(&clients, leader, from)?;
        let end = clock::now();

        if !matches!(case, Case::Stopped | Case::Killed | Case::PowerLoss) {
            sleep(LASTING_FAULT.saturating_sub(clock::since(from)));
        }
        self.heal(case, leader)?;
        self.wait_converged(Duration::ZERO)?;
        let moves = self.lease_transitions()?.saturating_sub(transitions_before);

        // The outage is measured until `end`. Stale replies count until now, because the old leader's return can
        // cause them.
        let mut samples = Vec::new();
        for (Client { router, probe }, takeover) in clients.iter().zip(takeovers) {
            let mut sample = self.unrecovered_sample(case, run, router, moves);
            if let Some(takeover) = takeover {
                sample.outage = Some(probe.longest_gap(from, end)?);
                sample.stale_replies = count_stale(&probe.replies().unwrap_or_default(), leader, takeover);
            }
            samples.push(sample);
        }
        // gobgpd forwards no traffic, so its table stands in for a client.
        if let Routers::Lan { rib: Some(rib), .. } = &self.routers {
            let mut sample = self.unrecovered_sample(case, run, &RouterKind::Gobgpd.to_string(), moves);
            sample.outage = time_to_new_path(rib, leader, from);
            samples.push(sample);
        }

        println!("  {case}, run {run}: n{leader}; {}", describe_samples(&samples, moves));
        Ok(samples)
    }

    /// The sample for a router behind which traffic has not recovered.
    fn unrecovered_sample(&self, case: Case, run: u32, router: &str, moves: u64) -> Sample {
        let program = self.subject.name.clone();
        Sample { program, case, router: router.to_owned(), run, outage: None, stale_replies: 0, moves }
    }

    /// How often the Lease has changed its holder.
    fn lease_transitions(&self) -> Result<u64> {
        Ok(self.cluster.lease()?.context("there is no Lease")?.transitions())
    }

    /// Starts a ping on every client and waits for the leader's replies.
    fn start_clients(&self, leader: u8) -> Result<Vec<Client>> {
        let mut clients = Vec::new();
        for (router, host) in self.routers.clients(&self.cluster.site, leader) {
            let probe = Probe::start(&host, IpAddr::V4(VIP), PING_INTERVAL)?;
            clients.push(Client { router, probe });
        }
        for Client { probe, .. } in &clients {
            probe.set_realtime()?;
            probe.wait_reply(leader, Duration::ZERO, TIMEOUT)?;
        }
        Ok(clients)
    }

    /// Waits until all sessions are up and the leader has the best path and has led for `min_tenure`. Returns the
    /// leader.
    fn wait_converged(&self, min_tenure: Duration) -> Result<u8> {
        self.routers.wait_sessions(self.subject)?;
        wait::until("the leader to serve traffic", TIMEOUT, || {
            let lease = self.cluster.lease()?.context("there is no Lease")?;
            let leader = lease.holder_node()?;
            self.routers.expect_forwarding_to(leader, self.subject)?;
            let tenure = lease.tenure()?;
            ensure!(tenure >= min_tenure, "n{leader} has held the lease for {tenure:?}");
            Ok(leader)
        })
    }

    /// Waits up to [`LIMIT`] until another node holds the Lease and has replied to every client. Returns the time of
    /// that first reply for each client, or `None` for a client that got none. After a complete takeover, it
    /// waits for [`OBSERVATION`] more, so that the clients record any stale replies.
    fn wait_successor(&self, clients: &[Client], leader: u8, from: Duration) -> Result<Vec<Option<Duration>>> {
        // The leader's own API server may be unreachable.
        let api = self.cluster.api(next_node(leader))?;
        loop {
            sleep(POLL_INTERVAL);
            let mut takeovers = Vec::new();
            for Client { probe, .. } in clients {
                takeovers.push(probe.first_takeover_reply(leader, from)?.map(|reply| reply.received));
            }

            if takeovers.iter().all(Option::is_some) && has_new_holder(&api, leader)? {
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
            // A paused VM's kernel does not answer either, so the node is cut off too.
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
            Case::NoCarrier => self.cluster.site.lab.drop_carrier(&node, Net::Data),
            Case::UplinkSilent => self.cluster.site.lab.cut(&node, Net::Data, Cut::Both),
            Case::AddressLost => self.cluster.site.lab.remove_address(&node, leader),
            Case::LeafUplink => self.routers.cut_uplink(&self.cluster.site, leader),
        }
    }

    /// Drops all of a node's frames on both networks.
    fn cut_off(&self, node: &Host) -> Result<()> {
        self.cluster.site.lab.cut(node, Net::Data, Cut::Both)?;
        self.cluster.site.lab.cut(node, Net::Management, Cut::Both)
    }

    /// Undoes [`Self::inject`], and restarts what it has stopped.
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
            Case::NoCarrier => self.cluster.site.lab.restore_carrier(&node, Net::Data),
            Case::AddressLost => self.cluster.site.lab.restore_address(&node, leader),
        }
    }
}

/// Whether the Lease has a holder other than this node.
fn has_new_holder(api: &Api, old_leader: u8) -> Result<bool> {
    let Some(lease) = api.lease()? else { return Ok(false) };
    let is_released = lease.holder().is_empty();
    Ok(!is_released && lease.holder() != format!("n{old_leader}"))
}

/// The time from `from` until gobgpd's best path led to a node other than `leader`, if it ever did.
fn time_to_new_path(rib: &Rib, leader: u8, from: Duration) -> Option<Duration> {
    let is_new_path = |change: &Change| {
        change.prefix == PREFIX && !change.is_withdrawal && change.next_hop != Some(node_address(leader))
    };
    // The failover has ended, so a timeout of zero searches only the changes so far.
    let change = rib.wait("the next node's route", from, Duration::ZERO, is_new_path).ok()?;
    Some(change.at.saturating_sub(from))
}

/// The samples of one failure, for the progress output.
fn describe_samples(samples: &[Sample], moves: u64) -> String {
    let outages: Vec<String> = samples.iter().map(|sample| format!("{} {:?}", sample.router, sample.outage)).collect();
    let stale_replies: usize = samples.iter().map(|sample| sample.stale_replies).sum();
    format!("{}; moves {moves}, stale replies {stale_replies}", outages.join(", "))
}
