//! Pods, an egress Service and a server behind the router, for the egress scenarios and benchmark.
//!
//! With egress, the connections that a Service's pods open leave the cluster with the Service's VIP as their source.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use super::pods::{Pod, PodNetwork};
use super::router::{Router, RouterConfig, RouterKind};
use super::service::{ADDRESSES, Service};
use super::source_server::{self, SourceServer};
use super::vipcast::VipcastSpec;
use crate::cluster::Cluster;
use crate::lab::{CLIENT_HOST, Net};
use crate::process::Process;
use crate::wait;

/// The annotation that turns egress on.
pub const EGRESS: &str = "kube-vip.io/egress";
/// The annotation that also forwards the traffic of pods on other nodes through the owner of the address.
pub const ALL_NODES: &str = "vipcast.io/egress-all-nodes";
/// The host number of the Service's addresses on the data network, in ARP mode.
const ARP_VIP_HOST: u8 = 76;
// The Service's addresses in BGP mode, which are outside all of the lab's subnets.
const BGP_VIP4: Ipv4Addr = Ipv4Addr::new(10, 90, 0, 1);
const BGP_VIP6: Ipv6Addr = Ipv6Addr::new(0xfd90, 0, 0, 0, 0, 0, 0, 1);
/// How long [`wait_sources`] waits for each address family.
const TIMEOUT: Duration = Duration::from_secs(30);

/// How the nodes announce the Service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnnounceMode {
    /// ARP and NDP.
    Arp,
    /// BGP with `--servicesElection`. The addresses are not bound.
    Bgp,
}

/// Three nodes with a pod network, and an external server.
#[derive(Debug)]
pub struct EgressFixture {
    /// The pod network.
    pub network: PodNetwork,
    /// The server, on the lab's client host.
    pub source_server: SourceServer,
    /// The IPv4 and IPv6 address of the Service.
    pub vips: [IpAddr; 2],
    mode: AnnounceMode,
    /// BIRD, which routes between the nodes and the server, and is the nodes' peer in BGP mode.
    router: Rc<Router>,
}

/// The IPv4 and IPv6 address of the server.
#[must_use]
pub fn server() -> [IpAddr; 2] {
    [Net::Client.v4(CLIENT_HOST).into(), Net::Client.v6(CLIENT_HOST).into()]
}

impl EgressFixture {
    /// Starts everything except vipcast.
    ///
    /// # Errors
    /// If a program is missing or a network command fails.
    pub fn start(cluster: &mut Cluster, mode: AnnounceMode) -> Result<Self> {
        let router = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
        cluster.api(1)?.grant_events()?;
        let vips = match mode {
            AnnounceMode::Arp => [Net::Data.v4(ARP_VIP_HOST).into(), Net::Data.v6(ARP_VIP_HOST).into()],
            AnnounceMode::Bgp => [BGP_VIP4.into(), BGP_VIP6.into()],
        };
        let source_server = SourceServer::start(&cluster.site.lab.client)?;
        Ok(Self { network: PodNetwork::start(cluster)?, source_server, vips, mode, router })
    }

    /// The flags of a node.
    ///
    /// # Errors
    /// If there is no such node.
    pub fn spec(&self, cluster: &Cluster, number: u8) -> Result<VipcastSpec> {
        let spec = match self.mode {
            AnnounceMode::Arp => cluster.lan_spec(number, Net::Data.device())?,
            AnnounceMode::Bgp => cluster.spec(number, &[&self.router])?.switch("servicesElection"),
        };
        // The node serves Services instead of a control-plane VIP.
        let spec = spec.without("address").without("controlplane").switch("services");
        // kube-proxy may start later than vipcast, whose health check would then move the address.
        Ok(spec.flag("kubeProxyHealthAddress", "off"))
    }

    /// Starts vipcast on a node.
    ///
    /// # Errors
    /// If the program is missing.
    pub fn vipcast(&self, cluster: &mut Cluster, number: u8) -> Result<Rc<Process>> {
        let spec = self.spec(cluster, number)?;
        cluster.site.vipcast(number, &spec)
    }

    /// Creates the dual-stack Service `web` with these annotations besides its addresses.
    ///
    /// # Errors
    /// If the API server rejects it.
    pub fn service(&self, cluster: &Cluster, annotations: &[(&str, &str)]) -> Result<Service> {
        let families = json!({"ipFamilyPolicy": "RequireDualStack", "ipFamilies": ["IPv4", "IPv6"]});
        let [ipv4, ipv6] = self.vips;
        let addresses = format!("{ipv4},{ipv6}");

        let mut all_annotations = vec![(ADDRESSES, addresses.as_str())];
        all_annotations.extend_from_slice(annotations);
        Service::create(&cluster.api(1)?, "web", &all_annotations, &families)
    }
}

/// Waits until the server sees a pod's new connections from these addresses, one per family.
///
/// # Errors
/// If the wait times out.
pub fn wait_sources(pod: &Pod, expected: [IpAddr; 2]) -> Result<()> {
    for (server, expected) in server().into_iter().zip(expected) {
        wait::until(&format!("{} to connect from {expected}", pod.host.name()), TIMEOUT, || {
            let source = source_server::source(&pod.host, server)?;
            ensure!(source == expected, "the source address is {source}");
            Ok(())
        })?;
    }
    Ok(())
}
