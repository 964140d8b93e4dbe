use std::net::Ipv4Addr;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::daemon::hooks::schedule::tests::hooks;
use vipcast_base::vip::{Claim, Grant, Interface, Leftovers, Nodes, ObjectName, Preference, Tenure};

fn at(seconds: u64) -> Instant {
    Instant::from_boot(Duration::from_secs(seconds))
}

fn vip(number: u32) -> Vip {
    Vip::new(Ipv4Addr::from_bits(0x0a00_0000 + number).into())
}

fn advertise(until: Until, term: Option<u64>) -> Grant {
    Grant::Advertise { until, term, tenure: Tenure::Settled, preference: Preference::default() }
}

fn service_claim(number: u32, name: u32, nodes: Nodes) -> Claim {
    Claim { owner: Owner::Service(ObjectName::new("a", &name.to_string())), ..Claim::new(vip(number), nodes) }
}

/// The result of an instance that sees all inputs at once.
fn owned(facts: &Facts, bound: &Set<Vip>, hooks: &Hooks, now: Instant) -> Map<Vip, Ownership> {
    let mut owned = OwnedVips::default();
    owned.update(now, facts, bound, hooks);
    owned.all()
}

#[test]
fn incremental_ownership_equals_a_fresh_one() {
    let hooks = hooks();
    let groups = [Nodes::Healthy, Nodes::Holder(ObjectName::new("a", "lock"))];
    let mut random = StdRng::seed_from_u64(1);
    let mut tracker = OwnedVips::default();
    let mut facts = Facts::default();
    let mut bound = Set::new();
    for step in 0..2000 {
        let now = at(step / 4);
        let number = random.random_range(0..5);
        let nodes = groups[random.random_range(0..2)].clone();
        let until = Until::At(at(step / 4 + random.random_range(0..5)));
        match random.random_range(0..12) {
            0 => _ = facts.services.remove(&vip(number)),
            1 | 2 => {
                _ = facts.services.insert(vip(number), [service_claim(number, random.random_range(0..2), nodes)].into())
            }
            3 => facts.control_plane = vec![Claim::new(vip(number), nodes)].into(),
            4 => _ = facts.grants.insert(nodes, Grant::Withdraw(Leftovers::Remove)),
            5 => _ = facts.grants.insert(nodes, advertise(until, None)),
            6..=8 => _ = facts.grants.insert(nodes, advertise(until, Some(random.random_range(0..2)))),
            9 => facts.is_leaving = random.random_bool(0.2),
            _ => _ = bound.put(vip(number), random.random_bool(0.8)),
        }
        tracker.update(now, &facts, &bound, &hooks);
        assert_eq!(tracker.all(), owned(&facts, &bound, &hooks, now), "step {step}");
    }
}

#[test]
fn a_renewal_evaluates_no_vip_and_a_change_only_its_own() {
    let hooks = hooks();
    let mut facts = Facts::default();
    facts
        .services
        .extend((0..3000).map(|number| (vip(number), [service_claim(number, number, Nodes::Healthy)].into())));
    facts.grants.insert(Nodes::Healthy, advertise(Until::At(at(5)), Some(7)));
    let mut bound: Set<Vip> = (0..3000).map(vip).collect();
    let mut tracker = OwnedVips::default();
    assert_eq!(tracker.update(at(0), &facts, &bound, &hooks), 3000);
    facts.grants.insert(Nodes::Healthy, advertise(Until::At(at(6)), Some(7)));
    assert_eq!(tracker.update(at(1), &facts, &bound, &hooks), 0);
    bound.remove(&vip(9));
    assert_eq!(tracker.update(at(1), &facts, &bound, &hooks), 1);
    assert_eq!(tracker.all().len(), 2999);
}

#[test]
fn only_a_bound_vip_of_a_leader_or_an_anycast_node_is_owned() {
    let claim = Claim::new(vip(1), Nodes::Healthy);
    let bound = [vip(1)].into();
    let leader = advertise(Until::At(at(5)), Some(7));
    let of = |claim: &Claim, grant, bound: &Set<Vip>, hooks: &Hooks| {
        let facts = Facts {
            control_plane: vec![claim.clone()].into(),
            grants: [(Nodes::Healthy, grant)].into(),
            ..Facts::default()
        };
        owned(&facts, bound, hooks, at(1)).remove(&vip(1))
    };
    let anycast = advertise(Until::Forever, None);
    let standby = advertise(Until::At(at(5)), None);
    let grants = [leader, anycast, standby, Grant::Bind { until: at(5) }, advertise(Until::At(at(1)), Some(7))];
    let terms = grants.map(|grant| of(&claim, grant, &bound, &hooks()).map(|ownership| ownership.term));
    assert_eq!(terms, [Some(Some(7)), Some(None), None, None, None]);
    assert_eq!(of(&claim, leader, &[].into(), &hooks()), None);
    assert_eq!(of(&claim, leader, &bound, &Hooks { addresses: vec![vip(2).network()], ..hooks() }), None);
    let routed = Claim { owner: Owner::Service(ObjectName::new("a", "b")), interface: Interface::None, ..claim };
    assert_eq!(of(&routed, leader, &[].into(), &hooks()).unwrap().services, ["a/b"]);
}

#[test]
fn the_initial_holdover_is_ownership_and_a_standby_route_is_not() {
    let is_owned = |tenure| {
        let nodes = Nodes::Holder(ObjectName::new("a", "lock"));
        let mut facts = Facts { control_plane: vec![Claim::new(vip(1), nodes.clone())].into(), ..Facts::default() };
        let grant = Grant::Advertise { until: Until::At(at(5)), term: None, tenure, preference: Preference::default() };
        facts.grants.insert(nodes, grant);
        owned(&facts, &[vip(1)].into(), &hooks(), at(0)).contains_key(&vip(1))
    };
    assert_eq!([Tenure::InitialHoldover, Tenure::Settled].map(is_owned), [true, false]);
}
