//! The types of a validated configuration.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use super::hooks::Hooks;
use super::options::SetOptions;
use super::scalar::host_port;
use super::{
    EgressConfig, FenceMode, HealthConfig, KeepConnectionsConfig, MetalConfig, OriginSetting, ProviderConfig,
    RuntimeInputs, ServicesConfig,
};
use vipcast_base::peer::PeerSettings;
use vipcast_base::vip::{Attributes, KubeVipMasks, ObjectName, Vip};

/// The validated configuration of the daemon.
#[derive(Clone, Debug)]
pub struct Config {
    /// This node's name: the identity in the lease, lower case.
    pub node_name: String,
    /// The control-plane VIPs. Empty only if just Services are enabled or host names are unresolved.
    pub vips: Vec<Vip>,
    /// The VIP host names, if any.
    pub names: Option<NamesConfig>,
    /// Whether `--address` would imply `--controlplane` if Services were off.
    pub has_unserved_address: bool,
    /// The per-VIP route attributes.
    pub vip_attributes: BTreeMap<Vip, Attributes>,
    /// The Lease names of the VIPs that do not use the control-plane lease.
    pub vip_leases: BTreeMap<Vip, String>,
    /// The prefix lengths with which VIPs are bound.
    pub prefix_lengths: PrefixLengths,
    /// The prefix lengths that identify the addresses that kube-vip has left.
    pub kube_vip_masks: KubeVipMasks,
    /// The interface to bind the VIPs to. If `None`, that of their subnet or the default route is used, or else `lo`.
    pub interface: Option<String>,
    /// The API server's port behind the VIP, and on 127.0.0.1.
    pub api_port: u16,
    /// The BGP speaker.
    pub bgp: BgpConfig,
    /// ARP mode, if enabled.
    pub arp: Option<ArpConfig>,
    /// Routing-table mode, if enabled.
    pub table: Option<TableConfig>,
    /// The provider that supplies the peers at run time, if any.
    pub provider: Option<ProviderConfig>,
    /// The API that assigns Elastic IPs to the leader instead of BGP. Implies an election and no peers.
    pub eip: Option<MetalConfig>,
    /// Whether the configuration depends on this node's labels.
    pub depends_on_labels: bool,
    /// Whether there is a configuration file, whose reload can add VIPs.
    pub has_file: bool,
    /// The control-plane lease. Without one, every node announces the VIPs.
    pub election: Option<LeaseConfig>,
    /// The lease store.
    pub lease_store: LeaseStoreKind,
    /// The load balancers.
    pub balancers: Vec<BalancerConfig>,
    /// LoadBalancer Services, if enabled.
    pub services: Option<ServicesConfig>,
    /// The namespace of the MetalLB objects from which Services are served, if any. `arp` and `bgp` then describe only
    /// the control plane and the peers from flags.
    pub metallb_namespace: Option<String>,
    /// The health check of the VIPs' backend, if enabled.
    pub health: Option<HealthConfig>,
    /// The kubeconfig path. If the file is missing, the service account is used.
    pub kubeconfig: PathBuf,
    /// The API server to try before that of the kubeconfig, as given. Empty if unset. The Kubernetes client parses it.
    pub kubernetes_addr: String,
    /// The control socket's absolute path, if enabled.
    pub control_socket: Option<PathBuf>,
    /// The port that serves `/healthz` on all addresses, if enabled.
    pub health_port: Option<u16>,
    /// The listen address for metrics and status, if enabled.
    pub http: Option<SocketAddr>,
    /// Whether clients need no key for the names of Services, namespaces and pools.
    pub has_public_status: bool,
    /// Whether the Node is labelled with the VIPs that it holds.
    pub labels_node: bool,
    /// Whether this node is drained while it is cordoned.
    pub drain_on_cordon: bool,
    /// What is logged, and how.
    pub log: LogConfig,
    /// The maximum rate of gratuitous ARP and Neighbor Advertisements after a takeover, per second and interface.
    pub arp_burst_rate: u32,
    /// The restart time of BGP Graceful Restart (RFC 4724), if it is enabled.
    pub graceful_restart: Option<Duration>,
    /// The attributes by which an elected route beats stale ones.
    pub bgp_fence: FenceMode,
    /// The ORIGIN of all routes, if the operator has pinned it. See [`Self::origin_fence`].
    pub bgp_origin: OriginSetting,
    /// Whether replies leave through the network on which the request arrived.
    pub symmetric_return_path: bool,
    /// Whether Service addresses go on the interface that is attached to their subnet.
    pub selects_interface: bool,
    /// Whether nodes labelled `node.kubernetes.io/exclude-from-external-load-balancers` yield their Services.
    pub honors_exclude_label: bool,
    /// Whether a process that serves only Services leaves them to the cluster's workers, if it has any.
    pub prefers_workers: bool,
    /// Whether a Service may use a control-plane VIP on another port.
    pub shares_control_plane_vip: bool,
    /// Whether the node answers pings of Service addresses that it has not bound.
    pub answers_ping: bool,
    /// The health endpoint of kube-proxy, unless the check is off.
    pub kube_proxy_health: Option<SocketAddr>,
    /// The interval of heartbeats for early takeover, unless they are off.
    pub heartbeat_interval: Option<Duration>,
    /// The first UDP port to try for heartbeats.
    pub heartbeat_port: u16,
    /// Whether the control-plane VIP stays in ARP mode while the lease store is down.
    pub preserves_vip: bool,
    /// Whether elected Service addresses stay while the lease store is down.
    pub services_holdover: bool,
    pub keep_connections: KeepConnectionsConfig,
    /// The Services lease if `services` has none. It is never acquired, but names the Lease in which each node reports
    /// its health.
    pub services_lease: Option<LeaseConfig>,
    /// This node's rank among the candidates for the control-plane VIP.
    pub priority: Priority,
    /// The hooks that run when this node gains or loses a VIP, if any.
    pub hooks: Option<Hooks>,
    /// The settings for Services that use their VIP as the source of outgoing connections.
    pub egress: EgressConfig,
    /// The options that these settings come from, for display only.
    pub options: SetOptions,
}

