//! Nodes that answer for L2 addresses without binding them, with kube-proxy and a pod behind them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::resumption::expect_silent_resumption;
use super::{BareLan, arp_observer, l2_owners, wait_l2_owner};
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{NetworkChange, counted_packets, neighbor_host, print_timing, wait_warning};
use crate::host::Host;
use crate::lab::{Net, next_node, node_address, node_host_number, node_numbers};
use crate::outcome::timing;
use crate::parts::api::NODES;
use crate::parts::arp::Observer;
use crate::parts::egress::{AnnounceMode, EgressFixture};
use crate::parts::kubeproxy;
use crate::parts::metallb::{Crds, Installation, collection, object};
use crate::parts::pods::{Pod, set_ready_endpoints};
use crate::parts::responders::{Responders, longest};
use crate::parts::router::RouterKind;
use crate::parts::service::Service;
use crate::parts::source_server::{self, SourceServer};
use crate::parts::tcp_traffic::{self, TcpProbe};
use crate::process::Process;
use crate::wait::{self, TIMEOUT};
use crate::{clock, paths};

/// The addresses of the Service `web`, in the nodes' subnets.
pub(crate) const WEB: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 100);
pub(crate) const WEB6: Ipv6Addr = Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, 0x100);
/// The addresses of the Service `bare`, on a LAN in which the nodes have none.
const BARE: Ipv4Addr = Ipv4Addr::new(10, 92, 0, 1);
const BARE6: Ipv6Addr = Ipv6Addr::new(0xfd92, 0, 0, 0, 0, 0, 0, 1);
const BACKEND: &str = "pod";
const CONNECTION_INTERVAL: Duration = Duration::from_millis(20);
/// The longest pause between connections that counts as no outage.
const MAX_PAUSE: Duration = Duration::from_millis(500);

/// Fails if a node has an address of `web`, or an nftables table of vipcast.
pub(crate) fn expect_clean_kernels(cluster: &Cluster) -> Result<()> {
    for node in &cluster.site.lab.nodes {
        let state = node.ip("route show table all")? + &node.exec("nft", &["list", "tables"])?;
        for unwanted in [&WEB.to_string(), &WEB6.to_string(), "vipcast"] {
            ensure!(!state.contains(unwanted), "{} has {unwanted}: {state}", node.name());
        }
    }
    Ok(())
}

pub(crate) fn expect_no_outage(label: &str, probe: &TcpProbe, from: Duration) -> Result<()> {
    let to = probe.wait_server(BACKEND, clock::now(), TIMEOUT)?;
    let (_, pause) = probe.failures_and_outage(from, to)?;
    print_timing(&format!("{label}: longest pause between connections"), pause);
    timing!(pause < MAX_PAUSE, "{label}: no connection for {pause:?}");
    Ok(())
}

/// Creates a dual-stack Service with its own pool, which is advertised on these interfaces.
fn publish(
    installation: &Installation,
    name: &str,
    vips: (Ipv4Addr, Ipv6Addr),
    interfaces: &[&str],
    pod: &Pod,
) -> Result<Service> {
    advertise(installation, name, vips, interfaces)?;
    let ports = json!([{"name": "http", "protocol": "TCP", "port": tcp_traffic::PORT}]);
    let spec = json!({"ipFamilyPolicy": "RequireDualStack", "ports": ports});
    let service = Service::create(&installation.api, name, &[("metallb.io/address-pool", name)], &spec)?;
    set_ready_endpoints(&service, tcp_traffic::PORT, &[pod])?;
    Ok(service)
}

/// Creates a pool with these addresses, and its advertisement.
fn advertise(installation: &Installation, name: &str, vips: (Ipv4Addr, Ipv6Addr), interfaces: &[&str]) -> Result<()> {
    let api = &installation.api;
    let (ipv4, ipv6) = vips;
    api.apply(&object("IPAddressPool", name, json!({"addresses": [format!("{ipv4}/32"), format!("{ipv6}/128")]})))?;
    api.apply(&object("L2Advertisement", name, json!({"ipAddressPools": [name], "interfaces": interfaces})))
}

/// Resolves an IPv6 address by a multicast solicitation, and confirms the result by a unicast one.
fn expect_ndp(host: &Host, address: Ipv6Addr) -> Result<()> {
    let entry = format!("{address} dev {}", Net::Data.device());
    let expect_reachable = || {
        let state = host.ip(&format!("neighbor show {entry}"))?;
        ensure!(state.contains("REACHABLE"), "the entry is {state:?}");
        Ok(())
    };
    host.ip(&format!("neighbor flush to {entry}"))?;
    wait::until("a reply to a multicast solicitation", TIMEOUT, || {
        host.ip(&format!("neighbor replace {entry} use"))?;
        expect_reachable()
    })?;
    host.ip(&format!("neighbor change {entry} nud probe"))?;
    wait::until("a reply to a unicast solicitation", TIMEOUT, expect_reachable)
}

