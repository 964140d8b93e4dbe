//! The hosts and links of the scenario, as drawn in the parent module.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::Result;

use crate::cluster::Cluster;
use crate::expect::{NetworkChange, register_node};
use crate::host::Host;
use crate::lab::{Lab, management_address};
use crate::parts::router::RouterKind;
use crate::parts::tcp_traffic;
use crate::process::Process;
use crate::support::services::start_kube_proxy;

/// n1's interface on the second network.
pub(super) const LAN: &str = "lan1";

// The numbers of the networks, for `addresses`.
/// The second network, between the gateway and n1. The VIPs are on it.
pub(super) const VIP_NET: u8 = 81;
/// Between the gateway and the remote client.
pub(super) const REMOTE_NET: u8 = 82;
/// Between n1 and its pod.
pub(super) const POD_NET: u8 = 83;
/// The pods of another node, which n1 reaches through the gateway.
pub(super) const OTHER_POD_NET: u8 = 84;

/// The host numbers of the two ends of each network: a router, and the host behind it.
pub(super) const ROUTER_HOST: u8 = 1;
pub(super) const END_HOST: u8 = 2;

/// `10.NET.0.HOST` and `fd00:NET::HOST`.
pub(super) fn addresses(net: u8, host: u8) -> [IpAddr; 2] {
    [Ipv4Addr::new(10, net, 0, host).into(), Ipv6Addr::new(0xfd00, net.into(), 0, 0, 0, 0, 0, host.into()).into()]
}

/// The hosts, and what runs on them besides vipcast. The fields with an underscore only keep things alive.
pub(super) struct Fixture {
    _processes: Vec<Process>,
    _links: [NetworkChange; 2],
    pub(super) node: Host,
    pub(super) gateway: Host,
    pub(super) remote: Host,
    _pod: Host,
}

impl Fixture {
    pub(super) fn new(cluster: &mut Cluster) -> Result<Self> {
        let default_router = cluster.site.router_host(RouterKind::Bird)?;
        let lab = &cluster.site.lab;
        let node = cluster.site.node(1)?.clone();
        let gateway = lab.forwarding_host("gateway", &[])?;
        let remote = lab.host("remote", &[])?;
        let pod = lab.host("pod", &[])?;

        connect(lab, &gateway, &node, LAN, VIP_NET)?;
        connect(lab, &gateway, &remote, "wan0", REMOTE_NET)?;
        connect(lab, &node, &pod, "pod0", POD_NET)?;

        // n1 outlives the scenario, so its new links must be deleted.
        let links = [delete_on_drop(&node, LAN)?, delete_on_drop(&node, "pod0")?];
        for (host, net) in [(&remote, REMOTE_NET), (&pod, POD_NET)] {
            for via in &addresses(net, ROUTER_HOST) {
                host.ip(&format!("route add default via {via}"))?;
            }
        }

        // The gateway also stands for another node whose pods are routed over the second network.
        for (backend, via) in addresses(OTHER_POD_NET, ROUTER_HOST).into_iter().zip(addresses(VIP_NET, ROUTER_HOST)) {
            gateway.ip(&format!("address add {backend} dev lo"))?;
            node.ip(&format!("route add {backend} via {via}"))?;
        }

        // Each server answers with a name that shows which backend a connection has reached.
        let mut processes = Vec::new();
        for (host, name) in [(&node, "host"), (&pod, "pod"), (&gateway, "hairpin"), (&default_router, "default")] {
            processes.push(tcp_traffic::serve(host, name)?);
        }

        let address = management_address(1);
        register_node(&cluster.api(1)?, "n1", address.into())?;
        processes.push(start_kube_proxy(cluster, 1)?);
        Ok(Self { _processes: processes, _links: links, node, gateway, remote, _pod: pod })
    }
}

/// Returns a guard that deletes the device. It is already up, so the guard's first command does nothing.
fn delete_on_drop(host: &Host, device: &str) -> Result<NetworkChange> {
    NetworkChange::ip(host, &format!("link set {device} up"), &format!("link del {device}"))
}

/// Cables a host to its router on network `net`, with strict `rp_filter` at both ends.
fn connect(lab: &Lab, router: &Host, host: &Host, device: &str, net: u8) -> Result<()> {
    lab.cable(router, host, device)?;
    for (end, number) in [(router, ROUTER_HOST), (host, END_HOST)] {
        let [ipv4, ipv6] = addresses(net, number);
        end.ip(&format!("address add {ipv4}/24 dev {device}"))?;
        end.ip(&format!("address add {ipv6}/64 dev {device} nodad"))?;
        end.sysctl(&[&format!("net.ipv4.conf.{device}.rp_filter=1")])?;
    }
    Ok(())
}
