//! Converts a document in vipcast's file format to option values.
//!
//! Most keys set one option, as the option table declares. This module adds the rest: sections that enable a feature by
//! being present, and the lists of VIPs and peers with their own settings.

use secrecy::SecretString;

use super::layout::{BFD_MAPPING, PEER_MAPPING, ROOT, VIP_MAPPING};
use super::merge::merge;
use super::place::Source;
use super::tree::{Entry, MAX_EXPANSION, Node, Value, expansion_error};
use super::value_type::{Field, Target, ValueType};
use super::{FileOptions, FilePeer, FileVip, PlacedSetting};
use crate::mpbgp::MpBgp;
use crate::option_keys::{BFD, KEYS, Setting};
use crate::options::{
    ADDRESS, ARP, BGP, CONTROL_PLANE, HEALTH_ADDRESS, LEADER_ELECTION, LOAD_BALANCERS, LOG, METAL, SERVICES,
    SLOG_DEBUG, SLOG_ERROR, SLOG_INFO, SLOG_WARN, Spec, TABLE,
};
use crate::peer::{BGP_PORT, asn};
use crate::scalar::{OFF, decimal, go_bool, is_interface_name};
use crate::{Hops, PeerHost, PeerSettings, check, password_rules, shortened};
use vipcast_base::message::Message;

/// Converts a type-checked document, with its overrides applied, to option values.
pub(super) fn convert(root: &Node, file: &Source) -> FileOptions {
    let mut options = FileOptions::default();
    convert_keys(&ROOT, root, file, &mut options);
    if let Some(vips) = root.get("vips") {
        convert_vips(vips, file, &mut options);
    }

    let balancers = root.get("loadBalancers").map(Node::one_or_more).unwrap_or_default();
    for item in balancers {
        options.push(&LOAD_BALANCERS, scalar_text(item), file.place(item));
    }

    enable_sections(root, file, &mut options);
    // The health check has no switch of its own: `off` takes the place of its URL.
    if let Some(health) = root.get("health")
        && let Some(enabled) = health.get("enabled")
        && is_off(enabled)
    {
        options.set(&HEALTH_ADDRESS, OFF, file.place(enabled));
    }
    if let Some(level) = root.get("log").and_then(|log| log.get("level")) {
        options.set(&LOG, log_level_number(scalar_text(level)).to_string(), file.place(level));
    }
    if let Some(bgp) = root.get("bgp") {
        convert_peers(bgp, file, &mut options);
    }
    options
}

/// Enables the feature of each section that is present, unless the section has an `enabled` key.
fn enable_sections(root: &Node, file: &Source, options: &mut FileOptions) {
    let metal = root.get("provider").and_then(|provider| provider.get("metal"));
    let sections = [
        (root.get("bgp"), &BGP),
        (root.get("arp"), &ARP),
        (root.get("table"), &TABLE),
        (root.get("services"), &SERVICES),
        (root.get("election"), &LEADER_ELECTION),
        (metal, &METAL),
    ];

    for (section, switch) in sections {
        if let Some(section) = section {
            options.set_if_absent(switch, "true", file.place(section));
        }
    }
}

/// The `--log` value for a level name.
fn log_level_number(name: &str) -> i32 {
    match name {
        "debug" => SLOG_DEBUG,
        "warn" => SLOG_WARN,
        "error" => SLOG_ERROR,
        // The type check leaves only `info`.
        _ => SLOG_INFO,
    }
}

/// The text of a scalar. Empty for any other value.
fn scalar_text(node: &Node) -> &str {
    node.text().unwrap_or_default()
}

/// The text of a scalar, or the items of a list joined by spaces.
fn joined_text(node: &Node) -> String {
    match &node.value {
        Value::List(items) => items.iter().map(scalar_text).collect::<Vec<_>>().join(" "),
        Value::Null | Value::Scalar { .. } | Value::Map(_) => scalar_text(node).to_owned(),
    }
}

/// The value of an option. A list is joined by commas or, for a command, whose items may contain any character, as
/// JSON.
fn option_value(spec: &Spec, node: &Node) -> String {
    let items: Vec<&str> = node.items().iter().map(scalar_text).collect();
    match &node.value {
        Value::List(_) if spec.kind.is_list() => items.join(","),
        Value::List(_) => serde_json::Value::from(items).to_string(),
        Value::Null | Value::Scalar { .. } | Value::Map(_) => scalar_text(node).to_owned(),
    }
}

