//! What users and the network see of a load balancer: assigned addresses, ARP answers and routes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::rc::Rc;

use anyhow::{Result, anyhow, ensure};
use serde_json::Value;

use super::edits::{INTERNAL_ROUTER, LISTED_POOLS, MIRRORED, ipv4_addresses};
use super::{MARKER, MARKER_NETWORK};
use crate::cluster::Cluster;
use crate::expect::DEFAULT_LOCAL_PREF;
use crate::json::Lookup as _;
use crate::lab::{NODE_AS, Net, OPS_HOST, node_address};
use crate::parts::api::Api;
use crate::parts::arp::Observer;
use crate::parts::router::{BgpPath, Router, RouterConfig, RouterKind};
use crate::parts::{bird, metallb};
use crate::support::metallb::{BareLan, HOLD_TIME, arp_observer};

/// The API client, a host on each LAN and the two routers through which the load balancer is observed.
pub(super) struct Observers {
    api: Api,
    data: Observer,
    management: Observer,
    pub(super) bare: BareLan,
    /// The eBGP router, with which all nodes peer.
    pub(super) external: Rc<Router>,
    /// The iBGP router, with which only the selected nodes peer.
    internal: Rc<Router>,
}

impl Observers {
    pub(super) fn start(cluster: &mut Cluster) -> Result<Self> {
        let conf = RouterConfig { no_kernel_routes: true, hold: HOLD_TIME, ..RouterConfig::new(RouterKind::Bird) };
        let external = cluster.site.router(RouterKind::Bird, conf.clone())?;
        let host = cluster.site.host("rack", INTERNAL_ROUTER)?;
        let conf = RouterConfig { asn: NODE_AS, router_id: Net::Data.v4(INTERNAL_ROUTER), ..conf };
        let internal = cluster.site.router_on(&host, RouterKind::Bird, conf)?;
        Ok(Self {
            api: cluster.api(1)?,
            data: arp_observer(&mut cluster.site)?,
            management: Observer::start_on(&cluster.site.lab.ops, Net::Management, OPS_HOST)?,
            bare: BareLan::build(cluster)?,
            external,
            internal,
        })
    }

    /// Reads the Services, the pools, the ARP answers and the routes, without those of the marker.
    pub(super) fn snapshot(&self) -> Result<Snapshot> {
        let mut snapshot = Snapshot::default();
        // Only generated Services have the label `tier`.
        for service in self.api.list("/api/v1/services?labelSelector=tier")? {
            if service.text_at("/spec/type") == "LoadBalancer" {
                snapshot.services.insert(service.text_at("/metadata/name").to_owned(), Assignment::of(&service));
            }
        }
        snapshot.services.remove(MARKER);

        for pool in self.api.list(&metallb::collection("ipaddresspools"))? {
            snapshot.pools.insert(pool.text_at("/metadata/name").to_owned(), PoolUsage::of(&pool));
        }
        snapshot.pools.remove(MARKER);

        self.add_arp_answers(&mut snapshot)?;
        snapshot.routes.extend(routes(&self.external)?);
        snapshot.routes.extend(routes(&self.internal)?);
        Ok(snapshot)
    }

    /// Requests all addresses on each LAN. An unanswered request takes a while, so the LANs are queried together.
    fn add_arp_answers(&self, snapshot: &mut Snapshot) -> Result<()> {
        let addresses = &[ipv4_addresses(), LISTED_POOLS.map(|(_, address)| address).to_vec()].concat();
        let sweeps = std::thread::scope(|scope| {
            let observers = [&self.data, &self.management, &self.bare.observer];
            observers.map(|observer| scope.spawn(move || observer.sweep(addresses))).map(|sweep| sweep.join())
        });
        for (interface, sweep) in
            [Net::Data.device(), Net::Management.device(), BareLan::DEVICE].into_iter().zip(sweeps)
        {
            for (node, addresses) in sweep.map_err(|_| anyhow!("the observer of {interface} has panicked"))?? {
                for address in addresses {
                    snapshot.owners.entry(address).or_default().insert(node);
                    snapshot.interfaces.entry(address).or_default().insert(interface);
                }
            }
        }
        Ok(())
    }
}

/// All BGP routes of a router, except those of the marker.
fn routes(router: &Router) -> Result<Vec<Route>> {
    let table = bird::query(router.host(), &["show", "route", "where", "source = RTS_BGP"])?;
    // Only the prefixes in BIRD's table contain a slash.
    let prefixes = table.split_whitespace().filter(|word| word.contains('/') && !word.starts_with(MARKER_NETWORK));
    let mut routes = Vec::new();
    for prefix in prefixes {
        // `Router::paths` looks for the longest match, which is the prefix itself.
        routes.extend(router.paths(prefix)?.into_iter().map(|path| Route::new(router, path)));
    }
    Ok(routes)
}

/// A Service's addresses in the order of its status, and the pool that its annotation names.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Assignment {
    addresses: Vec<String>,
    pool: String,
}

impl Assignment {
    fn of(service: &Value) -> Self {
        let ingress = service.items_at("/status/loadBalancer/ingress");
        Self {
            addresses: ingress.iter().map(|entry| entry.text_at("/ip").to_owned()).collect(),
            pool: service.text_at("/metadata/annotations/metallb.io~1ip-allocated-from-pool").to_owned(),
        }
    }
}

