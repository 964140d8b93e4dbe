//! What a write changes in its Service, against an API server in memory.

use tokio::sync::mpsc;

use super::*;
use crate::ipam::tests::{Api, Request, Response, config_map};
use crate::reconcile::tests::name;
use vipcast_base::annotations::ADDRESSES;
use vipcast_base::time::Until;
use vipcast_base::vip::{Facts, Grant, Preference, Tenure};
use vipcast_host::namespace::until;
use vipcast_runtime::publish;

const ADDRESS: &str = "10.0.0.1";
const FOREIGN: &str = "backup.test/protection";

type Edit = fn(&mut Value);

/// An API with the Service `web`, and the update that makes n1 the owner of its address.
fn prepare(edit: Edit) -> (Api, ServiceUpdate) {
    let api = Api::new();
    api.create("web", 1, &json!({ADDRESSES: ADDRESS}));
    api.edit("web", edit);
    let verdict = api.desired(&config_map()).verdicts[&name("web")].clone();
    let ingress = Some(vec![ADDRESS.parse().unwrap()]);
    (api, ServiceUpdate { verdict, host: Some("n1".to_owned()), ingress, marks: BTreeSet::new() })
}

async fn write(api: &Api, update: ServiceUpdate) -> Result<(), CallError> {
    perform_write(api.endpoints().background_route("test"), update).await.result
}

fn delete(web: &mut Value) {
    web["metadata"]["deletionTimestamp"] = json!("2026-01-02T00:00:00Z");
    web["metadata"]["finalizers"] = json!([FOREIGN, CLEANUP, "foregroundDeletion"]);
}

#[tokio::test]
async fn a_deleted_service_loses_only_the_finalizer_of_the_cloud_provider() {
    let (api, update) = prepare(delete);
    write(&api, update).await.unwrap();
    assert_eq!(api.service("web")["metadata"]["finalizers"], json!([FOREIGN, "foregroundDeletion"]));
}

#[tokio::test]
async fn a_write_keeps_what_belongs_to_others_and_is_not_repeated() {
    let (api, update) = prepare(|web| {
        web["metadata"]["finalizers"] = json!([FOREIGN, CLEANUP]);
        web["spec"]["futureField"] = json!(1);
    });
    let mut expected = api.service("web");
    write(&api, update.clone()).await.unwrap();
    let web = api.service("web");
    expected["metadata"]["annotations"][VIP_HOST] = json!("n1");
    expected["metadata"]["resourceVersion"] = web["metadata"]["resourceVersion"].clone();
    assert_eq!((&web["metadata"], &web["spec"]), (&expected["metadata"], &expected["spec"]));
    assert_eq!(web["status"]["loadBalancer"]["ingress"][0]["ip"], ADDRESS);

    api.set_faults(
        |request, _| if request == Request::Read("web") { Response::Normal } else { Response::Failure(400) },
    );
    assert_eq!(write(&api, update).await, Ok(()));
}

#[tokio::test]
async fn no_kind_of_write_overwrites_a_concurrent_edit() {
    // The first write is for the annotation, for the status, and for the finalizer.
    let states: [Edit; 3] = [|_| (), |web| web["metadata"]["annotations"][VIP_HOST] = json!("n1"), delete];
    for (case, state) in states.into_iter().enumerate() {
        let (api, update) = prepare(state);
        api.edit_before_writes(|web| web["metadata"]["labels"] = json!({"edited": "true"}));
        assert_eq!(write(&api, update).await, Err(CallError::Rejected(Rejection::Conflict)), "case {case}");
        assert_eq!(api.service("web")["metadata"]["labels"]["edited"], "true", "case {case}");
    }
}

#[tokio::test]
async fn a_later_service_of_the_same_name_is_left_alone() {
    for state in [|_: &mut Value| (), delete] {
        let (api, update) = prepare(state);
        api.edit("web", |web| web["metadata"]["uid"] = json!("another"));
        let before = api.service("web");
        assert_eq!((write(&api, update).await, api.service("web")), (Ok(()), before));
    }
}

#[tokio::test]
async fn the_status_is_written_even_if_the_annotation_is_forbidden() {
    let (api, update) = prepare(|_| ());
    let mut denials = 0..1;
    api.set_faults(move |request, _| match request {
        Request::Write(_) if denials.next().is_some() => Response::Failure(403),
        Request::List | Request::Read(_) | Request::Write(_) => Response::Normal,
    });
    assert!(matches!(write(&api, update).await, Err(CallError::Forbidden(_))));
    assert_eq!(api.service("web")["status"]["loadBalancer"]["ingress"][0]["ip"], ADDRESS);
}

#[tokio::test]
async fn without_a_known_owner_the_annotation_stays_only_with_its_address() {
    let states: [(Edit, Value); 2] = [
        (|web| web["status"] = json!({"loadBalancer": {"ingress": [{"ip": ADDRESS}]}}), json!("n2")),
        (|_| (), Value::Null),
    ];
    for (state, owner) in states {
        let (api, update) = prepare(state);
        api.edit("web", |web| web["metadata"]["annotations"][VIP_HOST] = json!("n2"));
        write(&api, ServiceUpdate { host: None, ..update }).await.unwrap();
        assert_eq!(api.service("web")["metadata"]["annotations"][VIP_HOST], owner);
    }
}

#[tokio::test]
async fn the_task_repeats_a_failed_write_and_records_one_event_for_a_series() {
    let (api, update) = prepare(|_| ());
    let mut failures = 0..2;
    api.set_faults(move |request, _| match request {
        Request::Write(_) if failures.next().is_some() => Response::Failure(500),
        Request::List | Request::Read(_) | Request::Write(_) => Response::Normal,
    });
    let grant = Grant::Advertise {
        until: Until::Forever,
        term: None,
        tenure: Tenure::Settled,
        preference: Preference::default(),
    };
    let (notices_tx, mut notices) = mpsc::channel(10);
    let writer = ServiceWriter {
        api: api.endpoints(),
        node: "n1".to_owned(),
        desired: publish::constant(api.desired(&config_map())),
        facts: publish::constant(Facts { grants: [(update.verdict.nodes.clone(), grant)].into(), ..Facts::default() }),
        notices: notices_tx,
    };
    tokio::spawn(writer.write_statuses(Reporting::default()));

    until("the status", || api.service("web")["status"]["loadBalancer"]["ingress"][0]["ip"] == ADDRESS).await;
    let reasons = Vec::from_iter(std::iter::from_fn(|| notices.try_recv().ok()).map(|notice| notice.reason));
    assert_eq!(reasons, ["WriteFailed"]);
}

#[test]
fn a_write_that_was_not_sent_is_no_failure_of_its_service() {
    let (_, update) = prepare(|_| ());
    assert!(update.verdict.write_failure("status", &CallError::not_sent("queued")).is_none());
    assert!(update.verdict.write_failure("status", &CallError::timeout(REQUEST_TIMEOUT)).is_some());
}
