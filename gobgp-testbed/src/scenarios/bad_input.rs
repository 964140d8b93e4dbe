//! Scenarios 21: malformed BGP input from published advisories, truncation and fragmentation.

mod advisories;

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use socket2::{Domain, Socket, Type};

pub(super) use advisories::{opens, updates};

use super::conformance::errors::{
    BAD_LENGTH, HOLD_TIMER_EXPIRED, INVALID_NETWORK, MALFORMED_LIST, SHUTDOWN, UNSPECIFIC,
};
use super::conformance::opt_in::listen_address;
use super::conformance::still_up;
use super::conformance::update::{route, route6};
use super::conformance::{
    AS, Case, ConformanceFixture, Expected, FIRST_PORT, NUMBER, SessionState, good_open, open_with, peer, read_routes,
    run_cases, spec,
};
use super::expect::{Undo, print_timing};
use super::{Run, Scenario};
use crate::lab::Net;
use crate::parts::scripted::wire::{self, KEEPALIVE, capabilities, header, route_refresh};
use crate::parts::scripted::{End, Event, Session, TIMEOUT};
use crate::process::Process;
use crate::site::Site;
use crate::{clock, wait};

/// The scenarios of this module.
pub(super) const BAD_INPUT: &[Scenario] = &[
    Scenario {
        name: "21-advisories-open",
        description: "known parser bugs of other speakers in headers, OPEN messages and capabilities",
        run: Run::Site(opens),
    },
    Scenario {
        name: "21-advisories-update",
        description: "known parser bugs of other speakers in UPDATE and ROUTE-REFRESH messages",
        run: Run::Site(updates),
    },
    Scenario {
        name: "21-cut-off",
        description: "a FIN at any offset of a message causes no reply and no failure",
        run: Run::Site(cut_off),
    },
    Scenario {
        name: "21-shortened",
        description: "a message truncated to any length gets the correct error",
        run: Run::Site(shortened),
    },
    Scenario {
        name: "21-byte-by-byte",
        description: "a session works when octets arrive singly; an incomplete message does not reset the hold timer",
        run: Run::Site(byte_by_byte),
    },
    Scenario {
        name: "21-churn",
        description: "10,000 connections with malformed data leak no memory or file descriptors",
        run: Run::Site(|site| churn(site, 10_000)),
    },
];

// The layout of BGP messages (RFC 4271 §4, RFC 2918 §3).
const TYPE_OFFSET: usize = 18;
const HEADER_LENGTH: usize = 19;
const MIN_OPEN_LENGTH: usize = 29;
const MIN_UPDATE_LENGTH: usize = 23;
const MIN_ROUTE_REFRESH_LENGTH: usize = 23;

/// One valid message of each type, with the session state in which it is allowed.
fn messages() -> [(SessionState, Vec<u8>); 6] {
    [
        (SessionState::OpenSent, good_open(AS)),
        (SessionState::Established, route(&[])),
        (SessionState::Established, route6()),
        (SessionState::Established, SHUTDOWN.notification(b"\x04gone")),
        (SessionState::Established, KEEPALIVE.to_vec()),
        (SessionState::Established, route_refresh(1, 1)),
    ]
}

fn cut_off(site: &mut Site) -> Result<()> {
    let mut cases = Vec::new();
    for (state, message) in messages() {
        for length in 1..message.len() {
            let truncated = message.get(..length).unwrap_or_default().to_vec();
            cases.push(Case::new("cut off", state, truncated, Expected::ClosedSilently).then_half_close());
        }
    }
    run_cases(site, &cases)
}

/// Each message is truncated, and its header gives the truncated length.
fn shortened(site: &mut Site) -> Result<()> {
    let mut cases = Vec::new();
    for (state, message) in messages() {
        let kind = message.get(TYPE_OFFSET).copied().unwrap_or_default();
        for length in 0..message.len() {
            let bytes = header(length, kind, message.get(HEADER_LENGTH..length).unwrap_or_default());
            cases.push(Case::new("shortened", state, bytes, reaction_to_shortened(&message, kind, length)?));
        }
    }
    run_cases(site, &cases)
}

