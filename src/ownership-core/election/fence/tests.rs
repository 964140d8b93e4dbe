//! Candidates that observe each other's records. Each test chooses the next leader.
//!
//! These records have only the annotations that older releases write, and no node confirms a withdrawal.

mod stale_routes;

use super::*;
use crate::election::record::{INSTANCE, MicroTime, Spec};
use crate::session::standby_prepend;
use vipcast_settings::OriginFence;
use vipcast_wire::bgp::Origin;

const AS: u32 = 65000;
/// Hold time 9 s.
const BOUND: Duration = Duration::from_secs(18);

fn at(seconds: u64) -> Instant {
    Instant::from_boot(Duration::from_secs(seconds))
}

fn fence(asn: u32, step: Option<u8>) -> Fence {
    let mut fence = Fence::new(asn, Fences { step, origin: OriginFence::Auto, ..Fences::default() });
    fence.set_stale_bound(BOUND);
    fence
}

fn annotations(prepend: Option<u8>, stale: u64) -> FenceAnnotations {
    FenceAnnotations { asn: Some(AS), prepend, stale: Some(Duration::from_secs(stale)) }
}

/// A record from this node's process, with a lease duration of 5 s.
fn record(node: &str, second: i64, annotated: FenceAnnotations) -> Record {
    let mut record = Record {
        spec: Spec {
            holder: Some(node.to_owned()),
            duration_seconds: Some(5),
            renew_time: Some(MicroTime(second * 1_000_000)),
            ..Spec::default()
        },
        ..Record::default()
    };
    record.annotations.insert(INSTANCE.to_owned(), format!("{node}/1"));
    annotated.write(&mut record.annotations);
    record
}

/// Nodes `n0`, `n1`, … with a fence each.
struct Nodes(Vec<Fence>);

impl Nodes {
    fn new<const N: usize>(steps: [Option<u8>; N]) -> Self {
        Self(steps.map(|step| fence(AS, step)).into())
    }

    /// A node claims the lease, and all others observe it. Returns its prepend count and its notices.
    fn take(&mut self, seconds: u64, node: usize, term: u64) -> (u8, Vec<Notice>) {
        let annotated = self.0[node].claim(at(seconds)).annotations;
        let notices = self.write(seconds, node, term, annotated);
        (self.0[node].attributes().prepend, notices)
    }

    /// Renews once per second until the given time, and returns the last recorded state.
    fn renew(&mut self, seconds: std::ops::RangeInclusive<u64>, node: usize, term: u64) -> FenceAnnotations {
        let mut stored = FenceAnnotations::default();
        for second in seconds {
            self.0[node].handle_timeout(at(second));
            stored = self.0[node].renewal(at(second)).annotations;
            self.write(second, node, term, stored);
        }
        stored
    }

    fn write(&mut self, seconds: u64, node: usize, term: u64, annotated: FenceAnnotations) -> Vec<Notice> {
        let record = record(&format!("n{node}"), i64::try_from(seconds).unwrap(), annotated);
        let now = at(seconds);
        let mut notices = Vec::new();
        for (index, fence) in self.0.iter_mut().enumerate() {
            if index == node {
                notices = fence.confirm(now, term, &record);
            } else {
                fence.observe(now, &record);
            }
        }
        notices
    }
}

fn exhausted(seconds: u64) -> Vec<Notice> {
    vec![Notice::Exhausted { clear_in: Duration::from_secs(seconds) }]
}

#[test]
fn four_quick_takeovers_shorten_the_path_and_the_fifth_cannot() {
    let mut nodes = Nodes::new([Some(3); 3]);
    let taken: Vec<_> = (0..6).map(|n: u64| nodes.take(n * 5, usize::try_from(n % 3).unwrap(), n + 1)).collect();
    let expected = [(12, vec![]), (9, vec![]), (6, vec![]), (3, vec![]), (0, vec![]), (0, exhausted(18))];
    assert_eq!(taken, expected);
}

#[test]
fn claim_records_its_path_before_it_is_announced() {
    let mut nodes = Nodes::new([Some(3); 2]);
    assert_eq!(nodes.0[0].claim(at(0)).annotations, annotations(Some(12), 18));
    nodes.take(0, 0, 1);
    assert_eq!(nodes.0[1].claim(at(5)).annotations, annotations(Some(9), 18));
    // Nothing is announced before the claim is confirmed.
    assert_eq!(nodes.0[1].attributes().prepend, 0);
}

#[test]
fn margin_is_full_after_the_stale_bound_of_a_failed_holder() {
    let mut nodes = Nodes::new([Some(3); 2]);
    nodes.take(0, 0, 1);
    // Its lease ends at 5, and routers may have its route until 23.
    assert_eq!(nodes.0[1].claim(at(22)).annotations.prepend, Some(9));
    assert_eq!(nodes.0[1].claim(at(23)).annotations.prepend, Some(12));
}

