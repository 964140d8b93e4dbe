//! Hand-made packets for the VXLAN-GPE tunnels of the lab's nodes.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, UdpSocket};
use std::time::Duration;

use anyhow::{Result, ensure};

use super::probe::internet_checksum;
use crate::host::Host;
use crate::lab::{CLIENT_HOST, Lab, Net, node_ipv4};
use crate::wait;

/// How long a packet gets to arrive.
const OBSERVATION: Duration = Duration::from_millis(300);

/// Sends a packet to `tunnel`. It contains an empty UDP datagram from `from` to `to`.
pub(crate) fn send(sender: &Host, tunnel: SocketAddr, from: Ipv4Addr, to: SocketAddrV4) -> Result<()> {
    let payload = [vxlan_gpe_header(), ipv4_header(from, *to.ip()), empty_udp_datagram(to.port())].concat();
    sender.in_namespace(|| {
        UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?.send_to(&payload, tunnel)?;
        Ok(())
    })
}

/// Whether the lab's client, which is no Node, reaches a listener on a node through the tunnel on `port`.
pub(crate) fn is_open(lab: &Lab, node: &Host, number: u8, port: u16) -> Result<bool> {
    let address = node_ipv4(number);
    let listener = node.in_namespace(|| Ok(UdpSocket::bind((address, 0))?))?;
    listener.set_read_timeout(Some(OBSERVATION))?;
    let target = SocketAddrV4::new(address, listener.local_addr()?.port());
    send(&lab.client, (address, port).into(), Net::Client.v4(CLIENT_HOST), target)?;
    Ok(listener.recv(&mut [0]).is_ok())
}

/// Checks that a tunnel without nftables rules is closed. It then removes the tc filter, to show that this closed it.
pub(crate) fn expect_closed_by_filter(lab: &Lab, node: &Host, number: u8, interface: &str, port: u16) -> Result<()> {
    ensure!(!is_open(lab, node, number, port)?, "{interface} on n{number} is open without its rules");
    node.exec("tc", &["qdisc", "del", "dev", interface, "clsact"])?;
    wait::until("a packet to pass without the filter", Duration::from_secs(10), || {
        ensure!(is_open(lab, node, number, port)?, "it has not arrived");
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

/// A datagram to `port` that consists of its header.
fn empty_udp_datagram(port: u16) -> Vec<u8> {
    /// Any port will do, because nobody waits for the reply.
    const SOURCE_PORT: u16 = 12345;
    const LENGTH: u16 = 8;
    const NO_CHECKSUM: u16 = 0;

    [SOURCE_PORT, port, LENGTH, NO_CHECKSUM].map(u16::to_be_bytes).concat()
}
