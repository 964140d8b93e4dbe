//! What the differential test cannot compare with MetalLB, on vipcast's own CRDs and permissions.
//!
//! n1 and n2 share a rack and serve the control-plane VIP. n3 has another router and AS. All peer with a spine.

mod objects;

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use self::objects::{
    FAR_BFD, FAR_LEAF, FAR_LEAF_AS, FAR_NODE_AS, SPINE, SPINE_AS, bfd_profile, configuration, pool, secret, spine_peer,
};
use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{
    MAIN_SLICE, NetworkChange, expect_not_denied, expect_not_logged, neighbor_host, print_timing, wait_warning,
};
use crate::host::Host;
use crate::lab::{NODE_AS, Net, VIP, node_address};
use crate::outcome::timing;
use crate::parts::api::{LEASES, NODES, object_path};
use crate::parts::apiserver;
use crate::parts::arp::Observer;
use crate::parts::bfd::Bfd;
use crate::parts::metallb::{self, Crds, Installation, NAMESPACE, object};
use crate::parts::responders::{Responders, longest};
use crate::parts::router::{Neighbor, Router, RouterConfig, RouterKind};
use crate::parts::service::{Service, ready_on};
use crate::process::Process;
use crate::support::metallb::{
    HOLD_TIME, arp_observer, expect_routes, l2_owners, session_socket, wait_l2_owner, wait_routes,
};
use crate::support::monitoring::expect_metrics;
use crate::wait::{self, TIMEOUT};

/// The nodes in the rack of the near leaf, and the only node in that of the far leaf.
const NEAR_NODES: &[u8] = &[1, 2];
const FAR_NODE: u8 = 3;
const ALL_NODES: &[u8] = &[1, 2, 3];

/// The addresses of the pool `lan`: that of the Service `web`, and one that another host uses at first.
const WEB_IP: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 100);
const CONFLICT_IP: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 101);
/// The first addresses of the pool `routed`.
const ROUTED_IP: Ipv4Addr = Ipv4Addr::new(10, 90, 0, 1);
const SECOND_ROUTED_IP: Ipv4Addr = Ipv4Addr::new(10, 90, 0, 2);
const THIRD_ROUTED_IP: Ipv4Addr = Ipv4Addr::new(10, 90, 0, 3);

/// The TCP-MD5 password of the far leaf.
const PASSWORD: &str = "rack-three-secret";
const POOL_ANNOTATION: &str = "metallb.io/address-pool";
/// The annotation that lets Services share an address.
const SHARING_KEY: (&str, &str) = ("metallb.io/allow-shared-ip", "web");
/// The port of the Services. One that shares an address needs another.
const HTTP_PORT: u16 = 80;
const SMTP_PORT: u16 = 25;

/// After this time, a port counts as unreachable.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(700);
/// The bound for another node to answer ARP after the owner is cut off.
const FAILOVER_BOUND: Duration = Duration::from_secs(1);
/// How long the API servers are unreachable.
const API_OUTAGE: Duration = Duration::from_secs(8);
/// How long the Services are watched after each kind of change, for a reaction that must not come.
const AFTER_ENDPOINT_EDIT: Duration = Duration::from_millis(500);
const AFTER_POOL_DELETION: Duration = Duration::from_secs(1);
const AFTER_CRD_DELETION: Duration = Duration::from_secs(2);
const AFTER_API_OUTAGE: Duration = Duration::from_secs(2);
/// How long a client waits for a reply. The process answers, and competes for the CPU with reconnecting watches.
const ARP_RETRANSMISSION: Duration = Duration::from_secs(1);
const AFTER_PARTITION: Duration = Duration::from_secs(3);

/// Runs the steps in order, because each starts from the state that the previous one left.
pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    let mut fixture = Fixture::start(cluster)?;
    fixture.check_rack_peers()?;
    fixture.check_peer_edits()?;
    fixture.check_address_conflict()?;
    fixture.check_hidden_listeners(cluster)?;
    fixture.check_status(cluster)?;
    fixture.check_shared_address()?;
    fixture.check_invalid_objects()?;
    fixture.check_failover(cluster)?;
    fixture.check_api_outage(cluster)?;
    fixture.restart_with_pending_service(cluster)?;
    fixture.check_deletions()?;

    // No log has the password, or a request that the API server denied.
    fixture.vipcasts.iter().try_for_each(|vipcast| expect_not_denied(vipcast))?;
    fixture.vipcasts.iter().try_for_each(|vipcast| expect_not_logged(vipcast, &[PASSWORD]))
}

