//! Compares the incremental decisions with those of a full pass, and counts the VIPs that an input affects.

mod expiry;
mod jobs;
mod lasting_failures;
mod retention;

use std::sync::Arc;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::backend::Directive;
use crate::operation::{FinishedJob, JobError, Request};
use crate::schedule::reference::{BoundAddresses, plan_directives, steps};
use vipcast_base::observed::BindFailure;
use vipcast_base::time::Until;
use vipcast_base::vip::{
    Assignment, Grant, Interface, Nodes, ObjectName, Owner, Preference, Rank, Role, RoleGrant, Tenure, Via, desired_of,
};

const SERVE: Role = Role::Serve { tenure: Tenure::Settled, limit: None };

fn vip(number: u32) -> Vip {
    Vip::new(std::net::Ipv4Addr::from_bits(0x0a00_0000 + number).into())
}

fn lease(name: &str) -> Nodes {
    Nodes::Holder(ObjectName::new("default", name))
}

fn placed() -> Nodes {
    Nodes::Placed(Assignment { term: 7, ..Assignment::passive(SERVE) })
}

fn service(number: u32, nodes: Nodes) -> Claim {
    Claim { owner: Owner::Service(ObjectName::new("default", "web")), ..Claim::new(vip(number), nodes) }
}

fn advertise(until: Until, tenure: Tenure) -> Grant {
    Grant::Advertise { until, term: Some(7), tenure, preference: Preference::default() }
}

/// A reconciler with a kernel that answers when it is told to.
struct Node {
    reconciler: Reconciler,
    now: Instant,
    facts: Facts,
    status: BackendStatus,
    /// The directives as the backends have them.
    applied: Directives,
    job: Option<Request>,
    /// The VIPs that the kernel has given the shared lifetime.
    shared: BTreeSet<Vip>,
}

impl Node {
    fn new(expires: bool, leftover: BTreeSet<Vip>) -> Self {
        let policy = BindPolicy { expires, route_hold_time: None, detects_conflicts: true, binds_services: true };
        Self::with_policy(policy, leftover)
    }

    fn with_policy(policy: BindPolicy, leftover: BTreeSet<Vip>) -> Self {
        let now = Instant::from_boot(Duration::from_secs(100));
        Self {
            reconciler: Reconciler::new(now, policy, leftover),
            now,
            facts: Facts::default(),
            status: BackendStatus::default(),
            applied: Directives::default(),
            job: None,
            shared: BTreeSet::new(),
        }
    }

    /// Returns the number of VIPs evaluated.
    fn reconcile(&mut self) -> usize {
        self.reconciler.set_facts(&self.facts);
        self.reconciler.reconcile(self.now, |directives| {
            if let Some(directives) = directives {
                self.applied = directives.clone();
            }
            self.status.clone()
        })
    }

    fn start_job(&mut self) {
        if let Some(request) = self.reconciler.next_job(self.now, usize::MAX) {
            self.job = Some(request);
        }
    }

    fn finish_job(&mut self, mut outcome: impl FnMut(Operation) -> Result<bool, JobError>) {
        let Some(Request { operation, vips, .. }) = self.job.take() else { return };
        let outcomes: Vec<_> = vips.iter().map(|_| outcome(operation)).collect();
        for (vip, _) in vips.iter().zip(&outcomes).filter(|(_, outcome)| outcome.is_ok()) {
            match operation {
                Operation::Share(_) => self.shared.insert(*vip),
                Operation::Bind | Operation::Unbind => self.shared.remove(vip),
                Operation::Renew | Operation::Refresh | Operation::Probe | Operation::Retain | Operation::Check => {
                    false
                }
            };
        }
        self.reconciler.finish(self.now, FinishedJob { operation, vips, outcomes }, |vip| self.shared.contains(&vip));
    }

