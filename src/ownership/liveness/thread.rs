//! Runs the detector on a thread of its own, so that a busy runtime does not delay heartbeats.
//!
//! Packets are processed before timers, so those that were queued while the thread was descheduled count as on time.
//! The thread never logs, because logging may block.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, OptionFuture};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::auth::Keyring;
use super::client::Interests;
use super::neighbor_probe::run_probe;
use super::path::DataPath;
use super::sockets::{BindError, Pair, Sockets};
use super::uplink_probe::is_any_reachable;
use vipcast_base::time::Instant;
use vipcast_host::sockopt::scheduling::set_realtime_priority;
use vipcast_ownership_core::liveness::contact::Contact;
use vipcast_ownership_core::liveness::detector::{Actions, Detector, Paths, ProbeResult, Request, UplinkProbe};
use vipcast_ownership_core::liveness::evidence::{Evidence, Interest, Unreachable};
use vipcast_runtime::clock::{Timer, now};
use vipcast_runtime::publish::{Receiver, Sender};

/// The maximum number of packets read between timer checks.
const MAX_READ_BATCH: usize = 256;
/// The pause after a full [`MAX_READ_BATCH`], so that a flood cannot monopolize a CPU.
const FLOOD_PAUSE: Duration = Duration::from_millis(1);
/// How long the thread waits for several acknowledgements at once. It is a tenth of the shortest interval.
const COLLECTION_TIME: Duration = Duration::from_millis(2);
/// It waits only if the next deadline is further away than this, because a sleep can take longer than requested.
const COLLECTION_HEADROOM: Duration = COLLECTION_TIME.saturating_mul(2);
/// How long it does not wait again after the acknowledgements have taken longer.
const COLLECTION_BACKOFF: Duration = Duration::from_secs(10);
/// When a socket that could not be bound is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Larger than any packet.
const BUFFER_SIZE: usize = 512;

/// The fixed settings of the thread.
pub(super) struct HeartbeatSettings {
    pub(super) node: String,
    /// The first UDP port to try.
    pub(super) port: u16,
    /// The TCP port at which hosts in other racks are probed.
    pub(super) api_port: u16,
    pub(super) interval: Duration,
}

/// The thread's connections to the rest of the daemon.
pub(super) struct Channels {
    pub(super) path: Receiver<DataPath>,
    pub(super) interests: Receiver<Interests>,
    pub(super) evidence: Sender<Evidence>,
}

/// Starts the thread and waits until it ends. Without it no leader could fence itself, so the daemon must then stop.
pub(super) async fn run(settings: HeartbeatSettings, channels: Channels) -> io::Result<()> {
    let (outcome_tx, outcome_rx) = oneshot::channel();
    std::thread::Builder::new().name("heartbeat".to_owned()).spawn(move || {
        // A thread that mostly sleeps is scheduled promptly even without this.
        let _ = set_realtime_priority();
        let keyring = Keyring::generate();
        let detector = Detector::new(keyring.public(), settings.interval);
        let thread = HeartbeatThread {
            settings,
            channels,
            keyring,
            detector,
            sockets: Sockets::default(),
            is_off_lan: false,
            probe: None,
            uplink_probe: None,
            collection_paused_until: now(),
        };

        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build();
        let outcome = runtime.and_then(|runtime| runtime.block_on(thread.run()));
        let _ = outcome_tx.send(outcome);
    })?;
    outcome_rx.await.map_err(io::Error::other)?
}

/// Connects the detector to its sockets, its timer and the neighbor probes.
struct HeartbeatThread {
    settings: HeartbeatSettings,
    channels: Channels,
    keyring: Keyring,
    detector: Detector,
    sockets: Sockets,
    /// That of the path on which the sockets are bound.
    is_off_lan: bool,
    /// The neighbor probe in progress.
    probe: Option<JoinHandle<ProbeResult>>,
    /// The uplink probe in progress. It yields its start if a host answers.
    uplink_probe: Option<BoxFuture<'static, Option<Instant>>>,
    /// Until when acknowledgements are read one by one, because waiting for them together has failed.
    collection_paused_until: Instant,
}

