//! Receives a guest's routes for one session, and reports their delivery.
//!
//! The guest's routes end with its connection or its silence. The host withdraws one that is about to expire by itself,
//! because an expired route would reset the session.

use std::collections::{BTreeSet, HashMap};
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ipnetwork::IpNetwork;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::merge::{Delivery, GuestRoutes};
use super::messages::{
    Admission, Join, Offer, Prefix, Reader, Report, Route, RouteState, SentPath, Session, Update, Writer,
};
use super::{OFFER_TIMEOUT, SILENCE_LIMIT, open, password_digest, socket_name, source_address};
use crate::bgp::Mismatch;
use crate::bgp::peer::{DesiredPeer, Peer, PeerStatus, Statuses};
use crate::bgp::settings::{Passwords, PeerKey, SpeakerConfig};
use vipcast_base::time::{Instant, Until};
use vipcast_base::vip::{Announcement, Attributes, Deadline, GrantKey, ObjectName, WITHDRAW_LEAD};
use vipcast_runtime::clock::{LazyTimer, now};
use vipcast_runtime::publish;
use vipcast_wire::bfd::State;
use vipcast_wire::bgp::Community;

/// The pause after the socket has failed. A predecessor may still have its name.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// One guest, and some that probe or wait.
const MAX_CONNECTIONS: usize = 8;

/// The host's side of one session.
pub(in crate::bgp) struct Host {
    key: PeerKey,
    config: SpeakerConfig,
    desired: publish::Receiver<DesiredPeer>,
    passwords: publish::Receiver<Passwords>,
    statuses: Statuses,
    delivery: publish::Receiver<Delivery>,
    /// The connection of the admitted guest holds the lock.
    routes: Mutex<publish::Sender<GuestRoutes>>,
    /// Whether a guest has cost the session. Each further attempt would take the control plane's routes down again.
    is_over_prefix_limit: AtomicBool,
}

impl Host {
    /// Runs `peer`, and offers its session for as long.
    pub(in crate::bgp) async fn run(mut peer: Peer, config: SpeakerConfig, statuses: Statuses) {
        let (routes, routes_rx) = publish::channel(GuestRoutes::default());
        peer.merger.routes = routes_rx;
        let host = Self {
            key: peer.settings.key(),
            config,
            desired: peer.context.desired.clone(),
            passwords: peer.context.passwords.clone(),
            statuses,
            delivery: peer.merger.delivery.subscribe(),
            routes: Mutex::new(routes),
            is_over_prefix_limit: AtomicBool::new(false),
        };
        // A task of its own keeps a large message from delaying the session.
        let mut listener = JoinSet::new();
        listener.spawn(Arc::new(host).listen());
        peer.run().await;
    }

    async fn listen(self: Arc<Self>) {
        loop {
            let Err(error) = self.accept_all().await;
            tracing::debug!(peer = %self.key, reason = %error, event = "relay_failed", "failed to offer the session");
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn accept_all(self: &Arc<Self>) -> io::Result<Infallible> {
        let listener = UnixListener::bind(socket_name(&self.key))?;
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => match accepted {
                    Ok((stream, _)) => _ = connections.spawn(self.clone().serve(stream)),
                    // The guest keeps its routes, for example while this process is out of file descriptors.
                    Err(_) => sleep(RETRY_INTERVAL).await,
                },
                Some(_) = connections.join_next() => {}
            }
        }
    }

    async fn serve(self: Arc<Self>, stream: UnixStream) -> io::Result<()> {
        let (mut reader, mut writer) = open(stream)?;
        let settings = self.desired.get().settings.clone();
        writer.send(&Offer { source: source_address(&settings, &self.config) }).await?;
        let join: Join = timeout(OFFER_TIMEOUT, reader.next()).await??;

        let required = password_digest(&settings, &self.passwords.get());
        if required.is_some() && join.password_digest != required {
            return writer.send(&Admission::WrongPassword).await;
        }
        if self.is_over_prefix_limit.load(Ordering::Relaxed) {
            return writer.send(&Admission::OverPrefixLimit).await;
        }
        let Ok(routes) = self.routes.try_lock() else { return writer.send(&Admission::Occupied).await };
        writer.send(&Admission::Admitted).await?;

        tracing::info!(peer = %self.key, event = "relay_started", "advertising the routes of the process for Services");
        let (serial, serial_rx) = publish::channel(0);
        let Err(error) = tokio::select! {
            result = receive_updates(reader, &routes, serial) => result,
            result = self.send_reports(writer, serial_rx) => result,
        };
        routes.set(GuestRoutes::default());
        tracing::info!(peer = %self.key, reason = %error, event = "relay_ended", "the process for Services has left");
        Ok(())
    }