/// Three routers and three nodes, which serve the Service `web` by ARP and the Service `routed` by BGP.
struct Fixture {
    installation: Installation,
    /// The router of the rack with n1 and n2.
    near_leaf: Rc<Router>,
    /// The router of n3's rack.
    far_leaf: Rc<Router>,
    spine: Rc<Router>,
    /// A client on the LAN.
    neighbor: Host,
    /// Sends ARP requests to find out which node answers for an address.
    observer: Observer,
    vipcasts: Vec<Rc<Process>>,
    web: Service,
    routed: Service,
}

/// Starts a BIRD on an additional host with this name and host number.
fn start_router(cluster: &mut Cluster, name: &str, number: u8, conf: RouterConfig) -> Result<Rc<Router>> {
    let host = cluster.site.host(name, number)?;
    cluster.site.router_on(
        &host,
        RouterKind::Bird,
        RouterConfig { router_id: Net::Data.v4(number), no_kernel_routes: true, ..conf },
    )
}

/// Creates a Service with one endpoint, on n3.
fn create_service(installation: &Installation, name: &str, annotations: &[(&str, &str)], port: u16) -> Result<Service> {
    let ports = json!({"ports": [{"name": "http", "protocol": "TCP", "port": port}]});
    let service = Service::create(&installation.api, name, annotations, &ports)?;
    service.set_endpoints(MAIN_SLICE, &[ready_on("n3")])?;
    Ok(service)
}

/// Creates a Service that requests an address from this pool.
fn create_in_pool(installation: &Installation, name: &str, pool: &str) -> Result<Service> {
    create_service(installation, name, &[(POOL_ANNOTATION, pool)], HTTP_PORT)
}

fn wait_address(service: &Service, address: Ipv4Addr) -> Result<()> {
    service.wait_status(&[&address.to_string()], TIMEOUT)
}

/// The status that a node reports for the Service `routed`.
fn bgp_status(node: &str, leaf: &str) -> Value {
    json!({"node": node, "serviceName": "routed", "serviceNamespace": "default", "peers": [leaf, "spine"]})
}

/// Whether `host` can connect to the API server's port at this address.
fn reaches_api(host: &Host, address: IpAddr) -> Result<bool> {
    let server = SocketAddr::new(address, apiserver::PORT);
    host.in_namespace(|| Ok(TcpStream::connect_timeout(&server, CONNECT_TIMEOUT).is_ok()))
}

impl Fixture {
    fn start(cluster: &mut Cluster) -> Result<Self> {
        let conf = RouterConfig { hold: HOLD_TIME, ..RouterConfig::new(RouterKind::Bird) };
        let far_node = Neighbor {
            asn: FAR_NODE_AS,
            password: Some(PASSWORD.to_owned()),
            bfd: Some(FAR_BFD),
            ..Neighbor::new(node_address(FAR_NODE))
        };
        let far_conf = RouterConfig { asn: FAR_LEAF_AS, neighbors: vec![far_node], ..conf.clone() };
        let installation = Installation::new(cluster, Crds::Vipcast)?;

        // `check_rack_peers` checks that this password fails, and then corrects it.
        installation.api.apply(&secret("outdated"))?;
        configuration().iter().try_for_each(|object| installation.api.apply(object))?;

        let mut fixture = Self {
            near_leaf: cluster.site.router(RouterKind::Bird, conf.clone())?,
            far_leaf: start_router(cluster, "rack", FAR_LEAF, far_conf)?,
            spine: start_router(cluster, "spine", SPINE, RouterConfig { asn: SPINE_AS, ..conf })?,
            neighbor: neighbor_host(&mut cluster.site)?,
            observer: arp_observer(&mut cluster.site)?,
            vipcasts: Vec::new(),
            web: create_service(&installation, "web", &[(POOL_ANNOTATION, "lan"), SHARING_KEY], HTTP_PORT)?,
            routed: create_in_pool(&installation, "routed", "routed")?,
            installation,
        };
        fixture.start_vipcast(cluster)?;
        wait_address(&fixture.web, WEB_IP)?;
        wait_address(&fixture.routed, ROUTED_IP)?;
        Ok(fixture)
    }

