//! Opens and reads the raw sockets that carry ARP, NDP and DHCP on one link.
#![expect(unsafe_code, reason = "socket2 does not support sockaddr_ll; each block has a safety comment")]

use std::io::{self, Read as _};

use socket2::{Domain, Protocol, SockAddr, SockAddrStorage, SockFilter, Socket, Type};
use tokio::io::unix::AsyncFd;

use super::bpf::{ACCEPT, DROP, load_u8, load_u32, skip_if_above, skip_unless_equal};
use vipcast_wire::arp::Mac;
use vipcast_wire::ndp;

/// ETH_P_ARP.
pub(super) const ARP: u16 = 0x0806;
/// ETH_P_IPV6.
pub(super) const IPV6: u16 = 0x86dd;
/// Room for the requests of a router that resolves thousands of addresses at once.
const RESPONDER_BUFFER: usize = 4 << 20;
/// The maximum number of packets per read, so that a flood cannot starve other work.
const MAX_READ_BATCH: usize = 64;

/// A socket that sends ARP packets on a link, and receives those that pass `filter`.
pub(super) fn arp_socket(index: u32, filter: &[SockFilter]) -> io::Result<AsyncFd<Socket>> {
    packet_socket(Type::DGRAM, ARP, index, filter)
}

/// A socket for the requests that pass `filter` and that the kernel would accept on this link.
///
/// A packet socket also receives the frames of the link's VLANs, whether or not they have an interface, and in
/// promiscuous mode those for other hosts.
pub(super) fn responder_socket(
    kind: Type,
    ethertype: u16,
    index: u32,
    filter: Vec<SockFilter>,
) -> io::Result<AsyncFd<Socket>> {
    /// SKF_AD_PKTTYPE and SKF_AD_IFINDEX.
    const PACKET_TYPE: u32 = 0xffff_f000 + 4;
    const INTERFACE_INDEX: u32 = 0xffff_f000 + 8;

    // Each failed comparison jumps to the DROP with which `filter` ends.
    let length = u8::try_from(filter.len()).map_err(io::Error::other)?;
    let is_for_link = [
        load_u32(PACKET_TYPE),
        skip_if_above(libc::PACKET_MULTICAST.into(), length + 1),
        load_u32(INTERFACE_INDEX),
        skip_unless_equal(index, length - 1),
    ];
    let program: Vec<SockFilter> = is_for_link.into_iter().chain(filter).collect();
    let socket = packet_socket(kind, ethertype, index, &program)?;
    // With the default size, a neighbor may have to repeat its request.
    let _ = rustix::net::sockopt::set_socket_recv_buffer_size_force(&socket, RESPONDER_BUFFER);
    Ok(socket)
}

fn packet_socket(kind: Type, ethertype: u16, index: u32, filter: &[SockFilter]) -> io::Result<AsyncFd<Socket>> {
    let socket = Socket::new(Domain::PACKET, kind.nonblocking().cloexec(), None)?;
    // Attach the filter before binding, so that no unfiltered packet is queued.
    socket.attach_filter(filter)?;
    socket.bind(&link_address(ethertype, index, Mac::UNKNOWN))?;
    register(socket)
}

/// A socket that receives one type of NDP message on a link and sends with hop limit 255.
pub(super) fn ndp_socket(index: u32, icmp_type: u8) -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV6, Type::RAW.nonblocking().cloexec(), Some(Protocol::ICMPV6))?;
    socket.attach_filter(&ndp_filter(icmp_type))?;
    let name = rustix::net::netdevice::index_to_name(&socket, index)?;
    socket.bind_device(Some(name.as_bytes()))?;
    socket.set_multicast_hops_v6(ndp::HOP_LIMIT.into())?;
    socket.set_multicast_loop_v6(false)?;
    socket.set_unicast_hops_v6(ndp::HOP_LIMIT.into())?;
    Ok(socket)
}

/// Accepts messages of one type with hop limit 255, which no router has forwarded (RFC 4861 §7.1).
const fn ndp_filter(icmp_type: u8) -> [SockFilter; 6] {
    /// SKF_NET_OFF: counts from the IPv6 header, where the hop limit is the eighth octet.
    const HOP_LIMIT_OFFSET: u32 = 0xfff0_0000 + 7;
    const ICMP_TYPE_OFFSET: u32 = 0;
    // Each failed comparison jumps to DROP.
    [
        load_u8(HOP_LIMIT_OFFSET),
        skip_unless_equal(ndp::HOP_LIMIT as u32, 3),
        load_u8(ICMP_TYPE_OFFSET),
        skip_unless_equal(icmp_type as u32, 1),
        ACCEPT,
        DROP,
    ]
}

/// Registers a non-blocking socket with the tokio runtime, only for reading: a sent packet must wake no thread.
pub(super) fn register(socket: Socket) -> io::Result<AsyncFd<Socket>> {
    #[expect(deprecated, reason = "a Socket owns its descriptor; the replacement is an unsafe function")]
    AsyncFd::with_interest(socket, tokio::io::Interest::READABLE)
}

/// Waits for packets and returns a batch, each truncated to `length` bytes.
pub(super) async fn receive_batch(socket: &AsyncFd<Socket>, length: usize) -> io::Result<Vec<Vec<u8>>> {
    let mut ready = socket.readable().await?;
    let mut packets = Vec::new();
    while packets.len() < MAX_READ_BATCH {
        let mut bytes = vec![0; length];
        match ready.try_io(|socket| socket.get_ref().read(&mut bytes)) {
            Ok(length) => {
                bytes.truncate(length?);
                packets.push(bytes);
            }
            Err(_would_block) => break,
        }
    }
    Ok(packets)
}

/// The packet socket address for an EtherType, link and destination.
pub(super) fn link_address(ethertype: u16, index: u32, to: Mac) -> SockAddr {
    let [a, b, c, d, e, f] = to.0;
    let address = libc::sockaddr_ll {
        sll_family: libc::AF_PACKET as libc::c_ushort,
        sll_protocol: ethertype.to_be(),
        sll_ifindex: libc::c_int::try_from(index).unwrap_or_default(),
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 6,
        sll_addr: [a, b, c, d, e, f, 0, 0],
    };
    let mut storage = SockAddrStorage::zeroed();
    // SAFETY: `sockaddr_ll` is one of the platform's socket addresses.
    *unsafe { storage.view_as::<libc::sockaddr_ll>() } = address;
    let length = size_of::<libc::sockaddr_ll>() as libc::socklen_t;
    // SAFETY: the storage holds a `sockaddr_ll`, which is as long as `length` says.
    unsafe { SockAddr::new(storage, length) }
}