/// The expected reaction to the first `length` octets of `message`, whose type is `kind`.
fn reaction_to_shortened(message: &[u8], kind: u8, length: usize) -> Result<Expected> {
    // A NOTIFICATION never gets a reply, even if its length is less than the header size.
    if kind == wire::NOTIFICATION {
        return Ok(Expected::ClosedSilently);
    }

    let min_length = match kind {
        wire::OPEN => MIN_OPEN_LENGTH,
        wire::UPDATE => MIN_UPDATE_LENGTH,
        wire::ROUTE_REFRESH => MIN_ROUTE_REFRESH_LENGTH,
        _ => HEADER_LENGTH,
    };
    if length < min_length {
        let field = u16::try_from(length)?.to_be_bytes();
        return Ok(Expected::Refused { error: BAD_LENGTH, data: field.to_vec() });
    }

    // In an UPDATE without withdrawals, the fixed fields end with the length of the attributes. The attributes and then
    // the IPv4 prefixes follow.
    let attributes_length = message.get(..MIN_UPDATE_LENGTH).and_then(<[u8]>::last_chunk).copied();
    let prefixes_offset = MIN_UPDATE_LENGTH + usize::from(attributes_length.map_or(0, u16::from_be_bytes));
    let error = match kind {
        wire::OPEN => UNSPECIFIC,
        wire::UPDATE if length < prefixes_offset => MALFORMED_LIST,
        // An UPDATE with all mandatory attributes and no prefixes is valid.
        wire::UPDATE if length == prefixes_offset => return Ok(Expected::StaysUp),
        _ => INVALID_NETWORK,
    };
    Ok(Expected::Refused { error, data: Vec::new() })
}

fn byte_by_byte(site: &mut Site) -> Result<()> {
    let fixture = ConformanceFixture::new(site, 2)?;
    let spec = spec(site).peer_text(peer(AS.into(), FIRST_PORT)).peer_text(peer(AS.into(), FIRST_PORT + 1));
    let vipcast = site.vipcast(1, &spec)?;

    let mut sessions = Vec::new();
    for listener in &fixture.listeners {
        sessions.push(listener.accept(TIMEOUT)?);
    }
    let [slow, stalled] = sessions.as_mut_slice() else { bail!("two sessions are needed") };

    expect_fragmented_session(slow)?;
    expect_hold_timer_expiry(stalled)?;
    vipcast.alive()
}

/// A session whose octets arrive singly comes up and answers a ROUTE-REFRESH.
fn expect_fragmented_session(slow: &mut Session) -> Result<()> {
    const PAUSE: Duration = Duration::from_millis(2);
    slow.read_open()?;
    slow.send_bytewise(&[&good_open(AS), KEEPALIVE].concat(), PAUSE)?;
    slow.expect(KEEPALIVE)?;
    let routes = read_routes(slow)?;

    slow.send_bytewise(&[route(&[]), route6(), KEEPALIVE.to_vec(), route_refresh(2, 1)].concat(), PAUSE)?;
    let refreshed = read_until_ipv6_eor(slow)?;
    ensure!(Some(&refreshed) == routes.last(), "unexpected reply to the slow ROUTE-REFRESH: {refreshed:02x?}");
    still_up(slow, &routes)?;
    Ok(())
}

/// The octets of an incomplete message do not reset the hold timer.
fn expect_hold_timer_expiry(stalled: &mut Session) -> Result<()> {
    stalled.establish(&open_with(AS, 3, &capabilities(AS.into())))?;
    read_routes(stalled)?;

    // Send a long UPDATE at ten octets per second, so that the hold timer expires first.
    let start = clock::now();
    let mut octets = header(4096, wire::UPDATE, &[0; 4000]).into_iter();
    let last_message = loop {
        stalled.send(&[octets.next().unwrap_or_default()])?;
        match stalled.next(Duration::from_millis(100))? {
            Event::Message(message) if message.bytes != KEEPALIVE => break message,
            Event::Message(_) | Event::Timeout => {}
            Event::End(end) => bail!("the connection ended by {end:?}"),
        }
        ensure!(clock::since(start) < TIMEOUT * 2, "the session is still up");
    };

    print_timing("incomplete message to NOTIFICATION 4/0 (hold time 3)", clock::since(start));
    ensure!(last_message.bytes == HOLD_TIMER_EXPIRED.notification(&[]), "{last_message}");
    let (_, end) = stalled.read_to_end(TIMEOUT)?;
    ensure!(end == End::Closed, "the connection was reset");
    Ok(())
}

/// Returns the body of the last UPDATE before the IPv6 End-of-RIB marker.
fn read_until_ipv6_eor(session: &mut Session) -> Result<Vec<u8>> {
    let mut last = Vec::new();
    loop {
        let message = session.message(TIMEOUT)?;
        match message.bytes.as_slice() {
            wire::END_OF_RIB6 => return Ok(last),
            KEEPALIVE => {}
            _ => last = message.body,
        }
    }
}

/// Host numbers of the misbehaving peers. Each peer has its own backoff, so many connections get as far as an OPEN.
const PEER_NUMBERS: Range<u8> = 100..200;

