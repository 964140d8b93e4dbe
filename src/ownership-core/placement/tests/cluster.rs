//! A simulated cluster that runs the shipped agent against an in-memory API, and checks ownership at every step.

mod plan_leases;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use super::super::agent::{Agent, AgentInputs, AgentSettings, Command, Event, PlacementMode, WatchEvent, WatchScope};
use super::super::choice::Strategy;
use super::super::demand::{Age, Demand, Demands};
use super::super::membership::{OwnLease, Request, RequestFailure, Response};
use super::super::plan::Plan;
use super::super::progress::LocalState;
use super::super::report::{Attachment, Profile, Report, Stored};
use super::super::roster::ObservedLease;
use super::super::storage::StorageLimits;
use crate::election::elector::Moment;
use crate::election::record::{MicroTime, Version};
use crate::kube_vip::Holder;
use crate::liveness::AnnounceMode;
use crate::liveness::tests::network::Network;
use crate::session::{Fences, MedFence};
use plan_leases::PlanLeases;
use vipcast_base::inventory::Inventory;
use vipcast_base::time::{Instant, Until};
use vipcast_base::vip::{Assignment, Grant, Role};
use vipcast_settings::{LeaseConfig, OriginFence};

/// The length of one step. A request takes one step to reach the API, and its response another.
pub(super) const STEP: Duration = Duration::from_millis(20);
const LEASE_DURATION: Duration = Duration::from_secs(5);

enum Message {
    Request(Request, bool),
    Command(Command),
    Response(Response),
    Result(Result<(), RequestFailure>),
}

pub(super) struct Node {
    pub(super) name: String,
    /// `None` while no process runs.
    agent: Option<Agent>,
    pub(super) profile: Profile,
    /// Requests fail and the watch is silent.
    pub(super) is_cut_off: bool,
    /// The process has not listed the Services yet, and so has no profile.
    pub(super) is_listing: bool,
    /// The API forbids its member Lease.
    pub(super) is_denied: bool,
    /// Requests work, but watch events are held back.
    pub(super) is_lagging: bool,
    /// The current watch delivers nothing more.
    pub(super) has_dead_watch: bool,
    /// The process does not run, but resumes later.
    pub(super) is_frozen: bool,
    /// The node believes that it holds the Services lease, whether or not it does.
    pub(super) usurps: bool,
    /// Whether its member Lease names its cell.
    pub(super) publishes_cell: bool,
    /// Whether its routers have just the routes that it advertises.
    pub(super) is_synced: bool,
    /// Addresses that the node fails to bind.
    pub(super) broken: BTreeSet<IpAddr>,
    boots: u32,
    scope: Option<WatchScope>,
    needs_list: bool,
    events: VecDeque<WatchEvent>,
    /// The messages under way, each with its time of arrival.
    messages: Vec<(Instant, Message)>,
    deadline: Option<Instant>,
    /// The addresses that the host answers for: until when, in which term, and whether it is handing them over.
    pub(super) serving: BTreeMap<IpAddr, (Instant, u64, bool)>,
    /// The state of its addresses at the last poll.
    local: BTreeMap<IpAddr, LocalState>,
}

impl Node {
    /// Returns the addresses that have changed their state.
    fn observe_addresses(&mut self, now: Instant) -> Vec<IpAddr> {
        let serving = self.serving.iter().filter(|(_, (until, ..))| now < *until);
        let announced = serving.map(|(address, (_, term, _))| (*address, LocalState::Announced(*term)));
        let failed = self.broken.iter().map(|address| (*address, LocalState::Failed("failed to bind".to_owned())));
        let earlier = std::mem::replace(&mut self.local, announced.chain(failed).collect());
        let addresses = self.local.keys().chain(earlier.keys()).copied();
        addresses.filter(|address| self.local.get(address) != earlier.get(address)).collect()
    }
}

