//! Tests against in-memory API servers.

use std::sync::{Arc, Mutex};

use k8s_openapi::api::coordination::v1::Lease;
use serde_json::{Value, json};

use super::*;
use crate::kube::follow::stream::STABLE_AFTER;
use crate::kube::mock::{Etcd, ServerMode};
use crate::kube::scripted::{ScriptedApi, failure, unchanging};
use crate::kube::{Endpoint, Endpoints};
use vipcast_host::namespace::expect;
use vipcast_runtime::publish;

/// In place of the 90 s of Services.
const WATCH_IDLE_TIMEOUT: Duration = Duration::from_millis(50);
const LIMIT: Duration = Duration::from_secs(3);

/// What is listed next.
async fn listed(follow: &mut Watcher<Lease>) -> (String, Vec<Lease>) {
    match follow.next(WATCH_IDLE_TIMEOUT).await {
        WatchUpdate::Listed { version, items } => (version, items),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_watch_that_stays_idle_relists_and_an_unavailable_api_yields_nothing() {
    let etcd = Etcd::empty();
    etcd.put(json!({
        "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
        "metadata": { "name": "one", "namespace": "kube-system" },
    }));
    let (mode, server) = publish::channel(ServerMode::Serves);
    let route =
        Endpoints::fixed(vec![etcd.serve(server).await]).route_in_class("test", crate::kube::policy::Class::Lease);
    let scope = WatchScope { namespace: "kube-system".to_owned(), select: Selector::All };
    let mut follow = Watcher::<Lease>::new(route, scope, LIMIT);
    let all = listed(&mut follow).await;
    assert_eq!(all.1.len(), 1);
    assert_eq!(listed(&mut follow).await, all);
    mode.send(ServerMode::Unavailable);
    let expected_requests = etcd.requests().len() + 3;
    let refused = async {
        while etcd.requests().len() < expected_requests {
            tokio::time::sleep(WATCH_IDLE_TIMEOUT).await;
        }
    };
    tokio::select! {
        seen = follow.next(WATCH_IDLE_TIMEOUT) => panic!("{seen:?}"),
        () = refused => {}
    }
    mode.send(ServerMode::Serves);
    assert_eq!(listed(&mut follow).await, all);
}

type Requests = Arc<Mutex<Vec<String>>>;

/// A watch on a server that replies as `respond` says for the request number and URI. Lists take `delay`.
fn scripted(delay: Duration, respond: fn(usize, &str) -> (u16, Value)) -> (Watcher<Lease>, Requests) {
    let requests = Requests::default();
    let log = requests.clone();
    let service = tower::service_fn(move |request: http::Request<kube::client::Body>| {
        let uri = request.uri().to_string();
        let mut log = log.lock().unwrap();
        let (code, body) = respond(log.len(), &uri);
        log.push(uri.rsplit(['/', '?']).next().unwrap().trim_start_matches('&').to_owned());
        async move {
            if uri.contains("limit=") {
                tokio::time::sleep(delay).await;
            }
            http::Response::builder().status(code).body(kube::client::Body::from(format!("{body}\n").into_bytes()))
        }
    });
    let endpoint =
        Endpoint { name: "scripted".to_owned(), client: Client::new(service, "default"), is_on_other_node: false };
    let scope = WatchScope { namespace: String::new(), select: Selector::All };
    (
        Watcher::new(
            Endpoints::fixed(vec![endpoint]).route_in_class("test", crate::kube::policy::Class::Lease),
            scope,
            LIMIT,
        ),
        requests,
    )
}

fn page(name: &str, next: &str) -> (u16, Value) {
    (200, json!({"metadata": {"resourceVersion": "7", "continue": next}, "items": [{"metadata": {"name": name}}]}))
}

#[tokio::test]
async fn a_list_is_paged_and_restarts_when_its_token_expires() {
    let (mut follow, requests) = scripted(Duration::ZERO, |number, _| match number {
        0 => page("stale", "old"),
        1 => failure(410),
        2 => page("a", "new"),
        _ => page("b", ""),
    });
    let names: Vec<_> = listed(&mut follow).await.1.into_iter().filter_map(|lease| lease.metadata.name).collect();
    assert_eq!(names, ["a", "b"]);
    assert_eq!(
        *requests.lock().unwrap(),
        ["limit=500", "limit=500&continue=old", "limit=500", "limit=500&continue=new"]
    );
}

#[tokio::test]
async fn a_page_is_converted_before_the_next_is_requested() {
    let (watcher, requests) = scripted(Duration::ZERO, |number, _| match number {
        0 => page("a", "next"),
        1 => page("b", ""),
        _ => (200, json!({"type": "ADDED", "object": {"metadata": {"name": "c"}}})),
    });
    let convert =
        move |lease: Lease| format!("{} after {}", lease.metadata.name.unwrap(), requests.lock().unwrap().len());
    let mut updates = watcher.into_converted(None, convert);
    let Some(Ok(WatchUpdate::Listed { items, .. })) = updates.next().await else { panic!("no list") };
    assert_eq!(items, ["a after 1", "b after 2"]);
    assert_eq!(updates.next().await.unwrap().unwrap().only().unwrap(), "c after 3");
}

#[tokio::test]
async fn a_list_slower_than_the_timeout_succeeds_on_the_first_attempt() {
    let (follow, _) = scripted(LIMIT * 5 / 2, |_, _| page("a", ""));
    let update = follow.into_updates(None).next().await.unwrap();
    assert_eq!(update.unwrap().only().unwrap().metadata.name.as_deref(), Some("a"));
}

#[tokio::test]
async fn a_denied_list_counts_only_from_a_ready_server() {
    let outcome = async |respond: fn(usize, &str) -> (u16, Value)| {
        let result = scripted(Duration::ZERO, respond).0.try_next(WATCH_IDLE_TIMEOUT, identity).await;
        result.map(drop).map_err(|error| matches!(error, ListError::Denied(_)))
    };
    assert_eq!(outcome(|_, uri| failure(if uri == "/readyz" { 200 } else { 403 })).await, Err(true));
    assert_eq!(outcome(|_, uri| failure(if uri == "/readyz" { 200 } else { 404 })).await, Err(true));
    assert_eq!(outcome(|_, uri| failure(if uri == "/readyz" { 500 } else { 404 })).await, Err(false));
}

#[tokio::test]
async fn retry_after_in_a_watch_error_is_honoured_even_if_the_wait_is_cancelled() {
    let (mut follow, requests) = scripted(Duration::ZERO, |_, uri| match uri.contains("watch=true") {
        true => (200, json!({"type": "ERROR", "object": {"code": 429, "details": {"retryAfterSeconds": 60}}})),
        false => page("a", ""),
    });
    listed(&mut follow).await;
    for _ in 0..2 {
        assert!(tokio::time::timeout(STABLE_AFTER, follow.next(LIMIT)).await.is_err());
    }
    assert_eq!(requests.lock().unwrap().len(), 2);
}

fn list_at(version: u64) -> (u16, Value) {
    (200, json!({"metadata": {"resourceVersion": version.to_string()}, "items": []}))
}

/// Each request as `list`, `cache`, `trial` or `watch`.
fn kinds(requests: &Requests) -> Vec<&'static str> {
    requests.lock().unwrap().iter().map(|query| kind(query)).collect()
}

fn kind(query: &str) -> &'static str {
    match query {
        _ if query.contains("timeoutSeconds=1&") => "trial",
        _ if query.contains("watch=true") => "watch",
        _ if query.contains("resourceVersion=0") => "cache",
        _ if query.ends_with("limit=1") => "check",
        _ => "list",
    }
}

