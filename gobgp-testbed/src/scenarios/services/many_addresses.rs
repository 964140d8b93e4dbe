//! Many Service addresses on one node in ARP mode.
//!
//! Above [`MAX_INTERFACE_ADDRESSES`] addresses, vipcast binds them as local routes instead of interface addresses.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::ops::Range;
use std::rc::Rc;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use crate::clock;
use crate::cluster::Cluster;
use crate::expect::{MAIN_SLICE, NEIGHBOR, neighbor_host, print_timing};
use crate::host::Host;
use crate::lab::{Net, node_address, node_address6, node_host_number};
use crate::parts::api::Api;
use crate::parts::arp::{self, Observer};
use crate::parts::probe::Probe;
use crate::parts::service::{ADDRESSES, Service, ready_on};
use crate::process::Process;
use crate::support::services::{WEB_HOST, lan_spec};
use crate::wait::{self, TIMEOUT};

/// With up to this many Service addresses, a node binds each one on its interface.
const MAX_INTERFACE_ADDRESSES: usize = 64;
/// The port of all Services.
const SERVICE_PORT: u16 = 80;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of IPv4 Services. One more has an IPv6 address.
const SERVICE_COUNT: u32 = 200;
/// The limit on ARP packets per second. Low enough for a takeover to last measurably long.
const BURST_RATE: u32 = 1000;
/// The factor by which a measured rate may exceed [`BURST_RATE`].
const RATE_TOLERANCE: f64 = 1.1;
/// The most ARP packets per second that a node may send while nothing changes.
const MAX_IDLE_RATE: f64 = 10.0;
/// The protocol number with which vipcast marks its routes.
const ROUTE_PROTOCOL: u8 = 118;

/// The clients, and the addresses that they use.
struct Clients {
    host: Host,
    /// Sends ARP requests, and records the nodes' replies and announcements.
    observer: Observer,
    /// The addresses of the IPv4 Services.
    ipv4_addresses: Vec<Ipv4Addr>,
    /// One address of each family, which exist throughout.
    pinged_addresses: [IpAddr; 2],
}

/// How many VIPs a node has bound, by mechanism.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Bindings {
    addresses: usize,
    local_routes: usize,
}

impl Bindings {
    const NONE: Self = Self { addresses: 0, local_routes: 0 };

    fn addresses(addresses: usize) -> Self {
        Self { addresses, ..Self::NONE }
    }

    fn local_routes(local_routes: usize) -> Self {
        Self { local_routes, ..Self::NONE }
    }

    fn read(node: &Host) -> Result<Self> {
        // vipcast binds its addresses as deprecated, which the node's own are not.
        let addresses = node.ip(&format!("address show dev {}", Net::Data.device()))?;
        let mut local_routes = 0;
        for family in ["-4", "-6"] {
            let routes = node.ip(&format!("{family} route show table local proto {ROUTE_PROTOCOL}"))?;
            local_routes += routes.matches("local ").count();
        }
        Ok(Self { addresses: addresses.matches("deprecated").count(), local_routes })
    }
}

