//! vipcast beside other BGP speakers that peer with the same routers from the node's address. A router keeps one
//! session per address, so vipcast must yield instead of displacing the other speaker.

use std::net::{IpAddr, SocketAddr, TcpStream};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::NODE;
use crate::clock;
use crate::events::event;
use crate::expect::{NetworkChange, SessionWatch, peer_name, print_timing};
use crate::host::Host;
use crate::json::Lookup as _;
use crate::lab::{NODE_AS, Net, node_address};
use crate::outcome::timing;
use crate::parts::router::{BGP_PORT, Neighbor, Router, RouterConfig, RouterKind};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::site::{PREFIX, Site};
use crate::support::bfd::{FAST, SINGLE_HOP_PORT, direct_peer};
use crate::support::control::Control;
use crate::support::preflight::{Verdict, inspect};
use crate::wait::{self, TIMEOUT};

const KINDS: [RouterKind; 2] = [RouterKind::Frr, RouterKind::Bird];
/// The route that the CNI advertises.
const POD_PREFIX: &str = "10.244.1.0/24";
/// The host number of the node's second address.
const SECOND_HOST: u8 = 111;
/// Long enough for several connection attempts, and for a new session to start watching for other speakers.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// The interval at which a blocked session checks again, and time for the handshake on a busy machine.
const MAX_TAKEOVER_DELAY: Duration = Duration::from_secs(2);
/// The logged reasons for yielding: while the other speaker has a session, and while vipcast waits for it to return.
const OTHER_CONNECTED: &str = "another BGP speaker on this node is connected";
const OTHER_AWAITED: &str = "waiting for another BGP speaker";
/// The flag that every report of a conflict must suggest.
const REMEDY: &str = "--sourceIP";

/// FRR and BIRD, which accept both of the node's addresses, and the flags with which vipcast peers with them.
struct Fixture {
    node: Host,
    routers: Vec<Rc<Router>>,
    spec: VipcastSpec,
}

impl Fixture {
    fn new(site: &mut Site) -> Result<Self> {
        let neighbors = [node_address(NODE), Net::Data.v4(SECOND_HOST).into()].map(Neighbor::new).to_vec();
        let mut spec = site.spec(NODE, &[]);
        let mut routers = Vec::new();
        for kind in KINDS {
            routers.push(site.router(kind, RouterConfig { neighbors: neighbors.clone(), ..RouterConfig::new(kind) })?);
            spec = spec.peer_text(direct_peer(kind.address(), kind.asn(), FAST));
        }
        Ok(Self { node: site.node(NODE)?.clone(), routers, spec })
    }

    fn wait_route(&self, prefix: &str, next_hop: IpAddr) -> Result<()> {
        self.routers.iter().try_for_each(|router| router.wait_best(prefix, next_hop, TIMEOUT).map(drop))
    }

    /// Returns one string per router that changes whenever its session with the node's address does.
    fn session_markers(&self) -> Result<Vec<String>> {
        self.routers.iter().map(|router| router.session_marker(node_address(NODE))).collect()
    }

    /// Fails unless `vipcast check` has this verdict for each router, with a text that starts with `prefix`.
    fn expect_findings(&self, spec: &VipcastSpec, verdict: Verdict, prefix: &str) -> Result<()> {
        let findings = inspect(&self.node, spec)?.checks;
        for kind in KINDS {
            let finding = findings.get(&format!("peer {}", peer_name(kind.address()))).context("a peer is missing")?;
            let is_expected = finding.verdict == verdict && finding.text.starts_with(prefix);
            ensure!(is_expected, "unexpected finding for {kind}: {finding:?}");
        }
        Ok(())
    }
}

/// Waits until vipcast reports another speaker for each router, with this reason and the remedy.
fn wait_conflict(vipcast: &Process, mark: u64, reason: &str) -> Result<()> {
    for kind in KINDS {
        let conflict = event("bgp_speaker_conflict").field("peer", peer_name(kind.address()));
        vipcast.wait_log_since(mark, &conflict.field_has("reason", reason).mentions(REMEDY), TIMEOUT)?;
    }
    Ok(())
}

/// BIRD as Calico runs it: it listens on port 179, connects as well, and offers Graceful Restart.
fn cni_config() -> RouterConfig {
    let text = format!(
        "log stderr all;\nrouter id {};\nprotocol device {{}}\n\
         protocol static {{ ipv4; route {POD_PREFIX} blackhole; }}\n{}",
        node_address(NODE),
        KINDS.map(cni_session).concat()
    );
    RouterConfig { text: Some(text), ..RouterConfig::new(RouterKind::Bird) }
}

fn cni_session(kind: RouterKind) -> String {
    format!(
        "protocol bgp {kind}_router {{ local as {NODE_AS}; neighbor {} as {}; graceful restart on;\n\
         connect delay time 1; connect retry time 1; error wait time 1, 2; ipv4 {{ import none; export all; }}; }}\n",
        kind.address(),
        kind.asn()
    )
}

/// While the routers do not answer, the probes of `vipcast check` stay open beside the daemon's own attempts.
pub(crate) fn beside_a_check(site: &mut Site) -> Result<()> {
    let fixture = Fixture::new(site)?;
    let silence = NetworkChange::input_filter(&fixture.node, "tcp sport 179 drop")?;
    let vipcast = site.vipcast(NODE, &fixture.spec)?;
    // Together they outlast several attempts of the daemon.
    for _ in 0..4 {
        inspect(&fixture.node, &fixture.spec)?;
    }
    silence.revert()?;
    fixture.wait_route(PREFIX, node_address(NODE))?;
    let log = vipcast.output();
    ensure!(!log.contains("bgp_speaker_conflict"), "the daemon has blamed another speaker:\n{log}");
    Ok(())
}

