//! Detects what forwards the traffic of Services on this node, kube-proxy or Cilium, and whether it works.
//!
//! Nothing is remembered for longer than [`MAX_ABSENCE`], so a restarted process reaches the same verdict.

use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use http::{Request, StatusCode};

use vipcast_base::time::Instant;
use vipcast_host::listen::has_listener;
use vipcast_integrations::http::Client;
use vipcast_integrations::kube::{HttpProber, ProbeError, ProbeTarget};
use vipcast_runtime::clock::now;
use vipcast_runtime::publish;

/// The default health endpoint of kube-proxy.
const KUBE_PROXY: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 10256);
/// Where k3s puts it if the node's first address is IPv6.
const KUBE_PROXY_V6: SocketAddr = SocketAddr::new(IpAddr::V6(Ipv6Addr::LOCALHOST), KUBE_PROXY.port());
const CILIUM_PORT: u16 = 9879;
/// Cilium's agent listens on the loopback address of each family that it has enabled.
const CILIUM_AGENT: &[SocketAddr] = &[
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), CILIUM_PORT),
    SocketAddr::new(IpAddr::V6(Ipv6Addr::LOCALHOST), CILIUM_PORT),
];
/// The agent's response has no body of interest.
const MAX_BODY_BYTES: usize = 1024;

/// The interval and timeout of the check.
const INTERVAL: Duration = Duration::from_secs(2);
/// How long a kube-proxy that was healthy may be absent. Its rules keep working while it restarts or is upgraded.
const MAX_ABSENCE: Duration = Duration::from_secs(30);
/// The number of consecutive errors after which it counts as down. kube-proxy reports one only if its rules are long
/// outdated or its Node is being deleted, but a single one may be a connection that broke as it exited.
const MAX_ERRORS: u32 = 2;

/// Whether Cilium replaces kube-proxy, according to its ConfigMap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replacement {
    /// The first read has not ended.
    Pending,
    Enabled,
    Disabled,
    /// The node has no Cilium, or the ConfigMap cannot be read.
    Unknown,
}

/// What forwards the traffic of Services on this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DataPlane {
    /// Whether it is Cilium's replacement for kube-proxy, whose connections are not in conntrack.
    pub is_cilium: bool,
    pub state: Proxy,
}

impl DataPlane {
    fn of(replacement: Replacement, kube_proxy: CheckHistory, agent: CheckHistory) -> Self {
        use CheckHistory::{Down, Failing, Healthy};
        let state = match (replacement, kube_proxy, agent) {
            (Replacement::Disabled, _, _) | (_, Healthy, _) | (_, _, Down) => kube_proxy.state(),
            (Replacement::Enabled, _, _) => agent.state(),
            (Replacement::Pending | Replacement::Unknown, Failing { .. }, _) => Proxy::Suspect,
            (Replacement::Pending, Down, _) => Proxy::Unknown,
            (Replacement::Unknown, Down, Healthy) => Proxy::AgentOnly,
            (Replacement::Unknown, Down, Failing { .. }) => Proxy::AgentSuspect,
        };
        Self { is_cilium: replacement == Replacement::Enabled || state.has_only_agent(), state }
    }
}

/// The state of kube-proxy or its replacement on this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Proxy {
    #[default]
    Unknown,
    Healthy,
    /// It was healthy a short time ago, so its rules probably still work.
    Suspect,
    /// kube-proxy is down. Cilium's agent works, but may not be its replacement.
    AgentOnly,
    /// The same, but the agent has failed a short time ago.
    AgentSuspect,
    /// It fails, or this node has none.
    Down,
}

impl Proxy {
    pub(super) const fn has_only_agent(self) -> bool {
        matches!(self, Self::AgentOnly | Self::AgentSuspect)
    }
}

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq)]
enum CheckResult {
    Passed,
    /// Nothing listens or responds, or Cilium's agent fails, for this reason.
    Unreachable(String),
    Error(String),
}

/// Derives the state from a series of checks.
#[derive(Clone, Copy, Debug)]
enum CheckHistory {
    Healthy,
    /// Every check has failed `since` this time. `errors` counts the latest consecutive ones that got an error
    /// response.
    Failing {
        since: Instant,
        errors: u32,
    },
    Down,
}

