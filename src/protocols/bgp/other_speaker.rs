//! Finds other BGP speakers on this node that use the same pair of addresses as a session.
//!
//! A router accepts one session per neighbor address. If that session has Graceful Restart, as Calico's do, a mere TCP
//! connection from the address ends it (RFC 4724 §5). The search must therefore come before any connection.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::{fs, io};

use socket2::SockRef;

use vipcast_host::net::tcp_sockets::{ClosedSockets, Selector, TcpSocket, TcpState, list};

macro_rules! remedy {
    () => {
        "give vipcast a second address of the node with --sourceIP, or peer with the other speaker at 127.0.0.1"
    };
}

/// How to resolve a conflict.
pub const REMEDY: &str = remedy!();

/// The remedy for Cease, Connection Collision Resolution. FRR 8.4 can send it for minutes without any other speaker.
pub(super) const COLLISION_REMEDY: &str = concat!(
    "if that persists with FRR after a reset of the session, run `clear bgp *` there, which resets all its sessions; \
     if the session is another BGP speaker's, ",
    remedy!()
);

/// The send buffer by which the connection of `vipcast check` is recognized. The kernel shows the size to every process,
/// and setting it needs no privilege. It never chooses this one by itself.
const PROBE_SEND_BUFFER: u32 = 10_006;

/// Marks a connection as a probe, so that the daemon on this node does not take it for another speaker's.
pub(super) fn mark_as_probe(socket: &SockRef<'_>) -> io::Result<()> {
    // The kernel doubles the value.
    socket.set_send_buffer_size(PROBE_SEND_BUFFER as usize / 2)
}

/// The local and remote address of a session. The local port is not meaningful.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Endpoints {
    pub(super) local: SocketAddr,
    pub(super) remote: SocketAddr,
}

/// Another process's connection with the router.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OtherSpeaker {
    /// The inode of its socket.
    inode: u32,
    /// False while it is still connecting.
    pub(super) is_connected: bool,
    /// Whether it also listens for sessions, as BIRD and FRR do. kube-vip does not, nor does vipcast by default.
    pub(super) is_routing_daemon: bool,
}

impl Endpoints {
    pub(super) fn has_addresses_of(&self, socket: &TcpSocket) -> bool {
        // Several links can have the same link-local addresses.
        let is_same_link = match self.remote {
            SocketAddr::V6(remote) if remote.scope_id() != 0 => socket.interface == remote.scope_id(),
            SocketAddr::V4(_) | SocketAddr::V6(_) => true,
        };
        is_same_link && socket.local.ip() == self.local.ip() && socket.remote.ip() == self.remote.ip()
    }

    /// The open connections between these addresses: to the router's port, or accepted on `listen_port`.
    fn connections(&self, listen_port: Option<u16>) -> io::Result<Vec<TcpSocket>> {
        let mut sockets = list(Selector::RemotePort(self.remote.port()))?;
        // If both ends have one address, the accepted sockets are the peer's own.
        if let Some(port) = listen_port
            && self.local.ip() != self.remote.ip()
        {
            sockets.extend(list(Selector::LocalPort(port))?);
        }
        // A closing socket, such as that of a previous vipcast process, is no session. Nor is one with inode 0, which
        // no process has open.
        sockets.retain(|socket| matches!(socket.state, TcpState::Connecting | TcpState::Established));
        sockets.retain(|socket| socket.inode != 0 && self.has_addresses_of(socket));
        sockets.retain(|socket| socket.send_buffer != Some(PROBE_SEND_BUFFER));
        Ok(sockets)
    }
}

