//! The proxy that the environment names for a server, by the rules of Go's `httpproxy`, which kubectl uses.

use std::net::IpAddr;

use ipnetwork::IpNetwork;

use crate::integrations::http::url::{BaseUrl, UrlError};

/// A proxy variable is not a URL.
#[derive(Debug, thiserror::Error)]
#[error("{name} {reason}")]
pub(crate) struct InvalidProxy {
    name: &'static str,
    reason: UrlError,
}

/// The proxy for `server`, if any. `variable` looks up an environment variable.
pub(super) fn select(
    server: &BaseUrl,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<Option<BaseUrl>, InvalidProxy> {
    let name = if server.scheme() == "http" { "HTTP_PROXY" } else { "HTTPS_PROXY" };
    let Some(proxy) = lookup(&variable, name) else { return Ok(None) };

    let host = server.host().to_lowercase();
    let is_loopback = host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback());
    let exceptions = lookup(&variable, "NO_PROXY").unwrap_or_default().to_lowercase();
    if is_loopback || exceptions.split(',').any(|entry| excludes(entry.trim(), &host, server.port())) {
        return Ok(None);
    }
    BaseUrl::proxy(&proxy).map(Some).map_err(|reason| InvalidProxy { name, reason })
}

/// The first non-empty value of the variable, in upper or lower case.
fn lookup(variable: impl Fn(&str) -> Option<String>, name: &str) -> Option<String> {
    let values = [variable(name), variable(&name.to_lowercase())];
    values.into_iter().flatten().find(|value| !value.is_empty())
}

/// Whether one entry of `NO_PROXY` matches the server.
fn excludes(entry: &str, host: &str, port: u16) -> bool {
    if entry == "*" {
        return true;
    }
    // An IPv6 address contains colons, so a port is split off only if the entry is not an address or a network.
    let pattern = match entry.rsplit_once(':') {
        Some((pattern, only_port)) if entry.parse::<IpNetwork>().is_err() => {
            if only_port.parse() != Ok(port) {
                return false;
            }
            pattern.trim_matches(['[', ']'])
        }
        Some(_) | None => entry,
    };

    if let Ok(address) = host.parse::<IpAddr>() {
        return pattern.parse::<IpNetwork>().is_ok_and(|network| network.contains(address));
    }
    // `example.com` matches itself and its subdomains. `.example.com` and `*.example.com` match only the subdomains.
    let domain = pattern.trim_start_matches('*');
    if domain.starts_with('.') {
        return host.ends_with(domain);
    }
    !domain.is_empty() && (host == domain || host.ends_with(&format!(".{domain}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxy(server: &str, variables: &[(&str, &str)]) -> Result<Option<String>, InvalidProxy> {
        let variable =
            |wanted: &str| variables.iter().find(|(name, _)| *name == wanted).map(|(_, value)| (*value).to_owned());
        let proxy = select(&BaseUrl::server(server, "https").unwrap(), variable)?;
        Ok(proxy.map(|url| url.to_string()))
    }

    #[test]
    fn the_scheme_selects_the_variable_and_upper_case_takes_precedence() {
        let variables =
            [("HTTPS_PROXY", "a:1"), ("https_proxy", "b:2"), ("HTTP_PROXY", ""), ("http_proxy", "socks5://c")];
        assert_eq!(proxy("https://api.test", &variables).unwrap().unwrap(), "http://a:1");
        assert_eq!(proxy("http://api.test", &variables).unwrap().unwrap(), "socks5://c:1080");
        assert_eq!(proxy("https://api.test", &variables[2..]).unwrap(), None);
    }

    #[test]
    fn an_invalid_proxy_is_an_error_that_hides_its_password() {
        let error = proxy("https://api.test", &[("https_proxy", "ftp://user:secret@proxy")]).unwrap_err();
        assert_eq!(
            error.to_string(),
            "HTTPS_PROXY \"***@proxy\" is not a valid URL; expected http://, https:// or socks5://"
        );
    }

    #[test]
    fn loopback_and_no_proxy_bypass_the_proxy() {
        let is_direct =
            |server, exceptions| proxy(server, &[("HTTPS_PROXY", "p:1"), ("no_proxy", exceptions)]).unwrap().is_none();
        let direct = [
            ("localhost:6443", ""),
            ("127.0.0.2", ""),
            ("[::1]:6443", ""),
            ("api.test", "*"),
            ("API.test", "other, api.TEST"),
            ("api.test", "test"),
            ("api.test", ".test"),
            ("api.test", "*.test"),
            ("api.test:6443", "api.test:6443"),
            ("192.0.2.1", "192.0.2.0/24"),
            ("192.0.2.1:6443", "192.0.2.1:6443"),
            ("[2001:db8::1]", "2001:db8::1"),
            ("[2001:db8::1]", "[2001:db8::1]:443"),
        ];
        for (server, exceptions) in direct {
            assert!(is_direct(server, exceptions), "{server} {exceptions}");
        }
        let proxied = [
            ("api.test", ""),
            ("api.test", ".api.test"),
            ("api.test", "pi.test"),
            ("api.test:6443", "api.test:443"),
            ("192.0.2.1", "2.1,198.51.100.0/24"),
        ];
        for (server, exceptions) in proxied {
            assert!(!is_direct(server, exceptions), "{server} {exceptions}");
        }
    }
}
