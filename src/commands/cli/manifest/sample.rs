//! `sample config` and `sample manifest`, in the format of kube-vip 0.1.

use k8s_openapi::api::core::v1::{
    Capabilities, Container, HostPathVolumeSource, Pod, PodSpec, SecurityContext, Volume, VolumeMount,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::Serialize;

use super::options::{Options, image};
use super::{Manifest, ManifestRequest, option_error, yaml};
use crate::settings::options::named;
use crate::settings::{ConfigErrors, go_bool, listed};

/// The configuration file's path, on the node and in the pod.
const CONFIG: &str = "/etc/kube-vip/config.yaml";
/// The whole directory is mounted, because it may also contain the member key.
const DIRECTORY: &str = "/etc/kube-vip";

/// The keys of version 0.1.1, in its order.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Config {
    local_peer: Peer,
    remote_peers: Vec<Peer>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    add_peers_as_backends: bool,
    vip: String,
    #[serde(rename = "gratuitousARP")]
    gratuitous_arp: bool,
    single_node: bool,
    start_as_leader: bool,
    interface: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    member_key_file: String,
    load_balancers: Vec<LoadBalancer>,
}

#[derive(Clone, Serialize)]
struct Peer {
    id: String,
    address: String,
    port: u16,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct LoadBalancer {
    name: String,
    #[serde(rename = "type")]
    kind: String,
    port: u16,
    bind_to_vip: bool,
    backends: Vec<Backend>,
}

#[derive(Serialize)]
struct Backend {
    port: u16,
    address: String,
}

/// Generates the file from the legacy flags, defaulting to the examples in kube-vip's documentation.
///
/// # Errors
/// If a value is malformed.
pub(super) fn config(options: &Options<'_>) -> Result<Manifest, ConfigErrors> {
    let peers_are_backends = is_on(options, "addPeersToLB");
    let examples = if peers_are_backends { "" } else { "192.168.0.1:6443,192.168.0.2:6443,192.168.0.3:6443" };
    let balancer = load_balancer(options, examples)?;

    let local = text(options, "localPeer", "server1:192.168.0.1:10000");
    let local_peer = peer(&local).ok_or_else(|| invalid_value(options, "localPeer", "id:address:port"))?;
    let remote = text(options, "remotePeers", "server2:192.168.0.2:10000,server3:192.168.0.3:10000");
    let remote_peers = listed(&remote).map(peer).collect::<Option<_>>();
    let remote_peers = remote_peers.ok_or_else(|| invalid_value(options, "remotePeers", "id:address:port"))?;

    let config = Config {
        local_peer,
        remote_peers,
        add_peers_as_backends: peers_are_backends,
        vip: text(options, "vip", "192.168.0.75"),
        gratuitous_arp: is_on(options, "arp"),
        single_node: is_on(options, "singleNode"),
        start_as_leader: is_on(options, "startAsLeader"),
        interface: text(options, "interface", "eth0"),
        member_key_file: text(options, "memberKeyFile", ""),
        load_balancers: vec![balancer],
    };
    Ok(Manifest { yaml: yaml::document(&config), notes: Vec::new() })
}

fn load_balancer(options: &Options<'_>, default_backends: &str) -> Result<LoadBalancer, ConfigErrors> {
    let port = text(options, "lbPort", "8443");
    let port = port.parse().map_err(|_| invalid_value(options, "lbPort", "a port"))?;

    let list = text(options, "lbBackends", default_backends);
    let backends = listed(&list).map(backend).collect::<Option<_>>();
    let backends = backends.ok_or_else(|| invalid_value(options, "lbBackends", "a list of address:port"))?;

    Ok(LoadBalancer {
        name: text(options, "lbName", "Example Load Balancer"),
        kind: text(options, "lbType", "tcp"),
        port,
        bind_to_vip: is_on(options, "lbBindToVip"),
        backends,
    })
}

fn invalid_value(options: &Options<'_>, flag: &str, expected: &str) -> ConfigErrors {
    let Some(spec) = named(flag) else { return ConfigErrors(Vec::new()) };
    option_error(spec, format!("{:?} is not {expected}", spec_text(options, flag)))
}

fn spec_text<'a>(options: &'a Options<'_>, flag: &str) -> &'a str {
    match named(flag) {
        Some(spec) if options.is_given(spec) => options.raw.get(spec).text,
        Some(_) | None => "",
    }
}

fn text(options: &Options<'_>, flag: &str, otherwise: &str) -> String {
    let given = spec_text(options, flag);
    if given.is_empty() { otherwise.to_owned() } else { given.to_owned() }
}

fn is_on(options: &Options<'_>, flag: &str) -> bool {
    go_bool(spec_text(options, flag)) == Some(true)
}

fn peer(item: &str) -> Option<Peer> {
    let (rest, port) = item.rsplit_once(':')?;
    let (id, address) = rest.split_once(':')?;
    Some(Peer { id: id.to_owned(), address: address.to_owned(), port: port.parse().ok()? })
}

fn backend(item: &str) -> Option<Backend> {
    let (address, port) = item.rsplit_once(':')?;
    Some(Backend { port: port.parse().ok()?, address: address.to_owned() })
}

/// The pod that reads the sample file.
pub(super) fn manifest(request: &ManifestRequest) -> Pod {
    let list = |items: &[&str]| items.iter().map(|item| (*item).to_owned()).collect::<Vec<_>>();
    // A load balancer may have a port below 1024.
    let added = list(&["NET_ADMIN", "NET_BIND_SERVICE", "NET_RAW"]);
    let capabilities = Capabilities { add: Some(added), drop: Some(list(&["ALL"])) };
    let container = Container {
        name: "kube-vip".to_owned(),
        image: Some(image(request.image.as_deref())),
        image_pull_policy: Some("IfNotPresent".to_owned()),
        command: Some(list(&["/kube-vip", "start", "-c", CONFIG])),
        security_context: Some(SecurityContext { capabilities: Some(capabilities), ..SecurityContext::default() }),
        volume_mounts: Some(vec![VolumeMount {
            mount_path: DIRECTORY.to_owned(),
            name: "config".to_owned(),
            read_only: Some(true),
            ..VolumeMount::default()
        }]),
        ..Container::default()
    };

    let host_path = Some(HostPathVolumeSource { path: DIRECTORY.to_owned(), type_: Some("Directory".to_owned()) });
    let spec = PodSpec {
        containers: vec![container],
        host_network: Some(true),
        volumes: Some(vec![Volume { name: "config".to_owned(), host_path, ..Volume::default() }]),
        ..PodSpec::default()
    };

    let metadata = ObjectMeta {
        name: Some("kube-vip".to_owned()),
        namespace: Some("kube-system".to_owned()),
        ..ObjectMeta::default()
    };
    Pod { metadata, spec: Some(spec), status: None }
}
