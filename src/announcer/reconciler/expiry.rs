//! Lets the kernel remove an elected BGP VIP of the control plane after the process has died. Pure.
//!
//! The host would otherwise keep sending its own requests for the VIP to itself. Unlike an ARP address, this one attracts
//! no traffic by being bound, so its lifetime need not end with the lease. It outlasts the route instead, which routers
//! keep for a hold time if the process hangs. A running process *refreshes* the lifetime until it unbinds the address.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Reconciler;
use crate::job::KERNEL_TIMEOUT;
use vipcast_base::peer::HoldTime;
use vipcast_base::time::{Instant, Until};
use vipcast_base::vip::Vip;
use vipcast_host::net::Binding;

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// A lifetime is rounded down to whole seconds.
const ROUNDING: Duration = Duration::from_secs(1);
/// How many of the configured VIPs expire. The kernel scans all addresses for each refresh.
const MAX_VIPS: usize = 16;

/// The addresses that expire unless they are refreshed.
#[derive(Clone, Debug)]
pub(super) struct Expiry {
    /// Those whose last bind has requested a lifetime.
    vips: BTreeSet<Vip>,
    refresh_at: Instant,
}

impl Expiry {
    pub(super) const fn new(now: Instant) -> Self {
        Self { vips: BTreeSet::new(), refresh_at: now }
    }

    pub(super) fn forget(&mut self, vip: &Vip) {
        self.vips.remove(vip);
    }

    pub(super) fn next_refresh(&self) -> Option<Instant> {
        if self.vips.is_empty() { None } else { Some(self.refresh_at) }
    }
}

impl Reconciler {
    /// Records that a VIP is being bound without ARP, under a grant that ends at `granted_until`. Returns when the
    /// kernel is to remove it.
    pub(super) fn start_expiry(&mut self, now: Instant, vip: Vip, granted_until: Until) -> Until {
        let is_elected = granted_until != Until::Forever;
        let is_covered = self.facts.control_plane.iter().take(MAX_VIPS).any(|claim| claim.vip == vip);
        let until = if is_elected && is_covered { self.end_of_lifetime(now) } else { Until::Forever };
        if until == Until::Forever {
            self.expiry.forget(&vip);
            return until;
        }

        if self.expiry.vips.is_empty() {
            self.expiry.refresh_at = now + REFRESH_INTERVAL;
        }
        self.expiry.vips.insert(vip);
        until
    }

    /// The VIPs to refresh now. A retained one has its own lifetime, and one that is gone needs a bind.
    pub(super) fn due_refreshes(&self, now: Instant) -> Vec<Vip> {
        if now < self.expiry.refresh_at {
            return Vec::new();
        }
        let vips = self.expiry.vips.iter().copied();
        vips.filter(|vip| self.state.bound.contains(vip) && !self.absent.contains(vip)).collect()
    }

    /// Builds the request for a refresh. The address stays on its interface.
    pub(super) fn refresh(&self, now: Instant, vip: Vip) -> Binding {
        Binding { address: vip.address(), interface: None, until: self.end_of_lifetime(now), gives_way: false }
    }

    /// Counts the interval from the end of the job, so that other jobs get their turn on a slow kernel.
    pub(super) fn record_refresh(&mut self, now: Instant, vip: Vip, is_refreshed: bool) {
        self.expiry.refresh_at = now + REFRESH_INTERVAL;
        // A verification reports the failure, or adopts the address once the process that has marked it is gone.
        if !is_refreshed {
            self.missing.insert(vip);
            self.verification.request_missing();
        }
    }

    /// When a lifetime that is set now ends. It also outlasts a job that delays the next refresh.
    fn end_of_lifetime(&self, now: Instant) -> Until {
        let Some(configured) = self.policy.route_hold_time else { return Until::Forever };
        let hold_time = match self.facts.longest_hold_time {
            None => configured,
            Some(HoldTime::Limited(negotiated)) => configured.max(negotiated),
            Some(HoldTime::Unlimited) => return Until::Forever,
        };
        Until::At(now + REFRESH_INTERVAL + hold_time.max(KERNEL_TIMEOUT) + ROUNDING)
    }
}