/// The numbers of addresses in a pool's status.
#[derive(Debug, Clone, PartialEq, Eq)]
struct PoolUsage {
    assigned_ipv4: Option<u64>,
    available_ipv4: Option<u64>,
    assigned_ipv6: Option<u64>,
    available_ipv6: Option<u64>,
}

impl PoolUsage {
    fn of(pool: &Value) -> Self {
        Self {
            assigned_ipv4: pool.pointer("/status/assignedIPv4").and_then(Value::as_u64),
            available_ipv4: pool.pointer("/status/availableIPv4").and_then(Value::as_u64),
            assigned_ipv6: pool.pointer("/status/assignedIPv6").and_then(Value::as_u64),
            available_ipv6: pool.pointer("/status/availableIPv6").and_then(Value::as_u64),
        }
    }
}

/// A path in a router, in a form that can be compared between the two programs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Route {
    router: String,
    prefix: String,
    next_hop: IpAddr,
    attributes: String,
}

impl Route {
    fn new(router: &Router, path: BgpPath) -> Self {
        let BgpPath { prefix, next_hop, as_path, origin, med, local_pref, communities, best: _ } = path;
        // A deliberate difference: without `localPref`, the native backend sends 0 and vipcast the usual 100.
        let local_pref = local_pref.filter(|value| *value != 0).unwrap_or(DEFAULT_LOCAL_PREF);
        let attributes = format!("{as_path:?} {origin:?} MED {med:?} LOCAL_PREF {local_pref} {communities:?}");
        Self { router: router.host().name().to_owned(), prefix, next_hop, attributes }
    }
}

/// The state at one time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Snapshot {
    services: BTreeMap<String, Assignment>,
    pools: BTreeMap<String, PoolUsage>,
    /// The nodes that answer ARP.
    owners: BTreeMap<Ipv4Addr, BTreeSet<u8>>,
    /// The interfaces on which they do.
    interfaces: BTreeMap<Ipv4Addr, BTreeSet<&'static str>>,
    routes: BTreeSet<Route>,
}

impl Snapshot {
    /// The Services that have no address.
    pub(super) fn pending(&self) -> BTreeSet<String> {
        let services = self.services.iter().filter(|(_, assignment)| assignment.addresses.is_empty());
        services.map(|(name, _)| name.clone()).collect()
    }

    /// The Services that have lost an address.
    pub(super) fn renumbered_since(&self, before: &Self) -> BTreeSet<String> {
        let mut renumbered = BTreeSet::new();
        for (name, current) in &self.services {
            let Some(earlier) = before.services.get(name) else { continue };
            if earlier.addresses.iter().any(|address| !current.addresses.contains(address)) {
                renumbered.insert(name.clone());
            }
        }
        renumbered
    }

    pub(super) fn expect_single_owners(&self) -> Result<()> {
        ensure!(self.owners.values().all(|nodes| nodes.len() == 1), "the L2 owners are {:?}", self.owners);
        Ok(())
    }

    /// Compares vipcast's state with MetalLB's.
    pub(super) fn expect_equivalent(&self, metallb: &Self) -> Result<()> {
        ensure!(
            self.services == metallb.services,
            "vipcast has {:?}\nMetalLB has {:?}",
            self.services,
            metallb.services
        );
        ensure!(self.pools == metallb.pools, "vipcast has {:?}\nMetalLB has {:?}", self.pools, metallb.pools);
        let extra: Vec<&Route> = self.routes.difference(&metallb.routes).collect();
        let missing: Vec<&Route> = metallb.routes.difference(&self.routes).collect();
        ensure!(extra.is_empty() && missing.is_empty(), "only vipcast has {extra:?}\nonly MetalLB has {missing:?}");

        // A deliberate difference: vipcast chooses among the eligible nodes by placement, and not by a hash.
        ensure!(
            self.interfaces == metallb.interfaces,
            "vipcast answers {:?}\nMetalLB answers {:?}",
            self.interfaces,
            metallb.interfaces
        );
        self.expect_single_owners()?;
        self.expect_eligible_owners(metallb)
    }

    /// Fails if a node answers ARP for an address that MetalLB would not give it. MetalLB reveals the eligible nodes
    /// only for the [`MIRRORED`] addresses, where they are the next hops of the routes.
    fn expect_eligible_owners(&self, metallb: &Self) -> Result<()> {
        for (address, nodes) in self.owners.iter().filter(|(address, _)| MIRRORED.contains(*address)) {
            let is_eligible = nodes.iter().all(|node| metallb.has_route(*address, *node));
            ensure!(is_eligible, "{nodes:?} answers for {address}, but is not eligible with MetalLB");
        }
        Ok(())
    }

    fn has_route(&self, address: Ipv4Addr, node: u8) -> bool {
        let prefix = format!("{address}/32");
        self.routes.iter().any(|route| route.prefix == prefix && route.next_hop == node_address(node))
    }
}

impl fmt::Display for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, assignment) in &self.services {
            write!(f, "{name} {:?}, ", assignment.addresses)?;
        }
        write!(f, "ARP {:?} on {:?}, {} routes", self.owners, self.interfaces, self.routes.len())
    }
}
