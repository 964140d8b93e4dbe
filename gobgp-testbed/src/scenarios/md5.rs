//! Scenario 7, TCP-MD5: right, wrong and missing passwords, against four routers at once.

use std::net::IpAddr;
use std::rc::Rc;

use anyhow::{Context, Result, ensure};

use super::TIMEOUT;
use super::expect::{NetworkChange, SessionWatch, expect_not_logged, wait_equal};
use crate::events::field;
use crate::lab::{node_address, node_address6};
use crate::parts::router::{Neighbor, Router, RouterConfig, RouterKind};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::site::Site;
use crate::wait;

const PASSWORD: &str = "correct-horse";
const WRONG_PASSWORD: &str = "battery-staple";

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

/// Configures a password for nodes 1 to 3 over IPv4 and for node 2 over IPv6. Node 1 has none over IPv6.
fn router_config(kind: RouterKind) -> RouterConfig {
    let neighbor =
        |password: Option<&str>, address| Neighbor { password: password.map(str::to_owned), ..Neighbor::new(address) };
    let neighbors = vec![
        neighbor(Some(PASSWORD), node_address(1)),
        neighbor(Some(PASSWORD), node_address(2)),
        neighbor(Some(PASSWORD), node_address(3)),
        neighbor(None, node_address6(1)),
        neighbor(Some(PASSWORD), node_address6(2)),
    ];
    RouterConfig { neighbors, ..RouterConfig::new(kind) }
}

/// Configures all four routers as peers, with `ipv4_password` and `ipv6_password` as the passwords for each family.
fn spec(site: &Site, number: u8, ipv4_password: &str, ipv6_password: Option<&str>) -> VipcastSpec {
    let mut spec = site.spec(number, &[]);
    for kind in RouterKind::ALL {
        spec = spec.md5_peer(kind.address(), kind.asn(), ipv4_password);
        if let Some(password) = ipv6_password {
            spec = spec.md5_peer(kind.address6(), kind.asn(), password);
        }
    }

    spec
}

fn start(site: &mut Site, number: u8, ipv4_password: &str, ipv6_password: Option<&str>) -> Result<Rc<Process>> {
    let spec = spec(site, number, ipv4_password, ipv6_password);
    site.vipcast(number, &spec)
}

/// n1 has the right password over IPv4, and one over IPv6 where the routers have none. n2 has a wrong one over IPv4 and
/// the right one over IPv6. n3 has none.
pub(super) fn passwords(site: &mut Site) -> Result<()> {
    let mut routers = Vec::new();
    for kind in RouterKind::ALL {
        routers.push(site.router(kind, router_config(kind))?);
    }

    let n1 = start(site, 1, PASSWORD, Some(PASSWORD))?;
    let n2 = start(site, 2, WRONG_PASSWORD, Some(PASSWORD))?;
    let n3 = start(site, 3, "", None)?;
    for router in &routers {
        router.wait_established(node_address(1), TIMEOUT)?;
        router.wait_established(node_address6(2), TIMEOUT)?;
    }

    for kind in RouterKind::ALL {
        // Each kind of misconfiguration has its own diagnosis.
        let local_only = SessionWatch::from_start(&n1, kind.address6());
        let mismatch = SessionWatch::from_start(&n2, kind.address());
        let router_only = SessionWatch::from_start(&n3, kind.address());
        expect_reason("set only in vipcast", kind, &local_only, PEER_HAS_NO_PASSWORD)?;
        expect_reason("mismatch", kind, &mismatch, PASSWORD_MISMATCH)?;
        expect_reason("set only on the router", kind, &router_only, NO_LOCAL_PASSWORD)?;
    }

    for router in &routers {
        expect_only_matching_sessions(router)?;
    }

    // None of the misconfigured sessions was ever up.
    for kind in RouterKind::ALL {
        SessionWatch::from_start(&n1, kind.address6()).never_up()?;
        SessionWatch::from_start(&n2, kind.address()).never_up()?;
        SessionWatch::from_start(&n3, kind.address()).never_up()?;
    }

    expect_passwords_not_logged(&[&n1, &n2, &n3])
}

fn expect_reason(case: &str, kind: RouterKind, session: &SessionWatch<'_>, expected: &str) -> Result<()> {
    let reason = session.wait_failure()?;
    ensure!(reason == expected, "password {case}, {kind}: {reason:?}");
    Ok(())
}

/// Node 1 must be established over IPv4, node 2 over IPv6, and node 3 not at all.
fn expect_only_matching_sessions(router: &Router) -> Result<()> {
    wait_equal(router, &[1, 2])?;
    let established = router.sessions()?.into_iter().filter(|session| session.established);
    let mut up: Vec<IpAddr> = established.map(|session| session.peer).collect();
    up.sort();
    ensure!(up == [node_address(1), node_address6(2)], "{} has sessions with {up:?}", router.kind());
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
    let mut spec = site.spec(1, &[]);
    for kind in kinds {
        site.router_host(kind)?;
        spec = spec.md5_peer(kind.address(), kind.asn(), PASSWORD);
    }

    let vipcast = site.vipcast(1, &spec)?;
    for kind in kinds {
        expect_reason("with a closed port", kind, &SessionWatch::from_start(&vipcast, kind.address()), PORT_CLOSED)?;
    }

    expect_unsigned_resets_reported(site, &vipcast, RouterKind::Gobgpd)?;

    // Once the routers start, the sessions come up with the password.
    let neighbors = vec![Neighbor { password: Some(PASSWORD.to_owned()), ..Neighbor::new(node_address(1)) }];
    for kind in kinds {
        let router = site.router(kind, RouterConfig { neighbors: neighbors.clone(), ..RouterConfig::new(kind) })?;
        router.wait_established(node_address(1), TIMEOUT)?;
    }

    expect_passwords_not_logged(&[&vipcast])
}

/// While a firewall on the router's host resets connections, the log gives the number of unsigned segments.
fn expect_unsigned_resets_reported(site: &mut Site, vipcast: &Process, kind: RouterKind) -> Result<()> {
    let session = SessionWatch::new(vipcast, kind.address());
    let reject = "chain input { type filter hook input priority 0; tcp dport 179 reject with tcp reset; }";
    let host = site.router_host(kind)?;
    let _firewall = NetworkChange::table(&host, reject)?;

    wait::until("the log to report unsigned resets", TIMEOUT, || {
        let logged = session.changes().iter().find_map(|line| diagnosis(line)).context("nothing was logged")?;
        // The diagnosis starts with the number of segments.
        let suffix = logged.trim_start_matches(|c: char| c.is_ascii_digit());
        let has_count = suffix.len() < logged.len();
        ensure!(has_count && suffix == UNSIGNED_RESETS, "got {logged:?}");
        Ok(())
    })
}

/// The MD5 diagnosis in the reason of a log line.
fn diagnosis(line: &str) -> Option<String> {
    let reason = field(line, "reason")?;
    let (_, diagnosis) = reason.split_once("; MD5: ")?;
    Some(diagnosis.to_owned())
}
