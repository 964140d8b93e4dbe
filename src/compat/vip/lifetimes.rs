//! Tracks kernel address lifetimes and schedules their renewal.
//!
//! Preserves the released `vipcast::vip::Lifetimes`. It wraps the daemon's type of that name, and reduces a [`VipSet`]
//! to its deadlines.

use std::collections::BTreeMap;

use super::VipSet;
use crate::base::time::{Instant, Until};
use crate::base::vip::{self, Vip};

/// The earliest time at which the kernel expires each address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lifetimes(vip::Lifetimes);

impl Lifetimes {
    /// Records that the lifetime is being set now.
    pub fn tell(&mut self, vip: Vip, until: Until, now: Instant) {
        self.0.record(vip, until, now);
    }

    /// Forgets an address that was removed or whose lifetime is unknown.
    pub fn forget(&mut self, vip: &Vip) {
        self.0.forget(vip);
    }

    /// The addresses whose lifetime can be extended. Those of a few other leases are renewed with them.
    #[must_use]
    pub fn due(&self, wanted: &VipSet, now: Instant) -> Vec<Vip> {
        self.0.due(&deadlines(wanted), now)
    }

    /// When a final extension is due if the lease is not renewed.
    #[must_use]
    pub fn next(&self, wanted: &VipSet, now: Instant) -> Option<Instant> {
        self.0.next(&deadlines(wanted), now)
    }
}

fn deadlines(wanted: &VipSet) -> BTreeMap<Vip, Until> {
    wanted.iter().map(|(vip, wish)| (*vip, wish.until())).collect()
}
