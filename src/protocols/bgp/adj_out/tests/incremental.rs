//! Shared deadlines, and the equivalence of incremental and full evaluation.

use proptest::test_runner::RngSeed;

use super::*;
use vipcast_base::vip::{GrantKey, ObjectName};

fn grant(number: usize) -> GrantKey {
    GrantKey::Lease(ObjectName::new("default", &number.to_string()))
}

fn shared(number: usize, med: u32) -> Announcement {
    Announcement { deadline: Deadline::Shared(grant(number)), ..announcement(Until::Forever, med) }
}

/// The set with these expiry times, in seconds, for the grants 0, 1 and so on.
fn renewed(set: &RouteSet, seconds: &[u64]) -> RouteSet {
    let deadlines = seconds.iter().enumerate().map(|(number, end)| (grant(number), Until::At(at(*end))));
    RouteSet { routes: set.routes.clone(), deadlines: deadlines.collect() }
}

/// A session over which A and B were advertised, with one grant that expires after 10 s.
fn with_shared_grant() -> (AdjOut, RouteSet) {
    let set = renewed(&routes([(A, shared(0, 5)), (B, shared(0, 5))]), &[10]);
    let mut adj = AdjOut::new(ebgp());
    adj.set_routes(T0, &set);
    assert_eq!(poll_all(&mut adj, T0), [announce(A, "10.0.0.1", 5), announce(B, "10.0.0.1", 5), V4_END, V6_END]);
    (adj, set)
}

#[test]
fn a_renewal_does_not_extend_a_route_that_is_being_withdrawn() {
    let (mut adj, mut set) = with_shared_grant();
    adj.set_routes(T0, &renewed(&set, &[11]));
    assert_eq!(adj.expiry(), Some(at(11)));

    set.put(net(A), None);
    adj.set_routes(T0, &renewed(&set, &[12]));
    assert_eq!(adj.expiry(), Some(at(11)));
    assert_eq!(poll_all(&mut adj, T0), [withdraw(A)]);
    adj.record_offset(100);
    adj.set_routes(T0, &renewed(&set, &[13]));
    assert_eq!(adj.expiry(), Some(at(11)));

    assert!(adj.record_acknowledged(100));
    assert_eq!(adj.expiry(), Some(at(13)));
}

#[test]
fn a_grant_that_disappears_leaves_time_for_the_withdrawals() {
    let (adj, set) = with_shared_grant();
    for next in [RouteSet::default(), renewed(&set, &[])] {
        let mut adj = adj.clone();
        adj.set_routes(T0, &next);
        assert_eq!(poll_all(&mut adj, T0), [withdraw(A), withdraw(B)]);
        assert_eq!(adj.expiry(), Some(at(10)));
    }
}

#[test]
fn a_route_that_expired_in_the_queue_is_advertised_after_a_renewal() {
    let set = routes([(A, shared(0, 5))]);
    let mut adj = AdjOut::new(ebgp());
    adj.set_routes(T0, &renewed(&set, &[1]));
    assert_eq!(poll_all(&mut adj, at(1)), [V4_END, V6_END]);
    adj.set_routes(at(1), &renewed(&set, &[5]));
    assert_eq!(poll_all(&mut adj, at(1)), [announce(A, "10.0.0.1", 5)]);
}

#[test]
fn one_change_among_thousands_affects_one_route_and_a_renewal_none() {
    let prefix = |number: u32| IpNetwork::from(IpAddr::from((0x0a40_0000 + number).to_be_bytes()));
    let policy = Policy { names: Default::default(), profile: ebgp(), graceful_shutdown: false };
    let mut set: RouteSet = (0..3000).map(|number| (prefix(number), shared(0, 5))).collect();
    let mut desired = DesiredRoutes::new(policy.clone());
    assert_eq!(desired.update(T0, &policy, &renewed(&set, &[10])).len(), 3000);
    assert!(Arc::ptr_eq(&set.routes[&prefix(0)], &set.routes[&prefix(2999)]));

    assert_eq!(desired.update(at(1), &policy, &renewed(&set, &[11])), [].into());
    // The route's grant comes and goes with it.
    set.put(prefix(1500), Some(&shared(1, 5)));
    assert_eq!(desired.update(at(2), &policy, &renewed(&set, &[12, 12])), [prefix(1500)].into());
    set.put(prefix(1500), None);
    assert_eq!(desired.update(at(3), &policy, &renewed(&set, &[13])), [prefix(1500)].into());
}

/// The last one is the next hop of IPv4 routes.
const PREFIXES: [&str; 5] = [A, B, C, "10.88.0.42/32", "10.0.0.1/32"];

#[derive(Clone, Debug)]
enum Step {
    Put {
        prefix: usize,
        grant: usize,
        med: u32,
        term: u64,
    },
    Remove {
        prefix: usize,
    },
    /// The remaining seconds of the grants that exist.
    Renew(Vec<u64>),
    GracefulShutdown(bool),
    HasNextHop(bool),
    Apply,
    Wait,
    Refresh,
    Poll(usize),
    /// The peer acknowledges all but this many batches.
    Acknowledge(u64),
}

