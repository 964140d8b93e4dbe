//! Decides which nodes carry an address, and in which order a segment visits them. Performs no I/O.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use vipcast_base::keyed::Map;
use vipcast_host::net::relay::{Plan, Start};
use vipcast_host::net::vxlan::Hop;
use vipcast_ownership_core::placement::plan::{Entry, Node};

/// The number of carriers of one address that a segment visits.
pub(super) const MAX_CARRIERS: usize = 16;
/// Further visits: one to the owner itself, and two for the moments in which the nodes disagree about the carriers.
const SPARE_VISITS: usize = 3;
/// How long a previous owner counts as a carrier without its record, which may be late.
const RECORD_DELAY: Duration = Duration::from_secs(5);
/// How long after a move new connections may still reach the previous owner.
const CONVERGENCE_TIME: Duration = Duration::from_secs(3);
/// How long a node keeps its rules after it has ceased to be a carrier, until the others know.
const LINGER_TIME: Duration = Duration::from_secs(2);
/// The number of addresses that fit into a record.
const MAX_RECORDED: usize = 2500;

/// A Unix time in milliseconds. Other nodes and later processes read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct WallTime(u64);

impl WallTime {
    pub(super) const EPOCH: Self = Self(0);
    /// The end of a carrier that still advertises the address.
    const NEVER: Self = Self(u64::MAX);

    pub(super) const fn since_epoch(self) -> Duration {
        Duration::from_millis(self.0)
    }

    pub(super) fn plus(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(duration.as_millis().try_into().unwrap_or(u64::MAX)))
    }
}

/// When a node carries an address. Other releases read it, so the fields cannot be renamed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Period {
    /// Orders the previous owners.
    since: WallTime,
    until: WallTime,
}

pub(super) type Carried = BTreeMap<IpAddr, Period>;

/// An address whose connections are kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Kept {
    pub(super) ports: BTreeSet<u16>,
    /// The networks of the only clients, for the ports that have source ranges in this family.
    pub(super) clients: BTreeMap<u16, BTreeSet<IpNetwork>>,
    pub(super) limit: Duration,
    pub(super) announcement: Announcement,
    /// Whether this node's connections can be alive. Otherwise they would hang here, so it is no carrier.
    pub(super) can_carry: bool,
}

/// A carrier's place in the ring. Its name breaks ties.
type Position = Reverse<WallTime>;

impl Kept {
    /// A carrier never changes its place, because the nodes would not agree on it at once. A previous owner enters at
    /// the front, which changes nothing for the earlier ones, whose processes may be restarting.
    const fn position(&self, since: WallTime) -> Position {
        match self.announcement {
            Announcement::Placed => Reverse(since),
            Announcement::Ecmp { .. } => Reverse(WallTime::EPOCH),
        }
    }

    pub(super) fn destinations(&self, address: IpAddr) -> impl Iterator<Item = SocketAddr> + Clone {
        self.ports.iter().map(move |port| SocketAddr::new(address, *port))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Announcement {
    /// The plan names one owner.
    Placed,
    Ecmp {
        is_advertised_here: bool,
    },
}

/// This node's time as the carrier of one address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Tenancy {
    period: Period,
    /// Whether this node announces the address: with ECMP, or because it has returned.
    is_serving: bool,
    /// From when the address attracts no new connection here.
    settled_at: WallTime,
    /// `None` until they have been counted.
    connections: Option<usize>,
    /// Whether it belongs in this node's record. A move without connections causes no write.
    is_recorded: bool,
}

/// The result of [`Ledger::route`].
#[derive(Debug, Default)]
pub(super) struct Routing {
    pub(super) plan: Plan,
    /// The nodes that this one passes each address's segments to.
    pub(super) carriers: BTreeMap<IpAddr, Vec<Node>>,
    /// The nodes that have recorded connections, but cannot be reached.
    pub(super) unreachable: BTreeSet<Node>,
    /// The addresses with more than [`MAX_CARRIERS`].
    pub(super) crowded: Vec<IpAddr>,
}

/// What this node knows about the carriers.
#[derive(Debug)]
pub(super) struct Ledger {
    node: Node,
    /// The plan as last seen.
    entries: Map<IpAddr, Entry>,
    /// The carriers that the plan shows.
    handovers: BTreeMap<(IpAddr, Node), Period>,
    own: BTreeMap<IpAddr, Tenancy>,
    /// When the last count of connections began.
    counted_at: WallTime,
    /// This node's record as the others see it.
    pub(super) stored: Carried,
    /// The records of the other nodes.
    pub(super) records: BTreeMap<Node, Carried>,
}

impl Ledger {
    /// `recorded` is what the previous process on this node has published.
    pub(super) fn new(node: Node, recorded: &Carried) -> Self {
        let resume = |period| Tenancy {
            period,
            is_serving: false,
            settled_at: WallTime::EPOCH,
            connections: None,
            is_recorded: true,
        };
        let own = recorded.iter().map(|(address, period)| (*address, resume(*period))).collect();
        Self {
            node,
            entries: Map::new(),
            handovers: BTreeMap::new(),
            own,
            counted_at: WallTime::EPOCH,
            stored: recorded.clone(),
            records: BTreeMap::new(),
        }
    }

