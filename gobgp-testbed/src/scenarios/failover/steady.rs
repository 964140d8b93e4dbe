//! Faults that disturb heartbeats while the leader keeps working. None of them may move the VIP.

use std::io::Read as _;
use std::net::UdpSocket;
use std::ops::Range;
use std::path::Path;
use std::thread::{available_parallelism, sleep};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use socket2::{Domain, Protocol, Socket, Type};

use super::blips::end_damping;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{NetworkChange, STATUS_PORT};
use crate::heartbeats::PORT;
use crate::host::Host;
use crate::json::Lookup as _;
use crate::lab::{Cut, Net, next_node, node_address, node_numbers};
use crate::nodes::Fault;
use crate::outcome::SetupFailed;
use crate::parts::prometheus::wait_alert;
use crate::site::Site;
use crate::support::failover::client::{Client, LanHost, MAX_GAP};
use crate::support::failover::fixture::{EARLY_TAKEOVER_BOUND, FailoverFixture, expect_no_transition};
use crate::support::failover::setups;
use crate::support::failover::status::wait_failover_field;
use crate::wait::{self, TIMEOUT};

/// How long a fault lasts: four times the delay of an early takeover.
const FAULT_DURATION: Duration = Duration::from_secs(2);
/// The packet loss in percent, as on a congested link.
const LOSS_PERCENT: u8 = 5;
/// More than one, so that vipcast has to wait for a CPU.
const BUSY_LOOPS_PER_CPU: usize = 2;
/// A process takes the first free heartbeat port from [`PORT`] to this one.
const LAST_PORT: u16 = PORT + 7;
/// The pause between foreign datagrams, so that they arrive one at a time.
const DATAGRAM_INTERVAL: Duration = Duration::from_millis(1);
/// More than the MTU of the lab's links.
const MAX_PACKET_LENGTH: usize = 2048;
/// The length of a UDP header, and the position of its destination port.
const UDP_HEADER_LENGTH: usize = 8;
const UDP_DESTINATION_PORT: Range<usize> = 2..4;

/// Injects a fault, given the leader, and returns when it is over.
type Inject = fn(&mut Site, &FailoverFixture, u8) -> Result<()>;

/// A fault, and the longest gap between replies that it may cause.
struct Disruption {
    name: &'static str,
    inject: Inject,
    max_outage: Duration,
}

/// A leader that loses its successors may fence itself until its next write, so those cases allow a longer outage.
/// The followers die last, because they are not restarted.
const DISRUPTIONS: [Disruption; 6] = [
    Disruption { name: "a follower's link is dead", inject: cut_follower_link, max_outage: MAX_GAP },
    Disruption { name: "datagrams from an unknown host", inject: send_foreign_datagrams, max_outage: MAX_GAP },
    Disruption { name: "saturated CPUs", inject: saturate_cpus, max_outage: EARLY_TAKEOVER_BOUND },
    Disruption { name: "5% packet loss", inject: drop_some_packets, max_outage: MAX_GAP },
    Disruption { name: "a firewall drops heartbeats", inject: block_heartbeats, max_outage: EARLY_TAKEOVER_BOUND },
    Disruption { name: "all followers die", inject: kill_followers, max_outage: EARLY_TAKEOVER_BOUND },
];

/// Runs all [`DISRUPTIONS`] in BGP mode and then in ARP mode.
pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    let (mut fixture, client) = setups::bgp(cluster, |spec| spec)?;
    run_disruptions(cluster, "BGP", &mut fixture, &client)?;
    drop(fixture);
    drop(client);

    cluster.reset().context(SetupFailed)?;
    let (mut fixture, client) = setups::arp(cluster)?;
    run_disruptions(cluster, "ARP", &mut fixture, &client)
}

/// Injects each fault in turn. The leader must keep its lease, and a client its connection.
fn run_disruptions(cluster: &mut Cluster, mode: &str, fixture: &mut FailoverFixture, client: &Client) -> Result<()> {
    let mut leader = fixture.wait_ready(&cluster.site, client)?;
    for Disruption { name, inject, max_outage } in DISRUPTIONS {
        let label = format!("{mode}, {name}");
        end_damping(&mut cluster.site, fixture, leader)?;
        leader = fixture.wait_ready(&cluster.site, client).with_context(|| format!("before {label:?}"))?;
        let transitions = cluster.wait_holder(&format!("n{leader}"), TIMEOUT)?.transitions();
        let connection = client.connect()?;
        inject(&mut cluster.site, fixture, leader).context(label.clone())?;
        connection.expect_undisturbed(&label, max_outage)?;
        expect_no_transition(cluster, &label, transitions)?;
    }
    fixture.nodes.all().try_for_each(|vipcast| vipcast.never_logged(&event("early_takeover")))
}

fn cut_follower_link(site: &mut Site, fixture: &FailoverFixture, leader: u8) -> Result<()> {
    fixture.nodes.inject(site, next_node(leader), Fault::SilentLink(Cut::Both))?;
    sleep(FAULT_DURATION);
    site.lab.heal_all()
}

