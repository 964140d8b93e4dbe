//! Four Services behind kube-proxy, and clients that connect and send ARP requests throughout the migration.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::clock;
use crate::cluster::Cluster;
use crate::expect::{MAIN_SLICE, neighbor_host, print_timing};
use crate::lab::management_address;
use crate::outcome::timing;
use crate::parts::responders::{Responders, longest};
use crate::parts::router::Router;
use crate::parts::service::{Service, ready_on};
use crate::parts::tcp_traffic::{self, TcpProbe};
use crate::parts::{kubeproxy, metallb};
use crate::process::Process;
use crate::support::metallb::wait_routes;
use crate::support::services::start_kube_proxy;
use crate::wait::{self, TIMEOUT};

/// The Services' addresses, by how they are announced and by their `externalTrafficPolicy`.
const L2_CLUSTER: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 100);
const L2_LOCAL: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 101);
pub(super) const BGP_CLUSTER: Ipv4Addr = Ipv4Addr::new(10, 90, 0, 1);
const BGP_LOCAL: Ipv4Addr = Ipv4Addr::new(10, 90, 0, 2);
const L2_ADDRESSES: [Ipv4Addr; 2] = [L2_CLUSTER, L2_LOCAL];

/// The node of the only backend. The backend identifies itself to clients by the node's name.
const BACKEND_NODE: u8 = 2;
const BACKEND_NAME: &str = "n2";

/// A Service to create, and the address that MetalLB allocates to it.
struct PlannedService {
    pool: &'static str,
    policy: &'static str,
    address: Ipv4Addr,
}

const PLANNED_SERVICES: [PlannedService; 4] = [
    PlannedService { pool: "lan", policy: "Cluster", address: L2_CLUSTER },
    PlannedService { pool: "lan", policy: "Local", address: L2_LOCAL },
    PlannedService { pool: "routed", policy: "Cluster", address: BGP_CLUSTER },
    PlannedService { pool: "routed", policy: "Local", address: BGP_LOCAL },
];

/// One of the two load balancers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Program {
    Metallb,
    Vipcast,
}

/// The longest outage that one step of the guide may cause.
const MAX_OUTAGE: Duration = Duration::from_secs(1);
const CONNECTION_INTERVAL: Duration = Duration::from_millis(50);
/// How long a step is observed after its commands, for effects that come late.
const OBSERVATION: Duration = Duration::from_millis(700);
/// The ARP samples of this period show which addresses are answered now.
const RECENT_SAMPLES: Duration = Duration::from_millis(200);
/// How many ARP samples must agree that the speakers have settled.
const MIN_SAMPLES: usize = 5;

/// A Service and its client.
struct Flow {
    service: Service,
    address: Ipv4Addr,
    probe: TcpProbe,
}

impl Flow {
    /// Fails unless the Service's status still has its address.
    fn expect_address(&self) -> Result<()> {
        self.service.wait_status(&[&self.address.to_string()], Duration::ZERO)
    }
}

/// Creates a Service with this pool and traffic policy, and its backend.
fn create_service(cluster: &Cluster, pool: &str, policy: &str) -> Result<Service> {
    let ports = json!([{"name": "http", "protocol": "TCP", "port": tcp_traffic::PORT}]);
    let spec = json!({"externalTrafficPolicy": policy, "ports": ports, "loadBalancerClass": super::CLASS});
    let name = format!("{pool}-{}", policy.to_lowercase());
    let service = Service::create(&cluster.api(1)?, &name, &[("metallb.io/address-pool", pool)], &spec)?;
    let backend = management_address(BACKEND_NODE);
    service.set_backends(MAIN_SLICE, tcp_traffic::PORT, |_| backend.to_string(), &[ready_on(BACKEND_NAME)])?;
    Ok(service)
}

/// Waits until at most one node answers for each L2 address. Speakers that have not found each other yet all answer.
fn wait_no_dual_ownership(responders: &Responders) -> Result<()> {
    wait::until("one owner for each L2 address", TIMEOUT, || {
        let samples = responders.since(clock::now().saturating_sub(OBSERVATION))?;
        let has_dual_ownership = samples.iter().any(|sample| sample.nodes.len() > 1);
        ensure!(samples.len() >= MIN_SAMPLES && !has_dual_ownership, "the samples are {samples:?}");
        Ok(())
    })
}

/// The Services and their clients.
pub(super) struct Traffic {
    flows: Vec<Flow>,
    responders: Responders,
    /// kube-proxy on each node, and the backend.
    _processes: Vec<Process>,
}

