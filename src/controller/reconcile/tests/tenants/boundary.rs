//! Tests of what a ConfigMap with a pool allows by default.

use super::*;
use crate::request::{Ingress, LEASED};
use vipcast_base::annotations::{ALLOCATED, IGNORE, OPTIONS, REQUESTED_IP, SHARE_WITH, VLAN};

const RANGE: (&str, &str) = ("range-global", "10.0.0.1-10.0.0.9,fd00::1-fd00::9");

fn cache(objects: &[ServiceObject], data: &[(&str, &str)]) -> ServiceCache {
    let mut cache = pooled(&[]);
    cache.config.interface = Interface::Usual;
    cache.replace(objects.iter().cloned());
    cache.set_pool(&pool(data));
    cache
}

/// The verdict of the first Service.
fn judge(objects: &[ServiceObject], data: &[(&str, &str)]) -> Arc<ServiceVerdict> {
    cache(objects, data).reconcile(&host()).desired.verdicts[&objects[0].full_name()].clone()
}

fn annotated(mut service: ServiceObject, annotations: &[(&str, &str)]) -> ServiceObject {
    service.annotations.extend(annotations.iter().map(|(key, text)| ((*key).to_owned(), (*text).to_owned())));
    service
}

fn requesting(service: ServiceObject, text: &str) -> ServiceObject {
    let mut service = annotated(service, &[(ADDRESSES, text)]);
    service.spec.load_balancer_ip = None;
    service
}

fn texts(addresses: &[IpAddr]) -> String {
    Vec::from_iter(addresses.iter().map(ToString::to_string)).join(",")
}

/// The key and the value that the command in the first refusal sets.
fn offered(verdict: &ServiceVerdict) -> (String, String) {
    let remedy = verdict.refusals[0].remedy.as_deref().unwrap();
    let (_, quoted) =
        remedy.split_once("run: kubectl -n kube-system patch configmap kubevip --type merge -p '").unwrap();
    let patch = quoted.strip_suffix('\'').unwrap();
    assert!(!patch.contains('\''), "{patch}");
    let mut patch: BTreeMap<String, BTreeMap<String, String>> = serde_json::from_str(patch).unwrap();
    patch.remove("data").unwrap().pop_first().unwrap()
}

/// The verdict of the first Service after the administrator has run the command of its refusal.
fn after_command(objects: &[ServiceObject], data: &[(&str, &str)]) -> Arc<ServiceVerdict> {
    let (key, value) = offered(&judge(objects, data));
    let verdict = judge(objects, &[data, &[(&key, &value)]].concat());
    assert_eq!(refusals_of(&verdict), [""; 0], "{key}: {value}");
    verdict
}

#[test]
fn an_address_outside_the_pool_needs_the_command_of_its_refusal() {
    for (data, requested, granted) in [
        (&[RANGE][..], "192.0.2.53", ""),
        (&[RANGE], "2001:db8::53", ""),
        (&[RANGE], "10.0.0.1,2001:db8::53", "10.0.0.1"),
        (&[RANGE], "192.0.2.53,2001:db8::53", ""),
        (&[RANGE, ("range-a", "10.0.0.20")], "10.0.0.1", ""),
        (&[("range-b", "10.0.0.20")], "10.0.0.20", ""),
        (&[("cidr-global", "0.0.0.0/32")], "192.0.2.53", ""),
        (&[("range-global", "10.0.0.1,10.0.0.x")], "10.0.0.1,192.0.2.53", "10.0.0.1"),
        (&[RANGE, ("allow-addresses-a.other", "192.0.2.53"), ("allow-addresses-b", "192.0.2.53")], "192.0.2.53", ""),
    ] {
        let objects = [requesting(web(1), requested)];
        assert_eq!(texts(&judge(&objects, data).addresses), granted, "{data:?} {requested}");
        assert_eq!(texts(&after_command(&objects, data).addresses), requested, "{data:?}");
    }
    assert_eq!(texts(&judge(&[web(50)], &[RANGE]).addresses), "");
}

