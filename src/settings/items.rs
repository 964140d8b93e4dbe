//! Parses the `SELECTOR;key=value;key` lists of per-peer and per-VIP options.
//!
//! The input may contain a password by mistake, in `--bgppeers` syntax or under an unknown key. A comma or semicolon in
//! it then turns its remainder into a selector or key. Messages therefore never quote such text, and refer to an item
//! by number unless its selector is clearly an address.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::option_keys::{KEYS, Key, LEASE, Setting};
use super::peer::{UNNUMBERED_PREFIX, parse_address};
use super::quoting::Quoting;
use super::scalar::{is_interface_name, listed, shortened};
use super::typo::closest;
use vipcast_base::message::Message;

/// The selector of all peers or VIPs.
pub(super) const WILDCARD: &str = "*";

/// What an item sets, by key.
pub(super) type Settings = BTreeMap<&'static str, Setting>;

/// A list item with an unparsed selector.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Item<'a> {
    pub(crate) selector: &'a str,
    /// The item's name in messages. Never contains a possible password.
    pub(crate) label: String,
    pub(crate) settings: Settings,
}

/// The kind of object that a list configures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    Peers,
    Vips,
    /// A Service, through its annotation.
    Services,
}

impl Scope {
    fn keys(self) -> impl Iterator<Item = &'static Key> {
        KEYS.iter().filter(move |key| match self {
            Self::Peers => key.for_peers,
            Self::Vips => key.for_vips,
            // A separate annotation names a Service's lease.
            Self::Services => key.for_vips && key.name != LEASE,
        })
    }

    fn key_names(self) -> String {
        self.keys().map(|key| key.name).collect::<Vec<_>>().join(", ")
    }
}

/// Returns the valid items and the errors of the others.
pub(super) fn parse(text: &str, scope: Scope) -> (Vec<Item<'_>>, Vec<Message>) {
    let mut items = Vec::new();
    let mut errors = Vec::new();
    let mut quoting = Quoting::Allowed;
    for (number, item) in (1..).zip(listed(text)) {
        match parse_item(number, item, scope, &mut quoting) {
            Ok(item) => items.push(item),
            Err(item_errors) => errors.extend(item_errors),
        }
    }
    (items, errors)
}

/// Parses item number `number`. `quoting` carries over to the following items.
fn parse_item<'a>(number: usize, text: &'a str, scope: Scope, quoting: &mut Quoting) -> Result<Item<'a>, Vec<Message>> {
    let mut parts = text.split(';').map(str::trim);
    let selector = parts.next().unwrap_or_default();
    let label = if is_safe_to_quote(selector) { format!("{selector:?}") } else { format!("item {number}") };
    // Such a selector may be `host:AS:password`.
    if selector.contains(':') && !is_safe_to_quote(selector) {
        *quoting = Quoting::Hidden;
    }

    let mut settings = Settings::new();
    let mut errors = Vec::new();
    let mut has_settings = false;
    for pair in parts.filter(|pair| !pair.is_empty()) {
        has_settings = true;
        match parse_setting(pair, scope, quoting) {
            Ok((key, setting)) => {
                let earlier = settings.insert(key, setting);
                if earlier.is_some() {
                    errors.push(Message::plain(format!("{label}: {key} appears twice")));
                }
            }
            Err(_) if pair.contains('\n') => {
                let remedy = "put ; between keys, and , between items";
                errors.push(Message::new(format!("{label}: a line break separates nothing"), remedy));
            }
            Err(error) => errors.push(error.prefixed(format!("{label}: "))),
        }
    }

    if !has_settings {
        let shape = expected_syntax(scope);
        let remedy = format!("expected {shape}, and no comma or semicolon in a value");
        errors.push(Message::new(format!("{label} sets nothing"), remedy));
    }
    if errors.is_empty() { Ok(Item { selector, label, settings }) } else { Err(errors) }
}

/// The syntax of an item, for error messages.
fn expected_syntax(scope: Scope) -> &'static str {
    match scope {
        Scope::Peers => "PEER;key=value",
        Scope::Vips => "VIP;key=value",
        Scope::Services => "key=value;key=value",
    }
}

/// Whether a selector is safe to quote: `*`, an address with an optional port or prefix length, or
/// `unnumbered:INTERFACE`. A bare interface name is indistinguishable from a password.
pub(super) fn is_safe_to_quote(selector: &str) -> bool {
    selector == WILDCARD
        || parse_address(selector).is_some()
        || is_cidr(selector)
        || selector.strip_prefix(UNNUMBERED_PREFIX).is_some_and(is_interface_name)
}

fn is_cidr(text: &str) -> bool {
    let Some((address, length)) = text.split_once('/') else { return false };
    address.parse::<IpAddr>().is_ok() && length.parse::<u8>().is_ok()
}

/// Parses `key=value` or `key`.
fn parse_setting(pair: &str, scope: Scope, quoting: &mut Quoting) -> Result<(&'static str, Setting), Message> {
    let (name, value) = match pair.split_once('=') {
        Some((name, value)) => (name.trim_end(), Some(value.trim_start())),
        None => (pair, None),
    };
    let Some(key) = scope.keys().find(|key| key.name == name) else {
        let error = unknown_key_error(name, scope, *quoting);
        // Unless the key is a typo, its value may be a password, so hide the text that follows.
        if value.is_some() && closest(name, KEYS.iter().map(|key| key.name)).is_none() {
            *quoting = Quoting::Hidden;
        }
        return Err(error);
    };

    let value = value.or(key.implied_value).unwrap_or_default();
    if value.is_empty() {
        return Err(Message::new(format!("{name} has no value"), format!("expected {name}={}", key.placeholder)));
    }

    match (key.parse)(value) {
        Ok(setting) => Ok((key.name, setting)),
        Err(reason) => Err(Message::from(reason).prefixed(format!("{name} {} ", shortened(value)))),
    }
}

fn unknown_key_error(name: &str, scope: Scope, quoting: Quoting) -> Message {
    // The key exists, but in another scope.
    if KEYS.iter().any(|key| key.name == name) {
        return match scope {
            Scope::Services if name == LEASE => {
                Message::new("lease does not apply to a Service", "use the kube-vip.io/leaseName annotation")
            }
            Scope::Vips | Scope::Services => {
                Message::new(format!("{name} is a peer option"), "set it in --bgpPeerOptions")
            }
            Scope::Peers => Message::new(format!("{name} is a VIP option"), "set it in --vipOptions"),
        };
    }
    let expected = format!("expected one of {}", scope.key_names());
    if quoting == Quoting::Hidden {
        return Message::new("unknown key (not shown)", expected);
    }

    let suggestion = closest(name, scope.keys().map(|key| key.name));
    let remedy = suggestion.map_or(expected, |key| format!("did you mean {key}?"));
    Message::new(format!("unknown key {}", shortened(name)), remedy)
}

#[cfg(test)]
mod tests;
