//! Four Services behind kube-proxy, and clients that connect and send ARP requests throughout the migration.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::cluster::Cluster;
use crate::lab::Net;
use crate::outcome::timing;
use crate::parts::kubeproxy;
use crate::parts::responders::{Responders, longest};
use crate::parts::router::Router;
use crate::parts::service::{Service, ready_on};
use crate::parts::tcp_traffic::{self, TcpProbe};
use crate::process::Process;
use crate::scenarios::TIMEOUT;
use crate::scenarios::expect::print_timing;
use crate::scenarios::metallb::wait_routes;
use crate::{clock, wait};

const L2_CLUSTER: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 100);
const L2_LOCAL: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 101);
pub(super) const BGP_CLUSTER: Ipv4Addr = Ipv4Addr::new(10, 90, 0, 1);
const BGP_LOCAL: Ipv4Addr = Ipv4Addr::new(10, 90, 0, 2);
const L2_ADDRESSES: [Ipv4Addr; 2] = [L2_CLUSTER, L2_LOCAL];
/// Each Service's pool and traffic policy, and the address that MetalLB allocates.
const SERVICES: [(&str, &str, Ipv4Addr); 4] = [
    ("lan", "Cluster", L2_CLUSTER),
    ("lan", "Local", L2_LOCAL),
    ("routed", "Cluster", BGP_CLUSTER),
    ("routed", "Local", BGP_LOCAL),
];

const MAX_OUTAGE: Duration = Duration::from_secs(1);
const CONNECTION_INTERVAL: Duration = Duration::from_millis(50);
/// How long a step is observed after its commands, for effects that come late.
const AFTERMATH: Duration = Duration::from_millis(700);

/// A Service and its client.
struct Flow {
    service: Service,
    address: Ipv4Addr,
    probe: TcpProbe,
}

/// Creates a Service with this pool and traffic policy, whose backend is on n2.
fn create_service(cluster: &Cluster, pool: &str, policy: &str) -> Result<Service> {
    let ports = json!([{"name": "http", "protocol": "TCP", "port": tcp_traffic::PORT}]);
    let spec = json!({"externalTrafficPolicy": policy, "ports": ports});
    let name = format!("{pool}-{}", policy.to_lowercase());
    let service = Service::create(&cluster.api(1)?, &name, &[("metallb.io/address-pool", pool)], &spec)?;
    service.set_backends("a", tcp_traffic::PORT, |_| Net::Management.v4(12).to_string(), &[ready_on("n2")])?;
    Ok(service)
}

pub(super) struct Traffic {
    flows: Vec<Flow>,
    responders: Responders,
    /// kube-proxy on each node, and the only backend, on n2.
    _programs: Vec<Process>,
}

impl Traffic {
    /// Returns when MetalLB serves all Services.
    pub(super) fn start(cluster: &mut Cluster, router: &Router) -> Result<Self> {
        let mut programs = vec![tcp_traffic::serve(cluster.site.node(2)?, "n2")?];
        for number in 1..=3 {
            let address = Net::Management.v4(10 + number);
            programs.push(kubeproxy::start(cluster.site.node(number)?, address, &cluster.admin_kubeconfig(number)?)?);
        }

        let neighbor = cluster.site.host("neighbour", 70)?;
        let mut flows = Vec::new();
        for (pool, policy, address) in SERVICES {
            let service = create_service(cluster, pool, policy)?;
            service.wait_status(&[&address.to_string()], TIMEOUT)?;
            let client = if pool == "lan" { &neighbor } else { &cluster.site.lab.client };
            let probe = TcpProbe::start(client, address.into(), CONNECTION_INTERVAL)?;
            flows.push(Flow { service, address, probe });
        }

        wait_routes(router, BGP_CLUSTER, &[1, 2, 3])?;
        for flow in &flows {
            flow.probe.wait_server("n2", clock::now(), TIMEOUT)?;
        }
        let responders = Responders::watch(&mut cluster.site, L2_ADDRESSES.to_vec())?;
        // Speakers that have not found each other yet all answer.
        wait::until("one owner for each L2 address", TIMEOUT, || {
            let samples = responders.since(clock::now().saturating_sub(AFTERMATH))?;
            ensure!(samples.len() > 4 && samples.iter().all(|sample| sample.nodes.len() < 2), "{samples:?}");
            Ok(())
        })?;
        Ok(Self { flows, responders, _programs: programs })
    }

    /// Waits until each L2 address is bound on a node, as by vipcast, or on none, as with MetalLB.
    pub(super) fn wait_bound(&self, cluster: &Cluster, is_bound: bool) -> Result<()> {
        wait::until("the L2 addresses to change hands", TIMEOUT, || {
            let mut bound: Vec<IpAddr> = Vec::new();
            for node in &cluster.site.lab.nodes {
                bound.extend(node.addresses(Net::Data.device())?);
            }
            let is_done = L2_ADDRESSES.iter().all(|address| bound.contains(&IpAddr::V4(*address)) == is_bound);
            ensure!(is_done, "the nodes have {bound:?}");
            self.expect_answered()
        })
    }

    fn expect_answered(&self) -> Result<()> {
        let samples = self.responders.since(clock::now().saturating_sub(Duration::from_millis(200)))?;
        for address in L2_ADDRESSES {
            let is_answered = samples.iter().any(|sample| sample.address == address && !sample.nodes.is_empty());
            ensure!(is_answered, "no node answers ARP for {address}");
        }
        Ok(())
    }

    /// Runs a step, and checks that the Services keep their addresses, stay up and never have two L2 owners.
    pub(super) fn measure<T>(&self, name: &str, step: impl FnOnce() -> Result<T>) -> Result<T> {
        let from = clock::now();
        let result = step().with_context(|| name.to_owned())?;
        wait::holds("the Services' addresses", AFTERMATH, || {
            self.flows
                .iter()
                .try_for_each(|flow| flow.service.wait_status(&[&flow.address.to_string()], Duration::ZERO))
        })?;
        wait::until("ARP replies", TIMEOUT, || self.expect_answered())?;
        for flow in &self.flows {
            flow.probe.wait_server("n2", clock::now(), TIMEOUT)?;
        }

        let to = clock::now();
        let samples = self.responders.since(from)?;
        let dual = samples.iter().find(|sample| sample.nodes.len() > 1);
        ensure!(dual.is_none(), "{name}: two L2 owners: {dual:?}");
        for Flow { service, address, probe } in &self.flows {
            let (_, outage) = probe.failures_and_outage(from, to)?;
            print_timing(&format!("{name}: {} without connections", service.name), outage);
            timing!(outage <= MAX_OUTAGE, "{name}: {} was down for {outage:?}", service.name);
            if L2_ADDRESSES.contains(address) {
                let silence = longest(&samples, *address, |sample| sample.nodes.is_empty());
                print_timing(&format!("{name}: {} without ARP replies", service.name), silence);
                timing!(silence <= MAX_OUTAGE, "{name}: no ARP reply for {} in {silence:?}", service.name);
            }
        }
        Ok(result)
    }
}
