//! Hand-made tunnel packets, which show whose traffic the owner of an address accepts.
//!
//! The tunnel has no authentication, and whoever gets a packet through it sends from the Service's address. The nodes
//! therefore filter it by the outer and the inner addresses.

use std::net::{IpAddr, SocketAddrV4};
use std::time::Duration;

use anyhow::{Result, bail, ensure};

use super::fixture::{OWNER, REMOTE_NODE, TUNNEL_PORT};
use crate::cluster::Cluster;
use crate::expect::{NetworkChange, neighbor_host};
use crate::host::Host;
use crate::lab::{Net, node_address};
use crate::parts::egress::{EgressFixture, server};
use crate::parts::pods::Pod;
use crate::parts::source_server::PORT;
use crate::parts::tunnel;
use crate::wait::{self, TIMEOUT};

/// How long forged packets are sent. None may arrive.
const OBSERVATION: Duration = Duration::from_millis(500);
/// The host number of an address that the owner has besides its Node's, such as another Service's VIP.
const SECONDARY_HOST: u8 = 99;

/// The owner accepts a tunnelled packet from a node, but not from another host or a pod, nor for an unrelated pod.
///
/// Both pods run on [`REMOTE_NODE`], and only `egress_pod` belongs to the Service.
pub(super) fn expect_only_nodes_may_forward(
    cluster: &mut Cluster,
    fixture: &EgressFixture,
    egress_pod: &Pod,
    bystander: &Pod,
) -> Result<()> {
    let neighbor = neighbor_host(&mut cluster.site)?;
    let forwarder = cluster.site.node(REMOTE_NODE)?;
    let owner = cluster.site.node(OWNER)?;
    let owner_ip = node_address(OWNER);
    let secondary_ip = IpAddr::V4(Net::Data.v4(SECONDARY_HOST));
    let secondary_binding = NetworkChange::address(owner, &format!("{secondary_ip}/32"), Net::Data.device())?;

    // Discard the sources of earlier steps.
    let _earlier_sources = fixture.source_server.take_sources();
    wait::holds("the server to receive nothing", OBSERVATION, || {
        // The outer source is not the address of a Node.
        send_tunnelled(&neighbor, owner_ip, egress_pod)?;
        // Masquerading would give a pod's packet the address of its node, so that node must not forward it.
        send_tunnelled(&bystander.host, owner_ip, egress_pod)?;
        // The sender is a node, but the inner source is not a pod of the Service.
        send_tunnelled(forwarder, owner_ip, bystander)?;
        // The pod's node drops only packets to Nodes' addresses, so the owner must close the tunnel at any other.
        send_tunnelled(&bystander.host, secondary_ip, egress_pod)?;

        let sources = fixture.source_server.take_sources();
        ensure!(sources.is_empty(), "the server received packets from {sources:?}");
        Ok(())
    })?;
    secondary_binding.revert()?;

    // A legitimate sender gets through, so the packets above were not dropped for being malformed.
    let [vip4, _] = fixture.vips;
    wait::until("the same packet from a node to arrive", TIMEOUT, || {
        send_tunnelled(forwarder, owner_ip, egress_pod)?;
        let sources = fixture.source_server.take_sources();
        ensure!(sources == [vip4].into(), "the packet has not arrived");
        Ok(())
    })
}

/// Sends a tunnel packet to `tunnel_ip`. It contains an empty UDP datagram from `inner_source` to the server.
fn send_tunnelled(sender: &Host, tunnel_ip: IpAddr, inner_source: &Pod) -> Result<()> {
    let ([IpAddr::V4(pod_ip), _], [IpAddr::V4(server_ip), _]) = (inner_source.addresses, server()) else {
        bail!("the first address of the pod or of the server is not IPv4");
    };
    tunnel::send(sender, (tunnel_ip, TUNNEL_PORT).into(), pod_ip, SocketAddrV4::new(server_ip, PORT))
}
