//! `sample config` and `sample manifest`, in the format of kube-vip 0.1.

use k8s_openapi::api::core::v1::{
    Capabilities, Container, HostPathVolumeSource, Pod, PodSpec, SecurityContext, Volume, VolumeMount,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::Serialize;

use super::image::Image;
use super::options::Options;
use super::{Manifest, ManifestRequest, option_error, to_strings, yaml};
use vipcast_settings::options::{
    ADD_PEERS, ARP, INTERFACE, LB_BACKENDS, LB_BIND, LB_NAME, LB_PORT, LB_TYPE, LOCAL_PEER, MEMBER_KEY, REMOTE_PEERS,
    SINGLE_NODE, START_AS_LEADER, Spec, VIP,
};
use vipcast_settings::{ConfigErrors, listed};

/// The configuration file's path, on the node and in the pod.
const CONFIG: &str = "/etc/kube-vip/config.yaml";
/// The whole directory is mounted, because it also contains the member key.
const DIRECTORY: &str = "/etc/kube-vip";
/// Where the sample expects the members' key, unless `--memberKeyFile` names another path.
const KEY_FILE: &str = "/etc/kube-vip/member.key";
/// The volume that holds that directory.
const VOLUME: &str = "config";
/// How an error describes a valid peer.
const PEER_SYNTAX: &str = "id:address:port";

/// The configuration file of kube-vip 0.1.1, with the keys in that version's order.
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
    let peers_are_backends = options.is_on(&ADD_PEERS);
    // A load balancer without backends uses the members.
    let example_backends = if peers_are_backends { "" } else { "192.168.0.1:6443,192.168.0.2:6443,192.168.0.3:6443" };
    let balancer = load_balancer(options, example_backends)?;

    let local_peer_text = value_or(options, &LOCAL_PEER, "server1:192.168.0.1:10000");
    let local_peer = parse_peer(&local_peer_text).ok_or_else(|| invalid_value(options, &LOCAL_PEER, PEER_SYNTAX))?;
    let remote_peers_text = value_or(options, &REMOTE_PEERS, "server2:192.168.0.2:10000,server3:192.168.0.3:10000");
    let remote_peers = listed(&remote_peers_text).map(parse_peer).collect::<Option<_>>();
    let remote_peers = remote_peers.ok_or_else(|| invalid_value(options, &REMOTE_PEERS, PEER_SYNTAX))?;

    // A single node has no member port.
    let single_node = options.is_on(&SINGLE_NODE);
    let default_key_file = if single_node { "" } else { KEY_FILE };

    let config = Config {
        local_peer,
        remote_peers,
        add_peers_as_backends: peers_are_backends,
        vip: value_or(options, &VIP, "192.168.0.75"),
        gratuitous_arp: options.is_on(&ARP),
        single_node,
        start_as_leader: options.is_on(&START_AS_LEADER),
        interface: value_or(options, &INTERFACE, "eth0"),
        member_key_file: value_or(options, &MEMBER_KEY, default_key_file),
        load_balancers: vec![balancer],
    };
    let mut yaml = yaml::document(&config);
    if !config.member_key_file.is_empty() {
        yaml.push_str(
            "# Generate one key with `openssl rand -hex 32`, and store it as memberKeyFile on every member.\n",
        );
    }
    Ok(Manifest { yaml, notes: Vec::new() })
}

fn load_balancer(options: &Options<'_>, default_backends: &str) -> Result<LoadBalancer, ConfigErrors> {
    let port = value_or(options, &LB_PORT, "8443");
    let port = port.parse().map_err(|_| invalid_value(options, &LB_PORT, "a port"))?;

    let list = value_or(options, &LB_BACKENDS, default_backends);
    let backends = listed(&list).map(parse_backend).collect::<Option<_>>();
    let backends = backends.ok_or_else(|| invalid_value(options, &LB_BACKENDS, "a list of address:port"))?;

    Ok(LoadBalancer {
        name: value_or(options, &LB_NAME, "Example Load Balancer"),
        kind: value_or(options, &LB_TYPE, "tcp"),
        port,
        bind_to_vip: options.is_on(&LB_BIND),
        backends,
    })
}

fn invalid_value(options: &Options<'_>, spec: &'static Spec, expected: &str) -> ConfigErrors {
    option_error(spec, format!("{:?} is not {expected}", options.raw.get(spec).text))
}

/// The option's explicit value, or else `example`. The daemon's default does not apply to the sample.
fn value_or(options: &Options<'_>, spec: &'static Spec, example: &str) -> String {
    match options.first_value(spec) {
        None | Some("") => example.to_owned(),
        Some(value) => value.to_owned(),
    }
}

/// Parses `ID:ADDRESS:PORT`.
fn parse_peer(item: &str) -> Option<Peer> {
    let (rest, port) = item.rsplit_once(':')?;
    let (id, address) = rest.split_once(':')?;
    Some(Peer { id: id.to_owned(), address: address.to_owned(), port: port.parse().ok()? })
}

/// Parses `ADDRESS:PORT`.
fn parse_backend(item: &str) -> Option<Backend> {
    let (address, port) = item.rsplit_once(':')?;
    Some(Backend { port: port.parse().ok()?, address: address.to_owned() })
}

/// The pod that reads the sample file.
pub(super) fn manifest(request: &ManifestRequest) -> Pod {
    // A load balancer may have a port below 1024.
    let added = to_strings(&["NET_ADMIN", "NET_BIND_SERVICE", "NET_RAW"]);
    let capabilities = Capabilities { add: Some(added), drop: Some(to_strings(&["ALL"])) };
    let container = Container {
        name: "kube-vip".to_owned(),
        image: Some(Image::new(request.image.as_deref()).reference().to_owned()),
        image_pull_policy: Some("IfNotPresent".to_owned()),
        command: Some(to_strings(&["/kube-vip", "start", "-c", CONFIG])),
        security_context: Some(SecurityContext { capabilities: Some(capabilities), ..SecurityContext::default() }),
        volume_mounts: Some(vec![VolumeMount {
            mount_path: DIRECTORY.to_owned(),
            name: VOLUME.to_owned(),
            read_only: Some(true),
            ..VolumeMount::default()
        }]),
        ..Container::default()
    };

    let host_path = Some(HostPathVolumeSource { path: DIRECTORY.to_owned(), type_: Some("Directory".to_owned()) });
    let spec = PodSpec {
        containers: vec![container],
        host_network: Some(true),
        volumes: Some(vec![Volume { name: VOLUME.to_owned(), host_path, ..Volume::default() }]),
        ..PodSpec::default()
    };

    let metadata = ObjectMeta {
        name: Some("kube-vip".to_owned()),
        namespace: Some("kube-system".to_owned()),
        ..ObjectMeta::default()
    };
    Pod { metadata, spec: Some(spec), status: None }
}
