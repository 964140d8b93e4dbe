//! Candidates that store the set of stale routes, and confirm their withdrawals.

use super::*;
use crate::election::record::{ROUTES, TERM};
use crate::session::{MedFence, STALE_ROUTE_LIFETIME};
use Origin::{Egp, Igp, Incomplete};
use vipcast_base::time::Until;
use vipcast_base::vip::{Preference, Tenure};

/// Nodes in different racks, of which one leads.
struct Racks {
    fences: Vec<Fence>,
    leader: usize,
    term: u64,
    second: u64,
    record: Record,
    notices: Vec<Notice>,
}

const MED: Fences = Fences { med: MedFence::Ebgp, origin: OriginFence::Off, step: None };
const ORIGIN: Fences = Fences { origin: OriginFence::On { at_rest: Incomplete }, ..MED };

/// A process that has just started and is synced.
fn process(second: u64, fences: Fences) -> Fence {
    let mut fence = Fence::new(AS, fences);
    fence.set_stale_bound(STALE_ROUTE_LIFETIME);
    fence.set_synced(at(second), true);
    fence
}

impl Racks {
    /// `n0` leads.
    fn new(fences: Fences) -> Self {
        let fences = vec![process(0, fences); 4];
        let mut racks = Self { fences, leader: 0, term: 0, second: 0, record: Record::default(), notices: Vec::new() };
        racks.take_over(0);
        racks
    }

    /// Returns the ORIGIN of the new leader.
    fn take_over(&mut self, node: usize) -> Origin {
        self.leader = node;
        self.term += 1;
        self.write(self.fences[node].claim(at(self.second)));
        self.origin()
    }

    /// Renews once per second, and returns the leader's ORIGIN afterwards.
    fn run(&mut self, seconds: u64) -> Origin {
        for _ in 0..seconds {
            self.second += 1;
            self.notices.extend(self.fences[self.leader].handle_timeout(at(self.second)));
            self.write(self.fences[self.leader].renewal(at(self.second)));
        }
        self.origin()
    }

    fn write(&mut self, stored: Stored) {
        let name = format!("n{}", self.leader);
        self.record = record(&name, i64::try_from(self.second).unwrap(), FenceAnnotations::default());
        self.record.annotations.insert(TERM.to_owned(), self.term.to_string());
        stored.write(&mut self.record);
        for (node, fence) in self.fences.iter_mut().enumerate() {
            if node == self.leader {
                self.notices.extend(fence.confirm(at(self.second), self.term, &self.record));
            } else {
                fence.observe(at(self.second), &self.record);
            }
        }
    }

    /// Starts a new process on `node`, which finds its stale route in the record and confirms that it is gone.
    fn reboot(&mut self, node: usize) {
        let name = format!("n{node}");
        let mut fence = process(self.second, self.fences[node].fences);
        fence.observe(at(self.second), &self.record);
        let term = fence.awaited_withdrawal(&name).unwrap();
        self.fences[node] = fence;
        self.fences[self.leader].record_withdrawal(at(self.second), &name, term);
    }

    fn origin(&self) -> Origin {
        self.fences[self.leader].attributes().origin
    }

    fn med(&self) -> u8 {
        self.fences[self.leader].attributes().med.unwrap()
    }
}

#[test]
fn a_stale_route_is_beaten_for_ten_minutes_whatever_the_nodes_own_timers() {
    let mut racks = Racks::new(ORIGIN);
    assert_eq!(racks.run(10), Incomplete);
    assert_eq!(racks.take_over(1), Egp);
    // The lease duration of 5 s comes on top.
    assert_eq!(racks.run(604), Egp);
    assert_eq!(racks.run(1), Incomplete);
    assert_eq!(racks.notices, [Notice::Restored]);
    assert_eq!(racks.fences[1].attributes().prepend, 0);
}

#[test]
fn nodes_that_return_never_exhaust_the_margin() {
    for step in [None, Some(3)] {
        let mut racks = Racks::new(Fences { step, ..ORIGIN });
        let at_rest = racks.fences[0].attributes().across_ases();
        for failure in 0..10 {
            let failed = racks.leader;
            assert_eq!(racks.take_over((failed + 1) % 3), Egp, "failure {failure}");
            assert_eq!(racks.run(10), Egp);
            racks.reboot(failed);
            racks.run(10);
            assert_eq!(racks.fences[racks.leader].attributes().across_ases(), at_rest);
        }
        assert_eq!(racks.notices, [Notice::Restored; 10]);
    }
}

