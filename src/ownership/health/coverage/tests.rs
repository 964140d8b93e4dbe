use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use vipcast_base::observed::{BackendStatus, BindFailure, Recipient};
use vipcast_base::time::Until;
use vipcast_base::vip::{Assignment, Grant, ObjectName, Preference, Role, Tenure, by_address};
use vipcast_protocols::bgp::PeerHost;
use vipcast_protocols::bgp::fsm::StateName;

type Peers = BTreeMap<PeerKey, PeerStatus>;

fn second(seconds: u64) -> Instant {
    Instant::from_boot(Duration::from_secs(seconds))
}

fn coverage(facts: &Facts, state: &AnnouncerState, peers: &Peers) -> Option<Coverage> {
    let mut tracker = CoverageTracker::new(Owner::is_control_plane);
    tracker.update(second(0), facts, state, peers);
    tracker.coverage()
}

fn lease(number: u8) -> Nodes {
    Nodes::Holder(ObjectName::new("ns", &number.to_string()))
}

fn service_claim(vip: Vip, nodes: Nodes) -> Claim {
    Claim { owner: Owner::Service(ObjectName::new("ns", "web")), ..Claim::new(vip, nodes) }
}

fn advertise(until: Instant) -> Grant {
    Grant::Advertise {
        until: Until::At(until),
        term: Some(1),
        tenure: Tenure::Settled,
        preference: Preference::default(),
    }
}

fn vip(last: u8) -> Vip {
    Vip::new([192, 0, 2, last].into())
}

fn peer(last: u8, unsendable: &[u8]) -> (PeerKey, PeerStatus) {
    let mut status = PeerStatus::unknown(Instant::from_boot(Duration::ZERO), false);
    status.state = StateName::Established;
    status.unsendable = unsendable.iter().map(|last| (vip(*last).network(), Unsendable::NoNextHop)).collect();
    (PeerKey { host: PeerHost::Address([10, 0, 0, last].into()), port: 179 }, status)
}

#[test]
fn a_vip_is_missing_if_it_is_not_bound_or_not_advertised() {
    let at = Instant::from_boot(Duration::ZERO);
    let claims = [1, 2].map(|last| Claim::new(vip(last), Nodes::Healthy)).to_vec();
    let grant = Grant::Advertise {
        until: Until::Forever,
        term: None,
        tenure: Tenure::Settled,
        preference: Preference::default(),
    };
    let facts = Facts { control_plane: claims.into(), grants: [(Nodes::Healthy, grant)].into(), ..Facts::default() };
    let coverage_with = |bound: &[u8], failed: &[u8], peers: &[(PeerKey, PeerStatus)]| {
        let failures = failed.iter().map(|last| (vip(*last), BindFailure::local(format!("bind {last}")))).collect();
        let state =
            AnnouncerState { bound: bound.iter().copied().map(vip).collect(), failures, ..AnnouncerState::default() };
        coverage(&facts, &state, &peers.iter().cloned().collect())
    };
    assert_eq!(coverage_with(&[1], &[], &[]), None);
    assert_eq!(coverage_with(&[1, 2], &[], &[]), Some(Coverage::Complete));
    assert_eq!(coverage_with(&[1], &[2], &[]), Some(Coverage::Partial("bind 2".to_owned())));
    assert_eq!(coverage_with(&[], &[1, 2], &[]), Some(Coverage::Failed("bind 1".to_owned())));
    // A failure does not count while the address is still bound. Unless that is advertised, it is no success either,
    // which would end the node's penalty.
    assert_eq!(coverage_with(&[1, 2], &[1, 2], &[]), None);
    let bgp_error =
        "advertise 192.0.2.2/32 to any peer; 10.0.0.1:179: the session has no next hop for this address family";
    assert_eq!(
        coverage_with(&[1, 2], &[], &[peer(1, &[1, 2]), peer(2, &[2])]),
        Some(Coverage::Partial(bgp_error.to_owned()))
    );
    assert_eq!(coverage(&Facts::default(), &AnnouncerState::default(), &BTreeMap::new()), Some(Coverage::Idle));
    let backend = BackendStatus {
        lan_errors: [1, 2].map(|last| (vip(last), "not permitted".to_owned())).into(),
        ..BackendStatus::default()
    };
    let state = AnnouncerState { bound: [1, 2].map(vip).into(), backend, ..AnnouncerState::default() };
    let lan_error = "advertise 192.0.2.1/32 by ARP or NDP: not permitted".to_owned();
    let coverage_with = |peers: &[(PeerKey, PeerStatus)]| coverage(&facts, &state, &peers.iter().cloned().collect());
    assert_eq!(coverage_with(&[]), Some(Coverage::Failed(lan_error.clone())));
    let (key, mut status) = peer(1, &[]);
    status.announced = [(vip(2).network(), Advertised { since: at, term: None })].into();
    assert_eq!(coverage_with(&[(key, status)]), Some(Coverage::Partial(lan_error)));
    // Conversely, ARP works and BGP does not.
    let on_lan = |last| (vip(last), vec![Recipient { name: "LAN of eth0".to_owned(), since: at }]);
    let backend = BackendStatus { recipients: [1, 2].map(on_lan).into(), ..BackendStatus::default() };
    let state = AnnouncerState { bound: [1, 2].map(vip).into(), backend, ..AnnouncerState::default() };
    let peers = [peer(1, &[1, 2])].into();
    let bgp_error = bgp_error.replace(".2/", ".1/");
    assert_eq!(coverage(&facts, &state, &peers), Some(Coverage::Partial(bgp_error)));
}

