//! Sends placement's requests to an in-memory API server.

use serde_json::{Value, json};

use super::*;
use crate::election::store::kubernetes::KubernetesStore;
use vipcast_host::namespace::{TIMEOUT, expect};
use vipcast_integrations::kube::Endpoints;
use vipcast_integrations::kube::mock::{Etcd, ServerMode};
use vipcast_ownership_core::placement::plan::Plan;
use vipcast_ownership_core::placement::storage::ShardWrite;
use vipcast_settings::testing::config;

const MEMBER: &str = "lock-member.n1";
const HEAD: &str = "lock-placement.plan";

fn records() -> Records {
    Records { namespace: "kube-system".to_owned(), name_prefix: "lock".to_owned(), timeout: TIMEOUT }
}

fn report(state: MemberState, impairments: &[Impairment]) -> Box<Report> {
    let fields =
        json!({"node": "n1", "instance": "n1/a", "epoch": 1, "state": state, "durationSeconds": 5, "profile": {}});
    let mut report: Box<Report> = serde_json::from_value(fields).unwrap();
    report.profile.impairments = impairments.iter().copied().collect();
    report
}

/// The keys of the labels without vipcast's prefix.
fn labels(lease: &Value) -> String {
    let keys = lease["metadata"]["labels"].as_object().unwrap().keys();
    Vec::from_iter(keys.map(|key| key.trim_start_matches("vipcast.io/"))).join(" ")
}

/// The session of the node `n1`.
struct Session {
    etcd: Etcd,
    endpoints: Endpoints,
    store: Box<dyn LeaseStore>,
    own_lease: Option<Lease>,
}

impl Session {
    async fn start() -> Self {
        let etcd = Etcd::empty();
        let endpoints = Endpoints::fixed(vec![etcd.serve(publish::constant(ServerMode::Serves)).await]);
        let store = KubernetesStore::background_session(endpoints.clone(), "test");
        Self { etcd, endpoints, store, own_lease: None }
    }

    async fn send(&mut self, request: Request) -> Response {
        records().send(self.store.as_mut(), &mut self.own_lease, "n1", false, request).await
    }

    /// Writes an active report.
    async fn renew(&mut self, version: Option<Version>) -> Version {
        match self.send(Request::Write { version, report: report(MemberState::Active, &[]) }).await {
            Response::Wrote(version) => version,
            other => panic!("{other:?}"),
        }
    }

    async fn execute(&mut self, command: Command) -> Result<(), RequestFailure> {
        records().execute(self.store.as_mut(), command).await
    }

    /// Creates the head of an empty plan, and the shards in these slots.
    async fn create_plan(&mut self, slots: &[usize]) -> Result<(), RequestFailure> {
        let shards = slots.iter().map(|&slot| ShardWrite { slot, version: None, text: "{}".to_owned() }).collect();
        let write = PlanWrite { plan: Plan::default(), shards, head: Head::whole(Plan::default()), version: None };
        self.execute(Command::Plan(Box::new(write))).await
    }

    async fn stored(&self, name: &str) -> Value {
        expect(name, self.etcd.until(name, |_| true)).await
    }
}

#[tokio::test]
async fn a_member_reads_what_it_wrote_and_keeps_the_labels_of_others() {
    let mut session = Session::start().await;
    assert_eq!(session.send(Request::Read).await, Response::Read(None));
    let outdated = session.renew(None).await;
    let mut edited = session.stored(MEMBER).await;
    edited["metadata"]["labels"]["team"] = json!("net");
    session.etcd.put(edited);

    let active = report(MemberState::Active, &[]);
    let write = Request::Write { version: Some(outdated), report: active.clone() };
    assert_eq!(session.send(write).await, Response::Failed(RequestFailure::Conflict));
    let Response::Read(Some(own)) = session.send(Request::Read).await else { panic!("no Lease") };
    assert_eq!((own.report, own.renewed.is_some()), (Some(active), true));

    let renewed = session.renew(Some(own.version)).await;
    session.renew(Some(renewed)).await;
    assert_eq!(labels(&session.stored(MEMBER).await), "team healthy placement proxied unimpaired");
}

