//! Describes another host's claim to an announced VIP. Performs no I/O.

use std::time::Duration;

use vipcast_base::message::Message;
use vipcast_base::time::Instant;
use vipcast_host::net::Mac;
use vipcast_host::net::lan::{ClaimKind, ObservedClaim};

/// How long a conflict is reported after its last packet.
const CONFLICT_TTL: Duration = Duration::from_secs(30);

/// Another host that has the same address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Conflict {
    mac: Mac,
    /// The most informative kind of packet that it has sent.
    pub(super) claim: ClaimKind,
    /// Whether the host is probably the previous or next leader.
    pub(super) is_expected: bool,
    /// When the last packet of that host arrived.
    seen_at: Instant,
    /// Names the host, what it does, and the remedy.
    pub(super) text: Message,
}

impl Conflict {
    /// `host` names the other host.
    pub(super) fn new(observed: &ObservedClaim, host: &str, is_expected: bool, now: Instant) -> Self {
        let text = describe_claim(observed.claim, is_expected).prefixed(format!("{host} "));
        Self { mac: observed.mac, claim: observed.claim, is_expected, seen_at: now, text }
    }

    /// When the conflict is no longer reported.
    pub(super) fn end(&self) -> Instant {
        self.seen_at + CONFLICT_TTL
    }

    /// Extends the report if a claim adds nothing to it: it comes from the same host, and is no more informative.
    /// Returns whether it did. [`ClaimKind`] is ordered from the least to the most informative.
    pub(super) fn absorb(&mut self, observed: &ObservedClaim, is_expected: bool, now: Instant) -> bool {
        let adds_nothing = self.mac == observed.mac && self.is_expected == is_expected && self.claim >= observed.claim;
        let is_absorbed = adds_nothing && now < self.end();
        if is_absorbed {
            self.seen_at = now;
        }
        is_absorbed
    }
}

/// What the other host does, and the remedy.
fn describe_claim(claim: ClaimKind, is_expected: bool) -> Message {
    if is_expected {
        return Message::new("also has the VIP", "this is expected during a leader change");
    }
    let remedy = "remove the address from that host";
    match claim {
        ClaimKind::AnnouncedByKubeVip => {
            Message::new("announces the VIP and appears to run kube-vip or MetalLB", format!("stop it and {remedy}"))
        }
        ClaimKind::Announced => Message::new("announces the VIP without holding the lease", remedy),
        ClaimKind::Answered => {
            Message::new("answers for the VIP (an unknown host, or a node where kube-vip crashed)", remedy)
        }
    }
}
