//! Runs the shipped failure detector, as its thread in `ownership::liveness` does. Packets are not authenticated.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use super::settings::{Settings, node_address, node_name};
use super::{Context, Identity, Input, Output};
use crate::base::time::Instant;
use crate::ownership::liveness::detector::{Detector, Probe, ProbeResult, Reachability};
use crate::ownership::liveness::message::Message;
use crate::ownership::liveness::{Contact, Evidence, Interest, Key};
use crate::simulation::api::Purpose;
use crate::simulation::network::GATEWAY;
use crate::simulation::trace::Level;
use crate::simulation::world::earliest;

/// A user of the detector.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Client {
    Candidacy(Purpose),
    Elector(Purpose),
    Member,
    Directory,
}

pub(in crate::simulation) struct Packet {
    from: Key,
    to: Key,
    message: Message,
}

pub(super) struct Heartbeats {
    key: Key,
    detector: Detector,
    interests: BTreeMap<Client, Interest>,
    is_interest_changed: bool,
    /// The result of the running probe, and when it is reported.
    probe: Option<(Instant, ProbeResult)>,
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

impl Heartbeats {
    pub(super) fn new(now: Instant, identity: Identity, settings: &Settings) -> Self {
        let key = key_of(identity);
        let address = SocketAddr::new(node_address(identity.node), settings.config.heartbeat_port);
        let mut detector = Detector::new(key, settings.config.heartbeat_interval.unwrap());
        detector.set_own(now, Ok(Contact::new(node_name(identity.node), address, key)));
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
        context.outputs.push(Output::Frame { to: to.0[0].into(), input });
    }

    /// Returns whether the evidence has changed.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> bool {
        let now = context.now;
        if std::mem::take(&mut self.is_interest_changed) {
            self.detector.set_interest(now, self.interests.values().fold(Interest::default(), Interest::merge));
        }
        if let Some((_, probed)) = self.probe.take_if(|(due, _)| now >= *due) {
            self.detector.handle_probe(&probed);
        }

        let actions = self.detector.poll(now);
        for request in actions.requests {
            self.send(context, request.to, request.message);
        }
        if let Some(probe) = actions.probe {
            self.probe = Some((now + probe.timeout, probe_neighbors(context, &probe)));
        }
        self.deadline = earliest(actions.deadline, self.probe.as_ref().map(|(due, _)| *due));

        let evidence = self.detector.evidence(now);
        if evidence == *self.evidence {
            return false;
        }
        log(context, &evidence);
        self.evidence = Arc::new(evidence);
        true
    }
}

/// A kernel answers ARP whether or not its process runs.
fn probe_neighbors(context: &Context<'_>, probe: &Probe) -> ProbeResult {
    let mut hosts = BTreeMap::new();
    for address in &probe.hosts {
        let node = (0..).find(|node| node_address(*node) == *address).unwrap();
        let reach =
            if context.network.connects(context.node, node) { Reachability::Answered } else { Reachability::Silent };
        hosts.insert(*address, reach);
    }
    ProbeResult { started: probe.started, hosts, is_witnessed: context.network.connects(context.node, GATEWAY) }
}

fn log(context: &mut Context<'_>, evidence: &Evidence) {
    let promises: Vec<_> = evidence.promises.iter().map(|(key, promise)| (key.0[0], promise.quality)).collect();
    let silent: Vec<u8> = evidence.silent.keys().map(|key| key.0[0]).collect();
    let path = evidence.path;
    context.log(Level::Details, format_args!("path {path:?}, promises {promises:?}, silent {silent:?}"));
}
