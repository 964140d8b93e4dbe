//! How a node's health decides whether it serves Services: Node conditions, the exclusion label and kube-proxy.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{host_prefix, print_timing, start_multipath_router};
use crate::outcome::timing;
use crate::parts::api::{Api, NODES};
use crate::parts::kubeproxy;
use crate::parts::router::RouterKind;
use crate::support::services::observe::{owners, wait_bound_on, wait_host, wait_nodes};
use crate::support::services::{
    CONTROL_PLANE_HOST, OTHER_IP, SELECTOR, WEB_HOST, WEB_IP, create_nodes, lan_address, lan_spec, ready_service, spec,
    start_kube_proxy, stop_forwarding,
};
use crate::wait::{self, TIMEOUT};

const EXCLUDE_LABEL: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// Just less than the 30 s for which vipcast tolerates a kube-proxy that does not respond.
const WITHIN_RESTART_GRACE: Duration = Duration::from_secs(29);
/// Just more than the 25 s within which a running node renews its member Lease.
const BEYOND_MEMBER_EXPIRY: Duration = Duration::from_secs(27);
/// The longest time from kube-proxy's death to the move.
const DEAD_PROXY_BOUND: Duration = Duration::from_secs(36);
/// The longest time from its first error to the move. vipcast needs two errors, 2 s apart.
const FAILING_PROXY_BOUND: Duration = Duration::from_secs(8);

/// In ARP mode, an unhealthy node yields only while a healthier one can serve.
///
/// From most to least severe, the faults are a bad or missing Node, a failed kube-proxy, and the exclusion label.
pub(super) fn health(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    let address = lan_address(WEB_HOST);
    let control_plane_vip = lan_address(CONTROL_PLANE_HOST);
    create_nodes(&api)?;
    let web = ready_service(&api, "web", address, &[])?;
    let _n1_proxy = start_kube_proxy(cluster, 1)?;
    let n2_proxy = start_kube_proxy(cluster, 2)?;

    let mut vipcasts = Vec::new();
    for number in 1..=2 {
        // vipcast starts only after kube-proxy is healthy, and n1 first, so that n1 gets both addresses.
        wait::until("kube-proxy", TIMEOUT, || kubeproxy::expect_healthy(cluster.site.node(number)?))?;
        let spec = lan_spec(cluster, number)?.switch("servicesHonorExcludeLabel");
        let spec = spec.switch("controlplane").flag("address", control_plane_vip);
        vipcasts.push(cluster.site.vipcast(number, &spec)?);
        wait_bound_on(cluster, control_plane_vip, &[1])?;
        wait_host(&web, 1)?;
    }

    // An excluded node still ranks above one whose network is unavailable.
    exclude_node(&api, 1)?;
    wait_bound_on(cluster, address, &[2])?;
    set_condition(&api, 2, "NetworkUnavailable", "True")?;
    wait_bound_on(cluster, address, &[1])?;
    set_condition(&api, 2, "NetworkUnavailable", "False")?;
    wait_bound_on(cluster, address, &[2])?;

    // A kube-proxy that does not respond counts as a fault only after 30 s. That ranks n2 below the excluded n1.
    let from = clock::now();
    n2_proxy.kill();
    wait::holds("the address to stay while kube-proxy may restart", WITHIN_RESTART_GRACE, || {
        ensure!(owners(cluster, address)? == [2], "the address moved after {:?}", clock::since(from));
        Ok(())
    })?;
    wait_bound_on(cluster, address, &[1])?;
    print_timing("move after kube-proxy was killed", clock::since(from));
    timing!(clock::since(from) < DEAD_PROXY_BOUND, "the move took {:?}", clock::since(from));

    // One that reports an error counts within seconds. n1 now has this fault too, and is also excluded.
    let from = clock::now();
    fail_proxy(&api, 1)?;
    vipcasts.first().context("no vipcast")?.wait_log(&event("kube_proxy_unhealthy"), TIMEOUT)?;
    wait_bound_on(cluster, address, &[2])?;
    timing!(clock::since(from) < FAILING_PROXY_BOUND, "the move took {:?}", clock::since(from));

    // A deleted Node is worse than both. None of this has moved the control-plane VIP.
    api.delete(&format!("{NODES}/n2"))?;
    wait_bound_on(cluster, address, &[1])?;
    for vipcast in &vipcasts {
        vipcast.never_logged(&event("address_unbound").vip(control_plane_vip))?;
    }

    stop_forwarding(cluster)
}

