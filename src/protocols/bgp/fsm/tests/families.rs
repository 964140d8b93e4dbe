//! The offers to a router that answers OPENs with an unspecific Cease, on a virtual clock.

use super::*;
use crate::bgp::settings::Connect;

struct Node {
    peering: Peering,
    now: Instant,
}

impl Node {
    fn start(seed: u64, connect: Connect) -> Self {
        let mut peering = Peering::new(Config { seed, ..config() }, connect);
        peering.enable_fallback(Family::Ipv4Unicast);
        peering.handle_both(T0, &Input::Start);
        Self { peering, now: T0 }
    }

    fn wait_for_attempt(&mut self, side: Side) {
        if let SessionState::Idle { retry_at } = self.peering.side(side) {
            self.now = self.now.max(retry_at.unwrap());
            self.peering.handle_timeout(self.now);
        }
    }

    /// Connects as soon as possible, and returns the families of the OPEN.
    fn offer(&mut self, side: Side) -> BTreeSet<Family> {
        self.wait_for_attempt(side);
        self.peering.handle(self.now, side, Input::Connected);
        loop {
            if let (_, Action::Send(Outgoing::Open(open))) = self.peering.poll_action().unwrap() {
                return families_of(&open);
            }
        }
    }

    fn receive(&mut self, side: Side, message: Message) {
        self.peering.handle(self.now, side, Input::Received(message));
    }

    fn receive_cease(&mut self, side: Side) {
        self.receive(side, Message::Notification(Notification::plain((6, 0))));
    }

    /// The offer that a router accepts if it refuses IPv6 for so long, and the time since the first OPEN.
    fn accepted_offer(&mut self, side: Side, refusal: Duration) -> (BTreeSet<Family>, Duration) {
        let mut offer = self.offer(side);
        let start = self.now;
        while offer == both() && self.now - start < refusal {
            self.receive_cease(side);
            offer = self.offer(side);
        }
        (offer, self.now - start)
    }
}

const DIRECTIONS: [(Connect, Side); 2] = [(Connect::Active, Side::Outgoing), (Connect::Passive, Side::Incoming)];

#[test]
fn a_refusal_of_up_to_five_seconds_costs_no_family() {
    for (connect, side) in DIRECTIONS {
        for tenths in 0..=50 {
            let refusal = Duration::from_millis(100 * tenths);
            let (offer, delay) = Node::start(tenths, connect).accepted_offer(side, refusal);
            assert_eq!(offer, both(), "{refusal:?}");
            assert!(delay <= refusal + Duration::from_millis(500), "{refusal:?}: {delay:?}");
        }
    }
}

#[test]
fn a_lasting_refusal_gets_ipv4_within_six_seconds_whatever_the_backoff() {
    for (connect, side) in DIRECTIONS {
        for seed in 0..100 {
            let mut node = Node::start(seed, connect);
            for _ in 0..seed % 10 {
                node.offer(side);
                node.peering.handle(node.now, side, Input::Down("closed".to_owned()));
            }
            let (offer, delay) = node.accepted_offer(side, secs(3600));
            assert_eq!(offer, [Family::Ipv4Unicast].into());
            assert!(delay <= secs(6), "seed {seed}: {delay:?}");
        }
    }
}

#[test]
fn a_configured_pause_between_attempts_still_applies() {
    let mut node = Node::start(1, Connect::Active);
    node.peering.set_connect_retry(Some(secs(20)));
    let (offer, delay) = node.accepted_offer(Side::Outgoing, secs(3600));
    assert_eq!(offer, [Family::Ipv4Unicast].into());
    assert!((secs(30)..=secs(40)).contains(&delay), "{delay:?}");
}

#[test]
fn a_router_that_refuses_every_offer_gets_the_backoff() {
    let mut node = Node::start(1, Connect::Active);
    let mut attempts_in_second_minute = 0;
    while node.now < after(secs(120)) {
        if node.now >= after(secs(60)) {
            attempts_in_second_minute += 1;
        }
        node.offer(Side::Outgoing);
        node.receive_cease(Side::Outgoing);
    }
    assert!((6..=8).contains(&attempts_in_second_minute), "{attempts_in_second_minute}");
}

#[test]
fn a_refusal_before_a_session_on_the_other_connection_is_forgotten() {
    let mut node = Node::start(1, Connect::Both);
    node.offer(Side::Outgoing);
    node.receive_cease(Side::Outgoing);
    node.offer(Side::Incoming);
    node.receive(Side::Incoming, Message::Open(peer_open()));
    node.receive(Side::Incoming, Message::Keepalive);
    node.now = after(secs(8));
    node.receive_cease(Side::Incoming);
    assert_eq!(node.accepted_offer(Side::Outgoing, secs(2)).0, both());
}
