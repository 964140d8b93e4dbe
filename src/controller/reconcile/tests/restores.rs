//! Tests of Services that come with an allocation but without a status, as from a backup.

use super::assignments::{assigned, pool};
use super::*;
use crate::request::evidence::Mark;
use crate::request::{ASSIGNED, Ingress, StatusCondition};
use vipcast_base::annotations::{ALLOCATED, IGNORE, PINNED, REPLACED, VIP_HOST};

const RANGE: (&str, &str) = ("range-global", "10.0.0.1-10.0.0.9");
/// The same pool, which confines nobody.
const OPEN: &[(&str, &str)] = &[RANGE, ("strict", "false")];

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
        OPEN,
        &[RANGE],
        &[RANGE, ("strict", "true")],
        &[RANGE, ("strict", "true"), ("range-b", "10.0.0.50")],
        &[("range-b", "10.0.0.1")],
        &[("cidr-global", "0.0.0.0/32")],
    ] {
        assert_eq!(outcome(&mut cache(&[restored(50, 80)], data)), (vec![], true), "{data:?}");
    }

    // The backup replaces a Service while the watch is down.
    let mut recreated = cache(&[ServiceObject { uid: "earlier".to_owned(), ..assigned(restored(50, 80)) }], &[RANGE]);
    recreated.apply(&restored(50, 80));
    assert_eq!(outcome(&mut recreated), (vec![], true));

    // Another controller writes the status first.
    let mut overwritten = restored(50, 80);
    overwritten.status.load_balancer.ingress.push(Ingress { ip: Some(ip(60).to_string()) });
    assert_eq!(outcome(&mut cache(&[overwritten], &[RANGE])), (vec![], true));
}

fn annotated(mut service: ServiceObject, key: &str, value: &str) -> ServiceObject {
    service.annotations.insert(key.to_owned(), value.to_owned());
    service
}

fn of_other_class(mut service: ServiceObject) -> ServiceObject {
    service.spec.load_balancer_class = Some("other".to_owned());
    service
}

/// The Service after the write of its status, which the cache has asked for.
fn written(cache: &mut ServiceCache, service: &ServiceObject) -> ServiceObject {
    let verdict = cache.reconcile(&host()).desired.verdicts[&service.full_name()].clone();
    let ingress = verdict.new_ingress().unwrap_or_else(|| service.ingress());
    let mut kinds: Vec<String> = verdict.marks(&ingress).into_iter().map(Mark::condition_type).collect();
    if !ingress.is_empty() {
        kinds.push(ASSIGNED.to_owned());
    }
    let mut service = service.clone();
    service.status.load_balancer.ingress = ingress.iter().map(|one| Ingress { ip: Some(one.to_string()) }).collect();
    service.status.conditions = kinds.into_iter().map(|kind| StatusCondition { kind }).collect();
    service
}

/// A Service that runs at 10.0.0.`old`, after `new` was substituted for it in the annotations and the spec.
fn substituted(old: u8, new: u8) -> ServiceObject {
    ServiceObject { status: assigned(restored(old, 80)).status, ..restored(new, 80) }
}

#[test]
fn an_allocation_that_another_namespace_holds_is_replaced() {
    let chosen = assigned(ServiceObject { namespace: "b".to_owned(), ..object("chosen", 3, 5, 80, "Cluster") });
    for (user, port) in [(original("b"), 80), (original("b"), 81), (of_other_class(original("b")), 81), (chosen, 80)] {
        let mut cache = cache(&[user.clone(), restored(5, port)], &[RANGE]);
        assert_eq!(outcome(&mut cache), (vec![], true), "{user:?}");
    }
    let mut same_port = cache(&[original("b"), restored(5, 80)], &[RANGE, ("allow-share-global", "true")]);
    assert_eq!(outcome(&mut same_port), (vec![], true));
}

