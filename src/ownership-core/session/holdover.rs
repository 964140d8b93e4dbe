//! Holdover: an owner keeps serving beyond its entitlement while the lease store is down.
//!
//! The ownership is prolonged in short *extensions*, so the addresses still expire if the process dies. Another node
//! may acquire the Lease meanwhile, so the owner announces in a way that loses to any successor.

use super::{Announcement, HoldoverPolicy, MIN_RECOVERY_PERIODS, RouteDamping, Session};
use crate::liveness::{AnnounceMode, Extension, Holdover};
use vipcast_base::time::Instant;
use vipcast_base::vip::{Assignment, FenceAttributes, Grant, Rank, Role, RoleGrant, Tenure};

impl Session {
    /// Whether the policy permits holdover in this announce mode.
    pub(crate) fn allows_holdover(&self) -> bool {
        match self.policy {
            HoldoverPolicy::Off => false,
            HoldoverPolicy::ArpOnly => self.mode == AnnounceMode::Arp,
            HoldoverPolicy::AnyMode => true,
        }
    }

    /// Rules out holdover until the next renewal.
    pub(crate) fn forgo_holdover(&mut self) {
        self.holdover = Holdover::default();
    }

    /// Extends the ownership if renewals fail and that is safe. `is_alone` is whether it is known that no other node
    /// could take over.
    pub(crate) fn hold_over(&mut self, now: Instant, is_alone: bool) {
        // An ARP owner receives its successor's announcement. An owner of routes would not notice a successor, so it
        // needs to know that there can be none.
        let is_safe = self.mode == AnnounceMode::Arp || is_alone || self.guard.is_outage_shared();
        if self.allows_holdover() && is_safe {
            self.holdover.extend(now, &self.store);
        }
    }

    /// The ownership at `now`, if the Lease alone does not grant it.
    pub(crate) fn extension(&self, now: Instant) -> Option<Extension> {
        if self.is_absent() { None } else { self.extension_ignoring_absence(now) }
    }

    /// Like [`Self::extension`], but also for an absent owner.
    pub(super) fn extension_ignoring_absence(&self, now: Instant) -> Option<Extension> {
        if !self.allows_holdover() || self.holdover_resumes_at().is_some_and(|at| now < at) {
            return None;
        }
        self.holdover.extension(now, &self.guard)
    }

    /// When holdover may bring back the routes that an outage has withdrawn.
    ///
    /// Heartbeats recover sooner than requests to the lease store, so at first the store seems to be down for everyone.
    /// The first successor to reach it would end the holdover, which withdraws the routes a second time.
    pub(super) fn holdover_resumes_at(&self) -> Option<Instant> {
        if !matches!(self.flap_damping.routes, RouteDamping::Withdrawn { .. }) {
            return None;
        }
        let first_acknowledged = self.evidence().promises.values().map(|promise| promise.since).min()?;
        Some(first_acknowledged + self.config.retry_period * MIN_RECOVERY_PERIODS)
    }

    /// What the leader of an election may announce in holdover. `None` if it is not in holdover.
    pub(crate) fn holdover_grant(&self, now: Instant, tenure: Tenure, term: u64) -> Option<Grant> {
        // An election holds over only with ARP alone, so there are no routes to rank.
        let announcement = Announcement { tenure, holdover: FenceAttributes::BEST, limit: None };
        let assignment = Assignment { term, ..Assignment::passive(Role::Serve { tenure, limit: None }) };
        let grant = self.holdover_role_grant(now, &announcement)?;
        Some(grant.of(&assignment))
    }

    /// What the owner may announce in holdover. `None` if it is not in holdover.
    pub(super) fn holdover_role_grant(&self, now: Instant, announcement: &Announcement) -> Option<RoleGrant> {
        // An address that no node has served yet may belong to another host.
        if announcement.tenure == Tenure::First {
            return None;
        }

        let extension = self.extension(now)?;
        // An extension starts while the Lease still protects the owner, and nothing needs to change until that ends.
        if !extension.is_unleased {
            return Some(announcement.regular_grant(extension.until));
        }

        // Without the Lease the owner must lose to any successor. With ARP it yields to the first other host that
        // announces the address, and routers prefer any other route to its own.
        let floor = announcement.holdover;
        if self.mode.uses_arp() || announcement.tenure.yields() {
            return Some(announcement.grant(extension.until, Tenure::Holdover, Rank::Worst { floor }));
        }
        // Routers may still have a failed predecessor's route, which would beat the worst preference. That is judged
        // once per extension, because each change of the grant makes its readers evaluate all addresses.
        let rank = Rank::WorstUnlessStale { floor, at: extension.since };
        Some(announcement.grant(extension.until, announcement.tenure, rank))
    }
}