    /// Starts vipcast on all nodes, in place of any earlier processes.
    fn start_vipcast(&mut self, cluster: &mut Cluster) -> Result<()> {
        self.vipcasts.clear();
        for &number in ALL_NODES {
            let mut spec = self.installation.spec(cluster, number)?;
            // The flags configure the same peer as the BGPPeer `near-leaf`, so the two must share a session.
            if NEAR_NODES.contains(&number) {
                spec = spec
                    .switch("controlplane")
                    .switch("leaderElection")
                    .flag("address", VIP)
                    .flag("interface", "lo")
                    .switch("bgp")
                    .flag("localAS", NODE_AS)
                    .plain_peer(RouterKind::Bird.address(), RouterKind::Bird.asn());
            }
            self.vipcasts.push(cluster.site.vipcast(number, &spec)?);
        }
        Ok(())
    }

    /// Fails unless each router has `routed` from its nodes, and one node answers ARP for `web`.
    fn expect_served(&self) -> Result<()> {
        expect_routes(&self.near_leaf, ROUTED_IP, NEAR_NODES)?;
        expect_routes(&self.far_leaf, ROUTED_IP, &[FAR_NODE])?;
        expect_routes(&self.spine, ROUTED_IP, ALL_NODES)?;
        let owners = self.observer.sweep_within(&[WEB_IP], ARP_RETRANSMISSION)?;
        ensure!(owners.len() == 1, "{owners:?} answer ARP for {WEB_IP}");
        Ok(())
    }

    fn wait_served(&self) -> Result<()> {
        wait::until("the Services to be announced", TIMEOUT, || self.expect_served())
    }

    /// Each rack peers with its own router. The control-plane VIP and the Service share the session with the near one.
    fn check_rack_peers(&self) -> Result<()> {
        // The far leaf's session comes up only once the Secret has the right password.
        wait_routes(&self.near_leaf, ROUTED_IP, NEAR_NODES)?;
        ensure!(!self.far_leaf.session(node_address(FAR_NODE))?.established, "the session is up with a wrong password");
        self.installation.api.apply(&secret(PASSWORD))?;
        self.wait_served()?;
        let path = self.far_leaf.wait_best(&format!("{ROUTED_IP}/32"), node_address(FAR_NODE), TIMEOUT)?;
        ensure!(path.as_path == [FAR_NODE_AS], "the path is {path:?}");

        wait::until("the control-plane VIP", TIMEOUT, || {
            self.near_leaf.best(&format!("{VIP}/32"))?.context("no route")
        })?;

        // Each pool is announced only in the way that its advertisement names.
        expect_routes(&self.near_leaf, WEB_IP, &[])?;
        ensure!(l2_owners(&self.observer, ROUTED_IP)?.is_empty(), "a node answers ARP for an address of a BGP pool");
        Ok(())
    }

    /// Identifies each node's session with its leaf.
    fn leaf_sessions(&self) -> Result<Vec<String>> {
        let sessions = [(&self.near_leaf, 1), (&self.near_leaf, 2), (&self.far_leaf, FAR_NODE)];
        sessions.iter().map(|(router, number)| session_socket(router, *number)).collect()
    }

