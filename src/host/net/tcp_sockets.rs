//! Lists the TCP sockets of all processes in this network namespace, and reports those that close (sock_diag).

use std::io;
use std::net::SocketAddr;

use netlink_packet_sock_diag::inet::{ExtensionFlags, InetRequest, InetResponseHeader, SocketId, StateFlags};
use netlink_packet_sock_diag::{
    AF_INET, AF_INET6, IPPROTO_TCP, SockDiagMessage, TCP_ESTABLISHED, TCP_FIN_WAIT1, TCP_FIN_WAIT2, TCP_SYN_SENT,
};
use rtnetlink::packet_core::{Emitable as _, NetlinkBuffer, NlasIterator, Parseable as _};
use rtnetlink::sys::protocols::NETLINK_SOCK_DIAG;
use rtnetlink::sys::{AsyncSocket as _, AsyncSocketExt as _, TokioSocket};
use socket2::SockRef;

use super::bpf::{ACCEPT, DROP, load_u16, skip_unless_equal};
use super::netlink::Socket;

/// The attributes INET_DIAG_INFO, INET_DIAG_SKMEMINFO and INET_DIAG_CGROUP_ID.
const INFO: u16 = 2;
const MEMORY: u16 = 7;
const CGROUP_ID: u16 = 21;
/// The offset of `tcpi_data_segs_out` in `struct tcp_info` (Linux 4.6).
const DATA_SEGMENTS_OUT_OFFSET: usize = 156;
/// The offset of SK_MEMINFO_SNDBUF in the attribute [`MEMORY`].
const SEND_BUFFER_OFFSET: usize = 12;
/// The multicast groups SKNLGRP_INET_TCP_DESTROY and SKNLGRP_INET6_TCP_DESTROY, as a bit mask.
const DESTROY_GROUPS: u32 = 0b101;
/// The offset of `idiag_dport` in a netlink message.
const REMOTE_PORT_OFFSET: u32 = 22;
/// INET_DIAG_NOCOOKIE, which matches any socket.
const ANY_COOKIE: [u8; 8] = [0xff; 8];

/// A TCP socket. IPv4-mapped addresses are given as IPv4.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TcpSocket {
    pub local: SocketAddr,
    pub remote: SocketAddr,
    /// The index of the interface that the socket is bound to, or 0.
    pub interface: u32,
    pub state: TcpState,
    /// 0 if no process has the socket open.
    pub inode: u32,
    /// The cgroup of the process that created the socket (Linux 5.8).
    pub cgroup: Option<u64>,
    /// The size of its send buffer. [`ClosedSockets`] does not report this.
    pub send_buffer: Option<u32>,
    /// Whether any payload was sent. Only [`ClosedSockets`] reports this; a listed socket has `false`.
    pub has_sent_data: bool,
}

impl TcpSocket {
    /// Looks the connection up again, which unlike [`list`] walks no table. `None` if it is gone or the lookup fails.
    pub fn current_state(&self) -> Option<TcpState> {
        let socket_id = SocketId {
            source_port: self.local.port(),
            destination_port: self.remote.port(),
            source_address: self.local.ip(),
            destination_address: self.remote.ip(),
            interface_id: self.interface,
            cookie: ANY_COOKIE,
        };
        let family = if self.local.is_ipv4() { AF_INET } else { AF_INET6 };
        let extensions = ExtensionFlags::empty();
        let request = InetRequest { family, protocol: IPPROTO_TCP, extensions, states: StateFlags::all(), socket_id };

        let mut netlink = Socket::open(NETLINK_SOCK_DIAG).ok()?;
        let header: InetResponseHeader = netlink.get(SockDiagMessage::InetRequest(request)).ok()??;
        Some(TcpState::of(&header))
    }
}

/// The state of a [`TcpSocket`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TcpState {
    Connecting,
    Established,
    /// This end has closed the connection, and the other has not.
    FinWait,
    /// Listening, closed, or closed by the other end.
    Other,
}

impl TcpState {
    const fn of(header: &InetResponseHeader) -> Self {
        match header.state {
            TCP_SYN_SENT => Self::Connecting,
            TCP_ESTABLISHED => Self::Established,
            TCP_FIN_WAIT1 | TCP_FIN_WAIT2 => Self::FinWait,
            _ => Self::Other,
        }
    }
}

/// Which sockets to list. The kernel applies the filter.
#[derive(Clone, Copy, Debug)]
pub enum Selector {
    ListeningOn(u16),
    /// The connections with this local port.
    LocalPort(u16),
    /// The connections with this remote port.
    RemotePort(u16),
}

/// The states of a connection whose peer may still be waiting for data.
pub(super) fn connection_states() -> StateFlags {
    !(StateFlags::LISTEN | StateFlags::SYN_RECV | StateFlags::TIME_WAIT | StateFlags::CLOSE)
}

