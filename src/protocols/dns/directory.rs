//! The last known addresses of a set of hosts, for callers that must not wait for DNS or fail during a DNS outage.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::slice;
use std::sync::{Arc, Mutex, PoisonError};

use futures::future::join_all;

/// Addresses by host name. Clones share their contents.
#[derive(Clone, Debug, Default)]
pub struct Directory(Arc<Mutex<BTreeMap<String, Vec<IpAddr>>>>);

impl Directory {
    /// The last known addresses of a host name or IP literal; empty if the name has never resolved.
    #[must_use]
    pub fn of(&self, host: &str) -> Vec<IpAddr> {
        match host.parse::<IpAddr>() {
            Ok(address) => vec![address.to_canonical()],
            Err(_) => self.0.lock().unwrap_or_else(PoisonError::into_inner).get(host).cloned().unwrap_or_default(),
        }
    }

    /// Keeps the names among `hosts` current and calls `on_lookup` after each lookup. Returns only if there are none.
    pub async fn follow(&self, hosts: Vec<String>, on_lookup: impl Fn()) {
        let names = host_names(&hosts);
        let on_lookup = &on_lookup;
        // One watch per name, so that a name that times out does not delay the others.
        let watches = names.iter().map(|name| {
            super::watch(slice::from_ref(name), move |results| {
                let addresses = results.into_iter().filter_map(Result::ok).flatten().collect();
                self.store(name, addresses);
                on_lookup();
            })
        });
        join_all(watches).await;
    }

    /// Resolves the names among `hosts` once.
    pub async fn look_up(&self, hosts: &[String]) {
        let lookups = host_names(hosts).into_iter().map(|name: String| async move {
            let addresses = super::lookup(&name).await.unwrap_or_default();
            self.store(&name, addresses);
        });
        join_all(lookups).await;
    }

    /// Replaces the addresses of `name`. If the lookup failed or found only loopback addresses, the previous ones stay.
    fn store(&self, name: &str, addresses: Vec<IpAddr>) {
        // Debian maps a host's own name to 127.0.1.1, which other hosts cannot reach.
        let addresses: Vec<IpAddr> =
            addresses.iter().map(IpAddr::to_canonical).filter(|ip| !ip.is_loopback()).collect();
        if !addresses.is_empty() {
            self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(name.to_owned(), addresses);
        }
    }
}

/// The hosts that are not IP literals.
fn host_names(hosts: &[String]) -> Vec<String> {
    hosts.iter().filter(|host| host.parse::<IpAddr>().is_err()).cloned().collect()
}
