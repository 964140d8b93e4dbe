//! Scenarios 20: BGP conformance. Each case checks vipcast's exact response to a scripted peer.
//!
//! Most scenarios are tables of [`Case`]s. Each case has its own peer (a port of the scripted speaker), so that no case
//! waits for another's backoff. All sessions are opened at once, and the cases then run in order.

pub(super) mod errors;
mod header;
pub(super) mod open;
pub(super) mod opt_in;
mod sent;
mod timers;
pub(super) mod update;

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context, Result, ensure};

use self::errors::ErrorCode;
use super::{Run, Scenario};
use crate::events::{event, field};
use crate::lab::{NODE_AS, Net, VIP, VIP6};
use crate::parts::scripted::{End, Listener, START_TIMEOUT, Session, TIMEOUT, wire};
use crate::parts::vipcast::Spec;
use crate::process::Process;
use crate::site::Site;

/// The scenarios, in the order of the conformance table.
pub(super) const ROWS: &[Scenario] = &[
    Scenario {
        name: "20-marker",
        description: "RFC 4271 6.1: the marker is all ones, or 1/1",
        run: Run::Site(header::marker),
    },
    Scenario {
        name: "20-length",
        description: "RFC 4271 6.1: each type's shortest and longest message, or 1/2 with the length",
        run: Run::Site(header::length),
    },
    Scenario {
        name: "20-type",
        description: "RFC 4271 6.1: a known type, or 1/3 with it",
        run: Run::Site(header::kind),
    },
    Scenario {
        name: "20-version",
        description: "RFC 4271 6.2: version 4, or 2/1 with 0004",
        run: Run::Site(open::version),
    },
    Scenario {
        name: "20-peer-as",
        description: "RFC 4271 6.2, RFC 6793, RFC 7607: the AS as configured, in either place, never 0, or 2/2",
        run: Run::Site(open::peer_as),
    },
    Scenario {
        name: "20-identifier",
        description: "RFC 6286: a BGP Identifier of 0, or the local one over iBGP, gets 2/3",
        run: Run::Site(open::identifier),
    },
    Scenario {
        name: "20-parameters",
        description: "RFC 4271 6.2, RFC 5492: unknown parameters 2/4, broken lengths 2/0, unknown capabilities ignored",
        run: Run::Site(open::parameters),
    },
    Scenario {
        name: "20-hold-time",
        description: "RFC 4271 6.2: a hold time of 1 or 2 gets 2/6",
        run: Run::Site(open::hold_time),
    },
    Scenario {
        name: "20-required-capability",
        description: "RFC 5492 5: 2/7 lists missing capabilities, only if they are required",
        run: Run::Site(opt_in::required_capability),
    },
    Scenario {
        name: "20-extended-parameters",
        description: "RFC 9072: the extended form, short or long; 2/0 where its lengths do not fit",
        run: Run::Site(open::extended_parameters),
    },
    Scenario {
        name: "20-unexpected-message",
        description: "RFC 6608: an unexpected message gets 5/1, 5/2 or 5/3 with its type",
        run: Run::Site(open::unexpected),
    },
    Scenario {
        name: "20-hold-timer",
        description: "RFC 4271 6.5: hold timer expiry sends 4/0 and reconnects",
        run: Run::Site(timers::hold_timer),
    },
    Scenario {
        name: "20-notification-error",
        description: "RFC 4271 6.4: a NOTIFICATION, right or wrong, is never answered",
        run: Run::Site(header::notification_error),
    },
    Scenario {
        name: "20-cease",
        description: "RFC 4486, RFC 9003: SIGTERM: withdrawn, 6/2 with a text, in every state",
        run: Run::Site(sent::cease),
    },
    Scenario {
        name: "20-collision",
        description: "RFC 4271 6.8, RFC 6286: the higher Identifier wins a collision, the loser gets 6/7; unknown \
             peers get 6/5",
        run: Run::Site(opt_in::collision),
    },
    Scenario {
        name: "20-keepalive",
        description: "RFC 4271 4.4: a third of the hold time, or the configured interval; never faster than one a \
             second; 0: none",
        run: Run::Site(timers::keepalive),
    },
    Scenario {
        name: "20-jitter",
        description: "RFC 4271 10: jitter spreads the reconnects of twelve sessions",
        run: Run::Site(timers::jitter),
    },
    Scenario {
        name: "20-connect-retry",
        description: "RFC 4271 8.1.1: exponential backoff for a refusing peer, reset by a stable session",
        run: Run::Site(timers::connect_retry),
    },
    Scenario {
        name: "20-update-framing",
        description: "RFC 7606 4: lengths inside an UPDATE that do not fit it, 3/1",
        run: Run::Site(update::framing),
    },
    Scenario {
        name: "20-attribute-errors",
        description: "RFC 7606 3, 7: flags, lengths, values: withdrawn or discarded as listed, the session stays",
        run: Run::Site(update::attribute_errors),
    },
    Scenario {
        name: "20-mandatory-attributes",
        description: "RFC 7606 3(d): a mandatory attribute is missing: withdrawn",
        run: Run::Site(update::mandatory),
    },
    Scenario {
        name: "20-duplicate-attributes",
        description: "RFC 7606 3(g): the first duplicate attribute is used; duplicate multiprotocol attributes get 3/1",
        run: Run::Site(update::duplicates),
    },
    Scenario {
        name: "20-unknown-well-known",
        description: "RFC 4271 6.3: 3/2 with the attribute",
        run: Run::Site(update::unknown_well_known),
    },
    Scenario {
        name: "20-nlri",
        description: "RFC 7606 5.3: prefixes too long or cut off: 3/10, multiprotocol 3/9 with the attribute",
        run: Run::Site(update::nlri),
    },
    Scenario {
        name: "20-attributes-sent",
        description: "RFC 4271 5, RFC 7606 5.1, RFC 6793 4.2: our UPDATEs, byte by byte, to each kind of peer",
        run: Run::Site(sent::attributes),
    },
    Scenario {
        name: "20-withdrawal-at-once",
        description: "RFC 4271 9.2.1.1: withdrawals are not delayed",
        run: Run::Site(sent::withdrawal),
    },
    Scenario {
        name: "20-end-of-rib",
        description: "RFC 4724 2: End-of-RIB follows the routes of each negotiated family",
        run: Run::Site(sent::end_of_rib),
    },
    Scenario {
        name: "20-route-refresh",
        description: "RFC 2918: sent again; unknown families ignored; too short 1/2",
        run: Run::Site(sent::refresh),
    },
    Scenario {
        name: "20-send-hold",
        description: "RFC 9687: the send hold timer closes a session whose peer sends but does not read",
        run: Run::Site(timers::send_hold),
    },
    Scenario {
        name: "20-import-nothing",
        description: "RFC 8212: received routes are neither propagated nor installed",
        run: Run::Site(sent::import_nothing),
    },
    Scenario {
        name: "20-ttl",
        description: "RFC 4271 5.1.3: TTL 1 for single-hop eBGP only",
        run: Run::Site(sent::ttl),
    },
];

