//! Conformance of the messages that vipcast originates.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::case::{Case, run_cases};
use super::codes::{AFI_IPV4, AFI_IPV6, AFI_L2VPN, SAFI_EVPN, SAFI_UNICAST, SAFI_VPN};
use super::errors::{BAD_LENGTH, SHUTDOWN};
use super::shape::check_shape;
use super::speaker::{
    AS, ConformanceFixture, FIRST_PORT, HOLD, ID, NODE, SPEAKER_HOST, VIPCAST_AS, good_open, peer, read_routes, spec,
    still_up,
};
use super::update::{self, stays_up};
use crate::events::event;
use crate::expect::{NetworkChange, counted_packets, print_timing};
use crate::host::Host;
use crate::lab::{NODE_AS, Net, VIP, VIP6};
use crate::outcome::timing;
use crate::parts::scripted::wire::{self, END_OF_RIB, END_OF_RIB6, KEEPALIVE, message, route_refresh};
use crate::parts::scripted::{End, Session, TIMEOUT};
use crate::process::Process;
use crate::site::Site;
use crate::{clock, wait};

/// An AS that does not fit into two octets.
const FOUR_OCTET_LOCAL_AS: u32 = 4_200_000_001;
/// Far below the 30 s that RFC 4271 §10 suggests as the minimum advertisement interval for eBGP.
const WITHDRAWAL_BOUND: Duration = Duration::from_secs(1);
/// 10.88.0.40/32 as encoded in an UPDATE.
const VIP_NLRI: &[u8] = &[32, 10, 88, 0, 40];

/// The UPDATE for an eBGP peer: ORIGIN IGP, `AS_PATH` 65000, `NEXT_HOP` 10.77.0.11, prefix 10.88.0.40/32.
const EBGP_UPDATE: &[u8] = b"\x00\x00\x00\x14\x40\x01\x01\x00\x40\x02\x06\x02\x01\x00\x00\xfd\xe8\
    \x40\x03\x04\x0a\x4d\x00\x0b\x20\x0a\x58\x00\x28";
/// The IPv6 UPDATE for an eBGP peer: `MP_REACH_NLRI` with next hop fd77::11 and prefix fd88::40/128, then ORIGIN IGP
/// and `AS_PATH` 65000.
const EBGP_UPDATE6: &[u8] = b"\x00\x00\x00\x36\x80\x0e\x26\x00\x02\x01\x10\xfd\x77\0\0\0\0\0\0\0\0\0\0\0\0\0\x11\x00\
    \x80\xfd\x88\0\0\0\0\0\0\0\0\0\0\0\0\0\x40\x40\x01\x01\x00\x40\x02\x06\x02\x01\x00\x00\xfd\xe8";
/// The UPDATE for an iBGP peer: an empty `AS_PATH`, and `LOCAL_PREF` 100.
const IBGP_UPDATE: &[u8] = b"\x00\x00\x00\x15\x40\x01\x01\x00\x40\x02\x00\x40\x03\x04\x0a\x4d\x00\x0b\
    \x40\x05\x04\x00\x00\x00\x64\x20\x0a\x58\x00\x28";
/// The IPv6 UPDATE for an iBGP peer.
const IBGP_UPDATE6: &[u8] = b"\x00\x00\x00\x37\x80\x0e\x26\x00\x02\x01\x10\xfd\x77\0\0\0\0\0\0\0\0\0\0\0\0\0\x11\x00\
    \x80\xfd\x88\0\0\0\0\0\0\0\0\0\0\0\0\0\x40\x40\x01\x01\x00\x40\x02\x00\x40\x05\x04\x00\x00\x00\x64";
/// From AS 4200000001 to a peer without four-octet AS numbers: `AS_TRANS`, and the real path in `AS4_PATH`.
const AS_TRANS_UPDATE: &[u8] =
    b"\x00\x00\x00\x1b\x40\x01\x01\x00\x40\x02\x04\x02\x01\x5b\xa0\x40\x03\x04\x0a\x4d\x00\x0b\
    \xc0\x11\x06\x02\x01\xfa\x56\xea\x01\x20\x0a\x58\x00\x28";

