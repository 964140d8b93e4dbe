//! Keeps an address bound after its route has ended, for as long as [`Facts::retention_of`] allows. Pure.
//!
//! ```text
//! bound ─ route ends ─► retained ─ wanted again ─► bound
//!                          └─ time is up, or the node cannot serve ─► unbound
//! ```
//!
//! [`Facts::retention_of`]: crate::base::vip::Facts::retention_of

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Reconciler;
use super::pending::Step;
use crate::unbinding::is_foreign;
use vipcast_base::time::Instant;
use vipcast_base::vip::{Retention, Vip};

/// How long routers may take to apply an update.
const CONVERGENCE_TIME: Duration = Duration::from_secs(1);
/// When the kernel removes a retained address, even if this process has died.
const MAX_RETENTION: Duration = Duration::from_secs(600);
/// How much earlier the process does. A lifetime is rounded down, and connections can be reset only before its end.
const EXPIRY_LEAD: Duration = Duration::from_secs(2);

/// The timers of the retained addresses.
#[derive(Clone, Debug, Default)]
pub(super) struct Retained {
    /// The addresses that have had a route since they were bound.
    routed: BTreeSet<Vip>,
    /// A retained address without an entry is to be unbound.
    entries: BTreeMap<Vip, Entry>,
    /// When each entry ends.
    ends: BTreeSet<(Instant, Vip)>,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    retention: Retention,
    end: Instant,
    /// The end of the kernel's lifetime.
    expiry: Instant,
    /// Whether that lifetime has been requested.
    has_lifetime: bool,
}

impl Retained {
    pub(super) fn next_end(&self) -> Option<Instant> {
        self.ends.first().map(|(end, _)| *end)
    }

    /// The addresses whose time is up.
    pub(super) fn due(&self, now: Instant) -> impl Iterator<Item = Vip> {
        self.ends.iter().take_while(move |(end, _)| *end <= now).map(|(_, vip)| *vip)
    }

    /// Records that the address gets its lifetime, and returns when that ends.
    pub(super) fn start_lifetime(&mut self, vip: &Vip) -> Option<Instant> {
        let entry = self.entries.get_mut(vip)?;
        entry.has_lifetime = true;
        Some(entry.expiry)
    }

    /// Ends the retention of an address.
    pub(super) fn end(&mut self, vip: Vip) {
        if let Some(entry) = self.entries.remove(&vip) {
            self.ends.remove(&(entry.end, vip));
        }
    }

    fn start(&mut self, now: Instant, vip: Vip) {
        let expiry = now + MAX_RETENTION;
        self.put(vip, Entry { retention: Retention::Brief, end: now + CONVERGENCE_TIME, expiry, has_lifetime: false });
    }

    fn put(&mut self, vip: Vip, entry: Entry) {
        self.end(vip);
        self.entries.insert(vip, entry);
        self.ends.insert((entry.end, vip));
    }

    /// Follows the time, and the retention that applies to the address now.
    fn update(&mut self, now: Instant, vip: Vip, retention: Retention) {
        let Some(&entry) = self.entries.get(&vip) else { return };
        let latest_end = entry.expiry.saturating_sub(EXPIRY_LEAD);
        let end = match retention {
            Retention::Off => now,
            Retention::Brief if entry.retention == Retention::Brief => entry.end,
            Retention::Brief => latest_end.min(now + CONVERGENCE_TIME),
            Retention::UntilSynced => latest_end,
        };
        if now < end { self.put(vip, Entry { retention, end, ..entry }) } else { self.end(vip) }
    }

    /// What the kernel has to do for a retained address. A brief retention is not worth a lifetime.
    pub(super) fn step(&self, vip: &Vip) -> Option<Step> {
        let Some(entry) = self.entries.get(vip) else { return Some(Step::Unbind) };
        let needs_lifetime = entry.retention == Retention::UntilSynced && !entry.has_lifetime;
        if needs_lifetime { Some(Step::Retain) } else { None }
    }
}

impl Reconciler {
    /// Starts, continues or ends the retention of a VIP.
    pub(super) fn update_retention(&mut self, now: Instant, vip: Vip) {
        if self.state.retained.contains(&vip) && is_foreign(&self.facts, vip) {
            // Another process on this node needs the address now.
            self.forget_retention(vip);
            self.state.bound.insert(vip);
            self.leftover.insert(vip);
        }

        let is_ours = self.address_state(&vip).is_ours();
        let is_retained = self.state.retained.contains(&vip);
        if !is_ours && !is_retained {
            self.retained.routed.remove(&vip);
        } else if self.state.backend.outstanding.contains(&vip) {
            self.retained.routed.insert(vip);
        }

        let was_routed = is_ours && self.retained.routed.contains(&vip);
        let may_start = was_routed && self.required_step(vip) == Some(Step::Unbind);
        if !may_start && !is_retained {
            return;
        }
        let retention = self.facts.retention_of(vip);
        if may_start && retention != Retention::Off {
            self.state.bound.remove(&vip);
            self.state.retained.insert(vip);
            self.retained.start(now, vip);
        }
        self.retained.update(now, vip, retention);
    }

    /// Forgets the retention of a VIP that has been bound again or unbound.
    pub(super) fn forget_retention(&mut self, vip: Vip) {
        self.state.retained.remove(&vip);
        self.retained.end(vip);
    }
}
