//! A simulated election with heartbeats. It runs the shipped elector and checks ownership at every step.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use super::super::{AnnounceMode, Evidence, Interest};
use super::network::{GATEWAY, Network};
use crate::election::Leadership;
use crate::election::elector::{Action, Elector, ElectorPolicy, Input, Moment, ReadFailed, Situation, WriteError};
use crate::election::fence::Fence;
use crate::election::record::{MicroTime, Record, Version};
use vipcast_base::time::Instant;
use vipcast_base::vip::{Grant, NodeHealth, Tenure};
use vipcast_settings::LeaseConfig;

const STEP: Duration = Duration::from_millis(10);
const TIMEOUT: Duration = Duration::from_secs(3);
/// How often a node looks for new candidates and due announcements.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The interval of periodic gratuitous ARP, which ends dual ownership after a partition.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(3);

/// A safety mechanism that the simulation removes, to show that its checks notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Defect {
    /// The leader never learns that a promise has ended.
    NoSelfFence,
    /// An owner in holdover ignores its successor's announcement.
    NoYield,
}

#[derive(Default)]
pub(super) struct Node {
    elector: Option<Elector>,
    /// The node cannot reach the lease store.
    pub(super) is_cut_off: bool,
    /// The lease store refuses the node's connections.
    pub(super) is_refused: bool,
    request: Option<(Instant, Action)>,
    /// The first write that timed out in a stalled lease store, which applies it when it resumes.
    queued: Option<Record>,
    inputs: VecDeque<Input>,
    seen: Option<Version>,
    deadline: Option<Instant>,
    evidence: Arc<Evidence>,
    /// The phase in which the node answers for the VIP, and when it announces it next.
    serving: Option<(Tenure, Instant)>,
    has_yielded: bool,
}

pub(super) struct Cluster {
    pub(super) now: Instant,
    announce_mode: AnnounceMode,
    pub(super) defect: Option<Defect>,
    pub(super) network: Network,
    pub(super) nodes: Vec<Node>,
    record: Option<Record>,
    version: u64,
    /// Requests wait until the lease store resumes or they time out.
    pub(super) is_stalled: bool,
    /// Requests fail at once.
    pub(super) is_refusing: bool,
    dual_since: Option<Instant>,
    /// The first violation of single ownership.
    pub(super) violation: Option<String>,
    /// For how long no node that clients can reach has served.
    pub(super) downtime: Duration,
    /// How often a running node has stopped serving.
    pub(super) withdrawals: usize,
}

impl Cluster {
    /// A cluster in which n0 leads and has named its successors. With [`AnnounceMode::Arp`], holdover is on.
    pub(super) fn new(count: usize, announce_mode: AnnounceMode, seed: u64) -> Self {
        Self::on(Network::new(count, seed), announce_mode, seed)
    }

    /// The same with BGP on a fabric. `racks` has the rack of each node.
    pub(super) fn on_fabric(racks: &[u32]) -> Self {
        let mut network = Network::new(racks.len(), 0);
        network.racks = racks.to_vec();
        Self::on(network, AnnounceMode::Bgp, 10)
    }

    fn on(network: Network, announce_mode: AnnounceMode, seed: u64) -> Self {
        let count = network.hosts.len();
        let mut cluster = Self {
            now: Instant::from_boot(Duration::from_secs(1000)),
            announce_mode,
            defect: None,
            network,
            nodes: (0..count).map(|_| Node::default()).collect(),
            record: None,
            version: 0,
            is_stalled: false,
            is_refusing: false,
            dual_since: None,
            violation: None,
            downtime: Duration::ZERO,
            withdrawals: 0,
        };
        for index in 0..count {
            cluster.start(index);
        }
        cluster.run(Duration::from_millis(2000 + seed * 70 % 1000));
        cluster.downtime = Duration::ZERO;
        cluster
    }

