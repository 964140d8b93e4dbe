//! What a process knows about each API server, and when it probes them. Pure.
//!
//! A server has at most one probe in flight, however many requests are late. A server is left only for one that is
//! ready, so nothing moves while all are slow.

use std::time::Duration;

use super::Caller;
use vipcast_base::call::Fault;
use vipcast_base::time::Instant;

/// The number of background requests in flight. It exceeds the status writer's concurrency.
pub const SLOTS: u32 = 10;
/// How long background requests run one at a time after a lease request was late. Each further period raises
/// the limit. Lifting the limit at once would fill the server's queue again.
const STRAIN_PERIOD: Duration = Duration::from_secs(3);

/// A long timeout costs nothing: a server that thaws answers the waiting probe at once.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(8);
/// How often the driver calls [`Table::check_silence`] during a probe.
pub const SILENCE_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long a server may stay silent while another one answers. An API with 2 s of latency is still usable.
const MAX_SILENCE: Duration = Duration::from_millis(2500);
/// How long the answer to a probe spares a server the next one.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// The same for a server that is down or starting, whose return may end an outage.
const OUTAGE_PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The same for a server that may get the read of a late write.
const RECONFIRM_AFTER: Duration = Duration::from_secs(1);
/// How often the first server is probed while another one is in use.
const FAILBACK_INTERVAL: Duration = Duration::from_secs(10);
/// A probe that is this fast allows a failback, however fast the server in use is.
const PROMPT_PROBE: Duration = Duration::from_millis(300);
/// How often a second server is probed, which keeps a connection open. kube-apiserver closes an idle one after 90 s.
const STANDBY_INTERVAL: Duration = Duration::from_secs(30);

/// The last evidence about a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readiness {
    Unknown,
    /// It has passed `/readyz`, or answered a lease request.
    Ready,
    /// It was unreachable, and is not ready yet.
    Starting,
    /// It fails `/readyz`, for example because it has lost etcd.
    Unready,
    /// It does not answer `/readyz`.
    Silent,
    Unreachable,
}

/// How likely a server is to answer a request, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tier {
    Usable,
    Impaired,
    Down,
}

impl Readiness {
    const fn tier(self) -> Tier {
        match self {
            Self::Unknown | Self::Ready => Tier::Usable,
            Self::Starting | Self::Unready => Tier::Impaired,
            Self::Silent | Self::Unreachable => Tier::Down,
        }
    }
}

/// What the driver has to do after a change of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Request this server's `/readyz`, and pass the result to [`Table::record_probe`].
    Probe(String),
    /// Poll the waiting calls and watches.
    Wake,
    /// Log that requests go to another server.
    FailedOver { from: String, to: String },
    /// Log that requests go to the first server again.
    FailedBack(String),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Probe {
    /// A suspicion starts a probe, but not before this time.
    Idle {
        not_before: Option<Instant>,
    },
    Running {
        since: Instant,
        cause: Cause,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Suspicion,
    Failback,
    Standby,
}

/// One row of the table.
#[derive(Clone, Debug)]
pub(super) struct Server {
    pub(super) name: String,
    readiness: Readiness,
    probe: Probe,
    /// When the last probe started.
    probed_at: Option<Instant>,
    /// How long the last probe took.
    pub(super) probe_time: Duration,
    /// Whether it has answered a request other than a probe or a lease request.
    may_have_watches: bool,
    /// When it last answered a lease request.
    answered_at: Option<Instant>,
    /// How long the last two lease requests took, latest first.
    latencies: [Option<Duration>; 2],
}

impl Server {
    fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            readiness: Readiness::Unknown,
            probe: Probe::Idle { not_before: None },
            probed_at: None,
            probe_time: Duration::ZERO,
            may_have_watches: false,
            answered_at: None,
            latencies: [None; 2],
        }
    }

    pub(super) const fn tier(&self) -> Tier {
        self.readiness.tier()
    }

    /// Whether it is ready, and no probe puts that in doubt. Two names can lead to the same dead server.
    pub(super) fn is_confirmed(&self) -> bool {
        self.readiness == Readiness::Ready && matches!(self.probe, Probe::Idle { .. })
    }

    pub(super) fn is_unready(&self) -> bool {
        self.readiness == Readiness::Unready
    }

    /// Its usual latency. One slow answer does not raise it, because that would delay the next failover.
    pub(super) fn latency(&self) -> Duration {
        self.latencies.into_iter().flatten().min().unwrap_or_default()
    }

    fn was_probed_within(&self, now: Instant, interval: Duration) -> bool {
        self.probed_at.is_some_and(|at| now < at + interval)
    }

    fn start_probe(&mut self, now: Instant, cause: Cause) -> Option<Effect> {
        let Probe::Idle { .. } = self.probe else { return None };
        self.probe = Probe::Running { since: now, cause };
        self.probed_at = Some(now);
        Some(Effect::Probe(self.name.clone()))
    }
}

