//! Counts the connections that survive planned moves with vipcast, MetalLB and kube-vip, and measures the throughput
//! of a connection that vipcast forwards.
//!
//! Each program serves one IPv4 Service with policy Local on three nodes, with kube-proxy. A move is observed from the
//! client, by the pod that a new connection reaches.

pub mod power_loss;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::scale::API_FLAGS;
use super::statistics::Summary;
use super::{RUNS, TIMEOUT, description, report};
use crate::cluster::Cluster;
use crate::lab::{NODE_AS, Net, node_numbers};
use crate::parts::api::NODES;
use crate::parts::kubevip::{self, Environment, variable};
use crate::parts::metallb::{self, Crds, Installation, object};
use crate::parts::pods::{Pod, PodNetwork};
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::service::{ADDRESSES, Endpoint, SERVICES, Service, not_ready_on, ready_on, terminating_on};
use crate::parts::streams::{self, ANY_PORT, BLOCK_OCTETS, IdleStream, StreamServer, Streams};
use crate::parts::vipcast;
use crate::process::Process;
use crate::site::{Site, check_tools, step};
use crate::{clock, paths, wait};

const COUNT: usize = 30;
/// How long a program gets to react to a rollout, and a connection to advance.
const PATIENCE: Duration = Duration::from_secs(2);
/// How long a restarted process is down, and how long it then runs before the next one stops.
const RESTART_PAUSE: Duration = Duration::from_millis(1500);
const THROUGHPUT_WINDOW: Duration = Duration::from_millis(300);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Program {
    Vipcast,
    Metallb,
    KubeVip,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    Arp,
    Ecmp,
}

/// Gives the conditions of a pod on the named node.
type Conditions = fn(&str) -> Endpoint<'_>;

/// Runs the trials of a benchmark, and returns its tables.
type Measure = fn(&Fixture<'_>) -> Result<String>;

/// The cells of each row of the report, in the order of the programs.
#[derive(Default)]
struct Table(BTreeMap<String, Vec<String>>);

impl Table {
    fn add(&mut self, row: &str, cell: impl ToString) {
        self.0.entry(row.to_owned()).or_default().push(cell.to_string());
    }

    fn rows(&self) -> String {
        let rows: Vec<_> = self.0.iter().map(|(row, cells)| format!("| {row} | {} |", cells.join(" | "))).collect();
        rows.join("\n")
    }
}

/// Runs the benchmark, and writes `connections.md`.
///
/// # Errors
/// If a program is missing or does not serve the Service.
pub fn run() -> Result<()> {
    run_with("connections.md", RouterConfig::new(RouterKind::Bird).with_multipath(), measure)
}

/// Writes the tables that `measure` returns to the report `file`.
fn run_with(file: &str, router: RouterConfig, measure: Measure) -> Result<()> {
    check_tools()?;
    let description = description()?;
    let mut cluster = Cluster::start_with(Site::build()?, &API_FLAGS)?;
    let tables = with_fixture(&mut cluster, router, measure).inspect_err(|_| cluster.site.lab.run.keep_logs())?;
    let text = format!("{description}\n\n{tables}");
    println!("\n{text}");
    report::write(file, &text)
}

fn with_fixture(cluster: &mut Cluster, config: RouterConfig, measure: Measure) -> Result<String> {
    let router = cluster.site.router(RouterKind::Bird, config)?;
    router.host().sysctl(&["net.ipv4.fib_multipath_hash_policy=1"])?;
    let metallb = Installation::new(cluster, Crds::Metallb)?;
    // The pod network creates its own Nodes.
    cluster.delete_all(NODES)?;
    let network = PodNetwork::start(cluster)?;
    let pods = node_numbers().map(|node| Ok((node, network.pod(cluster, node, 5)?))).collect::<Result<_>>()?;
    let fixture = Fixture { cluster, router, metallb, pods };
    let _servers = fixture.pods.values().map(|pod| StreamServer::start(&pod.host)).collect::<Result<Vec<_>>>()?;
    measure(&fixture)
}

fn measure(fixture: &Fixture<'_>) -> Result<String> {
    let mut survivors = Table::default();
    let mut throughput = Table::default();
    for program in [Program::Vipcast, Program::Metallb, Program::KubeVip] {
        step(&format!("{program:?} with ARP"), || {
            let mut trial = Trial::start(fixture, program, Mode::Arp)?;
            if program == Program::Vipcast {
                trial.measure_throughput(&mut throughput)?;
            }
            trial.measure_arp(&mut survivors)?;
            trial.remove()
        })?;
        step(&format!("{program:?} with ECMP"), || {
            let mut trial = Trial::start(fixture, program, Mode::Ecmp)?;
            trial.measure_ecmp(&mut survivors)?;
            trial.remove()
        })?;
    }
    Ok(format!(
        "| Surviving connections of {COUNT} | vipcast | MetalLB | kube-vip |\n|---|---|---|---|\n{}\n\n\
         \"Stayed\": new connections still reached the terminating pod after {PATIENCE:?}. MetalLB is drained with a \
         Node label.\nvipcast runs with `--servicesKeepConnections 300`. With ECMP, the Service has `vipcast.io/keep-connections: \"true\"`.\n\n\
         | Mbit/s, median of {RUNS} | Direct | Forwarded |\n|---|---|---|\n{}\n",
        survivors.rows(),
        throughput.rows(),
    ))
}

/// What all trials share.
struct Fixture<'a> {
    cluster: &'a Cluster,
    router: Rc<Router>,
    metallb: Installation,
    pods: BTreeMap<u8, Pod>,
}

