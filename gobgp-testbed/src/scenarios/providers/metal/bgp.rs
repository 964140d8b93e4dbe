//! BGP peer discovery through the Equinix Metal API.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::with_metal_api;
use crate::clock;
use crate::events::event;
use crate::expect::{expect_not_logged, external, print_timing, wait_paths};
use crate::lab::{NODE_AS, Net, node_address};
use crate::parts::metal::{Metal, TOKEN, neighbor, state};
use crate::parts::router::{Neighbor, RouterConfig, RouterKind};
use crate::parts::vipcast::PeerDistance;
use crate::site::{PREFIX, Site};
use crate::wait::TIMEOUT;

const PASSWORD: &str = "md5-of-the-project";

/// With the three nodes, enough devices for two pages of the API's list.
const OTHER_DEVICES: usize = 60;
const DEVICE_PAGES: usize = 2;
/// The router's hop limit for the session, which crosses one other router.
const MULTIHOP_TTL: u8 = 5;
/// The time within which vipcast must exit on SIGTERM.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest retry interval after an error that needs operator action.
const RETRY_BOUND: Duration = Duration::from_secs(30);

/// The node's identity, its AS, its multihop peer and the password all come from the API.
pub(crate) fn discovered(site: &mut Site) -> Result<()> {
    let (_middle, far_router) = site.lab.far_host()?;
    let peer = IpAddr::V4(Net::Far.v4(1));
    let node_neighbor = Neighbor {
        password: Some(PASSWORD.to_owned()),
        multihop: Some(MULTIHOP_TTL),
        ..Neighbor::new(node_address(1))
    };
    let kind = RouterKind::Gobgpd;
    let router =
        site.router_on(&far_router, kind, RouterConfig { neighbors: vec![node_neighbor], ..RouterConfig::new(kind) })?;

    let metal = Metal::start(site, &state(OTHER_DEVICES, &[]))?;
    let spec = with_metal_api(site.spec(1, &[]), &metal);
    let started = clock::now();
    let vipcast = site.vipcast(1, &spec)?;

    // BGP is not enabled yet, so vipcast reports that and retries.
    vipcast.wait_log(&event("startup_waiting").mentions("N1.example.com").mentions("BGP is not enabled"), TIMEOUT)?;
    print_timing("start to the report that BGP is disabled", clock::since(started));

    // Enable BGP for the device, with a multihop peer and a password.
    let entry = neighbor(node_address(1), NODE_AS, &[peer], kind.asn(), Some(PASSWORD), PeerDistance::Multihop);
    metal.set_neighbors(1, &[entry])?;
    let started = clock::now();
    router.wait_best(PREFIX, node_address(1), RETRY_BOUND + TIMEOUT)?;
    wait_paths(&router, PREFIX, &[external(node_address(1), None)])?;
    print_timing("neighbor creation in the API to route in gobgpd", clock::since(started));

    let requests = metal.requests();
    let pages = requests.iter().filter(|line| line.contains("/devices?per_page=")).count();
    ensure!(pages == DEVICE_PAGES, "expected {DEVICE_PAGES} pages of devices: {requests:#?}");
    expect_not_logged(&vipcast, &[TOKEN, PASSWORD])?;

    vipcast.terminate(EXIT_TIMEOUT)?;
    wait_paths(&router, PREFIX, &[])
}
