//! Classifies the configured backends by what they let an owner notice.

use crate::settings::Config;

/// How a node attracts traffic, which decides how it learns of a successor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum AnnounceMode {
    /// A successor's gratuitous ARP or Neighbor Advertisement is received directly.
    Arp,
    /// BGP, a routing table or a provider's API. A successor goes unnoticed.
    #[default]
    Bgp,
    Both,
}

impl AnnounceMode {
    /// Whether addresses are announced by ARP and NDP.
    pub(crate) const fn uses_arp(self) -> bool {
        matches!(self, Self::Arp | Self::Both)
    }

    pub(crate) const fn of(config: &Config) -> Self {
        match (config.arp.is_some(), config.has_routes()) {
            (true, true) => Self::Both,
            (true, false) => Self::Arp,
            // The only elected addresses are those of L2 advertisements.
            (false, false) if config.metallb_namespace.is_some() => Self::Arp,
            (false, _) => Self::Bgp,
        }
    }
}
