//! A k3s cluster that has run ServiceLB, so that Traefik's status lists the nodes.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::guide::Mode;
use super::rig::{FIRST_SERVER, Rig, WORKER};
use super::services::{POOL_NAME, create, create_traefik, wait_address};
use crate::cluster::Cluster;
use crate::expect::host_prefix;
use crate::host::Host;
use crate::http_status::NOT_FOUND;
use crate::json::Lookup as _;
use crate::lab::{NODE_AS, Net, node_address, node_address6, node_numbers};
use crate::parts::api::{NODES, object_path};
use crate::parts::k3s::MANIFESTS;
use crate::parts::k3s::servicelb::{self, FINALIZER, ingress};
use crate::parts::metallb::{NAMESPACE, object};
use crate::parts::readme::{FIRST_POOL_HOST, ROUTER, manifest_command};
use crate::parts::router::{Neighbor, Router, RouterConfig};
use crate::parts::service::{ADDRESSES, POOL, SERVICES, Service};
use crate::support::services::observe::wait_owner;
use crate::support::services::{lan_address, write_foreign_status};
use crate::wait::{self, TIMEOUT};

const INSTALLER: &str = "curl -sfL https://get.k3s.io | sh -s -";
/// The first address of the pools for BGP.
const ROUTED: Ipv4Addr = Ipv4Addr::new(10, 88, 0, FIRST_POOL_HOST);
/// Addresses outside the pool, which other controllers have assigned.
const FOREIGN_HOST: u8 = 90;
const KUBE_VIP_HOST: u8 = 91;
const OTHER_CLASS_HOST: u8 = 92;

/// Longer than vipcast needs to place, probe and bind an address.
const OBSERVATION: Duration = Duration::from_secs(8);
/// For this long, ServiceLB undoes each of vipcast's writes at once.
const CONTEST: Duration = Duration::from_secs(20);
/// With a back-off, vipcast writes the status at most this often meanwhile. Without one, it writes hundreds of times.
const MAX_CONTESTED_WRITES: usize = 10;

/// Where the addresses come from.
#[derive(Debug, Clone, Copy)]
enum Pool {
    ConfigMap,
    MetallbObjects,
}

/// When a worker of ServiceLB's list is deleted.
#[derive(Debug, Clone, Copy)]
enum Deletion {
    BeforeVipcast,
    BesideVipcast,
}

pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    let mut config = RouterConfig::new(ROUTER);
    config.neighbors.push(Neighbor::new(node_address(WORKER)));
    let router = cluster.site.router(ROUTER, config)?;
    let mut rig = Rig::new(cluster)?;

    let traefik = create_traefik(&rig.api()?)?;
    rig.run(FIRST_SERVER, &format!("{INSTALLER} server --cluster-init"))?;
    node_numbers().skip(1).try_for_each(|number| rig.run(number, &format!("{INSTALLER} server")).map(drop))?;
    rig.run(WORKER, &format!("{INSTALLER} agent"))?;
    follow_guide(&mut rig)?;
    let listed = ingress(&traefik.object()?);
    ensure!(listed.contains(&node_address(WORKER)), "ServiceLB has left {listed:?}");

    rig.case("the README's Services", |rig| follow_readme(rig, &traefik));
    rig.run(
        FIRST_SERVER,
        &format!("kubectl create namespace {NAMESPACE}; vipcast manifest crds | kubectl apply -f -"),
    )?;
    for pool in [Pool::ConfigMap, Pool::MetallbObjects] {
        for mode in [Mode::Arp, Mode::Bgp] {
            rig.case(&format!("Traefik with {pool:?} and {mode:?}"), |rig| take_over(rig, &router, pool, mode));
        }
        rig.case(&format!("the finalizer with {pool:?}"), |rig| delete_traefik(rig, pool));
    }
    rig.case("ServiceLB still runs", contest_status);
    rig.case("the addresses of other controllers", keep_foreign_addresses);
    rig.case("a pool of a node's address", use_node_address);
    for deletion in [Deletion::BesideVipcast, Deletion::BeforeVipcast] {
        rig.case(&format!("a worker rejoins, deleted {deletion:?}"), |rig| rejoin_worker(rig, deletion));
    }
    rig.conclude()
}

fn follow_guide(rig: &mut Rig<'_>) -> Result<()> {
    let [server, worker] = Mode::Arp.steps("Existing cluster")?;
    let [control_plane, _, _, _] = Mode::Arp.steps("New cluster")?;
    node_numbers().try_for_each(|number| rig.run(number, &server).map(drop))?;
    rig.run(WORKER, &worker)?;
    // k3s creates this directory when it starts.
    rig.run(FIRST_SERVER, &format!("mkdir -p {MANIFESTS}\n{control_plane}"))?;
    rig.wait_ping(Mode::Arp.vip())
}

fn follow_readme(rig: &mut Rig<'_>, traefik: &Service) -> Result<()> {
    rig.install_services()?;
    wait_address(traefik, lan_address(FIRST_POOL_HOST))?;
    rig.wait_ping(lan_address(FIRST_POOL_HOST))?;
    rig.expose_web(lan_address(FIRST_POOL_HOST + 1))?;
    rig.wait_no_finding()
}

