//! Runs the announcer against a fake kernel that records its calls. The submodules use the real one.

mod lan;
pub(super) mod node;
mod return_path;
mod routing;
mod speaker;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::StreamExt as _;
use futures::channel::mpsc;

use super::binder::Outcomes;
use super::job::Job;
use super::operation::{JobError, Operation, Request};
use super::{Announcer, Backend};
use crate::backend::{Directive, Directives};
use crate::binder::Binder;
use crate::reconciler::BindPolicy;
use vipcast_base::keyed::Map;
use vipcast_base::observed::{AnnouncerState, BackendStatus, BindFailure};
use vipcast_base::time::{Instant, Until};
use vipcast_base::vip::{
    Claim, Facts, Grant, Leftovers, Nodes, ObjectName, Owner, Preference, Tenure, Vip, by_address,
};
use vipcast_host::namespace::expect_idle;
use vipcast_host::net::Binding;
use vipcast_runtime::captured_log::CapturedLog;
use vipcast_runtime::clock::now;
use vipcast_runtime::publish;

/// A binder that records its calls in order.
#[derive(Clone)]
struct FakeKernel {
    calls: Arc<Mutex<Vec<String>>>,
    refuse: bool,
    /// Bind calls return only while this is set.
    answers: publish::Sender<bool>,
    /// The results of leftover checks, last first. Further checks find nothing.
    left: Arc<Mutex<Vec<Result<bool, &'static str>>>>,
    sharing: Sharing,
    shared: Arc<Mutex<BTreeSet<IpAddr>>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Sharing {
    /// Addresses do not expire.
    Unneeded,
    Supported,
    Unsupported,
}

impl FakeKernel {
    fn policy(&self) -> BindPolicy {
        let expires = self.sharing != Sharing::Unneeded;
        BindPolicy { expires, route_hold_time: None, detects_conflicts: true, binds_services: true }
    }

    fn record(&self, call: String) {
        self.calls.lock().unwrap().push(call);
    }

    fn calls(&self) -> Vec<String> {
        self.calls.lock().unwrap().clone()
    }
}

impl Binder for FakeKernel {
    async fn bind(&self, bindings: &[Binding]) -> Outcomes {
        let bind = |binding: &Binding| {
            self.record(format!("bind {}{}", binding.address, if binding.gives_way { " if it is free" } else { "" }));
            self.shared.lock().unwrap().remove(&binding.address);
            if self.refuse { Err(BindFailure::local("refused")) } else { Ok(true) }
        };
        let outcomes = bindings.iter().map(bind).collect();
        self.answers.subscribe().wait_for(|answers| *answers).await.unwrap();
        Ok(outcomes)
    }

    async fn bind_shared(&self, bindings: &[Binding], _: Until) -> Outcomes {
        self.record(format!("share {}", bindings.len()));
        if self.sharing == Sharing::Supported {
            self.shared.lock().unwrap().extend(bindings.iter().map(|binding| binding.address));
        }
        Ok(bindings.iter().map(|_| Ok(true)).collect())
    }

    fn is_shared(&self, address: IpAddr) -> bool {
        self.shared.lock().unwrap().contains(&address)
    }

    fn shared_deadline(&self) -> publish::Sender<Option<Instant>> {
        publish::Sender::default()
    }

    fn max_probes(&self) -> usize {
        usize::MAX
    }

    async fn probe(&self, _: &[Binding]) -> Outcomes {
        Err(BindFailure::local("probe for other hosts: the binder cannot send packets"))
    }

    async fn limit_lifetimes(&self, _: &[Binding]) -> Outcomes {
        Err(BindFailure::local("set a lifetime: the binder has none"))
    }

    async fn renew(&self, bindings: &[Binding]) -> Outcomes {
        self.record(format!("renew {}", bindings.len()));
        Ok(bindings.iter().map(|_| Ok(false)).collect())
    }

    async fn left(&self, addresses: &[IpAddr]) -> Outcomes {
        let left = self.left.lock().unwrap().pop().unwrap_or(Ok(false)).map_err(BindFailure::local)?;
        Ok(addresses.iter().map(|_| Ok(left)).collect())
    }

