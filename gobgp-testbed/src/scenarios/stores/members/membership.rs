//! Member lists other than the usual three nodes: five members, and the replacement of one.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::{MAX_HANDOVER_OVERLAP, PING_INTERVAL, PREFERRED, config_file, expect_no_owner, wait_no_owner, wait_ready};
use crate::clock;
use crate::events::event;
use crate::expect::{NEIGHBOR, hosts_with, neighbor_host, print_timing};
use crate::host::Host;
use crate::lab::{Net, node_address6, node_host_number, node_ipv4};
use crate::lan::{AddressMonitor, vip};
use crate::parts::probe::Probe;
use crate::parts::vipcast::{MEMBER_PORT, VipcastSpec};
use crate::process::Process;
use crate::site::Site;
use crate::support::control::Control;
use crate::wait::{self, TIMEOUT};

/// Pings that may be lost over several handovers, equivalent to 100 ms.
const MAX_LOST_PINGS: usize = 50;
/// Dual ownership in total, over the handovers that the rolling restarts cause.
const MAX_TOTAL_OVERLAP: Duration = MAX_HANDOVER_OVERLAP.saturating_mul(3);
/// How long a minority is watched. It is longer than a lease, after which a member could claim the VIP.
const OBSERVATION: Duration = Duration::from_secs(3);

/// The member list of [`five_members`].
const FIVE_MEMBERS: [u8; 5] = [1, 2, 3, 4, 5];
/// How many of them can fail before the others lose their majority.
const TOLERATED_FAILURES: usize = 2;
/// The member to which an unknown host connects.
const CONTACTED_MEMBER: u8 = 1;

/// The member that is replaced, and its replacement.
const LEAVING_MEMBER: u8 = 3;
const JOINING_MEMBER: u8 = 4;
/// The member lists before, during and after the replacement.
const OLD_MEMBERS: [u8; 3] = [1, 2, LEAVING_MEMBER];
const JOINT_MEMBERS: [u8; 4] = [1, 2, LEAVING_MEMBER, JOINING_MEMBER];
const NEW_MEMBERS: [u8; 3] = [1, 2, JOINING_MEMBER];

/// A set of members on the LAN that can be restarted with a different member list.
struct Members {
    hosts: Vec<Host>,
    /// Maps a member's number to its address or host name.
    address_of: fn(u8) -> String,
    /// The process of each running member, by number.
    processes: BTreeMap<u8, Process>,
}

impl Members {
    /// Prepares a host for each node in `member_list`, without starting any member.
    fn new(site: &mut Site, member_list: &[u8], address_of: fn(u8) -> String) -> Result<Self> {
        let mut hosts = site.lab.nodes.clone();
        // The lab has the first nodes already.
        let lab_nodes = hosts.len();
        for &number in member_list.iter().skip(lab_nodes) {
            hosts.push(site.host(&format!("n{number}"), node_host_number(number))?);
        }
        Ok(Self { hosts, address_of, processes: BTreeMap::new() })
    }

    fn host(&self, number: u8) -> Result<&Host> {
        self.hosts.get(usize::from(number) - 1).with_context(|| format!("there is no n{number}"))
    }

    fn stop(&mut self, number: u8) -> Result<()> {
        let Some(process) = self.processes.remove(&number) else { return Ok(()) };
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
        self.processes.insert(number, process);
        Ok(())
    }

    /// Performs the documented rolling restart, in `order`, with `member_list` as the new member list.
    fn rolling_restart(&mut self, order: &[u8], member_list: &[u8]) -> Result<()> {
        for &number in order {
            self.start(number, member_list)?;
            wait_ready(self.host(number)?)?;
        }
        Ok(())
    }

    /// Waits until exactly one host has the VIP and its member is running.
    fn wait_owner(&self) -> Result<u8> {
        wait::until("one member to have the address", TIMEOUT * 2, || match hosts_with(&self.hosts, vip())?[..] {
            [owner] if self.processes.contains_key(&owner) => Ok(owner),
            ref owners => bail!("the VIP is bound on {owners:?}"),
        })
    }
}

fn host_name(number: u8) -> String {
    format!("n{number}.example")
}

/// Five members that know each other by host name keep the VIP up for as long as three of them run.
pub(crate) fn five_members(site: &mut Site) -> Result<()> {
    let mut members = Members::new(site, &FIVE_MEMBERS, host_name)?;
    let hosts_file = FIVE_MEMBERS.map(|number| format!("{} {}\n", node_address6(number), host_name(number))).concat();
    for host in &members.hosts {
        host.set_hosts_file(&hosts_file)?;
    }

    for number in FIVE_MEMBERS {
        members.start(number, &FIVE_MEMBERS)?;
    }
    members.wait_owner()?;
    expect_unknown_host_refused(site, &members)?;

    // Three of five members are still a majority. Dropping a process kills it.
    for _ in 0..TOLERATED_FAILURES {
        let owner = members.wait_owner()?;
        members.processes.remove(&owner);
    }
    members.wait_owner()?;

    // Two of five are not a majority.
    members.processes.pop_first();
    wait_no_owner(&members.hosts)?;
    wait::holds("the VIP to stay unbound", OBSERVATION, || expect_no_owner(&members.hosts))
}

/// A member closes the connection of a host that is not in its list, and logs its address.
fn expect_unknown_host_refused(site: &mut Site, members: &Members) -> Result<()> {
    let response_length = neighbor_host(site)?.in_namespace(|| {
        let mut stream = TcpStream::connect((node_address6(CONTACTED_MEMBER), MEMBER_PORT))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(stream.read(&mut [0])?)
    })?;
    ensure!(response_length == 0, "an unknown host got a response");
    let process = members.processes.get(&CONTACTED_MEMBER).context("the member is not running")?;
    process.wait_log(&event("member_unknown").field_has("address", Net::Data.v6(NEIGHBOR)), TIMEOUT)?;
    Ok(())
}

/// Replaces n3 with n4 as documented: a rolling restart adds n4 to the member list, and a second one removes n3.
pub(crate) fn member_replacement(site: &mut Site) -> Result<()> {
    let neighbor = neighbor_host(site)?;
    let mut members = Members::new(site, &JOINT_MEMBERS, |number| node_ipv4(number).to_string())?;
    let monitor = AddressMonitor::watch(&site.lab)?;
    let probe = Probe::start(&neighbor, vip(), PING_INTERVAL)?;
    for number in OLD_MEMBERS {
        members.start(number, &OLD_MEMBERS)?;
    }

    let started = probe.wait_reply(PREFERRED, Duration::ZERO, TIMEOUT)?;

    // The new member starts first, and the old one is drained before it leaves the list.
    members.rolling_restart(&[JOINING_MEMBER], &JOINT_MEMBERS)?;
    members.rolling_restart(&OLD_MEMBERS, &JOINT_MEMBERS)?;
    Control::of(members.host(LEAVING_MEMBER)?).drain()?;
    members.rolling_restart(&NEW_MEMBERS, &NEW_MEMBERS)?;
    members.stop(LEAVING_MEMBER)?;
    members.wait_owner()?;

    let lost = probe.lost(started)?;
    let dual_owned = monitor.dual_owned(started)?;
    print_timing("outage during member replacement", probe.longest_gap(started, clock::now())?);

    ensure!(dual_owned <= MAX_TOTAL_OVERLAP, "dual ownership for {dual_owned:?}");
    ensure!(lost <= MAX_LOST_PINGS, "{lost} pings were lost");

    // Do not leave the address behind for the next scenario.
    members.stop(JOINING_MEMBER)
}
