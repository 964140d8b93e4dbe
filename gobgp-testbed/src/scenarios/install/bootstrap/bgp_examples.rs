//! A static pod with a password and multihop, as in docs/configure/bgp.md, and one with Node annotations, on a kubeadm
//! node. The routers have the configurations of docs/configure/routers.md.

use std::rc::Rc;

use anyhow::{Context, Result, bail, ensure};

use super::machines::{PING_INTERVAL, blocks, start_machines};
use super::procedures::{PasswordBlocks, expect_stop, store_password};
use super::{FIRST_NODE, routed};
use crate::clock;
use crate::host::Host;
use crate::lab::{FAR_HOST, MIDDLE, Net, VIP, node_address};
use crate::parts::kubeadm::POD_TIMEOUT;
use crate::parts::node::{Node, PREFLIGHT};
use crate::parts::probe::Probe;
use crate::parts::readme::{bgp_pod_options, repository_file};
use crate::parts::router::{Neighbor, Router, RouterConfig, RouterKind};
use crate::site::{PREFIX, Site, step};
use crate::support::markdown::first_block;
use crate::wait::{self, TIMEOUT};

const PAGE: &str = "docs/configure/bgp.md";
const MULTIHOP: &str = "A peer with a password";
const ROUTERS: &str = "docs/configure/routers.md";
/// The password of the router's lines.
pub(super) const PASSWORD: &str = "SECRET";
const NEW_PASSWORD: &str = "ROTATED";
/// The options that Node annotations replace.
const PEER_OPTIONS: &str = "--localAS 65000 --bgppeers 10.77.0.1:65001";
/// The AS of the examples' routers.
const ROUTER_AS: u32 = 65001;
/// The host number of a client behind the multihop router.
const FAR_CLIENT: u8 = 2;

pub(crate) fn run(site: &mut Site) -> Result<()> {
    // BIRD's host is the node's default gateway.
    site.router_host(RouterKind::Bird)?;
    let machines = start_machines(site, 1)?;
    let [machine] = &machines[..] else { bail!("there is no machine") };
    step("kubeadm init", || machine.run(&format!("kubeadm init --apiserver-cert-extra-sans {VIP} {PREFLIGHT}")))?;
    step("a password and multihop", || use_password_and_multihop(site, machine))?;
    step("Node annotations", || use_annotations(site, machine))
}

/// BIRD gets the documented password. FRR gets the one to which the node has then been rotated. Each must carry the
/// pings of a client behind it.
fn use_password_and_multihop(site: &mut Site, machine: &Node) -> Result<()> {
    let (middle, far_router) = site.lab.far_host()?;
    let address = Net::Far.v4(FAR_HOST).to_string();
    let client = site.lab.host("far-client", &[(Net::Far, FAR_CLIENT)])?;
    client.ip(&format!("route add default via {address}"))?;
    far_router.sysctl(&["net.ipv4.ip_forward=1"])?;
    client.sysctl(&["net.ipv4.conf.all.accept_redirects=0", "net.ipv4.conf.far0.accept_redirects=0"])?;
    let gateway = start_gateway(site, &middle)?;

    let install = format!("{} --yes", blocks(PAGE, MULTIHOP, "sh")?.concat().trim());
    ensure!(store_password(machine, &address, "").is_err(), "an empty password was stored");
    let output = expect_stop(machine, &format!("exec </dev/null\n{}", PasswordBlocks::read()?.store_on_node))?;
    ensure!(output.contains("password: is empty"), "Ctrl-D at the prompt has printed {output}");
    let output = expect_stop(machine, &install)?;
    ensure!(output.contains(&format!("bgp-{address}")), "without the password, the block has printed {output}");
    store_password(machine, &address, PASSWORD)?;

    let probe = Probe::start(&client, VIP.into(), PING_INTERVAL)?;
    let expect_pings = |router: &Router| {
        expect_session(machine, router)?;
        // The router's default route would forward the pings too.
        wait::until(&format!("{} to install the route", router.kind()), TIMEOUT, || {
            ensure!(!far_router.ip(&format!("route show {PREFIX}"))?.is_empty(), "it has not");
            Ok(())
        })?;
        probe.wait_reply(FIRST_NODE, clock::now(), TIMEOUT)?;
        router.stop()
    };
    let bird = launch(site, &far_router, RouterKind::Bird, far_config(RouterKind::Bird)?)?;
    machine.run(&install)?;
    expect_pings(&bird)?;

    // FRR's pings must not rely on the route that BIRD has passed on.
    gateway.wait_gone(PREFIX, None, TIMEOUT)?;
    store_password(machine, &address, NEW_PASSWORD)?;
    let config = far_config(RouterKind::Frr)?.replace(PASSWORD, NEW_PASSWORD);
    let frr = launch(site, &far_router, RouterKind::Frr, config)?;
    expect_pings(&frr)
}