impl CheckHistory {
    /// The history after one more check.
    fn advance(self, now: Instant, check: &CheckResult) -> Self {
        if matches!(check, CheckResult::Passed) {
            return Self::Healthy;
        }
        let (since, earlier_errors) = match self {
            Self::Healthy => (now, 0),
            Self::Failing { since, errors } => (since, errors),
            Self::Down => return Self::Down,
        };
        let errors = if matches!(check, CheckResult::Error(_)) { earlier_errors + 1 } else { 0 };
        if errors >= MAX_ERRORS || now >= since + MAX_ABSENCE { Self::Down } else { Self::Failing { since, errors } }
    }

    const fn state(self) -> Proxy {
        match self {
            Self::Healthy => Proxy::Healthy,
            Self::Failing { .. } => Proxy::Suspect,
            Self::Down => Proxy::Down,
        }
    }
}

/// A health endpoint, and the client that checks it.
struct Endpoint<C> {
    address: SocketAddr,
    client: C,
}

impl<C> Endpoint<C> {
    /// Whether it is certain that nothing listens on this IPv6 address. A request would show that only by its timeout
    /// if the firewall drops IPv6.
    fn is_unused_ipv6(&self) -> bool {
        self.address.is_ipv6() && has_listener(self.address).is_ok_and(|is_listening| !is_listening)
    }
}

/// The endpoints that show whether this node forwards the traffic of Services.
struct HealthEndpoints {
    /// The endpoint of kube-proxy that has passed last, or else the configured one.
    kube_proxy: Endpoint<HttpProber>,
    /// The same port in the other IP family.
    alternative: Option<Endpoint<HttpProber>>,
    cilium: Vec<Endpoint<Client>>,
    kube_proxy_history: CheckHistory,
    agent_history: CheckHistory,
}

impl HealthEndpoints {
    /// Other endpoints stand in only for the default `address`.
    fn of(address: SocketAddr) -> Self {
        if address != KUBE_PROXY {
            return Self::new(address, &[]);
        }
        Self { alternative: Some(health_prober(KUBE_PROXY_V6)), ..Self::new(address, CILIUM_AGENT) }
    }

    fn new(kube_proxy: SocketAddr, cilium: &[SocketAddr]) -> Self {
        let cilium = cilium.iter().copied().filter_map(agent_client).collect();
        // A program that has never responded gets no grace period.
        Self {
            kube_proxy: health_prober(kube_proxy),
            alternative: None,
            cilium,
            kube_proxy_history: CheckHistory::Down,
            agent_history: CheckHistory::Down,
        }
    }

    /// Checks kube-proxy, and the agent if that fails. Returns the result of the program that should work.
    async fn check(&mut self, replacement: Replacement) -> CheckResult {
        let result = self.check_either_family().await;
        self.kube_proxy_history = self.kube_proxy_history.advance(now(), &result);
        let needs_agent = result != CheckResult::Passed && replacement != Replacement::Disabled;
        if !needs_agent || self.cilium.is_empty() {
            self.agent_history = CheckHistory::Down;
            return result;
        }

        let agent_result = match check_cilium(&self.cilium).await {
            Ok(()) => CheckResult::Passed,
            // Its eBPF programs keep forwarding whatever the agent reports, so an error has the grace of an absence.
            Err(reason) => CheckResult::Unreachable(format!("Cilium's agent: {reason}")),
        };
        self.agent_history = self.agent_history.advance(now(), &agent_result);
        if replacement == Replacement::Enabled { agent_result } else { result }
    }

    /// The alternative counts only once it passes, because a host without its IP family fails with an error.
    async fn check_either_family(&mut self) -> CheckResult {
        let result = check_kube_proxy(&mut self.kube_proxy.client).await;
        if matches!(result, CheckResult::Unreachable(_))
            && let Some(alternative) = &mut self.alternative
            && !alternative.is_unused_ipv6()
            && check_kube_proxy(&mut alternative.client).await == CheckResult::Passed
        {
            std::mem::swap(&mut self.kube_proxy, alternative);
            return CheckResult::Passed;
        }
        result
    }

