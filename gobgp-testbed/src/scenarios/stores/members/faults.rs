//! Three members with a load balancer keep serving through stops, crashes, partitions and the loss of their quorum.

use std::rc::Rc;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::keys::expect_key_mismatch_reported;
use super::{
    MAX_HANDOVER_OVERLAP, PING_INTERVAL, PREFERRED, SECRET, config_file, wait_no_owner, wait_other_responder,
    wait_ready,
};
use crate::clock;
use crate::expect::{NEIGHBOR, neighbor_host, print_timing};
use crate::lab::{Cut, Net, management_address, next_node, node_numbers};
use crate::lan::{AddressMonitor, vip};
use crate::outcome::timing;
use crate::parts::probe::Probe;
use crate::parts::tcp_traffic::{PORT, TcpProbe, serve};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::site::Site;
use crate::wait::{self, TIMEOUT};

/// Interval between TCP connections through the load balancer on the VIP.
const CONNECT_INTERVAL: Duration = Duration::from_millis(20);
/// The name that the backend server responds with.
const BACKEND_NAME: &str = "neighbour";
/// Margin for a loaded machine, included in each of the following bounds.
const MARGIN_MS: u64 = 550;
/// The time allowed for the default lease of 2 s to expire and be replaced.
const EXPIRY_MS: u64 = 2100;
/// The restart delay of the systemd unit in docs/examples.
const RESTART_DELAY_MS: u64 = 500;
const RESTART_DELAY: Duration = Duration::from_millis(RESTART_DELAY_MS);
/// A further allowance for the restart of a majority.
const MAJORITY_MARGIN_MS: u64 = 500;
/// Bound when all members start.
const MAX_STARTUP_OUTAGE: Duration = Duration::from_millis(1200 + MARGIN_MS);
/// Bound when the leader receives SIGTERM.
const MAX_STOP_OUTAGE: Duration = Duration::from_millis(50 + MARGIN_MS);
/// Bound when the leader is partitioned, or killed and restarted.
const MAX_FAILOVER_OUTAGE: Duration = Duration::from_millis(950 + MARGIN_MS);
/// Bound when the leader dies and its lease has to expire.
const MAX_EXPIRY_OUTAGE: Duration = Duration::from_millis(EXPIRY_MS + MARGIN_MS);
/// Bound when a majority is killed and restarted. The restarted members abstain for one lease duration. If the leader
/// died in the middle of a renewal, the surviving member learns of that renewal only afterwards, and waits a second
/// lease duration for it to expire.
const MAX_MAJORITY_RESTART_OUTAGE: Duration =
    Duration::from_millis(RESTART_DELAY_MS + 2 * EXPIRY_MS + MAJORITY_MARGIN_MS + MARGIN_MS);
/// How long members that have lost their state get to elect a leader, before the outage is measured.
const REELECTION_TIME: Duration = Duration::from_secs(4);
/// How long the load balancer is watched while its backend's name does not resolve.
const UNRESOLVED_OBSERVATION: Duration = Duration::from_secs(2);
/// How long a new leader is watched while its predecessor is cut off, and after that has rejoined.
const PARTITION_OBSERVATION: Duration = Duration::from_secs(5);
const REJOIN_OBSERVATION: Duration = Duration::from_secs(2);
/// The pings of this period show which node answers now.
const RECENT_PINGS: Duration = Duration::from_millis(200);
/// The start of [`SECRET`], which would also appear in a log line that truncates or escapes it.
const SECRET_PREFIX: &str = "a secret that";

/// A number that no node has. As the former leader, it lets a reply from any node count.
const NO_NODE: u8 = 0;

/// Three members, and a neighbor that pings the VIP and connects through their load balancer.
struct Fixture {
    /// The latest process of each member, in order.
    processes: Vec<Rc<Process>>,
    tcp_probe: TcpProbe,
    _backend: Process,
    probe: Probe,
}

/// Injects one fault after another. A step returns the leader if the next one needs it.
pub(crate) fn three_members(site: &mut Site) -> Result<()> {
    let neighbor = neighbor_host(site)?;
    let monitor = AddressMonitor::watch(&site.lab)?;
    let probe = Probe::start(&neighbor, vip(), PING_INTERVAL)?;

    // The same host runs the client and the backend server.
    let server = serve(&neighbor, BACKEND_NAME)?;
    let tcp_probe = TcpProbe::start(&neighbor, vip(), CONNECT_INTERVAL)?;

    // Best effort: without real-time priority the probe is only less punctual.
    let _ = tcp_probe.set_realtime();
    let started = clock::now();
    let processes = node_numbers().map(|number| start_member(site, number)).collect::<Result<Vec<_>>>()?;
    let mut fixture = Fixture { processes, tcp_probe, _backend: server, probe };

    // The preferred member leads regardless of the start order.
    let first_reply = fixture.probe.wait_reply(PREFERRED, started, TIMEOUT)?;
    print_timing("started and answering after", first_reply.saturating_sub(started));
    fixture.wait_candidates(site, PREFERRED)?;
    fixture.expect_served("started", started, MAX_STARTUP_OUTAGE)?;
    expect_key_mismatch_reported(site)?;
    fixture.remove_backend_name(site)?;

    let leader = fixture.stop_leader(site, PREFERRED)?;
    let leader = fixture.kill_leader(site, leader)?;
    let leader = fixture.power_loss(site, leader)?;
    fixture.partition_leader(site, leader)?;
    let leader = fixture.partition_all(site)?;
    fixture.restart_leader(site, leader)?;
    fixture.restart_majority(site, leader)?;
    fixture.restart_all(site)?;
    fixture.restart_all_after_expiry(site)?;

    // The handover on SIGTERM causes a brief overlap.
    let dual_owned = monitor.dual_owned(started)?;
    print_timing("dual ownership", dual_owned);
    ensure!(dual_owned <= MAX_HANDOVER_OVERLAP, "dual ownership for {dual_owned:?}");
    for process in &fixture.processes {
        ensure!(!process.output().contains(SECRET_PREFIX), "the secret is in the log");
    }
    Ok(())
}

