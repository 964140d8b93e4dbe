//! Asserts that a replaced owner of L2 addresses stays silent when it resumes.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::parts::arp::{Kind, Observer, Packet};
use crate::process::Process;
use crate::site::Site;
use crate::support::control::Control;
use crate::wait::{self, TIMEOUT};

/// The number of the host that sends requests only after the frozen node's deadline.
const LATE_CLIENT: u8 = 73;
/// How long the node is observed once it runs again.
const OBSERVATION: Duration = Duration::from_secs(1);
/// An owner defends an address after 50 ms, and at most once a second.
const DEFENSE_TIME: Duration = Duration::from_millis(1050);

/// Resumes the process of `node`, whose addresses another node serves.
///
/// It must answer no request that has arrived after its deadline. It may complete the one system call for which it had
/// checked the deadline. If that is an announcement, the owner's must follow.
pub(crate) fn expect_silent_resumption(
    site: &mut Site,
    observer: &Observer,
    process: &Process,
    node: u8,
    addresses: &[Ipv4Addr],
) -> Result<()> {
    let late_client = Observer::start(&site.host("late", LATE_CLIENT)?, LATE_CLIENT)?;
    late_client.request(addresses)?;
    observer.take_packets()?;
    process.thaw()?;

    let expect_no_reply = || {
        let mut replies = late_client.take_packets()?;
        replies.retain(|packet| packet.node == node && matches!(packet.kind, Kind::Reply(_)));
        ensure!(replies.is_empty(), "n{node} has answered after its deadline: {replies:?}");
        late_client.request(addresses)
    };
    wait::holds("the resumed node's silence", OBSERVATION, expect_no_reply)?;
    // On a slow machine the process may not have run yet.
    let control = Control::of(site.node(node)?);
    wait::until("the resumed node to respond", TIMEOUT, || control.expect_ready())?;
    expect_no_reply()?;

    let mut packets = observer.take_packets()?;
    let is_claim = |packet: &&Packet| packet.node == node && !matches!(packet.kind, Kind::Probe(_));
    let stale: Vec<Packet> = packets.iter().filter(is_claim).copied().collect();
    println!("    figure: stale packets of the resumed node: {}", stale.len());
    ensure!(stale.len() <= 1, "n{node} has sent {} packets after its deadline, first {:?}", stale.len(), stale.first());

    let Some(&Packet { kind: announcement @ Kind::Announcement(_), .. }) = stale.first() else { return Ok(()) };
    wait::promptly("the owner's announcement to follow", DEFENSE_TIME.saturating_sub(OBSERVATION), || {
        packets.extend(observer.take_packets()?);
        let last = packets.iter().rfind(|packet| packet.kind == announcement);
        ensure!(last.is_some_and(|packet| packet.node != node), "n{node} has sent the last {announcement:?}");
        Ok(())
    })
}
