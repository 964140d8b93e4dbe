//! What follows from each state of the pool ConfigMap.

use super::*;
use crate::ipam::source::{not_found, watch_pool};
use vipcast_base::findings::Findings;
use vipcast_runtime::publisher::Publisher;

/// The pool after the first list with this response, its findings and its Events. The pool had a range before.
async fn first_result(response: (u16, Value)) -> (Pool, Findings, Vec<&'static str>) {
    let api =
        server(move |_, uri, _| if uri.to_string().contains("watch=true") { None } else { Some(response.clone()) });
    let (pool, mut pool_rx) = publish::channel(range("10.0.0.1-10.0.0.9"));
    let findings = publish::Sender::default();
    let (notices, mut notices_rx) = mpsc::channel(10);
    tokio::spawn(watch_pool(pool_name(), api, pool, Publisher::new(&findings), notices));
    // Reconciliation waits for this, even if the pool is the same.
    expect("the first result", pool_rx.changed()).await.unwrap();
    let reasons = std::iter::from_fn(|| notices_rx.try_recv().ok()).map(|notice| notice.reason);
    (Pool::clone(&pool_rx.get()), Findings::clone(&findings.get()), reasons.collect())
}

fn listing(items: &Value) -> (u16, Value) {
    (200, json!({"metadata": {"resourceVersion": "1"}, "items": items}))
}

#[tokio::test]
async fn an_invalid_range_is_reported() {
    let map = json!({"metadata": {"name": "kubevip", "namespace": "kube-system"}, "data": {"range-global": "wrong"}});
    let (pool, findings, events) = first_result(listing(&json!([map]))).await;
    assert_eq!((pool, findings.len(), events), (range("wrong"), 1, vec!["InvalidConfiguration"]));
}

#[tokio::test]
async fn a_missing_config_map_is_an_empty_pool_and_a_forbidden_one_keeps_the_last() {
    assert_eq!(first_result(listing(&json!([]))).await, (Pool::default(), [not_found(&pool_name())].into(), vec![]));
    assert_eq!(first_result(failure(403)).await, (range("10.0.0.1-10.0.0.9"), Findings::new(), vec![]));
}

#[tokio::test]
async fn a_transient_error_is_no_result_and_keeps_the_pool() {
    let (requests, mut count) = publish::channel(0);
    let api = server(move |_, _, _| {
        requests.update(|count| *count += 1);
        Some(failure(500))
    });
    let (pool, pool_rx) = publish::channel(range("10.0.0.1-10.0.0.9"));
    tokio::spawn(watch_pool(pool_name(), api, pool, Publisher::new(&publish::Sender::default()), mpsc::channel(1).0));
    expect("a retry", count.wait_for(|count| *count > 1)).await.unwrap();
    assert_eq!(pool_rx.has_changed().ok(), Some(false));
}
