//! Scenarios 54: BGP peers and Elastic IPs from a mock Equinix Metal API.

mod bgp;
mod eip;
mod faults;

use super::{Run, Scenario};
use crate::parts::metal::{Metal, PROJECT, TOKEN};
use crate::parts::vipcast::VipcastSpec;

/// Scenarios against the mock Equinix Metal API.
pub(super) const METAL: &[Scenario] = &[
    Scenario {
        name: "54-metal-bgp",
        description: "peers from the Equinix Metal API: a two-hop MD5 session advertises the /32 to gobgpd",
        run: Run::Site(bgp::discovered),
    },
    Scenario {
        name: "54-metal-faults",
        description: "each API, token or project error is logged on one line, without the token",
        run: Run::Site(faults::errors_are_reported),
    },
    Scenario {
        name: "54-metal-eip",
        description: "an Elastic IP follows the lease and is bound before it is assigned; the last node to exit \
             unassigns it",
        run: Run::Cluster(eip::follows_the_lease),
    },
    Scenario {
        name: "54-metal-eip-late",
        description: "a slow or frozen former leader never reclaims the Elastic IP; a removed assignment is restored",
        run: Run::Cluster(eip::stale_leaders),
    },
];

/// A token that the API does not know.
const WRONG_TOKEN: &str = "battery-staple-token";

/// The prefix length of the IP reservation that contains the VIP.
const RESERVATION_LENGTH: u8 = 32;

/// Replaces the BGP flags of `spec` with those for discovery through the Metal API.
fn with_metal_api(spec: VipcastSpec, metal: &Metal) -> VipcastSpec {
    let spec = ["localAS", "bgpRouterID"].into_iter().fold(spec.without_peers(), VipcastSpec::without);
    spec.switch("metal")
        .flag("metalAPI", metal.url())
        .flag("metalCA", metal.ca.display())
        .flag("metalProjectID", PROJECT)
        .env("PACKET_AUTH_TOKEN", TOKEN)
}
