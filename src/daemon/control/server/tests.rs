use std::fs;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::{UnixListener as StdListener, UnixStream as StdStream};
use std::path::Path;
use std::sync::Mutex;

use super::*;
use crate::daemon::control::client;
use crate::daemon::status::document::tests::example;

/// Records the commands that it receives.
#[derive(Debug, Default)]
struct FakeNode {
    commands: Mutex<Vec<String>>,
    /// Blocks `drain` while it is locked.
    disk: Mutex<()>,
}

impl Controllable for FakeNode {
    fn status(&self) -> NodeStatus {
        example()
    }

    fn settings(&self) -> RunningSettings {
        RunningSettings::default()
    }

    fn unready_reason(&self) -> Option<String> {
        Some("no session".to_owned())
    }

    fn drain(&self, persistent: bool) -> Result<(), CommandError> {
        drop(self.disk.lock().unwrap());
        self.commands.lock().unwrap().push(format!("drain {persistent}"));
        if persistent { Err(CommandError::failed("keep the drain: disk full")) } else { Ok(()) }
    }

    fn undrain(&self) -> Result<(), CommandError> {
        self.commands.lock().unwrap().push("undrain".to_owned());
        Ok(())
    }

    fn set_log_level(&self, level: &str) -> Result<(), CommandError> {
        self.commands.lock().unwrap().push(format!("log {level}"));
        Ok(())
    }
}

struct Dir(PathBuf);

impl Dir {
    fn new(name: &str) -> Self {
        let path = std::env::temp_dir().join(format!("vipcast-control-{name}-{}", std::process::id()));
        fs::create_dir(&path).unwrap();
        Self(path)
    }

    fn socket(&self) -> PathBuf {
        self.0.join("run").join("v.sock")
    }
}

impl Drop for Dir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// A server on its own runtime, which stops when it is dropped.
struct TestServer {
    runtime: Option<tokio::runtime::Runtime>,
    node: Arc<FakeNode>,
    path: PathBuf,
}

impl TestServer {
    fn start(path: PathBuf) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let node = Arc::new(FakeNode::default());
        runtime.spawn(ControlServer::new(path.clone(), node.clone()).run());
        Self { runtime: Some(runtime), node, path }
    }

    /// Waits until the server responds.
    fn wait(self) -> Self {
        let deadline = vipcast_runtime::clock::now() + Duration::from_secs(10);
        while client::send(&self.path, &Request::new(Command::Status)).is_err() {
            assert!(vipcast_runtime::clock::now() < deadline);
            std::thread::yield_now();
        }
        self
    }

    /// Sends raw bytes and returns the whole response.
    fn send(&self, bytes: &[u8]) -> String {
        let mut stream = StdStream::connect(&self.path).unwrap();
        // The server may close the connection before it has read everything.
        let _ = stream.write_all(bytes);
        let _ = stream.shutdown(std::net::Shutdown::Write);
        let mut answer = String::new();
        let _ = stream.read_to_string(&mut answer);
        answer
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_timeout(Duration::from_secs(5));
        }
    }
}

#[test]
fn commands_are_executed_and_answered() {
    let dir = Dir::new("answers");
    let running = TestServer::start(dir.socket()).wait();
    let send_request = |request: &Request| client::send(&running.path, request).map_err(|error| error.to_string());
    assert_eq!(send_request(&Request::new(Command::Status)), Ok(example()));
    assert_eq!(send_request(&Request::new(Command::Drain)), Ok(example()));
    let persistent = Request { persistent: true, ..Request::new(Command::Drain) };
    assert_eq!(send_request(&persistent), Err("failed to keep the drain: disk full".to_owned()));
    assert_eq!(send_request(&Request::new(Command::Undrain)), Ok(example()));
    let log = Request { level: Some("debug".to_owned()), ..Request::new(Command::Log) };
    assert_eq!(send_request(&log), Ok(example()));
    assert_eq!(*running.node.commands.lock().unwrap(), ["drain false", "drain true", "undrain", "log debug"]);
}

#[test]
fn a_hung_disk_does_not_block_status_requests() {
    let dir = Dir::new("hangs");
    let running = TestServer::start(dir.socket()).wait();
    let send_request = |command| client::send(&running.path, &Request::new(command)).map_err(|error| error.to_string());
    std::thread::scope(|scope| {
        let disk = running.node.disk.lock().unwrap();
        let waiting = [scope.spawn(|| send_request(Command::Drain)), scope.spawn(|| send_request(Command::Drain))];
        for _ in 0..3 {
            assert_eq!(send_request(Command::Status), Ok(example()));
        }
        assert_eq!(*running.node.commands.lock().unwrap(), [""; 0]);
        drop(disk);
        assert_eq!(waiting.map(|thread| thread.join().unwrap()), [Ok(example()), Ok(example())]);
    });
    assert_eq!(*running.node.commands.lock().unwrap(), ["drain false", "drain false"]);
}

