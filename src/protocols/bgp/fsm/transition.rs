//! The transitions: one function per state, every input written out. References are to RFC 4271 §8.2.2. Pure.
//!
//! Each transition takes the data of the current state by value, queues its actions, and returns the next state.

use std::mem;

use super::negotiation::MIN_KEEPALIVE;
use super::recovery::RECOVERY_INTERVAL;
use super::{
    Action, CONNECT_TIMEOUT, Close, Fsm, Input, Negotiated, OPEN_TIMEOUT, Reason, Reset, STABLE_AFTER, SessionState,
    Side, StateName, Timers,
};
use vipcast_base::backoff;
use vipcast_base::time::Instant;
use vipcast_wire::bgp::{ErrorCode, Message, Notification, Open, Outgoing, error};

impl Fsm {
    /// Processes an input event.
    pub(crate) fn handle(&mut self, now: Instant, input: Input) {
        self.step(|fsm, state| match state {
            SessionState::Idle { retry_at } => fsm.in_idle(now, retry_at, input),
            SessionState::Active => fsm.in_active(now, input),
            SessionState::Connect { deadline } => fsm.in_connect(now, deadline, input),
            SessionState::OpenSent { hold } => fsm.in_open_sent(now, hold, input),
            SessionState::OpenConfirm { negotiated, timers } => fsm.in_open_confirm(now, negotiated, timers, input),
            SessionState::Established { negotiated, timers, since } => {
                fsm.in_established(now, EstablishedState { negotiated, timers, since }, input)
            }
        });
    }

    /// Processes expired timers. Has no effect before the deadline.
    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        if self.next_deadline().is_none_or(|deadline| now < deadline) {
            return;
        }

