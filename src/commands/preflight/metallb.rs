//! Preflight checks of MetalLB's objects: whether they are valid, and where vipcast would treat them differently.

mod migration;
mod taints;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use kube::api::ObjectList;
use serde::de::DeserializeOwned;
use serde_json::Value;

use self::migration::Present;
use super::{Check, lan};
use vipcast_base::call::CallError;
use vipcast_base::inventory::Inventory;
use vipcast_base::labels::Labels;
use vipcast_controller::metallb::forecast::{self, Protocol, Snapshot};
use vipcast_controller::metallb::{Kind, NodeView, Object, Store, Translator};
use vipcast_controller::pools::Pools;
use vipcast_controller::pools::model::Model;
use vipcast_controller::pools::node_addresses::PORTS_ANNOTATION;
use vipcast_integrations::kube::nodes::Node;
use vipcast_integrations::kube::{Endpoint, WatchUpdate, call_error};
use vipcast_settings::{Config, ServicesConfig, shortened};

/// The timeout of one list.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Starts the names of the FRRConfigurations that MetalLB generates itself.
const GENERATED_FRR_PREFIX: &str = "metallb-";

/// The labels by which docs/examples/metallb-handover.sh divides the objects between the two programs.
const HANDOVER_LABELS: [&str; 2] = ["vipcast.io/speaker", "vipcast.io/handover"];

/// The interfaces that MetalLB excludes from L2 by default. vipcast leaves them out too.
const DEFAULT_EXCLUSIONS: [&str; 14] = [
    "cali",
    "cbr",
    "cni",
    "docker",
    "dummy",
    "flannel",
    "kube-ipvs",
    "lo",
    "lxc",
    "lxcbr",
    "nodelocaldns",
    "tunl",
    "veth",
    "virbr",
];

/// Why a request yielded no object.
#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error("not found")]
    NotFound,
    #[error(transparent)]
    Failed(CallError),
}

/// Adds the checks of the objects, and returns the pools unless they cannot be read.
pub(super) async fn run_checks(
    config: &Config,
    namespace: &str,
    endpoint: &Endpoint,
    checks: &mut Vec<Check>,
) -> Option<Pools> {
    let store = read_objects(namespace, endpoint, checks).await?;
    checks.extend(check_crd_access(endpoint).await);
    let nodes: Vec<Node> = match list(endpoint, "/api/v1/nodes").await {
        Ok(nodes) => nodes,
        Err(error) => {
            checks.push(read_failure("nodes", &error));
            return None;
        }
    };

    let model = check_translation(config, namespace, &store, &forecast::inventory(&nodes), checks);

    // Report what is valid, but would work differently than under MetalLB.
    checks.extend(object_differences(config, &store));
    checks.extend(check_frr_extensions(namespace, endpoint).await);
    if !model.l2.is_empty() {
        checks.extend(check_kube_proxy(endpoint).await);
    }
    if model.pools.iter().any(|pool| !pool.node_ports.is_empty()) {
        checks.extend(check_node_addresses(endpoint).await);
    }
    if model.l2.iter().any(|advertisement| advertisement.interfaces.is_empty()) {
        checks.extend(check_excluded_interfaces(namespace, endpoint).await);
    }
    if let Some(settings) = &config.services {
        let present = read_present(namespace, endpoint, checks).await;
        checks.extend(check_taints(endpoint, &present).await);
        match read_snapshot(settings, endpoint, store, nodes).await {
            Ok(snapshot) => checks.extend(migration::compare(config, settings, snapshot, &present)),
            Err(error) => checks.push(read_failure("Services and their EndpointSlices", &error)),
        }
    }
    Some(Pools::Objects(Arc::new(model)))
}

/// Translates the objects as the daemon on this node would, and adds a summary and a check for each problem.
fn check_translation(
    config: &Config,
    namespace: &str,
    store: &Store,
    inventory: &Inventory,
    checks: &mut Vec<Check>,
) -> Model {
    let local_labels = inventory.get(&config.node_name).map_or_else(Labels::new, |node| node.labels.clone());
    let nodes = NodeView { inventory, local: &local_labels, honors_exclude_label: config.honors_exclude_label };
    let translation = Translator::default().translate(store, &nodes);

    let model = &translation.model;
    let summary = format!(
        "{} pools, {} L2 and {} BGP advertisements apply; {} peers select this node",
        model.pools.len(),
        model.l2.len(),
        model.bgp.len(),
        translation.peers.len()
    );
    checks.push(Check::pass(format!("objects in {namespace}"), summary));

    checks.extend(translation.findings(namespace).into_iter().map(Check::from_finding));
    translation.model
}

