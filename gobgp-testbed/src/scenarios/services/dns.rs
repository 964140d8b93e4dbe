//! A DNS name in the annotation `kube-vip.io/loadbalancerIPs`.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::cluster::Cluster;
use crate::expect::{MAIN_SLICE, dual_stack};
use crate::lab::Net;
use crate::parts::service::{ADDRESSES, Service, ready_on};
use crate::support::services::observe::{wait_bound_on, wait_host, wait_owner};
use crate::support::services::{WEB_HOST, lan_address, start_lan_node};
use crate::wait::{self, TIMEOUT};

/// A Service follows its name, and keeps its address through a resolver failure and a restart.
pub(super) fn names(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    api.grant_events()?;
    let old_ip = lan_address(WEB_HOST);
    let new_ip = lan_address(WEB_HOST + 1);
    let ipv6 = Net::Data.v6(WEB_HOST).to_string();
    set_hosts_files(cluster, &format!("{old_ip} web.test\n{ipv6} web.test\n"))?;

    let web = Service::create(&api, "web", &[(ADDRESSES, "web.test")], &dual_stack())?;
    web.set_endpoints(MAIN_SLICE, &[ready_on("n3")])?;
    let vipcasts = [start_lan_node(cluster, 1)?, start_lan_node(cluster, 2)?];
    web.wait_status(&[&old_ip.to_string(), &ipv6], TIMEOUT)?;
    wait_owner(cluster, old_ip)?;

    // The name moves to another IPv4 address.
    set_hosts_files(cluster, &format!("{new_ip} web.test\n{ipv6} web.test\n"))?;
    web.wait_status(&[&new_ip.to_string(), &ipv6], TIMEOUT)?;
    wait_owner(cluster, new_ip)?;
    wait_bound_on(cluster, old_ip, &[])?;

    // The name no longer resolves. A node that has never resolved it keeps the addresses in the status.
    set_hosts_files(cluster, "")?;
    for vipcast in &vipcasts {
        vipcast.terminate(TIMEOUT)?;
    }

    start_lan_node(cluster, 3)?;
    wait_host(&web, 3)?;

    let warning = format!("Warning Refused: {ADDRESSES}: \"web.test\" cannot be resolved: ");
    wait::until("a warning about the name", TIMEOUT, || {
        let events = web.events()?;
        ensure!(events.iter().any(|event| event.starts_with(&warning)), "the Events are {events:#?}");
        Ok(())
    })?;
    web.wait_status(&[&new_ip.to_string(), &ipv6], Duration::ZERO)?;
    cluster.site.node(3)?.expect_bound(Net::Data.device(), new_ip)
}

/// Sets `/etc/hosts` on every node, which stands in for a name server.
fn set_hosts_files(cluster: &Cluster, lines: &str) -> Result<()> {
    cluster.site.lab.nodes.iter().try_for_each(|node| node.set_hosts_file(lines))
}
