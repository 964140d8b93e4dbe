//! The announcer with a kernel that only takes notes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::channel::mpsc;
use tokio::sync::watch;

use super::binder::Outcomes;
use super::{Announcer, Backend, Binder, Failure, Order, Orders, State, Told};
use crate::base::clock::now;
use crate::base::time::Until;
use crate::base::vip::{Claim, Facts, Leftovers, Mandate, Nodes, ObjectName, Owner, Preference, Tenure, Vip};
use crate::host::net::{Binding, Form};

/// What was asked of it, in directive.
#[derive(Clone)]
struct Notes {
    calls: Arc<Mutex<Vec<String>>>,
    refuse: bool,
    /// It answers while this is set.
    answers: watch::Sender<bool>,
    /// What it says of an earlier program's, one question after the other; then that there is nothing.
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

impl Notes {
    fn note(&self, call: String) {
        self.calls.lock().unwrap().push(call);
    }

    fn calls(&self) -> Vec<String> {
        self.calls.lock().unwrap().clone()
    }
}

impl Binder for Notes {
    type Error = &'static str;

    fn form(&self) -> Form {
        Form { expires: self.sharing != Sharing::Unneeded, ..Form::default() }
    }

    fn is_everywhere(_: &Self::Error) -> bool {
        false
    }

    async fn bind(&self, bindings: &[Binding]) -> Outcomes<Self::Error> {
        let bind = |binding: &Binding| {
            self.note(format!("bind {}{}", binding.address, if binding.gives_way { " if it is free" } else { "" }));
            self.shared.lock().unwrap().remove(&binding.address);
            if self.refuse { Err("refused") } else { Ok(true) }
        };
        let outcomes = bindings.iter().map(bind).collect();
        self.answers.subscribe().wait_for(|answers| *answers).await.unwrap();
        Ok(outcomes)
    }

    async fn bind_shared(&self, bindings: &[Binding], _: Until) -> Outcomes<Self::Error> {
        self.note(format!("share {}", bindings.len()));
        if self.sharing == Sharing::Supported {
            self.shared.lock().unwrap().extend(bindings.iter().map(|binding| binding.address));
        }
        Ok(bindings.iter().map(|_| Ok(true)).collect())
    }

    fn is_shared(&self, address: IpAddr) -> bool {
        self.shared.lock().unwrap().contains(&address)
    }

    async fn renew(&self, bindings: &[Binding]) -> Outcomes<Self::Error> {
        self.note(format!("renew {}", bindings.len()));
        Ok(bindings.iter().map(|_| Ok(false)).collect())
    }

    async fn left(&self, addresses: &[IpAddr]) -> Outcomes<Self::Error> {
        let left = self.left.lock().unwrap().pop().unwrap_or(Ok(false))?;
        Ok(addresses.iter().map(|_| Ok(left)).collect())
    }

    async fn unbind(&self, addresses: &[IpAddr]) -> Outcomes<Self::Error> {
        let unbind = |address: &IpAddr| {
            self.note(format!("unbind {address}"));
            self.shared.lock().unwrap().remove(address);
            Ok(true)
        };
        Ok(addresses.iter().map(unbind).collect())
    }
}

/// Routers that hear at once what is said; they forget what they are told to.
struct Fake {
    routes: watch::Sender<Orders>,
    told: watch::Receiver<Told>,
}

impl Backend for Fake {
    fn apply(&mut self, directives: &Orders) {
        self.routes.send_replace(directives.clone());
    }

    fn status(&mut self) -> Option<Told> {
        Some(self.told.borrow_and_update().clone())
    }

