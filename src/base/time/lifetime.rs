//! Kernel address lifetimes, which remove a VIP even if vipcast has died.

use std::time::Duration;

use super::{Instant, Until};

/// How late the kernel may remove an address after its lifetime, counted in whole seconds, has expired.
pub const LATE: Duration = Duration::from_millis(400);

/// The kernel's value for an infinite lifetime.
pub const FOREVER: u32 = u32::MAX;

/// The address lifetime in seconds that ensures removal by `until`. Returns `None` if less than a second remains.
#[must_use]
pub fn lifetime(until: Until, now: Instant) -> Option<u32> {
    match until {
        Until::Forever => Some(FOREVER),
        Until::At(end) => {
            let seconds = end.saturating_since(now + LATE).as_secs();
            if seconds == 0 { None } else { u32::try_from(seconds).ok() }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_expires_before_ownership_does() {
        let at = |millis| Instant::from_boot(Duration::from_millis(millis));
        // Each lifetime is the remaining time minus `LATE`, rounded down.
        let remaining_millis = [4750, 4400, 4399, 1400, 1399, 0];
        let lifetimes = remaining_millis.map(|millis| lifetime(Until::At(at(10_000 + millis)), at(10_000)));
        assert_eq!(lifetimes, [Some(4), Some(4), Some(3), Some(1), None, None]);
        assert_eq!(lifetime(Until::Forever, at(0)), Some(FOREVER));
    }
}