/// Connects `count` times with malformed data, cycling through the passive peers' addresses, and checks for leaks.
/// The session with a well-behaved peer must stay up.
pub(super) fn churn(site: &mut Site, count: u32) -> Result<()> {
    let fixture = ConformanceFixture::new(site, 1)?;
    let host = site.host("scripted", NUMBER)?;
    let mut spec = spec(site).peer_text(peer(AS.into(), FIRST_PORT)).without("log=-4");
    let mut addresses = Vec::new();
    let mut options = Vec::new();
    for address in PEER_NUMBERS.map(|number| Net::Data.v4(number)) {
        let change = |verb: &str| format!("address {verb} {address}/24 dev {}", Net::Data.device());
        addresses.push(Undo::ip(&host, &change("add"), &change("del"))?);
        spec = spec.peer_text(format!("{address}:{AS}"));
        options.push(format!("{address}:179;connect=passive"));
    }

    let vipcast = site.vipcast(1, &spec.flag("bgpPeerOptions", options.join(",")))?;
    let mut session = fixture.listeners.first().context("no listener")?.accept(TIMEOUT)?;
    session.establish(&open_with(AS, 0, &capabilities(AS.into())))?;
    let routes = read_routes(&mut session)?;
    wait::until("vipcast to listen", TIMEOUT, || {
        Session::dial(&host, (Net::Data.v4(NUMBER), 0).into(), listen_address()).map(drop)
    })?;

    // Warm up first, so that one-time allocations do not count as a leak.
    let warm_up = host.in_namespace(|| connect_repeatedly(1000))?;
    let fds_before = descriptors(&vipcast)?;
    let memory_before = vipcast.memory_kib("VmRSS")?;

    let start = clock::now();
    let ConnectionCounts { opened, refused } = host.in_namespace(|| connect_repeatedly(count))?;
    println!(
        "    figure: {count} connections in {:.1} s: an OPEN came on {opened}, {refused} were refused or waited; of \
         the first 1000 on {}",
        clock::since(start).as_secs_f64(),
        warm_up.opened
    );
    ensure!(warm_up.opened > 0 && refused > 0, "expected both accepted and refused connections");
    still_up(&mut session, &routes)?;

    // Some connections stay open until their peer's error backoff ends.
    let fds_after = wait::until("vipcast's descriptors to be no more than before", super::TIMEOUT * 4, || {
        let now = descriptors(&vipcast)?;
        ensure!(now <= fds_before, "{now} descriptors, {fds_before} before");
        Ok(now)
    })?;
    let memory = vipcast.memory_kib("VmRSS")?;
    println!(
        "    figure: descriptors {fds_before} before, {fds_after} after; memory {memory_before} KiB, {memory} KiB"
    );
    ensure!(memory < memory_before + 1024, "the memory grew from {memory_before} to {memory} KiB");
    vipcast.alive()
}

/// Counts the open file descriptors of a process.
fn descriptors(process: &Process) -> Result<usize> {
    Ok(std::fs::read_dir(format!("/proc/{}/fd", process.pid()))?.count())
}

struct ConnectionCounts {
    /// Connections on which vipcast sent an OPEN.
    opened: u32,
    /// Connections on which it sent something else or nothing.
    refused: u32,
}

/// Opens `count` connections and sends malformed data on each.
fn connect_repeatedly(count: u32) -> Result<ConnectionCounts> {
    let payloads = [
        vec![0; HEADER_LENGTH],
        wire::message(0, &[]),
        header(18, wire::OPEN, &[]),
        wire::update(&[], &[], &[33]),
        open_with(AS, 1, &[]),
        good_open(1),
        vec![0xff; 5],
    ];

    let mut opened = 0;
    let mut refused = 0;
    let from = PEER_NUMBERS.map(|number| Net::Data.v4(number)).collect::<Vec<_>>();
    for (bytes, from) in payloads.iter().cycle().zip(from.iter().cycle()).take(usize::try_from(count)?) {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        socket.bind(&SocketAddr::from((*from, 0)).into())?;
        socket.connect(&listen_address().into())?;
        let mut stream = TcpStream::from(socket);

        // The write fails if vipcast refuses the connection immediately.
        let _ = stream.write_all(bytes);
        stream.set_read_timeout(Some(Duration::from_millis(2)))?;
        let mut reply = [0; 64];
        match stream.read(&mut reply) {
            Ok(HEADER_LENGTH..) if reply.get(TYPE_OFFSET) == Some(&wire::OPEN) => opened += 1,
            _ => refused += 1,
        }
    }
    Ok(ConnectionCounts { opened, refused })
}