#[tokio::test]
async fn a_member_that_has_renewed_since_it_expired_is_not_revoked() {
    let mut session = Session::start().await;
    let revoke = |version| Command::Revoke { version, report: report(MemberState::Revoked, &[]) };
    assert_eq!(session.execute(revoke(Version("1".to_owned()))).await, Err(RequestFailure::Conflict));

    let expired = session.renew(None).await;
    let renewed = session.renew(Some(expired.clone())).await;
    assert_eq!(session.execute(revoke(expired)).await, Err(RequestFailure::Conflict));
    assert_eq!(session.execute(revoke(renewed)).await, Ok(()));
    assert_eq!(labels(&session.stored(MEMBER).await), "placement");
    let members = records().list_members(session.endpoints.list().remove(0).client).await.unwrap();
    assert_eq!(Vec::from_iter(members.iter().map(|member| member.report.value.state)), [MemberState::Revoked]);
}

#[tokio::test]
async fn the_head_is_written_only_after_its_shards_and_a_conflict_restores_lost_labels() {
    let mut session = Session::start().await;
    let unlabeled = "lock-placement.shard-1";
    session.etcd.put(json!({"metadata": {"name": unlabeled, "namespace": "kube-system"}}));
    assert_eq!(session.create_plan(&[0, 1]).await, Err(RequestFailure::Conflict));
    assert_eq!(session.store.get(records().plan(), TIMEOUT).await, Ok(None));
    assert_eq!(labels(&session.stored(unlabeled).await), "broadcast placement");

    assert_eq!(session.create_plan(&[2]).await, Ok(()));
    assert_eq!(labels(&session.stored(HEAD).await), "broadcast placement");
}

#[tokio::test]
async fn a_watch_shows_the_writes_and_deletions_of_members_and_of_the_plan() {
    let mut session = Session::start().await;
    let mut events = records().watch(session.store.session("watch"), WatchScope::All, publish::constant(TIMEOUT));
    let mut next = async || expect("an event", events.next()).await.unwrap();
    assert!(matches!(next().await, WatchEvent::List { scope: WatchScope::All, plan: None, .. }));

    session.renew(None).await;
    assert!(matches!(next().await, WatchEvent::Member(member) if member.report.value.node == "n1"));
    // A copy under another name does not speak for the node.
    let mut copy = session.stored(MEMBER).await;
    copy["metadata"]["name"] = json!("backup");
    session.etcd.put(copy);
    session.create_plan(&[]).await.unwrap();
    assert!(matches!(next().await, WatchEvent::Plan(Some(Stored { value: Some(_), .. }))));

    session.etcd.delete_named(MEMBER);
    assert!(matches!(next().await, WatchEvent::MemberGone(node) if &*node == "n1"));
    session.etcd.delete_named(HEAD);
    assert!(matches!(next().await, WatchEvent::Plan(None)));
}

#[test]
fn an_impaired_member_leaves_the_watches_that_it_cannot_serve() {
    for (impairments, has_only_agent, expected) in [
        (&[][..], false, "healthy placement proxied unimpaired"),
        (&[Impairment::NoProxy], false, "healthy placement"),
        (&[Impairment::NoProxy], true, "healthy placement proxied"),
        (&[Impairment::NoProxy, Impairment::Drained], true, "placement"),
    ] {
        let mut report = report(MemberState::Active, impairments);
        report.profile.has_only_agent = has_only_agent;
        let lease = records().member_lease(Lease::default(), None, &report, false);
        assert_eq!(labels(&json!(lease)), expected, "{impairments:?} {has_only_agent}");
    }
}

#[test]
fn deployments_for_another_class_or_namespace_have_their_own_plan() {
    let plan = |variables: &[(&str, &str)]| {
        let services = config(&[("services", "true"), ("servicesElection", "true")], variables).services.unwrap();
        Records::new(services.lease.as_ref().unwrap(), &services).plan().parts().1.to_owned()
    };
    assert_eq!(plan(&[]), "plndr-svcs-lock-placement.plan");
    assert_eq!(plan(&[("svc_namespace", "shop")]), "plndr-svcs-lock-7c36962f-placement.plan");
    assert_eq!(plan(&[("lb_class_name", "example.com/other")]), "plndr-svcs-lock-2e46e889-placement.plan");
}

#[test]
fn a_denial_an_outage_and_a_write_of_unknown_outcome_are_told_apart() {
    let errors =
        [CallError::forbidden("no"), CallError::unavailable("down"), CallError::Rejected(Rejection::OutcomeUnknown)];
    let expected =
        [RequestFailure::Denied("no".to_owned()), RequestFailure::Unavailable("down".into()), RequestFailure::Conflict];
    assert_eq!(errors.map(classify_error), expected);
}