/// Without an election, an unhealthy node withdraws only while a healthier one advertises.
pub(super) fn ecmp(cluster: &mut Cluster) -> Result<()> {
    let bird = start_multipath_router(&mut cluster.site, RouterKind::Bird)?;
    let api = cluster.api(1)?;
    create_nodes(&api)?;
    let web = ready_service(&api, "web", WEB_IP.parse()?, &[])?;
    ready_service(&api, "selected", OTHER_IP.parse()?, &[(SELECTOR, "rack in (r1)")])?;

    // n3 is a healthy Node that does not run vipcast.
    let mut vipcasts = Vec::new();
    for number in 1..=2 {
        let spec = spec(cluster, number, &[&bird])?.switch("servicesHonorExcludeLabel");
        vipcasts.push(cluster.site.vipcast(number, &spec)?);
    }

    wait_nodes(&bird, WEB_IP, &[1, 2])?;
    wait_nodes(&bird, OTHER_IP, &[1])?;

    // No node has kube-proxy yet, so the watch for one that has is silent. That is no fault of the API server.
    wait::holds("the nodes to keep their watches", BEYOND_MEMBER_EXPIRY, || {
        let idle_watch = event("api_failover").mentions("no watch event");
        vipcasts.iter().try_for_each(|vipcast| vipcast.never_logged(&idle_watch))
    })?;

    // A Node that is not ready withdraws, until the other one is not ready either.
    set_condition(&api, 1, "Ready", "False")?;
    wait_nodes(&bird, WEB_IP, &[2])?;
    set_condition(&api, 2, "Ready", "Unknown")?;
    wait_nodes(&bird, WEB_IP, &[1, 2])?;
    for number in 1..=2 {
        set_condition(&api, number, "Ready", "True")?;
    }

    // The exclusion label has the same effect.
    exclude_node(&api, 2)?;
    wait_nodes(&bird, WEB_IP, &[1])?;
    include_node(&api, 2)?;

    // Only n2 has a working kube-proxy, so it is the healthier node until that fails too.
    let _proxy = start_kube_proxy(cluster, 2)?;
    wait_nodes(&bird, WEB_IP, &[2])?;
    fail_proxy(&api, 2)?;
    wait_nodes(&bird, WEB_IP, &[1, 2])?;

    // A Node that is not ready or was deleted is worse than a failed kube-proxy.
    set_condition(&api, 2, "Ready", "False")?;
    wait_nodes(&bird, WEB_IP, &[1])?;

    api.delete(&format!("{NODES}/n2"))?;
    wait::holds("a deleted Node to stay withdrawn", Duration::from_secs(2), || {
        let paths = bird.paths(&host_prefix(WEB_IP))?;
        ensure!(paths.len() == 1, "the router has {paths:?}");
        Ok(())
    })?;

    // Only n1 matches the other Service's selector, so it never withdrew that route.
    let n1 = vipcasts.first().context("no vipcast")?;
    n1.never_logged(&event("route_withdrawn").field("prefix", host_prefix(OTHER_IP)))?;
    stop_forwarding(cluster)?;
    web.delete()
}

fn set_condition(api: &Api, number: u8, kind: &str, status: &str) -> Result<()> {
    let conditions = json!({"status": {"conditions": [{"type": kind, "status": status}]}});
    api.merge(&format!("{NODES}/n{number}/status"), &conditions)
}

/// Labels a Node as excluded from load balancers.
fn exclude_node(api: &Api, number: u8) -> Result<()> {
    api.merge(&format!("{NODES}/n{number}"), &json!({"metadata": {"labels": {EXCLUDE_LABEL: ""}}}))
}

/// Undoes [`exclude_node`].
fn include_node(api: &Api, number: u8) -> Result<()> {
    api.merge(&format!("{NODES}/n{number}"), &json!({"metadata": {"labels": {EXCLUDE_LABEL: null}}}))
}

/// Makes kube-proxy's health endpoint report an error, as it does before the cluster autoscaler deletes a Node.
fn fail_proxy(api: &Api, number: u8) -> Result<()> {
    let taint = json!({"key": "ToBeDeletedByClusterAutoscaler", "effect": "NoSchedule"});
    api.merge(&format!("{NODES}/n{number}"), &json!({"spec": {"taints": [taint]}}))
}
