//! A worker that reaches the API through HAProxy, which gives each connection another backend.

use std::fs;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{MAIN_SLICE, print_timing};
use crate::lab::{Net, management_address, next_node, node_address, node_numbers};
use crate::outcome::timing;
use crate::parts::apiserver::PORT;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::service::{SLICES, Service, ready_on};
use crate::process::Process;
use crate::support::services;
use crate::wait::{self, TIMEOUT};

const WORKER: u8 = 2;
const PROXY_PORT: u16 = 8443;
const ADDRESS: &str = "10.90.0.1";
const PREFIX: &str = "10.90.0.1/32";
/// The longest time from HAProxy's verdict to the withdrawal.
const MAX_DELAY: Duration = Duration::from_secs(60);
/// It covers two probes of the watches' connection.
const OBSERVATION: Duration = Duration::from_secs(90);

/// HAProxy and vipcast on [`WORKER`], which advertises one Service with the policy `Local`.
struct Fixture {
    bird: Rc<Router>,
    haproxy: Process,
    vipcast: Rc<Process>,
    /// The node whose API server has the watch of EndpointSlices.
    watched_node: u8,
}

impl Fixture {
    fn start(cluster: &mut Cluster, backend_options: &str) -> Result<Self> {
        let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
        let haproxy = start_haproxy(cluster, backend_options)?;
        let watches_before = count_watches(cluster)?;

        // Nothing listens at this `port`, so the worker has no local API server to prefer.
        let spec = services::spec(cluster, WORKER, &[&bird])?.flag("port", PORT + 1);
        let kubeconfig = cluster.kubeconfig(WORKER)?;
        let server = format!("{}:{PORT}", management_address(WORKER));
        let text = fs::read_to_string(&kubeconfig)?;
        fs::write(&kubeconfig, text.replace(&server, &format!("127.0.0.1:{PROXY_PORT}")))?;
        let vipcast = cluster.site.vipcast(WORKER, &spec)?;

        let watched_node = wait::until("the watch of EndpointSlices", TIMEOUT, || {
            let mut counts = node_numbers().zip(count_watches(cluster)?).zip(&watches_before);
            let ((number, _), _) = counts.find(|((_, now), before)| now > *before).context("no server has it")?;
            Ok(number)
        })?;

        // A watch gets bookmarks only once the cache has passed its first version. Without them it would time out.
        let service = Service::at(&cluster.api(1)?, "web", ADDRESS)?;
        service.patch(&json!({"spec": {"externalTrafficPolicy": "Local"}}))?;
        service.set_endpoints(MAIN_SLICE, &[ready_on("n2")])?;
        bird.wait_best(PREFIX, node_address(WORKER), TIMEOUT)?;
        service.wait_status(&[ADDRESS], TIMEOUT)?;
        Ok(Self { bird, haproxy, vipcast, watched_node })
    }

    fn expect_undisturbed_for(&self, duration: Duration) -> Result<()> {
        wait::holds("the route and the watches", duration, || {
            ensure!(!self.bird.paths(PREFIX)?.is_empty(), "the route was withdrawn");
            self.vipcast.never_logged(&event("api_failover").field("purpose", "watches"))
        })
    }
}

fn start_haproxy(cluster: &Cluster, backend_options: &str) -> Result<Process> {
    let mut config = format!(
        "global\n maxconn 100\n\
         listen api\n bind 127.0.0.1:{PROXY_PORT}\n mode tcp\n balance roundrobin\n option httpchk GET /readyz\n \
         timeout connect 5s\n timeout check 5s\n timeout client 20s\n timeout server 20s\n"
    );
    for number in node_numbers() {
        config += &format!(" server n{number} {}:{PORT} {backend_options}\n", management_address(number));
    }
    let host = cluster.site.node(WORKER)?;
    let file = host.file("haproxy.cfg");
    fs::write(&file, config)?;
    let haproxy = host.spawn("haproxy", Path::new("/usr/sbin/haproxy"), |command| {
        command.args(["-db", "-f"]).arg(&file);
    })?;
    let url = format!("https://127.0.0.1:{PROXY_PORT}/livez");
    wait::until("HAProxy to start", TIMEOUT, || host.exec("curl", &["-fksS", "--max-time", "5", &url]))?;
    Ok(haproxy)
}

