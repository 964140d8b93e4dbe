use std::net::Ipv4Addr;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use vipcast_base::observed::{BackendStatus, BindFailure};
use vipcast_base::time::{Instant, Until};
use vipcast_base::vip::{Grant, Preference, Tenure, by_address};

fn address(number: u32) -> Vip {
    Vip::new(Ipv4Addr::from_bits(number).into())
}

fn lease(number: u32) -> ObjectName {
    ObjectName::new("ns", &number.to_string())
}

fn grant(term: u64, seconds: u64) -> Grant {
    let until = Until::At(Instant::from_boot(Duration::from_secs(seconds)));
    Grant::Advertise { until, term: Some(term), tenure: Tenure::Settled, preference: Preference::default() }
}

#[test]
fn presence_of_a_lease_depends_only_on_its_own_vips() {
    let vip = |last| Vip::new([192, 0, 2, last].into());
    let [a, b] = ["a", "b"].map(|name| Nodes::Holder(ObjectName::new("kube-system", name)));
    let claim = |last, nodes: &Nodes| Claim::new(vip(last), nodes.clone());
    let until = Until::At(Instant::from_boot(Duration::from_secs(9)));
    let advertise =
        |term| Grant::Advertise { until, term: Some(term), tenure: Tenure::Settled, preference: Preference::default() };
    let facts = Facts {
        control_plane: vec![claim(1, &a), claim(2, &a), claim(3, &b)].into(),
        grants: [(a.clone(), advertise(7)), (b.clone(), advertise(8))].into(),
        ..Facts::default()
    };
    let see = |bound: &[u8], out: &[(u8, u64)]| {
        let bound = bound.iter().copied().map(vip).collect();
        let out = out.iter().map(|(last, term)| (vip(*last), *term)).collect();
        let served = AnnouncerState {
            bound,
            backend: BackendStatus { advertised: out, ..BackendStatus::default() },
            ..AnnouncerState::default()
        };
        let mut tracker = PresenceTracker::default();
        tracker.update(&facts, &served);
        let all = [&a, &b].map(|nodes| tracker.presence(nodes.lease().unwrap()));
        all.map(|one| (one.is_absent && !tracker.has_unclaimed(), one.advertised_in))
    };
    assert_eq!(see(&[], &[]), [(true, None), (true, None)]);
    assert_eq!(see(&[1, 2], &[(1, 7)]), [(false, None), (true, None)]);
    assert_eq!(see(&[1, 2, 3], &[(1, 7), (2, 7), (3, 7)]), [(false, Some(7)), (false, None)]);
    assert_eq!(see(&[3], &[(3, 8)]), [(true, None), (false, Some(8))]);
    // A VIP that is no longer configured counts against every lease.
    assert_eq!(see(&[9], &[]), [(false, None), (false, None)]);
}

fn random_claim(random: &mut StdRng, vip: Vip) -> Claim {
    let nodes = if random.random_bool(0.1) { Nodes::All } else { Nodes::Holder(lease(random.random_range(0..3))) };
    let interface = if random.random() { Interface::None } else { Interface::Usual };
    Claim { interface, is_new: random.random(), ..Claim::new(vip, nodes) }
}

fn change(random: &mut StdRng, facts: &mut Facts, announcer: &mut AnnouncerState) {
    let vip = address(random.random_range(0..4));
    let is_set = random.random_bool(0.7);
    let term = random.random_range(1..3);
    match random.random_range(0..6) {
        0 => {
            let claims: Vec<Claim> = (0..random.random_range(0..3)).map(|_| random_claim(random, vip)).collect();
            facts.services.put(vip, (!claims.is_empty()).then(|| claims.into()))
        }
        1 => facts.grants.put(Nodes::Holder(lease(random.random_range(0..3))), is_set.then(|| grant(term, 5))),
        2 => announcer.bound.put(vip, is_set),
        3 => announcer.backend.outstanding.put(vip, !is_set),
        4 => announcer.backend.advertised.put(vip, is_set.then_some(term)),
        _ => {
            let failure = if random.random() { BindFailure::everywhere("") } else { BindFailure::local("") };
            announcer.failures.put(vip, is_set.then_some(failure))
        }
    };
}

#[test]
fn incremental_updates_agree_with_a_fresh_tracker_and_name_every_changed_lease() {
    for seed in 0..20 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut facts = Facts::default();
        let mut announcer = AnnouncerState::default();
        let mut tracker = PresenceTracker::default();
        let mut published: BTreeMap<_, _> = (0..3).map(|n| (lease(n), tracker.presence(&lease(n)))).collect();
        for step in 0..200 {
            for _ in 0..random.random_range(1..4) {
                change(&mut random, &mut facts, &mut announcer);
            }
            for lease in tracker.update(&facts, &announcer).leases {
                published.insert(lease.clone(), tracker.presence(&lease));
            }

            let mut fresh = PresenceTracker::default();
            fresh.update(&facts, &announcer);
            assert_eq!(tracker.tallies, fresh.tallies, "seed {seed}, step {step}");
            for (lease, presence) in &published {
                assert_eq!(*presence, fresh.presence(lease), "seed {seed}, step {step}");
            }
        }
    }
}

#[test]
fn a_renewal_counts_no_address_and_a_change_counts_one() {
    let claims = (0..3000).map(|number| Claim::new(address(number), Nodes::Holder(lease(number % 1000))));
    let mut facts = Facts { services: by_address(claims), ..Facts::default() };
    facts.grants.extend((0..1000).map(|number| (Nodes::Holder(lease(number)), grant(7, 5))));
    let mut announcer = AnnouncerState { bound: (0..3000).map(address).collect(), ..AnnouncerState::default() };
    let mut tracker = PresenceTracker::default();
    assert_eq!(tracker.update(&facts, &announcer).vips.len(), 3000);

    facts.grants.insert(Nodes::Holder(lease(3)), grant(7, 6));
    let changes = tracker.update(&facts, &announcer);
    assert_eq!(changes.vips, [].into());
    assert_eq!(changes.leases, [lease(3)].into());

    announcer.backend.advertised.insert(address(1005), 7);
    let changes = tracker.update(&facts, &announcer);
    assert_eq!(changes.vips, [address(1005)].into());
    assert_eq!(changes.leases, [lease(5)].into());
}

#[test]
fn a_term_stays_announced_until_the_next_one_is() {
    let announced = |advertised_in| Presence { is_absent: false, advertised_in }.announced_term(Some(3));
    assert_eq!([announced(None), announced(Some(4))], [Some(3), Some(4)]);
}
