//! The types of a validated configuration.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use super::scalar::host_port;
use super::{HealthConfig, Learned, MetalConfig, ProviderConfig, ServicesConfig};
use crate::bgp::PeerSettings;
use crate::vip::{Attributes, ObjectName, Vip};

/// Everything the daemon needs to know, checked.
#[derive(Clone, Debug)]
pub struct Config {
    /// This node's name: the identity in the lease, lower case.
    pub node_name: String,
    /// The virtual IPs of the control plane; at least one, unless Services alone are looked after.
    pub vips: Vec<Vip>,
    /// Names that lead to some of them; `None`: none does.
    pub names: Option<NamesConfig>,
    /// What some of them are announced with.
    pub vip_attributes: BTreeMap<Vip, Attributes>,
    /// Those whose holder is not the control plane's, with the name of their Lease.
    pub vip_leases: BTreeMap<Vip, String>,
    /// With which masks they are bound.
    pub prefix_lengths: PrefixLengths,
    /// The interface the VIPs are bound to; `None`: the one to their LAN, or of the default route, else `lo`.
    pub interface: Option<String>,
    /// The API server's port behind the VIP, and on 127.0.0.1.
    pub api_port: u16,
    /// The BGP speaker.
    pub bgp: BgpConfig,
    /// How the LAN is told; `None`: it is not.
    pub arp: Option<ArpConfig>,
    /// The table of the kernel that has routes to the VIPs; `None`: none has.
    pub table: Option<TableConfig>,
    /// Who says the peers while running; `None`: the words.
    pub provider: Option<ProviderConfig>,
    /// Whose API points the virtual IPs at the holder of the lease, in place of BGP; then there are no peers, and always an
    /// election.
    pub eip: Option<MetalConfig>,
    /// Whether something of it hangs on this node's labels.
    pub depends_on_labels: bool,
    /// The election; `None`: every node announces.
    pub election: Option<LeaseConfig>,
    /// Where leases are kept.
    pub register: Register,
    /// What passes connections on.
    pub balancers: Vec<BalancerConfig>,
    /// Services of type LoadBalancer; `None`: they are none of ours.
    pub services: Option<ServicesConfig>,
    /// The check of what is behind the VIPs; `None`: none is made.
    pub health: Option<HealthConfig>,
    /// The kubeconfig file; where it is absent the service account's is used.
    pub kubeconfig: PathBuf,
    /// The control socket's absolute path; `None`: there is none.
    pub control_socket: Option<PathBuf>,
    /// The port at which `/healthz` answers, on all addresses; `None`: none.
    pub health_port: Option<u16>,
    /// Where metrics, the page and the status are answered over HTTP; `None`: nowhere.
    pub http: Option<SocketAddr>,
    /// Whether its Node object is labelled by the virtual IPs it has.
    pub labels_node: bool,
    /// Whether this node is drained while it is cordoned.
    pub drain_on_cordon: bool,
    /// What is logged, and how.
    pub log: LogConfig,
}

impl Config {
    /// The addresses of the control plane's virtual IPs.
    #[must_use]
    pub fn vip_addresses(&self) -> Vec<IpAddr> {
        self.vips.iter().map(|vip| vip.address()).collect()
    }

    /// The control plane's lease, where it is kept in Kubernetes.
    #[must_use]
    pub fn lease_in_kubernetes(&self) -> Option<&LeaseConfig> {
        self.election.as_ref().filter(|_| self.register == Register::Kubernetes)
    }

    /// Whether anything is asked of Kubernetes or told to it, but for what is learned and the health check.
    #[must_use]
    pub fn needs_kubernetes(&self) -> bool {
        let is_before_servers = self.balancers.iter().any(|balancer| balancer.servers.is_empty());
        let is_needed = self.lease_in_kubernetes().is_some() || self.services.is_some() || is_before_servers;
        is_needed || self.drain_on_cordon || self.labels_node
    }

    /// Whether something is learned while running: this node's Node object or a cloud's API is followed.
    #[must_use]
    pub const fn is_learned(&self) -> bool {
        self.provider.is_some() || self.depends_on_labels || self.names.is_some()
    }

    /// Whether the same is learned for `other`.
    #[must_use]
    pub fn learns_as(&self, other: &Self) -> bool {
        (&self.provider, &self.names, self.depends_on_labels)
            == (&other.provider, &other.names, other.depends_on_labels)
    }

    /// Whether what it was made with is all that it waits for.
    #[must_use]
    pub fn is_complete(&self, learned: &Learned) -> bool {
        let are_known = |names: &NamesConfig| names.names.iter().all(|name| learned.names.contains_key(name));
        self.names.as_ref().is_none_or(are_known)
            && (self.provider.is_none() || learned.provided.is_some())
            && (!self.depends_on_labels || learned.node_labels.is_some())
    }
}

/// DNS names of virtual IPs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamesConfig {
    /// They, in lower case.
    pub names: Vec<String>,
    /// Which of their addresses count.
    pub mode: DnsMode,
    /// Whether they get them by DHCP, not from DNS.
    pub by_dhcp: bool,
}

/// Which addresses of a name count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DnsMode {
    /// One, whatever its family.
    First,
    /// Those of IPv4.
    Ipv4,
    /// Those of IPv6.
    Ipv6,
    /// All.
    Dual,
}

