//! The state machine of one peer (RFC 4271 §8). Pure: `now` and inputs go in, the next deadline and actions come out.
//!
//! ```text
//!                                ┌─ Peering ─────────────────┐
//!     handle(now, Side, Input) ─►│ Fsm (outgoing connection) │─► poll_action() -> (Side, Action)
//!          handle_timeout(now) ─►│ Fsm (incoming connection) │─► next_deadline() -> Instant
//!                                └───────────────────────────┘
//! ```
//!
//! [`Fsm`] is the state machine of one connection. [`Peering`] holds one for each direction and resolves connection
//! collisions (RFC 4271 §6.8).
//!
//! After every call, the driver must drain the actions and execute them in order. It calls `handle_timeout` at the
//! deadline; early or repeated calls have no effect. Each side has at most one connection, requested by
//! [`Action::Dial`] or accepted through [`Peering::admission`]. After [`Action::Close`], the driver must not deliver
//! further input from that connection.
//!
//! The state machine does not handle routes.

mod expected;
mod fallback;
mod negotiation;
mod peering;
mod recovery;
mod side;
mod transition;

#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::net::Ipv4Addr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub(crate) use fallback::Objection;
pub use fallback::needed_family;
pub use negotiation::Negotiated;
pub(super) use negotiation::{families_of, hold_seconds};
pub(crate) use peering::{Admission, Peering};
pub(crate) use side::{BySide, Side};

use self::fallback::Fallback;
use self::recovery::Recovery;
use vipcast_base::backoff::{Backoff, Jitter};
use vipcast_base::time::Instant;
use vipcast_wire::bgp::{Family, Message, Notification, Outgoing, Session};

/// The TCP connect timeout. SYNs are retransmitted after 1 s and 3 s, so this tolerates two losses.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The hold timer in OpenSent (RFC 4271 §8.2.2: "4 minutes is suggested"). It also applies in OpenConfirm with a zero
/// hold time, where a peer that sends only an OPEN would otherwise stall the session indefinitely.
pub(crate) const OPEN_TIMEOUT: Duration = Duration::from_secs(240);

/// The session uptime that resets the backoff. Resetting it earlier would cause a tight reconnect loop with a peer that
/// closes the session right after Established.
pub(crate) const STABLE_AFTER: Duration = Duration::from_secs(10);

/// The SendHoldTime (RFC 9687) if the hold time is zero. Otherwise that of the HoldTimer is used, because a peer that
/// has not read for that long has missed every KEEPALIVE.
pub(crate) const SEND_HOLD_WITHOUT_HOLD: Duration = Duration::from_secs(90);

/// The session parameters of the state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Config {
    /// The local AS number.
    pub(crate) local_as: u32,
    /// The local BGP Identifier.
    pub(crate) router_id: Ipv4Addr,
    /// The expected peer AS. `None` accepts any external AS.
    pub(crate) peer_as: Option<u32>,
    /// The proposed hold time in seconds: 0 (disabled) or at least 3.
    pub(crate) hold_time: u16,
    /// The longest interval between two KEEPALIVEs; a third of the negotiated hold time if that is shorter.
    pub(crate) keepalive: Duration,
    /// How long to wait for a silent peer, if no timer is configured. The peer's own hold time limits it.
    pub(crate) patience: Option<Duration>,
    /// What is proposed instead of `hold_time` since the peer has rejected that.
    pub(crate) fallback_hold_time: Option<Duration>,
    /// The address families advertised in the OPEN.
    pub(crate) families: BTreeSet<Family>,
    /// Whether to reject a peer that does not support all of `families` (RFC 5492 §5).
    pub(crate) require_families: bool,
    /// Whether to offer IPv4 routes with an IPv6 next hop (RFC 8950).
    pub(crate) extended_next_hop: bool,
    /// The seed for timer jitter.
    pub(crate) seed: u64,
}

