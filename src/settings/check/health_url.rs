//! Validates the URL of the health check.

use std::net::IpAddr;

use crate::health::TCP_SCHEME;
use crate::scalar::{has_only_url_characters, is_host_name, is_port};
use vipcast_base::message::Message;
use vipcast_base::vip::Vip;

const EXPECTED_URL: &str = "expected a URL like https://10.0.0.1:6443/readyz or tcp://127.0.0.1:80, off, or nothing for /readyz of this \
     node's own API server";

/// Checks that `text` is an HTTP, HTTPS or TCP URL whose host is none of the `vips`.
pub(super) fn check_url(text: &str, vips: &[Vip]) -> Result<(), Message> {
    let invalid = |cause, remedy| Message::new(format!("{text:?} {cause}"), remedy);
    if text.contains('@') {
        // The URL is not quoted, because it may contain a password.
        return Err(Message::new("the URL contains \"@\"", "remove the user name and password"));
    }

    let mut schemes = ["https://", "http://", TCP_SCHEME].into_iter();
    let rest =
        schemes.find_map(|scheme| text.strip_prefix(scheme)).ok_or_else(|| invalid("is not a URL", EXPECTED_URL))?;
    if !has_only_url_characters(text) {
        return Err(invalid("contains an invalid character", EXPECTED_URL));
    }

    let authority = rest.split(['/', '?']).next().unwrap_or_default();
    let (host, port) = split_authority(authority).ok_or_else(|| invalid("has no host", EXPECTED_URL))?;
    if port.is_some_and(|port| !is_port(port)) {
        return Err(invalid("has an invalid port", EXPECTED_URL));
    }

    if text.starts_with(TCP_SCHEME) {
        if port.is_none() {
            return Err(invalid("has no port", "expected tcp://HOST:PORT"));
        }
        if rest.trim_end_matches('/') != authority {
            let remedy = "expected tcp://HOST:PORT, or use http://";
            return Err(invalid("has a path, but a TCP check sends no request", remedy));
        }
    }

    match host.parse::<IpAddr>() {
        Ok(address) if vips.iter().any(|vip| vip.address() == address) => {
            Err(invalid("points to the VIP, so the leader would answer for every node", "use this node's own server"))
        }
        Ok(_) => Ok(()),
        // Brackets are valid only around an IPv6 address.
        Err(_) if !authority.starts_with('[') && is_host_name(host) => Ok(()),
        Err(_) => Err(invalid("has no host", EXPECTED_URL)),
    }
}

/// The host of an HTTPS URL with this port.
pub(super) fn https_host(url: &str, port: u16) -> Option<&str> {
    const HTTPS_PORT: u16 = 443;
    let authority = url.strip_prefix("https://")?.split(['/', '?']).next()?;
    let (host, given_port) = split_authority(authority)?;
    let given_port = given_port.map_or(Ok(HTTPS_PORT), str::parse);
    if given_port == Ok(port) { Some(host) } else { None }
}

/// The parts of `host`, `host:port`, `[IPv6]` or `[IPv6]:port`.
fn split_authority(authority: &str) -> Option<(&str, Option<&str>)> {
    if let Some(rest) = authority.strip_prefix('[') {
        let (host, rest) = rest.split_once(']')?;
        return match rest {
            "" => Some((host, None)),
            _ => Some((host, Some(rest.strip_prefix(':')?))),
        };
    }
    match authority.split_once(':') {
        Some((host, port)) => Some((host, Some(port))),
        None => Some((authority, None)),
    }
}
