//! Validated base URLs of servers and proxies.

use std::fmt;
use std::net::Ipv6Addr;

use http::Uri;
use secrecy::SecretString;
use tokio_rustls::rustls::pki_types::ServerName;

use vipcast_base::message::Message;

const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;
/// Appended to a SOCKS URL without a port (RFC 1928 §3).
const DEFAULT_SOCKS_PORT: &str = ":1080";

/// An invalid URL or server name. Credentials in it are redacted.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{}", self.message())]
pub enum UrlError {
    Server(String),
    Proxy(String),
    ServerName(String),
}

impl UrlError {
    pub fn message(&self) -> Message {
        match self {
            Self::Server(url) => Message::new(format!("{url:?} is not a valid URL"), "expected https://HOST:PORT"),
            Self::Proxy(url) => {
                Message::new(format!("{url:?} is not a valid URL"), "expected http://, https:// or socks5://")
            }
            Self::ServerName(name) => Message::new(format!("{name:?} is invalid"), "expected a DNS name or IP address"),
        }
    }
}

/// A URL that has a scheme, a host and a valid port. It is displayed without credentials, query or trailing slash.
#[derive(Clone, Debug)]
pub struct BaseUrl {
    uri: Uri,
    /// The credentials that the URL contained.
    pub(crate) login: Option<Login>,
}

/// The user name and password of a URL, percent-decoded.
#[derive(Clone, Debug)]
pub(crate) struct Login {
    pub(crate) user: String,
    pub(crate) password: SecretString,
}

impl Login {
    /// Parses `USER[:PASSWORD]`. The empty text is no login.
    fn parse(userinfo: &str) -> Option<Self> {
        if userinfo.is_empty() {
            return None;
        }
        let (user, password) = userinfo.split_once(':').unwrap_or((userinfo, ""));
        Some(Self { user: percent_decode(user), password: percent_decode(password).into() })
    }
}

impl BaseUrl {
    /// Parses a server URL, or `host[:port]` with `default_scheme`.
    pub(crate) fn server(text: &str, default_scheme: &str) -> Result<Self, UrlError> {
        Self::parse(text, default_scheme)
            .filter(|url| matches!(url.scheme(), "http" | "https"))
            .ok_or_else(|| UrlError::Server(redact_login(text)))
    }

    /// Parses a proxy URL.
    pub(crate) fn proxy(text: &str) -> Result<Self, UrlError> {
        Self::parse(text, "http")
            .filter(|url| matches!(url.scheme(), "http" | "https" | "socks5"))
            .ok_or_else(|| UrlError::Proxy(redact_login(text)))
    }

    /// Validates the host and port, and moves the credentials out of the URL. Accepts any scheme.
    fn parse(text: &str, default_scheme: &str) -> Option<Self> {
        let (scheme, rest) = text.trim().split_once("://").unwrap_or((default_scheme, text.trim()));
        let scheme = scheme.to_ascii_lowercase();
        let uri: Uri = format!("{scheme}://{rest}").parse().ok()?;
        let authority = uri.authority()?.as_str();
        let host = uri.host().filter(|host| !host.is_empty())?;
        let (userinfo, host_and_port) = authority.rsplit_once('@').unwrap_or(("", authority));

        // `Uri` accepts any text in brackets, and ignores a port that is not a number.
        if host.strip_prefix('[').is_some_and(|literal| !starts_with_ipv6(literal)) {
            return None;
        }
        let port = match host_and_port.strip_prefix(host)? {
            "" | ":" if scheme == "socks5" => DEFAULT_SOCKS_PORT,
            "" | ":" => "",
            port if uri.port_u16().is_some_and(|number| number != 0) => port,
            _invalid_port => return None,
        };

        let uri = format!("{scheme}://{host}{port}{}", uri.path()).parse().ok()?;
        Some(Self { uri, login: Login::parse(userinfo) })
    }

    pub(crate) fn uri(&self) -> Uri {
        self.uri.clone()
    }

    pub(crate) fn scheme(&self) -> &str {
        self.uri.scheme_str().unwrap_or_default()
    }

    /// The host name or IP address, without brackets.
    pub(crate) fn host(&self) -> &str {
        self.uri.host().unwrap_or_default().trim_matches(['[', ']'])
    }

    pub(crate) fn port(&self) -> u16 {
        self.uri.port_u16().unwrap_or(if self.scheme() == "http" { HTTP_PORT } else { HTTPS_PORT })
    }

    /// The same server without a path prefix.
    pub(crate) fn origin(self) -> Self {
        let mut parts = self.uri().into_parts();
        parts.path_and_query = Some(http::uri::PathAndQuery::from_static("/"));
        Self { uri: Uri::from_parts(parts).unwrap_or(self.uri), login: self.login }
    }
}

impl fmt::Display for BaseUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.uri.to_string().trim_end_matches('/'))
    }
}

/// Parses the name for SNI and certificate verification.
pub(crate) fn server_name(name: &str) -> Result<ServerName<'static>, UrlError> {
    let without_brackets = name.trim_matches(['[', ']']).to_owned();
    ServerName::try_from(without_brackets).map_err(|_| UrlError::ServerName(name.to_owned()))
}

/// Whether the text up to a zone ID or the closing bracket is an IPv6 address.
fn starts_with_ipv6(literal: &str) -> bool {
    let address = literal.split(['%', ']']).next().unwrap_or_default();
    address.parse::<Ipv6Addr>().is_ok()
}

/// Decodes the user name or the password of a URL.
pub fn percent_decode(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned()
}

fn redact_login(text: &str) -> String {
    match text.rsplit_once('@') {
        Some((_, rest)) => format!("***@{rest}"),
        None => text.to_owned(),
    }
}
