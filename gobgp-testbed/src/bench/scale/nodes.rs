//! Measures the load on the API servers by the number of Services and of nodes, and failover among many nodes.
//!
//! With `--servicesElection`, one node, the *coordinator*, assigns each Service an owner. In a large cluster, an owner
//! chooses its successors from a small group of nodes, its *cell*. See docs/design/placement.md and failover.md.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::api_load::{ApiLoad, count_connections, measure_idle, measure_load, open_watches, service_status_writes};
use super::specs::{services_only, with_arp_election, with_bgp, with_pool};
use super::{Options, anycast, fleet};
use crate::bench::statistics::Summary;
use crate::bench::usage::{CPU_WINDOW, cpu_percents};
use crate::bench::{TIMEOUT, service_address};
use crate::cluster::Cluster;
use crate::heartbeats::{self, Role};
use crate::host::Host;
use crate::lab::{Net, node_address, node_numbers};
use crate::parts::api::{Api, NODES};
use crate::parts::router::{RouterConfig, RouterKind};
use crate::parts::service::{ADDRESSES, Service, ready_on};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::{clock, wait};

/// How long new processes get to form their cells and finish their first requests.
const SETTLE_TIME: Duration = Duration::from_secs(8);
/// How much longer they get for the requests that they make only once, such as the review of their permissions.
const STARTUP_TIME: Duration = Duration::from_secs(30);
/// The numbers of Services on three nodes, in ascending order.
const LOCAL_SERVICE_COUNTS: [usize; 2] = [10, 100];
/// The number of Services for each node of the large cluster.
const SERVICES_PER_NODE: usize = 2;
/// The default number of nodes in the large cluster.
const NODE_COUNT: u8 = 50;
/// The host number of its first node.
const FIRST_HOST: u8 = 100;
/// The most nodes that its subnet has room for.
pub(super) const MAX_NODES: u8 = 150;
/// One node in this many loses power.
const FAILURE_STRIDE: usize = 10;
/// The pause before each process starts, because the API servers share two cores with all of them.
const START_INTERVAL: Duration = Duration::from_millis(200);
/// How long the coordinator gets to learn of a new endpoint, and the cells to recover from the last failure.
const RECOVERY_TIME: Duration = Duration::from_secs(3);
/// The first node of the large cluster, which never fails.
const FIRST_NODE: &str = "w0";
/// The lab node whose API server all nodes of the large cluster use.
const API_NODE: u8 = 1;
/// The suffix of each Service's only EndpointSlice.
const SLICE: &str = "a";
/// The JSON pointer to the annotation that names a Service's owner.
const VIP_HOST: &str = "/metadata/annotations/kube-vip.io~1vipHost";

/// A Service's `externalTrafficPolicy`.
#[derive(Clone, Copy)]
enum TrafficPolicy {
    /// Any node can serve it.
    Cluster,
    /// Only a node with a ready endpoint can serve it.
    Local,
}

/// Creates a Service with a ready endpoint on `node`.
fn create_service(api: &Api, number: usize, policy: TrafficPolicy, node: &str) -> Result<Service> {
    let policy = match policy {
        TrafficPolicy::Cluster => "Cluster",
        TrafficPolicy::Local => "Local",
    };
    let address = service_address(number);
    let spec = json!({"externalTrafficPolicy": policy});
    let service = Service::create(api, &format!("web-{number}"), &[(ADDRESSES, &address)], &spec)?;
    service.set_endpoints(SLICE, &[ready_on(node)])?;
    Ok(service)
}

/// Waits until every Service has an owner.
fn wait_owners(services: &[Service]) -> Result<()> {
    for service in services {
        wait::until(&format!("a node to serve {}", service.name), TIMEOUT, || {
            let has_owner = service.object()?.pointer(VIP_HOST).is_some();
            ensure!(has_owner, "it has no vipHost annotation");
            Ok(())
        })?;
    }
    Ok(())
}

