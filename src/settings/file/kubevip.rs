//! kube-vip's file formats: `start -c` from v0.1 and v0.3, and the current `--config-file`.
//!
//! Keys are case-insensitive, as in Go's JSON decoder, and legacy names are accepted. Unlike kube-vip, vipcast applies
//! every supported key and warns about unknown ones.

mod balancers;
mod keys;
mod peers;

use std::collections::BTreeMap;

use super::FileOptions;
use super::place::Source;
use super::tree::{Entry, Node, Value};
use crate::options::{Kind, LEADER_ELECTION, Spec};
use crate::scalar::go_bool;
use crate::typo::{MAX_TYPO_DISTANCE, distance};
use balancers::convert_balancers;
use keys::{Conversion, Key, Section, TOP};
use peers::{convert_peer, convert_single_peer};
use vipcast_base::message::Message;

/// The node name, if the file sets it.
pub(super) fn node_name(root: &Node) -> Option<&Node> {
    /// The `kube_vip_keys` of `--nodeName`, in lower case. The name is needed before the file is converted.
    const KEYS: [&str; 2] = ["nodename", "leasenodename"];
    let entry = root.entries().iter().find(|entry| KEYS.contains(&entry.key.to_lowercase().as_str()))?;
    Some(&entry.value)
}

/// Converts a file to option values.
pub(super) fn convert(root: &Node, file: &Source) -> FileOptions {
    let mut options = FileOptions::default();
    convert_section(root, &TOP, file, &mut options);
    convert_single_node(root, file, &mut options);
    options
}

/// Converts the keys of a mapping.
fn convert_section(node: &Node, layout: &Section, file: &Source, options: &mut FileOptions) {
    match node.value {
        Value::Map(_) => {}
        Value::Null => return,
        Value::Scalar { .. } | Value::List(_) => {
            options.error(&file.place(node), "is not a mapping of keys to values");
            return;
        }
    }

    let keys = &layout.keys();
    let mut first_lines: BTreeMap<&str, usize> = BTreeMap::new();
    for entry in node.entries() {
        // An unknown key is only a warning, because a file that kube-vip accepts must keep working.
        let Some(key) = find_key(keys, &entry.key) else {
            let cause = "is not a kube-vip key and is ignored".to_owned();
            options.warn(&file.key(entry), Message::plain(cause).with_remedy(suggestion(keys, &entry.key)));
            continue;
        };
        if let Some(line) = first_lines.get(key.name) {
            let text = format!("appears twice, first in line {line} (keys are case-insensitive)");
            options.error(&file.key(entry), text);
            continue;
        }
        first_lines.insert(key.name, entry.at.line);

        // A key without a value is unset.
        if !matches!(entry.value.value, Value::Null) {
            convert_entry(key, entry, file, options);
        }
    }
}

fn find_key<'a>(keys: &'a [Key], name: &str) -> Option<&'a Key> {
    keys.iter().find(|key| key.name.eq_ignore_ascii_case(name))
}

/// The hint that follows the warning about an unknown key. `None` unless the key looks like a typo. Unlike
/// `typo::closest`, this ignores case.
fn suggestion(keys: &[Key], name: &str) -> Option<String> {
    let name = name.to_lowercase();
    let distances = keys.iter().map(|key| (distance(&name, &key.name.to_lowercase()), key.name));
    let (distance, closest) = distances.min()?;
    (distance <= MAX_TYPO_DISTANCE).then(|| format!("did you mean {closest}?"))
}

fn convert_entry(key: &Key, entry: &Entry, file: &Source, options: &mut FileOptions) {
    let value = &entry.value;
    match key.conversion {
        Conversion::Option(spec) => convert_option(spec, value, file, options),
        Conversion::Section(layout) => convert_section(value, layout, file, options),
        Conversion::Peers => {
            let peers = value.items().iter().filter_map(|item| convert_peer(item, file, options)).collect();
            if !matches!(value.value, Value::List(_)) {
                options.error(&file.place(value), ("is not a list", "expected a list of peers"));
            }
            options.peers = Some((file.place(value), peers));
        }
        Conversion::SinglePeer => convert_single_peer(value, file, options),
        Conversion::Balancers => convert_balancers(value, file, options),
        Conversion::RaftPeers(spec) => convert_raft_peers(spec, value, file, options),
        Conversion::Ignored(reason) => options.warn(&file.key(entry), format!("is ignored: {reason}")),
        Conversion::ReadByParent => {}
    }
}

