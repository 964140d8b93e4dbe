//! Derives edits of MetalLB's objects, Services, endpoints and Nodes from a seed.
//!
//! It avoids the cases in which MetalLB's result is random: pools of equal rank, several Services that wait for one
//! address, and two advertisements for one prefix, of which the native backend sends either.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

use serde_json::{Value, json};

use super::objects::{Request, ServiceSpec, endpoint_slice, node, service_from_pool};
use crate::lab::{NODE_AS, Net, node_numbers};
use crate::parts::metallb::object;
use crate::parts::router::RouterKind;
use crate::random::Random;
use crate::support::metallb::BareLan;

/// The namespaces of the Services.
pub(super) const NAMESPACES: [&str; 2] = ["default", "team"];
/// The host number of the iBGP router.
pub(super) const INTERNAL_ROUTER: u8 = 6;
/// The addresses of the pool `both`. Its two advertisements select the same nodes, so the routes to an address show
/// which nodes may answer ARP for it.
pub(super) const MIRRORED: RangeInclusive<Ipv4Addr> = Ipv4Addr::new(10, 77, 0, 112)..=Ipv4Addr::new(10, 77, 0, 115);

/// Two pools of one Service each, whose advertisement lists interfaces: in the nodes' subnet, and outside it.
pub(super) const LISTED_POOLS: [(&str, Ipv4Addr); 2] =
    [("on-link", Ipv4Addr::new(10, 77, 0, 120)), ("off-link", Ipv4Addr::new(10, 92, 0, 1))];

/// The bounds for the number of Services. Below the first, a sequence creates Services before it edits them.
const MIN_SERVICES: usize = 3;
const MAX_SERVICES: usize = 8;
/// The ports of the Services. There are few, so that Services which share an address often conflict.
const PORTS: [u16; 3] = [80, 81, 82];
/// An address outside all pools.
const UNPOOLED_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 90, 9, 9);
/// The aggregation lengths of a host route and of a whole pool.
const HOST_LENGTH: u8 = 32;
const POOL_LENGTH: u8 = 30;

/// The generated address pools.
#[derive(Clone, Copy)]
enum Pool {
    /// Announced by ARP.
    Lan,
    /// Announced by ARP and BGP.
    Both,
    /// Announced by BGP.
    Routed,
    /// Announced by BGP. Only a request allocates from it.
    Manual,
}

impl Pool {
    const ALL: [Self; 4] = [Self::Lan, Self::Both, Self::Routed, Self::Manual];

    const fn name(self) -> &'static str {
        match self {
            Self::Lan => "lan",
            Self::Both => "both",
            Self::Routed => "routed",
            Self::Manual => "manual",
        }
    }
}

/// Every IPv4 address that a pool can contain.
pub(super) fn ipv4_addresses() -> Vec<Ipv4Addr> {
    let network_addresses = [[10, 77, 0, 100], MIRRORED.start().octets(), [10, 90, 0, 0], [10, 90, 1, 252]];
    let mut addresses = Vec::new();
    for [a, b, c, d] in network_addresses {
        // Each pool lies within a /30.
        addresses.extend((0..4).map(|offset| Ipv4Addr::new(a, b, c, d + offset)));
    }
    addresses
}

/// Edits that vary the interfaces of [`LISTED_POOLS`], with and without `strictARP`.
pub(super) fn interface_edits() -> Vec<Edit> {
    let [data, management, bare] = [Net::Data.device(), Net::Management.device(), BareLan::DEVICE];
    // No list has only absent interfaces, because MetalLB then keeps answering on those of the previous one.
    let lists: [&[&str]; 6] = [&[], &[bare], &[data], &[management, bare], &["absent0", bare], &[data, bare]];

    let mut objects = Vec::new();
    for (name, address) in LISTED_POOLS {
        let pool = object("IPAddressPool", name, json!({"addresses": [format!("{address}/32")], "autoAssign": false}));
        objects.extend([pool, endpoint_slice("default", name, &[1]), service_from_pool(name, name)]);
    }
    let mut edits = Vec::new();
    for (interfaces, is_strict) in lists.into_iter().zip([false, true].into_iter().cycle()) {
        let spec = json!({"ipAddressPools": LISTED_POOLS.map(|(name, _)| name), "interfaces": interfaces});
        objects.push(object("L2Advertisement", "listed", spec));
        let mut edit = Edit::apply(Intent::Other, std::mem::take(&mut objects));
        edit.writes.push(Write::StrictArp(is_strict));
        edits.push(edit);
    }
    edits
}