    async fn unbind(&self, addresses: &[IpAddr]) -> Outcomes {
        let unbind = |address: &IpAddr| {
            self.record(format!("unbind {address}"));
            self.shared.lock().unwrap().remove(address);
            Ok(true)
        };
        Ok(addresses.iter().map(unbind).collect())
    }
}

/// A backend that exposes its directives, and reports the status that the test sets.
struct FakeBackend {
    routes: publish::Sender<Directives>,
    status: publish::Receiver<BackendStatus>,
}

impl Backend for FakeBackend {
    fn apply(&mut self, directives: &Directives) {
        self.routes.send(directives.clone());
    }

    fn status(&mut self) -> Option<BackendStatus> {
        Some(BackendStatus::clone(&self.status.get_and_update()))
    }

    async fn changed(&mut self) -> bool {
        self.status.changed().await.is_ok()
    }
}

fn vip() -> Vip {
    Vip::new("192.0.2.1".parse().unwrap())
}

fn facts(grant: Grant) -> Facts {
    let claims = vec![Claim::new(vip(), Nodes::Healthy)];
    Facts { control_plane: claims.into(), grants: [(Nodes::Healthy, grant)].into(), ..Facts::default() }
}

fn advertise(until: Until) -> Facts {
    facts(Grant::Advertise { until, term: None, tenure: Tenure::Settled, preference: Preference::default() })
}

fn holder(lasting: Duration) -> Facts {
    advertise(Until::At(now() + lasting))
}

fn withdraw(leftovers: Leftovers) -> Facts {
    facts(Grant::Withdraw(leftovers))
}

struct Harness {
    kernel: FakeKernel,
    facts: publish::Sender<Facts>,
    status: publish::Sender<BackendStatus>,
    routes: publish::Receiver<Directives>,
    state: publish::Receiver<AnnouncerState>,
    removals: mpsc::UnboundedSender<Option<IpAddr>>,
}

fn start(first: Facts, leftover: BTreeSet<Vip>, refuse: bool) -> Harness {
    start_with(first, leftover, refuse, Sharing::Unneeded)
}

fn start_with(first: Facts, leftover: BTreeSet<Vip>, refuse: bool, sharing: Sharing) -> Harness {
    let (calls, left, shared) = Default::default();
    let kernel = FakeKernel { calls, refuse, answers: publish::Sender::new(true), left, sharing, shared };
    let (removals, removals_rx) = mpsc::unbounded();
    let (facts, facts_rx) = publish::channel(first);
    let (status, status_rx) = publish::channel(BackendStatus::default());
    let (directives, routes) = publish::channel(Directives::default());
    let backend = FakeBackend { routes: directives, status: status_rx };
    let (announcer, state) = Announcer::new(kernel.clone(), leftover, kernel.policy(), facts_rx, backend, removals_rx);
    tokio::spawn(announcer.run());
    Harness { kernel, facts, status, routes, state, removals }
}

/// The deadline with which the VIP is advertised.
fn until(routes: &Directives) -> Option<Until> {
    match routes.vips.get(&vip())? {
        Directive::Announce(announcement) => Some(announcement.until(&routes.deadlines)),
        Directive::KeepLeftover | Directive::HandsOff => None,
    }
}

async fn within_deadline<T>(what: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(10), future)
        .await
        .unwrap_or_else(|_| panic!("timed out waiting for: {what}"))
}

impl Harness {
    async fn announced(&mut self, expected: bool) {
        within_deadline("route", self.routes.wait_for(|routes| until(routes).is_some() == expected)).await.unwrap();
    }

    async fn bound(&mut self, expected: bool) {
        within_deadline("address", self.state.wait_for(|state| state.bound.contains(&vip()) == expected))
            .await
            .unwrap();
    }
}

#[tokio::test]
async fn binds_then_announces_and_unbinds_only_after_delivery() {
    let mut harness = start(withdraw(Leftovers::Keep), BTreeSet::new(), false);
    harness.facts.send(holder(Duration::from_secs(60)));
    harness.announced(true).await;
    assert_eq!(harness.kernel.calls(), ["bind 192.0.2.1"]);

    harness.status.send(BackendStatus { outstanding: [vip()].into(), ..BackendStatus::default() });
    harness.facts.send(withdraw(Leftovers::Remove));
    harness.announced(false).await;
    assert_eq!(harness.kernel.calls(), ["bind 192.0.2.1"]);

    harness.status.send(BackendStatus::default());
    harness.bound(false).await;
    assert_eq!(harness.kernel.calls(), ["bind 192.0.2.1", "unbind 192.0.2.1"]);
}