impl Config {
    /// The last UDP port to try for heartbeats. Several processes may run on one host, and each takes the next free one.
    pub const fn last_heartbeat_port(first: u16) -> u16 {
        first.saturating_add(7)
    }

    /// The addresses of the control plane's virtual IPs.
    pub fn vip_addresses(&self) -> Vec<IpAddr> {
        self.vips.iter().map(|vip| vip.address()).collect()
    }

    /// Whether there is a control-plane VIP, including one whose name is not resolved yet.
    pub const fn has_control_plane(&self) -> bool {
        !self.vips.is_empty() || self.names.is_some()
    }

    /// Whether Service addresses are placed on nodes one by one. With other lease stores they follow their leases.
    pub fn places_services(&self) -> bool {
        let has_election = self.services.as_ref().is_some_and(|services| services.election != super::Election::None);
        has_election && self.lease_store == LeaseStoreKind::Kubernetes
    }

    /// Whether VIPs attract traffic by other means than ARP and NDP, so that nodes cannot see each other's
    /// announcements.
    pub const fn has_routes(&self) -> bool {
        self.bgp.is_on || self.table.is_some() || self.eip.is_some()
    }

    /// The control-plane lease, if it is stored in Kubernetes.
    pub fn lease_in_kubernetes(&self) -> Option<&LeaseConfig> {
        if self.lease_store == LeaseStoreKind::Kubernetes { self.election.as_ref() } else { None }
    }

    /// Whether any feature other than providers and the health check uses the Kubernetes API.
    pub fn needs_kubernetes(&self) -> bool {
        let discovers_api_servers = self.balancers.iter().any(|balancer| balancer.servers.is_empty());
        let uses_node = self.drain_on_cordon || self.labels_node;
        self.lease_in_kubernetes().is_some() || self.services.is_some() || discovers_api_servers || uses_node
    }

    /// Whether this node's Node object is an input: for a provider, or for overrides that select by label.
    pub const fn reads_node(&self) -> bool {
        self.provider.is_some() || self.depends_on_labels
    }

