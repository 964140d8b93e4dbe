//! The scripted BGP speaker that peers with vipcast, and the steps of an ordinary session.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context, Result, ensure};

use super::codes::{AFI_IPV4, CAPABILITIES_PARAMETER, SAFI_UNICAST};
use crate::lab::{Net, VIP, VIP6};
use crate::parts::scripted::{Listener, Session, TIMEOUT, wire};
use crate::parts::vipcast::VipcastSpec;
use crate::site::Site;

/// The node that runs vipcast.
pub(crate) const NODE: u8 = 1;

/// The scripted speaker's number on the data network.
pub(crate) const SPEAKER_HOST: u8 = 20;

/// The scripted speaker's AS.
pub(crate) const AS: u16 = 65020;

/// vipcast's AS, in the two-octet form of an OPEN.
pub(super) const VIPCAST_AS: u16 = 65000;

/// The scripted speaker's BGP Identifier.
pub(super) const ID: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 20);

/// vipcast's BGP Identifier.
pub(super) const VIPCAST_ID: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 11);

/// The hold time that both the scripted speaker and vipcast offer.
pub(crate) const HOLD: u16 = 9;

/// The port of the first scripted peer. Further peers use consecutive ports.
pub(crate) const FIRST_PORT: u16 = 2000;

/// The listening sockets of the scripted speaker, one for each peer.
pub(crate) struct ConformanceFixture {
    pub(crate) listeners: Vec<Listener>,
}

impl ConformanceFixture {
    /// Listens on `ports` consecutive ports from [`FIRST_PORT`].
    pub(crate) fn new(site: &mut Site, ports: usize) -> Result<Self> {
        let host = site.host("scripted", SPEAKER_HOST)?;
        let open = |port| Listener::open(&host, SocketAddr::from((Net::Data.v4(SPEAKER_HOST), port)));
        let listeners = (FIRST_PORT..).take(ports).map(open).collect::<Result<_>>()?;
        Ok(Self { listeners })
    }
}

/// A configuration with both VIPs, debug logging and no peers.
pub(super) fn spec(site: &Site) -> VipcastSpec {
    site.spec(NODE, &[]).flag("address", format!("{VIP},{VIP6}")).switch("log=-4")
}

/// Like [`spec`], with `count` external peers on consecutive ports of the scripted speaker.
pub(crate) fn spec_with_peers(site: &Site, count: usize) -> VipcastSpec {
    let mut spec = spec(site);
    for port in (FIRST_PORT..).take(count) {
        spec = spec.peer_text(peer(AS.into(), port));
    }
    spec
}

/// The `--bgppeers` entry for one port of the scripted speaker.
pub(crate) fn peer(asn: u32, port: u16) -> String {
    // The fields are address, AS, password, multihop and port.
    format!("{}:{asn}::false:{port}", Net::Data.v4(SPEAKER_HOST))
}

/// An OPEN that vipcast accepts.
pub(crate) fn good_open(asn: u16) -> Vec<u8> {
    open_with(asn, HOLD, &wire::capabilities(asn.into()))
}

/// An OPEN from [`AS`] with the usual capabilities and this hold time.
pub(crate) fn open_with_hold_time(seconds: u16) -> Vec<u8> {
    open_with(AS, seconds, &wire::capabilities(AS.into()))
}

/// An OPEN with the usual capabilities and this BGP Identifier.
pub(super) fn open_with_identifier(asn: u16, id: Ipv4Addr) -> Vec<u8> {
    wire::open(asn, HOLD, id, &wire::parameter(CAPABILITIES_PARAMETER, &wire::capabilities(asn.into())))
}

/// An OPEN with these capabilities in one parameter.
pub(crate) fn open_with(asn: u16, hold: u16, capabilities: &[u8]) -> Vec<u8> {
    wire::open(asn, hold, ID, &wire::parameter(CAPABILITIES_PARAMETER, capabilities))
}

/// Reads until both VIPs and both End-of-RIB markers have arrived, and returns the bodies of the UPDATEs with routes.
///
/// The markers come first if the session is established before the addresses are bound.
pub(crate) fn read_routes(session: &mut Session) -> Result<Vec<Vec<u8>>> {
    /// IPv4 and IPv6 each have one route and one marker.
    const FAMILIES: usize = 2;
    let mut routes = Vec::new();
    let mut end_markers = 0;
    while routes.len() < FAMILIES || end_markers < FAMILIES {
        let message = session
            .message(TIMEOUT)
            .with_context(|| format!("after {end_markers} End-of-RIB markers and {routes:02x?}"))?;
        match message.bytes.as_slice() {
            wire::KEEPALIVE => {}
            wire::END_OF_RIB | wire::END_OF_RIB6 => end_markers += 1,
            _ => routes.push(message.body),
        }
    }
    Ok(routes)
}

/// Checks that the session is up and in sync: a ROUTE-REFRESH for IPv4 returns the first of `routes` (RFC 2918).
pub(crate) fn still_up(session: &mut Session, routes: &[Vec<u8>]) -> Result<()> {
    /// An UPDATE whose two length fields are zero.
    const END_OF_RIB_BODY: &[u8] = &[0; 4];
    session.send(&wire::route_refresh(AFI_IPV4, SAFI_UNICAST))?;

    // The reply has two UPDATEs: the route, and the IPv4 End-of-RIB marker.
    let mut received = Vec::new();
    while received.len() < 2 {
        let message = session.message(TIMEOUT).with_context(|| format!("after {received:02x?}"))?;
        if message.bytes != wire::KEEPALIVE {
            received.push(message.body);
        }
    }

    let route = routes.first().context("no route was received")?;
    ensure!(received == [route.as_slice(), END_OF_RIB_BODY], "the session is out of sync: {received:02x?}");
    Ok(())
}
