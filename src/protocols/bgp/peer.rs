//! One peer: drives its state machine and its Adj-RIB-Out over a socket.
//!
//! ```text
//! loop { work: lease expiry, timers, routes, write, delivery, shutdown   until no actions remain
//!        wait: deadline, routes, commands, socket }
//! ```
//!
//! Invariants: lease expiry is checked before every write, and a connection with an expired route is reset. No step
//! blocks on the peer. Input is read after timers and commands, one chunk at a time, so a flood cannot starve them.
//!
//! [`Peer`] reacts to events here, opens and closes connections in `connecting`, and uses them in `exchange`. Every
//! other module is a part with its own state, which does not know `Peer`.

mod bfd;
mod conflict;
mod connecting;
mod connection;
mod deferral;
mod dialer;
mod exchange;
mod link;
mod password;
mod relay;
mod report;
mod restart;
mod status;
mod stop;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ipnetwork::IpNetwork;
use secrecy::SecretString;
use tokio::net::TcpStream;
use tokio::sync::mpsc;

use self::bfd::{Bfd, CEASE_TIMEOUT, path_between};
use self::conflict::{Conflict, WatchResult};
use self::connecting::next_incoming;
use self::dialer::Dialer;
use self::link::{Event, Link};
use self::password::{ProbeRound, Rotation};
use self::relay::Merger;
use self::report::{Reporter, Transition};
use self::restart::Restart;
use self::stop::{DEFAULT_STOP_TIMEOUT, Shutdown, StopCause};
use super::fsm::{self, Action, BySide, Input, Peering, Reason, Reset, Side, StateName};
use super::listener::ListenerKeys;
use super::md5::ProbeResult;
use super::next_hops::HostAddresses;
use super::other_speaker::Endpoints;
use super::settings::{Connect, Passwords, PeerSettings};
use super::socket::Target;
use super::watchdog::Watchdog;
use super::{Mismatch, Obstacle, RouteSet};
use crate::bfd::Service;
use vipcast_base::time::Instant;
use vipcast_base::vip::PeerHost;
use vipcast_runtime::clock::{self, Timer};
use vipcast_runtime::publish;

pub(super) use relay::{Guest, Host};
pub use relay::{Relay, SessionProbe};
pub use restart::{GracefulRestart, Loading};
pub use status::PeerStatus;
pub use status::{Direction, StatusMessage};
pub(super) use status::{StatusWriter, Statuses};
pub(super) use stop::{Routes, StopRequest};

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

/// The desired state of a peer task.
#[derive(Clone, Debug)]
pub(super) struct DesiredPeer {
    /// The desired settings. Only those that need no session reset are applied.
    pub(super) settings: PeerSettings,
    /// Set if the task should exit.
    pub(super) exit_reason: Option<ExitReason>,
}

