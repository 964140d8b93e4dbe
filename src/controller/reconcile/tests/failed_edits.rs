//! Tests that a request for an unusable address takes nothing away. Most caches are new, as after a restart.

use super::assignments::{assigned, pool};
use super::*;
use crate::request::{Ingress, LEASED};
use vipcast_base::annotations::ALLOCATED;

/// A Service that vipcast serves at 10.0.0.`last`, and whose annotation now has `text`.
fn edited(name: &str, last: u8, text: &str) -> ServiceObject {
    let mut service = with(&assigned(object(name, last.into(), last, 80, "Cluster")), ADDRESSES, text);
    service.spec.load_balancer_ip = None;
    service
}

/// The addresses of each Service, the oldest first.
fn addresses(objects: &[ServiceObject]) -> Vec<Vec<IpAddr>> {
    pooled(objects).desired_for(&host()).verdicts.into_iter().map(|verdict| verdict.addresses).collect()
}

#[track_caller]
fn expect_kept(mut cache: ServiceCache, host: &HostState, reason: &str) {
    let desired = cache.desired_for(host);
    let web = &desired.verdicts[0];
    assert_eq!((&web.served, web.new_ingress(), web.needs_address), (&vec![ip(1)], None, false), "{reason}");
    assert_eq!((web.assigned(), desired.claims[0].vip), (vec![ip(1)], Vip::new(ip(1))), "{reason}");
    let refusals = refusals_of(web).concat();
    assert!(refusals.contains(reason) && refusals.contains("10.0.0.1 stays assigned"), "{refusals}");
}

#[test]
fn an_invalid_or_refused_address_leaves_the_former_one() {
    let other = assigned(object("other", 2, 2, 80, "Cluster"));
    let host = HostState { answered_elsewhere: [(ip(3), "another host answers".to_owned())].into(), ..host() };
    for (text, reason) in [
        ("10.0.0.2100", "is not an IP address"),
        ("10.0.0.4 10.0.0.5", "has more text after a space"),
        ("127.0.0.1", "is a loopback address"),
        ("fd00::1", "does not include that family"),
        ("10.0.0.2", "is already used by a/other"),
        ("10.0.0.3", "another host answers"),
        ("10.0.0.99", "belongs to a router"),
        ("10.0.0.200", "(strict mode)"),
    ] {
        let mut by_annotation = edited("web", 1, text);
        by_annotation.spec.ip_families = vec!["IPv4".to_owned()];
        let mut by_spec = ServiceObject { annotations: BTreeMap::new(), ..by_annotation.clone() };
        by_spec.spec.load_balancer_ip = Some(text.to_owned());
        for web in [by_annotation, by_spec] {
            let mut cache = pooled(&[web, other.clone()]);
            cache.set_pool(&pool(&[("strict", "true"), ("range-global", "10.0.0.1-10.0.0.99")]));
            expect_kept(cache, &host, reason);
        }
    }
    expect_kept(pooled(&[edited("web", 1, ",")]), &host, "");
}

#[test]
fn a_refused_load_balancer_ip_leaves_the_allocation() {
    let mut web = edited("web", 1, "10.0.0.1");
    web.annotations.insert(ALLOCATED.to_owned(), "10.0.0.1".to_owned());
    web.spec.load_balancer_ip = Some(ip(99).to_string());
    expect_kept(pooled(&[web]), &host(), "belongs to a router");
}

#[test]
fn only_an_address_without_a_usable_replacement_stays() {
    for (text, expected) in [
        ("10.0.0.1,fd00::1x", "10.0.0.1,fd00::1"),
        ("10.0.0.1x,fd00::1", "10.0.0.1,fd00::1"),
        ("10.0.0.2,fd00::1x", "fd00::1,10.0.0.2"),
        ("10.0.0.2,fd00::2", "10.0.0.2,fd00::2"),
        ("10.0.0.1", "10.0.0.1"),
    ] {
        let mut web = edited("web", 1, text);
        web.status.load_balancer.ingress.push(Ingress { ip: Some("fd00::1".to_owned()) });
        let texts: Vec<String> = addresses(&[web]).concat().iter().map(ToString::to_string).collect();
        assert_eq!(texts.join(","), expected);
    }
}

/// The addresses of a Service that has 10.0.0.1 and 10.0.0.2, after the same cache has seen each of these annotations.
fn after_edits(texts: &[&str]) -> Vec<IpAddr> {
    let mut cache = pooled(&[]);
    for text in texts {
        let mut web = edited("web", 1, text);
        web.status.load_balancer.ingress.push(Ingress { ip: Some(ip(2).to_string()) });
        cache.apply(&web);
        // Another change can arrive before the status is written.
        web.annotations.insert("unrelated".to_owned(), "edit".to_owned());
        cache.apply(&web);
    }
    let verdict = cache.desired_for(&host()).verdicts.remove(0);
    assert_eq!(verdict.assigned(), verdict.addresses);
    verdict.addresses
}