/// The complete messages that withdraw the IPv4 and the IPv6 VIP.
fn withdrawals() -> [Vec<u8>; 2] {
    // 10.88.0.40/32 in the withdrawn routes, and fd88::40/128 in an `MP_UNREACH_NLRI`.
    let ipv4 = b"\x00\x05\x20\x0a\x58\x00\x28\x00\x00";
    let ipv6 = b"\x00\x00\x00\x17\x80\x0f\x14\x00\x02\x01\x80\xfd\x88\0\0\0\0\0\0\0\0\0\0\0\0\0\x40";
    [message(wire::UPDATE, ipv4), message(wire::UPDATE, ipv6)]
}

/// Starts vipcast with one peer for each AS in `peers`, and waits for the VIPs. No OPEN has been answered yet.
fn start(site: &mut Site, peers: &[u32], local_as: u32) -> Result<(Rc<Process>, Vec<Session>)> {
    let fixture = ConformanceFixture::new(site, peers.len())?;
    let mut spec = spec(site);
    for (asn, port) in peers.iter().zip(FIRST_PORT..) {
        spec = spec.peer_text(peer(*asn, port));
    }
    let vipcast = site.vipcast(NODE, &spec.flag("localAS", local_as))?;
    let sessions = fixture.listeners.iter().map(|listener| listener.accept(TIMEOUT)).collect::<Result<_>>()?;

    let node = site.node(NODE)?;
    wait::until("the VIPs on lo", TIMEOUT, || {
        node.expect_bound("lo", VIP.into())?;
        node.expect_bound("lo", VIP6.into())
    })?;
    Ok((vipcast, sessions))
}

/// Compares the UPDATEs for eBGP, iBGP and two-octet peers byte by byte.
pub(crate) fn attributes(site: &mut Site) -> Result<()> {
    let (_vipcast, mut sessions) = start(site, &[AS.into(), NODE_AS], NODE_AS)?;
    let [external, internal] = sessions.as_mut_slice() else { bail!("two sessions are needed") };
    expect_routes(external, AS, [EBGP_UPDATE, EBGP_UPDATE6])?;
    expect_routes(internal, VIPCAST_AS, [IBGP_UPDATE, IBGP_UPDATE6])?;
    site.reset()?;

    // A peer without four-octet AS numbers cannot be sent the local AS in `AS_PATH`.
    let (_vipcast, mut sessions) = start(site, &[AS.into()], FOUR_OCTET_LOCAL_AS)?;
    let session = sessions.first_mut().context("no session")?;
    session.establish(&update::two_octet_open())?;
    let routes = read_routes(session)?;
    ensure!(routes.first().map(Vec::as_slice) == Some(AS_TRANS_UPDATE), "without four octets: {routes:02x?}");
    routes.iter().try_for_each(|body| check_shape(body))
}

/// Establishes the session from `asn`, and checks the bodies of the UPDATEs for both VIPs.
fn expect_routes(session: &mut Session, asn: u16, expected: [&[u8]; 2]) -> Result<()> {
    session.establish(&good_open(asn))?;
    let routes = read_routes(session)?;
    ensure!(routes == expected, "to AS {asn}: {routes:02x?}");
    routes.iter().try_for_each(|body| check_shape(body))
}

/// End-of-RIB follows the routes of each negotiated family (RFC 4724 §2).
pub(crate) fn end_of_rib(site: &mut Site) -> Result<()> {
    let (vipcast, mut sessions) = start(site, &[AS.into(), AS.into()], NODE_AS)?;

    // Wait until vipcast knows that the VIPs are bound. A VIP bound later is advertised after the End-of-RIB.
    for vip in [VIP.to_string(), VIP6.to_string()] {
        vipcast.wait_log(&event("address_bound").vip(vip), TIMEOUT)?;
    }

    let [dual_stack, ipv4_only] = sessions.as_mut_slice() else { bail!("two sessions are needed") };
    dual_stack.establish(&good_open(AS))?;
    let ipv4_route = message(wire::UPDATE, EBGP_UPDATE);
    let ipv6_route = message(wire::UPDATE, EBGP_UPDATE6);
    for expected in [&ipv4_route, &ipv6_route, END_OF_RIB, END_OF_RIB6] {
        dual_stack.expect(expected)?;
    }

    // A peer without capabilities has only IPv4, and receives only that family's End-of-RIB.
    ipv4_only.establish(&wire::open(AS, HOLD, ID, &[]))?;
    let routes = read_until_eor(ipv4_only)?;
    ensure!(routes.len() == 1, "{routes:02x?}");
    still_up(ipv4_only, &routes)
}

