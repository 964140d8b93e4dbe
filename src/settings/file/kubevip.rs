//! kube-vip's file formats: `start -c` from v0.1 and v0.3, and the current `--config-file`.
//!
//! Keys are case-insensitive, as in Go's JSON decoder, and legacy names are accepted. Unlike kube-vip, vipcast applies
//! every supported key and warns about unknown ones.

mod keys;

use secrecy::SecretString;

use super::place::Source;
use super::tree::{Entry, MAX_EXPANSION, Node, Value, expansion_error};
use super::{FileOptions, FilePeer, Place};
use crate::settings::bfd;
use crate::settings::mpbgp::{MpBgp, MpBgpError};
use crate::settings::options::{Kind, LB_BACKEND_PORT, LB_BIND, LEADER_ELECTION, LOAD_BALANCERS, PEER_ADDRESS, Spec};
use crate::settings::peer::{BGP_PORT, asn, before_colon, parse_address};
use crate::settings::scalar::{decimal, go_bool, host_port, is_interface_name};
use crate::settings::typo::{MAX_TYPO_DISTANCE, distance};
use crate::settings::{BfdSettings, Hops, PeerHost, PeerSettings, password_rules};
use keys::{Conversion, Key, PEER, Section, TOP};

/// The node name, if the file sets it.
pub(super) fn node_name(root: &Node) -> Option<&Node> {
    let is_name = |entry: &&Entry| ["nodename", "leasenodename"].contains(&entry.key.to_lowercase().as_str());
    root.entries().iter().find(is_name).map(|entry| &entry.value)
}

/// Converts a file to option values.
pub(super) fn convert(root: &Node, file: &Source) -> FileOptions {
    let mut options = FileOptions::default();
    section(root, &TOP, file, &mut options);
    single_node(root, file, &mut options);
    options
}

/// Converts the keys of a mapping.
fn section(node: &Node, layout: &Section, file: &Source, options: &mut FileOptions) {
    if !matches!(node.value, Value::Map(_)) {
        if !matches!(node.value, Value::Null) {
            options.error(&file.place(node), "is not a mapping of keys to values");
        }
        return;
    }

    let keys = &layout.keys();
    let mut seen: Vec<(&str, usize)> = Vec::new();
    for entry in node.entries() {
        let Some(key) = find(keys, &entry.key) else {
            options.warn(
                &file.key(entry),
                format!("is not a kube-vip key and is ignored{}", suggestion(keys, &entry.key)),
            );
            continue;
        };
        if let Some((_, line)) = seen.iter().find(|(name, _)| *name == key.name) {
            let text = format!("appears twice, first in line {line} (keys are case-insensitive)");
            options.error(&file.key(entry), text);
            continue;
        }
        seen.push((key.name, entry.at.line));
        if !matches!(entry.value.value, Value::Null) {
            convert_entry(key, entry, file, options);
        }
    }
}

fn find<'a>(keys: &'a [Key], name: &str) -> Option<&'a Key> {
    keys.iter().find(|key| key.name.eq_ignore_ascii_case(name))
}

fn suggestion(keys: &[Key], name: &str) -> String {
    let name = name.to_lowercase();
    match keys.iter().map(|key| (distance(&name, &key.name.to_lowercase()), key.name)).min() {
        Some((..=MAX_TYPO_DISTANCE, known)) => format!("; did you mean {known}?"),
        _ => String::new(),
    }
}

fn convert_entry(key: &Key, entry: &Entry, file: &Source, options: &mut FileOptions) {
    let value = &entry.value;
    match key.conversion {
        Conversion::Option(spec) => option(spec, value, file, options),
        Conversion::Section(layout) => section(value, layout, file, options),
        Conversion::Peers => {
            let peers = value.items().iter().filter_map(|item| peer(item, file, options)).collect();
            if !matches!(value.value, Value::List(_)) {
                options.error(&file.place(value), "is not a list; expected a list of peers");
            }
            options.peers = Some((file.place(value), peers));
        }
        Conversion::SinglePeer => single_peer(value, file, options),
        Conversion::Balancers => balancers(value, file, options),
        Conversion::RaftPeers(spec) => raft_peers(spec, value, file, options),
        Conversion::Ignored(reason) => options.warn(&file.key(entry), format!("is ignored: {reason}")),
        Conversion::Part => {}
    }
}