#[test]
fn a_copy_in_the_same_namespace_waits_and_takes_the_address_over() {
    let shrunk = ("range-global", "10.0.0.8-10.0.0.9");
    for data in [&[RANGE][..], &[RANGE, ("strict", "true")], &[shrunk]] {
        for user in [original("a"), of_other_class(original("a")), assigned(object("chosen", 3, 5, 80, "Cluster"))] {
            let mut waiting = cache(&[user.clone(), restored(5, 80)], data);
            assert_eq!(outcome(&mut waiting), (vec![], false), "{data:?} {user:?}");
            let copy = written(&mut waiting, &restored(5, 80));
            assert_eq!(outcome(&mut cache(&[copy], data)), (vec![ip(5)], false), "{data:?} {user:?}");
        }
    }
    assert_eq!(outcome(&mut cache(&[original("a"), restored(5, 81)], &[RANGE])), (vec![ip(5)], false));
}

#[test]
fn an_arrival_waits_for_any_other_obstacle() {
    let mut broadcast = cache(&[restored(7, 80)], &[RANGE]);
    broadcast.set_attachments([("10.0.0.0/29".parse().unwrap(), "eth0".into())].into());
    assert_eq!(outcome(&mut broadcast), (vec![], false));
    let mistyped_pool = [("range-global", "10.0.0.1-10.0.0.9x"), ("strict", "true")];
    assert_eq!(outcome(&mut cache(&[restored(5, 80)], &mistyped_pool)), (vec![], false));
}

#[test]
fn the_first_holder_keeps_an_address_that_another_namespace_has_joined() {
    let mut cache = cache(&[original("b"), restored(5, 81)], &[RANGE, ("allow-share-b", "true")]);
    assert_eq!(outcome(&mut cache), (vec![ip(5)], false));
}

#[test]
fn a_substitution_moves_a_running_service() {
    // In strict mode, it moves only into the pool.
    for (old, new, confined) in [(1, 50, 1), (1, 2, 2), (50, 51, 50), (50, 1, 1)] {
        assert_eq!(outcome(&mut cache(&[substituted(old, new)], OPEN)), (vec![ip(new)], false), "{old} {new}");
        assert_eq!(outcome(&mut cache(&[substituted(old, new)], &[RANGE])), (vec![ip(confined)], false), "{old} {new}");
    }
}

#[test]
fn a_substitution_of_an_unusable_address_leaves_the_former_one() {
    for (user, new) in [(original("a"), 5), (original("b"), 5), (original("b"), 99)] {
        assert_eq!(outcome(&mut cache(&[user, substituted(1, new)], &[RANGE])), (vec![ip(1)], false), "{new}");
    }
}

#[test]
fn a_backup_that_is_applied_again_is_replaced_again() {
    let again = annotated(substituted(9, 50), REPLACED, "10.0.0.50=10.0.0.9");
    let mut running = cache(&[assigned(restored(9, 80))], &[RANGE]);
    running.apply(&again);
    assert_eq!(outcome(&mut running), (vec![], true));
    // The allocator can give the Service its address back.
    assert!(running.reconcile(&host()).desired.verdicts[&name("web")].assigned().is_empty());
    let cleared = written(&mut running, &again);
    assert_eq!(outcome(&mut cache(&[cleared], &[RANGE])), (vec![], true));

    let asked_back = annotated(substituted(9, 50), REPLACED, "10.0.0.50=10.0.0.50");
    assert_eq!(outcome(&mut cache(&[asked_back], OPEN)), (vec![ip(50)], false));
}

#[test]
fn a_service_that_returns_from_another_type_keeps_its_address() {
    // The API server clears the addresses, and leaves the conditions.
    let mut returned = assigned(restored(50, 80));
    returned.status.load_balancer.ingress.clear();
    assert_eq!(outcome(&mut cache(std::slice::from_ref(&returned), OPEN)), (vec![ip(50)], false));
    // In strict mode, a process that has never seen the address cannot tell it from a forged one.
    assert_eq!(outcome(&mut cache(&[returned], &[RANGE])), (vec![], false));
}

