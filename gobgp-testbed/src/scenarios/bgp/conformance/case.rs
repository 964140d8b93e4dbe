//! Table-driven cases: a scripted peer sends some bytes in some session state, and vipcast must react in exactly one
//! way.
//!
//! Each case has its own peer (a port of the scripted speaker), so that no case waits for another's backoff. All
//! sessions are opened at once, and the cases then run in order.

use anyhow::{Result, ensure};

use super::errors::ErrorCode;
use super::speaker::{
    AS, ConformanceFixture, FIRST_PORT, NODE, SPEAKER_HOST, VIPCAST_AS, good_open, peer, read_routes, spec, still_up,
};
use crate::events::{event, field};
use crate::lab::{NODE_AS, Net};
use crate::parts::scripted::{End, Listener, START_TIMEOUT, Session, TIMEOUT, wire};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::site::Site;

/// The state of the session when a case begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SessionState {
    /// vipcast's OPEN has been received.
    OpenSent,
    /// OPENs have been exchanged, and vipcast's KEEPALIVE has been received.
    OpenConfirm,
    /// The session is up, and all routes have been received.
    Established,
}

/// The expected reaction of vipcast.
#[derive(Debug, Clone)]
pub(crate) enum Expected {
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
pub(crate) enum Outcome {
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
pub(crate) struct Case {
    /// Identifies the case in a failure report.
    name: &'static str,
    /// Whether the peer is in vipcast's AS.
    is_internal: bool,
    /// The peer's OPEN, if the case begins after it.
    open: Vec<u8>,
    state: SessionState,
    /// The bytes under test.
    bytes: Vec<u8>,
    /// Whether the peer sends a FIN after the bytes.
    half_close: bool,
    expected: Expected,
}

impl Case {
    /// A case in which an ordinary external peer sends `bytes`.
    pub(crate) fn new(name: &'static str, state: SessionState, bytes: Vec<u8>, expected: Expected) -> Self {
        Self { name, is_internal: false, open: good_open(AS), state, bytes, half_close: false, expected }
    }

    /// A case that vipcast must reject with the NOTIFICATION `error` and `data`.
    pub(crate) fn refused(
        name: &'static str,
        state: SessionState,
        bytes: Vec<u8>,
        error: ErrorCode,
        data: &[u8],
    ) -> Self {
        Self::new(name, state, bytes, Expected::Refused { error, data: data.to_vec() })
    }

    /// Puts the peer into vipcast's own AS.
    pub(crate) fn internal(mut self) -> Self {
        self.is_internal = true;
        self.open = good_open(VIPCAST_AS);
        self
    }

    /// Makes the peer send a FIN after the bytes.
    pub(crate) fn then_half_close(mut self) -> Self {
        self.half_close = true;
        self
    }

    /// Sets the peer's OPEN, for cases that begin after it.
    pub(crate) fn open(mut self, open: Vec<u8>) -> Self {
        self.open = open;
        self
    }

    /// Brings the session on `listener` into the state of this case, sends the bytes and checks the reaction.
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
        session.send(&self.bytes)?;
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
                let reports = close_and_read_malformed_updates(session, vipcast, mark, port)?;
                ensure!(reports.is_empty(), "the log has {reports:?}");
            }
            Expected::Logged(outcome, text) => {
                still_up(&mut session, &routes)?;
                let reports = close_and_read_malformed_updates(session, vipcast, mark, port)?;
                let line = format!("{}: {text}", outcome.as_str());
                ensure!(reports == [line.clone()], "expected {line:?}, but the log has {reports:?}");
            }
        }
        Ok(())
    }
}

/// Closes the session and returns the outcome and reason of every malformed UPDATE logged for it.
fn close_and_read_malformed_updates(session: Session, vipcast: &Process, mark: u64, port: u16) -> Result<Vec<String>> {
    let peer = format!("{}:{port}", Net::Data.v4(SPEAKER_HOST));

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
pub(crate) fn run_cases(site: &mut Site, cases: &[Case]) -> Result<()> {
    run_with(site, cases, |spec| spec)
}

/// Like [`run_cases`], applying `configure` to vipcast's configuration.
pub(super) fn run_with(
    site: &mut Site,
    cases: &[Case],
    configure: impl FnOnce(VipcastSpec) -> VipcastSpec,
) -> Result<()> {
    let fixture = ConformanceFixture::new(site, cases.len())?;
    let mut spec = spec(site);
    for (case, port) in cases.iter().zip(FIRST_PORT..) {
        let asn = if case.is_internal { NODE_AS } else { AS.into() };
        spec = spec.peer_text(peer(asn, port));
    }
    let vipcast = site.vipcast(NODE, &configure(spec))?;

    let mut failures = Vec::new();
    for ((case, listener), port) in cases.iter().zip(&fixture.listeners).zip(FIRST_PORT..) {
        if let Err(error) = case.run(listener, &vipcast, port) {
            failures.push(format!("{} ({:?}, {:02x?}): {error:#}", case.name, case.state, case.bytes));
        }
    }

    vipcast.alive()?;
    ensure!(failures.is_empty(), "{} of {} cases failed:\n  {}", failures.len(), cases.len(), failures.join("\n  "));
    println!("    {} cases", cases.len());
    Ok(())
}
