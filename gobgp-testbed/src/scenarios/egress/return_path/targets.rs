//! The VIPs that the client connects to, and the backends that must answer.

use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use super::network::{END_HOST, OTHER_POD_NET, POD_NET, ROUTER_HOST, VIP_NET, addresses};
use crate::cluster::Cluster;
use crate::host::Host;
use crate::lab::Net;
use crate::parts::api::Api;
use crate::parts::router::RouterKind;
use crate::parts::service::{ADDRESSES, Service, ready_on};
use crate::parts::tcp_traffic;
use crate::wait::{self, TIMEOUT};

/// After this time, a VIP counts as unreachable.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// The host number of the first Service's VIPs on the second network.
const FIRST_SERVICE_HOST: u8 = 41;

/// A VIP of each family, and the name of the server that must answer there.
#[derive(Clone, Copy)]
pub(super) struct Target {
    pub(super) vips: [IpAddr; 2],
    pub(super) server: &'static str,
}

/// A dual-stack Service with one backend.
#[derive(Clone, Copy)]
struct ServiceSpec {
    /// The name with which the backend answers.
    server: &'static str,
    /// The value of `externalTrafficPolicy`.
    policy: &'static str,
    backends: [IpAddr; 2],
}

/// Creates one Service for each kind of destination of kube-proxy's DNAT.
pub(super) fn create_services(cluster: &Cluster) -> Result<Vec<Target>> {
    let api = cluster.api(1)?;
    let default_router = RouterKind::Bird.number();
    let behind_default = [Net::Client.v4(default_router).into(), Net::Client.v6(default_router).into()];
    let specs = [
        // A pod on n1, without and with masquerading.
        ServiceSpec { server: "pod", policy: "Local", backends: addresses(POD_NET, END_HOST) },
        ServiceSpec { server: "pod", policy: "Cluster", backends: addresses(POD_NET, END_HOST) },
        // A host-network listener on n1.
        ServiceSpec { server: "host", policy: "Local", backends: addresses(VIP_NET, END_HOST) },
        // Another node's pod, behind the gateway through which the request came.
        ServiceSpec { server: "hairpin", policy: "Cluster", backends: addresses(OTHER_POD_NET, ROUTER_HOST) },
        // A backend behind the default router.
        ServiceSpec { server: "default", policy: "Cluster", backends: behind_default },
    ];
    specs.into_iter().zip(FIRST_SERVICE_HOST..).map(|(spec, number)| create_service(&api, spec, number)).collect()
}

/// Creates a Service at this host number of the second network.
fn create_service(api: &Api, service_spec: ServiceSpec, number: u8) -> Result<Target> {
    let ServiceSpec { server, policy, backends } = service_spec;
    let vips = addresses(VIP_NET, number);
    let [ipv4, ipv6] = vips;
    let spec = json!({
        "ipFamilyPolicy": "RequireDualStack",
        "ipFamilies": ["IPv4", "IPv6"],
        "externalTrafficPolicy": policy,
        "ports": [{"name": "http", "protocol": "TCP", "port": tcp_traffic::PORT}],
    });

    let name = format!("{server}-{number}");
    let service = Service::create(api, &name, &[(ADDRESSES, &format!("{ipv4},{ipv6}"))], &spec)?;
    // An EndpointSlice has one address family.
    for (slice, backend) in ["four", "six"].into_iter().zip(backends) {
        service.set_backends(slice, tcp_traffic::PORT, |_| backend.to_string(), &[ready_on("n1")])?;
    }
    Ok(Target { vips, server })
}

/// The name of the server that answers at `vip`.
pub(super) fn responding_server(client: &Host, vip: IpAddr) -> Result<String> {
    client.in_namespace(|| {
        let mut stream = TcpStream::connect_timeout(&SocketAddr::new(vip, tcp_traffic::PORT), CONNECT_TIMEOUT)?;
        stream.set_read_timeout(Some(TIMEOUT))?;

        stream.write_all(&[tcp_traffic::CLOSE])?;
        let mut name = String::new();
        stream.read_to_string(&mut name)?;
        Ok(name.trim().to_owned())
    })
}

/// Waits until `client` reaches the expected server at every VIP.
pub(super) fn wait_servers(client: &Host, targets: &[Target]) -> Result<()> {
    for &Target { vips, server } in targets {
        for vip in vips {
            wait::until(&format!("{} to reach {server} at {vip}", client.name()), TIMEOUT, || {
                let name = responding_server(client, vip)?;
                ensure!(name == server, "{name} answered");
                Ok(())
            })?;
        }
    }
    Ok(())
}
