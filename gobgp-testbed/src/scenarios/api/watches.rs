//! A watch that goes silent must not hide changes to Services.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::fixture::API_START;
use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{MAIN_SLICE, print_timing};
use crate::lab::{Cut, Net, management_address, node_address, node_numbers};
use crate::outcome::timing;
use crate::parts::api::{Api, LEASES};
use crate::parts::apiserver::PORT;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::service::{Service, ready_on};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::support::services;
use crate::wait::{self, TIMEOUT};

/// The node whose API server vipcast watches at first, and which fails.
const WATCHED_NODE: u8 = 1;
/// The node that runs vipcast as a worker does, without using a local API server.
const WORKER: u8 = 2;
const WORKER_NAME: &str = "n2";
/// The node whose API server stays reachable.
const SPARE_NODE: u8 = 3;

/// The longest time from a change to its route.
const MAX_DELAY: Duration = Duration::from_secs(5);
/// The addresses of the Services that are created before and after the fault.
const BEFORE_FAULT: &str = "10.90.0.1";
const AFTER_FAULT: &str = "10.90.0.2";
/// The address of a Service that etcd's restore undoes.
const UNDONE: &str = "10.90.0.3";
/// The address of a Service that is created after the API servers have restarted.
const AFTER_RESTART: &str = "10.90.0.4";
/// A node that polls lists the Services at least once in this time.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(4);
/// By how many writes the watch caches are ahead of etcd after the restore.
const UNDONE_WRITES: usize = 500;
/// How long the routes are observed after a restore. It covers two of etcd's progress notifications.
const OBSERVATION: Duration = Duration::from_secs(12);

/// vipcast on [`WORKER`], which advertises each Service to BIRD.
struct Fixture {
    bird: Rc<Router>,
    vipcast: Rc<Process>,
    /// A client for the API server of [`SPARE_NODE`].
    api: Api,
}

impl Fixture {
    /// Starts vipcast, and waits until it advertises a first Service.
    fn start(cluster: &mut Cluster, configure: fn(VipcastSpec) -> VipcastSpec) -> Result<Self> {
        cluster.wait_all_servers_listed()?;
        let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
        let api = cluster.api(SPARE_NODE)?;

        // Nothing listens on the worker's loopback at this port, so it has no local API server to prefer.
        let spec = services::spec(cluster, WORKER, &[&bird])?.flag("port", PORT + 1);
        let spec = configure(spec.flag("k8sConfigPath", cluster.kubeconfig(WATCHED_NODE)?.display()));
        let vipcast = cluster.site.vipcast(WORKER, &spec)?;

        // vipcast can only switch to an API server that it has discovered.
        vipcast.wait_log(&event("api_endpoints").field_has("endpoints", management_address(SPARE_NODE)), TIMEOUT)?;
        let fixture = Self { bird, vipcast, api };
        fixture.add_service(BEFORE_FAULT)?;
        Ok(fixture)
    }

    /// Creates a Service, and returns the time from then until its route.
    fn add_service(&self, address: &str) -> Result<Duration> {
        let service = Service::at(&self.api, &format!("web-{}", address.replace('.', "-")), address)?;
        service.set_endpoints(MAIN_SLICE, &[ready_on(WORKER_NAME)])?;
        let created = clock::now();
        self.bird.wait_best(&format!("{address}/32"), node_address(WORKER), TIMEOUT)?;
        Ok(clock::since(created))
    }

    /// Creates a Service after the fault, and checks that it is advertised within [`MAX_DELAY`].
    fn expect_prompt_route(&self, fault: &str) -> Result<()> {
        let delay = self.add_service(AFTER_FAULT)?;
        print_timing(&format!("new Service to its route after {fault}"), delay);
        timing!(delay <= MAX_DELAY, "the route took {delay:?}");
        Ok(())
    }

    /// When the Services lease was last renewed.
    fn last_renewal(&self) -> Result<Duration> {
        let lease = self.api.lease_at(&format!("{LEASES}/plndr-svcs-lock"))?;
        lease.context("there is no Lease")?.time("renewTime")
    }

