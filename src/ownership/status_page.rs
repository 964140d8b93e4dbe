//! The URL of this node's status page, which the node publishes in its Leases.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use crate::host::net::Identity;
use crate::settings::Config;

/// The URL of this node's status page, if other hosts can reach it.
pub(crate) fn status_page_url(config: &Config) -> Option<String> {
    let address = config.http?;
    let ip = match address.ip() {
        ip if ip.is_loopback() => return None,
        ip if ip.is_unspecified() => {
            // The page is served on every address, so publish the source of the default route, but never a VIP.
            let own = Identity::find(&[], &BTreeSet::new(), &config.vip_addresses());
            own.v4.map(IpAddr::V4).or(own.v6.map(IpAddr::V6))?
        }
        ip => ip,
    };
    Some(status_page_at(SocketAddr::new(ip, address.port())))
}

/// The URL of the status page served at `address`.
pub(crate) fn status_page_at(address: SocketAddr) -> String {
    format!("http://{address}/")
}
