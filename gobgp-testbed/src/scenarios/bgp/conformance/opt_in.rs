//! Conformance of opt-in features: incoming connections and required address families.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use anyhow::{Context, Result, ensure};

use super::case::{Case, SessionState, run_cases, run_with};
use super::codes::{EVPN, FOUR_OCTET_AS, IPV4_UNICAST, IPV6_UNICAST, MULTIPROTOCOL};
use super::errors::{COLLISION, ErrorCode, REJECTED, UNSUPPORTED_CAPABILITY};
use super::open::confirmed;
use super::speaker::{
    AS, ConformanceFixture, FIRST_PORT, HOLD, NODE, SPEAKER_HOST, VIPCAST_ID, good_open, open_with,
    open_with_identifier, read_routes, spec_with_peers,
};
use crate::expect::NetworkChange;
use crate::host::Host;
use crate::lab::Net;
use crate::parts::router::BGP_PORT;
use crate::parts::scripted::wire::{KEEPALIVE, capability};
use crate::parts::scripted::{End, Session, TIMEOUT};
use crate::site::Site;
use crate::wait;

/// An address that is not a configured peer. No other host uses it, so no node has a stale neighbor entry for it.
const UNKNOWN_PEER: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 62);
/// The BGP Identifiers just below and just above [`VIPCAST_ID`].
const LOWER_ID: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 10);
const HIGHER_ID: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 12);

/// Connects to vipcast's BGP port.
fn dial(host: &Host, from: Ipv4Addr) -> Result<Session> {
    wait::until("vipcast to listen", TIMEOUT, || Session::dial(host, SocketAddr::from((from, 0)), listen_address()))
}

/// Checks that the session ends with the NOTIFICATION `error`, ignoring KEEPALIVEs.
fn expect_closed_with(session: &mut Session, error: ErrorCode) -> Result<()> {
    let (messages, end) = session.read_to_end(TIMEOUT)?;
    let received: Vec<_> =
        messages.into_iter().map(|message| message.bytes).filter(|bytes| bytes != KEEPALIVE).collect();
    ensure!(received == [error.notification(&[])] && end == End::Closed, "{received:02x?}, then {end:?}");
    Ok(())
}

/// The side that initiated a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Initiator {
    Vipcast,
    Peer,
}

/// Each side opens a connection. The BGP Identifiers decide which one survives, regardless of the order of the OPENs.
pub(crate) fn collision(site: &mut Site) -> Result<()> {
    // The connection from the side with the higher Identifier survives (RFC 4271 §6.8).
    let cases = [(LOWER_ID, Initiator::Vipcast), (HIGHER_ID, Initiator::Peer)];
    for (id, survivor) in cases {
        for first in [Initiator::Vipcast, Initiator::Peer] {
            collide(site, id, survivor, first)
                .with_context(|| format!("Identifier {id}, first OPEN on the connection from {first:?}"))?;
            site.reset()?;
        }
    }
    Ok(())
}

/// Causes a collision with a peer whose Identifier is `id`. The peer sends its OPEN on the `first` connection first.
fn collide(site: &mut Site, id: Ipv4Addr, survivor: Initiator, first: Initiator) -> Result<()> {
    const PEERS: usize = 1;
    let fixture = ConformanceFixture::new(site, PEERS)?;
    let host = site.host("scripted", SPEAKER_HOST)?;
    let options = format!("{}:{FIRST_PORT};connect=both", Net::Data.v4(SPEAKER_HOST));
    let spec = spec_with_peers(site, PEERS).flag("bgpPeerOptions", options);
    let _vipcast = site.vipcast(NODE, &spec)?;

    let mut outgoing = fixture.listeners.first().context("no listener")?.accept(TIMEOUT)?;
    outgoing.read_open()?;
    let mut incoming = dial(&host, Net::Data.v4(SPEAKER_HOST))?;
    incoming.read_open()?;

    let order = match first {
        Initiator::Vipcast => [&mut outgoing, &mut incoming],
        Initiator::Peer => [&mut incoming, &mut outgoing],
    };
    for session in order {
        // The first OPEN may already resolve the collision, in which case the second connection is closed.
        let _ = session.send(&open_with_identifier(AS, id));
    }

    let (winner, loser) = match survivor {
        Initiator::Vipcast => (&mut outgoing, &mut incoming),
        Initiator::Peer => (&mut incoming, &mut outgoing),
    };
    expect_closed_with(loser, COLLISION).context("the connection that should be closed")?;
    winner.expect(KEEPALIVE).context("the connection that should stay")?;
    winner.send(KEEPALIVE)?;
    read_routes(winner)?;

    // An established session wins, even against the highest Identifier.
    let mut late_connection = dial(&host, Net::Data.v4(SPEAKER_HOST))?;
    // vipcast may close the connection before the OPEN is sent.
    let _ = late_connection.send(&open_with_identifier(AS, Ipv4Addr::BROADCAST));
    expect_closed_with(&mut late_connection, COLLISION).context("a third connection")?;

    // An unknown peer is rejected without receiving an OPEN.
    let _address = NetworkChange::address(&host, &format!("{UNKNOWN_PEER}/24"), Net::Data.device())?;
    expect_closed_with(&mut dial(&host, UNKNOWN_PEER)?, REJECTED).context("an unknown peer")
}

/// Only with `require-families`, a peer that lacks a family gets 2/7 with the missing capabilities.
pub(crate) fn required_capability(site: &mut Site) -> Result<()> {
    let ipv6 = capability(MULTIPROTOCOL, IPV6_UNICAST);
    let ipv4 = capability(MULTIPROTOCOL, IPV4_UNICAST);
    let evpn = capability(MULTIPROTOCOL, EVPN);
    let both = [ipv4.clone(), ipv6.clone()].concat();

    let cases = [
        lacks_family("IPv4 alone", &ipv4, &ipv6),
        lacks_family("IPv6 alone", &ipv6, &ipv4),
        lacks_family("no family, which implies IPv4", &[], &ipv6),
        lacks_family("others", &evpn, &both),
        confirmed("both", good_open(AS)),
    ];
    run_with(site, &cases, |spec| spec.flag("bgpPeerOptions", "*;require-families"))?;
    site.reset()?;

    // Without the option, one family is enough.
    let cases = [
        confirmed("not required: IPv4 alone", open_offering(&ipv4)),
        confirmed("not required: IPv6 alone", open_offering(&ipv6)),
    ];
    run_cases(site, &cases)
}

/// An OPEN with these multiprotocol capabilities and four-octet AS numbers.
fn open_offering(families: &[u8]) -> Vec<u8> {
    let four_octet_as = capability(FOUR_OCTET_AS, &u32::from(AS).to_be_bytes());
    open_with(AS, HOLD, &[families, four_octet_as.as_slice()].concat())
}

/// A peer that offers too few families. The NOTIFICATION must list the `missing` capabilities.
fn lacks_family(name: &'static str, offered: &[u8], missing: &[u8]) -> Case {
    Case::refused(name, SessionState::OpenSent, open_offering(offered), UNSUPPORTED_CAPABILITY, missing)
}

/// The address that vipcast listens on.
pub(crate) fn listen_address() -> SocketAddr {
    SocketAddr::new(IpAddr::V4(VIPCAST_ID), BGP_PORT)
}