/// One request to the API server, or a setting of all nodes.
pub(super) enum Write {
    Apply(Value),
    Delete(Value),
    StrictArp(bool),
}

/// How an edit concerns the addresses of live Services.
#[derive(Clone, Copy)]
pub(super) enum Intent {
    /// A pool may no longer contain an address, or no longer admit a Service.
    Admission,
    /// A Service requests another address or pool.
    Request,
    /// Neither the pools' rules nor a request changes.
    Other,
}

/// Writes after which the programs are compared.
pub(super) struct Edit {
    pub(super) summary: String,
    pub(super) intent: Intent,
    pub(super) writes: Vec<Write>,
}

impl Edit {
    fn apply(intent: Intent, objects: Vec<Value>) -> Self {
        let summary: Vec<String> = objects.iter().map(summarize).collect();
        Self { summary: summary.join("; "), intent, writes: objects.into_iter().map(Write::Apply).collect() }
    }

    fn delete(intent: Intent, objects: Vec<Value>) -> Self {
        let names: Vec<String> =
            objects.iter().map(|object| join_fields(object, &["/kind", "/metadata/name"])).collect();
        let summary = format!("delete {}", names.join(", "));
        Self { summary, intent, writes: objects.into_iter().map(Write::Delete).collect() }
    }
}

/// Describes an object on one line, for the log.
fn summarize(object: &Value) -> String {
    join_fields(object, &["/kind", "/metadata", "/spec", "/endpoints"])
}

/// Joins the values at these JSON pointers, without quotes.
fn join_fields(object: &Value, pointers: &[&str]) -> String {
    let values: Vec<String> = pointers.iter().filter_map(|field| object.pointer(field)).map(Value::to_string).collect();
    values.join(" ").replace('"', "")
}

/// The object that changes while a Service is selected for editing.
#[derive(Clone, Copy)]
enum EditTarget {
    Pool,
    Endpoints,
    Service,
}

/// The property of a Service that an edit changes.
#[derive(Clone, Copy)]
enum ServiceProperty {
    Tier,
    Port,
    Type,
    Request,
}

/// An edit that affects announcements, but no allocation.
#[derive(Clone, Copy)]
enum AnnouncementEdit {
    DeleteAdvertisements,
    ReplaceAdvertisements,
    ReplacePeer,
    ReplaceCommunity,
    RelabelNodes,
}

/// The source of one sequence of edits. The order of its random choices determines what a seed means.
///
/// The odds are arbitrary weights. An item that a `pick` lists several times is that much more likely.
pub(super) struct Generator {
    random: Random,
    seed: u64,
    /// The number of Services created so far, which makes their names unique.
    services_created: u32,
    /// The Services that currently exist.
    services: Vec<ServiceSpec>,
    /// The node that is excluded from load balancers.
    excluded: Option<u8>,
}

impl Generator {
    pub(super) fn new(seed: u64) -> Self {
        Self { random: Random::new(seed), seed, services_created: 0, services: Vec::new(), excluded: None }
    }

    /// The nodes that are not excluded from load balancers.
    pub(super) fn included_nodes(&self) -> Vec<u8> {
        node_numbers().filter(|number| self.excluded != Some(*number)).collect()
    }

    /// The first edit of a sequence, which creates the whole configuration.
    pub(super) fn first(&mut self) -> Edit {
        let team = json!({"name": "team", "labels": {"routed": "yes"}});
        let external =
            json!({"myASN": NODE_AS, "peerASN": RouterKind::Bird.asn(), "peerAddress": RouterKind::Bird.address()});
        let mut objects = vec![
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": team}),
            object("BGPPeer", "external", external),
            self.internal_peer(),
            self.community(),
        ];
        // At first, each node has its own rack.
        objects.extend(node_numbers().map(|number| node(number, number, None)));
        for pool in Pool::ALL {
            objects.push(self.pool(pool));
            objects.extend(self.advertisements(pool));
        }
        Edit::apply(Intent::Other, objects)
    }

