//! Stops and uninstalls the leader of a BGP VIP, with and without the guide's precautions.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::guide::Mode;
use super::pods::CONTROL_PLANE_PODS;
use super::rig::{Rig, connect};
use crate::cluster::Cluster;
use crate::expect::{LO, VIP_ADDRESS, wait_candidates};
use crate::heartbeats::MAX_SUCCESSORS;
use crate::lab::{node_address, node_numbers};
use crate::parts::apiserver;
use crate::parts::readme::ROUTER;
use crate::parts::router::{Router, RouterConfig};
use crate::site::{PREFIX, step};
use crate::wait::{self, TIMEOUT};

const MODE: Mode = Mode::Bgp;
const SECTION: &str = "Stopping or removing a node";
/// Longer than a failed health check needs to move the VIP.
const OBSERVATION: Duration = Duration::from_secs(6);

pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    let router = cluster.site.router(ROUTER, RouterConfig::new(ROUTER))?;
    let mut rig = Rig::new(cluster)?;
    rig.install_servers(MODE, "")?;
    step("stopping RKE2", || stop_rke2(&mut rig, &router))?;
    step("uninstalling after a drain", || uninstall_drained(&mut rig, &router))?;
    step("uninstalling without a drain", || uninstall_undrained(&mut rig, &router))
}

/// Waits until the router uses a leader that has two healthy candidates, and returns it.
fn wait_leader(rig: &Rig<'_>, router: &Router) -> Result<u8> {
    for number in node_numbers() {
        wait_candidates(rig.pods.process(number, CONTROL_PLANE_PODS)?, MAX_SUCCESSORS)?;
    }
    let leader = rig.cluster.wait_leader(TIMEOUT)?;
    router.wait_best(PREFIX, node_address(leader), TIMEOUT)?;
    Ok(leader)
}

/// Without a drain, the leader keeps the VIP with a closed supervisor port.
fn stop_rke2(rig: &mut Rig<'_>, router: &Router) -> Result<()> {
    let [drain_and_stop, _, _] = MODE.steps(SECTION)?;
    let supervisor = MODE.rke2_server()?;
    let client = rig.cluster.site.lab.client.clone();
    let leader = wait_leader(rig, router)?;
    connect(&client, supervisor)?;

    rig.run(leader, "systemctl stop rke2-server")?;
    wait::holds("the port to be closed", OBSERVATION, || {
        ensure!(connect(&client, supervisor).is_err(), "it is open");
        Ok(())
    })?;
    rig.run(leader, "systemctl start rke2-server")?;

    rig.run(leader, &drain_and_stop)?;
    wait::until("another node's supervisor port", TIMEOUT, || connect(&client, supervisor))?;
    rig.run(leader, "systemctl start rke2-server; vipcast undrain").map(drop)
}

fn uninstall_drained(rig: &mut Rig<'_>, router: &Router) -> Result<()> {
    let [_, drain_and_uninstall, _] = MODE.steps(SECTION)?;
    let leader = wait_leader(rig, router)?;
    rig.run(leader, &drain_and_uninstall)?;
    rig.host(leader)?.expect_unbound(LO, VIP_ADDRESS)?;
    rejoin(rig, leader)
}

/// The VIP expires, so the host reaches the other servers. The guide's removal is for addresses without a lifetime.
fn uninstall_undrained(rig: &mut Rig<'_>, router: &Router) -> Result<()> {
    let [_, _, remove_address] = MODE.steps(SECTION)?;
    let server = SocketAddr::new(VIP_ADDRESS, apiserver::PORT);
    let leader = wait_leader(rig, router)?;
    rig.run(leader, "k3s-uninstall.sh")?;
    wait::until("another server at the VIP", TIMEOUT, || connect(&rig.cluster.site.lab.client, server))?;
    wait::until("the host to reach another server", TIMEOUT, || connect(rig.host(leader)?, server))?;

    rig.host(leader)?.ip(&format!("address add {VIP_ADDRESS}/32 dev {LO}"))?;
    ensure!(connect(rig.host(leader)?, server).is_err(), "n{leader} reaches the VIP although it has the address");
    rig.run(leader, &remove_address)?;
    rejoin(rig, leader)
}

fn rejoin(rig: &mut Rig<'_>, number: u8) -> Result<()> {
    let [_, _, join, _] = MODE.steps("New cluster")?;
    rig.run(number, &join).map(drop)
}
