//! Runs the detector on a thread of its own, so that a busy runtime does not delay heartbeats.
//!
//! Packets are processed before timers, so those that were queued while the thread was descheduled count as on time.
//! The thread never logs, because logging may block.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use tokio::net::UdpSocket;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use super::auth::Keyring;
use super::contact::{Contact, Key};
use super::detector::{Actions, Detector, Probe, Probed, Reach};
use super::evidence::{Evidence, Interest};
use super::message::Message;
use super::path::DataPath;
use crate::clock::{Timer, now};
use crate::net::neighbors::{self, NextHop};
use crate::sockopt::scheduling::run_before_others;

/// The number of consecutive ports that are tried, because several processes may run on one host.
const PORTS: u16 = 8;
/// The maximum number of packets read between timer checks.
const BURST: usize = 256;
/// The pause after a full [`BURST`], so that a flood cannot monopolize a CPU.
const FLOOD_PAUSE: Duration = Duration::from_millis(1);
/// When a socket that could not be bound is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Larger than any packet.
const BUFFER_SIZE: usize = 512;
/// DSCP CS6, network control.
const TRAFFIC_CLASS: u32 = 0xc0;

pub(super) struct Settings {
    pub(super) node: String,
    pub(super) port: u16,
    pub(super) interval: Duration,
}

pub(super) struct Channels {
    pub(super) path: watch::Receiver<DataPath>,
    pub(super) interests: watch::Receiver<BTreeMap<u64, Interest>>,
    pub(super) evidence: watch::Sender<Arc<Evidence>>,
}

/// Starts the thread and waits until it ends. Without it no leader could fence itself, so the daemon must then stop.
pub(super) async fn run(settings: Settings, channels: Channels) -> io::Result<()> {
    let (ended, result) = oneshot::channel();
    std::thread::Builder::new().name("heartbeat".to_owned()).spawn(move || {
        // A thread that mostly sleeps is scheduled promptly even without this.
        let _ = run_before_others();
        let keyring = Keyring::generate();
        let detector = Detector::new(keyring.public(), settings.interval);
        let thread = Thread { settings, channels, keyring, detector, socket: None, probe: None };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build();
        let _ = ended.send(runtime.and_then(|runtime| runtime.block_on(thread.run())));
    })?;
    result.await.map_err(io::Error::other)?
}

struct Thread {
    settings: Settings,
    channels: Channels,
    keyring: Keyring,
    detector: Detector,
    socket: Option<UdpSocket>,
    probe: Option<JoinHandle<Probed>>,
}

impl Thread {
    async fn run(mut self) -> io::Result<()> {
        let (mut timer, mut retry_at) = (Timer::new()?, Some(now()));
        loop {
            if retry_at.is_some_and(|at| now() >= at) {
                retry_at = (!self.bind()).then(|| now() + RETRY_INTERVAL);
            }
            self.receive();
            let at = now();
            let Actions { messages, probe, deadline } = self.detector.poll(at);
            messages.iter().for_each(|(to, message)| self.send(*to, message));
            if let Some(probe) = probe {
                let path = self.channels.path.borrow().clone();
                self.probe = Some(tokio::task::spawn_blocking(move || carry_out(&probe, &path)));
            }
            let evidence = self.detector.evidence(at);
            if **self.channels.evidence.borrow() != evidence {
                self.channels.evidence.send_replace(Arc::new(evidence));
            }
            tokio::select! {
                Some(_) = OptionFuture::from(self.socket.as_ref().map(UdpSocket::readable)) => {}
                Some(probed) = OptionFuture::from(self.probe.as_mut()) => {
                    self.probe = None;
                    self.detector.handle_probe(&probed.map_err(io::Error::other)?);
                }
                Ok(()) = self.channels.path.changed() => retry_at = Some(now()),
                more = self.channels.interests.changed() => {
                    if more.is_err() {
                        return Ok(());
                    }
                    let all = self.channels.interests.borrow().values().fold(Interest::default(), Interest::merge);
                    self.detector.set_interest(now(), all);
                    self.keyring.retain(|key| self.detector.address(key).is_some());
                }
                () = timer.until(deadline.into_iter().chain(retry_at).min()) => {}
            }
        }
    }