    /// Runs jobs until there are none. Returns the number of VIPs evaluated, and the number in each job.
    fn settle(&mut self) -> (usize, Vec<usize>) {
        let mut evaluated = 0;
        let mut jobs = Vec::new();
        loop {
            evaluated += self.reconcile();
            self.start_job();
            let Some(job) = &self.job else { return (evaluated, jobs) };
            jobs.push(job.vips.len());
            self.finish_job(|_| Ok(false));
        }
    }

    /// Renews the lease for this many seconds, and returns the routes that were verified.
    fn verified_in(&mut self, seconds: u32) -> BTreeSet<Vip> {
        let mut verified = BTreeSet::new();
        for _ in 0..seconds {
            self.now = self.now + Duration::from_secs(1);
            self.renew_role();
            self.reconcile();
            self.start_job();
            while let Some(job) = &self.job {
                if matches!(job.operation, Operation::Share(_)) {
                    verified.extend(&job.vips);
                }
                self.finish_job(|_| Ok(false));
                self.reconcile();
                self.start_job();
            }
        }
        verified
    }

    fn renew_role(&mut self) {
        let until = self.now + Duration::from_secs(5);
        self.facts.roles.insert(SERVE, RoleGrant::Own { until, tenure: Tenure::Settled, rank: Rank::Term });
    }

    fn change_at_random(&mut self, random: &mut StdRng, size: u32) {
        let number = random.random_range(0..size);
        // A few addresses get most changes, so that their histories are long.
        let number = if random.random_bool(0.7) { number % 5 } else { number };
        let all_nodes = [lease("a"), lease("b"), Nodes::Healthy, placed()];
        match random.random_range(0..16) {
            0 | 1 => {
                let count = random.random_range(0..3);
                let claims: Arc<[Claim]> = (0..count).map(|_| random_claim(random, number, &all_nodes)).collect();
                self.facts.services.put(vip(number), (count > 0).then_some(claims));
            }
            2 => {
                let claim = Claim::new(vip(number), lease("a"));
                self.facts.control_plane = vec![claim; random.random_range(0..2)].into();
            }
            3 | 4 => {
                let nodes = all_nodes[..3].choose(random).unwrap().clone();
                self.facts.grants.put(nodes, random_grant(random, self.now));
            }
            5 | 6 => self.renew_role(),
            7 if random.random_bool(0.3) => {
                self.facts.roles.put(SERVE, random_grant(random, self.now).map(RoleGrant::Uniform));
            }
            7 => {
                self.facts.is_incomplete = random.random_bool(0.3);
                self.facts.is_leaving = random.random_bool(0.1);
            }
            8 => {
                self.status.outstanding.put(vip(number), random.random_bool(0.3));
            }
            9 => {
                self.status.contested.put(vip(number), random.random_bool(0.5));
            }
            10 => {
                self.reconciler.handle_removal(random.random_bool(0.8).then_some(vip(number)));
            }
            11 => self.now = self.now + Duration::from_millis(random.random_range(0..2000)),
            _ => self.finish_job(|_| random_outcome(random)),
        }
    }

