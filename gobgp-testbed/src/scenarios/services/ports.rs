//! `--onlyAllowTrafficServicePorts`, which hides a node's listeners at the addresses of Services.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::unbound;
use crate::cluster::Cluster;
use crate::expect::{MAIN_SLICE, STATUS_PORT, neighbor_host};
use crate::lab::node_address;
use crate::parts::api::LEASES;
use crate::parts::probe::Probe;
use crate::parts::service::{Service, ready_on};
use crate::support::services::observe::{query_health, wait_owner};
use crate::support::services::{lan_address, lan_spec};
use crate::wait::{self, TIMEOUT};

/// The host number of the Service's address.
const FILTERED_HOST: u8 = 77;
/// The port that the Service has from the start.
const WEB_PORT: u16 = 80;
/// A name other than the default for the Services lease, which the scenario checks in passing.
const LEASE_NAME: &str = "other-lock";
const PING_INTERVAL: Duration = Duration::from_millis(20);

/// Tests the port filter against vipcast's own status port, which listens on all addresses.
pub(super) fn ports(cluster: &mut Cluster) -> Result<()> {
    let neighbor = neighbor_host(&mut cluster.site)?;
    let address = lan_address(FILTERED_HOST);
    let api = cluster.api(1)?;
    let web = Service::at(&api, "web", &address.to_string())?;
    web.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;

    let spec = lan_spec(cluster, 1)?.switch("onlyAllowTrafficServicePorts").env("svc_leasename", LEASE_NAME);
    let vipcast = cluster.site.vipcast(1, &spec)?;
    wait_owner(cluster, address)?;

    let lease = api.lease_at(&format!("{LEASES}/{LEASE_NAME}"))?.context("no Lease has the configured name")?;
    ensure!(lease.holder() == "n1", "the holder is {:?}", lease.holder());

    // The filter lets ping through.
    Probe::start(&neighbor, address, PING_INTERVAL)?.wait_reply(1, Duration::ZERO, TIMEOUT)?;

    // The port is closed at the Service's address until the Service lists it.
    ensure!(query_health(&neighbor, node_address(1))? == "OK\n", "the node's own address does not answer");
    ensure!(query_health(&neighbor, address).is_err(), "a port outside the Service is reachable");

    let ports =
        [WEB_PORT, STATUS_PORT].map(|port| json!({"name": format!("p{port}"), "protocol": "TCP", "port": port}));
    web.patch(&json!({"spec": {"ports": ports}}))?;
    wait::until("the port added to the Service to answer", TIMEOUT, || {
        ensure!(query_health(&neighbor, address)? == "OK\n", "the health page is not OK");
        Ok(())
    })?;

    // A crash leaves no rule behind.
    vipcast.kill();
    let node = cluster.site.node(1)?;
    wait::until("the filter rules to be removed", TIMEOUT, || {
        let tables = node.exec("nft", &["list", "tables"])?;
        ensure!(!tables.contains("vipcast"), "the tables are {tables}");
        Ok(())
    })?;
    web.delete()?;
    unbound::check(cluster)
}
