//! A new k3s cluster: the guide, the README's Services, and restarts with other node addresses.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::guide::Mode;
use super::rig::{FIRST_SERVER, Rig, WORKER};
use super::services::{POOL_NAME, create_traefik, wait_address};
use crate::cluster::Cluster;
use crate::lab::{Net, node_address, node_address6};
use crate::parts::k3s::{self, Options};
use crate::parts::readme::FIRST_POOL_HOST;
use crate::parts::service::POOL;
use crate::support::services::lan_address;
use crate::support::services::observe::{expect_bound_on, owners, wait_owner};
use crate::wait::{self, TIMEOUT};

/// Longer than vipcast needs to notice a kube-proxy that has started.
const PROXY_DETECTION: Duration = Duration::from_secs(6);
/// How long vipcast tolerates a kube-proxy that does not respond.
const PROXY_RESTART_GRACE: Duration = Duration::from_secs(30);
/// Longer than the Services' lease.
const API_OUTAGE: Duration = Duration::from_secs(8);

pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    let mut rig = Rig::new(cluster)?;
    let traefik = create_traefik(&rig.api()?)?;
    rig.install_servers(Mode::Arp, "")?;
    let [_, _, _, join_worker] = Mode::Arp.steps("New cluster")?;
    rig.run(WORKER, &join_worker)?;
    rig.wait_ping(Mode::Arp.vip())?;

    // No node has kube-proxy yet, which must not keep it from serving.
    rig.install_services()?;
    let address = lan_address(FIRST_POOL_HOST);
    wait_address(&traefik, address)?;
    rig.wait_ping(address)?;
    rig.expose_web(lan_address(FIRST_POOL_HOST + 1))?;
    rig.wait_no_finding()?;

    rig.case("a restart beside a Service's IPv6 address", restart_beside_ipv6_address);
    rig.case("kube-proxy's health port on ::1", |rig| end_kube_proxy(rig, address));
    rig.case("a restart with --flannel-iface", |rig| restart_with_flannel_iface(rig, address));
    rig.conclude()
}

/// Without `--node-ip`, the node takes the Service's address as its own. A finding reports that until the option is back.
fn restart_beside_ipv6_address(rig: &mut Rig<'_>) -> Result<()> {
    let api = rig.api()?;
    let range = format!("{}-{},{}", Net::Data.v4(FIRST_POOL_HOST), Net::Data.v4(220), Net::Data.v6(FIRST_POOL_HOST));
    api.merge(&format!("{POOL}/{POOL_NAME}"), &json!({"data": {"range-global": range}}))?;
    // Traefik prefers dual-stack, so it takes the new address.
    let address = IpAddr::V6(Net::Data.v6(FIRST_POOL_HOST));
    let owner = wait_owner(rig.cluster, address)?;

    let documented = rig.options(owner)?;
    let detecting = Options { node_ips: Vec::new(), ..documented.clone() };
    ensure!(detecting.node_addresses(rig.host(owner)?)?.contains(&address), "k3s would not take {address}");
    rig.start(owner, detecting)?;
    let reported = rig.wait_finding("node_reports_vip", &address.to_string());
    expect_bound_on(rig.cluster, address, &[owner])?;

    rig.start(owner, documented)?;
    reported?;
    rig.wait_no_finding()
}

/// On nodes whose first address is IPv6, the address leaves a node whose kube-proxy has ended.
fn end_kube_proxy(rig: &mut Rig<'_>, address: IpAddr) -> Result<()> {
    let mut proxies = Vec::new();
    for number in FIRST_SERVER..=WORKER {
        let node_ips = vec![node_address6(number), node_address(number)];
        rig.start(number, Options { node_ips: node_ips.clone(), ..rig.options(number)? })?;
        let kubeconfig = rig.cluster.admin_kubeconfig(FIRST_SERVER)?;
        proxies.push(k3s::start_kube_proxy(rig.host(number)?, &node_ips, &kubeconfig)?);
    }
    std::thread::sleep(PROXY_DETECTION);
    let owner = wait_owner(rig.cluster, address)?;

    proxies.get(usize::from(owner - FIRST_SERVER)).context("no such node")?.kill();
    wait::until(&format!("{address} to leave n{owner}"), PROXY_RESTART_GRACE + TIMEOUT, || {
        let owners = owners(rig.cluster, address)?;
        ensure!(matches!(owners[..], [node] if node != owner), "it is bound on {owners:?}");
        Ok(())
    })?;
    rig.wait_finding("proxy_down", "kube-proxy")
}

/// While no API server runs, holdover keeps the address bound. k3s then starts only with `--node-ip`.
fn restart_with_flannel_iface(rig: &mut Rig<'_>, address: IpAddr) -> Result<()> {
    let owner = wait_owner(rig.cluster, address)?;
    rig.cluster.kill_servers();
    wait::holds("holdover", API_OUTAGE, || expect_bound_on(rig.cluster, address, &[owner]))?;

    let documented = Options { flannel_iface: Some(Net::Data.device().to_owned()), ..rig.options(owner)? };
    let detecting = Options { node_ips: Vec::new(), ..documented.clone() };
    ensure!(detecting.node_addresses(rig.host(owner)?).is_err(), "k3s would start without --node-ip");
    let addresses = documented.node_addresses(rig.host(owner)?)?;
    ensure!(addresses == [node_address(owner), node_address6(owner)], "the node would have {addresses:?}");
    Ok(())
}