/// Three nodes that serve the Service `web` on all their interfaces.
pub(crate) struct Fixture {
    pub(crate) vipcasts: [Option<Rc<Process>>; 3],
    pub(crate) web: Service,
    neighbor: Host,
    pub(crate) observer: Observer,
    _backend: Process,
    pub(crate) pod: Pod,
    _network: EgressFixture,
    installation: Installation,
}

impl Fixture {
    pub(crate) fn start(cluster: &mut Cluster, program: &Path) -> Result<Self> {
        let installation = Installation::new(cluster, Crds::Vipcast)?;
        // The pod network creates its own Nodes.
        cluster.delete_all(NODES)?;
        let network = EgressFixture::start(cluster, AnnounceMode::Arp)?;
        let pod = network.network.pod(cluster, 2, 5)?;
        let mut fixture = Self {
            vipcasts: Default::default(),
            web: publish(&installation, "web", (WEB, WEB6), &[], &pod)?,
            neighbor: neighbor_host(&mut cluster.site)?,
            observer: arp_observer(&mut cluster.site)?,
            _backend: tcp_traffic::serve(&pod.host, BACKEND)?,
            pod,
            _network: network,
            installation,
        };
        for number in node_numbers() {
            fixture.start_vipcast(cluster, number, program)?;
        }
        kubeproxy::wait_rules(&cluster.site.lab.nodes, WEB.into())?;
        kubeproxy::wait_rules(&cluster.site.lab.nodes, WEB6.into())?;
        fixture.connect(WEB.into())?;
        fixture.connect(WEB6.into())?;
        Ok(fixture)
    }

    pub(crate) fn start_vipcast(&mut self, cluster: &mut Cluster, number: u8, program: &Path) -> Result<()> {
        let spec = self.installation.spec(cluster, number)?.flag("kubeProxyHealthAddress", "off");
        let vipcast = cluster.site.vipcast(number, &spec.program(program.to_owned()))?;
        vipcast.wait_log(&event("placement_active"), TIMEOUT)?;
        *self.vipcasts.get_mut(usize::from(number) - 1).context("no such node")? = Some(vipcast);
        Ok(())
    }

    pub(crate) fn vipcast(&self, number: u8) -> Result<&Process> {
        self.vipcasts.get(usize::from(number) - 1).and_then(Option::as_deref).context("no such process")
    }

    /// Restarts one node after the other with this program.
    pub(crate) fn roll(&mut self, cluster: &mut Cluster, program: &Path) -> Result<()> {
        for number in node_numbers() {
            self.vipcast(number)?.terminate(TIMEOUT)?;
            self.start_vipcast(cluster, number, program)?;
            wait_l2_owner(&self.observer, WEB)?;
        }
        Ok(())
    }

    /// Starts a client on the LAN, and waits for its first connection.
    pub(crate) fn connect(&self, address: IpAddr) -> Result<TcpProbe> {
        let probe = TcpProbe::start(&self.neighbor, address, CONNECTION_INTERVAL)?;
        probe.wait_server(BACKEND, clock::now(), TIMEOUT)?;
        Ok(probe)
    }

    /// No annotation exposes a process of the owner that listens on all addresses.
    pub(crate) fn check_hidden_listeners(&self, cluster: &Cluster) -> Result<()> {
        self.web.patch(&json!({"metadata": {"annotations": {"kube-vip.io/ignore-service-security": "true"}}}))?;
        let owner = wait_l2_owner(&self.observer, WEB)?;
        let _listener = SourceServer::start(cluster.site.node(owner)?)?;
        wait::until("the listener", TIMEOUT, || source_server::source(&self.neighbor, node_address(owner)))?;
        for address in [IpAddr::from(WEB6), WEB.into()] {
            ensure!(source_server::source(&self.neighbor, address).is_err(), "the node is reachable at {address}");
        }

        // kube-proxy's IPVS mode binds the address on an interface of this name.
        let node = cluster.site.node(owner)?;
        let _ipvs = NetworkChange::ip(node, "link add kube-ipvs0 type bridge", "link del kube-ipvs0")?;
        node.ip(&format!("address add {WEB}/32 dev kube-ipvs0"))?;
        wait::until("the port filter", TIMEOUT, || {
            ensure!(node.exec("nft", &["list", "tables"])?.contains("vipcast"), "there is no table");
            ensure!(source_server::source(&self.neighbor, WEB.into()).is_err(), "the node is reachable");
            Ok(())
        })
    }

