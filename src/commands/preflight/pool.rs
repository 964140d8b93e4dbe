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
    let check = format!("pool {namespace}/{name}");
    let api = Api::<ConfigMap>::namespaced(endpoint.client.clone(), namespace);
    // The same request as the daemon's, which a rule with resourceNames permits.
    let list = ListParams::default().fields(&format!("metadata.name={name}"));
    let rule =
        Rule { group: "", resource: "configmaps", verbs: READ_VERBS, namespace: Some(namespace), name: Some(name) };

    match tokio::time::timeout(REQUEST_TIMEOUT, api.list(&list)).await {
        Ok(Ok(maps)) if !maps.items.is_empty() => {
            let mut pools = maps.items.into_iter().filter_map(|map| map.data).map(Pool::new);
            let is_strict = pools.any(|pool| pool.is_strict());
            let advice = "strict: \"true\" is recommended, because any Service can otherwise request any address";
            Check::pass(check, format!("ConfigMap found; {}", if is_strict { "strict mode is on" } else { advice }))
        }
        Ok(Ok(_)) => Check::warning(check, "ConfigMap not found")
            .remedy("create the ConfigMap; no addresses are allocated until it exists")
            .command(format!("kubectl -n {namespace} create configmap {name} --from-literal range-global=FIRST-LAST")),
        Ok(Err(kube::Error::Api(status))) if status.code == StatusCode::FORBIDDEN.as_u16() => {
            Check::fail(check, "the account cannot read the ConfigMap")
                .remedy(rule.to_string())
                .command(grant_command(config))
        }
        Ok(Err(error)) => Check::unknown(check, format!("failed to read the ConfigMap: {}", CallError::from(error))),
        Err(_) => Check::unknown(check, "timed out reading the ConfigMap"),
    }
}