/// The scripted speaker's number on the data network.
pub(super) const NUMBER: u8 = 20;
/// The scripted speaker's AS.
pub(super) const AS: u16 = 65020;
/// vipcast's AS, in the two-octet form of an OPEN.
const OUR_AS: u16 = 65000;
/// The scripted speaker's BGP Identifier.
pub(super) const ID: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 20);
/// vipcast's BGP Identifier.
pub(super) const OUR_ID: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 11);
/// The hold time that both the scripted speaker and vipcast offer.
pub(super) const HOLD: u16 = 9;
/// The type code of a KEEPALIVE. [`wire::KEEPALIVE`] is the whole message.
const KEEPALIVE_TYPE: u8 = 4;
/// The port of the first scripted peer. Further peers use consecutive ports.
pub(super) const FIRST_PORT: u16 = 2000;

/// The state of the session when a case begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SessionState {
    /// vipcast's OPEN has been received.
    OpenSent,
    /// OPENs have been exchanged, and vipcast's KEEPALIVE has been received.
    OpenConfirm,
    /// The session is up, and all routes have been received.
    Established,
}

/// The expected reaction of vipcast.
#[derive(Debug, Clone)]
pub(super) enum Expected {
    /// It sends this NOTIFICATION and closes the connection.
    Refused { error: ErrorCode, data: Vec<u8> },
    /// It closes the connection without sending anything.
    ClosedSilently,
    /// It accepts the OPEN and sends a KEEPALIVE.
    Confirmed,
    /// The session stays up, and no error is logged.
    StaysUp,
    /// The session stays up, and the UPDATE is logged with this outcome and reason.
    Logged(Outcome, &'static str),
}

/// How a malformed UPDATE is handled (RFC 7606 §2).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// "Attribute discard": only the attribute is ignored.
    Discarded,
    /// "Treat-as-withdraw": the routes are considered withdrawn.
    Withdrawn,
}

