//! Lists the other nodes for the status page, if no election reports them.

use std::net::{IpAddr, SocketAddr};

use vipcast_base::vip::{Condition, NodeHealth};
use vipcast_integrations::kube::nodes::NodeAddresses;
use vipcast_ownership::status_page::status_page_at;
use vipcast_ownership_core::election::OtherNode;
use vipcast_runtime::publish;
use vipcast_settings::Config;

/// The other nodes with their status page URLs, assuming that they use the same port as this node.
pub(crate) fn watch_neighbours(
    config: &Config,
    mut nodes: publish::Receiver<NodeAddresses>,
) -> publish::Receiver<Vec<OtherNode>> {
    let (neighbours, neighbours_rx) = publish::channel(Vec::new());
    let own_name = config.node_name.clone();
    // A page that listens on loopback cannot be linked from another node.
    let port = config.http.filter(|http| !http.ip().is_loopback()).map(|http| http.port());
    tokio::spawn(async move {
        while nodes.changed().await.is_ok() {
            let all_nodes = Option::clone(&nodes.get_and_update()).unwrap_or_default();
            let others = all_nodes.into_iter().filter(|(node, _)| *node != own_name);
            neighbours.set(others.map(|(node, addresses)| neighbour(node, &addresses, port)).collect());
        }
    });
    neighbours_rx
}

/// A node whose health is unknown. `port` is that of its status page.
fn neighbour(node: String, addresses: &[IpAddr], port: Option<u16>) -> OtherNode {
    let reason = "leader election is disabled; see the node's status page".to_owned();
    let condition = Condition { health: NodeHealth::Unknown, reason, ..Condition::default() };
    let page = addresses.first().zip(port).map(|(ip, port)| status_page_at(SocketAddr::new(*ip, port)));
    OtherNode { node, condition, page }
}
