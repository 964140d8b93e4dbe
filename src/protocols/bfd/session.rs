//! One BFD session in asynchronous mode (RFC 5880 §6.8), without echo and authentication. Pure: `now` and inputs go
//! in, the next deadline and actions come out.
//!
//! The contract matches [`crate::bgp::fsm`]: after every call, drain the actions and execute them in order,
//! and call [`Session::handle_timeout`] at the deadline. Early or repeated calls have no effect.
//!
//! The session always takes the Active role (§6.1). It never requests Demand mode (§6.6), but the remote system may.

use std::collections::VecDeque;
use std::fmt;
use std::num::NonZeroU32;
use std::time::Duration;

use vipcast_base::backoff::{Jitter, part};
use vipcast_base::time::Instant;
use vipcast_wire::bfd::{Diagnostic, Packet, State};

/// The minimum transmit interval while a session is not Up (§6.8.3).
pub(crate) const SLOW_TX_INTERVAL: Duration = Duration::from_secs(1);

/// The highest jitter factor, in thousandths of the interval (§6.8.7).
const MAX_JITTER: u16 = 1000;
/// The same if one late packet would end the session, that is with a Detect Mult of 1.
const MAX_JITTER_SINGLE_PACKET: u16 = 900;

/// Local session parameters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Config {
    /// Desired Min TX Interval while Up.
    pub(crate) tx: Duration,
    /// Required Min RX Interval.
    pub(crate) rx: Duration,
    /// Detect Mult: the number of missed packets after which the remote system declares the session down. Nonzero.
    pub(crate) multiplier: u8,
    /// The local discriminator, unique on this system.
    pub(crate) discriminator: NonZeroU32,
    /// The seed for timer jitter.
    pub(crate) seed: u64,
}

/// An event for the session, other than timer expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Input {
    /// A packet demultiplexed to this session by discriminator or by address (§6.8.6).
    Received(Packet),
    /// Administrative shutdown, which signals to the remote system that no path failure is implied.
    AdminDown,
}

/// An action for the driver to execute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Send this packet immediately.
    Send(Packet),
    /// The state changed.
    Changed(Change),
}

/// A change of the session's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    /// The previous state.
    pub(crate) from: State,
    /// The new state.
    pub(crate) to: State,
    /// The cause of the transition.
    pub(crate) cause: Cause,
}

impl Change {
    /// Whether the path or the remote system failed: the session left Up for a reason other than administrative
    /// shutdown (RFC 5882 §3.2, §4).
    #[must_use]
    pub(crate) const fn is_failure(&self) -> bool {
        matches!((self.from, self.cause), (State::Up, Cause::Expired(_) | Cause::Signaled(_)))
    }
}

/// Why a session's state changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A received packet advanced the three-way handshake.
    Handshake,
    /// No packet was received within the given Detection Time.
    Expired(Duration),
    /// The remote system signaled Down with this diagnostic.
    Signaled(Diagnostic),
    /// The remote system signaled AdminDown.
    RemoteAdminDown,
    /// Local administrative shutdown.
    AdminDown,
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Handshake => f.write_str("packet received from the peer"),
            Self::Expired(time) => write!(f, "no packet received for {} ms", time.as_millis()),
            Self::Signaled(diagnostic) => write!(f, "the peer signalled Down: {diagnostic}"),
            Self::RemoteAdminDown => f.write_str("administratively down on the peer"),
            Self::AdminDown => f.write_str("administratively down on this node"),
        }
    }
}

/// A snapshot of a session's state and timers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// The local session state.
    pub state: State,
    /// The local diagnostic sent to the remote system: why the session last went down.
    pub(crate) diagnostic: Diagnostic,
    /// The remote session state, or Down if no packets are being received.
    pub(crate) remote_state: State,
    /// The transmit interval before jitter, or `None` if the remote system has disabled periodic packets.
    pub(crate) interval: Option<Duration>,
    /// The Detection Time, or `None` if no packets are being received.
    pub detection_time: Option<Duration>,
}

