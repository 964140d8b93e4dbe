//! Peers as text: `host:AS[:password[:multihop[:port[:mpbgp[:bfd]]]]]`, `unnumbered:interface` as the host, and the
//! older forms of kube-vip.
//!
//! A comma or colon in a password splits it, so its fragments can appear as later fields or peers. Messages therefore
//! never quote text that follows the first password.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use secrecy::SecretString;

use super::bfd::{self, ParsedBfd};
use super::finding::split_fixed_text;
use super::mpbgp::{Key, MpBgp};
use super::quoting::Quoting;
use super::scalar::{decimal, go_bool, is_interface_name};
use super::{Hops, PeerHost, PeerSettings, password_rules};
use vipcast_base::message::Message;
pub(super) use vipcast_base::peer::BGP_PORT;
use vipcast_wire::bgp::AS_TRANS;

/// The warning for peer AS 0, which turns off the AS check in kube-vip.
pub(super) const ANY_AS_WARNING: (&str, &str) =
    ("AS 0 accepts a peer in any external AS", "set the router's AS number");

/// Starts a host that is an interface instead of an address.
pub(super) const UNNUMBERED_PREFIX: &str = "unnumbered:";
/// Starts the MP-BGP options in the syntax of kube-vip v0.8.10 to v1.2.1.
pub(super) const LEGACY_MPBGP_START: &str = "/mpbgp_";
/// The peer AS that turns off the AS check.
pub(super) const ANY_AS_NUMBER: &str = "0";

const BRACKETS_HINT: &str = "enclose an IPv6 address in brackets: [2001:db8::1]:65001";

/// Why a field of a peer is invalid. Values are already quoted or hidden by [`Quoting`].
#[derive(Debug)]
pub(super) enum FieldError {
    InterfaceName(String),
    Address(String),
    MissingBrackets,
    UnclosedBracket,
    Zone,
    NotIpv6,
    TextAfterBracket,
    MissingAs,
    AsNumber { value: String, reason: &'static str },
    Multihop { value: String, hint: Option<&'static str> },
    Port { value: String, hint: Option<&'static str> },
    OptionWithoutValue(String),
    UnknownOption(String),
    OptionValue { key: String, value: String, reason: Message },
    TooManyFields,
    Separator,
}

impl From<FieldError> for Message {
    fn from(error: FieldError) -> Self {
        match error {
            FieldError::InterfaceName(name) => {
                Self::new(format!("{name} is not a valid interface name"), "expected unnumbered:eth0")
            }
            FieldError::Address(host) => {
                Self::new(format!("{host} is not an IP address"), "host names are not supported")
            }
            FieldError::MissingBrackets => Self::plain(BRACKETS_HINT),
            FieldError::UnclosedBracket => Self::new("\"[\" without \"]\"", BRACKETS_HINT),
            FieldError::Zone => Self::new("has a zone in the brackets", "use --sourceIF for a link-local peer"),
            FieldError::NotIpv6 => Self::new("has no IPv6 address in the brackets", BRACKETS_HINT),
            FieldError::TextAfterBracket => {
                Self::new("has unexpected text between \"]\" and \":\"", "expected [2001:db8::1]:65001")
            }
            FieldError::MissingAs => Self::new("AS number is missing", "expected host:AS, AS 1 to 4294967295"),
            FieldError::AsNumber { value, reason } => as_number_error(&value, reason),
            FieldError::Multihop { value, hint } => {
                Self::plain(format!("multihop {value} is not true or false")).with_remedy(hint.map(str::to_owned))
            }
            FieldError::Port { value, hint: None } => {
                Self::new(format!("port {value} is invalid"), "expected 1 to 65535")
            }
            FieldError::Port { value, hint: Some(hint) } => {
                Self::new(format!("port {value} is invalid; expected 1 to 65535"), hint)
            }
            FieldError::OptionWithoutValue(option) => {
                Self::plain(format!("{option} is missing a value (expected key=value)"))
            }
            FieldError::UnknownOption(key) => {
                Self::new(format!("{key} is not supported"), "expected mpbgp_nexthop, mpbgp_ipv4 or mpbgp_ipv6")
            }
            FieldError::OptionValue { key, value, reason } => reason.prefixed(format!("{key} {value} ")),
            FieldError::TooManyFields => {
                Self::new("has more than 7 fields", "a password cannot hold a colon here: use --peerPassFile")
            }
            FieldError::Separator => Self::new(
                "has a host after a space or a semicolon",
                "separate peers with commas or line breaks, and nothing else",
            ),
        }
    }
}

/// A parsed peer.
#[derive(Clone, Debug)]
pub(super) struct ParsedPeer {
    pub(crate) peer: PeerSettings,
    pub(crate) mpbgp: MpBgp,
    /// Warnings about the peer.
    pub(crate) warnings: Vec<Message>,
}

/// Parses a list into one result per peer, skipping empty items.
pub(super) fn parse_list(text: &str) -> Vec<Result<ParsedPeer, Vec<Message>>> {
    let mut quoting = Quoting::Allowed;
    let mut peers = Vec::new();
    for item in split_list(text) {
        let mut peer = parse(item, quoting);
        if peer.is_err() && item.split([' ', '\t', ';']).skip(1).any(starts_with_host) {
            peer = Err(vec![FieldError::Separator.into()]);
        }
        peers.push(peer);
        if has_password(item) {
            quoting = Quoting::Hidden;
        }
    }
    peers
}

/// The non-empty items of a list. White space at the end of an item is kept, because it may belong to a password.
pub(super) fn split_list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').flat_map(split_lines).map(str::trim_start).filter(|item| !item.is_empty())
}

/// Splits peers that are written one per line. A line break in a password stays there, unless a host follows it.
fn split_lines(item: &str) -> Vec<&str> {
    let mut lines = item.trim_start().lines();
    let may_continue = lines.next().is_some_and(has_password);
    if may_continue && !lines.any(starts_with_host) { vec![item] } else { item.lines().collect() }
}

fn starts_with_host(text: &str) -> bool {
    split_host(text.trim_start(), Quoting::Hidden).is_ok()
}

/// Whether the password field is set. Assumed if the host cannot be parsed.
fn has_password(item: &str) -> bool {
    let Ok((_, rest)) = split_host(item, Quoting::Hidden) else { return true };
    rest.split(':').nth(1).is_some_and(|password| !password.is_empty())
}

/// The fields after the host. Missing ones are empty.
struct Fields<'a> {
    asn: &'a str,
    /// Not trimmed: white space is part of a password.
    password: &'a str,
    multihop: &'a str,
    port: &'a str,
    mpbgp: &'a str,
    bfd: &'a str,
    /// How many fields the text has.
    count: usize,
}

impl<'a> Fields<'a> {
    const MAX_COUNT: usize = 6;
    /// The count of `AS:password`.
    const COUNT_UP_TO_PASSWORD: usize = 2;

