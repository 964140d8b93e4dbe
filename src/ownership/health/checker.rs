//! The three kinds of health check: an HTTP request, a TCP connection and a command.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use rand::seq::SliceRandom as _;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;

use super::HealthCheck;
use vipcast_integrations::command;
use vipcast_integrations::failure::Failure;
use vipcast_integrations::kube::local::{self, is_loopback_api};
use vipcast_integrations::kube::{Endpoint, Endpoints, HttpProber, ProbeError, ProbeTarget, Vips};
use vipcast_ownership_core::health::{CheckResult, SHARED_SILENCE_LIMIT, Timeout};
use vipcast_protocols::dns;
use vipcast_settings::hooks::{Placeholder, Program};
use vipcast_settings::{Config, HealthConfig, HealthTarget, split_host_port};

/// How many other API servers a late check is compared with. One of them may be down.
const COMPARED_SERVERS: usize = 2;

/// The configured health check. The caller applies the timeout by dropping the future of [`HealthCheck::run`].
pub enum Checker {
    Http(Box<HttpProber>),
    Tcp(TcpCheck),
    Command(CommandCheck),
}

impl Checker {
    pub fn new(check: &HealthConfig, config: &Config, vips: Vips) -> Self {
        match &check.target {
            HealthTarget::Own { .. } | HealthTarget::Url(_) => {
                Self::Http(Box::new(HttpProber::new(probe_target(check, config, vips))))
            }
            HealthTarget::Tcp(address) => Self::Tcp(TcpCheck { address: address.clone(), vips }),
            HealthTarget::Command(program) => Self::Command(CommandCheck::new(program, &config.node_name)),
        }
    }
}

impl HealthCheck for Checker {
    async fn run(&mut self) -> CheckResult {
        match self {
            Self::Http(prober) => prober.run().await,
            Self::Tcp(check) => check.run().await,
            Self::Command(check) => check.run().await,
        }
    }
}

/// Completes when another node's API server passes `/readyz`. A node that knows none must assume that one does.
/// A limited timeout does not, because the Lease then depends on this node's server.
pub(super) async fn other_server_ready(api: Option<Endpoints>, timeout: Timeout) {
    let Some(api) = api else { return };
    // Only a check with a long timeout outlasts one round. Its server can stay silent after a shared stall.
    loop {
        let next_round = tokio::time::sleep(SHARED_SILENCE_LIMIT);
        let mut servers = api.list();
        servers.retain(|endpoint| endpoint.is_on_other_node);
        let is_assumed = servers.is_empty() && timeout == Timeout::Comparative;
        if is_assumed || is_any_ready(servers).await {
            return;
        }
        next_round.await;
    }
}

async fn is_any_ready(mut servers: Vec<Endpoint>) -> bool {
    servers.shuffle(&mut rand::rng());
    servers.truncate(COMPARED_SERVERS);

    let mut probes = FuturesUnordered::new();
    for server in &servers {
        probes.push(server.is_ready(SHARED_SILENCE_LIMIT));
    }
    while let Some(is_ready) = probes.next().await {
        if is_ready {
            return true;
        }
    }
    false
}

/// Whether the target is this node's API server, which listens on `api_port`.
pub(super) fn is_local_api(target: &HealthTarget, api_port: u16) -> bool {
    match target {
        HealthTarget::Own { .. } => true,
        HealthTarget::Url(url) => is_loopback_api(url, api_port),
        HealthTarget::Tcp(_) | HealthTarget::Command(_) => false,
    }
}

/// What an HTTP check requests. Only an API server gets the kubeconfig's credentials.
fn probe_target(check: &HealthConfig, config: &Config, vips: Vips) -> ProbeTarget {
    let is_api_server = is_local_api(&check.target, config.api_port);
    let kubeconfig = if is_api_server { Some(config.kubeconfig.clone()) } else { None };
    ProbeTarget {
        url: check.target.to_string(),
        server_name: check.server_name.clone(),
        ca: check.ca.clone(),
        kubeconfig,
        kubernetes_addr: local::kubernetes_addr(config),
        vips,
    }
}

impl HealthCheck for HttpProber {
    async fn run(&mut self) -> CheckResult {
        match self.check().await {
            Ok(()) => CheckResult::Good,
            Err(ProbeError::Failed(text)) => CheckResult::Failed(text),
            Err(ProbeError::Refused(text)) => CheckResult::Refused(text),
            Err(ProbeError::Fault(text)) => CheckResult::Fault(text),
        }
    }
}

/// Opens a connection, and closes it without sending anything.
pub struct TcpCheck {
    /// `HOST:PORT`.
    address: String,
    vips: Vips,
}

