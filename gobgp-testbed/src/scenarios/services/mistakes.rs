//! Ordinary mistakes with Services and pools appear in the status of every node, in Events and in `check`.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::observe::status_document;
use super::pool::{POOL, POOL_NAME};
use super::{annotate, create_nodes, lan_spec, write_foreign_status};
use crate::cluster::Cluster;
use crate::json::Lookup as _;
use crate::lab::{NODE_AS, management_address};
use crate::parts::api::{Api, NODES};
use crate::parts::metallb::{Crds, Installation, object};
use crate::parts::router::{RouterConfig, RouterKind};
use crate::parts::service::{ADDRESSES, Service, ready_on};
use crate::parts::vipcast::VipcastSpec;
use crate::scenarios::TIMEOUT;
use crate::scenarios::expect::{MAIN_SLICE, wait_warning};
use crate::scenarios::preflight::{Verdict, inspect};
use crate::wait;

/// One of these nodes allocates and places the addresses, and the other has to reach the same findings.
pub(super) const RUNNING_NODES: [u8; 2] = [1, 2];
const EXCLUDE_LABEL: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// ARP mode with a pool of one address.
pub(super) fn with_config_map(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    api.grant_events()?;
    create_nodes(&api)?;
    let data = json!({"range-global": "10.77.0.200", "strict-mode": "true", "cidr-shop": "10.77.0.130/28"});
    api.create(POOL, &json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": POOL_NAME}, "data": data}))?;
    for number in RUNNING_NODES {
        let spec = lan_spec(cluster, number)?.flag("servicesPool", POOL_NAME);
        cluster.site.vipcast(number, &spec)?;
    }
    let spec = lan_spec(cluster, 1)?.flag("servicesPool", POOL_NAME);

    let first = create(&api, "first", &[("kube-vip.io/macvlanName", "vip0")])?;
    first.patch(&json!({"spec": {"externalIPs": ["10.77.0.78"]}}))?;
    first.wait_status(&["10.77.0.200"], TIMEOUT)?;
    let full = create(&api, "full", &[])?;
    let outside = create(&api, "outside", &[(ADDRESSES, "10.99.0.5")])?;
    let picky = create(&api, "picky", &[(ADDRESSES, "10.77.0.76"), ("vipcast.io/preferred-nodes", "n7")])?;
    let tagged = create(&api, "tagged", &[(ADDRESSES, "10.99.1.5"), ("kube-vip.io/serviceVLAN", "eth9.100")])?;
    let expected = [
        (&full, "pool range-global has no free IPv4 address"),
        (&outside, "10.99.0.5 is in no node's subnet"),
        (&picky, "no Node is named n7"),
        (&tagged, "no node has eth9, the parent of its VLAN"),
    ];
    expect_reported(cluster, &spec, &expected)?;
    expect_advice(
        cluster,
        &spec,
        &first,
        &["kube-vip.io/macvlanName has no effect", "10.77.0.78 in spec.externalIPs"],
    )?;
    first.patch(
        &json!({"metadata": {"annotations": {"kube-vip.io/macvlanName": null}}, "spec": {"externalIPs": null}}),
    )?;
    let pool_causes = ["strict-mode", "covers 10.77.0.128-10.77.0.143"];
    wait_causes(cluster, "pool", &pool_causes)?;
    for cause in pool_causes {
        wait_warning(|| api.events("/api/v1/namespaces/kube-system/events", "ConfigMap", POOL_NAME), cause)?;
    }
    let usage = status_document(cluster.site.node(2)?)?.pointer("/pools/1").cloned();
    let expected_usage = json!({"name": "range-global", "ip_version": 4, "assigned": 1, "size": 1});
    ensure!(usage == Some(expected_usage), "the usage is {usage:?}");

    // Each remedy ends its finding. The new range leaves the first address outside.
    let data = json!({"range-global": "10.77.0.210-10.77.0.211", "strict-mode": null, "cidr-shop": null});
    api.merge(&format!("{POOL}/{POOL_NAME}"), &json!({"data": data}))?;
    outside.set_address(Some("10.77.0.77"))?;
    annotate(&picky, &json!({"vipcast.io/preferred-nodes": "n2"}))?;
    tagged.delete()?;
    expect_reported(cluster, &spec, &[(&first, "10.77.0.200 is no longer in a pool")])?;
    full.wait_status(&["10.77.0.210"], TIMEOUT)?;
    first.patch(&json!({"metadata": {"annotations": {ADDRESSES: null}}, "spec": {"loadBalancerIP": null}}))?;
    first.wait_status(&["10.77.0.211"], TIMEOUT)?;
    wait_causes(cluster, "pool", &[])?;
    wait_causes(cluster, "service", &[])?;

    // Like k3s's ServiceLB, another controller replaces each status that vipcast restores.
    for _ in 0..2 {
        outside.wait_status(&["10.77.0.77"], TIMEOUT)?;
        write_foreign_status(&api, &outside, &json!({"ip": management_address(1)}))?;
    }
    wait_causes(cluster, "service", &["another controller keeps overwriting the status"])?;
    api.delete(&format!("{POOL}/{POOL_NAME}"))
}

/// An L2 pool whose only node is excluded, and a BGP pool whose router starts late.
pub(super) fn with_objects(cluster: &mut Cluster) -> Result<()> {
    let mut installation = Installation::new(cluster, Crds::Vipcast)?;
    let api = cluster.api(1)?;
    let label = |value: Value| json!({"metadata": {"labels": {"edge": "yes", EXCLUDE_LABEL: value}}});
    api.merge(&format!("{NODES}/n1"), &label(json!("")))?;
    let router = RouterConfig::new(RouterKind::Bird);
    let peer = json!({"myASN": NODE_AS, "peerASN": router.asn, "peerAddress": RouterKind::Bird.address()});
    let on_edge = json!({"ipAddressPools": ["lan"], "nodeSelectors": [{"matchLabels": {"edge": "yes"}}]});
    api.apply(&object("IPAddressPool", "lan", json!({"addresses": ["10.77.0.200-10.77.0.209"]})))?;
    api.apply(&object("IPAddressPool", "routed", json!({"addresses": ["10.90.0.200/24"], "avoidBuggyIPs": true})))?;
    api.apply(&object("L2Advertisement", "lan", on_edge))?;
    api.apply(&object("BGPAdvertisement", "routed", json!({"ipAddressPools": ["routed"]})))?;
    api.apply(&object("BGPPeer", "router", peer))?;
    for number in RUNNING_NODES {
        let spec = installation.spec(cluster, number)?;
        cluster.site.vipcast(number, &spec)?;
    }

    let in_pool = |pool| create(&api, pool, &[("metallb.io/address-pool", pool)]);
    let (lan, mistyped, routed) = (in_pool("lan")?, in_pool("lna")?, in_pool("routed")?);
    let expected = [
        (&lan, "every node that L2Advertisement lan selects has the label"),
        (&mistyped, "pool \"lna\" does not exist"),
        (&routed, "no node that can serve 10.90.0.1 has a BGP session"),
    ];
    expect_reported(cluster, &installation.spec(cluster, 1)?, &expected)?;
    wait_causes(cluster, "resource", &["10.90.0.200/24 covers 10.90.0.0-10.90.0.255"])?;
    let events = routed.events()?;
    ensure!(events.iter().all(|event| !event.starts_with("Normal Served")), "the Events are {events:#?}");

    // While n1 is excluded, it depends on the session of n2.
    cluster.site.router(RouterKind::Bird, router)?;
    mistyped.delete()?;
    wait_causes(cluster, "service", &[EXCLUDE_LABEL])?;
    api.merge(&format!("{NODES}/n1"), &label(Value::Null))?;
    wait_causes(cluster, "service", &[])
}

fn create(api: &Api, name: &str, annotations: &[(&str, &str)]) -> Result<Service> {
    let service = Service::create(api, name, annotations, &json!({}))?;
    service.set_endpoints(MAIN_SLICE, &[ready_on("n3")])?;
    Ok(service)
}

/// Each Service has its cause in all outputs, and no other Service has a finding.
fn expect_reported(cluster: &Cluster, spec: &VipcastSpec, expected: &[(&Service, &str)]) -> Result<()> {
    let causes: Vec<&str> = expected.iter().map(|(_, cause)| *cause).collect();
    wait_causes(cluster, "service", &causes)?;
    let checks = inspect(cluster.site.node(1)?, spec)?.checks;
    for (service, cause) in expected {
        wait_warning(|| service.events(), cause)?;
        let check = checks.get(&format!("Service default/{}", service.name));
        ensure!(check.is_some_and(|check| check.text.contains(cause)), "check lacks {cause:?}: {checks:#?}");
    }
    Ok(())
}

/// A working Service has these causes as advice: in Normal Events and in the status, while `check` passes it.
fn expect_advice(cluster: &Cluster, spec: &VipcastSpec, service: &Service, causes: &[&str]) -> Result<()> {
    wait::until(&format!("the advice {causes:?}"), TIMEOUT, || {
        let events = service.events()?;
        let status = status_document(cluster.site.node(1)?)?;
        for cause in causes {
            let has_event = events.iter().any(|event| event.starts_with(&format!("Normal Ignored: {cause}")));
            ensure!(has_event, "the Events are {events:#?}");
            let advice = status.items_at("/advice");
            ensure!(advice.iter().any(|one| one.text_at("/cause").contains(cause)), "the advice is {advice:#?}");
        }
        Ok(())
    })?;
    let checks = inspect(cluster.site.node(1)?, spec)?.checks;
    let check = checks.get(&format!("Service default/{}", service.name));
    ensure!(check.is_some_and(|check| check.verdict == Verdict::Good), "check reports {check:?}");
    Ok(())
}

/// Waits until each node has exactly these findings about objects of one kind.
pub(super) fn wait_causes(cluster: &Cluster, kind: &str, expected: &[&str]) -> Result<()> {
    wait::until(&format!("the findings {expected:?}"), TIMEOUT * 2, || {
        for number in RUNNING_NODES {
            let status = status_document(cluster.site.node(number)?)?;
            let all = status.get("findings").and_then(Value::as_array).into_iter().flatten();
            let found: Vec<&Value> = all.filter(|finding| finding.text_at("/object/kind") == kind).collect();
            let is_found = |cause: &&str| found.iter().any(|finding| finding.text_at("/cause").contains(cause));
            ensure!(found.len() == expected.len() && expected.iter().all(is_found), "n{number} has {found:#?}");
        }
        Ok(())
    })
}