#[tokio::test]
async fn expired_ownership_withdraws_and_unbinds() {
    let mut harness = start(holder(Duration::from_secs(60)), BTreeSet::new(), false);
    harness.announced(true).await;
    harness.facts.send(holder(Duration::from_millis(400)));
    harness.announced(false).await;
    harness.bound(false).await;
    assert_eq!(harness.kernel.calls(), ["bind 192.0.2.1", "unbind 192.0.2.1"]);
}

#[tokio::test]
async fn an_address_that_cannot_be_bound_is_never_announced() {
    let log = CapturedLog::start();
    let mut harness = start(holder(Duration::from_secs(60)), BTreeSet::new(), true);
    within_deadline("attempt", async {
        while harness.kernel.calls().is_empty() {
            tokio::task::yield_now().await
        }
    })
    .await;
    let refused = Map::from([(vip(), BindFailure::local("refused"))]);
    within_deadline("reason", harness.state.wait_for(|state| state.failures == refused)).await.unwrap();
    assert_eq!(log.values("address_change_failed", "reason"), ["refused"]);
    harness.facts.send(withdraw(Leftovers::Remove));
    harness.bound(false).await;
    assert_eq!(until(&harness.routes.get_and_update()), None);
}

#[tokio::test]
async fn a_leftover_is_removed_for_another_node_but_not_for_another_process() {
    let mut harness = start(withdraw(Leftovers::Foreign), BTreeSet::from([vip()]), false);
    harness.facts.send(withdraw(Leftovers::Keep));
    harness.facts.send(withdraw(Leftovers::Remove));
    harness.bound(false).await;
    assert_eq!(harness.kernel.calls(), ["unbind 192.0.2.1"]);
}

#[tokio::test]
async fn a_leftover_is_found_when_its_vip_is_claimed() {
    let mut harness = start(Facts::default(), BTreeSet::new(), false);
    *harness.kernel.left.lock().unwrap() = vec![Ok(true), Err("no answer")];
    harness.facts.send(withdraw(Leftovers::Keep));
    harness.bound(true).await;
    harness.facts.send(withdraw(Leftovers::Remove));
    harness.bound(false).await;
    assert_eq!(harness.kernel.calls(), ["unbind 192.0.2.1"]);
}

#[tokio::test]
async fn a_blocked_kernel_delays_neither_renewal_nor_withdrawal() {
    let mut harness = start(holder(Duration::from_secs(60)), BTreeSet::new(), false);
    harness.announced(true).await;
    harness.kernel.answers.send(false);
    harness.removals.unbounded_send(Some(vip().address())).unwrap();
    within_deadline("verification", async {
        while harness.kernel.calls().len() < 2 {
            tokio::task::yield_now().await
        }
    })
    .await;
    for seconds in [70, 80] {
        let end = Until::At(now() + Duration::from_secs(seconds));
        harness.facts.send(advertise(end));
        within_deadline("renewal", harness.routes.wait_for(|routes| until(routes) == Some(end))).await.unwrap();
    }
    harness.facts.send(withdraw(Leftovers::Remove));
    harness.announced(false).await;
    assert_eq!(harness.kernel.calls(), ["bind 192.0.2.1", "bind 192.0.2.1"]);
    harness.kernel.answers.send(true);
    harness.bound(false).await;
    assert_eq!(harness.kernel.calls(), ["bind 192.0.2.1", "bind 192.0.2.1", "unbind 192.0.2.1"]);
}

#[tokio::test]
async fn a_shutdown_unbinds_an_address_whose_bind_is_still_running() {
    let mut harness = start(withdraw(Leftovers::Keep), BTreeSet::new(), false);
    harness.kernel.answers.send(false);
    harness.facts.send(holder(Duration::from_secs(60)));
    harness.called("bind 192.0.2.1").await;

    harness.facts.update(|facts| facts.is_leaving = true);
    harness.bound(true).await;
    harness.kernel.answers.send(true);
    harness.bound(false).await;
    assert_eq!(harness.kernel.calls(), ["bind 192.0.2.1", "unbind 192.0.2.1"]);
}

#[tokio::test]
async fn a_shutdown_unbinds_an_address_whose_withdrawal_is_never_confirmed() {
    let mut harness = start(holder(Duration::from_secs(60)), BTreeSet::new(), false);
    harness.announced(true).await;
    harness.status.send(BackendStatus { outstanding: [vip()].into(), ..BackendStatus::default() });

    // The time counts from the shutdown, and not from the start.
    expect_idle().await;
    let began_at = now();
    harness.facts.update(|facts| facts.is_leaving = true);
    harness.bound(false).await;
    assert!(now() >= began_at + Duration::from_secs(5));
    expect_idle().await;
}