#[test]
fn the_margin_is_restored_first_on_the_wire_and_later_in_the_record() {
    let mut nodes = Nodes::new([Some(3); 3]);
    nodes.take(0, 0, 1);
    assert_eq!(nodes.take(5, 1, 2), (9, vec![]));
    assert_eq!(nodes.renew(6..=22, 1, 2), annotations(Some(9), 18));
    let holder = &mut nodes.0[1];
    assert_eq!(
        (holder.attributes().prepend, holder.next_deadline(), holder.handle_timeout(at(22))),
        (9, Some(at(23)), None)
    );
    assert_eq!(holder.handle_timeout(at(23)), Some(Notice::Restored));
    assert_eq!((holder.attributes().prepend, holder.next_deadline(), holder.handle_timeout(at(24))), (12, None, None));
    // The last renewal with 9 was at 22, so that route may exist until 22 + 5 + 18.
    assert_eq!(nodes.renew(23..=44, 1, 2), annotations(Some(9), 18));
    // A successor must allow for a route with 9 until the record has 12.
    let mut early = Nodes(nodes.0.clone());
    assert_eq!(early.take(44, 2, 3), (6, vec![]));
    assert_eq!(nodes.renew(45..=45, 1, 2), annotations(Some(12), 18));
    // For the other nodes, the route with 9 expires at 44 + 5 + 18.
    nodes.renew(46..=66, 1, 2);
    assert_eq!(nodes.take(67, 2, 3), (9, vec![]));
}

#[test]
fn exhausted_margin_is_restored_after_the_stale_bound() {
    let mut nodes = Nodes::new([Some(3); 2]);
    for term in 0..5 {
        nodes.take(term * 5, usize::try_from(term % 2).unwrap(), term);
    }
    assert_eq!(nodes.take(25, 1, 5), (0, exhausted(18)));
    assert_eq!(nodes.0[1].handle_timeout(at(42)), None);
    assert_eq!(nodes.0[1].handle_timeout(at(43)), Some(Notice::Restored));
    assert_eq!(nodes.0[1].attributes().prepend, 12);
}

#[test]
fn longest_stale_bound_of_earlier_holders_is_passed_on() {
    let mut nodes = Nodes::new([Some(3); 3]);
    nodes.0[0].set_stale_bound(Duration::from_secs(180));
    nodes.take(0, 0, 1);
    nodes.take(10, 1, 2);
    assert_eq!(nodes.0[1].renewal(at(20)).annotations, annotations(Some(9), 165));
    // A process that starts now learns of the first holder only from the second one's annotation.
    let mut late = fence(AS, Some(3));
    late.observe(at(20), &record("n1", 20, nodes.0[1].renewal(at(20)).annotations));
    assert_eq!(late.claim(at(180)).annotations, annotations(Some(6), 18));
    assert_eq!(late.claim(at(190)).annotations.prepend, Some(12));
}

#[test]
fn kube_vip_holder_counts_as_the_shortest_path() {
    let mut nodes = Nodes::new([Some(3); 2]);
    nodes.take(0, 0, 1);
    // It keeps the annotations of the holder before it.
    let mut kube_vip = record("n9", 10, annotations(Some(12), 18));
    kube_vip.annotations.insert(INSTANCE.to_owned(), "n0/1".to_owned());
    nodes.0[1].observe(at(10), &kube_vip);
    assert_eq!(nodes.take(15, 1, 2), (0, exhausted(60)));
    assert_eq!(nodes.0[1].renewal(at(15)).annotations, annotations(Some(0), 60));
}

#[test]
fn unfenced_holder_counts_as_the_shortest_path() {
    let mut nodes = Nodes::new([None, Some(3)]);
    assert_eq!(nodes.take(0, 0, 1), (0, vec![]));
    assert_eq!(nodes.0[0].renewal(at(0)).annotations, annotations(None, 18));
    assert_eq!(nodes.take(5, 1, 2), (0, exhausted(18)));
}

#[test]
fn predecessor_in_another_as_enables_the_origin_fence_and_prepends_nothing() {
    let mut nodes = Nodes(vec![fence(65001, None), fence(AS, None)]);
    assert_eq!(nodes.take(0, 0, 1), (0, vec![]));
    let other = Notice::OtherAs { theirs: 65001, ours: AS };
    assert_eq!(nodes.take(5, 1, 2), (0, [vec![other], exhausted(18)].concat()));
    assert_eq!(nodes.renew(6..=50, 1, 2), annotations(None, 18));
    assert_eq!(nodes.0[1].attributes(), FenceAttributes { origin: Origin::Incomplete, ..FenceAttributes::BEST });
}

#[test]
fn steps_may_differ_and_no_path_is_longer_than_the_nodes_own_margin() {
    let mut nodes = Nodes::new([Some(5), Some(3), Some(1)]);
    assert_eq!(nodes.take(0, 0, 1), (20, vec![]));
    assert_eq!(nodes.take(5, 1, 2), (12, vec![]));
    assert_eq!(nodes.take(10, 2, 3), (4, vec![]));
    assert_eq!(nodes.take(15, 0, 4), (0, vec![]));
    assert_eq!([None, Some(1), Some(10)].map(standby_prepend), [15, 5, 50]);
}

#[test]
fn released_lease_may_still_leave_a_stale_route() {
    let mut nodes = Nodes::new([Some(3); 2]);
    nodes.take(0, 0, 1);
    let mut released = record("", 1, annotations(Some(12), 18));
    released.spec.duration_seconds = Some(1);
    released.annotations.insert(INSTANCE.to_owned(), "n0/1".to_owned());
    nodes.0[1].observe(at(1), &released);
    assert_eq!(nodes.take(1, 1, 2), (9, vec![]));
}

#[test]
fn unconfigured_fence_writes_no_annotations() {
    let mut fence = Fence::default();
    assert_eq!(fence.claim(at(0)).annotations, FenceAnnotations::default());
    assert_eq!(fence.confirm(at(0), 1, &record("n1", 0, FenceAnnotations::default())), []);
    assert_eq!(
        (fence.attributes().prepend, fence.renewal(at(1)).annotations, fence.next_deadline()),
        (0, FenceAnnotations::default(), None)
    );
}
