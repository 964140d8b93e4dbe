//! Removes or rewrites the passwords in `--bgppeers`, so that the list can go into a manifest.

use std::net::IpAddr;

use secrecy::{ExposeSecret as _, SecretString};

use super::PeerHost;
use super::peer::{BGP_PORT, LEGACY_MPBGP_START, ParsedPeer, UNNUMBERED_PREFIX, parse_list, split_host, split_list};
use super::quoting::Quoting;
use super::scalar::{listed, without_brackets};

/// A peer list with passwords removed.
#[derive(Clone, Debug)]
pub struct Redacted {
    /// The list, otherwise unchanged.
    pub peers: String,
    /// The removed passwords, each with the `--bgpPeerOptions` selector of its peer.
    pub passwords: Vec<(String, SecretString)>,
}

/// Takes the passwords for which `is_removed` holds out of a list of peers (`--bgppeers`).
///
/// # Errors
/// All errors in the list. They never quote a password.
pub fn without_passwords(text: &str, is_removed: impl Fn(&str) -> bool) -> Result<Redacted, Vec<String>> {
    let mut peers = Vec::new();
    let mut errors = Vec::new();
    for (number, parsed) in (1..).zip(parse_list(text)) {
        match parsed {
            Ok(ParsedPeer { peer, .. }) => peers.push(peer),
            Err(reasons) => errors.extend(reasons.into_iter().map(|reason| format!("peer {number}: {reason}"))),
        }
    }
    if !errors.is_empty() {
        return Err(errors);
    }

    let mut items = Vec::new();
    let mut passwords = Vec::new();
    for (peer, item) in peers.iter().zip(split_list(text)) {
        if let Some(password) = &peer.password {
            if !is_removed(password.expose_secret()) {
                items.push(item.to_owned());
                continue;
            }
            let shares_host = peers.iter().filter(|other| other.host == peer.host).count() > 1;
            passwords.push((format_selector(&peer.host, peer.port, shares_host), password.clone()));
        }
        items.push(without_password(item));
    }
    Ok(Redacted { peers: items.join(","), passwords })
}

/// The `--bgpPeerOptions` selector for a peer. With `shares_host`, only the port tells it from another peer.
fn format_selector(host: &PeerHost, port: u16, shares_host: bool) -> String {
    match host {
        PeerHost::Interface(name) => format!("{UNNUMBERED_PREFIX}{name}"),
        PeerHost::Address(_) if shares_host || port != BGP_PORT => format!("{host}:{port}"),
        PeerHost::Address(address) => address.to_string(),
    }
}

/// Removes the password from a valid peer.
fn without_password(item: &str) -> String {
    // In the legacy syntax, MP-BGP options follow a slash and may contain colons.
    let options_start = item.find(LEGACY_MPBGP_START).unwrap_or(item.len());
    let (body, options) = item.split_at(options_start);
    let Ok((_, rest)) = split_host(body, Quoting::Hidden) else { return String::new() };
    let head = body.strip_suffix(rest).unwrap_or_default();

    // The fields are positional, so an empty password field must remain if others follow.
    let mut fields = rest.splitn(3, ':');
    let asn = fields.next().unwrap_or_default();
    let _password = fields.next();
    match fields.next() {
        Some(later_fields) => format!("{head}{asn}::{later_fields}{options}"),
        None => format!("{head}{asn}{options}"),
    }
}

/// Applies `change` to each password in a list of peers, and keeps all other text. The list need not be valid.
pub fn map_passwords(text: &str, change: impl Fn(&str) -> String) -> String {
    let mut result = String::new();
    let mut rest = text;
    for item in split_list(text) {
        // Only separators precede an item, so its first occurrence is the item itself.
        let Some((separators, later)) = rest.split_once(item) else { break };
        result.push_str(separators);
        result.push_str(&map_password(item, &change));
        rest = later;
    }
    result + rest
}

fn map_password(item: &str, change: impl Fn(&str) -> String) -> String {
    let options_start = item.find(LEGACY_MPBGP_START).unwrap_or(item.len());
    let (body, options) = item.split_at(options_start);
    // The colons of an IPv6 address, and the one before an interface, are part of the host.
    let host_end = match body.find(']') {
        Some(end) if body.starts_with('[') => end,
        Some(_) | None if body.starts_with(UNNUMBERED_PREFIX) => UNNUMBERED_PREFIX.len(),
        Some(_) | None => 0,
    };
    let (head, tail) = body.split_at(host_end);

    let mut fields: Vec<String> = tail.split(':').map(str::to_owned).collect();
    if let [_host, _asn, password, ..] = fields.as_mut_slice() {
        *password = change(password);
    }
    format!("{head}{}{options}", fields.join(":"))
}