    /// A macvlan receives the ARP requests of its parent, but must not answer them.
    pub(crate) fn check_macvlan(&self, cluster: &Cluster) -> Result<()> {
        let owner = wait_l2_owner(&self.observer, WEB)?;
        // To the observer, the macvlan looks like another node.
        let mac = Net::Client.mac(node_host_number(next_node(owner)));
        let add = format!("link add shim0 link {} address {mac} up type macvlan mode bridge", Net::Data.device());
        let _link = NetworkChange::ip(cluster.site.node(owner)?, &add, "link del shim0")?;
        wait::holds("one answer", Duration::from_secs(2), || self.observer.wait_owner(owner, &[WEB], Duration::ZERO))
    }

    /// An address stays announced after a restart, although the pool that its advertisement selects by label is gone.
    pub(crate) fn check_deleted_pool(&mut self, cluster: &mut Cluster) -> Result<()> {
        let api = self.installation.api.clone();
        let [pool, advertisement] = ["ipaddresspools", "l2advertisements"].map(|kind| collection(kind) + "/web");
        api.merge(&pool, &json!({"metadata": {"labels": {"site": "a"}}}))?;
        let selection = json!({"ipAddressPools": null, "ipAddressPoolSelectors": [{"matchLabels": {"site": "a"}}]});
        api.merge(&advertisement, &json!({"spec": selection}))?;
        wait::until("the pool's labels to be recorded", TIMEOUT, || {
            let service = self.web.object()?;
            ensure!(service.pointer("/metadata/annotations/vipcast.io~1pool-labels").is_some(), "{service}");
            Ok(())
        })?;

        api.delete(&pool)?;
        self.vipcasts.iter().flatten().try_for_each(|vipcast| vipcast.terminate(TIMEOUT))?;
        for number in node_numbers() {
            self.start_vipcast(cluster, number, &paths::vipcast()?)?;
        }
        wait_l2_owner(&self.observer, WEB)?;
        advertise(&self.installation, "web", (WEB, WEB6), &[])
    }

    /// kube-proxy serves the clients of a killed owner until the successor announces the address.
    pub(crate) fn check_kill(&mut self, cluster: &mut Cluster) -> Result<()> {
        let owner = wait_l2_owner(&self.observer, WEB)?;
        // A fresh entry is not verified again during the failover.
        self.neighbor.ip(&format!("neighbor flush to {WEB}"))?;
        let probe = self.connect(WEB.into())?;
        let responders = Responders::watch(&mut cluster.site, vec![WEB])?;
        let from = clock::now();
        self.vipcast(owner)?.kill();
        wait_successor(&self.observer, WEB, owner)?;

        expect_no_outage("kill", &probe, from)?;
        let samples = responders.since(from)?;
        print_timing("kill: no ARP reply", longest(&samples, WEB, |sample| sample.nodes.is_empty()));
        ensure!(samples.iter().all(|sample| sample.nodes.len() <= 1), "two nodes have answered");
        self.start_vipcast(cluster, owner, &paths::vipcast()?)
    }

    /// An owner that resumes after its lease answers none of the requests that have waited in its socket.
    pub(crate) fn check_freeze(&self, cluster: &mut Cluster) -> Result<()> {
        let owner = wait_l2_owner(&self.observer, WEB)?;
        self.vipcast(owner)?.freeze()?;
        wait_successor(&self.observer, WEB, owner)?;
        expect_silent_resumption(&mut cluster.site, &self.observer, self.vipcast(owner)?, owner, &[WEB])
    }

    /// A pool on a LAN in which the nodes have no address is answered there alone, and fails over with that link.
    pub(crate) fn check_bare_lan(&self, cluster: &mut Cluster) -> Result<()> {
        let lan = BareLan::build(cluster)?;
        lan.set_strict_arp(true)?;
        lan.host.ip(&format!("address add 10.92.0.254/24 dev {}", Net::Data.device()))?;
        lan.host.ip(&format!("address add fd92::fe/64 dev {} nodad", Net::Data.device()))?;
        let service = publish(&self.installation, "bare", (BARE, BARE6), &[BareLan::DEVICE], &self.pod)?;
        wait_l2_owner(&lan.observer, BARE)?;
        expect_ndp(&lan.host, BARE6)?;
        // An advertisement without a list covers an interface that appears later.
        wait_l2_owner(&lan.observer, WEB)?;

        service.patch(&json!({"metadata": {"annotations": {"kube-vip.io/serviceInterface": Net::Data.device()}}}))?;
        wait_warning(|| service.events(), "no L2Advertisement for this Service allows")?;
        ensure!(l2_owners(&self.observer, BARE)?.is_empty(), "{BARE} is answered on an excluded interface");

        let owner = wait_l2_owner(&lan.observer, BARE)?;
        lan.host.ip(&format!("link set n{owner} down"))?;
        wait_successor(&lan.observer, BARE, owner)?;
        expect_no_loop(cluster, &lan)?;

        // A network manager recreates the interface on all nodes.
        drop(lan);
        let lan = BareLan::build(cluster)?;
        self.check_second_link(cluster, &lan)?;
        service.delete()
    }