#[test]
fn each_step_is_regained_when_its_node_returns() {
    let mut racks = Racks::new(ORIGIN);
    assert_eq!([1, 2].map(|node| racks.take_over(node)), [Egp, Igp]);
    racks.reboot(1);
    assert_eq!(racks.run(2), Igp);
    assert_eq!(racks.run(1), Egp);
    racks.reboot(0);
    assert_eq!(racks.run(3), Incomplete);
    assert_eq!(racks.notices, [Notice::Restored]);
}

#[test]
fn a_third_stale_route_exhausts_the_origin_fence() {
    let mut racks = Racks::new(ORIGIN);
    assert_eq!([1, 2, 3].map(|node| racks.take_over(node)), [Egp, Igp, Igp]);
    assert_eq!(racks.notices, exhausted(605));
}

#[test]
fn a_process_that_starts_later_learns_the_set_from_the_record() {
    let mut racks = Racks::new(ORIGIN);
    racks.take_over(1);
    racks.run(100);
    racks.fences[2] = process(100, ORIGIN);
    racks.run(1);
    assert_eq!(racks.take_over(2), Igp);
    racks.reboot(1);
    assert_eq!(racks.run(500), Egp);
    assert_eq!(racks.run(5), Incomplete);
}

#[test]
fn a_leaders_previous_route_counts_until_it_is_synced_and_the_update_has_spread() {
    for (is_synced, seconds, successor_origin) in [(true, 2, Igp), (true, 3, Egp), (false, 100, Igp)] {
        let mut racks = Racks::new(ORIGIN);
        racks.take_over(1);
        racks.reboot(0);
        racks.fences[1].set_synced(at(0), is_synced);
        assert_eq!(racks.run(3), Incomplete);
        racks.run(seconds);
        assert_eq!(racks.take_over(2), successor_origin, "{is_synced} {seconds}");
        // The failed leader may never have sent the update.
        assert_eq!(racks.run(550), successor_origin);
    }
}

#[test]
fn an_earlier_confirmation_does_not_cover_a_later_term() {
    let mut racks = Racks::new(ORIGIN);
    racks.take_over(1);
    racks.reboot(0);
    racks.run(10);
    assert_eq!(racks.fences[0].awaited_withdrawal("n0"), None);
    racks.take_over(0);
    racks.take_over(2);
    racks.reboot(1);
    racks.fences[2].record_withdrawal(at(10), "n0", 2);
    assert_eq!(racks.run(10), Igp);
}

#[test]
fn a_release_after_a_confirmed_withdrawal_leaves_no_stale_route() {
    let mut racks = Racks::new(ORIGIN);
    racks.write(racks.fences[0].clean_release(at(0)));
    assert_eq!(racks.take_over(1), Incomplete);
}

#[test]
fn the_fence_turns_on_within_a_term_but_not_beside_a_stale_route() {
    let mut racks = Racks::new(ORIGIN);
    racks.fences.iter_mut().for_each(|fence| *fence = process(0, Fences { origin: OriginFence::Auto, ..MED }));
    assert_eq!([1, 2].map(|node| racks.take_over(node)), [Igp, Igp]);
    racks.fences.iter_mut().for_each(|fence| assert!(fence.require_origin()));
    assert_eq!(racks.run(100), Igp);
    racks.reboot(1);
    assert_eq!(racks.run(3), Incomplete);

    // The leader's earlier ORIGIN is still in the set, and is no reason for an error.
    assert_eq!(racks.take_over(3), Igp);
    assert_eq!(racks.notices, []);
}

#[test]
fn a_pinned_origin_is_sent_and_recorded_for_the_successor() {
    let mut racks = Racks::new(ORIGIN);
    racks.fences[1] = Fence::new(AS, Fences { origin: OriginFence::Pinned(Incomplete), ..MED });
    assert!(!racks.fences[1].require_origin());
    racks.run(1);
    assert_eq!(racks.take_over(1), Incomplete);
    assert_eq!(racks.take_over(2), Egp);
}

#[test]
fn an_older_release_that_copies_the_annotation_counts_as_igp_for_ten_minutes() {
    let mut racks = Racks::new(ORIGIN);
    let mut older = record("n3", 7, annotations(Some(12), 18));
    older.annotations.insert(ROUTES.to_owned(), racks.record.annotations[ROUTES].clone());
    older.annotations.insert(TERM.to_owned(), "2".to_owned());
    racks.fences[1].observe(at(0), &older);

    // A standby must lose to that leader's long path.
    let standby = |prepend| Grant::Advertise {
        until: Until::Forever,
        term: None,
        tenure: Tenure::Settled,
        preference: Preference::worst(prepend),
    };
    assert_eq!([1, 2].map(|node| racks.fences[node].apply(standby(6))), [standby(15), standby(6)]);

    racks.term = 2;
    racks.take_over(1);
    racks.run(600);
    assert_eq!(racks.fences[1].attributes().across_ases(), (0, Igp));
    assert_eq!(racks.notices, []);
}

