//! Connection collision detection for one peer (RFC 4271 §6.8, RFC 6286 §2.3). Pure.
//!
//! This module coordinates the two per-connection state machines. It resolves collisions, suspends outgoing attempts
//! while an incoming connection is in use, and resets both backoffs after a stable session.

use std::collections::VecDeque;

use super::{Action, BySide, Config, Fsm, Input, STABLE_AFTER, SessionState, Side, StateName};
use crate::bgp::settings::Connect;
use vipcast_base::time::Instant;
use vipcast_wire::bgp::{Message, Notification, Open, Session, error};

/// How to handle an incoming connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// Accept it: [`Input::Connected`] on [`Side::Incoming`].
    Take,
    /// Accept it in place of the previous one, which the peer abandoned without sending an OPEN: [`Input::Yield`] and
    /// then [`Input::Connected`] on [`Side::Incoming`].
    Replace,
    /// Leave it queued: the previous connection is still open, or its backoff has not elapsed.
    Wait,
    /// Reject it with this NOTIFICATION.
    Refuse(Notification),
}

/// The state machines of a peer's outgoing and incoming connections.
#[derive(Clone, Debug)]
pub(crate) struct Peering {
    config: Config,
    /// Which directions are enabled.
    connect: Connect,
    machines: BySide<Fsm>,
    actions: VecDeque<(Side, Action)>,
}

/// The result of collision detection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Resolution {
    /// Keep both connections for now.
    Both,
    /// Keep only this connection.
    Only(Side),
}

impl Peering {
    /// Creates both state machines in Idle, waiting for [`Input::Start`].
    #[must_use]
    pub(crate) fn new(config: Config, connect: Connect) -> Self {
        // Another seed gives the two sides independent jitter.
        let incoming_config = Config { seed: config.seed.wrapping_add(1), ..config.clone() };
        let machines = BySide {
            outgoing: Fsm::new(config.clone(), Side::Outgoing),
            incoming: Fsm::new(incoming_config, Side::Incoming),
        };
        Self { config, connect, machines, actions: VecDeque::new() }
    }

    /// Sets a fixed pause between connection attempts (ConnectRetryTime, RFC 4271 §10), or restores the backoff.
    pub(crate) const fn set_connect_retry(&mut self, pause: Option<std::time::Duration>) {
        self.machines.outgoing.connect_retry = pause;
    }

    /// Lets the state machines offer other address families to a router that rejects theirs. `transport` is the family
    /// of the peer's address.
    pub(crate) fn enable_fallback(&mut self, transport: vipcast_wire::bgp::Family) {
        for side in Side::ALL {
            let first_offer = self.config.families.clone();
            self.machines[side].fallback = Some(super::Fallback::new(first_offer, transport));
        }
    }

    /// Sets the family that remains if the router rejects the OPEN without a reason.
    pub(crate) fn set_needed_family(&mut self, side: Side, family: vipcast_wire::bgp::Family) {
        if let Some(fallback) = &mut self.machines[side].fallback {
            fallback.needed = family;
        }
    }

    /// Whether the router has rejected the first offer of address families, and has yet to answer the second.
    pub(crate) fn is_falling_back(&self, side: Side) -> bool {
        self.machines[side].fallback.as_ref().is_some_and(super::Fallback::is_pending)
    }

    /// Delivers a peer-wide event to both state machines: [`Input::Start`], [`Input::Stop`] or [`Input::Reset`].
    pub(crate) fn handle_both(&mut self, now: Instant, input: &Input) {
        for side in Side::ALL {
            let is_enabled = match (self.connect, side) {
                (Connect::Active | Connect::Both, Side::Outgoing)
                | (Connect::Passive | Connect::Both, Side::Incoming) => true,
                (Connect::Active, Side::Incoming) | (Connect::Passive, Side::Outgoing) => false,
            };
            // A direction that is not enabled is never started, so it stays in Idle.
            if is_enabled || *input != Input::Start {
                self.step(now, side, |fsm| fsm.handle(now, input.clone()));
            }
        }
    }

    /// Delivers an event to the state machine of one connection.
    pub(crate) fn handle(&mut self, now: Instant, side: Side, input: Input) {
        if let Input::Received(Message::Open(open)) = &input {
            match self.resolve_collision(side, open) {
                Resolution::Both => {}
                Resolution::Only(kept) if kept == side => self.yield_side(now, side.other()),
                // This connection loses, so its OPEN is not processed.
                Resolution::Only(_) => return self.yield_side(now, side),
            }
        }

        // The peer has chosen this connection and abandoned the session on the other one.
        let confirms_open =
            input == Input::Received(Message::Keepalive) && self.side(side).name() == StateName::OpenConfirm;
        if confirms_open && self.side(side.other()).name() == StateName::Established {
            self.yield_side(now, side.other());
        }

        // Do not connect while the incoming connection is in use. The retry timer resumes when it closes.
        if input == Input::Start && self.is_suspended(side) {
            return;
        }
        self.step(now, side, |fsm| fsm.handle(now, input));
    }

