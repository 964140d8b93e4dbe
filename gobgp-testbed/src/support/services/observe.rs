//! Finds out which nodes serve an address: from a router, from the nodes or from the Service.

use std::net::IpAddr;

use anyhow::{Result, bail, ensure};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::expect::{STATUS_PORT, host_prefix, hosts_with};
use crate::host::Host;
use crate::lab::{node_address, node_address6};
use crate::parts::router::Router;
use crate::parts::service::Service;
use crate::support::control::Control;
use crate::wait::{self, TIMEOUT};

/// The output of `vipcast status --json` on a node.
pub(crate) fn status_document(node: &Host) -> Result<Value> {
    let output = Control::of(node).run(&["status", "--json"])?;
    Ok(serde_json::from_str(&output.out)?)
}

/// Waits until a router has the address from exactly these nodes.
pub(crate) fn wait_nodes(router: &Router, address: &str, nodes: &[u8]) -> Result<()> {
    wait::until(&format!("{} to have {address} from {nodes:?}", router.kind()), TIMEOUT, || {
        let mut hops: Vec<IpAddr> =
            router.paths(&host_prefix(address))?.into_iter().map(|path| path.next_hop).collect();
        hops.sort_unstable();
        let address_of = if address.contains(':') { node_address6 } else { node_address };
        let expected: Vec<IpAddr> = nodes.iter().map(|number| address_of(*number)).collect();
        ensure!(hops == expected, "the next hops are {hops:?}");
        Ok(())
    })
}

/// Returns the nodes that have the address on their LAN interface.
pub(crate) fn owners(cluster: &Cluster, address: IpAddr) -> Result<Vec<u8>> {
    hosts_with(&cluster.site.lab.nodes, address)
}

/// Fails unless exactly these nodes have the address on their LAN interface.
pub(crate) fn expect_bound_on(cluster: &Cluster, address: IpAddr, nodes: &[u8]) -> Result<()> {
    let bound_on = owners(cluster, address)?;
    ensure!(bound_on == nodes, "{address} is bound on {bound_on:?} instead of {nodes:?}");
    Ok(())
}

/// Waits until exactly these nodes have the address on their LAN interface.
pub(crate) fn wait_bound_on(cluster: &Cluster, address: IpAddr, nodes: &[u8]) -> Result<()> {
    wait::until(&format!("{address} to be on {nodes:?}"), TIMEOUT, || expect_bound_on(cluster, address, nodes))
}

/// Waits until exactly one node has the address, and returns it.
pub(crate) fn wait_owner(cluster: &Cluster, address: IpAddr) -> Result<u8> {
    wait::until(&format!("one node to have {address}"), TIMEOUT, || match owners(cluster, address)?[..] {
        [owner] => Ok(owner),
        ref nodes => bail!("the address is bound on {nodes:?}"),
    })
}

/// Waits until the Service's `vipHost` annotation names this node.
pub(crate) fn wait_host(service: &Service, number: u8) -> Result<()> {
    wait::until(&format!("the Service to name n{number}"), TIMEOUT, || {
        let object = service.object()?;
        let host = object.pointer("/metadata/annotations/kube-vip.io~1vipHost").and_then(Value::as_str);
        ensure!(host == Some(&format!("n{number}")), "the annotation is {host:?}");
        Ok(())
    })
}

/// Requests `/healthz` from vipcast's status port at this address.
pub(crate) fn query_health(client: &Host, address: IpAddr) -> Result<String> {
    let url = format!("http://{address}:{STATUS_PORT}/healthz");
    client.exec("curl", &["--silent", "--show-error", "--max-time", "1", &url])
}