/// The facts of a node that serves one control-plane VIP as one of `nodes`.
fn serving_as(nodes: Nodes) -> Facts {
    let control_plane = vec![Claim::new(vip(1), nodes.clone())].into();
    Facts { control_plane, grants: [(nodes, advertise(second(5)))].into(), ..Facts::default() }
}

#[test]
fn a_failed_renewal_counts_once_the_address_is_gone_whatever_the_error() {
    let facts = serving_as(lease(1));
    for failure in [BindFailure::local("open a socket"), BindFailure::timeout("complete a request")] {
        let mut tracker = CoverageTracker::new(Owner::is_control_plane);
        let failures = [(vip(1), failure.clone())].into();
        let mut state = AnnouncerState { bound: [vip(1)].into(), failures, ..AnnouncerState::default() };
        state.backend.recipients.insert(vip(1), vec![Recipient { name: "LAN of eth0".to_owned(), since: second(0) }]);
        tracker.update(second(0), &facts, &state, &Peers::new());
        assert_eq!(tracker.coverage(), Some(Coverage::Complete));

        state.bound.remove(&vip(1));
        tracker.update(second(1), &facts, &state, &Peers::new());
        assert_eq!(tracker.coverage(), Some(Coverage::Failed(failure.to_string())));
    }
}

#[test]
fn a_missing_kernel_route_counts_only_with_an_election() {
    let mut state = AnnouncerState { bound: [vip(1)].into(), ..AnnouncerState::default() };
    state.backend.route_errors.insert(vip(1), "add the route".to_owned());
    let coverages = [lease(1), Nodes::Healthy].map(|nodes| coverage(&serving_as(nodes), &state, &Peers::new()));
    assert_eq!(coverages, [Some(Coverage::Failed("add the route".to_owned())), Some(Coverage::Complete)]);
}

#[derive(Default)]
struct Inputs {
    seconds: u64,
    facts: Facts,
    announcer: AnnouncerState,
    peers: Peers,
}

impl Inputs {
    fn apply_to(&self, tracker: &mut CoverageTracker) -> usize {
        tracker.update(second(self.seconds), &self.facts, &self.announcer, &self.peers)
    }

    fn change(&mut self, random: &mut StdRng) {
        let vip = vip(random.random_range(1..5));
        let is_set = random.random_bool(0.6);
        let (key, status) = peer(random.random_range(1..3), &[]);
        let status = self.peers.entry(key).or_insert(status);
        let since = second(0);
        match random.random_range(0..12) {
            0 | 1 => {
                let claims: Vec<Claim> = (0..random.random_range(0..3)).map(|_| random_claim(random, vip)).collect();
                self.facts.services.put(vip, (!claims.is_empty()).then(|| claims.into()));
            }
            2 | 3 => {
                let until = second(self.seconds + random.random_range(0..6));
                let grant = if is_set { advertise(until) } else { Grant::Bind { until } };
                self.facts.grants.put(lease(random.random_range(0..3)), random.random_bool(0.9).then_some(grant));
            }
            4 => self.seconds += 1,
            5 => self.facts.is_leaving = random.random_bool(0.1),
            6 => _ = self.announcer.bound.put(vip, is_set),
            7 => _ = self.announcer.failures.put(vip, (!is_set).then(|| BindFailure::local("bind"))),
            8 if random.random() => _ = self.announcer.backend.lan_errors.put(vip, is_set.then(|| "denied".to_owned())),
            8 if random.random() => _ = self.announcer.backend.route_errors.put(vip, is_set.then(|| "add".to_owned())),
            8 => _ = self.announcer.backend.recipients.put(vip, is_set.then(Vec::new)),
            9 => _ = status.unsendable.put(vip.network(), is_set.then_some(Unsendable::NoNextHop)),
            10 => _ = status.announced.put(vip.network(), is_set.then_some(Advertised { since, term: None })),
            _ => status.state = if is_set { StateName::Established } else { StateName::Idle },
        }
    }
}

