mod assignments;
mod failed_edits;
mod incremental;
mod migration;
mod node_addresses;
mod node_lists;
mod pool_objects;
mod restores;
mod tenants;

use super::serving::SHARED_LEASES;
use super::*;
use super::{DesiredServices, Reconciled, ServiceVerdict};
use crate::pools::Pools;
use crate::pools::config_map::Pool;
use crate::request::Readiness;
use crate::request::egress::Pods;
use vipcast_base::annotations::ADDRESSES;
use vipcast_base::message::Message;
use vipcast_base::vip::{Attributes, Claim, Interface, Nodes, Owner};
use vipcast_settings::{Class, Election, LeaseConfig, PoolName};

/// The desired state in lists, the oldest Service first.
#[derive(Debug, PartialEq)]
struct Listing {
    claims: Vec<Claim>,
    leases: Map<ObjectName, Option<BTreeSet<String>>>,
    verdicts: Vec<ServiceVerdict>,
    reserved: Map<IpAddr, ReservedBy>,
    is_incomplete: bool,
}

impl ServiceCache {
    fn set_pool(&mut self, pool: &Pool) {
        self.set_pools(&Pools::ConfigMap(Arc::new(pool.clone())));
    }

    fn desired_for(&mut self, host: &HostState) -> Listing {
        let desired = self.reconcile(host).desired;
        let verdicts: Vec<_> = desired.by_age().into_iter().map(|verdict| ServiceVerdict::clone(verdict)).collect();
        let claims = verdicts.iter().flat_map(|verdict| desired.claims_of(verdict)).cloned().collect();
        let DesiredServices { leases, reserved, is_incomplete, .. } = desired;
        Listing { claims, leases, verdicts, reserved, is_incomplete }
    }
}

pub(in super::super) fn config(election: Election) -> ServicesConfig {
    let seconds = std::time::Duration::from_secs;
    let lease = LeaseConfig {
        name: "lock".to_owned(),
        namespace: "kube-system".to_owned(),
        duration: seconds(5),
        renew_deadline: seconds(3),
        retry_period: seconds(1),
    };
    ServicesConfig {
        namespace: None,
        class: Class { name: "ours".to_owned(), or_none: true },
        election,
        leases_on_demand: false,
        lease: (election != Election::None).then_some(lease),
        interface: Interface::None,
        reads_endpoints: false,
        port_filter: vipcast_settings::PortFilter::Default,
        writes_status: true,
        pool: None,
        reserved: Vec::new(),
    }
}

/// The Services lease.
fn lock() -> ObjectName {
    ObjectName::new("kube-system", "lock")
}

fn ip(last: u8) -> IpAddr {
    [10, 0, 0, last].into()
}

pub(in super::super) fn host() -> HostState {
    let node = "n1".to_owned();
    let nodes = Some(Set::new());
    HostState { node, nodes, reserved: [(ip(99), ReservedBy::Router)].into(), ..HostState::default() }
}

/// The Service `a/NAME` with this address and port, created at this second.
pub(in super::super) fn object(name: &str, created: i64, last: u8, port: u16, policy: &str) -> ServiceObject {
    let spec = format!(
        r#"{{"type": "LoadBalancer", "loadBalancerIP": "{}", "externalTrafficPolicy": "{policy}",
            "ports": [{{"protocol": "TCP", "port": {port}}}]}}"#,
        ip(last)
    );
    ServiceObject {
        name: name.to_owned(),
        namespace: "a".to_owned(),
        uid: name.to_owned(),
        created,
        spec: serde_json::from_str(&spec).unwrap(),
        ..ServiceObject::default()
    }
}

pub(in super::super) fn name(name: &str) -> ObjectName {
    ObjectName::new("a", name)
}

