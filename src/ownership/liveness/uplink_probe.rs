//! Tests by TCP whether other racks are reachable, which tells a lost uplink from a firewall that drops heartbeats.
//!
//! The probe goes to the API server's port, because a host firewall leaves that open. A host without an API server
//! refuses the connection, which is an answer too. ICMP would need a further capability, and is often filtered.
//!
//! An answer is not authenticated. It can only keep an address where it is.

use std::io;
use std::net::{IpAddr, SocketAddr};

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::net::TcpSocket;

/// Connects from each of `sources` to each of `targets`, and returns whether any answers. It has no timeout.
pub(super) async fn is_any_reachable(sources: Vec<IpAddr>, targets: Vec<SocketAddr>) -> bool {
    let mut attempts = FuturesUnordered::new();
    for source in sources {
        for target in targets.iter().filter(|target| target.is_ipv4() == source.is_ipv4()) {
            attempts.push(connect(source, *target));
        }
    }

    while let Some(result) = attempts.next().await {
        match result {
            Ok(()) => return true,
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => return true,
            // A leaf without an uplink reports that the network is unreachable.
            Err(_) => {}
        }
    }
    false
}

/// Opens a connection and closes it. `source` is a heartbeat address, so that the probe takes the heartbeats' path.
async fn connect(source: IpAddr, target: SocketAddr) -> io::Result<()> {
    const ANY_PORT: u16 = 0;
    let socket = if source.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.bind(SocketAddr::new(source, ANY_PORT))?;
    socket.connect(target).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};

    use super::*;

    #[tokio::test]
    async fn an_accepted_or_refused_connection_is_an_answer() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let target = socket.local_addr().unwrap();
        let probe_from = |source: IpAddr| is_any_reachable(vec![source], vec![target]);

        // The socket refuses connections until it listens.
        assert!(probe_from(target.ip()).await);
        let _listener = socket.listen(1).unwrap();
        assert!(probe_from(target.ip()).await);

        // One source is of the other family, and this host does not have the second.
        assert!(!probe_from(Ipv6Addr::LOCALHOST.into()).await);
        assert!(!probe_from(Ipv4Addr::new(192, 0, 2, 1).into()).await);
    }
}
