//! Tests that assigned addresses survive edits, and that new ones are validated.

use super::*;
use crate::pools::config_map::AddressUsers;
use vipcast_base::annotations::{ALLOCATED, PINNED};

pub(super) fn pool(data: &[(&str, &str)]) -> Pool {
    Pool::new(data.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect())
}

/// The Service with its `loadBalancerIP` in the status.
pub(super) fn assigned(object: ServiceObject) -> ServiceObject {
    let status = serde_json::json!({
        "loadBalancer": {"ingress": [{"ip": object.spec.load_balancer_ip}]},
        "conditions": [{"type": "vipcast.io/Assigned"}],
    });
    ServiceObject { status: serde_json::from_value(status).unwrap(), ..object }
}

/// What the allocator grants to the oldest Service, if that needs an allocation.
fn granted(desired: &Listing) -> Option<Vec<IpAddr>> {
    let ServiceVerdict { request, addresses, needs_address, .. } = &desired.verdicts[0];
    let taken: AddressUsers =
        addresses.iter().chain(desired.reserved.keys()).map(|address| (*address, Vec::new())).collect();
    let pool = pool(&[("range-global", "10.0.0.1-10.0.0.9,fd00::1-fd00::9")]);
    needs_address.then(|| pool.allocate("a", request, addresses, &taken, |_| true).unwrap().addresses)
}

#[test]
fn replaced_service_is_announced_until_its_allocation_is_restored() {
    // An address outside the pool was an explicit request, which the owner has now removed.
    for (before, after) in [(5, 5), (50, 1)] {
        let mut web = assigned(object("web", 1, before, 80, "Cluster"));
        web.spec.load_balancer_ip = None;
        let desired = pooled(&[web]).desired_for(&host());
        assert_eq!(desired.verdicts[0].served, [ip(before)]);
        assert!(!desired.verdicts[0].is_status_wrong);
        assert_eq!(granted(&desired), Some(vec![ip(after)]));
    }
}

#[test]
fn service_that_changes_into_a_conflict_is_refused() {
    let older = |port, policy| assigned(object("older", 1, 1, port, policy));
    let web = assigned(object("web", 2, 1, 80, "Cluster"));
    for edited in [older(80, "Cluster"), older(81, "Local")] {
        let mut services = pooled(&[older(81, "Cluster"), web.clone()]);
        services.replace([edited, web.clone()].into_iter());
        let verdicts = services.desired_for(&host()).verdicts;
        let outcome: Vec<_> = verdicts.iter().map(|one| (one.addresses.len(), one.is_status_wrong)).collect();
        assert_eq!(outcome, [(0, true), (1, false)]);
    }
}

#[test]
fn unusable_and_foreign_addresses_are_neither_accepted_nor_allocated() {
    let mut foreign = assigned(object("foreign", 1, 1, 443, "Cluster"));
    foreign.spec.load_balancer_class = Some("metallb".to_owned());
    foreign.spec.cluster_ips = vec![ip(2).to_string()];
    let reconcile = |web: ServiceObject| {
        let mut services = pooled(&[foreign.clone(), web]);
        services.admission.subnets =
            ["10.0.0.1/30", "10.0.0.6/30", "10.0.0.8/31"].map(|text| text.parse::<IpNetwork>().unwrap()).into();
        services.desired_for(&host())
    };
    let web = |last| object("web", 2, last, 80, "Cluster");
    for (last, reason) in [(1, "assigned to a/foreign"), (3, "broadcast address"), (4, "network address")] {
        let verdict = reconcile(web(last)).verdicts.remove(0);
        assert!(verdict.addresses.is_empty() && verdict.refusals[0].to_string().contains(reason), "{verdict:?}");
    }
    for accepted in [web(9), assigned(web(1)), assigned(web(4))] {
        assert_eq!(reconcile(accepted).claims.len(), 1);
    }
    let mut pending = web(1);
    pending.spec.load_balancer_ip = None;
    assert_eq!(granted(&reconcile(pending)), Some(vec![ip(5)]));
}

/// `web` with an allocation, a `loadBalancerIP` and IP families.
fn allocated(addresses: &str, requested: u8, families: &[&str]) -> ServiceObject {
    let mut web = object("web", 1, requested, 80, "Cluster");
    web.annotations = [ADDRESSES, ALLOCATED].map(|key| (key.to_owned(), addresses.to_owned())).into();
    web.spec.ip_families = families.iter().map(ToString::to_string).collect();
    web
}

