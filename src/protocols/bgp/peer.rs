//! One peer: drives its state machine and its Adj-RIB-Out over a socket.
//!
//! ```text
//! loop { turn: lease expiry, timers, routes, write, delivery, shutdown   until no actions remain
//!        wait: deadline, routes, commands, socket }
//! ```
//!
//! Invariants: lease expiry is checked before every write, and a connection with an expired route is reset. No step
//! blocks on the peer. Input is read last, one chunk per iteration, so that a flood cannot starve other work.

mod admission;
mod attempt;
mod bfd;
mod conflict;
mod connection;
mod desired;
mod hold_off;
mod input;
mod link;
mod output;
mod probe;
mod repeated_failure;
mod restart;
mod status;
mod stop;
mod traffic;
mod transition;

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::mpsc;

pub(super) use desired::{DesiredPeer, ExitReason};
pub(crate) use restart::{GracefulRestart, Loading};
pub(crate) use status::PeerStatus;
pub use status::StatusMessage;
pub(super) use status::{StatusWriter, Statuses};
pub(super) use stop::{Routes, StopRequest};
pub use traffic::Direction;
pub(crate) use traffic::Traffic;

use super::RouteSet;
use super::adj_out::{AdjOut, Profile};
use super::declared::SessionOptions;
use super::discovery::Discovery;
use super::fsm::{self, Action, BySide, Close, Input, Negotiated, Peering, SessionState, Side};
use super::keys::Keys;
use super::listener::ListenerKeys;
use super::next_hops::{HostAddresses, NextHops, OwnAddresses};
use super::settings::{LocalEnd, Passwords, PeerSettings};
use super::socket::{self, Target};
use super::speaker::user_timeout;
use super::watchdog::Watchdog;
use crate::base::clock::{self, Timer};
use crate::base::publish;
use crate::base::time::Instant;
use crate::host::net::primary_name;
use crate::protocols::bfd::Service;
use crate::wire::bgp::Outgoing;
use admission::next_incoming;
use attempt::{Attempt, PasswordProbe};
use bfd::Bfd;
use conflict::Conflict;
use link::Link;
use repeated_failure::RepeatedFailure;
use restart::Restart;
use stop::Stopping;

/// The timeout for delivering a NOTIFICATION after an error.
const NOTIFICATION_TIMEOUT: Duration = Duration::from_secs(1);

/// The channels and shared services of a peer task.
#[derive(Debug)]
pub(super) struct PeerContext {
    pub(super) routes: publish::Receiver<RouteSet>,
    pub(super) passwords: publish::Receiver<Passwords>,
    /// This host's addresses, VIPs among them.
    pub(super) addresses: publish::Receiver<HostAddresses>,
    pub(super) stop: publish::Receiver<Option<StopRequest>>,
    /// The desired state of this peer.
    pub(super) desired: publish::Receiver<DesiredPeer>,
    /// Whether routes should carry GRACEFUL_SHUTDOWN, if that is enabled for the peer.
    pub(super) draining: publish::Receiver<bool>,
    pub(super) report: StatusWriter,
    pub(super) watchdog: Watchdog,
    /// The BFD service, if any peer uses BFD.
    pub(super) bfd: Option<Service>,
    /// The queue of incoming connections, if they are accepted.
    pub(super) incoming: Option<mpsc::Receiver<TcpStream>>,
    /// The TCP-MD5 keys for incoming connections.
    pub(super) listener: Option<ListenerKeys>,
    /// The Graceful Restart settings, if it is enabled.
    pub(super) graceful_restart: Option<GracefulRestart>,
}

#[derive(Debug)]
pub(super) struct Peer {
    fsm: Peering,
    target: Target,
    settings: PeerSettings,
    options: SessionOptions,
    local_as: u32,
    ibgp: bool,
    context: PeerContext,
    links: BySide<Link>,
    /// The FSM requested an outgoing connection while the previous one was still closing.
    dial_pending: bool,
    /// Router discovery, for an unnumbered peer.
    discovery: Option<Discovery>,
    keys: Keys,
    traffic: Traffic,
    /// The connection attempt in progress.
    attempt: Option<Attempt>,
    /// The TCPMinTTLDrop counter at the start of the last attempt.
    ttl_drops_before: Option<u64>,
    /// Probes the new password while the session uses the old one.
    password_probe: Option<PasswordProbe>,
    repeated_failure: RepeatedFailure,
    conflict: Conflict,
    bfd: Option<Bfd>,
    restart: Option<Restart>,
    /// The desired routes may have changed since the Adj-RIB-Out was last updated.
    routes_changed: bool,
    /// Whether the route channel is still open.
    routes_open: bool,
    stopping: Option<Stopping>,
    /// Whether the speaker-wide stop request has been received.
    is_stop_requested: bool,
    timer: Timer,
}

