//! Scenarios 92: what the status port shows to a client on another host.

pub(super) mod metrics;
pub(super) mod names;
pub(super) mod public;
pub(super) mod vips;

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use serde_json::json;

use crate::cluster::Cluster;
use crate::expect::MAIN_SLICE;
use crate::host::Host;
use crate::lab::{node_address, node_address6};
use crate::parts::api::Api;
use crate::parts::service::{POOL, POOL_NAME, Service, ready_on};
use crate::parts::vipcast::VipcastSpec;
use crate::support::services::{lan_address, lan_spec};
use crate::wait::{self, TIMEOUT};

/// The status port of a process that serves only Services.
const SERVICES_PORT: u16 = 2113;
/// The host number of the only address in the tenant's pool.
const POOL_HOST: u8 = 76;

/// How an output would name the tenant's Services, its namespace `default`, or its pool.
const PRIVATE: [&str; 4] = ["private", "default/", "\"default\"", "range-default"];

/// Runs `test` with a pool for one namespace. One Service gets its address, one waits, and one is refused.
fn with_tenant(cluster: &mut Cluster, test: impl FnOnce(&mut Cluster) -> Result<()>) -> Result<()> {
    let api = cluster.api(1)?;
    api.grant_events()?;
    let address = lan_address(POOL_HOST);
    let data = json!({"range-default": format!("{address}-{address}")});
    api.create(POOL, &json!({"metadata": {"name": POOL_NAME}, "data": data}))?;
    create_services(&api)?;
    test(cluster)
}

fn create_services(api: &Api) -> Result<()> {
    for name in ["private-a", "private-b"] {
        Service::create(api, name, &[], &json!({}))?.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;
    }
    Service::at(api, "private-refused", &node_address(1).to_string()).map(drop)
}

/// A node that serves the tenant by ARP.
fn tenant_spec(cluster: &Cluster, number: u8) -> Result<VipcastSpec> {
    let spec = lan_spec(cluster, number)?.flag("servicesPool", POOL_NAME);
    Ok(spec.flag("prometheusHTTPServer", format!(":{SERVICES_PORT}")))
}

/// The body of a response with the status 200.
fn get(client: &Host, url: &str) -> Result<String> {
    client.exec("curl", &["-fsS", "--max-time", "5", url])
}

/// The URLs of a page of n1's process for Services, by IPv4 and by IPv6.
fn urls(path: &str) -> [String; 2] {
    [node_address(1), node_address6(1)].map(|ip| format!("http://{}{path}", SocketAddr::new(ip, SERVICES_PORT)))
}

/// Waits until the page at `url` has all of `parts`.
fn wait_page(client: &Host, url: &str, parts: &[&str]) -> Result<()> {
    wait::until(&format!("a page with {parts:?}"), TIMEOUT, || {
        let page = get(client, url)?;
        ensure!(parts.iter().all(|part| page.contains(part)), "the page is {page}");
        Ok(())
    })
}

/// n1 answers at its own addresses, and names nothing of the tenant.
fn expect_no_names(client: &Host, path: &str) -> Result<()> {
    for url in urls(path) {
        let page = get(client, &url)?;
        let line = page.lines().find(|line| PRIVATE.iter().any(|name| line.contains(name)));
        ensure!(line.is_none(), "{url} shows {line:?} to {}", client.name());
    }
    Ok(())
}
