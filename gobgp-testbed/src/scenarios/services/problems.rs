//! Services that vipcast cannot serve in BGP mode, and how it reports them.

use std::net::IpAddr;

use anyhow::{Result, ensure};
use serde_json::json;

use crate::cluster::Cluster;
use crate::expect::{MAIN_SLICE, STATUS_PORT, policy_local, register_node};
use crate::host::Host;
use crate::lab::{NODE_AS, Net, VIP, node_address};
use crate::parts::api::NODES;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::parts::service::{ADDRESSES, SERVICES, Service, ready_on};
use crate::site::PREFIX;
use crate::support::services::observe::{status_document, wait_nodes};
use crate::support::services::{OTHER_IP, SPARE_IP, WEB_IP, cluster_ip, lan_address, spec, start_bgp_nodes};
use crate::wait::{self, TIMEOUT};

/// The host number of a Node on which no vipcast runs.
const OTHER_NODE_HOST: u8 = 90;

/// Services that are down for a reason outside vipcast are reported. Only n1 runs vipcast, and its only peer is n2.
pub(super) fn unannounced(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    api.grant_events()?;
    register_node(&api, "n2", node_address(2))?;

    // One Service has invalid options, one has policy Local and its pod on n3, and `web` is valid.
    let invalid_service =
        Service::create(&api, "invalid", &[(ADDRESSES, SPARE_IP), ("vipcast.io/options", "?")], &json!({}))?;
    let local_service = Service::create(&api, "local", &[(ADDRESSES, OTHER_IP)], &policy_local())?;
    let web = Service::at(&api, "web", WEB_IP)?;
    for service in [&invalid_service, &local_service, &web] {
        service.set_endpoints(MAIN_SLICE, &[ready_on("n3")])?;
    }
    let spec = spec(cluster, 1, &[])?.plain_peer(node_address(2), NODE_AS);
    cluster.site.vipcast(1, &spec)?;

    let expected_events = [(&web, "all peers are cluster nodes"), (&local_service, "on n3; run vipcast there")];
    for (service, reason) in expected_events {
        wait::until(&format!("an Event with {reason:?}"), TIMEOUT, || {
            let events = service.events()?;
            ensure!(events.iter().any(|event| event.contains(reason)), "the Events are {events:#?}");
            Ok(())
        })?;
    }
    wait_services_down(cluster.site.node(1)?, &["default/invalid", "default/local", "default/web"])?;

    // A node that has a session and the pod brings both valid Services up, which n1 has to notice.
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    start_bgp_nodes(cluster, &[3], &[&bird])?;
    wait_nodes(&bird, OTHER_IP, &[3])?;
    wait_services_down(cluster.site.node(1)?, &["default/invalid"])
}

fn wait_services_down(node: &Host, expected: &[&str]) -> Result<()> {
    wait::until(&format!("the status to list {expected:?} as down"), TIMEOUT, || {
        let status = status_document(node)?;
        ensure!(status.get("services_down") == Some(&json!(expected)), "the status is {status:#}");
        Ok(())
    })
}

/// Services request addresses that they cannot have. Each is refused with its reason, and nothing else is disturbed.
pub(super) fn refused(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let api = cluster.api(1)?;
    api.grant_events()?;
    let other_node_ip = lan_address(OTHER_NODE_HOST);
    register_node(&api, "elsewhere", other_node_ip)?;

    let spec = spec(cluster, 1, &[&bird])?.switch("controlplane").flag("address", VIP);
    let spec = spec.flag("controlPlaneHealthCheckAddress", "off");
    let vipcast = cluster.site.vipcast(1, &spec)?;
    bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;

    let valid_service = Service::at(&api, "good", WEB_IP)?;
    valid_service.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;
    let cases = refused_addresses(cluster_ip(&valid_service)?)?;

    // This shows that vipcast has read the Node whose address one of the cases requests.
    let status = status_document(cluster.site.node(1)?)?;
    let reason = "leader election is disabled; see the node's status page";
    let page = format!("http://{other_node_ip}:{STATUS_PORT}/");
    let other_nodes = json!([{"node": "elsewhere", "state": "unknown", "reason": reason, "page": page}]);
    ensure!(status.get("other_nodes") == Some(&other_nodes), "the status is {status:#}");

    for case in &cases {
        let refused_service = Service::at(&api, case.service, &case.address)?;
        refused_service.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;
        refused_service.wait_event(&format!("Warning Refused: {}", case.reason), TIMEOUT)?;
    }

    // Only the valid Service and the control-plane VIP are advertised, and the node still has its own address.
    wait_nodes(&bird, WEB_IP, &[1])?;
    bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    ensure!(bird.count()? == 2, "there are {} routes", bird.count()?);
    cluster.site.node(1)?.expect_bound(Net::Data.device(), node_address(1))?;
    vipcast.alive()?;

    for case in &cases {
        api.delete(&format!("{SERVICES}/{}", case.service))?;
    }

    api.delete(&format!("{NODES}/elsewhere"))?;
    valid_service.delete()
}

/// A Service that requests an address that it cannot have.
struct RefusedAddress {
    service: &'static str,
    address: String,
    /// The message of the warning Event.
    reason: String,
}

/// One case for each kind of address that is refused. `cluster_ip` is that of the Service `good`, at [`WEB_IP`].
fn refused_addresses(cluster_ip: IpAddr) -> Result<Vec<RefusedAddress>> {
    /// Close to the 256 KiB that an object's annotations may have.
    const OVERLONG_LENGTH: usize = 200_000;
    /// An Event quotes only this much of an invalid value.
    const QUOTED_LENGTH: usize = 64;

    Ok(vec![
        conflict_case("cluster", cluster_ip, "is a Service's ClusterIP"),
        conflict_case("twice", WEB_IP.parse()?, "is already used by default/good on port 80/TCP"),
        conflict_case("own", node_address(1), "belongs to a node"),
        conflict_case("another", lan_address(OTHER_NODE_HOST), "belongs to a node"),
        conflict_case("router", RouterKind::Bird.address(), "belongs to a router"),
        RefusedAddress {
            service: "plane",
            address: VIP.to_string(),
            reason: format!(
                "{VIP} is a control-plane VIP; choose a different address, or set svc_share_control_plane_vip=true on \
                 all nodes"
            ),
        },
        RefusedAddress {
            service: "long",
            address: "x".repeat(OVERLONG_LENGTH),
            reason: format!(
                "{:?}… is not an IP address; expected a value such as 10.0.0.40 or 2001:db8::40; correct or remove it",
                "x".repeat(QUOTED_LENGTH)
            ),
        },
    ])
}

/// A valid address that is refused because of `problem`.
fn conflict_case(service: &'static str, address: IpAddr, problem: &str) -> RefusedAddress {
    let reason = format!("{address} {problem}; choose a different address");
    RefusedAddress { service, address: address.to_string(), reason }
}
