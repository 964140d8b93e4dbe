//! Decides when each VIP is announced on a LAN, and in which order. Performs no I/O.
//!
//! The [`Cadence`] of a VIP says when it is due: at once, a few more times in quick succession, and then periodically.
//! Each due announcement is a [`Turn`]. Switches rate-limit ARP, so the turns of an interface wait in one [`Queue`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use vipcast_base::time::Instant;
use vipcast_base::vip::Vip;

/// The delays between the first announcements, which cover packet loss and slow MAC learning.
const INITIAL_INTERVALS: [Duration; 4] =
    [Duration::from_millis(50), Duration::from_millis(250), Duration::from_millis(700), Duration::from_secs(1)];
/// The delay before defending an address. A new leader's announcement may arrive before the Lease update.
const DEFEND_DELAY: Duration = Duration::from_millis(50);
/// The minimum interval between defenses of one address.
const DEFEND_INTERVAL: Duration = Duration::from_secs(1);
/// When an announcement that could not be sent is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after each periodic packet. An announcement and its probe take up to three packets, so no second has more
/// than eight. That leaves two for probing addresses that another host uses, and keeps the total at ten: with Dynamic
/// ARP Inspection, Cisco switches disable a port above 15 packets per second by default.
const PERIODIC_PAUSE: Duration = Duration::from_millis(167);

/// Why a VIP is announced. The derived order is the urgency: the first variant is sent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reason {
    /// The term or the link is new.
    First,
    /// Another host claimed the address.
    Defense,
    /// An earlier announcement may have been lost.
    Repeat,
    /// The interval has passed.
    Periodic,
}

/// An announcement that is waiting to be sent. Turns sort by urgency.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Turn {
    pub(crate) reason: Reason,
    pub(crate) is_service: bool,
    /// When it is due, unless [`PERIODIC_PAUSE`] delays it.
    at: Instant,
    pub vip: Vip,
}

impl Turn {
    const fn lane(self) -> Lane {
        Lane { reason: self.reason, is_service: self.is_service }
    }
}

/// A group of turns that are equally urgent, and are therefore sent in the order of their times.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Lane {
    reason: Reason,
    is_service: bool,
}

/// Orders the turns that are due. The fields are compared in this order, and the lowest value is sent first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Priority {
    reason: Reason,
    /// Lets the control plane and the Services alternate in periodic announcements.
    had_last_turn: bool,
    is_service: bool,
}

/// The announcement schedule of one VIP.
#[derive(Clone, Debug)]
pub(crate) struct Cadence {
    /// Announcements sent since the last change of term or link.
    sent_count: usize,
    /// The reason and the time of the next announcement that is not a defense.
    next_reason: Reason,
    next_at: Instant,
    /// When the next defense is due, if one is scheduled.
    defend_at: Option<Instant>,
    /// When the last defense was sent.
    defended_at: Option<Instant>,
}

impl Cadence {
    pub(crate) const fn new(now: Instant) -> Self {
        Self { sent_count: 0, next_reason: Reason::First, next_at: now, defend_at: None, defended_at: None }
    }

    /// Whether the first announcement has been sent.
    pub(crate) const fn has_begun(&self) -> bool {
        self.sent_count > 0
    }

    /// The next regular announcement, and the defense if one is scheduled.
    pub(crate) fn turns(&self, vip: Vip, is_service: bool) -> impl Iterator<Item = Turn> + use<> {
        let defense = self.defend_at.map(|at| (Reason::Defense, at));
        let regular = (self.next_reason, self.next_at);
        defense.into_iter().chain([regular]).map(move |(reason, at)| Turn { reason, is_service, at, vip })
    }

    /// Schedules a defense, because another host claimed the address.
    pub(crate) fn contest(&mut self, now: Instant) {
        let allowed_at = self.defended_at.map_or(now, |last| last + DEFEND_INTERVAL);
        // Further claims do not postpone a scheduled defense.
        self.defend_at.get_or_insert(allowed_at.max(now + DEFEND_DELAY));
    }

    /// Records an announcement. `interval` is the interval of periodic announcements.
    pub(crate) fn sent(&mut self, now: Instant, interval: Duration) {
        if let Some(delay) = INITIAL_INTERVALS.get(self.sent_count) {
            self.next_reason = Reason::Repeat;
            self.next_at = now + *delay;
        } else {
            self.next_reason = Reason::Periodic;
            self.next_at = now + interval;
        }
        self.sent_count = self.sent_count.saturating_add(1);

        // Any announcement defends the address, but only a defense that was due counts towards the rate limit.
        let was_defense_due = self.defend_at.is_some_and(|at| at <= now);
        self.defend_at = None;
        if was_defense_due {
            self.defended_at = Some(now);
        }
    }

