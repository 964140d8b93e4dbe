//! The speaker against a scripted peer over real sockets on the loopback.

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream};
use std::thread::{self, JoinHandle};

use ipnetwork::IpNetwork;
use secrecy::SecretString;

use super::*;
use crate::bfd::BfdSettings;
use crate::bgp::fsm::StateName;
use crate::bgp::settings::{LocalEnd, PeerSettings};
use vipcast_base::time::Until;
use vipcast_base::vip::{Announcement, PeerHost};
use vipcast_host::sockopt;
use vipcast_runtime::clock;
use vipcast_wire::bgp::{Capability, Family, Notification, Open, Outgoing, Session, encode};

mod bfd;
mod changes;
mod conflicts;
mod declared;
mod expiry;
mod failures;
mod graceful_shutdown;
mod incoming;
mod links;
mod passwords;
mod relay;
mod restart;
mod sessions;
mod ttl;

/// The timeout for immediate events, generous enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(20);

const KEEPALIVE: [u8; 19] = {
    let mut frame = [0xff; 19];
    frame[16] = 0;
    frame[17] = 19;
    frame[18] = 4;
    frame
};

/// A frame of this type with a body given in hexadecimal.
fn frame(kind: u8, body: &str) -> Vec<u8> {
    let digits: Vec<u8> = body.chars().filter_map(|c| c.to_digit(16)).map(|d| u8::try_from(d).unwrap()).collect();
    let body: Vec<u8> = digits.chunks(2).map(|pair| pair[0] << 4 | pair[1]).collect();
    let length = u16::try_from(19 + body.len()).unwrap().to_be_bytes();
    [vec![0xff; 16], length.to_vec(), vec![kind], body].concat()
}

fn update(body: &str) -> Vec<u8> {
    frame(2, body)
}

/// 10.99.0.1/32 from AS 65001 with next hop 127.0.0.1, encoded as four routers send it.
fn announced() -> Vec<u8> {
    update("0000 0014 40010100 4002 06 0201 0000FDE9 4003 04 7F000001 20 0A630001")
}

fn withdrawn() -> Vec<u8> {
    update("0005 200A630001 0000")
}

fn end_of_rib_v4() -> Vec<u8> {
    update("00000000")
}

fn end_of_rib_v6() -> Vec<u8> {
    update("0000 0006 800F03 0002 01")
}

fn vip() -> IpNetwork {
    "10.99.0.1/32".parse().unwrap()
}

fn routes(until: Until) -> RouteSet {
    [(vip(), Announcement { term: Some(7), ..Announcement::new(until) })].into_iter().collect()
}

fn our_open() -> Vec<u8> {
    let capabilities = vec![
        Capability::Multiprotocol(Family::Ipv4Unicast),
        Capability::Multiprotocol(Family::Ipv6Unicast),
        Capability::RouteRefresh,
        Capability::FourOctetAs(65001),
    ];
    let open = Open { asn: 65001, hold_time: 90, id: Ipv4Addr::new(10, 0, 0, 1), capabilities };
    encode(&Outgoing::Open(open), &Session::default())
}

fn peer_open() -> Vec<u8> {
    let capabilities = vec![
        Capability::Multiprotocol(Family::Ipv4Unicast),
        Capability::Multiprotocol(Family::Ipv6Unicast),
        Capability::RouteRefresh,
        Capability::FourOctetAs(65000),
    ];
    let open = Open { asn: 65000, hold_time: 90, id: Ipv4Addr::new(10, 0, 0, 254), capabilities };
    encode(&Outgoing::Open(open), &Session::default())
}

fn notification(code: (u8, u8)) -> Vec<u8> {
    encode(&Outgoing::Notification(Notification::plain(code)), &Session::default())
}

fn cease(text: &str) -> Vec<u8> {
    encode(&Outgoing::Notification(Notification::administrative_shutdown(text)), &Session::default())
}

pub(super) fn settings(listener: &TcpListener) -> PeerSettings {
    let local = listener.local_addr().unwrap();
    PeerSettings {
        avoid_source: vec![vip().ip()],
        ..PeerSettings::new(PeerHost::Address(local.ip()), local.port(), Some(65000))
    }
}

pub(super) fn config(peers: Vec<PeerSettings>) -> SpeakerConfig {
    SpeakerConfig {
        local_as: 65001,
        router_id: Ipv4Addr::new(10, 0, 0, 1),
        hold_time: Duration::from_secs(90),
        keepalive: Duration::from_secs(30),
        patience: None,
        listen_port: 0,
        peers,
    }
}

/// A listener with room for the connections of one test.
pub(super) fn listen() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").unwrap()
}

fn expect_no_connection(listener: &TcpListener) {
    listener.set_nonblocking(true).unwrap();
    assert_eq!(listener.accept().map(drop).map_err(|error| error.kind()), Err(ErrorKind::WouldBlock));
    listener.set_nonblocking(false).unwrap();
}

