//! Scenario 7, TCP-MD5: right, wrong and missing passwords, against four routers at once.

use std::net::IpAddr;
use std::rc::Rc;

use anyhow::{Context, Result, ensure};

use crate::events::field;
use crate::expect::{NetworkChange, SessionWatch, expect_not_logged, wait_equal};
use crate::lab::{node_address, node_address6};
use crate::parts::machine;
use crate::parts::router::{BGP_PORT, Neighbor, Router, RouterConfig, RouterKind};
use crate::paths;
use crate::process::Process;
use crate::site::Site;
use crate::wait::{self, TIMEOUT};

const PASSWORD: &str = "correct-horse";
const WRONG_PASSWORD: &str = "battery-staple";
/// Turns TCP-MD5 off.
const NO_PASSWORD: &str = "";

/// The node that has the right password. Over IPv6, the routers have none for it.
const MATCHING_NODE: u8 = 1;
/// The node that has a wrong password over IPv4, and the right one over IPv6.
const MISMATCHED_NODE: u8 = 2;
/// The node that has no password, and no IPv6 peers.
const UNSIGNED_NODE: u8 = 3;

/// Diagnosis when the router has a different password.
const PASSWORD_MISMATCH: &str = "connection timed out after 5 s; MD5: no SYN was answered, signed or not: password \
     mismatch, or the peer is down or filtered";

/// Diagnosis when the router has no password.
const PEER_HAS_NO_PASSWORD: &str =
    "connection timed out after 5 s; MD5: only an unsigned SYN was answered: the peer has no password for this node";

/// Diagnosis when only the router has a password.
const NO_LOCAL_PASSWORD: &str =
    "connection timed out after 5 s; MD5: no password is configured: the peer requires one, or is down or filtered";

/// Diagnosis when nothing listens on the port.
const PORT_CLOSED: &str = "connection timed out after 5 s; MD5: an unsigned SYN was refused: the port is closed, or a \
     firewall rejects the connection";

/// Diagnosis, following a segment count, when a firewall resets connections to gobgpd and BIRD is also unreachable.
const UNSIGNED_RESETS: &str = " segments without a signature came from this peer or 10.77.0.2:179; an unsigned SYN was \
     refused: the port is closed, or a firewall rejects the connection";

/// The passwords with which a node peers with every router.
#[derive(Clone, Copy)]
struct NodePasswords {
    ipv4: &'static str,
    /// `None` if the node has no IPv6 peers.
    ipv6: Option<&'static str>,
}

/// A neighbor entry with the right password.
fn protected_neighbor(address: IpAddr) -> Neighbor {
    Neighbor { password: Some(PASSWORD.to_owned()), ..Neighbor::new(address) }
}

/// Configures a password for nodes 1 to 3 over IPv4 and for node 2 over IPv6. Node 1 has none over IPv6.
fn router_config(kind: RouterKind) -> RouterConfig {
    let neighbors = vec![
        protected_neighbor(node_address(MATCHING_NODE)),
        protected_neighbor(node_address(MISMATCHED_NODE)),
        protected_neighbor(node_address(UNSIGNED_NODE)),
        Neighbor::new(node_address6(MATCHING_NODE)),
        protected_neighbor(node_address6(MISMATCHED_NODE)),
    ];
    RouterConfig { neighbors, ..RouterConfig::new(kind) }
}

/// Starts a node that has all four routers as peers.
fn start_node(site: &mut Site, number: u8, passwords: NodePasswords) -> Result<Rc<Process>> {
    let mut spec = site.spec(number, &[]);
    for kind in RouterKind::ALL {
        spec = spec.md5_peer(kind.address(), kind.asn(), passwords.ipv4);
        if let Some(password) = passwords.ipv6 {
            spec = spec.md5_peer(kind.address6(), kind.asn(), password);
        }
    }
    site.vipcast(number, &spec)
}

/// Only the sessions with matching passwords come up, and the log explains why each of the others does not.
pub(super) fn passwords(site: &mut Site) -> Result<()> {
    let mut routers = Vec::new();
    for kind in RouterKind::ALL {
        routers.push(site.router(kind, router_config(kind))?);
    }

    let n1 = start_node(site, MATCHING_NODE, NodePasswords { ipv4: PASSWORD, ipv6: Some(PASSWORD) })?;
    let n2 = start_node(site, MISMATCHED_NODE, NodePasswords { ipv4: WRONG_PASSWORD, ipv6: Some(PASSWORD) })?;
    let n3 = start_node(site, UNSIGNED_NODE, NodePasswords { ipv4: NO_PASSWORD, ipv6: None })?;
    for router in &routers {
        router.wait_established(node_address(MATCHING_NODE), TIMEOUT)?;
        router.wait_established(node_address6(MISMATCHED_NODE), TIMEOUT)?;
    }

    // Each kind of misconfiguration has its own diagnosis.
    let mut failing_sessions = Vec::new();
    for kind in RouterKind::ALL {
        let local_only = SessionWatch::from_start(&n1, kind.address6());
        let mismatch = SessionWatch::from_start(&n2, kind.address());
        let router_only = SessionWatch::from_start(&n3, kind.address());
        expect_reason("set only in vipcast", kind, &local_only, PEER_HAS_NO_PASSWORD)?;
        expect_reason("mismatch", kind, &mismatch, PASSWORD_MISMATCH)?;
        expect_reason("set only on the router", kind, &router_only, NO_LOCAL_PASSWORD)?;
        failing_sessions.extend([local_only, mismatch, router_only]);
    }

    for router in &routers {
        expect_only_matching_sessions(router)?;
    }
    failing_sessions.iter().try_for_each(SessionWatch::never_up)?;
    expect_passwords_not_logged(&[&n1, &n2, &n3])
}