/// The watches of EndpointSlices at each API server.
fn count_watches(cluster: &Cluster) -> Result<Vec<u64>> {
    node_numbers().map(|number| cluster.api(number)?.open_watches("endpointslices")).collect()
}

/// The requests with these labels that all API servers have answered.
fn count_requests(cluster: &Cluster, labels: &[&str]) -> Result<u64> {
    let series = [&["apiserver_request_total{"], labels].concat();
    node_numbers().map(|number| cluster.api(number)?.metric::<u64>(&series)).sum()
}

pub(super) fn one_backend_loses_etcd(cluster: &mut Cluster) -> Result<()> {
    let fixture = Fixture::start(cluster, "check check-ssl verify none")?;
    let failed_node = fixture.watched_node;
    cluster.site.lab.partition(cluster.site.node(failed_node)?, cluster.etcd_host(), Net::Management)?;
    wait::until("HAProxy to drop the backend", TIMEOUT, || {
        ensure!(fixture.haproxy.output().contains(&format!("api/n{failed_node} is DOWN")), "it is up");
        Ok(())
    })?;
    let dropped_at = clock::now();

    cluster.api(next_node(failed_node))?.delete(&format!("{SLICES}/web-{MAIN_SLICE}"))?;
    let withdrawal = fixture.bird.wait_gone(PREFIX, None, MAX_DELAY + TIMEOUT);
    // The server would wait long before it connects to etcd again. The next scenario restarts it.
    cluster.server(failed_node)?.kill();
    withdrawal?;
    let delay = clock::since(dropped_at);
    print_timing("backend dropped to no route", delay);
    let moves = fixture.vipcast.logged(&event("api_failover").field("purpose", "watches")).len();
    println!("    figure: connections that the probe has replaced: {moves}");
    timing!(delay <= MAX_DELAY, "the withdrawal took {delay:?}");
    Ok(())
}

/// HAProxy has no health check here, so every request for `/readyz` is vipcast's, and a list would reach a server.
pub(super) fn all_backends_lose_etcd(cluster: &mut Cluster) -> Result<()> {
    const PROBES: &[&str] = &["\"/readyz\""];
    const LISTS: &[&str] = &["verb=\"LIST\"", ",resource=\"endpointslices\"", "scope=\"cluster\""];
    /// One in 30 s for the second server of Leases, and one in 30 s for the watches.
    const MAX_IDLE_PROBES: u64 = 6;

    let fixture = Fixture::start(cluster, "")?;
    let lists_before = count_requests(cluster, LISTS)?;
    ensure!(lists_before > 0, "the first list was not counted");
    let probes_before = count_requests(cluster, PROBES)?;
    fixture.expect_undisturbed_for(OBSERVATION)?;
    let probes = count_requests(cluster, PROBES)? - probes_before;
    println!("    figure: {probes} probes in {OBSERVATION:?} without a fault");
    ensure!(probes <= MAX_IDLE_PROBES, "an idle node sent {probes} probes");

    // The watches' connection is probed during the outage, and again after it.
    cluster.etcd.freeze()?;
    fixture.expect_undisturbed_for(OBSERVATION / 2)?;
    cluster.etcd.thaw()?;
    fixture.expect_undisturbed_for(OBSERVATION / 2)?;
    let lists = count_requests(cluster, LISTS)? - lists_before;
    ensure!(lists == 0, "the node listed the EndpointSlices {lists} times");

    cluster.api(1)?.delete(&format!("{SLICES}/web-{MAIN_SLICE}"))?;
    fixture.bird.wait_gone(PREFIX, None, TIMEOUT)
}