/// A cache with these Services, and endpoints for each on the given nodes.
pub(in super::super) fn services(
    election: Election,
    objects: &[ServiceObject],
    endpoints: &[(&str, &[&str])],
) -> ServiceCache {
    let mut services = ServiceCache::empty(config(election));
    services.replace(objects.iter().cloned());
    let readiness = |nodes: &[&str]| {
        let mut readiness = Readiness::default();
        nodes.iter().for_each(|node| readiness.add_endpoint(Some(node), true, true));
        readiness
    };
    let all = endpoints.iter().map(|(service, nodes)| (name(service), "slice".to_owned(), readiness(nodes)));
    services.replace_endpoints(all);
    services
}

/// A cache with a pool configured, in which `web` has an endpoint.
pub(in super::super) fn pooled(objects: &[ServiceObject]) -> ServiceCache {
    let mut services = services(Election::None, &[], &[("web", &["n1"])]);
    services.config.pool = Some(PoolName { namespace: "kube-system".to_owned(), name: "kubevip".to_owned() });
    services.replace(objects.iter().cloned());
    services
}

/// A Service with an address of its own.
fn numbered(number: u16) -> ServiceObject {
    let [high, low] = number.to_be_bytes();
    let mut service = object(&format!("web-{number}"), number.into(), 1, 80, "Cluster");
    service.spec.load_balancer_ip = Some(format!("10.1.{high}.{low}"));
    service
}

/// The result without an election for this many Services, each with an address of its own and an endpoint.
pub(in super::super) fn numbered_services(count: u16) -> Reconciled {
    let objects: Vec<ServiceObject> = (0..count).map(numbered).collect();
    let endpoints: Vec<(&str, &[&str])> = objects.iter().map(|one| (one.name.as_str(), &["n1"][..])).collect();
    services(Election::None, &objects, &endpoints).reconcile(&host())
}

/// The claims of this node, and for each Service the reason why it is not served.
fn outcome(desired: &Listing) -> (Vec<String>, Vec<Option<String>>) {
    let served = desired.claims.iter().map(|claim| claim.vip.to_string()).collect();
    (served, desired.verdicts.iter().map(reason_of).collect())
}

fn reason_of(verdict: &ServiceVerdict) -> Option<String> {
    verdict.unserved_reason.as_ref().map(ToString::to_string)
}

fn refusals_of(verdict: &ServiceVerdict) -> Vec<String> {
    verdict.refusals.iter().map(ToString::to_string).collect()
}

#[test]
fn a_service_is_served_only_with_endpoints() {
    let objects = [
        object("far", 1, 1, 80, "Cluster"),
        object("far-local", 2, 2, 80, "Local"),
        object("here", 3, 3, 80, "Local"),
        object("nobody", 4, 4, 80, "Cluster"),
    ];
    let endpoints: [(&str, &[&str]); 3] = [("far", &["n2"]), ("far-local", &["n2", "n3"]), ("here", &["n1"])];
    let mut services = services(Election::None, &objects, &endpoints);
    let desired = services.desired_for(&host());
    let elsewhere = "externalTrafficPolicy is Local and the endpoints are on n2, n3";
    let expected = [None, Some(elsewhere), None, Some("no ready IPv4 endpoints")].map(|text| text.map(str::to_owned));
    assert_eq!(outcome(&desired), (vec!["10.0.0.1/32".to_owned(), "10.0.0.3/32".to_owned()], expected.to_vec()));
    let claim = Claim {
        owner: Owner::Service(name("far")),
        interface: Interface::None,
        is_new: true,
        ..Claim::new(Vip::new(ip(1)), Nodes::All)
    };
    assert_eq!(desired.claims.first(), Some(&claim));
    services.apply_endpoints(name("far"), "slice".to_owned(), None);
    services.remove(&name("here"));
    assert_eq!(services.desired_for(&host()).claims, []);
}

