//! A leader and a successor on a link that loses and reorders packets.

use rand::{RngExt as _, SeedableRng as _};

use super::super::watcher::Watcher;
use super::*;
use crate::liveness::message::Body;

const INTERVAL: Duration = Duration::from_millis(100);
const STEP: Duration = Duration::from_millis(10);

#[test]
fn the_leader_stops_an_interval_before_the_promise_ends_however_the_stated_interval_changes() {
    let mut random = rand::rngs::StdRng::seed_from_u64(1);
    let mut now = Instant::from_boot(Duration::ZERO);
    let mut sender = Sender::new(now, INTERVAL);
    let mut watcher = Watcher::new(now, INTERVAL);
    let mut in_flight: Vec<(Instant, Message)> = Vec::new();
    let mut longest_reliance = Duration::ZERO;
    for _ in 0..100_000 {
        now = now + STEP;
        let mut sent = Vec::new();
        if sender.poll_heartbeat(now).is_some() {
            let body = Body::Heartbeat { interval: sender.stated_interval };
            sent.push(Message { body, stamp: now, is_store_failing: false });
        }
        if random.random_bool(0.01) {
            sender.set_stated_interval(now, INTERVAL * random.random_range(1..=4));
        }
        for (_, message) in in_flight.extract_if(.., |(at, _)| *at <= now) {
            let Body::Heartbeat { interval } = message.body else {
                sender.handle_acknowledgement(now, &message, false);
                continue;
            };
            if watcher.handle_heartbeat(now, &message, interval) {
                sent.push(Message { body: Body::Acknowledgement { is_replaced: false }, ..message });
            }
        }
        // Most packets are lost, and the others are reordered.
        sent.retain(|_| random.random_bool(0.3));
        in_flight.extend(sent.into_iter().map(|message| (now + STEP * random.random_range(0..30), message)));

        if sender.promise(now).is_some() {
            assert!(watcher.has_promised(now + INTERVAL), "{now:?}");
            longest_reliance = longest_reliance.max(now - sender.acknowledged_stamp().unwrap());
        }
    }
    assert_eq!(longest_reliance + STEP, INTERVAL * 16);
}