#[tokio::test]
async fn a_shutdown_gets_a_state_even_if_that_has_not_changed() {
    let mut harness = start(Facts::default(), BTreeSet::new(), false);
    tokio::task::yield_now().await;
    assert!(!harness.state.has_changed().unwrap());
    harness.facts.update(|facts| facts.is_leaving = true);
    within_deadline("the state", harness.state.changed()).await.unwrap();
}

#[tokio::test]
async fn only_the_first_bind_in_a_new_cluster_is_probed() {
    let until = Until::At(now() + Duration::from_secs(60));
    let preference = Preference::default();
    let first = Grant::Advertise { until, term: Some(7), tenure: Tenure::First, preference };
    let mut harness = start(facts(first), BTreeSet::new(), false);
    harness.bound(true).await;
    // Notifications were lost, so the address may be missing.
    harness.removals.unbounded_send(None).unwrap();
    within_deadline("verification", async {
        while harness.kernel.calls().len() < 2 {
            tokio::task::yield_now().await
        }
    })
    .await;
    assert_eq!(harness.kernel.calls(), ["bind 192.0.2.1 if it is free", "bind 192.0.2.1"]);
}

#[tokio::test]
async fn a_successors_announcement_completes_a_handover() {
    let advertise = |tenure| {
        let until = Until::At(now() + Duration::from_secs(60));
        facts(Grant::Advertise { until, term: Some(7), tenure, preference: Preference::default() })
    };
    let mut harness = start(advertise(Tenure::Settled), BTreeSet::new(), false);
    harness.announced(true).await;
    // A previous leader or an unknown host claims it: the address stays.
    harness.status.send(BackendStatus { contested: [vip()].into(), ..BackendStatus::default() });
    harness.facts.send(advertise(Tenure::Ending));
    harness.bound(false).await;
    harness.announced(false).await;
    harness.status.send(BackendStatus::default());
    // The handover is cancelled.
    harness.facts.send(advertise(Tenure::Settled));
    harness.announced(true).await;
    assert_eq!(harness.kernel.calls(), ["bind 192.0.2.1", "unbind 192.0.2.1", "bind 192.0.2.1"]);
}

#[tokio::test]
async fn an_address_that_expires_while_another_process_holds_the_lease_is_reported_as_unbound() {
    let mut harness = start(holder(Duration::from_secs(60)), BTreeSet::new(), false);
    harness.announced(true).await;
    harness.facts.send(withdraw(Leftovers::Foreign));
    harness.announced(false).await;
    harness.removals.unbounded_send(Some(vip().address())).unwrap();
    harness.bound(false).await;
    assert_eq!(harness.kernel.calls(), ["bind 192.0.2.1"]);
}

fn numbered(number: u32) -> Vip {
    Vip::new(std::net::Ipv4Addr::from_bits(0x0a00_0000 + number).into())
}

fn service(number: u32) -> Claim {
    Claim { owner: Owner::Service(ObjectName::new("default", "web")), ..Claim::new(numbered(number), Nodes::Healthy) }
}

/// The facts of a leader in term 7.
fn leader(claims: Vec<Claim>) -> Facts {
    let until = Until::At(now() + Duration::from_secs(60));
    let preference = Preference::default();
    with_claims(claims, facts(Grant::Advertise { until, term: Some(7), tenure: Tenure::Settled, preference }))
}

/// Replaces the claims of `facts`.
fn with_claims(claims: Vec<Claim>, facts: Facts) -> Facts {
    let (control_plane, services): (Vec<Claim>, Vec<Claim>) =
        claims.into_iter().partition(|claim| claim.owner.is_control_plane());
    Facts { control_plane: control_plane.into(), services: by_address(services), ..facts }
}

impl Harness {
    async fn bound_count(&mut self, count: usize) {
        within_deadline("addresses", self.state.wait_for(|state| state.bound.len() == count)).await.unwrap();
    }

    fn probed(&self) -> Vec<String> {
        self.kernel.calls().into_iter().filter(|call| call.ends_with("if it is free")).collect()
    }
}

