//! Stands in for a peer whose session another process has: passes it the routes, and publishes its reports as the
//! peer's status. The rest of this process cannot tell the difference.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use ipnetwork::IpNetwork;
use tokio::time::{sleep, timeout};

use super::messages::{Admission, Join, Prefix, Reader, Report, Route, Session, Update, Writer};
use super::{OFFER_TIMEOUT, SILENCE_LIMIT, connect, password_digest};
use crate::bfd;
use crate::bgp::adj_out::{DeadlineCounts, Path, Unsendable, configured_attributes};
use crate::bgp::fsm::StateName;
use crate::bgp::peer::stop::DEFAULT_STOP_TIMEOUT;
use crate::bgp::peer::{PeerContext, PeerStatus, StatusMessage};
use crate::bgp::settings::PeerSettings;
use crate::bgp::{Obstacle, RouteSet};
use vipcast_base::keyed::{Map, Set};
use vipcast_base::message::Message;
use vipcast_base::time::{Instant, Until};
use vipcast_base::vip::{Announcement, Deadline};
use vipcast_runtime::clock::{LazyTimer, now};
use vipcast_runtime::publish;
use vipcast_wire::bfd::State;
use vipcast_wire::bgp::Community;

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The longest time between two updates. The host answers each.
const KEEPALIVE: Duration = Duration::from_secs(3);

/// How far the shutdown of a guest has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Running,
    /// The routes carry GRACEFUL_SHUTDOWN.
    Draining,
    Withdrawing,
}

/// The guest's side of one session.
pub(in crate::bgp) struct Guest {
    context: PeerContext,
    /// The last reason for which there was no session.
    logged: Option<Message>,
}

impl Guest {
    /// Runs until the speaker stops or the peer is removed, and the router has received the withdrawals.
    pub(in crate::bgp) async fn run(context: PeerContext) {
        let mut stop = context.stop.clone();
        let mut desired = context.desired.clone();
        let status = context.status.clone();
        let (phase, phase_rx) = publish::channel(Phase::Running);
        let shutdown = async {
            let limit = tokio::select! {
                request = stop.wait_for(Option::is_some) => {
                    request.ok().and_then(|request| Option::as_ref(&request).map(|request| request.deadline - now()))
                }
                Ok(_) = desired.wait_for(|desired| desired.exit_reason.is_some()) => None,
            };
            let period = desired.get().settings.graceful_shutdown;
            if let Some(period) = period {
                phase.send(Phase::Draining);
                sleep(period).await;
            }
            phase.send(Phase::Withdrawing);
            sleep(limit.unwrap_or(DEFAULT_STOP_TIMEOUT)).await;
        };
        let mut guest = Self { context, logged: None };
        tokio::select! {
            () = shutdown => {}
            () = guest.relay(phase_rx) => {}
        }
        status.update(end_session);
    }

    /// Joins the host again and again. Returns once a shutdown has left no route.
    async fn relay(&mut self, mut phase: publish::Receiver<Phase>) {
        while *phase.get() == Phase::Running {
            let reason = match self.join().await {
                Ok((reader, writer)) => match self.exchange(reader, writer, &mut phase).await {
                    Ok(()) => return,
                    Err(error) => no_host(&error),
                },
                Err(reason) => reason,
            };
            self.report_failure(reason);
            let _ = timeout(RETRY_INTERVAL, phase.wait_for(|phase| *phase != Phase::Running)).await;
        }
    }

