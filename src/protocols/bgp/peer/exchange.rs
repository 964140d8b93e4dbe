//! Exchanges messages and routes over an open connection, and resets one whose routes have outlived their lease.

use std::io;
use std::net::IpAddr;

use super::Peer;
use super::connection::{ReadOutcome, WriteOutcome};
use super::deferral::Deferral;
use super::link::Link;
use super::report::{UpdateLog, log_newly_unsendable};
use super::restart::Restart;
use super::status::{PeerStatus, StatusWriter};
use super::stop::Shutdown;
use crate::bgp::RouteSet;
use crate::bgp::adj_out::{AdjOut, Profile};
use crate::bgp::fsm::{BySide, Input, Negotiated, SessionState, Side, StateName};
use crate::bgp::next_hops::{NextHops, OwnAddresses};
use crate::bgp::settings::LocalEnd;
use crate::bgp::socket::{self, user_timeout};
use vipcast_base::time::Instant;
use vipcast_host::net::primary_name;
use vipcast_runtime::clock;
use vipcast_wire::bgp::{Message, Outgoing, Packer, Update};

// The reasons for a reset, as they appear in the log and the status.
const REASON_EXPIRED: &str = "the lease expired before the withdrawal was delivered: connection reset";
const REASON_WATCHDOG: &str = "the lease expired while vipcast was unresponsive: connection reset by the watchdog";

impl Peer {
    /// Creates the Adj-RIB-Out of a newly established session from the negotiated parameters.
    pub(super) fn on_established(&mut self, now: Instant, side: Side, negotiated: &Negotiated) {
        let Some(next_hops) = self.next_hops(side, negotiated) else { return };
        let loopback_next_hop = self.allows_loopback_next_hop(side);
        let Link::Connected(link) = &mut self.links[side] else { return };
        // The TCP timeout now follows the hold timer. If this fails, the timeout from the setup stays in force.
        let _ = socket::set_user_timeout(link.connection.stream(), user_timeout(negotiated.patience));
        self.conflict.allow_for(negotiated.hold_time.unwrap_or_default());

        let adj_out = link.adj_out.insert(AdjOut::new(Profile {
            peer: self.settings.host.clone(),
            local_as: self.local_as,
            ibgp: self.ibgp,
            families: negotiated.families.clone(),
            next_hop_v4: next_hops.v4,
            next_hop_v6: next_hops.v6,
            attributes: self.settings.attributes.clone(),
            loopback_next_hop,
        }));
        adj_out.set_names(self.settings.names.clone());
        // This precedes the report of the state, so that no reader sees the session without it.
        report_deferral(&self.context.status, link.deferral);
        if let Some(restart) = &mut self.restart {
            restart.on_established();
        }

        if let Some(bfd) = &mut self.bfd {
            bfd.on_established(now);
        }
        self.routes_changed = true;
    }

    /// Whether the next hop may be a loopback address. A session with a loopback address at either end leads to a
    /// routing daemon on this host, which replaces the next hop when it advertises the route.
    fn allows_loopback_next_hop(&self, side: Side) -> bool {
        let is_from_loopback = self.links[side].local().is_some_and(|local| local.ip().is_loopback());
        self.settings.loopback_next_hop || is_from_loopback || self.dialer.target.peer.ip().is_loopback()
    }

    /// Selects a session's next hops from the current local addresses.
    fn next_hops(&self, side: Side, negotiated: &Negotiated) -> Option<NextHops> {
        let is_vip = self.is_vip();
        let settings = &self.settings;
        let allows_loopback = self.allows_loopback_next_hop(side);
        let is_eligible = |hop: IpAddr| !is_vip(hop) && (allows_loopback || !hop.is_loopback());
        let interface = match &settings.source {
            LocalEnd::Interface(name) => Some(primary_name(name)),
            LocalEnd::Any | LocalEnd::Address(_) => None,
        };
        let local = self.links[side].local()?.ip();
        let peer = self.dialer.target.peer.ip();
        let own_addresses =
            OwnAddresses::collect(local, peer, interface.as_deref(), &self.context.addresses.get(), is_eligible);
        let mut next_hops = NextHops::select(&own_addresses, settings, negotiated);
        // A numbered BGPPeer cannot opt out of extended next hop, and a router may accept the capability without being
        // able to forward that way. An IPv4 address on the link therefore takes precedence.
        if self.settings.is_declared() && settings.host.address().is_some() {
            next_hops.v4 = own_addresses.next_hop_v4().or(next_hops.v4);
        }
        Some(next_hops)
    }

    /// Handles a change of local addresses or VIPs. Routes whose next hop changed are re-advertised without a reset.
    pub(super) fn update_next_hops(&mut self) {
        for side in Side::ALL {
            let SessionState::Established { negotiated, .. } = self.fsm.side(side) else { continue };
            let Some(next_hops) = self.next_hops(side, negotiated) else { continue };
            if let Some(adj_out) = self.links[side].adj_out_mut() {
                let has_changed = adj_out.set_next_hops(next_hops);
                self.routes_changed |= has_changed;
            }
        }
    }

    /// Reads once and processes the result.
    pub(super) fn read(&mut self, now: Instant, side: Side) {
        // The process may have been paused, so check for expiry before responding to any message.
        self.check_timers(now);
        self.run_actions(now);
        let Link::Connected(link) = &mut self.links[side] else { return };
        let result = link.connection.read();
        self.handle_read(now, side, result);
    }