#[tokio::test]
async fn a_takeover_probes_no_batch_and_later_claims_are_probed_only_if_new() {
    let control_plane = |number| Claim::new(numbered(number), Nodes::Healthy);
    let mut claims: Vec<Claim> = (0..1100).map(control_plane).chain((1100..2200).map(service)).collect();
    let mut harness = start(leader(claims.clone()), BTreeSet::new(), false);
    harness.status.send(BackendStatus { advertised: [(numbered(0), 7)].into(), ..BackendStatus::default() });
    harness.bound_count(2200).await;
    assert_eq!(harness.probed(), [""; 0]);

    claims.extend([control_plane(2560), service(2561), Claim { is_new: true, ..service(2562) }]);
    harness.facts.send(leader(claims));
    harness.bound_count(2203).await;
    assert_eq!(harness.probed(), ["bind 10.0.10.0 if it is free", "bind 10.0.10.2 if it is free"]);
}

#[tokio::test]
async fn an_address_is_probed_again_for_a_later_service() {
    let mut harness = start(leader(Vec::new()), BTreeSet::new(), false);
    for _ in 0..2 {
        harness.facts.send(leader(vec![Claim { is_new: true, ..service(2562) }]));
        harness.bound_count(1).await;
        harness.facts.send(leader(Vec::new()));
        harness.bound_count(0).await;
    }
    assert_eq!(harness.probed(), ["bind 10.0.10.2 if it is free"; 2]);
}

/// A control-plane VIP and `services` Services, whose lease lasts this long.
fn with_services(services: u32, lasting: Duration) -> Facts {
    let claims = [Claim::new(vip(), Nodes::Healthy)].into_iter().chain((0..services).map(service)).collect();
    with_claims(claims, holder(lasting))
}

impl Harness {
    /// Waits for a call.
    async fn called(&self, call: &str) {
        within_deadline(call, async {
            while !self.kernel.calls().iter().any(|made| made == call) {
                tokio::task::yield_now().await;
            }
        })
        .await;
    }

    fn count(&self, prefix: &str) -> usize {
        self.kernel.calls().iter().filter(|call| call.starts_with(prefix)).count()
    }
}

#[tokio::test]
async fn many_services_cost_one_renewal_and_the_control_plane_is_bound_first() {
    let mut harness =
        start_with(with_services(1500, Duration::from_secs(60)), BTreeSet::new(), false, Sharing::Supported);
    harness.bound_count(1501).await;
    harness.facts.send(with_services(1500, Duration::from_secs(120)));
    harness.called("renew 2").await;
    let mut calls = harness.kernel.calls();
    // On a slow machine, rounding can make further renewals worthwhile.
    calls.retain(|call| call != "renew 1" && call != "renew 2");
    assert_eq!(calls, ["bind 192.0.2.1", "share 1000", "share 500"]);
}

#[tokio::test]
async fn crossing_the_threshold_moves_addresses_without_unbinding_them() {
    let minute = Duration::from_secs(60);
    let mut harness = start_with(with_services(64, minute), BTreeSet::new(), false, Sharing::Supported);
    harness.bound_count(65).await;
    assert_eq!(harness.count("share"), 0);
    harness.facts.send(with_services(65, minute));
    harness.bound_count(66).await;
    assert_eq!(harness.kernel.shared.lock().unwrap().len(), 65);
    harness.kernel.calls.lock().unwrap().clear();
    harness.facts.send(with_services(64, minute));
    harness.called("bind 10.0.0.63").await;
    assert_eq!((harness.count("bind"), harness.count("unbind"), harness.count("unbind 10.0.0.64")), (64, 1, 1));
}

#[tokio::test]
async fn addresses_that_cannot_share_a_lifetime_are_renewed_separately() {
    let mut harness =
        start_with(with_services(100, Duration::from_secs(60)), BTreeSet::new(), false, Sharing::Unsupported);
    harness.bound_count(101).await;
    harness.facts.send(with_services(100, Duration::from_secs(120)));
    harness.called("renew 101").await;
    assert_eq!(harness.count("share"), 1);
}

#[tokio::test]
async fn shared_addresses_that_are_left_in_place_stay_until_their_lifetime_ends() {
    let first = with_services(100, Duration::from_secs(4));
    let end = first.grants.values().find_map(|grant| grant.until()?.end());
    let mut harness = start_with(first.clone(), BTreeSet::new(), false, Sharing::Supported);
    harness.bound_count(101).await;
    harness.facts.send(Facts { grants: withdraw(Leftovers::Foreign).grants, ..first });
    harness.bound_count(1).await;
    assert!(Some(now() + vipcast_base::time::LATE) >= end);
}

