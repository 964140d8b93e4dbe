//! Pools that consist of a node's address, and pools that follow an IPv6 prefix. Both kinds of pool take the same steps.

use std::net::IpAddr;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::mistakes::{RUNNING_NODES, wait_causes};
use super::observe::{query_health, status_document, wait_bound_on};
use super::{IPV6_SLICE, annotate, start_kube_proxy, stop_forwarding};
use crate::cluster::Cluster;
use crate::expect::{MAIN_SLICE, NetworkChange, STATUS_PORT, wait_warning};
use crate::lab::{Net, management_address};
use crate::parts::api::{Api, NODES};
use crate::parts::metallb::collection;
use crate::parts::service::{ADDRESSES, POOL, POOL_NAME, Service, ready_on};
use crate::wait::{self, TIMEOUT};

/// What declares the pool.
#[derive(Clone, Copy)]
pub(crate) enum Source {
    ConfigMap,
    Objects,
}

impl Source {
    /// Sets the addresses of the pool and its two options.
    fn set(self, api: &Api, addresses: &str, ports: Option<&str>, renumber: Option<&str>) -> Result<()> {
        match self {
            Self::ConfigMap => {
                let data =
                    json!({"cidr-global": addresses, "node-address-ports-global": ports, "renumber-global": renumber});
                api.merge(&format!("{POOL}/{POOL_NAME}"), &json!({"data": data}))
            }
            Self::Objects => {
                let annotations = json!({"vipcast.io/node-address-ports": ports, "vipcast.io/renumber": renumber});
                let spec = json!({"addresses": Vec::from_iter(addresses.split(','))});
                let patch = json!({"metadata": {"annotations": annotations}, "spec": spec});
                api.merge(&format!("{}/lan", collection("ipaddresspools")), &patch)
            }
        }
    }

    const fn address_key(self) -> &'static str {
        match self {
            Self::ConfigMap => ADDRESSES,
            Self::Objects => "metallb.io/loadBalancerIPs",
        }
    }
}

pub(crate) fn run(cluster: &Cluster, api: &Api, source: Source) -> Result<()> {
    let proxy = start_kube_proxy(cluster, 1)?;
    let result = use_node_address(cluster, api, source);
    proxy.kill();
    stop_forwarding(cluster)?;
    result?;
    follow_prefix(cluster, api, source)
}

fn ports(numbers: &[u16]) -> Value {
    let ports: Value =
        numbers.iter().map(|port| json!({"name": if *port == 80 { "http" } else { "other" }, "port": port})).collect();
    json!({"ports": ports})
}

/// The pool is the address of n1, which also runs an API server. The status port of n2 stands in for a pod.
fn use_node_address(cluster: &Cluster, api: &Api, source: Source) -> Result<()> {
    let address = IpAddr::from(management_address(1));
    let text = address.to_string();
    let pool = format!("{address}/32");
    let sharing = [("metallb.io/allow-shared-ip", "node")];
    source.set(api, &pool, None, None)?;
    let web = Service::create(api, "web", &sharing, &ports(&[80]))?;
    web.set_backends(MAIN_SLICE, STATUS_PORT, |_| management_address(2).to_string(), &[ready_on("n2")])?;
    wait_warning(|| web.events(), "list the ports that Services may take from the node in")?;

    source.set(api, &pool, Some("80, 443"), None)?;
    web.wait_status(&[&text], TIMEOUT)?;
    let client = cluster.site.node(3)?;
    let query_web = || client.exec("curl", &["-sS", "--max-time", "1", &format!("http://{address}/healthz")]);
    wait::until("the Service to answer at the node's address", TIMEOUT, query_web)?;

    // A second Service shares the address, but only on a listed port.
    let second = Service::create(api, "second", &sharing, &ports(&[STATUS_PORT]))?;
    second.set_endpoints(MAIN_SLICE, &[ready_on("n2")])?;
    wait_warning(|| second.events(), &format!("does not list port {STATUS_PORT}"))?;
    second.wait_status(&[], TIMEOUT)?;
    second.patch(&json!({"spec": ports(&[443])}))?;
    second.wait_status(&[&text], TIMEOUT)?;
    expect_not_announced(cluster, address)?;

    // An edit of the ports revokes the address, even with a request that the allocator does not act on.
    let invalid = json!({"metallb.io/loadBalancerIPs": "invalid"});
    second.patch(&json!({"metadata": {"annotations": invalid}, "spec": ports(&[STATUS_PORT])}))?;
    second.wait_status(&[], TIMEOUT)?;
    wait::until("the node to answer on its own port", TIMEOUT, || query_health(client, address))?;
    second.delete()?;

    web.patch(&json!({"spec": {"externalTrafficPolicy": "Local"}}))?;
    wait_causes(cluster, "service", &["belongs to node n1, but externalTrafficPolicy is Local"])?;
    web.patch(&json!({"spec": {"externalTrafficPolicy": "Cluster"}}))?;
    let set_ready = |status| {
        let conditions = json!([{"type": "Ready", "status": status}]);
        api.merge(&format!("{NODES}/n1/status"), &json!({"status": {"conditions": conditions}}))
    };
    set_ready("Unknown")?;
    wait_causes(cluster, "service", &["belongs to node n1, which is not ready"])?;
    expect_not_announced(cluster, address)?;
    set_ready("True")?;

    // One node with IPVS is enough, whichever node writes the status.
    let ipvs = NetworkChange::ip(cluster.site.node(2)?, "link add kube-ipvs0 type bridge", "link del kube-ipvs0")?;
    web.wait_status(&[], TIMEOUT)?;
    wait_causes(cluster, "service", &["with IPVS every node would bind it"])?;
    drop(ipvs);
    web.wait_status(&[&text], TIMEOUT)?;

    source.set(api, &pool, None, None)?;
    web.wait_status(&[], TIMEOUT)?;
    expect_not_announced(cluster, address)?;
    web.delete()
}

