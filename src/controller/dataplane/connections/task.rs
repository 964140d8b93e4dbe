//! Runs the [`Ledger`]: reads its inputs, probes the carriers, counts connections and changes the kernel.
//!
//! While no address has a carrier, it has no timer and no tunnel.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use ipnetwork::IpNetwork;
use tokio::task::{JoinHandle, spawn_blocking};

use super::kernel::{Kernel, PROBE_INTERVAL};
use super::ledger::{Announcement, Carried, Kept, Ledger, MAX_CARRIERS, Routing, WallTime};
use super::records::{self, Desired, Record, Records};
use super::{Lifecycle, Moves};
use crate::dataplane::effects::{Effects, OpenConnections};
use crate::reconcile::{Reconciled, ServiceVerdict};
use crate::request::KeepConnections;
use vipcast_base::findings::{Code, Finding, Findings, Kind};
use vipcast_base::inventory::Inventory;
use vipcast_base::keyed::Map;
use vipcast_base::observed::AnnouncerState;
use vipcast_base::time::Instant;
use vipcast_base::vip::{Nodes, ObjectName, Vip};
use vipcast_host::net::relay::{self, Plan};
use vipcast_host::net::vxlan::Hop;
use vipcast_host::net::{Keeper, Link, Links, Ruleset, StepError, conntrack};
use vipcast_integrations::kube::Endpoints;
use vipcast_integrations::kube::nodes::NodeAddresses;
use vipcast_ownership::election::store::SharedStore;
use vipcast_protocols::bgp::{PeerKey, PeerStatus};
use vipcast_runtime::clock::{Timer, now, wall};
use vipcast_runtime::publish::{self, Receiver, Sender};
use vipcast_runtime::publisher::Publisher;
use vipcast_runtime::tasks::Tasks;
use vipcast_settings::KeepConnectionsConfig;

const UNREACHABLE: Code = Code::new("connections_unreachable");
const FAILED: Code = Code::new("connections_not_kept");
const CROWDED: Code = Code::new("connections_too_many_nodes");

/// The minimum time between two counts of connections.
const COUNT_INTERVAL: Duration = Duration::from_secs(1);
/// A count reads the whole conntrack table. The next one waits this many times as long as it took.
const COUNT_REST_FACTOR: u32 = 20;

/// What the task is built from.
pub(crate) struct Inputs {
    pub(crate) config: KeepConnectionsConfig,
    /// Whether replies depend on the rules of `--symmetricReturnPath`, which end with the process.
    pub(crate) has_return_path: bool,
    pub(crate) node: String,
    pub(crate) api: Endpoints,
    /// The Lease with this node's record.
    pub(crate) lease: ObjectName,
    pub(crate) store: SharedStore,
    pub(crate) reconciled: Receiver<Reconciled>,
    pub(crate) announcer: Receiver<AnnouncerState>,
    pub(crate) peers: Receiver<BTreeMap<PeerKey, PeerStatus>>,
    pub(crate) links: Receiver<Links>,
    pub(crate) nodes: Receiver<NodeAddresses>,
    pub(crate) inventory: Receiver<Option<Arc<Inventory>>>,
    pub(crate) effects: Sender<Effects>,
    /// The addresses that have left this node, but whose replies it still sends.
    pub(crate) carried: Sender<BTreeSet<IpAddr>>,
    pub(crate) findings: Sender<Findings>,
}

/// The result of counting this node's connections.
struct Count {
    started: WallTime,
    duration: Duration,
    connections: Result<BTreeMap<IpAddr, usize>, StepError>,
}

/// The state of this process's BGP sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sessions {
    /// None has been established, as after a restart or without BGP.
    NoneYet,
    Established,
    /// All are down, so the node may not reach its clients.
    Lost,
}