/// Sends every node intact and damaged copies of real heartbeats, from a host that is no node.
fn send_foreign_datagrams(site: &mut Site, _: &FailoverFixture, leader: u8) -> Result<()> {
    let mut datagrams = Vec::new();
    // A follower receives heartbeats, and the leader their acknowledgements.
    for number in [leader, next_node(leader)] {
        let heartbeat = receive_heartbeat(site.node(number)?)?;
        datagrams.extend(damaged_copies(&heartbeat));
        datagrams.push(heartbeat);
    }

    let socket = LanHost::SECOND.host(site)?.in_namespace(|| Ok(UdpSocket::bind("0.0.0.0:0")?))?;
    for datagram in &datagrams {
        for number in node_numbers() {
            socket.send_to(datagram, (node_address(number), PORT))?;
        }
        sleep(DATAGRAM_INTERVAL);
    }
    sleep(FAULT_DURATION / 2);
    Ok(())
}

/// The datagram truncated at each length, and with each byte inverted.
fn damaged_copies(datagram: &[u8]) -> Vec<Vec<u8>> {
    let mut copies = Vec::new();
    for index in 0..datagram.len() {
        let mut truncated = datagram.to_vec();
        truncated.truncate(index);
        copies.push(truncated);

        let mut corrupted = datagram.to_vec();
        if let Some(byte) = corrupted.get_mut(index) {
            *byte = !*byte;
        }
        copies.push(corrupted);
    }
    copies
}

/// The payload of the next IPv4 datagram to a node's heartbeat port.
fn receive_heartbeat(node: &Host) -> Result<Vec<u8>> {
    let mut socket = node.in_namespace(|| Ok(Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::UDP))?))?;
    socket.set_read_timeout(Some(FAULT_DURATION))?;
    wait::until(&format!("a heartbeat to {}", node.name()), TIMEOUT, || {
        let mut packet = [0; MAX_PACKET_LENGTH];
        let length = socket.read(&mut packet)?;

        // A raw socket includes the IP header. Its IHL field gives its length in 32-bit words.
        let ip_header_length = usize::from(packet[0] & 0x0f) * 4;
        let udp = packet.get(ip_header_length..length).context("a short packet")?;
        ensure!(udp.get(UDP_DESTINATION_PORT) == Some(&PORT.to_be_bytes()[..]), "a datagram to another port");
        Ok(udp.get(UDP_HEADER_LENGTH..).context("a short datagram")?.to_vec())
    })
}

fn saturate_cpus(site: &mut Site, _: &FailoverFixture, _: u8) -> Result<()> {
    let mut loops = Vec::new();
    for _ in 0..BUSY_LOOPS_PER_CPU * available_parallelism()?.get() {
        let process = site.lab.ops.spawn("busy", Path::new("/bin/sh"), |command| {
            command.args(["-c", "while :; do :; done"]);
        })?;
        loops.push(process);
    }
    wait::holds("the busy loops", FAULT_DURATION, || loops.iter().try_for_each(|process| process.alive()))
}

fn drop_some_packets(site: &mut Site, _: &FailoverFixture, _: u8) -> Result<()> {
    site.lab.drop_packets(Net::Data, LOSS_PERCENT)?;
    sleep(FAULT_DURATION * 2);
    site.lab.heal_all()
}

/// Drops heartbeats on every node. The leader must report that it has fallen back to the lease timer, and raise an
/// alert.
fn block_heartbeats(site: &mut Site, fixture: &FailoverFixture, leader: u8) -> Result<()> {
    let vipcast = fixture.nodes.vipcast(leader)?;
    let mark = vipcast.log().mark();
    let rule = format!("udp dport {PORT}-{LAST_PORT} drop");
    let mut filters = Vec::new();
    for node in &site.lab.nodes {
        filters.push(NetworkChange::input_filter(node, &rule)?);
    }

    sleep(FAULT_DURATION);
    vipcast.wait_log_since(mark, &event("fast_failover_unavailable"), TIMEOUT)?;
    let instance = format!("n{leader}:{STATUS_PORT}");
    wait_alert(&site.lab.nodes, "VipcastFailoverDegraded", "instance", &[&instance], TIMEOUT)?;
    expect_lease_timer(site.node(leader)?)
}

fn kill_followers(site: &mut Site, fixture: &FailoverFixture, leader: u8) -> Result<()> {
    for follower in node_numbers().filter(|number| *number != leader) {
        fixture.nodes.inject(site, follower, Fault::Killed)?;
    }
    sleep(FAULT_DURATION);
    expect_lease_timer(site.node(leader)?)
}

/// Checks that the leader's status reports the fallback to the lease timer, with a reason.
fn expect_lease_timer(leader: &Host) -> Result<()> {
    let failover = wait_failover_field(leader, "mode", "lease_timer")?;
    let reason = failover.text_at("/reason");
    ensure!(!reason.is_empty(), "the status gives no reason: {failover}");
    println!("    lease timer: {reason}");
    Ok(())
}