    async fn join(&self) -> Result<(Reader, Writer), Message> {
        let settings = self.context.desired.get().settings.clone();
        let handshake = async {
            let (_, mut reader, mut writer) = connect(&settings.key()).await?;
            writer.send(&Join { password_digest: password_digest(&settings, &self.context.passwords.get()) }).await?;
            let admission: Admission = timeout(OFFER_TIMEOUT, reader.next()).await??;
            Ok::<_, io::Error>((admission, reader, writer))
        };
        match handshake.await.map_err(|error| no_host(&error))? {
            (Admission::Admitted, reader, writer) => Ok((reader, writer)),
            (Admission::WrongPassword, ..) => Err(Message::new(
                "this node's control-plane process has the session, with another password",
                "give both processes the same password for this router",
            )),
            (Admission::Occupied, ..) => Err(Message::new(
                "this node's control-plane process has the session, and takes routes from another process already",
                "run only one process for BGP Services on this node",
            )),
            (Admission::OverPrefixLimit, ..) => Err(Message::new(
                "this node's control-plane process takes no routes, because they have exceeded the router's prefix limit",
                "raise that limit for this node, and restart the control-plane process",
            )),
        }
    }

    /// Returns `Ok` once a shutdown has left no route.
    async fn exchange(
        &mut self,
        mut reader: Reader,
        mut writer: Writer,
        phase: &mut publish::Receiver<Phase>,
    ) -> io::Result<()> {
        let mut ledger = Ledger::default();
        let mut timer = LazyTimer::default();
        let mut heard_at = now();
        loop {
            if now() >= heard_at + SILENCE_LIMIT {
                return Err(io::ErrorKind::TimedOut.into());
            }
            let current_phase = *phase.get_and_update();
            let update = self.next_update(&mut ledger, current_phase);
            writer.send(&update).await?;
            let keepalive_at = now() + KEEPALIVE;
            loop {
                if current_phase != Phase::Running && ledger.is_settled() {
                    return Ok(());
                }
                tokio::select! {
                    biased;
                    Ok(()) = phase.changed() => break,
                    Ok(()) = self.context.routes.changed() => break,
                    Ok(()) = self.context.draining.changed() => break,
                    Ok(()) = self.context.desired.changed() => break,
                    report = reader.next() => {
                        self.accept(&mut ledger, report?);
                        heard_at = now();
                    }
                    () = timer.until(Some(keepalive_at)) => break,
                }
            }
        }
    }

    /// Lists the routes as outstanding before the next route set can be published: see [`PeerStatus::outstanding`].
    fn next_update(&mut self, ledger: &mut Ledger, phase: Phase) -> Update {
        let settings = self.context.desired.get_and_update().settings.clone();
        let is_drained = *self.context.draining.get_and_update() && settings.graceful_shutdown.is_some();
        let policy = Policy { settings, is_draining: is_drained || phase == Phase::Draining };
        // Nothing maintains the routes once their channel has closed.
        let should_advertise = phase != Phase::Withdrawing && self.context.routes.has_changed().is_ok();
        let no_routes = RouteSet::default();
        self.context.routes.read_locked(|routes| {
            let routes = if should_advertise { routes } else { &no_routes };
            let mut update = Update::default();
            self.context.status.update(|status| update = ledger.update(routes, policy, status));
            update
        })
    }

    fn accept(&mut self, ledger: &mut Ledger, report: Report) {
        if self.logged.take().is_some() || ledger.session.is_none() {
            let peer = self.context.desired.get().settings.key();
            tracing::info!(%peer, event = "relay_started", "using the session of this node's control-plane process");
        }
        self.context.status.update(|status| ledger.accept(report, status));
    }

    fn report_failure(&mut self, reason: Message) {
        if self.logged.as_ref() != Some(&reason) {
            let peer = self.context.desired.get().settings.key();
            tracing::warn!(%peer, reason = reason.to_string(), event = "relay_failed", "leaving the session alone");
        }
        self.context.status.update(|status| {
            if status.established() {
                status.last_down = Some(StatusMessage { at: now(), text: reason.cause.clone() });
            }
            end_session(status);
            status.last_error = Some(reason.clone());
            status.obstacle = Some(Obstacle::OtherSpeaker);
        });
        self.logged = Some(reason);
    }
}

fn no_host(error: &io::Error) -> Message {
    Message::new(
        format!("the session is reserved for this node's control-plane process, which takes no routes ({error})"),
        "start that process, or upgrade it to this version of vipcast; kube-vip cannot share its session",
    )
}

