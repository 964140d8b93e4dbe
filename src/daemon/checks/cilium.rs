//! Detects Cilium on this node, and reports the settings of it that break a feature in use. It changes nothing.
//!
//! [`conflicts`] has the checks, and this file reads their inputs.

mod conflicts;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use http::StatusCode;
use k8s_openapi::api::core::v1::ConfigMap;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use self::conflicts::{Node, Settings};
use super::Checks;
use super::permissions::{REQUEST_TIMEOUT, first_ready};
use crate::base::clock::now;
use crate::base::findings::{Finding, Findings, Publisher};
use crate::controller::placement::proxy::CILIUM_AGENT;
use crate::host::net::{Links, interface_addresses};
use crate::integrations::kube::Endpoints;

/// The ConfigMap with the agent's settings.
pub(crate) const CONFIG_MAP: &str = "cilium-config";
/// Where it is looked for. A tenant could create one in any other namespace.
const NAMESPACES: [&str; 3] = ["kube-system", "cilium", "cilium-system"];
/// The agent creates this interface in every mode.
const HOST_INTERFACE: &str = "cilium_host";

/// How often the node's state is checked, and how often the settings are read.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const READ_INTERVAL: Duration = Duration::from_secs(60);

/// What forwards the traffic of Services on this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum DataPlane {
    /// kube-proxy, or a program that vipcast does not know.
    #[default]
    Other,
    /// Cilium's replacement for kube-proxy, whose connections are not in conntrack.
    Cilium,
}

/// The result of a request for the ConfigMap.
enum Lookup {
    Found(Settings),
    /// It does not exist, or the account may not read it. Neither is an error.
    Unknown,
    /// The API is down, which other checks report.
    Failed,
}

/// Runs until the process exits. A node without Cilium sends no request.
pub(super) async fn follow(mut checks: Checks, api: Endpoints) -> Infallible {
    let mut publisher = Publisher::new(&checks.list);
    let mut settings = None;
    let mut read_at = now();
    loop {
        if !has_cilium(&checks.links.get_and_update()) {
            publisher.set(Findings::new());
            checks.data_plane.set(DataPlane::Other);
            if checks.links.wait_for(has_cilium).await.is_err() {
                return std::future::pending().await;
            }
        }

        if now() >= read_at {
            read_at = now() + READ_INTERVAL;
            match read_settings(&api).await {
                Lookup::Found(found) => settings = Some(found),
                Lookup::Unknown => settings = None,
                Lookup::Failed => read_at = now(),
            }
        }
        if checks.sources.has_services {
            let data_plane = detect_data_plane(settings, checks.config.get().kube_proxy_health).await;
            checks.data_plane.set(data_plane);
        }
        if let Some(findings) = check_node(&checks, settings).await {
            publisher.set(findings.into_iter().collect());
        }
        sleep(CHECK_INTERVAL).await;
    }
}

fn has_cilium(links: &Links) -> bool {
    links.values().any(|link| link.name == HOST_INTERFACE)
}

async fn read_settings(api: &Endpoints) -> Lookup {
    let endpoints = api.list();
    let Some(endpoint) = first_ready(&endpoints).await else { return Lookup::Failed };
    for namespace in NAMESPACES {
        let path = format!("/api/v1/namespaces/{namespace}/configmaps/{CONFIG_MAP}");
        let Ok(request) = http::Request::get(path).body(Vec::new()) else { return Lookup::Failed };
        match timeout(REQUEST_TIMEOUT, endpoint.client.request::<ConfigMap>(request)).await {
            Ok(Ok(config_map)) => return Lookup::Found(Settings::parse(&config_map.data.unwrap_or_default())),
            Ok(Err(kube::Error::Api(status))) if is_missing_or_denied(status.code) => {}
            Ok(Err(_)) | Err(_) => return Lookup::Failed,
        }
    }
    Lookup::Unknown
}

fn is_missing_or_denied(code: u16) -> bool {
    code == StatusCode::NOT_FOUND.as_u16() || code == StatusCode::FORBIDDEN.as_u16()
}

/// Without the settings, Cilium counts as the data plane if kube-proxy's health endpoint shows that there is none.
async fn detect_data_plane(settings: Option<Settings>, kube_proxy_health: Option<SocketAddr>) -> DataPlane {
    let is_replaced = match (settings, kube_proxy_health) {
        (Some(settings), _) => settings.replaces_kube_proxy,
        (None, Some(address)) => address.port() == CILIUM_AGENT.port() || is_closed(address).await,
        (None, None) => false,
    };
    if is_replaced { DataPlane::Cilium } else { DataPlane::Other }
}

async fn is_closed(address: SocketAddr) -> bool {
    let connection = spawn_blocking(move || TcpStream::connect_timeout(&address, REQUEST_TIMEOUT)).await;
    matches!(connection, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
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
