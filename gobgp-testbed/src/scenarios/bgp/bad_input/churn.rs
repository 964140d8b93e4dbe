//! Many short connections with malformed data must leak neither memory nor file descriptors.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use socket2::{Domain, Socket, Type};

use crate::expect::NetworkChange;
use crate::lab::Net;
use crate::parts::router::BGP_PORT;
use crate::parts::scripted::wire::{self, header};
use crate::parts::scripted::{Session, TIMEOUT};
use crate::process::Process;
use crate::scenarios::bgp::conformance::codes::{HEADER_LENGTH, INVALID_IPV4_PREFIX, NO_HOLD_TIME, TYPE_OFFSET};
use crate::scenarios::bgp::conformance::opt_in::listen_address;
use crate::scenarios::bgp::conformance::speaker::{
    AS, ConformanceFixture, NODE, SPEAKER_HOST, good_open, open_with, open_with_hold_time, read_routes,
    spec_with_peers, still_up,
};
use crate::site::Site;
use crate::{clock, wait};

/// Host numbers of the misbehaving peers. Each peer has its own backoff, so many connections get as far as an OPEN.
const PEER_NUMBERS: Range<u8> = 100..200;
const WARM_UP_CONNECTIONS: u32 = 1000;
/// How much vipcast's resident memory may grow after the warm-up.
const MAX_GROWTH_KIB: u64 = 1024;
/// The timeout for vipcast to close the last connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(120);
/// How long each connection waits for an OPEN.
const REPLY_TIMEOUT: Duration = Duration::from_millis(2);

/// Connects `count` times with malformed data, cycling through the passive peers' addresses, and checks for leaks.
/// The session with a well-behaved peer must stay up.
pub(crate) fn churn(site: &mut Site, count: u32) -> Result<()> {
    let fixture = ConformanceFixture::new(site, 1)?;
    let host = site.host("scripted", SPEAKER_HOST)?;

    // The misbehaving peers are passive, so that vipcast accepts their connections. Debug logging is off.
    let mut spec = spec_with_peers(site, fixture.listeners.len()).without("log=-4");
    // The addresses are removed when this is dropped.
    let mut addresses = Vec::new();
    let mut options = Vec::new();
    for address in PEER_NUMBERS.map(|number| Net::Data.v4(number)) {
        addresses.push(NetworkChange::address(&host, &format!("{address}/24"), Net::Data.device())?);
        spec = spec.peer_text(format!("{address}:{AS}"));
        options.push(format!("{address}:{BGP_PORT};connect=passive"));
    }

    // The well-behaved peer offers hold time 0, so that it need not send KEEPALIVEs.
    let vipcast = site.vipcast(NODE, &spec.flag("bgpPeerOptions", options.join(",")))?;
    let mut session = fixture.listeners.first().context("no listener")?.accept(TIMEOUT)?;
    session.establish(&open_with_hold_time(NO_HOLD_TIME))?;
    let routes = read_routes(&mut session)?;
    wait::until("vipcast to listen", TIMEOUT, || {
        Session::dial(&host, (Net::Data.v4(SPEAKER_HOST), 0).into(), listen_address()).map(drop)
    })?;

    // Warm up first, so that one-time allocations do not count as a leak.
    let warm_up = host.in_namespace(|| connect_repeatedly(WARM_UP_CONNECTIONS))?;
    let fds_before = count_descriptors(&vipcast)?;
    let memory_before = vipcast.resident_kib()?;

    let start = clock::now();
    let ConnectionCounts { opened, refused } = host.in_namespace(|| connect_repeatedly(count))?;
    println!(
        "    figure: {count} connections in {:.1} s: an OPEN came on {opened}, {refused} were refused or waited; of \
         the first {WARM_UP_CONNECTIONS} on {}",
        clock::since(start).as_secs_f64(),
        warm_up.opened
    );
    // Otherwise, one of the two ways in which vipcast ends a connection would not have been tested.
    ensure!(warm_up.opened > 0 && refused > 0, "expected both accepted and refused connections");
    still_up(&mut session, &routes)?;

    // Some connections stay open until their peer's error backoff ends.
    let fds_after = wait::until("vipcast's descriptors to be no more than before", CLOSE_TIMEOUT, || {
        let fds = count_descriptors(&vipcast)?;
        ensure!(fds <= fds_before, "{fds} descriptors, {fds_before} before");
        Ok(fds)
    })?;
    let memory = vipcast.resident_kib()?;
    println!(
        "    figure: descriptors {fds_before} before, {fds_after} after; memory {memory_before} KiB, {memory} KiB"
    );
    ensure!(memory < memory_before + MAX_GROWTH_KIB, "the memory grew from {memory_before} to {memory} KiB");
    vipcast.alive()
}

/// Counts the open file descriptors of a process.
fn count_descriptors(process: &Process) -> Result<usize> {
    Ok(std::fs::read_dir(format!("/proc/{}/fd", process.pid()))?.count())
}

/// How vipcast responded to a series of connections.
struct ConnectionCounts {
    /// Connections on which vipcast sent an OPEN.
    opened: u32,
    /// Connections on which it sent something else or nothing.
    refused: u32,
}

/// What the misbehaving peers send in place of a valid OPEN.
fn malformed_payloads() -> Vec<Vec<u8>> {
    const INVALID_TYPE: u8 = 0;
    const INVALID_HOLD_TIME: u16 = 1;
    const WRONG_AS: u16 = 1;
    let wrong_marker = vec![0; HEADER_LENGTH];
    let incomplete_marker = vec![0xff; 5];
    vec![
        wrong_marker,
        wire::message(INVALID_TYPE, &[]),
        header(HEADER_LENGTH - 1, wire::OPEN, &[]),
        wire::update(&[], &[], INVALID_IPV4_PREFIX),
        open_with(AS, INVALID_HOLD_TIME, &[]),
        good_open(WRONG_AS),
        incomplete_marker,
    ]
}

/// Opens `count` connections and sends malformed data on each.
fn connect_repeatedly(count: u32) -> Result<ConnectionCounts> {
    let payloads = malformed_payloads();
    let mut opened = 0;
    let mut refused = 0;
    let sources: Vec<_> = PEER_NUMBERS.map(|number| Net::Data.v4(number)).collect();
    let attempts = payloads.iter().cycle().zip(sources.iter().cycle());
    for (bytes, source) in attempts.take(usize::try_from(count)?) {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        socket.bind(&SocketAddr::from((*source, 0)).into())?;
        socket.connect(&listen_address().into())?;
        let mut stream = TcpStream::from(socket);

        // The write fails if vipcast refuses the connection immediately.
        let _ = stream.write_all(bytes);
        stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
        let mut reply = [0; 64];
        match stream.read(&mut reply) {
            Ok(HEADER_LENGTH..) if reply.get(TYPE_OFFSET) == Some(&wire::OPEN) => opened += 1,
            // A NOTIFICATION, a close or a timeout.
            _ => refused += 1,
        }
    }
    Ok(ConnectionCounts { opened, refused })
}
