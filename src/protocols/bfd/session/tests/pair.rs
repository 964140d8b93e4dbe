//! Two sessions on a virtual clock, over a path with loss, delay and partitions.

use std::collections::BTreeMap;

use super::*;

/// Two systems and the packets in flight between them.
struct World {
    now: Instant,
    ends: [Session; 2],
    /// The arrival time, a sequence number, the receiver and the packet.
    travelling: BTreeMap<(Instant, u64), (usize, Packet)>,
    count: u64,
    /// The packet loss in percent, by sender.
    loss: [u16; 2],
    delay: Duration,
    /// Whether the delay varies, so that packets can overtake each other.
    may_reorder: bool,
    dice: Jitter,
    changes: Vec<(usize, Instant, Change)>,
}

impl World {
    fn new(configs: [Config; 2], seed: u64) -> Self {
        Self {
            now: at(1000),
            ends: configs.map(Session::new),
            travelling: BTreeMap::new(),
            count: 0,
            loss: [0, 0],
            delay: ms(1),
            may_reorder: true,
            dice: Jitter::new(seed),
            changes: vec![],
        }
    }

    /// Creates two sessions with these intervals and this seed.
    fn of(tx: u64, rx: u64, multiplier: u8, seed: u64) -> Self {
        let config = |n: u32, seed| {
            let discriminator = NonZeroU32::new(n).unwrap();
            Config { tx: ms(tx), rx: ms(rx), multiplier, discriminator, seed }
        };
        Self::new([config(1, seed), config(2, seed + 1)], seed)
    }

    fn run(&mut self, for_ms: u64) {
        let end = self.now + ms(for_ms);
        loop {
            let timers = self.ends.iter().filter_map(Session::next_deadline);
            let arrival = self.travelling.keys().next().map(|(at, _)| *at);
            let Some(next) = timers.chain(arrival).min().filter(|next| *next <= end) else { break };
            self.now = self.now.max(next);
            while let Some(arrived) = self.travelling.first_entry().filter(|first| first.key().0 <= self.now) {
                let (end, packet) = arrived.remove();
                self.ends[end].handle(self.now, Input::Received(packet));
                self.act(end);
            }
            for end in 0..2 {
                self.ends[end].handle_timeout(self.now);
                self.act(end);
            }
        }
        self.now = end;
    }

    fn act(&mut self, end: usize) {
        for action in actions(&mut self.ends[end]) {
            match action {
                Action::Changed(change) => self.changes.push((end, self.now, change)),
                // The random value is between 750 and 849.
                Action::Send(_) if self.dice.per_mille(849) - 750 < self.loss[end] => {}
                Action::Send(packet) => {
                    self.count += 1;
                    let delay = if self.may_reorder { self.dice.of(self.delay) } else { self.delay };
                    self.travelling.insert((self.now + delay, self.count), (1 - end, packet));
                }
            }
        }
    }

    fn states(&self) -> [State; 2] {
        [self.ends[0].state(), self.ends[1].state()]
    }

    /// The failures since the last call: the system, the time after `since`, and the cause.
    fn failures(&mut self, since: Instant) -> Vec<(usize, Duration, Cause)> {
        let failures = self.changes.drain(..).filter(|(_, _, change)| change.is_failure());
        failures.map(|(end, at, change)| (end, at - since, change.cause)).collect()
    }
}

const UP: [State; 2] = [State::Up, State::Up];

#[test]
fn a_pair_comes_up_within_two_slow_intervals_and_stays_up() {
    for seed in 0..50 {
        let mut world = World::of(50, 50, 3, seed);
        world.run(2000);
        assert_eq!(world.states(), UP, "seed {seed}");
        world.run(60_000);
        assert_eq!(world.failures(at(0)), vec![], "seed {seed}");
        assert!(!world.ends.iter().any(|end| end.polling), "seed {seed}");
    }
}

#[test]
fn a_pair_negotiates_the_slower_intervals() {
    let config = |discriminator, tx, rx, multiplier| Config { tx, rx, multiplier, discriminator, seed: 7 };
    let one = config(NonZeroU32::MIN, ms(10), ms(1000), 5);
    let two = config(NonZeroU32::MAX, ms(100), ms(50), 3);
    let mut world = World::new([one, two], 7);
    world.run(5000);
    let negotiated = |session: &Session| (session.view().interval, session.view().detection_time);
    // Each transmit interval is bounded by the other system's receive interval.
    assert_eq!(negotiated(&world.ends[0]), (Some(ms(50)), Some(ms(3 * 1000))));
    assert_eq!(negotiated(&world.ends[1]), (Some(ms(1000)), Some(ms(5 * 50))));
}

