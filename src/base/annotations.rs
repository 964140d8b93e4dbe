//! The table of Service annotations.
//!
//! The warnings about misspelled keys, unsupported keys and invalid switches derive from it. A test requires a row in
//! the manual for each key.

/// How an annotation is validated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The feature that reads it also validates it.
    Parsed,
    /// Any value but `true` or `false` is reported, in the order of the table, and counts as `false`.
    Switch,
    /// Read only with MetalLB's objects, and also under MetalLB's former prefix.
    MetalLb,
    /// Reported with this explanation, unless it is `false`.
    Unsupported(&'static str),
    /// The same, but only as advice while the Service works. The second text is the remedy.
    Ignored(&'static str, &'static str),
}

/// Declares a constant for each key, and [`TABLE`].
macro_rules! annotations {
    ($($(#[$doc:meta])* $name:ident = $key:literal, $kind:ident $(($($detail:literal),+))?;)*) => {
        $($(#[$doc])* pub const $name: &str = $key;)*
        pub const TABLE: &[(&str, Kind)] = &[$(($name, Kind::$kind $(($($detail),+))?)),*];
    };
}

annotations! {
    // Addresses.
    /// Comma-separated addresses and DNS names. Takes precedence over all other sources.
    ADDRESSES = "kube-vip.io/loadbalancerIPs", Parsed;
    /// A copy of the address annotation as the allocator wrote it. If the two differ, the owner chose the addresses.
    ALLOCATED = "vipcast.io/allocated-ips", Parsed;
    /// The `spec.loadBalancerIP` that the owner set after the allocation.
    PINNED = "vipcast.io/pinned-ip", Parsed;
    /// Each address that the Service arrived with and the allocator replaced, as `OLD=NEW`, separated by commas.
    REPLACED = "vipcast.io/replaced-ips", Parsed;
    /// The labels of the IPAddressPool as JSON, if an advertisement selects it by them. They outlast the pool.
    POOL_LABELS = "vipcast.io/pool-labels", Parsed;
    /// The namespaces that may share a Service's addresses in strict mode, separated by commas, or `*`.
    SHARE_WITH = "vipcast.io/share-with", Parsed;

    // DHCP.
    /// The leased IPv4 address, written by the node that runs the client.
    LEASED_IPV4 = "vipcast.io/dhcp-ipv4", Parsed;
    LEASED_IPV6 = "vipcast.io/dhcp-ipv6", Parsed;
    /// The address to request by DHCP. kube-vip also stores the leased address here.
    REQUESTED_IP = "kube-vip.io/requestedIP", Parsed;
    DHCP_HOSTNAME = "kube-vip.io/loadbalancerHostname", Parsed;
    MAC_ADDRESS = "kube-vip.io/hwaddr", Parsed;
    MACVLAN_NAME = "kube-vip.io/macvlanName", Ignored(
        "vipcast creates no macvlan",
        "remove it, or name an existing interface in kube-vip.io/serviceInterface"
    );
    DDNS = "kube-vip.io/ddns", Ignored(
        "DHCP is requested by an address",
        "replace it with 0.0.0.0 in kube-vip.io/loadbalancerIPs and the name in \
         kube-vip.io/loadbalancerHostname"
    );

    // Whether a Service is announced, and by which nodes.
    /// Excludes the Service from vipcast.
    IGNORE = "kube-vip.io/ignore", Switch;
    /// Gives the Service a dedicated lease.
    OWN_ELECTION = "kube-vip.io/forcePerServiceElection", Switch;
    /// Announces the Service even without endpoints.
    WITHOUT_ENDPOINTS = "kube-vip.io/allow-reconcile-without-endpoints", Switch;
    /// Announces a Service with policy Local like one with policy Cluster, for a proxy that runs on every node.
    ANY_NODE = "vipcast.io/announce-from-any-node", Switch;
    /// A lease that Services share.
    LEASE = "kube-vip.io/leaseName", Parsed;
    /// A label selector for the nodes that may serve the Service.
    NODE_SELECTOR = "vipcast.io/node-selector", Parsed;
    /// Comma-separated node names, most preferred first.
    PREFERRED_NODES = "vipcast.io/preferred-nodes", Parsed;
    /// Moves the Service back when a more preferred node returns.
    FAIL_BACK = "vipcast.io/fail-back", Parsed;
    /// The node that owns the addresses, written by that node.
    VIP_HOST = "kube-vip.io/vipHost", Parsed;

    // How it is announced.
    /// The interface to bind the addresses to.
    INTERFACE = "kube-vip.io/serviceInterface", Parsed;
    VLAN = "kube-vip.io/serviceVLAN", Parsed;
    /// BGP attributes in the syntax of `--vipOptions`.
    OPTIONS = "vipcast.io/options", Parsed;
    /// Weights the route of each node by its number of ready endpoints.
    WEIGHTED = "vipcast.io/weighted-ecmp", Parsed;
    /// Exempts the Service from port filtering.
    SKIP_PORT_FILTER = "kube-vip.io/ignore-service-security", Switch;
    /// Overrides `--servicesKeepConnections`.
    KEEP_CONNECTIONS = "vipcast.io/keep-connections", Parsed;
    FORWARD_UPNP = "kube-vip.io/forwardUPNP", Unsupported("UPnP port forwarding is not supported");

    // Egress and conntrack.
    EGRESS = "kube-vip.io/egress", Parsed;
    /// Forwards the connections of pods on other nodes to the owner.
    ALL_NODES = "vipcast.io/egress-all-nodes", Parsed;
    /// Restricts egress to one family.
    IPV6 = "kube-vip.io/egress-ipv6", Parsed;
    DESTINATION_PORTS = "kube-vip.io/egress-destination-ports", Parsed;
    ALLOWED_NETWORKS = "kube-vip.io/egress-allowed-networks", Parsed;
    DENIED_NETWORKS = "kube-vip.io/egress-denied-networks", Parsed;
    /// Despite its name, this makes kube-vip translate connections within the cluster too.
    INCLUDES_CLUSTER = "kube-vip.io/egress-no-internal-traffic", Parsed;
    FLUSH = "kube-vip.io/flush-conntrack", Parsed;
    SOURCE_PORTS = "kube-vip.io/egress-source-ports", Parsed;

    // MetalLB's pools.
    REQUESTED_ADDRESSES = "metallb.io/loadBalancerIPs", MetalLb;
    REQUESTED_POOL = "metallb.io/address-pool", MetalLb;
    SHARING_KEY = "metallb.io/allow-shared-ip", MetalLb;
    ALLOCATED_FROM = "metallb.io/ip-allocated-from-pool", MetalLb;
}

/// The keys of one kind, in the order of the table.
pub fn keys_of(wanted: Kind) -> impl Iterator<Item = &'static str> {
    TABLE.iter().filter(move |(_, kind)| *kind == wanted).map(|(key, _)| *key)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// The keys in the first column of each table that is headed "Annotation".
    fn documented(page: &str) -> BTreeSet<&str> {
        let rows = page.split("\n\n").filter(|block| block.starts_with("| Annotation |")).flat_map(str::lines);
        let cells = rows.filter_map(|row| row.split('|').nth(1));
        let code_spans = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2));
        code_spans.map(|span| span.trim_end_matches(": \"true\"")).collect()
    }

    #[test]
    fn the_manual_lists_exactly_the_annotations_of_the_table() {
        let of_metallb: BTreeSet<_> = keys_of(Kind::MetalLb).collect();
        assert_eq!(documented(include_str!("../../docs/configure/pools.md")), of_metallb);

        let others: BTreeSet<_> = TABLE.iter().map(|(key, _)| *key).filter(|key| !of_metallb.contains(key)).collect();
        let listed = documented(include_str!("../../docs/reference/annotations.md"));
        assert_eq!(listed, others);
        assert_eq!(of_metallb.len() + others.len(), TABLE.len(), "a key is declared twice");
    }
}