/// Starts a member that uses the management network for the election and the data network for the VIP.
fn start_member(site: &mut Site, number: u8) -> Result<Rc<Process>> {
    let node = site.node(number)?.clone();
    let path = node.file("vip.yaml");
    let key_file = node.file("members.key");
    std::fs::write(&key_file, SECRET)?;

    let members: Vec<u8> = node_numbers().collect();
    let text = config_file(number, &members, |number| management_address(number).to_string());

    // The load balancer knows its backend by a name, which only the hosts file resolves.
    let backend = format!("{{port: {PORT}, address: servers.example}}");
    let balancer = format!("{{name: Servers, type: tcp, port: {PORT}, bindToVip: no, backends: [{backend}]}}");
    node.set_hosts_file(&format!("{} servers.example\n", Net::Data.v4(NEIGHBOR)))?;
    std::fs::write(&path, format!("{text}memberKeyFile: {}\nloadBalancers: [{balancer}]\n", key_file.display()))?;
    site.vipcast(number, &VipcastSpec::start_command().flag("config", path.display()))
}

impl Fixture {
    /// The load balancer keeps the last resolved address when the backend's name stops resolving.
    fn remove_backend_name(&self, site: &Site) -> Result<()> {
        let removed_at = clock::now();
        for node in &site.lab.nodes {
            node.set_hosts_file("")?;
        }
        sleep(UNRESOLVED_OBSERVATION);
        self.expect_served("without names", removed_at, MAX_STOP_OUTAGE)
    }

    /// On SIGTERM the leader hands over without losing a ping. It then rejoins.
    fn stop_leader(&mut self, site: &mut Site, leader: u8) -> Result<u8> {
        let stopped_at = clock::now();
        self.process(leader)?.terminate(TIMEOUT)?;
        let successor = wait_other_responder(&self.probe, leader, stopped_at)?;
        print_timing("outage after SIGTERM", self.probe.longest_gap(stopped_at, clock::now())?);
        let lost = self.probe.lost(stopped_at)?;
        ensure!(lost == 0, "{lost} pings were lost");

        self.respawn(site, leader)?;
        self.wait_candidates(site, successor)?;
        self.expect_served("stopped", stopped_at, MAX_STOP_OUTAGE)?;
        Ok(successor)
    }

    /// The leader is killed, and rejoins after another member has taken over.
    fn kill_leader(&mut self, site: &mut Site, leader: u8) -> Result<u8> {
        let killed_at = clock::now();
        self.process(leader)?.kill();
        let successor = wait_other_responder(&self.probe, leader, killed_at)?;
        let outage = self.probe.longest_gap(killed_at, clock::now())?;
        print_timing("outage after SIGKILL", outage);
        timing!(outage < MAX_EXPIRY_OUTAGE, "the outage lasted {outage:?}");

        self.respawn(site, leader)?;
        self.wait_candidates(site, successor)?;
        self.expect_served("killed", killed_at, MAX_EXPIRY_OUTAGE)?;
        Ok(successor)
    }

    /// Simulates a power loss by cutting both of the leader's networks.
    fn power_loss(&self, site: &Site, leader: u8) -> Result<u8> {
        let failed_at = clock::now();
        let node = site.node(leader)?;
        for net in [Net::Management, Net::Data] {
            site.lab.cut(node, net, Cut::Both)?;
        }

        let successor = wait_other_responder(&self.probe, leader, failed_at)?;
        self.expect_served("without power", failed_at, MAX_EXPIRY_OUTAGE)?;
        site.lab.heal_all()?;
        self.wait_candidates(site, successor)?;
        Ok(successor)
    }

    /// The leader loses its quorum but stays reachable on the LAN. The VIP moves once, and stays when it rejoins.
    fn partition_leader(&self, site: &Site, leader: u8) -> Result<()> {
        let cut_at = clock::now();
        site.lab.cut(site.node(leader)?, Net::Management, Cut::Both)?;
        let successor = wait_other_responder(&self.probe, leader, cut_at)?;
        let outage = self.probe.longest_gap(cut_at, clock::now())?;
        print_timing("outage after partition", outage);
        timing!(outage < MAX_FAILOVER_OUTAGE, "the outage after the partition lasted {outage:?}");

        wait::holds("the address to stay while a follower is cut off", PARTITION_OBSERVATION, || {
            self.expect_only_responder(successor)
        })?;
        self.expect_served("cut off", cut_at, MAX_FAILOVER_OUTAGE)?;
        site.lab.heal_all()?;
        wait::holds("the address to stay when the follower rejoins", REJOIN_OBSERVATION, || {
            self.expect_only_responder(successor)
        })
    }

