//! The only API server restarts, and rejects requests with 403 until it has loaded the RBAC rules. vipcast must not
//! take that for missing permissions, and no address may move.

use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::fixture::API_START;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{MAIN_SLICE, hosts_with};
use crate::lab::{Net, management_address, node_address, node_numbers};
use crate::parts::api::LEASES;
use crate::parts::apiserver::PORT;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::service::{Service, ready_on};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::wait::{self, TIMEOUT};

/// The node whose API server is the only one.
const SERVER_NODE: u8 = 1;
/// How long the server stays down in each restart. In the last one, it refuses connections so briefly that only some
/// health checks notice.
const DOWNTIMES: [Duration; 3] = [OUTAGE, OUTAGE, Duration::ZERO];
/// Two for each node.
const SERVICE_COUNT: u8 = 6;
/// The last octet of the control-plane VIP. The addresses of the Services follow it.
const FIRST_HOST: u8 = 100;
/// An outage that outlasts every lease.
const OUTAGE: Duration = Duration::from_secs(5);
/// How long nothing may move once the server is ready: more than a lease duration.
const OBSERVATION: Duration = Duration::from_secs(8);
/// How long the owners must stay the same before the first restart.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// The timeout for the Services to be spread over the nodes and stay there for [`SETTLE_TIME`].
const SPREAD_TIMEOUT: Duration = TIMEOUT.saturating_mul(3);
/// Parts of the messages that blame the account.
const PERMISSION_ADVICE: [&str; 5] = ["add the rule", "not permitted", "renew the token", "allow anonymous", "_denied"];

/// The holders of the two Leases, and the nodes that have each address.
#[derive(Debug, PartialEq, Eq)]
struct Ownership {
    /// The control-plane Lease, then the Services lease.
    holders: Vec<String>,
    /// In the order of [`Fixture::addresses`].
    owners: Vec<Vec<u8>>,
}

impl Ownership {
    /// Whether the node owns a Service's address. The first address does not count, as it is the control-plane VIP.
    fn has_service(&self, number: u8) -> bool {
        let mut service_owners = self.owners.iter().skip(1);
        service_owners.any(|nodes| nodes.contains(&number))
    }
}

/// Three nodes that serve the control-plane VIP and the Services, by ARP or by BGP.
struct Fixture {
    /// The router in BGP mode.
    router: Option<Rc<Router>>,
    /// The control-plane VIP, then the addresses of the Services.
    addresses: Vec<IpAddr>,
    /// In node order.
    vipcasts: Vec<Rc<Process>>,
}

/// Restarts the API server while the nodes announce addresses of the LAN by ARP.
pub(super) fn restart_arp(cluster: &mut Cluster) -> Result<()> {
    let addresses = (0..=SERVICE_COUNT).map(|number| IpAddr::V4(Net::Data.v4(FIRST_HOST + number))).collect();
    run(cluster, addresses, None)
}

/// Restarts the API server while the nodes advertise their addresses to BIRD.
pub(super) fn restart_bgp(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let addresses = (0..=SERVICE_COUNT).map(|number| IpAddr::from([10, 90, 0, FIRST_HOST + number])).collect();
    run(cluster, addresses, Some(bird))
}

/// Serves the control-plane VIP and the Services at `addresses`, by BGP if there is a `router`, and restarts the API
/// server.
fn run(cluster: &mut Cluster, addresses: Vec<IpAddr>, router: Option<Rc<Router>>) -> Result<()> {
    // Leave no other API server for the nodes to switch to.
    for server in cluster.servers.iter_mut().skip(1) {
        server.kill();
    }
    let api = cluster.api(SERVER_NODE)?;
    api.grant_events()?;

    // With the default traffic policy, any node may own a Service, wherever its endpoint is.
    let (vip, service_addresses) = addresses.split_first().context("no addresses")?;
    for (number, address) in service_addresses.iter().enumerate() {
        let service = Service::at(&api, &format!("web-{number}"), &address.to_string())?;
        service.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;
    }

    let mut vipcasts = Vec::new();
    for number in node_numbers() {
        let spec = spec(cluster, number, router.as_deref())?.flag("address", vip);
        vipcasts.push(cluster.site.vipcast(number, &spec)?);
    }

    let fixture = Fixture { router, addresses, vipcasts };
    let before = fixture.wait_settled(cluster)?;
    for (restart, downtime) in (1..).zip(DOWNTIMES) {
        fixture.restart(cluster, &before, downtime).with_context(|| format!("restart {restart}"))?;
    }
    Ok(())
}