impl HeartbeatThread {
    async fn run(mut self) -> io::Result<()> {
        let mut timer = Timer::new()?;
        // When to bind the sockets again: at the start, after a change of the path, and after a failure.
        let mut bind_at = Some(now());
        loop {
            if bind_at.is_some_and(|at| now() >= at) {
                let is_bound = self.bind();
                bind_at = if is_bound { None } else { Some(now() + RETRY_INTERVAL) };
            }
            self.receive();
            let deadline = self.poll();

            tokio::select! {
                () = self.sockets.readable() => {}
                Some(result) = OptionFuture::from(self.probe.as_mut()) => {
                    self.probe = None;
                    self.detector.handle_probe(&result.map_err(io::Error::other)?);
                }
                Some(answered) = OptionFuture::from(self.uplink_probe.as_mut()) => {
                    self.uplink_probe = None;
                    if let Some(started) = answered {
                        self.detector.handle_uplink_answer(now(), started);
                    }
                }
                Ok(()) = self.channels.path.changed() => bind_at = Some(now()),
                changed = self.channels.interests.changed() => {
                    if changed.is_err() {
                        return Ok(());
                    }
                    self.apply_interests();
                }
                () = timer.until(deadline.into_iter().chain(bind_at).min()) => {}
            }
        }
    }

    /// Executes the detector's actions and publishes its evidence. It may then block for [`COLLECTION_TIME`]. Returns
    /// when to poll again.
    fn poll(&mut self) -> Option<Instant> {
        let at = now();
        let Actions { requests, probe, uplink_probe, deadline } = self.detector.poll(at);
        for request in &requests {
            self.send(request);
        }
        if let Some(probe) = probe {
            let path = self.channels.path.get();
            self.probe = Some(tokio::task::spawn_blocking(move || run_probe(&probe, &path)));
        }
        if let Some(probe) = uplink_probe {
            self.start_uplink_probe(probe);
        }
        self.channels.evidence.set(Evidence { is_off_lan: self.is_off_lan, ..self.detector.evidence(at) });

        // The thread waits only for the acknowledgements of regular heartbeats, and never at the expense of a deadline.
        let is_at_rest = !requests.is_empty() && requests.iter().all(|request| request.paths == Paths::Working);
        let has_time = deadline.is_none_or(|deadline| deadline > at + COLLECTION_HEADROOM);
        if is_at_rest && has_time && at >= self.collection_paused_until {
            self.collect_acknowledgements(&requests);
            // The acknowledgements have moved the deadline, so the detector is polled again at once.
            return Some(at);
        }
        deadline
    }

    /// Replaces the previous probe, which closes its sockets.
    fn start_uplink_probe(&mut self, UplinkProbe { started, peers }: UplinkProbe) {
        let sources = self.sockets.addresses().map(|address| address.ip()).collect();
        let addresses = peers.iter().filter_map(|key| self.detector.addresses(*key)).flatten();
        let targets = addresses.map(|address| SocketAddr::new(address.ip(), self.settings.api_port)).collect();
        let probe = is_any_reachable(sources, targets).map(move |is_reachable| is_reachable.then_some(started));
        self.uplink_probe = Some(probe.boxed());
    }

    /// Reads the acknowledgements of `heartbeats` together. Each would otherwise wake the thread, and the timer would
    /// be set for the case that they are lost.
    fn collect_acknowledgements(&mut self, heartbeats: &[Request]) {
        // A single acknowledgement wakes the thread once either way.
        let unacknowledged = self.receive_acknowledgements(heartbeats);
        if unacknowledged <= 1 {
            return;
        }

        std::thread::sleep(COLLECTION_TIME);
        let still_unacknowledged = self.receive_acknowledgements(heartbeats);
        if still_unacknowledged > 0 {
            // On a slow path the pause only adds a wakeup.
            self.collection_paused_until = now() + COLLECTION_BACKOFF;
        }
    }