    /// Of two allowed interfaces on one LAN, only the primary one attracts traffic.
    fn check_second_link(&self, cluster: &Cluster, lan: &BareLan) -> Result<()> {
        // The address may still move while the nodes report their new links, so only one node keeps its link.
        let owner = 1;
        for other in node_numbers().filter(|number| *number != owner) {
            lan.host.ip(&format!("link set n{other} down"))?;
        }
        lan.observer.wait_owner(owner, &[BARE], TIMEOUT)?;
        // To the observer, the second link looks like another node.
        let alias = next_node(owner);
        let mac = Net::Client.mac(node_host_number(alias));
        let add = format!("link add bare1 address {mac} up type veth peer name second netns {}", lan.host.namespace());
        let _link = NetworkChange::ip(cluster.site.node(owner)?, &add, "link del bare1")?;
        lan.host.ip(&format!("link set second master {} up", Net::Data.device()))?;
        let both = json!({"ipAddressPools": ["bare"], "interfaces": [BareLan::DEVICE, "bare1"]});
        self.installation.api.apply(&object("L2Advertisement", "bare", both))?;

        lan.observer.wait_announced(alias, &[BARE], TIMEOUT)?;
        wait::until("the second link to fall silent", TIMEOUT, || {
            wait::holds("one answer", Duration::from_millis(500), || {
                lan.observer.wait_owner(owner, &[BARE], Duration::ZERO)
            })
        })
    }

    /// An address that the administrator has put on the nodes outlasts its Service and vipcast.
    pub(crate) fn check_floating_address(&mut self, cluster: &mut Cluster) -> Result<()> {
        let mut changes = Vec::new();
        for node in &cluster.site.lab.nodes {
            changes.push(NetworkChange::address(node, &format!("{WEB}/32"), Net::Data.device())?);
        }
        // One process finds the address at startup, and the others while they run.
        self.vipcast(1)?.terminate(TIMEOUT)?;
        self.start_vipcast(cluster, 1, &paths::vipcast()?)?;
        self.web.wait_status(&[&WEB.to_string(), &WEB6.to_string()], Duration::ZERO)?;
        self.web.delete()?;
        self.vipcasts.iter().flatten().try_for_each(|vipcast| vipcast.terminate(TIMEOUT))?;
        cluster.site.lab.nodes.iter().try_for_each(|node| node.expect_bound(Net::Data.device(), WEB.into()))
    }
}

fn wait_successor(observer: &Observer, address: Ipv4Addr, owner: u8) -> Result<()> {
    wait::until(&format!("another node than n{owner} to answer for {address}"), TIMEOUT, || {
        let owners = l2_owners(observer, address)?;
        ensure!(!owners.is_empty() && !owners.contains(&owner), "{owners:?} answer");
        Ok(())
    })
}

/// The owner passes no packet for an unused port to its router, although it forwards those for other addresses.
fn expect_no_loop(cluster: &mut Cluster, lan: &BareLan) -> Result<()> {
    const OTHER: Ipv4Addr = Ipv4Addr::new(10, 93, 0, 1);
    const DISCARD_PORT: u16 = 9;

    for node in &cluster.site.lab.nodes {
        node.sysctl(&["net.ipv4.conf.all.rp_filter=0"])?;
    }
    lan.host.ip(&format!("route add {OTHER} via {BARE}"))?;
    let socket = lan.host.in_namespace(|| Ok(UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?))?;
    let router = cluster.site.router_host(RouterKind::Bird)?;
    let counters = format!(
        "counter looped {{}}; counter other {{}}; chain in {{ type filter hook prerouting priority 0; \
         ip daddr {BARE} counter name looped; ip daddr {OTHER} counter name other; }}"
    );
    wait::until("the router to receive only the other packet", TIMEOUT, || {
        let _table = NetworkChange::table(&router, &counters)?;
        socket.send_to(&[], (BARE, DISCARD_PORT))?;
        socket.send_to(&[], (OTHER, DISCARD_PORT))?;
        ensure!(counted_packets(&router, "scenario", "other")? > 0, "the owner forwards nothing");
        ensure!(counted_packets(&router, "scenario", "looped")? == 0, "the owner forwards both");
        Ok(())
    })
}