    async fn changed(&mut self) -> bool {
        self.told.changed().await.is_ok()
    }
}

fn vip() -> Vip {
    Vip::new("192.0.2.1".parse().unwrap())
}

fn facts(mandate: Mandate) -> Facts {
    let claims = vec![Claim::new(vip(), Nodes::Fit)];
    Facts { claims, mandates: [(Nodes::Fit, mandate)].into(), ..Facts::default() }
}

fn speak(until: Until) -> Facts {
    facts(Mandate::Speak { until, term: None, tenure: Tenure::Settled, preference: Preference::default() })
}

fn holder(lasting: Duration) -> Facts {
    speak(Until::At(now() + lasting))
}

fn silent(leftovers: Leftovers) -> Facts {
    facts(Mandate::Silent(leftovers))
}

struct Bench {
    notes: Notes,
    facts: watch::Sender<Facts>,
    told: watch::Sender<Told>,
    routes: watch::Receiver<Orders>,
    state: watch::Receiver<State>,
    removals: mpsc::UnboundedSender<Option<IpAddr>>,
}

fn bench(first: Facts, leftover: BTreeSet<Vip>, refuse: bool) -> Bench {
    bench_with(first, leftover, refuse, Sharing::Unneeded)
}

fn bench_with(first: Facts, leftover: BTreeSet<Vip>, refuse: bool, sharing: Sharing) -> Bench {
    let (calls, left, shared) = Default::default();
    let notes = Notes { calls, refuse, answers: watch::Sender::new(true), left, sharing, shared };
    let (removals, removals_rx) = mpsc::unbounded();
    let (facts, facts_rx) = watch::channel(first);
    let (told, told_rx) = watch::channel(Told::default());
    let (directives, routes) = watch::channel(Orders::new());
    let backend = Fake { routes: directives, told: told_rx };
    let (announcer, state) = Announcer::new(notes.clone(), (leftover, true), facts_rx, backend, removals_rx);
    tokio::spawn(announcer.run());
    Bench { notes, facts, told, routes, state, removals }
}

/// The entitlement with which the VIP is announced.
fn until(routes: &Orders) -> Option<Until> {
    match routes.get(&vip())? {
        Order::Announce(announcement) => Some(announcement.until),
        Order::KeepLeftover | Order::HandsOff => None,
    }
}

async fn soon<T>(what: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(10), future).await.unwrap_or_else(|_| panic!("waited in vain: {what}"))
}

impl Bench {
    async fn announced(&mut self, yes: bool) {
        soon("route", self.routes.wait_for(|routes| until(routes).is_some() == yes)).await.unwrap();
    }

    async fn bound(&mut self, yes: bool) {
        soon("address", self.state.wait_for(|state| state.bound.contains(&vip()) == yes)).await.unwrap();
    }
}

#[tokio::test]
async fn binds_then_announces_and_unbinds_only_after_delivery() {
    let mut bench = bench(silent(Leftovers::Keep), BTreeSet::new(), false);
    bench.facts.send_replace(holder(Duration::from_secs(60)));
    bench.announced(true).await;
    assert_eq!(bench.notes.calls(), ["bind 192.0.2.1"]);

    bench.told.send_replace(Told { outstanding: [vip()].into(), ..Told::default() });
    bench.facts.send_replace(silent(Leftovers::Remove));
    bench.announced(false).await;
    assert_eq!(bench.notes.calls(), ["bind 192.0.2.1"]);

    bench.told.send_replace(Told::default());
    bench.bound(false).await;
    assert_eq!(bench.notes.calls(), ["bind 192.0.2.1", "unbind 192.0.2.1"]);
}

#[tokio::test]
async fn an_entitlement_that_runs_out_ends_by_itself() {
    let mut bench = bench(holder(Duration::from_millis(400)), BTreeSet::new(), false);
    bench.announced(true).await;
    bench.announced(false).await;
    bench.bound(false).await;
    assert_eq!(bench.notes.calls(), ["bind 192.0.2.1", "unbind 192.0.2.1"]);
}

#[tokio::test]
async fn an_address_that_cannot_be_bound_is_never_announced() {
    let mut bench = bench(holder(Duration::from_millis(300)), BTreeSet::new(), true);
    soon("attempt", async {
        while bench.notes.calls().is_empty() {
            tokio::task::yield_now().await
        }
    })
    .await;
    let refused = BTreeMap::from([(vip(), Failure { text: "refused".to_owned(), is_everywhere: false })]);
    soon("reason", bench.state.wait_for(|state| state.failures == refused)).await.unwrap();
    bench.facts.send_replace(silent(Leftovers::Remove));
    bench.bound(false).await;
    assert_eq!(until(&bench.routes.borrow_and_update()), None);
}

