//! Open connections through planned moves, with kube-proxy and a pod on each node.
//!
//! The nodes filter reverse paths strictly, and the client receives no ICMP errors.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::control::Control;
use super::expect::{NetworkChange, host_prefix, print_timing, start_multipath_router};
use super::monitoring::expect_metrics;
use super::{Run, Scenario, TIMEOUT};
use crate::cluster::Cluster;
use crate::host::Host;
use crate::json::Lookup as _;
use crate::lab::{Net, node_address, node_numbers};
use crate::outcome::timing;
use crate::parts::api::NODES;
use crate::parts::metallb::{Crds, Installation, object};
use crate::parts::pods::{Pod, PodNetwork, set_rollout_endpoints};
use crate::parts::router::{Router, RouterKind};
use crate::parts::service::{ADDRESSES, Service};
use crate::parts::streams::{self, StreamServer, Streams};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::{clock, wait};

pub(super) const CONNECTIONS: &[Scenario] = &[
    Scenario {
        name: "83-connections-arp",
        description: "open connections survive rollouts, a rolling restart and a drain, and are reset if their node dies",
        run: Run::Cluster(arp),
    },
    Scenario {
        name: "83-connections-bgp",
        description: "open connections follow an elected address through a router, until their limit or a firewall ends them",
        run: Run::Cluster(bgp),
    },
    Scenario {
        name: "83-connections-ecmp",
        description: "with the annotation, open connections survive when a node leaves or joins",
        run: Run::Cluster(ecmp),
    },
    Scenario {
        name: "83-connections-metallb",
        description: "open connections survive a move of an L2 address that is not bound",
        run: Run::Cluster(metallb),
    },
];

const KEEP: &str = "vipcast.io/keep-connections";
const COUNT: usize = 30;
const LAN_VIPS: [&str; 2] = ["10.77.0.100", "fd77::100"];
const ROUTED_VIPS: [&str; 2] = ["10.90.0.1", "fd90::1"];
/// How soon the clients of a dead node must be reset.
const RESET_BOUND: Duration = Duration::from_secs(2);
/// Longer than it takes to give up on a node.
const DOWNTIME: Duration = Duration::from_millis(1500);

fn arp(cluster: &mut Cluster) -> Result<()> {
    let mut fixture = Fixture::start(cluster, LAN_VIPS, |cluster, number, _| {
        Ok(for_services(cluster.lan_spec(number, Net::Data.device())?).switch("servicesElection"))
    })?;
    expect_no_state(cluster)?;
    let on_n1 = fixture.open()?;
    fixture.roll_out(2)?;
    expect_alive("a rollout", &[&on_n1])?;
    wait_metric(cluster.site.node(1)?, "vipcast_kept_connections 30")?;
    wait_metric(cluster.site.node(2)?, "vipcast_forwarded_addresses 2")?;

    let on_n2 = fixture.open()?;
    fixture.roll_out(3)?;
    let on_n3 = fixture.open()?;
    fixture.roll_out(2)?;
    expect_alive("a move on and back", &[&on_n1, &on_n2, &on_n3])?;

    fixture.set_ready(&[1, 2, 3])?;
    for number in [1, 3, 2] {
        fixture.restart(cluster, number, &[&on_n1, &on_n2, &on_n3])?;
    }

    // n3's connections pass the tunnel beside those of the dead node.
    fixture.roll_out(2)?;
    expect_alive("a rollout after the restarts", &[&on_n1, &on_n2, &on_n3])?;
    expect_reset_by_failure(cluster, 1, on_n1)?;
    expect_alive("the failure of another node", &[&on_n2, &on_n3])?;
    expect_reset_by_failure(cluster, 3, on_n3)
}