    /// Whether the configuration depends on run-time data: a provider, Node labels or VIP host names.
    pub const fn is_learned(&self) -> bool {
        self.reads_node() || self.names.is_some()
    }

    /// Whether `other` depends on the same run-time data.
    pub fn has_same_providers(&self, other: &Self) -> bool {
        self.provider == other.provider
            && self.names == other.names
            && self.depends_on_labels == other.depends_on_labels
    }

    /// Whether `inputs` has all the run-time data that the configuration needs.
    pub fn is_complete(&self, inputs: &RuntimeInputs) -> bool {
        let mut host_names = self.names.iter().flat_map(|config| &config.names);
        let has_names = host_names.all(|name| inputs.names.contains_key(name));
        let has_provided = self.provider.is_none() || inputs.provided.is_some();
        let has_labels = !self.depends_on_labels || inputs.node_labels.is_some();
        has_names && has_provided && has_labels
    }
}

/// A node's claim to the control-plane VIP, compared with equally healthy nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Priority {
    /// Higher is preferred.
    pub value: u8,
    /// How long the node must be healthy before a leader with a lower priority hands over, if it ever does.
    pub failback: Option<Duration>,
}

impl Default for Priority {
    /// keepalived's default priority, which also applies to older releases.
    fn default() -> Self {
        Self { value: 100, failback: None }
    }
}

/// DNS names of virtual IPs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamesConfig {
    /// The names, in lower case.
    pub names: Vec<String>,
    /// Which addresses to use.
    pub mode: DnsMode,
    /// Whether addresses come from DHCP instead of DNS.
    pub by_dhcp: bool,
}

/// Which addresses of a host name to use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DnsMode {
    /// A single address of either family.
    First,
    /// The IPv4 addresses.
    Ipv4,
    /// The IPv6 addresses.
    Ipv6,
    /// The addresses of both families.
    Dual,
}

impl DnsMode {
    /// Whether the mode allows the family of `address`.
    #[must_use]
    pub const fn has(self, address: IpAddr) -> bool {
        match self {
            Self::First | Self::Dual => true,
            Self::Ipv4 => address.is_ipv4(),
            Self::Ipv6 => address.is_ipv6(),
        }
    }
}

/// The prefix lengths of bound addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PrefixLengths {
    /// For IPv4: 1 to 32.
    pub v4: u8,
    /// For IPv6: 33 to 128.
    pub v6: u8,
}

impl Default for PrefixLengths {
    /// Host addresses.
    fn default() -> Self {
        Self { v4: 32, v6: 128 }
    }
}

/// ARP and NDP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArpConfig {
    /// The interval between announcements after the initial burst.
    pub every: Duration,
    /// Whether a new cluster claims a VIP despite an address conflict.
    pub take_address: bool,
}

/// Routing-table mode: kernel routes for a local routing daemon to advertise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableConfig {
    /// The table's number, never 0 or 255.
    pub id: u32,
    /// The protocol number that identifies vipcast's routes. Never 0.
    pub protocol: u8,
    /// The route type.
    pub kind: RouteKind,
    /// Whether other routes with this protocol are removed from the table.
    pub clean: bool,
}

/// A kernel route type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteKind {
    /// To the interface.
    Unicast,
    /// To the host itself.
    Local,
}

/// The local BGP settings.
#[derive(Clone, Debug)]
pub struct BgpConfig {
    /// Whether BGP is enabled. If not, there are no peers.
    pub is_on: bool,
    /// Our AS number, never 0.
    pub local_as: u32,
    /// Our BGP Identifier. If it is not set, it is derived from the node's addresses at startup.
    pub router_id: Option<Ipv4Addr>,
    /// The interface whose IPv4 address is the default router ID.
    pub router_interface: Option<String>,
    /// The hold time we offer first: zero, or 3 s and more (RFC 4271 §4.2). Whole seconds.
    pub hold_time: Duration,
    /// The keepalive interval. Sessions cap it at a third of the negotiated hold time.
    pub keepalive: Duration,
    /// How long this node waits for a silent router, if no timer is configured.
    pub patience: Option<Duration>,
    /// The port for incoming connections, bound only if a peer may initiate one. Never 0.
    pub listen_port: u16,
    /// Whether followers advertise less preferred standby routes.
    pub standby: bool,
    /// The number of prepends removed at each takeover, 1 to 10. `None` turns the AS-path fence off.
    pub as_path_fence: Option<u8>,
    /// The peers. Empty only if BGP is off or run-time data is pending.
    pub peers: Vec<PeerSettings>,
}