/// Returns the bodies of the UPDATEs before the IPv4 End-of-RIB marker.
fn read_until_eor(session: &mut Session) -> Result<Vec<Vec<u8>>> {
    let mut bodies = Vec::new();
    loop {
        let message = session.message(TIMEOUT)?;
        match message.bytes.as_slice() {
            END_OF_RIB => return Ok(bodies),
            KEEPALIVE => {}
            _ => bodies.push(message.body),
        }
    }
}

/// A ROUTE-REFRESH returns the routes of its family, and is ignored for any other (RFC 2918 §4).
pub(crate) fn refresh(site: &mut Site) -> Result<()> {
    let (_vipcast, mut sessions) = start(site, &[AS.into()], NODE_AS)?;
    let session = sessions.first_mut().context("no session")?;
    session.establish(&good_open(AS))?;
    read_routes(session)?;

    // A repeated request gets the same reply.
    for _ in 0..2 {
        session.send(&route_refresh(AFI_IPV6, SAFI_UNICAST))?;
        session.expect(&message(wire::UPDATE, EBGP_UPDATE6))?;
        session.expect(END_OF_RIB6)?;
        session.send(&route_refresh(AFI_IPV4, SAFI_UNICAST))?;
        session.expect(&message(wire::UPDATE, EBGP_UPDATE))?;
        session.expect(END_OF_RIB)?;
    }
    site.reset()?;

    let cases = [
        stays_up("an unknown family", route_refresh(AFI_L2VPN, SAFI_EVPN)),
        stays_up("another SAFI", route_refresh(AFI_IPV4, SAFI_VPN)),
        stays_up("AFI 0", route_refresh(0, 0)),
        // The body is a two-octet AFI, the subtype and the SAFI.
        stays_up("an RFC 7313 subtype that was not negotiated", message(wire::ROUTE_REFRESH, &[0, 2, 1, 9])),
        short_refresh("length 19", 19, &[]),
        short_refresh("length 22", 22, &[0, 1, 0]),
    ];
    run_cases(site, &cases)
}

/// A ROUTE-REFRESH below the minimum length. The NOTIFICATION must quote that length.
fn short_refresh(name: &'static str, length: u16, body: &[u8]) -> Case {
    let bytes = wire::header(usize::from(length), wire::ROUTE_REFRESH, body);
    update::refused(name, bytes, BAD_LENGTH, &length.to_be_bytes())
}

/// On SIGTERM, vipcast withdraws its routes if the session is up, sends Cease 6/2 with a message, and closes.
///
/// Other Cease subcodes are covered elsewhere: 6/5 and 6/7 by the collision scenario, 6/10 by the BFD scenarios, and
/// 6/6 by the unit tests of the state machine. This scenario does not cover 6/1, 6/3, 6/4, 6/8 and 6/9.
pub(crate) fn cease(site: &mut Site) -> Result<()> {
    let (vipcast, mut sessions) = start(site, &[AS.into(); 3], NODE_AS)?;
    let [established, open_confirm, open_sent] = sessions.as_mut_slice() else { bail!("three sessions are needed") };
    established.establish(&good_open(AS))?;
    read_routes(established)?;
    open_confirm.confirm(&good_open(AS))?;
    open_sent.read_open()?;

    vipcast.term()?;
    let text = b"vipcast is shutting down on this node";
    // The text is preceded by its length (RFC 9003 §2).
    let data = [&[u8::try_from(text.len())?], text.as_slice()].concat();
    let cease = SHUTDOWN.notification(&data);
    let [ipv4, ipv6] = withdrawals();
    expect_last_messages(established, &[ipv4, ipv6, cease.clone()])?;
    let only_cease = [cease];
    expect_last_messages(open_confirm, &only_cease)?;
    expect_last_messages(open_sent, &only_cease)
}

/// vipcast sends exactly these messages and closes the connection. The peer then closes its side too.
fn expect_last_messages(session: &mut Session, expected: &[Vec<u8>]) -> Result<()> {
    let (messages, end) = session.read_to_end(TIMEOUT)?;
    let received: Vec<Vec<u8>> = messages.into_iter().map(|message| message.bytes).collect();
    ensure!(received == expected && end == End::Closed, "{received:02x?}, then {end:?}");
    session.half_close()?;
    Ok(())
}

