//! How k3s and RKE2 differ from kubeadm. Neither program runs here: etcd, the API servers and kube-proxy are real, and
//! this module imitates the rest.
//!
//! | Fact | File in k3s-io/k3s | Imitation |
//! |---|---|---|
//! | etcd's election timeout is 5 s, and its heartbeat interval 0.5 s. RKE2 uses the same code. | `pkg/etcd/etcd.go` | [`ETCD_FLAGS`] |
//! | ServiceLB writes the nodes' addresses into each status. | `pkg/cloudprovider/servicelb.go` | [`servicelb`] |
//! | `--disable servicelb` deletes its DaemonSets, and leaves the statuses and the finalizer. | `pkg/cloudprovider/cloudprovider.go` | [`servicelb`] is no longer called |
//! | Without `--node-ip`, each start takes the uplink's first IPv6 address. With `--flannel-iface`, it fails if that interface has two IPv4 addresses. | `pkg/util/net.go` | [`Options::node_addresses`] |
//! | Drop-in files extend the configuration, and a key that ends in `+` appends to a list. | `pkg/configfilearg/parser.go` | [`Options::read`] |
//! | kube-proxy's health port is on `::1` if the node's first address is IPv6, and otherwise on 127.0.0.1. | `pkg/daemons/agent/agent_linux.go` | [`start_kube_proxy`] |
//! | Each start turns IPv4 forwarding on. | `pkg/agent/syssetup/setup.go` | [`enable_forwarding`] |
//! | Stopping k3s ends its API server, and leaves the pods running. Uninstalling kills them with signal 9. | `install.sh` | [`Action`] |
//!
//! | Fact | File in rancher/rke2 | Imitation |
//! |---|---|---|
//! | Nodes join through port 9345 of a server. | `pkg/cli/defaults/defaults.go` | [`open_supervisor_port`] |
//! | Stopping RKE2 closes that port, and leaves the pods running. The API server is one of them. | `bundle/lib/systemd/system/rke2-server.service` | [`Action`] |
//!
//! Flannel, ServiceLB's forwarding pods and changes of etcd's membership are not imitated.

mod options;
pub(crate) mod servicelb;
mod shell;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::path::Path;

use anyhow::{Context, Result};

use super::kubeproxy::{self, ProxyMode};
use crate::host::Host;
use crate::process::Process;
use crate::wait::{self, TIMEOUT};

pub(crate) use options::{Options, Role};
pub(crate) use shell::{Action, Shell};

/// The timers of k3s's etcd. Its version also has pre-vote, which Debian's enables only on request.
pub(crate) const ETCD_FLAGS: [&str; 3] = ["--election-timeout=5000", "--heartbeat-interval=500", "--pre-vote=true"];
/// The directory whose files a server applies.
pub(crate) const MANIFESTS: &str = "/var/lib/rancher/k3s/server/manifests";

const SUPERVISOR_PORT: u16 = 9345;
const KUBE_PROXY_HEALTH_PORT: u16 = 10256;

/// Accepts connections at the port through which RKE2's nodes join, until the listener is dropped.
pub(crate) fn open_supervisor_port(node: &Host) -> Result<TcpListener> {
    node.in_namespace(|| Ok(TcpListener::bind((Ipv4Addr::UNSPECIFIED, SUPERVISOR_PORT))?))
}

/// A node that forwards ignores ICMP redirects. It also passes on the packets of a host that has followed one.
pub(crate) fn enable_forwarding(node: &Host) -> Result<()> {
    node.sysctl(&["net.ipv4.ip_forward=1"])
}

/// Starts kube-proxy as k3s does on a node with these addresses, and waits until it is healthy.
pub(crate) fn start_kube_proxy(node: &Host, addresses: &[IpAddr], kubeconfig: &Path) -> Result<Process> {
    let loopback = match addresses.first().context("the node has no address")? {
        IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::LOCALHOST),
        IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::LOCALHOST),
    };
    let flag = format!("--healthz-bind-address={loopback}");
    let process = kubeproxy::start_with_flags(ProxyMode::Iptables, node, Ipv4Addr::UNSPECIFIED, kubeconfig, &[&flag])?;

    let url = format!("http://{}/healthz", SocketAddr::new(loopback, KUBE_PROXY_HEALTH_PORT));
    wait::until(&format!("kube-proxy on {}", node.name()), TIMEOUT, || {
        process.alive()?;
        node.exec("curl", &["-fsS", "--max-time", "2", &url])
    })?;
    Ok(process)
}