    /// Notes the planned moves. An owner that has failed hands nothing over, and so becomes no carrier.
    pub(super) fn follow(&mut self, now: WallTime, entries: &Map<IpAddr, Entry>) {
        let running = self.handovers.keys().map(|(address, _)| address);
        for address in Vec::from_iter(entries.changed_keys(&self.entries).chain(running).copied()) {
            if let Some(node) = entries.get(&address).and_then(Entry::yielding) {
                let new = Period { since: self.next_position(now, address), until: now.plus(RECORD_DELAY) };
                self.handovers.entry((address, node.clone())).or_insert(new).until = new.until;
            }
        }
        self.handovers.retain(|_, period| now < period.until);
        self.entries = entries.clone();
    }

    /// The other nodes whose records have this address.
    fn recorded(&self, now: WallTime, address: IpAddr) -> impl Iterator<Item = (&Node, Period)> {
        let all = self.records.iter().filter_map(move |(node, record)| Some((node, *record.get(&address)?)));
        all.filter(move |(_, period)| now < period.until)
    }

    /// A [`Period::since`] after that of all carriers, even if their clocks are ahead.
    fn next_position(&self, now: WallTime, address: IpAddr) -> WallTime {
        self.recorded(now, address).map(|(_, period)| period.since.plus(Duration::from_millis(1))).fold(now, Ord::max)
    }

    /// The addresses that have a carrier and concern this node, apart from those with ECMP that it does not carry.
    pub(super) fn addresses(&self, now: WallTime) -> BTreeSet<IpAddr> {
        let recorded =
            self.records.values().flatten().filter(|(_, period)| now < period.until).map(|(address, _)| address);
        let moved = self.handovers.keys().map(|(address, _)| address);
        // Any node may be the next to get an address that has no owner, or whose owner it does not know yet.
        let is_involved = |entry: &Entry| entry.is_releasing() || entry.nodes().any(|node| *node == self.node);
        let owned = recorded.chain(moved).filter(|address| self.entries.get(*address).is_none_or(is_involved));
        owned.chain(self.own.keys()).copied().collect()
    }

    /// Starts and ends this node's tenancies.
    pub(super) fn update(&mut self, now: WallTime, kept: &BTreeMap<IpAddr, Kept>) {
        let tenancies = kept.iter().filter_map(|(address, kept)| Some((*address, self.tenancy(now, *address, kept)?)));
        self.own = tenancies.collect();
        self.own.retain(|address, tenancy| {
            // Other nodes send here for as long as the stored record says so.
            if self.stored.get(address).is_some_and(|stored| now < stored.until) {
                tenancy.period.until = tenancy.period.until.max(now);
            }
            now < tenancy.period.until.plus(LINGER_TIME)
        });
    }

    /// Ends all tenancies, because the kernel has refused the rules.
    pub(super) fn abandon(&mut self) {
        self.own.clear();
    }

    /// Whether the stored record names an address for which this node has no rules. Its clients hang until that changes.
    pub(super) fn has_abandoned(&self, now: WallTime) -> bool {
        self.stored.iter().any(|(address, stored)| now < stored.until && !self.own.contains_key(address))
    }

    /// Whether this node announced the address at the last update.
    pub(super) fn is_serving(&self, address: IpAddr) -> bool {
        self.own.get(&address).is_some_and(|own| own.is_serving)
    }

