//! The task that runs the hooks, against an HTTP server. The test acts as the election and the announcer.

use std::time::Duration;

use futures::FutureExt as _;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::daemon::testing::Dir;
use vipcast_base::time::Until;
use vipcast_base::vip::{Claim, Grant, Nodes, ObjectName, Preference, Tenure, Vip};
use vipcast_host::namespace::expect;
use vipcast_runtime::clock::now;
use vipcast_settings::hooks::{HttpCall, Program, Url};
use vipcast_settings::testing::config;

const VIP: Vip = Vip::new(std::net::IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1)));

/// The node `node-1`, which has bound the VIP.
struct Node {
    facts: publish::Sender<Facts>,
    handle: Handle,
    _tasks: Tasks,
}

impl Node {
    fn start(hook: Hook, timeout: Duration) -> Self {
        let hooks =
            Hooks { gain: Some(hook.clone()), loss: Some(hook), timeout, retries: 0, ..schedule::tests::hooks() };
        let config = Config { hooks: Some(hooks), node_name: "node-1".to_owned(), ..config(&[], &[]) };
        let facts = publish::Sender::default();
        let announcer = publish::constant(AnnouncerState { bound: [VIP].into(), ..AnnouncerState::default() });
        let mut tasks = Tasks::default();
        let handle = start(&mut tasks, &config, facts.subscribe(), announcer).unwrap();
        Self { facts, handle, _tasks: tasks }
    }

    /// A node whose hooks call the returned server.
    async fn with_server(timeout: Duration) -> (Self, TcpListener) {
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}{}", server.local_addr().unwrap(), "/{{event}}/{{vip}}/{{node}}/{{term}}");
        let call = HttpCall { method: "GET", url: Url::parse(&url).unwrap(), body: None };
        (Self::start(Hook::Http(call), timeout), server)
    }

    fn lead(&self, until: Until) {
        let nodes = Nodes::Holder(ObjectName::new("kube-system", "lock"));
        let grant =
            Grant::Advertise { until, term: Some(7), tenure: Tenure::Settled, preference: Preference::default() };
        let control_plane = vec![Claim::new(VIP, nodes.clone())].into();
        self.facts.send(Facts { control_plane, grants: [(nodes, grant)].into(), ..Facts::default() });
    }

    /// Waits until an attempt has ended in this way.
    async fn wait_for(&mut self, event: Event, outcome: Outcome) -> Arc<Progress> {
        let ended = self.handle.progress.wait_for(|progress| progress.attempts.get(&(event, outcome)) == Some(&1));
        expect("the end of the hook", ended).await.unwrap()
    }
}

/// Reads the next request, and checks its path.
async fn expect_request(server: &TcpListener, path: &str) -> BufReader<TcpStream> {
    let (stream, _) = expect(path, server.accept()).await.unwrap();
    let mut stream = BufReader::new(stream);
    let mut line = String::new();
    stream.read_line(&mut line).await.unwrap();
    assert_eq!(line, format!("GET {path} HTTP/1.1\r\n"));
    stream
}

async fn respond(stream: &mut BufReader<TcpStream>, status: &str) {
    stream.write_all(format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n").as_bytes()).await.unwrap();
}

const LONG: Duration = Duration::from_secs(600);

#[tokio::test]
async fn a_loss_cancels_the_gain_hook_and_the_shutdown_waits_for_the_loss_hook() {
    let (mut node, server) = Node::with_server(LONG).await;
    node.lead(Until::At(now() + LONG));
    let mut gain = expect_request(&server, "/gain/192.0.2.1/node-1/7").await;

    node.facts.send(Facts::default());
    node.wait_for(Event::Gain, Outcome::Cancelled).await;
    expect("the end of the connection", gain.read_to_end(&mut Vec::new())).await.unwrap();

    let progress = node.handle.progress.clone();
    let mut finished = std::pin::pin!(node.handle.finish());
    assert_eq!(finished.as_mut().now_or_never(), None);
    let mut loss = expect_request(&server, "/loss/192.0.2.1/node-1/7").await;
    tokio::task::yield_now().await;
    assert_eq!(finished.as_mut().now_or_never(), None);

    respond(&mut loss, "200 OK").await;
    expect("the end of the hooks", finished).await;
    assert_eq!(progress.get().attempts.get(&(Event::Loss, Outcome::Success)), Some(&1));
}

#[tokio::test]
async fn an_expired_grant_runs_the_loss_hook_without_any_other_change() {
    let (mut node, server) = Node::with_server(LONG).await;
    node.lead(Until::At(now() + LONG));
    let mut gain = expect_request(&server, "/gain/192.0.2.1/node-1/7").await;
    respond(&mut gain, "200 OK").await;
    node.wait_for(Event::Gain, Outcome::Success).await;

    node.lead(Until::At(now() + Duration::from_millis(50)));
    expect_request(&server, "/loss/192.0.2.1/node-1/7").await;
}

#[tokio::test]
async fn a_hook_that_hangs_fails_at_its_timeout() {
    let (mut node, _server) = Node::with_server(Duration::from_millis(1)).await;
    node.lead(Until::At(now() + LONG));
    let progress = node.wait_for(Event::Gain, Outcome::Failure).await;
    assert_eq!(progress.failing[&VIP].reason.to_string(), "timed out after 0 s");
}

#[tokio::test]
async fn a_command_gets_the_values_of_its_event() {
    let dir = Dir::new("hook-command");
    let line = format!("/bin/mkdir {}{}", dir.0.display(), "/{{event}}-{{vip}}-{{node}}-{{term}}");
    let mut node = Node::start(Hook::Command(Program::parse(&line).unwrap()), LONG);
    node.lead(Until::At(now() + LONG));
    node.wait_for(Event::Gain, Outcome::Success).await;
    assert!(dir.0.join("gain-192.0.2.1-node-1-7").exists());
}

#[tokio::test]
async fn a_shutdown_without_a_pending_hook_does_not_wait() {
    let (node, _server) = Node::with_server(LONG).await;
    let progress = node.handle.progress.clone();
    tokio::task::yield_now().await;
    expect("the end of the hooks", node.handle.finish()).await;
    assert_eq!(progress.get().pending, 0);
}