fn event_at(version: u64) -> (u16, Value) {
    let object = json!({"metadata": {"name": "a", "resourceVersion": version.to_string()}});
    (200, json!({"type": "ADDED", "object": object}))
}

#[tokio::test]
async fn after_a_restore_lists_replace_the_watch_until_etcd_has_caught_up_with_the_cache() {
    let (mut follow, requests) = scripted(Duration::ZERO, |number, uri| match (number, kind(uri)) {
        (0, _) => list_at(50),
        // Restored. The next watch would replay an event that the restore undid.
        (2, _) => list_at(10),
        (1, _) | (_, "trial") => event_at(60),
        (4, _) => list_at(11),
        (_, "cache") => list_at(60),
        (_, "list") => list_at(61),
        _ => event_at(62),
    });
    let mut versions = Vec::new();
    while versions.last().is_none_or(|last| last != "event 62") && versions.len() < 20 {
        versions.push(match follow.next(LIMIT).await {
            WatchUpdate::Listed { version, .. } => format!("list {version}"),
            event => format!("event {}", event.only().unwrap().metadata.resource_version.unwrap()),
        });
    }
    // The lists repeat until the report of the stale cache has expired.
    let repeats = versions.iter().filter(|version| *version == "list 61").count();
    versions.dedup();
    assert_eq!(versions, ["list 50", "event 60", "list 11", "list 61", "event 62"]);
    let polls = "trial cache list ".repeat(repeats);
    assert_eq!(kinds(&requests).join(" "), format!("list watch check cache list {polls}watch"));
}