    /// Records a send error. The retry does not wait behind periodic announcements.
    pub(crate) fn failed(&mut self, now: Instant) {
        self.next_reason = self.next_reason.min(Reason::Repeat);
        self.next_at = now + RETRY_INTERVAL;
        self.defend_at = None;
    }
}

/// Orders the announcements of one interface, and spaces the periodic ones.
#[derive(Clone, Debug)]
pub(crate) struct Queue {
    /// The waiting turns. Only the earliest of each lane can be the next one.
    lanes: BTreeMap<Lane, BTreeSet<Turn>>,
    /// The earliest time for the next periodic announcement.
    periodic_at: Instant,
    /// Whether the last periodic announcement was for a Service. Control-plane VIPs take at most every other turn
    /// while a Service is waiting.
    was_last_periodic_for_service: bool,
}

impl Queue {
    pub(crate) const fn new(now: Instant) -> Self {
        // The control plane gets the first periodic turn.
        Self { lanes: BTreeMap::new(), periodic_at: now, was_last_periodic_for_service: true }
    }

    pub(crate) fn insert(&mut self, turn: Turn) {
        self.lanes.entry(turn.lane()).or_default().insert(turn);
    }

    /// Returns whether the turn was waiting.
    pub(crate) fn remove(&mut self, turn: &Turn) -> bool {
        self.lanes.entry(turn.lane()).or_default().remove(turn)
    }

    /// The number of Services that wait for their first announcement.
    pub(crate) fn unannounced_services(&self) -> usize {
        self.lanes.get(&Lane { reason: Reason::First, is_service: true }).map_or(0, BTreeSet::len)
    }

    /// The most urgent turn that is due.
    pub(crate) fn due(&self, now: Instant) -> Option<Turn> {
        self.lane_heads().filter(|turn| self.due_at(turn) <= now).min_by_key(|turn| self.priority(turn))
    }

    fn priority(&self, turn: &Turn) -> Priority {
        let had_last_turn = turn.reason == Reason::Periodic && turn.is_service == self.was_last_periodic_for_service;
        Priority { reason: turn.reason, had_last_turn, is_service: turn.is_service }
    }

    /// When the earliest turn is due.
    pub(crate) fn next(&self) -> Option<Instant> {
        self.lane_heads().map(|turn| self.due_at(&turn)).min()
    }

    /// The earliest turn of each lane.
    fn lane_heads(&self) -> impl Iterator<Item = Turn> {
        self.lanes.values().filter_map(|lane| lane.first().copied())
    }

    /// Records the packets of a turn. Any packet postpones periodic announcements.
    pub(crate) fn sent(&mut self, turn: Turn, packets: u32, now: Instant) {
        self.periodic_at = self.periodic_at.max(now + PERIODIC_PAUSE * packets);
        if turn.reason == Reason::Periodic {
            self.was_last_periodic_for_service = turn.is_service;
        }
    }

