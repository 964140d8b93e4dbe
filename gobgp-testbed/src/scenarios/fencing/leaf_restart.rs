//! The BGP daemon of the leader's leaf restarts gracefully (RFC 4724), as in the upgrade of a switch. The leaf forwards
//! throughout. The same restart runs with kube-vip and with vipcast, and each client's outages are compared.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{LO, NetworkChange};
use crate::fabric::{Fabric, Layout};
use crate::lab::VIP;
use crate::outcome::{SetupFailed, timing};
use crate::parts::client_go::Timing;
use crate::parts::kubevip::{self, variable};
use crate::parts::router::RouterKind;
use crate::process::Process;
use crate::site::PREFIX;
use crate::support::failover::client::Client;
use crate::support::failover::racks::Racks;
use crate::support::failover::setups::{self, SERVICE_ADDRESSES};
use crate::wait::{self, TIMEOUT};
use crate::{clock, paths};

/// FRR treats a route from the second of its restart differently, so both programs' routes must be older.
const MIN_ROUTE_AGE: Duration = Duration::from_secs(2);
/// How long the daemon is away.
const DOWNTIME: Duration = Duration::from_secs(8);
/// How long it then defers its route selection.
const DEFERRAL: Duration = Duration::from_secs(15);
/// How long the clients are watched after that.
const OBSERVATION: Duration = Duration::from_secs(6);
/// How much longer than with kube-vip a client may wait.
const TOLERANCE: Duration = Duration::from_secs(1);
/// More than the lifetime of a leader's VIP, and less than that of a retained address.
const MAX_LEADER_LIFETIME: Duration = Duration::from_secs(60);
/// kube-vip waits for up to 10 s before it connects to a router.
const KUBE_VIP_TIMEOUT: Duration = Duration::from_secs(40);
/// The node that starts first, and so leads.
const LEADER: u8 = 1;

/// The longest outage of each client, by its address and place.
type Outages = BTreeMap<String, Duration>;

pub(super) fn run(cluster: &mut Cluster, kind: RouterKind) -> Result<()> {
    let layout = Layout { kind, restarts_gracefully: true, ..Layout::THREE_RACKS };
    let reference = with_kube_vip(cluster, layout)?;
    // Only FRR interrupts kube-vip. A long reference would otherwise excuse any outage.
    if kind == RouterKind::Bird {
        timing!(reference.values().all(|outage| *outage <= TOLERANCE), "kube-vip's outages are {reference:?}");
    }
    cluster.reset().context(SetupFailed)?;

    for fence in ["med", "origin", "none"] {
        for (client, outage) in with_vipcast(cluster, layout, fence)? {
            let limit = *reference.get(&client).context("kube-vip had no such client")? + TOLERANCE;
            timing!(outage <= limit, "fence {fence}, {client}: the outage lasted {outage:?}; the bound is {limit:?}");
        }
    }
    Ok(())
}

/// A client of the VIP and one of a Service, behind the spine and in every rack.
struct Clients(BTreeMap<String, Client>);

impl Clients {
    /// Starts the clients, all of which must reach the leader.
    fn start(cluster: &Cluster, fabric: &Fabric, service: Ipv4Addr) -> Result<Self> {
        let mut places = vec![("behind the spine".to_owned(), cluster.site.lab.client.clone())];
        for node in fabric.layout.nodes() {
            places.push((format!("in the rack of n{node}"), fabric.leaf_of(node).host().clone()));
        }

        let mut clients = BTreeMap::new();
        for (name, address) in [("VIP", VIP), ("Service", service)] {
            for (place, host) in &places {
                let client = Client::on_host(host.clone(), address.into())?;
                let owner = client.wait_owner()?;
                ensure!(owner == LEADER, "n{owner} serves {address} {place}");
                clients.insert(format!("{name} {place}"), client);
            }
        }
        Ok(Self(clients))
    }

    /// Restarts the leader's leaf. `inspect` runs late in its deferral, when the node has a session again.
    fn measure_restart(&self, label: &str, fabric: &Fabric, inspect: impl FnOnce() -> Result<()>) -> Result<Outages> {
        let leaf = fabric.leaf_of(LEADER);
        sleep(MIN_ROUTE_AGE);
        let from = clock::now();
        leaf.crash_bgp();
        sleep(DOWNTIME);
        leaf.recover(DEFERRAL)?;

        sleep(DEFERRAL * 4 / 5);
        let paths = fabric.spine.paths(PREFIX)?;
        let has_old_route = paths.iter().any(|path| path.next_hop == fabric.spine_next_hop(LEADER));
        ensure!(has_old_route, "{label}: the spine has not kept the leaf's route: {paths:?}");
        inspect()?;
        sleep((DOWNTIME + DEFERRAL + OBSERVATION).saturating_sub(clock::since(from)));

        let mut outages = Outages::new();
        for (name, client) in &self.0 {
            outages.insert(name.clone(), client.measure_outage(&format!("{label}, {name}"), from)?);
        }
        Ok(outages)
    }
}