    /// Processes expired timers. Has no effect before the deadline.
    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        for side in Side::ALL {
            if !self.is_suspended(side) {
                self.step(now, side, |fsm| fsm.handle_timeout(now));
            }
        }
    }

    /// When [`Self::handle_timeout`] is due next.
    #[must_use]
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let active_sides = Side::ALL.into_iter().filter(|side| !self.is_suspended(*side));
        active_sides.filter_map(|side| self.machines[side].next_deadline()).min()
    }

    /// Returns the next pending action and the connection it applies to.
    pub(crate) fn poll_action(&mut self) -> Option<(Side, Action)> {
        self.actions.pop_front()
    }

    /// Whether [`Self::poll_action`] has a pending action.
    #[must_use]
    pub(crate) fn has_actions(&self) -> bool {
        !self.actions.is_empty()
    }

    /// The state of the connection that is closest to Established.
    #[must_use]
    pub(crate) fn state(&self) -> &SessionState {
        self.side(self.furthest())
    }

    /// The connection that is closest to Established.
    #[must_use]
    pub(crate) fn furthest(&self) -> Side {
        let BySide { outgoing, incoming } = &self.machines;
        if incoming.state().name() > outgoing.state().name() { Side::Incoming } else { Side::Outgoing }
    }

    /// The state of one connection.
    #[must_use]
    pub(crate) fn side(&self, side: Side) -> &SessionState {
        self.machines[side].state()
    }

    /// The current encoding parameters of one connection.
    #[must_use]
    pub(crate) fn session(&self, side: Side) -> Session {
        self.machines[side].session()
    }

    /// Whether both state machines are idle until the next [`Input::Start`].
    #[must_use]
    pub(crate) fn is_stopped(&self) -> bool {
        self.machines.iter().all(|fsm| matches!(fsm.state(), SessionState::Idle { retry_at: None }))
    }

    /// Decides how to handle a new incoming connection.
    #[must_use]
    pub(crate) fn admission(&self) -> Admission {
        // RFC 4271 §6.8: an Established session is kept, regardless of the OPEN on the new connection.
        if self.state().name() == StateName::Established {
            return Admission::Refuse(Notification::plain(error::CEASE_COLLISION));
        }
        match self.machines.incoming.state() {
            SessionState::Active => Admission::Take,
            SessionState::OpenSent { .. } => Admission::Replace,
            SessionState::Idle { .. } | SessionState::Connect { .. } | SessionState::OpenConfirm { .. } => {
                Admission::Wait
            }
            SessionState::Established { .. } => Admission::Refuse(Notification::plain(error::CEASE_COLLISION)),
        }
    }

    /// Runs collision detection for a received OPEN. An unacceptable OPEN does not affect the other connection.
    fn resolve_collision(&self, side: Side, open: &Open) -> Resolution {
        if self.side(side).name() != StateName::OpenSent || self.config.negotiate(open).is_err() {
            return Resolution::Both;
        }

        let preferred = self.preferred_side(open);
        match self.side(side.other()) {
            SessionState::Idle { .. } | SessionState::Active => Resolution::Both,
            // The other side is not connected yet. Cancelling it avoids a collision.
            SessionState::Connect { .. } => Resolution::Only(side),
            // The RFC allows resolution in OpenSent once the peer's identifier is known. Resolve only in favour of the
            // connection that received the OPEN, because the other may never receive one.
            SessionState::OpenSent { .. } if preferred == side => Resolution::Only(side),
            SessionState::OpenSent { .. } => Resolution::Both,
            SessionState::OpenConfirm { .. } => Resolution::Only(preferred),
            // Both connections predate the session, as later ones are rejected. The peer may have chosen this one
            // before reaching Established, or may be about to close it. Closing it now could lose both connections, so
            // wait for the peer's KEEPALIVE or Cease.
            SessionState::Established { .. } if preferred == side => Resolution::Both,
            SessionState::Established { .. } => Resolution::Only(side.other()),
        }
    }

    /// Prefers the connection initiated by the speaker with the higher BGP Identifier (RFC 4271 §6.8), or with the
    /// higher AS number if the identifiers are equal (RFC 6286 §2.3).
    fn preferred_side(&self, open: &Open) -> Side {
        let ours = (self.config.router_id, self.config.local_as);
        let theirs = (open.id, open.asn);
        if ours > theirs { Side::Outgoing } else { Side::Incoming }
    }

    /// Closes a connection, or abandons its attempt, in favour of the other one.
    fn yield_side(&mut self, now: Instant, side: Side) {
        self.step(now, side, |fsm| fsm.handle(now, Input::Yield));
    }

    /// Whether outgoing attempts are suspended because the incoming connection is in use.
    fn is_suspended(&self, side: Side) -> bool {
        side == Side::Outgoing
            && self.side(Side::Outgoing).name() == StateName::Idle
            && self.side(Side::Incoming).name() >= StateName::OpenConfirm
    }

    /// Runs `event` on one state machine, collects its actions, and updates the retry state that both sides share.
    fn step(&mut self, now: Instant, side: Side, event: impl FnOnce(&mut Fsm)) {
        let was_established = self.side(side).name() == StateName::Established;
        let was_stable =
            matches!(self.side(side), SessionState::Established { since, .. } if now - *since >= STABLE_AFTER);
        let was_suspended = self.is_suspended(Side::Outgoing);

        event(&mut self.machines[side]);
        self.collect_actions(side);

        // A stable session shows that the peer works, whichever side connects next.
        if was_stable && self.side(side).name() != StateName::Established {
            self.machines[side.other()].reset_backoff();
        }

        // A session makes the other side's refusals obsolete. An offer that awaits its answer must not change.
        let has_session_ended = was_established && self.side(side).name() != StateName::Established;
        if has_session_ended && self.side(side.other()).name() < StateName::OpenSent {
            self.machines[side.other()].reset_fallback();
        }

        // The end of an incoming session also decides how often the outgoing side retries.
        self.machines.outgoing.recovery.merge(self.machines.incoming.recovery);

        if was_suspended && !self.is_suspended(Side::Outgoing) {
            // Process a retry that became due while attempts were suspended.
            self.machines.outgoing.handle_timeout(now);
            self.collect_actions(Side::Outgoing);
        }
    }

    fn collect_actions(&mut self, side: Side) {
        while let Some(action) = self.machines[side].poll_action() {
            self.actions.push_back((side, action));
        }
    }
}
