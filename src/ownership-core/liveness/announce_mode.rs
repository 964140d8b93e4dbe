//! Classifies the configured backends by what they let an owner notice.

use vipcast_settings::Config;

/// How a node attracts traffic, which decides how it learns of a successor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum AnnounceMode {
    /// A successor's gratuitous ARP or Neighbor Advertisement is received directly.
    Arp,
    /// BGP, a routing table or a provider's API. A successor goes unnoticed.
    #[default]
    Bgp,
    /// ARP and routes together. A successor that only attracts routed traffic goes unnoticed.
    Both,
}

impl AnnounceMode {
    /// Whether addresses are announced by ARP and NDP.
    pub const fn uses_arp(self) -> bool {
        matches!(self, Self::Arp | Self::Both)
    }

    pub const fn of(config: &Config) -> Self {
        let has_routes = config.has_routes();
        if config.arp.is_some() {
            return if has_routes { Self::Both } else { Self::Arp };
        }
        // With MetalLB's resources alone, the only elected addresses are those of L2 advertisements.
        if config.metallb_namespace.is_some() && !has_routes { Self::Arp } else { Self::Bgp }
    }
}
