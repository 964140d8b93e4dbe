//! The port filter, which hides a node's listeners and NodePorts at the addresses of Services.

mod without_nftables;

use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use super::unbound;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{MAIN_SLICE, NEIGHBOR, NetworkChange, neighbor_host, wait_first_reply};
use crate::host::Host;
use crate::lab::{Net, node_address, node_address6};
use crate::parts::api::{LEASES, NODES};
use crate::parts::kubeproxy::ProxyMode;
use crate::parts::pods::{Pod, PodNetwork, set_ready_endpoints};
use crate::parts::probe::Probe;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::parts::service::{ADDRESSES, SLICES, Service, ready_on};
use crate::parts::source_server::{self, Flow, PORT, SourceServer};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::support::control::Control;
use crate::support::services::observe::{owners, wait_bound_on};
use crate::support::services::{CONTROL_PLANE_HOST, WEB_IP, annotate, lan_address, lan_spec, ready_service, spec};
use crate::wait::{self, TIMEOUT};

const FLAG: &str = "onlyAllowTrafficServicePorts";
const EXEMPTION: &str = "kube-vip.io/ignore-service-security";
/// The host numbers of the Services' addresses.
const WEB_HOST: u8 = 77;
const INGRESS_HOST: u8 = 78;
/// The port that the Services have from the start. The node's listener has [`PORT`].
const WEB_PORT: u16 = 80;
const ADDED_PORT: u16 = 81;
/// Takes three fragments.
const LARGE_DATAGRAM: usize = 3500;
/// A name other than the default for the Services lease, which the scenario checks in passing.
const LEASE_NAME: &str = "other-lock";
const PING_INTERVAL: Duration = Duration::from_millis(20);
/// How long a connection to a closed port is tried. An open one answers within a millisecond.
const ATTEMPT: Duration = Duration::from_millis(150);

pub(super) fn ports(cluster: &mut Cluster) -> Result<()> {
    let mut fixture = Fixture::start(cluster)?;
    fixture.expect_only_service_ports(cluster)?;
    fixture.expect_control_plane_open(cluster)?;
    fixture.expect_replies_accepted(cluster)?;
    fixture.expect_mistyped_request_harmless(cluster)?;
    fixture.expect_closed_without_process(cluster)?;
    fixture.expect_ways_out(cluster)?;
    without_nftables::check(cluster, &mut fixture)?;
    fixture.expect_nothing_left(cluster)?;
    drop(fixture);

    // The next steps expect neither Nodes nor kube-proxy's rules.
    cluster.delete_all(NODES)?;
    cluster.site.lab.nodes.iter().try_for_each(|node| node.nft("flush ruleset"))?;
    expect_routed_addresses_closed(cluster)?;
    unbound::check(cluster)
}

/// A dual-stack Service with a pod and a NodePort. Only n1 runs vipcast, and has a listener on all addresses.
struct Fixture {
    spec: VipcastSpec,
    vipcast: Rc<Process>,
    web: Service,
    vips: [IpAddr; 2],
    neighbor: Host,
    node: Host,
    _servers: [SourceServer; 2],
    pod: Pod,
    _network: PodNetwork,
}

impl Fixture {
    fn start(cluster: &mut Cluster) -> Result<Self> {
        cluster.api(1)?.grant_events()?;
        // In this mode, kube-proxy serves NodePorts at every address of the node.
        let network = PodNetwork::start_in(ProxyMode::Iptables, cluster)?;
        let pod = network.pod(cluster, 1, 5)?;
        let node = cluster.site.node(1)?.clone();
        let servers = [SourceServer::start(&node)?, SourceServer::start(&pod.host)?];

        let vips = [lan_address(WEB_HOST), Net::Data.v6(WEB_HOST).into()];
        let addresses = vips.map(|vip| vip.to_string()).join(",");
        let fields = json!({"ipFamilyPolicy": "RequireDualStack", "allocateLoadBalancerNodePorts": true});
        let web = Service::create(&cluster.api(1)?, "web", &[(ADDRESSES, &addresses)], &fields)?;
        set_ready_endpoints(&web, PORT, &[&pod])?;

        let spec = services_spec(cluster, 1)?
            .switch("controlplane")
            .flag("address", lan_address(CONTROL_PLANE_HOST))
            .switch("servicesShareControlPlaneVIP");
        let vipcast = cluster.site.vipcast(1, &spec)?;
        let neighbor = neighbor_host(&mut cluster.site)?;
        let fixture = Self { spec, vipcast, web, vips, neighbor, node, _servers: servers, pod, _network: network };
        fixture.wait_open(WEB_PORT)?;

        let lease = cluster.api(1)?.lease_at(&format!("{LEASES}/{LEASE_NAME}"))?;
        let lease = lease.context("no Lease has the configured name")?;
        ensure!(lease.holder() == "n1", "the holder is {:?}", lease.holder());
        Ok(fixture)
    }

