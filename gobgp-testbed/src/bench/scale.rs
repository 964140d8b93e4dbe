//! Measures how the cost of Services grows with the number of Services and of nodes.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use super::TIMEOUT;
use super::idle::RequestCounts;
use crate::cluster::Cluster;
use crate::host::Host;
use crate::lab::Net;
use crate::parts::api::{Api, NODES};
use crate::parts::router::{Conf, Kind};
use crate::parts::service::{ADDRESSES, Service};
use crate::parts::vipcast::Spec;
use crate::process::Process;
use crate::site::{Site, check_tools};
use crate::{clock, wait};

/// The window for idle rates: two periods of the slowest heartbeat.
const IDLE_WINDOW: Duration = Duration::from_secs(24);
/// The window for the CPU time of endpoint changes: two periods of vipcast's address verification.
const WINDOW: Duration = Duration::from_secs(30);
/// The number of changes in that window. Those that change a route are further apart, so that no two share a batch.
const CHANGES: u32 = 300;
const ROUTE_CHANGES: u32 = 30;

type Part = (&'static str, fn(&mut Cluster) -> Result<()>);
/// `bgp` is last, because removing its Services takes minutes.
const PARTS: [Part; 3] = [("local", local), ("nodes", nodes), ("bgp", bgp)];

/// Runs all parts, or the named ones, and prints one line per result.
///
/// # Errors
/// If a name is unknown or a measurement fails.
pub fn run(names: &[&str]) -> Result<()> {
    let known = PARTS.map(|(name, _)| name);
    ensure!(names.iter().all(|name| known.contains(name)), "unknown part in {names:?}; expected any of {known:?}");
    check_tools()?;
    println!("{}", super::description()?);

    let mut cluster = Cluster::start(Site::build()?)?;
    for (name, measure) in PARTS {
        if names.is_empty() || names.contains(&name) {
            cluster.reset()?;
            measure(&mut cluster).inspect_err(|_| cluster.site.lab.run.keep_logs())?;
        }
    }
    Ok(())
}

fn service(api: &Api, number: usize, policy: &str, node: &str) -> Result<Service> {
    let address = format!("10.90.{}.{}", number / 250, number % 250 + 1);
    let spec = json!({"externalTrafficPolicy": policy});
    let service = Service::create(api, &format!("web-{number}"), &[(ADDRESSES, &address)], &spec)?;
    service.set_endpoints("a", &[(node, true, true)])?;
    Ok(service)
}

fn spec(cluster: &Cluster, number: u8) -> Result<Spec> {
    let kubeconfig = cluster.kubeconfig(number)?;
    Ok(Spec::manager()
        .switch("services")
        .flag("nodeName", format!("n{number}"))
        .flag("k8sConfigPath", kubeconfig.display()))
}

fn elected(spec: Spec) -> Spec {
    spec.switch("arp").switch("servicesElection").flag("interface", Net::Data.device())
}

fn with_bgp(spec: Spec) -> Spec {
    spec.switch("bgp").flag("localAS", 65000).peer(Kind::Bird.address(), Kind::Bird.asn(), "", false)
}

/// The sum of a metric over all API servers, for the series that contain all `parts`.
fn metric(cluster: &Cluster, parts: &[&str]) -> Result<f64> {
    (1..=3).map(|number| cluster.api(number)?.metric::<f64>(parts)).sum()
}

/// The load on the API servers, per second.
#[derive(Clone, Copy)]
struct ApiLoad {
    calls: f64,
    /// Delivered Lease watch events.
    events: f64,
}

impl ApiLoad {
    /// The load in addition to `baseline`.
    fn above(self, baseline: Self) -> Self {
        Self { calls: self.calls - baseline.calls, events: self.events - baseline.events }
    }
}

fn measure_idle(cluster: &Cluster) -> Result<ApiLoad> {
    let event_count = || metric(cluster, &["apiserver_watch_events_total{", "\"leases\""]);
    let requests_before = RequestCounts::now(cluster)?;
    let events_before = event_count()?;
    let from = clock::now();

    sleep(IDLE_WINDOW);
    let events = (event_count()? - events_before) / clock::since(from).as_secs_f64();
    Ok(ApiLoad { calls: requests_before.per_second(cluster)?, events })
}

/// Waits until every Service has an owner.
fn wait_hosts(services: &[Service]) -> Result<()> {
    for service in services {
        wait::until(&format!("a node to serve {}", service.name), TIMEOUT, || {
            let has_owner = service.object()?.pointer("/metadata/annotations/kube-vip.io~1vipHost").is_some();
            ensure!(has_owner, "it has no vipHost annotation");
            Ok(())
        })?;
    }
    Ok(())
}

/// Elected Services with policy Local on three nodes.
fn local(cluster: &mut Cluster) -> Result<()> {
    let open_watches = |cluster: &Cluster| metric(cluster, &["apiserver_longrunning_requests{", "verb=\"WATCH\""]);
    let api = cluster.api(1)?;
    let baseline = measure_idle(cluster)?;
    let baseline_watches = open_watches(cluster)?;
    for number in 1..=3 {
        cluster.site.vipcast(number, &elected(spec(cluster, number)?))?;
    }

    let mut services = Vec::new();
    for count in [10, 100] {
        for number in services.len()..count {
            services.push(service(&api, number, "Local", &format!("n{}", number % 3 + 1))?);
        }
        wait_hosts(&services)?;

        let calls = measure_idle(cluster)?.above(baseline).calls;
        let watches = open_watches(cluster)? - baseline_watches;
        let connections = |number| {
            let sockets = cluster.site.node(number)?.exec("ss", &["-Htnp", "state", "established"])?;
            Ok(sockets.lines().filter(|line| line.contains("\"vipcast\"")).count())
        };
        let connections = (1..=3).map(connections).collect::<Result<Vec<_>>>()?;
        println!(
            "{count} Local Services: {calls:.1} API calls/s, {watches} watches, connections per node {connections:?}"
        );
    }
    Ok(())
}

/// One process per node, first with an election and 100 Services, then with ECMP.
fn nodes(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    let baseline = measure_idle(cluster)?;

    let mut hosts = Vec::new();
    for index in 0..50 {
        let name = format!("w{index}");
        api.create(NODES, &json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}}))?;
        hosts.push(cluster.site.lab.host(&name, &[(Net::Data, 100 + index), (Net::Management, 100 + index)])?);
    }

    nodes_with_election(cluster, &hosts, baseline)?;
    nodes_with_ecmp(cluster, &hosts, baseline)
}

