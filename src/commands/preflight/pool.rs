//! Preflight check of the ConfigMap that holds the address pools.

use http::StatusCode;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, ListParams};

use super::Check;
use super::permissions::{READ_VERBS, REQUEST_TIMEOUT, grant_command};
use crate::controller::ipam::pool::Pool;
use crate::integrations::kube::rbac::Rule;
use crate::integrations::kube::{CallError, Endpoint};
use crate::settings::{Config, PoolName};

/// Checks that the pool ConfigMap exists and is readable.
pub(super) async fn run_check(config: &Config, PoolName { namespace, name }: &PoolName, endpoint: &Endpoint) -> Check {
    let subject = format!("pool {namespace}/{name}");
    let api = Api::<ConfigMap>::namespaced(endpoint.client.clone(), namespace);
    // The same request as the daemon's, which a rule with resourceNames permits.
    let by_name = ListParams::default().fields(&format!("metadata.name={name}"));
    let required_rule =
        Rule { group: "", resource: "configmaps", verbs: READ_VERBS, namespace: Some(namespace), name: Some(name) };

    match tokio::time::timeout(REQUEST_TIMEOUT, api.list(&by_name)).await {
        Ok(Ok(config_maps)) if !config_maps.items.is_empty() => {
            let mut pools = config_maps.items.into_iter().filter_map(|config_map| config_map.data).map(Pool::new);
            let strictness = if pools.any(|pool| pool.is_strict()) {
                "strict mode is on"
            } else {
                "strict: \"true\" is recommended, because any Service can otherwise request any address"
            };
            Check::pass(subject, format!("ConfigMap found; {strictness}"))
        }
        // The daemon watches for the ConfigMap, so it may be created later.
        Ok(Ok(_)) => Check::warning(subject, "ConfigMap not found")
            .remedy("create the ConfigMap; no addresses are allocated until it exists")
            .command(format!("kubectl -n {namespace} create configmap {name} --from-literal range-global=FIRST-LAST")),
        Ok(Err(kube::Error::Api(status))) if status.code == StatusCode::FORBIDDEN.as_u16() => {
            Check::fail(subject, "the account cannot read the ConfigMap")
                .remedy(required_rule.to_string())
                .command(grant_command(config))
        }
        Ok(Err(error)) => Check::unknown(subject, format!("failed to read the ConfigMap: {}", CallError::from(error))),
        Err(_) => Check::unknown(subject, "timed out reading the ConfigMap"),
    }
}