    /// No other peer, BFDProfile or Service resets a session. A session that a label restores gets its routes again.
    fn check_peer_edits(&self) -> Result<()> {
        let leaf_sessions = self.leaf_sessions()?;
        let spine_session = session_socket(&self.spine, 1)?;

        // A new hold time resets the sessions with the spine alone.
        self.installation.api.apply(&spine_peer("30s"))?;
        wait::until("a new session with the spine", TIMEOUT, || {
            ensure!(session_socket(&self.spine, 1)? != spine_session, "the old one is up");
            self.expect_served()
        })?;

        // The running BFD session takes the timers of an edited profile.
        self.wait_far_bfd(FAR_BFD)?;
        let slower_timers = Bfd { tx: 500, rx: 400, multiplier: 90 };
        self.installation.api.apply(&bfd_profile(slower_timers))?;
        self.wait_far_bfd(slower_timers)?;

        // A Service comes and goes over the existing sessions.
        let service = create_in_pool(&self.installation, "brief", "routed")?;
        wait_routes(&self.near_leaf, SECOND_ROUTED_IP, NEAR_NODES)?;
        service.delete()?;
        wait_routes(&self.near_leaf, SECOND_ROUTED_IP, &[])?;
        ensure!(self.leaf_sessions()? == leaf_sessions, "{leaf_sessions:?} became {:?}", self.leaf_sessions()?);

        // Outside its rack, n3 no longer peers with the far leaf.
        self.set_rack_of_n3("none")?;
        wait_routes(&self.far_leaf, ROUTED_IP, &[])?;
        self.set_rack_of_n3("r3")?;
        self.wait_served()
    }

    /// Waits until the far leaf follows these timers of n3, which must be no faster than its own.
    fn wait_far_bfd(&self, timers: Bfd) -> Result<()> {
        let interval = Duration::from_millis(timers.rx.into());
        let detection_time = Duration::from_millis(timers.tx.into()) * timers.multiplier.into();
        self.far_leaf.wait_bfd(node_address(FAR_NODE), &format!("{timers:?}"), TIMEOUT, |session| {
            session.is_up() && session.interval == interval && session.detection_time == detection_time
        })?;
        Ok(())
    }

    fn set_rack_of_n3(&self, rack: &str) -> Result<()> {
        self.installation.api.merge(&format!("{NODES}/n3"), &json!({"metadata": {"labels": {"rack": rack}}}))
    }

    /// No node answers for an address while another host uses it.
    fn check_address_conflict(&self) -> Result<()> {
        let other_host = NetworkChange::address(&self.neighbor, &format!("{CONFLICT_IP}/24"), Net::Data.device())?;
        let address = CONFLICT_IP.to_string();
        let request = [("metallb.universe.tf/loadBalancerIPs", address.as_str())];
        let service = create_service(&self.installation, "taken", &request, HTTP_PORT)?;
        wait_warning(|| service.events(), &address)?;
        ensure!(l2_owners(&self.observer, CONFLICT_IP)?.is_empty(), "a node answers for another host's address");

        drop(other_host);
        wait_l2_owner(&self.observer, CONFLICT_IP).map(drop)
    }

    /// The API servers listen on all addresses of their nodes, but must not be reachable at those of Services.
    fn check_hidden_listeners(&self, cluster: &Cluster) -> Result<()> {
        let owner = wait_l2_owner(&self.observer, WEB_IP)?;
        // The port must be open at the node's own address, or the other two checks would prove nothing.
        wait::until("the node's own address to connect", TIMEOUT, || {
            ensure!(reaches_api(&self.neighbor, node_address(owner))?, "no connection");
            Ok(())
        })?;
        ensure!(!reaches_api(&self.neighbor, WEB_IP.into())?, "the API server is reachable at {WEB_IP}");
        ensure!(
            !reaches_api(&cluster.site.lab.client, ROUTED_IP.into())?,
            "the API server is reachable at {ROUTED_IP}"
        );
        Ok(())
    }

    /// Waits until the status objects of a Service have these values, in any order.
    fn wait_status(&self, resource: &str, service: &str, expected: &[Value]) -> Result<()> {
        wait::until(&format!("the {resource} of {service}"), TIMEOUT, || {
            let selector = format!("?labelSelector=metallb.io/service-name={service}");
            let objects = self.installation.api.list(&(metallb::collection(resource) + &selector))?;
            let statuses: Vec<&Value> = objects.iter().filter_map(|object| object.get("status")).collect();
            ensure!(
                statuses.len() == expected.len() && expected.iter().all(|status| statuses.contains(&status)),
                "the status objects have {statuses:?}"
            );
            Ok(())
        })
    }

