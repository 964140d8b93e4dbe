use serde_json::json;

use super::*;
use crate::daemon::testing::{api_failure, api_server};
use vipcast_settings::testing::config;

#[test]
fn a_missing_watch_on_leases_only_slows_the_election() {
    let leases = Requirement::new(LEASES, ELECTION_VERBS, None, "leader election fails");
    let polled = Impact { severity: Some(Severity::Warning), text: "they are polled, so failover is slower" };
    assert_eq!(leases.impact_of(&["watch"]), polled);
    let fails = Impact { severity: Some(Severity::Error), text: "leader election fails" };
    assert_eq!(leases.impact_of(&["watch", "update"]), fails);
}

/// What an account lacks that is denied each `VERB RESOURCE` which ends with one of `denied`.
async fn missing(config: &Config, denied: &'static [&str]) -> Missing {
    let (endpoint, _) = api_server(move |request| {
        let text = |key| request.body["spec"]["resourceAttributes"][key].as_str().unwrap_or_default();
        let permission = format!("{} {}/{}", text("verb"), text("resource"), text("subresource"));
        let is_denied = denied.iter().any(|denied| permission.trim_end_matches('/').ends_with(denied));
        (200, json!({"metadata": {}, "spec": {}, "status": {"allowed": !is_denied}}))
    });
    review(config, &endpoint).await.unwrap()
}

#[tokio::test]
async fn the_worst_missing_permission_decides_the_severity() {
    use Severity::{Error, Warning};
    let config = config(&[("leaderElection", "true"), ("services", "true")], &[]);
    // The last value is the number of rules to add.
    let cases: [(&[&str], _, _); 8] = [
        (&[], None, 0),
        (&["update services"], Some(Error), 1),
        (&["watch services"], Some(Warning), 1),
        (&["watch services", "services/status"], Some(Error), 2),
        (&["nodes"], None, 1),
        (&["endpointslices"], None, 0),
        (&["watch endpointslices"], Some(Warning), 1),
        (&["endpointslices", "endpoints"], Some(Error), 2),
    ];
    for (denied, severity, count) in cases {
        let missing = missing(&config, denied).await;
        let finding = missing.finding(&config);
        assert_eq!((finding.map(|finding| finding.severity), missing.rules.len()), (severity, count), "{denied:?}");
    }
}

#[tokio::test]
async fn each_feature_adds_its_permissions_in_its_namespace() {
    let mut config = config(&[("leaderElection", "true"), ("leaseName", "edge/lock")], &[]);
    config.drain_on_cordon = true;
    config.labels_node = true;
    let expected = [
        "cannot get/list/watch/create/update leases in edge: leader election fails",
        "cannot list endpointslices in default: other API servers are not discovered",
        "cannot list/watch nodes: --drainOnCordon has no effect",
        "cannot get/patch nodes: --enableNodeLabeling has no effect",
    ];
    assert_eq!(missing(&config, &[""]).await.impacts, expected);
}

#[tokio::test]
async fn the_command_keeps_all_features_and_never_replaces_the_role_of_another_process() {
    let flags = [
        ("leaderElection", "true"),
        ("leaseName", "edge/lock"),
        ("services", "true"),
        ("servicesPool", "edge/pool"),
        ("enableEndpoints", "true"),
        ("enableNodeLabeling", "true"),
    ];
    let mut config = config(&flags, &[]);
    let missing = missing(&config, &["leases"]).await;
    let expected = "vipcast manifest rbac --leaseName edge/lock --services --servicesPool edge/pool --enableEndpoints \
                    --enableNodeLabeling | kubectl apply -f -";
    assert_eq!(missing.finding(&config).unwrap().command.as_deref(), Some(expected));

    config.control_socket = Some("/run/vipcast/services.sock".into());
    assert_eq!(missing.finding(&config).unwrap().command, None);
}

#[tokio::test]
async fn a_failing_server_is_skipped_and_denies_nothing() {
    let (failing, _) = api_server(|_| api_failure(500, "InternalError"));
    assert!(review(&config(&[("leaderElection", "true")], &[]), &failing).await.is_err());

    let (ready, _) = api_server(|_| (200, json!("ok")));
    let endpoints = [failing, Endpoint { name: "ready".to_owned(), ..ready }];
    assert_eq!(first_ready(&endpoints).await.unwrap().name, "ready");
}