fn is_off(node: &Node) -> bool {
    go_bool(scalar_text(node)) == Some(false)
}

/// Recursively converts the keys that map directly to options.
fn convert_keys(value_type: &ValueType, node: &Node, file: &Source, options: &mut FileOptions) {
    for Entry { key, value, .. } in node.entries() {
        let Some(field) = value_type.field(key) else { continue };
        match field.target {
            Target::Option(spec) => options.set(spec, option_value(spec, value), file.place(value)),
            Target::Custom if matches!(field.value_type, ValueType::Keys(_)) => {
                convert_keys(&field.value_type, value, file, options)
            }
            // `convert` reads these keys itself.
            Target::Custom | Target::Setting(_) => {}
        }
    }
}

/// Converts `vips`, which is a list or a single VIP.
fn convert_vips(vips: &Node, file: &Source, options: &mut FileOptions) {
    // Listing VIPs enables the control plane, as a section enables its feature.
    options.set_if_absent(&CONTROL_PLANE, "true", file.place(vips));

    for item in vips.one_or_more() {
        convert_vip(item, file, options);
    }
}

/// Converts an item of `vips`: an address, a host name, or a mapping with `address` and per-VIP settings.
fn convert_vip(node: &Node, file: &Source, options: &mut FileOptions) {
    let address = node.get("address").unwrap_or(node);
    // The addresses are joined by commas in the option's value.
    if scalar_text(address).contains(',') {
        options.error(&file.place(address), "contains a comma; expected one address per list item");
        return;
    }

    if check::is_vip_host_name(scalar_text(address)) {
        options.push(&ADDRESS, scalar_text(address), file.place(address));
        let has_settings = node.get("address").is_some() && node.entries().len() > 1;
        if has_settings {
            options.error(&file.place(node), "has per-VIP settings for a host name; they require an IP address");
        }
        return;
    }

    let vip = match check::parse_control_plane_vip(scalar_text(address)) {
        Ok(vip) => vip,
        Err(reason) => {
            let quoted_address = check::quote_redacted(scalar_text(address));
            return options.error(&file.place(address), format!("{quoted_address} {reason}"));
        }
    };
    options.push(&ADDRESS, scalar_text(address), file.place(address));

    let settings = parse_settings(&VIP_MAPPING, node, file, options);
    if !settings.is_empty() {
        options.vips.push(FileVip { place: file.place(address), vip, settings });
    }
}

/// The settings of a peer or VIP with their locations. Errors are recorded in `options`.
fn parse_settings(
    value_type: &'static ValueType,
    node: &Node,
    file: &Source,
    options: &mut FileOptions,
) -> Vec<PlacedSetting> {
    let mut settings = Vec::new();
    for Entry { key, value, .. } in node.entries() {
        let Some(Field { target: Target::Setting(name), .. }) = value_type.field(key) else {
            continue;
        };
        let Some(definition) = KEYS.iter().find(|definition| definition.name == name) else { continue };
        let text = joined_text(value);
        match (definition.parse)(&text) {
            Ok(setting) => settings.push(PlacedSetting { place: file.place(value), key: definition.name, setting }),
            Err(reason) => {
                options.error(&file.place(value), Message::from(reason).prefixed(format!("{} ", shortened(&text))))
            }
        }
    }
    settings
}

/// Converts `peers` of the `bgp` section, each merged over `peerDefaults`.
fn convert_peers(bgp: &Node, file: &Source, options: &mut FileOptions) {
    let Some(list) = bgp.get("peers") else { return };
    // The defaults are copied for every peer, so they count against the limit for YAML aliases.
    let default_bytes = bgp.get("peerDefaults").map_or(0, Node::bytes);
    if default_bytes.saturating_mul(list.items().len()) > MAX_EXPANSION {
        return options.error(&file.place(list), expansion_error("peerDefaults"));
    }

    let mut peers = Vec::new();
    for item in list.items() {
        let merged = match bgp.get("peerDefaults") {
            Some(defaults) => with_defaults(defaults, item),
            None => item.clone(),
        };
        if let Some(peer) = parse_peer(&merged, file, options) {
            peers.push(peer);
        }
    }
    options.peers = Some((file.place(list), peers));
}

/// Merges a peer over the defaults. Either of its password keys replaces both default ones.
fn with_defaults(defaults: &Node, item: &Node) -> Node {
    let mut defaults = defaults.clone();
    let has_password = item.get("password").is_some() || item.get("passwordFile").is_some();
    if has_password && let Value::Map(entries) = &mut defaults.value {
        entries.retain(|entry| entry.key != "password" && entry.key != "passwordFile");
    }
    let merged = merge(Some(defaults), item);
    Node { at: item.at, path: item.path.clone(), value: merged.value }
}

