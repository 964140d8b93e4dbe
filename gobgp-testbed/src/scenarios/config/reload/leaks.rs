//! Checks that reloads leak nothing.

use std::path::PathBuf;
use std::rc::Rc;

use anyhow::{Result, ensure};
use serde_json::json;

use super::node::{NO_OPTIONS, NODE, Node, config_file};
use super::{FIRST_VIP, SECOND_VIP, WITH_BFD, start_frr_with_bfd};
use crate::clock;
use crate::expect::print_timing;
use crate::lab::node_address;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::process::Process;
use crate::site::{PREFIX, Site};
use crate::wait::{self, TIMEOUT};

/// How often each of the four files is loaded.
const ROUNDS: u32 = 75;

/// Cycles through four files that add and remove peers, VIPs and BFD, and compares the resources before and after.
pub(crate) fn repeated_reloads(site: &mut Site) -> Result<()> {
    let frr = start_frr_with_bfd(site)?;
    let routers = [frr, site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?];
    let with_both_peers = config_file(&[FIRST_VIP], &[(RouterKind::Frr, WITH_BFD), (RouterKind::Bird, NO_OPTIONS)]);
    let configs = [
        config_file(&[FIRST_VIP], &[(RouterKind::Frr, WITH_BFD)]),
        config_file(&[FIRST_VIP, SECOND_VIP], &[(RouterKind::Frr, WITH_BFD), (RouterKind::Bird, "connect: passive")]),
        config_file(&[FIRST_VIP], &[(RouterKind::Frr, "med: 5"), (RouterKind::Bird, "bfd: {}")]),
        // Each round ends with the initial file, so that the resources are comparable.
        with_both_peers.clone(),
    ];
    let node = Node::start(site, &with_both_peers)?;
    wait_routes_and_bfd(&routers, &node)?;

    let before = count_resources(&node.vipcast)?;
    let start = clock::now();
    for _ in 0..ROUNDS {
        for content in &configs {
            node.reload(content)?;
        }
    }

    let reloads = ROUNDS * u32::try_from(configs.len())?;
    print_timing(&format!("time per reload, over {reloads}"), clock::since(start) / reloads);
    wait_routes_and_bfd(&routers, &node)?;
    wait::until("descriptors and threads to be as before", TIMEOUT, || {
        let after = count_resources(&node.vipcast)?;
        ensure!(after == before, "{after:?} instead of {before:?}");
        Ok(())
    })?;
    println!("    {} descriptors, threads {:?}: unchanged after {reloads} reloads", before.descriptors, before.threads);
    Ok(())
}

/// Waits until every router has the route, and the only BFD session is up.
fn wait_routes_and_bfd(routers: &[Rc<Router>], node: &Node) -> Result<()> {
    for router in routers {
        router.wait_best(PREFIX, node_address(NODE), TIMEOUT)?;
    }
    // The status is sorted by address, so FRR follows BIRD.
    node.wait_status_field("/peers/1/bfd/state", &json!("Up"))
}

/// The resources that a reload could leak.
#[derive(Debug, PartialEq, Eq)]
struct Resources {
    descriptors: usize,
    /// Thread names, without the runtime's threads, whose number varies with the load.
    threads: Vec<String>,
}

fn count_resources(process: &Process) -> Result<Resources> {
    let proc_dir = PathBuf::from(format!("/proc/{}", process.pid()));
    let descriptors = std::fs::read_dir(proc_dir.join("fd"))?.count();
    let mut threads = Vec::new();
    for task in std::fs::read_dir(proc_dir.join("task"))? {
        // A thread may exit between the listing and the read.
        let name = std::fs::read_to_string(task?.path().join("comm")).unwrap_or_default();
        let name = name.trim();
        if !name.starts_with("tokio") {
            threads.push(name.to_owned());
        }
    }

    threads.sort();
    Ok(Resources { descriptors, threads })
}
