//! The status and the probes of a node with the most addresses that are allowed.

use std::time::Duration;

use anyhow::{Result, ensure};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::report::with_pod;
use crate::cluster::Cluster;
use crate::expect::print_timing;
use crate::outcome::timing;
use crate::parts::api::Api;
use crate::parts::arp;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::parts::service::{ADDRESSES, Service};
use crate::support::control::{CommandOutput, Control, NODE};
use crate::support::services;
use crate::wait::{self, TIMEOUT};
use crate::{clock, paths};

const ADDRESS_COUNT: u32 = 10_000;
const ADDRESSES_PER_SERVICE: usize = 16;
/// The names of so many Services exceed 64 KiB.
const SHARING: usize = 1000;
/// Half the timeout of the generated probes.
const MAX_PROBE_TIME: Duration = Duration::from_secs(3);

pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    create_services(&cluster.api(NODE)?)?;
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let spec = services::spec(cluster, NODE, &[&bird])?.switch("disableServiceUpdates");
    let vipcast = cluster.site.vipcast(NODE, &spec)?;
    wait::until("all routes", TIMEOUT * 6, || {
        let count = bird.count()?;
        ensure!(count == usize::try_from(ADDRESS_COUNT)?, "BIRD has {count} routes");
        Ok(())
    })?;

    let control = Control::of(cluster.site.node(NODE)?);
    let summary = format!("and {} more", SHARING - 3);
    for command in ["status", "status --ready"] {
        ensure!(run_probe(&control, command)?.contains(&summary), "{command} does not count the Services");
        ensure!(run_probe(&control, &format!("--log=8 {command}"))?.is_empty(), "the probe prints a table");
    }

    let document: Value = serde_json::from_str(&control.run(&["status", "--json"])?.out)?;
    let vips = document.get("vips").and_then(Value::as_array).into_iter().flatten();
    let most_services = vips.filter_map(|vip| Some(vip.get("services")?.as_array()?.len())).max();
    ensure!(most_services == Some(SHARING), "the JSON lists {most_services:?} Services for the shared address");

    vipcast.signal(Signal::USR1)?;
    vipcast.log().wait_line(vipcast.start_offset(), &[&summary], TIMEOUT)?;
    let container = json!({"name": "kube-vip", "image": "vipcast", "args": ["manager"]});
    with_pod(&cluster.api(NODE)?, &container, || run_inspections(cluster, &control))?;
    vipcast.alive()
}

/// Checks that the outputs are complete. The times are printed, and have no bound.
fn run_inspections(cluster: &Cluster, control: &Control) -> Result<()> {
    let on_node = ["--controlSocket".to_owned(), control.socket.display().to_string()];
    let on_cluster = ["--kubeconfig".to_owned(), cluster.admin_kubeconfig(NODE)?.display().to_string()];
    let all_routes = format!("{ADDRESS_COUNT} routes sent");
    let last_route = format!("{}/32", arp::address(ADDRESS_COUNT - 1));
    for (command, selection, expected) in [
        ("routes", &on_node, all_routes.as_str()),
        ("routes --json", &on_node, &last_route),
        ("routes --cluster", &on_cluster, &all_routes),
        ("config", &on_node, "--disableServiceUpdates"),
        ("report -o -", &on_node, &all_routes),
        ("report -o - --cluster", &on_cluster, &all_routes),
    ] {
        let mut program = cluster.site.node(NODE)?.command(paths::vipcast()?);
        let start = clock::now();
        let output = CommandOutput::parse(program.args(command.split(' ')).args(selection).output()?)?;
        print_timing(&format!("{command} prints {} bytes in", output.out.len()), clock::since(start));
        ensure!(output.code == 0 && output.out.contains(expected), "{command} lacks {expected:?}: {}", output.err);
    }
    Ok(())
}

fn create_services(api: &Api) -> Result<()> {
    let no_endpoints = ("kube-vip.io/allow-reconcile-without-endpoints", "true");
    let shared = arp::address(0).to_string();
    for port in 1..=SHARING {
        let spec = json!({"ports": [{"port": port}]});
        Service::create(api, &format!("a{port:062}"), &[(ADDRESSES, &shared), no_endpoints], &spec)?;
    }

    let others: Vec<String> = (1..ADDRESS_COUNT).map(|number| arp::address(number).to_string()).collect();
    for (number, addresses) in others.chunks(ADDRESSES_PER_SERVICE).enumerate() {
        Service::create(
            api,
            &format!("b{number:062}"),
            &[(ADDRESSES, &addresses.join(",")), no_endpoints],
            &json!({}),
        )?;
    }
    Ok(())
}

/// Runs a command that must succeed, and returns what it prints.
fn run_probe(control: &Control, command: &str) -> Result<String> {
    let start = clock::now();
    let output = control.run(&Vec::from_iter(command.split(' ')))?;
    let time = clock::since(start);
    ensure!(output.code == 0, "{command} exits with {}: {}", output.code, output.err);
    print_timing(&format!("{command} prints {} bytes in", output.out.len()), time);
    timing!(time < MAX_PROBE_TIME, "{command} takes {time:?}");
    Ok(output.out)
}