/// Returns to the state after `--disable servicelb`.
fn reset_to_leftover(rig: &mut Rig<'_>) -> Result<Service> {
    rig.remove_services()?;
    let api = rig.api()?;
    let traefik = create_traefik(&api)?;
    servicelb::reconcile(&api)?;
    Ok(traefik)
}

/// Installs the pods for Services with a pool, and returns its first address.
fn install(rig: &mut Rig<'_>, pool: Pool, mode: Mode) -> Result<Ipv4Addr> {
    let first = match mode {
        Mode::Arp => Net::Data.v4(FIRST_POOL_HOST),
        Mode::Bgp => ROUTED,
    };
    match (pool, mode) {
        (Pool::ConfigMap, Mode::Arp) => rig.install_services()?,
        (Pool::ConfigMap, Mode::Bgp) => {
            rig.run(FIRST_SERVER, &manifest_command(&["services", "--bgp"], Mode::Arp.vip())?)?;
        }
        (Pool::MetallbObjects, _) => {
            apply_objects(rig, mode, first)?;
            let generate = format!("vipcast manifest services --metallbNamespace {NAMESPACE}");
            rig.run(FIRST_SERVER, &format!("{generate} | kubectl apply -f -"))?;
        }
    }
    Ok(first)
}

/// Replaces MetalLB's objects with those of one mode.
fn apply_objects(rig: &Rig<'_>, mode: Mode, first: Ipv4Addr) -> Result<()> {
    let peer = json!({"myASN": NODE_AS, "peerASN": ROUTER.asn(), "peerAddress": ROUTER.address()});
    let l2 = vec![object("L2Advertisement", "all", json!({}))];
    let bgp = vec![object("BGPAdvertisement", "all", json!({})), object("BGPPeer", "router", peer)];
    let (mut wanted, unwanted) = match mode {
        Mode::Arp => (l2, bgp),
        Mode::Bgp => (bgp, l2),
    };
    wanted.push(object("IPAddressPool", "pool", json!({"addresses": [format!("{first}/29")]})));

    let api = rig.api()?;
    unwanted.iter().try_for_each(|object| api.delete(&object_path(object)?))?;
    wanted.iter().try_for_each(|object| api.apply(object))
}

/// Traefik gets the pool's first address, which is announced. No node's address is.
fn take_over(rig: &mut Rig<'_>, router: &Router, pool: Pool, mode: Mode) -> Result<()> {
    let traefik = reset_to_leftover(rig)?;
    let address = install(rig, pool, mode)?;
    wait_address(&traefik, address.into())?;
    let routes_to = |address: IpAddr| router.paths(&host_prefix(address));
    match mode {
        Mode::Arp => wait_arp_reply(router.host(), address)?,
        Mode::Bgp => wait::until("a route", TIMEOUT, || routes_to(address.into())?.pop().context("none").map(drop))?,
    }

    for number in FIRST_SERVER..=WORKER {
        ensure!(routes_to(node_address(number))?.is_empty(), "the address of n{number} is advertised");
        expect_only_on_its_node(rig, number)?;
    }
    rig.wait_no_finding()
}

/// Waits until a neighbor can resolve the address. With MetalLB's objects, nothing answers a ping.
fn wait_arp_reply(neighbor: &Host, address: Ipv4Addr) -> Result<()> {
    neighbor.ip(&format!("neighbor flush to {address}"))?;
    wait::until(&format!("an ARP reply for {address}"), TIMEOUT, || {
        neighbor.ip(&format!("neighbor replace {address} dev {} use", Net::Data.device()))?;
        let entry = neighbor.ip(&format!("neighbor show to {address}"))?;
        ensure!(entry.contains("REACHABLE"), "the entry is {entry}");
        Ok(())
    })
}

fn expect_only_on_its_node(rig: &Rig<'_>, number: u8) -> Result<()> {
    for other in (FIRST_SERVER..=WORKER).filter(|other| *other != number) {
        for address in [node_address(number), node_address6(number)] {
            rig.host(other)?.expect_unbound(Net::Data.device(), address)?;
        }
    }
    Ok(())
}

/// ServiceLB's finalizer must not block the deletion. A Service of another class keeps the same finalizer.
fn delete_traefik(rig: &mut Rig<'_>, pool: Pool) -> Result<()> {
    let traefik = reset_to_leftover(rig)?;
    let api = rig.api()?;
    let other = create(&api, "other", &[], &json!({"loadBalancerClass": "example.com/other"}))?;
    other.patch(&json!({"metadata": {"finalizers": [FINALIZER]}}))?;
    write_foreign_status(&api, &other, &json!({"ip": lan_address(OTHER_CLASS_HOST)}))?;
    other.delete()?;
    let untouched = other.object()?;

    install(rig, pool, Mode::Arp)?;
    traefik.delete()?;
    wait::until("Traefik to be deleted", TIMEOUT, || {
        let (code, object) = api.request("GET", &format!("{SERVICES}/{}", traefik.name), None)?;
        ensure!(code == NOT_FOUND, "it has the finalizers {:?}", object.items_at("/metadata/finalizers"));
        Ok(())
    })?;
    let current = other.object()?;
    ensure!(current == untouched, "the Service of another class has become {current}");
    Ok(())
}

