//! Scenarios 90: metrics, alerts and the dashboard, checked with Prometheus.

mod alerts;
mod describe;
mod findings;
mod mistakes;
mod pages;

use std::net::IpAddr;
use std::rc::Rc;

use anyhow::{Result, ensure};

use super::expect::STATUS_PORT;
use super::{Area, Run, Scenario, TIMEOUT, Tags};
use crate::cluster::Cluster;
use crate::host::Host;
use crate::lab::{node_address, node_numbers};
use crate::parts::prometheus::Prometheus;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::service::EVENTS;
use crate::process::Process;
use crate::site::PREFIX;
use crate::wait;

/// Scenarios for metrics, alerts, Events and status pages.
pub(super) const MONITORING: &[Scenario] = &[
    Scenario {
        name: "90-alerts",
        description: "no alert in docs/alerts.yaml fires on a healthy cluster, and each fires on its fault",
        tags: Tags::full(Area::Status),
        run: Run::Cluster(alerts::alerts),
    },
    Scenario {
        name: "90-pages",
        description: "/, /metrics, /status and /readyz on a leader and a drained node, with links and mobile layout; \
             every query in docs/dashboard.json returns data",
        tags: Tags::full(Area::Status),
        run: Run::Cluster(pages::pages),
    },
    Scenario {
        name: "90-describe",
        description: "Events, the node label and metrics reflect a handover and a lost session",
        tags: Tags::gate(Area::Status),
        run: Run::Cluster(describe::describe),
    },
    Scenario {
        name: "90-findings",
        description: "a wrong interface appears in every output; a node without vipcast and a deleted namespace do not",
        tags: Tags::full(Area::Status),
        run: Run::Cluster(findings::findings),
    },
    Scenario {
        name: "90-settings-differ",
        description: "a node with another VIP is a finding on all nodes, and `drain` refuses to lose the VIP to it",
        tags: Tags::full(Area::Status),
        run: Run::Cluster(mistakes::settings_differ),
    },
    Scenario {
        name: "90-host-mistakes",
        description: "a wrong --port, a certificate without the VIP, InfiniBand and dropped heartbeats are findings",
        tags: Tags::full(Area::Status),
        run: Run::Cluster(mistakes::on_the_host),
    },
    Scenario {
        name: "90-network-mistakes",
        description: "a wrong AS is shown once; a prefix limit, a taken address and unserved Services are findings",
        tags: Tags::full(Area::Status),
        run: Run::Cluster(mistakes::in_the_network),
    },
];

/// The host number of [`Fixture::monitor`].
const MONITOR_HOST: u8 = 71;
/// A minimal configuration file, which a scenario can then break.
const VALID_CONFIG: &str = "apiVersion: vipcast.io/v1alpha1\nkind: Config\nlog: {level: info}\n";

/// Waits until the node's metrics contain all of `lines`.
pub(super) fn expect_metrics(node: &Host, lines: &[&str]) -> Result<()> {
    wait::until("the metrics", TIMEOUT, || {
        let url = format!("http://127.0.0.1:{STATUS_PORT}/metrics");
        let output = node.exec("curl", &["--silent", "--show-error", &url])?;
        let missing: Vec<&&str> = lines.iter().filter(|line| !output.lines().any(|actual| actual == **line)).collect();
        ensure!(missing.is_empty(), "{missing:#?} are not in\n{output}");
        Ok(())
    })
}

/// Waits for an Event on the Node that starts with `prefix`.
pub(super) fn expect_event(cluster: &Cluster, node: &str, prefix: &str) -> Result<()> {
    wait::until(&format!("an Event on {node}"), TIMEOUT, || {
        let events = cluster.api(1)?.events(EVENTS, "Node", node)?;
        ensure!(events.iter().any(|event| event.starts_with(prefix)), "the Events are {events:#?}");
        Ok(())
    })
}

/// The shared set-up of the Prometheus scenarios.
struct Fixture {
    /// The host on which Prometheus runs, and from which pages are fetched.
    monitor: Host,
    prometheus: Prometheus,
    bird: Rc<Router>,
    vipcasts: Vec<Rc<Process>>,
}

impl Fixture {
    /// Starts a router, three nodes with n1 as the leader, and a Prometheus that scrapes them.
    fn new(cluster: &mut Cluster) -> Result<Self> {
        let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
        let monitor = cluster.site.host("monitor", MONITOR_HOST)?;
        let nodes: Vec<IpAddr> = node_numbers().map(node_address).collect();
        let prometheus = Prometheus::start(&monitor, &nodes)?;
        let mut vipcasts = Vec::new();
        for number in node_numbers() {
            let file = cluster.site.node(number)?.file("vipcast.yaml");
            std::fs::write(&file, VALID_CONFIG)?;
            let spec = cluster.spec(number, &[&bird])?.flag("config-file", file.display());
            vipcasts.push(cluster.site.vipcast(number, &spec)?);
            // n1 takes the Lease before the others start.
            cluster.wait_holder("n1", TIMEOUT)?;
        }
        bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;

        // The metric counts the healthy candidates other than the node itself: two on the leader, and one on each
        // follower. The query returns a series only if the comparison holds.
        wait::until("Prometheus to see all nodes healthy", TIMEOUT * 2, || {
            let series_count = prometheus.query("sum(vipcast_lease_fit_others) == 4")?.len();
            ensure!(series_count == 1, "some nodes are not reported healthy");
            Ok(())
        })?;
        Ok(Self { monitor, prometheus, bird, vipcasts })
    }

    /// Fetches a page from a node and appends the HTTP status code.
    fn page(&self, number: u8, path: &str) -> Result<String> {
        let url = format!("http://{}:{STATUS_PORT}{path}", node_address(number));
        self.monitor.exec("curl", &["--silent", "--show-error", "--write-out", " %{http_code}", &url])
    }
}
