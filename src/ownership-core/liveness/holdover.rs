//! Holdover: an owner that cannot renew its Lease keeps serving until it learns of a successor.
//!
//! A confirmed write entitles the owner to serve until a deadline. While the lease store fails, the owner extends that
//! deadline by a few seconds at a time, so its addresses still expire if the process dies. See "Holdover" in
//! docs/design/failover.md.

use std::time::Duration;

use super::guard::Guard;
use super::store_health::StoreHealth;
use vipcast_base::time::Instant;
use vipcast_base::vip::WITHDRAW_LEAD;

/// How far ahead ownership is extended. It leaves room for an address lifetime of 3 s.
const EXTENSION_TIME: Duration = Duration::from_millis(3500);
/// Ownership is extended when this much is left, so that the address lifetime is refreshed in time.
const EXTENSION_LEAD: Duration = Duration::from_millis(2500);

/// Ownership beyond what the Lease grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Extension {
    /// When it began or was last prolonged.
    pub(crate) since: Instant,
    /// When it ends, unless it is prolonged.
    pub(crate) until: Instant,
    /// Whether the Lease no longer protects the owner, which must then yield to any successor.
    pub(crate) is_unleased: bool,
}

/// The owner's deadlines for one Lease: the one that its last write has earned, and the extended one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Holdover {
    /// The end of the entitlement from the last confirmed write. `None` if holdover does not apply.
    leased_until: Option<Instant>,
    /// The end of the extension, while there is one.
    extended_until: Option<Instant>,
}

impl Holdover {
    /// Applies a confirmed write that entitles the owner until this time. A write that waited out the outage may grant
    /// less than the extension has left.
    pub(crate) fn renew(&mut self, until: Instant) {
        self.leased_until = Some(until);
        self.extended_until = self.extended_until.filter(|extension_end| *extension_end > until);
    }

    /// Ownership that rests on no Lease, as that of a successor that takes over during an outage.
    pub(crate) fn unleased(now: Instant) -> Self {
        Self { leased_until: Some(now), extended_until: Some(now + EXTENSION_TIME) }
    }

    /// Whether the owner would be withdrawing by now without holdover.
    fn has_expired(&self, now: Instant) -> bool {
        self.leased_until.is_none_or(|until| now + WITHDRAW_LEAD >= until)
    }

    /// When the ownership ends, unless it is renewed or extended.
    pub(crate) fn end(&self) -> Option<Instant> {
        let lease_end = self.leased_until?;
        Some(self.extended_until.map_or(lease_end, |extension_end| extension_end.max(lease_end)))
    }

    /// Whether the ownership has to be extended now, if it is to continue.
    pub(crate) fn is_about_to_end(&self, now: Instant) -> bool {
        self.end().is_some_and(|end| now < end && end <= now + EXTENSION_LEAD)
    }

    /// Extends the ownership if it is about to end because the store fails. Ownership that has already ended, for
    /// example in a frozen process, is not revived.
    pub(crate) fn extend(&mut self, now: Instant, store: &StoreHealth) {
        // A write that waited out the outage succeeds without granting anything, so the extension must continue.
        let depends_on_extension = self.extended_until.is_some() && self.has_expired(now);
        if self.is_about_to_end(now) && (store.is_failing(now) || depends_on_extension) {
            self.extended_until = Some(now + EXTENSION_TIME);
        }
    }

    /// The ownership at `now`, if the Lease alone does not grant it.
    pub(crate) fn extension(&self, now: Instant, guard: &Guard) -> Option<Extension> {
        let until = self.end()?;
        // A successor may have taken over from an owner that is cut off.
        if now >= until || guard.is_cut_off() {
            return None;
        }

        let extended_at = self.extended_until.map(|until| until.saturating_sub(EXTENSION_TIME));
        // Holdover begins with an extension or with a fence. Without either, the Lease alone grants the ownership.
        let since = extended_at.or(guard.fenced_at())?;
        // A fenced owner has lost the protection of its Lease, even if the entitlement has time left.
        let is_unleased = guard.is_fenced() || self.has_expired(now);
        Some(Extension { since, until, is_unleased })
    }

    /// When to call [`Self::extend`] and [`Self::extension`] again.
    pub(crate) fn deadline(&self, now: Instant) -> Option<Instant> {
        let end = self.end()?;
        let extend_at = end.saturating_sub(EXTENSION_LEAD);
        // An extension changes its `is_unleased` when the owner would have begun to withdraw.
        let unleased_at = match (self.extended_until, self.leased_until) {
            (Some(_), Some(leased_until)) => Some(leased_until.saturating_sub(WITHDRAW_LEAD)),
            (None, _) | (_, None) => None,
        };
        [extend_at, end].into_iter().chain(unleased_at).filter(|at| now < *at).min()
    }
}
