//! Configures nodes that serve Services, and creates Services for them.
//!
//! Nodes are numbered from 1, and node 1 is named `n1`. Scenarios write a Service's EndpointSlices themselves, so most
//! of them need no pods.

pub(crate) mod mistakes;
pub(crate) mod observe;
pub(crate) mod pool;
pub(crate) mod pool_options;

use std::net::IpAddr;
use std::rc::Rc;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::expect::MAIN_SLICE;
use crate::lab::{Net, management_address};
use crate::parts::api::{Api, NODES};
use crate::parts::kubeproxy;
use crate::parts::router::Router;
use crate::parts::service::{ADDRESSES, SERVICES as DEFAULT_SERVICES, Service, ready_on};
use crate::parts::vipcast::{NO_ELECTION_SWITCH, VipcastSpec};
use crate::paths;
use crate::process::Process;

/// The addresses of Services in BGP mode.
pub(crate) const WEB_IP: &str = "10.90.0.1";
pub(crate) const OTHER_IP: &str = "10.90.0.2";
pub(crate) const SPARE_IP: &str = "10.90.0.3";

/// The host numbers of the control-plane VIP and of a Service's address in ARP mode; see [`lan_address`].
pub(crate) const CONTROL_PLANE_HOST: u8 = 75;
pub(crate) const WEB_HOST: u8 = 76;

/// The host number of a second client in the LAN.
pub(crate) const SECOND_NEIGHBOR: u8 = 71;

/// The API path of the Lease whose holder allocates and places the Services' addresses.
pub(crate) const SERVICES_LEASE: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/plndr-svcs-lock";

/// The API path of the Endpoints in the namespace `default`.
pub(crate) const ENDPOINTS: &str = "/api/v1/namespaces/default/endpoints";

/// The name of a dual-stack Service's IPv6 EndpointSlice. [`MAIN_SLICE`] has the IPv4 endpoints.
pub(crate) const IPV6_SLICE: &str = "six";

/// The annotation that restricts a Service to the nodes with certain labels.
pub(crate) const SELECTOR: &str = "vipcast.io/node-selector";

/// An IPv4 address in the nodes' LAN.
pub(crate) fn lan_address(host: u8) -> IpAddr {
    IpAddr::V4(Net::Data.v4(host))
}

/// Configures a node that serves only Services, with the given routers as peers.
pub(crate) fn spec(cluster: &Cluster, number: u8, routers: &[&Router]) -> Result<VipcastSpec> {
    let spec = cluster
        .site
        .spec(number, routers)
        .without("controlplane")
        .without("address")
        .switch("services")
        .without("controlPlaneHealthCheckAddress")
        .without(NO_ELECTION_SWITCH)
        .flag("k8sConfigPath", cluster.kubeconfig(number)?.display());
    Ok(spec)
}

/// Configures a node that announces Services by ARP.
pub(crate) fn lan_spec(cluster: &Cluster, number: u8) -> Result<VipcastSpec> {
    let spec = cluster.spec(number, &[])?.without("bgp").without("address").without("controlplane");
    Ok(spec.switch("arp").switch("services").flag("interface", Net::Data.device()))
}

/// Starts a node with [`lan_spec`].
pub(crate) fn start_lan_node(cluster: &mut Cluster, number: u8) -> Result<Rc<Process>> {
    let spec = lan_spec(cluster, number)?;
    cluster.site.vipcast(number, &spec)
}

/// Starts these nodes with [`spec`].
pub(crate) fn start_bgp_nodes(cluster: &mut Cluster, nodes: &[u8], routers: &[&Router]) -> Result<Vec<Rc<Process>>> {
    let mut vipcasts = Vec::new();
    for &number in nodes {
        let spec = spec(cluster, number, routers)?;
        vipcasts.push(cluster.site.vipcast(number, &spec)?);
    }

    Ok(vipcasts)
}

/// Creates a Service with these additional annotations and a ready endpoint on n3.
pub(crate) fn ready_service(api: &Api, name: &str, address: IpAddr, annotations: &[(&str, &str)]) -> Result<Service> {
    let address = address.to_string();
    let annotations = [&[(ADDRESSES, address.as_str())], annotations].concat();
    let service = Service::create(api, name, &annotations, &json!({}))?;
    service.set_endpoints(MAIN_SLICE, &[ready_on("n3")])?;
    Ok(service)
}

/// Sets annotations of a Service, and removes those whose value is `null`.
pub(crate) fn annotate(service: &Service, annotations: &Value) -> Result<()> {
    service.patch(&json!({"metadata": {"annotations": annotations}}))
}

/// Writes an address into a Service's status, as another load balancer would.
pub(crate) fn write_foreign_status(api: &Api, service: &Service, ingress: &Value) -> Result<()> {
    let status = json!({"status": {"loadBalancer": {"ingress": [ingress]}}});
    api.merge(&format!("{DEFAULT_SERVICES}/{}/status", service.name), &status)
}

/// Creates a Service of type ClusterIP, which vipcast does not serve.
pub(crate) fn create_internal_service(api: &Api, name: &str) -> Result<Service> {
    Service::create(api, name, &[], &json!({"type": "ClusterIP", "allocateLoadBalancerNodePorts": null}))
}

pub(crate) fn cluster_ip(service: &Service) -> Result<IpAddr> {
    let object = service.object()?;
    let address = object.pointer("/spec/clusterIP").and_then(Value::as_str).context("no ClusterIP")?;
    Ok(address.parse()?)
}

/// Creates the Nodes `n1` to `n3`, ready and labelled `rack=rN`.
pub(crate) fn create_nodes(api: &Api) -> Result<()> {
    for number in 1..=3 {
        let meta = json!({"name": format!("n{number}"), "labels": {"rack": format!("r{number}")}});
        let addresses = json!([{"type": "InternalIP", "address": management_address(number)}]);
        let status = json!({"addresses": addresses, "conditions": [{"type": "Ready", "status": "True"}]});
        api.create(NODES, &json!({"apiVersion": "v1", "kind": "Node", "metadata": meta, "status": status}))?;
    }
    Ok(())
}

/// Starts kube-proxy on a node whose Node object exists. The scenario must end with [`stop_forwarding`].
pub(crate) fn start_kube_proxy(cluster: &Cluster, number: u8) -> Result<Process> {
    kubeproxy::start(cluster.site.node(number)?, management_address(number), &cluster.admin_kubeconfig(number)?)
}

/// Turns IP forwarding off again, which the nodes need only while kube-proxy runs.
pub(crate) fn stop_forwarding(cluster: &Cluster) -> Result<()> {
    cluster.site.lab.nodes.iter().try_for_each(|node| node.sysctl(&["net.ipv4.ip_forward=0"]))
}

/// Runs shell commands from the manual, in which `kubectl` is the administrator's.
pub(crate) fn run_as_admin(cluster: &Cluster, commands: &str) -> Result<String> {
    let host = &cluster.site.lab.ops;
    let kubectl = format!(
        "{} --kubeconfig={} --cache-dir={}",
        paths::kubernetes("kubectl")?.display(),
        cluster.admin_kubeconfig(1)?.display(),
        host.file("kubectl").display()
    );
    host.exec("sh", &["-c", &commands.replace("kubectl", &kubectl)])
}