    /// Binds the socket to the node's address on the data path. Returns `false` if that should be tried again.
    fn bind(&mut self) -> bool {
        let address = self.channels.path.borrow().address.clone();
        let bound = self.socket.as_ref().and_then(|socket| socket.local_addr().ok());
        if bound.is_some_and(|bound| Ok(bound.ip()) == address) {
            return true;
        }
        self.socket = None;
        let (port, has_address) = (self.settings.port, address.is_ok());
        let result = address.and_then(|ip| {
            let failure = |error| format!("cannot receive heartbeats on {ip}: {error}; set another --heartbeatPort");
            open(ip, port).map_err(failure)
        });
        let own = result.map(|(socket, address)| {
            self.socket = Some(socket);
            Contact { node: self.settings.node.clone(), address, key: self.keyring.public() }
        });
        self.detector.set_own(now(), own);
        self.socket.is_some() || !has_address
    }

    fn receive(&mut self) {
        let mut buffer = [0; BUFFER_SIZE];
        for _ in 0..BURST {
            let Some(Ok(length)) = self.socket.as_ref().map(|socket| socket.try_recv(&mut buffer)) else { return };
            let packet = buffer.get(..length).unwrap_or_default();
            if let Some((from, message)) = self.keyring.open(packet, |key| self.detector.address(key).is_some())
                && let Some(response) = self.detector.handle(now(), from, message)
            {
                self.send(from, &response);
            }
        }
        std::thread::sleep(FLOOD_PAUSE);
    }

    /// Sends to the address in the peer's Lease, never to a packet's source. An error is the same as a lost packet.
    fn send(&mut self, to: Key, message: &Message) {
        if let (Some(socket), Some(address)) = (&self.socket, self.detector.address(to))
            && let Some(packet) = self.keyring.seal(to, message)
        {
            let _ = socket2::SockRef::from(socket).send_to(&packet, &address.into());
        }
    }
}

fn open(ip: IpAddr, first: u16) -> io::Result<(UdpSocket, SocketAddr)> {
    let mut result = Err(io::ErrorKind::AddrInUse.into());
    for port in first..=first.saturating_add(PORTS - 1) {
        result = std::net::UdpSocket::bind((ip, port));
        if !result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse) {
            break;
        }
    }
    let socket = result?;
    socket.set_nonblocking(true)?;
    let options = socket2::SockRef::from(&socket);
    if ip.is_ipv4() { options.set_tos_v4(TRAFFIC_CLASS) } else { options.set_tclass_v6(TRAFFIC_CLASS) }?;
    let address = socket.local_addr()?;
    Ok((UdpSocket::from_std(socket)?, address))
}

/// Probes the next hops towards the hosts and the witnesses. Blocks.
fn carry_out(Probe { started, hosts, timeout, is_urgent }: &Probe, path: &DataPath) -> Probed {
    let next_hop = |address: &IpAddr| {
        let hop = NextHop::towards(*address).filter(|hop| path.link.is_none_or(|link| hop.link == link))?;
        Some((*address, hop))
    };
    let hops: BTreeMap<IpAddr, NextHop> = hosts.iter().chain(&path.witnesses).filter_map(next_hop).collect();
    let answers = neighbors::probe(hops.values().copied().collect(), *timeout, *is_urgent).unwrap_or_default();
    let reach = |host: &IpAddr| match hops.get(host).filter(|hop| hop.address == *host).and_then(|hop| answers.get(hop))
    {
        Some(true) => (*host, Reach::Answered),
        Some(false) => (*host, Reach::Silent),
        None => (*host, Reach::Unknown),
    };
    let is_witnessed = answers.iter().any(|(hop, has_answered)| *has_answered && !hosts.contains(&hop.address));
    Probed { started: *started, hosts: hosts.iter().map(reach).collect(), is_witnessed }
}