#[tokio::test]
async fn a_leftover_goes_when_another_node_holds_and_stays_with_a_twin() {
    let mut bench = bench(silent(Leftovers::Foreign), BTreeSet::from([vip()]), false);
    bench.facts.send_replace(silent(Leftovers::Keep));
    bench.facts.send_replace(silent(Leftovers::Remove));
    bench.bound(false).await;
    assert_eq!(bench.notes.calls(), ["unbind 192.0.2.1"]);
}

#[tokio::test]
async fn what_an_earlier_program_left_is_found_when_somebody_asks_for_it() {
    let mut bench = bench(Facts::default(), BTreeSet::new(), false);
    *bench.notes.left.lock().unwrap() = vec![Ok(true), Err("no answer")];
    bench.facts.send_replace(silent(Leftovers::Keep));
    bench.bound(true).await;
    bench.facts.send_replace(silent(Leftovers::Remove));
    bench.bound(false).await;
    assert_eq!(bench.notes.calls(), ["unbind 192.0.2.1"]);
}

#[tokio::test]
async fn a_kernel_that_does_not_answer_delays_no_renewal_and_no_end() {
    let mut bench = bench(holder(Duration::from_secs(60)), BTreeSet::new(), false);
    bench.announced(true).await;
    bench.notes.answers.send_replace(false);
    bench.removals.unbounded_send(Some(vip().address())).unwrap();
    soon("look", async {
        while bench.notes.calls().len() < 2 {
            tokio::task::yield_now().await
        }
    })
    .await;
    for seconds in [70, 80] {
        let end = Until::At(now() + Duration::from_secs(seconds));
        bench.facts.send_replace(speak(end));
        soon("renewal", bench.routes.wait_for(|routes| until(routes) == Some(end))).await.unwrap();
    }
    bench.facts.send_replace(silent(Leftovers::Remove));
    bench.announced(false).await;
    assert_eq!(bench.notes.calls(), ["bind 192.0.2.1", "bind 192.0.2.1"]);
    bench.notes.answers.send_replace(true);
    bench.bound(false).await;
    assert_eq!(bench.notes.calls(), ["bind 192.0.2.1", "bind 192.0.2.1", "unbind 192.0.2.1"]);
}

#[tokio::test]
async fn an_address_of_a_new_cluster_is_left_to_a_stranger_but_not_once_it_was_here() {
    let until = Until::At(now() + Duration::from_secs(60));
    let preference = Preference::default();
    let first = Mandate::Speak { until, term: Some(7), tenure: Tenure::First, preference };
    let mut bench = bench(facts(first), BTreeSet::new(), false);
    bench.bound(true).await;
    // Messages were lost: it may have gone.
    bench.removals.unbounded_send(None).unwrap();
    soon("look", async {
        while bench.notes.calls().len() < 2 {
            tokio::task::yield_now().await
        }
    })
    .await;
    assert_eq!(bench.notes.calls(), ["bind 192.0.2.1 if it is free", "bind 192.0.2.1"]);
}

#[tokio::test]
async fn what_the_next_holder_is_heard_to_have_is_left_to_it_while_it_was_offered() {
    let speak = |tenure| {
        let until = Until::At(now() + Duration::from_secs(60));
        facts(Mandate::Speak { until, term: Some(7), tenure, preference: Preference::default() })
    };
    let mut bench = bench(speak(Tenure::Settled), BTreeSet::new(), false);
    bench.announced(true).await;
    // A former holder, or a stranger: the address stays.
    bench.told.send_replace(Told { heard: [vip()].into(), ..Told::default() });
    bench.facts.send_replace(speak(Tenure::Ending));
    bench.bound(false).await;
    bench.announced(false).await;
    bench.told.send_replace(Told::default());
    // Nobody took it after all.
    bench.facts.send_replace(speak(Tenure::Settled));
    bench.announced(true).await;
    assert_eq!(bench.notes.calls(), ["bind 192.0.2.1", "unbind 192.0.2.1", "bind 192.0.2.1"]);
}

