//! An imitated k3s cluster of three servers and a worker, which follows the commands that run on its nodes.

use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::guide::Mode;
use super::pods::Pods;
use crate::cluster::Cluster;
use crate::host::Host;
use crate::lab::{node_address, node_address6, node_numbers};
use crate::outcome::SetupFailed;
use crate::parts::api::{Api, NODES};
use crate::parts::k3s::{self, Action, Options, Role, Shell};
use crate::parts::kubelet::Kubelet;
use crate::parts::readme::ROUTER;
use crate::site::step;
use crate::support::manifests::documents;
use crate::wait::{self, TIMEOUT};

pub(super) const FIRST_SERVER: u8 = 1;
pub(super) const WORKER: u8 = 4;

const DROP_INS: &str = "/etc/rancher/k3s/config.yaml.d";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a restarted API server may take on a busy machine.
const API_START_TIMEOUT: Duration = Duration::from_secs(120);

struct Node {
    kubelet: Kubelet,
    /// What the installer has written into the unit. Empty before the installation.
    command_line: String,
    /// `None` while k3s is stopped.
    running: Option<Running>,
}

struct Running {
    options: Options,
    _supervisor: Option<TcpListener>,
}

pub(super) struct Rig<'a> {
    pub(super) pods: Pods,
    nodes: BTreeMap<u8, Node>,
    /// The errors of [`Rig::case`].
    failures: Vec<String>,
    pub(super) cluster: &'a mut Cluster,
}

impl<'a> Rig<'a> {
    /// Starts an empty etcd with k3s's timers. k3s is not installed on any node.
    pub(super) fn new(cluster: &'a mut Cluster) -> Result<Self> {
        cluster.site.router_host(ROUTER)?;
        cluster.site.add_node()?;
        cluster.stack_etcd_with(&k3s::ETCD_FLAGS).context(SetupFailed)?;
        cluster.wait_all_servers_listed()?;

        let mut nodes = BTreeMap::new();
        for (host, number) in cluster.site.lab.nodes.iter().zip(1..) {
            nodes.insert(number, Node { kubelet: Kubelet::new(host)?, command_line: String::new(), running: None });
        }
        Ok(Self { pods: Pods::default(), nodes, failures: Vec::new(), cluster })
    }

    /// Follows the guide for a new cluster on the servers. The script gets these further arguments.
    pub(super) fn install_servers(&mut self, mode: Mode, arguments: &str) -> Result<()> {
        let [manifest, start, join, _] = mode.steps("New cluster")?;
        let first = manifest + &start;
        self.run(FIRST_SERVER, &first.replace(" >vip.yaml", &format!(" {arguments} >vip.yaml")))?;
        node_numbers().skip(1).try_for_each(|number| self.run(number, &join).map(drop))
    }

    /// Runs commands on a node, with its addresses for `NODE_IP`. Returns when the pods have followed.
    pub(super) fn run(&mut self, number: u8, commands: &str) -> Result<String> {
        let node_ips = format!("{},{}", node_address(number), node_address6(number));
        let shell = Shell {
            node: self.host(number)?.clone(),
            root: self.node(number)?.kubelet.file("/"),
            kubeconfig: self.cluster.admin_kubeconfig(self.running_server())?,
        };
        let (output, actions) = shell.run(&commands.replace("NODE_IP", &node_ips))?;
        for action in actions {
            self.carry_out(number, action)?;
        }
        self.sync()?;
        Ok(output)
    }

    fn carry_out(&mut self, number: u8, action: Action) -> Result<()> {
        match action {
            Action::Install(command_line) => {
                self.node_mut(number)?.command_line = command_line;
                let options = self.options(number)?;
                if let Some(server) = options.server {
                    self.join(number, server)?;
                }
                self.start(number, options)
            }
            Action::Restart => self.start(number, self.options(number)?),
            Action::StopRke2 => self.node_mut(number).map(|node| node.running = None),
            Action::StopK3s => self.stop(number),
            Action::Uninstall => {
                self.pods.kill(number);
                self.stop(number)
            }
        }
    }

    /// The options that the next start of k3s would have.
    pub(super) fn options(&self, number: u8) -> Result<Options> {
        let node = self.node(number)?;
        Options::read(&node.command_line, &node.kubelet.file(DROP_INS))
    }

    fn join(&self, number: u8, server: SocketAddr) -> Result<()> {
        let is_certified = self.running().any(|(_, options)| options.tls_sans.contains(&server.ip()));
        ensure!(is_certified, "no server has --tls-san {}", server.ip());
        wait::until(&format!("n{number} to reach {server}"), TIMEOUT, || connect(self.host(number)?, server))
    }

