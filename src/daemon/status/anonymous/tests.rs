use std::time::Duration;

use serde_json::{from_value, json};

use super::*;
use crate::daemon::status::document::tests::example;
use crate::daemon::status::{metrics, page};

fn view(election: Election) -> AnonymousView {
    let lease = |name: &str| LeaseConfig {
        name: name.to_owned(),
        namespace: "kube-system".to_owned(),
        duration: Duration::ZERO,
        renew_deadline: Duration::ZERO,
        retry_period: Duration::ZERO,
    };
    let configured_leases = vec![lease("plndr-cp-lock"), lease("plndr-svcs-lock")];
    AnonymousView { key_namespace: "kube-system".to_owned(), configured_leases, election: Some(election) }
}

/// A status in which each field that can name or quote a Service, a namespace or a pool contains `private`.
fn private_status() -> NodeStatus {
    const NAME: &str = "private/private";
    let mut document = serde_json::to_value(example()).unwrap();
    let since = document["started"].clone();
    let mut lease = document["leadership"].clone();
    lease["lease"] = json!("private/kubevip-private");
    let findings = ["setting", "pool", "resource", "lease", "service", "other", "address", "node"].map(|kind| {
        let name = if ["address", "node"].contains(&kind) { "10.0.0.9" } else { NAME };
        json!({"severity": "error", "object": {"kind": kind, "name": name}, "code": "test", "cause": NAME,
               "remedy": NAME, "command": NAME})
    });
    let fields = json!({
        "findings": findings,
        "advice": findings,
        "configuration": {"since": since, "refused": {"since": since, "mistakes": [NAME]}, "needs_restart": []},
        "vips": [{"address": "10.0.0.9", "services": [NAME, "private/other"], "wanted": true, "bound": true,
                  "announced_to": [], "withdrawing_from": [], "why_not": NAME}],
        "services": [{"name": NAME, "addresses": ["10.0.0.8"], "why_not": NAME, "refused": [NAME]}],
        "services_down": [NAME],
        "reason_codes": {"address_rejected": [NAME]},
        "other_leases": [lease],
        "other_nodes": [{"node": "n2", "state": "unfit", "reason": NAME, "page": null}],
        "fitness": {"state": "unfit", "since": since, "reason": NAME, "last_error": {"at": since, "text": NAME}},
        "drain_losses": [NAME],
        "events": [{"at": since, "kind": document["events"][0]["kind"], "text": NAME}],
        "failover": {"reason": NAME, "leases": 1},
        "hooks": {"targets": {"gain": NAME}, "attempts": {}, "pending": 0,
                  "failing": [{"address": "10.0.0.9", "event": "gain", "attempts": 1, "reason": NAME, "will_retry": true}]},
        "pool": NAME,
        "pools": [{"name": "range-private", "ip_version": 4, "assigned": 1, "size": 2}],
        "metallb_namespace": "private",
        "service_features": {
            "egress": [{"service": NAME, "address": "10.0.0.9", "owner": "n2", "state": "blocked", "pods": 1}],
            "problems": [NAME],
            "kept_until": {NAME: "never"},
        },
    });
    document.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    from_value(document).unwrap()
}

#[test]
fn no_output_has_a_name() {
    let view = view(Election::One);
    let status = view.status(private_status());
    let scrape = view.metrics(&metrics::render(&private_status()));
    for output in [serde_json::to_string_pretty(&status).unwrap(), page::render(&status), scrape] {
        assert_eq!(output.lines().find(|line| line.contains("private")), None);
    }
}

#[test]
fn the_states_of_the_addresses_remain() {
    let status = view(Election::Each).status(private_status());
    let [vip] = &status.vips[..] else { panic!("{status:?}") };
    assert_eq!((vip.address.as_str(), vip.is_incomplete()), ("10.0.0.9", true));
    assert_eq!(vip.services, [HIDDEN_NAME]);
    assert_eq!(status.services[0].addresses, ["10.0.0.8"]);
    assert!(status.service_features.as_ref().unwrap().egress[0].is_blocked());
    assert!(status.findings.iter().any(|finding| finding.object == Kind::Address.named("10.0.0.9")));
    assert!(page::render(&status).contains("Names and details are hidden"));
}

#[test]
fn the_metrics_of_the_control_plane_are_unchanged() {
    let text = include_str!("../example.prom");
    assert_eq!(view(Election::One).metrics(text), text);
}

#[test]
fn series_without_their_names_are_added_up_and_pools_stay_apart() {
    let text = r#"# TYPE errors counter
errors{name="a",namespace="x",reason="invalid"} 1
errors{name="b\",reason=\"b} 7\\",namespace="y",reason="invalid"} 2
# TYPE duration histogram
duration_bucket{namespace="x",le="5"} 1
duration_bucket{namespace="x",le="10"} 2
duration_count{namespace="x"} 2
duration_bucket{namespace="y",le="5"} 0
duration_bucket{namespace="y",le="10"} 4
duration_count{namespace="y"} 4
# TYPE size gauge
size{family="IPv4",pool="cidr-x"} 8
size{family="IPv4",pool="range-global"} 9
size{family="IPv6",pool="range-y"} 7
# TYPE used gauge
used{pool="range-y"} 3
"#;
    let expected = r#"# TYPE errors counter
errors{reason="invalid"} 3
# TYPE duration histogram
duration_bucket{le="5"} 1
duration_bucket{le="10"} 6
duration_count 6
# TYPE size gauge
size{family="IPv4",pool="hidden-1"} 8
size{family="IPv4",pool="range-global"} 9
size{family="IPv6",pool="hidden-3"} 7
# TYPE used gauge
used{pool="hidden-3"} 3
"#;
    for election in [Election::None, Election::One, Election::Each] {
        assert_eq!(view(election).metrics(text), expected);
    }
}

#[test]
fn the_elections_of_services_have_series_only_with_services_election() {
    let configured = r#"kube_vip_is_leader{lease_name="plndr-svcs-lock",node="n1"} 1
vipcast_lease_term{lease="kube-system/plndr-svcs-lock"} 4
"#;
    let of_services = r#"kube_vip_is_leader{lease_name="kubevip-web",node="n1"} 1
kube_vip_service_election_loops{name="web",namespace="x"} 1
vipcast_lease_term{lease="x/plndr-svcs-lock"} 2
"#;
    let text = format!("{configured}{of_services}");
    assert_eq!(view(Election::Each).metrics(&text), text);
    assert_eq!(view(Election::One).metrics(&text), configured);
    assert_eq!(view(Election::None).metrics(&text), configured);
}
