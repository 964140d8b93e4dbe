//! Parses the `SELECTOR;key=value;key` lists of per-peer and per-VIP options.
//!
//! The input may contain a password by mistake, in `--bgppeers` syntax or under an unknown key. A comma or semicolon in
//! it then turns its remainder into a selector or key. Messages therefore never quote such text, and refer to an item
//! by number unless its selector is clearly an address.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::peer::parse_address;
use super::scalar::{is_interface_name, listed};
use super::settings::{KEYS, Key, Setting};

/// What an item sets, by key.
pub(super) type Settings = BTreeMap<&'static str, Setting>;

/// A list item with an unparsed selector.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Item<'a> {
    pub selector: &'a str,
    /// The item's name in messages. Never contains a possible password.
    pub label: String,
    pub settings: Settings,
}

/// The kind of object that a list configures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Of {
    Peers,
    Vips,
    /// A Service, through its annotation.
    Services,
}

impl Of {
    fn keys(self) -> impl Iterator<Item = &'static Key> {
        KEYS.iter().filter(move |key| match self {
            Self::Peers => key.of_peer,
            Self::Vips => key.of_vip,
            // A separate annotation names a Service's lease.
            Self::Services => key.of_vip && key.name != "lease",
        })
    }
}

/// Returns the valid items and the errors of the others.
pub(super) fn parse(text: &str, of: Of) -> (Vec<Item<'_>>, Vec<String>) {
    let (mut items, mut mistakes) = (Vec::new(), Vec::new());
    let mut hidden = false;
    for (n, item) in (1..).zip(listed(text)) {
        match parse_item(n, item, of, &mut hidden) {
            Ok(item) => items.push(item),
            Err(wrong) => mistakes.extend(wrong),
        }
    }
    (items, mistakes)
}

/// Parses item number `n`. `hidden` is set once the remaining text may be part of a password.
fn parse_item<'a>(n: usize, text: &'a str, of: Of, hidden: &mut bool) -> Result<Item<'a>, Vec<String>> {
    let mut pieces = text.split(';').map(str::trim);
    let selector = pieces.next().unwrap_or_default();
    let label = if is_harmless(selector) { format!("{selector:?}") } else { format!("item {n}") };
    *hidden |= selector.contains(':') && !is_harmless(selector);
    let mut settings = Settings::new();
    let mut mistakes = Vec::new();
    let mut any = false;
    for piece in pieces.filter(|piece| !piece.is_empty()) {
        any = true;
        match parse_setting(piece, of, hidden) {
            Ok((key, setting)) => {
                if settings.insert(key, setting).is_some() {
                    mistakes.push(format!("{label}: {key} appears twice"));
                }
            }
            Err(wrong) => mistakes.push(format!("{label}: {wrong}")),
        }
    }
    if !any {
        let shape = match of {
            Of::Peers => "PEER;key=value",
            Of::Vips => "VIP;key=value",
            Of::Services => "key=value;key=value",
        };
        mistakes.push(format!("{label} sets nothing; expected {shape}, and no comma or semicolon in a value"));
    }
    if mistakes.is_empty() { Ok(Item { selector, label, settings }) } else { Err(mistakes) }
}

/// Whether a selector is safe to quote: `*`, an address with an optional port or prefix length, or
/// `unnumbered:INTERFACE`. A bare interface name is indistinguishable from a password.
fn is_harmless(selector: &str) -> bool {
    let is_prefix = |(address, len): (&str, &str)| address.parse::<IpAddr>().is_ok() && len.parse::<u8>().is_ok();
    selector == "*"
        || parse_address(selector).is_some()
        || selector.split_once('/').is_some_and(is_prefix)
        || selector.strip_prefix("unnumbered:").is_some_and(is_interface_name)
}

fn parse_setting(piece: &str, of: Of, hidden: &mut bool) -> Result<(&'static str, Setting), String> {
    let (name, value) = match piece.split_once('=') {
        Some((name, value)) => (name.trim_end(), Some(value.trim_start())),
        None => (piece, None),
    };
    let key = of.keys().find(|key| key.name == name).ok_or_else(|| {
        let is_far = KEYS.iter().all(|key| distance(name, key.name) > NEAR);
        let wrong = unknown(name, of, *hidden);
        // The value may be a password, so hide the text that follows.
        *hidden |= value.is_some() && is_far;
        wrong
    })?;
    match value.or(key.bare) {
        None | Some("") => Err(format!("{name} has no value; expected {name}={}", key.value)),
        Some(value) => (key.read)(value).map(|read| (key.name, read)).map_err(|why| format!("{name} {value:?} {why}")),
    }
}

/// The maximum edit distance that counts as a typo.
pub(super) const NEAR: usize = 2;

fn unknown(name: &str, of: Of, hidden: bool) -> String {
    if KEYS.iter().any(|key| key.name == name) {
        return match of {
            Of::Services if name == "lease" => {
                "lease does not apply to a Service; use the kube-vip.io/leaseName annotation".to_owned()
            }
            Of::Vips | Of::Services => format!("{name} is a peer option; set it in --bgpPeerOptions"),
            Of::Peers => format!("{name} is a VIP option; set it in --vipOptions"),
        };
    }
    let near = of.keys().map(|key| (distance(name, key.name), key.name)).min().filter(|(far, _)| *far <= NEAR);
    let all = || of.keys().map(|key| key.name).collect::<Vec<_>>().join(", ");
    match near {
        _ if hidden => format!("unknown key (not shown); expected one of {}", all()),
        Some((_, near)) => format!("unknown key {name:?}; did you mean {near}?"),
        None => format!("unknown key {name:?}; expected one of {}", all()),
    }
}

/// The Levenshtein distance.
pub(crate) fn distance(a: &str, b: &str) -> usize {
    /// Far longer than any known name; bounds the work for a huge unknown key.
    const MAX_COMPARED: usize = 256;
    let mut row: Vec<usize> = (0..=b.chars().count()).collect();
    for (n, letter) in (1..=MAX_COMPARED).zip(a.chars()) {
        let mut next = vec![n];
        for ((other, left_above), above) in b.chars().zip(&row).zip(row.iter().skip(1)) {
            let left = next.last().copied().unwrap_or_default();
            next.push((left_above + usize::from(letter != other)).min(left + 1).min(above + 1));
        }
        row = next;
    }
    row.last().copied().unwrap_or_default()
}

#[cfg(test)]
mod tests;