fn bgp(cluster: &mut Cluster) -> Result<()> {
    let fixture = Fixture::start(cluster, ROUTED_VIPS, |cluster, number, router| {
        Ok(for_services(cluster.spec(number, &[router])?).switch("servicesElection"))
    })?;
    let _racks = route_between_nodes(cluster)?;
    // With policy Cluster, the first node also masquerades the connections.
    fixture.service.patch(&json!({"spec": {"externalTrafficPolicy": "Cluster"}}))?;
    fixture.set_ready(&[1, 2, 3])?;
    let streams = fixture.open()?;

    let control = Control::of(cluster.site.node(1)?);
    control.run_ok(&["drain"])?;
    expect_alive("a drain", &[&streams])?;
    let error = control.run_ok(&["drain", "--wait", "--timeout", "1"]).err().context("the drain has not waited")?;
    ensure!(format!("{error:#}").contains("open connections remain: 30"), "{error:#}");
    drop(streams);
    let output = control.run(&["drain", "--wait", "--timeout", "30"])?;
    ensure!(output.out.ends_with("no open connections remain\n"), "{output:?}");
    wait::until("the tunnels to be removed", TIMEOUT, || expect_no_state(cluster))?;
    control.undrain()?;

    fixture.prefer(1, "false")?;
    let streams = fixture.open()?;
    fixture.prefer(2, "false")?;
    streams.wait_reset(TIMEOUT)?;
    expect_no_state(cluster)?;

    let streams = fixture.open()?;
    fixture.prefer(3, "true")?;
    expect_alive("a fail-back", &[&streams])?;
    fixture.prefer(3, "1")?;
    streams.wait_reset(TIMEOUT)?;

    let _firewall = NetworkChange::input_filter(cluster.site.node(3)?, "udp dport 7481 drop")?;
    let streams = fixture.open()?;
    fixture.prefer(1, "true")?;
    streams.wait_reset(TIMEOUT)
}

fn ecmp(cluster: &mut Cluster) -> Result<()> {
    let mut fixture = Fixture::start(cluster, ROUTED_VIPS, |cluster, number, router| {
        Ok(for_services(cluster.spec(number, &[router])?).without("leaderElection"))
    })?;
    fixture.router.host().sysctl(&["net.ipv4.fib_multipath_hash_policy=1", "net.ipv6.fib_multipath_hash_policy=1"])?;
    expect_no_state(cluster)?;
    fixture.service.patch(&json!({"metadata": {"annotations": {KEEP: "true"}}}))?;
    wait_metric(cluster.site.node(2)?, "vipcast_forwarded_addresses 2")?;
    wait_metric(cluster.site.node(3)?, "vipcast_forwarded_addresses 2")?;
    let on_n1 = fixture.open()?;
    fixture.set_ready(&[1, 2, 3])?;
    fixture.wait_paths(3)?;
    expect_alive("two joins", &[&on_n1])?;

    wait_metric(cluster.site.node(1)?, "vipcast_forwarded_addresses 2")?;
    let spread = fixture.open()?;
    fixture.restart(cluster, 2, &[&on_n1, &spread])?;
    fixture.wait_paths(3)?;
    expect_alive("a new process", &[&on_n1, &spread])?;

    Control::of(cluster.site.node(1)?).run_ok(&["drain"])?;
    fixture.wait_paths(2)?;
    expect_alive("a drain", &[&on_n1, &spread])?;
    expect_reset_by_failure(cluster, 1, on_n1)
}

fn metallb(cluster: &mut Cluster) -> Result<()> {
    let mut installation = Installation::new(cluster, Crds::Vipcast)?;
    // The pod network creates its own Nodes.
    cluster.delete_all(NODES)?;
    installation.api.apply(&object("IPAddressPool", "lan", json!({"addresses": LAN_VIPS.map(host_prefix)})))?;
    installation.api.apply(&object("L2Advertisement", "lan", json!({})))?;
    let mut fixture = Fixture::start(cluster, LAN_VIPS, |cluster, number, _| installation.spec(cluster, number))?;

    let on_n1 = fixture.open()?;
    fixture.roll_out(2)?;
    expect_alive("a rollout", &[&on_n1])?;
    let on_n2 = fixture.open()?;
    fixture.set_ready(&[2, 3])?;
    fixture.restart(cluster, 2, &[&on_n1, &on_n2])?;
    expect_reset_by_failure(cluster, 2, on_n2)?;
    expect_alive("the failure of another node", &[&on_n1])
}

