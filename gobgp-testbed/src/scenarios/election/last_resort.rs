//! Scenario 60: an unhealthy or drained node serves the VIP if there is no better candidate.

use std::fs;
use std::path::PathBuf;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::json::Lookup as _;
use crate::lab::{management_address, next_node, node_address, node_numbers};
use crate::parts::apiserver::PORT;
use crate::parts::healthz::{Healthz, Response};
use crate::parts::pki::SERVICE_ADDRESS;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::parts::service::SLICES;
use crate::parts::vipcast::socket;
use crate::site::PREFIX;
use crate::support::control::Control;
use crate::wait::{self, TIMEOUT};

/// Time after which a node concludes that it is the only candidate, including a margin for a loaded machine.
const ALONE_AFTER: Duration = Duration::from_secs(27);
/// Longer than an unhealthy leader keeps the lease when other candidates exist.
const OBSERVATION: Duration = Duration::from_secs(15);
/// The only control-plane node in [`cluster_of_one`].
const ONLY_NODE: u8 = 1;
/// The port of the `kubernetes` Service.
const SERVICE_PORT: u16 = 443;

/// Sleeps until a node that started at `started` has concluded that it is the only candidate.
pub(super) fn wait_until_alone(started: Duration) {
    sleep(ALONE_AFTER.saturating_sub(clock::since(started)));
}

/// An unhealthy leader that has seen no other candidate would yield to a possible kube-vip. With a single API server,
/// it keeps the VIP instead.
pub(super) fn cluster_of_one(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;

    // Only n1 keeps its API server.
    for server in cluster.servers.iter_mut().skip(1) {
        server.kill();
    }
    wait_single_api_endpoint(cluster)?;

    // Emulate kube-proxy's DNAT for the API Service, and connect through it as a pod would.
    let node = cluster.site.node(ONLY_NODE)?.clone();
    let local_server = format!("{}:{PORT}", management_address(ONLY_NODE));
    node.nft(&format!(
        "table ip service {{ chain out {{ type nat hook output priority -100; \
         ip daddr {SERVICE_ADDRESS} tcp dport {SERVICE_PORT} dnat to {local_server}; }}; }}"
    ))?;

    let health_endpoint = Healthz::start(&node, Response::Healthy)?;

    let kubeconfig = write_service_kubeconfig(cluster, &local_server)?;
    let spec = cluster.spec(ONLY_NODE, &[&bird])?.flag("controlPlaneHealthCheckAddress", Healthz::url());
    let spec = spec.flag("k8sConfigPath", kubeconfig.display());

    let started = clock::now();
    let vipcast = cluster.site.vipcast(ONLY_NODE, &spec)?;
    let initial_lease = cluster.wait_holder("n1", TIMEOUT)?;
    bird.wait_best(PREFIX, node_address(ONLY_NODE), TIMEOUT)?;
    vipcast.wait_log(&event("api_endpoints").field_has("endpoints", SERVICE_ADDRESS), TIMEOUT)?;
    wait_until_alone(started);

    // The health check fails, but the API server still accepts writes.
    health_endpoint.set(Response::Unhealthy)?;
    vipcast.wait_log(&event("unhealthy"), TIMEOUT * 2)?;
    wait::holds("n1 to keep the VIP and the lease", OBSERVATION, || {
        let paths = bird.paths(PREFIX)?;
        ensure!(
            paths.len() == 1 && paths.iter().all(|path| path.next_hop == node_address(ONLY_NODE)),
            "the paths are {paths:?}"
        );
        let lease = cluster.lease()?.context("there is no Lease")?;
        ensure!(lease.holder() == "n1" && lease.transitions() == initial_lease.transitions(), "the Lease is {lease:?}");
        Ok(())
    })
}

/// Writes a copy of n1's kubeconfig that names the API's Service instead of `local_server`, and returns its path.
fn write_service_kubeconfig(cluster: &Cluster, local_server: &str) -> Result<PathBuf> {
    let original = cluster.kubeconfig(ONLY_NODE)?;
    let text = fs::read_to_string(&original)?.replace(local_server, &format!("{SERVICE_ADDRESS}:{SERVICE_PORT}"));
    let copy = original.with_extension("service.conf");
    fs::write(&copy, text)?;
    Ok(copy)
}

/// Waits until the `kubernetes` Service lists only n1's API server.
fn wait_single_api_endpoint(cluster: &Cluster) -> Result<()> {
    wait::until("the EndpointSlice to list only the surviving API server", TIMEOUT * 3, || {
        let (_, slice) = cluster.api(ONLY_NODE)?.request("GET", &format!("{SLICES}/kubernetes"), None)?;
        let endpoints = slice.items_at("/endpoints").iter();
        let addresses: Vec<Value> = endpoints.filter_map(|endpoint| endpoint.get("addresses").cloned()).collect();
        ensure!(addresses == [json!([management_address(ONLY_NODE).to_string()])], "it lists {addresses:?}");
        Ok(())
    })
}

/// A drained node is a better owner than none. It hands over as soon as another node is undrained.
pub(super) fn all_drained(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let mut vipcasts = Vec::new();
    for number in node_numbers() {
        // Create the marker that `vipcast drain --persistent` leaves.
        let marker = socket("vipcast", cluster.site.node(number)?).with_extension("drained");
        fs::write(marker, "")?;
        let spec = cluster.spec(number, &[&bird])?;
        vipcasts.push(cluster.site.vipcast(number, &spec)?);
    }

    let leader = cluster.wait_leader(TIMEOUT)?;
    bird.wait_best(PREFIX, node_address(leader), TIMEOUT)?;

    let successor = next_node(leader);
    let node = cluster.site.node(successor)?;
    Control::of(node).run_ok(&["undrain"])?;
    cluster.wait_holder(node.name(), TIMEOUT)?;
    bird.wait_best(PREFIX, node_address(successor), TIMEOUT)?;
    vipcasts.iter().try_for_each(|vipcast| vipcast.alive())
}