#[test]
fn an_entry_that_was_always_unusable_keeps_no_removed_address() {
    for unusable in ["10.0.0.2100", "127.0.0.1", "10.0.0.99"] {
        let texts = [format!("10.0.0.1,10.0.0.2,{unusable}"), format!("10.0.0.1,{unusable}")];
        assert_eq!(after_edits(&[&texts[0], &texts[1]]), [ip(1)], "{unusable}");
    }
    // The first edit mistypes one address, and the second removes the other.
    assert_eq!(after_edits(&["10.0.0.1,10.0.0.2", "10.0.0.1,10.0.0.2x", "10.0.0.2x"]), [ip(2)]);
}

#[test]
fn a_mistyped_replacement_keeps_one_of_several_addresses() {
    for texts in [
        &["10.0.0.1,10.0.0.2", "10.0.0.1,10.0.0.3x"][..],
        &["10.0.0.1,10.0.0.2", "10.0.0.1,10.0.0.99"],
        &["10.0.0.1,10.0.0.2", "10.0.0.1,10.0.0.3x", "10.0.0.1,10.0.0.3y"],
        &["10.0.0.1,10.0.0.2", ","],
        // The replacement is added first.
        &["10.0.0.1,10.0.0.2", "10.0.0.1,10.0.0.2,10.0.0.3x", "10.0.0.3x"],
        &["10.0.0.1,10.0.0.2", "10.0.0.1,10.0.0.2,10.0.0.99", "10.0.0.99"],
        &["10.0.0.1,10.0.0.2,127.0.0.1", "10.0.0.1,10.0.0.3x,127.0.0.1"],
        &["10.0.0.1,10.0.0.2,127.0.0.1", "10.0.0.1,10.0.0.3x"],
    ] {
        assert_eq!(after_edits(texts), [ip(1), ip(2)], "{texts:?}");
    }
}

#[test]
fn each_family_is_judged_alone() {
    let mut other = edited("other", 2, "10.0.0.2,fd00::2");
    other.status.load_balancer.ingress.push(Ingress { ip: Some("fd00::2".to_owned()) });
    for (added, last, expected) in [
        ("10.0.0.2", "fd00::1,10.0.0.2", "10.0.0.1,fd00::1"),
        ("10.0.0.3x", "fd00::1,10.0.0.3x", "10.0.0.1,fd00::1"),
        ("10.0.0.3:80", "fd00::1,10.0.0.3:80", "10.0.0.1,fd00::1"),
        ("fd00::2", "10.0.0.1,fd00::2", "10.0.0.1,fd00::1"),
        ("fd00::3x", "10.0.0.1,fd00::3x", "10.0.0.1,fd00::1"),
        // The owner removes a family.
        ("10.0.0.2", "10.0.0.1,10.0.0.2", "10.0.0.1"),
        ("10.0.0.3x", "10.0.0.1,10.0.0.3x", "10.0.0.1"),
        ("fd00::3x", "fd00::1,fd00::3x", "fd00::1"),
    ] {
        let mut cache = pooled(std::slice::from_ref(&other));
        for text in [&format!("10.0.0.1,fd00::1,{added}"), last] {
            let mut web = edited("web", 1, text);
            web.status.load_balancer.ingress.push(Ingress { ip: Some("fd00::1".to_owned()) });
            cache.apply(&web);
        }
        let addresses = cache.desired_for(&host()).verdicts.remove(0).addresses;
        assert_eq!(Vec::from_iter(addresses.iter().map(ToString::to_string)).join(","), expected, "{last}");
    }
}

#[test]
fn services_can_swap_and_rotate_their_addresses() {
    let first = edited("first", 1, "10.0.0.2");
    assert_eq!(addresses(&[first.clone(), edited("second", 2, "10.0.0.2")]), [[ip(1)], [ip(2)]]);
    assert_eq!(addresses(&[first.clone(), edited("second", 2, "10.0.0.1")]), [[ip(2)], [ip(1)]]);
    // One status is written before the other.
    assert_eq!(addresses(&[edited("first", 2, "10.0.0.2"), edited("second", 2, "10.0.0.1")]), [[ip(2)], [ip(1)]]);
    let rotation = [first, edited("second", 2, "10.0.0.3"), edited("third", 3, "10.0.0.1")];
    assert_eq!(addresses(&rotation), [[ip(2)], [ip(3)], [ip(1)]]);
}

#[test]
fn no_other_service_takes_a_kept_address() {
    let chain = [edited("first", 1, "10.0.0.2"), edited("second", 2, "10.0.0.3"), edited("third", 3, "10.0.0.2100")];
    assert_eq!(addresses(&chain), [[ip(1)], [ip(2)], [ip(3)]]);
    let older = object("older", 0, 1, 80, "Cluster");
    assert_eq!(addresses(&[older.clone(), edited("web", 1, "10.0.0.2100")]), [vec![], vec![ip(1)]]);
    // One that has been given the address meanwhile does not lose it.
    let younger = ServiceObject { created: 9, ..assigned(older) };
    assert_eq!(addresses(&[edited("web", 1, "10.0.0.2100"), younger]), [vec![], vec![ip(1)]]);
}