/// Why a single peer task should exit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExitReason {
    /// The peer was removed from the configuration.
    Removed,
    /// A session parameter changed, so a new task will replace this one.
    Changed,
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
    /// Why the last outgoing attempt that failed has done so.
    dial_failure: Obstacle,
    rotation: Rotation,
    reporter: Reporter,
    /// Keeps the session down for other BGP speakers on this node.
    conflict: Conflict,
    bfd: Option<Bfd>,
    /// The Graceful Restart state, if it is enabled.
    restart: Option<Restart>,
    /// Adds the routes of another process on this node.
    merger: Merger,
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
        if settings.chooses_families() {
            fsm.enable_fallback(settings.transport());
        }
        Ok(Self {
            local_as: fsm_config.local_as,
            ibgp: fsm_config.is_ibgp(),
            // A predecessor with default timers has offered a hold time as long as the patience.
            conflict: Conflict::new(fsm_config.patience.unwrap_or(fsm_config.first_hold_time())),
            fsm,
            rotation: Rotation::new(settings.password.clone()),
            dialer: Dialer::new(target, &settings)?,
            settings,
            reporter: Reporter::new(context.status.clone()),
            restart: context.graceful_restart.clone().map(Restart::new),
            context,
            links: BySide::default(),
            dial_pending: false,
            dial_failure: Obstacle::Unreachable,
            bfd,
            merger: Merger::default(),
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
            Ok(()) = self.merger.routes.changed() => {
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
            event = self.links.outgoing.event() => (Side::Outgoing, event),
            event = self.links.incoming.event() => (Side::Incoming, event),
            // Unread input may end the session that a new connection would collide with.
            stream = next_incoming(&mut self.context.incoming), if can_admit => {
                return self.admit(clock::now(), stream);
            }
            // Queue the next batch of UPDATEs only after other events and tasks have run.
            () = tokio::task::yield_now(), if self.has_pending_updates() => return,
        };
        // A socket that stays readable never makes this task wait, which would starve the other sessions.
        if matches!(event, Event::Readable) {
            tokio::task::yield_now().await;
        }
        self.on_event(side, event);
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

    fn on_event(&mut self, side: Side, event: Event) {
        let now = clock::now();
        match event {
            Event::Discovered(Ok(address)) => self.on_discovered(now, address),
            Event::Discovered(Err(error)) => self.fail_attempt(now, Obstacle::NotDiscovered, error.to_string()),
            Event::Dialed(Ok(())) => self.on_connected(now),
            Event::Dialed(Err(error)) => {
                self.fail_attempt(now, Obstacle::of_handshake(&error), format!("connect: {error}"));
            }
            Event::Readable => self.read(now, side),
            // The next round of `run_ready_work` writes.
            Event::Writable => {}
            Event::Failed(error) => self.on_connection_lost(now, side, &error.to_string()),
        }
    }

    /// Resets connections with expired routes and runs the FSM timers. If a timer is due, pending input is read first:
    /// after a process pause, the socket may hold a KEEPALIVE that arrived on time.
    fn check_timers(&mut self, now: Instant) {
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

    /// Updates conflict detection and password rotation, and then logs and publishes the transition.
    fn on_state_change(&mut self, now: Instant, side: Side, from: StateName, to: StateName, reason: &Reason) {
        let obstacle = Obstacle::of(from, reason, self.dial_failure, || self.dialer.target.is_out_of_reach());
        let mut text = self.dialer.describe_reason(from, reason, self.settings.hops, &self.context.status);
        // The state machine has the reason of a blocked attempt only as text, in which the remedy is not separate.
        if obstacle == Some(Obstacle::OtherSpeaker)
            && let Some(blocked) = self.conflict.reason()
        {
            text = blocked.clone();
        }
        if let Some(hint) = self.conflict.track(now, to, self.fsm.state().name(), reason) {
            text = hint.prefixed(format!("{text}; ")).with_auth_failure(text.auth_failure);
        }
        let local = self.links[self.fsm.furthest()].local();
        if to == StateName::Established
            && let Some(local) = local
        {
            self.conflict.start_watch(local, self.dialer.target.peer);
        }

        if let Some(mismatch) = self.reporter.mismatch(reason, self.local_as, self.settings.asn) {
            text = format!("{text}; the peer {}", mismatch.cause()).into();
            if matches!(mismatch, Mismatch::Capabilities(_)) && self.fsm.is_falling_back(side) {
                text = format!("{text}; retrying with other address families").into();
            } else {
                self.context.status.update(|status| status.mismatch = Some(mismatch));
            }
        } else if to == StateName::Established || *reason == Reason::ConfigChanged {
            self.context.status.update(|status| status.mismatch = None);
        }

        if to == StateName::OpenSent {
            self.update_needed_family(side);
        }
        self.track_password(side, from, to, reason);
        let is_intended = matches!(reason, Reason::Stopped | Reason::ConfigChanged) || self.shutdown.is_some();
        // Losing collision resolution is not a failure.
        let has_other_connection = self.fsm.state().name() >= StateName::OpenConfirm;
        let is_failure = to == StateName::Idle && !is_intended && !has_other_connection;

        let transition = Transition { side, from, to, text, is_failure, obstacle };
        self.reporter.log_transition(&transition, &self.settings);
        self.reporter.report_state(now, transition, self.fsm.state(), local);
    }

    /// Tells the state machine which family to keep. A follower has no routes, but knows the control plane's VIPs.
    fn update_needed_family(&mut self, side: Side) {
        let routes = self.context.routes.get();
        let vips = self.settings.avoid_source.iter().copied();
        let addresses = routes.routes.keys().map(IpNetwork::ip).chain(vips);
        self.fsm.set_needed_family(side, fsm::needed_family(addresses, self.settings.host.address()));
    }

    /// Applies new settings to the running session, or starts to close it.
    fn on_desired_state(&mut self, now: Instant) {
        let DesiredPeer { settings, exit_reason } = DesiredPeer::clone(&self.context.desired.get_and_update());
        match exit_reason {
            Some(reason) => self.stop_peer(now, reason),
            None => {
                // A removed peer may have been configured again before its shutdown got far.
                self.cancel_removal();
                self.apply_settings(settings);
                self.reset_if_source_is_vip(now);
            }
        }
    }

    /// Applies the settings that a running session can change. The supervisor replaces the task for any other.
    fn apply_settings(&mut self, settings: PeerSettings) {
        // The pattern is exhaustive, so that a new field does not compile until it is classified.
        let PeerSettings {
            description,
            avoid_source,
            attributes,
            bfd,
            shutdown_text,
            graceful_shutdown,
            connect_retry,
            names,
            // Passwords have their own channel.
            password: _,
            password_file: _,
            // These need a new session.
            host: _,
            port: _,
            asn: _,
            hops: _,
            connect: _,
            source: _,
            families: _,
            has_default_families: _,
            require_families: _,
            extended_next_hop: _,
            next_hop_v4: _,
            next_hop_v6: _,
            loopback_next_hop: _,
            vrf: _,
            overrides: _,
        } = settings;

        if let (Some(session), Some(timers)) = (&self.bfd, bfd) {
            session.set_timers(timers);
        }
        for side in Side::ALL {
            if let Some(adj_out) = self.links[side].adj_out_mut() {
                adj_out.set_attributes(attributes.clone());
                adj_out.set_names(names.clone());
            }
        }

        self.fsm.set_connect_retry(connect_retry);
        self.settings.connect_retry = connect_retry;
        self.settings.names = names;
        self.settings.description = description;
        self.settings.shutdown_text = shutdown_text;
        self.settings.graceful_shutdown = graceful_shutdown;
        self.settings.avoid_source = avoid_source;
        self.settings.attributes = attributes;
        self.settings.bfd = bfd;
        self.routes_changed = true;
        // The next hops depend on `avoid_source`.
        self.update_next_hops();
    }

    /// Resets the session if its local address has become a VIP, which moves on failover.
    fn reset_if_source_is_vip(&mut self, now: Instant) {
        let is_vip = self.is_vip();
        let mut local_addresses = self.links.iter().filter_map(Link::local);
        if self.shutdown.is_none() && local_addresses.any(|local| is_vip(local.ip())) {
            self.fsm.handle_both(now, &Input::Reset(Reset::ConfigChange));
        }
    }

    /// Applies a password change. Without a connection, reconnects immediately. An existing connection keeps its
    /// password until the peer accepts the new one.
    fn on_password_change(&mut self, now: Instant) {
        let password = self.context.passwords.get_and_update().get(&self.settings.key()).cloned();
        let Some(password) = &password else { return };
        let is_connected = self.fsm.state().name().is_connected();
        let has_changed = self.rotation.change(password, is_connected);
        if !has_changed {
            return;
        }

        self.set_listener_key(password);
        self.drop_queued();
        let peer = self.settings.key();
        let description = self.settings.description();
        tracing::info!(%peer, description, event = "password_changed", "TCP-MD5 password changed");

        // A session that is shutting down needs no new connection. In passive mode, the peer reconnects by itself.
        if self.shutdown.is_some() || self.settings.connect == Connect::Passive {
            return;
        }

        if is_connected {
            self.probe_new_password(ProbeRound::First);
        } else {
            self.reconnect(now);
        }
    }

    /// Gives the listener the new password. This affects only new connections.
    fn set_listener_key(&self, password: &SecretString) {
        let Some(listener) = &self.context.listener else { return };
        let PeerHost::Address(address) = self.settings.host else { return };
        if let Err(error) = listener.set(address, password) {
            tracing::error!(
                peer = %self.settings.key(),
                reason = %error,
                event = "password_install_failed",
                "failed to set the new TCP-MD5 key on the BGP listener"
            );
        }
    }

    /// Resets the session if the peer accepts the new password, and otherwise probes again.
    fn on_probe_result(&mut self, now: Instant, result: ProbeResult) {
        if self.shutdown.is_some() {
            return self.rotation.cancel_probe();
        }
        let is_accepted = self.rotation.finish_probe(result, &self.settings);
        if is_accepted {
            self.reconnect(now);
        } else {
            self.probe_new_password(ProbeRound::Retry);
        }
    }

    /// Resets the session and reconnects immediately. An open connection cannot be rekeyed: the kernel would accept the
    /// key and then drop every incoming segment.
    fn reconnect(&mut self, now: Instant) {
        self.rotation.use_configured();
        self.fsm.handle_both(now, &Input::Reset(Reset::ConfigChange));
    }

    fn probe_new_password(&mut self, round: ProbeRound) {
        self.rotation.start_probe(round, &self.dialer.target, self.is_vip());
    }

    /// Updates password rotation after a state transition.
    fn track_password(&mut self, side: Side, from: StateName, to: StateName, reason: &Reason) {
        if side == Side::Incoming {
            let is_outgoing_in_use = self.dialer.has_attempt() || self.fsm.side(Side::Outgoing).name().is_connected();
            return self.rotation.track_incoming(from, to, is_outgoing_in_use);
        }

        if from == StateName::Connect {
            self.dialer.end_attempt();
        }
        self.rotation.track_outgoing(from, to, reason);
        if to == StateName::OpenSent {
            self.probe_new_password(ProbeRound::First);
        }
    }

    /// Sets the BFD path to a connection's endpoints. BFD keeps running there if the connection is lost.
    fn set_bfd_path(&mut self, now: Instant, local: SocketAddr, remote: SocketAddr) {
        let Some(bfd) = &mut self.bfd else { return };
        bfd.on_connected(now, path_between(local, remote, &self.settings, self.ibgp));
    }

    /// Handles a BFD status change.
    fn on_bfd_change(&mut self, now: Instant) {
        let Some(bfd) = &mut self.bfd else { return };
        let change = bfd.read_change(&self.settings, &self.context.status, self.shutdown.is_some());

        // A path failure ends the BGP session at once.
        if change.has_failed {
            self.fsm.handle_both(now, &Input::Reset(Reset::BfdDown));
            self.run_actions(now);
            for side in Side::ALL {
                self.links[side].close_by(now + CEASE_TIMEOUT);
            }
        }

        // The peer is reachable again, so skip the remaining backoff.
        if change.has_recovered && self.is_backing_off() {
            self.fsm.handle(now, Side::Outgoing, Input::Start);
        }
    }

    /// Connects as soon as the other speaker has gone, without waiting for the backoff.
    fn recheck_conflict(&mut self, now: Instant) {
        let Some(endpoints) = self.conflict.due_recheck(now) else { return };
        let is_clear = self.check_conflict(now, endpoints).is_none();
        if is_clear && self.is_backing_off() {
            self.fsm.handle(now, Side::Outgoing, Input::Start);
        }
    }

    /// Handles the result of the watch: closes the session if the router has rejected another speaker because of it.
    fn on_watch_result(&mut self, now: Instant, result: io::Result<WatchResult>) {
        let Some(endpoints) = self.conflict.finish_watch(result, &self.settings) else { return };
        // The session is ending anyway.
        if self.shutdown.is_some() {
            return;
        }

        // The reset sends a Cease and reconnects at once, so the hold-off must be in force before it.
        self.conflict.start_hold_off(now);
        self.fsm.handle_both(now, &Input::Reset(Reset::ConfigChange));
        self.run_actions(now);
        // A passive peer makes no attempt that would block the session.
        self.check_conflict(now, endpoints);
    }

    /// Searches for another speaker, and returns why the session is blocked. That stops BFD unless it is in use.
    fn check_conflict(&mut self, now: Instant, endpoints: Endpoints) -> Option<String> {
        let reason = self.conflict.search(now, endpoints, &self.settings, &self.context.status)?;
        // The other speaker needs the BFD port as well. Dropping the handle releases it.
        let is_connected = self.fsm.state().name().is_connected();
        if !is_connected && self.bfd.as_ref().is_some_and(Bfd::has_path) {
            self.bfd = Bfd::new(self.context.bfd.as_ref(), &self.settings, clock::now());
            self.context.status.update(|status| status.bfd = None);
        }
        Some(reason)
    }

    /// Handles the speaker-wide stop request. Without a session there are no routes to drain, so it stops immediately.
    fn on_stop_request(&mut self, cause: StopCause) {
        let now = clock::now();
        self.is_stop_requested = true;
        self.routes_changed = true;
        let request = Option::clone(&self.context.stop.get_and_update());
        if let Some(shutdown) = &mut self.shutdown {
            // This peer was already shutting down individually.
            return shutdown.skip_drain(now);
        }

        let (request, drain_period) = match request {
            Some(request) if cause == StopCause::Requested => (request, self.settings.graceful_shutdown),
            // The last handle was dropped, so nothing waits for a graceful shutdown period.
            Some(_) | None => {
                let deadline = now + DEFAULT_STOP_TIMEOUT;
                (StopRequest { text: String::new(), deadline, routes: Routes::Withdraw }, None)
            }
        };

        let is_restart = request.routes == Routes::Retain && self.may_retain_routes();
        if !is_restart {
            self.log_graceful_shutdown(drain_period);
        }

        let mut shutdown = Shutdown::begin(now, request, self.settings.shutdown_text.as_deref(), drain_period);
        if is_restart {
            shutdown = shutdown.for_restart(now);
        }
        self.shutdown = Some(shutdown);
    }

    /// Stops only this peer, for removal or restart.
    fn stop_peer(&mut self, now: Instant, reason: ExitReason) {
        match (reason, &mut self.shutdown) {
            (ExitReason::Removed, None) => {
                let drain_period = self.settings.graceful_shutdown;
                self.log_graceful_shutdown(drain_period);
                self.shutdown = Some(Shutdown::for_removal(now, drain_period));
                self.routes_changed = true;
            }
            (ExitReason::Changed, None) => self.shutdown = Some(Shutdown::for_reset(now)),
            // A replacement task is waiting, so the graceful shutdown period ends early.
            (ExitReason::Changed, Some(shutdown)) => {
                shutdown.skip_drain(now);
                self.routes_changed = true;
            }
            // The shutdown in progress also serves the removal.
            (ExitReason::Removed, Some(_)) => {}
        }
    }

    /// Cancels the peer's removal, unless withdrawal has already started.
    fn cancel_removal(&mut self) {
        if self.shutdown.as_ref().is_some_and(Shutdown::is_draining) && !self.is_stop_requested {
            self.shutdown = None;
            self.routes_changed = true;
        }
    }

    /// Logs the start of the graceful shutdown period, if there is one and the peer has routes.
    fn log_graceful_shutdown(&self, drain_period: Option<Duration>) {
        if let Some(time) = drain_period
            && !self.links.iter().all(Link::has_no_outstanding_routes)
        {
            let peer = self.settings.key();
            let description = self.settings.description();
            let seconds = time.as_secs_f64();
            tracing::info!(
                %peer,
                description,
                seconds,
                event = "graceful_shutdown",
                "advertising routes with GRACEFUL_SHUTDOWN (RFC 8326) before withdrawing them"
            );
        }
    }

    /// Starts withdrawing routes once the graceful shutdown period has elapsed.
    fn end_drain(&mut self, now: Instant) {
        let Some(shutdown) = &mut self.shutdown else { return };
        let has_ended = shutdown.end_drain(now);
        if has_ended {
            self.routes_changed = true;
        }
    }

    /// Sends the Cease once the withdrawals are delivered or time out, or immediately if no session is established.
    /// A Graceful Restart closes the connection instead, because a NOTIFICATION makes the peer remove the routes.
    fn finish_shutdown(&mut self, now: Instant) {
        let Some(shutdown) = &mut self.shutdown else { return };
        if !shutdown.is_cease_pending() {
            return;
        }

        let is_restart = shutdown.is_restarting();
        // A restart leaves the routes with the peer, so it waits for the pending UPDATEs and not for withdrawals.
        let is_acknowledged = if is_restart {
            self.links.iter().all(Link::is_synchronized)
        } else {
            self.links.iter().all(Link::has_no_outstanding_routes)
        };
        // A pending change of the routes has not reached the Adj-RIB-Out yet.
        let is_delivered = is_acknowledged && !self.routes_changed;
        let should_close =
            is_delivered || shutdown.is_delivery_overdue(now) || self.fsm.state().name() != StateName::Established;
        if !should_close {
            return;
        }

        let cease = shutdown.cease(now);
        let deadline = shutdown.close_deadline(now);
        for side in Side::ALL {
            self.links[side].close_by(deadline);
        }
        if is_restart {
            // Without a connection, the stop that follows sends nothing.
            self.fsm.handle_both(now, &Input::Down("closed for a graceful restart".to_owned()));
        }
        self.fsm.handle_both(now, &Input::Stop(cease));
    }
}

#[cfg(test)]
mod tests;