    fn data_plane(&self, replacement: Replacement) -> DataPlane {
        DataPlane::of(replacement, self.kube_proxy_history, self.agent_history)
    }
}

fn agent_client(address: SocketAddr) -> Option<Endpoint<Client>> {
    let client = Client::for_origin(&format!("http://{address}"), None).ok()?;
    Some(Endpoint { address, client })
}

fn health_prober(address: SocketAddr) -> Endpoint<HttpProber> {
    let client = HttpProber::new(ProbeTarget {
        url: format!("http://{address}/healthz"),
        server_name: None,
        ca: None,
        kubeconfig: None,
        vips: publish::constant(Vec::new()),
        kubernetes_addr: None,
    });
    Endpoint { address, client }
}

/// Checks the health endpoint until the process exits. Without an address, the data plane counts as healthy.
pub async fn monitor(
    address: Option<SocketAddr>,
    mut replacements: publish::Receiver<Replacement>,
    output: publish::Sender<DataPlane>,
) -> Infallible {
    let names_agent = address.is_some_and(|address| address.port() == CILIUM_PORT);
    let mut endpoints = address.map(HealthEndpoints::of);
    loop {
        let replacement = match *replacements.get_and_update() {
            Replacement::Unknown if names_agent => Replacement::Enabled,
            replacement => replacement,
        };
        if let Some(endpoints) = &mut endpoints {
            let check = endpoints.check(replacement).await;
            let data_plane = endpoints.data_plane(replacement);
            log_change(output.get().state, data_plane.state, check);
            output.set(data_plane);
        } else {
            output.set(DataPlane { is_cilium: replacement == Replacement::Enabled, state: Proxy::Healthy });
        }
        tokio::select! {
            Ok(()) = replacements.changed() => {}
            () = tokio::time::sleep(INTERVAL) => {}
        }
    }
}

async fn check_kube_proxy(prober: &mut HttpProber) -> CheckResult {
    match tokio::time::timeout(INTERVAL, prober.check()).await {
        Ok(Ok(())) => CheckResult::Passed,
        Ok(Err(ProbeError::Refused(reason))) => CheckResult::Unreachable(reason),
        Ok(Err(ProbeError::Failed(reason) | ProbeError::Fault(reason))) => CheckResult::Error(reason.to_string()),
        Err(_) => CheckResult::Unreachable("timed out".to_owned()),
    }
}

/// The first of the agent's `endpoints` that listens decides.
async fn check_cilium(endpoints: &[Endpoint<Client>]) -> Result<(), String> {
    let mut errors = Vec::new();
    for endpoint in endpoints.iter().filter(|endpoint| !endpoint.is_unused_ipv6()) {
        // Without this header the agent fails in an API outage, which all nodes share.
        let request = Request::get("/healthz").header("require-k8s-connectivity", "false");
        let request = request.body(Vec::new()).map_err(|error| error.to_string())?;
        match tokio::time::timeout(INTERVAL, endpoint.client.send(request, MAX_BODY_BYTES)).await {
            Ok(Ok(response)) if response.status == StatusCode::OK => return Ok(()),
            Ok(Ok(response)) => return Err(response.status.to_string()),
            Ok(Err(error)) => errors.push(error.details()),
            Err(_) => return Err("timed out".to_owned()),
        }
    }
    errors.dedup();
    Err(errors.join("; "))
}

