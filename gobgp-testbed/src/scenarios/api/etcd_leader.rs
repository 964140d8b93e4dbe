//! Stacked etcd: the node of etcd's leader loses power, and etcd drops all writes until it has elected another.

use std::net::IpAddr;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::fixture::{PING_INTERVAL, node_index};
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::wait_candidates;
use crate::heartbeats::{self, MAX_SUCCESSORS, Role};
use crate::lab::{Net, VIP, next_node, node_numbers};
use crate::nodes::{Fault, Nodes};
use crate::outcome::{SetupFailed, timing};
use crate::parts::etcd::Etcd;
use crate::parts::probe::Probe;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::parts::vipcast::VipcastSpec;
use crate::wait::{self, TIMEOUT};
use crate::{clock, lan};

const ROUNDS: u32 = 5;
/// It spreads the rounds over the retry period.
const ROUND_OFFSET: Duration = Duration::from_millis(200);
/// Longer than the leadership deadline.
const OBSERVATION: Duration = Duration::from_secs(5);
const MAX_DELAY_AFTER_ELECTION: Duration = Duration::from_millis(1500);
/// An owner on another node must survive an election of this length.
const TOLERATED_ELECTION: Duration = Duration::from_millis(1800);
const MAX_PING_GAP: Duration = Duration::from_millis(200);

pub(super) fn arp(cluster: &mut Cluster) -> Result<()> {
    cluster.site.router_host(RouterKind::Bird)?;
    run(cluster, lan::vip(), |cluster, number| cluster.lan_spec(number, Net::Data.device()))
}

pub(super) fn bgp(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    run(cluster, VIP.into(), |cluster, number| cluster.spec(number, &[&bird]))
}

fn run(cluster: &mut Cluster, vip: IpAddr, spec: impl Fn(&Cluster, u8) -> Result<VipcastSpec>) -> Result<()> {
    cluster.stack_etcd().context(SetupFailed)?;
    cluster.wait_all_servers_listed()?;
    let mut nodes = Nodes::default();
    for number in node_numbers() {
        let spec = spec(cluster, number)?.flag("address", vip);
        nodes.start(&mut cluster.site, number, spec)?;
    }

    let mut rig = Rig { cluster, nodes, vip };
    for round in 0..ROUNDS {
        let owner = rig.wait_owner()?;
        let Impact { election, outage, .. } = rig.fail(owner, owner, ROUND_OFFSET * round)?;
        println!("with the owner: election {election:.2?}, outage {outage:.2?}");
        timing!(outage <= election + MAX_DELAY_AFTER_ELECTION, "an election of {election:?} cost {outage:?}");

        let owner = rig.wait_owner()?;
        let Impact { election, outage, has_moved } = rig.fail(owner, next_node(owner), ROUND_OFFSET * round)?;
        println!("on another node: election {election:.2?}, outage {outage:.2?}");
        ensure!(!has_moved, "the VIP has left n{owner}, which is healthy");
        let limit = if election <= TOLERATED_ELECTION { MAX_PING_GAP } else { election };
        timing!(outage <= limit, "an election of {election:?} cost the healthy owner {outage:?}");
    }
    Ok(())
}

struct Impact {
    /// The time until etcd answers a consistent read.
    election: Duration,
    outage: Duration,
    has_moved: bool,
}

struct Rig<'a> {
    cluster: &'a mut Cluster,
    nodes: Nodes,
    vip: IpAddr,
}

impl Rig<'_> {
    fn etcd(&self) -> Result<&Etcd> {
        self.cluster.stacked.as_ref().context("no etcd on the nodes")
    }

    /// Waits until the owner has two successors.
    fn wait_owner(&self) -> Result<u8> {
        for vipcast in self.nodes.all() {
            vipcast.wait_log(&event("api_endpoints"), TIMEOUT)?;
            wait_candidates(vipcast, MAX_SUCCESSORS)?;
        }
        let owner = self.cluster.wait_leader(TIMEOUT)?;
        heartbeats::wait_ready(self.nodes.vipcast(owner)?, Role::Leader, MAX_SUCCESSORS, TIMEOUT)?;
        Ok(owner)
    }

    /// Makes `victim` etcd's leader, cuts its power after `delay`, and restores it.
    fn fail(&mut self, owner: u8, victim: u8, delay: Duration) -> Result<Impact> {
        self.etcd()?.move_leader(node_index(victim)?).context(SetupFailed)?;
        let probe = Probe::start(&self.cluster.site.lab.client, self.vip, PING_INTERVAL)?;
        probe.wait_reply(owner, clock::now() + delay, TIMEOUT)?;

        let start = clock::now();
        let member = self.etcd()?.members.get(node_index(victim)?).context("no such member")?;
        member.freeze()?;
        self.nodes.inject(&self.cluster.site, victim, Fault::PowerLoss)?;
        let api = self.cluster.api(next_node(victim))?;
        wait::until("etcd to answer a read", TIMEOUT, || api.lease())?;
        let election = clock::since(start);

        sleep(OBSERVATION.saturating_sub(election));
        let holder = wait::until("a live holder of the Lease", TIMEOUT, || {
            let holder = api.lease()?.context("there is no Lease")?.holder_node()?;
            ensure!(holder != victim, "n{victim} holds it");
            Ok(holder)
        })?;
        let end = probe.wait_reply(holder, clock::now(), TIMEOUT)?;
        let outage = probe.longest_gap(start, end)?;

        self.restore(victim)?;
        Ok(Impact { election, outage, has_moved: holder != owner })
    }

    fn restore(&mut self, number: u8) -> Result<()> {
        let site = &self.cluster.site;
        site.lab.power_on(site.node(number)?, number)?;
        self.etcd()?.thaw()?;
        self.etcd()?.wait_healthy(TIMEOUT)?;
        self.cluster.server(number)?.wait_ready(TIMEOUT)?;
        self.cluster.wait_all_servers_listed()?;
        self.nodes.restart(&mut self.cluster.site, number)
    }
}