#[test]
fn any_free_address_is_granted_without_a_pool_or_with_consent() {
    for data in [
        &[][..],
        &[("allow-share-global", "true")],
        &[RANGE, ("Strict", "False")],
        &[RANGE, ("allow-addresses-a", "10.0.0.48/29")],
        &[RANGE, ("allow-addresses-a", "10.0.0.60"), ("allow-addresses-global", "10.0.0.x 10.0.0.50-51")],
    ] {
        let verdict = judge(&[web(50)], data);
        assert_eq!((&verdict.addresses, refusals_of(&verdict)), (&vec![ip(50)], vec![]), "{data:?}");
    }
}

#[test]
fn a_dns_name_does_not_lead_outside_the_pool() {
    for (last, expected) in [(5, "10.0.0.5"), (50, "")] {
        let mut cache = cache(&[requesting(web(1), "web.example")], &[RANGE]);
        let now = vipcast_base::time::Instant::from_boot(std::time::Duration::ZERO);
        for object in cache.names.update(now, vec![("web.example".to_owned(), Ok(vec![ip(last)]))]) {
            cache.apply(&object);
        }
        assert_eq!(texts(&cache.desired_for(&host()).verdicts[0].addresses), expected);
    }
}

#[test]
fn a_running_service_keeps_an_address_outside_the_pool() {
    let running = assigned(web(50));
    let export = annotated(web(60), &[(ADDRESSES, "10.0.0.60"), (ALLOCATED, "10.0.0.60")]);
    for edited in [
        running.clone(),
        requesting(running.clone(), "10.0.0.60"),
        requesting(running.clone(), "0.0.0.0"),
        annotated(running.clone(), &[(OPTIONS, "community=65000:1")]),
        annotated(running.clone(), &[(VLAN, "eth0.7")]),
        ServiceObject { status: running.status.clone(), ..export },
    ] {
        let verdict = judge(std::slice::from_ref(&edited), &[RANGE]);
        assert_eq!((&verdict.served, verdict.new_ingress()), (&vec![ip(50)], None), "{edited:?}");
        assert!(!verdict.needs_address && !verdict.refusals.is_empty(), "{verdict:?}");
    }
    assert_eq!(after_command(&[running], &[RANGE]).addresses, [ip(50)]);
    // The ConfigMap has the finding about an invalid pool.
    assert_eq!(refusals_of(&judge(&[assigned(web(5))], &[("range-global", "10.0.0.1-10.0.0.9x")])), [""; 0]);
}

#[test]
fn a_service_returns_only_to_the_address_that_it_has_had() {
    let mut internal = web(50);
    "ClusterIP".clone_into(&mut internal.spec.kind);
    for absent in [web(50), internal, annotated(web(50), &[(IGNORE, "true")])] {
        for (returned, expected) in
            [(web(50), "10.0.0.50"), (web(60), ""), (ServiceObject { uid: "new".to_owned(), ..web(50) }, "")]
        {
            let mut cache = cache(&[assigned(web(50))], &[RANGE]);
            cache.apply(&absent);
            cache.apply(&returned);
            assert_eq!(texts(&cache.desired_for(&host()).verdicts[0].addresses), expected, "{absent:?}");
        }
    }
}

#[test]
fn only_the_status_earns_the_mark_that_outlasts_a_restart() {
    let export = [(ADDRESSES, "10.0.0.60"), (ALLOCATED, "10.0.0.60"), (IGNORE, "true")];
    let marks = judge(&[annotated(assigned(web(50)), &export)], &[RANGE]).marks(&[]);
    assert_eq!(marks, [Mark::Confirmed(ip(50)), Mark::Released(ip(60))].into());

    for (last, expected) in [(50, "10.0.0.50"), (60, "")] {
        let allocated = ip(last).to_string();
        let mut cleared = annotated(web(last), &[(ADDRESSES, &allocated), (ALLOCATED, &allocated)]);
        cleared.status.conditions.extend(marks.iter().map(|mark| StatusCondition { kind: mark.condition_type() }));
        assert_eq!(texts(&judge(&[cleared], &[RANGE]).addresses), expected);
    }
}