    /// Reads packets until all `heartbeats` are acknowledged or none is waiting. Returns how many are not.
    fn receive_acknowledgements(&mut self, heartbeats: &[Request]) -> usize {
        let mut buffer = [0; BUFFER_SIZE];
        for _ in 0..MAX_READ_BATCH {
            if self.count_unacknowledged(heartbeats) == 0 {
                break;
            }
            let Some((length, pair)) = self.sockets.receive_unreported(&mut buffer) else { break };
            self.handle_packet(buffer.get(..length).unwrap_or_default(), pair);
        }
        self.count_unacknowledged(heartbeats)
    }

    fn count_unacknowledged(&self, heartbeats: &[Request]) -> usize {
        heartbeats.iter().filter(|heartbeat| self.detector.awaits_acknowledgement(heartbeat.to)).count()
    }

    /// Passes the combined interests of all clients to the detector, and forgets the processes that they no longer
    /// name.
    fn apply_interests(&mut self) {
        let merged = self.channels.interests.get().values().fold(Interest::default(), Interest::merge);
        self.detector.set_interest(now(), merged);
        self.keyring.retain(|key| self.detector.addresses(key).is_some());
        self.sockets.retain(|key| self.detector.addresses(key).is_some());
    }

    /// Binds a socket to each of the node's addresses on the data path, and tells the detector where it receives
    /// heartbeats. Returns `false` if that should be tried again.
    fn bind(&mut self) -> bool {
        let path = self.channels.path.get();
        self.is_off_lan = path.is_off_lan;
        let desired_addresses = path.addresses.as_deref().unwrap_or_default();
        let result = self.sockets.bind(desired_addresses, self.settings.port);

        // One socket is enough to receive heartbeats, even if others have failed.
        let mut bound_addresses = self.sockets.addresses();
        let own = match (bound_addresses.next(), &result) {
            (Some(first), _) => {
                let contact = Contact::new(self.settings.node.clone(), first, self.keyring.public());
                Ok(Contact { other_addresses: bound_addresses.collect(), rack: path.rack.clone(), ..contact })
            }
            (None, Err(BindError { ip, cause })) => Err(Unreachable::Bind { ip: *ip, cause: cause.to_string() }),
            (None, Ok(())) => Err(path.addresses.clone().err().unwrap_or(Unreachable::NoRoutableAddress)),
        };

        self.detector.set_own(now(), own);
        result.is_ok()
    }

    /// Handles the waiting packets, up to one batch. After a full batch it blocks for [`FLOOD_PAUSE`].
    fn receive(&mut self) {
        let mut buffer = [0; BUFFER_SIZE];
        for _ in 0..MAX_READ_BATCH {
            let Some((length, pair)) = self.sockets.receive(&mut buffer) else { return };
            self.handle_packet(buffer.get(..length).unwrap_or_default(), pair);
        }
        std::thread::sleep(FLOOD_PAUSE);
    }

    /// Passes an authentic packet to the detector, and sends its response. Any other packet is dropped.
    fn handle_packet(&mut self, packet: &[u8], pair: Pair) {
        let is_known = |key| self.detector.addresses(key).is_some();
        let Some((from, message)) = self.keyring.open(packet, is_known) else { return };

        let response = self.detector.handle(now(), from, message);
        let peer_addresses = self.detector.addresses(from).unwrap_or_default();
        if message.is_response() {
            self.sockets.confirm(from, peer_addresses, pair);
        }
        if let Some(packet) = response.and_then(|response| self.keyring.seal(from, &response)) {
            self.sockets.respond(peer_addresses, pair, &packet);
        }
    }

    fn send(&mut self, request: &Request) {
        let Some(peer_addresses) = self.detector.addresses(request.to) else { return };
        if let Some(packet) = self.keyring.seal(request.to, &request.message) {
            self.sockets.request(request.to, peer_addresses, request.paths, &packet);
        }
    }
}
