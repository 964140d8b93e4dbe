//! Scenarios 90: metrics, alerts and the dashboard, checked with Prometheus.

pub(super) mod advice;
pub(super) mod alerts;
pub(super) mod describe;
pub(super) mod findings;
pub(super) mod mistakes;
pub(super) mod pages;

use std::net::IpAddr;
use std::rc::Rc;

use anyhow::{Result, ensure};

use crate::cluster::Cluster;
use crate::expect::STATUS_PORT;
use crate::host::Host;
use crate::lab::{node_address, node_numbers};
use crate::parts::prometheus::Prometheus;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::process::Process;
use crate::site::PREFIX;
use crate::wait::{self, TIMEOUT};

/// The host number of [`Fixture::monitor`].
const MONITOR_HOST: u8 = 71;
/// A minimal configuration file, which a scenario can then break.
const VALID_CONFIG: &str = "apiVersion: vipcast.io/v1alpha1\nkind: Config\nlog: {level: info}\n";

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