    pub(super) fn start(&mut self, index: usize) {
        let [duration, renew_deadline, retry_period] = [5, 3, 1].map(Duration::from_secs);
        let config =
            LeaseConfig { name: "lock".into(), namespace: "ns".into(), duration, renew_deadline, retry_period };
        let policy = ElectorPolicy { announce_mode: self.announce_mode, wants_holdover: true, grants_head_start: true };
        let instance = format!("n{index}/{:?}", self.now);
        let mut elector = Elector::new(config, &format!("n{index}"), instance, Fence::default(), policy);
        elector.observe(self.moment(), Situation { health: NodeHealth::Healthy, ..Situation::default() });
        self.nodes[index] =
            Node { elector: Some(elector), is_cut_off: self.nodes[index].is_cut_off, ..Node::default() };
        self.network.start(self.now, index);
    }

    pub(super) fn power_off(&mut self, index: usize) {
        self.nodes[index].elector = None;
        self.nodes[index].serving = None;
        self.network.kill(index);
        self.network.hosts[index].is_off = true;
    }

    /// The nodes that know that their rack has lost its uplink.
    pub(super) fn isolated(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|index| self.network.hosts[*index].evidence.is_isolated).collect()
    }

    pub(super) fn owners(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|index| self.nodes[*index].serving.is_some()).collect()
    }

    /// The number of changes of holder.
    pub(super) fn transitions(&self) -> i32 {
        self.record.as_ref().and_then(|record| record.spec.transitions).unwrap()
    }

    pub(super) fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now = self.now + STEP;
            for index in 0..self.nodes.len() {
                self.step(index);
            }
            self.check();
        }
    }

    fn moment(&self) -> Moment {
        let micros = i64::try_from(self.now.since_boot().as_micros()).unwrap();
        Moment { now: self.now, wall: MicroTime(1_790_000_000_000_000 + micros) }
    }

    fn step(&mut self, index: usize) {
        let at = self.moment();
        let has_new_evidence = self.network.step(self.now, index);
        self.serve(index);
        let is_frozen = self.network.hosts[index].is_frozen;
        let node = &mut self.nodes[index];
        let is_awake = has_new_evidence || !node.inputs.is_empty() || node.deadline.is_none_or(|due| at.now >= due);
        let Some(mut elector) = node.elector.take_if(|_| is_awake && !is_frozen) else { return };

        let others = (0..self.nodes.len()).filter(|other| *other != index);
        let peers: Vec<_> = others.filter_map(|other| self.network.published(other)).collect();
        let node = &mut self.nodes[index];
        if has_new_evidence {
            let mut evidence = Evidence::clone(&self.network.hosts[index].evidence);
            if self.defect == Some(Defect::NoSelfFence) {
                evidence.promises.extend(&node.evidence.promises);
            }
            node.evidence = Arc::new(evidence);
        }

        let evidence = node.evidence.clone();
        elector.observe(at, Situation { evidence, contacts: peers.clone(), ..elector.situation().clone() });
        for input in node.inputs.drain(..) {
            elector.handle(at, input);
        }
        while let Some(action) = elector.poll_action() {
            if !matches!(action, Action::Report(_)) {
                node.request = Some((at.now, action));
            }
        }
        self.network.set_interest(at.now, index, Interest { peers, ..elector.interest(at.now) });

        let tenure = match (elector.holdover(at.now), elector.leadership(at.now)) {
            (Some(Grant::Advertise { tenure, .. }), _) => Some(tenure),
            (_, Leadership::Held { .. }) => Some(Tenure::Settled),
            (_, Leadership::Follower { .. }) => None,
        };
        let deadlines = [elector.next_deadline(), elector.failover_deadline(at.now), Some(at.now + POLL_INTERVAL)];
        self.nodes[index].deadline = deadlines.into_iter().flatten().min();
        self.nodes[index].elector = Some(elector);
        self.announce(index, tenure);
    }

    /// Stands in for the announcer: a node in holdover yields to the first announcement that it receives.
    fn announce(&mut self, index: usize, tenure: Option<Tenure>) {
        let node = &mut self.nodes[index];
        if !tenure.is_some_and(Tenure::yields) {
            node.has_yielded = false;
        }

        if node.serving.is_some() && tenure.is_none() {
            self.withdrawals += 1;
        }

        let due = node.serving.map_or(self.now, |(_, due)| due);
        let announces = tenure == Some(Tenure::Settled) && self.now >= due;
        let due = if announces { self.now + ANNOUNCE_INTERVAL } else { due };
        node.serving = if node.has_yielded { None } else { tenure.map(|tenure| (tenure, due)) };
        if !announces || self.defect == Some(Defect::NoYield) {
            return;
        }

        for (other, node) in self.nodes.iter_mut().enumerate() {
            let yields = node.serving.is_some_and(|(tenure, _)| tenure.yields());
            if yields && self.network.passes(index, other) {
                node.has_yielded = true;
            }
        }
    }

    /// Executes a node's request in the lease store, and delivers its watch events.
    fn serve(&mut self, index: usize) {
        let is_refused = self.is_refusing || self.nodes[index].is_refused;
        let is_up = !self.is_stalled && !self.nodes[index].is_cut_off && !is_refused;
        if let Some(record) = self.nodes[index].queued.take_if(|_| !self.is_stalled) {
            let _ = self.write(record);
        }
        let node = &mut self.nodes[index];
        if let Some(record) = self.record.as_ref().filter(|it| is_up && node.seen.as_ref() != Some(&it.version)) {
            node.seen = Some(record.version.clone());
            node.inputs.push_back(Input::Watched { version: record.version.clone(), record: Some(record.clone()) });
        }
        let Some((_, action)) = node.request.take_if(|(sent, _)| is_up || is_refused || self.now >= *sent + TIMEOUT)
        else {
            return;
        };

        let input = match action {
            Action::Get { attempt } => {
                Input::Read { attempt, result: is_up.then(|| self.record.clone()).ok_or(ReadFailed) }
            }
            Action::Create { attempt, record } | Action::Update { attempt, record } if is_up => {
                Input::Written { attempt, result: self.write(record) }
            }
            Action::Create { attempt, record } | Action::Update { attempt, record } => {
                node.queued = node.queued.take().or((!node.is_cut_off && !is_refused).then_some(record));
                Input::Written { attempt, result: Err(WriteError::Failed(String::new())) }
            }
            Action::Report(_) => return,
        };
        self.nodes[index].inputs.push_back(input);
    }

    fn write(&mut self, record: Record) -> Result<Record, WriteError> {
        if self.record.as_ref().map(|stored| stored.version.clone()).unwrap_or_default() != record.version {
            return Err(WriteError::Conflict);
        }
        self.version += 1;
        Ok(self.record.insert(Record { version: Version(self.version.to_string()), ..record }).clone())
    }

    /// A running node has the settled tenure only while the Lease names it. Two that can reach each other do not both
    /// answer for longer than it takes to receive an announcement.
    fn check(&mut self) {
        let owners = self.owners();
        let network = &self.network;
        let running = || owners.iter().copied().filter(|index| !network.hosts[*index].is_frozen);
        let holder = self.record.as_ref().and_then(|record| record.spec.holder());
        let is_settled =
            |index: &usize| self.nodes[*index].serving.is_some_and(|(tenure, _)| tenure == Tenure::Settled);
        let usurper = running().filter(is_settled).find(|index| holder != Some(&format!("n{index}")));
        let usurper = usurper.map(|index| format!("n{index} serves while {holder:?} holds the Lease"));

        let are_connected = |one, other| one < other && network.passes(one, other) && network.passes(other, one);
        let is_dual = running().any(|one| running().any(|other| are_connected(one, other)));
        let is_arbitrated = running().any(|index| is_settled(&index));
        self.dual_since = (is_dual && is_arbitrated).then(|| self.dual_since.unwrap_or(self.now));
        let dual = self.dual_since.filter(|since| self.now > *since + ANNOUNCE_INTERVAL + POLL_INTERVAL * 2);

        let violation = usurper.or_else(|| dual.map(|_| format!("{owners:?} keep answering")));
        self.violation = self.violation.take().or(violation.map(|text| format!("{text} at {:?}", self.now)));

        let has_gateway = |index: usize| network.passes(GATEWAY, index) && network.passes(index, GATEWAY);
        if !owners.iter().any(|index| has_gateway(*index) && network.has_uplink(*index)) {
            self.downtime += STEP;
        }
    }
}