fn for_services(spec: VipcastSpec) -> VipcastSpec {
    spec.without("address").without("controlplane").switch("services")
}

/// Sends the traffic between the nodes through the router, as between racks.
fn route_between_nodes(cluster: &Cluster) -> Result<Vec<NetworkChange>> {
    const ROUTER_HOST: u8 = 2;
    let mut changes = Vec::new();
    for (node, number) in cluster.site.lab.nodes.iter().zip(1..) {
        // Only the tunnel is routed, so that the pod network keeps its next hops.
        let route = format!("default via {} table 83", Net::Data.v4(ROUTER_HOST));
        changes.push(NetworkChange::ip(node, &format!("route add {route}"), &format!("route del {route}"))?);
        let rule = format!("from {} ipproto udp dport 7481 lookup 83", node_address(number));
        changes.push(NetworkChange::ip(node, &format!("rule add {rule}"), &format!("rule del {rule}"))?);
    }
    Ok(changes)
}

fn expect_alive(event: &str, all: &[&Streams]) -> Result<()> {
    for (index, streams) in all.iter().enumerate() {
        let survivors = streams.survivors(TIMEOUT).with_context(|| format!("after {event}, set {index}"))?;
        ensure!(survivors == COUNT, "{survivors} of {COUNT} connections of set {index} have survived {event}");
    }
    Ok(())
}

fn expect_reset_by_failure(cluster: &Cluster, number: u8, streams: Streams) -> Result<()> {
    cluster.site.lab.cut_all(&[cluster.site.node(number)?.clone()], &[Net::Data])?;
    let from = clock::now();
    streams.wait_reset(TIMEOUT)?;
    let delay = clock::since(from);
    print_timing("failure of a previous owner until its last client is reset", delay);
    timing!(delay < RESET_BOUND, "the clients of n{number} were reset after {delay:?}");
    Ok(())
}

fn expect_no_state(cluster: &Cluster) -> Result<()> {
    for node in &cluster.site.lab.nodes {
        let state = [node.ip("link")?, node.ip("rule")?, node.ip("-6 rule")?, node.exec("nft", &["list", "ruleset"])?];
        ensure!(!state.concat().contains("vipcast-relay"), "{} has a part of the tunnel", node.name());
    }
    Ok(())
}

fn wait_metric(node: &Host, line: &str) -> Result<()> {
    wait::until(line, TIMEOUT, || expect_metrics(node, &[line]))
}

/// Three nodes, and a Service with policy Local whose only ready pod is at first on n1.
struct Fixture {
    vipcasts: BTreeMap<u8, (VipcastSpec, Rc<Process>)>,
    service: Service,
    vips: Vec<IpAddr>,
    port: u16,
    client: Host,
    nodes: Vec<Host>,
    router: Rc<Router>,
    _servers: Vec<StreamServer>,
    pods: Vec<Pod>,
    _filters: [NetworkChange; 2],
    _network: PodNetwork,
}

