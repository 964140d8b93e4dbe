use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::num::NonZeroU32;

use super::*;
use crate::bfd::HopMode;
use vipcast_host::namespace::{Neighbor, ip, isolate};
use vipcast_runtime::clock;
use vipcast_wire::bfd::{Packet, decode};

const SETTINGS: BfdSettings =
    BfdSettings { tx: Duration::from_millis(50), rx: Duration::from_millis(40), multiplier: 3, strict: false };

/// A loopback address that is unique among tests and concurrent runs.
pub(in crate::bfd) fn own_address() -> IpAddr {
    Ipv4Addr::from_bits(0x7f00_0000 | rand::random_range(0x10000..0xff_fffe)).into()
}

pub(in crate::bfd) fn path(local: IpAddr, remote: IpAddr) -> Path {
    Path { local, remote, scope: 0, interface: None, reach: HopMode::Single }
}

/// A service without a thread, and its state.
pub(in crate::bfd) fn stopped_service() -> (Service, Arc<Shared>) {
    let wakeup = eventfd(0, EventfdFlags::NONBLOCK | EventfdFlags::CLOEXEC).unwrap();
    let shared = Arc::new(Shared { desired: Mutex::default(), wakeup });
    (Service(Arc::new(CloseOnDrop(shared.clone()))), shared)
}

/// A handle whose status the test sets.
pub(crate) fn scripted_handle() -> (publish::Sender<SessionStatus>, SessionHandle) {
    let (service, shared) = stopped_service();
    let handle = service.session(SETTINGS, clock::now());
    (shared.with_table(|table| table.sessions[&handle.id].status.clone()), handle)
}

pub(in crate::bfd) fn handle(service: &Service, path: Path) -> SessionHandle {
    let handle = service.session(SETTINGS, clock::now());
    handle.set_path(path);
    handle
}

/// Waits until the status satisfies a condition.
async fn wait(handle: &mut SessionHandle, what: &str, is_it: impl Fn(&SessionStatus) -> bool) -> SessionStatus {
    let limit = clock::now() + Duration::from_secs(10);
    loop {
        let status = handle.status();
        if is_it(&status) {
            return status;
        }
        tokio::select! {
            () = handle.changed() => {}
            () = clock::sleep_until(limit) => panic!("no {what}: {status:?}"),
        }
    }
}

fn is(state: State) -> impl Fn(&SessionStatus) -> bool {
    move |status| status.view.state == state
}

#[tokio::test]
async fn admin_down_after_up_is_no_failure_for_the_peer() {
    let service = Service::start().unwrap();
    let ends = [own_address(), own_address()];
    let mut one = handle(&service, path(ends[0], ends[1]));
    let mut two = handle(&service, path(ends[1], ends[0]));
    for end in [&mut one, &mut two] {
        let up = |status: &SessionStatus| status.view.state == State::Up && status.view.remote_state == State::Up;
        let status = wait(end, "Up", up).await;
        assert_eq!((status.up_count, status.failures, status.last_cause), (1, 0, Some(Cause::Handshake)));
        let slow = |status: &SessionStatus| status.view.detection_time == Some(Duration::from_millis(150));
        let status = wait(end, "fast packets", slow).await;
        assert_eq!(status.view.interval, Some(Duration::from_millis(50)));
    }

    // New timers apply while the session stays up.
    one.set_timers(BfdSettings { tx: Duration::from_millis(100), multiplier: 5, ..SETTINGS });
    let slower = |status: &SessionStatus| status.view.detection_time == Some(Duration::from_millis(500));
    let status = wait(&mut two, "new timers", slower).await;
    assert_eq!((status.up_count, status.failures), (1, 0));

    one.take_down();
    let status = wait(&mut two, "Down", is(State::Down)).await;
    assert_eq!((status.failures, status.last_cause), (0, Some(Cause::RemoteAdminDown)));
    assert!(wait(&mut one, "AdminDown", is(State::AdminDown)).await.error.is_none());
    assert!(one.is_admin_down() && !two.is_admin_down());
}

/// A scripted BFD peer.
pub(in crate::bfd) struct Scripted {
    socket: UdpSocket,
    to: (IpAddr, u16),
    packet: Packet,
}

impl Scripted {
    pub(in crate::bfd) fn new(own: IpAddr, theirs: IpAddr) -> Self {
        let socket = UdpSocket::bind((own, 3784)).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        socket.set_ttl(255).unwrap();
        let packet = Packet {
            diagnostic: Diagnostic::NONE,
            state: State::Down,
            poll: false,
            is_final: false,
            control_plane_independent: false,
            demand: false,
            multiplier: 3,
            my_discriminator: NonZeroU32::MIN,
            your_discriminator: None,
            desired_min_tx: 100_000,
            required_min_rx: 1_000_000,
            required_min_echo_rx: 0,
        };
        Self { socket, to: (theirs, 3784), packet }
    }

