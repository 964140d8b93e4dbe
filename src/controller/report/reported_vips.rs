//! Finds the Nodes that report a VIP as their own address.
//!
//! Without `--node-ip`, a kubelet or k3s picks an address of the uplink, which may be one that vipcast has bound there.
//! The node's traffic then follows the VIP to other nodes.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::IpAddr;

use crate::findings::{NODE_REPORTS_VIP, from_message};
use crate::reconcile::ReservedBy;
use crate::reconcile::admission::ClusterReserved;
use vipcast_base::findings::{Findings, Kind, Severity};
use vipcast_base::message::Message;
use vipcast_integrations::kube::nodes::NodeAddresses;
use vipcast_runtime::publish;
use vipcast_runtime::publisher::Publisher;

/// Each Node with its first address of each IP family. A later one may be an ExternalIP that is a VIP on purpose.
pub(super) fn node_ips(nodes: &BTreeMap<String, Vec<IpAddr>>) -> impl Iterator<Item = (&String, IpAddr)> {
    nodes.iter().flat_map(|(node, addresses)| {
        let first_v4 = addresses.iter().find(|address| address.is_ipv4());
        let first_v6 = addresses.iter().find(|address| address.is_ipv6());
        first_v4.into_iter().chain(first_v6).map(move |address| (node, *address))
    })
}

pub(super) fn message(node: &str, vip: IpAddr) -> Message {
    Message::new(
        format!("Node {node} reports {vip} as its own address, but that is a virtual IP"),
        "set --node-ip on that node to its own addresses, and restart its kubelet, k3s or RKE2; on Talos, exclude the \
         VIPs in machine.kubelet.nodeIP.validSubnets and cluster.etcd.advertisedSubnets",
    )
}

/// Reports control-plane VIPs until the process exits. The diagnosis of Services covers their addresses.
pub(crate) async fn check_control_plane(
    mut nodes: publish::Receiver<NodeAddresses>,
    mut cluster: publish::Receiver<Option<ClusterReserved>>,
    mut publisher: Publisher,
) -> Infallible {
    loop {
        if let (Some(nodes), Some(cluster)) = (&*nodes.get_and_update(), &*cluster.get_and_update()) {
            publisher.set(control_plane_findings(nodes, cluster));
        }
        tokio::select! {
            Ok(()) = nodes.changed() => {}
            Ok(()) = cluster.changed() => {}
            else => std::future::pending().await,
        }
    }
}

fn control_plane_findings(nodes: &BTreeMap<String, Vec<IpAddr>>, cluster: &ClusterReserved) -> Findings {
    let mut findings = Findings::new();
    for (node, address) in node_ips(nodes) {
        if cluster.addresses.get(&address) == Some(&ReservedBy::ControlPlane) {
            let object = Kind::Node.named(node);
            findings.insert(from_message(Severity::Warning, NODE_REPORTS_VIP, object, &message(node, address)));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_address_of_each_family_counts() {
        let parse = |text: &str| text.parse::<IpAddr>().unwrap();
        let mut cluster = ClusterReserved::default();
        cluster.addresses.extend(["10.0.0.40", "fd00::40"].map(|text| (parse(text), ReservedBy::ControlPlane)));
        cluster.addresses.insert(parse("10.0.0.11"), ReservedBy::Node);
        for (second, expected) in [("fd00::11", 0), ("10.0.0.40", 0), ("fd00::40", 1)] {
            let nodes = [("n1".to_owned(), vec![parse("10.0.0.11"), parse(second)])].into();
            assert_eq!(control_plane_findings(&nodes, &cluster).len(), expected, "{second}");
        }
    }
}