/// The session state and its timers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SessionState {
    /// No connection.
    Idle {
        /// When the next attempt is due; `None` until started, and after a stop.
        retry_at: Option<Instant>,
    },
    /// Waiting for an incoming connection.
    Active,
    /// An outgoing connection attempt is in progress.
    Connect {
        /// When the attempt times out.
        deadline: Instant,
    },
    /// The local OPEN was sent; waiting for the peer's OPEN.
    OpenSent {
        /// When the peer's OPEN is overdue.
        hold: Instant,
    },
    /// The peer's OPEN was accepted; waiting for its KEEPALIVE.
    OpenConfirm {
        /// The session parameters negotiated in the OPEN exchange.
        negotiated: Negotiated,
        /// The session timers.
        timers: Timers,
    },
    /// The session is up.
    Established {
        /// The session parameters negotiated in the OPEN exchange.
        negotiated: Negotiated,
        /// The session timers.
        timers: Timers,
        /// When the session was established.
        since: Instant,
    },
}

/// The timers of a negotiated session; `None` is a timer that does not run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Timers {
    /// When the HoldTimer expires. `None` in Established with a zero hold time.
    pub(crate) hold: Option<Instant>,
    /// When the next KEEPALIVE is due; `None`: hold time 0.
    pub(crate) keepalive: Option<Instant>,
    /// When the SendHoldTimer expires (RFC 9687). `None` unless writes are blocked.
    pub(crate) send: Option<Instant>,
}

impl Timers {
    fn next(self) -> Option<Instant> {
        [self.hold, self.keepalive, self.send].into_iter().flatten().min()
    }
}

/// A state of RFC 4271 §8.2.2 without its data, ordered by progress towards Established.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum StateName {
    /// No connection; stopped or waiting to retry (RFC 4271 §8.2.2).
    Idle,
    /// Waiting for an incoming connection.
    Active,
    /// An outgoing connection attempt is in progress.
    Connect,
    /// The local OPEN was sent; waiting for the peer's OPEN.
    OpenSent,
    /// The peer's OPEN was accepted; waiting for its KEEPALIVE.
    OpenConfirm,
    /// The session is up.
    Established,
}

impl StateName {
    /// Whether the state has a TCP connection.
    pub(super) fn is_connected(self) -> bool {
        self >= Self::OpenSent
    }
}

impl fmt::Display for StateName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Idle => "Idle",
            Self::Active => "Active",
            Self::Connect => "Connect",
            Self::OpenSent => "OpenSent",
            Self::OpenConfirm => "OpenConfirm",
            Self::Established => "Established",
        })
    }
}

impl SessionState {
    /// The name of the state.
    #[must_use]
    pub(crate) const fn name(&self) -> StateName {
        match self {
            Self::Idle { .. } => StateName::Idle,
            Self::Active => StateName::Active,
            Self::Connect { .. } => StateName::Connect,
            Self::OpenSent { .. } => StateName::OpenSent,
            Self::OpenConfirm { .. } => StateName::OpenConfirm,
            Self::Established { .. } => StateName::Established,
        }
    }
}

/// An event for the state machine. Timers are not inputs; they are part of [`SessionState`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Input {
    /// Start immediately.
    Start,
    /// Close the session with this Cease (RFC 4486) and do not reconnect.
    Stop(Notification),
    /// Close the session with a Cease and reconnect.
    Reset(Reset),
    /// The peer's other connection is kept instead of this one (RFC 4271 §6.8).
    Yield,
    /// An outgoing or incoming TCP connection was established.
    Connected,
    /// The TCP connection failed or was lost, for the given reason.
    Down(String),
    /// A message was received.
    Received(Message),
    /// A malformed message was received; respond with this NOTIFICATION.
    Malformed(Notification),
    /// A write would block.
    Blocked,
    /// A write made progress.
    Unblocked,
}

/// The reason for a local session reset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reset {
    /// Cease, BFD Down (RFC 9384): the path failed. Reconnects after the backoff. A TCP connection attempt in progress
    /// continues.
    BfdDown,
    /// Cease, Other Configuration Change (RFC 4486): a session parameter, such as the key, changed. Reconnects
    /// immediately, cancelling any attempt in progress or pending backoff.
    ConfigChange,
}

/// An action for the driver to execute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Initiate a TCP connection.
    Dial,
    /// Send this message.
    Send(Outgoing),
    /// The session is up: routes may be sent.
    Up(Negotiated),
    /// Send the routes of this family again (RFC 2918).
    Resend(Family),
    /// Close the connection.
    Close(Close),
    /// The state changed: for the log and the status.
    Changed {
        /// The previous state.
        from: StateName,
        /// The new state.
        to: StateName,
        /// The cause of the transition.
        reason: Reason,
    },
}

