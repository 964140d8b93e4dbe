//! The examples of docs/configure/bgp.md for a password with multihop and for Node annotations, on a kubeadm node. The
//! routers have the configurations of docs/configure/routers.md, with the examples' lines.

use anyhow::{Context, Result, bail, ensure};

use super::FIRST_NODE;
use super::machines::{blocks, start_machines};
use super::maintenance::{EXAMPLE_ROUTER, OPERATIONS, typing};
use crate::host::Host;
use crate::lab::{FAR_HOST, MIDDLE, Net, node_address};
use crate::parts::kubeadm::POD_TIMEOUT;
use crate::parts::node::{Node, PREFLIGHT};
use crate::parts::readme::repository_file;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::site::{PREFIX, Site, step};
use crate::support::markdown::first_block;
use crate::wait::{self, TIMEOUT};

const PAGE: &str = "docs/configure/bgp.md";
const MULTIHOP: &str = "A peer with a password";
const ANNOTATIONS: &str = "Peers from Node";
/// The password of the router's lines.
const PASSWORD: &str = "SECRET";
const NEW_PASSWORD: &str = "ROTATED";

pub(crate) fn run(site: &mut Site) -> Result<()> {
    // BIRD's host is the node's default gateway.
    site.router_host(RouterKind::Bird)?;
    let machines = start_machines(site, 1)?;
    let [machine] = &machines[..] else { bail!("there is no machine") };
    step("kubeadm init", || machine.run(&format!("kubeadm init {PREFLIGHT}")))?;
    step("a password and multihop", || use_password_and_multihop(site, machine))?;
    step("Node annotations", || use_annotations(site, machine))
}

/// BIRD gets the documented password. FRR gets the one to which the node has then been rotated.
fn use_password_and_multihop(site: &mut Site, machine: &Node) -> Result<()> {
    let (_middle, far_router) = site.lab.far_host()?;
    let address = Net::Far.v4(FAR_HOST).to_string();
    let gateway = Net::Far.v4(MIDDLE).to_string();
    let install = blocks(PAGE, MULTIHOP, "sh")?.concat().replace("10.99.0.1", &address);
    machine.run(&typing(PASSWORD, &install))?;

    let lines = blocks(PAGE, MULTIHOP, "text")?.concat().replace("10.99.0.254", &gateway);
    let paragraphs: Vec<&str> = lines.split("# ").skip(1).filter_map(|part| Some(part.split_once('\n')?.1)).collect();
    let [frr, bird, bird_top] = paragraphs[..] else { bail!("expected three groups of lines in {lines}") };
    let bird = insert(&usual_config(RouterKind::Bird)?, "  hold time", bird)? + bird_top;
    expect_route(site, machine, &far_router, RouterKind::Bird, bird)?;

    let [_, rotate] = &blocks(OPERATIONS, "Rotating", "sh")?[..] else { bail!("expected two blocks") };
    machine.write("rotate.sh", &rotate.replace(EXAMPLE_ROUTER, &address).replace("NODE", "n1").replace("sudo ", ""))?;
    machine.run(&typing(NEW_PASSWORD, &format!("timeout {} sh rotate.sh", TIMEOUT.as_secs())))?;

    // The page asks for this route in its text.
    far_router.ip(&format!("route add 10.77.0.0/24 via {gateway}"))?;
    let frr = insert(&usual_config(RouterKind::Frr)?, " bgp listen", &frr.replace(PASSWORD, NEW_PASSWORD))?;
    expect_route(site, machine, &far_router, RouterKind::Frr, frr)
}

fn use_annotations(site: &mut Site, machine: &Node) -> Result<()> {
    machine.run(&blocks(PAGE, ANNOTATIONS, "sh")?.concat())?;
    // The examples' router has the address of the lab's GoBGP.
    let host = site.router_host(RouterKind::Gobgpd)?;
    let configs = [usual_config(RouterKind::Frr)?, usual_config(RouterKind::Bird)?];
    let lines = blocks(PAGE, ANNOTATIONS, "text")?.concat();
    let missing = lines.lines().find(|line| !line.starts_with('#') && !configs.concat().contains(line.trim()));
    ensure!(missing.is_none(), "no usual configuration has the line {missing:?}");

    for (kind, config) in [RouterKind::Frr, RouterKind::Bird].into_iter().zip(configs) {
        expect_route(site, machine, &host, kind, config)?;
    }
    Ok(())
}

fn usual_config(kind: RouterKind) -> Result<String> {
    let page = repository_file("docs/configure/routers.md")?;
    let title = if kind == RouterKind::Frr { "FRR" } else { "BIRD 2" };
    first_block(&page, title).map(str::to_owned).with_context(|| format!("no configuration for {title}"))
}

/// Inserts `lines` before the line that starts with `next`.
fn insert(config: &str, next: &str, lines: &str) -> Result<String> {
    let (before, after) = config.split_once(next).with_context(|| format!("no {next:?} in {config}"))?;
    Ok(format!("{before}{lines}{next}{after}"))
}

/// Runs a router until it has the VIP's route, and the node's status shows the session.
fn expect_route(site: &mut Site, machine: &Node, host: &Host, kind: RouterKind, config: String) -> Result<()> {
    let router = site.router_on(host, kind, RouterConfig { text: Some(config), ..RouterConfig::new(kind) })?;
    router.wait_best(PREFIX, node_address(FIRST_NODE), POD_TIMEOUT)?;
    wait::until("the status to show the session", TIMEOUT, || machine.run("vipcast status | grep Established"))?;
    router.stop()
}