/// The requests up to the third update.
async fn requests_of(select: Selector, respond: fn(usize, &str) -> (u16, Value)) -> String {
    let (mut watcher, requests) = scripted(Duration::ZERO, respond);
    watcher.scope.select = select;
    for _ in 0..3 {
        watcher.next(LIMIT).await;
    }
    kinds(&requests).join(" ")
}

#[tokio::test]
async fn a_broken_watch_resumes_from_its_last_event() {
    let respond = |_, uri: &str| match kind(uri) {
        "list" => list_at(10),
        "check" => list_at(20),
        _ if uri.contains("resourceVersion=10") => event_at(11),
        _ if uri.contains("resourceVersion=11") => event_at(12),
        _ => failure(400),
    };
    assert_eq!(requests_of(Selector::All, respond).await, "list watch check watch");
    assert_eq!(requests_of(Selector::Named("a".to_owned()), respond).await, "list watch list");
}

#[tokio::test]
async fn a_list_follows_an_expired_version_an_outage_and_a_resumption_without_progress() {
    let expired = requests_of(Selector::All, |_, uri| replaying(uri, watch_error(410))).await;
    assert_eq!(expired, "list watch list watch list");
    let outage = |_, uri: &str| if kind(uri) == "check" { failure(503) } else { replaying(uri, event_at(10)) };
    assert_eq!(requests_of(Selector::All, outage).await, "list watch check list");
    let failing = requests_of(Selector::All, |_, uri| replaying(uri, watch_error(500))).await;
    assert_eq!(failing, "list watch check watch list watch check watch list");
}

/// A server whose etcd and cache are at revision 10, and whose watches return `event`.
fn replaying(uri: &str, event: (u16, Value)) -> (u16, Value) {
    if uri.contains("watch=true") { event } else { list_at(10) }
}

fn watch_error(code: u16) -> (u16, Value) {
    (200, json!({"type": "ERROR", "object": {"code": code}}))
}

/// What a watcher that starts just after a restore knows after two updates, which must both be lists.
async fn cache_after_trial(respond: fn(usize, &str) -> (u16, Value)) -> Cache {
    let (earlier, _) = scripted(Duration::ZERO, respond);
    earlier.route.report_restore();
    let mut watcher = Watcher::new(earlier.route, earlier.scope, LIMIT);
    listed(&mut watcher).await;
    listed(&mut watcher).await;
    watcher.cache
}

#[tokio::test]
async fn undone_changes_reveal_a_stale_cache_although_its_version_went_back_too() {
    assert_eq!(cache_after_trial(|_, uri| replaying(uri, event_at(10))).await, Cache::Trusted);
    assert_eq!(cache_after_trial(|_, uri| replaying(uri, event_at(60))).await, Cache::Ahead);

    let deletion = |_, uri: &str| {
        let object = json!({"metadata": {"name": "a", "resourceVersion": "11"}});
        replaying(uri, (200, json!({"type": "DELETED", "object": object})))
    };
    assert_eq!(cache_after_trial(deletion).await, Cache::Ahead);
}

#[tokio::test]
async fn a_cache_that_starts_after_the_list_is_stale_and_another_error_proves_nothing() {
    assert_eq!(cache_after_trial(|_, uri| replaying(uri, watch_error(410))).await, Cache::Ahead);
    assert_eq!(cache_after_trial(|_, uri| replaying(uri, watch_error(500))).await, Cache::Suspect);
    assert_eq!(cache_after_trial(|_, uri| replaying(uri, failure(403))).await, Cache::Suspect);
}

#[tokio::test]
async fn an_undone_change_that_etcd_overtakes_during_the_trial_is_not_replayed() {
    let (mut watcher, _) = scripted(Duration::ZERO, |number, uri| match (number, kind(uri)) {
        (0 | 1, _) => list_at(597),
        (_, "cache" | "list") => list_at(602),
        _ if uri.contains("resourceVersion=597") => event_at(600),
        _ => event_at(603),
    });
    watcher.route.report_restore();
    assert_eq!(listed(&mut watcher).await.0, "597");
    assert_eq!(listed(&mut watcher).await.0, "602");
    let object = watcher.next(LIMIT).await.only().unwrap();
    assert_eq!(object.metadata.resource_version.as_deref(), Some("603"));
}