    fn wait_open(&self, port: u16) -> Result<()> {
        self.vips.into_iter().try_for_each(|vip| wait_open(&self.neighbor, vip, port))
    }

    fn expect_closed(&self, port: u16) -> Result<()> {
        self.vips.into_iter().try_for_each(|vip| expect_closed(&self.neighbor, vip, port))
    }

    fn restart(&mut self, cluster: &mut Cluster, spec: &VipcastSpec) -> Result<()> {
        self.vipcast = cluster.site.vipcast(1, spec)?;
        self.vips.into_iter().try_for_each(|vip| wait_bound_on(cluster, vip, &[1]))?;
        self.wait_open(WEB_PORT)
    }

    fn expect_only_service_ports(&self, cluster: &Cluster) -> Result<()> {
        let node_port = self.web.object()?.pointer("/spec/ports/0/nodePort").and_then(Value::as_u64);
        let node_port = u16::try_from(node_port.context("the Service has no NodePort")?)?;
        for port in [PORT, node_port] {
            wait_open(&self.neighbor, node_address(1), port)?;
            wait_open(&self.neighbor, node_address6(1), port)?;
            self.expect_closed(port)?;
        }
        for vip in self.vips {
            wait_first_reply(&Probe::start(&self.neighbor, vip, PING_INTERVAL)?)?;
            ensure!(Flow::open(&self.neighbor, vip)?.source(1).is_err(), "the node's UDP port answers at {vip}");
        }

        // A reload of the host's firewall deletes the guard. That opens nothing, and the next change restores it.
        let guard = guard_table(&self.node)?.context("the port filter has no guard")?;
        self.node.nft(&format!("delete {guard}"))?;
        self.expect_closed(PORT)?;
        self.add_ports(cluster)?;
        self.wait_open(ADDED_PORT)?;
        for vip in self.vips {
            wait::until("fragments to pass", TIMEOUT, || Flow::open(&self.neighbor, vip)?.source(LARGE_DATAGRAM))?;
        }
        self.expect_closed(PORT)
    }

    /// Adds a TCP port, and the UDP port that the node's listener has too.
    fn add_ports(&self, cluster: &Cluster) -> Result<()> {
        let ports = |[web, added]: [u16; 2]| {
            json!([
                {"name": "http", "protocol": "TCP", "port": web},
                {"name": "added", "protocol": "TCP", "port": added},
                {"name": "large", "protocol": "UDP", "port": PORT},
            ])
        };
        for slice in ["web-v4", "web-v6"] {
            cluster.api(1)?.merge(&format!("{SLICES}/{slice}"), &json!({"ports": ports([PORT, PORT])}))?;
        }
        self.web.patch(&json!({"spec": {"ports": ports([WEB_PORT, ADDED_PORT])}}))
    }

    /// The node's ports answer at the control-plane VIP, even if a Service shares it.
    fn expect_control_plane_open(&self, cluster: &Cluster) -> Result<()> {
        let vip = lan_address(CONTROL_PLANE_HOST);
        let guest = Service::at(&cluster.api(1)?, "guest", &vip.to_string())?;
        set_ready_endpoints(&guest, PORT, &[&self.pod])?;
        wait_open(&self.neighbor, vip, WEB_PORT)?;
        source_server::source(&self.neighbor, vip).context("the node's port is closed at the control-plane VIP")?;
        guest.delete()
    }