/// The API servers of one process.
#[derive(Clone, Debug, Default)]
pub struct Table {
    /// In order of preference.
    servers: Vec<Server>,
    /// The server that has replaced the first one.
    replacement: Option<String>,
    /// When a lease request was last late or throttled.
    strained_at: Option<Instant>,
    /// When a request last took a new connection to the only server.
    reconnected_at: Option<Instant>,
    /// How often a failed server has answered again.
    recoveries: u64,
    effects: Vec<Effect>,
}

impl Table {
    /// Sets the servers in order of preference, and keeps what is known about each.
    pub fn set_servers<'a>(&mut self, names: impl Iterator<Item = &'a str> + Clone) {
        if self.servers.iter().map(|server| server.name.as_str()).eq(names.clone()) {
            return;
        }
        self.servers = names.map(|name| self.server(name).cloned().unwrap_or_else(|| Server::new(name))).collect();
        self.replacement = self.replacement.take().filter(|name| self.server(name).is_some());
        self.effects.push(Effect::Wake);
    }

    /// Whether a fallback address belongs in the table. It leads to this node, so it is no alternative while the first
    /// server accepts connections: a copy would wait in the same queue.
    pub(crate) fn needs_fallback(&self, name: &str) -> bool {
        let Some(first) = self.servers.first() else { return true };
        let has_answered = first.may_have_watches || first.answered_at.is_some();
        let first_works = has_answered && first.readiness != Readiness::Unreachable;
        !first_works || self.server(name).is_some_and(|fallback| fallback.may_have_watches)
    }

    pub fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }

    /// Changes when a failed server answers again.
    pub(crate) const fn recoveries(&self) -> u64 {
        self.recoveries
    }

    /// Whether all servers are unreachable or starting, so that a retry causes them no work.
    pub(crate) fn is_api_down(&self) -> bool {
        self.servers.iter().all(|server| matches!(server.readiness, Readiness::Unreachable | Readiness::Starting))
    }

    /// Whether the server has failed while another one is ready. Its watches and late requests then leave it.
    pub(crate) fn is_abandoned(&self, name: &str) -> bool {
        let Some(server) = self.server(name) else { return false };
        let mut confirmed = self.servers.iter().filter(|other| other.is_confirmed());
        match server.readiness {
            Readiness::Unknown | Readiness::Ready => false,
            // It may have recovered together with the server that has just answered.
            Readiness::Unready if matches!(server.probe, Probe::Running { .. }) => false,
            // `/readyz` repeats its last result while a check of etcd is under way. When etcd stalls, all nodes would
            // move to the server that notices last. Only a lease request proves that a server has etcd.
            Readiness::Unready => confirmed.any(|other| other.answered_at >= server.answered_at),
            Readiness::Starting | Readiness::Silent | Readiness::Unreachable => confirmed.next().is_some(),
        }
    }

    /// How many of the [`SLOTS`] a background request takes.
    pub fn slots_per_request(&self, now: Instant) -> u32 {
        let Some(strained_at) = self.strained_at else { return 1 };
        let concurrency = (1..SLOTS).find(|periods| now < strained_at + STRAIN_PERIOD * *periods);
        SLOTS / concurrency.unwrap_or(SLOTS)
    }

    /// How long `caller` has to wait until the `Retry-After` of some server has passed.
    pub(crate) fn throttled_for(&self, now: Instant, caller: &Caller) -> Duration {
        self.servers.iter().map(|server| caller.throttled_for(now, &server.name)).min().unwrap_or_default()
    }

    /// The server for the next request of `caller`.
    pub(crate) fn choose(&self, now: Instant, caller: &Caller) -> Option<String> {
        self.best(now, caller, |_| true).map(|server| server.name.clone())
    }

    /// The best of the eligible servers. A caller that all have failed takes them in turn.
    pub(super) fn best(&self, now: Instant, caller: &Caller, is_eligible: impl Fn(&Server) -> bool) -> Option<&Server> {
        let unthrottled = self.servers.iter().filter(|server| caller.throttled_for(now, &server.name).is_zero());
        unthrottled.filter(|server| is_eligible(server)).min_by_key(|server| {
            let is_current = self.current() == Some(server.name.as_str());
            (server.tier(), caller.failed_at(now, &server.name), !is_current, !server.is_confirmed())
        })
    }

    /// The server that gets all requests while it works.
    pub(super) fn current(&self) -> Option<&str> {
        self.replacement.as_deref().or_else(|| Some(&self.servers.first()?.name))
    }

    /// The usual latency of the server that has answered the last lease request.
    pub(super) fn latency(&self) -> Duration {
        self.servers.iter().max_by_key(|server| server.answered_at).map(Server::latency).unwrap_or_default()
    }

    pub(super) fn server(&self, name: &str) -> Option<&Server> {
        self.servers.iter().find(|server| server.name == name)
    }

    fn server_mut(&mut self, name: &str) -> Option<&mut Server> {
        self.servers.iter_mut().find(|server| server.name == name)
    }

    /// Grants one new connection per `interval`, if all other servers are down. `name` may then be a load balancer, and
    /// its other backends the only alternative.
    pub(super) fn try_reconnect(&mut self, now: Instant, name: &str, interval: Duration) -> bool {
        let has_alternative = self.servers.iter().any(|server| server.name != name && server.tier() != Tier::Down);
        if has_alternative || self.reconnected_at.is_some_and(|at| now < at + interval) {
            return false;
        }
        self.reconnected_at = Some(now);
        true
    }

    /// The server, if it has got a new connection after `since`, and has then answered a lease request.
    pub(super) fn reconnected_server(&self, name: &str, since: Instant) -> Option<&Server> {
        let reconnected_at = self.reconnected_at.filter(|at| *at > since)?;
        self.server(name).filter(|server| server.answered_at > Some(reconnected_at))
    }

    pub(super) fn is_strained(&self, now: Instant) -> bool {
        self.strained_at.is_some_and(|at| now < at + STRAIN_PERIOD)
    }

    pub(super) const fn record_strain(&mut self, now: Instant) {
        self.strained_at = Some(now);
    }

    /// Records an answer that may have come from the server's cache, and so does not prove that it has etcd.
    pub(super) fn record_answer(&mut self, name: &str) {
        let Some(server) = self.server_mut(name) else { return };
        server.may_have_watches = true;
        match server.readiness {
            Readiness::Starting | Readiness::Unreachable => self.set_readiness(name, Readiness::Unknown),
            Readiness::Unknown | Readiness::Ready | Readiness::Unready | Readiness::Silent => {}
        }
    }

    pub(super) fn record_lease_answer(&mut self, now: Instant, name: &str, latency: Duration) {
        let Some(server) = self.server_mut(name) else { return };
        let [previous, _] = server.latencies;
        server.latencies = [Some(latency), previous];
        server.answered_at = Some(now);
        self.set_readiness(name, Readiness::Ready);
        // A late write may wait for `Self::reconnected_server`.
        if self.is_strained(now) {
            self.effects.push(Effect::Wake);
        }
    }

    pub(super) fn record_failure(&mut self, now: Instant, name: &str, fault: Fault) {
        match fault {
            Fault::Unreachable => self.set_readiness(name, Readiness::Unreachable),
            Fault::Starting => self.set_readiness(name, Readiness::Starting),
            Fault::Other => {}
            // The server is alive, and a probe would show nothing else.
            Fault::Throttled(_) | Fault::Account => return self.record_answer(name),
        }
        self.suspect(now);
    }

    /// Sends later requests to `name`. The previous server is probed, because it may still have watches.
    pub(super) fn fail_over(&mut self, now: Instant, name: &str) {
        let Some(from) = self.current().map(str::to_owned) else { return };
        let Some(position) = self.servers.iter().position(|server| server.name == name) else { return };
        if from == name {
            return;
        }
        self.replacement = (position > 0).then(|| name.to_owned());
        self.start_probe(now, &from, Cause::Suspicion);
        self.effects.push(Effect::FailedOver { from, to: name.to_owned() });
    }

    fn set_readiness(&mut self, name: &str, readiness: Readiness) {
        let Some(server) = self.server_mut(name) else { return };
        let previous = std::mem::replace(&mut server.readiness, readiness);
        if previous.tier() != Tier::Usable && readiness.tier() == Tier::Usable {
            self.recoveries += 1;
        }
        if previous != readiness {
            self.effects.push(Effect::Wake);
        }
    }
}