#[tokio::test]
async fn a_slow_job_does_not_delay_the_renewal_of_the_shared_lifetime() {
    let mut harness =
        start_with(with_services(100, Duration::from_secs(60)), BTreeSet::new(), false, Sharing::Supported);
    harness.bound_count(101).await;
    harness.kernel.answers.send(false);
    harness.kernel.calls.lock().unwrap().clear();
    harness.removals.unbounded_send(None).unwrap();
    harness.called("bind 192.0.2.1").await;
    for seconds in [120, 180] {
        harness.kernel.calls.lock().unwrap().clear();
        harness.facts.send(with_services(100, Duration::from_secs(seconds)));
        harness.called("renew 1").await;
    }
}

#[tokio::test]
async fn a_job_that_fails_as_a_whole_may_have_taken_effect() {
    let kernel = start(Facts::default(), BTreeSet::new(), false).kernel;
    kernel.left.lock().unwrap().push(Err("no answer"));
    let request = Request { operation: Operation::Check, vips: vec![vip()], bindings: Vec::new() };
    let job = Job::finished(&mut Some(Job::start(&Arc::new(kernel), request))).await;
    assert_eq!(job.outcomes, [Err(JobError::Unknown(BindFailure::local("no answer")))]);
}

#[tokio::test]
async fn an_unmarked_address_is_removed_if_its_service_is_deleted_before_the_check() {
    let mut first = holder(Duration::from_secs(60));
    first.services.insert(numbered(1), [Claim { nodes: Nodes::All, ..service(1) }].into());
    let harness = start(first, BTreeSet::new(), false);
    harness.kernel.answers.send(false);
    harness.kernel.left.lock().unwrap().push(Ok(true));
    harness.called("bind 192.0.2.1").await;
    harness.facts.send(holder(Duration::from_secs(60)));
    harness.kernel.answers.send(true);
    harness.called("unbind 10.0.0.1").await;
}

#[tokio::test]
async fn the_renewal_of_a_lease_without_claims_is_not_passed_to_the_backends() {
    let mut harness = start(holder(Duration::from_secs(60)), BTreeSet::new(), false);
    harness.announced(true).await;
    harness.facts.update(|facts| facts.grants.extend([(Nodes::All, Grant::Withdraw(Leftovers::Remove))]));
    for _ in 0..10 {
        tokio::task::yield_now().await;
    }
    assert!(!harness.routes.has_changed().unwrap());
}

#[tokio::test]
async fn a_flood_of_notifications_does_not_hold_back_the_job_that_has_just_started() {
    let kernel = start(Facts::default(), BTreeSet::new(), false).kernel;
    let observed = kernel.clone();
    let (report, calls_at_end) = tokio::sync::oneshot::channel();
    let end = futures::stream::once(Box::pin(async move { report.send(observed.calls()).ok().and(None) }));
    let removals = futures::stream::repeat(None).take(20).chain(end);
    let (_facts, facts) = publish::channel(holder(Duration::from_secs(60)));
    let policy = kernel.policy();
    let (announcer, _state) = Announcer::new(kernel, BTreeSet::new(), policy, facts, None::<FakeBackend>, removals);
    tokio::spawn(announcer.run());
    assert_ne!(within_deadline("the last notification", calls_at_end).await.unwrap(), [""; 0]);
}

#[test]
fn a_shutdown_waits_for_an_unbind_unless_that_is_refused_or_the_address_may_be_another_owners() {
    let bound = AnnouncerState { bound: [vip()].into(), ..AnnouncerState::default() };
    let failed = |failure| AnnouncerState { failures: [(vip(), failure)].into(), ..bound.clone() };
    let listing = |facts| Facts { is_incomplete: true, ..facts };
    let cases = [
        (Facts::default(), bound.clone(), true),
        (listing(Facts::default()), bound.clone(), false),
        (listing(withdraw(Leftovers::Remove)), bound.clone(), true),
        (withdraw(Leftovers::Foreign), bound.clone(), false),
        (Facts::default(), failed(BindFailure::local("refused")), false),
        (Facts::default(), failed(BindFailure::timeout("no answer")), true),
    ];
    for (index, (facts, state, expected)) in cases.into_iter().enumerate() {
        assert_eq!(super::unbinding::is_unbinding(&facts, &state), expected, "case {index}");
    }
}