    /// The last edit of a sequence, which deletes the remaining Services.
    pub(super) fn last(&mut self) -> Edit {
        let names = self.services.iter().map(|service| service.name.clone()).collect();
        self.delete_services(&names)
    }

    /// A random edit. While one of the Services is `pending`, without an address, no edit makes a second one wait.
    pub(super) fn next(&mut self, pending: &BTreeSet<String>) -> Edit {
        let has_pending = !pending.is_empty();
        if has_pending && self.one_in(2) {
            return self.delete_services(pending);
        }
        let has_room = !has_pending && self.services.len() < MAX_SERVICES;
        if has_room && (self.services.len() < MIN_SERVICES || self.one_in(3)) {
            return self.create_service();
        }
        if self.services.is_empty() || self.one_in(3) {
            return self.edit_announcements();
        }

        // The remaining edits concern one Service, which is put back unless it is deleted.
        let index = self.random.index(self.services.len());
        let mut service = self.services.remove(index);
        if has_pending || self.one_in(8) {
            return Edit::delete(Intent::Other, vec![service.object()]);
        }
        let targets =
            [EditTarget::Pool, EditTarget::Endpoints, EditTarget::Endpoints, EditTarget::Service, EditTarget::Service];
        let edit = match self.random.pick(targets) {
            EditTarget::Pool => self.edit_pool(),
            EditTarget::Endpoints => self.edit_endpoints(&mut service),
            EditTarget::Service => self.edit_service(&mut service),
        };
        self.services.push(service);
        edit
    }

    pub(super) fn delete_services(&mut self, names: &BTreeSet<String>) -> Edit {
        let deleted = self.services.extract_if(.., |service| names.contains(&service.name));
        Edit::delete(Intent::Other, deleted.map(|service| service.object()).collect())
    }

    /// Returns `true` with the probability `1 / count`.
    fn one_in(&mut self, count: u64) -> bool {
        self.random.below(count) == 0
    }

    /// Creates a Service with random properties, and one endpoint.
    fn create_service(&mut self) -> Edit {
        self.services_created += 1;
        let mut service = ServiceSpec {
            name: format!("s{}-{}", self.seed, self.services_created),
            namespace: self.random.pick(NAMESPACES),
            tier: self.random.pick(["gold", "plain", "plain"]),
            annotation_prefix: self.random.pick(["metallb.io", "metallb.universe.tf"]),
            family_policy: "SingleStack",
            sharing_key: self.random.pick([None, None, Some("a"), Some("a"), Some("b")]),
            port: self.random.pick(PORTS),
            ..ServiceSpec::default()
        };
        // Services that share an address with policy Local would need equal endpoints.
        service.is_local = service.sharing_key.is_none() && self.one_in(2);
        if self.one_in(5) {
            service.family_policy = self.random.pick(["PreferDualStack", "RequireDualStack"]);
        }
        if self.one_in(3) {
            service.request = self.request();
        }

        let endpoint_node = self.random.pick([1, 2, 3]);
        let slice = endpoint_slice(service.namespace, &service.name, &[endpoint_node]);
        let edit = Edit::apply(Intent::Other, vec![slice, service.object()]);
        self.services.push(service);
        edit
    }

    /// Chooses how a Service asks for its address.
    fn request(&mut self) -> Request {
        let addresses = ipv4_addresses();
        // One index lies outside the list, and yields an address outside the pools.
        let index = self.random.index(addresses.len() + 1);
        let address = addresses.get(index).copied().unwrap_or(UNPOOLED_ADDRESS);
        let pool = Request::Pool(self.random.pick(Pool::ALL).name());
        self.random.pick([Request::Any, pool, pool, Request::Annotation(address), Request::SpecField(address)])
    }

