//! Validates the URL of the health check.

use std::net::IpAddr;

use crate::base::vip::Vip;
use crate::settings::health::TCP_SCHEME;
use crate::settings::scalar::{has_only_url_characters, is_host_name, is_port};

const EXPECTED_URL: &str = "expected a URL like https://10.0.0.1:6443/readyz or tcp://127.0.0.1:80, off, or nothing for /readyz of this \
     node's own API server";

/// Why a health check URL is invalid.
#[derive(Debug, thiserror::Error)]
pub(super) enum UrlError<'a> {
    /// The URL is not quoted, because it may contain a password.
    #[error("the URL contains \"@\"; remove the user name and password")]
    Credentials,
    #[error("{0:?} is not a URL; {EXPECTED_URL}")]
    Scheme(&'a str),
    #[error("{0:?} contains an invalid character; {EXPECTED_URL}")]
    Character(&'a str),
    #[error("{0:?} has no host; {EXPECTED_URL}")]
    Host(&'a str),
    #[error("{0:?} has an invalid port; {EXPECTED_URL}")]
    Port(&'a str),
    #[error("{0:?} has no port; expected tcp://HOST:PORT")]
    TcpPort(&'a str),
    #[error("{0:?} has a path, but a TCP check sends no request; expected tcp://HOST:PORT, or use http://")]
    TcpPath(&'a str),
    #[error("{0:?} points to the VIP, so the leader would answer for every node; use this node's own server")]
    Vip(&'a str),
}

/// Checks that `text` is an HTTP, HTTPS or TCP URL whose host is none of the `vips`.
pub(super) fn check_url<'a>(text: &'a str, vips: &[Vip]) -> Result<(), UrlError<'a>> {
    if text.contains('@') {
        return Err(UrlError::Credentials);
    }

    let mut schemes = ["https://", "http://", TCP_SCHEME].into_iter();
    let rest = schemes.find_map(|scheme| text.strip_prefix(scheme)).ok_or(UrlError::Scheme(text))?;
    if !has_only_url_characters(text) {
        return Err(UrlError::Character(text));
    }

    let authority = rest.split(['/', '?']).next().unwrap_or_default();
    let (host, port) = split_authority(authority).ok_or(UrlError::Host(text))?;
    if port.is_some_and(|port| !is_port(port)) {
        return Err(UrlError::Port(text));
    }

    if text.starts_with(TCP_SCHEME) {
        if port.is_none() {
            return Err(UrlError::TcpPort(text));
        }
        if rest.trim_end_matches('/') != authority {
            return Err(UrlError::TcpPath(text));
        }
    }

    match host.parse::<IpAddr>() {
        Ok(address) if vips.iter().any(|vip| vip.address() == address) => Err(UrlError::Vip(text)),
        Ok(_) => Ok(()),
        // Brackets are valid only around an IPv6 address.
        Err(_) if !authority.starts_with('[') && is_host_name(host) => Ok(()),
        Err(_) => Err(UrlError::Host(text)),
    }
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
