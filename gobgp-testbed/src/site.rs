//! A lab with routers and vipcast instances but no Kubernetes.
//!
//! Scenarios run one after another on the same [`Site`]. It tracks what each one starts, so that [`Site::reset`] can
//! stop it and [`Site::report`] can show its logs.

use std::collections::BTreeMap;
use std::process::Command;
use std::rc::Rc;

use anyhow::{Context, Result, bail};

use crate::clock;
use crate::host::{Host, capture};
use crate::lab::{Lab, NODE_AS, Net, VIP, node_host_number, node_ipv4};
use crate::parts::node::{self, Node};
use crate::parts::router::{DEFAULT_HOLD, Generation, Router, RouterConfig, RouterKind};
use crate::parts::vipcast::{self, NO_ELECTION_SWITCH, VipcastSpec};
use crate::process::Process;

/// The VIP as routers see it.
pub const PREFIX: &str = "10.88.0.40/32";
/// How many lines of each log [`Site::report`] includes.
const LOG_TAIL_LINES: usize = 40;

/// The hosts, and the processes that scenarios start on them.
#[derive(Debug)]
pub struct Site {
    /// Every vipcast that the current scenario has started, including those that have exited.
    vipcasts: Vec<Rc<Process>>,
    /// The routers of the current scenario.
    routers: Vec<Rc<Router>>,
    /// The versions of those routers. A reset keeps it.
    pub(crate) generation: Generation,
    /// The default host of each kind of router. Later scenarios reuse it.
    router_hosts: BTreeMap<RouterKind, Host>,
    /// The hosts of [`Site::host`], by host number.
    additional_hosts: BTreeMap<u8, Host>,
    /// The hosts on which the current scenario started a kubeadm node.
    kubeadm_hosts: Vec<Host>,
    /// The hosts. Dropped last.
    pub lab: Lab,
}

impl Site {
    /// Builds the lab and prints the progress.
    ///
    /// # Errors
    /// If a network command fails.
    pub fn build() -> Result<Self> {
        Ok(Self {
            vipcasts: Vec::new(),
            routers: Vec::new(),
            generation: Generation::Installed,
            router_hosts: BTreeMap::new(),
            additional_hosts: BTreeMap::new(),
            kubeadm_hosts: Vec::new(),
            lab: step("network namespaces", Lab::build)?,
        })
    }

    /// A node by its number, from 1.
    ///
    /// # Errors
    /// If there is no such node.
    pub fn node(&self, number: u8) -> Result<&Host> {
        let node = usize::from(number).checked_sub(1).and_then(|index| self.lab.nodes.get(index));
        node.with_context(|| format!("there is no node {number}"))
    }

    /// The flags of an anycast node: the VIP on `lo`, and these routers as peers with a hold time of 9 s and a
    /// keepalive interval of 3 s. The health check is off, because a site has no API server.
    #[must_use]
    pub fn spec(&self, number: u8, routers: &[&Router]) -> VipcastSpec {
        let spec = VipcastSpec::manager()
            .switch("bgp")
            .switch("controlplane")
            // As in kube-vip, a Boolean flag is disabled only with "=".
            .switch(NO_ELECTION_SWITCH)
            .flag("controlPlaneHealthCheckAddress", "off")
            .flag("address", VIP)
            .flag("interface", "lo")
            .flag("localAS", NODE_AS)
            .flag("bgpRouterID", node_ipv4(number))
            .flag("bgpHoldTimer", DEFAULT_HOLD)
            .flag("bgpKeepAliveInterval", DEFAULT_HOLD / 3)
            .flag("nodeName", format!("n{number}"));
        routers.iter().fold(spec, |spec, router| spec.plain_peer(router.kind().address(), router.kind().asn()))
    }

    /// Starts a router, which stops when the scenario ends.
    ///
    /// # Errors
    /// If it does not start.
    pub fn router(&mut self, kind: RouterKind, conf: RouterConfig) -> Result<Rc<Router>> {
        let host = self.router_host(kind)?;
        self.router_on(&host, kind, conf)
    }