#[test]
fn allocation_follows_edits_of_the_spec() {
    let six: IpAddr = "fd00::1".parse().unwrap();
    let cases = [
        (allocated("10.0.0.5", 5, &["IPv4"]), None),
        (allocated("10.0.0.5", 50, &["IPv4"]), Some(vec![ip(50)])),
        // A refused request is not replaced by a pool address.
        (allocated("10.0.0.5", 99, &["IPv4"]), None),
        (allocated("10.0.0.50", 50, &["IPv4", "IPv6"]), Some(vec![ip(50), six])),
        (allocated("10.0.0.5,fd00::1", 6, &["IPv4", "IPv6"]), Some(vec![ip(6), six])),
        (allocated("10.0.0.5,fd00::1", 5, &["IPv4"]), Some(vec![ip(5)])),
    ];
    for (web, expected) in cases {
        assert_eq!(granted(&pooled(std::slice::from_ref(&web)).desired_for(&host())), expected, "{web:?}");
    }
}

#[test]
fn annotation_of_the_owner_or_an_earlier_release_keeps_precedence() {
    let desired = pooled(&[with(&object("web", 1, 6, 80, "Cluster"), ADDRESSES, "10.0.0.5")]).desired_for(&host());
    assert_eq!((&desired.verdicts[0].served, granted(&desired)), (&vec![ip(5)], None));
    assert!(desired.verdicts[0].refusals[0].to_string().contains("is overridden by"));
}

#[test]
fn occupied_address_is_replaced_unless_it_was_announced_or_pinned() {
    let host = HostState { answered_elsewhere: [(ip(1), "in use".to_owned())].into(), ..host() };
    let web = allocated("10.0.0.1", 1, &["IPv4"]);
    for (key, value) in [("kube-vip.io/vipHost", "n1"), (PINNED, "10.0.0.1")] {
        let mut web = web.clone();
        web.annotations.insert(key.to_owned(), value.to_owned());
        assert_eq!(granted(&pooled(&[web]).desired_for(&host)), None, "{key}");
    }
    assert_eq!(granted(&pooled(&[web]).desired_for(&host)), Some(vec![ip(2)]));
}

/// The number of addresses and the warnings of the newest Service in strict mode.
fn strict(objects: &[ServiceObject]) -> (usize, String) {
    let mut services = pooled(objects);
    services.admission.pool =
        pool(&[("strict", "true"), ("range-global", "10.0.0.1-10.0.0.9"), ("range-c", "10.0.0.20-10.0.0.29")]);
    let verdict = services.desired_for(&host()).verdicts.pop().unwrap();
    (verdict.addresses.len(), refusals_of(&verdict).concat())
}

#[test]
fn strict_mode_confines_new_requests_to_the_pool_of_the_namespace() {
    let web = |last| object("web", 1, last, 80, "Cluster");
    assert_eq!(strict(&[web(1)]), (1, String::new()));
    for (web, expected) in [(web(20), 0), (web(200), 0), (assigned(web(200)), 1)] {
        let (count, warning) = strict(&[web]);
        assert!(count == expected && warning.contains("outside pool range-global"), "{count} {warning}");
    }
}

#[test]
fn strict_mode_requires_consent_to_share_across_namespaces() {
    for (namespace, consent, expected) in [("a", "", 1), ("b", "", 0), ("b", "c", 0), ("b", "c, b", 1), ("b", "*", 1)] {
        let web = with(&assigned(object("web", 1, 1, 80, "Cluster")), "vipcast.io/share-with", consent);
        let guest = ServiceObject { namespace: namespace.to_owned(), ..object("guest", 2, 1, 81, "Cluster") };
        assert_eq!(strict(&[web, with(&guest, "vipcast.io/share-with", "*")]).0, expected, "{namespace} {consent}");
    }
}

#[test]
fn strict_pool_shares_only_within_a_namespace() {
    let pool = pool(&[("strict", "true"), ("cidr-global", "10.0.0.0/24"), ("allow-share-global", "true")]);
    let taken = AddressUsers::from([(ip(1), vec![Arc::default()])]);
    let grant =
        |is_same: bool| pool.allocate("a", &ServiceRequest::default(), &[], &taken, |_| is_same).unwrap().addresses;
    assert_eq!([grant(true), grant(false)], [[ip(1)], [ip(2)]]);
}