/// Sets an option from a scalar or a list.
fn option(spec: &'static Spec, value: &Node, file: &Source, options: &mut FileOptions) {
    let place = file.place(value);
    match &value.value {
        Value::Scalar { text, quoted } if !quoted && is_go_zero_value(spec, text) => {}
        Value::Scalar { text, quoted } => options.set(spec, normalize_bool(spec, text, *quoted), place),
        Value::List(items) if spec.kind.is_list() => {
            for item in items {
                match &item.value {
                    Value::Scalar { text, .. } => options.push(spec, text, place.clone()),
                    Value::Null => {}
                    Value::List(_) | Value::Map(_) => options.error(&file.place(item), "is not a single value"),
                }
            }
        }
        Value::List(_) => options.error(&place, "is a list; expected one value"),
        Value::Map(_) => options.error(&place, "is a mapping; expected one value"),
        Value::Null => {}
    }
}

/// Whether the value is Go's zero value for an unset number, which `sample config` prints. Log level 0 is also the
/// default.
fn is_go_zero_value(spec: &Spec, text: &str) -> bool {
    text == "0" && matches!(spec.value, "PORT" | "AS" | "SECONDS" | "CHECKS" | "NUMBER")
}

/// Normalizes the unquoted booleans of YAML 1.1, which kube-vip's parser accepts.
fn normalize_bool<'a>(spec: &Spec, text: &'a str, quoted: bool) -> &'a str {
    match text {
        "yes" | "Yes" | "YES" | "on" | "On" | "ON" | "y" | "Y" if spec.kind == Kind::Switch && !quoted => "true",
        "no" | "No" | "NO" | "off" | "Off" | "OFF" | "n" | "N" if spec.kind == Kind::Switch && !quoted => "false",
        _ => text,
    }
}

/// Looks up a key case-insensitively, as kube-vip does.
fn value<'a>(node: &'a Node, name: &str) -> Option<&'a Node> {
    node.entries().iter().find(|entry| entry.key.eq_ignore_ascii_case(name)).map(|entry| &entry.value)
}

fn scalar<'a>(node: &'a Node, name: &str) -> Option<(&'a str, &'a Node)> {
    let found = value(node, name)?;
    match &found.value {
        Value::Scalar { text, .. } if !text.is_empty() => Some((text, found)),
        _ => None,
    }
}

/// In all kube-vip versions, `singleNode: true` disables both Raft and any configured lease.
fn single_node(root: &Node, file: &Source, options: &mut FileOptions) {
    let Some((text, node)) = scalar(root, "singleNode") else { return };
    if go_bool(normalize_bool(&LEADER_ELECTION, text, false)) != Some(true) {
        return;
    }
    // Such a file would use the member election, which needs no further setting.
    let are_members = value(root, "remotePeers").is_some() && value(root, "enableBGP").is_none();
    let remedy = if are_members { "" } else { " and set enableLeaderElection: true" };
    options.warn(
        &file.place(node),
        format!(
            "disables leader election, as in kube-vip, so every node with this file announces; if there are several \
             nodes, remove it{remedy}"
        ),
    );
    options.set(&LEADER_ELECTION, "false", file.place(node));
}

/// Converts Raft peers to the `id:address:port` form of the legacy variables.
fn raft_peers(spec: &'static Spec, value: &Node, file: &Source, options: &mut FileOptions) {
    let items = if let Value::List(items) = &value.value { items } else { std::slice::from_ref(value) };
    let text = |item: &Node| match &item.value {
        Value::Scalar { text, .. } => text.clone(),
        _ => ["id", "address", "port"].map(|key| scalar(item, key).map_or("", |(text, _)| text)).join(":"),
    };
    // A peer without a name and address is Go's zero value.
    let all: Vec<String> = items.iter().map(text).filter(|text| !matches!(text.as_str(), "" | "::" | "::0")).collect();
    if !all.is_empty() {
        options.set(spec, all.join(","), file.place(value));
    }
}

