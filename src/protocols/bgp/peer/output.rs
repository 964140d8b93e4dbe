//! Sends routes from the Adj-RIB-Out, and resets a connection whose routes have outlived their lease.

use super::Peer;
use super::connection::WriteOutcome;
use super::link::Link;
use super::restart::Restart;
use super::route_log::{UpdateLog, log_newly_unsendable};
use super::status::StatusWriter;
use super::stop::shutdown::Shutdown;
use crate::base::clock;
use crate::base::time::Instant;
use crate::protocols::bgp::RouteSet;
use crate::protocols::bgp::adj_out::AdjOut;
use crate::protocols::bgp::fsm::{BySide, Input, Side};
use crate::wire::bgp::{Packer, Update};

// The reasons for a reset, as they appear in the log and the status.
const REASON_EXPIRED: &str = "the lease expired before the withdrawal was delivered: connection reset";
const REASON_WATCHDOG: &str = "the lease expired while vipcast was unresponsive: connection reset by the watchdog";

impl Peer {
    /// Applies the desired routes to the Adj-RIB-Out and queues the resulting UPDATEs.
    pub(super) fn queue_updates(&mut self, now: Instant, side: Side) {
        self.refresh_routes(now, side);
        let session = self.fsm.session(side);
        let defers_end_of_rib = self.restart.as_ref().is_some_and(Restart::defers_end_of_rib);
        let Some(link) = self.links[side].unless_closing() else { return };
        let Some(adj_out) = &mut link.adj_out else { return };

        let mut messages = Packer::new(&session);
        let mut log = UpdateLog::new(&self.settings);
        while link.connection.has_room_after(messages.len()) {
            // Give withdrawals their own offset, so that their delivery does not wait for later advertisements.
            if adj_out.has_withdrawals_without_offset() && adj_out.has_polled_all_withdrawals() {
                let withdrawals = std::mem::replace(&mut messages, Packer::new(&session));
                self.reporter.record_updates(withdrawals.messages());
                link.connection.queue_packed(withdrawals);
                adj_out.record_offset(link.connection.queued_offset());
            }

            let Some(pending) = adj_out.poll(now) else { break };
            // `end_deferral` queues the marker again once the route set is complete.
            if defers_end_of_rib && matches!(pending.update, Update::EndOfRib(_)) {
                continue;
            }

            let path = match &pending.update {
                Update::Announce(route) => adj_out.paths().get(&route.prefix),
                Update::Withdraw(_) | Update::EndOfRib(_) => None,
            };
            let origin = path.map(|path| path.origin).unwrap_or_default();
            log.record(&pending, origin);
            messages.push_with_origin(pending.update, origin);
        }

        let update_count = log.finish();

        self.reporter.record_updates(messages.messages());
        link.connection.queue_packed(messages);
        adj_out.record_offset(link.connection.queued_offset());
        if update_count == 0 {
            return;
        }

        link.delivery.restart();
        // Outstanding routes were published by `apply_routes`. Publish advertised routes once all are queued.
        if adj_out.is_drained() {
            report_routes(&self.context.status, &self.links);
        }
    }

    /// Updates the Adj-RIB-Out of an established session if the desired routes may have changed.
    fn refresh_routes(&mut self, now: Instant, side: Side) {
        let is_established = self.links[side].unless_closing().is_some_and(|link| link.adj_out.is_some());
        if !self.routes_changed || !is_established {
            return;
        }
        self.routes_changed = false;

        // Do not apply a copy. The lock blocks the next route set until this one is listed as outstanding, so that no
        // address is removed while its route is about to be advertised: see `PeerStatus::outstanding`.
        // The receiver is cloned only because `apply_routes` borrows all of `self`.
        let mut receiver = self.context.routes.clone();
        receiver.read_locked(|routes| self.apply_routes(now, side, routes));
        self.context.routes = receiver;
    }

