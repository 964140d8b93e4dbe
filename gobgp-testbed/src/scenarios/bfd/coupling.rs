//! How the state of BFD affects the BGP session: AdminDown is no failure, and strict mode waits for Up.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::clock;
use crate::events::event;
use crate::expect::{NetworkChange, SessionWatch, print_timing};
use crate::lab::node_address;
use crate::parts::router::{Neighbor, Router, RouterConfig, RouterKind};
use crate::site::{PREFIX, Site};
use crate::support::bfd::{BfdPeering, FAST, NODE, OBSERVATION, direct_peer};
use crate::wait::{self, TIMEOUT};

/// A firewall that drops BFD and nothing else.
const DROP_BFD: &str = "chain in { type filter hook input priority 0; udp dport { 3784, 4784 } drop; }";
/// Long enough for several connection attempts.
const RETRY_OBSERVATION: Duration = Duration::from_secs(2);

/// Starts a peering with FRR while its bgpd is stalled, and checks that it comes up without a failure. FRR replaces a
/// neighbor's BFD session when BGP is first established, and treats that as a failure if the session is already Up. The
/// stall gives bfdd the time to bring it up, so vipcast must not let it.
fn start_with_slow_bgpd(site: &mut Site) -> Result<BfdPeering> {
    /// Longer than bfdd's transmit interval while a session is not Up.
    const STALL: Duration = Duration::from_millis(1500);
    let kind = RouterKind::Frr;
    let node = node_address(NODE);
    let neighbors = vec![Neighbor { bfd: Some(FAST), ..Neighbor::new(node) }];
    let router = site.router(kind, RouterConfig { neighbors, ..RouterConfig::new(kind) })?;
    router.wait_bfd(node, "registered", TIMEOUT, |_| true)?;
    wait_interfaces_known(&router)?;
    let spec = site.spec(NODE, &[]).peer_text(direct_peer(kind.address(), kind.asn(), FAST));

    // bgpd is the last of FRR's processes. The kernel still accepts vipcast's connection for it.
    router.processes().last().context("no bgpd")?.freeze()?;
    let vipcast = site.vipcast(NODE, &spec)?;
    vipcast.wait_log(&event("session_state").field("to", "OpenSent"), TIMEOUT)?;
    sleep(STALL);
    router.thaw()?;

    let peering = BfdPeering { router, vipcast, peer: kind.address(), node };
    peering.wait_up()?;
    peering.vipcast.never_logged(&event("bfd_down"))?;
    peering.vipcast.never_logged(&event("session_state").field("to", "Idle"))?;
    Ok(peering)
}

/// Waits until zebra has sent bgpd the router's addresses. Until then, bgpd rejects a connection with NOTIFICATION 5/0.
fn wait_interfaces_known(router: &Router) -> Result<()> {
    let address = router.kind().address().to_string();
    wait::until("bgpd to know its own address", TIMEOUT, || {
        let own_addresses = router.configure_bgpd(&["show bgp martian next-hop"])?;
        ensure!(own_addresses.contains(&address), "it knows {own_addresses}");
        Ok(())
    })
}

/// BGP stays up when FRR disables BFD administratively. When vipcast shuts down, FRR receives AdminDown and a Cease.
pub(super) fn admin_down(site: &mut Site) -> Result<()> {
    let peering = &start_with_slow_bgpd(site)?;
    let watch = SessionWatch::new(&peering.vipcast, peering.peer);
    let mark = peering.vipcast.log().mark();

    configure_profile(&peering.router, "shutdown")?;
    let admin_down = event("bfd_state").field("to", "Down").field_has("reason", "administratively down on the peer");
    peering.wait_log(mark, admin_down)?;
    wait::holds("the session without BFD", OBSERVATION, || watch.expect_unchanged())?;

    configure_profile(&peering.router, "no shutdown")?;
    peering.wait_log(mark, event("bfd_state").field("to", "Up"))?;
    peering.wait_up()?;
    watch.expect_unchanged()?;

    expect_graceful_shutdown(peering)
}

/// Applies `command` to the BFD profile of FRR's first neighbor, which the testbed names `n0`.
fn configure_profile(frr: &Router, command: &str) -> Result<()> {
    frr.configure_bfdd(&["configure terminal", "bfd", "profile n0", command]).map(drop)
}

/// Stops vipcast. FRR must receive AdminDown and then only the Cease, and so never see a path failure.
fn expect_graceful_shutdown(peering: &BfdPeering) -> Result<()> {
    peering.vipcast.terminate(TIMEOUT)?;
    let session = peering.router.wait_bfd(peering.node, "down", TIMEOUT, |session| !session.is_up())?;
    let output = peering.router.configure_bfdd(&["show bfd peers json"])?;
    ensure!(output.contains("\"remote-diagnostic\":\"administratively down\""), "{session:?} of {output}");

    // 6/2 is Cease, Administrative Shutdown.
    let text = peering.router.log()?.since_last_start();
    let notifications: Vec<&str> = text.lines().filter(|line| line.contains("%NOTIFICATION")).collect();
    let received_cease =
        matches!(notifications.as_slice(), [line] if line.contains("received") && line.contains("6/2"));
    ensure!(received_cease, "FRR reports {notifications:?}");
    Ok(())
}

/// In strict mode, BGP is not established until BFD is up.
pub(super) fn strict(site: &mut Site) -> Result<()> {
    /// A node that does not run vipcast.
    const IDLE_NODE: u8 = 3;
    let kind = RouterKind::Frr;
    let node = node_address(NODE);
    // The node starts without BFD at the router. The other neighbor defines the BFD profile that it gets later.
    let other = Neighbor { bfd: Some(FAST), ..Neighbor::new(node_address(IDLE_NODE)) };
    let neighbors = vec![Neighbor::new(node), other];
    let router = site.router(kind, RouterConfig { neighbors, ..RouterConfig::new(kind) })?;

    let strict_peer = format!("{};strict", direct_peer(kind.address(), kind.asn(), FAST));
    let spec = site.spec(NODE, &[]).peer_text(strict_peer);
    let vipcast = site.vipcast(NODE, &spec)?;

    // The session stays down while the router has no BFD for the node.
    let watch = SessionWatch::from_start(&vipcast, kind.address());
    let reason = watch.wait_failure()?;
    let expected = "BFD is Down in strict mode: no packets received from the peer";
    ensure!(reason.contains(expected), "the reason is {reason:?}");
    wait::holds("no session", RETRY_OBSERVATION, || watch.never_up())?;

    // The router enables BFD for the node. Profiles are named by index, so `n1` is that of the other neighbor.
    let started = clock::now();
    let neighbor = format!("neighbor {node} bfd");
    let profile = format!("neighbor {node} bfd profile n1");
    router.configure_bgpd(&["configure terminal", &format!("router bgp {}", kind.asn()), &neighbor, &profile])?;
    router.wait_best(PREFIX, node, TIMEOUT)?;
    print_timing("from BFD at the router to the route", clock::since(started));

    // A path failure ends the session, which does not return until BFD does.
    let watch = SessionWatch::new(&vipcast, kind.address());
    let firewall = NetworkChange::table(site.node(NODE)?, DROP_BFD)?;
    let reason = watch.wait_failure()?;
    ensure!(reason.contains("BFD Down (6/10)"), "the reason is {reason:?}");
    wait::holds("no session", RETRY_OBSERVATION, || watch.never_up())?;
    drop(firewall);
    router.wait_best(PREFIX, node, TIMEOUT).map(drop)
}
