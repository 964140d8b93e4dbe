//! The order in which API servers are tried. Performs no I/O.

use std::net::{IpAddr, SocketAddr};

use crate::kube::local::Resolved;

/// Where an endpoint's address came from, which decides how to connect to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// The local server, or an endpoint of the `kubernetes` Service.
    Discovered,
    /// The kubeconfig or `kubernetes_addr`.
    Configured,
    /// The kubeconfig's server through its `proxy-url`.
    Proxied,
}

/// An API server for which a client is to be built.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub(crate) url: String,
    /// Decides whether the client uses the proxy, and which name it expects in the certificate.
    pub(crate) origin: Origin,
    /// Whether it is known to be another node's server.
    pub(crate) is_other_node: bool,
}

/// Every known way to reach an API server.
pub(super) struct Candidates {
    /// Where this node's API server would listen.
    pub(crate) local: SocketAddr,
    /// Whether `local` has ever accepted a connection. On a worker it never does.
    pub(crate) has_local: bool,
    /// The server in the option `kubernetes_addr`.
    pub(crate) kubernetes_addr: Option<Resolved>,
    /// The server in the kubeconfig.
    pub(crate) kubeconfig: Resolved,
    /// Whether the kubeconfig has a `proxy-url`.
    pub(crate) has_proxy: bool,
    /// The endpoints of the `kubernetes` Service.
    pub(crate) discovered: Vec<SocketAddr>,
    /// The current VIPs, which are left out because they lead to whichever node is the leader.
    pub(crate) vips: Vec<IpAddr>,
}

impl Candidates {
    /// The servers in order of preference, without VIPs or duplicates. The local server's other addresses follow the
    /// other nodes: if it hangs, calling it again would use up a leader's renew deadline.
    ///
    /// `is_own` tests whether an address belongs to this node.
    pub(crate) fn ordered(&self, is_own: impl Fn(IpAddr) -> bool) -> Vec<Target> {
        let scheme = self.kubeconfig.url.scheme();
        let mut preferred = Vec::new();
        let mut last_resort = Vec::new();

        // On a worker nothing listens at the local address.
        let list = if self.has_local { &mut preferred } else { &mut last_resort };
        list.push(Target {
            url: format!("{scheme}://{}", self.local),
            origin: Origin::Discovered,
            is_other_node: false,
        });

        // Then the configured servers, directly and through the proxy.
        for server in self.configured_servers() {
            let port = server.url.port();
            let is_local_server = server.addresses.iter().all(|&ip| self.is_local(SocketAddr::new(ip, port), &is_own));
            let list = if is_local_server && self.has_local { &mut last_resort } else { &mut preferred };
            list.push(Target { url: server.url.to_string(), origin: Origin::Configured, is_other_node: false });
        }
        // The proxy resolves the name, so it need not resolve on this node.
        if self.has_proxy && !self.is_vip(&self.kubeconfig) {
            preferred.push(Target {
                url: self.kubeconfig.url.to_string(),
                origin: Origin::Proxied,
                is_other_node: false,
            });
        }

        // Then the discovered ones.
        for &address in self.discovered.iter().filter(|address| !self.vips.contains(&address.ip())) {
            let list = if self.is_local(address, &is_own) { &mut last_resort } else { &mut preferred };
            let is_other_node = !is_own(address.ip());
            list.push(Target { url: format!("{scheme}://{address}"), origin: Origin::Discovered, is_other_node });
        }
        without_duplicates(preferred.into_iter().chain(last_resort))
    }

    /// Whether `address` leads to this node's API server.
    fn is_local(&self, address: SocketAddr, is_own: impl Fn(IpAddr) -> bool) -> bool {
        address.port() == self.local.port() && is_own(address.ip())
    }

    fn is_vip(&self, server: &Resolved) -> bool {
        server.addresses.iter().any(|address| self.vips.contains(address))
    }

    /// The servers of `kubernetes_addr` and the kubeconfig, unless they are a VIP. A name that does not resolve yet may
    /// be the VIP's, so it is left out until it does.
    fn configured_servers(&self) -> impl Iterator<Item = &Resolved> {
        let servers = self.kubernetes_addr.iter().chain([&self.kubeconfig]);
        servers.filter(|server| !server.addresses.is_empty() && !self.is_vip(server))
    }

    /// A warning if no server is reachable and the kubeconfig suggests that `--port` is wrong.
    pub(crate) fn port_hint(&self) -> Option<String> {
        let url = &self.kubeconfig.url;
        let port = url.port();
        let local = self.local;
        let has_reachable_server = self.has_local || self.has_proxy || self.configured_servers().next().is_some();
        if port == local.port() || has_reachable_server {
            return None;
        }
        Some(format!(
            "the kubeconfig's server is {url}, but vipcast connects to the local API server at {local}; if it listens \
             on port {port}, set --port {port} (port)"
        ))
    }
}

/// Keeps the first target for each URL. The same URL through a proxy is another target.
fn without_duplicates(targets: impl Iterator<Item = Target>) -> Vec<Target> {
    let mut unique: Vec<Target> = Vec::new();
    for target in targets {
        let duplicate = unique.iter_mut().find(|earlier| earlier.url == target.url && target.origin != Origin::Proxied);
        match duplicate {
            Some(earlier) => earlier.is_other_node |= target.is_other_node,
            None => unique.push(target),
        }
    }
    unique
}