    /// Without a quorum no member has the VIP. One takes it when the partition heals.
    fn partition_all(&self, site: &Site) -> Result<u8> {
        for node in &site.lab.nodes {
            site.lab.cut(node, Net::Management, Cut::Both)?;
        }
        wait_no_owner(&site.lab.nodes)?;
        site.lab.heal_all()?;

        wait_other_responder(&self.probe, NO_NODE, clock::now())
    }

    /// The leader is killed and restarted as systemd would.
    fn restart_leader(&mut self, site: &mut Site, leader: u8) -> Result<()> {
        let killed_at = clock::now();
        self.process(leader)?.kill();
        sleep(RESTART_DELAY);
        self.respawn(site, leader)?;
        self.wait_candidates(site, leader)?;
        self.expect_served("killed and started again", killed_at, MAX_FAILOVER_OUTAGE)
    }

    /// A restarted majority has lost its state, so it abstains for one lease duration.
    fn restart_majority(&mut self, site: &mut Site, leader: u8) -> Result<()> {
        let killed_at = clock::now();
        let follower = next_node(leader);
        self.process(leader)?.kill();
        self.process(follower)?.kill();
        sleep(RESTART_DELAY);
        self.respawn(site, leader)?;
        self.respawn(site, follower)?;

        sleep(REELECTION_TIME);
        self.expect_served("two killed and started again", killed_at, MAX_MAJORITY_RESTART_OUTAGE)
    }

    /// The address is still bound, so a lease may be valid and all members abstain for one lease duration.
    fn restart_all(&mut self, site: &mut Site) -> Result<()> {
        let killed_at = clock::now();
        self.kill_all();
        sleep(RESTART_DELAY);
        node_numbers().try_for_each(|number| self.respawn(site, number))?;

        sleep(REELECTION_TIME);
        self.expect_served("all killed and started again", killed_at, MAX_EXPIRY_OUTAGE + RESTART_DELAY)
    }

    /// Once the kernel has expired the address, no lease can be valid and the members may vote immediately.
    fn restart_all_after_expiry(&mut self, site: &mut Site) -> Result<()> {
        self.kill_all();
        wait_no_owner(&site.lab.nodes)?;
        let restarted_at = clock::now();
        node_numbers().try_for_each(|number| self.respawn(site, number))?;

        let first_reply = self.probe.wait_reply(PREFERRED, restarted_at, TIMEOUT)?;
        print_timing("all restarted: answering after", first_reply.saturating_sub(restarted_at));
        self.expect_served("all restarted", restarted_at, MAX_STARTUP_OUTAGE)
    }

    fn process(&self, number: u8) -> Result<&Rc<Process>> {
        self.processes.get(usize::from(number) - 1).with_context(|| format!("no vipcast on n{number}"))
    }

    fn kill_all(&self) {
        for process in &self.processes {
            process.kill();
        }
    }

    /// Starts a new process for a member that has exited.
    fn respawn(&mut self, site: &mut Site, number: u8) -> Result<()> {
        let process = start_member(site, number)?;
        *self.processes.get_mut(usize::from(number) - 1).context("no such node")? = process;
        Ok(())
    }

    /// Waits until all members vote and the leader sees both others as healthy.
    fn wait_candidates(&self, site: &Site, leader: u8) -> Result<()> {
        site.lab.nodes.iter().try_for_each(wait_ready)?;
        let process = self.process(leader)?;
        wait::until("the leader to see two healthy candidates", TIMEOUT * 4, || {
            let candidates = process.candidates();
            let sees_all = node_numbers().all(|number| number == leader || candidates.contains(&format!("n{number}")));
            ensure!(sees_all, "the candidates are {candidates:?}");
            Ok(())
        })
    }

    /// Fails unless the most recent pings were answered, and all by `node`.
    fn expect_only_responder(&self, node: u8) -> Result<()> {
        let replies = self.probe.replies_by_node(clock::now().saturating_sub(RECENT_PINGS))?;
        ensure!(replies.keys().copied().eq([Some(node)]), "replies came from {replies:?}");
        Ok(())
    }

    /// Checks that no gap in the load balancer's service since `from` reached `limit`.
    fn expect_served(&self, step: &str, from: Duration, limit: Duration) -> Result<()> {
        self.tcp_probe.wait_server(BACKEND_NAME, clock::now(), TIMEOUT)?;
        let (failed, outage) = self.tcp_probe.failures_and_outage(from, clock::now())?;
        print_timing(&format!("{step}: {failed} load balancer connections failed; outage"), outage);
        timing!(outage < limit, "{step}: no client was served for {outage:?}");
        Ok(())
    }
}
