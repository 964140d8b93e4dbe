use serde_json::{Value, json};

use super::*;
use crate::daemon::testing::{ApiRequest, api_failure, api_server};
use vipcast_settings::testing::config;

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";

fn held_for(seconds: u64) -> (u16, Value) {
    let metadata = json!({"name": "plndr-cp-lock", "resourceVersion": "7"});
    (200, json!({"metadata": metadata, "spec": {"holderIdentity": "n2", "leaseDurationSeconds": seconds}}))
}

/// Checks a lease of 5 s against a server that gives these responses to reads and to writes.
async fn check(read: (u16, Value), write: (u16, Value)) -> (Check, LeaseState, Vec<ApiRequest>) {
    let timers = [("leaderElection", "true"), ("leaseDuration", "5"), ("leaseRenewDuration", "3"), ("leaseRetry", "1")];
    let lease = config(&timers, &[]).election.unwrap();
    let (endpoint, requests) =
        api_server(move |request| if request.line.starts_with("GET") { read.clone() } else { write.clone() });
    let (check, state) = check_lease(&lease, "Node-1", &endpoint).await;
    (check, state, requests.get().to_vec())
}

#[tokio::test]
async fn the_lease_is_written_only_as_a_dry_run() {
    for (read, target) in [
        (held_for(5), format!("PUT {LEASES}/plndr-cp-lock?")),
        (api_failure(404, "NotFound"), format!("POST {LEASES}?")),
    ] {
        let (_, _, requests) = check(read, held_for(5)).await;
        let [_, write] = &requests[..] else { panic!("{requests:?}") };
        assert!(write.line.starts_with(&target) && write.line.contains("dryRun=All"), "{}", write.line);
        assert_eq!(write.body["spec"]["holderIdentity"], "node-1");
    }
}

#[tokio::test]
async fn the_verdict_follows_the_holder_and_the_dry_run() {
    use LeaseState::{Held, Unknown, Vacant};
    let missing = || api_failure(404, "NotFound");
    // The last value is the number of requests.
    for (read, write, expected) in [
        (held_for(5), held_for(5), (Verdict::Pass, Held, 2)),
        (held_for(15), held_for(15), (Verdict::Warning, Held, 2)),
        (missing(), held_for(5), (Verdict::Pass, Vacant, 2)),
        (missing(), missing(), (Verdict::Error, Vacant, 2)),
        (held_for(5), api_failure(403, "Forbidden"), (Verdict::Error, Held, 2)),
        (held_for(5), api_failure(409, "Conflict"), (Verdict::Unknown, Held, 6)),
        (api_failure(500, "InternalError"), held_for(5), (Verdict::Unknown, Unknown, 1)),
    ] {
        let (check, state, requests) = check(read, write).await;
        assert_eq!((check.verdict, state, requests.len()), expected, "{check:?}");
    }
}

#[test]
fn a_member_with_another_key_is_no_passing_fault() {
    let kinds =
        [ErrorKind::ConnectionRefused, ErrorKind::TimedOut, ErrorKind::PermissionDenied, ErrorKind::InvalidData];
    assert_eq!(kinds.map(|kind| is_transient(&kind.into())), [true, true, false, false]);
}
