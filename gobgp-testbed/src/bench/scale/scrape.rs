//! Measures the memory that a scrape of the metrics takes, with many Services and with many peers.

use std::net::{Ipv4Addr, SocketAddr};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::{Options, START_LIMIT, fleet, specs};
use crate::cluster::Cluster;
use crate::expect::STATUS_PORT;
use crate::host::Host;
use crate::lab::{NODE_AS, Net};
use crate::parts::router::BGP_PORT;
use crate::parts::scripted::{Listener, Session, wire};
use crate::process::Process;

/// The node that runs vipcast.
const NODE: u8 = 1;
/// The numbers of Services and of peers, with the fewest Services first.
const CASES: [(u32, u8); 2] = [(100, 200), (2000, 4)];
/// The number of the peers' host on the data network.
const PEER_HOST: u8 = 201;
const PEER_AS: u16 = 65001;
/// With this hold time, the peers need not send keepalives.
const NO_HOLD_TIME: u16 = 0;
const SCRAPES: u32 = 10;
/// vipcast caches the answer for half a second.
const SCRAPE_INTERVAL: Duration = Duration::from_millis(700);
/// How long vipcast gets to advertise the routes, and to release the memory of its first lists.
const SETTLE_TIME: Duration = Duration::from_secs(8);

pub(super) fn measure(cluster: &mut Cluster, _: &Options) -> Result<()> {
    let peer_host = cluster.site.host("peers", PEER_HOST)?;
    let node = cluster.site.node(NODE)?;
    // The peers share one host and one socket, and have their addresses in a second subnet.
    node.ip(&format!("address add 10.74.0.254/24 dev {}", Net::Data.device()))?;
    for number in 1..=CASES.iter().map(|(_, peers)| *peers).max().unwrap_or_default() {
        peer_host.ip(&format!("address add {}/24 dev {}", peer_address(number), Net::Data.device()))?;
    }

    let mut created_count = 0;
    for (service_count, peer_count) in CASES {
        fleet::create(cluster, created_count..service_count)?;
        fleet::write_statuses(cluster, created_count..service_count)?;
        created_count = service_count;

        let listener = Listener::open(&peer_host, SocketAddr::from((Ipv4Addr::UNSPECIFIED, BGP_PORT)))?;
        let mut spec = specs::services_only(cluster, NODE)?.switch("disableServiceUpdates");
        spec = spec.switch("bgp").flag("localAS", NODE_AS);
        for number in 1..=peer_count {
            spec = spec.plain_peer(peer_address(number).into(), PEER_AS.into());
        }
        let vipcast = spec.start(node)?;
        let _sessions = (1..=peer_count).map(|number| accept(&listener, number)).collect::<Result<Vec<_>>>()?;
        sleep(SETTLE_TIME);
        let result = measure_scrapes(node, &vipcast, service_count, peer_count)?;
        println!("scrape, {service_count} Services and {peer_count} peers: {result}");
    }
    Ok(())
}

const fn peer_address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 74, 0, number)
}

fn accept(listener: &Listener, number: u8) -> Result<Session> {
    let mut session = listener.accept(START_LIMIT)?;
    let capabilities = wire::parameter(wire::CAPABILITIES_PARAMETER, &wire::capabilities(PEER_AS.into()));
    session.establish(&wire::open(PEER_AS, NO_HOLD_TIME, peer_address(number), &capabilities))?;
    Ok(session)
}

fn measure_scrapes(node: &Host, vipcast: &Process, service_count: u32, peer_count: u8) -> Result<String> {
    // This sets the peak to the current value; see proc_pid_clear_refs(5).
    std::fs::write(format!("/proc/{}/clear_refs", vipcast.pid()), "5")?;
    let before = megabytes(vipcast.memory_kib("VmHWM")? * 1024)?;
    let mut answer = String::new();
    for _ in 0..SCRAPES {
        answer = node.exec("curl", &["--silent", "--fail", &format!("http://127.0.0.1:{STATUS_PORT}/metrics")])?;
        sleep(SCRAPE_INTERVAL);
    }
    let rise = megabytes(vipcast.memory_kib("VmHWM")? * 1024)? - before;

    let all_routes = format!("}} {service_count}");
    let complete = answer.lines().filter(|line| line.starts_with("vipcast_bgp_routes{") && line.ends_with(&all_routes));
    let complete_count = complete.count();
    ensure!(complete_count == usize::from(peer_count), "only {complete_count} peers have all routes");
    let size = megabytes(answer.len().try_into()?)?;
    Ok(format!("the peak rises by {rise:.1} MB from {before:.1} MB, for an answer of {size:.1} MB"))
}

fn megabytes(bytes: u64) -> Result<f64> {
    Ok(f64::from(u32::try_from(bytes)?) / 1e6)
}