impl Fixture {
    fn start(
        cluster: &mut Cluster,
        vips: [&str; 2],
        mut spec_of: impl FnMut(&Cluster, u8, &Router) -> Result<VipcastSpec>,
    ) -> Result<Self> {
        let router = start_multipath_router(&mut cluster.site, RouterKind::Bird)?;
        let client = cluster.site.lab.client.clone();
        let no_errors = "icmp type destination-unreachable drop; icmpv6 type packet-too-big drop";
        let no_redirects = "chain out { type filter hook output priority 0; icmp type redirect drop; }";
        let filters =
            [NetworkChange::input_filter(&client, no_errors)?, NetworkChange::table(router.host(), no_redirects)?];

        let network = PodNetwork::start(cluster)?;
        let pods = node_numbers().map(|number| network.pod(cluster, number, 5)).collect::<Result<Vec<_>>>()?;
        // The conntrack entries of earlier scenarios must not count as this Service's.
        let port = 10_000 + u16::try_from(clock::now().as_secs() % 20_000)?;
        let ports = json!([{"name": "http", "port": port}]);
        let spec = json!({"ports": ports, "ipFamilyPolicy": "RequireDualStack", "externalTrafficPolicy": "Local"});
        let mut fixture = Self {
            vipcasts: BTreeMap::new(),
            service: Service::create(&cluster.api(1)?, "web", &[(ADDRESSES, &vips.join(","))], &spec)?,
            vips: vips.iter().map(|vip| vip.parse()).collect::<Result<_, _>>()?,
            port,
            client,
            nodes: cluster.site.lab.nodes.clone(),
            router,
            _servers: pods.iter().map(|pod| StreamServer::start(&pod.host)).collect::<Result<_>>()?,
            pods,
            _filters: filters,
            _network: network,
        };
        fixture.set_ready(&[1])?;
        for number in node_numbers() {
            let spec = spec_of(cluster, number, &fixture.router)?.flag("kubeProxyHealthAddress", "off");
            fixture.start_vipcast(cluster, number, spec)?;
        }
        fixture.wait_only(1)?;
        Ok(fixture)
    }

    fn start_vipcast(&mut self, cluster: &mut Cluster, number: u8, spec: VipcastSpec) -> Result<()> {
        let vipcast = cluster.site.vipcast(number, &spec)?;
        wait::until("the node to be ready", TIMEOUT, || Control::of(cluster.site.node(number)?).expect_ready())?;
        self.vipcasts.insert(number, (spec, vipcast));
        Ok(())
    }

    /// The connections must also work while the process is down.
    fn restart(&mut self, cluster: &mut Cluster, number: u8, streams: &[&Streams]) -> Result<()> {
        let (spec, vipcast) = self.vipcasts.remove(&number).context("no such process")?;
        vipcast.terminate(TIMEOUT)?;
        wait::holds("the connections", DOWNTIME, || expect_alive(&format!("the exit on n{number}"), streams))?;
        self.start_vipcast(cluster, number, spec)?;
        expect_alive(&format!("the restart on n{number}"), streams)
    }

    fn open(&self) -> Result<Streams> {
        let streams =
            wait::until("connections", TIMEOUT, || Streams::open(&self.client, &self.vips, self.port, COUNT))?;
        expect_alive("their start", &[&streams])?;
        Ok(streams)
    }

    fn set_ready(&self, nodes: &[u8]) -> Result<()> {
        set_rollout_endpoints(&self.service, streams::PORT, &Vec::from_iter(&self.pods), nodes)
    }

    /// Lets all pods terminate but the one on this node, and waits for the move.
    fn roll_out(&self, number: u8) -> Result<()> {
        self.set_ready(&[number])?;
        self.wait_only(number)
    }

    /// Moves the addresses by an edit, which also sets the annotation.
    fn prefer(&self, number: u8, keep: &str) -> Result<()> {
        let annotations =
            json!({"vipcast.io/preferred-nodes": format!("n{number}"), "vipcast.io/fail-back": "true", KEEP: keep});
        self.service.patch(&json!({"metadata": {"annotations": annotations}}))?;
        self.wait_only(number)
    }

    /// Waits until this node announces both addresses, and the others none.
    fn wait_only(&self, number: u8) -> Result<()> {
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

    fn wait_paths(&self, count: usize) -> Result<()> {
        wait::until(&format!("{count} next hops"), TIMEOUT, || {
            for (family, vip) in ["-4", "-6"].iter().zip(&self.vips) {
                let route = self.router.host().ip(&format!("{family} route show {vip}"))?;
                ensure!(route.matches("via").count() == count, "the route is {route}");
            }
            Ok(())
        })
    }
}