    async fn send_reports(&self, mut writer: Writer, mut serial: publish::Receiver<u64>) -> io::Result<Infallible> {
        let mut statuses = self.statuses.subscribe();
        let mut deliveries = self.delivery.clone();
        let mut reported = Arc::new(Delivery::default());
        loop {
            // The serial is read first, so that the delivery lists whatever an earlier update has caused.
            let current_serial = *serial.get_and_update();
            let delivery = deliveries.get_and_update();
            let current = statuses.get_and_update();
            let status = current.get(&self.key).ok_or_else(|| io::Error::other("the peer was removed"))?;
            if matches!(status.mismatch, Some(Mismatch::PrefixLimit(_))) {
                self.is_over_prefix_limit.store(true, Ordering::Relaxed);
                return Err(io::Error::other("the routes exceed the router's prefix limit"));
            }
            let session = describe_session(status);
            let (routes, paths) = changed_routes(&reported, &delivery);
            writer.send(&Report { serial: current_serial, session, routes, paths }).await?;
            reported = delivery;

            tokio::select! {
                Ok(()) = serial.changed() => {}
                Ok(()) = deliveries.changed() => {}
                Ok(()) = statuses.changed() => {}
                else => return Err(io::Error::other("the session has stopped")),
            }
        }
    }
}

async fn receive_updates(
    mut reader: Reader,
    published: &publish::Sender<GuestRoutes>,
    serial: publish::Sender<u64>,
) -> io::Result<Infallible> {
    let mut routes = GuestRoutes::default();
    let mut last_serial = 0;
    let mut silent_at = now() + SILENCE_LIMIT;
    let mut timer = LazyTimer::default();
    loop {
        let at = now();
        published.set(without_expiring(&routes, at));
        serial.set(last_serial);

        let withdrawals = routes.deadlines.values().filter_map(|until| withdrawal_time(*until));
        let wake_at = withdrawals.filter(|time| *time > at).fold(silent_at, Instant::min);
        tokio::select! {
            // After a pause of this process, the socket may hold an update that was sent in time.
            biased;
            update = reader.next::<Update>() => {
                let update = update?;
                last_serial = update.serial;
                apply(&mut routes, update)?;
                silent_at = now() + SILENCE_LIMIT;
            }
            () = timer.until(Some(wake_at)) => if wake_at == silent_at {
                return Err(io::ErrorKind::TimedOut.into());
            },
        }
    }
}

fn withdrawal_time(until: Until) -> Option<Instant> {
    Some(until.end()?.saturating_sub(WITHDRAW_LEAD))
}

/// The routes that may still be advertised at `now`.
fn without_expiring(routes: &GuestRoutes, now: Instant) -> GuestRoutes {
    let mut remaining = routes.clone();
    remaining.deadlines.retain(|_, until| withdrawal_time(*until).is_none_or(|time| now < time));
    if remaining.deadlines.len() < routes.deadlines.len() {
        remaining.set.routes.retain(|_, route| match &route.deadline {
            Deadline::Shared(key) => remaining.deadlines.contains_key(key),
            Deadline::Fixed(_) => true,
        });
    }
    remaining
}

fn apply(routes: &mut GuestRoutes, update: Update) -> io::Result<()> {
    for (Prefix(prefix), route) in update.routes {
        let announcement = route.map(to_announcement).transpose()?;
        routes.set.put(prefix, announcement.as_ref());
    }
    routes.deadlines = update.deadlines.iter().map(|(name, until)| (grant_key(name), *until)).collect();
    Ok(())
}

/// None of the host's leases has an empty namespace.
fn grant_key(name: &str) -> GrantKey {
    GrantKey::Lease(ObjectName::new("", name))
}

fn to_announcement(route: Route) -> io::Result<Announcement> {
    let Route { deadline, term, preference, communities, med, local_pref, prepend, weight } = route;
    let communities = communities.iter().map(|text| text.parse::<Community>()).collect::<Result<_, _>>();
    let communities = communities.map_err(io::Error::other)?;
    let attributes = Attributes { communities, med, local_pref, prepend, peers: None };
    let mut announcement =
        Announcement { term, preference, attributes, weight, is_relayed: true, ..Announcement::new(Until::Forever) };
    if let Some(name) = deadline {
        announcement.deadline = Deadline::Shared(grant_key(&name));
    }
    Ok(announcement)
}

fn describe_session(status: &PeerStatus) -> Session {
    let working_bfd = status.bfd.as_ref().filter(|bfd| bfd.view.state == State::Up);
    Session {
        state: status.state,
        since: status.since,
        found: status.found,
        local: status.local,
        negotiated: status.negotiated.clone(),
        is_deferring: status.is_deferring,
        families: status.families.clone(),
        router: status.remote_as().zip(status.remote_id()),
        bfd: working_bfd.map(|bfd| (bfd.since, bfd.view.detection_time)),
        last_error: status.last_error.as_ref().map(|error| error.cause.clone()),
    }
}