/// The host withdraws the routes of a guest that has gone.
fn end_session(status: &mut PeerStatus) {
    if !status.outstanding.is_empty() {
        status.routes_lost_at = Some(now());
    }
    if status.state != StateName::Idle {
        status.state = StateName::Idle;
        status.since = now();
    }
    status.local = None;
    status.negotiated = None;
    status.bfd = None;
    status.is_deferring = false;
    status.families.clear();
    status.outstanding = Set::new();
    status.announced.clear();
    status.paths.clear();
    status.unsendable.clear();
}

/// What decides the attributes of all routes.
struct Policy {
    settings: PeerSettings,
    is_draining: bool,
}

impl Policy {
    fn equals(&self, other: &Self) -> bool {
        self.is_draining == other.is_draining
            && self.settings.attributes == other.settings.attributes
            && self.settings.names == other.settings.names
    }

    /// `None` if the route is meant for other peers.
    fn route(&self, announcement: &Announcement) -> Option<Route> {
        let PeerSettings { host, attributes, names, .. } = &self.settings;
        let mut attributes = configured_attributes(announcement, host, attributes, names)?;
        if self.is_draining {
            attributes.communities = attributes.communities.with(Community::GRACEFUL_SHUTDOWN);
            attributes.local_pref = Some(0);
        }
        Some(Route {
            deadline: deadline_name(&announcement.deadline),
            term: announcement.term,
            preference: announcement.preference,
            communities: attributes.communities.iter().map(|community| community.to_string()).collect(),
            med: attributes.med,
            local_pref: attributes.local_pref,
            prepend: attributes.prepend,
            weight: announcement.weight,
        })
    }
}

/// The host only compares these names.
fn deadline_name(deadline: &Deadline) -> Option<String> {
    (*deadline != Deadline::Fixed(Until::Forever)).then(|| format!("{deadline:?}"))
}

/// What one connection has passed to the host, and what the host has reported.
#[derive(Default)]
struct Ledger {
    serial: u64,
    /// The inputs of the last update.
    routes: RouteSet,
    policy: Option<Policy>,
    deadlines: DeadlineCounts,
    /// The routes that the host was told to advertise.
    passed: BTreeSet<IpNetwork>,
    /// The withdrawals that the host has not confirmed, each with the serial of its update.
    withdrawing: BTreeMap<IpNetwork, u64>,
    /// What the host has reported.
    outstanding: Set<IpNetwork>,
    unsendable: Map<IpNetwork, Unsendable>,
    session: Option<Session>,
}

impl Ledger {
    /// Whether the router has no route of this guest, and will get none.
    fn is_settled(&self) -> bool {
        self.passed.is_empty() && self.withdrawing.is_empty() && self.outstanding.is_empty()
    }

    fn update(&mut self, routes: &RouteSet, policy: Policy, status: &mut PeerStatus) -> Update {
        self.serial += 1;
        let mut affected = BTreeSet::new();
        for change in routes.routes.changes_since(&self.routes.routes) {
            affected.insert(*change.key);
            if let Some(old) = change.old {
                self.deadlines.remove(&old.deadline);
            }
            if let Some(new) = change.new {
                self.deadlines.add(&new.deadline);
            }
        }
        if !self.policy.as_ref().is_some_and(|last| last.equals(&policy)) {
            affected.extend(routes.routes.keys());
        }

        self.routes = routes.clone();

        let mut update = Update { serial: self.serial, ..Update::default() };
        for prefix in affected {
            let route = routes.routes.get(&prefix).and_then(|announcement| policy.route(announcement));
            if route.is_some() {
                self.passed.insert(prefix);
            } else if self.passed.remove(&prefix) {
                self.withdrawing.insert(prefix, self.serial);
            }
            self.list_route(prefix, status);
            update.routes.push((Prefix(prefix), route));
        }
        for deadline in self.deadlines.in_use() {
            update.deadlines.extend(deadline_name(deadline).map(|name| (name, routes.deadlines.resolve(deadline))));
        }
        self.policy = Some(policy);
        update
    }

