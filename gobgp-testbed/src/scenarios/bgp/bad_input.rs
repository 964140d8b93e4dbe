//! Scenarios 21: malformed BGP input from published advisories, truncation and fragmentation.

pub(super) mod advisories;
pub(super) mod churn;

use std::time::Duration;

use anyhow::{Result, bail, ensure};

use super::conformance::case::{Case, Expected, SessionState, run_cases};
use super::conformance::codes::{
    AFI_IPV4, AFI_IPV6, HEADER_LENGTH, MAX_LENGTH, MIN_HOLD_TIME, MIN_OPEN_LENGTH, MIN_ROUTE_REFRESH_LENGTH,
    MIN_UPDATE_LENGTH, SAFI_UNICAST, TYPE_OFFSET,
};
use super::conformance::errors::{
    BAD_LENGTH, HOLD_TIMER_EXPIRED, INVALID_NETWORK, MALFORMED_LIST, SHUTDOWN, UNSPECIFIC,
};
use super::conformance::speaker::{
    AS, ConformanceFixture, NODE, good_open, open_with_hold_time, read_routes, spec_with_peers, still_up,
};
use super::conformance::update::{route, route6};
use crate::clock;
use crate::expect::print_timing;
use crate::parts::scripted::wire::{self, KEEPALIVE, header, route_refresh};
use crate::parts::scripted::{End, Event, Session, TIMEOUT};
use crate::site::Site;

/// One valid message of each type, with the session state in which it is allowed.
fn valid_messages() -> [(SessionState, Vec<u8>); 6] {
    [
        (SessionState::OpenSent, good_open(AS)),
        (SessionState::Established, route(&[])),
        (SessionState::Established, route6()),
        // The shutdown message is preceded by its length (RFC 9003 §2).
        (SessionState::Established, SHUTDOWN.notification(b"\x04gone")),
        (SessionState::Established, KEEPALIVE.to_vec()),
        (SessionState::Established, route_refresh(AFI_IPV4, SAFI_UNICAST)),
    ]
}

/// The peer sends the start of a message and closes its side. vipcast must close too, without a NOTIFICATION.
pub(super) fn cut_off(site: &mut Site) -> Result<()> {
    let mut cases = Vec::new();
    for (state, message) in valid_messages() {
        for length in 1..message.len() {
            let truncated = message.get(..length).unwrap_or_default().to_vec();
            cases.push(Case::new("cut off", state, truncated, Expected::ClosedSilently).then_half_close());
        }
    }
    run_cases(site, &cases)
}

/// Each message is truncated, and its header gives the truncated length.
pub(super) fn shortened(site: &mut Site) -> Result<()> {
    let mut cases = Vec::new();
    for (state, message) in valid_messages() {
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
        // A KEEPALIVE is only a header.
        _ => HEADER_LENGTH,
    };
    // The NOTIFICATION must quote a length that is too short for the type (RFC 4271 §6.1).
    if length < min_length {
        let field = u16::try_from(length)?.to_be_bytes();
        return Ok(Expected::Refused { error: BAD_LENGTH, data: field.to_vec() });
    }

    // In an UPDATE without withdrawals, the fixed fields end with the length of the attributes. The attributes and then
    // the IPv4 prefixes follow.
    let length_field = message.get(..MIN_UPDATE_LENGTH).and_then(<[u8]>::last_chunk).copied();
    let attributes_length = length_field.map_or(0, u16::from_be_bytes);
    let prefixes_offset = MIN_UPDATE_LENGTH + usize::from(attributes_length);
    let error = match kind {
        // The optional parameters are shorter than their length field claims.
        wire::OPEN => UNSPECIFIC,
        wire::UPDATE if length < prefixes_offset => MALFORMED_LIST,
        // An UPDATE with all mandatory attributes and no prefixes is valid.
        wire::UPDATE if length == prefixes_offset => return Ok(Expected::StaysUp),
        // Only an UPDATE that ends within a prefix is left.
        _ => INVALID_NETWORK,
    };
    Ok(Expected::Refused { error, data: Vec::new() })
}

/// One peer sends its messages one octet at a time, and another never completes a message.
pub(super) fn byte_by_byte(site: &mut Site) -> Result<()> {
    const PEERS: usize = 2;
    let fixture = ConformanceFixture::new(site, PEERS)?;
    let spec = spec_with_peers(site, PEERS);
    let vipcast = site.vipcast(NODE, &spec)?;

    let mut sessions = Vec::new();
    for listener in &fixture.listeners {
        sessions.push(listener.accept(TIMEOUT)?);
    }
    let [slow_session, stalled_session] = sessions.as_mut_slice() else { bail!("two sessions are needed") };

    expect_fragmented_session(slow_session)?;
    expect_hold_timer_expiry(stalled_session)?;
    vipcast.alive()
}

/// A session whose octets arrive singly comes up and answers a ROUTE-REFRESH.
fn expect_fragmented_session(session: &mut Session) -> Result<()> {
    const PAUSE: Duration = Duration::from_millis(2);
    session.read_open()?;
    session.send_bytewise(&[&good_open(AS), KEEPALIVE].concat(), PAUSE)?;
    session.expect(KEEPALIVE)?;
    let routes = read_routes(session)?;

    session.send_bytewise(
        &[route(&[]), route6(), KEEPALIVE.to_vec(), route_refresh(AFI_IPV6, SAFI_UNICAST)].concat(),
        PAUSE,
    )?;
    // The refreshed IPv6 route must equal the original, which came last.
    let refreshed_route = read_until_ipv6_eor(session)?;
    ensure!(
        Some(&refreshed_route) == routes.last(),
        "unexpected reply to the slow ROUTE-REFRESH: {refreshed_route:02x?}"
    );
    still_up(session, &routes)?;
    Ok(())
}

/// The octets of an incomplete message do not reset the hold timer.
fn expect_hold_timer_expiry(session: &mut Session) -> Result<()> {
    const OCTET_INTERVAL: Duration = Duration::from_millis(100);
    session.establish(&open_with_hold_time(MIN_HOLD_TIME))?;
    read_routes(session)?;

    // Send a long UPDATE so slowly that the hold timer expires first.
    let start = clock::now();
    let mut octets = header(MAX_LENGTH, wire::UPDATE, &[0; 4000]).into_iter();
    let last_message = loop {
        session.send(&[octets.next().unwrap_or_default()])?;
        match session.next(OCTET_INTERVAL)? {
            Event::Message(message) if message.bytes != KEEPALIVE => break message,
            Event::Message(_) | Event::Timeout => {}
            Event::End(end) => bail!("the connection ended by {end:?}"),
        }
        ensure!(clock::since(start) < TIMEOUT * 2, "the session is still up");
    };

    print_timing("incomplete message to NOTIFICATION 4/0 (hold time 3)", clock::since(start));
    ensure!(last_message.bytes == HOLD_TIMER_EXPIRED.notification(&[]), "the last message is {last_message}");
    let (_, end) = session.read_to_end(TIMEOUT)?;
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
