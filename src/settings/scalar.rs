//! The syntax of single values, shared by all options: booleans, numbers, lists, hosts with ports, and names.
//!
//! Booleans and numbers follow Go's parsers, so that the values in kube-vip manifests keep their meaning.

use std::fmt::Display;

/// The value with which an option turns its feature off.
pub(super) const OFF: &str = "off";
/// Some editors put this character at the start of a file.
pub(super) const BYTE_ORDER_MARK: char = '\u{feff}';

const MAX_INTERFACE_NAME: usize = 127;
const MAX_DNS_LABEL: usize = 63;
const MAX_DNS_NAME: usize = 253;

/// Parses a boolean like Go's `strconv.ParseBool`.
pub fn go_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "TRUE" | "true" | "True" => Some(true),
        "0" | "f" | "F" | "FALSE" | "false" | "False" => Some(false),
        _ => None,
    }
}

/// The trimmed, non-empty items of a comma-separated list.
pub fn listed(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// Formats `HOST:PORT`, with brackets around an IPv6 address.
pub(super) fn host_port(host: &str, port: impl Display) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Splits `HOST:PORT`, removing the brackets of an IPv6 address.
pub fn split_host_port(text: &str) -> Option<(&str, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    Some((host.trim_matches(['[', ']']), port.parse().ok()?))
}

/// Whether `text` is `HOST:PORT` without other parts of a URL.
pub(super) fn is_host_port(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else { return false };
    let is_host = !host.is_empty() && !host.contains(['/', '@', ' ', '?', '#']);
    is_host && port.parse::<u16>().is_ok_and(|port| port != 0)
}

/// Removes the brackets around an IPv6 address, if it has both.
pub(super) fn without_brackets(text: &str) -> &str {
    text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text)
}

/// Whether `text` can be sent as a URL as it is: nothing in it must be percent-encoded, and it has no fragment.
pub(super) fn has_only_url_characters(text: &str) -> bool {
    const FORBIDDEN: &[u8] = b"\"#<>\\^`{|}";
    text.bytes().all(|byte| byte.is_ascii_graphic() && !FORBIDDEN.contains(&byte))
}

/// A number of decimal digits only: no sign, no space, no `0x`.
pub(super) fn decimal(text: &str) -> Option<u64> {
    if text.bytes().all(|b| b.is_ascii_digit()) { text.parse().ok() } else { None }
}

/// Whether `text` is a decimal port number other than zero.
pub(super) fn is_port(text: &str) -> bool {
    decimal(text).is_some_and(|port| (1..=u64::from(u16::MAX)).contains(&port))
}

/// A decimal number, or one with the `+` or `0x` prefix that Go's parsers accept.
pub(super) fn go_integer(text: &str) -> Option<u64> {
    match text.strip_prefix("0x") {
        Some(digits) => u64::from_str_radix(digits, 16).ok(),
        None => text.parse().ok(),
    }
}

/// A name that resolvers accept: unlike a Kubernetes name, it may have capitals, underscores and a final dot.
pub(super) fn is_host_name(text: &str) -> bool {
    let name = text.strip_suffix('.').unwrap_or(text);
    // An underscore is valid wherever a letter is.
    let normalized = name.to_lowercase().replace('_', "x");
    is_dns_subdomain(&normalized)
}

/// An interface name or altname; the kernel allows 127 bytes for the latter (`ALTIFNAMSIZ`).
pub fn is_interface_name(text: &str) -> bool {
    let has_invalid_character = text.contains(|c: char| matches!(c, '/' | ':') || c.is_whitespace() || c.is_control());
    let is_reserved = matches!(text, "." | "..");
    (1..=MAX_INTERFACE_NAME).contains(&text.len()) && !is_reserved && !has_invalid_character
}

/// An RFC 1123 label as Kubernetes defines it: 1 to 63 of `a-z 0-9 -`, alphanumeric at both ends.
pub(super) fn is_dns_label(text: &str) -> bool {
    text.len() <= MAX_DNS_LABEL && is_label(text)
}

/// An RFC 1123 subdomain as Kubernetes defines it: labels joined by dots, at most 253 bytes.
pub fn is_dns_subdomain(text: &str) -> bool {
    text.len() <= MAX_DNS_NAME && text.split('.').all(is_label)
}

/// The characters of a DNS label, at any length. Kubernetes does not limit the labels of a subdomain.
fn is_label(text: &str) -> bool {
    !text.is_empty()
        && text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
        && !text.starts_with('-')
        && !text.ends_with('-')
}

/// Quotes untrusted text, truncating it if it is long.
pub fn shortened(text: &str) -> String {
    const MAX_CHARS: usize = 64;
    match text.char_indices().nth(MAX_CHARS) {
        Some((end, _)) => format!("{:?}…", text.get(..end).unwrap_or_default()),
        None => format!("{text:?}"),
    }
}