/// This host, with these addresses on its loopback.
fn loopback(addresses: &[&str]) -> HostAddresses {
    [("lo".to_owned(), addresses.iter().map(|text| text.parse().unwrap()).collect())].into()
}

/// A speaker that runs in a thread and a runtime of its own.
struct Running {
    handle: SpeakerHandle,
    routes: publish::Sender<RouteSet>,
    addresses: publish::Sender<HostAddresses>,
    runtime: tokio::runtime::Handle,
    thread: JoinHandle<Result<(), Error>>,
}

impl Running {
    fn start(peers: Vec<PeerSettings>, wanted: RouteSet) -> Self {
        Self::start_with(config(peers), wanted)
    }

    fn start_with(config: SpeakerConfig, wanted: RouteSet) -> Self {
        let (speaker, handle) = Speaker::new(config).unwrap();
        Self::run(speaker, handle, wanted)
    }

    fn run(speaker: Speaker, handle: SpeakerHandle, wanted: RouteSet) -> Self {
        let (routes, receiver) = publish::channel(wanted);
        let (addresses, host) = publish::channel(loopback(&["127.0.0.1/8", "::1/128"]));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let inside = runtime.handle().clone();
        let thread = thread::spawn(move || runtime.block_on(speaker.run(receiver, host)));
        Self { handle, routes, addresses, runtime: inside, thread }
    }

    /// Waits until the status of a peer satisfies a condition.
    fn wait(&self, peer: &PeerSettings, wanted: impl Fn(&PeerStatus) -> bool) -> PeerStatus {
        let key = peer.key();
        let mut statuses = self.handle.status();
        let waiting = statuses.wait_for(|statuses| wanted(&statuses[&key]));
        // The speaker's runtime may hang on purpose.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        match runtime.block_on(async { tokio::time::timeout(TIMEOUT, waiting).await }) {
            Ok(statuses) => statuses.unwrap()[&key].clone(),
            Err(_) => panic!("still {:?}", self.handle.status().get()[&key]),
        }
    }

    fn stop(self, text: &str) {
        self.handle.stop(text, clock::now() + TIMEOUT);
        self.join();
    }

    fn join(self) {
        // A stop takes at most `TIMEOUT`.
        let deadline = clock::now() + TIMEOUT * 2;
        while !self.thread.is_finished() {
            assert!(clock::now() < deadline, "the speaker has not stopped");
            thread::park_timeout(Duration::from_millis(1));
        }
        self.thread.join().unwrap().unwrap();
    }
}

/// The peer's end of a connection.
struct Script {
    stream: TcpStream,
}

impl Script {
    fn accept(listener: &TcpListener) -> Self {
        socket2::SockRef::from(listener).set_read_timeout(Some(TIMEOUT)).unwrap();
        let (stream, _) = listener.accept().expect("the speaker has not connected");
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Self { stream }
    }

    fn send(&self, bytes: &[u8]) {
        (&self.stream).write_all(bytes).unwrap();
    }

    /// The next message.
    fn recv(&self) -> Result<Vec<u8>, ErrorKind> {
        let mut frame = vec![0; 19];
        (&self.stream).read_exact(&mut frame).map_err(|error| error.kind())?;
        let length = usize::from(u16::from_be_bytes([frame[16], frame[17]]));
        frame.resize(length, 0);
        (&self.stream).read_exact(&mut frame[19..]).map_err(|error| error.kind())?;
        Ok(frame)
    }

    /// The messages that have already arrived.
    fn available(&self) -> Vec<Vec<u8>> {
        self.stream.set_nonblocking(true).unwrap();
        let frames = std::iter::from_fn(|| self.recv().ok()).collect();
        self.stream.set_nonblocking(false).unwrap();
        frames
    }

    fn expect(&self, frame: &[u8]) {
        assert_eq!(self.recv().as_deref(), Ok(frame));
    }

    /// Completes the OPEN exchange.
    fn establish(listener: &TcpListener) -> Self {
        let script = Self::accept(listener);
        script.expect(&our_open());
        script.send(&peer_open());
        script.expect(&KEEPALIVE);
        script.send(&KEEPALIVE);
        script
    }

    /// Establishes the session and expects the route and the End-of-RIB markers.
    fn with_route(listener: &TcpListener) -> Self {
        let script = Self::establish(listener);
        for frame in [announced(), end_of_rib_v4(), end_of_rib_v6()] {
            script.expect(&frame);
        }
        script
    }

    /// Expects the withdrawal, a Cease with this text, and EOF.
    fn expect_shutdown(&self, text: &str) {
        self.expect(&withdrawn());
        self.expect(&cease(text));
        self.expect_end();
    }

    /// Expects EOF without a reset.
    fn expect_end(&self) {
        assert_eq!((&self.stream).read(&mut [0; 1]).map_err(|error| error.kind()), Ok(0));
    }
}
