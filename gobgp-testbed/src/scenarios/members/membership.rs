//! Member lists other than the usual three nodes: five members, and the replacement of one.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::{
    MAX_HANDOVER_OVERLAP, MEMBER_PORT, PING_INTERVAL, PREFERRED, config_file, expect_no_owner, wait_no_owner,
    wait_ready,
};
use crate::events::event;
use crate::host::Host;
use crate::lab::{Net, node_host_number, node_ipv4};
use crate::lan::{AddressMonitor, vip};
use crate::outcome::timing;
use crate::parts::probe::Probe;
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::scenarios::TIMEOUT;
use crate::scenarios::control::Control;
use crate::scenarios::expect::{NEIGHBOR, hosts_with, neighbor_host, print_timing};
use crate::site::Site;
use crate::{clock, wait};

/// Pings that may be lost over several handovers, equivalent to 100 ms.
const MAX_LOST_PINGS: usize = 50;

/// A set of members on the LAN that can be restarted with a different member list.
struct Members {
    hosts: Vec<Host>,
    /// Maps a member's number to its address or host name.
    address_of: fn(u8) -> String,
    /// The process of each running member, by number.
    running: BTreeMap<u8, Process>,
}

impl Members {
    /// Prepares `count` hosts without starting any member.
    fn new(site: &mut Site, count: u8, address_of: fn(u8) -> String) -> Result<Self> {
        let mut hosts = site.lab.nodes.clone();
        for number in 4..=count {
            hosts.push(site.host(&format!("n{number}"), node_host_number(number))?);
        }
        Ok(Self { hosts, address_of, running: BTreeMap::new() })
    }

    fn host(&self, number: u8) -> Result<&Host> {
        self.hosts.get(usize::from(number) - 1).with_context(|| format!("there is no n{number}"))
    }

    fn stop(&mut self, number: u8) -> Result<()> {
        let Some(process) = self.running.remove(&number) else { return Ok(()) };
        process.term()?;
        process.wait_exit(TIMEOUT).map(drop)
    }

    /// Starts or restarts a member with `member_list` as its member list.
    fn start(&mut self, number: u8, member_list: &[u8]) -> Result<()> {
        self.stop(number)?;
        let host = self.host(number)?;
        let path = host.file("vip.yaml");
        std::fs::write(&path, config_file(number, member_list, self.address_of))?;
        let process = VipcastSpec::start_command().flag("config", path.display()).start(host)?;
        self.running.insert(number, process);
        Ok(())
    }

    /// Performs the documented rolling restart, in `order`, with `member_list` as the new member list.
    fn restart(&mut self, order: &[u8], member_list: &[u8]) -> Result<()> {
        for &number in order {
            self.start(number, member_list)?;
            wait_ready(self.host(number)?)?;
        }
        Ok(())
    }

    /// Waits until exactly one host has the VIP and its member is running.
    fn wait_owner(&self) -> Result<u8> {
        wait::until("one member to have the address", TIMEOUT * 2, || match hosts_with(&self.hosts, vip())?[..] {
            [owner] if self.running.contains_key(&owner) => Ok(owner),
            ref owners => bail!("the VIP is bound on {owners:?}"),
        })
    }
}

/// Five members that know each other by host name keep the VIP up for as long as three of them run.
pub(super) fn five_members(site: &mut Site) -> Result<()> {
    let mut members = Members::new(site, 5, |number| format!("n{number}.example"))?;
    let host_name = members.address_of;
    let hosts_file: String =
        (1..=5).map(|number| format!("{} {}\n", Net::Data.v6(node_host_number(number)), host_name(number))).collect();
    for host in &members.hosts {
        host.set_hosts_file(&hosts_file)?;
    }

    for number in 1..=5 {
        members.start(number, &[1, 2, 3, 4, 5])?;
    }

    members.wait_owner()?;

    // A member closes the connection of a host that is not in its list.
    let received = neighbor_host(site)?.in_namespace(|| {
        let mut stream = TcpStream::connect((Net::Data.v6(node_host_number(1)), MEMBER_PORT))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(stream.read(&mut [0])?)
    })?;
    ensure!(received == 0, "an unknown host got a response");
    let first_member = members.running.get(&1).context("n1 is not running")?;
    first_member.wait_log(&event("member_unknown").field_has("address", Net::Data.v6(NEIGHBOR)), TIMEOUT)?;

    // Three of five members are still a majority. Dropping a process kills it.
    for _ in 0..2 {
        let owner = members.wait_owner()?;
        members.running.remove(&owner);
    }

    members.wait_owner()?;

    // Two of five are not a majority.
    members.running.pop_first();
    wait_no_owner(&members.hosts)?;
    wait::holds("all nodes to unbind the VIP", Duration::from_secs(3), || expect_no_owner(&members.hosts))
}

/// Replaces n3 with n4 as documented: a rolling restart adds n4 to the member list, and a second one removes n3.
pub(super) fn member_replacement(site: &mut Site) -> Result<()> {
    let neighbor = neighbor_host(site)?;
    let mut members = Members::new(site, 4, |number| node_ipv4(number).to_string())?;
    let monitor = AddressMonitor::watch(&site.lab)?;
    let probe = Probe::start(&neighbor, vip(), PING_INTERVAL)?;
    for number in 1..=3 {
        members.start(number, &[1, 2, 3])?;
    }

    let started = probe.wait_reply(PREFERRED, Duration::ZERO, TIMEOUT)?;

    members.restart(&[4, 1, 2, 3], &[1, 2, 3, 4])?;
    Control::of(members.host(3)?).drain()?;
    members.restart(&[1, 2, 4], &[1, 2, 4])?;
    members.stop(3)?;
    members.wait_owner()?;

    let lost = probe.lost(started)?;
    let dual_owned = monitor.dual_owned(started)?;
    print_timing("outage during member replacement", probe.longest_gap(started, clock::now())?);

    // The rolling restarts cause several handovers.
    ensure!(dual_owned <= MAX_HANDOVER_OVERLAP * 3, "dual ownership for {dual_owned:?}");
    timing!(lost <= MAX_LOST_PINGS, "{lost} pings were lost");

    // Do not leave the address behind for the next scenario.
    members.stop(4)
}