/// The prober.
impl Table {
    /// Probes the servers without a recent result, because a request or a watch is late or has failed.
    pub(crate) fn suspect(&mut self, now: Instant) {
        // A result is useful only if there is a choice.
        if self.servers.len() < 2 {
            return;
        }
        for server in &mut self.servers {
            if matches!(server.probe, Probe::Idle { not_before } if not_before.is_none_or(|at| now >= at)) {
                self.effects.extend(server.start_probe(now, Cause::Suspicion));
            }
        }
    }

    /// Probes the confirmed servers other than `name` again, unless they have only just passed.
    pub(super) fn reconfirm_others(&mut self, now: Instant, name: &str) {
        for server in self.servers.iter_mut().filter(|server| server.name != name && server.is_confirmed()) {
            if server.probed_at.is_none_or(|at| now >= at + server.probe_time + RECONFIRM_AFTER) {
                self.effects.extend(server.start_probe(now, Cause::Suspicion));
            }
        }
    }

    /// Probes the first server now and then, while requests pass it over.
    pub(super) fn probe_for_failback(&mut self, now: Instant) {
        let [first, _, ..] = self.servers.as_mut_slice() else { return };
        let is_passed_over = self.replacement.is_some() || first.tier() != Tier::Usable;
        if is_passed_over && !first.was_probed_within(now, FAILBACK_INTERVAL) {
            self.effects.extend(first.start_probe(now, Cause::Failback));
        }
    }

