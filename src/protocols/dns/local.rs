//! The names that a host has without any configuration, as systemd's `myhostname` module provides them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use crate::host::net::source_towards;

/// Documentation addresses, which only a default route matches.
const DEFAULT_ROUTE_TARGETS: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(198, 51, 100, 1)), IpAddr::V6(Ipv6Addr::new(0x3fff, 0, 0, 0, 0, 0, 0, 1))];
/// The route lookup needs a port, although nothing is sent to it.
const PROBE_PORT: u16 = 53;
pub(super) const LOOPBACK: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];

/// Whether a name always means the loopback addresses (RFC 6761 §6.3).
pub(super) fn is_localhost(name: &str) -> bool {
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    let name = name.strip_suffix(".localdomain").unwrap_or(&name);
    name == "localhost" || name.ends_with(".localhost")
}

/// The source addresses of the default routes, or the loopback addresses if there is no such route.
pub(super) fn own_addresses() -> Vec<IpAddr> {
    let sources =
        DEFAULT_ROUTE_TARGETS.into_iter().filter_map(|target| source_towards(SocketAddr::new(target, PROBE_PORT)));
    let addresses: Vec<IpAddr> = sources.map(|source| source.ip()).collect();
    if addresses.is_empty() { LOOPBACK.into() } else { addresses }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_localhost_domain_is_reserved() {
        for name in ["localhost", "LocalHost.", "api.localhost", "localhost.localdomain"] {
            assert!(is_localhost(name), "{name}");
        }
        for name in ["notlocalhost", "localhost.example", "n1.localdomain", ""] {
            assert!(!is_localhost(name), "{name}");
        }
    }
}