/// Finds another process's connection between `endpoints`, including one that it has accepted on `listen_port`.
pub(super) fn find(endpoints: Endpoints, listen_port: u16) -> io::Result<Option<OtherSpeaker>> {
    let listeners = list(Selector::ListeningOn(listen_port))?;
    // Without a listener, no process accepts sessions, so only outgoing connections are listed.
    let listen_port = if listeners.is_empty() { None } else { Some(listen_port) };
    let first_listing = endpoints.connections(listen_port)?;
    if first_listing.is_empty() {
        return Ok(None);
    }

    // A socket belongs to another process if this one has no descriptor for it. But this process opens and closes
    // sockets concurrently, so the test is valid only for a socket that exists both before and after it.
    let own_inodes = own_socket_inodes()?;
    let mut foreign_sockets = endpoints.connections(listen_port)?;
    foreign_sockets.retain(|socket| {
        let was_listed = first_listing.iter().any(|earlier| earlier.inode == socket.inode);
        was_listed && !own_inodes.contains(&socket.inode)
    });

    // Prefer an established connection to one that is still connecting.
    let Some(socket) = foreign_sockets.iter().max_by_key(|socket| socket.state == TcpState::Established) else {
        return Ok(None);
    };

    // A pod cannot see other processes, so the cgroup shows whether a listener belongs to the same speaker.
    let is_its_listener =
        |listener: &TcpSocket| listener.cgroup == socket.cgroup && !own_inodes.contains(&listener.inode);
    Ok(Some(OtherSpeaker {
        inode: socket.inode,
        is_connected: socket.state == TcpState::Established,
        is_routing_daemon: listeners.iter().any(is_its_listener),
    }))
}

/// Waits until another process has tried to open a session between `endpoints`, and the connection has closed.
///
/// A router rejects such an attempt within milliseconds, so polling would miss it. A port probe sends no data and is
/// ignored. So are the connections that already exist, which include this process's and those of its predecessor.
pub(super) async fn wait_for_rejected_attempt(endpoints: Endpoints) -> io::Result<()> {
    let existing_sockets = list(Selector::RemotePort(endpoints.remote.port()))?;
    let closed_sockets = ClosedSockets::to_port(endpoints.remote.port())?;
    loop {
        let socket = closed_sockets.next().await?;
        let is_new = existing_sockets.iter().all(|earlier| earlier.local != socket.local);
        if is_new && socket.has_sent_data && endpoints.has_addresses_of(&socket) {
            return Ok(());
        }
    }
}

/// The inodes of this process's sockets.
fn own_socket_inodes() -> io::Result<BTreeSet<u32>> {
    socket_inodes_of(Path::new("/proc/self"))
}

fn socket_inodes_of(process: &Path) -> io::Result<BTreeSet<u32>> {
    let descriptors = fs::read_dir(process.join("fd"))?.flatten();
    let targets = descriptors.filter_map(|descriptor| fs::read_link(descriptor.path()).ok());
    Ok(targets.filter_map(|target| socket_inode(&target)).collect())
}

/// Parses the target of a descriptor's link in `/proc`, such as `socket:[1234]`.
fn socket_inode(link: &Path) -> Option<u32> {
    link.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
}

impl OtherSpeaker {
    /// The name of its process, if this user may inspect it. Reads the descriptors of all processes.
    pub fn process_name(&self) -> Option<String> {
        let mut processes = fs::read_dir("/proc").ok()?.flatten().map(|entry| entry.path());
        let owner =
            processes.find(|process| socket_inodes_of(process).is_ok_and(|sockets| sockets.contains(&self.inode)))?;
        Some(fs::read_to_string(owner.join("comm")).ok()?.trim().to_owned())
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};
    use std::os::fd::OwnedFd;
    use std::process::{Command, Stdio};
    use std::time::Duration;

    use super::*;
    use vipcast_host::namespace::expect;
    use vipcast_host::sockopt;

    #[test]
    fn a_conflict_is_an_open_connection_of_another_process_between_the_same_addresses() {
        let router = TcpListener::bind("127.0.0.1:0").unwrap();
        let remote = router.local_addr().unwrap();
        let find_from = |local: &str| find(Endpoints { local: local.parse().unwrap(), remote }, remote.port()).unwrap();
        let stream = TcpStream::connect(remote).unwrap();
        let accepted = router.accept().unwrap();
        assert_eq!(find_from("127.0.0.1:0"), None, "this process's own connection");

        // The child keeps the socket until its input ends.
        let mut child = Command::new("cat").stdin(Stdio::piped()).stdout(OwnedFd::from(stream)).spawn().unwrap();
        let other = find_from("127.0.0.1:0").unwrap();
        assert_eq!((other.is_connected, other.is_routing_daemon), (true, false));
        assert_eq!(find_from("127.0.0.2:0"), None, "another local address");

        child.wait().unwrap();
        assert_eq!(find_from("127.0.0.1:0"), None);
        drop(accepted);
    }