/// Lists sockets of both families. Blocks while the kernel walks its socket table.
pub fn list(selector: Selector) -> io::Result<Vec<TcpSocket>> {
    // A port of zero matches any.
    let (states, source_port, destination_port) = match selector {
        Selector::ListeningOn(port) => (StateFlags::LISTEN, port, 0),
        Selector::LocalPort(port) => (connection_states(), port, 0),
        Selector::RemotePort(port) => (connection_states(), 0, port),
    };
    let mut netlink = Socket::open(NETLINK_SOCK_DIAG)?;
    let mut sockets = Vec::new();
    for (family, any) in [(AF_INET, SocketId::new_v4()), (AF_INET6, SocketId::new_v6())] {
        let socket_id = SocketId { source_port, destination_port, ..any };
        let extensions = ExtensionFlags::SKMEMINFO;
        let request = InetRequest { family, protocol: IPPROTO_TCP, extensions, states: states.clone(), socket_id };
        sockets.extend(netlink.dump(SockDiagMessage::InetRequest(request), parse)?);
    }
    Ok(sockets)
}

/// A subscription to closed connections. While it exists, the kernel does extra work for each socket that it frees.
pub struct ClosedSockets(TokioSocket);

impl ClosedSockets {
    /// Subscribes to the connections with this remote port. Must be called inside a tokio runtime.
    pub fn to_port(port: u16) -> io::Result<Self> {
        let mut subscription = TokioSocket::new(NETLINK_SOCK_DIAG)?;
        let socket = subscription.socket_mut();
        SockRef::from(&*socket).attach_filter(&[
            load_u16(REMOTE_PORT_OFFSET),
            skip_unless_equal(port.into(), 1),
            ACCEPT,
            DROP,
        ])?;
        // An overflow then loses notifications instead of failing the next read.
        socket.set_no_enobufs(true)?;
        socket.bind(&rtnetlink::sys::SocketAddr::new(0, DESTROY_GROUPS))?;
        Ok(Self(subscription))
    }

    /// Waits for the next closed connection.
    pub async fn next(&self) -> io::Result<TcpSocket> {
        loop {
            let (datagram, _) = self.0.recv_from_full().await?;
            let message = NetlinkBuffer::new_checked(datagram.as_slice());
            if let Some(socket) = message.ok().and_then(|message| parse(message.payload())) {
                return Ok(socket);
            }
        }
    }
}

fn parse(payload: &[u8]) -> Option<TcpSocket> {
    let header = InetResponseHeader::parse(payload).ok()?;
    let id = &header.socket_id;
    let mut socket = TcpSocket {
        local: SocketAddr::new(id.source_address.to_canonical(), id.source_port),
        remote: SocketAddr::new(id.destination_address.to_canonical(), id.destination_port),
        interface: id.interface_id,
        state: TcpState::of(&header),
        inode: header.inode,
        cgroup: None,
        send_buffer: None,
        has_sent_data: false,
    };

    let attributes = payload.get(header.buffer_len()..)?;
    for attribute in NlasIterator::new(attributes).map_while(Result::ok) {
        match attribute.kind() {
            CGROUP_ID => socket.cgroup = attribute.value().try_into().ok().map(u64::from_ne_bytes),
            MEMORY => socket.send_buffer = read_field(attribute.value(), SEND_BUFFER_OFFSET),
            INFO => {
                let segments = read_field(attribute.value(), DATA_SEGMENTS_OUT_OFFSET);
                socket.has_sent_data = segments.is_some_and(|count| count > 0);
            }
            _ => {}
        }
    }
    Some(socket)
}

/// Reads a field of a kernel structure. Returns `None` if this kernel's version of it is too short.
fn read_field(structure: &[u8], offset: usize) -> Option<u32> {
    let field = structure.get(offset..)?.first_chunk()?;
    Some(u32::from_ne_bytes(*field))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::net::{TcpListener, TcpStream};
    use std::time::Duration;

    use super::*;

    #[test]
    fn sockets_are_selected_by_port_in_both_families() {
        for address in ["127.0.0.1", "::ffff:127.0.0.1", "::1"] {
            let listener = TcpListener::bind((address, 0)).unwrap();
            let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let _accepted = listener.accept().unwrap();
            let canonical = |end: SocketAddr| SocketAddr::new(end.ip().to_canonical(), end.port());
            let [from, to] = [client.local_addr(), client.peer_addr()].map(|end| canonical(end.unwrap()));
            let listed = |selector| -> Vec<_> {
                let ours =
                    list(selector).unwrap().into_iter().filter(|socket| socket.local == to || socket.remote == to);
                ours.map(|socket| (socket.local, socket.state)).collect()
            };
            assert_eq!(listed(Selector::ListeningOn(to.port())), [(to, TcpState::Other)]);
            assert_eq!(listed(Selector::LocalPort(to.port())), [(to, TcpState::Established)]);
            assert_eq!(listed(Selector::RemotePort(to.port())), [(from, TcpState::Established)]);
        }
    }

    #[tokio::test]
    async fn a_closed_connection_is_reported_with_whether_it_sent_data() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let closed = ClosedSockets::to_port(server.port()).unwrap();
        for payload in [&b""[..], b"OPEN"] {
            let mut client = TcpStream::connect(server).unwrap();
            let local = client.local_addr().unwrap();
            client.write_all(payload).unwrap();
            drop(listener.accept().unwrap());
            drop(client);
            let socket = tokio::time::timeout(Duration::from_secs(30), closed.next()).await.unwrap().unwrap();
            assert_eq!((socket.local, socket.remote, socket.has_sent_data), (local, server, !payload.is_empty()));
        }
    }
}
