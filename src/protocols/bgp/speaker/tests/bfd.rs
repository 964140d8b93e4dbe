//! Sessions with BFD. The router's intervals are so long that only its packets change the state of BFD.

use std::net::UdpSocket;
use std::num::NonZeroU32;

use super::*;
use crate::bgp::Obstacle;
use vipcast_base::peer::Connect;
use vipcast_wire::bfd::{Diagnostic, Packet, State, decode};
use vipcast_wire::bgp::error;

const PORT: u16 = 3784;
const TIMERS: BfdSettings =
    BfdSettings { tx: Duration::from_millis(50), rx: Duration::from_millis(40), multiplier: 3, strict: false };
const STRICT: BfdSettings = BfdSettings { strict: true, ..TIMERS };

/// A router with loopback addresses for both ends that are unique among tests and concurrent runs.
struct Router {
    address: Ipv4Addr,
    listener: TcpListener,
    bfd: UdpSocket,
    peer: PeerSettings,
}

impl Router {
    fn new(bfd: BfdSettings) -> Self {
        let [address, node] = [(); 2].map(|()| Ipv4Addr::from_bits(rand::random_range(0x7f01_0000..0x7fff_fffe)));
        let listener = TcpListener::bind((address, 0)).unwrap();
        let socket = UdpSocket::bind((address, PORT)).unwrap();
        socket.set_ttl(255).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        let peer = PeerSettings {
            bfd: Some(bfd),
            source: LocalEnd::Address(node.into()),
            next_hop_v4: Some(Ipv4Addr::LOCALHOST),
            // Only BFD can cause a second attempt.
            connect_retry: Some(TIMEOUT * 10),
            ..settings(&listener)
        };
        Self { address, listener, bfd: socket, peer }
    }

    fn start(&self) -> Running {
        Running::start(vec![self.peer.clone()], routes(Until::Forever))
    }

    /// Answers the node's packets with this state, until one of them satisfies the condition.
    fn answer(&self, state: State, is_awaited: impl Fn(&Packet) -> bool) {
        let deadline = clock::now() + TIMEOUT;
        loop {
            let mut bytes = [0; 100];
            let (length, from) = self.bfd.recv_from(&mut bytes).unwrap();
            let received = decode(&bytes[..length]).unwrap();
            if is_awaited(&received) {
                return;
            }
            assert!(clock::now() < deadline, "still {received:?}");
            let answer = Packet {
                diagnostic: Diagnostic::NONE,
                state,
                poll: false,
                is_final: received.poll,
                my_discriminator: NonZeroU32::MIN,
                your_discriminator: Some(received.my_discriminator),
                desired_min_tx: 60_000_000,
                required_min_rx: 50_000,
                ..received
            };
            self.bfd.send_to(&answer.encode(), (from.ip(), PORT)).unwrap();
        }
    }

    fn bring_up(&self) {
        self.answer(State::Init, |packet| packet.state == State::Up);
    }

    /// Signals a failure of the path, and expects the end of the session.
    fn fail(&self, script: Script) {
        self.answer(State::Down, |packet| packet.state != State::Up);
        script.expect(&notification(error::CEASE_BFD_DOWN));
    }
}

#[test]
fn a_path_failure_ends_the_session() {
    let router = Router::new(TIMERS);
    let running = router.start();
    let script = Script::with_route(&router.listener);
    router.bring_up();
    router.fail(script);
    let status = running.wait(&router.peer, |status| status.outstanding.is_empty());
    assert_eq!(status.last_error.unwrap(), "sent NOTIFICATION: Cease/BFD Down (6/10)");
    assert_eq!(status.bfd.unwrap().failures, 1);
    running.stop("");
}

#[test]
fn new_timers_and_admin_down_leave_the_session_up() {
    let router = Router::new(TIMERS);
    let running = router.start();
    let script = Script::with_route(&router.listener);
    router.bring_up();
    let slower = BfdSettings { rx: Duration::from_millis(700), ..TIMERS };
    running.set(vec![PeerSettings { bfd: Some(slower), ..router.peer.clone() }]).unwrap();
    router.answer(State::Up, |packet| packet.required_min_rx == 700_000);

    router.answer(State::AdminDown, |packet| packet.state == State::Down);
    running.wait(&router.peer, |status| status.bfd.as_ref().is_some_and(|bfd| bfd.view.state == State::Down));
    running.handle.stop("maintenance", clock::now() + TIMEOUT);
    script.expect_shutdown("maintenance");
    drop(script);
    running.join();
    router.answer(State::AdminDown, |packet| packet.state == State::AdminDown);
}

#[test]
fn strict_mode_connects_when_bfd_comes_up_unless_the_path_flaps() {
    let router = Router::new(STRICT);
    let running = router.start();
    running.wait(&router.peer, |status| status.obstacle == Some(Obstacle::BfdDown));
    expect_no_connection(&router.listener);
    router.bring_up();
    router.fail(Script::with_route(&router.listener));

    let first = running.wait(&router.peer, |status| status.state == StateName::Idle);
    router.bring_up();
    running.wait(&router.peer, |status| status.bfd.as_ref().is_some_and(|bfd| bfd.up_count == 2));
    running.while_paused(|| assert_eq!(running.wait(&router.peer, |_| true).since, first.since));
    expect_no_connection(&router.listener);
    running.stop("");
}

#[test]
fn strict_mode_holds_an_incoming_connection_until_bfd_is_up() {
    let mut router = Router::new(STRICT);
    router.peer.connect = Connect::Passive;
    let running = router.start();
    running.wait(&router.peer, |status| status.obstacle == Some(Obstacle::BfdDown));
    let script = Script::try_dial(router.address, running.handle.listen_addresses()[0], None).unwrap();
    // The speaker has seen the connection by the time that it reports the next state of BFD.
    router.answer(State::Down, |packet| packet.state == State::Init);
    running.wait(&router.peer, |status| status.bfd.as_ref().is_some_and(|bfd| bfd.view.state == State::Init));
    running.while_paused(|| assert_eq!(script.available(), Vec::<Vec<u8>>::new()));
    router.bring_up();
    script.come_up();
    drop(script);
    running.stop("");
}

#[test]
fn a_peer_that_no_longer_uses_bfd_has_no_bfd_status() {
    let router = Router::new(STRICT);
    let running = router.start();
    running.wait(&router.peer, |status| status.bfd.is_some());
    running.set(vec![PeerSettings { bfd: None, ..router.peer.clone() }]).unwrap();
    let script = Script::with_route(&router.listener);
    assert_eq!(running.wait(&router.peer, PeerStatus::established).bfd, None);
    drop(script);
    running.stop("");
}