    /// Whether a count must not wait, because its result may add an address to the record.
    pub(super) fn needs_count(&self, now: WallTime) -> bool {
        let has_settled = |own: &Tenancy| self.counted_at < own.settled_at && own.settled_at <= now;
        self.draining(now).any(|(address, count)| count.is_none() || self.own.get(&address).is_some_and(has_settled))
    }

    fn tenancy(&self, now: WallTime, address: IpAddr, kept: &Kept) -> Option<Tenancy> {
        if !kept.can_carry {
            return None;
        }
        let previous = self.own.get(&address).copied();
        let running = previous.filter(|tenancy| now < tenancy.period.until);
        let stored = self.stored.get(&address).copied().filter(|stored| now < stored.until);
        let known = running.map(|tenancy| tenancy.period).or(stored);
        let since = known.map_or_else(|| self.next_position(now, address), |period| period.since);
        let period = Period { since, until: now.plus(kept.limit) };
        let settled_at = now.plus(CONVERGENCE_TIME);
        let is_recorded = running.is_some_and(|tenancy| tenancy.is_recorded);
        let new = Tenancy { period, is_serving: false, settled_at, connections: None, is_recorded };
        let serving = |period| Tenancy { period, is_serving: true, is_recorded: true, ..new };
        if kept.announcement == (Announcement::Ecmp { is_advertised_here: true }) {
            return Some(serving(Period { since, until: WallTime::NEVER }));
        }

        match self.entries.get(&address) {
            Some(entry) if entry.yielding() == Some(&self.node) => {
                Some(Tenancy { settled_at, ..running.filter(|tenancy| !tenancy.is_serving).unwrap_or(new) })
            }
            // The address has returned. This node keeps its place while other carriers may send to it.
            Some(entry) if entry.owner == self.node => {
                let is_alone = self.other_carriers(now, address, kept).is_empty();
                previous.filter(|_| !is_alone).map(|tenancy| serving(tenancy.period))
            }
            // A route may have been withdrawn, or the limit lowered.
            _ => previous.map(|tenancy| {
                let period = Period { until: tenancy.period.until.min(period.until), ..tenancy.period };
                Tenancy { period, is_serving: false, ..tenancy }
            }),
        }
    }

    /// The addresses that have left this node and still have its connections, each with their number if known.
    pub(super) fn draining(&self, now: WallTime) -> impl Iterator<Item = (IpAddr, Option<usize>)> {
        let draining = self.own.iter().filter(move |(_, own)| now < own.period.until && !own.is_serving);
        draining.map(|(address, tenancy)| (*address, tenancy.connections))
    }

    /// When this node stops carrying an address.
    pub(super) fn deadline(&self, address: IpAddr) -> Option<WallTime> {
        self.own.get(&address).map(|own| own.period.until)
    }

    /// Whether this node carries an address whose connections it has not counted.
    pub(super) fn is_uncounted(&self, now: WallTime) -> bool {
        self.own.values().any(|own| now < own.period.until && own.connections.is_none())
    }

    /// Applies a count of connections that began at `at`. A tenancy ends with its last connection.
    pub(super) fn set_counts(&mut self, at: WallTime, counts: &BTreeMap<IpAddr, usize>) {
        self.counted_at = at;
        for (address, &count) in counts {
            let Some(tenancy) = self.own.get_mut(address) else { continue };
            tenancy.connections = Some(count);
            tenancy.is_recorded |= count > 0;
            if count == 0 && !tenancy.is_serving && tenancy.settled_at <= at {
                tenancy.period.until = tenancy.period.until.min(at);
            }
        }
    }

    /// Makes the next count final, because the process exits.
    pub(super) fn settle(&mut self) {
        self.own.values_mut().for_each(|tenancy| tenancy.settled_at = WallTime::EPOCH);
    }

    /// This node's record.
    pub(super) fn carried(&self, now: WallTime) -> Carried {
        let recorded = self.own.iter().filter(|(_, tenancy)| tenancy.is_recorded && now < tenancy.period.until);
        recorded.map(|(address, tenancy)| (*address, tenancy.period)).take(MAX_RECORDED).collect()
    }