/// A finding names ServiceLB while it runs, and vipcast's writes back off. Traefik gets its address once it stops.
fn contest_status(rig: &mut Rig<'_>) -> Result<()> {
    let traefik = reset_to_leftover(rig)?;
    let api = rig.api()?;
    rig.install_services()?;

    let mut writes = 0;
    wait::holds("the nodes' addresses to stay theirs", CONTEST, || {
        writes += servicelb::reconcile(&api)?;
        (FIRST_SERVER..=WORKER).try_for_each(|number| expect_only_on_its_node(rig, number))
    })?;
    println!("    figure: contested status writes in {CONTEST:?}: {writes}");
    ensure!(writes <= MAX_CONTESTED_WRITES, "vipcast has written the status {writes} times");
    rig.wait_finding("status_overwritten", "--disable servicelb")?;
    wait_address(&traefik, lan_address(FIRST_POOL_HOST))
}

/// A status without a node's address is served. An address that kube-vip has bound is adopted, and stays when the
/// kubelet reports it.
fn keep_foreign_addresses(rig: &mut Rig<'_>) -> Result<()> {
    rig.remove_services()?;
    let api = rig.api()?;
    let foreign_address = lan_address(FOREIGN_HOST);
    let foreign = create(&api, "foreign", &[], &json!({}))?;
    write_foreign_status(&api, &foreign, &json!({"ip": foreign_address}))?;

    let address = lan_address(KUBE_VIP_HOST);
    let requested = address.to_string();
    let annotations = [(ADDRESSES, requested.as_str()), ("kube-vip.io/vipHost", "n1")];
    let adopted = create(&api, "adopted", &annotations, &json!({}))?;
    write_foreign_status(&api, &adopted, &json!({"ip": address}))?;
    rig.host(FIRST_SERVER)?.ip(&format!("address add {address}/32 dev {}", Net::Data.device()))?;

    rig.install_services()?;
    wait_owner(rig.cluster, foreign_address)?;
    wait_address(&foreign, foreign_address)?;
    wait::until("the adoption", TIMEOUT, || rig.expect_served(address))?;

    let own = [node_address(FIRST_SERVER), node_address6(FIRST_SERVER)];
    rig.report_addresses(FIRST_SERVER, &[&own[..], &[address]].concat())?;
    let result = wait::holds("the adopted address to stay", OBSERVATION, || {
        rig.expect_served(address)?;
        adopted.wait_status(&[&requested], Duration::ZERO)
    });
    rig.report_addresses(FIRST_SERVER, &own)?;
    result
}

/// Traefik keeps a node's address if the pool consists of it.
fn use_node_address(rig: &mut Rig<'_>) -> Result<()> {
    let traefik = reset_to_leftover(rig)?;
    let address = node_address(FIRST_SERVER);
    // An address from any other range would stay allocated.
    rig.run(
        FIRST_SERVER,
        &format!("vipcast manifest services --addressRange {address}-{address} | kubectl apply -f -"),
    )?;
    let data = json!({"node-address-ports-global": "80,443"});
    rig.api()?.merge(&format!("{POOL}/{POOL_NAME}"), &json!({"data": data}))?;
    wait_address(&traefik, address)?;
    expect_only_on_its_node(rig, FIRST_SERVER)
}

/// No other node may serve a deleted worker's address, although no pool replaces the status that lists it.
fn rejoin_worker(rig: &mut Rig<'_>, deletion: Deletion) -> Result<()> {
    let traefik = reset_to_leftover(rig)?;
    let install = |rig: &mut Rig<'_>| rig.run(FIRST_SERVER, "vipcast manifest services | kubectl apply -f -").map(drop);
    match deletion {
        Deletion::BeforeVipcast => delete_worker(rig).and_then(|()| install(rig))?,
        Deletion::BesideVipcast => install(rig).and_then(|()| delete_worker(rig))?,
    }
    let absence = wait::holds("the address to be unused", OBSERVATION, || expect_only_on_its_node(rig, WORKER));

    // The next case needs the worker, also after a failure.
    rig.cluster.site.lab.power_on(rig.host(WORKER)?, WORKER)?;
    let [_, _, _, join] = Mode::Arp.steps("New cluster")?;
    rig.run(WORKER, &join)?;
    absence?;
    wait::holds("the address to be the worker's", OBSERVATION, || expect_only_on_its_node(rig, WORKER))?;

    rig.install_services()?;
    wait_address(&traefik, lan_address(FIRST_POOL_HOST))
}

fn delete_worker(rig: &mut Rig<'_>) -> Result<()> {
    rig.run(WORKER, "k3s-uninstall.sh")?;
    rig.cluster.site.lab.power_off(rig.host(WORKER)?)?;
    rig.api()?.delete(&format!("{NODES}/n{WORKER}"))
}