struct Task {
    inputs: Inputs,
    moves: Receiver<Moves>,
    applied: Sender<u64>,
    records: Receiver<Records>,
    record: Sender<Option<Desired>>,
    ledger: Ledger,
    kernel: Kernel,
    /// Keeps this node's pods out of the other nodes' tunnels.
    tunnel_guard: Keeper,
    sessions: Sessions,
    /// The Services as last seen, and those of them that keep connections under ECMP.
    services: Arc<Reconciled>,
    ecmp_services: BTreeSet<ObjectName>,
    /// The Services of each address that keep connections.
    by_address: BTreeSet<(IpAddr, ObjectName)>,
    count: Option<JoinHandle<Count>>,
    next_count: Instant,
    count_error: Option<StepError>,
    is_exiting: bool,
    findings: Publisher,
}

pub(super) fn spawn(tasks: &mut Tasks, mut inputs: Inputs, moves: Receiver<Moves>, applied: Sender<u64>) {
    let (records_tx, mut records) = publish::channel(None);
    let (record, record_rx) = publish::channel(None);
    let (namespace, _) = inputs.lease.parts();
    let has_tunnel = inputs.links.get().values().any(|link| link.is_named(relay::NAME));
    let is_in_use = has_tunnel || !inputs.config.limit.is_zero();
    let reconciled = inputs.reconciled.clone();
    let watch = records::watch(inputs.api.clone(), namespace.to_owned(), records_tx.clone());
    tasks.spawn("watch of open connections", async move {
        if !is_in_use {
            wait_for_annotation(reconciled, &records_tx).await;
        }
        watch.await;
    });
    let store = inputs.store.session("open connections");
    tasks
        .spawn("record of open connections", records::publish(store, inputs.lease.clone(), record_rx, records.clone()));

    // `drain --wait` must not overlook the connections of the previous process.
    inputs.effects.update(|effects| effects.connections.is_carrier = has_tunnel);

    tasks.spawn("open connections", async move {
        // The rules of the previous process stay in force until everything is known that they depend on.
        let lists = async {
            let _ = inputs.reconciled.wait_for(|services| !services.desired.is_incomplete).await;
            let _ = inputs.nodes.wait_for(Option::is_some).await;
            let _ = records.wait_for(Option::is_some).await;
        };
        let mut exit = moves.clone();
        tokio::select! {
            () = lists => {}
            Ok(moves) = exit.wait_for(Moves::is_exiting) => {
                applied.set(moves.serial);
                return std::future::pending().await;
            }
        }
        Task::new(inputs, moves, applied, records, record, has_tunnel).run().await
    });
}

