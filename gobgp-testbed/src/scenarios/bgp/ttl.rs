//! Scenario 27: ttl-security (GTSM, RFC 5082): on both sides, on one, and with more hops than it allows.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::events::field;
use crate::expect::{SessionWatch, external, wait_paths};
use crate::lab::{Net, node_address, node_address6};
use crate::parts::router::{Neighbor, RouterConfig, RouterKind};
use crate::parts::vipcast::VipcastSpec;
use crate::site::{PREFIX, Site};
use crate::wait::{self, TIMEOUT};

/// Covers the 10 s timeout for an unacknowledged OPEN, or for a TCP keepalive if the router acknowledged the OPEN
/// before setting its TTL, plus a margin.
const DETECTION_BOUND: Duration = Duration::from_secs(40);
/// The diagnosis, with numbers masked, when only vipcast uses GTSM. The handshake succeeds because the routers'
/// listeners use TTL 255 for their other peers.
const PEER_WITHOUT_GTSM: &str = "timed out waiting for a TCP acknowledgement; ttl-security is on: # segments with a \
     TTL below # were dropped: the peer does not use ttl-security, or is not directly connected, or its port is closed \
     (a reset has the default TTL)";
/// The diagnosis when the peer uses GTSM but exceeds the hop limit.
const TOO_FAR: &str = "connection timed out after # s; ttl-security is on: # segments with a TTL below # were dropped: \
     the peer does not use ttl-security, or is not directly connected, or its port is closed (a reset has the default \
     TTL); the peer is not directly connected, so it is more than # hop away";

// The hop limits for a directly connected peer, and for one behind a router.
const ONE_HOP: u8 = 1;
const TWO_HOPS: u8 = 2;

fn gtsm_neighbor(address: IpAddr, hops: u8) -> Neighbor {
    Neighbor { ttl_security: Some(hops), ..Neighbor::new(address) }
}

fn with_ttl_security(spec: VipcastSpec, hops: u8) -> VipcastSpec {
    spec.flag("bgpPeerOptions", format!("*;ttl-security={hops}"))
}

/// gobgpd's listener always answers with hop limit 64 over IPv6.
fn supports_gtsm_over_ipv6(kind: RouterKind) -> bool {
    kind != RouterKind::Gobgpd
}

/// Waits for a failed attempt and returns its reason, with each number replaced by `#`. This can take longer than
/// [`SessionWatch::wait_failure`] allows.
fn wait_diagnosis(session: &SessionWatch<'_>) -> Result<String> {
    let text = wait::until("an attempt to fail", DETECTION_BOUND, || {
        let failure = session.changes().into_iter().find(|line| line.contains("to=Idle"));
        let line = failure.context("no attempt has failed")?;
        field(&line, "reason").context(line)
    })?;

    let tokens: Vec<&str> = text.split(' ').map(mask_number).collect();
    Ok(tokens.join(" "))
}

fn mask_number(token: &str) -> &str {
    let is_number = token.bytes().all(|byte| byte.is_ascii_digit());
    if is_number { "#" } else { token }
}

/// Node 1 and the routers use GTSM over IPv4 and IPv6. For node 2, only vipcast does. The router-only case is not
/// tested, because rejecting it is up to the router, and BIRD checks only after accepting the connection.
pub(super) fn on_both_sides(site: &mut Site) -> Result<()> {
    let ipv6 = node_address6(1);
    let neighbors =
        vec![gtsm_neighbor(node_address(1), ONE_HOP), gtsm_neighbor(ipv6, ONE_HOP), Neighbor::new(node_address(2))];
    let mut routers = Vec::new();
    for kind in RouterKind::ALL {
        routers.push(site.router(kind, RouterConfig { neighbors: neighbors.clone(), ..RouterConfig::new(kind) })?);
    }

    let peers: Vec<_> = routers.iter().map(AsRef::as_ref).collect();
    let mut n1_spec = with_ttl_security(site.spec(1, &peers), ONE_HOP);
    for kind in RouterKind::ALL.into_iter().filter(|kind| supports_gtsm_over_ipv6(*kind)) {
        n1_spec = n1_spec.plain_peer(kind.address6(), kind.asn());
    }

    site.vipcast(1, &n1_spec)?;
    let n2 = site.vipcast(2, &with_ttl_security(site.spec(2, &peers), ONE_HOP))?;
    for router in &routers {
        router.wait_established(node_address(1), TIMEOUT)?;
        if supports_gtsm_over_ipv6(router.kind()) {
            router.wait_established(ipv6, TIMEOUT)?;
        }

        let one_sided = SessionWatch::from_start(&n2, router.kind().address());
        let diagnosis = wait_diagnosis(&one_sided)?;
        ensure!(diagnosis == PEER_WITHOUT_GTSM, "GTSM only in vipcast, not in {}: {diagnosis:?}", router.kind());
        one_sided.never_up()?;
    }
    Ok(())
}

/// A peer two hops away fails with a limit of one hop and connects with a limit of two.
pub(super) fn hops(site: &mut Site) -> Result<()> {
    let (_middle, far_router) = site.lab.far_host()?;
    let address = IpAddr::V4(Net::Far.v4(1));
    for kind in [RouterKind::Frr, RouterKind::Bird] {
        let neighbors = vec![gtsm_neighbor(node_address(1), TWO_HOPS)];
        let router = site.router_on(&far_router, kind, RouterConfig { neighbors, ..RouterConfig::new(kind) })?;

        let spec = site.spec(1, &[]).plain_peer(address, kind.asn());
        let one_hop = site.vipcast(1, &with_ttl_security(spec.clone(), ONE_HOP))?;
        let session = SessionWatch::from_start(&one_hop, address);
        let diagnosis = wait_diagnosis(&session)?;
        ensure!(diagnosis == TOO_FAR, "{kind}: {diagnosis:?}");
        session.never_up()?;
        one_hop.terminate(TIMEOUT)?;

        let two_hops = site.vipcast(1, &with_ttl_security(spec, TWO_HOPS))?;
        wait_paths(&router, PREFIX, &[external(node_address(1), None)])?;
        two_hops.terminate(TIMEOUT)?;
        router.stop()?;
    }
    Ok(())
}
