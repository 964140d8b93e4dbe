//! Tracks kernel address lifetimes and schedules their renewal.
//!
//! ARP has no withdrawal, so a VIP is bound with a lifetime that ends before its lease does, even if vipcast has died.
//! Lifetimes are whole seconds. They are extended as the lease is renewed, and once more shortly before it expires to
//! use the last fraction of a second.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Vip;
use crate::time::{Instant, LATE, Until, lifetime};

/// The smallest extension that is worth a kernel request.
const MIN_EXTENSION: Duration = Duration::from_millis(200);
/// The margin before the last moment at which a one-second lifetime still fits.
const RENEWAL_MARGIN: Duration = Duration::from_millis(20);
/// Addresses that expire within this time of each other are removed together.
const EXPIRY_TOLERANCE: Duration = Duration::from_millis(20);
/// The maximum number of leases whose renewals are aligned. With more, every renewal would update every address.
const MAX_ALIGNED_LEASES: usize = 4;
/// The shortest lifetime there is.
const SECOND: Duration = Duration::from_secs(1);

/// The earliest time at which the kernel expires each address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lifetimes(BTreeMap<Vip, Instant>);

impl Lifetimes {
    /// Records that the lifetime is being set now.
    pub fn record(&mut self, vip: Vip, until: Until, now: Instant) {
        match lifetime(until, now) {
            Some(seconds) => self.0.insert(vip, now + SECOND * seconds),
            None => self.0.remove(&vip),
        };
    }

    /// Forgets an address that was removed or whose lifetime is unknown.
    pub fn forget(&mut self, vip: &Vip) {
        self.0.remove(vip);
    }

    /// The addresses whose lifetime can be extended. Those of a few other leases are renewed with them: the kernel
    /// checks lifetimes at most once a second, so an address that expires just after another is removed late.
    /// `deadlines` holds the deadline of each address.
    pub fn due(&self, deadlines: &BTreeMap<Vip, Until>, now: Instant) -> Vec<Vip> {
        let worth_extending = self.extendable(deadlines, now, MIN_EXTENSION);
        if worth_extending.is_empty() {
            return Vec::new();
        }

        // Addresses under one lease share a deadline, so the distinct deadlines count the leases.
        let leases: BTreeSet<Until> = deadlines.values().copied().collect();
        if leases.len() > MAX_ALIGNED_LEASES {
            worth_extending
        } else {
            self.extendable(deadlines, now, EXPIRY_TOLERANCE)
        }
    }

    /// The addresses whose lifetime would grow by more than `min_gain` if it were set now.
    fn extendable(&self, deadlines: &BTreeMap<Vip, Until>, now: Instant, min_gain: Duration) -> Vec<Vip> {
        let mut vips = Vec::new();
        for (vip, until) in deadlines {
            let Some(expiry) = self.0.get(vip) else { continue };
            let Some(seconds) = lifetime(*until, now) else { continue };
            if now + SECOND * seconds > *expiry + min_gain {
                vips.push(*vip);
            }
        }
        vips
    }

    /// When a final extension is due if the lease is not renewed. Lifetimes are whole seconds and may end up to one
    /// early.
    pub fn next(&self, deadlines: &BTreeMap<Vip, Until>, now: Instant) -> Option<Instant> {
        let extensions = deadlines.iter().filter_map(|(vip, until)| self.final_extension(vip, *until));
        extensions.filter(|at| *at > now).min()
    }

    /// The last moment to set a lifetime that ends by `until`. `None` if that would gain too little.
    fn final_extension(&self, vip: &Vip, until: Until) -> Option<Instant> {
        let latest_expiry = until.end()?.saturating_sub(LATE);
        let expiry = *self.0.get(vip)?;
        if expiry + MIN_EXTENSION >= latest_expiry {
            return None;
        }
        Some(latest_expiry.saturating_sub(SECOND + RENEWAL_MARGIN))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Instant {
        Instant::from_boot(Duration::from_millis(millis))
    }

    fn vip(last: u8) -> Vip {
        Vip::new([192, 0, 2, last].into())
    }

    /// Gives VIP 1 the first deadline, VIP 2 the second, and so on.
    fn deadlines(millis: &[u64]) -> BTreeMap<Vip, Until> {
        (1..).zip(millis).map(|(last, until)| (vip(last), Until::At(at(*until)))).collect()
    }

    #[test]
    fn lifetimes_are_extended_on_renewal_and_once_before_expiry() {
        let lease = deadlines(&[4750]);
        let renewed_lease = deadlines(&[5750]);
        let mut lifetimes = Lifetimes::default();
        assert_eq!(lifetimes.due(&lease, at(0)), []);
        assert_eq!(lifetimes.next(&lease, at(0)), None);

        // The lifetime ends at 4000, and ownership would allow 4350. The final extension is due 1020 ms before that.
        lifetimes.record(vip(1), Until::At(at(4750)), at(0));
        assert_eq!(lifetimes.due(&lease, at(1000)), []);
        assert_eq!(lifetimes.next(&lease, at(1000)), Some(at(3330)));

        // A renewal allows an extension at once.
        assert_eq!(lifetimes.due(&renewed_lease, at(1010)), [vip(1)]);
        assert_eq!(lifetimes.next(&renewed_lease, at(1010)), Some(at(4330)));

        // Without the renewal, the final extension is the last.
        assert_eq!(lifetimes.due(&lease, at(3330)), [vip(1)]);
        assert_eq!(lifetimes.next(&lease, at(3330)), None);
        lifetimes.record(vip(1), Until::At(at(4750)), at(3330));
        assert_eq!(lifetimes.due(&lease, at(3340)), []);
        assert_eq!(lifetimes.next(&lease, at(3340)), None);

        lifetimes.forget(&vip(1));
        assert_eq!(lifetimes.due(&renewed_lease, at(3360)), []);
        assert_eq!(lifetimes.next(&renewed_lease, at(3360)), None);
    }

    #[test]
    fn lifetimes_of_a_few_leases_are_aligned_but_never_shortened() {
        let mut lifetimes = Lifetimes::default();
        lifetimes.record(vip(1), Until::At(at(4750)), at(0));
        lifetimes.record(vip(2), Until::At(at(4850)), at(100));
        // The second has 3.45 s left, so setting its lifetime now would shorten it.
        assert_eq!(lifetimes.due(&deadlines(&[5750, 4850]), at(1000)), [vip(1)]);

        // The first gains only 100 ms, but is renewed with the second, unless there are too many leases.
        lifetimes.record(vip(1), Until::At(at(5750)), at(1000));
        assert_eq!(lifetimes.due(&deadlines(&[5750, 5850]), at(1100)), [vip(1), vip(2)]);
        assert_eq!(lifetimes.due(&deadlines(&[5750, 5850, 5900, 5910, 5920]), at(1100)), [vip(2)]);
    }
}