#[tokio::test]
async fn a_watcher_without_evidence_polls_while_another_finds_a_stale_cache() {
    let (mut watcher, requests) = scripted(Duration::ZERO, |_, uri| replaying(uri, event_at(10)));
    listed(&mut watcher).await;
    for _ in 0..3 {
        watcher.route.staleness().report_stale_cache();
        listed(&mut watcher).await;
    }
    assert_eq!(kinds(&requests).join(" "), "list watch cache list trial cache list trial cache list");
}

/// Whether a watch moves after its server stops answering requests, while another request is under way.
async fn moves_with_another_request(other_server: ServerMode) -> bool {
    let first = Etcd::empty();
    let second = Etcd::empty();
    let (mode, modes) = publish::channel(ServerMode::Serves);
    let servers = vec![first.serve(modes).await, second.serve(publish::channel(other_server).1).await];
    let endpoints = Endpoints::fixed(servers);
    let scope = WatchScope { namespace: "kube-system".to_owned(), select: Selector::All };
    let mut updates = Watcher::<Lease>::new(endpoints.background_route("watch"), scope, LIMIT).into_updates(None);
    updates.next().await.unwrap().unwrap();
    let next = tokio::spawn(async move { updates.next().await });
    while !first.requests().iter().any(|request| request.contains("watch=true")) {
        tokio::task::yield_now().await;
    }

    second.put(json!({"metadata": {"name": "only-on-the-second-server"}}));
    mode.send(ServerMode::Hangs);
    let get = |client: Client| async move { Api::<Lease>::namespaced(client, "kube-system").get("a").await };
    endpoints.background_route("other").call(LIMIT / 3, get).await.unwrap_err();
    tokio::time::timeout(LIMIT * 2, next).await.is_ok()
}

#[tokio::test]
async fn a_watch_leaves_a_frozen_server_for_a_ready_one() {
    assert!(moves_with_another_request(ServerMode::Serves).await);
}

#[tokio::test]
async fn a_watch_stays_if_no_other_server_is_ready() {
    assert!(!moves_with_another_request(ServerMode::Hangs).await);
}

#[tokio::test]
async fn the_list_and_the_watch_ask_only_for_their_namespace_and_selector() {
    for (namespace, select, path, query) in [
        ("shop", Selector::Named("a".to_owned()), "/v1/namespaces/shop/leases?", "fieldSelector=metadata.name=a"),
        ("", Selector::Labels("k=v".to_owned()), "/v1/leases?", "labelSelector=k=v"),
    ] {
        let mut api = ScriptedApi::listing(json!([]));
        let scope = WatchScope { namespace: namespace.to_owned(), select };
        let watcher = Watcher::<Lease>::new(api.endpoints.background_route("test"), scope, LIMIT);
        tokio::spawn(watcher.into_updates(None).count());
        let requests = expect("the watch", api.requests.wait_for(|all| all.len() == 2)).await.unwrap();
        assert!(requests.iter().all(|it| it.uri.contains(path) && it.uri.contains(query)), "{requests:?}");
        let watch = &requests[1].uri;
        assert!(watch.contains("allowWatchBookmarks=true") && watch.ends_with("resourceVersion=1"), "{watch}");
    }
}

#[tokio::test]
async fn an_unreadable_event_and_a_denied_watch_are_replaced_by_lists() {
    let unreadable = (200, json!([{"type": "ADDED", "object": {"spec": 7}}]));
    for response in [unreadable, failure(403)] {
        let api = ScriptedApi::new(move |it| if it.is_watch() { response.clone() } else { unchanging(it, &json!([])) });
        let scope = WatchScope { namespace: String::new(), select: Selector::All };
        let mut watcher = Watcher::<Lease>::new(api.endpoints.background_route("test"), scope, LIMIT);
        listed(&mut watcher).await;
        expect("another list", listed(&mut watcher)).await;
        // The `kube` crate takes any unreadable JSON object for a Status, after which one resumption is tried.
        let watches = api.requests.get().iter().filter(|request| request.is_watch()).count();
        assert!((1..=2).contains(&watches), "{watches}");
    }
}

#[tokio::test]
async fn a_list_whose_later_page_fails_yields_no_objects() {
    let api = ScriptedApi::new(|it| if it.uri.contains("continue=") { failure(410) } else { page("a", "next") });
    let result = list_all(&mut api.endpoints.background_route("test"), LIMIT, Api::<Lease>::all).await;
    assert_eq!(result, Err(vipcast_base::call::CallError::Rejected(vipcast_base::call::Rejection::Expired)));
}
