//! The cluster of the soak test: injects and heals the faults of a round, and waits for recovery.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use super::cause::InjectedFault;
use super::dual_ownership;
use super::network::Network;
use super::options::Options;
use super::plan::{Action, Round, Step};
use crate::cluster::Cluster;
use crate::events::event;
use crate::fabric::{Fabric, Leaf};
use crate::lab::{Net, node_numbers};
use crate::nodes::Nodes;
use crate::parts::api::NODES;
use crate::parts::kubeproxy;
use crate::parts::service::{Service, ready_on};
use crate::parts::vipcast;
use crate::process::Process;
use crate::site::step;
use crate::{clock, paths, wait};

/// After the last fault is healed, every address must have one owner within this time.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a restarted API server may take to become ready.
const API_RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);
/// A round lasts this much longer than the recovery, so that a delayed move is not blamed on the next one.
const OBSERVATION: Duration = Duration::from_secs(4);
/// How long one node must answer for an address to count as its owner.
const STABLE_FOR: Duration = Duration::from_secs(2);
/// How long the test waits before the first round. During this time a new Service can still move to a node that joins.
const SPREADING_TIME: Duration = Duration::from_secs(30);

/// Three nodes with vipcast, an API server and kube-proxy.
pub(super) struct SoakFixture<'a> {
    pub(super) cluster: &'a mut Cluster,
    pub(super) network: Network,
    /// The control-plane VIP, and then the Services. Every list of owners has the same order.
    addresses: [Ipv4Addr; 4],
    nodes: Nodes,
    /// kube-proxy, by node.
    proxies: BTreeMap<u8, Process>,
}

impl<'a> SoakFixture<'a> {
    pub(super) fn start(cluster: &'a mut Cluster, options: Options) -> Result<Self> {
        let network = Network::start(&mut cluster.site, options.mode)?;
        let addresses = options.mode.addresses();
        let mut fixture = Self { cluster, network, addresses, nodes: Nodes::default(), proxies: BTreeMap::new() };
        fixture.cluster.api(1)?.grant_events()?;
        step("kube-proxy and vipcast", || node_numbers().try_for_each(|node| fixture.start_node(node, options)))?;
        step("three Services", || fixture.create_services())?;
        Ok(fixture)
    }

    /// Creates a Node object, and starts kube-proxy and then vipcast on that node.
    fn start_node(&mut self, node: u8, options: Options) -> Result<()> {
        let addresses = json!([{"type": "InternalIP", "address": self.network.node_address(node)}]);
        let status = json!({"addresses": addresses, "conditions": [{"type": "Ready", "status": "True"}]});
        let object =
            json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": format!("n{node}")}, "status": status});
        self.cluster.api(1)?.create(NODES, &object)?;

        self.start_proxy(node)?;
        self.wait_proxy(node)?;

        let [control_plane_vip, ..] = self.addresses;
        let spec = self.network.spec(self.cluster, node)?.flag("address", control_plane_vip);
        let spec = spec.switch("services").switch("servicesElection");
        let spec = spec.env("vip_preserve_on_leadership_loss", options.preserves_vip());
        self.nodes.start(&mut self.cluster.site, node, spec)
    }

    /// Creates the Services, and waits until they have spread over the nodes.
    fn create_services(&self) -> Result<()> {
        for vipcast in self.nodes.all() {
            vipcast.wait_log(&event("placement_active"), RECOVERY_TIMEOUT)?;
        }

        // The first address is the control-plane VIP.
        for (number, address) in self.addresses.iter().enumerate().skip(1) {
            let service = Service::at(&self.cluster.api(1)?, &format!("web-{number}"), &address.to_string())?;
            // The traffic policy is `Cluster`, so the node of the endpoint does not decide the owner.
            service.set_endpoints("a", &[ready_on("n3")])?;
        }
        sleep(SPREADING_TIME);
        Ok(())
    }

    fn start_proxy(&mut self, node: u8) -> Result<()> {
        let host = self.cluster.site.node(node)?;
        let kubeconfig = self.cluster.admin_kubeconfig(node)?;
        let proxy = kubeproxy::start(host, self.network.node_address(node), &kubeconfig)?;
        self.proxies.insert(node, proxy);
        Ok(())
    }

    fn wait_proxy(&self, node: u8) -> Result<()> {
        wait::until(&format!("kube-proxy on n{node} to be healthy"), RECOVERY_TIMEOUT, || {
            // A process that has exited ends the wait at once.
            self.proxies.values().try_for_each(Process::alive)?;
            kubeproxy::expect_healthy(self.cluster.site.node(node)?)
        })
    }

