//! Scenarios 54: BGP peers and Elastic IPs from a mock Equinix Metal API.

mod bgp;
mod eip;
mod faults;
mod health;
mod lookups;

use anyhow::Result;

use super::{Area, Run, Scenario, Tags};
use crate::lab::VIP;
use crate::parts::metal::{Metal, PROJECT, TOKEN, state};
use crate::parts::vipcast::VipcastSpec;
use crate::site::Site;

/// Scenarios against the mock Equinix Metal API.
pub(super) const METAL: &[Scenario] = &[
    Scenario {
        name: "54-metal-bgp",
        description: "peers from the Equinix Metal API: a two-hop MD5 session advertises the /32 to gobgpd",
        tags: Tags::gate(Area::Providers),
        run: Run::Site(bgp::discovered),
    },
    Scenario {
        name: "54-metal-faults",
        description: "each API, token or project error is logged on one line, without the token",
        tags: Tags::full(Area::Providers),
        run: Run::Site(faults::errors_are_reported),
    },
    Scenario {
        name: "54-metal-eip",
        description: "an Elastic IP follows the lease and is bound before it is assigned; the last node to exit \
             unassigns it",
        tags: Tags::gate(Area::Providers),
        run: Run::Cluster(eip::follows_the_lease),
    },
    Scenario {
        name: "54-metal-eip-late",
        description: "a slow or frozen former leader never reclaims the Elastic IP; a removed assignment is restored",
        tags: Tags::full(Area::Providers),
        run: Run::Cluster(eip::stale_leaders),
    },
    Scenario {
        name: "54-metal-eip-yields",
        description: "a leader without a device or with refused assignments yields and backs off; a failure of the API \
             for all nodes moves nothing",
        tags: Tags::full(Area::Providers),
        run: Run::Cluster(health::run),
    },
    Scenario {
        name: "54-metal-lookups",
        description: "check finds the device and the Elastic IP, but no server in another domain; slow lists load",
        tags: Tags::full(Area::Providers),
        run: Run::Site(lookups::run),
    },
];

/// Starts the mock API for a project with only the nodes as devices. It has reserved the VIP, and these other blocks,
/// each a network with its prefix length.
fn start_api_with_elastic_ip(site: &mut Site, other_blocks: &[(&str, u8)]) -> Result<Metal> {
    let vip = VIP.to_string();
    let mut blocks = vec![(vip.as_str(), 32)];
    blocks.extend_from_slice(other_blocks);
    let other_devices = 0;
    Metal::start(site, &state(other_devices, &blocks))
}

/// Replaces the BGP flags of `spec` with those for discovery through the Metal API.
fn with_metal_api(spec: VipcastSpec, metal: &Metal) -> VipcastSpec {
    spec.without_peers()
        .without("localAS")
        .without("bgpRouterID")
        .switch("metal")
        .flag("metalAPI", metal.url())
        .flag("metalCA", metal.ca.display())
        .flag("metalProjectID", PROJECT)
        .env("PACKET_AUTH_TOKEN", TOKEN)
}
