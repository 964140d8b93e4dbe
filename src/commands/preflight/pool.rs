//! Preflight check of the ConfigMap that holds the address pools.

use std::sync::Arc;

use http::StatusCode;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, ListParams};

use super::Check;
use super::permissions::{READ_VERBS, REQUEST_TIMEOUT, grant_command};
use vipcast_controller::ipam::source::not_found;
use vipcast_controller::pools::Pools;
use vipcast_controller::pools::config_map::Pool;
use vipcast_integrations::kube::rbac::Rule;
use vipcast_integrations::kube::{Endpoint, call_error};
use vipcast_settings::{Config, PoolName};

/// Adds the checks of the pool ConfigMap, and returns its pools unless it cannot be read.
pub(super) async fn run_checks(
    config: &Config,
    pool_name: &PoolName,
    endpoint: &Endpoint,
    checks: &mut Vec<Check>,
) -> Option<Pools> {
    let PoolName { namespace, name } = pool_name;
    let subject = format!("pool {namespace}/{name}");
    let api = Api::<ConfigMap>::namespaced(endpoint.client.clone(), namespace);
    // The same request as the daemon's, which a rule with resourceNames permits.
    let by_name = ListParams::default().fields(&format!("metadata.name={name}"));
    let required_rule =
        Rule { group: "", resource: "configmaps", verbs: READ_VERBS, namespace: Some(namespace), name: Some(name) };

    let failure = match tokio::time::timeout(REQUEST_TIMEOUT, api.list(&by_name)).await {
        Ok(Ok(config_maps)) => {
            let pool = config_maps.into_iter().next().map(|config_map| Pool::new(config_map.data.unwrap_or_default()));
            checks.extend(check_content(subject, pool_name, pool.as_ref()));
            return Some(Pools::ConfigMap(Arc::new(pool.unwrap_or_default())));
        }
        Ok(Err(kube::Error::Api(status))) if status.code == StatusCode::FORBIDDEN.as_u16() => {
            Check::fail(subject, "the account cannot read the ConfigMap")
                .remedy(required_rule.to_string())
                .command(grant_command(config))
        }
        Ok(Err(error)) => Check::unknown(subject, format!("failed to read the ConfigMap: {}", call_error(error))),
        Err(_) => Check::unknown(subject, "timed out reading the ConfigMap"),
    };
    checks.push(failure);
    None
}

fn check_content(subject: String, pool_name: &PoolName, pool: Option<&Pool>) -> Vec<Check> {
    let Some(pool) = pool else {
        let PoolName { namespace, name } = pool_name;
        let command = format!("kubectl -n {namespace} create configmap {name} --from-literal range-global=FIRST-LAST");
        return vec![Check::from_finding(not_found(pool_name)).command(command)];
    };
    let findings = pool.findings(pool_name);
    if !findings.is_empty() {
        return findings.into_iter().map(Check::from_finding).collect();
    }
    let strictness =
        if pool.is_strict() { "strict mode is on" } else { "strict: \"false\" lets any Service request any address" };
    vec![Check::pass(subject, format!("ConfigMap found; {strictness}"))]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::commands::preflight::Verdict;
    use crate::daemon::testing::{api_failure, api_server};

    #[tokio::test]
    async fn only_a_readable_and_valid_pool_passes() {
        let list = |items| (200, json!({"metadata": {}, "items": items}));
        let pool = |range| list(json!([{"metadata": {}, "data": {"range-global": range}}]));
        let name = PoolName { namespace: "edge".to_owned(), name: "pool".to_owned() };
        // The last value tells whether the Services can be checked against the pool.
        for (response, expected) in [
            (pool("10.0.0.1-10.0.0.9"), (Verdict::Pass, true)),
            (pool("10.0.0.1-"), (Verdict::Error, true)),
            (list(json!([])), (Verdict::Warning, true)),
            (api_failure(403, "Forbidden"), (Verdict::Error, false)),
            (api_failure(500, "InternalError"), (Verdict::Unknown, false)),
        ] {
            let (endpoint, requests) = api_server(move |_| response.clone());
            let mut checks = Vec::new();
            let pools = run_checks(&vipcast_settings::testing::config(&[], &[]), &name, &endpoint, &mut checks).await;
            assert_eq!((checks[0].verdict, pools.is_some()), expected, "{checks:?}");
            let line = &requests.get()[0].line;
            assert!(line.contains("/edge/configmaps?") && line.ends_with("=metadata.name%3Dpool"), "{line}");
        }
    }
}