#[test]
fn a_cleared_status_keeps_the_confirmation_through_a_restart() {
    let running = assigned(restored(5, 80));
    let shrunk = [("range-global", "10.0.0.8-10.0.0.9")];
    let ignored = annotated(running.clone(), IGNORE, "true");
    for (objects, is_released) in [(vec![ignored], true), (vec![running, original("b")], false)] {
        let mut cleared = written(&mut cache(&objects, &shrunk), &objects[0]);
        let mut marks = BTreeSet::from([Mark::Confirmed(ip(5))]);
        marks.extend(is_released.then_some(Mark::Released(ip(5))));
        assert_eq!((cleared.ingress(), Mark::all_of(&cleared)), (vec![], marks));
        cleared.annotations.remove(IGNORE);

        let mut blocked = cache(&[cleared.clone(), original("b")], &shrunk);
        assert_eq!(outcome(&mut blocked), (vec![], is_released));
        assert_eq!(Mark::all_of(&written(&mut blocked, &cleared)), Mark::all_of(&cleared));

        let mut free = cache(std::slice::from_ref(&cleared), &shrunk);
        assert_eq!(outcome(&mut free), (vec![ip(5)], false));
        assert_eq!(Mark::all_of(&written(&mut free, &cleared)), [].into());
    }
}

#[test]
fn the_status_of_one_family_does_not_confirm_the_other() {
    let mut web = restored(5, 80);
    web.annotations.extend([ADDRESSES, ALLOCATED].map(|key| (key.to_owned(), "10.0.0.5,fd09::5".to_owned())));
    let data = [("range-global", "10.0.0.1-10.0.0.9,fd00::1-fd00::9")];
    let mut cache = cache(std::slice::from_ref(&web), &data);
    let half_served = written(&mut cache, &web);
    assert_eq!(half_served.ingress(), [ip(5)]);
    cache.apply(&half_served);
    assert_eq!(outcome(&mut cache), (vec![ip(5)], true));
}

#[test]
fn a_restore_into_the_same_pool_keeps_the_address() {
    let kept = (vec![ip(5)], false);
    assert_eq!(outcome(&mut cache(&[restored(5, 80)], &[RANGE])), kept);
    // The namespace has got a pool of its own since the allocation.
    assert_eq!(outcome(&mut cache(&[restored(5, 80)], &[OPEN, &[("range-a", "10.0.0.20")]].concat())), kept);
    assert_eq!(
        outcome(&mut cache(&[restored(5, 80)], &[("range-global", "10.0.0.20"), ("allow-addresses-a", "10.0.0.5")])),
        kept
    );

    // A Service that shares the address is restored first.
    let joined = assigned(object("joined", 1, 5, 80, "Cluster"));
    assert_eq!(outcome(&mut cache(&[joined, restored(5, 81)], &[RANGE])), kept);
    let mut pool_last = cache(&[original("a"), restored(5, 81)], &[]);
    assert_eq!(outcome(&mut pool_last), kept);
    pool_last.set_pool(&pool(&[RANGE, ("allow-share-global", "true")]));
    assert_eq!(outcome(&mut pool_last), kept);
}

#[test]
fn an_address_that_the_owner_chose_is_not_replaced_outside_the_pools() {
    let mut pinned = restored(50, 80);
    pinned.annotations.insert(PINNED.to_owned(), ip(50).to_string());
    let mut annotated = restored(1, 80);
    annotated.annotations.insert(ADDRESSES.to_owned(), ip(50).to_string());
    let mut kept = restored(50, 80);
    kept.annotations.remove(ALLOCATED);
    for web in [pinned, annotated, kept, object("web", 1, 50, 80, "Cluster")] {
        assert_eq!(outcome(&mut cache(std::slice::from_ref(&web), OPEN)), (vec![ip(50)], false));
        assert_eq!(outcome(&mut cache(&[web], &[RANGE])), (vec![], false));
    }
}

#[test]
fn a_running_service_is_not_renumbered() {
    let mut shrunk = cache(&[assigned(restored(50, 80))], &[RANGE]);
    assert_eq!(outcome(&mut shrunk), (vec![ip(50)], false));
    // A conflict or another controller clears the status.
    shrunk.apply(&restored(50, 80));
    assert_eq!(outcome(&mut shrunk), (vec![ip(50)], false));

    let mut without_status = cache(&[restored(50, 80)], OPEN);
    without_status.config.writes_status = false;
    assert_eq!(outcome(&mut without_status), (vec![ip(50)], false));

    // An edit into a port conflict can be undone.
    let mut shared = cache(&[original("a"), assigned(restored(5, 81))], &[RANGE, ("allow-share-global", "true")]);
    shared.apply(&restored(5, 80));
    assert_eq!(outcome(&mut shared), (vec![], false));
    shared.apply(&restored(5, 81));
    assert_eq!(outcome(&mut shared), (vec![ip(5)], false));
}