/// All nodes use and check the API server of [`SERVER_NODE`], so they all become unhealthy and recover in any order.
fn spec(cluster: &Cluster, number: u8, router: Option<&Router>) -> Result<VipcastSpec> {
    let spec = match router {
        Some(router) => cluster.spec(number, &[router])?,
        None => cluster.lan_spec(number, Net::Data.device())?,
    };
    Ok(spec
        .switch("services")
        .switch("servicesElection")
        .flag("k8sConfigPath", cluster.kubeconfig(SERVER_NODE)?.display())
        .flag("controlPlaneHealthCheckAddress", format!("https://{}:{PORT}/readyz", management_address(SERVER_NODE)))
        .flag("controlPlaneHealthCheckCAPath", cluster.pki.ca.display())
        .flag("controlPlaneHealthCheckPeriodSeconds", 1))
}

impl Fixture {
    /// Reads the current lease holders and address owners.
    fn ownership(&self, cluster: &Cluster) -> Result<Ownership> {
        let mut holders = Vec::new();
        for name in ["plndr-cp-lock", "plndr-svcs-lock"] {
            let lease =
                cluster.api(SERVER_NODE)?.lease_at(&format!("{LEASES}/{name}"))?.context("there is no Lease")?;
            holders.push(lease.holder().to_owned());
        }
        let owners = self.addresses.iter().map(|address| self.owners(cluster, *address)).collect::<Result<_>>()?;
        Ok(Ownership { holders, owners })
    }

    /// The nodes that advertise the address, or in ARP mode have it bound.
    fn owners(&self, cluster: &Cluster, address: IpAddr) -> Result<Vec<u8>> {
        if let Some(router) = &self.router {
            let paths = router.paths(&format!("{address}/32"))?;
            let advertises = |number: &u8| paths.iter().any(|path| path.next_hop == node_address(*number));
            return Ok(node_numbers().filter(advertises).collect());
        }
        hosts_with(&cluster.site.lab.nodes, address)
    }

    /// Waits until each address has one owner and each node has a Service, so that no planned move is left.
    fn wait_settled(&self, cluster: &Cluster) -> Result<Ownership> {
        wait::until("the Services to be spread over the nodes", SPREAD_TIMEOUT, || {
            let ownership = self.ownership(cluster)?;
            ensure!(ownership.owners.iter().all(|nodes| nodes.len() == 1), "the ownership is {ownership:?}");
            ensure!(node_numbers().all(|number| ownership.has_service(number)), "the ownership is {ownership:?}");
            wait::holds("the owners to stay", SETTLE_TIME, || self.expect_ownership(cluster, &ownership))?;
            Ok(ownership)
        })
    }

    fn expect_ownership(&self, cluster: &Cluster, expected: &Ownership) -> Result<()> {
        let actual = self.ownership(cluster)?;
        ensure!(actual == *expected, "expected {expected:?}, found {actual:?}");
        Ok(())
    }

    /// Kills and restarts the API server. Every address must return to its owner in `before`.
    fn restart(&self, cluster: &mut Cluster, before: &Ownership, downtime: Duration) -> Result<()> {
        let log_marks: Vec<u64> = self.vipcasts.iter().map(|vipcast| vipcast.log().mark()).collect();
        let server = cluster.server(SERVER_NODE)?;
        server.kill();
        wait::holds("all nodes to keep running", downtime, || {
            self.vipcasts.iter().try_for_each(|vipcast| vipcast.alive())
        })?;
        server.restart()?;
        server.wait_ready(API_START)?;

        // The nodes become healthy in any order. The first must not take the addresses of the others.
        wait::holds("all nodes to leave the addresses to their owners", OBSERVATION, || {
            self.expect_no_advice_or_move(&log_marks, before)
        })?;
        wait::until("the owners to serve again", TIMEOUT, || self.expect_ownership(cluster, before))?;
        self.expect_no_advice_or_move(&log_marks, before)
    }

    /// Fails if a node has logged permission advice or served another node's address since its mark.
    fn expect_no_advice_or_move(&self, log_marks: &[u64], before: &Ownership) -> Result<()> {
        for ((vipcast, mark), number) in self.vipcasts.iter().zip(log_marks).zip(node_numbers()) {
            let log = vipcast.log().since(*mark);
            let advice = log.lines().find(|line| PERMISSION_ADVICE.iter().any(|text| line.contains(text)));
            ensure!(advice.is_none(), "n{number} logged permission advice: {advice:?}");
            for (address, owners) in self.addresses.iter().zip(&before.owners) {
                if !owners.contains(&number) {
                    vipcast.never_logged_since(*mark, &event("address_bound").vip(address))?;
                    let route = event("route_advertised").field("prefix", format!("{address}/32"));
                    vipcast.never_logged_since(*mark, &route)?;
                }
            }
        }
        Ok(())
    }
}
