//! The URL and the key of this process's status page, which the process publishes in its Leases.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

use vipcast_host::net::Identity;
use vipcast_settings::Config;

/// The URL of this node's status page, if other hosts can reach it.
pub(crate) fn status_page_url(config: &Config) -> Option<String> {
    let address = config.http?;
    let ip = match address.ip() {
        ip if ip.is_loopback() => return None,
        ip if ip.is_unspecified() => {
            // The page is served on every address, so publish the source of the default route, but never a VIP.
            let own = Identity::find(&[], &BTreeSet::new(), &config.vip_addresses());
            own.v4.map(IpAddr::V4).or(own.v6.map(IpAddr::V6))?
        }
        ip => ip,
    };
    Some(status_page_at(SocketAddr::new(ip, address.port())))
}

/// The URL of the status page served at `address`.
pub fn status_page_at(address: SocketAddr) -> String {
    format!("http://{address}/")
}

/// What a client on another host must present to read the names of Services, namespaces and pools.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct StatusKey(u128);

impl StatusKey {
    /// The query parameter with the key, for a link.
    pub const PARAMETER: &str = "key";
    /// The request header with the key. Unlike `Authorization`, it passes the API server's proxy, and unlike the
    /// parameter it is in no audit log.
    pub const HEADER: &str = "vipcast-key";

    /// The key of this process, or `None` if it needs none. Keys travel over plain HTTP, so each ends with its process.
    pub fn of_process(config: &Config) -> Option<Self> {
        static KEY: LazyLock<StatusKey> = LazyLock::new(|| StatusKey(rand::random()));
        if config.services.is_none() || config.has_public_status {
            return None;
        }
        Some(*KEY)
    }

    pub fn parse(text: &str) -> Option<Self> {
        u128::from_str_radix(text, 16).ok().map(Self)
    }

    /// The secret as text.
    pub fn expose(self) -> String {
        format!("{:032x}", self.0)
    }
}

impl fmt::Debug for StatusKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StatusKey(..)")
    }
}

impl From<StatusKey> for String {
    fn from(key: StatusKey) -> Self {
        key.expose()
    }
}

impl TryFrom<String> for StatusKey {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Self::parse(&text).ok_or("expected 32 hexadecimal digits")
    }
}

/// A key, and the process that it belongs to. Other releases read it, so the fields cannot be renamed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishedKey {
    pub node: String,
    /// The status port, which distinguishes the processes of a node.
    pub port: u16,
    pub key: StatusKey,
}

impl PublishedKey {
    /// `None` if the process needs no key, or has no status page.
    pub fn of_process(config: &Config) -> Option<Self> {
        let key = StatusKey::of_process(config)?;
        Some(Self { node: config.node_name.clone(), port: config.http?.port(), key })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_settings::testing::config;

    #[test]
    fn a_process_with_services_has_a_key_that_debug_output_hides() {
        let services = config(&[("services", "true")], &[]);
        let key = StatusKey::of_process(&services).unwrap();
        // Both halves are random.
        assert!(key.0 >> 64 != 0 && key.0 << 64 != 0);
        assert_eq!(StatusKey::parse(&key.expose()), Some(key));
        assert_eq!(format!("{key:?}"), "StatusKey(..)");

        assert_eq!(StatusKey::of_process(&Config { has_public_status: true, ..services }), None);
        assert_eq!(StatusKey::of_process(&config(&[], &[])), None);
    }

    #[test]
    fn only_a_page_that_other_hosts_can_reach_is_published() {
        let url = |http: Option<&str>| {
            status_page_url(&Config { http: http.map(|address| address.parse().unwrap()), ..config(&[], &[]) })
        };
        assert_eq!([None, Some("127.0.0.1:2112"), Some("[::1]:2112")].map(url), [None, None, None]);
        assert_eq!(url(Some("[2001:db8::1]:9000")).as_deref(), Some("http://[2001:db8::1]:9000/"));
    }

    #[test]
    fn a_key_is_published_with_its_node_and_port() {
        let services = config(&[("services", "true"), ("prometheusHTTPServer", ":9000")], &[]);
        let key = StatusKey::of_process(&services).unwrap().expose();
        let expected = serde_json::json!({"node": "node-1", "port": 9000, "key": key});
        assert_eq!(serde_json::json!(PublishedKey::of_process(&services)), expected);
        assert_eq!(PublishedKey::of_process(&Config { http: None, ..services }), None);
    }
}
