//! Peers as text: `host:AS[:password[:multihop[:port[:mpbgp[:bfd]]]]]`, `unnumbered:interface` as the host, and the
//! older forms of kube-vip.
//!
//! A comma or colon in a password splits it, so its fragments can appear as later fields or peers. Messages therefore
//! never quote text that follows the first password.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use secrecy::SecretString;

use super::mpbgp::{MpBgp, Wrong};
use super::scalar::{decimal, go_bool, is_interface_name};
use super::{Hops, PeerHost, PeerSettings, bfd};
pub(super) use crate::base::peer::BGP_PORT;

/// The warning for peer AS 0, which turns off the AS check in kube-vip.
pub(super) const ANY_AS: &str = "AS 0 accepts a peer in any external AS; set the router's AS number";

/// A parsed peer.
#[derive(Clone, Debug)]
pub(super) struct PeerText {
    pub peer: PeerSettings,
    pub mpbgp: MpBgp,
    /// Warnings about the peer.
    pub notes: Vec<String>,
}

/// Parses a list into one result per peer, skipping empty items.
pub(super) fn parse_list(text: &str) -> Vec<Result<PeerText, Vec<String>>> {
    let mut hidden = false;
    let mut peers = Vec::new();
    for piece in text.split(',').map(str::trim_start).filter(|piece| !piece.is_empty()) {
        peers.push(parse(piece, hidden));
        hidden |= has_password(piece);
    }
    peers
}

/// Whether the password field is set. Assumed if the host cannot be parsed.
fn has_password(piece: &str) -> bool {
    host(piece, true).map_or(true, |(_, rest)| rest.split(':').nth(1).is_some_and(|field| !field.is_empty()))
}

fn parse(piece: &str, hidden: bool) -> Result<PeerText, Vec<String>> {
    // v0.8.10 to v1.2.1 put the MP-BGP options behind a slash; IPv6 values have colons there.
    let (piece, old_options) = match piece.split_once("/mpbgp_") {
        Some((before, _)) => (before, piece.get(before.len() + 1..)),
        None => (piece, None),
    };
    let (host, rest) = host(piece, hidden).map_err(|wrong| vec![wrong])?;
    let fields = fields(rest);
    let field = |n: usize| fields.get(n).copied().unwrap_or("");
    let quote = Quote { hidden: hidden || !field(1).is_empty() };

    let mut wrong = Vec::new();
    let mut keep = |result: Result<(), String>| wrong.extend(result.err());
    let asn = match field(0) {
        "" if host.address().is_none() => Ok(None),
        "0" => Ok(None),
        "" => Err("AS number is missing; expected host:AS, AS 1 to 4294967295".to_owned()),
        text => asn(text).map(Some).map_err(|why| format!("AS number {} {why}", Quote { hidden }.of_field(text))),
    };
    let multihop = multihop(field(2).trim_end(), &quote);
    let port = port(field(3).trim_end(), &quote);
    let mut mpbgp = MpBgp::default();
    keep(options(field(4).trim_end(), &quote, &mut mpbgp));
    keep(options(old_options.unwrap_or("").trim_end(), &quote, &mut mpbgp));
    if fields.len() > 6 {
        keep(Err("has more than 7 fields; a password cannot hold a colon here: use --peerPassFile".to_owned()));
    }
    let password = if field(1).is_empty() { None } else { Some(SecretString::from(field(1))) };
    keep(password_rules(field(1).as_bytes()));
    let (bfd, mut notes) = bfd::parse(field(5).trim_end(), quote.hidden).unwrap_or_else(|mistakes| {
        wrong.extend(mistakes);
        (None, Vec::new())
    });
    if fields.len() == 2 && go_bool(field(1)).is_some() {
        notes.push("the password looks like a boolean; to enable multihop, add a colon: host:AS::true".to_owned());
    }
    if field(0) == "0" && host.address().is_some() {
        notes.push(ANY_AS.to_owned());
    }
    if matches!(asn, Ok(Some(179))) {
        notes.push("179 is read as the AS number; the port is the fifth field".to_owned());
    }
    if field(1).starts_with(char::is_whitespace) || field(1).ends_with(char::is_whitespace) {
        notes.push("the password begins or ends with white space, which is part of it".to_owned());
    }
    match (asn, multihop, port) {
        (Ok(asn), Ok(multihop), Ok(port)) if wrong.is_empty() => {
            let hops = Hops::multihop(multihop);
            let peer = PeerSettings { password, hops, bfd, ..PeerSettings::new(host, port, asn) };
            Ok(PeerText { peer, mpbgp, notes })
        }
        (asn, multihop, port) => {
            let fields = [asn.err(), multihop.err(), port.err()];
            Err(fields.into_iter().flatten().chain(wrong).collect())
        }
    }
}