pub(super) struct Cluster {
    pub(super) now: Instant,
    strategy: Strategy,
    pub(super) nodes: Vec<Node>,
    /// The oldest first.
    pub(super) demands: Vec<Demand>,
    /// `demands` as of the last run.
    by_address: Demands,
    pub(super) inventory: Inventory,
    /// The holder of the Services lease, and when it last renewed.
    holder: Option<(usize, Instant)>,
    /// The last plan that was stored, and its Leases.
    pub(super) plan: Option<Stored<Plan>>,
    plan_leases: PlanLeases,
    /// The limits of the processes that start later.
    pub(super) limits: StorageLimits,
    /// The member Leases, each with its write time and whether it is broadcast.
    members: BTreeMap<String, (Stored<Report>, MicroTime, bool)>,
    version: u64,
    is_changed: bool,
    /// The numbers of API calls and of delivered watch events.
    pub(super) load: (usize, usize),
    /// For how long each requested address has had no node, in total.
    pub(super) downtime: BTreeMap<IpAddr, Duration>,
    /// How long a request waits in the API.
    pub(super) latency: Duration,
    /// The route fences, for processes that start later.
    pub(super) fences: Fences,
    /// Whether agents evaluate all addresses each time.
    pub(super) is_exhaustive: bool,
    /// With a network, nodes exchange heartbeats and holdover is on.
    pub(super) network: Option<(Network, AnnounceMode)>,
}

/// Whether a watch includes this member Lease.
fn selects(scope: WatchScope, report: &Report, is_broadcast: bool) -> bool {
    match scope {
        WatchScope::All => true,
        WatchScope::Cell(cell) => is_broadcast || report.cell() == Some(cell),
        WatchScope::Broadcast | WatchScope::Healthy | WatchScope::Proxied | WatchScope::Unimpaired => is_broadcast,
    }
}

pub(super) fn subnet(name: &str, third: u8) -> Attachment {
    Attachment { names: vec![name.to_owned()], has_carrier: true, subnets: [([10, 0, third, 0].into(), 24)].into() }
}

fn grant(now: Instant, agent: &Agent, assignment: &Assignment) -> Grant {
    agent.role_grant(now, assignment.role, None).of(assignment)
}

impl Cluster {
    /// Nodes `n0`, `n1` and so on, attached to 10.0.0.0/24. No process runs yet.
    pub(super) fn new(count: usize, strategy: Strategy, demands: Vec<Demand>) -> Self {
        let node = |number| Node {
            name: format!("n{number}"),
            agent: None,
            profile: Profile { interface: "eth0".to_owned(), links: vec![subnet("eth0", 0)], ..Profile::default() },
            is_cut_off: false,
            is_listing: false,
            is_denied: false,
            is_lagging: false,
            has_dead_watch: false,
            is_frozen: false,
            usurps: false,
            publishes_cell: true,
            is_synced: false,
            broken: BTreeSet::new(),
            boots: 0,
            scope: None,
            needs_list: true,
            events: VecDeque::new(),
            messages: Vec::new(),
            deadline: None,
            serving: BTreeMap::new(),
            local: BTreeMap::new(),
        };
        Self {
            now: Instant::from_boot(Duration::from_secs(1000)),
            strategy,
            nodes: (0..count).map(node).collect(),
            demands,
            by_address: Demands::new(),
            inventory: Inventory::default(),
            holder: None,
            plan: None,
            plan_leases: PlanLeases::default(),
            limits: StorageLimits::DEFAULT,
            members: BTreeMap::new(),
            version: 0,
            is_changed: true,
            load: (0, 0),
            downtime: BTreeMap::new(),
            latency: Duration::ZERO,
            fences: Fences { med: MedFence::Ebgp, origin: OriginFence::Auto, step: Some(3) },
            is_exhaustive: false,
            network: None,
        }
    }