    pub(in crate::bfd) fn send(&self, state: State) {
        let packet = Packet { state, ..self.packet };
        self.socket.send_to(&packet.encode(), self.to).unwrap();
    }

    /// The next packet.
    fn receive(&mut self) -> Packet {
        let mut bytes = [0; 100];
        let (octets, from) = self.socket.recv_from(&mut bytes).unwrap();
        assert!(from.port() >= 49152, "{from}");
        let packet = decode(&bytes[..octets]).unwrap();
        self.packet.your_discriminator = Some(packet.my_discriminator);
        packet
    }
}

#[tokio::test]
async fn a_timeout_is_a_failure_and_foreign_packets_are_discarded() {
    let service = Service::start().unwrap();
    let own = own_address();
    let theirs = own_address();
    let mut peer = Scripted::new(theirs, own);
    let mut handle = handle(&service, path(own, theirs));
    let first = peer.receive();
    assert_eq!((first.state, first.your_discriminator, first.desired_min_tx), (State::Down, None, 1_000_000));

    // A packet from one hop farther away is discarded.
    peer.socket.set_ttl(254).unwrap();
    peer.send(State::Down);
    let status = wait(&mut handle, "ignored packet", |status| status.discard_reason.is_some()).await;
    assert_eq!(status.discard_reason.as_deref(), Some("TTL 254, expected 255 or more"));
    assert_eq!((status.view.state, status.up_count), (State::Down, 0));
    peer.socket.set_ttl(255).unwrap();

    // The session cannot time out until the peer promises faster packets.
    peer.packet.desired_min_tx = 60_000_000;
    peer.send(State::Init);
    let status = wait(&mut handle, "Up", is(State::Up)).await;
    assert_eq!(status.discard_reason, None);

    // A packet for another session is discarded.
    let strange = Packet { your_discriminator: NonZeroU32::new(first.my_discriminator.get() ^ 1), ..peer.packet };
    peer.socket.send_to(&strange.encode(), peer.to).unwrap();
    let status = wait(&mut handle, "ignored packet", |status| status.discard_reason.is_some()).await;
    assert_eq!(status.discard_reason.as_deref(), Some("Your Discriminator matches no session with this peer"));
    assert_eq!(status.view.state, State::Up);

    peer.packet.desired_min_tx = 100_000;
    let sent_at = clock::now();
    peer.send(State::Up);
    let received_at = clock::now();
    let status = wait(&mut handle, "Down", is(State::Down)).await;
    assert_eq!((status.failures, status.last_failure), (1, Some(Cause::Expired(Duration::from_millis(300)))));
    assert!(status.since >= sent_at);
    assert!(status.since - received_at <= Duration::from_secs(5), "{:?}", status.since - received_at);
}

#[tokio::test]
async fn a_port_in_use_is_reported_and_bound_once_free() {
    let service = Service::start().unwrap();
    let own = own_address();
    let theirs = own_address();
    let other = UdpSocket::bind((own, 3784)).unwrap();
    let mut handle = handle(&service, path(own, theirs));
    let status = wait(&mut handle, "error", |status| status.error.is_some()).await;
    let expected = format!("UDP port 3784 on {own} is in use; stop the other BFD daemon on this node");
    assert_eq!(status.error, Some(expected));
    drop(other);
    wait(&mut handle, "no error", |status| status.error.is_none()).await;
}

