//! Hand-made tunnel packets, which show whose traffic the owner of an address accepts.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::time::Duration;

use anyhow::{Result, bail, ensure};

use super::TUNNEL_PORT;
use crate::cluster::Cluster;
use crate::host::Host;
use crate::lab::{Net, node_address};
use crate::parts::egress::{EgressFixture, server};
use crate::parts::pods::Pod;
use crate::parts::source_server::PORT;
use crate::scenarios::TIMEOUT;
use crate::scenarios::expect::neighbor_host;
use crate::wait;

/// The owner accepts a tunnelled packet from a node, but not from another host or a pod, nor for an unrelated pod.
pub(super) fn expect_only_nodes_may_forward(
    cluster: &mut Cluster,
    fixture: &EgressFixture,
    egress_pod: &Pod,
    bystander: &Pod,
) -> Result<()> {
    let neighbor = neighbor_host(&mut cluster.site)?;
    let node = cluster.site.node(3)?;
    let owner = cluster.site.node(2)?;
    let vip = Net::Data.v4(99);
    owner.ip(&format!("address add {vip}/32 dev {}", Net::Data.device()))?;

    // Discard the sources of earlier steps.
    let _earlier = fixture.source_server.take_sources();
    wait::holds("the server to receive nothing", Duration::from_millis(500), || {
        // Each pair is the host that sends the packet, and the pod that the packet claims to come from.
        for (from, pod) in [(&neighbor, egress_pod), (&bystander.host, egress_pod), (node, bystander)] {
            send_tunnelled(from, node_address(2), pod)?;
        }
        send_tunnelled(&bystander.host, vip.into(), egress_pod)?;
        let sources = fixture.source_server.take_sources();
        ensure!(sources.is_empty(), "the server received packets from {sources:?}");
        Ok(())
    })?;

    owner.ip(&format!("address del {vip}/32 dev {}", Net::Data.device()))?;
    wait::until("the same packet from a node to arrive", TIMEOUT, || {
        send_tunnelled(node, node_address(2), egress_pod)?;
        ensure!(fixture.source_server.take_sources() == [fixture.vips[0]].into(), "the packet has not arrived");
        Ok(())
    })
}

/// Sends a tunnel packet whose inner source address is the pod's.
fn send_tunnelled(from: &Host, to: IpAddr, pod: &Pod) -> Result<()> {
    let packet = tunnel_payload(pod.addresses[0], server()[0])?;
    from.in_namespace(|| {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        socket.send_to(&packet, (to, TUNNEL_PORT))?;
        Ok(())
    })
}

/// The checksum of an IPv4 header: the complement of the ones' complement sum of its 16-bit words (RFC 1071).
fn internet_checksum(header: &[u8]) -> Result<u16> {
    let (words, _) = header.as_chunks();
    let sum: u32 = words.iter().map(|word| u32::from(u16::from_be_bytes(*word))).sum();
    Ok(!u16::try_from((sum & 0xffff) + (sum >> 16))?)
}

/// A VXLAN-GPE payload with an empty UDP datagram for the server.
fn tunnel_payload(from: IpAddr, to: IpAddr) -> Result<Vec<u8>> {
    let (IpAddr::V4(from), IpAddr::V4(to)) = (from, to) else { bail!("{from} or {to} is not IPv4") };

    // Version, length of 28 bytes, TTL 64 and protocol UDP.
    let ip_fields = [0x45, 0, 0, 28, 0, 0, 0, 0, 64, 17];
    let addresses = [from.octets(), to.octets()].concat();
    let checksum = internet_checksum(&[&ip_fields[..], &addresses].concat())?;

    // The flags I and P, the next protocol IPv4, and VNI 118.
    let vxlan_header = [0x0c, 0, 0, 1, 0, 0, 118, 0];
    let ip_header = [&ip_fields[..], &checksum.to_be_bytes(), &addresses].concat();
    // Source port 12345, a length of 8 bytes, and no checksum.
    let udp_header = [&[0x30, 0x39][..], &PORT.to_be_bytes(), &[0, 8, 0, 0]].concat();
    Ok([&vxlan_header[..], &ip_header, &udp_header].concat())
}
