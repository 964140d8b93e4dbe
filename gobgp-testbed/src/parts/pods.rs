//! A dual-stack pod network on the lab's nodes: the CNI `bridge` plugin with masquerading, routes between the nodes,
//! and kube-proxy. Pods are network namespaces, and the caller writes their endpoints.

use std::fs::{self, File};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::Result;
use serde_json::{Value, json};

use super::api::NODES;
use super::kubeproxy::{self, ProxyMode};
use super::router::Family;
use super::service::{Endpoint, Service, not_ready_on, ready_on, terminating_on};
use crate::cluster::Cluster;
use crate::host::{Host, capture};
use crate::lab::{node_address, node_address6, node_ipv4, node_numbers};
use crate::paths;
use crate::process::Process;

/// The name of the EndpointSlice with the pods' IPv4 addresses.
pub(crate) const IPV4_SLICE: &str = "v4";

/// The bridge to which a node's pods are connected.
pub(super) const BRIDGE: &str = "cni0";
/// Where Debian installs the CNI plugins.
pub(super) const CNI_PLUGINS: &str = "/usr/lib/cni";
/// The host number of a node's bridge in its pod subnets.
const GATEWAY_HOST: u8 = 1;
/// The IPv4 network of all nodes' pods.
pub(super) const POD_NETWORK: &str = "10.244.0.0/16";
/// The IPv6 network of all nodes' pods.
const POD_NETWORK6: &str = "fd00:244::/32";

/// A running pod network. Dropping it stops kube-proxy and removes the bridges and routes.
#[derive(Debug)]
pub struct PodNetwork {
    nodes: Vec<Host>,
    /// kube-proxy on each node.
    pub(crate) proxies: Vec<Process>,
}

/// A pod.
#[derive(Debug)]
pub struct Pod {
    /// The pod's network namespace.
    pub host: Host,
    /// The pod's IPv4 and IPv6 address.
    pub addresses: [IpAddr; 2],
    /// The number of the node on which the pod runs.
    node: u8,
}

impl Pod {
    pub(crate) const fn ipv4(&self) -> IpAddr {
        self.addresses[0]
    }

    const fn ipv6(&self) -> IpAddr {
        self.addresses[1]
    }
}

/// The IPv4 and IPv6 subnet of a node's pods.
fn subnets(node: u8) -> [String; 2] {
    [format!("10.244.{node}.0/24"), format!("fd00:244:{node}::/64")]
}

/// The addresses in a node's [`subnets`] that end with `host_number`.
fn pod_addresses(node: u8, host_number: u8) -> [IpAddr; 2] {
    let ipv4 = Ipv4Addr::new(10, 244, node, host_number);
    let ipv6 = Ipv6Addr::new(0xfd00, 0x244, node.into(), 0, 0, 0, 0, host_number.into());
    [ipv4.into(), ipv6.into()]
}

/// The Node with this name and number, with its addresses and pod subnets.
fn node_object(name: &str, number: u8) -> Value {
    // As behind a NAT gateway, the nodes cannot reach each other's ExternalIP.
    let addresses = json!([
        {"type": "ExternalIP", "address": Ipv4Addr::new(192, 0, 2, number)},
        {"type": "InternalIP", "address": node_address(number)},
        {"type": "InternalIP", "address": node_address6(number)},
    ]);
    json!({
        "apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}},
        "spec": {"podCIDRs": subnets(number)}, "status": {"addresses": addresses},
    })
}

impl PodNetwork {
    /// Creates the Nodes and starts kube-proxy. The nodes use strict reverse path filtering, as some distributions do.
    ///
    /// # Errors
    /// If a program is missing or a network command fails.
    pub fn start(cluster: &Cluster) -> Result<Self> {
        Self::start_in(ProxyMode::Nftables, cluster)
    }

    pub(crate) fn start_in(mode: ProxyMode, cluster: &Cluster) -> Result<Self> {
        let api = cluster.api(1)?;
        let nodes = cluster.site.lab.nodes.clone();
        let mut proxies = Vec::new();
        for (node, number) in nodes.iter().zip(1..) {
            api.create(NODES, &node_object(node.name(), number))?;
            node.sysctl(&["net.ipv6.conf.all.forwarding=1", "net.ipv4.conf.all.rp_filter=1"])?;
            let kubeconfig = cluster.admin_kubeconfig(number)?;
            let proxy = kubeproxy::start_in(mode, node, node_ipv4(number), &kubeconfig)?;
            proxies.push(proxy);
        }

        let network = Self { nodes, proxies };
        network.add_routes()?;
        Ok(network)
    }

    /// Routes each node's pod subnets to it. A node loses these routes when it is powered off.
    ///
    /// # Errors
    /// If a network command fails.
    pub fn add_routes(&self) -> Result<()> {
        for (node, number) in self.nodes.iter().zip(1..) {
            for other_node in node_numbers().filter(|other_node| *other_node != number) {
                let [subnet4, subnet6] = subnets(other_node);
                node.ip(&format!("route replace {subnet4} via {}", node_address(other_node)))?;
                node.ip(&format!("route replace {subnet6} via {}", node_address6(other_node)))?;
            }
        }
        Ok(())
    }

