//! An owner of L2 addresses that resumes after another node has replaced it.

use std::net::Ipv4Addr;
use std::rc::Rc;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::lab::Net;
use crate::parts::arp::{self, Kind, Observer, Packet};
use crate::parts::metallb::{Crds, Installation, object};
use crate::parts::service::{Service, ready_on};
use crate::process::Process;
use crate::support::metallb::arp_observer;
use crate::support::metallb::resumption::expect_silent_resumption;
use crate::wait::TIMEOUT;

const ADDRESS_COUNT: u32 = 90;
/// With this budget the first announcements are one burst, so the freeze cannot fall between two bursts.
const BURST_RATE: u32 = 20_000;

/// Two leases may have to expire: the coordinator's, and then the owner's.
const TAKEOVER_TIMEOUT: Duration = TIMEOUT.saturating_mul(2);

/// Kills the owner, and freezes its successor at the first gratuitous ARP until a third node has the addresses.
pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    let mut installation = Installation::new(cluster, Crds::Vipcast)?;
    let addresses: Vec<Ipv4Addr> = (0..ADDRESS_COUNT).map(arp::address).collect();
    let range = format!("{}-{}", arp::address(0), arp::address(ADDRESS_COUNT - 1));
    installation.api.apply(&object("IPAddressPool", "many", json!({"addresses": [range]})))?;
    select_node(&installation, 1)?;
    for number in 0..ADDRESS_COUNT {
        let service = Service::create(&installation.api, &format!("many-{number}"), &[], &json!({}))?;
        service.set_endpoints("a", &[ready_on("n3")])?;
    }

    let observer = arp_observer(&mut cluster.site)?;
    start_node(cluster, &mut installation, 3)?;
    let successor = start_node(cluster, &mut installation, 2)?;
    let owner = start_node(cluster, &mut installation, 1)?;
    observer.wait_owner(1, &addresses, TAKEOVER_TIMEOUT)?;

    owner.kill();
    select_node(&installation, 2)?;
    wait_first_announcement(&observer, 2)?;
    successor.freeze()?;
    select_node(&installation, 3)?;
    observer.wait_owner(3, &addresses, TAKEOVER_TIMEOUT)?;

    expect_silent_resumption(&mut cluster.site, &observer, &successor, 2, &addresses)?;
    observer.wait_owner(3, &addresses, TIMEOUT)
}

fn start_node(cluster: &mut Cluster, installation: &mut Installation, number: u8) -> Result<Rc<Process>> {
    let spec = installation.spec(cluster, number)?.flag("kubeProxyHealthAddress", "off");
    let vipcast = cluster.site.vipcast(number, &spec.flag("arpBurstRate", BURST_RATE))?;
    vipcast.wait_log(&event("placement_active"), TIMEOUT)?;
    Ok(vipcast)
}

/// Makes one node eligible for all addresses.
fn select_node(installation: &Installation, number: u8) -> Result<()> {
    let selector = json!({"matchLabels": {"rack": format!("r{number}")}});
    let spec = json!({"nodeSelectors": [selector], "interfaces": [Net::Data.device()]});
    installation.api.apply(&object("L2Advertisement", "many", spec))
}

/// Polls faster than `wait::until`, because a burst lasts only milliseconds.
fn wait_first_announcement(observer: &Observer, node: u8) -> Result<()> {
    let start = clock::now();
    let is_announcement = |packet: &Packet| packet.node == node && matches!(packet.kind, Kind::Announcement(_));
    while !observer.take_packets()?.iter().any(is_announcement) {
        ensure!(clock::since(start) < TAKEOVER_TIMEOUT, "n{node} has announced nothing");
        sleep(Duration::from_micros(200));
    }
    Ok(())
}