impl Outcome {
    /// The name of the outcome in the log.
    const fn as_str(self) -> &'static str {
        match self {
            Self::Discarded => "attribute discard",
            Self::Withdrawn => "treat as withdraw",
        }
    }
}

/// Bytes that the peer sends in a given session state, and the expected reaction.
#[derive(Debug, Clone)]
pub(super) struct Case {
    name: &'static str,
    internal: bool,
    open: Vec<u8>,
    state: SessionState,
    send: Vec<u8>,
    /// Whether the peer sends a FIN after the bytes.
    half_close: bool,
    expected: Expected,
}

impl Case {
    /// A case in which an ordinary external peer sends `send`.
    pub(super) fn new(name: &'static str, state: SessionState, send: Vec<u8>, expected: Expected) -> Self {
        Self { name, internal: false, open: good_open(AS), state, send, half_close: false, expected }
    }

    /// A case that vipcast must reject with the NOTIFICATION `error` and `data`.
    pub(super) fn refused(
        name: &'static str,
        state: SessionState,
        send: Vec<u8>,
        error: ErrorCode,
        data: &[u8],
    ) -> Self {
        Self::new(name, state, send, Expected::Refused { error, data: data.to_vec() })
    }

    /// Puts the peer into vipcast's own AS.
    pub(super) fn internal(mut self) -> Self {
        self.internal = true;
        self.open = good_open(OUR_AS);
        self
    }

    /// Makes the peer send a FIN after the bytes.
    pub(super) fn then_half_close(mut self) -> Self {
        self.half_close = true;
        self
    }

    /// Sets the peer's OPEN, for cases that begin after it.
    pub(super) fn open(mut self, open: Vec<u8>) -> Self {
        self.open = open;
        self
    }

    fn run(&self, listener: &Listener, vipcast: &Process, port: u16) -> Result<()> {
        let mut session = listener.accept(START_TIMEOUT)?;
        let mut routes = Vec::new();
        match self.state {
            SessionState::OpenSent => drop(session.read_open()?),
            SessionState::OpenConfirm => session.confirm(&self.open)?,
            SessionState::Established => {
                session.establish(&self.open)?;
                routes = read_routes(&mut session)?;
            }
        }

        let mark = vipcast.log().mark();
        session.send(&self.send)?;
        if self.half_close {
            session.half_close()?;
        }

        match &self.expected {
            Expected::Refused { error, data } => {
                let (messages, end) = session.read_to_end(TIMEOUT)?;
                let received: Vec<_> = messages.into_iter().map(|message| message.bytes).collect();
                let notification = error.notification(data);
                ensure!(received == [notification.clone()], "expected {notification:02x?}, received {received:02x?}");
                ensure!(end == End::Closed, "the connection ended with {end:?}");
            }
            Expected::ClosedSilently => {
                let (messages, _) = session.read_to_end(TIMEOUT)?;
                ensure!(messages.is_empty(), "vipcast replied with {messages:?}");
            }
            Expected::Confirmed => drop(session.expect(wire::KEEPALIVE)?),
            Expected::StaysUp => {
                still_up(&mut session, &routes)?;
                let logged = malformed_updates(session, vipcast, mark, port)?;
                ensure!(logged.is_empty(), "the log has {logged:?}");
            }
            Expected::Logged(outcome, text) => {
                still_up(&mut session, &routes)?;
                let logged = malformed_updates(session, vipcast, mark, port)?;
                let line = format!("{}: {text}", outcome.as_str());
                ensure!(logged == [line.clone()], "expected {line:?}, but the log has {logged:?}");
            }
        }
        Ok(())
    }
}

/// Closes the session and returns the outcome and reason of every malformed UPDATE logged for it.
fn malformed_updates(session: Session, vipcast: &Process, mark: u64, port: u16) -> Result<Vec<String>> {
    let peer = format!("{}:{port}", Net::Data.v4(NUMBER));

    // Logging is asynchronous but ordered: once the end of the session is in the log, so is everything before it.
    drop(session);
    vipcast.wait_log_since(mark, &event("session_state").field("peer", &peer).field("from", "Established"), TIMEOUT)?;
    let lines = vipcast.logged_since(mark, &event("bgp_update_malformed").field("peer", peer));

    let mut updates = Vec::new();
    for line in &lines {
        let outcome = field(line, "outcome").unwrap_or_default();
        let reason = field(line, "reason").unwrap_or_default();
        updates.push(format!("{outcome}: {reason}"));
    }
    Ok(updates)
}

