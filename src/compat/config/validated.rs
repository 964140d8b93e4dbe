//! The released forms of a validated configuration. They lack the newer options, which get their defaults.
//!
//! Preserves `Config`, its parts and `Checked` in `vipcast::config`, and converts them to those of `settings`.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use super::{BgpConfig, HealthConfig};
use crate::base::vip::{Attributes, Interface, Vip};
use crate::compat::convert::{Released, convert_fields};
use crate::settings::{
    self, BalancerConfig, Capability, Class, EgressConfig, Election, Finding, KeepConnectionsConfig, LeaseConfig,
    LeaseStoreKind, LogConfig, MetalConfig, NamesConfig, PoolName, PrefixLengths, Priority, ProviderConfig,
    RuntimeInputs, TableConfig,
};

// Defaults of the options that the released type lacks. A test compares them with the option table.
const ARP_BURST_RATE: u32 = 2000;
const KUBE_PROXY_HEALTH: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 10256);
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);
const HEARTBEAT_PORT: u16 = 7470;

/// The validated configuration of the daemon.
#[derive(Clone, Debug)]
pub struct Config {
    /// This node's name: the identity in the lease, lower case.
    pub node_name: String,
    /// The control-plane VIPs. Empty only if just Services are enabled or host names are unresolved.
    pub vips: Vec<Vip>,
    /// The VIP host names, if any.
    pub names: Option<NamesConfig>,
    /// The per-VIP route attributes.
    pub vip_attributes: BTreeMap<Vip, Attributes>,
    /// The Lease names of the VIPs that do not use the control-plane lease.
    pub vip_leases: BTreeMap<Vip, String>,
    /// The prefix lengths with which VIPs are bound.
    pub prefix_lengths: PrefixLengths,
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
    /// The election; `None`: every node announces.
    pub election: Option<LeaseConfig>,
    /// The lease store.
    pub register: LeaseStoreKind,
    /// The load balancers.
    pub balancers: Vec<BalancerConfig>,
    /// LoadBalancer Services, if enabled.
    pub services: Option<ServicesConfig>,
    /// The health check of the VIPs' backend, if enabled.
    pub health: Option<HealthConfig>,
    /// The kubeconfig path. If the file is missing, the service account is used.
    pub kubeconfig: PathBuf,
    /// The control socket's absolute path, if enabled.
    pub control_socket: Option<PathBuf>,
    /// The port that serves `/healthz` on all addresses, if enabled.
    pub health_port: Option<u16>,
    /// The listen address for metrics and status, if enabled.
    pub http: Option<SocketAddr>,
    /// Whether the Node is labelled with the VIPs that it holds.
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
        self.to_internal().vip_addresses()
    }

    /// The control-plane lease, if it is stored in Kubernetes.
    #[must_use]
    pub fn lease_in_kubernetes(&self) -> Option<&LeaseConfig> {
        // The daemon's result borrows from the temporary, so only its presence is used.
        let is_in_kubernetes = self.to_internal().lease_in_kubernetes().is_some();
        if is_in_kubernetes { self.election.as_ref() } else { None }
    }

    /// Whether any feature other than providers and the health check uses the Kubernetes API.
    #[must_use]
    pub fn needs_kubernetes(&self) -> bool {
        self.to_internal().needs_kubernetes()
    }

    /// Whether the configuration depends on run-time data: a provider, Node labels or VIP host names.
    #[must_use]
    pub const fn is_learned(&self) -> bool {
        // This repeats the daemon's rule, because a `const fn` cannot call `to_internal`.
        self.provider.is_some() || self.depends_on_labels || self.names.is_some()
    }

    /// Whether `other` depends on the same run-time data.
    #[must_use]
    pub fn learns_as(&self, other: &Self) -> bool {
        self.to_internal().has_same_providers(&other.to_internal())
    }

    /// Whether `learned` has all the run-time data that the configuration needs.
    #[must_use]
    pub fn is_complete(&self, learned: &RuntimeInputs) -> bool {
        self.to_internal().is_complete(learned)
    }

    /// The required capabilities, with one entry per purpose.
    #[must_use]
    pub fn capabilities(&self) -> Vec<Capability> {
        self.to_internal().capabilities()
    }

    /// Applies the reloadable settings of `new`. Returns the result and the names of the changed options that require a
    /// restart.
    #[must_use]
    pub fn taking_up(&self, new: Self) -> (Self, Vec<String>) {
        let (reloaded, pending) = self.to_internal().apply_reload(new.to_internal());
        (Self::from_internal(&reloaded), pending)
    }
}

