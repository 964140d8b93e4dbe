//! Converts the BGP peers of vipcast's file format.

use secrecy::SecretString;

use super::{is_off, parse_settings, scalar_text};
use crate::settings::file::layout::{BFD_MAPPING, PEER_MAPPING};
use crate::settings::file::merge::merge;
use crate::settings::file::place::Source;
use crate::settings::file::tree::{MAX_EXPANSION, Node, Value, expansion_error};
use crate::settings::file::{FileOptions, FilePeer, PlacedSetting};
use crate::settings::mpbgp::MpBgp;
use crate::settings::option_keys::{BFD, Setting};
use crate::settings::peer::{BGP_PORT, asn};
use crate::settings::scalar::{decimal, go_bool, is_interface_name};
use crate::settings::{Hops, PeerHost, PeerSettings, password_rules};

/// Converts `peers` of the `bgp` section, each merged over `peerDefaults`.
pub(super) fn convert_peers(bgp: &Node, file: &Source, options: &mut FileOptions) {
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
