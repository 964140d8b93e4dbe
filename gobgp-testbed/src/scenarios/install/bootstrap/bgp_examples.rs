//! The examples of docs/configure/bgp.md for a password with multihop and for Node annotations, on a kubeadm node. The
//! routers have the configurations of docs/configure/routers.md, with the examples' lines.

use std::rc::Rc;

use anyhow::{Context, Result, bail, ensure};

use super::FIRST_NODE;
use super::machines::{PING_INTERVAL, blocks, start_machines};
use super::procedures::{PasswordBlocks, expect_stop, store_password};
use crate::clock;
use crate::host::Host;
use crate::lab::{FAR_HOST, MIDDLE, Net, VIP, node_address};
use crate::parts::kubeadm::POD_TIMEOUT;
use crate::parts::node::{Node, PREFLIGHT};
use crate::parts::probe::Probe;
use crate::parts::readme::repository_file;
use crate::parts::router::{Neighbor, Router, RouterConfig, RouterKind};
use crate::site::{PREFIX, Site, step};
use crate::support::markdown::first_block;
use crate::wait::{self, TIMEOUT};

const PAGE: &str = "docs/configure/bgp.md";
const MULTIHOP: &str = "A peer with a password";
const ANNOTATIONS: &str = "Peers from Node";
/// The password of the router's lines.
const PASSWORD: &str = "SECRET";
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
    step("kubeadm init", || machine.run(&format!("kubeadm init {PREFLIGHT}")))?;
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

    let install = blocks(PAGE, MULTIHOP, "sh")?.concat();
    ensure!(store_password(machine, &address, "").is_err(), "an empty password was stored");
    let output = expect_stop(machine, &format!("exec </dev/null\n{}", PasswordBlocks::read()?.store_on_node))?;
    ensure!(output.contains("password: is empty"), "Ctrl-D at the prompt has printed {output}");
    let output = expect_stop(machine, &install)?;
    ensure!(output.contains(&format!("bgp-{address}")), "without the password, the block has printed {output}");
    store_password(machine, &address, PASSWORD)?;
    machine.run(&install)?;

    let lines = blocks(PAGE, MULTIHOP, "text")?.concat().replace("10.80.0.254", &Net::Far.v4(MIDDLE).to_string());
    let paragraphs: Vec<&str> = lines.split("# ").skip(1).filter_map(|part| Some(part.split_once('\n')?.1)).collect();
    let [frr, frr_top, bird, bird_top] = paragraphs[..] else { bail!("expected four groups of lines in {lines}") };
    let bird = insert(&usual_config(RouterKind::Bird)?, "  error wait", bird)? + bird_top;
    let frr = insert(&usual_config(RouterKind::Frr)?, " bgp listen", &frr.replace(PASSWORD, NEW_PASSWORD))? + frr_top;

    let probe = Probe::start(&client, VIP.into(), PING_INTERVAL)?;
    let mut expect_pings = |kind, config| {
        let router = start_router(site, machine, &far_router, kind, config)?;
        // The router's default route would forward the pings too.
        wait::until(&format!("{kind} to install the route"), TIMEOUT, || {
            ensure!(!far_router.ip(&format!("route show {PREFIX}"))?.is_empty(), "it has not");
            Ok(())
        })?;
        probe.wait_reply(FIRST_NODE, clock::now(), TIMEOUT)?;
        router.stop()
    };
    expect_pings(RouterKind::Bird, bird)?;
    // FRR's pings must not rely on the route that BIRD has passed on.
    gateway.wait_gone(PREFIX, None, TIMEOUT)?;
    store_password(machine, &address, NEW_PASSWORD)?;
    expect_pings(RouterKind::Frr, frr)
}

/// The router between the nodes and their peer. It only accepts an iBGP session from that peer.
fn start_gateway(site: &mut Site, host: &Host) -> Result<Rc<Router>> {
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
    machine.run(&blocks(PAGE, ANNOTATIONS, "sh")?.concat())?;
    let install = blocks(PAGE, "Control-plane VIP", "sh")?.concat();
    ensure!(install.contains(PEER_OPTIONS), "the first example has other options: {install}");
    machine.run(&install.replace(PEER_OPTIONS, "--annotations bgp.example.com"))?;
    // The examples' router has the address of the lab's GoBGP.
    let host = site.router_host(RouterKind::Gobgpd)?;
    for kind in [RouterKind::Frr, RouterKind::Bird] {
        start_router(site, machine, &host, kind, usual_config(kind)?)?.stop()?;
    }
    Ok(())
}

pub(super) fn usual_config(kind: RouterKind) -> Result<String> {
    let page = repository_file("docs/configure/routers.md")?;
    let title = if kind == RouterKind::Frr { "FRR" } else { "BIRD 2" };
    first_block(&page, title).map(str::to_owned).with_context(|| format!("no configuration for {title}"))
}

/// Inserts `lines` before the line that starts with `next`.
fn insert(config: &str, next: &str, lines: &str) -> Result<String> {
    let (before, after) = config.split_once(next).with_context(|| format!("no {next:?} in {config}"))?;
    Ok(format!("{before}{lines}{next}{after}"))
}

/// Starts a router, and waits until it has the VIP's route and BFD, and the node's status shows the session.
fn start_router(site: &mut Site, machine: &Node, host: &Host, kind: RouterKind, config: String) -> Result<Rc<Router>> {
    let router =
        site.router_on(host, kind, RouterConfig { text: Some(config), ..RouterConfig::new(kind).with_bfd() })?;
    router.wait_best(PREFIX, node_address(FIRST_NODE), POD_TIMEOUT)?;
    router.wait_bfd(node_address(FIRST_NODE), "up", TIMEOUT, |session| session.is_up())?;
    wait::until("the status to show the session", TIMEOUT, || machine.run("vipcast status | grep Established"))?;
    Ok(router)
}