/// Withdrawals do not wait for a minimum advertisement interval.
pub(crate) fn withdrawal(site: &mut Site) -> Result<()> {
    let (vipcast, mut sessions) = start(site, &[AS.into()], NODE_AS)?;
    let session = sessions.first_mut().context("no session")?;
    session.establish(&good_open(AS))?;
    read_routes(session)?;

    let start = clock::now();
    vipcast.term()?;
    for expected in withdrawals() {
        let delay = session.expect(&expected)?.at.saturating_sub(start);
        print_timing("from SIGTERM to a withdrawal", delay);
        timing!(delay < WITHDRAWAL_BOUND, "a withdrawal took {delay:?}");
    }
    Ok(())
}

/// Routes received from a peer are neither advertised to other peers (RFC 8212) nor installed in the kernel.
pub(crate) fn import_nothing(site: &mut Site) -> Result<()> {
    let (_vipcast, mut sessions) = start(site, &[AS.into(), AS.into(), NODE_AS], NODE_AS)?;
    let mut routes = Vec::new();
    for (session, asn) in sessions.iter_mut().zip([AS, AS, VIPCAST_AS]) {
        session.establish(&good_open(asn))?;
        routes.push(read_routes(session)?);
    }

    let node = site.node(NODE)?;
    let before = kernel_routes(node)?;
    let sender = sessions.first_mut().context("no session")?;
    sender.send(&update::route(&[]))?;
    sender.send(&update::route6())?;

    // Also advertise the VIP's own prefix.
    sender.send(&update::route_to(VIP_NLRI))?;
    for (session, routes) in sessions.iter_mut().zip(&routes) {
        still_up(session, routes)?;
    }

    let after = kernel_routes(node)?;
    ensure!(before == after, "the kernel's routes were {before:#?} and are {after:#?}");
    Ok(())
}

fn kernel_routes(node: &Host) -> Result<[String; 2]> {
    Ok([node.ip("route show table all")?, node.ip("-6 route show table all")?])
}

/// The TTL is 1 for single-hop eBGP, and higher for iBGP and multihop peers.
pub(crate) fn ttl(site: &mut Site) -> Result<()> {
    const EBGP_PORT: u16 = FIRST_PORT;
    const IBGP_PORT: u16 = FIRST_PORT + 1;
    const MULTIHOP_PORT: u16 = FIRST_PORT + 2;
    const EBGP_TTL: u8 = 1;
    const IBGP_TTL: u8 = 64;
    const MULTIHOP_TTL: u8 = 50;
    /// vipcast sends at least a SYN, its OPEN, a KEEPALIVE and the UPDATEs.
    const MIN_PACKETS: u64 = 4;

    let host = site.host("scripted", SPEAKER_HOST)?;
    let expected_ttls = [(EBGP_PORT, EBGP_TTL), (IBGP_PORT, IBGP_TTL), (MULTIHOP_PORT, MULTIHOP_TTL)];
    let counters = expected_ttls.map(|(port, ttl)| ttl_counters(port, ttl));
    let _table = NetworkChange::table(&host, &counters.join("; "))?;

    let fixture = ConformanceFixture::new(site, expected_ttls.len())?;
    let multihop = format!("{}:{AS}::true:{MULTIHOP_PORT}", Net::Data.v4(SPEAKER_HOST));
    let spec = spec(site).peer_text(peer(AS.into(), EBGP_PORT)).peer_text(peer(NODE_AS, IBGP_PORT));
    let _vipcast = site.vipcast(NODE, &spec.peer_text(multihop))?;
    for (listener, asn) in fixture.listeners.iter().zip([AS, VIPCAST_AS, AS]) {
        let mut session = listener.accept(TIMEOUT)?;
        session.establish(&good_open(asn))?;
        read_routes(&mut session)?;
    }

    for (port, ttl) in expected_ttls {
        let with_ttl = counted_packets(&host, "scenario", &format!("right{port}"))?;
        let with_other_ttl = counted_packets(&host, "scenario", &format!("wrong{port}"))?;
        println!("    port {port}: {with_ttl} packets with TTL {ttl}, {with_other_ttl} with another");
        ensure!(with_ttl >= MIN_PACKETS && with_other_ttl == 0, "unexpected TTLs on port {port}");
    }
    Ok(())
}

/// The nftables objects that count the packets to `port` with `ttl`, and those with any other TTL.
fn ttl_counters(port: u16, ttl: u8) -> String {
    format!(
        "counter right{port} {{}}; counter wrong{port} {{}}; chain from{port} {{ type filter hook input priority 0; \
         tcp dport {port} ip ttl {ttl} counter name right{port}; \
         tcp dport {port} ip ttl != {ttl} counter name wrong{port}; }}"
    )
}