    /// Starts a router on a host other than its default one.
    ///
    /// # Errors
    /// If it does not start.
    pub fn router_on(&mut self, host: &Host, kind: RouterKind, conf: RouterConfig) -> Result<Rc<Router>> {
        let conf = RouterConfig { generation: self.generation, ..conf };
        let router = Rc::new(Router::start(kind, host, conf)?);
        self.routers.push(Rc::clone(&router));
        Ok(router)
    }

    /// A router's host, created on first use.
    ///
    /// # Errors
    /// If a network command fails.
    pub fn router_host(&mut self, kind: RouterKind) -> Result<Host> {
        if let Some(host) = self.router_hosts.get(&kind) {
            return Ok(host.clone());
        }
        let number = kind.number();
        // Only a router that forwards traffic needs a link to the client.
        let host = if kind.forwards() {
            self.lab.forwarding_host(&kind.to_string(), &[(Net::Data, number), (Net::Client, number)])?
        } else {
            self.lab.host(&kind.to_string(), &[(Net::Data, number)])?
        };
        self.router_hosts.insert(kind, host.clone());
        Ok(host)
    }

    /// An additional host on the data network, created on first use. Later calls get the same host for this number,
    /// whatever name they pass, because a second one would have duplicate addresses.
    ///
    /// # Errors
    /// If a network command fails.
    pub fn host(&mut self, name: &str, number: u8) -> Result<Host> {
        if let Some(host) = self.additional_hosts.get(&number) {
            return Ok(host.clone());
        }
        let host = self.lab.host(name, &[(Net::Data, number)])?;
        self.additional_hosts.insert(number, host.clone());
        Ok(host)
    }

    /// Removes the hosts of [`Site::host`], so that the next scenario can use their names and addresses.
    pub(crate) fn remove_additional_hosts(&mut self) {
        for host in std::mem::take(&mut self.additional_hosts).into_values() {
            // The kernel deletes a namespace's links later, and the host would answer until then. This fails only if
            // the scenario has removed the link.
            let _ = host.ip(&format!("link del {}", Net::Data.device()));
        }
    }

    /// Adds a node until the next reset. It replaces an additional host with the same address.
    ///
    /// # Errors
    /// If the lab is full or a network command fails.
    pub fn add_node(&mut self) -> Result<()> {
        let number = u8::try_from(self.lab.nodes.len())? + 1;
        self.additional_hosts.remove(&node_host_number(number));
        self.lab.add_node()
    }

    /// Starts vipcast on a node. It stops when the scenario ends.
    ///
    /// # Errors
    /// If the program is missing.
    pub fn vipcast(&mut self, number: u8, spec: &VipcastSpec) -> Result<Rc<Process>> {
        let process = Rc::new(spec.start(self.node(number)?)?);
        self.vipcasts.push(Rc::clone(&process));
        Ok(process)
    }

    /// Starts a kubeadm node, with the lines `hosts_lines` in its `/etc/hosts`. [`Site::report`] includes its vipcast
    /// logs.
    ///
    /// # Errors
    /// If containerd does not start.
    pub fn full_node(&mut self, number: u8, hosts_lines: &str) -> Result<Node> {
        let host = self.node(number)?.clone();
        self.kubeadm_hosts.push(host.clone());
        Node::start(&host, hosts_lines)
    }

    /// Stops vipcast and the routers, and restores the network, so that no scenario depends on the one before it.
    ///
    /// # Errors
    /// If a cleanup step fails.
    pub fn reset(&mut self) -> Result<()> {
        // Dropping is not enough, because the scenario may still hold a reference.
        for vipcast in self.vipcasts.drain(..) {
            vipcast.kill();
        }
        self.routers.clear();
        self.kubeadm_hosts.clear();

        self.lab.heal_all()?;
        self.lab.restore_wiring()?;
        self.lab.power_on_all()?;

        for (kind, host) in &self.router_hosts {
            if kind.forwards() {
                flush_learned_routes(host)?;
            }
        }
        self.lab.client_via(RouterKind::Bird.number())?;

        for (node, number) in self.lab.nodes.iter().zip(1..) {
            self.reset_node(node, number)?;
        }

        // `ip route add` marks a scenario's routes with the protocol `boot`.
        for host in self.additional_hosts.values() {
            host.ip("route flush proto boot")?;
        }
        Ok(())
    }

