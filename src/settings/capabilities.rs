//! The Linux capabilities that a configuration needs.

use super::{Config, Connect, PeerHost};

/// A Linux capability (`linux/capability.h`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Capability {
    /// The capability number.
    pub bit: u8,
    /// The name used in manifests.
    pub name: &'static str,
    /// The feature that needs it, as a noun phrase.
    pub purpose: &'static str,
    /// Whether the feature fails without it.
    pub is_vital: bool,
}

impl Config {
    /// The required capabilities, with one entry per purpose.
    #[must_use]
    pub fn capabilities(&self) -> Vec<Capability> {
        let peers = &self.bgp.peers;
        let is_dialled = peers.iter().any(|peer| peer.connect != Connect::Active);
        let is_unnumbered = peers.iter().any(|peer| matches!(peer.host, PeerHost::Interface(_)));
        // A load balancer that is restricted to the VIPs listens on a different port.
        let has_low_port = self.balancers.iter().any(|balancer| !balancer.at_vips && balancer.port < 1024);
        let by_dhcp = self.names.as_ref().is_some_and(|names| names.by_dhcp);
        let all = [
            (true, 12, "NET_ADMIN", "addresses and TCP-MD5"),
            (is_dialled && self.bgp.listen_port < 1024, 10, "NET_BIND_SERVICE", "incoming BGP connections"),
            (has_low_port, 10, "NET_BIND_SERVICE", "load balancers at ports below 1024"),
            (is_unnumbered, 13, "NET_RAW", "unnumbered peers"),
            (self.arp.is_some(), 13, "NET_RAW", "ARP and NDP"),
            (by_dhcp, 13, "NET_RAW", "DHCP"),
            (peers.iter().any(|peer| peer.bfd.is_some()), 23, "SYS_NICE", "real-time scheduling for BFD"),
        ];
        let needed = all.into_iter().filter(|(is_needed, ..)| *is_needed);
        let of = |(_, bit, name, purpose)| Capability { bit, name, purpose, is_vital: name != "SYS_NICE" };
        needed.map(of).collect()
    }
}
