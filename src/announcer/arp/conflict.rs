//! Handles other hosts' claims to the VIPs that are announced on an interface.

use std::collections::BTreeSet;
use std::time::Duration;

use super::LinkAnnouncer;
use crate::base::clock::now;
use crate::base::time::Instant;
use crate::base::vip::Vip;
use crate::host::net::Mac;
use crate::host::net::lan::{ClaimKind, ObservedClaim, describe_host};

/// How long a conflict is reported after its last packet.
const CONFLICT_TTL: Duration = Duration::from_secs(30);

/// Another host that has the same address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Conflict {
    mac: Mac,
    pub(super) claim: ClaimKind,
    /// Whether the host is probably the previous or next leader.
    is_expected: bool,
    seen_at: Instant,
    pub(super) text: String,
}

impl Conflict {
    pub(super) fn is_current(&self, now: Instant) -> bool {
        now < self.seen_at + CONFLICT_TTL
    }

    /// Whether a claim adds nothing to this report: it comes from the same host, and is no more informative.
    fn covers(&self, observed: &ObservedClaim, is_expected: bool) -> bool {
        self.mac == observed.mac && self.is_expected == is_expected && self.claim >= observed.claim
    }
}

impl LinkAnnouncer {
    /// Handles other hosts' claims to the VIPs. Returns whether the reported state changed.
    pub(super) fn handle_claims(&mut self, claims: &[ObservedClaim]) -> bool {
        let now = now();
        // Ignore this host's other interfaces on the same LAN.
        let own: BTreeSet<Mac> = self.settings.links.borrow().values().filter_map(|link| link.mac).collect();
        let mut is_changed = false;
        for observed in claims.iter().filter(|observed| !own.contains(&observed.mac)) {
            is_changed |= self.handle_claim(observed, now);
        }
        is_changed
    }

    /// Schedules a defense and records the conflict. Returns whether the VIP is newly contested.
    fn handle_claim(&mut self, observed: &ObservedClaim, now: Instant) -> bool {
        let ObservedClaim { address, mac, claim } = *observed;
        let vip = Vip::new(address);
        let Some(announced) = self.announced.get_mut(&vip) else { return false };
        tracing::debug!(vip = %address, %mac, ?claim, event = "address_seen", "another host claimed the VIP");

        let is_newly_contested = !announced.is_contested;
        announced.is_contested = true;
        announced.cadence.contest(now);
        let next = self.queue.next(announced.cadence.turns(vip, announced.is_service));
        self.send_at = self.send_at.into_iter().chain(next).min();

        // The previous leader's address has not expired yet, or the successor has bound it.
        let is_expected = now < announced.since + self.settings.lease || announced.is_ending;
        match &mut announced.conflict {
            Some(known) if known.is_current(now) && known.covers(observed, is_expected) => known.seen_at = now,
            Some(_) | None => {
                let text = describe(observed, is_expected);
                if !is_expected {
                    tracing::warn!(vip = %address, event = "address_conflict", "address conflict: {text}");
                }
                announced.conflict = Some(Conflict { mac, claim, is_expected, seen_at: now, text });
            }
        }
        is_newly_contested
    }
}

/// Describes the conflicting host and the remedy.
fn describe(observed: &ObservedClaim, is_expected: bool) -> String {
    let explanation = match observed.claim {
        _ if is_expected => "also has the VIP; this is expected during a leader change",
        ClaimKind::AnnouncedByKubeVip => {
            "announces the VIP and appears to run kube-vip or MetalLB; stop it and remove the address from that host"
        }
        ClaimKind::Announced => "announces the VIP without holding the lease; remove the address from that host",
        ClaimKind::Answered => {
            "answers for the VIP (an unknown host, or a node where kube-vip crashed); remove the address from that \
             host"
        }
    };
    format!("{} {explanation}", describe_host(observed.mac, observed.address))
}