/// `web` on this port when it returns to 10.0.0.5 from another type, and from being ignored.
fn returned(port: u16) -> [ServiceObject; 2] {
    let running = assigned(restored(5, port));
    let mut retyped = running.clone();
    retyped.status.load_balancer.ingress.clear();
    let ignored = annotated(running, IGNORE, "true");
    let mut noticed = written(&mut cache(std::slice::from_ref(&ignored), &[RANGE]), &ignored);
    noticed.annotations.remove(IGNORE);
    [retyped, noticed]
}

#[test]
fn a_service_that_returns_gets_a_new_address_only_if_its_own_is_taken() {
    let younger = |namespace| ServiceObject { created: 9, ..original(namespace) };
    let unwritten = ServiceObject { status: restored(5, 80).status, ..younger("a") };
    let users = [original("a"), original("b"), younger("a"), younger("b"), unwritten, of_other_class(younger("a"))];
    for (data, port) in [(&[RANGE][..], 80), (&[RANGE], 81), (OPEN, 80), (OPEN, 81)] {
        for web in returned(port) {
            assert_eq!(outcome(&mut cache(std::slice::from_ref(&web), data)), (vec![ip(5)], false));
            for user in &users {
                let mut taken = cache(&[web.clone(), user.clone()], data);
                assert_eq!(outcome(&mut taken), (vec![], true), "{data:?} {web:?} {user:?}");
                assert_eq!(refusals_of(&taken.reconcile(&host()).desired.verdicts[&name("web")]), [""; 0]);

                // The status is written before the allocation, and then vipcast restarts.
                let cleared = written(&mut taken, &web);
                assert_eq!(outcome(&mut cache(&[cleared, user.clone()], data)), (vec![], true), "{web:?} {user:?}");
            }
        }
    }
}

#[test]
fn a_service_that_returns_shares_its_address_only_if_that_was_asked_for() {
    let requester = assigned(object("joined", 9, 5, 80, "Cluster"));
    for (user, data) in [(requester, &[RANGE][..]), (original("b"), &[RANGE, ("allow-share-global", "true")])] {
        for (port, expected) in [(81, (vec![ip(5)], false)), (80, (vec![], true))] {
            for web in returned(port) {
                assert_eq!(outcome(&mut cache(&[web, user.clone()], data)), expected, "{user:?}");
            }
        }
    }
}

#[test]
fn a_service_that_returns_waits_for_the_address_that_its_owner_chose() {
    for web in returned(80) {
        let pinned = annotated(web, PINNED, "10.0.0.5");
        assert_eq!(outcome(&mut cache(&[pinned, original("a")], &[RANGE])), (vec![], false));
    }
}

#[test]
fn the_patch_in_the_refusal_of_a_copy_makes_it_a_new_service() {
    let mut of_cloud_provider = restored(5, 80);
    of_cloud_provider.annotations.remove(ALLOCATED);
    for mut copy in [restored(5, 80), annotated(restored(5, 80), PINNED, "10.0.0.5"), of_cloud_provider] {
        let mut waiting = cache(&[original("a"), copy.clone()], &[RANGE]);
        copy = written(&mut waiting, &copy);
        waiting.apply(&copy);
        let refusal = refusals_of(&waiting.reconcile(&host()).desired.verdicts[&name("web")]).concat();
        let (_, quoted) = refusal.split_once("run: kubectl -n a patch service web --type merge -p ").unwrap();
        let patch: serde_json::Value = serde_json::from_str(quoted.trim_matches('\'')).unwrap();
        assert_eq!(patch["spec"], serde_json::json!({"loadBalancerIP": null}));

        copy.spec.load_balancer_ip = None;
        copy.annotations.retain(|key, _| patch["metadata"]["annotations"].get(key).is_none());
        waiting.apply(&copy);
        assert_eq!(outcome(&mut waiting), (vec![], true), "{copy:?}");
    }
}