impl Fixture<'_> {
    /// Creates MetalLB's objects, and writes the Service's status in place of its controller.
    fn configure_metallb(&self, mode: Mode, service: &Service, vip: Ipv4Addr) -> Result<()> {
        let api = &self.metallb.api;
        let name = &service.name;
        api.apply(&object("IPAddressPool", name, json!({"addresses": [format!("{vip}/32")]})))?;
        match mode {
            Mode::Arp => api.apply(&object("L2Advertisement", name, json!({"ipAddressPools": [name]})))?,
            Mode::Ecmp => {
                let address = self.router.kind().address();
                let peer = json!({"myASN": NODE_AS, "peerASN": self.router.asn(), "peerAddress": address});
                api.apply(&object("BGPPeer", name, peer))?;
                api.apply(&object("BGPAdvertisement", name, json!({})))?;
            }
        }
        let status = json!({"loadBalancer": {"ingress": [{"ip": vip}]}});
        api.merge(&format!("{SERVICES}/{name}/status"), &json!({"status": status}))
    }
}

/// One program in one mode. It has its own address, so that no cache or conntrack entry of another trial matters.
struct Trial<'a> {
    fixture: &'a Fixture<'a>,
    program: Program,
    mode: Mode,
    service: Service,
    target: SocketAddr,
    processes: BTreeMap<u8, Process>,
    /// For the processes that start from now on.
    extra_variables: Environment,
}

impl<'a> Trial<'a> {
    fn start(fixture: &'a Fixture<'a>, program: Program, mode: Mode) -> Result<Self> {
        let host = 100 + program as u8;
        let (vip, keep) = match mode {
            Mode::Arp => (Net::Data.v4(host), None),
            Mode::Ecmp => (Ipv4Addr::new(10, 90, 0, host), Some(("vipcast.io/keep-connections", "true"))),
        };
        let address = vip.to_string();
        let mut annotations = vec![(ADDRESSES, address.as_str())];
        annotations.extend(keep);
        let name = format!("{program:?}-{mode:?}").to_lowercase();
        let spec = json!({"externalTrafficPolicy": "Local"});
        let service = Service::create(&fixture.metallb.api, &name, &annotations, &spec)?;

        let mut trial = Self {
            fixture,
            program,
            mode,
            service,
            target: (vip, 80).into(),
            processes: BTreeMap::new(),
            extra_variables: Vec::new(),
        };
        trial.set_endpoints(&[1], None)?;
        let processes = if program == Program::Metallb {
            fixture.configure_metallb(mode, &trial.service, vip)?;
            fixture.metallb.start_speakers(fixture.cluster)?
        } else {
            node_numbers().map(|node| trial.spawn(node)).collect::<Result<_>>()?
        };
        trial.processes.extend(node_numbers().zip(processes));
        trial.wait_serving(&[1])?;
        Ok(trial)
    }

