//! The address of a process's status page. Pure.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use crate::daemon::http::DEFAULT_PORT;
use vipcast_settings::{is_dns_subdomain, split_host_port};

/// Where a process serves its status.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Address {
    pub(super) host: String,
    pub(super) port: u16,
}

impl Address {
    /// Parses `HOST[:PORT]`.
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        // A bare IPv6 address contains colons, which must not be taken for the separator of a port.
        let unbracketed = text.trim_matches(['[', ']']);
        let (host, port) = if unbracketed.parse::<IpAddr>().is_ok() {
            (unbracketed, DEFAULT_PORT)
        } else {
            split_host_port(text).unwrap_or((text, DEFAULT_PORT))
        };

        let is_valid_host = host.parse::<IpAddr>().is_ok() || is_dns_subdomain(&host.to_lowercase());
        if port == 0 || !is_valid_host {
            return Err("expected a value such as 10.0.0.1, cp1:2113 or [fd00::1]:2112");
        }
        Ok(Self { host: host.to_owned(), port })
    }

    /// The address in a published status page URL. Only an IP address is accepted, as vipcast publishes it.
    pub(super) fn from_page_url(url: &str) -> Option<Self> {
        let address: SocketAddr = url.strip_prefix("http://")?.strip_suffix('/')?.parse().ok()?;
        Some(Self { host: address.ip().to_string(), port: address.port() })
    }

    pub(super) const fn port(&self) -> u16 {
        self.port
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}
