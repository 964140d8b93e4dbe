use std::sync::{Arc, Mutex};

use super::*;
use crate::backend::Directive;
use vipcast_base::provider::{AssignmentProgress, ProviderAccess, ProviderStatus};
use vipcast_base::time::Until;
use vipcast_base::vip::Announcement;
use vipcast_runtime::captured_log::CapturedLog;
use vipcast_runtime::clock::sleep_until;

const DEADLINE: Duration = Duration::from_secs(10);
const OWN: &str = "own";

/// A provider API that records its requests.
#[derive(Clone, Default)]
struct FakeApi(Arc<Mutex<Provider>>);

#[derive(Default)]
struct Provider {
    /// Each assignment's number, and the device.
    assigned: BTreeMap<IpAddr, (u32, &'static str)>,
    last: u32,
    requests: Vec<String>,
    /// Calls that never end.
    hangs: bool,
    failure: Option<ApiFailure>,
    /// The address that it refuses to assign.
    refused: Option<IpAddr>,
    /// Whether it knows no address.
    is_empty: bool,
    /// If set, the address is removed from these directives while it is being assigned.
    removes: Option<publish::Sender<Directives>>,
}

impl FakeApi {
    fn with<T>(&self, work: impl FnOnce(&mut Provider) -> T) -> T {
        work(&mut self.0.lock().unwrap())
    }

    fn assign(&self, device: &'static str) {
        self.assign_to(vip().address(), device);
    }

    fn assign_to(&self, address: IpAddr, device: &'static str) {
        self.with(|provider| {
            provider.last += 1;
            provider.assigned.insert(address, (provider.last, device));
        });
    }

    /// The requests, except lookups.
    fn changes(&self) -> Vec<String> {
        self.with(|provider| provider.requests.iter().filter(|request| *request != "look").cloned().collect())
    }

    async fn request(&self, what: String) -> Result<(), ApiFailure> {
        let hangs = self.with(|provider| {
            provider.requests.push(what);
            provider.hangs
        });
        if hangs {
            return std::future::pending().await;
        }
        self.with(|provider| provider.failure.clone().map_or(Ok(()), Err))
    }
}

impl ElasticIpApi for FakeApi {
    async fn look_up(&mut self, addresses: &[IpAddr]) -> Result<Assignments, ApiFailure> {
        self.request("look".to_owned()).await?;
        if self.with(|provider| provider.is_empty) {
            return Ok(addresses.iter().map(|address| (*address, Err("unknown".to_owned()))).collect());
        }
        let assigned = |address| {
            self.with(|provider| match provider.assigned.get(address) {
                None => Assignee::Unassigned,
                Some((id, OWN)) => Assignee::ThisDevice { id: id.to_string() },
                Some((id, device)) => Assignee::OtherDevice { id: id.to_string(), device: (*device).to_owned() },
            })
        };
        Ok(addresses.iter().map(|address| (*address, Ok(assigned(address)))).collect())
    }

    async fn assign(&mut self, address: IpAddr) -> Result<(), ApiFailure> {
        self.request("attach".to_owned()).await?;
        if self.with(|provider| provider.refused == Some(address)) {
            let text = "assign: no".to_owned();
            let retry_delay = Duration::from_millis(50);
            return Err(ApiFailure { text: text.into(), retry_delay, is_delay_requested: false });
        }
        self.assign_to(address, OWN);
        if let Some(directives) = self.with(|provider| provider.removes.take()) {
            directives.update(|directives| directives.vips.retain(|vip, _| vip.address() != address));
        }
        Ok(())
    }

    async fn unassign(&mut self, id: &str) -> Result<(), ApiFailure> {
        self.request(format!("detach {id}")).await?;
        self.with(|provider| provider.assigned.retain(|_, (known, _)| known.to_string() != id));
        Ok(())
    }
}

struct Harness {
    api: FakeApi,
    backend: ElasticIpBackend,
    moves: publish::Receiver<ElasticIpStatuses>,
    provider: publish::Receiver<ProviderStatuses>,
}

fn vip() -> Vip {
    Vip::new([192, 0, 2, 1].into())
}

fn second() -> Vip {
    Vip::new([192, 0, 2, 2].into())
}

/// The directive of a leader whose ownership lasts this long.
fn holder(millis: u64) -> Option<Directive> {
    let until = Until::At(now() + Duration::from_millis(millis));
    Some(Directive::Announce(Announcement { term: Some(7), ..Announcement::new(until) }.into()))
}

fn directives(vips: impl IntoIterator<Item = (Vip, Directive)>) -> Directives {
    Directives { vips: vips.into_iter().collect(), ..Directives::default() }
}

impl Harness {
    /// `directive`: for the first address, or `None` to release it.
    fn start(directive: Option<Directive>, api: FakeApi) -> Self {
        let (sync, mut backend, moves) = ElasticIpSync::new(api.clone(), &[vip()]);
        backend.apply(&directives(directive.map(|directive| (vip(), directive))));
        let provider = sync.provider_statuses();
        tokio::spawn(sync.run());
        Self { api, backend, moves, provider }
    }