fn random_claim(random: &mut StdRng, vip: Vip) -> Claim {
    let placed = Nodes::Placed(Assignment::passive(Role::Standby));
    let nodes = if random.random_bool(0.1) { placed } else { lease(random.random_range(0..3)) };
    let interface = if random.random() { Interface::None } else { Interface::Usual };
    Claim { interface, ..service_claim(vip, nodes) }
}

#[test]
fn incremental_updates_agree_with_a_fresh_tracker() {
    for seed in 0..20 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut inputs = Inputs::default();
        let mut tracker = CoverageTracker::new(Owner::is_service);
        for step in 0..200 {
            for _ in 0..random.random_range(1..4) {
                inputs.change(&mut random);
            }
            inputs.apply_to(&mut tracker);
            let mut fresh = CoverageTracker::new(Owner::is_service);
            inputs.apply_to(&mut fresh);

            assert_eq!(tracker.served, fresh.served, "seed {seed}, step {step}");
            assert_eq!(tracker.unbound, fresh.unbound, "seed {seed}, step {step}");
            assert_eq!(tracker.errors, fresh.errors, "seed {seed}, step {step}");
            assert_eq!(tracker.vips_by_grant, fresh.vips_by_grant, "seed {seed}, step {step}");
        }
    }
}

#[test]
fn a_renewal_evaluates_no_address_and_a_change_evaluates_one() {
    let vips: Vec<Vip> = (0..3000).map(|number| Vip::new(std::net::Ipv4Addr::from_bits(number).into())).collect();
    let mut inputs = Inputs::default();
    inputs.facts.services = by_address(vips.iter().map(|vip| service_claim(*vip, lease(0))));
    inputs.facts.grants.insert(lease(0), advertise(second(5)));
    inputs.announcer.bound = vips.iter().copied().collect();
    let mut tracker = CoverageTracker::new(Owner::is_service);
    assert_eq!(inputs.apply_to(&mut tracker), 3000);

    inputs.facts.grants.insert(lease(0), advertise(second(6)));
    assert_eq!(inputs.apply_to(&mut tracker), 0);
    assert_eq!(tracker.coverage(), Some(Coverage::Complete));

    inputs.announcer.bound.remove(&vips[7]);
    assert_eq!(inputs.apply_to(&mut tracker), 1);
    assert_eq!(tracker.coverage(), None);

    inputs.facts.services.remove(&vips[7]);
    assert_eq!(inputs.apply_to(&mut tracker), 1);
    assert_eq!(tracker.coverage(), Some(Coverage::Complete));

    // The grant expires although no input changes.
    inputs.seconds = 6;
    assert_eq!(inputs.apply_to(&mut tracker), 2999);
    assert_eq!(tracker.coverage(), Some(Coverage::Idle));
}

#[test]
fn one_missing_family_of_two_is_no_error_and_a_follower_knows_it_too() {
    let ipv6 = Vip::new("2001:db8::1".parse().unwrap());
    let (key, mut status) = peer(1, &[]);
    status.families = [Family::Ipv4Unicast].into();
    status.unsendable = [(ipv6.network(), Unsendable::FamilyNotNegotiated)].into();
    let error = format!("advertise 2001:db8::1/128 to any peer; {key}: {}", Unsendable::FamilyNotNegotiated);
    let peers = Peers::from([(key, status)]);

    let mut tracker = CoverageTracker::new(Owner::is_control_plane);
    let leading = advertise(second(5));
    for (vips, grant, expected_coverage, expected_lack) in [
        (vec![vip(1), ipv6], Grant::UNKNOWN, Coverage::Idle, true),
        (vec![vip(1), ipv6], leading, Coverage::Complete, true),
        (vec![ipv6], leading, Coverage::Failed(error), false),
        (vec![vip(1)], leading, Coverage::Complete, false),
    ] {
        let claims: Vec<_> = vips.iter().map(|vip| Claim::new(*vip, lease(1))).collect();
        let facts = Facts { control_plane: claims.into(), grants: [(lease(1), grant)].into(), ..Facts::default() };
        let state = AnnouncerState { bound: vips.into_iter().collect(), ..AnnouncerState::default() };
        tracker.update(second(0), &facts, &state, &peers);
        assert_eq!((tracker.coverage(), tracker.lacks_family()), (Some(expected_coverage), expected_lack));
    }
}