    /// Waits for a renewal that vipcast knows of. It has the response to one renewal when it sends the next.
    fn wait_acknowledged_renewal(&self) -> Result<()> {
        for _ in 0..2 {
            let previous = self.last_renewal()?;
            wait::until("a renewal", TIMEOUT, || {
                ensure!(self.last_renewal()? > previous, "the Lease is unchanged");
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Checks that no watch replays what the restore undid, which would swap the routes of the two later Services.
    fn expect_stable_routes(&self) -> Result<()> {
        // The log can trail the router.
        self.vipcast.wait_log(&event("route_advertised").field_has("prefix", AFTER_FAULT), TIMEOUT)?;
        self.vipcast.wait_log(&event("route_withdrawn").field_has("prefix", UNDONE), TIMEOUT)?;
        let mark = self.vipcast.log().mark();
        wait::holds("the set of routes", OBSERVATION, || {
            self.vipcast.never_logged_since(mark, &event("route_advertised"))?;
            self.vipcast.never_logged_since(mark, &event("route_withdrawn"))
        })
    }
}

fn with_election(spec: VipcastSpec) -> VipcastSpec {
    spec.switch("servicesElection")
}

/// Without an election the node sends no request that could fail, so only TCP keepalive notices.
pub(super) fn watch_power_loss(cluster: &mut Cluster) -> Result<()> {
    let fixture = Fixture::start(cluster, |spec| spec)?;
    cluster.site.lab.cut(cluster.site.node(WATCHED_NODE)?, Net::Management, Cut::Both)?;
    fixture.expect_prompt_route("the API server's host went silent")
}

/// The kernel still answers keepalive probes, so only the lease renewals notice.
pub(super) fn watch_frozen(cluster: &mut Cluster) -> Result<()> {
    let fixture = Fixture::start(cluster, with_election)?;
    cluster.server(WATCHED_NODE)?.process()?.freeze()?;
    fixture.expect_prompt_route("the API server froze")
}

/// The API servers keep running, so their watch caches stay ahead of etcd.
pub(super) fn watch_restored(cluster: &mut Cluster) -> Result<()> {
    let outcome = restore_etcd_under_watch(cluster);

    // The next scenario needs fresh caches.
    if outcome.is_err() {
        cluster.kill_servers();
    }
    outcome
}

/// Restores etcd to before a Service was created. vipcast must withdraw that Service and notice a new one.
fn restore_etcd_under_watch(cluster: &mut Cluster) -> Result<()> {
    let fixture = Fixture::start(cluster, with_election)?;
    let snapshot = cluster.site.lab.run.dir().join("one-service.db");
    cluster.etcd.snapshot(&snapshot)?;

    // etcd must stay behind the caches until the scenario ends.
    cluster.etcd.advance_revision(UNDONE_WRITES)?;
    fixture.add_service(UNDONE)?;
    // Like any real backup, the snapshot must be older than the last renewal, because that reveals the restore.
    fixture.wait_acknowledged_renewal()?;
    cluster.etcd.restore(&snapshot)?;
    for server in &cluster.servers {
        server.wait_ready(TIMEOUT)?;
    }

    // Each resource has its own connection to etcd, so a ready server may not serve Leases yet.
    wait::until("Leases to be readable", TIMEOUT, || fixture.last_renewal())?;
    fixture.expect_prompt_route("an etcd restore")?;
    fixture.bird.wait_gone(&format!("{UNDONE}/32"), None, TIMEOUT)?;
    fixture.vipcast.wait_log(&event("watch_cache_stale").field("kind", "services"), TIMEOUT)?;
    fixture.expect_stable_routes()?;
    expect_watches_after_restart(cluster, &fixture)
}

/// Restarts the API servers, as the log advises. vipcast must notice a new Service, and stop polling.
fn expect_watches_after_restart(cluster: &mut Cluster, fixture: &Fixture) -> Result<()> {
    cluster.kill_servers();
    for server in &mut cluster.servers {
        server.restart()?;
    }
    for server in &cluster.servers {
        server.wait_ready(API_START)?;
    }
    fixture.add_service(AFTER_RESTART)?;

    let count_lists = || -> Result<u64> {
        let series = ["apiserver_request_total{", "verb=\"LIST\"", ",resource=\"services\""];
        node_numbers().map(|number| cluster.api(number)?.metric::<u64>(&series)).sum()
    };
    wait::until("the polling to end", TIMEOUT, || {
        let before = count_lists()?;
        std::thread::sleep(MAX_POLL_INTERVAL);
        let after = count_lists()?;
        ensure!(before > 0 && after == before, "the lists of Services went from {before} to {after}");
        Ok(())
    })
}