convert_fields! {
    Config => settings::Config,
    cloned: [
        node_name, vips, names, vip_attributes, vip_leases, prefix_lengths, interface, api_port, table, provider,
        eip, depends_on_labels, election, balancers, kubeconfig, control_socket, health_port, http,
        labels_node, drain_on_cordon, log
    ],
    renamed: [register = lease_store],
    converted: [arp = arp, bgp = bgp, services = services, health = health],
    newer: |_| {
        kubernetes_addr: String::new(),
        arp_burst_rate: ARP_BURST_RATE,
        graceful_restart: None,
        has_file: false,
        has_public_status: false,
        kube_vip_masks: crate::base::vip::KubeVipMasks::default(),
        bgp_fence: settings::FenceMode::Med,
        bgp_origin: settings::OriginSetting::Unset,
        symmetric_return_path: false,
        selects_interface: false,
        honors_exclude_label: false,
        shares_control_plane_vip: false,
        answers_ping: false,
        metallb_namespace: None,
        kube_proxy_health: Some(KUBE_PROXY_HEALTH),
        heartbeat_interval: Some(HEARTBEAT_INTERVAL),
        heartbeat_port: HEARTBEAT_PORT,
        preserves_vip: false,
        services_holdover: true,
        keep_connections: KeepConnectionsConfig::DEFAULT,
        services_lease: None,
        priority: Priority::default(),
        hooks: None,
        egress: EgressConfig::default(),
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

convert_fields! { ArpConfig => settings::ArpConfig, cloned: [every, take_address] }

/// Which Services vipcast manages, and how it serves them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServicesConfig {
    /// The namespace to watch. `None` means all namespaces.
    pub namespace: Option<String>,
    /// The load balancer class to match.
    pub class: Class,
    /// Which nodes serve a Service.
    pub election: Election,
    /// Whether a Service can request its own lease regardless of `election`.
    pub leases_on_demand: bool,
    /// The lease whose holder serves all Services and allocates addresses. `None` if no election is needed.
    pub lease: Option<LeaseConfig>,
    /// The default interface for Service addresses.
    pub interface: Interface,
    /// Whether Endpoints are read in place of EndpointSlices.
    pub reads_endpoints: bool,
    /// Whether traffic to a Service address is dropped unless it is for a Service port.
    pub port_filter: settings::PortFilter,
    /// Whether addresses are written to the Service status.
    pub writes_status: bool,
    /// The address pool. `None` disables allocation.
    pub pool: Option<PoolName>,
    /// The control-plane VIPs that another process manages. Services must not use them.
    pub reserved: Vec<IpAddr>,
}

impl ServicesConfig {
    /// Whether Services can have their own leases.
    #[must_use]
    pub fn has_own_leases(&self) -> bool {
        self.to_internal().has_own_leases()
    }

    /// The lease that is needed even without Services, because its holder serves all of them or allocates addresses.
    #[must_use]
    pub fn for_all(&self) -> Option<&LeaseConfig> {
        self.to_internal().for_all().and(self.lease.as_ref())
    }
}

convert_fields! {
    ServicesConfig => settings::ServicesConfig,
    cloned: [
        namespace, class, election, leases_on_demand, lease, interface, reads_endpoints, port_filter, writes_status,
        pool, reserved
    ]
}

/// A valid configuration.
#[derive(Clone, Debug)]
pub struct Checked {
    /// The configuration.
    pub config: Config,
    /// Warnings about questionable settings.
    pub warnings: Vec<Finding>,
    /// Notes about options that have no effect, as in kube-vip.
    pub notes: Vec<Finding>,
}

convert_fields! {
    Checked => settings::Checked,
    cloned: [notes],
    converted: [config = config, warnings = warnings]
}

convert_fields! { Finding => settings::Diagnostic, cloned: [subject], converted: [text = text] }

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::options::named;
    use crate::settings::{Command, HostFacts, RawConfig};

    #[test]
    fn a_released_configuration_gets_the_defaults_of_the_newer_options() {
        let flags =
            [("bgp", "true"), ("controlplane", "true"), ("address", "10.88.0.40"), ("bgppeers", "10.0.0.1:65001")];
        let raw = RawConfig::new(flags.map(|(name, value)| (named(name).unwrap(), value.to_owned())), []);
        let mut parsed = settings::check(&raw, Command::Manager, &HostFacts::elsewhere(&raw)).unwrap().config;
        // A released peer lists the families that it offers.
        parsed.bgp.peers[0].has_default_families = false;

        let converted = Config::from_internal(&parsed).to_internal();
        assert_eq!(format!("{converted:?}"), format!("{parsed:?}"));
    }
}