/// The CNI is there first, restarts, is removed, and then starts after vipcast.
pub(crate) fn beside_a_cni(site: &mut Site) -> Result<()> {
    let fixture = Fixture::new(site)?;
    let node_ip = node_address(NODE);
    let cni = site.router_on(&fixture.node, RouterKind::Bird, cni_config())?;
    fixture.wait_route(POD_PREFIX, node_ip)?;
    let markers_before = fixture.session_markers()?;
    fixture.expect_findings(&fixture.spec, Verdict::Wrong, "already has a session with bird on this host")?;
    expect_second_address_works(&fixture)?;

    // The CNI is connected first.
    let started = clock::now();
    let vipcast = site.vipcast(NODE, &fixture.spec)?;
    let watches = KINDS.map(|kind| SessionWatch::from_start(&vipcast, kind.address()));
    wait_conflict(&vipcast, vipcast.start_offset(), OTHER_CONNECTED)?;
    wait::holds("the CNI's sessions", SETTLE_TIME, || {
        let markers = fixture.session_markers()?;
        ensure!(markers == markers_before, "{markers:?}, before {markers_before:?}");
        Ok(())
    })?;
    let status = Control::of(&fixture.node).status(started)?;
    let error = status.text_at("/peers/0/last_error");
    ensure!(error.contains(REMEDY), "the status is {status:#}");

    // The CNI restarts. vipcast waits for it instead of taking the sessions.
    let mark = vipcast.log().mark();
    cni.kill();
    wait_conflict(&vipcast, mark, OTHER_AWAITED)?;
    cni.restart()?;
    wait_conflict(&vipcast, mark, OTHER_CONNECTED)?;
    fixture.wait_route(POD_PREFIX, node_ip)?;
    for watch in &watches {
        watch.never_up()?;
    }

    // The CNI is removed, and vipcast connects.
    cni.stop()?;
    let stopped = clock::now();
    fixture.wait_route(PREFIX, node_ip)?;
    print_timing("CNI stopped to vipcast's route", clock::since(stopped));

    // The CNI starts after vipcast, whose new sessions watch for other speakers only after a delay.
    std::thread::sleep(SETTLE_TIME);
    let mark = vipcast.log().mark();
    let started = clock::now();
    cni.restart()?;
    fixture.wait_route(POD_PREFIX, node_ip)?;
    print_timing("CNI started after vipcast to its route", clock::since(started));
    wait_conflict(&vipcast, mark, OTHER_CONNECTED)?;

    // The CNI may need the BFD port too.
    wait::until("vipcast to release the BFD port", TIMEOUT, || {
        let sockets = fixture.node.exec("ss", &["-Huln", "sport", "=", &format!(":{SINGLE_HOP_PORT}")])?;
        ensure!(sockets.is_empty(), "the port is bound: {sockets}");
        Ok(())
    })?;
    vipcast.terminate(TIMEOUT)
}

/// The documented remedy passes `check` and works.
fn expect_second_address_works(fixture: &Fixture) -> Result<()> {
    let second = IpAddr::from(Net::Data.v4(SECOND_HOST));
    let _added = NetworkChange::address(&fixture.node, &format!("{second}/24"), Net::Data.device())?;
    let spec = fixture.spec.clone().flag("sourceIP", second);
    fixture.expect_findings(&spec, Verdict::Good, &format!("is reachable from {second}"))?;
    let vipcast = spec.start_as("second", &fixture.node)?;
    fixture.wait_route(PREFIX, second)?;
    vipcast.terminate(TIMEOUT)
}

/// A second process waits for the first, and connects promptly after it exits. Neither it nor a port probe makes the
/// first yield.
pub(crate) fn beside_a_predecessor(site: &mut Site) -> Result<()> {
    let fixture = Fixture::new(site)?;
    let node_ip = node_address(NODE);
    let first = site.vipcast(NODE, &fixture.spec)?;
    fixture.wait_route(PREFIX, node_ip)?;

    // Let the first process start watching for other speakers, so that it could yield by mistake.
    std::thread::sleep(SETTLE_TIME);
    let watches = KINDS.map(|kind| SessionWatch::new(&first, kind.address()));

    // Probe each router's port, then start a second process.
    for kind in KINDS {
        let router_port = SocketAddr::new(kind.address(), BGP_PORT);
        let connection = fixture.node.in_namespace(|| Ok(TcpStream::connect(router_port)?))?;
        drop(connection);
    }
    let second = fixture.spec.start_as("second", &fixture.node)?;
    wait_conflict(&second, second.start_offset(), OTHER_CONNECTED)?;
    wait::holds("the first process's sessions", SETTLE_TIME, || {
        watches.iter().try_for_each(SessionWatch::expect_unchanged)
    })?;

    // The second process takes over.
    first.terminate(TIMEOUT)?;
    let terminated = clock::now();
    for kind in KINDS {
        SessionWatch::from_start(&second, kind.address()).wait_change(&["to=Established"])?;
    }
    let delay = clock::since(terminated);
    print_timing("first process gone to the second's sessions", delay);
    timing!(delay < MAX_TAKEOVER_DELAY, "the sessions came up after {delay:?}");
    second.terminate(TIMEOUT)
}