/// How to close a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Close {
    /// Gracefully: flush pending data, shut down the write half and read until EOF.
    Deliver,
    /// Immediately: there is nothing to send, or the peer cannot receive it.
    Drop,
}

/// Why a state changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// The session was started.
    Started,
    /// The retry delay elapsed.
    RetryDue,
    /// The TCP connection was established.
    Connected,
    /// An acceptable OPEN was received.
    OpenReceived,
    /// The peer confirmed the local OPEN.
    KeepaliveReceived,
    /// No connection within [`CONNECT_TIMEOUT`].
    ConnectTimeout,
    /// The TCP connection failed or was lost, for the given reason.
    Down(String),
    /// This NOTIFICATION was sent.
    Sent(Notification),
    /// This NOTIFICATION was received.
    Received(Notification),
    /// The SendHoldTimer expired (RFC 9687).
    SendHoldExpired,
    /// A stop was requested before a connection was established.
    Stopped,
    /// The configuration changed before a connection was established.
    ConfigChanged,
    /// The connection attempt was abandoned in favour of an incoming connection.
    Yielded,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Started => f.write_str("start"),
            Self::RetryDue => f.write_str("retry"),
            Self::Connected => f.write_str("connected"),
            Self::OpenReceived => f.write_str("OPEN received"),
            Self::KeepaliveReceived => f.write_str("KEEPALIVE received"),
            Self::ConnectTimeout => write!(f, "connection timed out after {} s", CONNECT_TIMEOUT.as_secs()),
            Self::Down(why) => f.write_str(why),
            Self::Sent(notification) => write!(f, "sent NOTIFICATION: {notification}"),
            Self::Received(notification) => write!(f, "received NOTIFICATION: {notification}"),
            Self::SendHoldExpired => f.write_str("the peer stopped reading: send hold timer expired"),
            Self::Stopped => f.write_str("stop"),
            Self::ConfigChanged => f.write_str("the configuration changed"),
            Self::Yielded => f.write_str("incoming connection"),
        }
    }
}

/// The state machine of one connection.
#[derive(Clone, Debug)]
pub(crate) struct Fsm {
    config: Config,
    side: Side,
    state: SessionState,
    backoff: Backoff,
    /// A fixed pause between attempts, which replaces the backoff.
    connect_retry: Option<Duration>,
    recovery: Recovery,
    /// Changes `config.families` if the router rejects them. `None` if they are fixed.
    fallback: Option<Fallback>,
    jitter: Jitter,
    actions: VecDeque<Action>,
}

impl Fsm {
    /// Creates a state machine in Idle, waiting for [`Input::Start`]. `side` selects whether it initiates or accepts
    /// connections.
    #[must_use]
    pub(crate) fn new(config: Config, side: Side) -> Self {
        let jitter = Jitter::new(config.seed);
        let state = SessionState::Idle { retry_at: None };
        Self {
            config,
            side,
            state,
            backoff: Backoff::default(),
            connect_retry: None,
            recovery: Recovery::default(),
            fallback: None,
            jitter,
            actions: VecDeque::new(),
        }
    }

    /// The current state.
    #[must_use]
    pub(crate) const fn state(&self) -> &SessionState {
        &self.state
    }

    /// When [`Self::handle_timeout`] is due next.
    #[must_use]
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        match &self.state {
            SessionState::Idle { retry_at } => *retry_at,
            SessionState::Active => None,
            SessionState::Connect { deadline } => Some(*deadline),
            SessionState::OpenSent { hold } => Some(*hold),
            SessionState::OpenConfirm { timers, .. } | SessionState::Established { timers, .. } => timers.next(),
        }
    }

    /// Returns the next pending action.
    pub(crate) fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// The current parameters for encoding and decoding messages.
    #[must_use]
    pub(crate) fn session(&self) -> Session {
        match &self.state {
            SessionState::OpenConfirm { negotiated, .. } | SessionState::Established { negotiated, .. } => {
                negotiated.session
            }
            SessionState::Idle { .. }
            | SessionState::Active
            | SessionState::Connect { .. }
            | SessionState::OpenSent { .. } => Session { four_octet_as: false, ibgp: self.config.is_ibgp() },
        }
    }
}

impl Config {
    /// Whether the session is iBGP.
    #[must_use]
    pub(crate) const fn is_ibgp(&self) -> bool {
        matches!(self.peer_as, Some(asn) if asn == self.local_as)
    }
}