/// The object as it will be when the migration is complete.
fn after_handover(mut object: Object) -> Object {
    let selectors = object.spec.get_mut("nodeSelectors").and_then(Value::as_array_mut);
    for selector in selectors.into_iter().flatten() {
        let Some(Value::Array(requirements)) = selector.get_mut("matchExpressions") else { continue };
        requirements.retain(|requirement| {
            let key = requirement.get("key").and_then(Value::as_str);
            key.is_none_or(|key| !HANDOVER_LABELS.contains(&key))
        });
    }
    object
}

fn subject(kind: Kind, name: &str) -> String {
    format!("{} {name}", kind.name())
}

fn read_failure(resource: &str, error: &ReadError) -> Check {
    Check::unknown("MetalLB objects", format!("failed to read {resource}: {error}"))
}

/// Lists the objects, and adds a check for each failure. Returns `None` if one of MetalLB's own kinds cannot be read,
/// because the results for the others would mislead.
async fn read_objects(namespace: &str, endpoint: &Endpoint, checks: &mut Vec<Check>) -> Option<Store> {
    let mut store = Store::default();
    let mut missing_crds = Vec::new();
    for kind in Kind::CONFIGURATION.into_iter().chain([Kind::Secret, Kind::Namespace]) {
        let api = kind.api(endpoint.client.clone(), namespace);
        match list(endpoint, api.resource_url()).await {
            Ok(items) => {
                let items = items.into_iter().map(after_handover).collect();
                let _ = store.apply(kind, WatchUpdate::Listed { version: String::new(), items });
            }
            // A list is not found only if the CRD of its kind is not installed.
            Err(ReadError::NotFound) => missing_crds.push(kind.name()),
            Err(error) => {
                checks.push(read_failure(kind.plural(), &error));
                if Kind::CONFIGURATION.contains(&kind) {
                    return None;
                }
            }
        }
    }
    if !missing_crds.is_empty() {
        let check = Check::warning("CRDs", format!("the cluster lacks {}", missing_crds.join(", ")));
        checks.push(check.remedy("install the CRDs").command("vipcast manifest crds | kubectl apply -f -"));
    }
    Some(store)
}

/// Warns if the account cannot read the CRDs. An access review cannot show this permission, because it is granted by
/// name.
async fn check_crd_access(endpoint: &Endpoint) -> Option<Check> {
    let api = Kind::Definition.api(endpoint.client.clone(), "");
    let path = format!("{}/{}", api.resource_url(), Kind::Pool.definition());
    let response = get::<Value>(endpoint, &path).await;
    if !matches!(response, Err(ReadError::Failed(CallError::Forbidden(_)))) {
        return None;
    }
    let finding = "the account cannot read the CRDs, so deleting them would withdraw all addresses";
    Some(Check::warning("CRDs", finding).remedy("apply the rules of vipcast manifest rbac --metallbNamespace"))
}

/// Fields that are valid for both programs, but may have another result.
fn object_differences(config: &Config, store: &Store) -> Vec<Check> {
    let mut checks = Vec::new();
    for peer in store.objects(Kind::Peer) {
        for name in ["sourceAddress", "localASN"] {
            if spec_field(peer, name).is_some() {
                let finding = format!("{name} applies; MetalLB's frr-k8s backend disregards it");
                checks.push(Check::pass(subject(Kind::Peer, peer.name()), finding));
            }
        }
        if spec_field(peer, "enableGracefulRestart").is_some() && config.bgp.is_on && !config.vips.is_empty() {
            let finding = "Graceful Restart is not offered, because the session also carries the control-plane VIP";
            checks.push(Check::warning(subject(Kind::Peer, peer.name()), finding));
        }
    }

    let has_internal_peer = store.objects(Kind::Peer).into_iter().any(is_internal_peer);
    for advertisement in store.objects(Kind::BgpAdvertisement) {
        if has_internal_peer && advertisement.spec.get("localPref").is_none() {
            let finding = "LOCAL_PREF is 100, where MetalLB's native backend sends 0; set localPref to keep ECMP while \
                           both run";
            checks.push(Check::pass(subject(Kind::BgpAdvertisement, advertisement.name()), finding));
        }
    }
    checks
}