impl HealthCheck for TcpCheck {
    async fn run(&mut self) -> CheckResult {
        let address = &self.address;
        let Some((host, port)) = split_host_port(address) else {
            return CheckResult::Fault(format!("{address:?} is not HOST:PORT").into());
        };
        let mut targets = match dns::socket_addrs(host, port).await {
            Ok(targets) => targets,
            Err(error) => return CheckResult::Failed(error.to_string().into()),
        };

        let vips = self.vips.get();
        targets.retain(|target| !vips.contains(&target.ip()));
        if targets.is_empty() {
            return CheckResult::Fault(format!(
                "{host} is the VIP, so the leader would answer for every node; set --controlPlaneHealthCheckAddress \
                 to this node's own server"
            ).into());
        }

        match TcpStream::connect(targets.as_slice()).await.and_then(|stream| reject_self_connection(&stream)) {
            Ok(()) => CheckResult::Good,
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => {
                CheckResult::Refused(format!("connection to {address} refused"))
            }
            Err(error) => CheckResult::Failed(format!("failed to connect to {address}: {error}").into()),
        }
    }
}

/// If nothing listens on a local port in the ephemeral range, the kernel may choose it as the source port. The socket
/// then connects to itself.
fn reject_self_connection(stream: &TcpStream) -> io::Result<()> {
    // A server may already have reset the connection, which leaves it without a peer address.
    if stream.peer_addr().ok() == Some(stream.local_addr()?) {
        return Err(ErrorKind::ConnectionRefused.into());
    }
    Ok(())
}

/// Runs a command, which passes with exit status 0.
pub struct CommandCheck {
    program: Program,
    node: String,
    /// Has one permit. A command that blocks on a dead disk survives SIGKILL, and its copies must not pile up.
    turn: Arc<Semaphore>,
}

impl CommandCheck {
    fn new(program: &Program, node: &str) -> Self {
        Self { program: program.clone(), node: node.to_owned(), turn: Arc::new(Semaphore::new(1)) }
    }
}

impl HealthCheck for CommandCheck {
    async fn run(&mut self) -> CheckResult {
        // The semaphore is never closed.
        let permit = self.turn.clone().acquire_owned().await.ok();
        let values = [(Placeholder::Node, self.node.clone())];
        let Err(Failure { reason, output }) = command::run(&self.program, &values, permit).await else {
            return CheckResult::Good;
        };
        tracing::debug!(output, event = "health_command_output", "output of the failed health check command");
        CheckResult::Failed(format!("command failed: {reason}").into())
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
    use std::time::Duration;

    use futures::FutureExt as _;
    use tokio::io::AsyncReadExt as _;
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;
    use vipcast_host::namespace::expect;
    use vipcast_integrations::kube::mock::{Etcd, ServerMode};
    use vipcast_runtime::publish;

    const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    async fn connect(address: String, vips: &[IpAddr]) -> CheckResult {
        TcpCheck { address, vips: publish::constant(vips.to_vec()) }.run().await
    }

    /// A socket that holds a port without listening on it.
    fn bound_socket() -> (TcpSocket, SocketAddr) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(SocketAddr::new(LOOPBACK, 0)).unwrap();
        let address = socket.local_addr().unwrap();
        (socket, address)
    }