impl Peer {
    /// Creates a peer in Idle. Must be called inside a tokio runtime.
    pub(super) fn new(
        machine: fsm::Config,
        target: Target,
        settings: PeerSettings,
        context: PeerContext,
    ) -> io::Result<Self> {
        let bfd = Bfd::new(context.bfd.as_ref(), &settings, clock::now());
        let options = context.desired.get().options.clone();
        let mut fsm = Peering::new(machine.clone(), settings.connect);
        fsm.set_connect_retry(options.connect_retry);
        Ok(Self {
            local_as: machine.local_as,
            ibgp: machine.is_ibgp(),
            conflict: Conflict::new(Duration::from_secs(machine.hold_time.into())),
            fsm,
            options,
            keys: Keys::new(settings.password.clone()),
            target,
            discovery: settings.host.interface().map(Discovery::start).transpose()?,
            settings,
            traffic: context.report.traffic(),
            restart: context.graceful_restart.clone().map(Restart::new),
            context,
            links: BySide::default(),
            dial_pending: false,
            attempt: None,
            ttl_drops_before: None,
            password_probe: None,
            repeated_failure: RepeatedFailure::default(),
            bfd,
            routes_changed: true,
            routes_open: true,
            stopping: None,
            is_stop_requested: false,
            timer: Timer::new()?,
        })
    }

    /// Runs until a requested shutdown completes.
    pub(super) async fn run(mut self) {
        self.fsm.handle_both(clock::now(), &Input::Start);
        loop {
            self.turn();
            // BFD signals AdminDown only after the BGP session has closed.
            if self.is_session_shut_down() && self.take_down_bfd() {
                return;
            }
            self.wait().await;
        }
    }

    fn is_session_shut_down(&self) -> bool {
        let is_idle = self.fsm.is_stopped() && self.links.iter().all(|link| matches!(link, Link::None));
        self.stopping.is_some() && is_idle
    }

    /// Performs all work that is ready, starting with timers.
    fn turn(&mut self) {
        loop {
            let now = clock::now();
            self.check_timers(now);
            self.run_actions(now);
            self.end_drain(now);
            self.end_deferral();
            self.recheck_conflict(now);
            if let Some(bfd) = &mut self.bfd {
                bfd.start_if_due(now);
            }

            for side in Side::ALL {
                self.queue_updates(now, side);
                self.write(side);
                self.check_delivery(side);
                self.check_closing(side);
            }
            self.finish_shutdown(now);
            if !self.fsm.has_actions() {
                return;
            }
        }
    }

    /// Waits for one event and handles it. The branches are in order of priority.
    async fn wait(&mut self) {
        let can_admit = self.can_admit(clock::now());
        let deadline = self.next_deadline();
        let (side, event) = tokio::select! {
            biased;
            () = self.timer.until(deadline) => return,
            request = self.context.stop.changed(), if !self.is_stop_requested => {
                self.on_stop_request(request.is_ok());
                return;
            }
            routes = self.context.routes.changed(), if self.routes_open => {
                self.routes_open = routes.is_ok();
                self.routes_changed = true;
                return;
            }
            Ok(()) = self.context.draining.changed() => {
                self.routes_changed = true;
                return;
            }
            Ok(()) = self.context.desired.changed() => return self.on_desired_state(clock::now()),
            Ok(()) = self.context.passwords.changed() => return self.on_password_change(clock::now()),
            Ok(()) = self.context.addresses.changed() => return self.update_next_hops(),
            () = Restart::changed(&mut self.restart) => return,
            () = Bfd::changed(&mut self.bfd) => return self.on_bfd_change(clock::now()),
            answer = PasswordProbe::answer(&mut self.password_probe) => {
                return self.on_probe_result(clock::now(), answer);
            }
            attempts = self.conflict.attempts() => return self.on_attempts(clock::now(), attempts),
            stream = next_incoming(&mut self.context.incoming), if can_admit => {
                return self.admit(clock::now(), stream);
            }
            event = self.links.outgoing.event() => (Side::Outgoing, event),
            event = self.links.incoming.event() => (Side::Incoming, event),
            // Queue the next batch of UPDATEs only after other events and tasks have run.
            () = tokio::task::yield_now(), if self.has_pending_updates() => return,
        };
        self.on_event(side, event);
    }