    pub(super) fn handle_read(&mut self, now: Instant, side: Side, result: io::Result<ReadOutcome>) {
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
            self.track_deferral(now, side, &input);
            self.fsm.handle(now, side, input);
            self.run_actions(now);
        }
    }

    /// Follows the peer's restart from its OPEN to its End-of-RIB.
    fn track_deferral(&mut self, now: Instant, side: Side, input: &Input) {
        let Link::Connected(link) = &mut self.links[side] else { return };
        if let Input::Received(Message::Open(open)) = input {
            link.deferral = Deferral::after_open(now, open);
        } else if let Input::Received(Message::Update(update)) = input
            && let SessionState::Established { negotiated, .. } = self.fsm.side(side)
        {
            let previous = link.deferral;
            link.deferral = previous.after_update(now, update, negotiated.families.len());
            if link.deferral != previous {
                report_deferral(&self.context.status, link.deferral);
            }
        }
    }

    /// Executes [`Action::Send`]: queues the message, and records it in the counters and the status.
    pub(super) fn send(&mut self, now: Instant, side: Side, mut message: Outgoing) {
        // The state machine does not know about Graceful Restart, so the capability is added here.
        if let (Outgoing::Open(open), Some(restart)) = (&mut message, &self.restart) {
            restart.add_capability(open);
        }

        let session = self.fsm.session(side);
        let Link::Connected(link) = &mut self.links[side] else { return };

        // A KEEPALIVE behind pending output is redundant, and skipping it keeps the buffer bounded. Before Established
        // it is always sent, because it confirms the peer's OPEN.
        let is_established = link.adj_out.is_some();
        let is_redundant = message == Outgoing::Keepalive && is_established && !link.connection.is_flushed();
        if !is_redundant {
            link.connection.queue(&message, &session);
            self.reporter.record_sent(now, &message, &self.settings);
        }
    }

    /// Whether UPDATEs are pending and the write buffer has room. If it is full, socket readiness wakes the task.
    pub(super) fn has_pending_updates(&self) -> bool {
        self.links.iter().any(|link| {
            let Link::Connected(link) = link else { return false };
            let can_queue = !link.is_closing() && link.connection.has_room();
            can_queue && link.adj_out.as_ref().is_some_and(|adj_out| !adj_out.is_drained())
        })
    }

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

            log.record(&pending);
            messages.push(pending.update);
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
            self.report_routes(|_| ());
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
        // The receivers are cloned only because `apply_routes` borrows all of `self`.
        let mut receiver = self.context.routes.clone();
        let mut guest_receiver = self.merger.routes.clone();
        receiver.read_locked(|own| {
            guest_receiver.read_locked(|guest| {
                let routes = self.merger.merge(own, guest);
                self.apply_routes(now, side, &routes);
            });
        });
        self.context.routes = receiver;
        self.merger.routes = guest_receiver;
    }

    /// Publishes the routes of both connections, together with `edit`. Those of a guest are reported to it instead.
    pub(super) fn report_routes(&self, edit: impl FnOnce(&mut PeerStatus)) {
        let mut guest_part = None;
        self.context.status.update(|status| {
            let was_outstanding = status.outstanding.clone();
            copy_routes(&self.links, status);
            guest_part = self.merger.separate(status, &was_outstanding);
            edit(status);
        });
        if let Some(delivery) = guest_part {
            self.merger.delivery.set(delivery);
        }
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
        self.report_routes(|_| ());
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
        let Link::Connected(link) = &self.links[side] else { return };
        let reason = if link.guard.fired() {
            REASON_WATCHDOG
        } else if link.is_expired(now) {
            REASON_EXPIRED
        } else {
            return;
        };
        let is_closing = link.is_closing();
        self.reset_link(side);
        // If the connection was closing, the FSM may already have started the next attempt.
        if is_closing { self.finish_close(now, side) } else { self.on_connection_lost(now, side, reason) }
    }

    /// Publishes the routes if the peer has acknowledged further updates.
    pub(super) fn check_delivery(&mut self, side: Side) {
        let Link::Connected(link) = &mut self.links[side] else { return };
        let has_progress = link.check_delivery(clock::now());
        if has_progress {
            self.report_routes(|_| ());
        }
    }

    /// Queues the deferred End-of-RIB once the route set is complete.
    pub(super) fn end_deferral(&mut self) {
        let Some(restart) = &mut self.restart else { return };
        let has_ended = restart.end_deferral(*self.context.draining.get());
        if !has_ended {
            return;
        }

        // The last route set may not have been read yet, and must precede the marker.
        self.routes_changed = true;
        for side in Side::ALL {
            if let Some(adj_out) = self.links[side].adj_out_mut() {
                adj_out.queue_end_of_rib();
            }
        }
    }

    /// Whether the peer may retain routes if the connection closes. Without a session it may still hold those of the
    /// previous process, which a NOTIFICATION would remove.
    pub(super) fn may_retain_routes(&self) -> bool {
        let Some(restart) = &self.restart else { return false };
        let is_established = self.fsm.state().name() == StateName::Established;
        !is_established || restart.is_supported()
    }
}

fn report_deferral(status_writer: &StatusWriter, deferral: Deferral) {
    status_writer.update(|status| status.is_deferring = deferral != Deferral::Over);
}

/// Copies the routes of both connections to the status. The peer may hold a connection's routes until it closes.
pub(super) fn copy_routes(links: &BySide<Link>, status: &mut PeerStatus) {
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

    status.outstanding = outstanding;
    status.announced = announced;
    status.paths = paths;
    status.unsendable = unsendable;
    status.families = links.iter().filter_map(Link::adj_out).flat_map(AdjOut::sendable_families).collect();
}
