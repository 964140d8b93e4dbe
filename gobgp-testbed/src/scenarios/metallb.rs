//! Scenarios 82: Services that are served from MetalLB's objects.

mod differential;
mod features;
mod migration;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use anyhow::{Context, Result, bail, ensure};

use super::{Run, Scenario, TIMEOUT};
use crate::lab::node_address;
use crate::parts::arp::Observer;
use crate::parts::router::Router;
use crate::site::Site;
use crate::wait;

/// Scenarios for `--metallbNamespace`.
pub(super) const METALLB: &[Scenario] = &[
    Scenario {
        name: "82-metallb-differential",
        description: "seeded edits of objects and Services yield the same addresses, ARP answers and routes as with \
             MetalLB",
        run: Run::Cluster(differential::run),
    },
    Scenario {
        name: "82-metallb-features",
        description: "peers per rack, a session shared with the control plane, conflict probes and fast failover; \
             Services survive invalid objects, an API outage and deleted CRDs",
        run: Run::Cluster(features::run),
    },
    Scenario {
        name: "82-metallb-migration",
        description: "the migration guide moves L2 and BGP Services from MetalLB to vipcast and back, under traffic",
        run: Run::Cluster(migration::run),
    },
];

/// The hold time of the routers in seconds, which is MetalLB's default.
const HOLD_TIME: u16 = 90;
/// The number of the host that sends ARP requests.
const OBSERVER: u8 = 74;

fn arp_observer(site: &mut Site) -> Result<Observer> {
    Observer::start(&site.host("observer", OBSERVER)?, OBSERVER)
}

/// The nodes that answer ARP for an address.
fn l2_owners(observer: &Observer, address: Ipv4Addr) -> Result<Vec<u8>> {
    Ok(observer.sweep(&[address])?.into_keys().collect())
}

/// Waits until exactly one node answers ARP for an address, and returns it.
fn wait_l2_owner(observer: &Observer, address: Ipv4Addr) -> Result<u8> {
    wait::until(&format!("one node to answer ARP for {address}"), TIMEOUT, || {
        match l2_owners(observer, address)?.as_slice() {
            [owner] => Ok(*owner),
            owners => bail!("{owners:?} answer"),
        }
    })
}

/// The node's end of its established session with a router. Its port changes with each new session.
fn session_socket(router: &Router, node: u8) -> Result<String> {
    let address = node_address(node);
    ensure!(router.session(address)?.established, "the session with n{node} is down");
    let sockets = router.host().exec("ss", &["-Htn", "state", "established", "dst", &address.to_string()])?;
    Ok(sockets.split_whitespace().last().context("the router has no connection")?.to_owned())
}

/// Fails unless the router has a host route to the address from exactly these nodes.
fn expect_routes(router: &Router, address: Ipv4Addr, nodes: &[u8]) -> Result<()> {
    let hops: BTreeSet<_> = router.paths(&format!("{address}/32"))?.iter().map(|path| path.next_hop).collect();
    ensure!(hops == nodes.iter().copied().map(node_address).collect(), "{address} has the next hops {hops:?}");
    Ok(())
}

fn wait_routes(router: &Router, address: Ipv4Addr, nodes: &[u8]) -> Result<()> {
    let condition = format!("{} to have {address} from {nodes:?}", router.host().name());
    wait::until(&condition, TIMEOUT, || expect_routes(router, address, nodes))
}