/// Whether a BGPPeer describes an iBGP session.
fn is_internal_peer(peer: &Object) -> bool {
    let is_dynamic_internal = spec_field(peer, "dynamicASN").is_some_and(|mode| mode == "internal");
    spec_field(peer, "peerASN") == spec_field(peer, "myASN") || is_dynamic_internal
}

/// A field of the object's spec. An empty string and `false` count as unset.
fn spec_field<'a>(object: &'a Object, name: &str) -> Option<&'a Value> {
    object.spec.get(name).filter(|value| **value != "" && **value != false)
}

/// Warns about FRR configuration that users have added to MetalLB's. Objects that cannot be read are skipped.
async fn check_frr_extensions(namespace: &str, endpoint: &Endpoint) -> Vec<Check> {
    let mut subjects = Vec::new();
    let configurations = list::<Object>(endpoint, "/apis/frrk8s.metallb.io/v1beta1/frrconfigurations").await;
    for object in configurations.unwrap_or_default() {
        if !object.name().starts_with(GENERATED_FRR_PREFIX) {
            subjects.push(format!("FRRConfiguration {}", object.name()));
        }
    }
    // MetalLB appends the content of this ConfigMap to FRR's configuration.
    let extras = get::<Value>(endpoint, &format!("/api/v1/namespaces/{namespace}/configmaps/bgpextras")).await;
    if extras.is_ok() {
        subjects.push("ConfigMap bgpextras".to_owned());
    }
    let finding = "has no effect: vipcast runs no FRR and installs no received routes";
    subjects.into_iter().map(|subject| Check::warning(subject, finding)).collect()
}

/// Checks that kube-proxy leaves ARP to the owner of an address: on this host, and in kubeadm's ConfigMap if the account
/// can read that.
async fn check_kube_proxy(endpoint: &Endpoint) -> Option<Check> {
    if let Some(check) = lan::check_strict_arp("default") {
        return Some(check);
    }
    if !lacks_strict_arp(&read_kube_proxy(endpoint).await?) {
        return None;
    }
    let finding = "in IPVS mode without strictARP, every node answers ARP for all Service addresses";
    let remedy = "set ipvs.strictARP to true in the ConfigMap kube-system/kube-proxy, and restart its pods";
    Some(Check::fail("kube-proxy", finding).remedy(remedy))
}

/// Checks that kube-proxy lets Services use the addresses of nodes, if the account can read kubeadm's ConfigMap.
async fn check_node_addresses(endpoint: &Endpoint) -> Option<Check> {
    let configuration = serde_saphyr::from_str(&read_kube_proxy(endpoint).await?).ok()?;
    if !is_ipvs(&configuration) {
        return None;
    }
    let finding = format!("in IPVS mode, {PORTS_ANNOTATION} has no effect, and Services get no address of a node");
    Some(Check::fail("kube-proxy", finding).remedy("use the mode iptables or nftables, or other addresses"))
}

async fn read_kube_proxy(endpoint: &Endpoint) -> Option<String> {
    let config_map: Value = get(endpoint, "/api/v1/namespaces/kube-system/configmaps/kube-proxy").await.ok()?;
    Some(config_map.pointer("/data/config.conf")?.as_str()?.to_owned())
}

fn is_ipvs(configuration: &Value) -> bool {
    configuration.get("mode").is_some_and(|mode| mode == "ipvs")
}

fn lacks_strict_arp(configuration: &str) -> bool {
    let Ok(configuration) = serde_saphyr::from_str::<Value>(configuration) else { return false };
    is_ipvs(&configuration) && configuration.pointer("/ipvs/strictARP") != Some(&Value::Bool(true))
}

/// Warns about interfaces that the administrator has excluded in MetalLB's ConfigMap, if the account can read that.
async fn check_excluded_interfaces(namespace: &str, endpoint: &Endpoint) -> Option<Check> {
    let path = format!("/api/v1/namespaces/{namespace}/configmaps/metallb-excludel2");
    let config_map: Value = get(endpoint, &path).await.ok()?;
    let patterns = added_exclusions(config_map.pointer("/data/excludel2.yaml")?.as_str()?);
    if patterns.is_empty() {
        return None;
    }
    let finding = format!("has no effect, so interfaces that match {} may be answered on", patterns.join(", "));
    Some(Check::warning("ConfigMap metallb-excludel2", finding).remedy("set interfaces in each L2Advertisement"))
}

