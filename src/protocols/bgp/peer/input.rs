//! Dispatches the events of a link, and passes received messages and expired timers to the state machine.

use std::io;

use super::Peer;
use super::connection::ReadOutcome;
use super::link::{Event, Link};
use crate::base::clock;
use crate::base::time::Instant;
use crate::protocols::bgp::fsm::{Input, Side};
use crate::wire::bgp::Message;

impl Peer {
    pub(super) fn on_event(&mut self, side: Side, event: Event) {
        let now = clock::now();
        match event {
            Event::Discovered(Ok(address)) => self.on_discovered(now, address),
            Event::Discovered(Err(error)) => self.fsm.handle(now, side, Input::Down(error.to_string())),
            Event::Dialed(Ok(())) => self.on_connected(now),
            Event::Dialed(Err(error)) => self.fsm.handle(now, side, Input::Down(format!("connect: {error}"))),
            Event::Readable => self.read(now, side),
            // The next round of `run_ready_work` writes.
            Event::Writable => {}
            Event::Failed(error) => self.on_connection_lost(now, side, &error.to_string()),
        }
    }

    /// Reads once and processes the result.
    fn read(&mut self, now: Instant, side: Side) {
        // The process may have been paused, so check for expiry before responding to any message.
        self.check_timers(now);
        self.run_actions(now);
        let Link::Connected(link) = &mut self.links[side] else { return };
        let result = link.connection.read();
        self.handle_read(now, side, result);
    }

    /// Resets connections with expired routes and runs the FSM timers. If a timer is due, pending input is read first:
    /// after a process pause, the socket may hold a KEEPALIVE that arrived on time.
    pub(super) fn check_timers(&mut self, now: Instant) {
        for side in Side::ALL {
            self.reset_if_expired(now, side);
        }
        for side in Side::ALL {
            let is_due = self.fsm.next_deadline().is_some_and(|at| now >= at);
            if is_due && let Link::Connected(link) = &mut self.links[side] {
                let result = link.connection.read_now();
                self.handle_read(now, side, result);
            }
        }
        self.keep_completed_connection(now);
        self.fsm.handle_timeout(now);
    }

    fn handle_read(&mut self, now: Instant, side: Side, result: io::Result<ReadOutcome>) {
        let Link::Connected(link) = &mut self.links[side] else { return };
        match result {
            // A closing connection is read only to see its EOF.
            Ok(ReadOutcome::Data) if link.is_closing() => link.connection.discard(),
            Ok(ReadOutcome::Data) => self.handle_messages(now, side),
            Ok(ReadOutcome::NoData) => {}
            Ok(ReadOutcome::Eof) => self.on_connection_lost(now, side, "the peer closed the connection"),
            Err(error) => self.on_socket_error(now, side, "read", &error),
        }
    }

    /// Passes each complete message to the FSM. Its actions run before the next one, as they may close the connection.
    fn handle_messages(&mut self, now: Instant, side: Side) {
        loop {
            let state = self.fsm.side(side).name();
            let session = self.fsm.session(side);
            let Link::Connected(link) = &mut self.links[side] else { return };
            if link.is_closing() {
                return link.connection.discard();
            }
            let Some(input) = link.connection.next_input(state, &session) else { return };
            self.reporter.record_received(now, &input, &self.settings);
            if let (Input::Received(Message::Open(open)), Some(restart)) = (&input, &mut self.restart) {
                restart.record_peer_open(open, &self.settings);
            }
            self.fsm.handle(now, side, input);
            self.run_actions(now);
        }
    }
}