impl DnsMode {
    /// Whether this one may.
    #[must_use]
    pub const fn has(self, address: IpAddr) -> bool {
        match self {
            Self::First | Self::Dual => true,
            Self::Ipv4 => address.is_ipv4(),
            Self::Ipv6 => address.is_ipv6(),
        }
    }
}

/// The masks of bound addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PrefixLengths {
    /// Of IPv4 ones, 1 to 32.
    pub v4: u8,
    /// Of IPv6 ones, 33 to 128.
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
    /// From one announcement of an address to the next, once the first ones are made.
    pub every: Duration,
    /// Whether a VIP of a new cluster is taken though another machine answers for it.
    pub take_address: bool,
}

/// Routes for another program on the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableConfig {
    /// The table's number, never 0 or 255.
    pub id: u32,
    /// The routes' protocol, by which they are known, never 0.
    pub protocol: u8,
    /// Their type.
    pub kind: RouteKind,
    /// Whether all others of this protocol go from the table.
    pub clean: bool,
}

/// A type of routes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteKind {
    /// To the interface.
    Unicast,
    /// To the host itself.
    Local,
}

/// Our side of every BGP session.
#[derive(Clone, Debug)]
pub struct BgpConfig {
    /// Whether there are sessions at all; else there are no peers.
    pub is_on: bool,
    /// Our AS number, never 0.
    pub local_as: u32,
    /// Our BGP Identifier; `None`: derived from the node's addresses at start.
    pub router_id: Option<Ipv4Addr>,
    /// The interface whose IPv4 address is our BGP Identifier unless that is given.
    pub router_interface: Option<String>,
    /// The hold time we offer: zero, or 3 s and more (RFC 4271 §4.2). Whole seconds.
    pub hold_time: Duration,
    /// The longest time between our KEEPALIVEs; the negotiated hold time / 3 where that is shorter.
    pub keepalive: Duration,
    /// The port at which peers may dial us; bound only where one of them is to. Never 0.
    pub listen_port: u16,
    /// Whether a node that does not hold the lease announces too, as the routers' last choice.
    pub standby: bool,
    /// By how many prepends each holder's AS path is shorter than the one's before it, 1 to 10; `None`: by none, unless
    /// their ASes differ.
    pub as_path_fence: Option<u8>,
    /// The peers; at least one where it is on, unless a provider has not said them yet.
    pub peers: Vec<PeerSettings>,
}

/// What Kubernetes gives a pod to end, unless told otherwise.
pub const GRACE_PERIOD: Duration = Duration::from_secs(30);
/// What leaving takes at worst beside the graceful shutdown of peers: handing over, withdrawing, unbinding, releasing.
pub const LEAVING: Duration = Duration::from_secs(20);

/// The lease that decides who announces. Checked: `duration` > `renew_deadline` > 1.2 × `retry_period`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LeaseConfig {
    /// The Lease object's name.
    pub name: String,
    /// Its namespace.
    pub namespace: String,
    /// How long others wait since they last saw the record change. Whole seconds.
    pub duration: Duration,
    /// How long a holder tries to renew before it gives up, and the longest time one call to the API lasts.
    pub renew_deadline: Duration,
    /// The time between attempts.
    pub retry_period: Duration,
}

impl LeaseConfig {
    /// What names the Lease.
    #[must_use]
    pub fn lease(&self) -> ObjectName {
        ObjectName::new(&self.namespace, &self.name)
    }

    /// How long a renewal lets its holder speak, counted from the moment before it was sent, where the answer took
    /// `took`: for the renew deadline from when the next one falls due, or from the answer where that came later. So it is
    /// in client-go, and so a slow API costs nobody the lease. But it ends before others may take the lease, by a twentieth
    /// of it, as clocks differ and withdrawing takes time.
    #[must_use]
    pub fn entitlement(&self, took: Duration) -> Duration {
        (self.retry_period.max(took) + self.renew_deadline).min(self.duration - self.duration / 20)
    }
}

/// Where leases are kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Register {
    /// In Kubernetes.
    Kubernetes,
    /// In etcd.
    Etcd(EtcdConfig),
    /// By the nodes themselves: a majority of them decides.
    Members(MembersConfig),
}

/// The nodes that elect among themselves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembersConfig {
    /// This one.
    pub own: MemberConfig,
    /// All others.
    pub others: Vec<MemberConfig>,
    /// Whether this one is to lead where all begin together.
    pub leads: bool,
    /// The file with a secret that all of them know; `None`: they talk in the clear.
    pub key_file: Option<PathBuf>,
}

/// One of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberConfig {
    /// What it is called.
    pub id: String,
    /// Its address, or a name that has one.
    pub host: String,
    /// Where it listens.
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
    /// Where it takes connections.
    pub port: u16,
    /// Whether it does at the virtual IPs alone.
    pub at_vips: bool,
    /// Whom it passes them on to, `HOST:PORT`; none: the cluster's API servers.
    pub servers: Vec<String>,
    /// Whether these speak HTTP without TLS.
    pub is_http: bool,
}

/// etcd, for leases.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdConfig {
    /// URLs of its members, one at least.
    pub endpoints: Vec<String>,
    /// The file with the authority of their certificates; `None`: the web's.
    pub authority: Option<PathBuf>,
    /// The files with our certificate and its key.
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
    /// What helps to find a fault, too.
    Debug,
    /// State changes.
    Info,
    /// What needs attention.
    Warn,
    /// What failed.
    Error,
}

/// The form of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// For people.
    Text,
    /// One JSON object a line.
    Json,
}