    fn accept(&mut self, Report { serial, session, routes, paths }: Report, status: &mut PeerStatus) {
        let mut affected = Vec::new();
        let is_new_state =
            self.session.as_ref().is_none_or(|last| (last.state, last.since) != (session.state, session.since));
        if is_new_state {
            change_state(status, &session, now());
            affected.extend(self.passed.iter().chain(self.withdrawing.keys()));
        }
        copy_session(status, &session);
        self.session = Some(session);

        let paths: Vec<Arc<Path>> = paths.into_iter().map(|path| Arc::new(path.into())).collect();
        for (Prefix(prefix), state) in routes {
            self.outstanding.put(prefix, state.is_outstanding);
            status.announced.put(prefix, state.announced);
            status.paths.put(prefix, state.path.and_then(|index| paths.get(index)).cloned());
            self.unsendable.put(prefix, state.unsendable);
            affected.push(prefix);
        }
        affected.extend(self.withdrawing.extract_if(.., |_, sent| *sent <= serial).map(|(prefix, _)| prefix));
        for prefix in affected {
            self.list_route(prefix, status);
        }
    }

    fn list_route(&self, prefix: IpNetwork, status: &mut PeerStatus) {
        let is_passed = self.passed.contains(&prefix);
        let unsendable = if is_passed {
            self.unsendable.get(&prefix).copied()
        } else {
            self.routes.routes.contains_key(&prefix).then_some(Unsendable::OtherPeers)
        };
        status.unsendable.put(prefix, unsendable);

        let is_sendable = is_passed && unsendable.is_none();
        let may_be_sent = status.established() && (is_sendable || self.withdrawing.contains_key(&prefix));
        status.outstanding.put(prefix, may_be_sent || self.outstanding.contains(&prefix));
    }
}

/// Records that the host's session has another state, or is another session.
fn change_state(status: &mut PeerStatus, session: &Session, now: Instant) {
    if status.established() {
        let text = session.last_error.clone().unwrap_or_else(|| "the control-plane process has closed it".to_owned());
        status.last_down = Some(StatusMessage { at: now, text });
        if !status.outstanding.is_empty() {
            status.routes_lost_at = Some(now);
        }
    }
    status.state = session.state;
    status.since = now;
    if status.established() {
        status.established_count += 1;
    }
}