fn with_kube_vip(cluster: &mut Cluster, layout: Layout) -> Result<Outages> {
    let fabric = Fabric::start(&mut cluster.site, layout)?;
    let [service, _] = SERVICE_ADDRESSES;
    setups::create_service(cluster, "web", service.into())?;
    // kube-vip binds no such address. These routes stand in for kube-proxy, which serves it on every node.
    let route = format!("local {service} dev lo");
    let serve = |node| NetworkChange::ip(node, &format!("route add {route}"), &format!("route del {route}"));
    let _routes = cluster.site.lab.nodes.iter().map(serve).collect::<Result<Vec<_>>>()?;

    // The other nodes join once the first one has both Leases.
    let mut processes = vec![start_kube_vip(cluster, &fabric, LEADER)?];
    for address in [VIP, service] {
        let next_hop = fabric.spine_next_hop(LEADER);
        fabric.spine.wait_best(&format!("{address}/32"), next_hop, KUBE_VIP_TIMEOUT).context(SetupFailed)?;
    }
    for node in layout.nodes().skip(1) {
        processes.push(start_kube_vip(cluster, &fabric, node)?);
    }

    let outages = Clients::start(cluster, &fabric, service)?.measure_restart("kube-vip", &fabric, || Ok(()))?;
    processes.iter().try_for_each(|process| process.terminate(TIMEOUT)).context(SetupFailed)?;
    Ok(outages)
}

fn start_kube_vip(cluster: &Cluster, fabric: &Fabric, node: u8) -> Result<Process> {
    let mut environment = kubevip::prepare_node(cluster, node)?;
    environment.extend(kubevip::lease_variables(Timing::FAST));
    environment.extend(kubevip::bgp_variables(node, &fabric.peers(node).join(",")));
    environment.extend(["svc_enable", "svc_election"].map(|name| variable(name, "true")));
    kubevip::start(cluster.site.node(node)?, &paths::cached("kube-vip")?, environment)
}

fn with_vipcast(cluster: &mut Cluster, layout: Layout, fence: &str) -> Result<Outages> {
    let label = &format!("fence {fence}");
    let racks = Racks::start(cluster, layout, |spec| setups::with_elected_services(spec).flag("bgpFence", fence))?;
    racks.wait_ready(cluster)?;
    let service = service_of_leader(cluster, &racks)?;
    let clients = Clients::start(cluster, &racks.fabric, service)?;

    let node = cluster.site.node(LEADER)?;
    let outages = clients.measure_restart(label, &racks.fabric, || {
        // The Lease has moved, and the fence of its holder has not changed since.
        let successor = cluster.wait_holder_other_than(LEADER, Duration::ZERO)?;
        let updates =
            racks.fixture.nodes.vipcast(successor)?.logged(&event("route_advertised").field("prefix", PREFIX));
        ensure!(updates.len() == 1, "{label}: n{successor} has sent {updates:#?}");

        for address in [VIP, service] {
            let lifetime = node.lifetime(LO, address.into())?;
            ensure!(
                lifetime > Some(MAX_LEADER_LIFETIME),
                "{label}: {address} is retained with the lifetime {lifetime:?}"
            );
        }
        Ok(())
    })?;
    drop(clients);

    // The former leader gets the VIP back, and with it a leader's lifetime.
    for other in layout.nodes().skip(1) {
        racks.fixture.nodes.vipcast(other)?.terminate(TIMEOUT)?;
    }
    wait::until("the VIP to be bound again", TIMEOUT, || {
        let lifetime = node.lifetime(LO, VIP.into())?.context("it is permanent")?;
        ensure!(lifetime <= MAX_LEADER_LIFETIME, "its lifetime is {lifetime:?}");
        Ok(())
    })?;
    racks.remove(cluster)?;
    Ok(outages)
}

/// Creates elected Services, and returns the address of one that the leader serves.
fn service_of_leader(cluster: &Cluster, racks: &Racks) -> Result<Ipv4Addr> {
    let clients = setups::elected_services(cluster, &racks.fixture)?;
    for (address, client) in SERVICE_ADDRESSES.into_iter().zip(clients) {
        if client.wait_owner()? == LEADER {
            return Ok(address);
        }
    }
    bail!("n{LEADER} serves no Service")
}