/// Quotes values in messages, unless they may be part of a password.
struct Quote {
    hidden: bool,
}

impl Quote {
    fn of(&self, text: &str) -> String {
        if self.hidden { "(not shown)".to_owned() } else { format!("{text:?}") }
    }

    /// Quotes a field only if it looks like a number or boolean. A missing or extra colon can shift the password into
    /// it.
    fn of_field(&self, text: &str) -> String {
        let number = text.strip_prefix("AS").unwrap_or(text);
        let is_number = !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
        let is_word = ["yes", "no", "on", "off", "true", "false"].iter().any(|word| text.eq_ignore_ascii_case(word));
        Self { hidden: self.hidden || !(is_number || is_word) }.of(text)
    }
}

const BRACKETS: &str = "enclose an IPv6 address in brackets: [2001:db8::1]:65001";

/// Splits the fields after the host. MP-BGP options may contain an IPv6 address, whose colons kube-vip treats as
/// separators, so after them the last field counts as BFD only if it has that syntax.
fn fields(rest: &str) -> Vec<&str> {
    const MPBGP: usize = 4;
    let mut fields: Vec<&str> = rest.splitn(MPBGP + 1, ':').collect();
    let Some(last) = fields.pop() else { return fields };
    if fields.len() < MPBGP || !last.contains("mpbgp_") {
        fields.extend(last.split(':'));
        return fields;
    }
    let is_bfd = |text: &&str| text.contains(';') && !text.contains('=');
    match last.rsplit_once(':').filter(|(_, bfd)| is_bfd(bfd) || bfd.is_empty()) {
        Some((options, bfd)) => fields.extend([options, bfd]),
        None => fields.push(last),
    }
    fields
}

/// The host and what follows its colon.
pub(super) fn host(piece: &str, hidden: bool) -> Result<(PeerHost, &str), String> {
    match piece.strip_prefix("unnumbered:") {
        Some(rest) => interface(rest, hidden),
        None => address(piece, hidden).map(|(address, rest)| (PeerHost::Address(address), rest)),
    }
}

fn interface(text: &str, hidden: bool) -> Result<(PeerHost, &str), String> {
    let (name, rest) = text.split_once(':').unwrap_or((text, ""));
    let name = name.trim_end();
    if is_interface_name(name) {
        return Ok((PeerHost::Interface(name.to_owned()), rest));
    }
    Err(format!("{} is not a valid interface name; expected unnumbered:eth0", Quote { hidden }.of(name)))
}

fn address(piece: &str, hidden: bool) -> Result<(IpAddr, &str), String> {
    let quote = Quote { hidden };
    let Some(bracketed) = piece.strip_prefix('[') else {
        let (host, rest) = piece.split_once(':').unwrap_or((piece, ""));
        let host = host.trim_end();
        return match host.parse::<Ipv4Addr>() {
            Ok(ip) => Ok((ip.into(), rest)),
            Err(_) if looks_like_ipv6(piece, host) => Err(BRACKETS.to_owned()),
            Err(_) => Err(format!("{} is not an IP address; host names are not supported", quote.of(host))),
        };
    };
    let Some((host, rest)) = bracketed.split_once(']') else {
        return Err(format!("\"[\" without \"]\"; {BRACKETS}"));
    };
    // Do not quote the bracketed text, which may be a whole peer with its password.
    if host.contains('%') {
        return Err("has a zone in the brackets; use --sourceIF for a link-local peer".to_owned());
    }
    let Ok(ip) = host.parse::<Ipv6Addr>() else {
        return Err(format!("has no IPv6 address in the brackets; {BRACKETS}"));
    };
    match rest.strip_prefix(':') {
        Some(rest) => Ok((ip.into(), rest)),
        None if rest.trim_end().is_empty() => Ok((ip.into(), "")),
        None => Err("has unexpected text between \"]\" and \":\"; expected [2001:db8::1]:65001".to_owned()),
    }
}