    fn wait_l2_status(&self) -> Result<()> {
        let node = format!("n{}", wait_l2_owner(&self.observer, WEB_IP)?);
        let interfaces = json!([{"name": Net::Data.device()}, {"name": Net::Management.device()}]);
        let status =
            json!({"node": node, "serviceName": "web", "serviceNamespace": "default", "interfaces": interfaces});
        self.wait_status("servicel2statuses", "web", &[status])
    }

    /// MetalLB's status objects and pool metrics reflect the announcements.
    fn check_status(&self, cluster: &Cluster) -> Result<()> {
        self.wait_l2_status()?;
        let expected = [bgp_status("n1", "near-leaf"), bgp_status("n2", "near-leaf"), bgp_status("n3", "far-leaf")];
        self.wait_status("servicebgpstatuses", "routed", &expected)?;

        let lease = self.installation.api.lease_at(&format!("{LEASES}/plndr-svcs-lock"))?;
        let lease = lease.context("there is no Services lease")?;
        let leader = cluster.site.lab.nodes.iter().find(|node| node.name() == lease.holder());
        // `routed` has nine addresses and one Service. Both addresses of `lan` are assigned.
        let usage = [
            r#"vipcast_pool_addresses{family="IPv4",pool="routed"} 9"#,
            r#"vipcast_pool_addresses_assigned{family="IPv4",pool="lan"} 2"#,
            r#"metallb_allocator_addresses_total{pool="lan"} 2"#,
            r#"metallb_allocator_addresses_in_use_total{pool="routed"} 1"#,
        ];
        expect_metrics(leader.context("no node holds the Services lease")?, &usage)
    }

    /// A shared address has one owner, and stays up while either Service has an endpoint.
    fn check_shared_address(&self) -> Result<()> {
        let mail = create_service(&self.installation, "mail", &[(POOL_ANNOTATION, "lan"), SHARING_KEY], SMTP_PORT)?;
        wait_address(&mail, WEB_IP)?;

        // One of the two Services loses its endpoint.
        mail.set_endpoints(MAIN_SLICE, &[])?;
        wait::holds("the shared address", AFTER_ENDPOINT_EDIT, || self.expect_served())?;

        // Their endpoints move to different nodes, and one Service is deleted.
        mail.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;
        self.web.set_endpoints(MAIN_SLICE, &[ready_on("n2")])?;
        mail.delete()?;
        wait::holds("the shared address", AFTER_ENDPOINT_EDIT, || self.expect_served())
    }

    /// An invalid object is reported, keeps its last valid form, and does not stop other edits.
    fn check_invalid_objects(&self) -> Result<()> {
        let api = &self.installation.api;
        api.apply(&pool("routed", "10.90.0.300/24"))?;
        let events = format!("/api/v1/namespaces/{NAMESPACE}/events");
        wait_warning(|| api.events(&events, "IPAddressPool", "routed"), "10.90.0.300")?;

        // An edit of another object still applies, and so does a new Service of the pool.
        let tagged = json!({"ipAddressPools": ["routed"], "communities": ["65000:9"]});
        api.apply(&object("BGPAdvertisement", "routed", tagged))?;

        let service = create_in_pool(&self.installation, "later", "routed")?;
        wait_address(&service, SECOND_ROUTED_IP)?;
        wait::until("the new community", TIMEOUT, || {
            let path = self.far_leaf.best(&format!("{SECOND_ROUTED_IP}/32"))?.context("no route")?;
            ensure!(path.communities.contains("65000:9"), "the path is {path:?}");
            Ok(())
        })?;
        service.delete()?;
        configuration().iter().try_for_each(|object| api.apply(object))?;
        self.wait_served()
    }