/// Sets an option from a scalar or a list.
fn convert_option(spec: &'static Spec, value: &Node, file: &Source, options: &mut FileOptions) {
    let place = file.place(value);
    match &value.value {
        Value::Scalar { text, quoted } if !quoted && is_go_zero_value(spec, text) => {}
        Value::Scalar { text, .. } if spec.kind == Kind::Switch => options.set(spec, normalize_bool(text), place),
        Value::Scalar { text, .. } => options.set(spec, text, place),
        Value::List(items) if spec.kind.is_list() => {
            for item in items {
                match &item.value {
                    Value::Scalar { text, .. } => options.push(spec, text, place.clone()),
                    Value::Null => {}
                    Value::List(_) | Value::Map(_) => options.error(&file.place(item), "is not a single value"),
                }
            }
        }
        Value::List(_) => options.error(&place, ("is a list", "expected one value")),
        Value::Map(_) => options.error(&place, ("is a mapping", "expected one value")),
        Value::Null => {}
    }
}

/// Whether the value is Go's zero value for an unset number, which `sample config` prints. Log level 0 is also the
/// default. Numeric options are recognised by their placeholder, because not all of them declare a range.
fn is_go_zero_value(spec: &Spec, text: &str) -> bool {
    text == "0" && matches!(spec.value, "PORT" | "AS" | "SECONDS" | "CHECKS" | "NUMBER")
}

/// Parses a boolean in any spelling of Go or YAML 1.1.
fn parse_bool(text: &str) -> Option<bool> {
    go_bool(normalize_bool(text))
}

/// Translates the booleans of YAML 1.1, which kube-vip's parser accepts, to those of flags. Other text is unchanged.
fn normalize_bool(text: &str) -> &str {
    match text {
        "yes" | "Yes" | "YES" | "on" | "On" | "ON" | "y" | "Y" => "true",
        "no" | "No" | "NO" | "off" | "Off" | "OFF" | "n" | "N" => "false",
        _ => text,
    }
}

/// Looks up a key case-insensitively, as kube-vip does.
fn lookup<'a>(node: &'a Node, name: &str) -> Option<&'a Node> {
    let entry = node.entries().iter().find(|entry| entry.key.eq_ignore_ascii_case(name))?;
    Some(&entry.value)
}

/// The text and node of a key, if its value is a non-empty scalar.
fn lookup_scalar<'a>(node: &'a Node, name: &str) -> Option<(&'a str, &'a Node)> {
    let value = lookup(node, name)?;
    match value.text()? {
        "" => None,
        text => Some((text, value)),
    }
}

/// The text of a scalar, or an empty string if it is unset.
fn lookup_text<'a>(node: &'a Node, name: &str) -> &'a str {
    lookup_scalar(node, name).map_or("", |(text, _)| text)
}

/// In all kube-vip versions, `singleNode: true` disables both Raft and any configured lease.
fn convert_single_node(root: &Node, file: &Source, options: &mut FileOptions) {
    let Some((text, node)) = lookup_scalar(root, "singleNode") else { return };
    if parse_bool(text) != Some(true) {
        return;
    }

    // Such a file would use the member election, which needs no further setting.
    let has_member_election = lookup(root, "remotePeers").is_some() && lookup(root, "enableBGP").is_none();
    let remedy = if has_member_election { "" } else { " and set enableLeaderElection: true" };
    let cause = "disables leader election, as in kube-vip, so every node with this file announces";
    options.warn(&file.place(node), (cause, format!("if there are several nodes, remove it{remedy}")));
    options.set(&LEADER_ELECTION, "false", file.place(node));
}

/// Converts Raft peers to the `id:address:port` form of the legacy variables.
fn convert_raft_peers(spec: &'static Spec, value: &Node, file: &Source, options: &mut FileOptions) {
    let items = if let Value::List(items) = &value.value { items } else { std::slice::from_ref(value) };
    let mut members: Vec<String> = items.iter().map(format_raft_peer).collect();
    // An unset peer is written as Go's zero value: no name, no address, and no port or port 0.
    members.retain(|member| !matches!(member.as_str(), "" | "::" | "::0"));
    if !members.is_empty() {
        options.set(spec, members.join(","), file.place(value));
    }
}

/// A Raft peer is either text in that form already, or a mapping of its three parts.
fn format_raft_peer(item: &Node) -> String {
    match &item.value {
        Value::Scalar { text, .. } => text.clone(),
        Value::Null | Value::List(_) | Value::Map(_) => {
            ["id", "address", "port"].map(|key| lookup_text(item, key)).join(":")
        }
    }
}