/// The routes and the paths of a [`Report`].
fn changed_routes(old: &Delivery, new: &Delivery) -> (Vec<(Prefix, RouteState)>, Vec<SentPath>) {
    let mut prefixes: BTreeSet<&IpNetwork> = new.outstanding.changed_keys(&old.outstanding).collect();
    prefixes.extend(new.announced.changed_keys(&old.announced));
    prefixes.extend(new.unsendable.changed_keys(&old.unsendable));
    prefixes.extend(new.paths.changed_keys(&old.paths));

    let mut routes = Vec::new();
    let mut paths = Vec::new();
    let mut indexes = HashMap::new();
    for prefix in prefixes {
        let path = new.paths.get(prefix).map(|path| {
            *indexes.entry(path).or_insert_with(|| {
                paths.push(SentPath::from(&**path));
                paths.len() - 1
            })
        });
        let state = RouteState {
            is_outstanding: new.outstanding.contains(prefix),
            announced: new.announced.get(prefix).copied(),
            unsendable: new.unsendable.get(prefix).copied(),
            path,
        };
        routes.push((Prefix(*prefix), state));
    }
    (routes, paths)
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use super::*;
    use crate::bfd::SessionStatus;
    use crate::bgp::adj_out::Path;
    use vipcast_base::vip::Preference;
    use vipcast_wire::bgp::{NextHop, Origin};

    const END: Instant = Instant::from_boot(Duration::from_secs(100));

    fn route(deadline: Option<&str>) -> Route {
        Route {
            deadline: deadline.map(str::to_owned),
            term: Some(6),
            preference: Preference { prepend: 4, ..Preference::default() },
            communities: vec!["65000:1".to_owned()],
            med: Some(1),
            local_pref: Some(2),
            prepend: Some(3),
            weight: NonZeroU32::new(5),
        }
    }

    #[test]
    fn a_relayed_route_keeps_all_attributes_and_an_invalid_one_is_an_error() {
        let communities = ["65000:1".parse().unwrap()].into_iter().collect();
        let expected = Announcement {
            deadline: Deadline::Shared(grant_key("lease")),
            term: Some(6),
            preference: route(None).preference,
            attributes: Attributes { communities, med: Some(1), local_pref: Some(2), prepend: Some(3), peers: None },
            weight: NonZeroU32::new(5),
            is_relayed: true,
            ..Announcement::new(Until::Forever)
        };
        assert_eq!(to_announcement(route(Some("lease"))).unwrap(), expected);
        to_announcement(Route { communities: vec!["x".to_owned()], ..route(None) }).unwrap_err();
    }

    #[test]
    fn a_leased_route_is_withdrawn_ahead_of_its_deadline_and_the_others_stay() {
        let prefixes = ["192.0.2.1/32", "192.0.2.2/32", "192.0.2.3/32"].map(|text| text.parse::<IpNetwork>().unwrap());
        let passed = [Some("short"), Some("long"), None].map(|deadline| Some(route(deadline)));
        let deadlines = [("short".to_owned(), Until::At(END)), ("long".to_owned(), Until::At(END + WITHDRAW_LEAD))];
        let update = Update {
            serial: 1,
            routes: prefixes.map(Prefix).into_iter().zip(passed).collect(),
            deadlines: deadlines.into(),
        };
        let mut routes = GuestRoutes::default();
        apply(&mut routes, update).unwrap();
        let remaining =
            |lead| Vec::from_iter(without_expiring(&routes, END.saturating_sub(lead)).set.routes.keys().copied());
        assert_eq!(remaining(WITHDRAW_LEAD + Duration::from_millis(1)), prefixes);
        assert_eq!(remaining(WITHDRAW_LEAD), prefixes[1..]);
    }

    #[test]
    fn the_guest_learns_of_bfd_only_while_it_is_up() {
        for (state, expected) in [(State::Up, Some((END, None))), (State::Down, None)] {
            let mut bfd = SessionStatus::new(END);
            bfd.view.state = state;
            let session =
                describe_session(&PeerStatus { bfd: Some(bfd), is_deferring: true, ..PeerStatus::unknown(END, false) });
            assert_eq!((session.bfd, session.is_deferring), (expected, true));
        }
    }

    #[test]
    fn a_reported_path_keeps_all_attributes() {
        let path = Path {
            origin: Origin::Egp,
            next_hop: NextHop::V4([10, 0, 0, 1].into()),
            as_path: vec![65001, 65001],
            med: Some(1),
            local_pref: Some(2),
            communities: ["65000:1".parse().unwrap()].into_iter().collect(),
        };
        let text = serde_json::to_string(&SentPath::from(&path)).unwrap();
        assert_eq!(Path::from(serde_json::from_str::<SentPath>(&text).unwrap()), path);
    }
}
