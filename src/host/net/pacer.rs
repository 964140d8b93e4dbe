//! Limits the rate of ARP and NDP packets on each interface, because switches police it.
//!
//! Each packet costs the inverse of the rate in time. A sender is *ahead* by the cost that has not elapsed yet, and
//! must wait once that reaches [`MAX_BURST`].

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use vipcast_base::time::Instant;

/// How far a sender may run ahead of the rate. It lets a few VIPs be announced at once, and saves wakeups.
const MAX_BURST: Duration = Duration::from_millis(10);

/// The packet budgets of all interfaces. Clones share them, so that announcements and conflict probes count together.
/// The rate is unlimited until it is set.
#[derive(Clone, Debug, Default)]
pub struct Pacer(Arc<Mutex<Budgets>>);

#[derive(Debug, Default)]
struct Budgets {
    /// The cost of one packet.
    per_packet: Duration,
    /// For each interface index, when the cost of the packets sent so far will have elapsed.
    busy_until: BTreeMap<u32, Instant>,
}

impl Pacer {
    /// Sets the packets per second and interface.
    pub fn set_rate(&self, rate: u32) {
        self.budgets().per_packet = Duration::from_secs(1) / rate.max(1);
    }

    /// The number of packets that the rate allows in `time`.
    pub(super) fn packets_in(&self, time: Duration) -> usize {
        // Without a rate, a packet costs nothing and the division fails.
        let packets = time.as_nanos().checked_div(self.budgets().per_packet.as_nanos());
        packets.and_then(|packets| packets.try_into().ok()).unwrap_or(usize::MAX)
    }

    /// How long a sender must wait, or `None` if it may send now. After the wait there is room for half a burst.
    pub fn delay(&self, index: u32, now: Instant) -> Option<Duration> {
        let ahead = self.budgets().busy_until.get(&index)?.saturating_since(now);
        if ahead < MAX_BURST {
            return None;
        }
        Some(ahead - MAX_BURST / 2)
    }

    /// Counts packets that are sent now, or after the current [`Self::delay`].
    pub fn charge(&self, index: u32, packets: u32, now: Instant) {
        let mut budgets = self.budgets();
        let cost = budgets.per_packet * packets;
        budgets.busy_until.retain(|_, busy_until| now < *busy_until);
        let busy_until = budgets.busy_until.entry(index).or_insert(now);
        *busy_until = *busy_until + cost;
    }

    fn budgets(&self) -> MutexGuard<'_, Budgets> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_interface_gets_the_rate_and_saves_up_no_more_than_one_burst() {
        let pacer = Pacer::default();
        let second = Duration::from_secs(1);
        pacer.set_rate(2000);
        let send_for_a_second = |index, start| {
            let mut now = Instant::from_boot(start);
            let mut sent = 0;
            while now < Instant::from_boot(start + second) {
                match pacer.delay(index, now) {
                    Some(delay) => now = now + delay,
                    None => {
                        pacer.charge(index, 2, now);
                        sent += 2;
                    }
                }
            }
            sent
        };
        // The rate, and the 5 ms by which the sender is still ahead when it waits for the last time.
        let expected = 2000 + 10;
        let (eth0, eth1) = (1, 2);
        assert_eq!(send_for_a_second(eth0, second), expected);
        assert_eq!(send_for_a_second(eth1, second), expected);
        // An idle minute earns no credit.
        assert_eq!(send_for_a_second(eth0, second * 60), expected);
        assert_eq!([&pacer, &Pacer::default()].map(|pacer| pacer.packets_in(second)), [2000, usize::MAX]);
    }
}