    #[test]
    fn the_probe_of_another_process_is_no_conflict() {
        let router = TcpListener::bind("127.0.0.1:0").unwrap();
        let remote = router.local_addr().unwrap();
        let stream = TcpStream::connect(remote).unwrap();
        mark_as_probe(&SockRef::from(&stream)).unwrap();
        let mut child = Command::new("cat").stdin(Stdio::piped()).stdout(OwnedFd::from(stream)).spawn().unwrap();

        assert_eq!(list(Selector::RemotePort(remote.port())).unwrap().len(), 1);
        assert_eq!(find(Endpoints { local: "127.0.0.1:0".parse().unwrap(), remote }, remote.port()).unwrap(), None);
        child.wait().unwrap();
    }

    #[test]
    fn a_socket_matches_only_with_both_addresses_on_the_same_link() {
        let endpoints =
            Endpoints { local: "[fe80::1%7]:0".parse().unwrap(), remote: "[fe80::2%7]:179".parse().unwrap() };
        let matches = |remote: &str, interface| {
            endpoints.has_addresses_of(&TcpSocket {
                local: "[fe80::1]:50000".parse().unwrap(),
                remote: remote.parse().unwrap(),
                interface,
                state: TcpState::Established,
                inode: 1,
                cgroup: None,
                send_buffer: None,
                has_sent_data: false,
            })
        };
        assert!(matches("[fe80::2]:179", 7));
        assert!(!matches("[fe80::2]:179", 8));
        assert!(!matches("[fe80::3]:179", 7));
    }

    #[test]
    fn a_connection_that_another_process_has_shut_down_is_no_conflict() {
        let router = TcpListener::bind("127.0.0.1:0").unwrap();
        let remote = router.local_addr().unwrap();
        let stream = TcpStream::connect(remote).unwrap();
        stream.shutdown(std::net::Shutdown::Write).unwrap();
        let mut child = Command::new("cat").stdin(Stdio::piped()).stdout(OwnedFd::from(stream)).spawn().unwrap();
        assert_eq!(find(Endpoints { local: "127.0.0.1:0".parse().unwrap(), remote }, remote.port()).unwrap(), None);
        child.wait().unwrap();
    }

    #[tokio::test]
    async fn neither_a_port_probe_nor_an_older_connection_nor_another_address_is_a_rejected_attempt() {
        let router = TcpListener::bind("127.0.0.1:0").unwrap();
        let remote = router.local_addr().unwrap();
        let connect = |from: [u8; 4], data: &[u8]| {
            let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
            socket.bind(&SocketAddr::from((from, 0)).into()).unwrap();
            socket.connect(&remote.into()).unwrap();
            socket.send(data).unwrap();
            socket
        };
        let reject = |socket: socket2::Socket| {
            sockopt::reset(&router.accept().unwrap().0).unwrap();
            drop(socket);
        };
        let older = connect([127, 0, 0, 1], b"OPEN");
        let mut watch =
            Box::pin(wait_for_rejected_attempt(Endpoints { local: "127.0.0.1:0".parse().unwrap(), remote }));
        assert!(futures::future::poll_immediate(&mut watch).await.is_none());
        reject(older);
        reject(connect([127, 0, 0, 1], b""));
        reject(connect([127, 0, 0, 2], b"OPEN"));
        assert!(tokio::time::timeout(Duration::from_millis(300), &mut watch).await.is_err());

        reject(connect([127, 0, 0, 1], b"OPEN"));
        expect("the attempt", watch).await.unwrap();
    }
}
