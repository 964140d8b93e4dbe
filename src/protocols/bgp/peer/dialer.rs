//! Makes outgoing connection attempts, and diagnoses those that fail.
//!
//! A wrong TCP-MD5 key or TTL makes the kernel drop segments silently. An attempt therefore records the kernel's drop
//! counters when it starts, so that a timeout can be explained.

mod previous;

use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use secrecy::SecretString;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use self::previous::PreviousConnections;
use super::link::connect_result;
use super::status::StatusWriter;
use crate::bgp::discovery::{Discovery, PendingLookup};
use crate::bgp::error::Error;
use crate::bgp::fsm::{CONNECT_TIMEOUT, Reason, StateName};
use crate::bgp::gtsm;
use crate::bgp::md5::{Counters, Diagnosis, ProbeResult};
use crate::bgp::other_speaker::Endpoints;
use crate::bgp::settings::{Hops, PeerSettings};
use crate::bgp::socket::Target;
use vipcast_base::message::Message;
use vipcast_base::time::Instant;
use vipcast_host::sockopt;
use vipcast_runtime::clock::{self, sleep_until};

pub(super) use previous::CloseWait;

/// The hint for an eBGP peer that is not directly connected (RFC 4271 §5.1.3).
const HINT_MULTIHOP_OFF: &str = "the peer is not directly connected, and multihop is off";
/// The hint for a peer that is farther away than ttl-security allows.
const HINT_TOO_MANY_HOPS: &str = "the peer is not directly connected, so it is more than 1 hop away";

/// The probe timeout, which allows one SYN retransmission after a second.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1500);
/// The delay from the start of a connection attempt to its probe, which then finishes just before the attempt.
const PROBE_DELAY: Duration = Duration::from_millis(3000);

const _: () = assert!(PROBE_DELAY.as_millis() + PROBE_TIMEOUT.as_millis() < CONNECT_TIMEOUT.as_millis());

/// Where a peer is, and what is known about the last attempt to reach it.
#[derive(Debug)]
pub(super) struct Dialer {
    pub(super) target: Target,
    /// Router discovery, for an unnumbered peer.
    discovery: Option<Discovery>,
    /// The connection attempt in progress.
    attempt: Option<Attempt>,
    /// The TCPMinTTLDrop counter at the start of the last attempt.
    ttl_drops_before: Option<u64>,
    previous: PreviousConnections,
}

#[derive(Debug)]
struct Attempt {
    started_at: Instant,
    /// The TCP-MD5 counters at the start of the attempt.
    counters_before: Option<Counters>,
    /// An unsigned probe, if the peer has a password.
    unsigned_probe: Option<Probe>,
}

impl Dialer {
    pub(super) fn new(target: Target, settings: &PeerSettings) -> io::Result<Self> {
        let discovery = settings.host.interface().map(Discovery::start).transpose()?;
        Ok(Self { target, discovery, attempt: None, ttl_drops_before: None, previous: PreviousConnections::default() })
    }

    /// Starts looking for the router, if the peer is unnumbered.
    pub(super) fn start_lookup(&self) -> Option<PendingLookup> {
        self.discovery.as_ref().map(Discovery::start_lookup)
    }

    /// Starts to wait for the router to close an earlier connection between `endpoints`, if it has yet to.
    pub(super) fn start_close_wait(&mut self, now: Instant, endpoints: Endpoints) -> Option<CloseWait> {
        self.previous.start_wait(now, endpoints)
    }

    /// Starts an attempt with `password`, and prepares the diagnosis of a timeout.
    pub(super) fn connect(
        &mut self,
        now: Instant,
        password: Option<SecretString>,
        is_vip: impl Fn(IpAddr) -> bool + Clone + Send + Sync + 'static,
    ) -> Result<TcpStream, Error> {
        self.target.password = password;
        // A SYN without a signature shows whether the peer is reachable but has no password for this node.
        let unsigned_probe = if self.target.password.is_some() {
            let target = Target { password: None, ..self.target.clone() };
            Some(Probe::start(target, PROBE_DELAY, is_vip.clone()))
        } else {
            None
        };

        let netstat = read_netstat();
        self.ttl_drops_before = gtsm::parse_drop_counter(&netstat);
        let counters_before = Counters::parse(&netstat);
        self.attempt = Some(Attempt { started_at: now, counters_before, unsigned_probe });
        self.target.connect(&is_vip)
    }

    /// Forgets the attempt, which cancels its unsigned probe.
    pub(super) fn end_attempt(&mut self) {
        self.attempt = None;
    }

    pub(super) const fn has_attempt(&self) -> bool {
        self.attempt.is_some()
    }

    /// Makes an unnumbered peer's router the target of connections, and publishes its address.
    pub(super) fn set_discovered_address(&mut self, address: Ipv6Addr, settings: &PeerSettings, status: &StatusWriter) {
        if self.target.peer.ip() != IpAddr::V6(address) {
            let peer = settings.key();
            let description = settings.description();
            tracing::info!(%peer, description, %address, event = "router_discovered", "router discovered");
            self.target.peer.set_ip(IpAddr::V6(address));
        }
        status.update(|status| status.found = Some(address));
    }