/// Values from the last received packet: the `Remote` state variables of §6.8.1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Remote {
    /// When the last packet was received, or `None` if none arrived within the Detection Time.
    last_received: Option<Instant>,
    discriminator: Option<NonZeroU32>,
    state: State,
    diagnostic: Diagnostic,
    multiplier: u8,
    desired_min_tx: Duration,
    required_min_rx: Duration,
    demand: bool,
}

impl Remote {
    /// The initial values. RemoteMinRxInterval starts at 1 µs, which imposes no limit (§6.8.1).
    const INITIAL: Self = Self {
        last_received: None,
        discriminator: None,
        state: State::Down,
        diagnostic: Diagnostic::NONE,
        multiplier: 0,
        desired_min_tx: Duration::ZERO,
        required_min_rx: Duration::from_micros(1),
        demand: false,
    };

    fn from_packet(now: Instant, packet: &Packet) -> Self {
        Self {
            last_received: Some(now),
            discriminator: Some(packet.my_discriminator),
            state: packet.state,
            diagnostic: packet.diagnostic,
            multiplier: packet.multiplier,
            desired_min_tx: Duration::from_micros(packet.desired_min_tx.into()),
            required_min_rx: Duration::from_micros(packet.required_min_rx.into()),
            demand: packet.demand,
        }
    }
}

/// A transmitted packet that restarted the transmit timer.
#[derive(Clone, Copy, Debug)]
struct Transmission {
    at: Instant,
    /// The jitter factor for the next interval, in thousandths (§6.8.7).
    per_mille: u16,
}

/// The state machine of a BFD session.
#[derive(Clone, Debug)]
pub(crate) struct Session {
    config: Config,
    state: State,
    diagnostic: Diagnostic,
    remote: Remote,
    /// A Poll Sequence is under way (§6.5).
    polling: bool,
    /// New timers that have not been advertised yet.
    requested: Option<Config>,
    /// The timers that the Poll Sequence replaces. The remote system may still rely on them (§6.8.3).
    previous: Option<Config>,
    /// The last periodic packet. The interval is not stored, so that a change takes effect immediately (§6.8.3).
    last_transmission: Option<Transmission>,
    /// When AdminDown will have been signaled for one remote Detection Time.
    remove_at: Option<Instant>,
    jitter: Jitter,
    actions: VecDeque<Action>,
}

impl Session {
    /// A session in Down. Its first packet is due at once.
    #[must_use]
    pub(crate) fn new(config: Config) -> Self {
        Self {
            config,
            state: State::Down,
            diagnostic: Diagnostic::NONE,
            remote: Remote::INITIAL,
            polling: false,
            requested: None,
            previous: None,
            last_transmission: None,
            remove_at: None,
            jitter: Jitter::new(config.seed),
            actions: VecDeque::new(),
        }
    }

    /// The local session state.
    #[must_use]
    pub(crate) const fn state(&self) -> State {
        self.state
    }

    /// The local discriminator.
    #[must_use]
    pub(crate) const fn discriminator(&self) -> NonZeroU32 {
        self.config.discriminator
    }

    /// Returns a snapshot of the state and timers.
    #[must_use]
    pub(crate) fn view(&self) -> Snapshot {
        Snapshot {
            state: self.state,
            diagnostic: self.diagnostic,
            remote_state: self.remote.state,
            interval: self.interval(),
            detection_time: self.remote.last_received.map(|_| self.detection_time()),
        }
    }

    /// When the session may be removed, having signaled AdminDown for one remote Detection Time.
    #[must_use]
    pub(crate) const fn remove_at(&self) -> Option<Instant> {
        self.remove_at
    }