#[test]
fn another_namespace_shares_an_address_only_with_consent() {
    let objects = [newcomer("b"), assigned(web(1))];
    for (data, is_granted) in [
        (&[RANGE][..], false),
        (&[RANGE, ("allow-share-c", "true"), ("allow-addresses-global", "10.0.0.0/24")], false),
        (&[RANGE, ("allow-share-global", "true"), ("strict", "true")], false),
        (&[RANGE, ("allow-share-global", "true")], true),
        (&[RANGE, ("allow-share-a", "true")], true),
        (&[RANGE, ("allow-share-b", "true")], true),
    ] {
        assert_eq!(!judge(&objects, data).addresses.is_empty(), is_granted, "{data:?}");
        if !is_granted {
            assert_eq!(after_command(&objects, data).addresses, [ip(1)], "{data:?}");
        }
    }
    // Neither has the address in its status yet.
    assert_eq!(texts(&judge(&[web(1), newcomer("b")], &[RANGE]).addresses), "");
}

#[test]
fn a_running_guest_stays_but_invites_nobody() {
    let guest = annotated(marked(newcomer("b"), Mark::Joined(ip(1))), &[(SHARE_WITH, "*")]);
    let objects = [guest.clone(), assigned(web(1))];
    let verdict = judge(&objects, &[RANGE]);
    assert!(verdict.addresses == [ip(1)] && verdict.refusals[0].cause.ends_with("but stays assigned"), "{verdict:?}");
    assert_eq!(after_command(&objects, &[RANGE]).addresses, [ip(1)]);

    let third = ServiceObject { namespace: "c".to_owned(), ..object("third", 9, 1, 82, "Cluster") };
    assert_eq!(texts(&judge(&[third, guest, assigned(web(1))], &[RANGE]).addresses), "");
}

#[test]
fn no_refusal_names_a_service_of_another_namespace() {
    let guest = |port, policy| ServiceObject { namespace: "b".to_owned(), ..object("guest", 9, 1, port, policy) };
    let mut foreign = assigned(web(1));
    foreign.spec.load_balancer_class = Some("other".to_owned());
    for objects in [
        [guest(80, "Cluster"), assigned(web(1))],
        [guest(81, "Cluster"), assigned(web(1))],
        [guest(81, "Local"), assigned(web(1))],
        [annotated(guest(81, "Cluster"), &[(OPTIONS, "med=1")]), assigned(web(1))],
        [guest(81, "Cluster"), foreign],
    ] {
        let text = refusals_of(&judge(&objects, &[RANGE])).concat();
        assert!(text.contains("a Service of another namespace") && !text.contains("web"), "{text}");
    }
}

#[test]
fn a_shared_control_plane_vip_needs_no_further_consent() {
    for objects in [[web(1), newcomer("b")], [assigned(web(1)), assigned(newcomer("b"))]] {
        let mut cache = cache(&objects, &[("range-global", "10.0.0.20")]);
        cache.config.reserved = vec![ip(1)];
        cache.admission.shares_control_plane_vip = true;
        let all = cache.reconcile(&host());
        for verdict in all.desired.verdicts.values() {
            assert_eq!((&verdict.addresses, refusals_of(verdict)), (&vec![ip(1)], vec![]));
        }
        assert_eq!(all.remarks.values().flat_map(|remarks| &remarks.findings).count(), 0);
    }
}