#[test]
fn both_systems_detect_a_partition_within_the_detection_time() {
    for seed in 0..50 {
        let mut world = World::of(50, 50, 3, seed);
        world.run(3000);
        assert_eq!(world.failures(at(0)), vec![], "seed {seed}");
        world.loss = [100, 100];
        let cut = world.now;
        world.run(1000);
        let noticed = world.failures(cut);
        assert_eq!(noticed.len(), 2, "seed {seed}: {noticed:?}");
        for (_, after, cause) in noticed {
            assert_eq!(cause, Cause::Expired(ms(150)));
            // The last packet was sent up to an interval before the partition, and may have been in flight.
            assert!(after >= ms(100) && after <= ms(151), "seed {seed}: {after:?}");
        }
        world.loss = [0, 0];
        world.run(2000);
        assert_eq!(world.states(), UP, "seed {seed}: the path is back");
    }
}

#[test]
fn a_one_way_partition_is_detected_and_signaled() {
    let mut world = World::of(50, 50, 3, 3);
    world.run(3000);
    world.loss = [100, 0];
    let cut = world.now;
    world.run(500);
    let noticed = world.failures(cut);
    let causes: Vec<_> = noticed.iter().map(|(end, _, cause)| (*end, *cause)).collect();
    let signaled = Cause::Signaled(Diagnostic::DETECTION_TIME_EXPIRED);
    assert_eq!(causes, [(1, Cause::Expired(ms(150))), (0, signaled)]);
    assert!(noticed[1].1 - noticed[0].1 <= ms(1), "signaled immediately: {noticed:?}");
}

#[test]
fn lost_packets_fewer_than_the_multiplier_do_no_harm() {
    for seed in 0..20 {
        let mut world = World::of(50, 50, 10, seed);
        world.loss = [20, 20];
        world.run(60_000);
        assert_eq!((world.states(), world.failures(at(0))), (UP, vec![]), "seed {seed}");
    }
}

#[test]
fn reordered_packets_cause_no_failure() {
    for seed in 0..20 {
        let mut world = World::of(10, 10, 20, seed);
        world.delay = ms(100);
        world.run(60_000);
        assert_eq!((world.states(), world.failures(at(0))), (UP, vec![]), "seed {seed}");
    }
}

#[test]
fn admin_down_keeps_the_remote_down_without_a_failure() {
    let mut world = World::of(50, 50, 3, 5);
    world.run(3000);
    world.ends[0].handle(world.now, Input::AdminDown);
    world.run(2000);
    assert_eq!(world.states(), [State::AdminDown, State::Down]);
    assert_eq!(world.failures(at(0)), vec![]);
    assert_eq!(world.ends[1].view().remote_state, State::AdminDown);
}

#[test]
fn a_restarted_system_signals_down_and_comes_up_again() {
    let mut world = World::of(50, 50, 3, 9);
    world.run(3000);
    let restart = world.now;
    let discriminator = NonZeroU32::new(77).unwrap();
    world.ends[0] = Session::new(Config { discriminator, ..world.ends[0].config });
    world.run(3000);
    assert_eq!(world.states(), UP);
    let failures = world.failures(restart);
    assert!(matches!(failures[..], [(1, _, Cause::Signaled(_))]), "{failures:?}");
}

#[test]
fn both_systems_change_their_timers_at_any_time_without_a_failure() {
    const INTERVALS: [u64; 4] = [10, 50, 300, 1000];
    for seed in 0..50 {
        let mut world = World::of(50, 50, 3, seed);
        world.delay = ms(4);
        // BFD has no sequence numbers, so a packet that is overtaken by a Poll restores the old timers.
        world.may_reorder = false;
        let mut dice = Jitter::new(seed);
        let mut pick = |count: u16| usize::from(dice.per_mille(749 + count) - 750);
        for _ in 0..100 {
            world.run([1, 20, 700, 3000][pick(4)]);
            world.ends[pick(2)].set_timers(ms(INTERVALS[pick(4)]), ms(INTERVALS[pick(4)]), [3, 10][pick(2)]);
        }

        world.ends[0].set_timers(ms(20), ms(70), 4);
        world.ends[1].set_timers(ms(30), ms(10), 5);
        world.run(10_000);
        assert_eq!(world.failures(at(0)), vec![], "seed {seed}");
        let negotiated = world.ends.each_ref().map(|end| (end.view().interval, end.view().detection_time));
        assert_eq!(negotiated, [(Some(ms(20)), Some(ms(5 * 70))), (Some(ms(70)), Some(ms(4 * 20)))], "seed {seed}");
    }
}