    /// Changes one of the label, the port, the type and the requested address.
    fn edit_service(&mut self, service: &mut ServiceSpec) -> Edit {
        use ServiceProperty::{Port, Request, Tier, Type};

        let intent = match self.random.pick([Tier, Port, Type, Request, Request, Request, Request]) {
            Tier => {
                service.tier = if service.tier == "gold" { "plain" } else { "gold" };
                Intent::Admission
            }
            Port => {
                service.port = self.random.pick(PORTS);
                Intent::Other
            }
            Type => {
                service.is_cluster_ip = !service.is_cluster_ip;
                Intent::Other
            }
            Request => {
                service.request = self.request();
                Intent::Request
            }
        };
        Edit::apply(intent, vec![service.object()])
    }

    /// Moves the endpoints, and may change the traffic policy.
    fn edit_endpoints(&mut self, service: &mut ServiceSpec) -> Edit {
        let nodes: Vec<u8> = node_numbers().filter(|_| self.one_in(2)).collect();
        // As in `create_service`, a Service that may share its address keeps policy Cluster.
        service.is_local = service.sharing_key.is_none() && !self.one_in(3);
        Edit::apply(Intent::Other, vec![endpoint_slice(service.namespace, &service.name, &nodes), service.object()])
    }

    /// Replaces or deletes a pool.
    fn edit_pool(&mut self) -> Edit {
        let kind = self.random.pick(Pool::ALL);
        let pool = self.pool(kind);
        if self.one_in(5) {
            Edit::delete(Intent::Admission, vec![pool])
        } else {
            Edit::apply(Intent::Admission, vec![pool])
        }
    }

    /// A random variant of this pool. The priorities of `both` and `routed` never tie, which would leave the choice to
    /// chance.
    fn pool(&mut self, kind: Pool) -> Value {
        let spec = match kind {
            Pool::Lan => {
                let ipv4 = self.random.pick([
                    ["10.77.0.100/31", "10.77.0.102/31"],
                    ["10.77.0.102 - 10.77.0.103", "10.77.0.100/32"],
                    ["10.77.0.101-10.77.0.102", "10.77.0.103/32"],
                ]);
                let ipv6 = self.random.pick(["fd77::100/127", "fd77::101/128"]);
                json!({"addresses": ([&ipv4[..], &[ipv6]].concat())})
            }
            Pool::Both => {
                let addresses = self.random.pick(["10.77.0.112/30", "10.77.0.113-10.77.0.114"]);
                let priority = self.random.pick([10, 20]);
                let scope = json!({"priority": priority, "serviceSelectors": [{"matchLabels": {"tier": "gold"}}]});
                json!({"addresses": [addresses], "serviceAllocation": scope})
            }
            Pool::Routed => {
                let priority = self.random.pick([0, 5, 15, 25]);
                let scope = if self.one_in(2) {
                    json!({"priority": priority, "namespaces": ["team"]})
                } else {
                    json!({"priority": priority, "namespaceSelectors": [{"matchLabels": {"routed": "yes"}}]})
                };
                json!({"addresses": ["10.90.0.0/30"], "avoidBuggyIPs": self.one_in(2), "serviceAllocation": scope})
            }
            Pool::Manual => {
                json!({"addresses": ["10.90.1.252/30"], "avoidBuggyIPs": self.one_in(2), "autoAssign": false})
            }
        };
        let mut pool = object("IPAddressPool", kind.name(), spec);
        if let Some(Value::Object(metadata)) = pool.get_mut("metadata") {
            metadata.insert("labels".to_owned(), json!({"pool": kind.name()}));
        }
        pool
    }

    /// Changes how addresses are announced, but not how they are allocated.
    fn edit_announcements(&mut self) -> Edit {
        use AnnouncementEdit::{
            DeleteAdvertisements, RelabelNodes, ReplaceAdvertisements, ReplaceCommunity, ReplacePeer,
        };

        let pool = self.random.pick(Pool::ALL);
        let edits = [
            DeleteAdvertisements,
            ReplacePeer,
            ReplaceCommunity,
            RelabelNodes,
            RelabelNodes,
            ReplaceAdvertisements,
            ReplaceAdvertisements,
            ReplaceAdvertisements,
            ReplaceAdvertisements,
        ];
        let objects = match self.random.pick(edits) {
            DeleteAdvertisements => return Edit::delete(Intent::Other, self.advertisements(pool)),
            ReplacePeer => vec![self.internal_peer()],
            ReplaceCommunity => vec![self.community()],
            RelabelNodes => self.relabel_nodes(),
            ReplaceAdvertisements => self.advertisements(pool),
        };
        Edit::apply(Intent::Other, objects)
    }

