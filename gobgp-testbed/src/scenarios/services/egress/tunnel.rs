//! Hand-made tunnel packets, which show whose traffic the owner of an address accepts.
//!
//! The tunnel has no authentication, and whoever gets a packet through it sends from the Service's address. The nodes
//! therefore filter it by the outer and the inner addresses.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::time::Duration;

use anyhow::{Result, bail, ensure};

use super::{OWNER, REMOTE_NODE, TUNNEL_PORT};
use crate::cluster::Cluster;
use crate::host::Host;
use crate::lab::{Net, node_address};
use crate::parts::egress::{EgressFixture, server};
use crate::parts::pods::Pod;
use crate::parts::probe::internet_checksum;
use crate::parts::source_server::PORT;
use crate::scenarios::TIMEOUT;
use crate::scenarios::expect::{NetworkChange, neighbor_host};
use crate::wait;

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
    let payload = [vxlan_gpe_header(), ipv4_header(pod_ip, server_ip), empty_udp_datagram()].concat();
    sender.in_namespace(|| {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        socket.send_to(&payload, (tunnel_ip, TUNNEL_PORT))?;
        Ok(())
    })
}

/// The tunnel's header for an IPv4 packet.
fn vxlan_gpe_header() -> Vec<u8> {
    /// The VNI and the next protocol are present.
    const FLAGS: u8 = 0x0c;
    const NEXT_PROTOCOL_IPV4: u8 = 1;
    /// The network identifier that vipcast's routes into the tunnel set.
    const VNI: u32 = 118;

    let [_, vni_high, vni_middle, vni_low] = VNI.to_be_bytes();
    vec![FLAGS, 0, 0, NEXT_PROTOCOL_IPV4, vni_high, vni_middle, vni_low, 0]
}

/// The IPv4 header for [`empty_udp_datagram`].
fn ipv4_header(source: Ipv4Addr, destination: Ipv4Addr) -> Vec<u8> {
    /// Version 4, and a header of five 32-bit words.
    const VERSION_AND_LENGTH: u8 = 0x45;
    /// This header and that of UDP.
    const TOTAL_LENGTH: u8 = 28;
    const TTL: u8 = 64;
    const PROTOCOL_UDP: u8 = 17;

    // The type of service, the identification and the fragment offset are zero.
    let fields = [VERSION_AND_LENGTH, 0, 0, TOTAL_LENGTH, 0, 0, 0, 0, TTL, PROTOCOL_UDP];
    let addresses = [source.octets(), destination.octets()].concat();
    let checksum = internet_checksum(&[&fields[..], &addresses].concat());
    [&fields[..], &checksum, &addresses].concat()
}

/// A datagram to the server's port that consists of its header.
fn empty_udp_datagram() -> Vec<u8> {
    /// Any port will do, because nobody waits for the reply.
    const SOURCE_PORT: u16 = 12345;
    const LENGTH: u16 = 8;
    const NO_CHECKSUM: u16 = 0;

    [SOURCE_PORT, PORT, LENGTH, NO_CHECKSUM].map(u16::to_be_bytes).concat()
}