    /// The owner connects from the Service's address to an endpoint in its own network namespace.
    fn expect_replies_accepted(&self, cluster: &Cluster) -> Result<()> {
        let vip = lan_address(INGRESS_HOST);
        let ingress = Service::at(&cluster.api(1)?, "ingress", &vip.to_string())?;
        ingress.set_backends(MAIN_SLICE, PORT, |_| node_address(1).to_string(), &[ready_on("n1")])?;
        wait_open(&self.neighbor, vip, WEB_PORT)?;
        expect_closed(&self.neighbor, vip, PORT)?;
        wait_open(&self.node, vip, WEB_PORT)?;
        ingress.delete()
    }

    /// A pod keeps reaching a LAN host whose address a Service requests.
    fn expect_mistyped_request_harmless(&self, cluster: &Cluster) -> Result<()> {
        let address = lan_address(NEIGHBOR);
        let _server = SourceServer::start(&self.neighbor)?;
        wait_open(&self.pod.host, address, PORT)?;

        let mistyped = ready_service(&cluster.api(1)?, "mistyped", address, &[])?;
        let mut failure = None;
        wait::until("the request to be refused", TIMEOUT, || {
            failure = failure.take().or(source_server::source(&self.pod.host, address).err());
            let events = mistyped.events()?;
            ensure!(events.iter().any(|event| event.contains("Refused")), "the Events are {events:?}");
            Ok(())
        })?;
        if let Some(error) = failure {
            bail!("the pod was cut off from {address}: {error:#}");
        }
        mistyped.delete()
    }

    /// The addresses have no other eligible node, so they outlast a stop as well as a crash.
    fn expect_closed_without_process(&mut self, cluster: &mut Cluster) -> Result<()> {
        let spec = self.spec.clone();
        self.vipcast.terminate(TIMEOUT)?;
        self.expect_closed_until_unbound(cluster).context("after a stop")?;
        self.restart(cluster, &spec)?;

        self.vipcast.kill();
        self.expect_closed_until_unbound(cluster).context("after a crash")?;
        self.restart(cluster, &spec)?;
        self.expect_closed(PORT)
    }

    fn expect_closed_until_unbound(&self, cluster: &Cluster) -> Result<()> {
        let mut attempts = Vec::new();
        wait::until("the addresses to expire", TIMEOUT, || {
            for vip in self.vips {
                if !owners(cluster, vip)?.is_empty() {
                    attempts.push(self.expect_closed(PORT));
                    bail!("{vip} is bound");
                }
            }
            Ok(())
        })?;
        ensure!(!attempts.is_empty(), "the addresses have not outlasted the process");
        attempts.into_iter().collect()
    }

    fn expect_ways_out(&mut self, cluster: &mut Cluster) -> Result<()> {
        annotate(&self.web, &json!({EXEMPTION: "true"}))?;
        self.wait_open(PORT)?;
        annotate(&self.web, &json!({EXEMPTION: null}))?;
        wait::until("the port to close again", TIMEOUT, || self.expect_closed(PORT))?;

        // The next process removes the guard that this one leaves.
        self.vipcast.terminate(TIMEOUT)?;
        self.restart(cluster, &self.spec.clone().switch(&format!("{FLAG}=false")))?;
        self.wait_open(PORT)?;
        expect_no_tables(&self.node)
    }

    /// A process that hands its addresses over leaves no table, and neither does one without Services.
    fn expect_nothing_left(&mut self, cluster: &mut Cluster) -> Result<()> {
        self.vipcast.terminate(TIMEOUT)?;
        let spec = services_spec(cluster, 1)?;
        self.restart(cluster, &spec)?;
        let spec = services_spec(cluster, 2)?;
        let successor = cluster.site.vipcast(2, &spec)?;
        let n2 = cluster.site.node(2)?;
        let _listener = SourceServer::start(n2)?;
        wait::until("the filter to precede the addresses", TIMEOUT, || guard_table(n2)?.context("there is none"))?;
        Control::of(&self.node).drain()?;
        self.vips.into_iter().try_for_each(|vip| wait_bound_on(cluster, vip, &[2]))?;
        Control::of(&self.node).undrain()?;
        self.wait_open(WEB_PORT)?;
        self.expect_closed(PORT)?;

        self.vipcast.terminate(TIMEOUT)?;
        expect_no_tables(&self.node)?;
        self.web.delete()?;
        wait::until("the tables to be removed", TIMEOUT, || expect_no_tables(n2))?;
        successor.terminate(TIMEOUT)
    }
}