    /// Whether UPDATEs are pending and the write buffer has room. If it is full, socket readiness wakes the task.
    fn has_pending_updates(&self) -> bool {
        self.links.iter().any(|link| match link {
            Link::Live(live) if live.closing.is_none() && live.connection.has_room(0) => {
                live.adj_out.as_ref().is_some_and(|adj| !adj.is_drained())
            }
            Link::Live(_) | Link::Discovering(_) | Link::Dialing(_) | Link::None => false,
        })
    }

    fn next_deadline(&self) -> Option<Instant> {
        let stopping = self.stopping.as_ref().and_then(Stopping::next_deadline);
        let links = self.links.iter().filter_map(Link::next_deadline).min();
        let bfd = self.bfd.as_ref().and_then(Bfd::next_deadline);
        [self.fsm.next_deadline(), links, stopping, bfd, self.conflict.next_deadline()].into_iter().flatten().min()
    }

    fn run_actions(&mut self, now: Instant) {
        while let Some((side, action)) = self.fsm.poll_action() {
            match action {
                Action::Dial => self.dial(now),
                Action::Send(message) => self.send(now, side, message),
                Action::Up(negotiated) => self.on_established(now, side, &negotiated),
                Action::Resend(family) => {
                    if let Some(adj) = self.links[side].adj_out_mut() {
                        adj.resend(family);
                    }
                }
                Action::Close(how) => self.close(now, side, how),
                Action::Changed { from, to, reason } => self.on_state_change(now, side, from, to, &reason),
            }
        }
    }

    /// Starts an outgoing attempt once the previous connection has closed. An unnumbered peer is discovered first.
    fn dial(&mut self, now: Instant) {
        if !matches!(self.links.outgoing, Link::None) {
            self.dial_pending = true;
            return;
        }
        match &self.discovery {
            Some(discovery) => self.links.outgoing = Link::Discovering(discovery.find()),
            None => self.connect(now),
        }
    }

    /// Opens the TCP connection, unless another speaker on this node or BFD strict mode rules it out.
    fn connect(&mut self, now: Instant) {
        if let Some(why) = self.outgoing_conflict(now).or_else(|| self.blocked_by_bfd()) {
            return self.fsm.handle(now, Side::Outgoing, Input::Down(why));
        }
        self.begin_attempt(now);
        match self.target.connect_in(self.options.vrf.as_deref(), &self.is_vip()) {
            Ok(stream) => self.links.outgoing = Link::Dialing(stream),
            Err(error) => self.fsm.handle(now, Side::Outgoing, Input::Down(error.to_string())),
        }
    }

    fn send(&mut self, now: Instant, side: Side, mut message: Outgoing) {
        if let (Outgoing::Open(open), Some(restart)) = (&mut message, &self.restart) {
            restart.offer(open);
        }

        let session = self.fsm.session(side);
        let Link::Live(live) = &mut self.links[side] else { return };
        if let Outgoing::Notification(notification) = &message {
            let record = StatusMessage { at: now, text: notification.to_string() };
            self.context.report.update(|status| status.last_sent = Some(record));
            self.traffic.notified(Direction::Sent, notification);
        }

        // A KEEPALIVE behind pending output is redundant, and skipping it keeps the buffer bounded. Before Established
        // it is always sent, because it confirms the peer's OPEN.
        let is_redundant = message == Outgoing::Keepalive && live.adj_out.is_some() && !live.connection.is_flushed();
        if !is_redundant {
            live.connection.queue(&message, &session);
            self.traffic.sent(message.kind(), 1);
            tracing::debug!(peer = %self.settings.key(), event = "bgp_sent", "sent {}", message.kind().name());
        }
    }