    fn new(text: &'a str) -> Self {
        let fields = split_fields(text);
        let field = |index: usize| fields.get(index).copied().unwrap_or("");
        Self {
            asn: field(0),
            password: field(1),
            multihop: field(2).trim_end(),
            port: field(3).trim_end(),
            mpbgp: field(4).trim_end(),
            bfd: field(5).trim_end(),
            count: fields.len(),
        }
    }

    /// Warnings about values that are valid but probably not what the operator meant.
    fn warnings(&self, host: &PeerHost, asn: Option<u32>) -> Vec<Message> {
        let mut warnings = Vec::new();
        let ends_with_password = self.count == Self::COUNT_UP_TO_PASSWORD;
        if ends_with_password && go_bool(self.password).is_some() {
            let remedy = "to enable multihop, add a colon: host:AS::true";
            warnings.push(Message::new("the password looks like a boolean", remedy));
        }
        // An unnumbered peer usually has no AS, so it gets no warning.
        if self.asn == ANY_AS_NUMBER && host.address().is_some() {
            warnings.push(ANY_AS_WARNING.into());
        }
        if asn == Some(BGP_PORT.into()) {
            warnings.push(Message::new("179 is read as the AS number", "the port is the fifth field"));
        }
        if self.password.trim() != self.password {
            warnings.push("the password begins or ends with white space, which is part of it".into());
        }
        warnings
    }
}

/// Parses one peer. `quoting` applies to the fields before its own password.
fn parse(item: &str, quoting: Quoting) -> Result<ParsedPeer, Vec<Message>> {
    let (item, legacy_mpbgp) = split_legacy_mpbgp(item);
    let (host, rest) = split_host(item, quoting).map_err(|error| vec![Message::from(error)])?;
    let fields = Fields::new(rest);
    let has_password = !fields.password.is_empty();
    let after_password = if has_password { Quoting::Hidden } else { quoting };

    // Every field is validated, so that all errors are reported together.
    let mut errors = Vec::new();
    let asn = value_or_record_error(parse_peer_as(fields.asn, &host, quoting), &mut errors);
    let multihop = value_or_record_error(parse_multihop(fields.multihop, after_password), &mut errors);
    let port = value_or_record_error(parse_port(fields.port, after_password), &mut errors);
    let mut mpbgp = MpBgp::default();
    value_or_record_error(parse_mpbgp_options(fields.mpbgp, after_password, &mut mpbgp), &mut errors);
    value_or_record_error(parse_mpbgp_options(legacy_mpbgp.trim_end(), after_password, &mut mpbgp), &mut errors);
    if fields.count > Fields::MAX_COUNT {
        errors.push(FieldError::TooManyFields.into());
    }
    value_or_record_error(password_rules(fields.password.as_bytes()), &mut errors);

    let ParsedBfd { settings: bfd, mut warnings } = match bfd::parse(fields.bfd, after_password) {
        Ok(parsed) => parsed,
        Err(bfd_errors) => {
            errors.extend(bfd_errors);
            return Err(errors);
        }
    };
    if !errors.is_empty() {
        return Err(errors);
    }

    warnings.extend(fields.warnings(&host, asn));
    let password = if has_password { Some(SecretString::from(fields.password)) } else { None };
    let peer = PeerSettings { password, hops: Hops::multihop(multihop), bfd, ..PeerSettings::new(host, port, asn) };
    Ok(ParsedPeer { peer, mpbgp, warnings })
}

/// Splits off the legacy MP-BGP options, without their slash. IPv6 values have colons there.
fn split_legacy_mpbgp(item: &str) -> (&str, &str) {
    let start = item.find(LEGACY_MPBGP_START).unwrap_or(item.len());
    let (fields, options) = item.split_at(start);
    (fields, options.strip_prefix('/').unwrap_or(options))
}

/// Records an error and returns a placeholder, so that the remaining fields are validated too.
fn value_or_record_error<T: Default>(result: Result<T, impl Into<Message>>, errors: &mut Vec<Message>) -> T {
    result.unwrap_or_else(|error| {
        errors.push(error.into());
        T::default()
    })
}

/// The peer's AS number. `None` accepts any external AS.
fn parse_peer_as(text: &str, host: &PeerHost, quoting: Quoting) -> Result<Option<u32>, FieldError> {
    match text {
        // Only an unnumbered peer may omit its AS.
        "" if host.address().is_none() => Ok(None),
        "" => Err(FieldError::MissingAs),
        ANY_AS_NUMBER => Ok(None),
        _ => asn(text).map(Some).map_err(|reason| FieldError::AsNumber { value: quoting.quote_field(text), reason }),
    }
}

/// Splits the fields after the host. MP-BGP options may contain an IPv6 address, whose colons kube-vip treats as
/// separators, so after them the last field counts as BFD only if it has that syntax.
fn split_fields(rest: &str) -> Vec<&str> {
    const MPBGP_INDEX: usize = 4;
    let mut fields: Vec<&str> = rest.splitn(MPBGP_INDEX + 1, ':').collect();
    let Some(tail) = fields.pop() else { return fields };
    let has_mpbgp_options = fields.len() == MPBGP_INDEX && tail.contains("mpbgp_");
    if !has_mpbgp_options {
        fields.extend(tail.split(':'));
        return fields;
    }

    match tail.rsplit_once(':') {
        Some((options, bfd)) if bfd.is_empty() || has_bfd_syntax(bfd) => fields.extend([options, bfd]),
        Some(_) | None => fields.push(tail),
    }
    fields
}

fn has_bfd_syntax(text: &str) -> bool {
    text.contains(';') && !text.contains('=')
}

/// The host and what follows its colon.
pub(super) fn split_host(item: &str, quoting: Quoting) -> Result<(PeerHost, &str), FieldError> {
    match item.strip_prefix(UNNUMBERED_PREFIX) {
        Some(rest) => split_interface(rest, quoting),
        None => split_address(item, quoting).map(|(address, rest)| (PeerHost::Address(address), rest)),
    }
}

fn split_interface(text: &str, quoting: Quoting) -> Result<(PeerHost, &str), FieldError> {
    let (name, rest) = text.split_once(':').unwrap_or((text, ""));
    let name = name.trim_end();
    if is_interface_name(name) {
        return Ok((PeerHost::Interface(name.to_owned()), rest));
    }
    Err(FieldError::InterfaceName(quoting.quote(name)))
}

fn split_address(item: &str, quoting: Quoting) -> Result<(IpAddr, &str), FieldError> {
    if let Some(after_bracket) = item.strip_prefix('[') {
        return split_ipv6_address(after_bracket);
    }

    let (host, rest) = item.split_once(':').unwrap_or((item, ""));
    let host = host.trim_end();
    match host.parse::<Ipv4Addr>() {
        Ok(ip) => Ok((ip.into(), rest)),
        Err(_) if looks_like_ipv6(item, host) => Err(FieldError::MissingBrackets),
        Err(_) => Err(FieldError::Address(quoting.quote(host))),
    }
}

/// Splits `IPV6]:rest`. No error quotes the bracketed text, which may be a whole peer with its password.
fn split_ipv6_address(after_bracket: &str) -> Result<(IpAddr, &str), FieldError> {
    let Some((host, rest)) = after_bracket.split_once(']') else {
        return Err(FieldError::UnclosedBracket);
    };

    if host.contains('%') {
        return Err(FieldError::Zone);
    }

    let Ok(ip) = host.parse::<Ipv6Addr>() else {
        return Err(FieldError::NotIpv6);
    };
    match rest.strip_prefix(':') {
        Some(rest) => Ok((ip.into(), rest)),
        None if rest.trim_end().is_empty() => Ok((ip.into(), "")),
        None => Err(FieldError::TextAfterBracket),
    }
}

/// Whether `item` seems to start with an IPv6 address that lacks brackets. `host` is the text before its first colon.
fn looks_like_ipv6(item: &str, host: &str) -> bool {
    // The shortest IPv6 address is `::`.
    const MIN_COLONS: usize = 2;
    is_ipv6_group(host) && item.matches(':').count() >= MIN_COLONS
}

/// Whether `text` can be one group of an IPv6 address.
pub(super) fn is_ipv6_group(text: &str) -> bool {
    const MAX_DIGITS: usize = 4;
    text.len() <= MAX_DIGITS && text.bytes().all(|b| b.is_ascii_hexdigit())
}

/// Parses an AS number.
///
/// # Errors
/// If the number is invalid or reserved. The text completes "AS number …".
pub fn asn(text: &str) -> Result<u32, &'static str> {
    match decimal(text.trim_end()).map(u32::try_from) {
        Some(Ok(0)) => Err("is reserved (RFC 7607); expected 1 to 4294967295"),
        Some(Ok(number)) if number == u32::from(AS_TRANS) => {
            Err("is AS_TRANS, a stand-in for 4-octet numbers (RFC 6793 §9); give the real number")
        }
        Some(Ok(number)) => Ok(number),
        Some(Err(_)) | None => Err("is invalid; expected 1 to 4294967295, in plain decimal"),
    }
}