    /// Starts a process. After a reboot, the host has no addresses and another identity.
    pub(super) fn start(&mut self, index: usize, is_rebooted: bool) {
        self.version += 1;
        let node = &mut self.nodes[index];
        node.boots += u32::from(is_rebooted);
        let [duration, renew_deadline, retry_period] = [LEASE_DURATION, Duration::from_secs(4), Duration::from_secs(1)];
        let lease = LeaseConfig { name: "lock".into(), namespace: "ns".into(), duration, renew_deadline, retry_period };
        let instance = format!("{}/p{}.{}.w", node.name, self.version, node.boots);
        let name = node.name.clone();
        let strategy = Some(self.strategy);
        let fences = self.fences;
        let has_holdover = self.network.is_some();
        let announce_mode = self.network.as_ref().map_or(AnnounceMode::Arp, |(_, announce_mode)| *announce_mode);
        if let Some((network, _)) = &mut self.network {
            network.start(self.now, index);
        }
        let limits = self.limits;
        let settings =
            AgentSettings { lease, node: name, instance, strategy, fences, announce_mode, has_holdover, limits };
        node.agent = Some(Agent::new(settings));
        node.scope = None;
        node.deadline = Some(self.now);
        node.is_frozen = false;
        node.messages.clear();
        node.serving.retain(|_, _| !is_rebooted);
    }

    pub(super) fn start_all(&mut self) {
        for index in 0..self.nodes.len() {
            self.start(index, false);
        }
    }

    /// Kills a process. Its addresses stay until they expire.
    pub(super) fn kill(&mut self, index: usize) {
        self.nodes[index].agent = None;
    }

    /// Ends a process that has handed over its addresses. It releases the Services lease.
    pub(super) fn stop(&mut self, index: usize) {
        self.kill(index);
        self.holder.take_if(|(holder, _)| *holder == index);
    }

    /// Stops a host, with its addresses.
    pub(super) fn power_off(&mut self, index: usize) {
        self.kill(index);
        self.nodes[index].serving.clear();
        if let Some((network, _)) = &mut self.network {
            network.kill(index);
            network.hosts[index].is_off = true;
        }
    }

    /// Ends the faults of a node's process, and starts one if none runs.
    pub(super) fn heal(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        node.is_cut_off = false;
        node.is_lagging = false;
        node.is_frozen = false;
        node.usurps = false;
        if node.agent.is_none() {
            self.start(index, false);
        }
    }

    /// What the agents have decided.
    pub(super) fn snapshot(&self) -> impl PartialEq + std::fmt::Debug {
        let agents = self.nodes.iter().filter_map(|node| node.agent.as_ref());
        let decisions: Vec<_> = agents.map(|agent| (agent.duties(), agent.unserved())).collect();
        let progress: Vec<_> = self.members.values().map(|(stored, ..)| &stored.value.progress).collect();
        (&self.plan, decisions, progress)
    }

    pub(super) fn agent(&self, index: usize) -> &Agent {
        self.nodes[index].agent.as_ref().unwrap()
    }

    /// The successors in the node's stored Lease.
    pub(super) fn successors(&self, index: usize) -> Vec<&str> {
        let (stored, ..) = &self.members[&self.nodes[index].name];
        stored.value.group.iter().flat_map(|group| &group.successors).map(|contact| contact.node.as_str()).collect()
    }

    pub(super) fn mode(&self, index: usize) -> PlacementMode {
        self.nodes[index].agent.as_ref().unwrap().mode()
    }

    pub(super) fn coordinator(&self) -> usize {
        self.holder.unwrap().0
    }

    pub(super) fn delete_member(&mut self, index: usize) {
        let name = self.nodes[index].name.clone();
        self.members.remove(&name);
        self.notify(&WatchEvent::MemberGone(name), true);
    }

    /// Stores a renewal that a node sent earlier.
    pub(super) fn store_late_renewal(&mut self, index: usize) {
        let (Stored { version, value }, _, is_broadcast) = self.members[&self.nodes[index].name].clone();
        self.write(Some(&version), value, is_broadcast).unwrap();
    }

    /// The nodes that answer for an address.
    pub(super) fn owners(&self, address: IpAddr) -> Vec<usize> {
        let answers = |node: &Node| node.serving.get(&address).is_some_and(|(until, ..)| self.now < *until);
        (0..self.nodes.len()).filter(|index| answers(&self.nodes[*index])).collect()
    }