impl BgpConfig {
    /// Whether `peer` is in the local AS.
    pub(super) fn is_ibgp(&self, peer: &PeerSettings) -> bool {
        peer.asn == Some(self.local_as)
    }

    pub fn has_ibgp_peer(&self) -> bool {
        self.peers.iter().any(|peer| self.is_ibgp(peer))
    }
}

/// The lease that elects the leader. Invariant: `duration` > `renew_deadline` > 1.2 × `retry_period`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LeaseConfig {
    /// The Lease object's name.
    pub name: String,
    /// Its namespace.
    pub namespace: String,
    /// How long candidates wait after the last observed change. Whole seconds.
    pub duration: Duration,
    /// How long the leader retries a renewal before it steps down. Also the timeout of each request.
    pub renew_deadline: Duration,
    /// The time between attempts.
    pub retry_period: Duration,
}

impl LeaseConfig {
    /// The Lease's namespace and name.
    #[must_use]
    pub fn lease(&self) -> ObjectName {
        ObjectName::new(&self.namespace, &self.name)
    }

    /// How long the leader may announce after a renewal, measured from just before it was sent. `round_trip` is the
    /// time until its response.
    ///
    /// As in client-go, the renew deadline starts when the next renewal is due, or at the response if that is later, so
    /// a slow API does not cause a failover. The result is capped at 95% of the lease duration to allow for clock drift
    /// and withdrawal.
    #[must_use]
    pub fn entitlement(&self, round_trip: Duration) -> Duration {
        const MARGIN_DIVISOR: u32 = 20;
        let deadline = self.retry_period.max(round_trip) + self.renew_deadline;
        let margin = self.duration / MARGIN_DIVISOR;
        deadline.min(self.duration - margin)
    }
}

/// The lease store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseStoreKind {
    /// In Kubernetes.
    Kubernetes,
    /// In etcd.
    Etcd(EtcdConfig),
    /// On the nodes themselves, by majority.
    Members(MembersConfig),
}

/// The settings of the member election.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembersConfig {
    /// This node.
    pub own: MemberConfig,
    /// The other members.
    pub others: Vec<MemberConfig>,
    /// Whether this node should lead if all members start together.
    pub leads: bool,
    /// The file with the shared secret. Without it, member traffic is unencrypted.
    pub key_file: Option<PathBuf>,
}

/// An election member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberConfig {
    /// The member's name.
    pub id: String,
    /// Its IP address or host name.
    pub host: String,
    /// Its listening port.
    pub port: u16,
}

impl fmt::Display for MemberConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.id, host_port(&self.host, self.port))
    }
}

/// A load balancer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BalancerConfig {
    /// The listening port.
    pub port: u16,
    /// Whether it accepts connections only at the VIPs.
    pub at_vips: bool,
    /// The backends as `HOST:PORT`. Empty means the cluster's API servers.
    pub servers: Vec<String>,
    /// Whether the backends serve plain HTTP.
    pub is_http: bool,
}

/// The settings of the etcd lease store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdConfig {
    /// The endpoint URLs. Never empty.
    pub endpoints: Vec<String>,
    /// The CA certificate file. `None` means the system CAs.
    pub authority: Option<PathBuf>,
    /// The client certificate and key files.
    pub certificate: Option<(PathBuf, PathBuf)>,
}

/// Logging.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogConfig {
    /// The lowest level that is written.
    pub level: LogLevel,
    /// Text or JSON.
    pub format: LogFormat,
}

/// Levels, by kube-vip's numbers: -4 debug, 0 info, 4 warn, 8 error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogLevel {
    /// Details for troubleshooting.
    Debug,
    /// State changes.
    Info,
    /// Conditions that need attention.
    Warn,
    /// Failures.
    Error,
}

/// The form of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}
