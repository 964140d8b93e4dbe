//! The member with `startAsLeader` runs alone at first, as a static pod does during `kubeadm init`.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::{PREFERRED, config_file, expect_no_owner, wait_no_owner, wait_ready};
use crate::clock;
use crate::events::event;
use crate::expect::{hosts_with, neighbor_host, print_timing};
use crate::host::Host;
use crate::lab::{Cut, Net, next_node, node_ipv4, node_numbers};
use crate::lan::{AddressMonitor, vip};
use crate::parts::tcp_traffic::{PersistentClient, TrafficPattern, serve};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::site::Site;
use crate::support::control::Control;
use crate::wait::{self, TIMEOUT};

/// Longer than a lease and an extension of the holdover, so that either would have ended.
const OBSERVATION: Duration = Duration::from_secs(4);
/// The name that the server on the preferred member responds with.
const SERVER_NAME: &str = "first";

/// The member waits for a host that is down and for an address that is in use, serves alone, and keeps its connections
/// while the others join.
pub(crate) fn serves_alone(site: &mut Site) -> Result<()> {
    let neighbor = neighbor_host(site)?;
    let _server = serve(site.node(PREFERRED)?, SERVER_NAME)?;
    let first = start_beside_silent_host(site, &neighbor)?;
    wait_for_unused_address(site, &neighbor, &first)?;

    let monitor = AddressMonitor::watch(&site.lab)?;
    let client = PersistentClient::start(&neighbor, vip(), TrafficPattern::Streaming)?;
    let connected = client.wait_connected(SERVER_NAME, Duration::ZERO, TIMEOUT)?;
    let status = wait_status(site, "so this node serves the VIP because of --startAsLeader")?;
    ensure!(!status.contains("standby"), "the status reports a standby: {status}");

    let mut others = Vec::new();
    for number in node_numbers().filter(|number| *number != PREFERRED) {
        others.push(start_member(site, number)?);
    }
    site.lab.nodes.iter().try_for_each(wait_ready)?;
    first.wait_log(&event("lease_acquired"), TIMEOUT)?;
    wait::holds("the VIP to stay", OBSERVATION, || expect_only_owner(site))?;
    let changes = client.changes()?;
    ensure!(changes.len() == 1, "the connection did not last: {changes:?}");
    let dual_owned = monitor.dual_owned(connected)?;
    ensure!(dual_owned.is_zero(), "dual ownership for {dual_owned:?}");

    // After its first quorum, the process needs one like any other.
    others.iter().for_each(|process| process.kill());
    wait_no_owner(&site.lab.nodes)?;
    wait::holds("the VIP to stay unbound", OBSERVATION, || expect_no_owner(&site.lab.nodes))
}

/// Starts the preferred member while another member's host is cut off. Returns when that host is back and the neighbor
/// has the VIP.
fn start_beside_silent_host(site: &mut Site, neighbor: &Host) -> Result<Rc<Process>> {
    let silent = next_node(PREFERRED);
    site.lab.cut(site.node(silent)?, Net::Data, Cut::Both)?;
    let first = start_member(site, PREFERRED)?;
    let status = wait_status(site, "neither responds nor refuses the connection")?;
    ensure!(status.contains(&format!("member n{silent} (")), "the status does not name n{silent}: {status}");
    expect_no_owner(&site.lab.nodes)?;

    neighbor.ip(&format!("address add {}/32 dev {}", vip(), Net::Data.device()))?;
    site.lab.heal_all()?;
    Ok(first)
}

/// The member leaves the VIP to the neighbor, and binds it once that has removed it.
fn wait_for_unused_address(site: &Site, neighbor: &Host, first: &Process) -> Result<()> {
    first.wait_log(&event("address_change_failed").mentions("already in use"), TIMEOUT)?;
    expect_no_owner(&site.lab.nodes)?;

    neighbor.ip(&format!("address delete {}/32 dev {}", vip(), Net::Data.device()))?;
    let freed = clock::now();
    wait::until("the preferred member to bind the VIP", TIMEOUT, || expect_only_owner(site))?;
    print_timing("bound after the address was free for", clock::now().saturating_sub(freed));
    Ok(())
}

/// Waits until the preferred member's status contains `text`, and returns it.
fn wait_status(site: &Site, text: &str) -> Result<String> {
    let control = Control::of(site.node(PREFERRED)?);
    wait::until(&format!("the status to report {text:?}"), TIMEOUT, || {
        let status = control.run(&["status"])?.out;
        // Findings are wrapped.
        let words = Vec::from_iter(status.split_whitespace());
        ensure!(words.join(" ").contains(text), "the status is {status}");
        Ok(status)
    })
}

fn expect_only_owner(site: &Site) -> Result<()> {
    let owners = hosts_with(&site.lab.nodes, vip())?;
    ensure!(owners == [PREFERRED], "the VIP is bound on {owners:?}");
    Ok(())
}

fn start_member(site: &mut Site, number: u8) -> Result<Rc<Process>> {
    let path = site.node(number)?.file("vip.yaml");
    let members: Vec<u8> = node_numbers().collect();
    std::fs::write(&path, config_file(number, &members, |number| node_ipv4(number).to_string()))?;
    site.vipcast(number, &VipcastSpec::start_command().flag("config", path.display()))
}