    /// Whether segments will need the tunnel even if the process exits now.
    pub(super) fn is_relied_on(&self, now: WallTime) -> bool {
        let is_recorded_elsewhere = |address| self.recorded(now, address).next().is_some();
        // The new owner sends to this node first, whether or not it has connections.
        let is_on_the_way =
            self.handovers.keys().any(|(address, node)| *node == self.node && is_recorded_elsewhere(*address));
        let is_owned = |address| self.entries.get(&address).is_some_and(|entry| entry.owner == self.node);
        let still_forwards =
            self.addresses(now).into_iter().any(|address| is_owned(address) && is_recorded_elsewhere(address));
        // With ECMP, only a node that still advertises the address has segments to pass on.
        let is_advertised = |address| self.recorded(now, address).any(|(_, period)| period.until == WallTime::NEVER);
        let has_sender = |address| self.entries.get(&address).is_some() || is_advertised(address);
        is_on_the_way || still_forwards || self.carried(now).into_keys().any(has_sender)
    }

    /// Derives the kernel's rules. `silent` has the hops whose probes get no reply.
    pub(super) fn route(
        &self,
        now: WallTime,
        kept: &BTreeMap<IpAddr, Kept>,
        hop_to: impl Fn(&str) -> Option<Hop>,
        silent: &BTreeSet<Hop>,
    ) -> Routing {
        let mut routing = Routing::default();
        let mut hops = BTreeMap::new();
        for (&address, kept) in kept {
            let mut others = self.other_carriers(now, address, kept);
            if others.len() + usize::from(self.own.contains_key(&address)) > MAX_CARRIERS {
                routing.crowded.push(address);
                // Every node of a large cluster would probe the same few.
                if kept.announcement != Announcement::Placed {
                    others.clear();
                }
            }
            let mut reachable = Vec::new();
            for (position, node) in others.into_iter().take(MAX_CARRIERS) {
                let hop = *hops.entry(node).or_insert_with(|| hop_to(node));
                routing.plan.peers.extend(hop);
                if let Some(hop) = hop.filter(|hop| !silent.contains(hop)) {
                    reachable.push((position, node, hop));
                } else if self.records.get(node).is_some_and(|record| record.contains_key(&address)) {
                    routing.unreachable.insert(node.clone());
                }
            }
            self.add_rules(&mut routing, address, kept, &reachable);
        }
        routing
    }

    fn add_rules(&self, routing: &mut Routing, address: IpAddr, kept: &Kept, reachable: &[(Position, &Node, Hop)]) {
        let destinations = kept.destinations(address);
        routing.plan.received.extend(destinations.clone());
        let Some(&(_, _, first)) = reachable.first() else { return };
        let own = kept.position(self.own.get(&address).map_or(WallTime::NEVER, |own| own.period.since));
        let mut following = reachable.iter().filter(|(position, node, _)| (*position, *node) > (own, &self.node));
        let next = following.next().map_or(first, |(_, _, hop)| *hop);
        routing.plan.onward.entry(next).or_default().extend(destinations.clone());

        // The earliest owner may not know the latest, so a segment must not depend on the end of the ring.
        let hop = if kept.announcement == Announcement::Placed { first } else { next };
        let visits = u8::try_from(reachable.len() + SPARE_VISITS).unwrap_or_default();
        routing.plan.starts.entry(Start { hop, visits }).or_default().extend(destinations);
        for (port, networks) in &kept.clients {
            routing.plan.clients.entry(networks.clone()).or_default().insert(SocketAddr::new(address, *port));
        }
        routing.carriers.insert(address, reachable.iter().map(|(_, node, _)| Node::clone(node)).collect());
    }

    /// The other carriers, in the order of the ring.
    fn other_carriers(&self, now: WallTime, address: IpAddr, kept: &Kept) -> BTreeSet<(Position, &Node)> {
        let handovers =
            self.handovers.range((address, Node::from(""))..).take_while(|((other, _), _)| *other == address);
        let mut periods: BTreeMap<&Node, Period> = handovers.map(|((_, node), period)| (node, *period)).collect();
        periods.extend(self.recorded(now, address));
        periods.remove(&self.node);
        periods.into_iter().map(|(node, period)| (kept.position(period.since), node)).collect()
    }
}

#[cfg(test)]
mod tests;
