//! Makes outgoing connection attempts, and diagnoses those that fail.
//!
//! A wrong TCP-MD5 key or TTL makes the kernel drop segments silently. An attempt therefore records the kernel's drop
//! counters when it starts, so that a timeout can be explained.

use super::Peer;
use super::link::Link;
use super::probe::{PROBE_DELAY, Probe};
use crate::base::time::Instant;
use crate::protocols::bgp::fsm::{Input, Reason, Side, StateName};
use crate::protocols::bgp::gtsm;
use crate::protocols::bgp::md5::{Counters, Diagnosis};
use crate::protocols::bgp::settings::Hops;
use crate::protocols::bgp::socket::Target;

/// An attempt to connect.
#[derive(Debug)]
pub(super) struct Attempt {
    started_at: Instant,
    /// The TCP-MD5 counters at the start of the attempt.
    counters_before: Option<Counters>,
    /// An unsigned probe, if the peer has a password.
    unsigned_probe: Option<Probe>,
}

impl Peer {
    /// Starts an outgoing attempt once the previous connection has closed. An unnumbered peer is discovered first.
    pub(super) fn dial(&mut self, now: Instant) {
        if !matches!(self.links.outgoing, Link::None) {
            self.dial_pending = true;
            return;
        }
        match &self.discovery {
            Some(discovery) => self.links.outgoing = Link::Discovering(discovery.start_lookup()),
            None => self.connect(now),
        }
    }

    /// Opens the TCP connection, unless another speaker on this node or BFD strict mode rules it out.
    pub(super) fn connect(&mut self, now: Instant) {
        let obstacle = self.outgoing_conflict(now).or_else(|| self.strict_bfd_obstacle());
        if let Some(reason) = obstacle {
            return self.fsm.handle(now, Side::Outgoing, Input::Down(reason));
        }
        self.begin_attempt(now);
        match self.target.connect(&self.is_vip()) {
            Ok(stream) => self.links.outgoing = Link::Dialing(stream),
            Err(error) => self.fsm.handle(now, Side::Outgoing, Input::Down(error.to_string())),
        }
    }

    /// Selects the password for an outgoing attempt, and prepares the diagnosis of a timeout.
    fn begin_attempt(&mut self, now: Instant) {
        self.target.password = self.keys.in_use().cloned();
        // A SYN without a signature shows whether the peer is reachable but has no password for this node.
        let unsigned_probe = if self.target.password.is_some() {
            let target = Target { password: None, ..self.target.clone() };
            Some(Probe::start(target, PROBE_DELAY, self.is_vip()))
        } else {
            None
        };

        let netstat = read_netstat();
        self.ttl_drops_before = gtsm::parse_drop_counter(&netstat);
        let counters_before = Counters::parse(&netstat);
        self.attempt = Some(Attempt { started_at: now, counters_before, unsigned_probe });
    }

    /// Collects TCP-MD5 diagnostics for an attempt that timed out.
    pub(super) fn md5_diagnosis(&mut self, reason: &Reason) -> Option<Diagnosis> {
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
            others: self.context.status.unresponsive_since(*started_at, has_password),
        })
    }

    /// Collects GTSM diagnostics. If the router's listener always sends TTL 255 (FRR, OpenBGPD), the TCP handshake
    /// succeeds and only later segments are dropped.
    pub(super) fn ttl_diagnosis(&self, from: StateName, reason: &Reason) -> Option<gtsm::Diagnosis> {
        let Hops::Security(hops) = self.settings.hops else { return None };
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
