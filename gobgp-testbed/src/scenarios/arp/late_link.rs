//! Processes without `--interface` that start before the LAN's link has its address.

use std::time::Duration;

use anyhow::Result;

use crate::cluster::Cluster;
use crate::events::event;
use crate::heartbeats::{self, MAX_SUCCESSORS, Role};
use crate::lab::{Net, OPS_HOST, node_numbers};
use crate::lan;
use crate::nodes::Nodes;
use crate::process::Process;
use crate::site::step;
use crate::support::control::Control;
use crate::support::services::observe::{wait_bound_on, wait_owner};
use crate::support::services::{WEB_HOST, lan_address, lan_spec, ready_service};
use crate::wait::{self, TIMEOUT};

/// Longer than two of the intervals in which a process assesses its interface.
const QUIET_TIME: Duration = Duration::from_secs(3);

pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    step("the control-plane VIP", || control_plane(cluster))?;
    step("only Services", || services(cluster))
}

/// n1 and n2 start early, and n2 is drained when its address comes.
fn control_plane(cluster: &mut Cluster) -> Result<()> {
    let early = [1, 2];
    early.into_iter().try_for_each(|number| leave_only_management(cluster, number))?;
    let mut nodes = Nodes::default();
    for number in node_numbers() {
        let spec = cluster.lan_spec(number, Net::Data.device())?.without("interface").flag("address", lan::vip());
        nodes.start(&mut cluster.site, number, spec)?;
        cluster.wait_holder("n1", TIMEOUT)?;
    }
    // The VIP is in none of n1's subnets.
    let first = cluster.site.node(1)?;
    wait::until("the VIP on the fallback", TIMEOUT, || first.expect_bound(Net::Management.device(), lan::vip()))?;
    let drained = Control::of(cluster.site.node(2)?);
    wait::until("n2 to be drained", TIMEOUT, || drained.drain())?;

    for number in early {
        cluster.site.lab.restore_address(cluster.site.node(number)?, number)?;
    }
    wait_start_on_lan(nodes.vipcast(1)?)?;
    first.expect_unbound(Net::Management.device(), lan::vip())?;
    let restart = event("restart_started");
    wait::holds("n2 to keep its drain", QUIET_TIME, || nodes.vipcast(2)?.never_logged(&restart))?;
    drained.run_ok(&["undrain"])?;
    wait_start_on_lan(nodes.vipcast(2)?)?;

    let leader = wait_owner(cluster, lan::vip())?;
    heartbeats::wait_ready(nodes.vipcast(leader)?, Role::Leader, MAX_SUCCESSORS, TIMEOUT)?;
    nodes.vipcast(3)?.never_logged(&restart)?;
    nodes.vipcast(3)?.terminate(TIMEOUT)?;
    nodes.vipcast(2)?.terminate(TIMEOUT)?;
    wait_bound_on(cluster, lan::vip(), &[1])?;
    nodes.vipcast(1)?.terminate(TIMEOUT)
}

/// Without `--serviceInterface`, the Services use the interface of the default route.
fn services(cluster: &mut Cluster) -> Result<()> {
    let address = lan_address(WEB_HOST);
    let web = ready_service(&cluster.api(1)?, "web", address, &[])?;
    let ordinary = cluster.site.vipcast(3, &lan_spec(cluster, 3)?.without("interface"))?;
    wait_bound_on(cluster, address, &[3])?;

    cluster.site.lab.remove_address(cluster.site.node(1)?, 1)?;
    let early = cluster.site.vipcast(1, &lan_spec(cluster, 1)?.without("interface"))?;
    early.wait_log(&event("starting").field("interface", Net::Management.device()), TIMEOUT)?;
    cluster.site.lab.restore_address(cluster.site.node(1)?, 1)?;
    wait_start_on_lan(&early)?;

    ordinary.terminate(TIMEOUT)?;
    wait_bound_on(cluster, address, &[1])?;
    web.delete()
}

/// Leaves the node with a worse default route through the management network.
fn leave_only_management(cluster: &Cluster, number: u8) -> Result<()> {
    let node = cluster.site.node(number)?;
    cluster.site.lab.remove_address(node, number)?;
    node.ip(&format!("route add default via {} metric 100", Net::Management.v4(OPS_HOST))).map(drop)
}

pub(super) fn wait_start_on_lan(vipcast: &Process) -> Result<()> {
    vipcast.wait_log(&event("starting").field("interface", Net::Data.device()), TIMEOUT).map(drop)
}