    /// Starts a pod on a node, with `host_number` as the last part of its addresses.
    ///
    /// # Errors
    /// If the CNI plugin is missing or fails.
    pub fn pod(&self, cluster: &Cluster, node: u8, host_number: u8) -> Result<Pod> {
        let host = cluster.site.lab.host(&format!("pod{node}-{host_number}"), &[])?;
        let [ipv4, ipv6] = pod_addresses(node, host_number);
        let [gateway4, gateway6] = pod_addresses(node, GATEWAY_HOST);
        let config = json!({
            "cniVersion": "1.0.0", "name": "pods", "type": "bridge", "bridge": BRIDGE,
            "isDefaultGateway": true, "ipMasq": true,
            "ipam": {"type": "static", "addresses": [
                {"address": format!("{ipv4}/24"), "gateway": gateway4},
                {"address": format!("{ipv6}/64"), "gateway": gateway6},
            ]},
        });
        let file = host.file("cni.json");
        fs::write(&file, config.to_string())?;

        // As a container runtime does, pass the command in the environment and the configuration on standard input.
        let plugin = paths::debian(CNI_PLUGINS, "containernetworking-plugins")?.join("bridge");
        let mut command = cluster.site.node(node)?.command(plugin);
        command.envs([
            ("CNI_COMMAND", "ADD"),
            ("CNI_IFNAME", "eth0"),
            ("CNI_PATH", CNI_PLUGINS),
            ("CNI_CONTAINERID", host.name()),
        ]);
        command.env("CNI_NETNS", format!("/run/netns/{}", host.namespace()));
        command.stdin(File::open(file)?);
        capture(&mut command)?;
        Ok(Pod { host, addresses: [ipv4, ipv6], node })
    }
}

impl Drop for PodNetwork {
    fn drop(&mut self) {
        // Later scenarios reuse the nodes. Only a node that had a pod has the bridge.
        for node in &self.nodes {
            let _ = node.ip(&format!("link del {BRIDGE}"));
            for (family, network) in [("-4", POD_NETWORK), ("-6", POD_NETWORK6)] {
                let _ = node.ip(&format!("{family} route flush root {network}"));
            }
            let _ = node.sysctl(&[
                "net.ipv4.ip_forward=0",
                "net.ipv6.conf.all.forwarding=0",
                "net.ipv4.conf.all.rp_filter=0",
            ]);
        }
    }
}

/// Makes `pods` the ready endpoints of a Service at `port`, in both families.
///
/// # Errors
/// If the API server rejects a slice.
pub fn set_ready_endpoints(service: &Service, port: u16, pods: &[&Pod]) -> Result<()> {
    set_endpoints(service, port, pods, &ready_on)
}

/// Like [`set_ready_endpoints`], but the endpoints are neither ready nor serving.
///
/// # Errors
/// If the API server rejects a slice.
pub fn set_not_ready_endpoints(service: &Service, port: u16, pods: &[&Pod]) -> Result<()> {
    set_endpoints(service, port, pods, &not_ready_on)
}

/// Like [`set_ready_endpoints`], but only the pods on these nodes are ready. The others are terminating.
///
/// # Errors
/// If the API server rejects a slice.
pub fn set_rollout_endpoints(service: &Service, port: u16, pods: &[&Pod], ready_nodes: &[u8]) -> Result<()> {
    Family::BOTH.into_iter().try_for_each(|family| set_rollout_slice(service, family, port, pods, ready_nodes))
}

/// Like [`set_rollout_endpoints`], for one family.
pub(crate) fn set_rollout_slice(
    service: &Service,
    family: Family,
    port: u16,
    pods: &[&Pod],
    ready_nodes: &[u8],
) -> Result<()> {
    let is_ready = |node: &str| ready_nodes.iter().any(|number| node == format!("n{number}"));
    set_slice(service, family, port, pods, &|node| if is_ready(node) { ready_on(node) } else { terminating_on(node) })
}

/// Writes one EndpointSlice per family. `endpoint_on` gives the conditions of a pod on the named node.
fn set_endpoints(
    service: &Service,
    port: u16,
    pods: &[&Pod],
    endpoint_on: &dyn Fn(&str) -> Endpoint<'_>,
) -> Result<()> {
    Family::BOTH.into_iter().try_for_each(|family| set_slice(service, family, port, pods, endpoint_on))
}

fn set_slice(
    service: &Service,
    family: Family,
    port: u16,
    pods: &[&Pod],
    endpoint_on: &dyn Fn(&str) -> Endpoint<'_>,
) -> Result<()> {
    let nodes: Vec<String> = pods.iter().map(|pod| format!("n{}", pod.node)).collect();
    let endpoints: Vec<_> = nodes.iter().map(|node| endpoint_on(node)).collect();

    let (name, addresses, placeholder): (_, Vec<IpAddr>, IpAddr) = match family {
        Family::V4 => (IPV4_SLICE, pods.iter().map(|pod| pod.ipv4()).collect(), Ipv4Addr::UNSPECIFIED.into()),
        Family::V6 => ("v6", pods.iter().map(|pod| pod.ipv6()).collect(), Ipv6Addr::UNSPECIFIED.into()),
    };
    service.set_backends(name, port, |index| address_at(&addresses, index, placeholder), &endpoints)
}

/// The address of one backend. A slice without pods needs a `placeholder`, which only selects its family.
fn address_at(addresses: &[IpAddr], index: usize, placeholder: IpAddr) -> String {
    addresses.get(index).unwrap_or(&placeholder).to_string()
}
