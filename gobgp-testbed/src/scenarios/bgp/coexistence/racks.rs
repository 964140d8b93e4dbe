//! One peer list for all racks, of which each node reaches only a part.

use std::net::IpAddr;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::NODE;
use crate::clock;
use crate::events::event;
use crate::expect::{peer_name, print_timing};
use crate::host::Host;
use crate::json::Lookup as _;
use crate::lab::{Net, node_address};
use crate::outcome::timing;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::vipcast::VipcastSpec;
use crate::site::{PREFIX, Site};
use crate::support::control::Control;
use crate::support::preflight::{Verdict, inspect};
use crate::wait::{self, TIMEOUT};

/// How long a router is down. With a doubling delay, the next attempt would come 3 s or more after its return.
const DOWNTIME: Duration = Duration::from_secs(8);
/// The retry interval of 0.5 s, and time for the handshake on a busy machine.
const RECONNECT_BOUND: Duration = Duration::from_millis(1500);
/// The AS of the routers in other racks.
const OTHER_RACK_AS: u32 = 65001;
/// The host number, on the far network, of a router that does not exist.
const FAR_ROUTER_HOST: u8 = 2;
/// Where the status lists the reasons why the VIP is not fully advertised.
const WHY_NOT: &str = "/vips/0/why_not";
/// How many consecutive failures with the same reason vipcast logs as warnings.
const LOGGED_REPEATS: usize = 3;

/// The node reaches two of its four peers. Only a session that has been up counts against the VIP when it is down.
pub(crate) fn shared_peer_list(site: &mut Site) -> Result<()> {
    let bird = site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let frr = site.router(RouterKind::Frr, RouterConfig::new(RouterKind::Frr))?;

    // The routers of other racks: one refuses connections, and the other is in another subnet.
    site.router_host(RouterKind::Gobgpd)?;
    let other_racks = [RouterKind::Gobgpd.address(), IpAddr::from(Net::Far.v4(FAR_ROUTER_HOST))];
    let mut spec = site.spec(NODE, &[&bird, &frr]);
    for peer in other_racks {
        spec = spec.plain_peer(peer, OTHER_RACK_AS);
    }

    let node = site.node(NODE)?.clone();
    expect_only_other_racks_flagged(&node, &spec)?;

    // The peers that never come up do not make the node unready.
    let started = clock::now();
    let control = Control::of(&node);
    let vipcast = site.vipcast(NODE, &spec)?;
    for router in [&bird, &frr] {
        router.wait_best(PREFIX, node_address(NODE), TIMEOUT)?;
    }
    let status = control.wait(started, WHY_NOT, &Value::Null)?;
    let peers = status.get("peers").and_then(Value::as_array).context("no peers")?;
    let times_up: Vec<_> = peers.iter().filter_map(|peer| peer.get("times_up")?.as_u64()).collect();
    // In the order of their addresses, the two reachable peers are in the middle.
    ensure!(times_up == [0, 1, 1, 0], "the status is {status:#}");
    control.expect_ready()?;

    expect_lost_session_reported(&bird, &control, started)?;
    expect_prompt_reconnect(&bird)?;
    control.wait(started, WHY_NOT, &Value::Null)?;

    // The peer that refuses every attempt has not flooded the log.
    let failed_attempt = event("session_state").field("peer", peer_name(RouterKind::Gobgpd.address())).level("WARN");
    let warnings = vipcast.logged(&failed_attempt);
    ensure!(warnings.len() == LOGGED_REPEATS, "expected {LOGGED_REPEATS} warnings: {warnings:#?}");
    vipcast.terminate(TIMEOUT)
}

/// `vipcast check` warns about the two unreachable peers, and passes the others.
fn expect_only_other_racks_flagged(node: &Host, spec: &VipcastSpec) -> Result<()> {
    let findings = inspect(node, spec)?.checks;
    let peers = findings.iter().filter(|(check, _)| check.starts_with("peer "));
    let verdicts: Vec<Verdict> = peers.map(|(_, finding)| finding.verdict).collect();
    // Peers are listed by address, so the unreachable ones come first and last.
    let expected = [Verdict::Warning, Verdict::Good, Verdict::Good, Verdict::Warning];
    ensure!(verdicts == expected, "unexpected findings: {findings:#?}");
    Ok(())
}

/// Kills BIRD. The status must count its session against the VIP, and no other.
fn expect_lost_session_reported(bird: &Router, control: &Control, started: Duration) -> Result<()> {
    bird.kill();
    wait::until("the lost session to count against the VIP", TIMEOUT, || {
        let status = control.status(started)?;
        // The reasons are separated by semicolons, and each starts with its peer's address.
        let why_not = status.text_at(WHY_NOT);
        let names_bird = why_not.starts_with(&format!("{} is ", peer_name(bird.kind().address())));
        let names_another_peer = why_not.contains("; 10.");
        ensure!(names_bird && !names_another_peer, "{why_not:?}");
        Ok(())
    })
}

/// Restarts BIRD after [`DOWNTIME`]. The session must return as promptly as after a short one.
fn expect_prompt_reconnect(bird: &Router) -> Result<()> {
    sleep(DOWNTIME);
    bird.restart()?;
    let restarted_at = clock::now();
    bird.wait_established(node_address(NODE), TIMEOUT)?;
    let delay = clock::since(restarted_at);
    print_timing("router restart to session", delay);
    timing!(delay < RECONNECT_BOUND, "the session returned after {delay:?}");
    Ok(())
}