/// Grows from [`MAX_INTERFACE_ADDRESSES`] to [`SERVICE_COUNT`] addresses, fails over to n2, and shrinks again, while
/// clients use the addresses.
pub(super) fn many_addresses(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    let host = neighbor_host(&mut cluster.site)?;
    // The Services' addresses lie outside the LAN's /24, and the client must resolve them by ARP.
    host.ip(&format!("route replace {}/16 dev {}", Net::Data.v4(0), Net::Data.device()))?;
    let observer = Observer::start(&host, NEIGHBOR)?;
    let listen = |node: &Host| node.in_namespace(|| Ok(TcpListener::bind((Ipv6Addr::UNSPECIFIED, SERVICE_PORT))?));
    let _listeners = [listen(cluster.site.node(1)?)?, listen(cluster.site.node(2)?)?];
    let ipv4_addresses = (0..SERVICE_COUNT).map(arp::address).collect();
    let clients = Clients {
        host,
        observer,
        ipv4_addresses,
        pinged_addresses: [arp::address(0).into(), Net::Data.v6(WEB_HOST).into()],
    };

    let [_, ipv6] = clients.pinged_addresses;
    let ipv6_service =
        Service::create(&api, "six", &[(ADDRESSES, &ipv6.to_string())], &json!({"ipFamilies": ["IPv6"]}))?;
    ipv6_service.set_endpoints6(MAIN_SLICE, &[ready_on("n3")])?;
    // The IPv6 Service counts too.
    let initial_ipv4_count = u32::try_from(MAX_INTERFACE_ADDRESSES)? - 1;
    create_services(&api, 0..initial_ipv4_count)?;

    let n1 = cluster.site.node(1)?.clone();
    let n2 = cluster.site.node(2)?.clone();
    let n1_process = start_node(cluster, 1)?;
    wait_bound(&n1, Bindings::addresses(MAX_INTERFACE_ADDRESSES))?;

    // More Services turn all addresses into local routes.
    let extra_services = clients.expect_no_loss_during(|| {
        let extra_services = create_services(&api, initial_ipv4_count..SERVICE_COUNT)?;
        wait_bound(&n1, Bindings::local_routes(clients.ipv4_addresses.len() + 1))?;
        Ok(extra_services)
    })?;
    for address in clients.pinged_addresses {
        expect_route_restored(&n1, address)?;
    }

    clients.expect_served(1)?;
    expect_vip_not_source(&n1)?;
    clients.expect_idle_rate()?;
    clients.expect_served_with_arp_ignore(&n1)?;

    start_node(cluster, 2)?;
    clients.expect_takeover(&n1_process)?;
    clients.expect_served(2)?;

    // The next process removes the IPv6 route and the interface that the killed one leaves.
    n1_process.kill();
    start_node(cluster, 1)?;
    wait_bound(&n1, Bindings::NONE)?;

    // With few Services, they become interface addresses again.
    clients.expect_no_loss_during(|| {
        extra_services.iter().try_for_each(Service::delete)?;
        wait_bound(&n2, Bindings::addresses(MAX_INTERFACE_ADDRESSES))
    })
}

/// Creates the IPv4 Services with these numbers.
fn create_services(api: &Api, numbers: Range<u32>) -> Result<Vec<Service>> {
    numbers.map(|number| arp::service(api, number)).collect()
}

fn start_node(cluster: &mut Cluster, number: u8) -> Result<Rc<Process>> {
    let spec = lan_spec(cluster, number)?.flag("arpBurstRate", BURST_RATE);
    cluster.site.vipcast(number, &spec)
}

/// Waits until a node has the expected bindings. The extra interface must exist only if there are local routes.
fn wait_bound(node: &Host, expected: Bindings) -> Result<()> {
    wait::until(&format!("{} to have {expected:?}", node.name()), TIMEOUT, || {
        let actual = Bindings::read(node)?;
        ensure!(actual == expected, "found {actual:?}");

        let interfaces = node.ip("link show")?.matches(": vipcast").count();
        ensure!(interfaces == usize::from(expected.local_routes > 0), "found {interfaces} extra interfaces");
        Ok(())
    })
}

/// Deletes the local route to `address`, and waits for vipcast to add it again.
fn expect_route_restored(node: &Host, address: IpAddr) -> Result<()> {
    let family = if address.is_ipv4() { "-4" } else { "-6" };
    node.ip(&format!("route del local {address} table local proto {ROUTE_PROTOCOL}"))?;
    wait::promptly("the removed route to return", Duration::from_secs(3), || {
        let routes = node.ip(&format!("{family} route show table local to {address}"))?;
        ensure!(!routes.is_empty(), "the route is missing");
        Ok(())
    })
}

/// The node's own connections to the LAN must not leave with a VIP.
fn expect_vip_not_source(node: &Host) -> Result<()> {
    let peers: [IpAddr; 2] = [Net::Data.v4(NEIGHBOR).into(), Net::Data.v6(NEIGHBOR).into()];
    for (peer, node_ip) in peers.into_iter().zip([node_address(1), node_address6(1)]) {
        let route = node.ip(&format!("route get {peer}"))?;
        ensure!(route.contains(&format!("src {node_ip} ")), "unexpected source address: {route}");
    }
    Ok(())
}

/// Waits until every probe has a reply to a ping sent at or after `from`.
fn wait_replies(probes: &[Probe], from: Duration) -> Result<()> {
    wait::until("replies to both pings", TIMEOUT, || {
        for probe in probes {
            ensure!(probe.replies()?.last().is_some_and(|reply| reply.sent >= from), "no reply yet");
        }
        Ok(())
    })
}

