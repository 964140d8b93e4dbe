//! A simulated LAN with a gateway, or a fabric with a leaf per rack, on which each host runs the shipped detector.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::super::detector::{Detector, Probe, ProbeResult, Reachability};
use super::super::evidence::Unreachable;
use super::super::message::Message;
use super::super::rack::Rack;
use super::super::{Contact, Evidence, Interest, Key};
use vipcast_base::time::Instant;

const INTERVAL: Duration = Duration::from_millis(100);
/// The gateway's index in [`Network::cuts`].
pub(crate) const GATEWAY: usize = usize::MAX;

#[derive(Default)]
pub(crate) struct Host {
    /// `None` while no process runs.
    process: Option<(Contact, Detector)>,
    pub(crate) is_off: bool,
    pub(crate) is_frozen: bool,
    /// The link passes nothing in either direction.
    pub(crate) is_unplugged: bool,
    /// A firewall drops heartbeats, but not ARP.
    pub(crate) is_firewalled: bool,
    interest: Interest,
    inbox: Vec<(Key, Vec<u8>)>,
    probe: Option<Probe>,
    deadline: Option<Instant>,
    pub(crate) evidence: Arc<Evidence>,
}

pub(crate) struct Network {
    pub(crate) hosts: Vec<Host>,
    /// The directions, from one index to another, in which nothing passes.
    pub(crate) cuts: BTreeSet<(usize, usize)>,
    /// The probability that a packet is lost.
    pub(crate) loss: f64,
    /// The rack of each host. Empty for a single LAN.
    pub(super) racks: Vec<u32>,
    /// The racks whose leaf has lost its uplink.
    pub(super) isolated: BTreeSet<u32>,
    /// The host of each process that has ever run.
    indexes: BTreeMap<Key, usize>,
    random: StdRng,
}

fn address(index: usize) -> IpAddr {
    Ipv4Addr::from_bits(Ipv4Addr::new(10, 0, 0, 200).to_bits() + u32::try_from(index).unwrap()).into()
}

impl Network {
    pub(crate) fn new(count: usize, seed: u64) -> Self {
        let hosts = (0..count).map(|_| Host::default()).collect();
        let random = StdRng::seed_from_u64(seed);
        Self {
            hosts,
            cuts: BTreeSet::new(),
            loss: 0.0,
            racks: Vec::new(),
            isolated: BTreeSet::new(),
            indexes: BTreeMap::new(),
            random,
        }
    }

    fn rack(&self, index: usize) -> Rack {
        Rack { router_as: self.racks.get(index).copied().into_iter().collect(), ..Rack::default() }
    }

    /// Whether the host's leaf reaches the spine, behind which the clients are.
    pub(super) fn has_uplink(&self, index: usize) -> bool {
        self.racks.get(index).is_none_or(|rack| !self.isolated.contains(rack))
    }

    fn is_routed(&self, from: usize, to: usize) -> bool {
        from != GATEWAY && to != GATEWAY && self.racks.get(from) != self.racks.get(to)
    }

    /// What the process on this host publishes in its Lease.
    pub(super) fn published(&self, index: usize) -> Option<Contact> {
        self.contact(index)?;
        self.hosts[index].evidence.own.clone()
    }

    /// Starts a process on the host `n<index>`.
    pub(crate) fn start(&mut self, now: Instant, index: usize) {
        let key = Key(self.random.random());
        self.indexes.insert(key, index);
        let contact = Contact::new(format!("n{index}"), SocketAddr::new(address(index), 7470), key);
        let contact = Contact { rack: self.rack(index), ..contact };
        let mut detector = Detector::new(key, INTERVAL);
        detector.set_own(now, Ok(contact.clone()));
        let Host { is_unplugged, is_firewalled, .. } = self.hosts[index];
        let process = Some((contact, detector));
        let deadline = Some(now);
        self.hosts[index] = Host { process, deadline, is_unplugged, is_firewalled, ..Host::default() };
    }

    /// Removes or restores the host's own address, without which it neither sends nor receives.
    pub(crate) fn set_addressed(&mut self, now: Instant, index: usize, is_addressed: bool) {
        let host = &mut self.hosts[index];
        let (contact, detector) = host.process.as_mut().unwrap();
        let own = if is_addressed { Ok(contact.clone()) } else { Err(Unreachable::Starting) };
        detector.set_own(now, own);
        host.is_unplugged = !is_addressed;
        host.deadline = Some(now);
    }