    /// Formats the reason, with any diagnostics for a failed attempt.
    pub(super) fn describe_reason(
        &mut self,
        from: StateName,
        reason: &Reason,
        hops: Hops,
        status: &StatusWriter,
    ) -> Message {
        let mut parts = vec![reason.to_string()];
        let mut auth_failure = None;

        let ttl = self.ttl_diagnosis(from, reason, hops);
        // TTL drops already explain the failure, so do not suggest a missing password.
        let has_ttl_drops = ttl.is_some_and(|ttl| ttl.dropped.is_some_and(|dropped| dropped > 0));
        if let Some(md5) = self.md5_diagnosis(reason, status)
            && (md5.has_password || !has_ttl_drops)
        {
            parts.push(md5.to_string());
            auth_failure = md5.auth_failure();
        }

        if let Some(ttl) = ttl {
            parts.push(ttl.to_string());
        }

        let is_unreachable = from == StateName::Connect && matches!(reason, Reason::ConnectTimeout | Reason::Down(_));
        // An unnumbered peer is always directly connected.
        let is_unnumbered = self.discovery.is_some();
        if is_unreachable && !is_unnumbered && self.target.is_out_of_reach() {
            let hint = match hops {
                Hops::Security(_) => HINT_TOO_MANY_HOPS,
                Hops::Default | Hops::Multihop => HINT_MULTIHOP_OFF,
            };
            parts.push(hint.to_owned());
        }

        Message::plain(parts.join("; ")).with_auth_failure(auth_failure)
    }

    /// Collects TCP-MD5 diagnostics for an attempt that timed out.
    fn md5_diagnosis(&mut self, reason: &Reason, status: &StatusWriter) -> Option<Diagnosis> {
        if *reason != Reason::ConnectTimeout {
            return None;
        }
        let Attempt { started_at, counters_before, unsigned_probe } = self.attempt.as_mut()?;
        let counters = match (*counters_before, Counters::parse(&read_netstat())) {
            (Some(before), Some(after)) => after.since(before),
            // Counters that cannot be read are left out of the diagnosis.
            (None, _) | (_, None) => Counters::default(),
        };
        let has_password = self.target.password.is_some();
        Some(Diagnosis {
            has_password,
            counters,
            unsigned: unsigned_probe.as_mut().and_then(Probe::take_result),
            others: status.unresponsive_since(*started_at, has_password),
        })
    }

    /// Collects GTSM diagnostics. If the router's listener always sends TTL 255 (FRR, OpenBGPD), the TCP handshake
    /// succeeds and only later segments are dropped.
    fn ttl_diagnosis(&self, from: StateName, reason: &Reason, hops: Hops) -> Option<gtsm::Diagnosis> {
        let Hops::Security(hops) = hops else { return None };
        let dropped = self.ttl_drops_since_attempt();
        let may_be_ttl_mismatch = match from {
            StateName::Connect => *reason == Reason::ConnectTimeout,
            // After the handshake a failure can have many causes, so only actual drops point to the TTL.
            StateName::OpenSent | StateName::OpenConfirm => dropped.is_some_and(|dropped| dropped > 0),
            StateName::Idle | StateName::Active | StateName::Established => false,
        };
        if may_be_ttl_mismatch { Some(gtsm::Diagnosis { hops, dropped }) } else { None }
    }

    /// How many segments the kernel has dropped for a low TTL since the last attempt began, if that is known.
    fn ttl_drops_since_attempt(&self) -> Option<u64> {
        let after = gtsm::parse_drop_counter(&read_netstat())?;
        Some(after.saturating_sub(self.ttl_drops_before?))
    }
}

/// Reads the counters of this thread's network namespace. Returns an empty string on error.
fn read_netstat() -> String {
    std::fs::read_to_string("/proc/thread-self/net/netstat").unwrap_or_default()
}

/// A TCP probe, cancelled on drop: connects, sends no data and closes with a reset. It shows whether the peer accepts a
/// SYN with a given TCP-MD5 key, or with none, without disturbing the session.
#[derive(Debug)]
pub(super) struct Probe(JoinSet<ProbeResult>);

impl Probe {
    /// Starts a probe after `delay`. `is_vip` matches addresses that must not be used as the source.
    pub(super) fn start(
        target: Target,
        delay: Duration,
        is_vip: impl Fn(IpAddr) -> bool + Send + Sync + 'static,
    ) -> Self {
        let mut task = JoinSet::new();
        task.spawn(async move {
            sleep_until(clock::now() + delay).await;
            tokio::select! {
                result = run_probe(target, is_vip) => result,
                () = sleep_until(clock::now() + PROBE_TIMEOUT) => ProbeResult::Silence,
            }
        });
        Self(task)
    }

    /// Takes the result, if available.
    pub(super) fn take_result(&mut self) -> Option<ProbeResult> {
        self.0.try_join_next()?.ok()
    }

    /// Waits for the result. Cancel-safe. Never completes once the result has been taken.
    pub(super) async fn wait(&mut self) -> ProbeResult {
        match self.0.join_next().await {
            Some(Ok(result)) => result,
            Some(Err(_)) => ProbeResult::Silence,
            None => std::future::pending().await,
        }
    }
}

async fn run_probe(target: Target, is_vip: impl Fn(IpAddr) -> bool + Send + Sync) -> ProbeResult {
    let Ok(stream) = target.connect(&is_vip) else { return ProbeResult::Silence };
    match connect_result(&stream).await {
        Ok(()) => {
            // After a FIN, the connection would remain in the peer's accept queue and look like a real attempt.
            let _ = sockopt::reset(&stream);
            ProbeResult::Accepted
        }
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => ProbeResult::Refused,
        Err(_) => ProbeResult::Silence,
    }
}