    /// Injects the round's faults one after the other, then heals them all.
    pub(super) fn inject_and_heal(&mut self, round: &Round) -> Result<Vec<InjectedFault>> {
        let mut start_times = Vec::new();
        for &Step { action, duration } in &round.steps {
            start_times.push((action, clock::now()));
            self.inject(action, duration)?;
            sleep(duration);
        }

        let mut injected_faults = Vec::new();
        for (action, start) in start_times {
            self.heal(action)?;
            injected_faults.push(InjectedFault { action, duration: clock::since(start) });
        }
        Ok(injected_faults)
    }

    /// Starts one fault. A rolling restart runs to its end, and pauses for `duration` after each node.
    fn inject(&mut self, action: Action, duration: Duration) -> Result<()> {
        let site = &self.cluster.site;
        match action {
            Action::Node(node, fault) => self.nodes.inject(site, node, fault)?,
            Action::EtcdStall => self.cluster.etcd.freeze()?,
            Action::RollingRestart => self.restart_all(duration)?,
            Action::ApiRestart(node) => self.cluster.server(node)?.kill(),
            // Dropping a process kills it.
            Action::ProxyRestart(node) => drop(self.proxies.remove(&node)),
            Action::RouterRestart => self.network.stop_router(site)?,
            Action::LeafRestart(node) => self.network.fabric()?.leaf_of(node).stop()?,
            Action::UplinkLoss(node) => {
                let leaf = Leaf::first(self.network.fabric()?.layout.rack_of(node));
                Fabric::cut_uplinks(&site.lab, &[leaf])?;
            }
            Action::Blackout => site.lab.cut_all(&site.lab.nodes, &[Net::Data])?,
        }
        Ok(())
    }

    fn heal(&mut self, action: Action) -> Result<()> {
        match action {
            Action::Node(node, fault) => self.nodes.heal(&mut self.cluster.site, node, fault),
            Action::EtcdStall => self.cluster.etcd.thaw(),
            // The restart has already ended.
            Action::RollingRestart => Ok(()),
            Action::ApiRestart(node) => self.cluster.server(node)?.restart(),
            Action::ProxyRestart(node) => self.start_proxy(node),
            Action::RouterRestart => self.network.restart_router(&self.cluster.site),
            Action::LeafRestart(node) => self.network.fabric()?.leaf_of(node).restart(),
            Action::UplinkLoss(_) | Action::Blackout => self.cluster.site.lab.heal_all(),
        }
    }

    /// Restarts vipcast on one node after the other, with this pause after each.
    fn restart_all(&mut self, pause: Duration) -> Result<()> {
        for number in node_numbers() {
            self.nodes.vipcast(number)?.terminate(RECOVERY_TIMEOUT)?;
            self.nodes.restart(&mut self.cluster.site, number)?;
            sleep(pause);
        }
        Ok(())
    }

    /// Waits until all programs are back and the addresses have stopped moving. Returns the owners.
    pub(super) fn wait_served(&self, healed_at: Duration) -> Result<Vec<u8>> {
        for server in &self.cluster.servers {
            server.wait_ready(API_RECOVERY_TIMEOUT)?;
        }
        for node in node_numbers() {
            self.wait_proxy(node)?;
        }

        // `owners` reads the samples of the last `STABLE_FOR`, which must all be from after the faults.
        sleep(STABLE_FOR.saturating_sub(clock::since(healed_at)));
        let start = clock::now();
        loop {
            let owners = self.wait_converged()?;
            sleep(OBSERVATION);
            if self.owners().is_ok_and(|later_owners| later_owners == owners) {
                return Ok(owners);
            }
            ensure!(clock::since(start) < RECOVERY_TIMEOUT, "the addresses do not stay with their owners");
        }
    }

    /// Waits until all nodes are ready, every address has one owner, and the network leads only to it.
    fn wait_converged(&self) -> Result<Vec<u8>> {
        for host in &self.cluster.site.lab.nodes {
            let socket = vipcast::socket("vipcast", host).display().to_string();
            wait::until(&format!("vipcast on {} to be ready", host.name()), RECOVERY_TIMEOUT, || {
                self.nodes.all().try_for_each(Process::alive)?;
                host.exec(paths::vipcast()?, &["status", "--ready", "--controlSocket", &socket])
            })?;
        }

        let owners = wait::until("one owner for every address", RECOVERY_TIMEOUT, || self.owners())?;
        wait::until("the network to lead to the owners", self.network.convergence_timeout(), || {
            self.network.expect_converged(&owners)
        })?;
        Ok(owners)
    }

    /// The owner of each address. Fails unless each has had exactly one for [`STABLE_FOR`].
    fn owners(&self) -> Result<Vec<u8>> {
        self.nodes.all().try_for_each(Process::alive)?;
        let samples = self.network.samples(clock::now().saturating_sub(STABLE_FOR))?;
        self.addresses.iter().map(|address| dual_ownership::sole_owner(&samples, *address)).collect()
    }
}