fn looks_like_ipv6(piece: &str, host: &str) -> bool {
    is_ipv6_group(host) && piece.bytes().filter(|b| *b == b':').count() >= 2
}

/// Whether `text` can be one group of an IPv6 address.
pub(super) fn is_ipv6_group(text: &str) -> bool {
    text.len() <= 4 && text.bytes().all(|b| b.is_ascii_hexdigit())
}

/// Parses an AS number.
///
/// # Errors
/// If the number is invalid or reserved. The text completes "AS number …".
pub fn asn(text: &str) -> Result<u32, &'static str> {
    match decimal(text.trim_end()).map(u32::try_from) {
        Some(Ok(0)) => Err("is reserved (RFC 7607); expected 1 to 4294967295"),
        Some(Ok(23456)) => Err("is AS_TRANS, a stand-in for 4-octet numbers (RFC 6793 §9); give the real number"),
        Some(Ok(n)) => Ok(n),
        Some(Err(_)) | None => Err("is invalid; expected 1 to 4294967295, in plain decimal"),
    }
}

/// Quotes a value up to its first colon, because it may be a peer in `host:AS:password` form.
pub(crate) fn before_colon(text: &str) -> String {
    match text.split_once(':') {
        Some((head, _)) => format!("{head:?} and more (not shown)"),
        None => format!("{text:?}"),
    }
}

fn multihop(text: &str, quote: &Quote) -> Result<bool, String> {
    if text.is_empty() {
        return Ok(false);
    }
    go_bool(text).ok_or_else(|| format!("multihop {} is not true or false{}", quote.of_field(text), torn(quote)))
}

fn port(text: &str, quote: &Quote) -> Result<u16, String> {
    if matches!(text, "" | "0") {
        return Ok(BGP_PORT);
    }
    match decimal(text).map(u16::try_from) {
        Some(Ok(n)) if n > 0 => Ok(n),
        _ => Err(format!("port {} is invalid; expected 1 to 65535{}", quote.of_field(text), torn(quote))),
    }
}

/// The remedy to append if a separator in the password may have shifted the fields.
fn torn(quote: &Quote) -> &'static str {
    if quote.hidden { "; for a password with a colon or a comma, use --peerPassFile" } else { "" }
}

/// `key=value;…` for MP-BGP next hops.
fn options(text: &str, quote: &Quote, mpbgp: &mut MpBgp) -> Result<(), String> {
    for option in text.split(';').filter(|_| !text.is_empty()) {
        let Some((key, value)) = option.split_once('=').filter(|(_, value)| !value.is_empty()) else {
            return Err(format!("{} is missing a value (expected key=value)", quote.of(option)));
        };
        mpbgp.set(key, value).map_err(|wrong| match wrong {
            Wrong::Key => {
                format!("{} is not supported; expected mpbgp_nexthop, mpbgp_ipv4 or mpbgp_ipv6", quote.of(key))
            }
            Wrong::Value(why) => format!("{key} {} {why}", quote.of(value)),
        })?;
    }
    Ok(())
}

/// Validates a TCP-MD5 key: at most 80 bytes (`TCP_MD5SIG_MAXKEYLEN`), without NUL. Empty means no key.
///
/// # Errors
/// If the key is invalid. The message never quotes it.
pub fn password_rules(bytes: &[u8]) -> Result<(), String> {
    if bytes.contains(&0) {
        return Err("the password contains a NUL byte".to_owned());
    }
    if bytes.len() > 80 {
        return Err(format!("the password has {} bytes; the TCP-MD5 limit is 80", bytes.len()));
    }
    Ok(())
}

/// Parses `IP`, `IPv4:port`, `[IPv6]` or `[IPv6]:port`.
pub(super) fn parse_address(text: &str) -> Option<(IpAddr, u16)> {
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    if let Some(ip) = bare {
        return ip.parse::<Ipv6Addr>().ok().map(|ip| (ip.into(), BGP_PORT));
    }
    if let Ok(ip) = text.parse() {
        return Some((ip, BGP_PORT));
    }
    // Zones are refused: a link-local peer is reached through --sourceIF.
    if text.contains('%') {
        return None;
    }
    text.parse::<SocketAddr>().ok().filter(|at| at.port() != 0).map(|at| (at.ip(), at.port()))
}

#[cfg(test)]
mod tests;