    /// vipcast and kube-vip get the same variables. kube-vip ignores those that it does not know.
    fn spawn(&self, number: u8) -> Result<Process> {
        let Fixture { cluster, router, .. } = self.fixture;
        let binary = match self.program {
            Program::Vipcast => paths::vipcast()?,
            Program::KubeVip => paths::cached("kube-vip")?,
            Program::Metallb => return metallb::spawn_speaker(cluster, number, &[]),
        };
        let mut environment = match self.mode {
            Mode::Arp => kubevip::arp_environment(cluster, number)?,
            Mode::Ecmp => kubevip::bgp_environment(cluster, number, router)?,
        };
        let node = cluster.site.node(number)?;
        environment.retain(|(name, _)| !["cp_enable", "address", "vip_leaderelection"].contains(name));
        environment.extend([
            variable("svc_enable", true),
            variable("svc_election", self.mode == Mode::Arp),
            variable("svc_keep_connections", 300),
            variable("control_socket", vipcast::socket("vipcast", node).display()),
        ]);
        environment.extend(self.extra_variables.clone());
        kubevip::start(node, &binary, environment)
    }

    fn stop(&mut self, node: u8) -> Result<()> {
        let process = self.processes.remove(&node).context("no such process")?;
        process.term()?;
        process.wait_exit(TIMEOUT).map(drop)
    }

    fn remove(self) -> Result<()> {
        self.service.delete()?;
        self.service.delete_endpoints("v4")?;
        self.processes.values().try_for_each(Process::term)?;
        self.processes.values().try_for_each(|process| process.wait_exit(TIMEOUT).map(drop))
    }

    fn measure_arp(&mut self, table: &mut Table) -> Result<()> {
        // MetalLB ranks the nodes by a hash, so its result depends on the direction.
        table.add("ARP: rollout from n1 to n2, the old pod stays serving", self.roll_out(1, 2, terminating_on)?);
        table.add("ARP: rollout from n2 to n1, the old pod stays serving", self.roll_out(2, 1, terminating_on)?);
        table.add("ARP: rollout, the old pod fails its readiness probe", self.roll_out(1, 2, not_ready_on)?);

        self.set_endpoints(&[1, 2, 3], None)?;
        sleep(PATIENCE);
        let streams = self.open()?;
        for node in node_numbers() {
            self.stop(node)?;
            sleep(RESTART_PAUSE);
            self.processes.insert(node, self.spawn(node)?);
            sleep(RESTART_PAUSE);
        }
        wait::until("the Service to answer", TIMEOUT, || self.serving_node())?;
        table.add("ARP: rolling restart", streams.count_advancing(PATIENCE));
        drop(streams);

        table.add("ARP: drain", self.drain()?);
        Ok(())
    }

    fn measure_ecmp(&mut self, table: &mut Table) -> Result<()> {
        self.set_endpoints(&[1, 2], None)?;
        self.wait_serving(&[1, 2])?;
        let streams = self.open()?;
        self.set_endpoints(&[1, 2, 3], None)?;
        self.wait_serving(&[1, 2, 3])?;
        table.add("ECMP: a third node joins", streams.count_advancing(PATIENCE));
        drop(streams);

        let streams = self.open()?;
        self.stop(3)?;
        self.wait_serving(&[1, 2])?;
        table.add("ECMP: the process stops on one of three nodes", streams.count_advancing(PATIENCE));
        Ok(())
    }

    fn roll_out(&self, from: u8, to: u8, old_pod: Conditions) -> Result<String> {
        self.set_endpoints(&[from], None)?;
        self.wait_serving(&[from])?;
        let streams = self.open()?;
        self.set_endpoints(&[to], Some((from, old_pod)))?;
        sleep(PATIENCE);
        let node = wait::until("the Service to answer", TIMEOUT, || self.serving_node())?;
        let remark = if node == from { " (stayed)" } else { "" };
        Ok(format!("{}{remark}", streams.count_advancing(PATIENCE)))
    }