#[test]
fn a_kept_address_counts_against_the_limit() {
    let mut cache = pooled(&[edited("web", 1, "10.0.0.2100"), object("new", 2, 2, 80, "Cluster")]);
    cache.address_limit = 1;
    let counts: Vec<usize> = cache.desired_for(&host()).verdicts.iter().map(|one| one.addresses.len()).collect();
    assert_eq!(counts, [1, 0]);

    // It does not keep the Service from moving.
    cache.apply(&edited("web", 1, "10.0.0.3"));
    let moved: Vec<_> = cache.desired_for(&host()).verdicts.into_iter().map(|one| one.addresses).collect();
    assert_eq!(moved, [vec![ip(3)], vec![]]);
}

#[test]
fn an_address_that_is_not_the_services_to_keep_goes() {
    let mistyped = edited("web", 1, "10.0.0.2100");
    let mut leased = mistyped.clone();
    leased.annotations.insert(LEASED[0].to_owned(), ip(1).to_string());
    let mut foreign = mistyped.clone();
    foreign.status.conditions.clear();
    // The allocator has replaced the address with one that is refused.
    let mut renumbered = edited("web", 1, "10.0.0.99");
    renumbered.annotations.insert(ALLOCATED.to_owned(), "10.0.0.99".to_owned());
    for web in [leased, foreign, renumbered, edited("web", 99, "10.0.0.2100")] {
        assert_eq!(addresses(std::slice::from_ref(&web)).concat().len(), 0, "{web:?}");
    }

    let overwritten = HostState { nodes: Some([ip(1)].into()), ..host() };
    assert_eq!(pooled(&[mistyped]).desired_for(&overwritten).claims, []);
}

/// The verdict of the oldest Service in ARP mode. Only `web` has an endpoint.
fn on_lan(objects: &[ServiceObject], host: &HostState) -> ServiceVerdict {
    let mut cache = pooled(objects);
    cache.config.interface = Interface::Usual;
    cache.admission.probes_lan = true;
    cache.desired_for(host).verdicts.remove(0)
}

#[test]
fn the_former_address_stays_until_the_new_one_is_known_to_be_vacant() {
    let bound = |lasts: &[u8]| HostState { bound: lasts.iter().map(|last| Vip::new(ip(*last))).collect(), ..host() };
    for (name, probed) in [("web", bound(&[1, 3])), ("idle", HostState { vacant: [ip(3)].into(), ..host() })] {
        let mut by_spec = edited(name, 1, "10.0.0.1");
        by_spec.annotations.insert(ALLOCATED.to_owned(), "10.0.0.1".to_owned());
        by_spec.spec.load_balancer_ip = Some(ip(3).to_string());
        for service in [edited(name, 1, "10.0.0.3"), by_spec] {
            let objects = [service];
            let waiting = on_lan(&objects, &bound(&[1]));
            assert_eq!((&waiting.addresses, waiting.new_ingress()), (&vec![ip(1), ip(3)], None), "{objects:?}");
            assert_eq!((refusals_of(&waiting), waiting.needs_address), (vec![], false), "{objects:?}");
            assert_eq!(on_lan(&objects, &probed).new_ingress(), Some(vec![ip(3)]), "{objects:?}");
        }
        assert_eq!(on_lan(&[edited(name, 3, "10.0.0.3")], &probed).addresses, [ip(3)]);
    }
}

#[test]
fn an_address_that_is_only_removed_awaits_no_probe() {
    let mut web = edited("web", 1, "10.0.0.3");
    web.status.load_balancer.ingress.push(Ingress { ip: Some("fd00::1".to_owned()) });
    assert_eq!(on_lan(&[web], &host()).addresses, [ip(1), ip(3)]);
}

#[test]
fn a_swap_awaits_no_probe() {
    let second = edited("second", 2, "10.0.0.1");
    for first in [edited("first", 1, "10.0.0.2"), edited("first", 2, "10.0.0.2")] {
        let verdict = on_lan(&[ServiceObject { created: 0, ..second.clone() }, first], &host());
        assert_eq!((&verdict.addresses, refusals_of(&verdict)), (&vec![ip(1)], vec![]));
    }
}

#[test]
fn a_move_to_the_lan_of_other_nodes_awaits_no_probe() {
    let mut host = host();
    host.cluster.subnets.extend(["10.0.0.0/25", "10.0.0.128/25"].map(|text| text.parse::<IpNetwork>().unwrap()));
    assert_eq!(on_lan(&[edited("web", 1, "10.0.0.130")], &host).addresses, [ip(130)]);
    assert_eq!(on_lan(&[edited("web", 1, "10.0.0.3")], &host).addresses, [ip(1), ip(3)]);
}
