//! One peer: drives its state machine and its Adj-RIB-Out over a socket.
//!
//! ```text
//! loop { work: lease expiry, timers, routes, write, delivery, shutdown   until no actions remain
//!        wait: deadline, routes, commands, socket }
//! ```
//!
//! Invariants: lease expiry is checked before every write, and a connection with an expired route is reset. No step
//! blocks on the peer. Input is read last, one chunk per iteration, so that a flood cannot starve other work.
//!
//! The methods of [`Peer`] are grouped by job:
//!
//! - Opening a connection: `attempt` for outgoing ones, `admission` for incoming ones, and then `setup` and
//!   `established` for both.
//! - Using it: `input` and `output`.
//! - Ending it: `closing` for one connection, and `stop` for the whole session.
//! - Optional features: `bfd`, `password` for TCP-MD5 rotation, `restart` for Graceful Restart, and `conflict` for
//!   other speakers on this node.
//! - Reporting: `transition` and `status`.

mod admission;
mod attempt;
mod bfd;
mod closing;
mod conflict;
mod connection;
mod desired;
mod established;
mod hold_off;
mod input;
mod link;
mod output;
mod password;
mod probe;
mod repeated_failure;
mod restart;
mod route_log;
mod setup;
mod status;
mod stop;
mod traffic;
mod transition;

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use ipnetwork::IpNetwork;
use tokio::net::TcpStream;
use tokio::sync::mpsc;

use self::admission::next_incoming;
use self::attempt::Dialer;
use self::bfd::Bfd;
use self::conflict::Conflict;
use self::link::Link;
use self::password::Rotation;
use self::restart::Restart;
use self::stop::StopCause;
use self::stop::shutdown::Shutdown;
use self::transition::Reporter;
use super::RouteSet;
use super::fsm::{self, Action, BySide, Input, Peering, Side};
use super::listener::ListenerKeys;
use super::next_hops::HostAddresses;
use super::settings::{Passwords, PeerSettings};
use super::socket::Target;
use super::watchdog::Watchdog;
use crate::base::clock::{self, Timer};
use crate::base::publish;
use crate::base::time::Instant;
use crate::protocols::bfd::Service;
use crate::wire::bgp::Outgoing;

pub(super) use desired::{DesiredPeer, ExitReason};
pub(crate) use restart::{GracefulRestart, Loading};
pub(crate) use status::PeerStatus;
pub use status::StatusMessage;
pub(super) use status::{StatusWriter, Statuses};
pub(super) use stop::{Routes, StopRequest};
pub use traffic::Direction;
pub(crate) use traffic::Traffic;

/// The channels and shared services of a peer task.
#[derive(Debug)]
pub(super) struct PeerContext {
    pub(super) routes: publish::Receiver<RouteSet>,
    pub(super) passwords: publish::Receiver<Passwords>,
    /// This host's addresses, VIPs among them.
    pub(super) addresses: publish::Receiver<HostAddresses>,
    /// The speaker-wide stop request, once there is one.
    pub(super) stop: publish::Receiver<Option<StopRequest>>,
    /// The desired state of this peer.
    pub(super) desired: publish::Receiver<DesiredPeer>,
    /// Whether routes should carry GRACEFUL_SHUTDOWN, if that is enabled for the peer.
    pub(super) draining: publish::Receiver<bool>,
    /// Publishes this peer's status.
    pub(super) status: StatusWriter,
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

/// The state of one peer's task.
#[derive(Debug)]
pub(super) struct Peer {
    fsm: Peering,
    dialer: Dialer,
    settings: PeerSettings,
    local_as: u32,
    ibgp: bool,
    context: PeerContext,
    /// The connection of each direction. Both can be open until a collision is resolved.
    links: BySide<Link>,
    /// The FSM requested an outgoing connection while the previous one was still closing.
    dial_pending: bool,
    rotation: Rotation,
    reporter: Reporter,
    /// Keeps the session down for other BGP speakers on this node.
    conflict: Conflict,
    bfd: Option<Bfd>,
    /// The Graceful Restart state, if it is enabled.
    restart: Option<Restart>,
    /// The desired routes may have changed since the Adj-RIB-Out was last updated.
    routes_changed: bool,
    /// Whether the route channel is still open.
    routes_open: bool,
    /// The shutdown in progress.
    shutdown: Option<Shutdown>,
    /// Whether the speaker-wide stop request has been received.
    is_stop_requested: bool,
    timer: Timer,
}

impl Peer {
    /// Creates a peer in Idle. Must be called inside a tokio runtime.
    pub(super) fn new(
        fsm_config: fsm::Config,
        target: Target,
        settings: PeerSettings,
        context: PeerContext,
    ) -> io::Result<Self> {
        let bfd = Bfd::new(context.bfd.as_ref(), &settings, clock::now());
        let mut fsm = Peering::new(fsm_config.clone(), settings.connect);
        fsm.set_connect_retry(settings.connect_retry);
        Ok(Self {
            local_as: fsm_config.local_as,
            ibgp: fsm_config.is_ibgp(),
            conflict: Conflict::new(Duration::from_secs(fsm_config.hold_time.into())),
            fsm,
            rotation: Rotation::new(settings.password.clone()),
            dialer: Dialer::new(target, &settings)?,
            settings,
            reporter: Reporter::new(context.status.clone()),
            restart: context.graceful_restart.clone().map(Restart::new),
            context,
            links: BySide::default(),
            dial_pending: false,
            bfd,
            routes_changed: true,
            routes_open: true,
            shutdown: None,
            is_stop_requested: false,
            timer: Timer::new()?,
        })
    }