/// With BGP, an address is bound by the flag, by an earlier process, or by kube-proxy's IPVS mode. It has no lifetime.
fn expect_routed_addresses_closed(cluster: &mut Cluster) -> Result<()> {
    const NODE: u8 = 3;
    let router = cluster.site.router(RouterKind::Frr, RouterConfig::new(RouterKind::Frr))?;
    let address: IpAddr = WEB_IP.parse()?;
    let service = ready_service(&cluster.api(1)?, "bound", address, &[])?;
    let node = cluster.site.node(NODE)?.clone();
    let _listener = SourceServer::start(&node)?;
    let neighbor = neighbor_host(&mut cluster.site)?;
    let route = format!("route add {WEB_IP} via {}", node_address(NODE));
    let _route = NetworkChange::ip(&neighbor, &route, &format!("route del {WEB_IP}"))?;
    let expect_only_ping = || {
        wait_first_reply(&Probe::start(&neighbor, address, PING_INTERVAL)?)?;
        wait::until("the port filter", TIMEOUT, || expect_closed(&neighbor, address, PORT))
    };

    let unbound = spec(cluster, NODE, &[&router])?;
    let vipcast = cluster.site.vipcast(NODE, &unbound.clone().switch("bgpAttachIPToInterface"))?;
    service.wait_status(&[WEB_IP], TIMEOUT)?;
    expect_only_ping()?;
    vipcast.kill();
    expect_only_ping()?;
    let guard = guard_table(&node)?.context("the port filter has no guard")?;
    let rules = node.exec("nft", &[&format!("list {guard}")])?;
    ensure!(!rules.contains("timeout"), "the guard expires before the address: {rules}");

    // A process that binds nothing keeps the leftover, and with it the filter.
    let vipcast = cluster.site.vipcast(NODE, &unbound)?;
    vipcast.wait_log(&event("route_advertised"), TIMEOUT)?;
    node.expect_bound("lo", address)?;
    expect_closed(&neighbor, address, PORT)?;
    vipcast.terminate(TIMEOUT)?;
    node.expect_unbound("lo", address)?;
    expect_no_tables(&node)?;

    // kube-vip leaves its addresses without a mark.
    node.ip(&format!("address add {WEB_IP}/32 dev lo preferred_lft 0"))?;
    let vipcast = cluster.site.vipcast(NODE, &unbound)?;
    expect_only_ping()?;
    vipcast.terminate(TIMEOUT)?;
    node.expect_unbound("lo", address)?;

    let vipcast = cluster.site.vipcast(NODE, &unbound)?;
    vipcast.wait_log(&event("route_advertised"), TIMEOUT)?;
    ensure!(guard_table(&node)?.is_none(), "an address that is not bound is filtered");
    let ipvs = NetworkChange::ip(&node, "link add kube-ipvs0 type bridge", "link del kube-ipvs0")?;
    node.ip(&format!("address add {WEB_IP}/32 dev kube-ipvs0"))?;
    expect_only_ping()?;

    ipvs.revert()?;
    vipcast.terminate(TIMEOUT)?;
    expect_no_tables(&node)?;
    service.delete()
}

fn services_spec(cluster: &Cluster, number: u8) -> Result<VipcastSpec> {
    Ok(lan_spec(cluster, number)?.env("svc_leasename", LEASE_NAME))
}

fn wait_open(client: &Host, address: IpAddr, port: u16) -> Result<()> {
    let target = SocketAddr::new(address, port);
    let connect = || source_server::connect(client, target, Duration::from_secs(1)).map(drop);
    wait::until(&format!("{target} to answer"), TIMEOUT, connect)
}

fn expect_closed(client: &Host, address: IpAddr, port: u16) -> Result<()> {
    let target = SocketAddr::new(address, port);
    ensure!(source_server::connect(client, target, ATTEMPT).is_err(), "{target} answers");
    Ok(())
}

/// The table that outlasts the process, as `nft` names it.
fn guard_table(node: &Host) -> Result<Option<String>> {
    let tables = node.exec("nft", &["list", "tables"])?;
    Ok(tables.lines().find(|table| table.contains("vipcast-ports-")).map(str::to_owned))
}

fn expect_no_tables(node: &Host) -> Result<()> {
    let tables = node.exec("nft", &["list", "tables"])?;
    ensure!(!tables.contains("vipcast"), "{} has {tables}", node.name());
    Ok(())
}