#[test]
fn the_socket_is_private_and_removed_on_exit() {
    let dir = Dir::new("owner");
    let running = TestServer::start(dir.socket()).wait();
    let mode = |path: &Path| fs::metadata(path).unwrap().mode() & 0o777;
    assert_eq!((mode(&running.path), mode(running.path.parent().unwrap())), (0o600, 0o700));
    let entries = || fs::read_dir(dir.0.join("run")).unwrap().count();
    assert_eq!(entries(), 1);
    drop(running);
    assert_eq!(entries(), 0);
}

#[test]
fn only_a_stale_socket_is_replaced() {
    let dir = Dir::new("places");
    fs::create_dir(dir.0.join("run")).unwrap();
    let path = dir.socket();
    drop(StdListener::bind(&path).unwrap());
    let running = TestServer::start(path.clone()).wait();
    assert_eq!(BoundSocket::new(&path).map(|_| ()), Err(Error::InUse(path.clone())));
    // The failed bind has not disturbed the running server.
    assert_eq!(client::send(&path, &Request::new(Command::Status)).unwrap(), example());
    drop(running);
    fs::write(&path, "a file").unwrap();
    assert_eq!(BoundSocket::new(&path).map(|_| ()), Err(Error::NotASocket(path.clone())));
    assert_eq!(fs::read_to_string(&path).unwrap(), "a file");
}

#[test]
fn malformed_requests_are_rejected_without_effect() {
    let dir = Dir::new("garbage");
    let running = TestServer::start(dir.socket()).wait();
    let long = vec![b'x'; MAX_REQUEST_BYTES * 100];
    let deep = [b"[".repeat(MAX_REQUEST_BYTES - 1), b"\n".to_vec()].concat();
    let cases: [&[u8]; 9] = [
        b"\n",
        b"drain\n",
        b"\xff\xfe\0\n",
        b"{\"version\":1,\"command\":\"reboot\"}\n",
        b"{\"version\":1,\"command\":\"drain\",\"now\":true}\n",
        b"{\"version\":1,\"command\":\"drain\"} {}\n",
        b"{\"version\":1,\"command\":\"drain\"",
        &long,
        &deep,
    ];
    for case in cases {
        let answer = running.send(case);
        // After an oversized request, a reset may arrive before the response.
        assert!(answer.starts_with("{\"error\":\"read the request: ") || answer.is_empty(), "{answer:?}");
    }
    let future = "{\"version\":2,\"command\":\"drain\"}\n";
    let expected = "{\"error\":\"handle protocol version 2: the daemon supports version 1; use the daemon's own binary as the \
         client\"}\n";
    assert_eq!((running.send(future.as_bytes()).as_str(), running.send(b"").as_str()), (expected, ""));
    assert_eq!(*running.node.commands.lock().unwrap(), [""; 0]);
}

#[test]
fn idle_clients_time_out() {
    let dir = Dir::new("silent");
    let running = TestServer::start(dir.socket()).wait();
    let mut idle: Vec<StdStream> = (0..MAX_CONNECTIONS).map(|_| StdStream::connect(&running.path).unwrap()).collect();
    // All slots are in use, so the next client waits until the idle ones time out.
    let started = vipcast_runtime::clock::now();
    let waiting = std::thread::spawn({
        let path = running.path.clone();
        move || {
            let mut stream = StdStream::connect(path).unwrap();
            stream.write_all(b"{\"version\":1,\"command\":\"status\"}\n").unwrap();
            let mut answer = String::new();
            stream.read_to_string(&mut answer).unwrap();
            answer
        }
    });
    assert!(waiting.join().unwrap().starts_with("{\"status\":{\"version\":1,"));
    let elapsed = vipcast_runtime::clock::now() - started;
    assert!(elapsed >= READ_TIMEOUT / 2 && elapsed < CONNECTION_TIMEOUT, "{elapsed:?}");
    for stream in &mut idle {
        let mut answer = String::new();
        assert_eq!((stream.read_to_string(&mut answer).ok(), answer.as_str()), (Some(0), ""));
    }
}

#[test]
fn a_probe_gets_the_readiness_without_the_status() {
    let dir = Dir::new("probe");
    let running = TestServer::start(dir.socket()).wait();
    let request = serde_json::to_string(&Request::new(Command::Readiness)).unwrap();
    assert_eq!(request, r#"{"version":1,"command":"readiness"}"#);
    for request in [&request, r#"{"command":"readiness","version":1}"#] {
        assert_eq!(running.send(request.as_bytes()).trim_end(), r#"{"readiness":{"unready_reason":"no session"}}"#);
    }
    assert_eq!(client::unready_reason(&running.path).unwrap().as_deref(), Some("no session"));
    for request in [r#"{"version":2,"command":"readiness"}"#, r#"{"version":1,"command":"readiness","now":true}"#] {
        assert!(running.send(request.as_bytes()).starts_with(r#"{"error":"#), "{request}");
    }
}

#[test]
fn a_socket_that_has_been_replaced_leaves_the_file_of_its_successor() {
    let dir = Dir::new("replaced");
    let first = BoundSocket::new(&dir.socket()).unwrap();
    fs::remove_file(dir.socket()).unwrap();
    let second = BoundSocket::new(&dir.socket()).unwrap();
    drop(first);
    assert!(second.is_in_place());
}