    pub(crate) fn kill(&mut self, index: usize) {
        self.hosts[index].process = None;
    }

    pub(crate) fn contact(&self, index: usize) -> Option<&Contact> {
        self.hosts[index].process.as_ref().map(|(contact, _)| contact)
    }

    /// Whether a frame gets from one host to the other.
    pub(crate) fn passes(&self, from: usize, to: usize) -> bool {
        let is_up = |index: usize| self.hosts.get(index).is_none_or(|host| !host.is_off && !host.is_unplugged);
        let has_route = !self.is_routed(from, to) || (self.has_uplink(from) && self.has_uplink(to));
        is_up(from) && is_up(to) && has_route && !self.cuts.contains(&(from, to))
    }

    fn delivers(&mut self, from: usize, to: usize) -> bool {
        self.passes(from, to) && !self.random.random_bool(self.loss)
    }

    pub(crate) fn set_interest(&mut self, now: Instant, index: usize, interest: Interest) {
        let host = &mut self.hosts[index];
        if let Some((_, detector)) = host.process.as_mut().filter(|_| host.interest != interest) {
            detector.set_interest(now, interest.clone());
            host.interest = interest;
            host.deadline = Some(now);
        }
    }

    /// Runs one host's detector. Returns whether its evidence has changed.
    pub(crate) fn step(&mut self, now: Instant, index: usize) -> bool {
        let host = &mut self.hosts[index];
        let probe = host.probe.take_if(|probe| !host.is_frozen && now >= probe.started + probe.timeout);
        let is_awake = probe.is_some() || !host.inbox.is_empty() || host.deadline.is_some_and(|due| now >= due);
        let Some((own, mut detector)) = host.process.take_if(|_| is_awake && !host.is_frozen) else { return false };
        let mut outbox = Vec::new();
        for (from, bytes) in std::mem::take(&mut host.inbox) {
            let message = detector.addresses(from).and(Message::decode(&bytes));
            outbox.extend(message.and_then(|message| Some((from, detector.handle(now, from, message)?))));
        }
        if let Some(probe) = probe {
            detector.handle_probe(&self.answer(index, &probe));
        }
        let actions = detector.poll(now);
        // A firewall for heartbeats passes TCP, and a host answers whether or not its process runs.
        if let Some(probe) = &actions.uplink_probe {
            let mut hosts = probe.peers.iter().map(|key| self.indexes[key]);
            if hosts.any(|to| self.passes(index, to) && self.passes(to, index)) {
                detector.handle_uplink_answer(now, probe.started);
            }
        }
        let requests = actions.requests.into_iter().map(|request| (request.to, request.message));
        for (key, message) in outbox.into_iter().chain(requests) {
            let to = self
                .indexes
                .get(&key)
                .copied()
                .filter(|to| self.contact(*to).is_some_and(|contact| contact.key == key));
            if let Some(to) = to.filter(|to| !self.hosts[*to].is_firewalled && !self.hosts[index].is_firewalled)
                && self.delivers(index, to)
            {
                self.hosts[to].inbox.push((own.key, message.encode()));
            }
        }
        let host = &mut self.hosts[index];
        let evidence = Arc::new(detector.evidence(now));
        host.process = Some((own, detector));
        host.deadline = actions.deadline;
        host.probe = actions.probe.or(host.probe.take());
        std::mem::replace(&mut host.evidence, evidence) != host.evidence
    }

    fn answer(&mut self, index: usize, probe: &Probe) -> ProbeResult {
        let on_link: Vec<usize> = (0..self.hosts.len()).filter(|to| !self.is_routed(index, *to)).collect();
        let mut answers = |to: usize| self.delivers(index, to) && self.delivers(to, index);
        let is_witnessed = answers(GATEWAY);
        let probed = on_link.into_iter().filter(|to| probe.hosts.contains(&address(*to)));
        let hosts = probed
            .map(|to| (address(to), if answers(to) { Reachability::Answered } else { Reachability::Silent }))
            .collect();
        ProbeResult { started: probe.started, hosts, is_witnessed }
    }
}