/// Measures the idle API load of three nodes with elected Services of policy Local.
pub(super) fn measure_local_services(cluster: &mut Cluster, _: &Options) -> Result<()> {
    let api = cluster.api(API_NODE)?;
    let baseline = measure_idle(cluster)?;
    let baseline_watches = open_watches(cluster)?;
    for number in node_numbers() {
        cluster.site.vipcast(number, &with_arp_election(services_only(cluster, number)?))?;
    }

    let mut services = Vec::new();
    for count in LOCAL_SERVICE_COUNTS {
        for number in services.len()..count {
            // The endpoints, and thus the owners, take turns over the nodes.
            let node = format!("n{}", number % cluster.site.lab.nodes.len() + 1);
            services.push(create_service(&api, number, TrafficPolicy::Local, &node)?);
        }
        wait_owners(&services)?;

        let calls = measure_idle(cluster)?.above(&baseline).calls;
        let watches = open_watches(cluster)?.above(&baseline_watches);
        let connections =
            node_numbers().map(|number| count_connections(cluster, number)).collect::<Result<Vec<_>>>()?;
        println!(
            "{count} Local Services: API calls/s {calls}, watches {watches}, connections per node {connections:?}"
        );
    }
    Ok(())
}

/// Measures the API load of three BGP nodes without an election, soon after many Services were created.
pub(super) fn measure_burst(cluster: &mut Cluster, _: &Options) -> Result<()> {
    const SERVICES: u32 = 500;
    const WINDOW: Duration = Duration::from_secs(20);

    let baseline = measure_idle(cluster)?;
    let baseline_watches = open_watches(cluster)?;
    let router = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    // The Nodes determine which process writes.
    let api = cluster.api(API_NODE)?;
    for number in node_numbers() {
        create_node(&api, &format!("n{number}"))?;
    }
    for number in node_numbers() {
        // kube-vip's ClusterRole allows no Events.
        let kubeconfig = cluster.admin_kubeconfig(number)?;
        let spec = with_bgp(services_only(cluster, number)?).flag("k8sConfigPath", kubeconfig.display());
        cluster.site.vipcast(number, &spec)?;
        router.wait_established(node_address(number), TIMEOUT)?;
    }
    fleet::create(cluster, 0..SERVICES)?;
    sleep(SETTLE_TIME);

    let calls = measure_load(cluster, WINDOW)?.above(&baseline).calls;
    let watches = open_watches(cluster)?.above(&baseline_watches);
    let later_calls = measure_idle(cluster)?.above(&baseline).calls;
    println!("{SERVICES} new Services with ECMP: API calls/s {calls}, then {later_calls}, watches {watches}");
    Ok(())
}

pub(super) fn create_node(api: &Api, name: &str) -> Result<()> {
    api.create(NODES, &json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}}))?;
    Ok(())
}

/// Creates the hosts of the large cluster, `w0`, `w1` and so on, each with its Node object.
fn add_nodes(cluster: &Cluster, options: &Options) -> Result<Vec<Host>> {
    let api = cluster.api(API_NODE)?;
    let mut hosts = Vec::new();
    for index in 0..options.processes.unwrap_or(NODE_COUNT) {
        let name = format!("w{index}");
        create_node(&api, &name)?;
        let number = FIRST_HOST + index;
        hosts.push(cluster.site.lab.host(&name, &[(Net::Data, number), (Net::Management, number)])?);
    }
    Ok(hosts)
}

/// Starts vipcast on each host, under that host's node name.
fn start_on_all(hosts: &[Host], spec: &VipcastSpec) -> Result<Vec<Process>> {
    let mut processes = Vec::new();
    for host in hosts {
        sleep(START_INTERVAL);
        processes.push(spec.clone().flag("nodeName", host.name()).start(host)?);
    }
    Ok(processes)
}

/// Measures the idle API load of many nodes with elected Services, and the failover of some owners.
pub(super) fn measure_elected(cluster: &mut Cluster, options: &Options) -> Result<()> {
    let baseline = measure_idle(cluster)?;
    let hosts = add_nodes(cluster, options)?;
    let api = cluster.api(API_NODE)?;
    let spec = with_arp_election(services_only(cluster, API_NODE)?);

    let mut services = Vec::new();
    for number in 0..hosts.len() * SERVICES_PER_NODE {
        let node = format!("w{}", number % hosts.len());
        services.push(create_service(&api, number, TrafficPolicy::Local, &node)?);
    }

    let processes = start_on_all(&hosts, &spec)?;
    wait_owners(&services)?;
    sleep(SETTLE_TIME);

    let first_calls = measure_idle(cluster)?.above(&baseline).calls;
    sleep(STARTUP_TIME);
    let ApiLoad { calls, events } = measure_idle(cluster)?.above(&baseline);
    let nodes_with_successor =
        processes.iter().filter(|process| heartbeats::has_successor(process, Role::ServiceOwner)).count();
    println!(
        "{} nodes that all serve: API calls/s {first_calls}, then {calls}, {events:.0} watch events/s, \
         {nodes_with_successor} with a successor",
        hosts.len()
    );
    measure_failovers(cluster, &services, &hosts, &processes)
}

