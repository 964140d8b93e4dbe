//! Ordinary mistakes with Services and pools appear in the status of every node, in Events and in `check`.

use anyhow::{Result, ensure};
use serde_json::json;

use crate::cluster::Cluster;
use crate::expect::wait_warning;
use crate::json::Lookup as _;
use crate::lab::management_address;
use crate::parts::api::Api;
use crate::parts::service::{ADDRESSES, POOL, POOL_NAME, Service};
use crate::parts::vipcast::VipcastSpec;
use crate::support::preflight::{Verdict, inspect};
use crate::support::services::mistakes::{RUNNING_NODES, create, expect_reported, wait_causes};
use crate::support::services::observe::status_document;
use crate::support::services::{annotate, create_nodes, lan_spec, write_foreign_status};
use crate::wait::{self, TIMEOUT};

/// ARP mode with a pool of one address.
pub(super) fn with_config_map(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    api.grant_events()?;
    create_nodes(&api)?;
    create_pool(&api)?;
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
    expect_reported(cluster, &spec, &[(&first, "10.77.0.200 is outside pool range-global")])?;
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
    wait_causes(cluster, "service", &["another controller keeps overwriting the status"])
}

/// The pool has a misspelled key and a CIDR that is larger than it looks. It allows what the Services request.
fn create_pool(api: &Api) -> Result<()> {
    let data = json!({
        "range-global": "10.77.0.200", "strict-mode": "true", "cidr-shop": "10.77.0.130/28",
        "allow-addresses-default": "10.77.0.76-77,10.99.0.0/16", "allow-vlans-default": "*",
    });
    api.create(POOL, &json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": POOL_NAME}, "data": data}))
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
