//! Tests of Services that come with an allocation but without a status, as from a backup.

use super::assignments::{assigned, pool};
use super::*;
use crate::base::annotations::{ALLOCATED, PINNED, VIP_HOST};

const RANGE: (&str, &str) = ("range-global", "10.0.0.1-10.0.0.9");

/// A Service with an endpoint, as the allocator and the owner of 10.0.0.`last` have left it.
fn restored(last: u8, port: u16) -> ServiceObject {
    let mut web = with(&object("web", 2, last, port, "Cluster"), VIP_HOST, "n1");
    web.annotations.extend([ADDRESSES, ALLOCATED].map(|key| (key.to_owned(), ip(last).to_string())));
    web
}

/// An older Service that runs at its allocated address 10.0.0.5, on port 80.
fn original(namespace: &str) -> ServiceObject {
    let (name, uid) = ("original".to_owned(), "original".to_owned());
    assigned(ServiceObject { name, uid, namespace: namespace.to_owned(), created: 1, ..restored(5, 80) })
}

fn cache(objects: &[ServiceObject], data: &[(&str, &str)]) -> ServiceCache {
    let mut cache = pooled(objects);
    cache.set_pool(&pool(data));
    cache
}

/// The addresses that this node claims for `web`, and whether the allocator has to act.
fn outcome(cache: &mut ServiceCache) -> (Vec<IpAddr>, bool) {
    let desired = cache.reconcile(&host()).desired;
    let web = &desired.verdicts[&name("web")];
    (desired.claims_of(web).map(|claim| claim.vip.address()).collect(), web.needs_address)
}

#[test]
fn an_allocation_outside_the_pools_is_replaced_and_never_claimed() {
    for data in [
        &[RANGE][..],
        &[RANGE, ("strict", "true")],
        &[RANGE, ("strict", "true"), ("range-b", "10.0.0.50")],
        &[("range-b", "10.0.0.1")],
        &[("cidr-global", "0.0.0.0/32")],
    ] {
        assert_eq!(outcome(&mut cache(&[restored(50, 80)], data)), (vec![], true), "{data:?}");
    }

    // The backup is applied to a Service that exists, or replaces one while the watch is down.
    let other_uid = ServiceObject { uid: "earlier".to_owned(), ..assigned(restored(50, 80)) };
    for earlier in [assigned(restored(1, 80)), other_uid] {
        let mut cache = cache(&[earlier], &[RANGE]);
        cache.apply(&restored(50, 80));
        assert_eq!(outcome(&mut cache), (vec![], true));
    }
}

#[test]
fn an_allocation_that_is_in_use_is_replaced() {
    let mut foreign = original("a");
    foreign.spec.load_balancer_class = Some("other".to_owned());
    let chosen = assigned(object("chosen", 3, 5, 80, "Cluster"));
    for (user, port) in [(original("a"), 80), (original("b"), 80), (original("b"), 81), (foreign, 81), (chosen, 80)] {
        let mut cache = cache(&[user.clone(), restored(5, port)], &[RANGE]);
        assert_eq!(outcome(&mut cache), (vec![], true), "{user:?}");
    }
}

#[test]
fn a_restore_into_the_same_pool_keeps_the_address() {
    let kept = (vec![ip(5)], false);
    assert_eq!(outcome(&mut cache(&[restored(5, 80)], &[RANGE])), kept);
    // The namespace has got a pool of its own since the allocation.
    assert_eq!(outcome(&mut cache(&[restored(5, 80)], &[RANGE, ("range-a", "10.0.0.20")])), kept);

    // A Service that shares the address is restored first.
    let joined = assigned(object("joined", 1, 5, 80, "Cluster"));
    assert_eq!(outcome(&mut cache(&[joined, restored(5, 81)], &[RANGE])), kept);
    let mut pool_last = cache(&[original("a"), restored(5, 81)], &[]);
    assert_eq!(outcome(&mut pool_last), kept);
    pool_last.set_pool(&pool(&[RANGE, ("allow-share-global", "true")]));
    assert_eq!(outcome(&mut pool_last), kept);
}

#[test]
fn an_address_that_the_owner_chose_is_served_outside_the_pools() {
    let mut pinned = restored(50, 80);
    pinned.annotations.insert(PINNED.to_owned(), ip(50).to_string());
    let mut annotated = restored(1, 80);
    annotated.annotations.insert(ADDRESSES.to_owned(), ip(50).to_string());
    for web in [pinned, annotated, object("web", 1, 50, 80, "Cluster")] {
        assert_eq!(outcome(&mut cache(&[web], &[RANGE])), (vec![ip(50)], false));
    }
}

#[test]
fn a_running_service_is_not_renumbered() {
    let mut shrunk = cache(&[assigned(restored(50, 80))], &[RANGE]);
    assert_eq!(outcome(&mut shrunk), (vec![ip(50)], false));
    // A conflict or another controller clears the status.
    shrunk.apply(&restored(50, 80));
    assert_eq!(outcome(&mut shrunk), (vec![ip(50)], false));

    let mut without_status = cache(&[restored(50, 80)], &[RANGE]);
    without_status.config.writes_status = false;
    assert_eq!(outcome(&mut without_status), (vec![ip(50)], false));

    // An edit into a port conflict can be undone.
    let mut shared = cache(&[original("a"), assigned(restored(5, 81))], &[RANGE, ("allow-share-global", "true")]);
    shared.apply(&restored(5, 80));
    assert_eq!(outcome(&mut shared), (vec![], false));
    shared.apply(&restored(5, 81));
    assert_eq!(outcome(&mut shared), (vec![ip(5)], false));
}