/// Adds a password file to `--bgpPeerOptions`, extending the peer's item or appending a new one.
#[must_use]
pub fn with_password_file(options: &str, selector: &str, file: &str) -> String {
    let mut items: Vec<String> = listed(options).map(str::to_owned).collect();
    let selected = items.iter_mut().find(|item| {
        let own_selector = item.split(';').next().unwrap_or_default();
        normalize_selector(own_selector) == normalize_selector(selector)
    });
    match selected {
        Some(item) => item.push_str(&format!(";password-file={file}")),
        None => items.push(format!("{selector};password-file={file}")),
    }
    items.join(",")
}

/// Normalizes a selector for comparison.
fn normalize_selector(selector: &str) -> String {
    let text = selector.trim();
    match without_brackets(text).parse::<IpAddr>() {
        Ok(address) => address.to_string(),
        Err(_) => text.strip_prefix(UNNUMBERED_PREFIX).unwrap_or(text).to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_passwords_are_removed() {
        let text = "10.0.0.1:65001:a secret:true:1179, [2001:db8::1]:65001:other,10.0.0.2:65002,unnumbered:eth1::third,\
                    10.0.0.3:65003:p:false/mpbgp_nexthop=fixed;mpbgp_ipv6=2001:db8::9,10.0.0.1:65001:one::1180,10.0.0.4:1::true";
        let peers = "10.0.0.1:65001::true:1179,[2001:db8::1]:65001,10.0.0.2:65002,unnumbered:eth1:,\
                     10.0.0.3:65003::false/mpbgp_nexthop=fixed;mpbgp_ipv6=2001:db8::9,10.0.0.1:65001:::1180,10.0.0.4:1::true";
        let passwords = "10.0.0.1:1179=a secret 2001:db8::1=other unnumbered:eth1=third 10.0.0.3=p 10.0.0.1:1180=one";
        assert_eq!(redact(text, |_| true), [peers, passwords]);
        assert_eq!(redact(peers, |_| true), [peers, ""]);
        assert_eq!(redact("10.0.0.1:1:x,10.0.0.2:2:y", |it| it == "x"), ["10.0.0.1:1,10.0.0.2:2:y", "10.0.0.1=x"]);
    }

    fn redact(text: &str, is_removed: fn(&str) -> bool) -> [String; 2] {
        let Redacted { peers, passwords } = without_passwords(text, is_removed).unwrap();
        let passwords = passwords.iter().map(|(peer, password)| format!("{peer}={}", password.expose_secret()));
        [peers, Vec::from_iter(passwords).join(" ")]
    }

    #[test]
    fn errors_never_show_a_password() {
        let error = without_passwords("10.0.0.1:65001:pass,word:false", |_| true).unwrap_err();
        assert_eq!(error, ["peer 2: (not shown) is not an IP address; host names are not supported"]);
    }

    #[test]
    fn a_password_file_joins_the_peers_own_item() {
        let file = |options, selector| with_password_file(options, selector, "/k");
        assert_eq!(file("", "10.0.0.1"), "10.0.0.1;password-file=/k");
        assert_eq!(file("*;bfd, [2001:db8::1];med=1", "2001:db8::1"), "*;bfd,[2001:db8::1];med=1;password-file=/k");
        assert_eq!(file("eth1;med=1", "unnumbered:eth1"), "eth1;med=1;password-file=/k");
        assert_eq!(file("10.0.0.1;med=1", "10.0.0.1:1179"), "10.0.0.1;med=1,10.0.0.1:1179;password-file=/k");
    }

    #[test]
    fn every_form_of_peer_has_its_password_and_nothing_else_rewritten() {
        let text = "10.0.0.1:1:a:true, [2001:db8::1]:1:b,unnumbered:eth1::c,10.0.0.2:2,\
                    10.0.0.3:3:d/mpbgp_nexthop=fixed;mpbgp_ipv6=2001:db8::9,";
        let expected = "10.0.0.1:1:<a>:true, [2001:db8::1]:1:<b>,unnumbered:eth1::<c>,10.0.0.2:2,\
                        10.0.0.3:3:<d>/mpbgp_nexthop=fixed;mpbgp_ipv6=2001:db8::9,";
        assert_eq!(map_passwords(text, |password| format!("<{password}>")), expected);
    }
}