    /// Creates the Adj-RIB-Out of a newly established session from the negotiated parameters.
    fn on_established(&mut self, now: Instant, side: Side, negotiated: &Negotiated) {
        let Some(hops) = self.next_hops(side, negotiated) else { return };
        let loopback_next_hop = self.allows_loopback_next_hop(side);
        let Link::Live(live) = &mut self.links[side] else { return };
        let _ = socket::set_user_timeout(live.connection.stream(), user_timeout(negotiated.hold_time));

        let adj_out = live.adj_out.insert(AdjOut::new(Profile {
            peer: self.settings.host.clone(),
            local_as: self.local_as,
            ibgp: self.ibgp,
            families: negotiated.families.clone(),
            next_hop_v4: hops.v4,
            next_hop_v6: hops.v6,
            attributes: self.settings.attributes.clone(),
            loopback_next_hop,
        }));
        adj_out.set_names(self.options.names.clone());
        if let Some(restart) = &mut self.restart {
            restart.established();
        }

        if let Some(bfd) = &mut self.bfd {
            bfd.established(now);
        }
        self.routes_changed = true;
    }

    /// Whether the next hop may be a loopback address. A session with a loopback address at either end leads to a
    /// routing daemon on this host, which replaces the next hop when it advertises the route.
    fn allows_loopback_next_hop(&self, side: Side) -> bool {
        let is_from_loopback = self.links[side].local().is_some_and(|local| local.ip().is_loopback());
        self.settings.loopback_next_hop || is_from_loopback || self.target.peer.ip().is_loopback()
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
        let peer = self.target.peer.ip();
        let own = OwnAddresses::collect(local, peer, interface.as_deref(), &self.context.addresses.get(), is_eligible);
        Some(NextHops::choose(&own, settings, negotiated))
    }

    /// Handles a change of local addresses or VIPs. Routes whose next hop changed are re-advertised without a reset.
    fn update_next_hops(&mut self) {
        for side in Side::ALL {
            let SessionState::Established { negotiated, .. } = self.fsm.side(side) else { continue };
            let Some(hops) = self.next_hops(side, negotiated) else { continue };
            if let Some(adj) = self.links[side].adj_out_mut() {
                self.routes_changed |= adj.set_next_hops(hops);
            }
        }
    }

    fn close(&mut self, now: Instant, side: Side, how: Close) {
        if side == Side::Outgoing && self.dial_pending {
            // Cancel the deferred attempt. The existing connection is already closing.
            self.dial_pending = false;
            return;
        }
        let deadline = self.stopping.as_ref().map_or(now + NOTIFICATION_TIMEOUT, |stopping| stopping.deadline(now));
        match (how, &mut self.links[side]) {
            (Close::Deliver, Link::Live(live)) => live.closing = Some(deadline),
            (Close::Deliver | Close::Drop, _) => self.drop_link(side),
        }
    }

    /// Closes the connection, with a RST if the kernel would otherwise keep sending unacknowledged data.
    fn drop_link(&mut self, side: Side) {
        match &self.links[side] {
            Link::Live(live) if !live.connection.is_delivered() => self.reset_link(side),
            Link::Live(_) | Link::Discovering(_) | Link::Dialing(_) | Link::None => self.forget_link(side),
        }
    }

    /// Aborts the connection with a RST.
    fn reset_link(&mut self, side: Side) {
        if let Link::Live(live) = &self.links[side] {
            live.connection.reset();
        }
        self.forget_link(side);
    }

    fn forget_link(&mut self, side: Side) {
        self.links[side] = Link::None;
        output::report_routes(&self.context.report, &self.links);
        self.report_local();
    }

    /// Handles a socket error during the operation `doing`.
    fn on_socket_error(&mut self, now: Instant, side: Side, doing: &str, error: &io::Error) {
        match error.kind() {
            io::ErrorKind::TimedOut => {
                self.on_connection_lost(now, side, "timed out waiting for a TCP acknowledgement")
            }
            _ => self.on_connection_lost(now, side, &format!("{doing}: {error}")),
        }
    }

    /// Handles a connection that was lost or must be dropped.
    fn on_connection_lost(&mut self, now: Instant, side: Side, why: &str) {
        if let Link::Live(live) = &self.links[side]
            && live.closing.is_some()
        {
            tracing::debug!(
                peer = %self.settings.key(),
                reason = why,
                event = "bgp_close_interrupted",
                "connection lost while closing"
            );
            return self.closed(now, side);
        }
        self.fsm.handle(now, side, Input::Down(why.to_owned()));
    }
}

#[cfg(test)]
mod tests;