#[tokio::test]
async fn an_address_that_expires_while_another_process_holds_the_lease_is_reported_as_unbound() {
    let mut bench = bench(holder(Duration::from_secs(60)), BTreeSet::new(), false);
    bench.announced(true).await;
    bench.facts.send_replace(silent(Leftovers::Foreign));
    bench.announced(false).await;
    bench.removals.unbounded_send(Some(vip().address())).unwrap();
    bench.bound(false).await;
    assert_eq!(bench.notes.calls(), ["bind 192.0.2.1"]);
}

fn numbered(number: u32) -> Vip {
    Vip::new(std::net::Ipv4Addr::from_bits(0x0a00_0000 + number).into())
}

fn service(number: u32) -> Claim {
    Claim { owner: Owner::Service(ObjectName::new("default", "web")), ..Claim::new(numbered(number), Nodes::Fit) }
}

/// The facts of a leader in term 7.
fn leader(claims: Vec<Claim>) -> Facts {
    let until = Until::At(now() + Duration::from_secs(60));
    let preference = Preference::default();
    Facts { claims, ..facts(Mandate::Speak { until, term: Some(7), tenure: Tenure::Settled, preference }) }
}

impl Bench {
    async fn bound_count(&mut self, count: usize) {
        soon("addresses", self.state.wait_for(|state| state.bound.len() == count)).await.unwrap();
    }

    fn probed(&self) -> Vec<String> {
        self.notes.calls().into_iter().filter(|call| call.ends_with("if it is free")).collect()
    }
}

#[tokio::test]
async fn a_takeover_probes_no_batch_and_later_claims_are_probed_only_if_new() {
    let control_plane = |number| Claim::new(numbered(number), Nodes::Fit);
    let mut claims: Vec<Claim> = (0..1100).map(control_plane).chain((1100..2200).map(service)).collect();
    let mut bench = bench(leader(claims.clone()), BTreeSet::new(), false);
    bench.told.send_replace(Told { out: [(numbered(0), 7)].into(), ..Told::default() });
    bench.bound_count(2200).await;
    assert_eq!(bench.probed(), [""; 0]);

    claims.extend([control_plane(2560), service(2561), Claim { is_new: true, ..service(2562) }]);
    bench.facts.send_replace(leader(claims));
    bench.bound_count(2203).await;
    assert_eq!(bench.probed(), ["bind 10.0.10.0 if it is free", "bind 10.0.10.2 if it is free"]);
}

#[tokio::test]
async fn an_address_is_probed_again_for_a_later_service() {
    let mut bench = bench(leader(Vec::new()), BTreeSet::new(), false);
    for _ in 0..2 {
        bench.facts.send_replace(leader(vec![Claim { is_new: true, ..service(2562) }]));
        bench.bound_count(1).await;
        bench.facts.send_replace(leader(Vec::new()));
        bench.bound_count(0).await;
    }
    assert_eq!(bench.probed(), ["bind 10.0.10.2 if it is free"; 2]);
}

/// A control-plane VIP and `services` Services, whose lease lasts this long.
fn crowd(services: u32, lasting: Duration) -> Facts {
    let claims = [Claim::new(vip(), Nodes::Fit)].into_iter().chain((0..services).map(service)).collect();
    Facts { claims, ..holder(lasting) }
}

impl Bench {
    /// Waits for a call.
    async fn called(&self, call: &str) {
        soon(call, async {
            while !self.notes.calls().iter().any(|made| made == call) {
                tokio::task::yield_now().await;
            }
        })
        .await;
    }

    fn count(&self, prefix: &str) -> usize {
        self.notes.calls().iter().filter(|call| call.starts_with(prefix)).count()
    }
}