    /// Another node answers ARP within a second after the owner is cut off from all networks.
    fn check_failover(&self, cluster: &mut Cluster) -> Result<()> {
        let owner = wait_l2_owner(&self.observer, WEB_IP)?;
        let responders = Responders::watch(&mut cluster.site, vec![WEB_IP])?;
        let from = clock::now();
        cluster.site.lab.cut_all(&[cluster.site.node(owner)?.clone()], &[Net::Data, Net::Management])?;
        let outcome = wait::until("another node to answer", TIMEOUT, || {
            let samples = responders.since(from)?;
            let is_taken_over = samples.iter().flat_map(|sample| &sample.nodes).any(|node| *node != owner);
            ensure!(is_taken_over, "none does");
            Ok(())
        });
        cluster.site.lab.heal_all()?;
        outcome?;

        let outage = longest(&responders.since(from)?, WEB_IP, |sample| sample.nodes.is_empty());
        drop(responders);
        print_timing("L2 failover", outage);
        timing!(outage < FAILOVER_BOUND, "the failover took {outage:?}");
        self.wait_served()?;
        self.wait_l2_status()
    }

    /// The Services stay announced while no node reaches an API server.
    fn check_api_outage(&self, cluster: &Cluster) -> Result<()> {
        // After the partition of `check_failover`, a node's sessions and API server need some time to recover.
        wait::until("all nodes to recover", TIMEOUT * 2, || {
            wait::holds("the Services", AFTER_PARTITION, || self.expect_served())
        })?;

        let drop_api_traffic = format!("tcp dport {} drop", apiserver::PORT);
        let mut firewalls = Vec::new();
        for node in &cluster.site.lab.nodes {
            firewalls.push(NetworkChange::input_filter(node, &drop_api_traffic)?);
        }
        wait::holds("the Services without the API", API_OUTAGE, || self.expect_served())?;
        drop(firewalls);
        wait::holds("the Services after the outage", AFTER_API_OUTAGE, || self.expect_served())
    }

    /// After a restart, a waiting Service does not take an address that another has.
    fn restart_with_pending_service(&mut self, cluster: &mut Cluster) -> Result<()> {
        // The pool is exhausted, because the Service of `check_address_conflict` has its second address. The new
        // name sorts first, so an allocation in the order of names would favor it.
        let pending_service = create_in_pool(&self.installation, "a-pending", "lan")?;
        wait_warning(|| pending_service.events(), "lan")?;
        for vipcast in &self.vipcasts {
            vipcast.terminate(TIMEOUT)?;
            expect_not_denied(vipcast)?;
        }
        self.start_vipcast(cluster)?;
        for vipcast in &self.vipcasts {
            vipcast.wait_log(&event("placement_active"), TIMEOUT)?;
        }
        self.wait_served()?;
        pending_service.wait_status(&[], Duration::ZERO)?;
        pending_service.delete()?;
        self.expect_addresses()
    }

    /// Fails unless both Services still have their first addresses.
    fn expect_addresses(&self) -> Result<()> {
        self.web.wait_status(&[&WEB_IP.to_string()], Duration::ZERO)?;
        self.routed.wait_status(&[&ROUTED_IP.to_string()], Duration::ZERO)
    }

    /// Deleting pools or the CRDs renumbers nothing, and a new pool does not hand out a kept address.
    fn check_deletions(&self) -> Result<()> {
        let api = &self.installation.api;
        // Only the name of a pool matters for its path.
        for name in ["lan", "routed"] {
            api.delete(&object_path(&pool(name, ""))?)?;
        }
        wait::holds("the Services without pools", AFTER_POOL_DELETION, || self.expect_served())?;

        // A new pool covers the address that `routed` keeps, and must skip it.
        api.apply(&pool("renamed", "10.90.0.1-10.90.0.9"))?;
        let service = create_service(&self.installation, "newcomer", &[], HTTP_PORT)?;
        wait_address(&service, SECOND_ROUTED_IP)?;

        // Deleting the CRDs deletes all objects. After a new installation, the first two addresses are still taken.
        self.installation.delete_crds()?;
        wait::holds("the addresses without CRDs", AFTER_CRD_DELETION, || self.expect_addresses())?;
        self.installation.install_crds(Crds::Vipcast)?;
        configuration().iter().try_for_each(|object| api.apply(object))?;
        let service = create_in_pool(&self.installation, "last", "routed")?;
        wait_address(&service, THIRD_ROUTED_IP)?;
        self.wait_served()?;
        self.expect_addresses()
    }
}