impl Clients {
    /// Pings both families during `change`.
    fn expect_no_loss_during<T>(&self, change: impl FnOnce() -> Result<T>) -> Result<T> {
        const PING_INTERVAL: Duration = Duration::from_millis(5);

        let mut probes = Vec::new();
        for address in self.pinged_addresses {
            probes.push(Probe::start(&self.host, address, PING_INTERVAL)?);
        }
        wait_replies(&probes, clock::now())?;

        let from = clock::now();
        let result = change()?;
        wait_replies(&probes, clock::now())?;

        for (probe, address) in probes.iter().zip(self.pinged_addresses) {
            ensure!(probe.lost(from)? == 0, "{} pings to {address} were lost", probe.lost(from)?);
        }
        Ok(result)
    }

    /// The node answers ARP and NDP, and a host-network listener is reachable in both families.
    fn expect_served(&self, node: u8) -> Result<()> {
        self.observer.wait_owner(node, &self.ipv4_addresses, TIMEOUT)?;
        for address in self.pinged_addresses {
            wait::until(&format!("n{node} to accept a connection at {address}"), TIMEOUT, || {
                self.host.ip(&format!("neighbor flush to {address}"))?;
                let destination = SocketAddr::new(address, SERVICE_PORT);
                self.host.in_namespace(|| Ok(TcpStream::connect_timeout(&destination, CONNECT_TIMEOUT)?))?;
                let entry = self.host.ip(&format!("neighbor show to {address}"))?;
                // The node's MAC address ends with the number of the data network (77) and its host number, in hex.
                let mac_suffix = format!(":4d:{:02x} ", node_host_number(node));
                ensure!(entry.contains(&mac_suffix), "the neighbor is {entry}");
                Ok(())
            })?;
        }
        Ok(())
    }

    /// With kube-proxy's `strictARP`, the kernel does not answer for local routes, but n1 must still be reachable.
    fn expect_served_with_arp_ignore(&self, node: &Host) -> Result<()> {
        node.sysctl(&["net.ipv4.conf.all.arp_ignore=1"])?;
        let outcome = self.expect_served(1);
        // Later scenarios use the same node, so the setting is restored even after a failure.
        node.sysctl(&["net.ipv4.conf.all.arp_ignore=0"])?;
        outcome
    }

    /// Once the repeats have ended, announcements continue at no more than [`MAX_IDLE_RATE`].
    fn expect_idle_rate(&self) -> Result<()> {
        let rate = wait::until(&format!("at most {MAX_IDLE_RATE} ARP packets per second"), TIMEOUT * 2, || {
            let rate = self.measure_arp_rate(Duration::from_secs(2))?;
            ensure!(rate > 0.0 && rate <= MAX_IDLE_RATE, "the rate is {rate:.1}");
            Ok(rate)
        })?;
        println!("    figure: ARP packets per second at rest: {rate:.1}");
        Ok(())
    }

    /// Measures the ARP packets per second during `window`.
    fn measure_arp_rate(&self, window: Duration) -> Result<f64> {
        let pause = || {
            sleep(window);
            Ok(())
        };
        self.observer.rate_during(pause).map(|(rate, ())| rate)
    }

    /// Freezes n1. Its kernel has stopped answering when n2 announces the addresses, and n2 keeps to the burst rate.
    fn expect_takeover(&self, owner: &Process) -> Result<()> {
        self.observer.wait_owner(1, &self.ipv4_addresses, TIMEOUT)?;
        let frozen_at = clock::now();
        owner.freeze()?;

        let (announced_at, _) = self.observer.wait_announced(2, &[arp::address(0)], TIMEOUT)?;
        let owners = self.observer.sweep(&[arp::address(0)])?;
        ensure!(!owners.contains_key(&1), "the frozen node still answers: {owners:?}");

        let rate = self.measure_arp_rate(Duration::from_secs(1))?;
        print_timing("takeover after freezing the owner", announced_at.saturating_sub(frozen_at));
        println!("    figure: ARP packets per second during the takeover: {rate:.0}");
        ensure!(rate <= f64::from(BURST_RATE) * RATE_TOLERANCE, "{rate:.0} ARP packets per second during the takeover");
        Ok(())
    }
}