    /// Compares the directives and steps with those of the functions that visit every VIP.
    fn assert_agrees_with_a_full_pass(&self, context: &str) {
        let reconciler = &self.reconciler;
        let (mut wanted, _) = desired_of(&self.facts, |_| true, self.now + reconciler.unbind_lead());
        assert!(reconciler.taken_over.iter().all(|vip| wanted.get(vip).is_some_and(yields_to_successor)), "{context}");
        wanted.retain(|vip, _| !reconciler.taken_over.contains(vip) && !reconciler.overdue.contains(vip));
        assert!(!self.status.contested.iter().any(|vip| wanted.get(vip).is_some_and(yields_to_successor)), "{context}");

        let mut bound = reconciler.state.bound.clone();
        if let Some(Request { operation: Operation::Unbind, vips, .. }) = &self.job {
            bound.retain(|vip| !vips.contains(vip));
        }
        let addresses = BoundAddresses { bound, leftover: reconciler.leftover.iter().copied().collect() };
        let directives = plan_directives(&self.facts, &wanted, &addresses);
        assert_eq!(self.applied.vips, directives.vips, "{context}");
        for directive in directives.vips.values() {
            if let Directive::Announce(announcement) = directive {
                let until = announcement.until(&directives.deadlines);
                assert_eq!(announcement.until(&self.applied.deadlines), until, "{context}");
            }
        }

        wanted.retain(|_, desired| desired.is_bound());
        let steps = steps(&wanted, &directives, &addresses, &self.status.outstanding);
        let pending = |steps: [Step; 2]| -> BTreeSet<Vip> {
            steps.into_iter().flat_map(|step| reconciler.pending.ready(step, true)).collect()
        };
        let unbind = steps.unbind.into_iter().chain(reconciler.overdue.iter().copied());
        assert_eq!(pending([Step::Evict, Step::Unbind]), unbind.collect(), "{context}");

        let sharing = &reconciler.sharing;
        let shared = wanted.iter().filter(|(vip, _)| sharing.contains(vip));
        let earliest = shared.filter_map(|(_, desired)| desired.until(&directives.deadlines).end()).min();
        assert!(earliest.is_none_or(|earliest| sharing.deadline() <= Some(earliest)), "{context}");

        // The VIPs of a running job are evaluated when it ends.
        if self.job.is_none() {
            let movable = wanted.iter().filter(|(_, desired)| !yields_to_successor(desired)).map(|(vip, _)| *vip);
            let misplaced = movable.filter(|vip| sharing.should_share(vip) != sharing.contains(vip));
            assert_eq!(pending([Step::Bind, Step::Share]), misplaced.chain(steps.bind).collect(), "{context}");
        }
    }
}

fn random_claim(random: &mut StdRng, number: u32, all_nodes: &[Nodes]) -> Claim {
    let interface = if random.random_bool(0.2) { Interface::None } else { Interface::Usual };
    Claim { interface, is_new: random.random(), ..service(number, all_nodes.choose(random).unwrap().clone()) }
}

fn random_grant(random: &mut StdRng, now: Instant) -> Option<Grant> {
    let until = now + Duration::from_millis(random.random_range(0..6000));
    let renewal = Some(advertise(Until::At(until), Tenure::Settled));
    let others = [
        None,
        Some(advertise(Until::At(until), Tenure::Ending)),
        Some(advertise(Until::At(until), Tenure::Holdover)),
        Some(advertise(Until::Forever, Tenure::Settled)),
        Some(Grant::Bind { until }),
        Some(Grant::Withdraw(Leftovers::Remove)),
        Some(Grant::Withdraw(Leftovers::Foreign)),
    ];
    if random.random_bool(0.6) { renewal } else { *others.choose(random).unwrap() }
}

fn random_outcome(random: &mut StdRng) -> Result<bool, JobError> {
    match random.random_range(0..30) {
        0 => Err(JobError::Refused(if random.random() {
            BindFailure::everywhere("no")
        } else {
            BindFailure::local("no")
        })),
        1 => Err(JobError::Unknown(BindFailure::local("no answer"))),
        _ => Ok(random.random()),
    }
}

fn compare_with_full_passes(seeds: std::ops::Range<u64>, size: u32) {
    for seed in seeds {
        let mut random = StdRng::seed_from_u64(seed);
        let mut node = Node::new(seed % 3 != 0, [vip(1), vip(size)].into());
        node.facts.services = (0..size).map(|number| (vip(number), Arc::from([service(number, placed())]))).collect();
        node.renew_role();
        for step in 0..200 {
            node.change_at_random(&mut random, size);
            node.reconcile();
            node.assert_agrees_with_a_full_pass(&format!("seed {seed}, step {step}"));
            node.start_job();
        }
    }
}

#[test]
fn decisions_for_a_few_addresses_agree_with_a_full_pass() {
    compare_with_full_passes(0..24, 5);
}

