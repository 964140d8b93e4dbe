//! Egress for the pods on the node that owns the address, as in kube-vip.

use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::fixture::{
    FIRST_POD, OWNER, REMOTE_NODE, expect_internal_traffic_untranslated, node_addresses, wait_clean, wait_flow,
};
use crate::cluster::Cluster;
use crate::parts::egress::{AnnounceMode, EGRESS, EgressFixture, server, wait_sources};
use crate::parts::pods::{Pod, set_not_ready_endpoints, set_ready_endpoints};
use crate::parts::service::Service;
use crate::parts::source_server::{self, Flow, PORT};
use crate::support::monitoring::expect_metrics;
use crate::support::services::annotate;
use crate::wait::{self, TIMEOUT};

/// The annotation that restricts egress to some destination ports.
const DESTINATION_PORTS: &str = "kube-vip.io/egress-destination-ports";
/// The length of the datagrams that show a flow's source address.
const DATAGRAM_BYTES: usize = 1;

/// Tests kube-vip's egress annotations in ARP mode, beside the port filter.
pub(super) fn on_the_owner(cluster: &mut Cluster) -> Result<()> {
    let fixture = EgressFixture::start(cluster, AnnounceMode::Arp)?;

    // The bystander never belongs to the Service.
    let first_pod = fixture.network.pod(cluster, OWNER, FIRST_POD)?;
    let second_pod = fixture.network.pod(cluster, OWNER, FIRST_POD + 1)?;
    let bystander = fixture.network.pod(cluster, OWNER, FIRST_POD + 2)?;
    let remote_pod = fixture.network.pod(cluster, REMOTE_NODE, FIRST_POD)?;
    let n2 = cluster.site.node(OWNER)?.clone();

    // A table as kube-vip leaves it, which `egress_clean` must remove.
    n2.nft("table ip kube_vip_v4 { chain kube_vip_snat_uid { type nat hook postrouting priority 100; }; }")?;

    let mut vipcasts = Vec::new();
    for number in 1..=3 {
        let spec = fixture.spec(cluster, number)?.env("egress_clean", true);
        vipcasts.push(cluster.site.vipcast(number, &spec)?);
    }

    // Without the egress annotation, the pods leave with their node's addresses. The Service prefers a node without
    // pods, so that its addresses have to move in the next step.
    let web = fixture.service(cluster, &[("vipcast.io/preferred-nodes", "n1")])?;
    set_ready_endpoints(&web, PORT, &[&first_pod, &second_pod])?;
    let [vip4, vip6] = fixture.vips;
    web.wait_status(&[&vip4.to_string(), &vip6.to_string()], TIMEOUT)?;
    wait_sources(&first_pod, node_addresses(OWNER))?;
    let [server4, server6] = server();
    let flows = [Flow::open(&first_pod.host, server4)?, Flow::open(&first_pod.host, server6)?];
    wait_flows(&flows, node_addresses(OWNER))?;

    // The address moves to the pods although they are not ready, and their open flows change their source.
    set_not_ready_endpoints(&web, PORT, &[&first_pod, &second_pod])?;
    annotate(&web, &json!({EGRESS: "true"}))?;
    wait_sources(&first_pod, fixture.vips)?;
    wait_sources(&second_pod, fixture.vips)?;
    wait_flows(&flows, fixture.vips)?;
    wait_sources(&bystander, node_addresses(OWNER))?;
    ensure!(!n2.exec("nft", &["list", "tables"])?.contains("kube_vip"), "kube-vip's table remains");
    expect_metrics(&n2, &[r#"vipcast_egress_pods{address="10.77.0.76",service="default/web",state="translated"} 2"#])?;

    expect_kernel_support_reported(cluster, &fixture)?;
    expect_internal_traffic_untranslated(cluster, &first_pod, &remote_pod, fixture.vips)?;

    expect_destinations_selected(&web, &first_pod, &flows[0], fixture.vips)?;
    wait_flows(&flows, fixture.vips)?;

    // A pod that leaves the Service loses its address, and the address follows the remaining pod to n3.
    set_ready_endpoints(&web, PORT, &[&second_pod])?;
    wait_flows(&flows, node_addresses(OWNER))?;
    set_ready_endpoints(&web, PORT, &[&remote_pod])?;
    wait_sources(&remote_pod, fixture.vips)?;
    wait_sources(&second_pod, node_addresses(OWNER))?;

    // A crash of n3, which is now the owner, leaves no rule for egress behind.
    vipcasts.last().context("no vipcast")?.kill();
    wait_clean(cluster.site.node(REMOTE_NODE)?, &[])
}

/// `vipcast check` on the owner confirms that the kernel supports egress.
fn expect_kernel_support_reported(cluster: &Cluster, fixture: &EgressFixture) -> Result<()> {
    let check = fixture.spec(cluster, OWNER)?.check().start_as("check", cluster.site.node(OWNER)?)?;
    check.wait_exit(TIMEOUT)?;
    ensure!(check.output().contains("nftables NAT and conntrack work"), "vipcast check printed {}", check.output());
    Ok(())
}

/// Waits until the flow of each address family leaves with that family's source.
fn wait_flows(flows: &[Flow; 2], sources: [IpAddr; 2]) -> Result<()> {
    for (flow, source) in flows.iter().zip(sources) {
        wait_flow(flow, DATAGRAM_BYTES, source)?;
    }
    Ok(())
}

/// Sets an annotation until the pod leaves with these sources, and removes it again.
fn expect_sources_with(web: &Service, pod: &Pod, annotation: &str, value: &str, sources: [IpAddr; 2]) -> Result<()> {
    annotate(web, &json!({annotation: value}))?;
    wait_sources(pod, sources)?;
    annotate(web, &json!({annotation: null}))
}

/// Tests the annotations that select destinations, including a malformed one.
fn expect_destinations_selected(web: &Service, pod: &Pod, udp_flow: &Flow, vips: [IpAddr; 2]) -> Result<()> {
    let [vip4, vip6] = vips;
    let [node4, node6] = node_addresses(OWNER);

    // Each annotation leaves only one family translated. The server is in 10.79.0.0/25, and not in fd80::/64.
    expect_sources_with(web, pod, "kube-vip.io/egress-denied-networks", "10.79.0.0/25, 10.79.0.10/32", [node4, vip6])?;
    expect_sources_with(web, pod, "kube-vip.io/egress-allowed-networks", "10.79.0.0/24,fd80::/64", [vip4, node6])?;
    expect_sources_with(web, pod, "kube-vip.io/egress-ipv6", "true", [node4, vip6])?;

    // Only the UDP port is selected, so TCP connections leave with the node's addresses.
    annotate(web, &json!({DESTINATION_PORTS: format!("udp:{PORT},tcp:443")}))?;
    wait_sources(pod, node_addresses(OWNER))?;
    wait_flow(udp_flow, DATAGRAM_BYTES, vip4)?;

    // A port without a protocol is malformed, so the previous selection stays in force.
    annotate(web, &json!({DESTINATION_PORTS: PORT.to_string()}))?;
    let expected = "expected up to 256 ports such as tcp:443,udp:5060,sctp:2905";
    web.wait_event(
        &format!("Warning Refused: {DESTINATION_PORTS}: \"{PORT}\" is invalid and has no effect; {expected}"),
        TIMEOUT,
    )?;
    let sources = wait::until("replies", TIMEOUT, || {
        let tcp_source = source_server::source(&pod.host, server()[0])?;
        let udp_source = udp_flow.source(DATAGRAM_BYTES)?;
        Ok([tcp_source, udp_source])
    })?;
    ensure!(sources == [node4, vip4], "a malformed annotation changed the sources to {sources:?}");
    annotate(web, &json!({DESTINATION_PORTS: null}))
}