    /// Assigns each Node to a rack, and excludes at most one from load balancers.
    fn relabel_nodes(&mut self) -> Vec<Value> {
        self.excluded = self.random.pick([None, None, Some(1), Some(2), Some(3)]);
        let mut nodes = Vec::new();
        for number in node_numbers() {
            let rack = self.random.pick([1, 2, 3]);
            nodes.push(node(number, rack, self.excluded));
        }
        nodes
    }

    /// Selects one rack, all but one, two, or all nodes.
    fn node_selectors(&mut self) -> Value {
        let rack = self.random.pick(["r1", "r2", "r3"]);
        let one_rack = json!([{"matchLabels": {"rack": rack}}]);
        let other_racks = json!([{"matchExpressions": [{"key": "rack", "operator": "NotIn", "values": [rack]}]}]);
        let two_racks = json!([{"matchLabels": {"rack": "r1"}}, {"matchLabels": {"rack": "r3"}}]);
        let all_nodes = json!([]);
        self.random.pick([&one_rack, &other_racks, &two_racks, &all_nodes, &all_nodes]).clone()
    }

    /// The iBGP peer, for a random selection of nodes.
    fn internal_peer(&mut self) -> Value {
        let address = Net::Data.v4(INTERNAL_ROUTER);
        let selectors = self.node_selectors();
        let spec = json!({"myASN": NODE_AS, "peerASN": NODE_AS, "peerAddress": address, "nodeSelectors": selectors});
        object("BGPPeer", "internal", spec)
    }

    /// A random value for the community `alias`, which advertisements may name.
    fn community(&mut self) -> Value {
        let value = self.random.pick(["65000:7", "65000:8", "65535:65281"]);
        object("Community", "aliases", json!({"communities": [{"name": "alias", "value": value}]}))
    }

    /// The advertisements of a pool. A pool without ARP has one for host routes and one for an aggregate.
    fn advertisements(&mut self, kind: Pool) -> Vec<Value> {
        let pool = kind.name();
        let nodes = self.node_selectors();
        let l2 = object("L2Advertisement", pool, json!({"ipAddressPools": [pool], "nodeSelectors": nodes}));
        match kind {
            Pool::Lan => vec![l2],
            Pool::Both => {
                vec![l2, object("BGPAdvertisement", pool, json!({"ipAddressPools": [pool], "nodeSelectors": nodes}))]
            }
            Pool::Routed | Pool::Manual => {
                vec![self.bgp_advertisement(pool, HOST_LENGTH), self.bgp_advertisement(pool, POOL_LENGTH)]
            }
        }
    }

    /// A random advertisement of a pool, with this aggregation length.
    fn bgp_advertisement(&mut self, pool: &str, length: u8) -> Value {
        let communities: &[&str] = self.random.pick([&[][..], &["65000:1"], &["alias", "65000:2"]]);
        let peers: &[&str] = self.random.pick([&[][..], &[], &["external"], &["internal"]]);
        let mut spec = BTreeMap::from([
            ("aggregationLength", json!(length)),
            ("communities", json!(communities)),
            ("peers", json!(peers)),
            ("nodeSelectors", self.node_selectors()),
        ]);
        // The pool is selected by name, beside one that does not exist, or by label.
        if self.one_in(2) {
            spec.insert("ipAddressPools", json!([pool, "unknown"]));
        } else {
            spec.insert("ipAddressPoolSelectors", json!([{"matchLabels": {"pool": pool}}]));
        }
        if self.one_in(2) {
            spec.insert("localPref", json!(self.random.pick([50, 200])));
        }
        if length == HOST_LENGTH && self.one_in(4) {
            spec.insert("serviceSelectors", json!([{"matchLabels": {"tier": "plain"}}]));
        }
        object("BGPAdvertisement", &format!("{pool}-{length}"), json!(spec))
    }
}