impl Traffic {
    /// Returns when MetalLB serves all Services.
    pub(super) fn start(cluster: &mut Cluster, router: &Router) -> Result<Self> {
        let mut processes = vec![tcp_traffic::serve(cluster.site.node(BACKEND_NODE)?, BACKEND_NAME)?];
        for number in 1..=3 {
            processes.push(start_kube_proxy(cluster, number)?);
        }

        let neighbor = neighbor_host(&mut cluster.site)?;
        let mut flows = Vec::new();
        for PlannedService { pool, policy, address } in PLANNED_SERVICES {
            let service = create_service(cluster, pool, policy)?;
            service.wait_status(&[&address.to_string()], TIMEOUT)?;
            let client = if L2_ADDRESSES.contains(&address) { &neighbor } else { &cluster.site.lab.client };
            let probe = TcpProbe::start(client, address.into(), CONNECTION_INTERVAL)?;
            flows.push(Flow { service, address, probe });
        }

        wait_routes(router, BGP_CLUSTER, &[1, 2, 3])?;
        for flow in &flows {
            kubeproxy::wait_rules(&cluster.site.lab.nodes, flow.address.into())?;
            flow.probe.wait_server(BACKEND_NAME, clock::now(), TIMEOUT)?;
        }
        let responders = Responders::watch(&mut cluster.site, L2_ADDRESSES.to_vec())?;
        wait_no_dual_ownership(&responders)?;
        Ok(Self { flows, responders, _processes: processes })
    }

    /// Waits until `program` serves the L2 addresses. Both answer alike, but only MetalLB's status objects belong to Pods.
    pub(super) fn wait_served_by(&self, cluster: &Cluster, program: Program) -> Result<()> {
        let expected = if program == Program::Metallb { L2_ADDRESSES.len() } else { 0 };
        wait::until("the L2 addresses to change hands", TIMEOUT, || {
            let statuses = cluster.api(1)?.list(&metallb::collection("servicel2statuses"))?;
            let owners = statuses.iter().filter_map(|status| status.pointer("/metadata/ownerReferences/0/kind"));
            ensure!(owners.filter(|kind| *kind == "Pod").count() == expected, "the statuses are {statuses:?}");
            self.expect_answered()
        })
    }

    /// Fails unless a node has recently answered ARP for each L2 address.
    fn expect_answered(&self) -> Result<()> {
        let samples = self.responders.since(clock::now().saturating_sub(RECENT_SAMPLES))?;
        for address in L2_ADDRESSES {
            let is_answered = samples.iter().any(|sample| sample.address == address && !sample.nodes.is_empty());
            ensure!(is_answered, "no node answers ARP for {address}");
        }
        Ok(())
    }

    /// Runs a step, and checks that the Services keep their addresses, stay up and never have two L2 owners.
    pub(super) fn measure<T>(&self, name: &str, action: impl FnOnce() -> Result<T>) -> Result<T> {
        let from = clock::now();
        // Run the step, and wait until all Services answer again.
        let result = action().with_context(|| name.to_owned())?;
        wait::holds("the Services' addresses", OBSERVATION, || self.flows.iter().try_for_each(Flow::expect_address))?;
        wait::until("ARP replies", TIMEOUT, || self.expect_answered())?;
        for flow in &self.flows {
            flow.probe.wait_server(BACKEND_NAME, clock::now(), TIMEOUT)?;
        }

        self.expect_undisturbed(name, from)?;
        Ok(result)
    }

    /// Fails if, since the step `name` began at `from`, an L2 address had two owners or a Service a long outage.
    fn expect_undisturbed(&self, name: &str, from: Duration) -> Result<()> {
        let to = clock::now();
        let samples = self.responders.since(from)?;
        let dual_owned_sample = samples.iter().find(|sample| sample.nodes.len() > 1);
        ensure!(dual_owned_sample.is_none(), "{name}: two L2 owners: {dual_owned_sample:?}");
        for Flow { service, address, probe } in &self.flows {
            let (_failures, outage) = probe.failures_and_outage(from, to)?;
            print_timing(&format!("{name}: {} without connections", service.name), outage);
            timing!(outage <= MAX_OUTAGE, "{name}: {} was down for {outage:?}", service.name);
            if L2_ADDRESSES.contains(address) {
                let arp_outage = longest(&samples, *address, |sample| sample.nodes.is_empty());
                print_timing(&format!("{name}: {} without ARP replies", service.name), arp_outage);
                timing!(arp_outage <= MAX_OUTAGE, "{name}: no ARP reply for {} in {arp_outage:?}", service.name);
            }
        }
        Ok(())
    }
}
