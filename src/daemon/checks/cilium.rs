//! Detects Cilium on this node, and reports the settings of it that break a feature in use. It changes nothing.
//!
//! [`conflicts`] has the checks, and this file reads their inputs. It also runs the detector of the data plane,
//! which needs the same settings.

mod conflicts;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use http::StatusCode;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::{Api, Client};
use tokio::time::sleep;

use self::conflicts::{Node, Settings};
use super::Checks;
use super::permissions::REQUEST_TIMEOUT;
use vipcast_base::call::CallError;
use vipcast_base::findings::{Finding, Findings};
pub(crate) use vipcast_controller::placement::proxy::DataPlane;
use vipcast_controller::placement::proxy::{self, Proxy, Replacement};
use vipcast_host::net::{Links, interface_addresses};
use vipcast_integrations::kube::{Endpoints, Route};
use vipcast_runtime::clock::{now, sleep_until};
use vipcast_runtime::publish;
use vipcast_runtime::publisher::Publisher;

/// The ConfigMap with the agent's settings.
pub(crate) const CONFIG_MAP: &str = "cilium-config";
/// Where it is looked for. A tenant could create one in any other namespace.
const NAMESPACES: [&str; 3] = ["kube-system", "cilium", "cilium-system"];
/// The agent creates this interface in every mode.
const HOST_INTERFACE: &str = "cilium_host";

/// How often the node's state is checked, and how often the settings are read.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const READ_INTERVAL: Duration = Duration::from_secs(60);
/// How often the first read may fail before placement goes on without it, at a lower rank.
const FIRST_READ_ATTEMPTS: u32 = 3;

/// Runs until the process exits.
pub(super) async fn follow(checks: Checks, api: Endpoints) -> Infallible {
    let (replacement, replacements) = publish::channel(Replacement::Pending);
    let detector = proxy::monitor(checks.config.get().kube_proxy_health, replacements, checks.data_plane.clone());
    let has_services = checks.sources.has_services;
    tokio::select! {
        never = detector, if has_services => never,
        never = follow_settings(checks, api.background_route("Cilium's settings"), replacement) => never,
    }
}

/// A node without Cilium sends no request.
async fn follow_settings(
    mut checks: Checks,
    mut route: Route,
    replacement: publish::Sender<Replacement>,
) -> Infallible {
    // The list of Services shows that the API works. A read that failed earlier would lower this node's rank.
    let _ = checks.sources.services.wait_for(|services| !services.is_incomplete).await;
    let mut publisher = Publisher::new(&checks.list);
    let mut settings = None;
    let mut read_at = now();
    let mut failures = 0_u32;
    loop {
        if !has_cilium(&checks.links.get_and_update()) {
            publisher.set(Findings::new());
            replacement.set(Replacement::Unknown);
            if checks.links.wait_for(has_cilium).await.is_err() {
                return std::future::pending().await;
            }
        }

        // kube-proxy may be absent because Cilium has just replaced it.
        let is_suspect = checks.data_plane.get().state == Proxy::Suspect;
        if now() >= read_at || (is_suspect && failures == 0) {
            match read_settings(&mut route).await {
                Ok(found) => {
                    settings = found;
                    failures = 0;
                    read_at = now() + READ_INTERVAL;
                }
                // The last settings stay while the API is down.
                Err(_) => {
                    failures = failures.saturating_add(1);
                    read_at = route.back_off();
                }
            }
        }
        if *replacement.get() == Replacement::Pending && (1..FIRST_READ_ATTEMPTS).contains(&failures) {
            sleep_until(read_at).await;
            continue;
        }
        replacement.set(match settings {
            Some(Settings { replaces_kube_proxy: true, .. }) => Replacement::Enabled,
            Some(_) => Replacement::Disabled,
            None => Replacement::Unknown,
        });
        if let Some(findings) = check_node(&checks, settings).await {
            publisher.set(findings.into_iter().collect());
        }
        sleep(CHECK_INTERVAL).await;
    }
}

fn has_cilium(links: &Links) -> bool {
    links.values().any(|link| link.name == HOST_INTERFACE)
}

/// `None` if the ConfigMap does not exist, or the account may not read it. Neither is an error.
async fn read_settings(route: &mut Route) -> Result<Option<Settings>, CallError> {
    for namespace in NAMESPACES {
        if let Some(config_map) = route.call(REQUEST_TIMEOUT, move |client| read_config_map(client, namespace)).await? {
            return Ok(Some(Settings::parse(&config_map.data.unwrap_or_default())));
        }
    }
    Ok(None)
}

/// The permission is optional, so a denial must not count as a failure of the server.
async fn read_config_map(client: Client, namespace: &'static str) -> kube::Result<Option<ConfigMap>> {
    match Api::<ConfigMap>::namespaced(client, namespace).get(CONFIG_MAP).await {
        Err(kube::Error::Api(status)) if is_missing_or_denied(status.code) => Ok(None),
        result => result.map(Some),
    }
}

fn is_missing_or_denied(code: u16) -> bool {
    code == StatusCode::NOT_FOUND.as_u16() || code == StatusCode::FORBIDDEN.as_u16()
}

/// `None` if the kernel does not list its addresses, so that the last findings stay.
async fn check_node(checks: &Checks, settings: Option<Settings>) -> Option<Vec<Finding>> {
    let effects = checks.sources.effects.get();
    let settings = settings.filter(|settings| settings.has_bpf_masquerade || !effects.egress.is_empty());
    let Some(settings) = settings else { return Some(Vec::new()) };

    // Only the kernel shows which VIPs are addresses of an interface, and not routes or answered by the process.
    let addresses: BTreeMap<_, _> = interface_addresses().await.ok()?.into_iter().collect();
    let services = checks.sources.services.get();
    let without_class = services.verdicts.values().filter(|verdict| !verdict.request.has_class);
    let vips = checks.sources.announcer.get().bound_or_retained();
    let links = checks.links.get();
    let node = Node {
        links: &links,
        addresses,
        vips: vips.iter().map(|vip| vip.address()).collect(),
        without_class: without_class.flat_map(|verdict| verdict.addresses.iter().copied()).collect(),
        egress: &effects.egress,
    };
    Some(conflicts::check_all(settings, &node))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::testing::{api_failure, api_server};

    #[tokio::test]
    async fn the_settings_come_only_from_the_namespaces_of_cilium_and_a_denial_is_no_failure() {
        for (namespace, code, expected) in [
            ("kube-system", 404, Some(Some(true))),
            ("cilium-system", 403, Some(Some(true))),
            ("default", 404, Some(None)),
            ("default", 403, Some(None)),
            ("default", 500, None),
        ] {
            let (endpoint, _) = api_server(move |request| {
                if request.line != format!("GET /api/v1/namespaces/{namespace}/configmaps/cilium-config") {
                    return api_failure(code, "");
                }
                (200, serde_json::json!({"metadata": {}, "data": {"kube-proxy-replacement": "true"}}))
            });
            let settings = read_settings(&mut Endpoints::fixed(vec![endpoint]).background_route("test")).await.ok();
            assert_eq!(settings.map(|found| found.map(|it| it.replaces_kube_proxy)), expected, "{namespace} {code}");
        }
    }
}