    /// Returns the next pending action.
    pub(crate) fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// When [`Self::handle_timeout`] is next due. For the first packet, which is due immediately, this is boot time.
    #[must_use]
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        [self.detect_at(), self.send_at()].into_iter().flatten().min()
    }

    /// Processes an input event.
    pub(crate) fn handle(&mut self, now: Instant, input: Input) {
        match input {
            Input::Received(packet) => self.handle_packet(now, &packet),
            Input::AdminDown if self.state == State::AdminDown => {}
            Input::AdminDown => {
                // §6.8.16: keep transmitting for one Detection Time, so that the remote system learns the reason.
                let remote_detection_time = self.interval().unwrap_or(SLOW_TX_INTERVAL) * self.config.multiplier.into();
                self.remove_at = Some(now + remote_detection_time);
                self.diagnostic = Diagnostic::ADMINISTRATIVELY_DOWN;
                self.transition(State::AdminDown, Cause::AdminDown);
                self.send(now);
            }
        }
    }

    /// Changes the timers without leaving the current state. They are advertised in a Poll Sequence (§6.8.3), which
    /// starts when the remote system next sends a packet.
    pub(crate) fn set_timers(&mut self, tx: Duration, rx: Duration, multiplier: u8) {
        let config = Config { tx, rx, multiplier, ..self.config };
        self.requested = if config == self.config { None } else { Some(config) };
    }

    /// Processes expired timers. Has no effect before the deadline.
    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        if self.detect_at().is_some_and(|at| now >= at) {
            self.expire(now);
        }
        if self.send_at().is_some_and(|at| now >= at) {
            self.send(now);
        }
    }

    /// Handles expiry of the Detection Time (§6.8.4). The remote variables are reset even in Down (§6.8.1,
    /// RemoteDiscr), because the next packet may come from a different system.
    fn expire(&mut self, now: Instant) {
        let detection_time = self.detection_time();
        let was_active = matches!(self.state, State::Init | State::Up);
        self.remote = Remote::INITIAL;
        if was_active {
            self.diagnostic = Diagnostic::DETECTION_TIME_EXPIRED;
            self.transition(State::Down, Cause::Expired(detection_time));
        }
        // No remote system is left to complete a Poll Sequence.
        self.end_poll();
        // The new state is sent only now, so that its packet has no Poll bit.
        if was_active {
            self.send(now);
        }
    }

    /// The reception procedure of §6.8.6, after demultiplexing.
    fn handle_packet(&mut self, now: Instant, packet: &Packet) {
        self.remote = Remote::from_packet(now, packet);
        if packet.is_final {
            self.end_poll();
        }

        // §6.8.6: in AdminDown, a packet only updates the variables above. Not even a Poll is answered.
        if self.state == State::AdminDown {
            return;
        }
        let state_change = self.next_state(packet);
        if let Some((state, cause)) = state_change {
            if state == State::Down {
                self.diagnostic = Diagnostic::NEIGHBOR_SIGNALED_DOWN;
            }
            self.transition(state, cause);
        }

        if packet.poll {
            // The Final packet also carries the new state. A local Poll is deferred to the next packet (§6.5).
            self.send_final();
        } else if state_change.is_some() {
            // §6.8.7: a state change is sent at once, without waiting for the transmit timer.
            self.send(now);
        }

        // §6.8.3: a packet without the Final bit must separate two Poll Sequences. Otherwise a late answer to the first
        // would confirm the second.
        if !self.polling && !packet.is_final {
            self.advertise_requested_timers();
        }
    }

    /// Starts a Poll Sequence for new timers, if there are any. The periodic packets carry it (§6.5).
    const fn advertise_requested_timers(&mut self) {
        let Some(requested) = self.requested.take() else { return };
        self.previous = Some(self.config);
        self.config = requested;
        self.polling = true;
    }

    const fn end_poll(&mut self) {
        self.polling = false;
        self.previous = None;
    }

    /// Returns the next state and its cause, or `None` if unchanged. Every pair of states is listed explicitly.
    const fn next_state(&self, packet: &Packet) -> Option<(State, Cause)> {
        match (self.state, packet.state) {
            (State::AdminDown, _) => None,
            (State::Down, State::AdminDown | State::Up) => None,
            (State::Down, State::Down) => Some((State::Init, Cause::Handshake)),
            (State::Down, State::Init) | (State::Init, State::Init | State::Up) => Some((State::Up, Cause::Handshake)),
            (State::Init, State::Down) | (State::Up, State::Init | State::Up) => None,
            (State::Init | State::Up, State::AdminDown) => Some((State::Down, Cause::RemoteAdminDown)),
            (State::Up, State::Down) => Some((State::Down, Cause::Signaled(packet.diagnostic))),
        }
    }

    fn transition(&mut self, to: State, cause: Cause) {
        let from = self.state;
        let previous_interval = self.desired_min_tx();
        self.state = to;
        self.actions.push_back(Action::Changed(Change { from, to, cause }));
        // §6.8.3: an interval change starts a Poll Sequence. AdminDown needs no confirmation.
        let has_new_interval = self.desired_min_tx() != previous_interval;
        self.polling = to != State::AdminDown && (self.polling || has_new_interval);
    }

    /// The Desired Min TX Interval, which must be at least a second unless the session is Up (§6.8.3).
    fn desired_min_tx(&self) -> Duration {
        match self.state {
            State::Up => self.config.tx,
            State::AdminDown | State::Down | State::Init => self.config.tx.max(SLOW_TX_INTERVAL),
        }
    }

    /// The transmit interval (§6.8.2), or `None` if the remote system has disabled periodic packets (§6.8.7).
    fn interval(&self) -> Option<Duration> {
        // Demand mode applies only while both systems are Up, and a Poll Sequence is transmitted in spite of it.
        let are_both_up = self.state == State::Up && self.remote.state == State::Up;
        let is_in_demand_mode = self.remote.demand && are_both_up && !self.polling;
        // A Required Min RX Interval of zero asks for no periodic packets at all.
        if self.remote.required_min_rx.is_zero() || is_in_demand_mode {
            return None;
        }

        // §6.8.3: a longer interval applies only after the remote system has lengthened its Detection Time.
        let tx = match self.previous {
            Some(previous) if self.state == State::Up => previous.tx.min(self.config.tx),
            Some(_) | None => self.desired_min_tx(),
        };
        Some(tx.max(self.remote.required_min_rx))
    }

    /// When the next periodic packet is due. The first one is due at once, which is expressed as boot time because this
    /// method does not know the current time.
    fn send_at(&self) -> Option<Instant> {
        let interval = self.interval()?;
        match self.last_transmission {
            Some(sent) => Some(sent.at + part(interval, sent.per_mille)),
            None => Some(Instant::from_boot(Duration::ZERO)),
        }
    }

    /// The Detection Time (§6.8.4).
    fn detection_time(&self) -> Duration {
        // §6.8.3: a shorter interval applies only after the remote system has begun to transmit faster.
        let rx = match self.previous {
            Some(previous) => previous.rx.max(self.config.rx),
            None => self.config.rx,
        };
        rx.max(self.remote.desired_min_tx) * self.remote.multiplier.into()
    }

    /// When the Detection Time expires. The timer runs only after a packet was received, and not in AdminDown.
    fn detect_at(&self) -> Option<Instant> {
        if self.state == State::AdminDown {
            return None;
        }
        let last_received = self.remote.last_received?;
        Some(last_received + self.detection_time())
    }

    /// Sends a periodic or triggered packet and restarts the transmit timer.
    fn send(&mut self, now: Instant) {
        // §6.8.7: with a multiplier of 1 the next packet must come before the interval is over.
        let max_jitter = if self.config.multiplier == 1 { MAX_JITTER_SINGLE_PACKET } else { MAX_JITTER };
        self.last_transmission = Some(Transmission { at: now, per_mille: self.jitter.per_mille(max_jitter) });
        let packet = Packet { poll: self.polling, ..self.packet() };
        self.actions.push_back(Action::Send(packet));
    }

    /// Responds to a Poll immediately, without affecting the transmit timer (§6.8.7).
    fn send_final(&mut self) {
        let packet = Packet { is_final: true, ..self.packet() };
        self.actions.push_back(Action::Send(packet));
    }

    /// A control packet with the current state, and with neither the Poll nor the Final bit.
    fn packet(&self) -> Packet {
        Packet {
            diagnostic: self.diagnostic,
            state: self.state,
            poll: false,
            is_final: false,
            control_plane_independent: false,
            demand: false,
            multiplier: self.config.multiplier,
            my_discriminator: self.config.discriminator,
            your_discriminator: self.remote.discriminator,
            desired_min_tx: micros(self.desired_min_tx()),
            required_min_rx: micros(self.config.rx),
            required_min_echo_rx: 0,
        }
    }
}

/// An interval in the unit of the packet's fields.
fn micros(interval: Duration) -> u32 {
    u32::try_from(interval.as_micros()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests;
