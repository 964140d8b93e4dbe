//! Listening at this host's ports. One that is taken is waited for: the pod before us may still have it.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::time::sleep;

use crate::clock::now;
use crate::time::Said;

/// How soon it is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// All addresses of this host; those of IPv4 alone where it has no IPv6.
#[must_use]
pub fn everywhere(port: u16) -> SocketAddr {
    (Ipv6Addr::UNSPECIFIED, port).into()
}

/// What `bind` makes of this address, once it does; `whom`: who is waited for there, for the log.
pub async fn at<T>(address: SocketAddr, whom: &str, bind: impl AsyncFn(SocketAddr) -> io::Result<T>) -> T {
    let mut said = Said::default();
    loop {
        let bound = match bind(address).await {
            // A host without IPv6.
            Err(error) if error.kind() != ErrorKind::AddrInUse && address.ip() == IpAddr::V6(Ipv6Addr::UNSPECIFIED) => {
                bind((Ipv4Addr::UNSPECIFIED, address.port()).into()).await
            }
            bound => bound,
        };
        match bound {
            Ok(listener) => return listener,
            Err(error) => {
                let reason = error.to_string();
                if said.is_news(now(), &reason) {
                    let remedy = match error.kind() {
                        ErrorKind::AddrNotAvailable => "give an address that this node has",
                        _ => "free this port, or give another one",
                    };
                    tracing::error!(%address, reason, event = "listen_failed", "failed to listen for {whom}; trying again each second: {remedy}");
                }
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
}