#[test]
fn an_address_is_new_until_a_node_has_served_it() {
    let ours = r#", "conditions": [{"type": "vipcast.io/Assigned"}]"#;
    let cases = [
        ("10.0.0.2", ours, true, true),
        ("10.0.0.1", ours, false, true),
        ("10.0.0.1", ours, true, false),
        ("10.0.0.1", "", false, true),
        ("10.0.0.1", "", true, false),
    ];
    for (ip, mark, has_host, expected) in cases {
        let mut web = object("web", 1, 1, 80, "Cluster");
        let status = format!(r#"{{"loadBalancer": {{"ingress": [{{"ip": "{ip}"}}]}}{mark}}}"#);
        web.status = serde_json::from_str(&status).unwrap();
        let web = if has_host { with(&web, "kube-vip.io/vipHost", "n2") } else { web };
        let claims = services(Election::None, &[web], &[("web", &["n1"])]).desired_for(&host()).claims;
        assert_eq!(claims.iter().map(|claim| claim.is_new).collect::<Vec<_>>(), [expected], "{status} {has_host}");
    }
}

#[test]
fn an_identical_list_changes_nothing() {
    let objects = [object("web", 1, 1, 80, "Cluster")];
    let mut services = services(Election::None, &objects, &[("web", &["n2"])]);
    let desired = services.desired_for(&host());
    services.replace(objects.into_iter());
    assert_eq!(services.desired_for(&host()), desired);
}

#[test]
fn each_family_depends_on_its_own_endpoints() {
    let both = with(&object("web", 1, 1, 80, "Cluster"), ADDRESSES, "10.0.0.1,fd00::1");
    let mut services = services(Election::None, &[both], &[]);
    let mut see = |slice: &str, family| {
        let mut readiness = Readiness { family, ..Readiness::default() };
        readiness.add_endpoint(Some("n2"), true, true);
        services.apply_endpoints(name("web"), slice.to_owned(), Some(readiness));
        let desired = services.desired_for(&host());
        let (served, unserved_reason) = outcome(&desired);
        (served.join(","), unserved_reason.first().cloned().flatten())
    };
    let no_six = Some("no ready IPv6 endpoints".to_owned());
    assert_eq!(see("four", Some(IpVersion::V4)), ("10.0.0.1/32".to_owned(), no_six));
    assert_eq!(see("six", Some(IpVersion::V6)), ("10.0.0.1/32,fd00::1/128".to_owned(), None));
    // Endpoints list one family, whatever the Service has.
    services.replace_endpoints(std::iter::empty());
    let mut endpoints = Readiness::default();
    endpoints.add_endpoint(Some("n2"), true, true);
    services.apply_endpoints(name("web"), "web".to_owned(), Some(endpoints));
    assert_eq!(services.desired_for(&host()).claims.len(), 2);
}

#[test]
fn local_services_that_share_an_address_have_the_same_pods() {
    let local = |name, created, port, app: &str| {
        let mut object = object(name, created, 1, port, "Local");
        object.spec.selector = [("app".to_owned(), app.to_owned())].into();
        object
    };
    let objects = [local("one", 1, 80, "web"), local("same", 2, 443, "web"), local("other", 3, 22, "git")];
    let desired = services(Election::None, &objects, &[]).desired_for(&host());
    let refusals: Vec<usize> = desired.verdicts.iter().map(|verdict| verdict.refusals.len()).collect();
    let refused = "10.0.0.1 cannot be shared with a/one, which has externalTrafficPolicy Local and a different selector; choose a different address";
    assert_eq!((&refusals[..], &refusals_of(&desired.verdicts[2])[..]), (&[0, 0, 1][..], &[refused.to_owned()][..]));
}

#[test]
fn the_result_is_incomplete_until_all_lists_arrive() {
    let mut services = ServiceCache::empty(config(Election::None));
    services.replace([object("web", 1, 1, 80, "Cluster")].into_iter());
    assert!(services.desired_for(&host()).is_incomplete);
    services.replace_endpoints(std::iter::empty());
    assert!(services.desired_for(&HostState { nodes: None, ..host() }).is_incomplete);
    assert!(!services.desired_for(&host()).is_incomplete);
}

#[test]
fn the_older_service_wins_a_port_conflict() {
    let objects = [
        object("younger", 2, 1, 80, "Cluster"),
        object("older", 1, 1, 80, "Cluster"),
        object("other", 3, 1, 443, "Cluster"),
        object("router", 4, 99, 80, "Cluster"),
        object("node", 5, 50, 80, "Cluster"),
    ];
    let all: Vec<(&str, &[&str])> = objects.iter().map(|one| (one.name.as_str(), &["n1"][..])).collect();
    let mut services = services(Election::None, &objects, &all);
    let own = HostState { addresses: [ip(50)].into(), ..host() };
    let refusals = |desired: &Listing| -> Vec<String> { desired.verdicts.iter().flat_map(refusals_of).collect() };
    let desired = services.desired_for(&own);
    assert_eq!(
        desired.claims.iter().map(|claim| &claim.owner).collect::<Vec<_>>(),
        [&Owner::Service(name("older")), &Owner::Service(name("other"))]
    );
    assert_eq!(
        refusals(&desired),
        [
            "10.0.0.1 is already used by a/older on port 80/TCP",
            "10.0.0.99 belongs to a router",
            "10.0.0.50 belongs to a node"
        ]
        .map(|why| format!("{why}; choose a different address"))
    );
    // An address bound for a Service is not reserved for the node, even if the kernel lists it first.
    let bound = HostState { addresses: [ip(1), ip(50)].into(), ..host() };
    assert_eq!(services.desired_for(&bound).claims, desired.claims);
}

#[test]
fn services_that_share_an_address_have_the_same_nodes() {
    let names = ["a", "b", "c", "d", "e"];
    let mut objects: Vec<ServiceObject> = names
        .iter()
        .zip(1..)
        .map(|(name, at)| object(name, at, 1, 80 + u16::try_from(at).unwrap(), "Cluster"))
        .collect();
    objects.push(object("local", 9, 1, 90, "Local"));
    let all: Vec<(&str, &[&str])> = objects.iter().map(|one| (one.name.as_str(), &["n1"][..])).collect();
    let desired = services(Election::Each, &objects, &all).desired_for(&host());
    let leases: BTreeSet<&Nodes> = desired.claims.iter().map(|claim| &claim.nodes).collect();
    assert_eq!((desired.claims.len(), leases.len()), (5, 1));
    // Nothing moves when the first Service is deleted.
    let others = services(Election::Each, &objects[1..], &all[1..]).desired_for(&host());
    assert_eq!(leases, others.claims.iter().map(|claim| &claim.nodes).collect());
    let refused =
        "10.0.0.1 cannot be shared with a/a, which has a different externalTrafficPolicy; choose a different address";
    assert_eq!(desired.verdicts.last().unwrap().refusals, [refused]);
}

#[test]
fn a_service_keeps_the_address_in_its_status() {
    let mut younger = object("younger", 2, 1, 80, "Cluster");
    younger.status = serde_json::from_str(r#"{"loadBalancer": {"ingress": [{"ip": "10.0.0.1"}]}}"#).unwrap();
    let objects = [object("older", 1, 1, 80, "Cluster"), younger];
    let desired = services(Election::None, &objects, &[("older", &["n1"]), ("younger", &["n1"])]).desired_for(&host());
    let owners: Vec<&Owner> = desired.claims.iter().map(|claim| &claim.owner).collect();
    assert_eq!(owners, [&Owner::Service(name("younger"))]);
}

#[test]
fn an_assigned_service_cannot_take_the_address_of_another() {
    let has = |object: ServiceObject, last: u8| {
        let status = format!(r#"{{"loadBalancer": {{"ingress": [{{"ip": "{}"}}]}}}}"#, ip(last));
        ServiceObject { status: serde_json::from_str(&status).unwrap(), ..object }
    };
    let both = with(&has(object("older", 1, 1, 80, "Cluster"), 1), ADDRESSES, "10.0.0.1,10.0.0.2");
    let objects = [both, has(object("younger", 2, 2, 80, "Cluster"), 2)];
    let desired = services(Election::None, &objects, &[("older", &["n1"]), ("younger", &["n1"])]).desired_for(&host());
    let owners: Vec<(&Owner, Vip)> = desired.claims.iter().map(|claim| (&claim.owner, claim.vip)).collect();
    let [older, younger] = ["older", "younger"].map(|one| Owner::Service(name(one)));
    assert_eq!(owners, [(&older, Vip::new(ip(1))), (&younger, Vip::new(ip(2)))]);
}

#[test]
fn a_local_refusal_does_not_clear_the_status() {
    let status =
        r#"{"loadBalancer": {"ingress": [{"ip": "10.0.0.50"}]}, "conditions": [{"type": "vipcast.io/Assigned"}]}"#;
    let web = ServiceObject { status: serde_json::from_str(status).unwrap(), ..object("web", 1, 50, 80, "Cluster") };
    let own = HostState { addresses: [ip(50)].into(), ..host() };
    let mut desired = services(Election::None, std::slice::from_ref(&web), &[("web", &["n1"])]).desired_for(&own);
    let verdict = desired.verdicts.remove(0);
    assert_eq!((verdict.addresses, verdict.is_status_wrong), (Vec::new(), false));
    // The pool does not allocate it either.
    assert_eq!(desired.reserved, [(ip(50), ReservedBy::Node), (ip(99), ReservedBy::Router)].into());
    // An address is removed if the Service no longer requests it, or if every node refuses it.
    let other = object("web", 1, 51, 80, "Cluster");
    let other = ServiceObject { status: web.status.clone(), ..other };
    assert!(services(Election::None, &[other], &[]).desired_for(&own).verdicts.remove(0).is_status_wrong);
    let own = HostState { reserved: [(ip(50), ReservedBy::ApiServer)].into(), ..host() };
    assert!(services(Election::None, &[web], &[]).desired_for(&own).verdicts.remove(0).is_status_wrong);
}

#[test]
fn api_server_addresses_are_reserved() {
    let mut services = services(Election::None, &[object("web", 1, 7, 6443, "Cluster")], &[("web", &["n1"])]);
    let servers = Readiness { servers: [ip(7)].into(), ..Readiness::default() };
    services.apply_endpoints(ObjectName::new("default", "kubernetes"), "kubernetes".to_owned(), Some(servers));
    let desired = services.desired_for(&host());
    assert_eq!(
        (&desired.claims[..], &refusals_of(&desired.verdicts[0])[..]),
        (&[][..], &["10.0.0.7 belongs to an API server; choose a different address".to_owned()][..])
    );
}

const SHARING_REMEDY: &str = "choose a different address, or set svc_share_control_plane_vip=true on all nodes";

#[test]
fn a_refused_control_plane_vip_names_the_sharing_option_while_it_is_off() {
    let refusal = |port, policy, is_shared: bool| {
        let mut services = services(Election::None, &[object("web", 1, 7, port, policy)], &[("web", &["n1"])]);
        services.config.reserved = vec![ip(7)];
        services.admission.control_plane_ports = [6443].into();
        services.admission.shares_control_plane_vip = is_shared;
        refusals_of(&services.desired_for(&host()).verdicts[0]).join(", ")
    };
    let cause = "10.0.0.7 is a control-plane VIP";
    assert_eq!(refusal(80, "Cluster", false), format!("{cause}; {SHARING_REMEDY}"));
    assert_eq!(refusal(80, "Local", false), format!("{cause}; {SHARING_REMEDY} and use externalTrafficPolicy Cluster"));
    assert_eq!(refusal(80, "Cluster", true), "");
    assert_eq!(
        refusal(6443, "Cluster", true),
        format!("{cause} that already uses port 6443/TCP; choose a different address")
    );
}

#[test]
fn node_addresses_are_reserved_unless_already_assigned() {
    let web = object("web", 1, 7, 80, "Cluster");
    let endpoints: [(&str, &[&str]); 1] = [("web", &["n1"])];
    let outcome = |web: &ServiceObject, host: &HostState, reserved: &[IpAddr]| {
        let mut services = services(Election::None, std::slice::from_ref(web), &endpoints);
        services.config.reserved = reserved.to_vec();
        let desired = services.desired_for(host);
        (desired.claims.len(), refusals_of(&desired.verdicts[0]).join(", "), desired.verdicts[0].is_status_wrong)
    };
    let refused = |reason: &str| (0, format!("10.0.0.7 {reason}; choose a different address"), false);
    let elsewhere = HostState { nodes: Some([ip(7)].into()), ..host() };
    assert_eq!(outcome(&web, &elsewhere, &[]), refused("belongs to a node"));
    let unshared = format!("10.0.0.7 is a control-plane VIP; {SHARING_REMEDY}");
    assert_eq!(outcome(&web, &host(), &[ip(7)]), (0, unshared, false));
    let status =
        r#"{"loadBalancer": {"ingress": [{"ip": "10.0.0.7"}]}, "conditions": [{"type": "vipcast.io/Assigned"}]}"#;
    let web = ServiceObject { status: serde_json::from_str(status).unwrap(), ..web };
    assert_eq!(outcome(&web, &elsewhere, &[]), (1, String::new(), false));
}

#[test]
fn a_conflicting_address_is_withheld_until_the_conflict_ends() {
    let status =
        r#"{"loadBalancer": {"ingress": [{"ip": "10.0.0.1"}]}, "conditions": [{"type": "vipcast.io/Assigned"}]}"#;
    let web = ServiceObject { status: serde_json::from_str(status).unwrap(), ..object("web", 1, 1, 80, "Cluster") };
    let mut services = services(Election::One, &[web], &[("web", &["n1"])]);
    let cause = "failed to bind 10.0.0.1: another machine answers for it";
    let stored = format!("{cause}; give both the same lease name");
    let mut desired = services.desired_for(&HostState { answered_elsewhere: [(ip(1), stored)].into(), ..host() });
    let message = Message::new(cause, "choose another address for the Service, or free this one");
    let verdict = desired.verdicts.remove(0);
    assert_eq!((verdict.addresses, verdict.refusals, verdict.is_status_wrong), (vec![], vec![message], true));
    // It stays claimed so that binding is retried, and the pool does not allocate it.
    assert_eq!((desired.claims.len(), desired.reserved.get(&ip(1))), (1, Some(&ReservedBy::Node)));
    let verdict = services.desired_for(&host()).verdicts.remove(0);
    assert_eq!((verdict.addresses, verdict.refusals, verdict.is_status_wrong), (vec![ip(1)], vec![], false));
}

#[test]
fn services_share_leases_unless_their_policy_is_local() {
    let objects = [object("one", 1, 1, 80, "Cluster"), object("local", 2, 2, 80, "Local")];
    let endpoints: [(&str, &[&str]); 2] = [("one", &["n2"]), ("local", &["n2"])];
    let each = services(Election::Each, &objects, &endpoints).desired_for(&host());
    let nodes = Some(BTreeSet::from(["n2".to_owned()]));
    let group = ObjectName::new("kube-system", &format!("lock-{}", lock().hash_with("10.0.0.1") % SHARED_LEASES));
    assert_eq!(each.leases, [(ObjectName::new("a", "kubevip-local"), nodes), (group.clone(), None)].into());
    assert_eq!(each.claims.iter().map(|claim| claim.nodes.lease()).collect::<Vec<_>>(), [Some(&group)]);
    let one = services(Election::One, &objects, &endpoints).desired_for(&host());
    let lock = ObjectName::new("kube-system", "lock");
    assert_eq!((one.leases.len(), one.claims.first().and_then(|claim| claim.nodes.lease())), (0, Some(&lock)));
}

#[test]
fn a_status_is_written_if_it_differs_from_the_request() {
    let wrong = |status: &str, has_request: bool| {
        let mut object = object("web", 1, 1, 80, "Cluster");
        object.status = serde_json::from_str(status).unwrap();
        if !has_request {
            object.spec.load_balancer_ip = None;
        }
        services(Election::None, &[object], &[]).desired_for(&host()).verdicts.remove(0).is_status_wrong
    };
    let ours = r#""conditions": [{"type": "vipcast.io/Assigned"}]"#;
    let has = |ip: &str, more: &str| format!(r#"{{"loadBalancer": {{"ingress": [{{"ip": "{ip}"}}]}}{more}}}"#);
    assert!(wrong("{}", true));
    assert!(wrong(&has("10.0.0.1", ""), true));
    assert!(!wrong(&has("10.0.0.1", &format!(", {ours}")), true));
    assert!(wrong(&has("10.0.0.7", &format!(", {ours}")), true));
    // Another controller's status is left alone; vipcast's own follows the request.
    assert!(!wrong(&has("10.0.0.1", ""), false));
    assert!(wrong(&has("10.0.0.1", &format!(", {ours}")), false));
    assert!(!wrong("{}", false));
}

/// This Service with an annotation.
fn with(object: &ServiceObject, key: &str, text: &str) -> ServiceObject {
    ServiceObject { annotations: [(key.to_owned(), text.to_owned())].into(), ..object.clone() }
}

#[test]
fn a_dedicated_lease_is_granted_if_enabled() {
    let objects = [
        object("plain", 1, 1, 80, "Cluster"),
        with(&object("own", 2, 2, 80, "Local"), "kube-vip.io/forcePerServiceElection", "true"),
    ];
    let own = Nodes::Holder(name("kubevip-own"));
    for (election, for_all) in [(Election::None, Nodes::All), (Election::One, Nodes::Holder(lock()))] {
        let mut services = services(election, &objects, &[("plain", &["n1"]), ("own", &["n1", "n2"])]);
        let nodes =
            |services: &mut ServiceCache| services.desired_for(&host()).claims.into_iter().map(|claim| claim.nodes);
        assert_eq!(nodes(&mut services).collect::<Vec<_>>(), [for_all.clone(), for_all.clone()]);
        services.config =
            ServicesConfig { leases_on_demand: true, lease: config(Election::One).lease, ..config(election) };
        services.dirty.is_all = true;
        assert_eq!(nodes(&mut services).collect::<Vec<_>>(), [for_all, own.clone()]);
        let eligible = ["n1", "n2"].map(str::to_owned).into();
        assert_eq!(services.desired_for(&host()).leases, [(name("kubevip-own"), Some(eligible))].into());
    }
}

/// This Service with options.
fn with_options(object: &ServiceObject, options: &str) -> ServiceObject {
    with(object, "vipcast.io/options", options)
}

#[test]
fn bgp_options_select_peers_and_survive_an_invalid_edit() {
    let plain = object("web", 1, 1, 80, "Cluster");
    let peers = |last: u8| [PeerHost::Address(ip(last))].into_iter().collect::<BTreeSet<_>>();
    let host = HostState { peers: peers(98), ..host() };
    let mut services = services(Election::None, &[with_options(&plain, "med=x")], &[("web", &["n1"])]);
    let refused = (vec![], vec![Some("annotation vipcast.io/options is invalid".to_owned())]);
    assert_eq!(outcome(&services.desired_for(&host)), refused);
    let chosen = |last: u8| Attributes { peers: Some(peers(last).into()), ..Attributes::default() };
    services.apply(&with_options(&plain, "peers=10.0.0.98"));
    assert_eq!(services.desired_for(&host).claims[0].attributes, chosen(98));
    let wrong = with_options(&plain, "peers=10.0.0.980");
    services.apply(&wrong);
    services.replace([wrong].into_iter());
    let desired = services.desired_for(&host);
    assert_eq!(desired.claims[0].attributes, chosen(98));
    let why = "vipcast.io/options: peers \"10.0.0.980\" has \"10.0.0.980\", which is not a peer; expected addresses, or \
         unnumbered:eth0";
    assert_eq!(desired.verdicts[0].refusals, [why]);
    services.apply(&with_options(&plain, "peers=10.0.0.97"));
    let elsewhere = (vec![], vec![Some("annotation vipcast.io/options selects none of this node's peers".to_owned())]);
    assert_eq!(outcome(&services.desired_for(&host)), elsewhere);
    // In ARP mode there are no peers to select.
    assert_eq!(services.desired_for(&HostState { peers: BTreeSet::new(), ..host }).claims[0].attributes, chosen(97));
}

#[test]
fn denied_endpoints_affect_only_policy_local() {
    let objects = [object("cluster", 1, 1, 80, "Cluster"), object("local", 2, 2, 80, "Local")];
    let served = |services: &mut ServiceCache| -> Vec<IpAddr> {
        services.desired_for(&host()).verdicts.into_iter().flat_map(|verdict| verdict.served).collect()
    };
    let mut starting = ServiceCache::empty(config(Election::None));
    starting.replace(objects.iter().cloned());
    assert!(starting.desired_for(&host()).is_incomplete);
    starting.mark_endpoints_denied();
    assert_eq!(served(&mut starting), [ip(1)]);
    starting.replace_endpoints(std::iter::empty());
    assert!(served(&mut starting).is_empty());

    let mut running = services(Election::None, &objects, &[("local", &["n1"])]);
    running.mark_endpoints_denied();
    assert_eq!(served(&mut running), [ip(1), ip(2)]);
}

#[test]
fn a_near_miss_in_an_annotation_is_named() {
    let misspelled = "annotation \"vipcast.io/nodeSelector\" is unknown and has no effect; did you mean \
                      vipcast.io/node-selector?";
    let invalid = "kube-vip.io/ignore: \"True\" is invalid and has no effect; expected true or false";
    for (key, warning) in [("vipcast.io/nodeSelector", misspelled), ("kube-vip.io/ignore", invalid)] {
        let web = with(&object("web", 1, 1, 80, "Cluster"), key, "True");
        let desired = services(Election::None, &[web], &[("web", &["n1"])]).desired_for(&host());
        assert_eq!(desired.verdicts[0].refusals, [warning]);
        assert_eq!(desired.claims.len(), 1);
    }
}

#[test]
fn an_invalid_vlan_is_not_replaced_by_the_default_interface() {
    let host = HostState { interfaces: ["eth0.100".to_owned()].into(), ..host() };
    let mut services = services(Election::None, &[], &[("web", &["n1"])]);
    services.config.interface = Interface::Usual;
    let mut interfaces = |vlan: &str| {
        services.apply(&with(&object("web", 1, 1, 80, "Cluster"), "kube-vip.io/serviceVLAN", vlan));
        let desired = services.desired_for(&host);
        let interfaces: Vec<Interface> = desired.claims.into_iter().map(|claim| claim.interface).collect();
        (interfaces, reason_of(&desired.verdicts[0]))
    };
    assert_eq!(interfaces("100"), (vec![], Some("annotation kube-vip.io/serviceVLAN is invalid".to_owned())));
    let tagged = (vec![Interface::Named("eth0.100".into())], None);
    assert_eq!(interfaces("eth0.100"), tagged);
    // An invalid edit keeps the previous VLAN.
    assert_eq!(interfaces("100"), tagged);
    assert_eq!(interfaces(""), (vec![Interface::Usual], None));
}