/// Logs the failure of a kube-proxy that was healthy, and its recovery. A node without kube-proxy logs nothing, and
/// neither does a brief absence.
fn log_change(before: Proxy, after: Proxy, check: CheckResult) {
    match (before, after, check) {
        (
            Proxy::Suspect | Proxy::AgentSuspect,
            Proxy::Down,
            CheckResult::Unreachable(reason) | CheckResult::Error(reason),
        )
        | (Proxy::Suspect, Proxy::AgentOnly, CheckResult::Unreachable(reason) | CheckResult::Error(reason)) => {
            tracing::warn!(
                reason,
                event = "kube_proxy_unhealthy",
                "kube-proxy or its replacement is unhealthy; Services move to other nodes if any can serve them"
            )
        }
        (Proxy::Down | Proxy::AgentOnly, Proxy::Healthy, _) | (Proxy::Down, Proxy::AgentOnly, _) => {
            tracing::info!(event = "kube_proxy_healthy", "kube-proxy or its replacement is healthy")
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
    use tokio::net::TcpSocket;
    use tokio::task::JoinHandle;

    use super::*;

    /// A port that refuses connections until it is given to [`respond_once`].
    fn closed_port() -> (TcpSocket, SocketAddr) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let address = socket.local_addr().unwrap();
        (socket, address)
    }

    /// Answers one request, closes the port, and returns the request's head.
    fn respond_once(socket: TcpSocket, status: &'static str) -> JoinHandle<String> {
        let listener = socket.listen(1).unwrap();
        tokio::spawn(async move {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                assert_ne!(stream.read_line(&mut head).await.unwrap(), 0);
            }
            let response = format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: 0\r\n\r\n");
            stream.write_all(response.as_bytes()).await.unwrap();
            head
        })
    }

    #[tokio::test]
    async fn the_agent_is_checked_if_cilium_replaces_kube_proxy() {
        let failure = CheckResult::Unreachable("Cilium's agent: 500 Internal Server Error".to_owned());
        for (status, expected) in [("200 OK", CheckResult::Passed), ("500 Internal Server Error", failure)] {
            let (_kube_proxy, kube_proxy_address) = closed_port();
            let (agent, agent_address) = closed_port();
            let mut endpoints = HealthEndpoints::new(kube_proxy_address, &[agent_address]);
            assert!(matches!(endpoints.check(Replacement::Enabled).await, CheckResult::Unreachable(_)));

            let request = respond_once(agent, status);
            assert_eq!(endpoints.check(Replacement::Enabled).await, expected);
            assert!(request.await.unwrap().contains("require-k8s-connectivity: false"));
        }
    }

    #[tokio::test]
    async fn an_agent_without_ipv4_is_checked_over_ipv6() {
        let (_closed, closed_address) = closed_port();
        for (status, expected) in [("200 OK", [Proxy::Healthy, Proxy::Suspect]), ("503 Unavailable", [Proxy::Down; 2])]
        {
            let agent = TcpSocket::new_v6().unwrap();
            agent.bind((Ipv6Addr::LOCALHOST, 0).into()).unwrap();
            let mut endpoints = HealthEndpoints::new(closed_address, &[closed_address, agent.local_addr().unwrap()]);
            let _request = respond_once(agent, status);
            for state in expected {
                endpoints.check(Replacement::Enabled).await;
                assert_eq!(endpoints.data_plane(Replacement::Enabled).state, state);
            }
        }
    }

    #[tokio::test]
    async fn kube_proxy_is_found_on_the_ipv6_loopback_address() {
        use Proxy::{Down, Healthy, Suspect};
        let (_closed, closed_address) = closed_port();
        for (status, expected) in [("200 OK", [Healthy, Suspect]), ("503 Unavailable", [Down; 2])] {
            let kube_proxy = TcpSocket::new_v6().unwrap();
            kube_proxy.bind((Ipv6Addr::LOCALHOST, 0).into()).unwrap();
            let alternative = Some(health_prober(kube_proxy.local_addr().unwrap()));
            let mut endpoints = HealthEndpoints { alternative, ..HealthEndpoints::new(closed_address, &[]) };
            let _request = respond_once(kube_proxy, status);
            for state in expected {
                endpoints.check(Replacement::Unknown).await;
                assert_eq!(endpoints.data_plane(Replacement::Unknown).state, state);
            }
        }
        assert!(HealthEndpoints::of(KUBE_PROXY).alternative.is_some());
        assert!(HealthEndpoints::of(closed_address).alternative.is_none());
    }

    #[tokio::test]
    async fn an_error_in_the_other_family_does_not_shorten_the_grace_period() {
        let (_closed, closed_address) = closed_port();
        let (other, other_address) = closed_port();
        let alternative = Some(health_prober(other_address));
        let mut endpoints = HealthEndpoints { alternative, ..HealthEndpoints::new(closed_address, &[]) };
        let request = respond_once(other, "503 Unavailable");
        assert!(matches!(endpoints.check(Replacement::Unknown).await, CheckResult::Unreachable(_)));
        request.await.unwrap();
    }

    #[tokio::test]
    async fn only_a_replacement_hides_the_death_of_kube_proxy() {
        let (kube_proxy, kube_proxy_address) = closed_port();
        let (agent, agent_address) = closed_port();
        let mut endpoints = HealthEndpoints::new(kube_proxy_address, &[agent_address]);
        let _agent = respond_once(agent, "200 OK");
        let request = respond_once(kube_proxy, "200 OK");
        assert_eq!(endpoints.check(Replacement::Enabled).await, CheckResult::Passed);

        request.await.unwrap();
        for (replacement, expected) in [(Replacement::Disabled, Proxy::Suspect), (Replacement::Enabled, Proxy::Healthy)]
        {
            endpoints.check(replacement).await;
            assert_eq!(endpoints.data_plane(replacement).state, expected);
        }
    }

    #[test]
    fn the_config_map_decides_what_the_agent_counts_for() {
        use CheckHistory::{Down, Healthy};
        let failing = CheckHistory::Failing { since: Instant::from_boot(INTERVAL), errors: 0 };
        let replacements = [Replacement::Enabled, Replacement::Disabled, Replacement::Unknown, Replacement::Pending];
        for (kube_proxy, agent, expected) in [
            (Healthy, Down, [Proxy::Healthy; 4]),
            (failing, Healthy, [Proxy::Healthy, Proxy::Suspect, Proxy::Suspect, Proxy::Suspect]),
            (Down, Healthy, [Proxy::Healthy, Proxy::Down, Proxy::AgentOnly, Proxy::Unknown]),
            (Down, failing, [Proxy::Suspect, Proxy::Down, Proxy::AgentSuspect, Proxy::Unknown]),
            (Down, Down, [Proxy::Down; 4]),
        ] {
            let states = replacements.map(|replacement| DataPlane::of(replacement, kube_proxy, agent).state);
            assert_eq!(states, expected, "{kube_proxy:?}, {agent:?}");
        }
    }

    /// The states after checks at the regular interval: `+` passes, `-` finds nothing, and `!` gets an error.
    fn states(checks: &str) -> String {
        let mut history = CheckHistory::Down;
        let state = |(symbol, number): (char, u32)| {
            let check = match symbol {
                '+' => CheckResult::Passed,
                '-' => CheckResult::Unreachable(String::new()),
                _ => CheckResult::Error(String::new()),
            };
            history = history.advance(Instant::from_boot(INTERVAL * number), &check);
            match history.state() {
                Proxy::Healthy => 'H',
                Proxy::Suspect => 's',
                Proxy::Down => 'D',
                Proxy::Unknown | Proxy::AgentOnly | Proxy::AgentSuspect => '?',
            }
        };
        checks.chars().zip(0..).map(state).collect()
    }

    #[test]
    fn a_restart_is_tolerated_for_30_seconds() {
        assert_eq!(states("+!---+"), "HssssH");
        assert_eq!(states("+----------------+"), "HsssssssssssssssDH");
    }

    #[test]
    fn a_proxy_that_reports_errors_or_never_answered_is_down() {
        assert_eq!(states("+!!-+"), "HsDDH");
        assert_eq!(states("--+"), "DDH");
    }

    #[tokio::test]
    #[ignore = "needs root"]
    async fn the_monitor_publishes_the_first_answer_and_without_an_address_counts_as_healthy() {
        vipcast_host::namespace::isolate();
        for (status, expected) in
            [(Some("200 OK"), Proxy::Healthy), (Some("503 Down"), Proxy::Down), (None, Proxy::Healthy)]
        {
            let (kube_proxy, address) = closed_port();
            let request = status.map(|status| respond_once(kube_proxy, status));
            let (output, mut data_plane) = publish::channel(DataPlane::default());
            tokio::spawn(monitor(
                request.is_some().then_some(address),
                publish::constant(Replacement::Disabled),
                output,
            ));
            vipcast_host::namespace::expect("a result", data_plane.changed()).await.unwrap();
            assert_eq!(*data_plane.get(), DataPlane { is_cilium: false, state: expected });
        }
    }
}
