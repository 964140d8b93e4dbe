//! How many addresses a round evaluates, and which terms it assigns.

use std::time::Duration;

use super::super::choice::Strategy;
use super::super::demand::Demands;
use super::super::grace::Grace;
use super::super::plan::{Phase, Plan};
use super::super::report::{Epoch, Impairment, MemberState, Report, Stored};
use super::super::roster::{ObservedLease, Roster, Source};
use super::super::tests::{address, demand};
use super::{Planner, PlannerInputs};
use crate::election::elector::Moment;
use crate::election::record::{MicroTime, Version};
use crate::session::Fences;
use vipcast_base::inventory::Inventory;
use vipcast_base::time::Instant;
use vipcast_settings::LeaseConfig;

const ADDRESSES: usize = 2000;
const NODES: [&str; 4] = ["n0", "n1", "n2", "n3"];
const AT: Moment = Moment { now: Instant::from_boot(Duration::from_secs(100)), wall: MicroTime(1_000_000_000) };

/// A coordinator whose plans are stored at once.
struct Coordinator {
    planner: Planner,
    plan: Plan,
    roster: Roster,
    demands: Demands,
    version: u64,
}

impl Coordinator {
    /// One that has placed and settled all addresses.
    fn new(strategy: Strategy) -> Self {
        Self::with_fence(strategy, Some(3))
    }

    fn with_fence(strategy: Strategy, fence: Option<u8>) -> Self {
        let [duration, renew_deadline, retry_period] = [5, 4, 1].map(Duration::from_secs);
        let lease = LeaseConfig { name: "lock".into(), namespace: "ns".into(), duration, renew_deadline, retry_period };
        let mut this = Self {
            planner: Planner::new(lease, "n0", strategy, Fences { step: fence, ..Fences::default() }, false),
            plan: Plan::default(),
            roster: Roster::default(),
            demands: (0..ADDRESSES).map(|number| (address(number), [demand(number)].into())).collect(),
            version: 0,
        };
        this.settle();
        this
    }

    /// Applies a member's report, which acknowledges the plan.
    fn report(&mut self, node: &str, edit: impl FnOnce(&mut Report)) {
        let report = serde_json::json!({
            "node": node, "instance": node, "epoch": 1, "state": "active", "durationSeconds": 5, "profile": {},
            "progress": {"applied": self.plan.revision},
        });
        let mut value = serde_json::from_value(report).unwrap();
        edit(&mut value);
        self.version += 1;
        let report = Stored { version: Version(self.version.to_string()), value };
        self.roster.observe(AT, ObservedLease { report, renewed: None }, Source::Event);
    }

    /// Runs a round, and returns how many addresses it has evaluated.
    fn round(&mut self) -> usize {
        let inputs = PlannerInputs {
            at: AT,
            demands: &self.demands,
            roster: &self.roster,
            inventory: &Inventory::default(),
            term: 1,
            grace: &Grace::new(Duration::from_secs(1)),
        };
        let round = self.planner.run_round(Some(&self.plan), inputs);
        let visited = round.visited.len();
        let revision = round.revision;
        let plan = self.planner.make_decision(round).plan;
        if plan != self.plan {
            self.plan = Plan { revision, ..plan };
        }
        visited
    }

    /// Runs the rounds that complete a change, and returns how many addresses each has evaluated.
    fn settle(&mut self) -> [usize; 4] {
        let counts = [(); 4].map(|()| {
            for node in NODES {
                self.report(node, |_| {});
            }
            self.round()
        });
        assert!(self.plan.entries.values().all(|entry| entry.phase == Phase::Settled));
        assert_eq!(self.plan.entries.len(), self.demands.len());
        counts
    }
}

#[test]
fn adding_or_deleting_a_service_evaluates_only_its_address() {
    for strategy in [Strategy::Pack, Strategy::Spread] {
        let mut coordinator = Coordinator::new(strategy);
        coordinator.demands.insert(address(ADDRESSES), [demand(ADDRESSES)].into());
        assert_eq!(coordinator.settle(), [1, 1, 1, 0], "{strategy:?}");
        coordinator.demands.remove(&address(7));
        assert_eq!(coordinator.settle(), [1, 1, 1, 0], "{strategy:?}");
    }
}

#[test]
fn a_change_of_a_node_evaluates_only_its_addresses() {
    let mut coordinator = Coordinator::new(Strategy::Spread);
    coordinator.report("n2", |report| report.profile.suspected = [Impairment::NoProxy].into());
    assert_eq!(coordinator.round(), ADDRESSES / NODES.len());
}

#[test]
fn one_round_reassigns_all_addresses_of_a_revoked_owner() {
    let mut coordinator = Coordinator::new(Strategy::Spread);
    coordinator.report("n2", |report| report.state = MemberState::Revoked);
    assert_eq!(coordinator.round(), ADDRESSES / NODES.len());
    assert_eq!(coordinator.plan.entries.len(), ADDRESSES);
    assert!(coordinator.plan.entries.values().all(|entry| *entry.owner != *"n2"));
}

#[test]
fn the_moves_to_a_new_node_are_planned_again_if_their_plan_is_not_stored() {
    let mut coordinator = Coordinator::new(Strategy::Spread);
    coordinator.report("new", |_| {});
    coordinator.plan.epochs.insert("new".into(), Epoch(1));
    coordinator.plan.entries.get_mut(&address(0)).unwrap().owner = "new".into();
    let stored = coordinator.plan.clone();

    coordinator.round();
    let lost = std::mem::replace(&mut coordinator.plan, stored);
    assert!(lost.entries != coordinator.plan.entries);
    coordinator.round();
    assert!(lost.entries == coordinator.plan.entries);
}

#[test]
fn a_removed_node_is_forgotten() {
    let mut coordinator = Coordinator::new(Strategy::Spread);
    assert!(coordinator.planner.established_nodes.contains("n2"));
    coordinator.roster.remove("n2");
    coordinator.round();
    assert!(!coordinator.planner.established_nodes.contains("n2"));
}

#[test]
fn an_address_that_returns_to_the_plan_gets_a_higher_term_although_the_clock_stands_still() {
    // The address is requested again while its release completes, or after it has left the plan.
    for has_left_plan in [false, true] {
        let mut coordinator = Coordinator::with_fence(Strategy::Spread, None);
        let term = coordinator.plan.entries[&address(7)].term;
        let demands = coordinator.demands.clone();
        coordinator.demands.remove(&address(7));
        coordinator.round();
        if has_left_plan {
            coordinator.settle();
            // The next coordinator knows only the plan.
            coordinator.planner = Coordinator::with_fence(Strategy::Spread, None).planner;
        }

        coordinator.demands = demands;
        coordinator.settle();
        assert_eq!(coordinator.plan.entries[&address(7)].term, term + 1, "{has_left_plan}");
    }
}

#[test]
fn an_address_whose_owner_fails_while_no_other_node_is_eligible_gets_a_higher_term() {
    let mut coordinator = Coordinator::with_fence(Strategy::Spread, None);
    let term = coordinator.plan.entries[&address(7)].term;
    for node in NODES {
        coordinator.report(node, |report| report.state = MemberState::Revoked);
    }
    coordinator.round();
    assert_eq!((coordinator.plan.entries.len(), coordinator.plan.removed_term), (0, Some(term)));

    coordinator.settle();
    assert_eq!(coordinator.plan.entries[&address(7)].term, term + 1);
}
