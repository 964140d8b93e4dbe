//! Scenarios 54: BGP peers and Elastic IPs from a mock Equinix Metal API.

pub(super) mod bgp;
pub(super) mod eip;
pub(super) mod faults;
pub(super) mod health;
pub(super) mod lookups;

use anyhow::Result;

use crate::lab::VIP;
use crate::parts::metal::{Metal, PROJECT, TOKEN, state};
use crate::parts::vipcast::VipcastSpec;
use crate::site::Site;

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