        self.step(|fsm, state| match state {
            SessionState::Idle { .. } => fsm.leave_idle(now, Reason::RetryDue),
            SessionState::Active => SessionState::Active,
            SessionState::Connect { .. } => {
                fsm.push_action(Action::Close(Close::Drop));
                fsm.retry_after_failure(now, StateName::Connect, Reason::ConnectTimeout)
            }
            SessionState::OpenSent { .. } => {
                fsm.close_with_error(now, StateName::OpenSent, Notification::hold_timer_expired())
            }
            SessionState::OpenConfirm { negotiated, timers } => match fsm.run_timers(now, &negotiated, timers) {
                TimerOutcome::Running(timers) => SessionState::OpenConfirm { negotiated, timers },
                TimerOutcome::HoldExpired => {
                    fsm.close_with_error(now, StateName::OpenConfirm, Notification::hold_timer_expired())
                }
                TimerOutcome::SendHoldExpired => fsm.on_send_hold_expired(now, StateName::OpenConfirm),
            },
            SessionState::Established { negotiated, timers, since } => match fsm.run_timers(now, &negotiated, timers) {
                TimerOutcome::Running(timers) => SessionState::Established { negotiated, timers, since },
                TimerOutcome::HoldExpired => {
                    fsm.reset_backoff_if_stable(now, since);
                    fsm.close_with_error(now, StateName::Established, Notification::hold_timer_expired())
                }
                TimerOutcome::SendHoldExpired => {
                    fsm.reset_backoff_if_stable(now, since);
                    fsm.on_send_hold_expired(now, StateName::Established)
                }
            },
        });
    }

    /// Runs a transition that consumes the current state. Idle is only a placeholder meanwhile.
    fn step(&mut self, transition: impl FnOnce(&mut Self, SessionState) -> SessionState) {
        let state = mem::replace(&mut self.state, SessionState::Idle { retry_at: None });
        self.state = transition(self, state);
    }

    fn in_idle(&mut self, now: Instant, retry_at: Option<Instant>, input: Input) -> SessionState {
        match input {
            Input::Start => self.leave_idle(now, Reason::Started),
            Input::Stop(_) => SessionState::Idle { retry_at: None },
            // Skip the backoff: the failure occurred with the old configuration.
            Input::Reset(Reset::ConfigChange) if retry_at.is_some() => self.leave_idle(now, Reason::ConfigChanged),
            // There is no connection, so these events are stale.
            Input::Reset(Reset::BfdDown | Reset::ConfigChange)
            | Input::Yield
            | Input::Connected
            | Input::Down(_)
            | Input::Received(_)
            | Input::Malformed(_)
            | Input::Blocked
            | Input::Unblocked => SessionState::Idle { retry_at },
        }
    }

    fn in_active(&mut self, now: Instant, input: Input) -> SessionState {
        match input {
            Input::Stop(_) => self.enter(StateName::Active, SessionState::Idle { retry_at: None }, Reason::Stopped),
            Input::Connected => self.send_open(now, StateName::Active),
            // Already started, and the other events require a connection.
            Input::Start
            | Input::Reset(Reset::BfdDown | Reset::ConfigChange)
            | Input::Yield
            | Input::Down(_)
            | Input::Received(_)
            | Input::Malformed(_)
            | Input::Blocked
            | Input::Unblocked => SessionState::Active,
        }
    }

    fn in_connect(&mut self, now: Instant, deadline: Instant, input: Input) -> SessionState {
        match input {
            Input::Stop(_) => {
                self.push_action(Action::Close(Close::Drop));
                self.enter(StateName::Connect, SessionState::Idle { retry_at: None }, Reason::Stopped)
            }
            Input::Reset(Reset::ConfigChange) => {
                self.push_action(Action::Close(Close::Drop));
                self.report_change(StateName::Connect, StateName::Idle, Reason::ConfigChanged);
                self.leave_idle(now, Reason::RetryDue)
            }
            Input::Yield => {
                self.push_action(Action::Close(Close::Drop));
                self.retry_without_backoff(now, StateName::Connect, Reason::Yielded)
            }
            Input::Connected => self.send_open(now, StateName::Connect),
            Input::Down(reason) => {
                self.push_action(Action::Close(Close::Drop));
                self.retry_after_failure(now, StateName::Connect, Reason::Down(reason))
            }
            // Already started, and no I/O occurs before the connection is up. BFD Down lets the attempt continue.
            Input::Start
            | Input::Reset(Reset::BfdDown)
            | Input::Received(_)
            | Input::Malformed(_)
            | Input::Blocked
            | Input::Unblocked => SessionState::Connect { deadline },
        }
    }

    fn in_open_sent(&mut self, now: Instant, hold: Instant, input: Input) -> SessionState {
        const FROM: StateName = StateName::OpenSent;
        match input {
            Input::Stop(cease) => self.stop(FROM, cease),
            Input::Reset(reset) => self.reset(now, FROM, reset),
            Input::Yield => self.close_collision(now, FROM),
            Input::Down(reason) => self.on_connection_lost(now, FROM, reason),
            Input::Malformed(notification) => self.close_with_error(now, FROM, notification),
            Input::Received(Message::Open(open)) => self.on_open(now, &open),
            Input::Received(Message::Notification(notification)) => self.on_notification(now, FROM, notification),
            Input::Received(message @ (Message::Update(_) | Message::Keepalive | Message::RouteRefresh(_))) => {
                self.close_with_error(now, FROM, fsm_error(error::UNEXPECTED_IN_OPEN_SENT, &message))
            }
            // The timeout for the peer's OPEN also covers a blocked write of the local OPEN.
            Input::Start | Input::Connected | Input::Blocked | Input::Unblocked => SessionState::OpenSent { hold },
        }
    }

    fn in_open_confirm(
        &mut self,
        now: Instant,
        negotiated: Negotiated,
        mut timers: Timers,
        input: Input,
    ) -> SessionState {
        const FROM: StateName = StateName::OpenConfirm;
        match input {
            Input::Stop(cease) => self.stop(FROM, cease),
            Input::Reset(reset) => self.reset(now, FROM, reset),
            Input::Yield => self.close_collision(now, FROM),
            Input::Down(reason) => self.on_connection_lost(now, FROM, reason),
            Input::Malformed(notification) => self.close_with_error(now, FROM, notification),
            Input::Received(Message::Keepalive) => {
                timers.hold = negotiated.patience.map(|patience| now + patience);
                self.push_action(Action::Up(negotiated.clone()));
                let up = SessionState::Established { negotiated, timers, since: now };
                self.enter(FROM, up, Reason::KeepaliveReceived)
            }
            Input::Received(Message::Notification(notification)) => self.on_notification(now, FROM, notification),
            // RFC 6608 §4. This includes a second OPEN: only one on another connection is a collision (§6.8).
            Input::Received(message @ (Message::Open(_) | Message::Update(_) | Message::RouteRefresh(_))) => {
                self.close_with_error(now, FROM, fsm_error(error::UNEXPECTED_IN_OPEN_CONFIRM, &message))
            }
            // A timer that already runs keeps its deadline.
            Input::Blocked => {
                timers.send = timers.send.or(Some(now + negotiated.send_hold()));
                SessionState::OpenConfirm { negotiated, timers }
            }
            Input::Unblocked => {
                timers.send = None;
                SessionState::OpenConfirm { negotiated, timers }
            }
            Input::Start | Input::Connected => SessionState::OpenConfirm { negotiated, timers },
        }
    }

    fn in_established(&mut self, now: Instant, mut session: EstablishedState, input: Input) -> SessionState {
        const FROM: StateName = StateName::Established;
        match input {
            Input::Stop(cease) => self.stop(FROM, cease),
            Input::Reset(reset) => {
                self.reset_backoff_if_stable(now, session.since);
                self.reset(now, FROM, reset)
            }
            // §8.2.2, event 23, with CollisionDetectEstablishedState.
            Input::Yield => self.close_collision(now, FROM),
            Input::Down(reason) => {
                self.reset_backoff_if_stable(now, session.since);
                self.on_connection_lost(now, FROM, reason)
            }
            Input::Malformed(notification) => {
                self.reset_backoff_if_stable(now, session.since);
                self.close_with_error(now, FROM, notification)
            }
            Input::Received(Message::Keepalive | Message::Update(_)) => session.restart_hold_timer(now),
            Input::Received(Message::RouteRefresh(family)) => {
                // RFC 2918 §4: ignore a request for a family that was not negotiated.
                if let Some(family) = family.filter(|family| session.negotiated.families.contains(family)) {
                    self.push_action(Action::Resend(family));
                }
                session.restart_hold_timer(now)
            }
            Input::Received(Message::Notification(notification)) => {
                self.reset_backoff_if_stable(now, session.since);
                self.on_notification(now, FROM, notification)
            }
            Input::Received(message @ Message::Open(_)) => {
                self.reset_backoff_if_stable(now, session.since);
                self.close_with_error(now, FROM, fsm_error(error::UNEXPECTED_IN_ESTABLISHED, &message))
            }
            // A timer that already runs keeps its deadline.
            Input::Blocked => {
                session.timers.send = session.timers.send.or(Some(now + session.negotiated.send_hold()));
                session.into()
            }
            Input::Unblocked => {
                session.timers.send = None;
                session.into()
            }
            Input::Start | Input::Connected => session.into(),
        }
    }

    /// Leaves Idle, either to connect or to wait for an incoming connection.
    fn leave_idle(&mut self, now: Instant, reason: Reason) -> SessionState {
        let state = match self.side {
            Side::Outgoing => {
                self.push_action(Action::Dial);
                SessionState::Connect { deadline: now + CONNECT_TIMEOUT }
            }
            Side::Incoming => SessionState::Active,
        };
        self.enter(StateName::Idle, state, reason)
    }

    /// Sends the OPEN on a new connection.
    fn send_open(&mut self, now: Instant, from: StateName) -> SessionState {
        self.push_action(Action::Send(Outgoing::Open(self.config.open())));
        self.enter(from, SessionState::OpenSent { hold: now + OPEN_TIMEOUT }, Reason::Connected)
    }

    /// Handles the peer's OPEN.
    fn on_open(&mut self, now: Instant, open: &Open) -> SessionState {
        let negotiated = match self.config.negotiate(open) {
            Ok(negotiated) => negotiated,
            Err(notification) => return self.close_with_error(now, StateName::OpenSent, notification),
        };
        self.push_action(Action::Send(Outgoing::Keepalive));
        let timers = Timers {
            // Even with a zero hold time, the peer's KEEPALIVE must arrive eventually.
            hold: Some(now + negotiated.patience.unwrap_or(OPEN_TIMEOUT)),
            keepalive: self.next_keepalive(now, &negotiated),
            send: None,
        };
        self.enter(StateName::OpenSent, SessionState::OpenConfirm { negotiated, timers }, Reason::OpenReceived)
    }

    /// Processes the session timers. The hold timers are checked first, so that a dead peer gets no KEEPALIVE.
    fn run_timers(&mut self, now: Instant, negotiated: &Negotiated, mut timers: Timers) -> TimerOutcome {
        let is_expired = |timer: Option<Instant>| timer.is_some_and(|at| at <= now);
        if is_expired(timers.hold) {
            return TimerOutcome::HoldExpired;
        }
        if is_expired(timers.send) {
            return TimerOutcome::SendHoldExpired;
        }
        if is_expired(timers.keepalive) {
            self.push_action(Action::Send(Outgoing::Keepalive));
            timers.keepalive = self.next_keepalive(now, negotiated);
        }
        TimerOutcome::Running(timers)
    }

    fn next_keepalive(&mut self, now: Instant, negotiated: &Negotiated) -> Option<Instant> {
        negotiated.keepalive.map(|interval| now + self.jitter.of(interval).max(MIN_KEEPALIVE))
    }

    /// Closes the session with a Cease and stays in Idle.
    fn stop(&mut self, from: StateName, cease: Notification) -> SessionState {
        self.notify_and_close(&cease);
        self.enter(from, SessionState::Idle { retry_at: None }, Reason::Sent(cease))
    }

    /// Closes the session with a Cease and reconnects.
    fn reset(&mut self, now: Instant, from: StateName, reset: Reset) -> SessionState {
        match reset {
            Reset::BfdDown => self.close_with_error(now, from, Notification::plain(error::CEASE_BFD_DOWN)),
            Reset::ConfigChange => {
                let cease = Notification::plain(error::CEASE_CONFIGURATION_CHANGE);
                self.notify_and_close(&cease);
                self.report_change(from, StateName::Idle, Reason::Sent(cease));
                self.leave_idle(now, Reason::RetryDue)
            }
        }
    }

    /// Closes the connection that lost collision resolution (§6.8).
    fn close_collision(&mut self, now: Instant, from: StateName) -> SessionState {
        let cease = Notification::plain(error::CEASE_COLLISION);
        self.notify_and_close(&cease);
        self.retry_without_backoff(now, from, Reason::Sent(cease))
    }

    /// Closes the session with an error NOTIFICATION.
    fn close_with_error(&mut self, now: Instant, from: StateName, notification: Notification) -> SessionState {
        self.notify_and_close(&notification);
        self.retry_after_failure(now, from, Reason::Sent(notification))
    }

    /// Handles a received NOTIFICATION, which is never answered, even if invalid (RFC 4271 §6.4).
    fn on_notification(&mut self, now: Instant, from: StateName, notification: Notification) -> SessionState {
        self.push_action(Action::Close(Close::Drop));
        if notification.error() == error::UNACCEPTABLE_HOLD_TIME {
            let has_new_offer = self.config.raise_hold_time();
            if has_new_offer {
                self.reset_backoff();
            }
        }
        self.retry_after_failure(now, from, Reason::Received(notification))
    }

    fn on_connection_lost(&mut self, now: Instant, from: StateName, reason: String) -> SessionState {
        self.push_action(Action::Close(Close::Drop));
        self.retry_after_failure(now, from, Reason::Down(reason))
    }

    /// Handles SendHoldTimer expiry. No NOTIFICATION is sent, as the peer is not reading (RFC 9687 §3.2).
    fn on_send_hold_expired(&mut self, now: Instant, from: StateName) -> SessionState {
        self.push_action(Action::Close(Close::Drop));
        self.retry_after_failure(now, from, Reason::SendHoldExpired)
    }

    /// Resets the backoff if the session was stable (RFC 4271 §8.1.1, DampPeerOscillations).
    fn reset_backoff_if_stable(&mut self, now: Instant, since: Instant) {
        if now - since >= STABLE_AFTER {
            self.reset_backoff();
        }
    }

    /// Resets the backoff after a stable session on either connection.
    pub(super) fn reset_backoff(&mut self) {
        self.backoff.reset();
    }

    /// Restores the first offer of address families after a session on either connection.
    pub(super) fn reset_fallback(&mut self) {
        if let Some(fallback) = &mut self.fallback {
            fallback.after_session(&mut self.config.families);
        }
    }

    /// Restarts without increasing the backoff, because nothing failed.
    fn retry_without_backoff(&mut self, now: Instant, from: StateName, reason: Reason) -> SessionState {
        let state = match self.side {
            Side::Outgoing => SessionState::Idle { retry_at: Some(now + self.jitter.of(backoff::FIRST)) },
            Side::Incoming => SessionState::Active,
        };
        self.enter(from, state, reason)
    }

    /// Enters Idle after a failure, and schedules the next attempt.
    fn retry_after_failure(&mut self, now: Instant, from: StateName, reason: Reason) -> SessionState {
        self.recovery.record_failure(now, from, &reason);
        let is_unreachable =
            from != StateName::Established && matches!(reason, Reason::Down(_) | Reason::ConnectTimeout);
        let mut is_expected = is_unreachable && self.recovery.is_expected(now);
        if from != StateName::Established
            && let Some(fallback) = &mut self.fallback
        {
            fallback.after_attempt(now, from, &reason, &mut self.config.families);
            is_expected |= fallback.expects_session(now);
        }

        // The short recovery interval is for a router or an interface that is starting. A session that flaps, or a peer
        // that keeps rejecting it, gets the backoff.
        let delay = if let Some(pause) = self.connect_retry {
            self.jitter.of(pause)
        } else if is_expected {
            self.jitter.of(RECOVERY_INTERVAL)
        } else {
            self.backoff.delay(&mut self.jitter)
        };
        self.enter(from, SessionState::Idle { retry_at: Some(now + delay) }, reason)
    }

    /// Reports the transition to `state`, and returns that state.
    fn enter(&mut self, from: StateName, state: SessionState, reason: Reason) -> SessionState {
        self.report_change(from, state.name(), reason);
        state
    }

    fn report_change(&mut self, from: StateName, to: StateName, reason: Reason) {
        if from == StateName::Established {
            self.reset_fallback();
        }
        self.push_action(Action::Changed { from, to, reason });
    }

    /// Sends a NOTIFICATION, and closes the connection once it is delivered.
    fn notify_and_close(&mut self, notification: &Notification) {
        self.push_action(Action::Send(Outgoing::Notification(notification.clone())));
        self.push_action(Action::Close(Close::Deliver));
    }

    fn push_action(&mut self, action: Action) {
        self.actions.push_back(action);
    }
}

/// The fields of [`SessionState::Established`].
struct EstablishedState {
    negotiated: Negotiated,
    timers: Timers,
    since: Instant,
}

impl EstablishedState {
    /// Restarts the HoldTimer.
    fn restart_hold_timer(mut self, now: Instant) -> SessionState {
        self.timers.hold = self.negotiated.patience.map(|patience| now + patience);
        self.into()
    }
}

impl From<EstablishedState> for SessionState {
    fn from(EstablishedState { negotiated, timers, since }: EstablishedState) -> Self {
        Self::Established { negotiated, timers, since }
    }
}

/// The result of processing the timers of a negotiated session.
enum TimerOutcome {
    Running(Timers),
    HoldExpired,
    SendHoldExpired,
}

/// Builds an FSM Error with the state and message type (RFC 6608 §4). The driver calls [`StateName::refusal`] before
/// decoding, so an unexpected message gets the same response if it is also malformed.
fn fsm_error(code: ErrorCode, message: &Message) -> Notification {
    Notification::unexpected_message(code, message.kind())
}