fn start_on(host: &Host, spec: &Spec) -> Result<Process> {
    // The API servers share two cores with all of these processes.
    sleep(Duration::from_millis(400));
    spec.clone().flag("nodeName", host.name()).start(host)
}

fn nodes_with_election(cluster: &Cluster, hosts: &[Host], baseline: ApiLoad) -> Result<()> {
    let api = cluster.api(1)?;
    let spec = elected(spec(cluster, 1)?);
    let services = (0..100).map(|number| service(&api, number, "Local", &format!("w{}", number % 50)));
    let services = services.collect::<Result<Vec<_>>>()?;

    let mut processes = Vec::new();
    for count in [25, 50] {
        for host in hosts.iter().take(count).skip(processes.len()) {
            processes.push(start_on(host, &spec)?);
        }
        wait_hosts(services.get(..count).unwrap_or_default())?;

        let ApiLoad { calls, events } = measure_idle(cluster)?.above(baseline);
        println!("{count} nodes that all serve: {calls:.0} API calls/s, {events:.0} watch events/s");
    }
    Ok(())
}

fn nodes_with_ecmp(cluster: &Cluster, hosts: &[Host], baseline: ApiLoad) -> Result<()> {
    let api = cluster.api(1)?;
    let spec = with_bgp(spec(cluster, 1)?);
    let processes = hosts.iter().map(|host| start_on(host, &spec)).collect::<Result<Vec<_>>>()?;
    sleep(IDLE_WINDOW / 2);
    let ApiLoad { calls, events } = measure_idle(cluster)?.above(baseline);

    let status_writes =
        || metric(cluster, &["apiserver_request_total{", "\"services\"", "subresource=\"status\"", "\"PUT\""]);
    let before = status_writes()?;
    for number in 100..120 {
        service(&api, number, "Cluster", "w0")?.wait_status(&[&format!("10.90.0.{}", number + 1)], TIMEOUT)?;
        sleep(Duration::from_millis(500));
    }
    for process in &processes {
        process.alive()?;
    }

    let writes = (status_writes()? - before) / 20.0;
    println!(
        "50 nodes with ECMP: {calls:.0} API calls/s, {events:.0} watch events/s, {writes:.2} status writes per new Service"
    );
    Ok(())
}