#[test]
fn decisions_around_the_sharing_threshold_agree_with_a_full_pass() {
    compare_with_full_passes(1..5, 68);
}

#[test]
fn a_change_among_thousands_of_addresses_evaluates_one_and_a_renewal_none() {
    let mut node = Node::new(true, BTreeSet::new());
    node.facts.services = (0..2000).map(|number| (vip(number), Arc::from([service(number, placed())]))).collect();
    node.renew_role();
    assert_eq!(node.settle(), (4000, vec![1000, 1000]));

    let before = node.applied.clone();
    node.now = node.now + Duration::from_secs(1);
    node.renew_role();
    assert_eq!(node.settle(), (0, vec![1]));
    assert_eq!(node.applied.vips, before.vips);
    assert_ne!(node.applied.deadlines, before.deadlines);

    // The address is evaluated before and after its job.
    node.facts.services.insert(vip(2000), [service(2000, placed())].into());
    assert_eq!(node.settle(), (2, vec![1]));
    node.status.outstanding.insert(vip(7));
    node.facts.services.remove(&vip(7));
    assert_eq!(node.settle(), (1, vec![]));
    node.status.outstanding.remove(&vip(7));
    assert_eq!(node.settle(), (2, vec![1]));
    assert!(node.reconciler.handle_removal(Some(vip(8))));
    assert_eq!(node.settle(), (1, vec![1]));
}

#[test]
fn ipv4_routes_take_turns_in_periodic_verifications() {
    let ipv6 = Vip::new("2001:db8::1".parse().unwrap());
    let mut node = Node::new(true, BTreeSet::new());
    node.facts.services = (0..150).map(|number| (vip(number), Arc::from([service(number, placed())]))).collect();
    node.facts.services.insert(ipv6, [Claim { vip: ipv6, ..service(0, placed()) }].into());
    node.renew_role();
    node.settle();
    let expected = |numbers: Vec<u32>| numbers.into_iter().map(vip).chain([ipv6]).collect::<BTreeSet<_>>();

    assert_eq!(node.verified_in(15), expected((0..64).collect()));
    assert_eq!(node.verified_in(15), expected((64..128).collect()));

    // A removed route does not wait for its turn, and none does after notifications were lost.
    assert_eq!(node.verified_in(14), BTreeSet::new());
    node.reconciler.handle_removal(Some(vip(100)));
    assert_eq!(node.verified_in(1), expected((128..150).chain(0..42).chain([100]).collect()));
    node.reconciler.handle_removal(None);
    assert_eq!(node.verified_in(1), expected((0..150).collect()));
}

#[test]
fn a_renewal_can_change_which_claim_of_an_address_wins() {
    let mut node = Node::new(false, BTreeSet::new());
    let unbound = Claim { interface: Interface::None, ..service(1, lease("b")) };
    node.facts.services.insert(vip(1), [service(1, lease("a")), unbound].into());
    let mut is_bound_after_renewal = |name, seconds| {
        let until = Until::At(node.now + Duration::from_secs(seconds));
        node.facts.grants.insert(lease(name), advertise(until, Tenure::Settled));
        node.reconcile();
        node.reconciler.to_be_bound(&vip(1)).is_some()
    };
    let renewals = [("a", 5), ("b", 6), ("a", 7), ("b", 8)];
    assert_eq!(renewals.map(|(name, seconds)| is_bound_after_renewal(name, seconds)), [true, false, true, false]);
}

/// A node whose flags do not enable ARP.
fn node_with_lan_claims(leftover: BTreeSet<Vip>) -> Node {
    let policy = BindPolicy { expires: false, route_hold_time: None, detects_conflicts: false, binds_services: false };
    let mut node = Node::with_policy(policy, leftover);
    node.facts.grants.insert(Nodes::All, advertise(Until::Forever, Tenure::Settled));
    node.renew_role();
    node
}

