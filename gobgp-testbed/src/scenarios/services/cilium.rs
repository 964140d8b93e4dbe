//! Services beside Cilium without kube-proxy. Mocks stand in for its health endpoint, its interface and its ConfigMap.

use std::net::Ipv6Addr;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::expect::{MAIN_SLICE, NetworkChange, host_prefix, start_multipath_router};
use crate::host::Host;
use crate::json::Lookup as _;
use crate::parts::egress::EGRESS;
use crate::parts::healthz::{Healthz, Response};
use crate::parts::router::RouterKind;
use crate::parts::service::{ADDRESSES, POOL as CONFIG_MAPS, Service, ready_on};
use crate::support::control::Control;
use crate::support::services::observe::{status_document, wait_nodes};
use crate::support::services::{OTHER_IP, WEB_IP, create_nodes, ready_service, start_bgp_nodes};
use crate::wait::{self, TIMEOUT};

/// Where the agent reports its health.
const AGENT_PORT: u16 = 9879;
const KUBE_PROXY_PORT: u16 = 10256;
/// Longer than a node tolerates the absence of kube-proxy.
const BEYOND_GRACE: Duration = Duration::from_secs(35);

pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    let bird = start_multipath_router(&mut cluster.site, RouterKind::Bird)?;
    let api = cluster.api(1)?;
    let n1 = cluster.site.node(1)?.clone();
    let n2 = cluster.site.node(2)?.clone();
    create_nodes(&api)?;
    ready_service(&api, "web", WEB_IP.parse()?, &[])?;

    // n2 has rebooted, and draws no traffic until its agent is up.
    let _n1_agent = Healthz::start_on(&n1, AGENT_PORT, Response::Healthy)?;
    let _n1_vipcast = start_bgp_nodes(cluster, &[1], &[&bird])?;
    wait_nodes(&bird, WEB_IP, &[1])?;
    let _n2_vipcast = start_bgp_nodes(cluster, &[2], &[&bird])?;
    wait::until("n2 to be ready", TIMEOUT, || Control::of(&n2).expect_ready())?;
    wait_nodes(&bird, WEB_IP, &[1])?;
    wait::holds("n2 to yield", Duration::from_secs(3), || {
        let paths = bird.paths(&host_prefix(WEB_IP))?;
        ensure!(paths.len() == 1, "the router has {paths:?}");
        Ok(())
    })?;
    wait_findings(&n2, &["proxy_down"])?;
    // This agent has no IPv4.
    let _n2_agent = Healthz::start_at(&n2, (Ipv6Addr::LOCALHOST, AGENT_PORT).into(), Response::Healthy)?;
    wait_nodes(&bird, WEB_IP, &[1, 2])?;
    wait_findings(&n2, &[])?;

    // Without the ConfigMap, an agent ranks behind kube-proxy.
    let n1_kube_proxy = Healthz::start_on(&n1, KUBE_PROXY_PORT, Response::Healthy)?;
    wait_nodes(&bird, WEB_IP, &[1])?;
    wait_findings(&n2, &["proxy_down"])?;

    // The drain needs no permission to read the ConfigMap.
    let _n2_interface = add_host_interface(&n2)?;
    wait::until("the drain to report the resets", TIMEOUT, || {
        let output = Control::of(&n2).run(&["drain", "--wait"])?;
        ensure!(output.out.contains("open connections cannot be kept"), "{output:?}");
        Ok(())
    })?;

    // n1 translates to an address that it only advertises.
    let data = json!({
        "kube-proxy-replacement": "true", "default-lb-service-ipam": "lbipam", "enable-bpf-masquerade": "true",
    });
    let metadata = json!({"name": "cilium-config"});
    api.create(CONFIG_MAPS, &json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data}))?;
    api.grant_cilium_config()?;
    let annotations = [(ADDRESSES, OTHER_IP), (EGRESS, "true")];
    let mail = Service::create(&api, "mail", &annotations, &json!({"externalTrafficPolicy": "Local"}))?;
    mail.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;
    wait_nodes(&bird, OTHER_IP, &[1])?;
    let _n1_interface = add_host_interface(&n1)?;
    wait_findings(&n1, &["cilium_bypasses_egress", "cilium_drops_replies"])?;
    mail.delete()?;
    wait_findings(&n1, &[])?;

    // Cilium takes over from kube-proxy. n1 has seen both, and n3 only the agent.
    drop(n1_kube_proxy);
    let n3 = cluster.site.node(3)?.clone();
    let _n3_interface = add_host_interface(&n3)?;
    let _n3_agent = Healthz::start_on(&n3, AGENT_PORT, Response::Healthy)?;
    let _n3_vipcast = start_bgp_nodes(cluster, &[3], &[&bird])?;
    wait_nodes(&bird, WEB_IP, &[1, 3])?;
    wait::holds("both nodes to serve", BEYOND_GRACE, || {
        let paths = bird.paths(&host_prefix(WEB_IP))?;
        ensure!(paths.len() == 2, "the router has {paths:?}");
        Ok(())
    })
}

/// Adds the interface by which vipcast recognizes a node with Cilium.
fn add_host_interface(node: &Host) -> Result<NetworkChange> {
    NetworkChange::ip(node, "link add cilium_host type veth peer name cilium_net", "link del cilium_host")
}

/// Waits until the node's findings about Cilium and kube-proxy have exactly these codes.
fn wait_findings(node: &Host, expected: &[&str]) -> Result<()> {
    wait::until(&format!("the findings {expected:?}"), TIMEOUT * 2, || {
        let status = status_document(node)?;
        let findings = status.get("findings").and_then(Value::as_array).into_iter().flatten();
        let codes = findings.map(|finding| finding.text_at("/code"));
        let codes: Vec<&str> = codes.filter(|code| code.starts_with("cilium_") || *code == "proxy_down").collect();
        ensure!(codes == expected, "the status is {status:#}");
        Ok(())
    })
}