fn copy_session(status: &mut PeerStatus, session: &Session) {
    status.found = session.found;
    status.local = session.local;
    status.negotiated.clone_from(&session.negotiated);
    status.is_deferring = session.is_deferring;
    status.families.clone_from(&session.families);
    status.bfd = session.bfd.map(|(since, detection_time)| {
        let mut bfd = bfd::SessionStatus::new(since);
        bfd.view.state = State::Up;
        bfd.view.detection_time = detection_time;
        bfd
    });
    if let Some((asn, id)) = session.router {
        status.traffic.record_open(asn, id);
    }
    status.obstacle = None;
    status.last_error = session.last_error.as_ref().map(|cause| {
        let cause = format!("in this node's control-plane process, whose session this one uses: {cause}");
        Message::new(cause, "follow that process's finding for this router")
    });
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use serde_json::json;

    use super::*;
    use crate::bgp::adj_out::Advertised;
    use crate::bgp::peer::relay::messages::RouteState;
    use crate::bgp::peer::relay::tests::peer;
    use vipcast_base::vip::{Attributes, Preference};

    const SINCE: Instant = Instant::from_boot(Duration::from_secs(5));

    fn policy(is_draining: bool) -> Policy {
        Policy { settings: peer(179), is_draining }
    }

    fn session(state: StateName) -> Session {
        Session {
            state,
            since: SINCE,
            found: None,
            local: None,
            negotiated: None,
            is_deferring: false,
            families: BTreeSet::new(),
            router: None,
            bfd: None,
            last_error: None,
        }
    }

    #[test]
    fn a_route_is_passed_with_all_attributes_and_yields_while_draining() {
        let communities = ["65000:1".parse().unwrap()].into_iter().collect();
        let attributes = Attributes { communities, med: Some(1), local_pref: Some(2), prepend: Some(3), peers: None };
        let preference = Preference { prepend: 4, ..Preference::default() };
        let weight = NonZeroU32::new(5);
        let announcement =
            Announcement { term: Some(6), preference, attributes, weight, ..Announcement::new(Until::Forever) };
        let passed = |is_draining| serde_json::to_value(policy(is_draining).route(&announcement)).unwrap();
        let mut expected = json!({
            "deadline": null, "term": 6, "preference": preference, "communities": ["65000:1"],
            "med": 1, "local_pref": 2, "prepend": 3, "weight": 5,
        });
        assert_eq!(passed(false), expected);
        expected["communities"] = json!(["65000:1", Community::GRACEFUL_SHUTDOWN.to_string()]);
        expected["local_pref"] = json!(0);
        assert_eq!(passed(true), expected);
    }

    #[test]
    fn a_route_is_outstanding_from_its_update_until_the_host_has_reported_its_withdrawal() {
        let prefix: IpNetwork = "192.0.2.1/32".parse().unwrap();
        let mut ledger = Ledger::default();
        let mut status = PeerStatus::unknown(SINCE, false);
        let report = |serial, is_outstanding: Option<bool>| {
            let state = |is_outstanding: bool| {
                let announced = is_outstanding.then_some(Advertised { since: SINCE, term: None });
                (Prefix(prefix), RouteState { is_outstanding, announced, unsendable: None, path: None })
            };
            let routes = Vec::from_iter(is_outstanding.map(state));
            Report { serial, session: session(StateName::Established), routes, paths: Vec::new() }
        };
        ledger.accept(report(0, None), &mut status);
        let routes = RouteSet::from_iter([(prefix, Announcement::new(Until::At(SINCE)))]);
        let update = ledger.update(&routes, policy(false), &mut status);
        assert_eq!(Vec::from_iter(update.deadlines.into_values()), [Until::At(SINCE)]);
        assert!(status.outstanding.contains(&prefix));

        ledger.update(&RouteSet::default(), policy(false), &mut status);
        for (serial, in_session, expected) in [(1, None, true), (2, Some(true), true), (2, Some(false), false)] {
            ledger.accept(report(serial, in_session), &mut status);
            assert_eq!((status.outstanding.contains(&prefix), ledger.is_settled()), (expected, !expected), "{serial}");
        }
    }

    #[test]
    fn the_status_mirrors_the_session_of_the_host_and_routes_count_as_lost_with_it() {
        let established = Session {
            local: Some("10.0.0.1:50000".parse().unwrap()),
            is_deferring: true,
            router: Some((65000, [10, 0, 0, 254].into())),
            bfd: Some((SINCE, Some(KEEPALIVE))),
            ..session(StateName::Established)
        };
        let ends: [fn(&mut PeerStatus); 2] =
            [end_session, |status| change_state(status, &session(StateName::Idle), SINCE)];
        for end in ends {
            let mut status = PeerStatus::unknown(SINCE, false);
            change_state(&mut status, &established, SINCE);
            copy_session(&mut status, &established);
            let bfd = status.bfd.as_ref().map(|bfd| (bfd.view.state, bfd.view.detection_time));
            assert_eq!(
                (status.local, status.is_deferring, bfd),
                (established.local, true, Some((State::Up, Some(KEEPALIVE))))
            );
            status.outstanding.insert("192.0.2.1/32".parse().unwrap());
            end(&mut status);
            assert_eq!((status.state, status.routes_lost_at.is_some()), (StateName::Idle, true));
        }
    }
}