#[test]
fn the_stored_format_is_stable_and_the_set_is_bounded() {
    let mut racks = Racks::new(ORIGIN);
    racks.take_over(1);
    racks.run(2);
    let stored = concat!(
        r#"{"renewTime":2000000,"boundSeconds":600,"holder":{"prepend":0,"origin":"egp","med":7},"#,
        r#""stale":[{"node":"n0","term":1,"prepend":0,"origin":"incomplete","med":8,"seconds":603}]}"#
    );
    assert_eq!(racks.record.annotations[ROUTES], stored);

    for takeover in 0..200 {
        racks.take_over(takeover % 4);
    }
    assert!(racks.fences.iter().all(|fence| fence.routes.iter().count() <= 9));
}

#[test]
fn ten_failures_in_a_row_each_take_one_step_and_only_two_resets_follow() {
    let mut racks = Racks::new(MED);
    let mut meds = Vec::new();
    for _ in 0..10 {
        let failed = racks.leader;
        assert_eq!(racks.take_over((failed + 1) % 3), Igp);
        let at_takeover = racks.med();
        racks.reboot(failed);
        racks.run(8);
        meds.push((at_takeover, racks.med()));
    }
    let cycle = [(7, 7), (6, 6), (5, 5), (4, 8)];
    assert_eq!(meds, [&cycle[..], &cycle, &cycle[..2]].concat());
    assert_eq!(racks.notices, [Notice::Restored; 2]);
}

#[test]
fn a_ninth_move_without_a_confirmation_exhausts_the_med() {
    let mut racks = Racks::new(MED);
    for takeover in 1..=8 {
        racks.take_over(takeover % 4);
    }
    assert_eq!((racks.med(), racks.notices.len()), (0, 0));
    racks.take_over(1);
    assert_eq!((racks.med(), &racks.notices), (0, &exhausted(605)));
    racks.run(605);
    assert_eq!(racks.med(), 8);
}

#[test]
fn the_set_of_the_previous_release_is_continued() {
    let mut racks = Racks::new(ORIGIN);
    let stored = concat!(
        r#"{"renewTime":0,"boundSeconds":600,"holder":{"prepend":0,"origin":"incomplete"},"#,
        r#""stale":[{"node":"n3","term":0,"prepend":0,"origin":"incomplete","seconds":30}]}"#
    );
    racks.record.annotations.insert(ROUTES.to_owned(), stored.to_owned());
    racks.fences[1].observe(at(0), &racks.record);
    // That release sends a MED far above the resting one.
    assert_eq!((racks.take_over(1), racks.med()), (Egp, 8));
    assert_eq!(racks.fences[1].awaited_withdrawal("n3"), Some(2));
}

#[test]
fn a_successor_beats_the_routes_of_all_processes_that_share_the_lease() {
    let mut racks = Racks::new(MED);
    let mut sibling = process(0, MED);
    sibling.observe(at(0), &racks.record);
    let mut joined = racks.record.clone();
    sibling.claim(at(0)).write(&mut joined);
    sibling.confirm(at(0), racks.term, &joined);
    assert_eq!(sibling.attributes().med, Some(7));

    for _ in 0..10 {
        racks.fences[0].observe_sibling(at(racks.second), &joined);
        racks.run(1);
    }
    assert_eq!(racks.med(), 8);
    racks.take_over(1);
    assert_eq!(racks.med(), 6);
}

#[test]
fn the_med_rests_after_twenty_minutes_with_the_same_leader() {
    for fences in [MED, ORIGIN, Fences { med: MedFence::Ibgp, ..MED }] {
        let mut racks = Racks::new(fences);
        racks.take_over(1);
        racks.run(1000);
        racks.take_over(2);
        racks.run(1199);
        assert_eq!((racks.med(), racks.fences[2].next_deadline()), (6, Some(at(2200))));
        racks.run(1);
        assert_eq!((racks.fences[2].attributes(), racks.fences[2].next_deadline()), (fences.at_rest(), None));

        // The leader fails before routers have the update.
        racks.take_over(3);
        assert_eq!(racks.med(), 5);
    }
}

#[test]
fn the_med_does_not_rest_while_a_route_may_be_stale() {
    let mut racks = Racks::new(MED);
    racks.fences[0].set_stale_bound(Duration::from_secs(2000));
    racks.run(1);
    racks.take_over(1);
    racks.run(2004);
    assert_eq!((racks.med(), racks.fences[1].next_deadline()), (7, Some(at(2006))));
    racks.run(1);
    assert_eq!(racks.med(), 8);
}