fn expect_not_announced(cluster: &Cluster, address: IpAddr) -> Result<()> {
    for number in RUNNING_NODES {
        let status = status_document(cluster.site.node(number)?)?;
        let vips = status.pointer("/vips").and_then(Value::as_array);
        ensure!(vips.is_some_and(Vec::is_empty), "n{number} serves {vips:?} beside the node's address {address}");
    }
    Ok(())
}

/// The pool moves from a former prefix to that of the LAN.
fn follow_prefix(cluster: &Cluster, api: &Api, source: Source) -> Result<()> {
    let old = |host: u8| format!("fd00:dead::{host:x}");
    let new = |host: u8| format!("{}{host:x}", Net::Data.v6(0));
    let pool = |first: String| format!("10.77.0.200/30,{first}/124");
    source.set(api, &pool(old(0xa0)), None, Some("true"))?;

    let create = |name: &str, annotations: &[(&str, &str)], spec: Value| -> Result<Service> {
        let service = Service::create(api, name, annotations, &spec)?;
        service.set_endpoints6(IPV6_SLICE, &[ready_on("n3")])?;
        Ok(service)
    };
    let only_v6 = json!({"ipFamilies": ["IPv6"]});
    let fixed = create("fixed", &[(source.address_key(), &old(0xa0))], only_v6.clone())?;
    fixed.wait_status(&[&old(0xa0)], TIMEOUT)?;
    let both = create("both", &[], json!({"ipFamilyPolicy": "RequireDualStack"}))?;
    both.set_endpoints(MAIN_SLICE, &[ready_on("n3")])?;
    both.wait_status(&["10.77.0.200", &old(0xa1)], TIMEOUT)?;
    let blocked = create("blocked", &[], only_v6.clone())?;
    blocked.wait_status(&[&old(0xa2)], TIMEOUT)?;

    // While the pool has both prefixes, another Service takes the address that `blocked` would get.
    source.set(api, &format!("{},{}/124", pool(old(0xa0)), new(0xa0)), None, Some("true"))?;
    let early = create("early", &[(source.address_key(), &new(0xa2))], only_v6)?;
    early.wait_status(&[&new(0xa2)], TIMEOUT)?;

    source.set(api, &pool(new(0xa0)), None, Some("true"))?;
    both.wait_status(&["10.77.0.200", &new(0xa1)], TIMEOUT)?;
    let event =
        format!("Normal Renumbered: replaced {} with {}, which has the prefix of the pool", old(0xa1), new(0xa1));
    both.wait_event(&event, TIMEOUT)?;
    wait_bound_on(cluster, old(0xa1).parse()?, &[])?;
    let neighbor = cluster.site.node(3)?;
    wait::until("a node to answer NDP for the new address", TIMEOUT, || {
        // Only the neighbor entry counts, because an address that is not bound answers no ping.
        let _ = neighbor.exec("ping", &["-c", "1", "-W", "1", &new(0xa1)]);
        let entry = neighbor.ip(&format!("neighbor show {}", new(0xa1)))?;
        ensure!(entry.contains("lladdr"), "the entry is {entry:?}");
        Ok(())
    })?;
    wait_warning(|| fixed.events(), "is not renumbered, because the Service requests it")?;
    wait_warning(|| blocked.events(), &format!("is not renumbered, because {} is in use", new(0xa2)))?;
    fixed.wait_status(&[&old(0xa0)], TIMEOUT)?;
    blocked.wait_status(&[&old(0xa2)], TIMEOUT)?;

    // Each remedy ends its finding.
    early.delete()?;
    blocked.wait_status(&[&new(0xa2)], TIMEOUT)?;
    annotate(&fixed, &json!({source.address_key(): new(0xa0)}))?;
    fixed.wait_status(&[&new(0xa0)], TIMEOUT)?;
    wait_causes(cluster, "service", &[])?;
    let events = both.events()?;
    ensure!(events.iter().all(|event| !event.contains("stays assigned")), "the Events are {events:#?}");
    Ok(())
}