/// The quoted patterns that are not among MetalLB's defaults.
fn added_exclusions(configuration: &str) -> Vec<String> {
    let configuration: Value = serde_saphyr::from_str(configuration).unwrap_or_default();
    // MetalLB decodes the file as Go decodes JSON, which ignores the case of a key.
    let mut entries = configuration.as_object().into_iter().flatten();
    let entry = entries.find(|(key, _)| key.eq_ignore_ascii_case("announcedInterfacesToExclude"));
    let list = entry.and_then(|(_, value)| value.as_array());
    let patterns = list.into_iter().flatten().filter_map(Value::as_str);
    let added = patterns.filter(|pattern| !DEFAULT_EXCLUSIONS.contains(&pattern.trim_matches(['^', '.', '*', '$'])));
    added.map(shortened).collect()
}

/// Reads the status objects and the speakers' Pods.
async fn read_present(namespace: &str, endpoint: &Endpoint, checks: &mut Vec<Check>) -> Present {
    let mut present = Present::default();
    for (protocol, kind) in [(Protocol::L2, Kind::L2Status), (Protocol::Bgp, Kind::BgpStatus)] {
        match list(endpoint, kind.api(endpoint.client.clone(), namespace).resource_url()).await {
            Ok(statuses) => present.add_statuses(protocol, &statuses),
            // Older releases of MetalLB lack the CRD.
            Err(ReadError::NotFound) => {}
            Err(error) => checks.push(read_failure(kind.plural(), &error)),
        }
    }
    match list(endpoint, &format!("/api/v1/namespaces/{namespace}/pods")).await {
        Ok(pods) => present.add_pods(&pods),
        // vipcast's own account does not need this permission.
        Err(ReadError::Failed(CallError::Forbidden(_))) => {
            checks.push(Check::pass("speakers", "their flags are not compared, because the account cannot list Pods"));
        }
        Err(error) => checks.push(read_failure("pods", &error)),
    }
    present
}

/// Compares the taints of the speakers' nodes with vipcast's tolerations.
async fn check_taints(endpoint: &Endpoint, present: &Present) -> Vec<Check> {
    if !present.has_speakers() {
        return Vec::new();
    }
    match futures::future::try_join(list(endpoint, "/api/v1/nodes"), list(endpoint, taints::DAEMON_SETS)).await {
        Ok((nodes, daemon_sets)) => taints::check(&nodes, &daemon_sets, present),
        Err(ReadError::Failed(CallError::Forbidden(_))) => {
            vec![Check::pass("taints", "they are not compared, because the account cannot list DaemonSets")]
        }
        Err(error) => vec![read_failure("nodes and daemonsets", &error)],
    }
}

async fn read_snapshot(
    settings: &ServicesConfig,
    endpoint: &Endpoint,
    store: Store,
    nodes: Vec<Node>,
) -> Result<Snapshot, ReadError> {
    let scope = settings.namespace.as_ref().map(|name| format!("/namespaces/{name}")).unwrap_or_default();
    // MetalLB serves all namespaces, but the account may be limited to the watched one.
    let services = match list(endpoint, "/api/v1/services").await {
        Err(ReadError::Failed(CallError::Forbidden(_))) => list(endpoint, &format!("/api/v1{scope}/services")).await?,
        result => result?,
    };
    let slices = list(endpoint, &format!("/apis/discovery.k8s.io/v1{scope}/endpointslices")).await?;
    Ok(Snapshot { store, nodes, services, slices })
}

async fn list<T: Clone + DeserializeOwned>(endpoint: &Endpoint, path: &str) -> Result<Vec<T>, ReadError> {
    get::<ObjectList<T>>(endpoint, path).await.map(|list| list.items)
}

async fn get<T: DeserializeOwned>(endpoint: &Endpoint, path: &str) -> Result<T, ReadError> {
    let response = async {
        let request = http::Request::get(path).body(Vec::new()).map_err(kube::Error::HttpError)?;
        endpoint.client.request(request).await
    };
    match tokio::time::timeout(TIMEOUT, response).await {
        Ok(Ok(object)) => Ok(object),
        Ok(Err(kube::Error::Api(status))) if status.code == StatusCode::NOT_FOUND.as_u16() => Err(ReadError::NotFound),
        Ok(Err(error)) => Err(ReadError::Failed(call_error(error))),
        Err(_) => Err(ReadError::Failed(CallError::timeout(TIMEOUT))),
    }
}