/// The router between the nodes and their peer. It only accepts an iBGP session from that peer.
pub(super) fn start_gateway(site: &mut Site, host: &Host) -> Result<Rc<Router>> {
    let peer = Neighbor { asn: ROUTER_AS, multihop: Some(2), ..Neighbor::new(Net::Far.v4(FAR_HOST).into()) };
    let conf = RouterConfig {
        asn: ROUTER_AS,
        router_id: Net::Far.v4(MIDDLE),
        neighbors: vec![peer],
        ..RouterConfig::new(RouterKind::Bird)
    };
    site.router_on(host, RouterKind::Bird, conf)
}

fn use_annotations(site: &mut Site, machine: &Node) -> Result<()> {
    machine.run(&routed::annotate(FIRST_NODE)?)?;
    let options = bgp_pod_options()?;
    ensure!(options.contains(PEER_OPTIONS), "the README has other options: {options}");
    let options = options.replace(PEER_OPTIONS, "--annotations bgp.example.com");
    machine
        .run(&format!("vipcast manifest pod {options} >kube-vip.yaml; mv kube-vip.yaml /etc/kubernetes/manifests/"))?;
    // The examples' router has the address of the lab's GoBGP.
    let host = site.router_host(RouterKind::Gobgpd)?;
    for kind in [RouterKind::Frr, RouterKind::Bird] {
        let router = launch(site, &host, kind, usual_config(kind)?)?;
        expect_session(machine, &router)?;
        router.stop()?;
    }
    Ok(())
}

pub(super) fn usual_config(kind: RouterKind) -> Result<String> {
    let page = repository_file(ROUTERS)?;
    let title = if kind == RouterKind::Frr { "FRR" } else { "BIRD 2" };
    first_block(&page, title).map(str::to_owned).with_context(|| format!("no configuration for {title}"))
}

/// The usual configuration with these further lines for the nodes' sessions. The first line is their comment.
pub(super) fn config_with(kind: RouterKind, paragraph: &str) -> Result<String> {
    let (_comment, lines) = paragraph.split_once('\n').context("the lines have no comment")?;
    let next = if kind == RouterKind::Frr { " bgp listen" } else { "  error wait" };
    let config = usual_config(kind)?;
    let (before, after) = config.split_once(next).with_context(|| format!("no {next:?} in {config}"))?;
    Ok(format!("{before}{lines}\n{next}{after}"))
}

/// The usual configuration with the lines for multihop.
pub(super) fn far_config(kind: RouterKind) -> Result<String> {
    let lines = blocks(ROUTERS, "Multihop", "text")?.concat().replace("10.80.0.254", &Net::Far.v4(MIDDLE).to_string());
    let (frr, bird) = lines.split_once("\n\n").context("expected lines for FRR and for BIRD")?;
    let paragraph = if kind == RouterKind::Frr { frr } else { bird };
    let (session, top) = paragraph.split_once("# and at the top level\n").context("no lines for the top level")?;
    Ok(format!("{}{top}\n", config_with(kind, session)?))
}

/// Starts a router with BFD and a literal configuration.
pub(super) fn launch(site: &mut Site, host: &Host, kind: RouterKind, config: String) -> Result<Rc<Router>> {
    site.router_on(host, kind, RouterConfig { text: Some(config), ..RouterConfig::new(kind).with_bfd() })
}

/// Waits until the router has the VIP's route and BFD, and the node's status shows the session.
fn expect_session(machine: &Node, router: &Router) -> Result<()> {
    router.wait_best(PREFIX, node_address(FIRST_NODE), POD_TIMEOUT)?;
    router.wait_bfd(node_address(FIRST_NODE), "up", TIMEOUT, |session| session.is_up())?;
    wait::until("the status to show the session", TIMEOUT, || machine.run("vipcast status | grep Established"))
        .map(drop)
}