    #[tokio::test]
    async fn a_tcp_check_sends_nothing_and_closes_without_a_reset() {
        let listener = TcpListener::bind((LOOPBACK, 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        for host in ["127.0.0.1", "localhost"] {
            assert_eq!(connect(format!("{host}:{port}"), &[]).await, CheckResult::Good, "{host}");
            let (mut connection, _) = listener.accept().await.unwrap();
            assert_eq!(connection.read(&mut [0]).await.unwrap(), 0);
        }
    }

    #[tokio::test]
    async fn a_closed_port_counts_as_refused() {
        let (_socket, address) = bound_socket();
        let expected = CheckResult::Refused(format!("connection to {address} refused"));
        assert_eq!(connect(address.to_string(), &[]).await, expected);
    }

    #[tokio::test]
    async fn a_socket_that_connects_to_itself_is_no_server() {
        let (socket, address) = bound_socket();
        let stream = socket.connect(address).await.unwrap();
        assert_eq!(reject_self_connection(&stream).unwrap_err().kind(), ErrorKind::ConnectionRefused);
    }

    #[tokio::test]
    async fn a_name_for_the_vip_is_a_configuration_error() {
        let (_socket, address) = bound_socket();
        let result = connect(format!("localhost:{}", address.port()), &[LOOPBACK, Ipv6Addr::LOCALHOST.into()]).await;
        assert!(
            matches!(&result, CheckResult::Fault(text) if text.cause.starts_with("localhost is the VIP")),
            "{result:?}"
        );
    }

    fn shell(script: &str) -> CommandCheck {
        let argv = serde_json::json!(["/bin/sh", "-c", script, "check", "{{node}}"]).to_string();
        CommandCheck::new(&Program::parse(&argv).unwrap(), "n1")
    }

    #[tokio::test]
    async fn only_exit_status_zero_passes_and_the_reason_has_no_output() {
        for (script, expected) in [
            ("test $1 = n1 && test $VIPCAST_NODE = n1", CheckResult::Good),
            // A child that keeps the output open does not delay the result.
            ("sleep 600 &", CheckResult::Good),
            ("echo hunter2; exit 2", CheckResult::Failed("command failed: exit status: 2".into())),
            ("kill -9 $$", CheckResult::Failed("command failed: signal: 9 (SIGKILL)".into())),
        ] {
            assert_eq!(shell(script).run().await, expected, "{script}");
        }
    }

    #[tokio::test]
    async fn a_command_starts_only_when_the_last_one_is_gone() {
        let mut check = shell("trap '' TERM; sleep 600");
        let turn = check.turn.clone();
        let mut hanging_run = Box::pin(check.run());
        assert_eq!(hanging_run.as_mut().now_or_never(), None);
        assert_eq!(turn.available_permits(), 0);

        // A timeout drops the future.
        drop(hanging_run);
        let permit = tokio::time::timeout(Duration::from_secs(30), turn.acquire()).await.unwrap().unwrap();

        check.program = shell("true").program;
        assert!(tokio::time::timeout(Duration::from_millis(100), check.run()).await.is_err());
        drop(permit);
        assert_eq!(check.run().await, CheckResult::Good);
    }

    #[test]
    fn only_the_local_api_server_can_get_the_credentials_of_the_kubeconfig() {
        for (url, has_kubeconfig) in [
            ("https://127.0.0.1:6443/livez", true),
            ("https://127.0.0.1:8443/livez", false),
            ("http://127.0.0.1:6443/livez", false),
            ("https://192.0.2.1:6443/livez", false),
        ] {
            let config = vipcast_settings::testing::config(&[], &[]);
            let check = HealthConfig {
                target: HealthTarget::Url(url.to_owned()),
                server_name: Some("api.test".to_owned()),
                ca: Some("/ca.crt".into()),
                ..config.health.clone().unwrap()
            };
            let target = probe_target(&check, &config, publish::constant(Vec::new()));
            assert_eq!((target.url.as_str(), target.server_name, target.ca), (url, check.server_name, check.ca));
            assert_eq!(target.kubeconfig, has_kubeconfig.then_some(config.kubeconfig), "{url}");
        }
    }

    #[tokio::test]
    async fn a_late_check_is_compared_only_with_a_ready_server_of_another_node() {
        let server = async |mode, is_on_other_node| Endpoint {
            is_on_other_node,
            ..Etcd::empty().serve(publish::constant(mode)).await
        };
        let ready = server(ServerMode::Serves, true).await;
        let unready = server(ServerMode::Unavailable, true).await;
        assert!(!is_any_ready(vec![unready.clone()]).await);
        let limited = Timeout::Limited { timeout: Duration::ZERO, lone_silence: Duration::ZERO };
        expect("an answer", other_server_ready(Some(Endpoints::fixed(vec![unready, ready])), limited)).await;

        // Without another server, the result is known without a request.
        let alone = Endpoints::fixed(vec![server(ServerMode::Serves, false).await]);
        let is_assumed = |timeout| other_server_ready(Some(alone.clone()), timeout).now_or_never().is_some();
        assert_eq!([Timeout::Comparative, limited].map(is_assumed), [true, false]);
    }

    #[tokio::test]
    async fn an_http_check_tells_a_failing_server_from_a_stopped_one() {
        let config = vipcast_settings::testing::config(&[], &[]);
        let run = async |origin: String| {
            let target = HealthTarget::Url(format!("{origin}/readyz"));
            let check = HealthConfig { target, server_name: None, ..config.health.clone().unwrap() };
            Checker::new(&check, &config, publish::constant(Vec::new())).run().await
        };
        let origin = async |mode| Etcd::empty().serve(publish::constant(mode)).await.name;
        let (_socket, closed) = bound_socket();
        assert_eq!(run(origin(ServerMode::Serves).await).await, CheckResult::Good);
        assert_eq!(
            run(origin(ServerMode::Unavailable).await).await,
            CheckResult::Failed("503 Service Unavailable".into())
        );
        assert!(matches!(run(format!("http://{closed}")).await, CheckResult::Refused(_)));
    }
}