/// Runs all cases against one vipcast and reports every failure.
pub(super) fn run_cases(site: &mut Site, cases: &[Case]) -> Result<()> {
    run_with(site, cases, |spec| spec)
}

/// Like [`run_cases`], applying `configure` to vipcast's configuration.
pub(super) fn run_with(site: &mut Site, cases: &[Case], configure: impl FnOnce(Spec) -> Spec) -> Result<()> {
    let fixture = ConformanceFixture::new(site, cases.len())?;
    let mut spec = spec(site);
    for (case, port) in cases.iter().zip(FIRST_PORT..) {
        let asn = if case.internal { NODE_AS } else { AS.into() };
        spec = spec.peer_text(peer(asn, port));
    }
    let vipcast = site.vipcast(1, &configure(spec))?;

    let mut failures = Vec::new();
    for ((case, listener), port) in cases.iter().zip(&fixture.listeners).zip(FIRST_PORT..) {
        if let Err(error) = case.run(listener, &vipcast, port) {
            let sent = &case.send;
            failures.push(format!("{} ({:?}, {sent:02x?}): {error:#}", case.name, case.state));
        }
    }

    vipcast.alive()?;
    ensure!(failures.is_empty(), "{} of {} cases failed:\n  {}", failures.len(), cases.len(), failures.join("\n  "));
    println!("    {} cases", cases.len());
    Ok(())
}

/// The listening sockets of the scripted speaker, one for each peer.
pub(super) struct ConformanceFixture {
    pub(super) listeners: Vec<Listener>,
}

impl ConformanceFixture {
    pub(super) fn new(site: &mut Site, ports: usize) -> Result<Self> {
        let host = site.host("scripted", NUMBER)?;
        let open = |port| Listener::open(&host, SocketAddr::from((Net::Data.v4(NUMBER), port)));
        let listeners = (FIRST_PORT..).take(ports).map(open).collect::<Result<_>>()?;
        Ok(Self { listeners })
    }
}

/// A configuration with both VIPs, debug logging and no peers.
pub(super) fn spec(site: &Site) -> Spec {
    site.spec(1, &[]).flag("address", format!("{VIP},{VIP6}")).switch("log=-4")
}

/// The `--bgppeers` entry for one port of the scripted speaker.
pub(super) fn peer(asn: u32, port: u16) -> String {
    format!("{}:{asn}::false:{port}", Net::Data.v4(NUMBER))
}

/// An OPEN that vipcast accepts.
pub(super) fn good_open(asn: u16) -> Vec<u8> {
    open_with(asn, HOLD, &wire::capabilities(asn.into()))
}

/// An OPEN with these capabilities in one parameter.
pub(super) fn open_with(asn: u16, hold: u16, capabilities: &[u8]) -> Vec<u8> {
    wire::open(asn, hold, ID, &wire::parameter(2, capabilities))
}

/// Reads until both VIPs and both End-of-RIB markers have arrived, and returns the bodies of the UPDATEs with routes.
///
/// The markers come first if the session is established before the addresses are bound.
pub(super) fn read_routes(session: &mut Session) -> Result<Vec<Vec<u8>>> {
    let mut routes = Vec::new();
    let mut end_markers = 0;
    while routes.len() < 2 || end_markers < 2 {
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
pub(super) fn still_up(session: &mut Session, routes: &[Vec<u8>]) -> Result<()> {
    session.send(&wire::route_refresh(1, 1))?;
    let mut received = Vec::new();
    while received.len() < 2 {
        let message = session.message(TIMEOUT).with_context(|| format!("after {received:02x?}"))?;
        if message.bytes != wire::KEEPALIVE {
            received.push(message.body);
        }
    }

    // The route is followed by the IPv4 End-of-RIB marker, whose body is four zero octets.
    let route = routes.first().context("no route was received")?;
    ensure!(received == [route.as_slice(), &[0; 4]], "the session is out of sync: {received:02x?}");
    Ok(())
}