/// The CPU time of an endpoint change on a node that advertises many Services.
fn bgp(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    let bird = cluster.site.router(Kind::Bird, Conf { hold: 90, no_kernel_routes: true, ..Conf::new(Kind::Bird) })?;
    let spec = with_bgp(spec(cluster, 1)?).switch("disableServiceUpdates");
    let changed = service(&api, 0, "Cluster", "n1")?;
    let wait_routes = |count: usize| {
        wait::until(&format!("{count} routes"), TIMEOUT, || {
            ensure!(bird.count()? == count, "BIRD has {} routes", bird.count()?);
            Ok(())
        })
    };

    let mut created = 1;
    for count in [500, 5000] {
        for number in created..count {
            service(&api, number, "Cluster", "n1")?;
        }
        created = count;
        let vipcast = spec.start(cluster.site.node(1)?)?;
        wait_routes(count)?;
        sleep(Duration::from_secs(5));

        let idle = cpu_millis(&vipcast, ROUTE_CHANGES, |_| Ok(()))?;
        let endpoint_only = cpu_millis(&vipcast, CHANGES, |is_ready| {
            changed.set_endpoints("a", &[("n1", true, true), ("n2", is_ready, is_ready)])
        })?;
        let route = cpu_millis(&vipcast, ROUTE_CHANGES, |is_ready| {
            changed.set_endpoints("a", &[("n1", is_ready, is_ready)])?;
            wait_routes(count - usize::from(!is_ready))
        })?;

        let per_endpoint_change = (endpoint_only - idle) / f64::from(CHANGES);
        let per_route_change = (route - idle) / f64::from(ROUTE_CHANGES);
        let idle = idle / WINDOW.as_secs_f64();
        let megabytes = f64::from(u32::try_from(vipcast.resident_kib()?)?) * 1.024 / 1000.0;
        println!(
            "{count} BGP Services: idle CPU {idle:.2} ms/s, per endpoint change {per_endpoint_change:.2} ms, \
             or {per_route_change:.2} ms if a route changes; {megabytes:.1} MB resident"
        );
    }
    Ok(())
}

/// The CPU time in milliseconds that a process uses in one [`WINDOW`] with evenly spaced changes, which alternate
/// between `false` and `true`. Threads are sampled throughout, because idle ones exit.
fn cpu_millis(process: &Process, changes: u32, change: impl Fn(bool) -> Result<()>) -> Result<f64> {
    let start = clock::now();
    let mut threads = process.cpu_by_thread()?;
    let before: Duration = threads.values().sum();
    for round in 1..=changes {
        change(round % 2 == 0)?;
        sleep((WINDOW * round / changes).saturating_sub(clock::since(start)));
        threads.extend(process.cpu_by_thread()?);
    }
    Ok(threads.values().sum::<Duration>().saturating_sub(before).as_secs_f64() * 1000.0)
}
