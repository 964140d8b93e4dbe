//! Follows docs/install/routed.md on a dual-stack kubeadm cluster with FRR and BIRD, and compares its samples of output.

use std::net::IpAddr;
use std::rc::Rc;

use anyhow::{Context, Result, bail};

use super::bgp_examples::{PASSWORD, config_with, far_config, launch, start_gateway};
use super::guides::SERVICES_ROLLOUT;
use super::procedures::typing;
use super::{FIRST_NODE, SECOND_NODE};
use crate::host::Host;
use crate::lab::{VIP, VIP6, node_address, node_address6};
use crate::parts::kubeadm::{Kubeadm, POD_TIMEOUT, Stack};
use crate::parts::node::{BUSYBOX, PREFLIGHT};
use crate::parts::router::{Router, RouterKind};
use crate::scenarios::install::readme::samples;
use crate::site::{Site, step};
use crate::support::markdown::blocks;
use crate::wait::{self, TIMEOUT};

const PAGE: &str = "docs/install/routed.md";
/// The first addresses of the guide's pool.
const SERVICE_PREFIXES: [&str; 2] = ["10.88.0.200/32", "fd88::200/128"];
/// Opens the ports for BFD and monitoring in the example firewall.
const OPEN_PORTS: &str = "nft 'add rule inet host input udp dport { 3784, 4784 } accept'
    nft 'add rule inet host input tcp dport { 2112, 2113 } accept'";

pub(crate) fn run(site: &mut Site) -> Result<()> {
    let (middle, far_host) = site.lab.far_host()?;
    let _gateway = start_gateway(site, &middle)?;
    let routers = start_routers(site, &far_host)?;

    let cluster = Kubeadm::start(site, Stack::Dual, VIP.into(), &control_plane_steps()?)?;
    cluster.worker.run(OPEN_PORTS)?;
    expect_routes(&routers, FIRST_NODE, [&format!("{VIP}/32"), &format!("{VIP6}/128")])?;
    let status = step("the sample of `status`", || expect_sample(&cluster, "Status"));

    step("Services", || install_services(&cluster))?;
    expect_routes(&routers, SECOND_NODE, SERVICE_PREFIXES)?;
    step("requests of a client", || expect_answers(&site.lab.client))?;
    // An outdated sample must not hide the next one.
    let routes = step("the sample of `routes`", || expect_sample(&cluster, "Routes"));
    status.and(routes)
}

/// FRR and BIRD in the rack, and BIRD as the core router. The rack's BIRD is also the client's gateway.
fn start_routers(site: &mut Site, far_host: &Host) -> Result<[Rc<Router>; 3]> {
    let lines = blocks(PAGE, "Routers", "text")?.concat();
    let (frr_lines, bird_lines) = lines.split_once("\n\n").context("expected lines for FRR and for BIRD")?;
    // The guide's first router has the address of the lab's GoBGP.
    let frr_host = site.router_host(RouterKind::Gobgpd)?;
    let bird_host = site.router_host(RouterKind::Bird)?;
    Ok([
        launch(site, &frr_host, RouterKind::Frr, config_with(RouterKind::Frr, frr_lines)?)?,
        launch(site, &bird_host, RouterKind::Bird, config_with(RouterKind::Bird, bird_lines)?)?,
        launch(site, far_host, RouterKind::Bird, far_config(RouterKind::Bird)?)?,
    ])
}

/// The guide's commands up to `kubeadm init`. That one is a dry run, because the testbed gives kubeadm the same endpoint
/// and networks in a file, with settings for its nested nodes.
fn control_plane_steps() -> Result<String> {
    const SECTION: &str = "Control-plane VIP";
    let config = blocks(PAGE, SECTION, "yaml")?.concat();
    let [store_password, copy, install, init] = &blocks(PAGE, SECTION, "sh")?[..] else { bail!("expected four steps") };
    let store_password = typing(PASSWORD, store_password);
    let init = format!("{} --dry-run {PREFLIGHT} --kubernetes-version $(kubeadm version -o short)", init.trim());
    Ok(format!("{OPEN_PORTS}\ncat >config.yaml <<'EOF'\n{config}EOF\n{store_password}\n{copy}\n{install}\n{init}"))
}

/// The guide's annotations, for the node with this number.
pub(super) fn annotate(number: u8) -> Result<String> {
    let command = blocks(PAGE, "Node annotations", "sh")?.concat().replace("node n1", &format!("node n{number}"));
    Ok(command.replace(&node_address(FIRST_NODE).to_string(), &node_address(number).to_string()))
}

fn install_services(cluster: &Kubeadm) -> Result<()> {
    let node = &cluster.control_plane;
    for number in [FIRST_NODE, SECOND_NODE] {
        node.run(&annotate(number)?)?;
    }
    let [secret, install, expose] = &blocks(PAGE, "Services", "sh")?[..] else { bail!("expected three steps") };
    node.run(secret)?;
    node.run(install)?;
    cluster.wait(SERVICES_ROLLOUT)?;

    // The nodes reach no registry.
    node.run(&expose.replace("nginx", &format!("{BUSYBOX} -- /busybox httpd -f -h /etc")))?;
    cluster.wait("rollout status deployment web")
}

/// Each router must have BFD with the node, and its routes to an IPv4 and an IPv6 prefix.
fn expect_routes(routers: &[Rc<Router>], number: u8, prefixes: [&str; 2]) -> Result<()> {
    let next_hops: [IpAddr; 2] = [node_address(number), node_address6(number)];
    for router in routers {
        for (prefix, next_hop) in prefixes.into_iter().zip(next_hops) {
            router.wait_best(prefix, next_hop, POD_TIMEOUT)?;
        }
        router.wait_bfd(node_address(number), "up", TIMEOUT, |session| session.is_up())?;
    }
    Ok(())
}

/// Sends the guide's requests. The stand-in for nginx has no index page, so it is asked for a file.
fn expect_answers(client: &Host) -> Result<()> {
    let requests = blocks(PAGE, "Routes", "sh")?.pop().context("the guide has no requests")?;
    for request in requests.lines() {
        let request = request.replace("200/", "200/hostname").replace("200]/", "200]/hostname");
        let request = format!("{request} --fail --silent --show-error --max-time 5");
        wait::until(&request, TIMEOUT, || client.exec("sh", &["-c", &request]))?;
    }
    Ok(())
}

/// The first command of a section must print its sample.
fn expect_sample(cluster: &Kubeadm, section: &str) -> Result<()> {
    let commands = blocks(PAGE, section, "sh")?;
    let command = commands.first().context("the section has no command")?;
    let sample = blocks(PAGE, section, "text")?.concat();
    samples::wait_for(&sample, || cluster.control_plane.run(command))
}