/// Fails one node in [`FAILURE_STRIDE`], except for [`FIRST_NODE`], and prints how long each failover takes.
fn measure_failovers(cluster: &Cluster, services: &[Service], hosts: &[Host], processes: &[Process]) -> Result<()> {
    // Node N owns Service N, because it has its only endpoint.
    let owners = services.iter().zip(hosts).zip(processes);
    for ((service, host), process) in owners.skip(FAILURE_STRIDE).step_by(FAILURE_STRIDE) {
        let elapsed = fail_owner(cluster, service, host, process)?;
        println!("{} loses power: its Service names another owner after {} ms", host.name(), elapsed.as_millis());
    }
    Ok(())
}

/// Freezes and disconnects the owner of a Service, and returns the time until the Service names the first node instead.
fn fail_owner(cluster: &Cluster, service: &Service, host: &Host, process: &Process) -> Result<Duration> {
    // With the policy `Local`, the address can move only to a node that has an endpoint.
    service.set_endpoints(SLICE, &[ready_on(host.name()), ready_on(FIRST_NODE)])?;
    sleep(RECOVERY_TIME);

    let failed_at = clock::now();
    process.freeze()?;
    cluster.site.lab.cut_all(std::slice::from_ref(host), &[Net::Data, Net::Management])?;
    wait::until(&format!("{FIRST_NODE} to serve {}", service.name), TIMEOUT, || {
        let object = service.object()?;
        let owner = object.pointer(VIP_HOST);
        ensure!(owner.is_some_and(|owner| owner == FIRST_NODE), "its owner is {owner:?}");
        Ok(())
    })?;
    Ok(clock::since(failed_at))
}

/// Measures the idle API load of many nodes without an election, and their writes for a new Service.
pub(super) fn measure_ecmp(cluster: &mut Cluster, options: &Options) -> Result<()> {
    /// The number of Services over which the status writes are averaged.
    const NEW_SERVICES: u8 = 20;
    /// The number of the first one, which determines its name and address.
    const FIRST_NEW_SERVICE: usize = 100;
    /// How long the other nodes get to write a status that one node has already written.
    const WRITE_WINDOW: Duration = Duration::from_millis(500);

    let baseline = measure_idle(cluster)?;
    let hosts = add_nodes(cluster, options)?;
    let api = cluster.api(API_NODE)?;
    let spec = with_bgp(services_only(cluster, API_NODE)?);
    let processes = start_on_all(&hosts, &spec)?;
    sleep(SETTLE_TIME);
    let ApiLoad { calls, events } = measure_idle(cluster)?.above(&baseline);

    let writes_before = service_status_writes(cluster)?;
    for number in (FIRST_NEW_SERVICE..).take(usize::from(NEW_SERVICES)) {
        let service = create_service(&api, number, TrafficPolicy::Cluster, FIRST_NODE)?;
        service.wait_status(&[&service_address(number)], TIMEOUT)?;
        sleep(WRITE_WINDOW);
    }
    // A node that has crashed would lower the count.
    for process in &processes {
        process.alive()?;
    }

    let writes = (service_status_writes(cluster)? - writes_before) / f64::from(NEW_SERVICES);
    println!(
        "{} nodes with ECMP: API calls/s {calls}, {events:.0} watch events/s, \
         {writes:.2} status writes per new Service",
        hosts.len()
    );
    Ok(())
}

/// Measures the idle API load and CPU use of many nodes without an election, one of which allocates from a pool.
pub(super) fn measure_anycast(cluster: &mut Cluster, options: &Options) -> Result<()> {
    let baseline = measure_idle(cluster)?;
    let hosts = add_nodes(cluster, options)?;
    let spec = with_pool(cluster, API_NODE, with_bgp(services_only(cluster, API_NODE)?), &anycast::pool_range())?;
    let processes = start_on_all(&hosts, &spec)?;
    anycast::allocate(&cluster.api(API_NODE)?, 0)?;
    sleep(SETTLE_TIME + STARTUP_TIME);

    let ApiLoad { calls, events } = measure_idle(cluster)?.above(&baseline);
    let percents = cpu_percents(&Vec::from_iter(&processes), CPU_WINDOW)?;
    let Summary { median, worst, .. } = Summary::of(percents).context("no process runs")?;
    println!(
        "{} nodes with anycast and a pool: API calls/s {calls}, {events:.0} watch events/s, \
         CPU per node {median:.2} %, at most {worst:.2} %",
        hosts.len()
    );
    Ok(())
}