    fn due_at(&self, turn: &Turn) -> Instant {
        if turn.reason == Reason::Periodic { turn.at.max(self.periodic_at) } else { turn.at }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_secs(3);
    /// Gratuitous ARP is sent as a request and as a reply.
    const GARP_PACKETS: u32 = 2;

    fn at(millis: u64) -> Instant {
        Instant::from_boot(Duration::from_millis(millis))
    }

    fn vip(number: u32) -> Vip {
        Vip::new(std::net::Ipv4Addr::from_bits(number).into())
    }

    /// How many VIPs of each kind are announced. Those of the control plane have the lowest numbers.
    struct VipCounts {
        control_plane: u32,
        services: u32,
    }

    /// Announces VIPs until `end`, and returns each turn with the time at which it was sent.
    fn run(counts: VipCounts, end: Instant) -> Vec<(Instant, Turn)> {
        let first_service = vip(counts.control_plane);
        let mut cadences = BTreeMap::new();
        let mut queue = Queue::new(at(0));
        for vip in (0..counts.control_plane + counts.services).map(vip) {
            let cadence = Cadence::new(at(0));
            cadence.turns(vip, vip >= first_service).for_each(|turn| queue.insert(turn));
            cadences.insert(vip, cadence);
        }

        let mut sent = Vec::new();
        while let Some(now) = queue.next().filter(|now| *now < end) {
            let turn = queue.due(now).unwrap();
            let cadence = cadences.get_mut(&turn.vip).unwrap();
            queue.remove(&turn);
            cadence.sent(now, INTERVAL);
            cadence.turns(turn.vip, turn.is_service).for_each(|turn| queue.insert(turn));

            let probe_packets = u32::from(turn.reason == Reason::Periodic);
            queue.sent(turn, GARP_PACKETS + probe_packets, now);
            sent.push((now, turn));
        }
        sent
    }

    #[test]
    fn a_single_vip_is_repeated_quickly_and_then_at_the_interval() {
        let sent = run(VipCounts { control_plane: 1, services: 0 }, at(9000));
        let times: Vec<Instant> = sent.into_iter().map(|(now, _)| now).collect();
        assert_eq!(times, [0, 50, 300, 1000, 2000, 5000, 8000].map(at));
    }

    #[test]
    fn at_rest_many_vips_take_turns_and_the_control_plane_keeps_its_interval() {
        let mut sent = run(VipCounts { control_plane: 1, services: 100 }, at(70_000));
        sent.retain(|(_, turn)| turn.reason == Reason::Periodic);

        // No second has three periodic turns.
        let times: Vec<Instant> = sent.iter().map(|(now, _)| *now).collect();
        assert!(times.windows(3).all(|window| window[2] - window[0] > Duration::from_secs(1)));

        // Each Service has a turn before any has its second.
        let (services, control_plane): (Vec<_>, Vec<_>) = sent.into_iter().partition(|(_, turn)| turn.is_service);
        assert!(services.iter().take(100).map(|(_, turn)| turn.vip).eq((1..=100).map(vip)));
        // That is one turn every 3 s, from 5 s to 70 s.
        assert_eq!(control_plane.len(), 22);
    }

    #[test]
    fn many_control_plane_vips_do_not_starve_a_service() {
        let mut sent = run(VipCounts { control_plane: 20, services: 1 }, at(15_000));
        sent.retain(|(_, turn)| turn.is_service && turn.reason == Reason::Periodic);
        // That is one turn about every 3 s, from 5 s to 15 s.
        assert_eq!(sent.len(), 4);
    }

    #[test]
    fn first_announcements_precede_repeats_and_the_control_plane_precedes_services() {
        use Reason::{Defense, First, Periodic, Repeat};
        let control_plane = |reason| Lane { reason, is_service: false };
        let service = |reason| Lane { reason, is_service: true };
        let order = [
            control_plane(First),
            service(First),
            service(Defense),
            control_plane(Repeat),
            service(Repeat),
            control_plane(Periodic),
        ];

        // The least urgent turn has waited longest.
        let mut queue = Queue::new(at(0));
        for (Lane { reason, is_service }, number) in order.into_iter().rev().zip(0_u32..) {
            queue.insert(Turn { reason, is_service, at: at(number.into()), vip: vip(number) });
        }

        let mut due = Vec::new();
        while let Some(turn) = queue.due(at(10)) {
            queue.remove(&turn);
            due.push(turn.lane());
        }
        assert_eq!(due, order);
    }

    #[test]
    fn defenses_are_spaced_and_a_failed_announcement_is_retried_soon() {
        let mut cadence = Cadence::new(at(0));
        let most_urgent = |cadence: &Cadence| cadence.turns(vip(1), true).map(|turn| (turn.reason, turn.at)).min();
        // Get past the first announcement and its repeats.
        for _ in 0..=INITIAL_INTERVALS.len() {
            cadence.sent(at(0), INTERVAL);
        }
        cadence.contest(at(100));
        cadence.contest(at(140));
        assert_eq!(most_urgent(&cadence), Some((Reason::Defense, at(150))));
        cadence.sent(at(150), INTERVAL);
        assert_eq!(most_urgent(&cadence), Some((Reason::Periodic, at(3150))));
        cadence.contest(at(200));
        assert_eq!(most_urgent(&cadence), Some((Reason::Defense, at(1150))));
        cadence.failed(at(1150));
        assert_eq!(most_urgent(&cadence), Some((Reason::Repeat, at(2150))));
    }
}
