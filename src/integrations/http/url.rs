//! Validated base URLs of API servers and proxies.

use std::fmt;
use std::net::Ipv6Addr;

use http::Uri;
use secrecy::SecretString;

/// A URL that has a scheme, a host and a valid port. It is displayed without credentials, query or trailing slash.
#[derive(Clone, Debug)]
pub(super) struct BaseUrl {
    uri: Uri,
    /// The user name and password that the URL contained.
    pub login: Option<(String, SecretString)>,
}

impl BaseUrl {
    /// Parses a server URL, or `host[:port]` with `default_scheme`.
    pub fn server(text: &str, default_scheme: &str) -> Result<Self, String> {
        Self::parse(text, default_scheme)
            .filter(|url| matches!(url.scheme(), "http" | "https"))
            .ok_or_else(|| format!("{} is not a valid URL; expected https://HOST:PORT", redacted(text)))
    }

    /// Parses a proxy URL.
    pub fn proxy(text: &str) -> Result<Self, String> {
        Self::parse(text, "http")
            .filter(|url| matches!(url.scheme(), "http" | "https" | "socks5"))
            .ok_or_else(|| format!("{} is not a valid URL; expected http://, https:// or socks5://", redacted(text)))
    }

    fn parse(text: &str, default_scheme: &str) -> Option<Self> {
        let (scheme, rest) = text.trim().split_once("://").unwrap_or((default_scheme, text.trim()));
        let scheme = scheme.to_ascii_lowercase();
        let uri: Uri = format!("{scheme}://{rest}").parse().ok()?;
        let (authority, host) = (uri.authority()?.as_str(), uri.host().filter(|host| !host.is_empty())?);
        let (login, address) = authority.rsplit_once('@').unwrap_or(("", authority));
        if let Some(literal) = host.strip_prefix('[') {
            literal.split(['%', ']']).next()?.parse::<Ipv6Addr>().ok()?;
        }
        let port = match address.strip_prefix(host)? {
            "" | ":" if scheme == "socks5" => ":1080",
            "" | ":" => "",
            port => uri.port_u16().filter(|number| *number != 0).map(|_| port)?,
        };
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        let login = (!login.is_empty()).then(|| (decode(user), decode(password).into()));
        Some(Self { uri: format!("{scheme}://{host}{port}{}", uri.path()).parse().ok()?, login })
    }

    pub fn uri(&self) -> Uri {
        self.uri.clone()
    }

    pub fn scheme(&self) -> &str {
        self.uri.scheme_str().unwrap_or_default()
    }

    /// The host name or IP address, without brackets.
    pub fn host(&self) -> &str {
        self.uri.host().unwrap_or_default().trim_matches(['[', ']'])
    }

    pub fn port(&self) -> u16 {
        self.uri.port_u16().unwrap_or(if self.scheme() == "http" { 80 } else { 443 })
    }

    /// The same server without a path prefix.
    pub fn origin(self) -> Self {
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

fn decode(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned()
}

fn redacted(text: &str) -> String {
    format!("{:?}", text.rsplit_once('@').map_or_else(|| text.to_owned(), |(_, rest)| format!("***@{rest}")))
}