    /// Runs until a requested shutdown completes.
    pub(super) async fn run(mut self) {
        self.fsm.handle_both(clock::now(), &Input::Start);
        loop {
            self.run_ready_work();
            // BFD signals AdminDown only after the BGP session has closed.
            if self.is_session_shut_down() {
                let is_bfd_down = self.bfd.as_ref().is_none_or(Bfd::take_down);
                if is_bfd_down {
                    return;
                }
            }
            self.wait_for_event().await;
        }
    }

    /// Whether a shutdown has stopped both state machines and closed both connections.
    fn is_session_shut_down(&self) -> bool {
        let is_idle = self.fsm.is_stopped() && self.links.iter().all(|link| matches!(link, Link::None));
        self.shutdown.is_some() && is_idle
    }

    /// Performs all work that is ready. Timers come first, so that an expired route resets its connection before
    /// anything is written. A step can give the state machine new actions, so the steps repeat until it has none.
    fn run_ready_work(&mut self) {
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
    async fn wait_for_event(&mut self) {
        let can_admit = self.can_admit(clock::now());
        let deadline = self.next_deadline();
        let (side, event) = tokio::select! {
            biased;
            () = self.timer.until(deadline) => return,
            request = self.context.stop.changed(), if !self.is_stop_requested => {
                let cause = if request.is_ok() { StopCause::Requested } else { StopCause::HandlesDropped };
                self.on_stop_request(cause);
                return;
            }
            routes = self.context.routes.changed(), if self.routes_open => {
                self.routes_open = routes.is_ok();
                self.routes_changed = true;
                return;
            }
            // Draining changes the attributes of every route.
            Ok(()) = self.context.draining.changed() => {
                self.routes_changed = true;
                return;
            }
            Ok(()) = self.context.desired.changed() => return self.on_desired_state(clock::now()),
            Ok(()) = self.context.passwords.changed() => return self.on_password_change(clock::now()),
            Ok(()) = self.context.addresses.changed() => return self.update_next_hops(),
            // `end_deferral` reads the new value in the next round.
            () = Restart::changed(&mut self.restart) => return,
            () = Bfd::changed(&mut self.bfd) => return self.on_bfd_change(clock::now()),
            result = self.rotation.probe_result() => {
                return self.on_probe_result(clock::now(), result);
            }
            result = self.conflict.watch_result() => return self.on_watch_result(clock::now(), result),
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
            Link::Connected(link) if !link.is_closing() && link.connection.has_room() => {
                link.adj_out.as_ref().is_some_and(|adj_out| !adj_out.is_drained())
            }
            Link::Connected(_) | Link::Discovering(_) | Link::Dialing(_) | Link::None => false,
        })
    }

    fn next_deadline(&self) -> Option<Instant> {
        let shutdown = self.shutdown.as_ref().and_then(Shutdown::next_deadline);
        let links = self.links.iter().filter_map(Link::next_deadline).min();
        let bfd = self.bfd.as_ref().and_then(Bfd::next_deadline);
        [self.fsm.next_deadline(), links, shutdown, bfd, self.conflict.next_deadline()].into_iter().flatten().min()
    }

    /// Whether the outgoing side waits for its next attempt.
    fn is_backing_off(&self) -> bool {
        matches!(self.fsm.side(Side::Outgoing), fsm::SessionState::Idle { retry_at: Some(_) })
    }

    /// Returns a predicate that matches VIPs, which must not be used as the source address.
    fn is_vip(&self) -> impl Fn(IpAddr) -> bool + Clone + Send + Sync + use<> {
        let routes = self.context.routes.clone();
        let avoided_sources = self.settings.avoid_source.clone();
        move |address| avoided_sources.contains(&address) || routes.get().routes.contains_key(&IpNetwork::from(address))
    }

    fn run_actions(&mut self, now: Instant) {
        while let Some((side, action)) = self.fsm.poll_action() {
            match action {
                Action::Dial => self.dial(now),
                Action::Send(message) => self.send(now, side, message),
                Action::Up(negotiated) => self.on_established(now, side, &negotiated),
                Action::Resend(family) => {
                    if let Some(adj_out) = self.links[side].adj_out_mut() {
                        adj_out.resend(family);
                    }
                }
                Action::Close(mode) => self.close(now, side, mode),
                Action::Changed { from, to, reason } => self.on_state_change(now, side, from, to, &reason),
            }
        }
    }

    /// Executes [`Action::Send`]: queues the message, and records it in the counters and the status.
    fn send(&mut self, now: Instant, side: Side, mut message: Outgoing) {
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
}
