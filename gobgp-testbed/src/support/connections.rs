//! A Service with open connections, and with kube-proxy and a pod on each node.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::control::Control;
use crate::clock;
use crate::cluster::Cluster;
use crate::expect::NetworkChange;
use crate::host::Host;
use crate::json::Lookup as _;
use crate::lab::{Net, node_numbers};
use crate::parts::kubeproxy::ProxyMode;
use crate::parts::pods::{Pod, PodNetwork, set_ready_endpoints, set_rollout_endpoints};
use crate::parts::router::Router;
use crate::parts::service::{ADDRESSES, Service};
use crate::parts::streams::{self, IdleStream, StreamServer, Streams};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::wait::{self, TIMEOUT};

pub(crate) const KEEP: &str = "vipcast.io/keep-connections";
const NODE_SELECTOR: &str = "vipcast.io/node-selector";
pub(crate) const COUNT: usize = 30;
/// Far below the ports that the kernel chooses.
const FIRST_SOURCE_PORT: u16 = 10_000;
pub(crate) const LAN_VIPS: [&str; 2] = ["10.77.0.100", "fd77::100"];
pub(crate) const ROUTED_VIPS: [&str; 2] = ["10.90.0.1", "fd90::1"];

/// Longer than it takes to give up on a node.
pub(crate) const DOWNTIME: Duration = Duration::from_millis(1500);

pub(crate) fn arp_spec(cluster: &Cluster, number: u8) -> Result<VipcastSpec> {
    Ok(keeping(for_services(cluster.lan_spec(number, Net::Data.device())?)).switch("servicesElection"))
}

pub(crate) fn keeping(spec: VipcastSpec) -> VipcastSpec {
    spec.flag("servicesKeepConnections", "300")
}

pub(crate) fn for_services(spec: VipcastSpec) -> VipcastSpec {
    spec.without("address").without("controlplane").switch("services")
}

pub(crate) fn expect_alive(event: &str, all: &[&Streams]) -> Result<()> {
    for (index, streams) in all.iter().enumerate() {
        let survivors = streams.survivors(TIMEOUT).with_context(|| format!("after {event}, set {index}"))?;
        ensure!(survivors == COUNT, "{survivors} of {COUNT} connections of set {index} have survived {event}");
    }
    Ok(())
}

pub(crate) fn expect_no_tunnel(node: &Host) -> Result<()> {
    let state = [node.ip("link")?, node.ip("rule")?, node.ip("-6 rule")?, node.exec("nft", &["list", "ruleset"])?];
    let state = state.concat();
    let has_part = state.contains("vipcast-relay") || state.contains("lookup 117999");
    ensure!(!has_part, "{} has a part of the tunnel", node.name());
    Ok(())
}

/// Three nodes, and a Service with policy Local whose only endpoint is at first on n1.
pub(crate) struct Fixture {
    vipcasts: BTreeMap<u8, (VipcastSpec, Rc<Process>)>,
    pub(crate) service: Service,
    pub(crate) vips: Vec<IpAddr>,
    pub(crate) port: u16,
    next_source_port: Cell<u16>,
    pub(crate) client: Host,
    pub(crate) nodes: Vec<Host>,
    _servers: Vec<StreamServer>,
    pub(crate) pods: Vec<Pod>,
    /// Makes the client drop ICMP errors.
    pub(crate) filter: Option<NetworkChange>,
    pub(crate) network: PodNetwork,
}

impl Fixture {
    pub(crate) fn new(cluster: &Cluster, vips: &[&str], mode: ProxyMode) -> Result<Self> {
        let client = cluster.site.lab.client.clone();
        let no_errors = "icmp type destination-unreachable drop; icmpv6 type packet-too-big drop";
        let filter = NetworkChange::input_filter(&client, no_errors)?;

        let network = PodNetwork::start_in(mode, cluster)?;
        let pods = node_numbers().map(|number| network.pod(cluster, number, 5)).collect::<Result<Vec<_>>>()?;
        // The conntrack entries of earlier scenarios must not count as this Service's.
        let port = 10_000 + u16::try_from(clock::now().as_secs() % 20_000)?;
        let ports = json!([{"name": "http", "port": port}]);
        let families = if vips.len() > 1 { "RequireDualStack" } else { "SingleStack" };
        let spec = json!({"ports": ports, "ipFamilyPolicy": families, "externalTrafficPolicy": "Local"});
        Ok(Self {
            vipcasts: BTreeMap::new(),
            service: Service::create(&cluster.api(1)?, "web", &[(ADDRESSES, &vips.join(","))], &spec)?,
            vips: vips.iter().map(|vip| vip.parse()).collect::<Result<_, _>>()?,
            port,
            next_source_port: Cell::new(FIRST_SOURCE_PORT),
            client,
            nodes: cluster.site.lab.nodes.clone(),
            _servers: pods.iter().map(|pod| StreamServer::start(&pod.host)).collect::<Result<_>>()?,
            pods,
            filter: Some(filter),
            network,
        })
    }

    pub(crate) fn start(
        &mut self,
        cluster: &mut Cluster,
        mut spec_of: impl FnMut(&Cluster, u8) -> Result<VipcastSpec>,
    ) -> Result<()> {
        set_ready_endpoints(&self.service, streams::PORT, &[self.first_pod()?])?;
        for number in node_numbers() {
            let spec = spec_of(cluster, number)?.flag("kubeProxyHealthAddress", "off");
            self.start_vipcast(cluster, number, spec)?;
        }
        self.wait_only(1)
    }