fn step() -> impl Strategy<Value = Step> {
    let put = (0..PREFIXES.len(), 0..2_usize, 0..2_u32, 0..2_u64);
    prop_oneof![
        5 => put.prop_map(|(prefix, grant, med, term)| Step::Put { prefix, grant, med, term }),
        2 => (0..PREFIXES.len()).prop_map(|prefix| Step::Remove { prefix }),
        2 => prop::collection::vec(0..6_u64, 1..3).prop_map(Step::Renew),
        1 => prop_oneof![any::<bool>().prop_map(Step::GracefulShutdown), any::<bool>().prop_map(Step::HasNextHop)],
        6 => Just(Step::Apply),
        2 => Just(Step::Wait),
        1 => Just(Step::Refresh),
        4 => (1..4_usize).prop_map(Step::Poll),
        2 => (0..3_u64).prop_map(Step::Acknowledge),
    ]
}

/// Drives one Adj-RIB-Out with shared deadlines, and an oracle that evaluates all routes, with fixed deadlines.
struct Pair {
    adj: AdjOut,
    oracle: AdjOut,
    set: RouteSet,
    seconds: u64,
    offset: u64,
}

impl Pair {
    fn new() -> Self {
        let set = renewed(&RouteSet::default(), &[5, 5]);
        Self { adj: AdjOut::new(ebgp()), oracle: AdjOut::new(ebgp()), set, seconds: 0, offset: 0 }
    }

    fn assert_same<T: PartialEq + std::fmt::Debug>(&mut self, call: impl Fn(&mut AdjOut) -> T) {
        assert_eq!(call(&mut self.adj), call(&mut self.oracle));
    }

    fn run(&mut self, step: Step) {
        let now = at(self.seconds);
        match step {
            Step::Put { prefix, grant, med, term } => {
                self.set.put(net(PREFIXES[prefix]), Some(&Announcement { term: Some(term), ..shared(grant, med) }));
            }
            Step::Remove { prefix } => self.set.put(net(PREFIXES[prefix]), None),
            Step::Renew(remaining) => {
                let ends: Vec<u64> = remaining.iter().map(|remaining| self.seconds + remaining).collect();
                self.set = renewed(&self.set, &ends);
            }
            Step::GracefulShutdown(is_on) => self.assert_same(|adj| adj.set_graceful_shutdown(is_on)),
            Step::HasNextHop(has_next_hop) => {
                let v6 = if has_next_hop { ebgp().next_hop_v6 } else { None };
                self.assert_same(|adj| adj.set_next_hops(NextHops { v4: ebgp().next_hop_v4, v6 }));
            }
            Step::Apply => self.apply(now),
            Step::Wait => self.seconds += 1,
            Step::Refresh => self.assert_same(|adj| adj.resend(Family::Ipv4Unicast)),
            Step::Poll(count) => {
                self.offset += 1;
                let offset = self.offset;
                self.assert_same(|adj| (0..count).map(|_| adj.poll(now)).collect::<Vec<_>>());
                self.assert_same(|adj| adj.record_offset(offset));
            }
            Step::Acknowledge(missing) => {
                let offset = self.offset.saturating_sub(missing);
                self.assert_same(|adj| adj.record_acknowledged(offset));
            }
        }
    }

    fn apply(&mut self, now: Instant) {
        self.adj.set_routes(now, &self.set);
        let fix = |route: &Announcement| route.clone().fixed(&self.set.deadlines);
        let fixed = self.set.routes.iter().map(|(prefix, route)| (*prefix, fix(route))).collect();
        self.oracle.desired.invalidate();
        self.oracle.set_routes(now, &fixed);

        // A new session gets the routes that this one has or is about to get.
        let mut fresh = AdjOut::new(ebgp());
        fresh.policy = self.adj.policy.clone();
        fresh.set_routes(now, &self.set);
        let kept: BTreeSet<IpNetwork> = self.adj.announced().keys().copied().collect();
        assert_eq!(&kept | &self.adj.to_announce, fresh.to_announce);
        assert_eq!(self.adj.unsendable(), fresh.unsendable());
    }

    fn check(&mut self) {
        self.assert_same(|adj| (adj.expiry(), adj.is_drained(), adj.awaits_delivery()));
        self.assert_same(|adj| (adj.outstanding().clone(), adj.announced().clone(), adj.unsendable().clone()));
        assert_eq!(self.adj.expiry(), earliest_expiry(&self.adj));

        let mut recomputed = self.adj.clone();
        for prefix in PREFIXES {
            recomputed.update_status(net(prefix));
        }
        assert_eq!(self.adj.outstanding(), recomputed.outstanding());
        assert_eq!(self.adj.announced(), recomputed.announced());
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 128, ..ProptestConfig::default() })]

    #[test]
    fn incremental_evaluation_agrees_with_a_full_one(steps in prop::collection::vec(step(), 1..120)) {
        let mut pair = Pair::new();
        for step in steps {
            pair.run(step);
            pair.check();
        }
    }
}