/// The claims of a Service that uses both ARP and BGP.
fn lan_and_routes(number: u32) -> Arc<[Claim]> {
    let lan = Claim { via: Via::Lan(["eth1".into()].into()), is_new: true, ..service(number, placed()) };
    let routes = Claim { via: Via::Routes(Arc::new([])), interface: Interface::None, ..service(number, Nodes::All) };
    Arc::new([lan, routes])
}

#[test]
fn a_new_lan_claim_is_probed_on_all_its_interfaces_until_no_other_host_answers() {
    let mut node = node_with_lan_claims(BTreeSet::new());
    node.facts.services.insert(vip(2), lan_and_routes(2));
    let conflict = JobError::Refused(BindFailure::everywhere("taken"));
    for (outcome, answered) in [(Err(conflict), 0), (Ok(false), 1)] {
        node.now = node.now + RETRY_INTERVAL;
        node.reconcile();
        node.start_job();
        let job = node.job.as_ref().unwrap();
        let interfaces: Vec<_> = job.bindings.iter().map(|binding| binding.interface.as_deref()).collect();
        assert_eq!((job.operation, interfaces), (Operation::Probe, vec![None, Some("eth1")]));

        node.finish_job(|_| outcome.clone());
        assert_eq!(node.settle().1, [0_usize; 0]);
        assert_eq!((node.applied.lan.len(), node.reconciler.state.failures.len()), (answered, 1 - answered));
    }
}

#[test]
fn a_lan_claim_needs_the_kernel_only_to_remove_the_address_of_an_earlier_release() {
    let mut node = node_with_lan_claims([vip(1)].into());
    for number in [1, 2] {
        let claim = Claim { via: Via::Lan([].into()), ..service(number, placed()) };
        node.facts.services.insert(vip(number), Arc::new([claim]));
    }
    node.reconcile();
    node.start_job();
    let job = node.job.as_ref().unwrap();
    assert_eq!((job.operation, &job.vips), (Operation::Unbind, &vec![vip(1)]));
    node.finish_job(|_| Ok(true));
    assert_eq!((node.settle().1, node.applied.lan.len()), (vec![], 2));

    // Neither lost notifications nor the end of a Service may touch an address that the administrator has added.
    node.reconciler.handle_removal(None);
    node.now = node.now + Duration::from_secs(1);
    assert_eq!((node.settle().1, node.applied.lan.len()), (vec![], 2));
    node.facts.services = Facts::default().services;
    assert_eq!((node.settle().1, node.reconciler.state.bound.len()), (vec![], 0));
}

#[test]
fn the_lan_and_route_claims_of_an_address_are_independent() {
    let mut node = node_with_lan_claims(BTreeSet::new());
    node.facts.services = (0..200).map(|number| (vip(number), lan_and_routes(number))).collect();
    let counts = |node: &mut Node| {
        node.settle();
        (node.reconciler.state.bound.len(), node.applied.lan.len(), node.applied.routed.len())
    };
    assert_eq!(counts(&mut node), (200, 200, 200));
    node.now = node.now + Duration::from_secs(1);
    node.renew_role();
    assert_eq!(node.settle(), (0, vec![]));

    node.facts.roles.remove(&SERVE);
    assert_eq!(counts(&mut node), (0, 0, 200));
    node.renew_role();
    node.facts.grants.insert(Nodes::All, Grant::Withdraw(Leftovers::Remove));
    assert_eq!(counts(&mut node), (200, 200, 0));
}

#[test]
fn a_failed_check_is_repeated_for_an_address_whose_service_is_gone() {
    let mut node = Node::new(false, BTreeSet::new());
    node.facts.services.put(vip(1), Some(Arc::from([service(1, lease("a"))])));
    node.reconcile();
    node.facts.services.put(vip(1), None);
    node.reconcile();
    node.start_job();
    node.finish_job(|_| Err(JobError::Unknown(BindFailure::local("no answer"))));

    node.now = node.now + RETRY_INTERVAL;
    node.reconcile();
    node.start_job();
    let job = node.job.as_ref().unwrap();
    assert_eq!((job.operation, &job.vips), (Operation::Check, &vec![vip(1)]));
}