/// Converts each load balancer port to `--loadBalancers` syntax. Current files list several ports; legacy files have
/// one.
fn balancers(list: &Node, file: &Source, options: &mut FileOptions) {
    if !matches!(list.value, Value::List(_) | Value::Null) {
        options.error(&file.place(list), "is not a list; expected a list of load balancers, such as [{port: 8443}]");
    }
    let text = |node, key| scalar(node, key).map_or("", |(text, _)| text);
    // The backend port used if the members are the backends.
    let mut members_port = None;
    let mut copied_bytes = 0;
    for item in list.items() {
        section(item, &keys::BALANCER, file, options);
        let backends = value(item, "backends").map(Node::items).unwrap_or_default();
        let backends: Vec<String> = backends.iter().map(|backend| server(backend, file, options)).collect();
        if backends.is_empty()
            && let Some(port) = value(item, "backendPort")
        {
            let before = members_port.replace(text(item, "backendPort"));
            if before.is_some_and(|before| before != text(item, "backendPort")) {
                options.error(&file.place(port), "differs from another load balancer's; list the backends of this one");
            }
            option(&LB_BACKEND_PORT, port, file, options);
        }
        let vip_flag = match scalar(item, "bindToVip")
            .map(|(text, node)| (go_bool(normalize_bool(&LB_BIND, text, false)), node))
        {
            Some((None, node)) => {
                options.error(&file.place(node), "is not a boolean; expected true or false");
                ""
            }
            Some((Some(true), _)) => ";vip",
            Some((Some(false), _)) | None => "",
        };
        let ports = value(item, "ports").map_or(std::slice::from_ref(item), Node::items);
        for port in ports {
            let kind = text(port, "type");
            let backends = backends.join(" ");
            let balancer = format!("{};type={kind}{vip_flag};backends={backends}", text(port, "port"));
            copied_bytes += balancer.len();
            if copied_bytes > MAX_EXPANSION {
                return options.error(&file.place(item), expansion_error("the backends of all ports"));
            }
            options.push(&LOAD_BALANCERS, &balancer, file.place(item));
        }
    }
}

/// A backend as `HOST:PORT`. Legacy `type: http` backends have a URL instead of an address.
fn server(backend: &Node, file: &Source, options: &mut FileOptions) -> String {
    section(backend, &keys::BACKEND, file, options);
    let text = |key| scalar(backend, key).map_or("", |(text, _)| text);
    let Some((url, node)) = scalar(backend, "url").or_else(|| scalar(backend, "rawURL")) else {
        return host_port(text("address"), text("port"));
    };
    let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    if !scheme.eq_ignore_ascii_case("http") {
        options.error(&file.place(node), "is not an http:// URL; for other backends, set address and port");
    }
    if !path.is_empty() {
        options.warn(&file.place(node), "has a path, which is ignored because vipcast forwards TCP connections");
    }
    let has_port = authority.rsplit_once(':').is_some_and(|(_, port)| !port.ends_with(']'));
    if has_port { authority.to_owned() } else { format!("{authority}:80") }
}

/// Converts the `--peerAddress` peer, appending its port to the address.
fn single_peer(value: &Node, file: &Source, options: &mut FileOptions) {
    section(value, &keys::SINGLE_PEER, file, options);
    let Some((address, node)) = scalar(value, "address") else { return };
    let Some((port, _)) = scalar(value, "port") else { return };

    // A port in the address takes precedence.
    let Some((ip, BGP_PORT)) = parse_address(address) else { return };
    let Some(port) = decimal(port).and_then(|port| u16::try_from(port).ok()) else { return };
    let address = std::net::SocketAddr::new(ip, if port == 0 { BGP_PORT } else { port });
    options.set(&PEER_ADDRESS, address.to_string(), file.place(node));
}

fn peer(node: &Node, file: &Source, options: &mut FileOptions) -> Option<FilePeer> {
    let before = options.errors.len();
    section(node, &PEER, file, options);
    let mut reader = PeerReader { node, file, options };
    let (host, mut port) = match reader.host() {
        Some((host, port)) => (Some(host), port),
        None => (None, BGP_PORT),
    };
    if let Some(given) =
        reader.read("port", |text| decimal(text).and_then(|n| u16::try_from(n).ok()), "expected 1 to 65535")
        && given != 0
    {
        port = given;
    }
    let asn = reader.asn(host.as_ref());
    let multihop = reader.read("multiHop", go_bool, "expected true or false").unwrap_or_default();
    let password = reader.password();
    let mpbgp = reader.mpbgp();
    let bfd = reader.bfd();
    if options.errors.len() > before {
        return None;
    }
    let peer = PeerSettings { password, hops: Hops::multihop(multihop), bfd, ..PeerSettings::new(host?, port, asn) };
    Some(FilePeer { place: file.place(node), peer, mpbgp, settings: Vec::new() })
}