/// The message for a `reason` from [`asn`]. `value` is already quoted or hidden.
pub(super) fn as_number_error(value: &str, reason: &'static str) -> Message {
    split_fixed_text(reason).prefixed(format!("AS number {value} "))
}

fn parse_multihop(text: &str, quoting: Quoting) -> Result<bool, FieldError> {
    if text.is_empty() {
        return Ok(false);
    }
    go_bool(text)
        .ok_or_else(|| FieldError::Multihop { value: quoting.quote_field(text), hint: separator_hint(quoting) })
}

fn parse_port(text: &str, quoting: Quoting) -> Result<u16, FieldError> {
    // Zero is Go's value for an unset field.
    if matches!(text, "" | "0") {
        return Ok(BGP_PORT);
    }
    match decimal(text).map(u16::try_from) {
        Some(Ok(port)) if port > 0 => Ok(port),
        _ => Err(FieldError::Port { value: quoting.quote_field(text), hint: separator_hint(quoting) }),
    }
}

/// The remedy if a separator in the password may have shifted the fields.
fn separator_hint(quoting: Quoting) -> Option<&'static str> {
    (quoting == Quoting::Hidden).then_some("for a password with a colon or a comma, use --peerPassFile")
}

/// `key=value;…` for MP-BGP next hops.
fn parse_mpbgp_options(text: &str, quoting: Quoting, mpbgp: &mut MpBgp) -> Result<(), FieldError> {
    if text.is_empty() {
        return Ok(());
    }

    for option in text.split(';') {
        let (key, value) = option.split_once('=').unwrap_or((option, ""));
        if value.is_empty() {
            return Err(FieldError::OptionWithoutValue(quoting.quote(option)));
        }
        let Some(parsed_key) = Key::from_name(key) else {
            return Err(FieldError::UnknownOption(quoting.quote(key)));
        };
        if let Err(reason) = mpbgp.set(parsed_key, value) {
            return Err(FieldError::OptionValue { key: key.to_owned(), value: quoting.quote(value), reason });
        }
    }
    Ok(())
}

/// Parses `IP`, `IPv4:port`, `[IPv6]` or `[IPv6]:port`.
pub(super) fn parse_address(text: &str) -> Option<(IpAddr, u16)> {
    if let Some(literal) = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        let ip: Ipv6Addr = literal.parse().ok()?;
        return Some((ip.into(), BGP_PORT));
    }
    if let Ok(ip) = text.parse() {
        return Some((ip, BGP_PORT));
    }

    // Zones are refused: a link-local peer is reached through --sourceIF.
    if text.contains('%') {
        return None;
    }
    let address: SocketAddr = text.parse().ok()?;
    if address.port() == 0 {
        return None;
    }
    Some((address.ip(), address.port()))
}

#[cfg(test)]
mod tests;