    fn drain(&self) -> Result<String> {
        if self.program == Program::KubeVip {
            return Ok("no drain".to_owned());
        }
        let streams = self.open()?;
        let owner = self.serving_node()?;
        self.set_drained(owner, true)?;
        wait::until("the address to move", TIMEOUT, || {
            ensure!(self.serving_node()? != owner, "n{owner} has it");
            Ok(())
        })?;
        let survivors = streams.count_advancing(PATIENCE);
        self.set_drained(owner, false)?;
        Ok(survivors.to_string())
    }

    fn set_drained(&self, number: u8, is_drained: bool) -> Result<()> {
        if self.program == Program::Metallb {
            let labels = json!({"node.kubernetes.io/exclude-from-external-load-balancers": is_drained.then_some("")});
            let patch = json!({"metadata": {"labels": labels}});
            return self.fixture.metallb.api.merge(&format!("{NODES}/n{number}"), &patch);
        }
        let node = self.fixture.cluster.site.node(number)?;
        let socket = format!("--controlSocket={}", vipcast::socket("vipcast", node).display());
        node.exec(paths::vipcast()?, &[if is_drained { "drain" } else { "undrain" }, &socket]).map(drop)
    }

    /// Measures one connection before and after a rollout.
    fn measure_throughput(&self, table: &mut Table) -> Result<()> {
        let mut stream = IdleStream::open(&self.fixture.cluster.site.lab.client, self.target)?;
        for (owner, old_pod) in [(1, None), (2, Some((1, terminating_on as Conditions)))] {
            self.set_endpoints(&[owner], old_pod)?;
            self.wait_serving(&[owner])?;
            table.add("Download", megabits_per_second(|| stream.download())?.round());
            table.add("Upload", megabits_per_second(|| stream.upload())?.round());
        }
        Ok(())
    }

    fn open(&self) -> Result<Streams> {
        let client = &self.fixture.cluster.site.lab.client;
        wait::until("working connections", TIMEOUT, || {
            let streams = Streams::open(client, &[ANY_PORT; COUNT], &[self.target.ip()], self.target.port())?;
            ensure!(streams.survivors(PATIENCE)? == COUNT, "some have ended");
            Ok(streams)
        })
    }

    /// Lists the pods on these nodes as the Service's endpoints.
    fn set_endpoints(&self, ready: &[u8], old_pod: Option<(u8, Conditions)>) -> Result<()> {
        let mut addresses = Vec::new();
        let mut endpoints = Vec::new();
        for (node, conditions) in ready.iter().map(|node| (*node, ready_on as Conditions)).chain(old_pod) {
            let name = self.fixture.cluster.site.node(node)?.name();
            addresses.push(self.fixture.pods.get(&node).context("no such pod")?.ipv4().to_string());
            endpoints.push(conditions(name));
        }
        let address_of = |index: usize| addresses.get(index).cloned().unwrap_or_default();
        self.service.set_backends("v4", streams::PORT, address_of, &endpoints)
    }

    /// The node that a new connection reaches.
    fn serving_node(&self) -> Result<u8> {
        let name = streams::server_name(&self.fixture.cluster.site.lab.client, ANY_PORT, self.target)?;
        let pod = self.fixture.pods.iter().find(|(_, pod)| pod.host.name() == name);
        pod.map(|(node, _)| *node).with_context(|| format!("{name:?} has answered"))
    }

    /// Waits until new connections reach exactly these nodes.
    fn wait_serving(&self, nodes: &[u8]) -> Result<()> {
        wait::until(&format!("the nodes {nodes:?} to serve"), TIMEOUT, || {
            let serving = (0..COUNT).map(|_| self.serving_node()).collect::<Result<BTreeSet<_>>>()?;
            ensure!(serving.iter().eq(nodes), "{serving:?} serve");
            Ok(())
        })
    }
}

/// The median rate of repeated transfers of one block.
fn megabits_per_second(mut transfer: impl FnMut() -> io::Result<()>) -> Result<f64> {
    let mut rates = Vec::new();
    for _ in 0..RUNS {
        let from = clock::now();
        let mut megabits = 0.0;
        while clock::since(from) < THROUGHPUT_WINDOW {
            transfer()?;
            megabits += f64::from(BLOCK_OCTETS) * 8.0 / 1e6;
        }
        rates.push(megabits / clock::since(from).as_secs_f64());
    }
    Ok(Summary::of(rates).context("there are no runs")?.median)
}