#[tokio::test]
async fn many_services_cost_one_renewal_and_the_control_plane_is_bound_first() {
    let mut bench = bench_with(crowd(1500, Duration::from_secs(60)), BTreeSet::new(), false, Sharing::Supported);
    bench.bound_count(1501).await;
    bench.facts.send_replace(crowd(1500, Duration::from_secs(120)));
    bench.called("renew 2").await;
    let mut calls = bench.notes.calls();
    // On a slow machine, rounding can make further renewals worthwhile.
    calls.retain(|call| call != "renew 1" && call != "renew 2");
    assert_eq!(calls, ["bind 192.0.2.1", "share 1000", "share 500"]);
}

#[tokio::test]
async fn crossing_the_threshold_moves_addresses_without_unbinding_them() {
    let minute = Duration::from_secs(60);
    let mut bench = bench_with(crowd(64, minute), BTreeSet::new(), false, Sharing::Supported);
    bench.bound_count(65).await;
    assert_eq!(bench.count("share"), 0);
    bench.facts.send_replace(crowd(65, minute));
    bench.bound_count(66).await;
    assert_eq!(bench.notes.shared.lock().unwrap().len(), 65);
    bench.notes.calls.lock().unwrap().clear();
    bench.facts.send_replace(crowd(64, minute));
    bench.called("bind 10.0.0.63").await;
    assert_eq!((bench.count("bind"), bench.count("unbind"), bench.count("unbind 10.0.0.64")), (64, 1, 1));
}

#[tokio::test]
async fn addresses_that_cannot_share_a_lifetime_are_renewed_separately() {
    let mut bench = bench_with(crowd(100, Duration::from_secs(60)), BTreeSet::new(), false, Sharing::Unsupported);
    bench.bound_count(101).await;
    bench.facts.send_replace(crowd(100, Duration::from_secs(120)));
    bench.called("renew 101").await;
    assert_eq!(bench.count("share"), 1);
}

#[tokio::test]
async fn shared_addresses_that_are_left_in_place_stay_until_their_lifetime_ends() {
    let first = crowd(100, Duration::from_secs(4));
    let end =
        first.mandates.values().find_map(|m| if let Mandate::Speak { until, .. } = m { until.end() } else { None });
    let mut bench = bench_with(first.clone(), BTreeSet::new(), false, Sharing::Supported);
    bench.bound_count(101).await;
    bench.facts.send_replace(Facts { claims: first.claims, ..silent(Leftovers::Foreign) });
    bench.bound_count(1).await;
    assert!(Some(now() + crate::base::time::LATE) >= end);
}

#[tokio::test]
async fn a_slow_job_does_not_delay_the_renewal_of_the_shared_lifetime() {
    let mut bench = bench_with(crowd(100, Duration::from_secs(60)), BTreeSet::new(), false, Sharing::Supported);
    bench.bound_count(101).await;
    bench.notes.answers.send_replace(false);
    bench.notes.calls.lock().unwrap().clear();
    bench.removals.unbounded_send(None).unwrap();
    bench.called("bind 192.0.2.1").await;
    bench.notes.calls.lock().unwrap().clear();
    bench.facts.send_replace(crowd(100, Duration::from_secs(120)));
    bench.called("renew 1").await;
}

#[tokio::test]
async fn an_unmarked_address_is_removed_if_its_service_is_deleted_before_the_check() {
    let mut first = holder(Duration::from_secs(60));
    first.claims.push(Claim { nodes: Nodes::All, ..service(1) });
    let bench = bench(first, BTreeSet::new(), false);
    bench.notes.answers.send_replace(false);
    bench.notes.left.lock().unwrap().push(Ok(true));
    bench.called("bind 192.0.2.1").await;
    bench.facts.send_replace(holder(Duration::from_secs(60)));
    bench.notes.answers.send_replace(true);
    bench.called("unbind 10.0.0.1").await;
}

#[tokio::test]
async fn the_renewal_of_a_lease_without_claims_is_not_passed_to_the_backends() {
    let mut bench = bench(holder(Duration::from_secs(60)), BTreeSet::new(), false);
    bench.announced(true).await;
    bench.facts.send_modify(|facts| facts.mandates.extend([(Nodes::All, Mandate::Silent(Leftovers::Remove))]));
    for _ in 0..10 {
        tokio::task::yield_now().await;
    }
    assert!(!bench.routes.has_changed().unwrap());
}