struct PeerReader<'a> {
    node: &'a Node,
    file: &'a Source,
    options: &'a mut FileOptions,
}

impl PeerReader<'_> {
    fn place(&self, node: &Node) -> Place {
        self.file.place(node)
    }

    fn read<T>(&mut self, key: &str, read: impl Fn(&str) -> Option<T>, expected: &str) -> Option<T> {
        let (text, node) = scalar(self.node, key)?;
        let value = read(text);
        if value.is_none() {
            self.options.error(&self.place(node), format!("is invalid (not shown); {expected}"));
        }
        value
    }

    fn host(&mut self) -> Option<(PeerHost, u16)> {
        match (scalar(self.node, "address"), scalar(self.node, "interface")) {
            (Some((address, node)), _) => {
                let host = parse_address(address).map(|(ip, port)| (PeerHost::Address(ip), port));
                if host.is_none() {
                    self.options
                        .error(&self.place(node), "is not an IP address (not shown); host names are not supported");
                }
                host
            }
            (None, Some((name, _))) if is_interface_name(name) => {
                Some((PeerHost::Interface(name.to_owned()), BGP_PORT))
            }
            (None, Some((_, node))) => {
                self.options.error(
                    &self.place(node),
                    "is not a valid interface name (not shown); expected a value such as eth0",
                );
                None
            }
            (None, None) => {
                self.options.error(
                    &self.place(self.node),
                    "has no address; give the peer's IP address, or the interface of an unnumbered peer",
                );
                None
            }
        }
    }

    fn asn(&mut self, host: Option<&PeerHost>) -> Option<u32> {
        match (scalar(self.node, "as").filter(|(text, _)| *text != "0"), host) {
            (Some((text, node)), _) => {
                let quoted = before_colon(text);
                asn(text)
                    .map_err(|reason| self.options.error(&self.place(node), format!("AS number {quoted} {reason}")))
                    .ok()
            }
            (None, Some(PeerHost::Address(_))) => {
                self.options.error(&self.place(self.node), "has no as; expected the peer's AS number, 1 to 4294967295");
                None
            }
            (None, Some(PeerHost::Interface(_)) | None) => None,
        }
    }

    fn password(&mut self) -> Option<SecretString> {
        let (text, node) = scalar(self.node, "password")?;
        match password_rules(text.as_bytes()) {
            Ok(()) => Some(text.into()),
            Err(reason) => {
                self.options.error(&self.place(node), reason);
                None
            }
        }
    }

    fn mpbgp(&mut self) -> MpBgp {
        let mut given = MpBgp::default();
        for (key, name) in [("mpbgpNexthop", "mpbgp_nexthop"), ("mpbgpIPv4", "mpbgp_ipv4"), ("mpbgpIPv6", "mpbgp_ipv6")]
        {
            let Some((text, node)) = scalar(self.node, key) else { continue };
            if let Err(MpBgpError::InvalidValue(reason)) = given.set(name, text) {
                self.options.error(&self.place(node), format!("{text:?} {reason}"));
            }
        }
        given
    }

    fn bfd(&mut self) -> Option<BfdSettings> {
        let (_, node) = scalar(self.node, "bfdEnabled")?;
        // Zero is Go's value for an unset field.
        let part = |key: &str| scalar(self.node, key).map_or("", |(text, _)| text.trim_start_matches('0'));
        let parts = ["bfdReceiveInterval", "bfdTransmitInterval", "bfdDetectMultiplier"].map(part).join(";");
        let enabled = scalar(self.node, "bfdEnabled").map_or("", |(text, _)| text);
        let place = self.place(node);
        match bfd::parse(&format!("{enabled};{parts}"), false) {
            Ok((bfd, notes)) => {
                for note in notes {
                    self.options.warn(&place, note);
                }
                bfd
            }
            Err(errors) => {
                for error in errors {
                    self.options.error(&place, error);
                }
                None
            }
        }
    }
}