    pub(crate) fn first_pod(&self) -> Result<&Pod> {
        self.pods.first().context("there is no pod")
    }

    pub(crate) fn start_vipcast(&mut self, cluster: &mut Cluster, number: u8, spec: VipcastSpec) -> Result<()> {
        let vipcast = cluster.site.vipcast(number, &spec)?;
        wait::until("the node to be ready", TIMEOUT, || Control::of(cluster.site.node(number)?).expect_ready())?;
        self.vipcasts.insert(number, (spec, vipcast));
        Ok(())
    }

    /// Stops a process, and returns its settings.
    pub(crate) fn stop(&mut self, number: u8) -> Result<VipcastSpec> {
        let (spec, vipcast) = self.vipcasts.remove(&number).context("no such process")?;
        vipcast.terminate(TIMEOUT)?;
        Ok(spec)
    }

    /// Stops all processes at once, as the deletion of their DaemonSet does.
    pub(crate) fn stop_all(&mut self) -> Result<()> {
        let vipcasts = std::mem::take(&mut self.vipcasts);
        vipcasts.values().try_for_each(|(_, vipcast)| vipcast.term())?;
        vipcasts.values().try_for_each(|(_, vipcast)| vipcast.wait_exit(TIMEOUT).map(drop))
    }

    /// The connections must also work while the process is down.
    pub(crate) fn restart(&mut self, cluster: &mut Cluster, number: u8, streams: &[&Streams]) -> Result<()> {
        let spec = self.stop(number)?;
        // kube-proxy depends on `nft`, which aborts on some rules that the kernel accepts.
        cluster.site.lab.nodes.iter().try_for_each(|node| node.exec("nft", &["list", "ruleset"]).map(drop))?;
        wait::holds("the connections", DOWNTIME, || expect_alive(&format!("the exit on n{number}"), streams))?;
        self.start_vipcast(cluster, number, spec)?;
        expect_alive(&format!("the restart on n{number}"), streams)
    }

    /// The kernel could choose the port of a connection that a move has reset. Its node still tracks that one as open,
    /// and so does not pass the new one on.
    pub(crate) fn unused_ports(&self) -> [u16; COUNT] {
        std::array::from_fn(|_| self.next_source_port.replace(self.next_source_port.get() + 1))
    }

    /// The server closes these connections first, so the client can reuse their ports at once.
    pub(crate) fn open_and_close(&self, source_ports: &[u16]) -> Result<()> {
        for (source_port, vip) in source_ports.iter().zip(self.vips.iter().cycle()) {
            streams::server_name(&self.client, *source_port, SocketAddr::new(*vip, self.port))?;
        }
        Ok(())
    }

    pub(crate) fn open(&self) -> Result<Streams> {
        let open = || Streams::open(&self.client, &self.unused_ports(), &self.vips, self.port);
        let streams = wait::until("connections", TIMEOUT, open)?;
        expect_alive("their start", &[&streams])?;
        Ok(streams)
    }

    pub(crate) fn open_idle(&self) -> Result<Vec<IdleStream>> {
        self.vips.iter().map(|vip| IdleStream::open(&self.client, SocketAddr::new(*vip, self.port))).collect()
    }

    pub(crate) fn set_ready(&self, nodes: &[u8]) -> Result<()> {
        set_rollout_endpoints(&self.service, streams::PORT, &Vec::from_iter(&self.pods), nodes)
    }

    /// Lets all pods terminate but the one on this node, and waits for the move.
    pub(crate) fn roll_out(&self, number: u8) -> Result<()> {
        self.set_ready(&[number])?;
        self.wait_only(number)
    }

    /// Moves the addresses by an edit, which also sets the annotation.
    pub(crate) fn select(&self, number: u8, keep: &str) -> Result<()> {
        let annotations = json!({NODE_SELECTOR: format!("kubernetes.io/hostname=n{number}"), KEEP: keep});
        self.service.patch(&json!({"metadata": {"annotations": annotations}}))?;
        self.wait_only(number)
    }

    pub(crate) fn fail_back(&self, number: u8) -> Result<()> {
        let annotations = json!({
            "vipcast.io/preferred-nodes": format!("n{number}"), "vipcast.io/fail-back": "true",
            NODE_SELECTOR: null, KEEP: "true",
        });
        self.service.patch(&json!({"metadata": {"annotations": annotations}}))?;
        self.wait_only(number)
    }

    /// Waits until this node announces both addresses, and the others none.
    pub(crate) fn wait_only(&self, number: u8) -> Result<()> {
        wait::until(&format!("only n{number} to announce the addresses"), TIMEOUT, || {
            for (node, other) in self.nodes.iter().zip(1..) {
                let status: Value = serde_json::from_str(&Control::of(node).run(&["status", "--json"])?.out)?;
                let announced =
                    status.items_at("/vips").iter().filter(|vip| !vip.items_at("/announced_to").is_empty()).count();
                ensure!(
                    announced == if other == number { self.vips.len() } else { 0 },
                    "n{other} announces {announced}"
                );
            }
            Ok(())
        })
    }

    pub(crate) fn wait_paths(&self, router: &Router, count: usize) -> Result<()> {
        wait::until(&format!("{count} next hops"), TIMEOUT, || {
            for (family, vip) in ["-4", "-6"].iter().zip(&self.vips) {
                let route = router.host().ip(&format!("{family} route show {vip}"))?;
                ensure!(route.matches("via").count() == count, "the route is {route}");
            }
            Ok(())
        })
    }
}