    /// The prepend counts of all routes for the address, shortest first.
    pub(super) fn prepends(&self, address: IpAddr) -> Vec<u8> {
        let mut all = Vec::new();
        for agent in self.nodes.iter().filter_map(|node| node.agent.as_ref()) {
            let grant = agent.duties().get(&address).map(|duty| grant(self.now, agent, &agent.assignment(*duty)));
            if let Some(Grant::Advertise { preference, .. }) = grant {
                all.push(preference.prepend);
            }
        }
        all.sort_unstable();
        all
    }

    /// Why the coordinator leaves Services unserved.
    pub(super) fn unserved(&self) -> Vec<String> {
        self.nodes[self.coordinator()].agent.as_ref().unwrap().unserved().values().map(ToString::to_string).collect()
    }

    /// Runs the cluster. The caller may have changed any input since the last run.
    pub(super) fn run(&mut self, time: Duration) {
        self.is_changed = true;
        self.index_demands();
        self.advance(time);
    }

    /// Runs the cluster without a change of its inputs.
    pub(super) fn advance(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now = self.now + STEP;
            self.elect();
            for index in 0..self.nodes.len() {
                self.step(index);
            }
            self.is_changed = false;
            self.check();
        }
    }

    fn index_demands(&mut self) {
        let mut all: BTreeMap<IpAddr, Vec<Demand>> = BTreeMap::new();
        for (demand, created) in self.demands.iter().zip(0..) {
            let age = Age { created: Some(created), service: demand.service.clone() };
            all.entry(demand.address).or_default().push(Demand { age, ..demand.clone() });
        }
        self.by_address.retain(|address, _| all.contains_key(address));
        for (address, demands) in all {
            self.by_address.put(address, Some(demands.into()));
        }
    }

    fn moment(&self) -> Moment {
        let micros = i64::try_from(self.now.since_boot().as_micros()).unwrap();
        Moment { now: self.now, wall: MicroTime(1_790_000_000_000_000 + micros) }
    }

    fn elect(&mut self) {
        let can_renew = |node: &Node| node.agent.is_some() && !node.is_cut_off && !node.is_frozen;
        let next = match self.holder {
            Some((index, _)) if can_renew(&self.nodes[index]) => Some(index),
            Some((_, renewed)) if self.now < renewed + LEASE_DURATION => return,
            Some(_) | None => self.nodes.iter().position(can_renew),
        };
        self.is_changed |= next != self.holder.map(|(index, _)| index);
        self.holder = next.map(|index| (index, self.now));
    }

    fn step(&mut self, index: usize) {
        let at = self.moment();
        if self.nodes[index].is_frozen {
            return;
        }
        let Some(mut agent) = self.nodes[index].agent.take() else { return };
        let mut is_awake = self.is_changed || self.nodes[index].deadline.is_some_and(|due| at.now >= due);
        if let Some((network, _)) = &mut self.network
            && network.step(at.now, index)
        {
            is_awake = true;
        }
        let mut events = Vec::new();
        let arrived: Vec<_> = self.nodes[index].messages.extract_if(.., |(due, _)| at.now >= *due).collect();
        for (_, message) in arrived {
            match message {
                Message::Response(response) => events.push(Event::Response(response)),
                Message::Result(result) => events.push(Event::Result(result)),
                request => {
                    let response = self.serve(request, index);
                    self.nodes[index].messages.push((at.now, response));
                }
            }
        }
        events.extend(self.deliver(index).into_iter().map(Event::Watch));
        if is_awake || !events.is_empty() {
            self.step_agent(index, &mut agent, events);
        }
        self.nodes[index].agent = Some(agent);
    }

    /// The events that the node's watch delivers now.
    fn deliver(&mut self, index: usize) -> Vec<WatchEvent> {
        let node = &mut self.nodes[index];
        node.needs_list |= node.is_cut_off;
        let is_silent = node.is_cut_off || node.is_lagging || node.has_dead_watch;
        let Some(scope) = node.scope.filter(|_| !is_silent) else { return Vec::new() };
        if std::mem::take(&mut node.needs_list) {
            let members =
                self.members.values().filter(|(stored, _, is_broadcast)| selects(scope, &stored.value, *is_broadcast));
            let members =
                members.map(|(report, time, _)| ObservedLease { report: report.clone(), renewed: Some(*time) });
            node.events = [self.plan_leases.list(scope, members.collect())].into();
        }
        self.load.1 += node.events.len();
        node.events.drain(..).collect()
    }

    fn step_agent(&mut self, index: usize, agent: &mut Agent, events: Vec<Event>) {
        let at = self.moment();
        let changed_addresses = self.nodes[index].observe_addresses(at.now);
        let evidence = self.network.as_ref().map(|(network, _)| network.hosts[index].evidence.clone());
        if self.is_exhaustive {
            agent.forget();
        }
        let node = &self.nodes[index];
        let is_holder = node.usurps || self.holder.is_some_and(|(holder, _)| holder == index);
        let local = &|address| node.local.get(&address).cloned().unwrap_or(LocalState::Absent);
        let inputs = AgentInputs {
            profile: if node.is_listing { None } else { Some(&node.profile) },
            demands: &self.by_address,
            inventory: &self.inventory,
            holder: Holder::Placing,
            term: is_holder.then_some(1),
            lease_holder: &|_| None,
            is_changed: self.is_changed,
            local,
            changed_addresses: &changed_addresses,
            evidence: &evidence.unwrap_or_default(),
            is_synced: node.is_synced,
            is_released: false,
            watch: node.scope,
        };
        let actions = agent.step(at, events, &inputs);
        let node = &mut self.nodes[index];
        node.deadline = actions.deadline;
        let due = at.now + self.latency;
        node.messages.extend(actions.request.map(|request| (due, Message::Request(request, is_holder))));
        node.messages.extend(actions.command.map(|command| (due, Message::Command(command))));
        if actions.replaces_watch {
            node.scope = actions.scope;
            node.needs_list = true;
            node.has_dead_watch = false;
        }
        if let Some((network, _)) = &mut self.network {
            network.set_interest(at.now, index, agent.directory().merge(&agent.interest(at.now)));
        }
        self.announce(index, agent);
    }

    /// Makes the host answer for the addresses that its agent serves.
    fn announce(&mut self, index: usize, agent: &Agent) {
        let at = self.moment();
        let node = &mut self.nodes[index];
        // Addresses of a previous process stay until the plan gives them to another node.
        if agent.membership().until().is_none() && self.network.is_none() {
            let is_own = |address: &IpAddr| {
                agent.plan().is_none_or(|plan| {
                    plan.entries.get(address).is_some_and(|one| {
                        *one.owner == node.name && one.destination().is_some_and(|to| **to == node.name)
                    })
                })
            };
            return node.serving.retain(|address, _| is_own(address));
        }
        let has_routes = agent.settings().announce_mode != AnnounceMode::Arp;
        let duties =
            agent.duties().iter().map(|(address, duty)| (*address, grant(at.now, agent, &agent.assignment(*duty))));
        let interim = agent.interim().iter().map(|(address, interim)| {
            let role = Role::Interim { is_defended: interim.is_defended };
            (*address, grant(at.now, agent, &Assignment { term: interim.term, ..Assignment::passive(role) }))
        });
        let serving = duties.chain(interim).filter_map(|(address, grant)| match grant {
            Grant::Advertise { until: Until::At(until), term: Some(term), tenure, preference }
                if !node.broken.contains(&address) =>
            {
                // A route with the worst preference yields to any other.
                let is_worst_route = has_routes && preference.med == Some(u32::MAX);
                Some((address, (until, term, tenure.yields() || is_worst_route)))
            }
            Grant::Advertise { .. } | Grant::Bind { .. } | Grant::Withdraw(_) => None,
        });
        let serving: BTreeMap<_, _> = serving.filter(|(_, (until, ..))| at.now < *until).collect();
        let terms = |all: &BTreeMap<IpAddr, (Instant, u64, bool)>| {
            all.iter().filter(|(_, one)| at.now < one.0).map(|(address, one)| (*address, one.1)).collect::<Vec<_>>()
        };
        if terms(&serving) != terms(&node.serving) {
            node.deadline = Some(at.now);
        }
        node.serving = serving;
    }

    /// Executes a request in the API.
    fn serve(&mut self, message: Message, index: usize) -> Message {
        let is_cut_off = self.nodes[index].is_cut_off;
        self.load.0 += 1;
        let unavailable = || RequestFailure::Unavailable("timed out".into());
        match message {
            Message::Request(..) if is_cut_off => Message::Response(Response::Failed(unavailable())),
            Message::Request(..) if self.nodes[index].is_denied => {
                Message::Response(Response::Failed(RequestFailure::Denied("forbidden".to_owned())))
            }
            Message::Command(_) if is_cut_off => Message::Result(Err(unavailable())),
            Message::Request(Request::Read, _) => {
                let stored = self.members.get(&self.nodes[index].name).cloned();
                let lease = stored.map(|(Stored { version, value }, renewed, _)| OwnLease {
                    version,
                    report: Some(value.into()),
                    renewed: Some(renewed),
                });
                Message::Response(Response::Read(lease))
            }
            Message::Request(Request::Write { version, mut report }, is_holder) => {
                if !self.nodes[index].publishes_cell {
                    report.cell = None;
                }
                let result = self.write(version.as_ref(), *report, is_holder);
                Message::Response(result.map_or_else(Response::Failed, Response::Wrote))
            }
            Message::Command(Command::Revoke { version, report }) => {
                Message::Result(self.write(Some(&version), *report, false).map(drop))
            }
            Message::Command(Command::Plan(write)) => self.write_plan(write),
            response @ (Message::Response(_) | Message::Result(_)) => response,
        }
    }

    fn write(
        &mut self,
        version: Option<&Version>,
        value: Report,
        is_broadcast: bool,
    ) -> Result<Version, RequestFailure> {
        if version != self.members.get(&value.node).map(|(stored, ..)| &stored.version) {
            return Err(RequestFailure::Conflict);
        }
        let report = Stored { version: self.next_version(), value };
        let renewed = self.moment().wall;
        let before = self.members.insert(report.value.node.clone(), (report.clone(), renewed, is_broadcast));
        for node in &mut self.nodes {
            let Some(scope) = node.scope else { continue };
            if selects(scope, &report.value, is_broadcast) {
                let lease = ObservedLease { report: report.clone(), renewed: Some(renewed) };
                node.events.push_back(WatchEvent::Member(Box::new(lease)));
            } else if let Some((stored, _, was_broadcast)) = &before
                && selects(scope, &stored.value, *was_broadcast)
            {
                node.events.push_back(WatchEvent::MemberGone(report.value.node.clone()));
            }
        }
        Ok(report.version)
    }

    fn next_version(&mut self) -> Version {
        self.version += 1;
        Version(self.version.to_string())
    }

    fn notify(&mut self, event: &WatchEvent, is_broadcast: bool) {
        for node in self.nodes.iter_mut().filter(|node| is_broadcast || node.scope == Some(WatchScope::All)) {
            node.events.push_back(event.clone());
        }
    }

    /// At most one node answers for an address without having agreed to yield it.
    fn check(&mut self) {
        let mut all: BTreeMap<IpAddr, Vec<(bool, u64, &str)>> = BTreeMap::new();
        for node in &self.nodes {
            for (address, (_, term, is_ending)) in node.serving.iter().filter(|(_, (until, ..))| self.now < *until) {
                all.entry(*address).or_default().push((*is_ending, *term, &node.name));
            }
        }
        for (address, owners) in &all {
            let settled: Vec<_> = owners.iter().filter(|(is_ending, ..)| !is_ending).collect();
            assert!(settled.len() <= 1, "dual ownership of {address} at {:?}: {owners:?}", self.now);
        }
        for demand in self.demands.iter().filter(|demand| !all.contains_key(&demand.address)) {
            *self.downtime.entry(demand.address).or_default() += STEP;
        }
    }
}