#[test]
fn an_address_whose_bind_has_timed_out_is_unbound_with_its_claim() {
    let mut node = Node::new(false, BTreeSet::new());
    node.facts.services.insert(vip(1), [service(1, placed())].into());
    node.renew_role();
    node.reconcile();
    node.start_job();
    node.finish_job(|_| Err(JobError::Unknown(BindFailure::local("no answer"))));
    node.reconcile();
    assert_eq!(node.reconciler.state.bound, [].into());

    node.facts.services.remove(&vip(1));
    node.now = node.now + RETRY_INTERVAL;
    node.reconcile();
    node.start_job();
    let job = node.job.as_ref().unwrap();
    assert_eq!((job.operation, &job.vips), (Operation::Unbind, &vec![vip(1)]));
}

#[test]
fn routes_that_expire_just_before_a_late_renewal_are_restored_with_it() {
    let mut node = Node::new(true, BTreeSet::new());
    node.facts.services = (0..100).map(|number| (vip(number), Arc::from([service(number, placed())]))).collect();
    node.renew_role();
    node.settle();

    // The anchor expires one second before the lease, when no lifetime fits any more.
    node.now = node.now + Duration::from_secs(4);
    node.reconciler.handle_removal(None);
    assert_eq!(node.settle().1, [0; 0]);

    // The first job renews the anchor.
    node.renew_role();
    assert_eq!(node.settle().1, [1, 100]);
}

#[test]
fn slow_renewals_do_not_keep_a_new_address_waiting() {
    let mut node = Node::new(true, BTreeSet::new());
    node.facts.services = (0..100).map(|number| (vip(number), Arc::from([service(number, placed())]))).collect();
    node.renew_role();
    node.settle();

    // Each job takes as long as the interval between two renewals of the lease.
    node.facts.services.insert(vip(100), [service(100, placed())].into());
    let mut jobs = Vec::new();
    for _ in 0..3 {
        node.now = node.now + Duration::from_secs(1);
        node.renew_role();
        node.finish_job(|_| Ok(false));
        node.reconcile();
        node.start_job();
        jobs.extend(node.job.iter().map(|job| job.vips.clone()));
    }
    assert_eq!(jobs, [[ANCHOR], [vip(100)], [ANCHOR]]);
}

#[test]
fn an_address_that_is_yielded_in_the_initial_holdover_is_probed_before_each_later_bind() {
    let leader = |until| advertise(until, Tenure::First);
    let holdover = |until| Grant::Advertise {
        until,
        term: None,
        tenure: Tenure::InitialHoldover,
        preference: Preference::default(),
    };
    for later_grant in [holdover, leader] {
        let mut node = Node::new(true, BTreeSet::new());
        let until = Until::At(node.now + Duration::from_secs(60));
        node.facts.control_plane = vec![Claim::new(vip(1), lease("a"))].into();
        node.facts.grants.insert(lease("a"), holdover(until));
        let probes_first = |node: &mut Node| {
            node.reconcile();
            node.start_job();
            let gives_way = node.job.as_ref().unwrap().bindings[0].gives_way;
            node.finish_job(|_| Ok(true));
            node.settle();
            gives_way
        };
        assert!(probes_first(&mut node));

        node.status.contested.insert(vip(1));
        node.settle();
        node.status.contested.remove(&vip(1));
        node.settle();
        assert!(node.reconciler.state.bound.is_empty());
        assert!(node.reconciler.state.failures.contains_key(&vip(1)));

        node.now = node.now + RETRY_INTERVAL;
        node.facts.grants.insert(lease("a"), later_grant(until));
        assert!(probes_first(&mut node));
        assert!(node.reconciler.state.bound.contains(&vip(1)));
        assert!(node.reconciler.state.failures.is_empty());
    }
}