#[test]
fn dhcp_needs_consent() {
    for text in ["0.0.0.0", "::", "0.0.0.0,::"] {
        let objects = [requesting(web(1), text)];
        assert_eq!(judge(&objects, &[RANGE]).request.dhcp_requests, []);
        assert_eq!(after_command(&objects, &[RANGE]).request.dhcp_requests.len(), text.split(',').count());
        assert_eq!(refusals_of(&judge(&objects, &[("cidr-global", "0.0.0.0/32")])), [""; 0]);
    }

    // No annotation passes for a lease.
    for forged in [
        annotated(requesting(web(1), "0.0.0.0"), &[(LEASED[0], "10.0.0.50")]),
        annotated(requesting(web(1), "0.0.0.0,10.0.0.50"), &[(REQUESTED_IP, "10.0.0.50")]),
        annotated(requesting(assigned(web(1)), "0.0.0.0"), &[(LEASED[0], "10.0.0.50")]),
        annotated(requesting(assigned(web(1)), "0.0.0.0"), &[(LEASED[0], "10.0.0.1")]),
    ] {
        let verdict = judge(std::slice::from_ref(&forged), &[RANGE]);
        assert_eq!((&verdict.addresses, &verdict.request.dhcp_requests), (&forged.ingress(), &vec![]), "{forged:?}");
    }
}

#[test]
fn consent_to_dhcp_opens_no_distant_address() {
    let mut host = host();
    host.cluster.subnets.insert("10.0.0.0/24".parse().unwrap());
    let by_pool = ("cidr-global", "0.0.0.0/32");
    for (data, annotations, granted) in [
        (&[by_pool][..], &[(LEASED[0], "10.0.0.50")][..], "10.0.0.50"),
        (&[by_pool], &[(LEASED[0], "192.0.2.53")], ""),
        (&[RANGE, ("allow-dhcp-a", "true")], &[(ADDRESSES, "0.0.0.0,192.0.2.53"), (REQUESTED_IP, "192.0.2.53")], ""),
        (&[by_pool], &[(LEASED[0], "192.0.2.53"), (VLAN, "eth0.7")], ""),
        // No node need have an address on these networks.
        (&[by_pool, ("allow-vlans-a", "eth0.7")], &[(LEASED[0], "192.0.2.53"), (VLAN, "eth0.7")], "192.0.2.53"),
        (&[by_pool, ("interface-a", "eth1")], &[(LEASED[0], "192.0.2.53")], "192.0.2.53"),
        (&[by_pool], &[(ADDRESSES, "::"), (LEASED[1], "2001:db8::53")], "2001:db8::53"),
    ] {
        let mut cache = cache(&[annotated(requesting(web(1), "0.0.0.0"), annotations)], data);
        assert_eq!(texts(&cache.desired_for(&host).verdicts[0].addresses), granted, "{data:?} {annotations:?}");
    }
}

#[test]
fn a_running_lease_is_renewed_until_it_ends() {
    let unleased = requesting(assigned(web(50)), "0.0.0.0");
    let leased = annotated(unleased.clone(), &[(LEASED[0], "10.0.0.50")]);
    let mut cache = cache(&[leased], &[RANGE]);
    let verdict = cache.desired_for(&host()).verdicts.remove(0);
    assert_eq!((&verdict.served, verdict.request.dhcp_requests.len()), (&vec![ip(50)], 1));
    assert_eq!(offered(&verdict), ("allow-dhcp-a.web".to_owned(), "true".to_owned()));

    for next in [annotated(unleased.clone(), &[(LEASED[0], "10.0.0.51")]), unleased] {
        cache.apply(&next);
        assert_eq!(cache.desired_for(&host()).verdicts[0].new_ingress(), Some(vec![]), "{next:?}");
    }
}

