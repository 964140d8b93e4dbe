//! A dual-stack pod network on the lab's nodes: the CNI `bridge` plugin with masquerading, routes between the nodes,
//! and kube-proxy. Pods are network namespaces, and the caller writes their endpoints.

use std::fs::{self, File};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::Result;
use serde_json::json;

use super::api::NODES;
use super::kubeproxy;
use super::service::{Endpoint, Service, not_ready_on, ready_on};
use crate::cluster::Cluster;
use crate::host::{Host, capture};
use crate::lab::{node_address, node_address6, node_ipv4};
use crate::paths;
use crate::process::Process;

const BRIDGE: &str = "cni0";
const CNI_PLUGINS: &str = "/usr/lib/cni";
/// The host number of a node's bridge in its pod subnets.
const GATEWAY_HOST: u8 = 1;
/// The networks of all nodes' pods.
const NETWORKS: [&str; 2] = ["10.244.0.0/16", "fd00:244::/32"];

/// A running pod network. Dropping it stops kube-proxy and removes the bridges and routes.
#[derive(Debug)]
pub struct PodNetwork {
    nodes: Vec<Host>,
    /// kube-proxy on each node.
    _proxies: Vec<Process>,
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

impl PodNetwork {
    /// Creates the Nodes and starts kube-proxy. The nodes use strict reverse path filtering, as some distributions do.
    ///
    /// # Errors
    /// If a program is missing or a network command fails.
    pub fn start(cluster: &Cluster) -> Result<Self> {
        let api = cluster.api(1)?;
        let nodes = cluster.site.lab.nodes.clone();
        let mut proxies = Vec::new();
        for (node, number) in nodes.iter().zip(1..) {
            // As behind a NAT gateway, the nodes cannot reach each other's ExternalIP.
            let addresses = json!([
                {"type": "ExternalIP", "address": Ipv4Addr::new(192, 0, 2, number)},
                {"type": "InternalIP", "address": node_address(number)},
                {"type": "InternalIP", "address": node_address6(number)},
            ]);
            let object = json!({
                "apiVersion": "v1", "kind": "Node", "metadata": {"name": node.name()},
                "spec": {"podCIDRs": subnets(number)}, "status": {"addresses": addresses},
            });
            api.create(NODES, &object)?;
            node.sysctl(&["net.ipv6.conf.all.forwarding=1", "net.ipv4.conf.all.rp_filter=1"])?;
            let kubeconfig = cluster.admin_kubeconfig(number)?;
            let proxy = kubeproxy::start(node, node_ipv4(number), &kubeconfig)?;
            proxies.push(proxy);
        }

        let network = Self { nodes, _proxies: proxies };
        network.add_routes()?;
        Ok(network)
    }

    /// Routes each node's pod subnets to it. A node loses these routes when it is powered off.
    ///
    /// # Errors
    /// If a network command fails.
    pub fn add_routes(&self) -> Result<()> {
        for (node, number) in self.nodes.iter().zip(1..) {
            for other_node in (1..=3).filter(|other_node| *other_node != number) {
                for (subnet, gateway) in
                    subnets(other_node).iter().zip([node_address(other_node), node_address6(other_node)])
                {
                    node.ip(&format!("route replace {subnet} via {gateway}"))?;
                }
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

        let plugin = paths::debian(CNI_PLUGINS, "containernetworking-plugins")?.join("bridge");
        let mut command = cluster.site.node(node)?.command(plugin);
        command.envs([
            ("CNI_COMMAND", "ADD"),
            ("CNI_IFNAME", "eth0"),
            ("CNI_PATH", CNI_PLUGINS),
            ("CNI_CONTAINERID", host.name()),
        ]);
        command.env("CNI_NETNS", format!("/run/netns/{}", host.namespace()));
        capture(command.stdin(File::open(file)?))?;
        Ok(Pod { host, addresses: [ipv4, ipv6], node })
    }
}

impl Drop for PodNetwork {
    fn drop(&mut self) {
        // Later scenarios reuse the nodes. Only a node that had a pod has the bridge.
        for node in &self.nodes {
            let _ = node.ip(&format!("link del {BRIDGE}"));
            for (family, network) in ["-4", "-6"].into_iter().zip(NETWORKS) {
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
    set_endpoints(service, port, pods, ready_on)
}

/// Like [`set_ready_endpoints`], but the endpoints are neither ready nor serving.
///
/// # Errors
/// If the API server rejects a slice.
pub fn set_not_ready_endpoints(service: &Service, port: u16, pods: &[&Pod]) -> Result<()> {
    set_endpoints(service, port, pods, not_ready_on)
}

fn set_endpoints(service: &Service, port: u16, pods: &[&Pod], endpoint_on: fn(&str) -> Endpoint<'_>) -> Result<()> {
    let nodes: Vec<String> = pods.iter().map(|pod| format!("n{}", pod.node)).collect();
    let endpoints: Vec<_> = nodes.iter().map(|node| endpoint_on(node)).collect();

    // The address of a slice without pods only selects its family.
    let ipv4 = |index: usize| pods.get(index).map_or(Ipv4Addr::UNSPECIFIED.into(), |pod| pod.ipv4());
    let ipv6 = |index: usize| pods.get(index).map_or(Ipv6Addr::UNSPECIFIED.into(), |pod| pod.ipv6());
    service.set_backends("v4", port, |index| ipv4(index).to_string(), &endpoints)?;
    service.set_backends("v6", port, |index| ipv6(index).to_string(), &endpoints)?;
    Ok(())
}