    /// Starts k3s, which registers the Node with its addresses. An API server that runs already is not restarted.
    pub(super) fn start(&mut self, number: u8, options: Options) -> Result<()> {
        let addresses = options.node_addresses(self.host(number)?)?;
        self.node_mut(number)?.running = None;
        k3s::enable_forwarding(self.host(number)?)?;
        let mut supervisor = None;
        let mut labels = json!({});
        if options.role == Role::Server {
            let server = self.cluster.server(number)?;
            server.restart()?;
            server.wait_ready(API_START_TIMEOUT)?;
            supervisor = Some(k3s::open_supervisor_port(self.host(number)?)?);
            labels = json!({"node-role.kubernetes.io/control-plane": "true"});
        }
        self.node_mut(number)?.running = Some(Running { options, _supervisor: supervisor });

        let metadata = json!({"name": format!("n{number}"), "labels": labels});
        let status =
            json!({"conditions": [{"type": "Ready", "status": "True"}], "addresses": internal_ips(&addresses)});
        let api = self.api()?;
        api.create(NODES, &json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata, "status": status}))?;
        self.report_addresses(number, &addresses)
    }

    /// Replaces the addresses in a Node's status.
    pub(super) fn report_addresses(&self, number: u8, addresses: &[IpAddr]) -> Result<()> {
        let status = json!({"status": {"addresses": internal_ips(addresses)}});
        self.api()?.merge(&format!("{NODES}/n{number}/status"), &status)
    }

    fn stop(&mut self, number: u8) -> Result<()> {
        self.node_mut(number)?.running = None;
        if number != WORKER {
            self.cluster.server(number)?.kill();
        }
        Ok(())
    }

    /// Applies the servers' manifests, and lets the pods and ServiceLB follow.
    pub(super) fn sync(&mut self) -> Result<()> {
        let api = self.api()?;
        let running: Vec<u8> = self.running().map(|(number, _)| number).collect();
        for number in &running {
            let manifest = self.node(*number)?.kubelet.file(k3s::MANIFESTS).join("vip.yaml");
            if manifest.exists() {
                documents(&fs::read_to_string(manifest)?)?.iter().try_for_each(|object| api.apply(object))?;
            }
        }
        for number in running {
            let kubelet = self.node(number)?.kubelet.clone();
            self.pods.sync(self.cluster, &api, number, &kubelet)?;
        }
        if self.running().any(|(_, options)| options.runs_servicelb) {
            k3s::servicelb::reconcile(&api)?;
        }
        Ok(())
    }

    /// A client for a server that runs.
    pub(super) fn api(&self) -> Result<Api> {
        self.cluster.api(self.running_server())
    }

    pub(super) fn host(&self, number: u8) -> Result<&Host> {
        self.cluster.site.node(number)
    }

    /// Runs one of several independent cases. [`Rig::conclude`] reports its failure, so the later cases run too.
    pub(super) fn case(&mut self, name: &str, work: impl FnOnce(&mut Self) -> Result<()>) {
        if let Err(error) = step(name, || work(self)) {
            println!("  {error:#}");
            self.failures.push(format!("{error:#}"));
        }
    }

    pub(super) fn conclude(self) -> Result<()> {
        ensure!(self.failures.is_empty(), "{}", self.failures.join("\n"));
        Ok(())
    }

    fn running(&self) -> impl Iterator<Item = (u8, &Options)> {
        self.nodes.iter().filter_map(|(number, node)| Some((*number, &node.running.as_ref()?.options)))
    }

    fn running_server(&self) -> u8 {
        let server = self.running().find(|(_, options)| options.role == Role::Server);
        server.map_or(FIRST_SERVER, |(number, _)| number)
    }

    fn node(&self, number: u8) -> Result<&Node> {
        self.nodes.get(&number).context("no such node")
    }

    fn node_mut(&mut self, number: u8) -> Result<&mut Node> {
        self.nodes.get_mut(&number).context("no such node")
    }
}

fn internal_ips(addresses: &[IpAddr]) -> Value {
    addresses.iter().map(|address| json!({"type": "InternalIP", "address": address})).collect()
}

/// Opens a TCP connection from a host, and closes it.
pub(super) fn connect(host: &Host, server: SocketAddr) -> Result<()> {
    host.in_namespace(|| Ok(TcpStream::connect_timeout(&server, CONNECT_TIMEOUT).map(drop)?))
}
