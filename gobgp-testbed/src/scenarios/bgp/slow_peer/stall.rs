//! A peer that stops reading, so that its TCP window closes.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::clock;
use crate::cluster::{ADVERTISE_WINDOW, Cluster};
use crate::events::event;
use crate::expect::{LO, VIP_ADDRESS, print_timing};
use crate::host::Host;
use crate::lab::{Cut, Net, VIP, VIP6, node_address};
use crate::parts::capture::{Capture, EventKind};
use crate::parts::router::{RouterConfig, RouterKind};
use crate::parts::scripted::wire::{self, KEEPALIVE, capabilities};
use crate::parts::scripted::{Listener, Session};
use crate::scenarios::bgp::conformance::codes::{AFI_IPV4, SAFI_UNICAST};
use crate::scenarios::bgp::conformance::speaker::{AS, FIRST_PORT, SPEAKER_HOST, open_with, peer, read_routes};
use crate::site::PREFIX;
use crate::support::isolation::expect_reset_by_session;
use crate::wait::{self, TIMEOUT};

/// Tolerance for observing the end of [`ADVERTISE_WINDOW`].
const SLACK: Duration = Duration::from_millis(500);
/// Long enough that the hold timer cannot be what closes the session.
const HOLD_SECONDS: u16 = 90;
/// The sizes for [`SEND_BUFFER`] while the queue is filled. With the default that would take up to a minute.
const SMALL_BUFFER_SIZES: &str = "4096 16384 16384";
/// The sysctl with the minimum, default and maximum size of a TCP send buffer.
const SEND_BUFFER: &str = "net.ipv4.tcp_wmem";
/// A stable send queue above this size indicates a stalled connection.
const FULL_SEND_QUEUE: u64 = 4096;

/// A peer stops reading, and the node then loses the API. The withdrawal cannot be delivered, so vipcast must reset
/// that session before its right to advertise ends.
pub(crate) fn zero_window(cluster: &mut Cluster) -> Result<()> {
    let gobgpd = cluster.site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let host = cluster.site.host("scripted", SPEAKER_HOST)?;
    let listener = Listener::with_small_buffer(&host, SocketAddr::from((Net::Data.v4(SPEAKER_HOST), FIRST_PORT)))?;

    let node = cluster.site.node(1)?.clone();
    let original_buffer_sizes = node.exec("sysctl", &["-n", SEND_BUFFER])?;
    node.sysctl(&[&format!("{SEND_BUFFER}={SMALL_BUFFER_SIZES}")])?;

    // n1 leads, and advertises to gobgpd and to the scripted peer.
    let spec = cluster.spec(1, &[&gobgpd])?.flag("bgpHoldTimer", HOLD_SECONDS).flag("address", format!("{VIP},{VIP6}"));
    let vipcast = cluster.site.vipcast(1, &spec.peer_text(peer(AS.into(), FIRST_PORT)))?;
    let mut session = listener.accept(TIMEOUT)?;
    session.establish(&open_with(AS, HOLD_SECONDS, &capabilities(AS.into())))?;
    read_routes(&mut session)?;
    gobgpd.wait_best(PREFIX, node_address(1), TIMEOUT)?;

    // The scripted peer stops reading.
    let queued_bytes = fill_send_queue(&node, &mut session)?;
    println!("    {queued_bytes} bytes wait in vipcast's socket");
    node.sysctl(&[&format!("{SEND_BUFFER}={}", original_buffer_sizes.trim())])?;

    // Without the API, n1 cannot renew its lease, and may advertise only for `ADVERTISE_WINDOW`.
    let capture = Capture::start(&node, Net::Data)?;
    let cut_at = clock::now();
    cluster.site.lab.cut(&node, Net::Management, Cut::Both)?;

    wait_reset(&mut session)?;
    let time_to_reset = clock::since(cut_at);
    print_timing("API partition to reset of a zero-window peer", time_to_reset);

    // The healthy peer gets a withdrawal and keeps its session. The other may still use its routes, so the VIPs are
    // retained until the health check fails.
    wait::until("the VIPs to be unbound", TIMEOUT, || {
        node.expect_unbound(LO, VIP_ADDRESS)?;
        node.expect_unbound(LO, IpAddr::V6(VIP6))
    })?;
    print_timing("the VIPs are unbound after", clock::since(cut_at));
    gobgpd.wait_gone(PREFIX, None, TIMEOUT)?;
    gobgpd.wait_established(node_address(1), TIMEOUT)?;
    ensure!(time_to_reset < ADVERTISE_WINDOW + SLACK, "the connection outlived the grant");
    expect_timely_withdrawal(&capture, cut_at)?;
    let line = vipcast.wait_log(&event("session_state").field("from", "Established").field("to", "Idle"), TIMEOUT)?;
    expect_reset_by_session(&line)?;
    vipcast.alive()
}

/// Sends KEEPALIVEs without reading, until that fails. Only a reset can end the session in this way.
fn wait_reset(session: &mut Session) -> Result<()> {
    wait::until("the reset", ADVERTISE_WINDOW * 3, || {
        let send_result = session.send(KEEPALIVE);
        ensure!(send_result.is_err(), "the connection is still open");
        Ok(())
    })
}

/// The stalled peer must not delay the withdrawal to the healthy peer beyond the grant deadline.
fn expect_timely_withdrawal(capture: &Capture, cut_at: Duration) -> Result<()> {
    let healthy_peer = RouterKind::Gobgpd.address();
    let withdrawal = capture.wait("a withdrawal to gobgpd", cut_at, TIMEOUT, |message| {
        message.to == healthy_peer && message.kind == EventKind::Withdraw
    })?;
    let elapsed = withdrawal.at.saturating_sub(cut_at);
    print_timing("withdrawal reaches a healthy peer after", elapsed);
    ensure!(elapsed < ADVERTISE_WINDOW + SLACK, "the withdrawal came after the grant deadline");
    Ok(())
}

/// Sends ROUTE-REFRESH requests without reading the responses until vipcast's send queue stalls. Returns the queue's
/// length.
fn fill_send_queue(node: &Host, session: &mut Session) -> Result<u64> {
    const REQUESTS_PER_WRITE: usize = 200;
    /// How long the queue's length must stay the same.
    const STALL_TIME: Duration = Duration::from_millis(300);

    let requests = wire::route_refresh(AFI_IPV4, SAFI_UNICAST).repeat(REQUESTS_PER_WRITE);
    let filter = format!("dport = :{FIRST_PORT}");
    let start = clock::now();
    let mut previous_bytes = 0;
    let mut changed_at = clock::now();
    loop {
        session.send(&requests)?;
        // The second column of `ss` is the length of the send queue.
        let table = node.exec("ss", &["-Htn", "state", "established", &filter])?;
        let queued_bytes: u64 = table.split_whitespace().nth(1).context("no connection")?.parse()?;
        if queued_bytes != previous_bytes {
            previous_bytes = queued_bytes;
            changed_at = clock::now();
        } else if queued_bytes > FULL_SEND_QUEUE && clock::since(changed_at) > STALL_TIME {
            return Ok(queued_bytes);
        }
        ensure!(clock::since(start) < TIMEOUT * 2, "vipcast still sends; {queued_bytes} bytes wait");
    }
}
