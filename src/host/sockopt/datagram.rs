//! Receives datagrams with their TTL or hop limit, which arrives in a control message (ip(7), ipv6(7)).

use std::io;
use std::mem::MaybeUninit;
use std::net::SocketAddr;

use socket2::{MaybeUninitSlice, MsgHdrMut, SockAddr, Socket};

use vipcast_base::ip_version::IpVersion;

/// The number of leading octets kept from each datagram.
pub(crate) const MAX_LENGTH: usize = 64;

/// The size of the control message buffer. The expected message holds one int.
const CONTROL_LENGTH: usize = 64;

/// A received datagram.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Datagram {
    pub bytes: [u8; MAX_LENGTH],
    /// How much of `bytes` is valid.
    length: usize,
    /// The source address.
    pub from: SocketAddr,
    /// The received TTL or hop limit, if the kernel reported it.
    pub hops: Option<u8>,
}

impl Datagram {
    /// The payload, truncated to [`MAX_LENGTH`] octets.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        self.bytes.get(..self.length).unwrap_or_default()
    }
}

/// Enables reporting of the received TTL (IPv4) or hop limit (IPv6).
///
/// # Errors
/// Returns the error from `setsockopt`.
pub fn enable_hop_limit(socket: &Socket, version: IpVersion) -> io::Result<()> {
    match version {
        IpVersion::V4 => super::set(socket, libc::IPPROTO_IP, libc::IP_RECVTTL, &libc::c_int::from(true)),
        IpVersion::V6 => socket.set_recv_hoplimit_v6(true),
    }
}

/// Receives a datagram from a non-blocking socket of the given address family.
///
/// # Errors
/// Returns the OS error, which is `WouldBlock` if no datagram is queued.
pub fn receive(socket: &Socket, version: IpVersion) -> io::Result<Datagram> {
    let mut bytes = [MaybeUninit::new(0_u8); MAX_LENGTH];
    let mut control = [MaybeUninit::new(0_u8); CONTROL_LENGTH];
    // A placeholder of the socket's family has the right length for the source address.
    let mut from = SockAddr::from(SocketAddr::new(version.unspecified(), 0));

    let mut buffers = [MaybeUninitSlice::new(&mut bytes)];
    let mut message = MsgHdrMut::new().with_addr(&mut from).with_buffers(&mut buffers).with_control(&mut control);
    let length = socket.recvmsg(&mut message, 0)?;
    let control_length = message.control_len();
    let from = from.as_socket().ok_or_else(|| io::Error::other("a datagram without a sender"))?;

    // SAFETY: the array was fully initialised on creation, and the kernel only overwrites its elements.
    let control = control.map(|octet| unsafe { octet.assume_init() });
    // SAFETY: as above.
    let bytes = bytes.map(|octet| unsafe { octet.assume_init() });
    let hops = parse_hop_limit(control.get(..control_length).unwrap_or_default());
    Ok(Datagram { bytes, length: length.min(MAX_LENGTH), from, hops })
}

/// The TTL or hop limit among control messages. Each is a `struct cmsghdr` (its length, a level, a type), its data,
/// and padding up to the next multiple of a word (`CMSG_NXTHDR` of cmsg(3)).
fn parse_hop_limit(mut control: &[u8]) -> Option<u8> {
    const WORD: usize = size_of::<usize>();
    const INT: usize = size_of::<libc::c_int>();
    const HEADER_LENGTH: usize = (WORD + 2 * INT).next_multiple_of(WORD);
    loop {
        let (length, rest) = control.split_first_chunk::<WORD>()?;
        let length = usize::from_ne_bytes(*length);
        let (level, rest) = rest.split_first_chunk::<INT>()?;
        let (kind, _) = rest.split_first_chunk::<INT>()?;
        let is_hop_limit = matches!(
            (libc::c_int::from_ne_bytes(*level), libc::c_int::from_ne_bytes(*kind)),
            (libc::IPPROTO_IP, libc::IP_TTL) | (libc::IPPROTO_IPV6, libc::IPV6_HOPLIMIT)
        );
        if is_hop_limit {
            let value = control.get(HEADER_LENGTH..)?.first_chunk::<INT>()?;
            return u8::try_from(libc::c_int::from_ne_bytes(*value)).ok();
        }
        // Advance by at least a header, so that an invalid length cannot cause an infinite loop.
        control = control.get(length.max(HEADER_LENGTH).next_multiple_of(WORD)..)?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The length, the level and the type.
    const HEADER_LENGTH: usize = size_of::<usize>() + 2 * size_of::<libc::c_int>();

    fn message(level: libc::c_int, kind: libc::c_int, data: &[u8]) -> Vec<u8> {
        let mut bytes = (HEADER_LENGTH + data.len()).to_ne_bytes().to_vec();
        bytes.extend(level.to_ne_bytes());
        bytes.extend(kind.to_ne_bytes());
        bytes.extend(data);
        bytes.resize(bytes.len().next_multiple_of(size_of::<usize>()), 0);
        bytes
    }

    #[test]
    fn the_hop_limit_is_found_in_any_control_message() {
        let other = message(libc::SOL_SOCKET, libc::SO_TIMESTAMP, &[1; 16]);
        let ttl = message(libc::IPPROTO_IP, libc::IP_TTL, &255_i32.to_ne_bytes());
        let limit = message(libc::IPPROTO_IPV6, libc::IPV6_HOPLIMIT, &64_i32.to_ne_bytes());
        assert_eq!(parse_hop_limit(&ttl), Some(255));
        assert_eq!(parse_hop_limit(&[other.clone(), limit].concat()), Some(64));
        assert_eq!(parse_hop_limit(&other), None);
        assert_eq!(parse_hop_limit(&[]), None);
        let truncated_ttl = &ttl[..=HEADER_LENGTH];
        assert_eq!(parse_hop_limit(truncated_ttl), None);
        assert_eq!(parse_hop_limit(&[0; 64]), None);
    }

    #[test]
    fn a_datagram_comes_with_its_sender_and_its_hops() {
        for (address, version) in [("127.0.0.1:0", IpVersion::V4), ("[::1]:0", IpVersion::V6)] {
            let socket = Socket::from(std::net::UdpSocket::bind(address).unwrap());
            socket.set_nonblocking(true).unwrap();
            enable_hop_limit(&socket, version).unwrap();
            let sender = Socket::from(std::net::UdpSocket::bind(address).unwrap());
            if version == IpVersion::V4 {
                sender.set_ttl_v4(254).unwrap();
            } else {
                sender.set_unicast_hops_v6(254).unwrap();
            }
            assert_eq!(receive(&socket, version).map_err(|e| e.kind()), Err(io::ErrorKind::WouldBlock));
            sender.send_to(&[7; 100], &socket.local_addr().unwrap()).unwrap();
            let from = sender.local_addr().unwrap().as_socket().unwrap();
            let expected = Datagram { bytes: [7; MAX_LENGTH], length: MAX_LENGTH, from, hops: Some(254) };
            assert_eq!(receive(&socket, version).unwrap(), expected);
        }
    }
}
