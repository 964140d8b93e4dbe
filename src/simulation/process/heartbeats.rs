//! Runs the shipped failure detector, as its thread in `ownership::liveness` does. Packets are not authenticated.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use super::settings::{Settings, node_address, node_name};
use super::{Context, Identity, Input, Output};
use crate::api::Purpose;
use crate::network::GATEWAY;
use crate::trace::Level;
use crate::world::earliest;
use vipcast_base::time::Instant;
use vipcast_ownership_core::liveness::detector::{Detector, Probe, ProbeResult, Reachability};
use vipcast_ownership_core::liveness::message::Message;
use vipcast_ownership_core::liveness::{Contact, Evidence, Interest, Key};

/// A user of the detector.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Client {
    Candidacy(Purpose),
    Elector(Purpose),
    Member,
    Directory,
}

#[derive(Clone)]
pub(crate) struct Packet {
    from: Key,
    to: Key,
    message: Message,
}

/// A neighbor probe. Its result is decided at its start, and reported when it times out.
#[derive(Clone)]
struct RunningProbe {
    ends_at: Instant,
    result: ProbeResult,
}

/// A process's failure detector, with the interests of its users and its last evidence.
#[derive(Clone)]
pub(super) struct Heartbeats {
    key: Key,
    detector: Detector,
    interests: BTreeMap<Client, Interest>,
    is_interest_changed: bool,
    probe: Option<RunningProbe>,
    pub(super) evidence: Arc<Evidence>,
    pub(super) deadline: Option<Instant>,
}

/// A key that is unique to the process, and whose first byte is its node.
fn key_of(identity: Identity) -> Key {
    let mut bytes = [0; 32];
    bytes[0] = u8::try_from(identity.node).unwrap();
    bytes[1..9].copy_from_slice(&identity.id.to_be_bytes());
    Key(bytes)
}

fn node_of(key: Key) -> usize {
    key.0[0].into()
}

impl Heartbeats {
    pub(super) fn new(now: Instant, identity: Identity, settings: &Settings) -> Self {
        let key = key_of(identity);
        let address = SocketAddr::new(node_address(identity.node), settings.config.heartbeat_port);
        let mut detector = Detector::new(key, settings.config.heartbeat_interval.unwrap());
        if settings.topology.has_heartbeats {
            detector.set_own(now, Ok(Contact::new(node_name(identity.node), address, key)));
        }
        Self {
            key,
            detector,
            interests: BTreeMap::new(),
            is_interest_changed: false,
            probe: None,
            evidence: Arc::default(),
            deadline: Some(now),
        }
    }

    pub(super) fn set_interest(&mut self, now: Instant, client: Client, interest: Interest) {
        if self.interests.get(&client) != Some(&interest) {
            self.interests.insert(client, interest);
            self.is_interest_changed = true;
            self.deadline = Some(now);
        }
    }

    pub(super) fn receive(&mut self, context: &mut Context<'_>, packet: &Packet) {
        // Authentication fails for an unknown sender, and for a packet to this node's previous process.
        if packet.to != self.key || self.detector.addresses(packet.from).is_none() {
            return;
        }
        if let Some(response) = self.detector.handle(context.now, packet.from, packet.message) {
            self.send(context, packet.from, response);
        }
        self.deadline = Some(context.now);
    }

    fn send(&self, context: &mut Context<'_>, to: Key, message: Message) {
        let input = Input::Packet(Packet { from: self.key, to, message });
        context.outputs.push(Output::Frame { to: node_of(to), input });
    }

    /// Returns whether the evidence has changed.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> bool {
        let now = context.now;
        if std::mem::take(&mut self.is_interest_changed) {
            self.detector.set_interest(now, self.interests.values().fold(Interest::default(), Interest::merge));
        }
        if let Some(probe) = self.probe.take_if(|probe| now >= probe.ends_at) {
            self.detector.handle_probe(&probe.result);
        }

        let actions = self.detector.poll(now);
        for request in actions.requests {
            self.send(context, request.to, request.message);
        }
        if let Some(probe) = actions.probe {
            self.probe = Some(RunningProbe { ends_at: now + probe.timeout, result: probe_neighbors(context, &probe) });
        }
        self.deadline = earliest(actions.deadline, self.probe.as_ref().map(|probe| probe.ends_at));

        let evidence = self.detector.evidence(now);
        if evidence == *self.evidence {
            return false;
        }
        log_evidence(context, &evidence);
        self.evidence = Arc::new(evidence);
        true
    }
}

/// A kernel answers ARP whether or not its process runs.
fn probe_neighbors(context: &Context<'_>, probe: &Probe) -> ProbeResult {
    let mut hosts = BTreeMap::new();
    for address in &probe.hosts {
        let node = (0..).find(|node| node_address(*node) == *address).unwrap();
        let reachability =
            if context.network.connects(context.node, node) { Reachability::Answered } else { Reachability::Silent };
        hosts.insert(*address, reachability);
    }
    ProbeResult { started: probe.started, hosts, is_witnessed: context.network.connects(context.node, GATEWAY) }
}

fn log_evidence(context: &mut Context<'_>, evidence: &Evidence) {
    let promises: Vec<_> = evidence.promises.iter().map(|(key, promise)| (node_of(*key), promise.quality)).collect();
    let silent: Vec<usize> = evidence.silent.keys().copied().map(node_of).collect();
    let path = evidence.path;
    context.log(Level::Details, format_args!("path {path:?}, promises {promises:?}, silent {silent:?}"));
}
