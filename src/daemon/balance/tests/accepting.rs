//! The turn to accept, and what happens when descriptors run out. The test acts as a relay thread's loop.

use std::fs::File;
use std::io::Read as _;
use std::process::Command;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::*;
use vipcast_runtime::captured_log::CapturedLog;

/// A relay thread that does not run yet. Its listener has a backend, and is registered without a turn.
struct Relay {
    thread: RelayThread,
    address: SocketAddr,
    _server: TcpListener,
}

impl Relay {
    async fn new() -> Self {
        let server = TcpListener::bind(LOOPBACK).await.unwrap();
        let (_, servers) = balancer(&server, ProbeProtocol::Unknown).await;
        let (port, listeners) = listen(LOOPBACK).unwrap();
        let [own, next] = [(); 2].map(|()| Arc::new(epoll::create(CreateFlags::CLOEXEC).unwrap()));
        for epoll in [&own, &next] {
            epoll::add(epoll, &listeners[0], EventData::new_u64(LISTENER), EventFlags::ONESHOT).unwrap();
        }
        let thread = RelayThread::new([&own, &next], &listeners.into(), &servers, false);
        Self { thread, address: SocketAddr::new(LOOPBACK.ip(), port), _server: server }
    }

    /// Adds a client to the listener's queue.
    fn connect(&self) -> std::net::TcpStream {
        let client = std::net::TcpStream::connect(self.address).unwrap();
        client.set_read_timeout(Some(TIMEOUT)).unwrap();
        client
    }

    /// Whether a waiting client wakes the next thread.
    fn has_passed_turn(&self) -> bool {
        let mut events = Vec::with_capacity(1);
        epoll::wait(&self.thread.next_epoll, spare_capacity(&mut events), Some(&Timespec::default())).unwrap() == 1
    }
}

#[tokio::test]
async fn only_the_thread_whose_turn_it_is_passes_it_on() {
    let mut relay = Relay::new().await;
    let _clients = [(); 4].map(|()| relay.connect());

    relay.thread.accept_out_of_turn(2);
    assert_eq!((relay.thread.attempts.len(), relay.has_passed_turn()), (2, false));
    relay.thread.accept(1).unwrap();
    assert_eq!((relay.thread.attempts.len(), relay.has_passed_turn()), (3, true));
}

#[tokio::test]
async fn a_thread_whose_client_has_left_accepts_out_of_turn() {
    let mut relay = Relay::new().await;
    let first = relay.connect();
    relay.thread.accept_out_of_turn(1);
    let backend = relay.thread.backends.all()[0].clone();
    thread::spawn(move || relay.thread.run());
    wait_until("the first client has a backend", || backend.counts() == [1, 1, 0]).await;

    let _second = TcpStream::connect(relay.address).await.unwrap();
    reset(&first);
    drop(first);
    wait_until("the second client has a backend", || backend.counts() == [1, 2, 0]).await;
}

/// The limit on open files is that of the process, so the caller's test is repeated in a process of its own.
/// Returns whether this is that process.
fn lower_file_limit_in_own_process() -> bool {
    const MARKER: &str = "VIPCAST_TEST_OWN_PROCESS";
    #[expect(clippy::disallowed_methods, reason = "only this test reads the variable")]
    if std::env::var_os(MARKER).is_some() {
        setrlimit(Resource::Nofile, Rlimit { current: Some(1024), ..getrlimit(Resource::Nofile) }).unwrap();
        return true;
    }
    let test = thread::current().name().unwrap().to_owned();
    let output = Command::new(std::env::current_exe().unwrap()).args(["--exact", &test]).env(MARKER, "1").output();
    let text = String::from_utf8(output.unwrap().stdout).unwrap();
    assert!(text.contains("ok. 1 passed"), "{text}");
    false
}

/// Takes all free descriptors, in the order of their numbers.
fn take_descriptors() -> Vec<File> {
    std::iter::from_fn(|| File::open("/dev/null").ok()).collect()
}

#[tokio::test]
async fn without_a_descriptor_the_thread_keeps_its_turn_and_tries_again() {
    if !lower_file_limit_in_own_process() {
        return;
    }
    let mut relay = Relay::new().await;
    let _client = relay.connect();

    let files = take_descriptors();
    relay.thread.accept_out_of_turn(1);
    assert!(!relay.thread.is_accept_paused, "a thread without the turn would create a second one");
    relay.thread.accept(1).unwrap();
    assert_eq!((relay.thread.is_accept_paused, relay.has_passed_turn()), (true, false));
    drop(files);

    let backend = relay.thread.backends.all()[0].clone();
    thread::spawn(move || relay.thread.run());
    wait_until("the client has a backend", || backend.counts() == [1, 1, 0]).await;
}

#[tokio::test]
async fn a_client_gets_no_reserved_descriptor_and_the_backend_is_not_blamed() {
    if !lower_file_limit_in_own_process() {
        return;
    }
    let log = CapturedLog::start();
    let mut relay = Relay::new().await;
    // With one ordinary descriptor, the client is accepted, but there is none for the backend.
    for ordinary_count in [0, 1] {
        let mut client = relay.connect();
        let mut files = take_descriptors();
        files.truncate(files.len() - 8);
        files.drain(..ordinary_count);

        relay.thread.accept(1).unwrap();
        assert_eq!(relay.thread.connection_counts(), (0, 0));
        assert_eq!(client.read(&mut [0]).unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    }
    assert_eq!(relay.thread.backends.all()[0].counts(), [0, 0, 0]);
    assert_eq!(log.count("balancer_exhausted"), 1);
}

#[tokio::test]
async fn the_redirect_port_connects_no_direct_client_to_a_backend() {
    let mut relay = Relay::new().await;
    relay.thread.redirected_only = true;
    let _client = relay.connect();
    relay.thread.accept(1).unwrap();
    assert_eq!(relay.thread.connection_counts(), (0, 0));
}

#[tokio::test]
async fn a_late_event_does_not_time_out_a_connection_that_is_open() {
    let mut relay = Relay::new().await;
    let _client = relay.connect();
    relay.thread.accept(1).unwrap();
    let attempt = relay.thread.attempts.values().next().unwrap();
    let deadline = attempt.deadline;
    wait_until("the backend has accepted", || attempt.server.peer_addr().is_ok()).await;

    relay.thread.expire_attempts(deadline.saturating_sub(Duration::from_millis(1)));
    assert_eq!(relay.thread.connection_counts(), (1, 0));
    relay.thread.expire_attempts(deadline);
    assert_eq!(relay.thread.connection_counts(), (0, 1));
}

#[test]
fn accepted_clients_have_keepalive_and_no_delay() {
    let (port, listeners) = listen(LOOPBACK).unwrap();
    let _client = std::net::TcpStream::connect((LOOPBACK.ip(), port)).unwrap();
    listeners[0].set_nonblocking(false).unwrap();
    let (accepted, _) = listeners[0].accept().unwrap();
    let socket = SockRef::from(&accepted);
    let options = [socket.keepalive(), socket.tcp_nodelay(), socket.reuse_address()];
    assert_eq!(options.map(Result::unwrap), [true; 3]);
}