/// Completes once a Service asks for its connections to be kept. Until then the `records` count as empty.
async fn wait_for_annotation(mut reconciled: Receiver<Reconciled>, records: &Sender<Records>) {
    let mut earlier = Map::new();
    loop {
        let services = reconciled.get_and_update();
        let verdicts = &services.desired.verdicts;
        let asks = |verdict: &Arc<ServiceVerdict>| !limit(verdict, Duration::ZERO).is_zero();
        if verdicts.changes_since(&earlier).filter_map(|change| change.new).any(asks) {
            return;
        }
        if !services.desired.is_incomplete {
            records.set(Some(BTreeMap::new()));
        }
        earlier = verdicts.clone();
        if reconciled.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

/// Waits until a Service that keeps its connections differs from `seen`, which follows all other changes. Cancel safe.
async fn keeping_service_changed(inputs: &mut Inputs, seen: &mut Arc<Reconciled>) {
    let keeps = |verdict: &Arc<ServiceVerdict>| !limit(verdict, inputs.config.limit).is_zero();
    while inputs.reconciled.changed().await.is_ok() {
        let services = inputs.reconciled.get();
        let changes = services.desired.verdicts.changes_since(&seen.desired.verdicts);
        if changes.flat_map(|change| change.old.into_iter().chain(change.new)).any(keeps) {
            return;
        }
        *seen = services;
    }
    std::future::pending().await
}

/// Whether a Service without an owner asks for its connections to be kept.
pub(super) fn is_kept_under_ecmp(verdict: &ServiceVerdict) -> bool {
    verdict.nodes == Nodes::All && !limit(verdict, Duration::ZERO).is_zero()
}

/// How long a Service's connections are kept. With ECMP, the `configured` limit alone keeps none.
fn limit(verdict: &ServiceVerdict, configured: Duration) -> Duration {
    let request = verdict.request.keep_connections;
    if verdict.nodes == Nodes::All && request == KeepConnections::Unspecified {
        return Duration::ZERO;
    }
    request.limit(configured)
}

fn wall_now() -> WallTime {
    WallTime::EPOCH.plus(wall())
}

impl Task {
    /// `has_tunnel` is set if an earlier process has left one.
    fn new(
        inputs: Inputs,
        moves: Receiver<Moves>,
        applied: Sender<u64>,
        records: Receiver<Records>,
        record: Sender<Option<Desired>>,
        has_tunnel: bool,
    ) -> Self {
        Self {
            ledger: Ledger::new(inputs.node.as_str().into(), &records::stored(&records.get(), &inputs.lease)),
            sessions: Sessions::NoneYet,
            kernel: Kernel::new(inputs.config.port, has_tunnel),
            tunnel_guard: Keeper::start(&inputs.findings),
            findings: Publisher::new(&inputs.findings),
            inputs,
            moves,
            applied,
            records,
            record,
            services: Arc::default(),
            ecmp_services: BTreeSet::new(),
            by_address: BTreeSet::new(),
            count: None,
            next_count: now(),
            count_error: None,
            is_exiting: false,
        }
    }

    async fn run(mut self) -> io::Result<()> {
        let mut timer = Timer::new()?;
        self.read_records();
        let mut tick = None;
        let mut nodes = self.inputs.nodes.clone();
        loop {
            let is_active = self.step().await?;
            // The relay leaves its rules when this task is dropped. They are final now.
            if self.is_exiting && *self.applied.get() == self.moves.get().serial {
                return std::future::pending().await;
            }
            tick = if is_active { tick.or(Some(now() + PROBE_INTERVAL)) } else { None };
            tokio::select! {
                Ok(()) = self.moves.changed() => {}
                Ok(()) = self.records.changed() => self.read_records(),
                Ok(()) = nodes.changed(), if !self.by_address.is_empty() => {}
                // An active task looks at the Services with each tick.
                () = keeping_service_changed(&mut self.inputs, &mut self.services), if !is_active => {}
                Some(count) = OptionFuture::from(self.count.as_mut()) => self.apply_count(count?),
                () = timer.until(tick) => {
                    self.kernel.probe();
                    tick = None;
                }
            }
        }
    }

    /// Brings everything up to date. Returns whether the task needs its timer.
    async fn step(&mut self) -> io::Result<bool> {
        let moves = self.moves.get_and_update();
        self.ledger.follow(wall_now(), &moves.entries);
        self.read_sessions();
        let kept = self.kept_addresses(&moves);
        self.tunnel_guard.set(self.tunnel_guard_rules());
        self.ledger.update(wall_now(), &kept);
        if moves.is_exiting() && !self.is_exiting {
            self.is_exiting = true;
            self.ledger.settle();
            self.count = self.start_count(&kept);
        }
        let is_due = !self.is_exiting && now() >= self.next_count;
        if self.count.is_none() && !self.kernel.has_failed() && (is_due || self.ledger.needs_count(wall_now())) {
            self.count = self.start_count(&kept);
        }

        let retention = self.retention(&kept);
        let is_finished = self.is_exiting && self.count.is_none() && retention.is_none();
        let routing = if is_finished { Routing::default() } else { self.route(&kept) };
        self.kernel.apply(&routing, retention).await?;
        if self.kernel.has_failed() {
            self.ledger.abandon();
        }
        let addresses = if is_finished { Carried::new() } else { self.ledger.carried(wall_now()) };
        let record = Record { node: self.inputs.node.clone(), addresses };
        let desired = Desired { record, is_urgent: self.ledger.has_abandoned(wall_now()) };
        let is_published = self.count.is_none() && desired.can_wait(&self.ledger.stored);
        self.record.set(Some(desired));
        if is_published || !self.is_exiting {
            self.applied.set(moves.serial);
        }
        self.report(&routing);
        Ok(!kept.is_empty() || self.kernel.has_prompts())
    }

    /// Any node may open its tunnel while a Service keeps its connections, so every node needs these rules.
    fn tunnel_guard_rules(&self) -> Option<Ruleset> {
        if self.by_address.is_empty() {
            return None;
        }
        let nodes = self.inputs.nodes.get();
        let addresses = nodes.iter().flat_map(|nodes| nodes.values()).flatten();
        Some(Ruleset::TunnelGuard { nodes: addresses.copied().collect(), port: self.inputs.config.port })
    }

    /// How long the tunnel has to stay open if the process exits now.
    fn retention(&self, kept: &BTreeMap<IpAddr, Kept>) -> Option<Duration> {
        if self.inputs.has_return_path || !self.ledger.is_relied_on(wall_now()) {
            return None;
        }
        kept.values().map(|kept| kept.limit).max()
    }

    fn read_records(&mut self) {
        self.ledger.records.clear();
        let records = self.records.get_and_update();
        self.ledger.stored = records::stored(&records, &self.inputs.lease);
        for Record { node, addresses } in records.iter().flat_map(BTreeMap::values) {
            if *node != self.inputs.node && !addresses.is_empty() {
                self.ledger.records.entry(node.as_str().into()).or_default().extend(addresses);
            }
        }
    }

    /// The addresses for which this node needs rules.
    fn kept_addresses(&mut self, moves: &Moves) -> BTreeMap<IpAddr, Kept> {
        let earlier = std::mem::replace(&mut self.services, self.inputs.reconciled.get_and_update());
        let verdicts = &self.services.desired.verdicts;
        for change in verdicts.changes_since(&earlier.desired.verdicts) {
            for address in change.old.iter().flat_map(|verdict| &verdict.addresses) {
                self.by_address.remove(&(*address, change.key.clone()));
            }
            let keeping = change.new.filter(|verdict| !limit(verdict, self.inputs.config.limit).is_zero());
            let addresses = keeping.iter().flat_map(|verdict| &verdict.addresses);
            self.by_address.extend(addresses.map(|address| (*address, change.key.clone())));
            self.ecmp_services.remove(change.key);
            if change.new.is_some_and(|verdict| is_kept_under_ecmp(verdict)) {
                self.ecmp_services.insert(change.key.clone());
            }
        }

        let mut addresses = self.ledger.addresses(wall_now());
        addresses.extend(
            self.ecmp_services.iter().filter_map(|name| verdicts.get(name)).flat_map(|verdict| &verdict.addresses),
        );
        let announcer = self.inputs.announcer.get();
        addresses.retain(|address| !moves.has_fault(&self.inputs.node, *address, &announcer));
        addresses.into_iter().filter_map(|address| Some((address, self.kept(address, moves)?))).collect()
    }

    /// Whether a router may send the address's traffic here. A BGPAdvertisement can cover it with a shorter prefix.
    fn is_advertised(&self, address: IpAddr) -> bool {
        let vip = Vip::new(address);
        let peers = self.inputs.peers.get();
        let covering = |length| IpNetwork::new(IpNetwork::new(address, length).ok()?.network(), length).ok();
        let mut prefixes = (0..=vip.network().prefix()).rev().filter_map(covering);
        self.inputs.announcer.get().backend.outstanding.contains(&vip)
            || prefixes.any(|prefix| peers.values().any(|peer| peer.outstanding.contains(&prefix)))
    }

    /// The Services of an address that ask for their connections to be kept.
    fn keeping_services(&self, address: IpAddr) -> impl Iterator<Item = &Arc<ServiceVerdict>> {
        let following = self.by_address.range((address, ObjectName::new("", ""))..);
        let names = following.take_while(move |(other, _)| *other == address);
        names.filter_map(|(_, name)| self.services.desired.verdicts.get(name))
    }

    /// Only the TCP ports of Services are kept, so the API server's clients are reset even at a shared address.
    fn kept(&self, address: IpAddr, moves: &Moves) -> Option<Kept> {
        let mut kept = Kept {
            ports: BTreeSet::new(),
            clients: BTreeMap::new(),
            limit: Duration::ZERO,
            announcement: Announcement::Placed,
            can_carry: false,
        };
        for verdict in self.keeping_services(address) {
            let request = &verdict.request;
            // As in kube-proxy, the ranges of one family do not restrict the other.
            let ranges = request.source_ranges.iter().filter(|range| range.is_ipv4() == address.is_ipv4());
            let clients: BTreeSet<IpNetwork> = ranges.copied().collect();
            for port in request.ports.iter().filter(|port| i32::from(port.number()) == libc::IPPROTO_TCP) {
                kept.ports.insert(port.port);
                if !clients.is_empty() {
                    kept.clients.insert(port.port, clients.clone());
                }
            }
            kept.limit = kept.limit.max(limit(verdict, self.inputs.config.limit));
            kept.can_carry |= !request.is_local || verdict.has_local_endpoint;
            if verdict.nodes == Nodes::All {
                let is_advertised_here = !moves.is_exiting() && self.is_advertised(address);
                kept.announcement = Announcement::Ecmp { is_advertised_here };
            }
        }

        let is_withdrawn = kept.announcement == Announcement::Ecmp { is_advertised_here: false };
        let is_withdrawn_by_fault = is_withdrawn && self.ledger.is_serving(address) && moves.is_impaired();
        if moves.lifecycle == Lifecycle::Running && (is_withdrawn_by_fault || self.sessions == Sessions::Lost) {
            kept.can_carry = false;
        }
        if kept.ports.is_empty() { None } else { Some(kept) }
    }

    fn read_sessions(&mut self) {
        let peers = self.inputs.peers.get();
        self.sessions = if peers.values().any(PeerStatus::established) {
            Sessions::Established
        } else if peers.is_empty() || self.sessions == Sessions::NoneYet {
            Sessions::NoneYet
        } else {
            Sessions::Lost
        };
    }

    fn route(&self, kept: &BTreeMap<IpAddr, Kept>) -> Routing {
        let nodes = self.inputs.nodes.get();
        let inventory = self.inputs.inventory.get();
        let (Some(nodes), Some(inventory), false) = (&*nodes, &*inventory, kept.is_empty()) else {
            return Routing::default();
        };
        let addresses_of = |node: &str| nodes.get(inventory.get_key_value(node)?.0);
        let own: BTreeSet<IpAddr> = self.inputs.links.get().values().flat_map(Link::own).collect();
        let sources = addresses_of(&self.inputs.node).into_iter().flatten().filter(|address| own.contains(*address));
        // Only an IPv4 tunnel takes full-size segments.
        let hop_to = |node: &str| {
            let destinations = addresses_of(node)?;
            let ipv4 = Hop::between(sources.clone().filter(|source| source.is_ipv4()), destinations);
            ipv4.or_else(|| Hop::between(sources.clone(), destinations))
        };

        let mut routing = self.ledger.route(wall_now(), kept, hop_to, &self.kernel.silent());
        routing.plan.nodes = nodes.values().flatten().copied().collect();
        // Without an address of its own Node, this one can neither send nor be sent to.
        if sources.count() == 0 {
            routing.plan = Plan::default();
        }
        routing
    }

    /// Counts the connections of remote clients. Those of this node and its pods never pass the owner.
    fn start_count(&self, kept: &BTreeMap<IpAddr, Kept>) -> Option<JoinHandle<Count>> {
        let started = wall_now();
        let mut counts: BTreeMap<IpAddr, usize> =
            self.ledger.draining(started).map(|(address, _)| (address, 0)).collect();
        if counts.is_empty() {
            return None;
        }
        let destinations: BTreeSet<SocketAddr> =
            kept.iter().flat_map(|(address, kept)| kept.destinations(*address)).collect();
        let mut local: Vec<IpNetwork> = self.inputs.links.get().values().flat_map(Link::own).map(Into::into).collect();
        if let Some(node) = self.inputs.inventory.get().as_deref().and_then(|all| all.get(&self.inputs.node)) {
            local.extend(&node.pod_networks);
        }

        Some(spawn_blocking(move || {
            let start = now();
            let is_local = |source| local.iter().any(|network| network.contains(source));
            let open =
                conntrack::open_connections(|flow| destinations.contains(&flow.destination) && !is_local(flow.source));
            for address in open.iter().flatten() {
                counts.entry(*address).and_modify(|count| *count += 1);
            }
            Count { started, duration: now() - start, connections: open.map(|_| counts) }
        }))
    }

    fn apply_count(&mut self, Count { started, duration, connections }: Count) {
        self.count = None;
        self.next_count = now() + COUNT_INTERVAL.max(duration * COUNT_REST_FACTOR);
        let known =
            self.ledger.draining(started).map(|(address, count)| (address, count.unwrap_or_default())).collect();
        self.ledger.set_counts(started, connections.as_ref().unwrap_or(&known));
        self.count_error = connections.err();
    }

    /// The Services of the addresses that have connections, each with its last deadline.
    fn deadlines(&self, counts: &BTreeMap<IpAddr, usize>) -> BTreeMap<ObjectName, Duration> {
        let mut deadlines = BTreeMap::<ObjectName, Duration>::new();
        for (&address, _) in counts.iter().filter(|(_, count)| **count > 0) {
            let Some(until) = self.ledger.deadline(address) else { continue };
            for verdict in self.keeping_services(address) {
                let latest = deadlines.entry(verdict.name.clone()).or_default();
                *latest = until.since_epoch().max(*latest);
            }
        }
        deadlines
    }

    fn report(&mut self, routing: &Routing) {
        let now = wall_now();
        let mut connections = OpenConnections { forwarded: routing.carriers.clone(), ..OpenConnections::default() };
        connections
            .carried
            .extend(self.ledger.draining(now).map(|(address, count)| (address, count.unwrap_or_default())));
        connections.is_carrier = !connections.carried.is_empty() || !self.ledger.carried(now).is_empty();
        connections.is_uncounted = self.ledger.is_uncounted(now);
        connections.deadlines = self.deadlines(&connections.carried);
        self.inputs.effects.update(|effects| effects.connections = connections);

        self.inputs.carried.set(self.ledger.draining(now).map(|(address, _)| address).collect());

        let Inputs { node: own, config, .. } = &self.inputs;
        let mut findings = Findings::new();
        for node in &routing.unreachable {
            let cause = format!(
                "its open connections are reset after a move, because {own} cannot reach it through the tunnel"
            );
            let remedy = format!(
                "if it is running, allow UDP port {}, IP fragments and ICMP echo between the Nodes' addresses, and all \
                 packets that enter or leave the interface {}",
                config.port,
                relay::NAME
            );
            findings.insert(Finding::warning(UNREACHABLE, Kind::Node.named(node), cause, remedy));
        }
        for address in &routing.crowded {
            let cause = format!("a move resets open connections, because more than {MAX_CARRIERS} nodes may have some");
            let remedy = "announce it from fewer nodes, or lower vipcast.io/keep-connections";
            findings.insert(Finding::warning(CROWDED, Kind::Address.named(address), cause, remedy));
        }
        for error in self.kernel.error().into_iter().chain(&self.count_error) {
            let cause = format!("a move resets open connections, because vipcast failed to {error}");
            let remedy =
                "correct this, or set --servicesKeepConnectionsPort to another port, or to 0 to accept the resets";
            findings.insert(Finding::warning(FAILED, Kind::Node.named(own), cause, remedy));
        }
        self.findings.set(findings);
    }
}

#[cfg(test)]
mod tests;
