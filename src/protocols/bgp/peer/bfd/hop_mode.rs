//! Chooses between single hop and multihop BFD from a peer's BGP settings.

use std::net::IpAddr;

use crate::protocols::bfd::HopMode;
use crate::protocols::bgp::gtsm::MAX_TTL;
use crate::protocols::bgp::next_hops::is_link_local;
use crate::protocols::bgp::settings::Hops;
use crate::protocols::bgp::socket::is_directly_connected;
use crate::protocols::bgp::validation::{TTL_IBGP, TTL_MULTIHOP};

/// The initial TTL assumed for the peer's packets.
const DEFAULT_TTL: u8 = 64;

/// Selects single hop BFD for a single hop BGP session (RFC 5881 §1), otherwise multihop with a minimum TTL derived
/// from the hop count. RFC 5883 specifies no initial TTL and BIRD uses 64, so 255 is assumed only with GTSM.
pub(super) fn hop_mode(hops: Hops, ibgp: bool, is_on_link: impl Fn() -> bool) -> HopMode {
    match hops {
        Hops::Multihop => multihop(DEFAULT_TTL, TTL_MULTIHOP),
        Hops::Security(0 | 1) => HopMode::Single,
        Hops::Security(hops) => multihop(MAX_TTL, hops),
        // Unlike an eBGP peer, an iBGP peer may be several hops away by default.
        Hops::Default if ibgp && !is_on_link() => multihop(DEFAULT_TTL, TTL_IBGP),
        Hops::Default => HopMode::Single,
    }
}

/// The mode for a peer that sends with `initial_ttl` and is at most `hops` hops away.
fn multihop(initial_ttl: u8, hops: u8) -> HopMode {
    let routers = hops.saturating_sub(1);
    let min_ttl = initial_ttl.saturating_sub(routers).max(1);
    HopMode::Multihop(min_ttl)
}

/// Whether the address is on a directly connected network.
pub(super) fn is_neighbour(address: IpAddr) -> bool {
    is_link_local(address) || is_directly_connected(address).unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bfd_is_multihop_if_bgp_is() {
        let mode = |hops, ibgp, on_link| hop_mode(hops, ibgp, || on_link);
        assert_eq!(mode(Hops::Default, false, false), HopMode::Single);
        assert_eq!(mode(Hops::Default, true, true), HopMode::Single);
        assert_eq!(mode(Hops::Default, true, false), HopMode::Multihop(1));
        assert_eq!(mode(Hops::Security(1), false, true), HopMode::Single);
        assert_eq!(mode(Hops::Security(2), false, true), HopMode::Multihop(254));
        assert_eq!(mode(Hops::Multihop, false, true), HopMode::Multihop(15));
    }
}