    /// Restores a node's links, and removes what vipcast and the scenario have left on it.
    fn reset_node(&self, node: &Host, number: u8) -> Result<()> {
        self.lab.restore_carrier(node, Net::Data)?;
        self.lab.restore_carrier(node, Net::Management)?;
        Lab::remove_leftovers(node, number)?;
        node.nft("flush ruleset")?;
        // A node follows an ICMP redirect to a VIP's earlier owner for 5 minutes.
        node.ip("-4 route flush cache")?;
        node.ip("-6 route flush cache")?;
        // Enabled by kubeadm nodes, k3s and kube-proxy.
        node.sysctl(&["net.ipv4.ip_forward=0", "net.ipv4.conf.all.route_localnet=0"])?;
        // A failed scenario may have left the file that keeps a node drained across restarts. Usually there is none.
        let _ = std::fs::remove_file(vipcast::socket("vipcast", node).with_extension("drained"));
        Ok(())
    }

    /// Diagnostics for a failed scenario: the routers' tables, the nodes' addresses and the end of each log.
    #[must_use]
    pub fn report(&self) -> String {
        let mut text = String::new();
        for router in &self.routers {
            text += &format!("on {}, {}\n", router.host().name(), router.report(PREFIX));
        }
        for node in &self.lab.nodes {
            text += &format!("addresses on lo of {}: {:?}\n", node.name(), node.addresses("lo"));
        }

        let vipcast_logs = self.vipcasts.iter().map(|process| process.log().clone());
        let router_logs = self.routers.iter().filter_map(|router| router.log().ok());
        let node_logs = self.kubeadm_hosts.iter().flat_map(node::vipcast_logs);

        // A restarted process appends to the same file.
        let mut logs_by_path = BTreeMap::new();
        for log in vipcast_logs.chain(router_logs).chain(node_logs) {
            logs_by_path.insert(log.path().to_owned(), log);
        }
        for log in logs_by_path.values() {
            text += &format!("--- {}\n{}\n", log.path().display(), log.tail(LOG_TAIL_LINES));
        }
        text
    }
}

/// Removes the kernel routes that a killed BIRD or FRR has left on its host.
fn flush_learned_routes(host: &Host) -> Result<()> {
    // FRR's routes depend on nexthop objects and are deleted with them; `route flush` cannot remove them.
    host.ip("nexthop flush")?;
    for family in ["-4", "-6"] {
        host.ip(&format!("{family} route flush proto bird"))?;
        host.ip(&format!("{family} route flush proto bgp"))?;
    }
    Ok(())
}

/// Runs a long step and prints its name and duration.
///
/// # Errors
/// If the step fails.
pub fn step<T>(name: &str, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let start = clock::now();
    println!("  {name} ...");
    let value = work().with_context(|| format!("step failed: {name}"))?;
    println!("  {name}: {:.1} s", clock::since(start).as_secs_f64());
    Ok(value)
}

/// Checks that the tools that every scenario needs are installed.
///
/// # Errors
/// If any is missing. The error lists them all.
pub fn check_tools() -> Result<()> {
    let tools = ["ip", "nft", "curl", "sysctl", "id"];
    let missing: Vec<&str> =
        tools.into_iter().filter(|tool| capture(Command::new("which").arg(tool)).is_err()).collect();
    if !missing.is_empty() {
        bail!("{missing:?} are missing: gobgp-testbed/run setup installs them");
    }
    Ok(())
}