#[tokio::test]
async fn the_thread_exits_after_the_last_handle_has_signaled_admin_down() {
    let service = Service::start().unwrap();
    let own = own_address();
    let theirs = own_address();
    let shared = Arc::downgrade(&service.0.0);
    let handle = handle(&service, path(own, theirs));
    let mut peer = Scripted::new(theirs, own);
    peer.receive();
    drop((service, handle));
    assert_eq!(peer.receive().state, State::AdminDown);
    let limit = clock::now() + Duration::from_secs(10);
    while shared.strong_count() > 0 {
        assert!(clock::now() < limit, "the thread lives");
        clock::sleep_until(clock::now() + Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn a_session_that_never_started_reports_admin_down() {
    let service = Service::start().unwrap();
    let path = path(own_address(), own_address());
    for path in [None, Some(path)] {
        let mut handle = service.session(SETTINGS, clock::now());
        // Change both in one step, so that the thread sees no intermediate state.
        service.0.0.update(|table| {
            let desired = table.sessions.get_mut(&handle.id).unwrap();
            desired.path = path;
            desired.is_stopping = true;
        });
        let status = wait(&mut handle, "AdminDown", is(State::AdminDown)).await;
        assert_eq!((status.up_count, status.failures, handle.is_admin_down()), (0, 0, true));
    }
}

#[tokio::test]
async fn a_second_session_with_the_same_endpoints_is_rejected() {
    let service = Service::start().unwrap();
    let own = own_address();
    let theirs = own_address();
    let mut peer = Scripted::new(theirs, own);
    let mut one = handle(&service, path(own, theirs));
    let first = peer.receive();
    let mut two = handle(&service, path(own, theirs));
    let status = wait(&mut two, "error", |status| status.error.is_some()).await;
    let expected = format!("another peer already uses BFD between {own} and {theirs}; enable BFD for only one of them");
    assert_eq!((status.error, status.view.state), (Some(expected), State::Down));
    peer.send(State::Init);
    wait(&mut one, "Up", is(State::Up)).await;
    drop(one);
    // The peer receives the end of the first session, then the start of the second.
    wait(&mut two, "no error", |status| status.error.is_none()).await;
    let next = std::iter::repeat_with(|| peer.receive()).find(|next| next.my_discriminator != first.my_discriminator);
    assert_eq!(next.unwrap().state, State::Down);
}

#[tokio::test]
async fn sessions_share_a_port_follow_their_paths_and_release_it() {
    let service = Service::start().unwrap();
    let [own, moved, first, second] = [(); 4].map(|()| own_address());
    let [mut silent, mut answering] = [first, second].map(|theirs| Scripted::new(theirs, own));
    let mut handles = [first, second].map(|theirs| handle(&service, path(own, theirs)));
    silent.receive();
    answering.receive();
    answering.packet.desired_min_tx = 60_000_000;
    answering.send(State::Init);
    wait(&mut handles[1], "Up", is(State::Up)).await;
    assert_eq!(handles[0].status().up_count, 0);

    for (handle, theirs) in handles.iter().zip([first, second]) {
        handle.set_path(path(moved, theirs));
    }
    let deadline = clock::now() + Duration::from_secs(20);
    while silent.socket.recv_from(&mut [0; 100]).unwrap().1.ip() != moved || UdpSocket::bind((own, 3784)).is_err() {
        assert!(clock::now() < deadline, "the old path is still in use");
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_session_recovers_on_a_recreated_interface() {
    isolate();
    let router = Neighbor::new();
    let service = Service::start().unwrap();
    let [own, theirs] = ["10.0.0.1", "10.0.0.2"].map(|address| address.parse().unwrap());
    let mut handle = handle(&service, Path { interface: Some("eth0".to_owned()), ..path(own, theirs) });
    for up_count in 1..=2 {
        router.cable("eth0").await;
        ip("address add 10.0.0.1/24 dev eth0");
        router.ip("address add 10.0.0.2/24 dev eth0");
        let mut peer = router.enter(|| Scripted::new(theirs, own));
        peer.receive();
        peer.send(State::Init);
        wait(&mut handle, "Up", |status| status.up_count == up_count).await;
        ip("link del eth0");
        wait(&mut handle, "Down", is(State::Down)).await;
    }
}

#[test]
fn the_thread_has_real_time_priority_where_that_is_permitted() {
    let is_permitted =
        std::process::Command::new("chrt").args(["--rr", "1", "true"]).output().unwrap().status.success();
    let _service = Service::start().unwrap();
    let is_real_time = std::fs::read_dir("/proc/self/task").unwrap().flatten().any(|task| {
        // The 41st field is the policy, and 2 is SCHED_RR.
        let stat = std::fs::read_to_string(task.path().join("stat")).unwrap_or_default();
        stat.contains("(bfd)") && stat.split(' ').nth(40) == Some("2")
    });
    assert_eq!(is_real_time, is_permitted);
}

#[tokio::test]
async fn a_waiting_session_starts_when_the_other_moves_to_another_path() {
    let service = Service::start().unwrap();
    let [own, moved, theirs] = [(); 3].map(|()| own_address());
    let mut peer = Scripted::new(theirs, own);
    // The thread visits this one first.
    let mut waiting = service.session(SETTINGS, clock::now());
    let moving = handle(&service, path(own, theirs));
    peer.receive();
    waiting.set_path(path(own, theirs));
    wait(&mut waiting, "error", |status| status.error.is_some()).await;
    moving.set_path(path(moved, theirs));
    // Both have the same peer, but not the same local endpoint.
    wait(&mut waiting, "no error", |status| status.error.is_none()).await;
}