    /// Replaces the desired routes of the Adj-RIB-Out and publishes the outstanding ones.
    fn apply_routes(&mut self, now: Instant, side: Side, routes: &RouteSet) {
        let Some(adj_out) = self.links[side].adj_out_mut() else { return };
        let unsendable_before = adj_out.unsendable().clone();

        // GRACEFUL_SHUTDOWN applies in the first stage of this session's shutdown, and while the node is drained.
        let is_session_draining = self.shutdown.as_ref().is_some_and(Shutdown::is_draining);
        let is_node_draining = self.settings.graceful_shutdown.is_some() && *self.context.draining.get_and_update();
        adj_out.set_graceful_shutdown(is_session_draining || is_node_draining);

        // All routes are withdrawn by a shutdown, and once their channel has closed, as nothing maintains them then.
        let should_advertise = self.routes_open && self.shutdown.as_ref().is_none_or(Shutdown::advertises);
        if !should_advertise {
            adj_out.set_routes(now, &RouteSet::default());
        } else if let Some(restart) = &mut self.restart {
            adj_out.set_routes(now, &restart.without_leased_routes(routes, &self.settings));
        } else {
            adj_out.set_routes(now, routes);
        }

        log_newly_unsendable(&self.settings, adj_out, &unsendable_before);
        report_routes(&self.context.status, &self.links);
    }

    /// Writes until the buffer is empty or the socket would block, checking lease expiry before each write.
    pub(super) fn write(&mut self, side: Side) {
        loop {
            let Link::Connected(link) = &mut self.links[side] else { return };
            link.arm_watchdog();
            if link.connection.is_flushed() {
                return;
            }
            let now = clock::now();
            if link.is_expired(now) {
                return self.reset_if_expired(now, side);
            }
            match link.connection.write() {
                // The state machine runs the send hold timer while writes make no progress.
                Ok(WriteOutcome::Progress) => self.fsm.handle(now, side, Input::Unblocked),
                Ok(WriteOutcome::Blocked) => return self.fsm.handle(now, side, Input::Blocked),
                Err(error) => return self.on_socket_error(now, side, "write", &error),
            }
        }
    }

    /// Resets the connection if a route expired before its withdrawal was delivered, so that the peer drops it.
    pub(super) fn reset_if_expired(&mut self, now: Instant, side: Side) {
        let reason = match &self.links[side] {
            Link::Connected(link) if link.guard.fired() => REASON_WATCHDOG,
            Link::Connected(link) if link.is_expired(now) => REASON_EXPIRED,
            Link::Connected(_) | Link::Discovering(_) | Link::Dialing(_) | Link::None => return,
        };
        let is_closing = matches!(&self.links[side], Link::Connected(link) if link.is_closing());
        self.reset_link(side);
        // If the connection was closing, the FSM may already have started the next attempt.
        if is_closing { self.finish_close(now, side) } else { self.on_connection_lost(now, side, reason) }
    }

    /// Publishes the routes if the peer has acknowledged further updates.
    pub(super) fn check_delivery(&mut self, side: Side) {
        let Link::Connected(link) = &mut self.links[side] else { return };
        let has_progress = link.check_delivery(clock::now());
        if has_progress {
            report_routes(&self.context.status, &self.links);
        }
    }
}

/// Publishes the routes of both connections. The peer may hold a connection's routes until it closes.
pub(super) fn report_routes(status_writer: &StatusWriter, links: &BySide<Link>) {
    let mut adj_outs = links.iter().filter_map(Link::adj_out);
    let first = adj_outs.next();
    let mut outstanding = first.map(AdjOut::outstanding).cloned().unwrap_or_default();
    let mut announced = first.map(AdjOut::announced).cloned().unwrap_or_default();
    let mut paths = first.map(AdjOut::paths).cloned().unwrap_or_default();
    let mut unsendable = first.map(AdjOut::unsendable).cloned().unwrap_or_default();
    // A second one exists only while the connection of the previous session is closing.
    for adj_out in adj_outs {
        outstanding.extend(adj_out.outstanding().iter().copied());
        announced.extend(adj_out.announced().clone());
        paths.extend(adj_out.paths().clone());
        unsendable.extend(adj_out.unsendable().clone());
    }

    status_writer.update(|status| {
        status.outstanding = outstanding;
        status.announced = announced;
        status.paths = paths;
        status.unsendable = unsendable;
    });
}