/// Converts one peer. `None` if it has an error.
fn parse_peer(node: &Node, file: &Source, options: &mut FileOptions) -> Option<FilePeer> {
    let earlier_errors = options.errors.len();
    let host = parse_host(node, file, options);
    let asn = parse_as_number(node, file, options);
    // Only an unnumbered peer may omit its AS.
    let lacks_as = matches!(host, Some(PeerHost::Address(_))) && node.get("as").is_none();
    let has_errors = options.errors.len() > earlier_errors;
    if lacks_as && !has_errors {
        options.error(&file.place(node), "has no as; expected the peer's AS number, 1 to 4294967295");
    }

    let password = parse_password(node, file, options);
    let mut settings = parse_settings(&PEER_MAPPING, node, file, options);
    if let Some(bfd) = node.get("bfd") {
        settings.extend(parse_bfd_settings(bfd, file, options));
    }
    if options.errors.len() > earlier_errors {
        return None;
    }

    // The type check has already removed invalid values of these keys.
    let port_number = node.get("port").and_then(|value| decimal(scalar_text(value)));
    let port = port_number.and_then(|number| u16::try_from(number).ok());
    let multihop = node.get("multihop").is_some_and(|value| go_bool(scalar_text(value)) == Some(true));
    let hops = Hops::multihop(multihop);
    let peer = PeerSettings { password, hops, ..PeerSettings::new(host?, port.unwrap_or(BGP_PORT), asn) };
    Some(FilePeer { place: file.place(node), peer, mpbgp: MpBgp::default(), settings })
}

/// The settings of a `bfd` section, which enables BFD unless it has an `enabled` key.
fn parse_bfd_settings(bfd: &Node, file: &Source, options: &mut FileOptions) -> Vec<PlacedSetting> {
    let mut settings = parse_settings(&BFD_MAPPING, bfd, file, options);
    match bfd.get("enabled") {
        None => settings.insert(0, PlacedSetting { place: file.place(bfd), key: BFD, setting: Setting::Bfd(true) }),
        // A peer can turn BFD off although it inherits timers from `peerDefaults`.
        Some(enabled) if is_off(enabled) => settings.retain(|setting| setting.key == BFD),
        Some(_) => {}
    }
    settings
}

/// The peer's inline password. Errors are recorded in `options`.
fn parse_password(node: &Node, file: &Source, options: &mut FileOptions) -> Option<SecretString> {
    let value = node.get("password")?;
    if let Err(reason) = password_rules(scalar_text(value).as_bytes()) {
        options.error(&file.place(value), reason);
    }
    if let Some(path) = node.get("passwordFile") {
        options.error(&file.place(path), "conflicts with password; set only one of them");
    }
    Some(SecretString::from(scalar_text(value)))
}

fn parse_host(node: &Node, file: &Source, options: &mut FileOptions) -> Option<PeerHost> {
    match (node.get("address"), node.get("interface")) {
        (Some(address), None) => {
            let Ok(ip) = scalar_text(address).parse() else {
                // Do not quote the value: in kube-vip's peer syntax, a password follows the address.
                options.error(&file.place(address), "is not an IP address (not shown); host names are not supported");
                return None;
            };
            Some(PeerHost::Address(ip))
        }
        (None, Some(name)) if is_interface_name(scalar_text(name)) => {
            Some(PeerHost::Interface(scalar_text(name).to_owned()))
        }
        (None, Some(name)) => {
            options.error(
                &file.place(name),
                "is not a valid interface name (not shown); expected 1 to 127 bytes without \"/\", \":\" or white \
                 space",
            );
            None
        }
        (Some(_), Some(_)) => {
            options.error(&file.place(node), "has an address and an interface; set only one of them");
            None
        }
        (None, None) => {
            options.error(
                &file.place(node),
                "has no address; expected the peer's address, or interface for an unnumbered one",
            );
            None
        }
    }
}

fn parse_as_number(node: &Node, file: &Source, options: &mut FileOptions) -> Option<u32> {
    let value = node.get("as")?;
    match asn(scalar_text(value)) {
        Ok(number) => Some(number),
        Err(reason) => {
            options.error(&file.place(value), format!("AS number {:?} {reason}", scalar_text(value)));
            None
        }
    }
}