#[test]
fn only_a_new_vlan_needs_consent() {
    let vlans = |cache: &mut ServiceCache, host: &HostState| cache.reconcile(host).needs.vlans.len();
    for name in ["eth0.7", "e'$(id)\".7"] {
        let objects = [annotated(web(1), &[(VLAN, name)])];
        assert_eq!(vlans(&mut cache(&objects, &[RANGE]), &host()), 0);
        let (key, value) = offered(&judge(&objects, &[RANGE]));
        assert_eq!(value, name);
        assert_eq!(vlans(&mut cache(&objects, &[RANGE, (&key, &value)]), &host()), 1);
        assert_eq!(vlans(&mut cache(&objects, &[RANGE, ("allow-vlans-a", "*")]), &host()), 1);
        assert_eq!(vlans(&mut cache(&objects, &[RANGE, ("allow-vlans-a", "eth0.70")]), &host()), 0);
    }

    // One that an earlier release has created stays, with a warning. One with a subnet is the administrator's.
    let with_vlan = HostState { interfaces: ["eth0.7".to_owned()].into(), ..host() };
    let mut existing = cache(&[annotated(assigned(web(1)), &[(VLAN, "eth0.7")])], &[RANGE]);
    assert_eq!(vlans(&mut existing, &with_vlan), 1);
    let verdict = existing.desired_for(&with_vlan).verdicts.remove(0);
    assert_eq!((verdict.interface, verdict.refusals.len()), (Interface::Named("eth0.7".into()), 1));
    existing.set_attachments([("10.0.0.100/24".parse().unwrap(), "eth0.7".into())].into());
    assert_eq!(existing.desired_for(&with_vlan).verdicts[0].refusals.len(), 0);
}

#[test]
fn a_refused_vlan_leaves_an_address_only_on_its_own_lan() {
    for (subnet, served) in [("10.0.0.100/24", "10.0.0.1"), ("10.0.1.100/24", "")] {
        let mut cache = cache(&[annotated(assigned(web(1)), &[(VLAN, "eth0.7")])], &[RANGE]);
        cache.interfaces.default_lan = Some("eth0".into());
        cache.set_attachments([(subnet.parse().unwrap(), "eth0".into())].into());
        assert_eq!(texts(&cache.desired_for(&host()).verdicts[0].served), served);
    }
}

#[test]
fn a_route_goes_without_the_options_that_need_consent() {
    let attributes = |options: &str| vipcast_settings::attributes(options).ok();
    let many =
        format!("community=no-export {}", Vec::from_iter((0..700).map(|number| format!("1:{number}"))).join(" "));
    for (requested, granted) in [
        ("community=65000:1 no-export;med=10", "community=no-export;med=10"),
        ("community=rt:65000:1 soo:65000:1 65000:1:2 ext:4004fde800000001;prepend=2", "prepend=2"),
        ("community=blackhole accept-own 65535:65282", "community=no-advertise"),
        ("local-pref=101;peers=10.0.0.98", "peers=10.0.0.98"),
        (&many, "community=no-export"),
    ] {
        let objects = [annotated(web(1), &[(OPTIONS, requested)])];
        let verdict = judge(&objects, &[RANGE]);
        assert_eq!((&verdict.served, &verdict.request.attributes), (&vec![ip(1)], &attributes(granted)));
        assert!(verdict.refusals[0].to_string().len() < 1024, "{:?}", verdict.refusals);
        assert_eq!(after_command(&objects, &[RANGE]).request.attributes, attributes(requested));
    }
    let narrowing = "community=no-export no-peer graceful-shutdown;local-pref=50;med=9;prepend=1;peers=10.0.0.98";
    assert_eq!(refusals_of(&judge(&[annotated(web(1), &[(OPTIONS, narrowing)])], &[RANGE])), [""; 0]);
}

#[test]
fn a_foreign_status_keeps_its_address() {
    let mut adopted = web(50);
    adopted.status.load_balancer.ingress = vec![Ingress { ip: Some(ip(50).to_string()) }];
    assert_eq!(judge(&[adopted], &[RANGE]).served, [ip(50)]);
}