    fn directive(&mut self, directive: Option<Directive>) {
        self.backend.apply(&directives(directive.map(|directive| (vip(), directive))));
    }

    /// It holds the lease for both addresses.
    fn hold_both(&mut self) {
        let both = [vip(), second()].into_iter().zip([holder(60_000), holder(60_000)]);
        self.backend.apply(&directives(both.filter_map(|(vip, directive)| Some((vip, directive?)))));
    }

    async fn wait(&mut self, condition: impl Fn(&ElasticIpStatus) -> bool + Send) {
        let changed = self.moves.wait_for(|moves| moves.get(&vip()).is_some_and(&condition));
        tokio::time::timeout(DEADLINE, changed).await.unwrap().unwrap();
    }

    async fn wait_provider(&mut self, condition: impl Fn(&ProviderStatus) -> bool + Send) {
        let changed = self.provider.wait_for(|statuses| condition(&statuses.control_plane));
        tokio::time::timeout(DEADLINE, changed).await.unwrap().unwrap();
    }

    async fn wait_for_request(&self, what: &str) {
        let requests = async {
            while !self.api.with(|provider| provider.requests.iter().any(|request| request == what)) {
                sleep_until(now() + Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(DEADLINE, requests).await.unwrap();
    }
}

#[tokio::test]
async fn a_leader_binds_then_assigns_and_finally_releases() {
    let api = FakeApi::default();
    api.assign("other");
    let mut harness = Harness::start(Some(Directive::HandsOff), api.clone());
    // Until the address is bound, the API is only read.
    harness.wait_provider(|status| status.access == ProviderAccess::Available).await;
    harness.wait(|status| status.here == Some(false)).await;
    assert_eq!(api.changes(), Vec::<String>::new());
    harness.directive(holder(60_000));
    harness.wait(|status| status.here == Some(true)).await;
    assert_eq!(api.changes(), ["detach 1", "attach"]);
    assert_eq!(harness.backend.status().unwrap().advertised, [(vip(), 7)].into());
    harness.directive(None);
    harness.wait(|status| status.here == Some(false)).await;
    assert_eq!(api.changes(), ["detach 1", "attach", "detach 2"]);
}

#[tokio::test]
async fn a_release_leaves_another_devices_assignment() {
    let api = FakeApi::default();
    let mut harness = Harness::start(holder(60_000), api.clone());
    harness.wait(|status| status.here == Some(true)).await;
    api.assign("other");
    harness.directive(None);
    harness.wait(|status| status.here == Some(false)).await;
    assert_eq!(api.changes(), ["attach"]);
}

#[tokio::test]
async fn a_lost_address_is_reassigned_only_after_a_renewal() {
    let api = FakeApi::default();
    let mut harness = Harness::start(holder(60_000), api.clone());
    harness.wait(|status| status.here == Some(true)).await;
    api.assign("successor");
    harness.wait(|status| status.here == Some(false)).await;
    assert_eq!(api.changes(), ["attach"]);
    harness.directive(holder(61_000));
    harness.wait(|status| status.here == Some(true)).await;
    assert_eq!(api.changes(), ["attach", "detach 2", "attach"]);
}

#[tokio::test]
async fn expiry_cancels_a_request() {
    let api = FakeApi::default();
    let mut harness = Harness::start(Some(Directive::KeepLeftover), api.clone());
    harness.wait(|status| status.here == Some(false)).await;
    api.with(|provider| {
        provider.hangs = true;
        provider.requests.clear();
    });
    harness.directive(holder(1_000));
    harness.wait_for_request("look").await;
    sleep_until(now() + Duration::from_millis(1_100)).await;
    api.with(|provider| provider.hangs = false);
    // The hung request was cancelled, so new ones are sent.
    harness.directive(holder(60_000));
    harness.wait(|status| status.here == Some(true)).await;
    assert_eq!(api.changes(), ["attach"]);
}

#[tokio::test]
async fn a_failure_is_published_until_the_next_success() {
    let api = FakeApi::default();
    let retry_delay = Duration::from_millis(50);
    api.with(|provider| {
        provider.failure = Some(ApiFailure { text: "list: no".into(), retry_delay, is_delay_requested: true })
    });
    let mut harness = Harness::start(holder(60_000), api.clone());
    harness.wait(|status| status.failure == Some("list: no".into())).await;
    harness.wait_provider(|status| status.access == ProviderAccess::Unavailable("list: no".into())).await;
    api.with(|provider| provider.failure = None);
    harness.wait(|status| *status == ElasticIpStatus::assigned(Some(7))).await;
    assert_eq!(api.changes(), ["attach"]);
}

#[tokio::test]
async fn a_removed_vip_is_released_by_its_own_assignment_id() {
    let api = FakeApi::default();
    let mut harness = Harness::start(Some(Directive::KeepLeftover), api.clone());
    harness.wait(|status| status.here == Some(false)).await;
    api.with(|provider| provider.removes = Some(harness.backend.directives.clone()));
    harness.hold_both();
    harness.wait_for_request("detach 1").await;
    let is_moved = |moves: &ElasticIpStatuses| moves.get(&second()).is_some_and(|status| status.here == Some(true));
    tokio::time::timeout(DEADLINE, harness.moves.wait_for(is_moved)).await.unwrap().unwrap();
    harness.wait(|status| status.here == Some(false)).await;
    assert_eq!(api.with(|provider| provider.assigned.keys().copied().collect::<Vec<_>>()), [second().address()]);
}

#[tokio::test]
async fn a_failure_of_one_address_does_not_affect_the_others() {
    let api = FakeApi::default();
    api.with(|provider| provider.refused = Some(vip().address()));
    let mut harness = Harness::start(Some(Directive::KeepLeftover), api.clone());
    harness.hold_both();
    harness.wait(|status| status.failure == Some("assign: no".into())).await;
    let is_moved = |moves: &ElasticIpStatuses| moves.get(&second()).is_some_and(|status| status.here == Some(true));
    tokio::time::timeout(DEADLINE, harness.moves.wait_for(is_moved)).await.unwrap().unwrap();
    harness.wait_provider(|status| status.assignments == AssignmentProgress::AllRefused("assign: no".into())).await;
    // The failed address is retried.
    api.with(|provider| provider.refused = None);
    harness.wait(|status| status.here == Some(true) && status.failure.is_none()).await;
    harness.wait_provider(|status| status.assignments == AssignmentProgress::Complete).await;
}

#[tokio::test]
async fn a_leader_releases_its_own_assignment_even_if_no_successor_is_known() {
    let api = FakeApi::default();
    let mut harness = Harness::start(holder(60_000), api.clone());
    harness.wait(|status| status.here == Some(true)).await;
    harness.directive(Some(Directive::KeepLeftover));
    harness.wait(|status| status.here == Some(false)).await;
    assert_eq!(api.changes(), ["attach", "detach 1"]);
}

#[tokio::test]
async fn a_new_leader_shortens_the_backoff_but_not_a_delay_that_the_provider_requests() {
    const HOUR: Duration = Duration::from_secs(3600);
    for is_delay_requested in [false, true] {
        let api = FakeApi::default();
        let failure = ApiFailure { text: "list: no".into(), retry_delay: HOUR, is_delay_requested };
        api.with(|provider| provider.failure = Some(failure));
        let (mut sync, mut backend, _) = ElasticIpSync::new(api.clone(), &[vip()]);
        let started_at = now();
        assert!(sync.step().await >= started_at + HOUR);

        backend.apply(&directives(holder(7_200_000).map(|directive| (vip(), directive))));
        let next_round = sync.step().await;
        assert_eq!(next_round <= now() + MAX_LEADER_DELAY, !is_delay_requested);
        assert_eq!(api.with(|provider| provider.requests.len()), if is_delay_requested { 1 } else { 2 });
    }
}

#[tokio::test]
async fn an_address_that_the_provider_does_not_know_makes_the_node_unable_to_serve() {
    let api = FakeApi::default();
    api.with(|provider| provider.is_empty = true);
    let mut harness = Harness::start(Some(Directive::KeepLeftover), api);
    let text = "find the Elastic IP 192.0.2.1: unknown";
    harness.wait(|status| status.failure == Some(text.into())).await;
    harness.wait_provider(|status| status.access == ProviderAccess::Unavailable(text.into())).await;
}

#[tokio::test]
async fn an_assignment_is_verified_soon_and_then_ever_less_often_and_a_refusal_is_retried_in_time() {
    let api = FakeApi::default();
    let (mut sync, mut backend, _) = ElasticIpSync::new(api.clone(), &[vip()]);
    // A follower polls rarely.
    backend.apply(&directives([(vip(), Directive::KeepLeftover)]));
    sync.step().await;
    backend.apply(&directives(holder(7_200_000).map(|directive| (vip(), directive))));
    assert!(sync.step().await <= now() + MIN_VERIFY_INTERVAL);
    for seconds in [4, 8] {
        assert_eq!(sync.run_round(sync.last_desired.clone()).await, Duration::from_secs(seconds));
    }

    api.with(|provider| provider.refused = Some(second().address()));
    sync.set_status(second(), ElasticIpStatus { here: Some(false), ..ElasticIpStatus::default() });
    backend.apply(&directives(holder(7_200_000).map(|directive| (second(), directive))));
    assert!(sync.step().await <= now() + Duration::from_millis(50));
    // A request that has failed may still take effect.
    assert_eq!(sync.state.get()[&second()].here, None);
}

#[tokio::test]
async fn a_handover_cancels_a_request_long_before_the_lease_ends() {
    let api = FakeApi::default();
    api.with(|provider| provider.hangs = true);
    let mut harness = Harness::start(holder(3_600_000), api.clone());
    harness.wait_for_request("look").await;
    vipcast_host::namespace::expect_idle().await;
    api.with(|provider| provider.hangs = false);
    harness.directive(None);
    harness.wait(|status| status.here == Some(false)).await;
    assert_eq!(api.changes(), [""; 0]);
}

#[tokio::test]
async fn a_renewal_causes_no_request_and_a_lost_address_is_checked_again_soon() {
    let api = FakeApi::default();
    api.assign("other");
    let log = CapturedLog::start();
    let (mut sync, mut backend, _) = ElasticIpSync::new(api.clone(), &[vip()]);
    backend.apply(&directives(holder(7_200_000).map(|directive| (vip(), directive))));
    sync.step().await;
    assert_eq!(log.values("elastic_ip_assigned", "from"), ["other"]);
    assert_eq!(log.count("elastic_ip_released"), 0);

    sync.check_at = now() + DEADLINE * 100;
    api.with(|provider| provider.requests.clear());
    backend.apply(&directives(holder(7_300_000).map(|directive| (vip(), directive))));
    sync.step().await;
    assert_eq!(api.with(|provider| provider.requests.len()), 0);

    api.assign("successor");
    assert_eq!(sync.run_round(sync.last_desired.clone()).await, RECHECK_DELAY);
    assert_eq!(backend.status().unwrap().advertised.len(), 0);
}

#[tokio::test]
async fn a_failure_is_logged_once_and_again_after_a_recovery() {
    let log = CapturedLog::start();
    let api = FakeApi::default();
    let (mut sync, _backend, _) = ElasticIpSync::new(api.clone(), &[vip()]);
    for is_empty in [true, true, false, true] {
        api.with(|provider| provider.is_empty = is_empty);
        let desired = sync.read_desired();
        sync.run_round(desired).await;
    }
    assert_eq!(log.count("elastic_ip_failed"), 2);
}

#[test]
fn an_assignment_is_confirmed_only_for_the_term_in_which_it_was_seen() {
    let mut status = ElasticIpStatus::assigned(Some(7));
    assert_eq!([7, 8].map(|term| status.is_here_in(term)), [true, false]);
    status.forget_assignment();
    assert!(!status.is_here_in(7));
}

#[tokio::test]
async fn only_an_assignment_that_this_process_still_has_is_released_without_a_successor() {
    for is_lost in [false, true] {
        let api = FakeApi::default();
        let (mut sync, mut backend, _) = ElasticIpSync::new(api.clone(), &[vip()]);
        backend.apply(&directives(holder(7_200_000).map(|directive| (vip(), directive))));
        sync.step().await;
        sync.run_round(sync.last_desired.clone()).await;
        backend.apply(&directives([(vip(), Directive::KeepLeftover)]));
        if is_lost {
            api.assign("successor");
            sync.step().await;
            // Another process on this device has the address now.
            api.assign(OWN);
        }
        let desired = sync.read_desired();
        sync.run_round(desired).await;
        assert_eq!(api.changes().len(), if is_lost { 1 } else { 2 }, "{:?}", api.changes());
    }
}