    /// Keeps a connection open to a second server, so that a copy need not wait for a handshake.
    pub(super) fn probe_standby(&mut self, now: Instant, in_use: &str) {
        if self.is_strained(now) {
            return;
        }
        let others = self.servers.iter_mut().filter(|server| server.name != in_use);
        let Some(standby) = others.min_by_key(|server| server.tier()) else { return };
        if !standby.was_probed_within(now, STANDBY_INTERVAL) {
            self.effects.extend(standby.start_probe(now, Cause::Standby));
        }
    }

    fn start_probe(&mut self, now: Instant, name: &str, cause: Cause) {
        let effect = self.server_mut(name).and_then(|server| server.start_probe(now, cause));
        self.effects.extend(effect);
    }

    /// Marks a server as silent if its probe takes long, and much longer than that of another server.
    pub fn check_silence(&mut self, now: Instant, name: &str) {
        let Some(server) = self.server(name) else { return };
        let Probe::Running { since, .. } = server.probe else { return };
        let silence = now - server.answered_at.unwrap_or(since).max(since);
        let has_faster_server = self.servers.iter().any(|other| other.is_confirmed() && other.probe_time * 2 < silence);
        if silence >= MAX_SILENCE && has_faster_server {
            self.set_readiness(name, Readiness::Silent);
        }
    }

    pub fn record_probe(&mut self, now: Instant, name: &str, result: Readiness) {
        let Some(server) = self.server_mut(name) else { return };
        let Probe::Running { since, cause } = server.probe else { return };
        let has_answered_since = server.answered_at.is_some_and(|at| at > since);
        let readiness = match (result, server.readiness) {
            (Readiness::Unready, Readiness::Ready) if has_answered_since => Readiness::Ready,
            (Readiness::Unready, Readiness::Unreachable | Readiness::Starting) => Readiness::Starting,
            (result, _) => result,
        };
        let not_before = match readiness {
            Readiness::Unknown | Readiness::Ready | Readiness::Unready => now + PROBE_INTERVAL,
            Readiness::Starting | Readiness::Silent | Readiness::Unreachable => since + OUTAGE_PROBE_INTERVAL,
        };
        // A routine probe must not delay the one that a power loss needs.
        server.probe = Probe::Idle { not_before: (cause == Cause::Suspicion).then_some(not_before) };
        server.probe_time = now - since;
        self.set_readiness(name, readiness);
        self.effects.push(Effect::Wake);

        if cause == Cause::Failback && readiness == Readiness::Ready {
            self.fail_back(name, now - since);
        }
    }

    /// Returns to the first server, unless it is slower than the one in use.
    fn fail_back(&mut self, name: &str, probe_time: Duration) {
        let replacement = self.replacement.as_deref().and_then(|name| self.server(name));
        if replacement.is_none_or(|server| probe_time <= server.latency().max(PROMPT_PROBE)) {
            self.replacement = None;
            self.effects.push(Effect::FailedBack(name.to_owned()));
        }
    }
}