/// Waits for a failed attempt, and compares its reason. `case` and `kind` only label the error.
fn expect_reason(case: &str, kind: RouterKind, session: &SessionWatch<'_>, expected: &str) -> Result<()> {
    let reason = session.wait_failure()?;
    ensure!(reason == expected, "password {case}, {kind}: {reason:?}");
    Ok(())
}

/// Node 1 must be established over IPv4, node 2 over IPv6, and node 3 not at all.
fn expect_only_matching_sessions(router: &Router) -> Result<()> {
    wait_equal(router, &[MATCHING_NODE, MISMATCHED_NODE])?;
    let mut sessions = router.sessions()?;
    sessions.retain(|session| session.established);
    let mut peers: Vec<IpAddr> = sessions.iter().map(|session| session.peer).collect();
    peers.sort();
    let expected_peers = [node_address(MATCHING_NODE), node_address6(MISMATCHED_NODE)];
    ensure!(peers == expected_peers, "{} has sessions with {peers:?}", router.kind());
    Ok(())
}

fn expect_passwords_not_logged(vipcasts: &[&Process]) -> Result<()> {
    for vipcast in vipcasts {
        expect_not_logged(vipcast, &[PASSWORD, WRONG_PASSWORD])?;
    }
    Ok(())
}

/// The log reports a firewall's unsigned resets. Linux does not answer a signed SYN to a closed port.
pub(super) fn closed_port(site: &mut Site) -> Result<()> {
    let kinds = [RouterKind::Gobgpd, RouterKind::Bird];
    let mut spec = site.spec(MATCHING_NODE, &[]);
    for kind in kinds {
        // The host exists, but its router does not run yet.
        site.router_host(kind)?;
        spec = spec.md5_peer(kind.address(), kind.asn(), PASSWORD);
    }

    let vipcast = site.vipcast(MATCHING_NODE, &spec)?;
    for kind in kinds {
        expect_reason("with a closed port", kind, &SessionWatch::from_start(&vipcast, kind.address()), PORT_CLOSED)?;
    }

    expect_unsigned_resets_reported(site, &vipcast, RouterKind::Gobgpd)?;

    // Once the routers start, the sessions come up with the password.
    let neighbors = vec![protected_neighbor(node_address(MATCHING_NODE))];
    for kind in kinds {
        let router = site.router(kind, RouterConfig { neighbors: neighbors.clone(), ..RouterConfig::new(kind) })?;
        router.wait_established(node_address(MATCHING_NODE), TIMEOUT)?;
    }

    expect_passwords_not_logged(&[&vipcast])
}

/// While a firewall on the router's host resets connections, the log gives the number of unsigned segments.
fn expect_unsigned_resets_reported(site: &mut Site, vipcast: &Process, kind: RouterKind) -> Result<()> {
    let session = SessionWatch::new(vipcast, kind.address());
    let host = site.router_host(kind)?;
    let _firewall = NetworkChange::input_filter(&host, &format!("tcp dport {BGP_PORT} reject with tcp reset"))?;

    wait::until("the log to report unsigned resets", TIMEOUT, || {
        let message = session.changes().iter().find_map(|line| diagnosis(line)).context("nothing was logged")?;
        // The diagnosis starts with the number of segments.
        let suffix = message.trim_start_matches(|c: char| c.is_ascii_digit());
        let has_count = suffix.len() < message.len();
        ensure!(has_count && suffix == UNSIGNED_RESETS, "got {message:?}");
        Ok(())
    })
}

/// The MD5 diagnosis in the reason of a log line.
fn diagnosis(line: &str) -> Option<String> {
    let reason = field(line, "reason")?;
    let (_, diagnosis) = reason.split_once("; MD5: ")?;
    Some(diagnosis.to_owned())
}

/// Prints what `check` and the daemon say about a peer with a password. The key is rejected before any packet is sent,
/// so the peer's address needs no router.
const FIPS_SCRIPT: &str = r#"
ip link set lo up
ip link add lan up type veth peer name router
ip link set router up
ip address add 192.168.50.11/24 dev lan
export control_socket=/run/vipcast.sock
echo "seen: $($PROGRAM $CHECK_ARGS --json | grep -m 1 -o '[^"]*the kernel rejected[^"]*')"
$PROGRAM $ARGS >/run/log 2>&1
echo "seen: exit code $?, $(grep -m 1 -o 'FIPS mode forbids MD5' /run/log)"
"#;

/// A kernel in FIPS mode has TCP-MD5 built in, but refuses the key. vipcast does not start without it.
pub(super) fn fips(site: &mut Site) -> Result<()> {
    let spec = site.spec(1, &[]).md5_peer([192, 168, 50, 1].into(), 65001, PASSWORD);
    let script = FIPS_SCRIPT.replace("$ARGS", &spec.args().join(" "));
    let script = script.replace("$CHECK_ARGS", &spec.check().args().join(" "));
    let script = script.replace("$PROGRAM", &paths::vipcast()?.display().to_string());
    let machine = machine::run_with_parameters(site.node(1)?, "fips=1", &script)?;

    let expected = [
        "the kernel rejected the TCP-MD5 key for peer 192.168.50.1:179 (Operation not supported (os error 95)), so the \
         session stays down; FIPS mode forbids MD5, so remove the password here and on the router, or boot without \
         fips=1",
        "exit code 1, FIPS mode forbids MD5",
    ];
    machine::expect_output(&machine, &expected)
}
