//! DHCPv4 (RFC 2131, RFC 2132) and DHCPv6 (RFC 8415) client messages, encoded and decoded with dhcproto.

pub mod message;
mod v4;
mod v6;

use super::arp::Mac;

/// A client identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Client {
    /// The host name, which the server may register in DNS.
    pub name: String,
    /// The hardware address. The client identifier and the DUID are derived from it.
    pub mac: Mac,
}

impl Client {
    /// The host name, truncated to the length of a DNS label.
    fn label(&self) -> &str {
        const MAX_LABEL_LENGTH: usize = 63;
        self.name.split_at(self.name.floor_char_boundary(MAX_LABEL_LENGTH)).0
    }
}

/// A server identifier: an IPv4 address or a DUID.
pub type Server = Vec<u8>;

/// The client port and the server port.
#[must_use]
pub const fn ports(is_v6: bool) -> (u16, u16) {
    if is_v6 { (546, 547) } else { (68, 67) }
}

#[cfg(test)]
mod tests;
