//! Settings that are fixed at startup and kept apart from [`super::Config`], whose fields are a public interface.

use std::net::SocketAddr;
use std::time::Duration;

use super::hooks::Hooks;

/// Optional features of the daemon. The default is what an empty configuration yields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Features {
    /// The maximum rate of gratuitous ARP and Neighbor Advertisements after a takeover, per second and interface.
    pub(crate) arp_burst_rate: u32,
    /// The restart time of BGP Graceful Restart (RFC 4724), if it is enabled.
    pub(crate) graceful_restart: Option<Duration>,
    /// Whether the AS-path fence turns on when it is needed. False if `--bgpASPathFence` is set, to a step or to `off`.
    pub(crate) detects_path_fence: bool,
    /// Whether replies leave through the network on which the request arrived.
    pub(crate) symmetric_return_path: bool,
    /// Whether Service addresses go on the interface that is attached to their subnet.
    pub(crate) selects_interface: bool,
    /// Whether nodes labelled `node.kubernetes.io/exclude-from-external-load-balancers` yield their Services.
    pub(crate) honors_exclude_label: bool,
    /// Whether a Service may use a control-plane VIP on another port.
    pub(crate) shares_control_plane_vip: bool,
    /// The health endpoint of kube-proxy, unless the check is off.
    pub(crate) kube_proxy_health: Option<SocketAddr>,
    /// The interval of heartbeats for early takeover, unless they are off.
    pub(crate) heartbeat_interval: Option<Duration>,
    /// The first UDP port to try for heartbeats.
    pub(crate) heartbeat_port: u16,
    /// Whether the control-plane VIP stays in ARP mode while the lease store is down.
    pub(crate) preserves_vip: bool,
    /// Whether elected Service addresses stay while the lease store is down.
    pub(crate) services_holdover: bool,
    /// The settings of the Services lease, which also name the member Leases if there is no election.
    pub(crate) services_lease: Option<super::LeaseConfig>,
    pub(crate) priority: Priority,
    /// `None` without a hook.
    pub(crate) hooks: Option<Hooks>,
    pub(crate) egress: super::EgressConfig,
}

/// A node's claim to the control-plane VIP, compared with equally healthy nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Priority {
    /// Higher is preferred.
    pub(crate) value: u8,
    /// How long the node must be healthy before a leader with a lower priority hands over. `None`: never.
    pub(crate) failback: Option<Duration>,
}

impl Default for Priority {
    /// keepalived's default priority, which also applies to older releases.
    fn default() -> Self {
        Self { value: 100, failback: None }
    }
}

impl Features {
    /// The options whose values differ in `other`, in the order of the option table.
    #[cfg(feature = "daemon")]
    pub(crate) fn differences(&self, other: &Self) -> Vec<&'static super::options::Spec> {
        super::options::rows()
            .filter(|row| row.rules.needs_restart.is_some_and(|has_changed| has_changed(self, other)))
            .map(|row| row.spec)
            .collect()
    }
}

impl super::Config {
    /// Whether VIPs attract traffic by other means than ARP and NDP, so that nodes cannot hear each other's announcements.
    pub(crate) const fn has_routes(&self) -> bool {
        self.bgp.is_on || self.table.is_some() || self.eip.is_some()
    }
}

impl Default for Features {
    fn default() -> Self {
        Self {
            arp_burst_rate: 2000,
            graceful_restart: None,
            detects_path_fence: true,
            symmetric_return_path: false,
            selects_interface: false,
            honors_exclude_label: false,
            shares_control_plane_vip: false,
            kube_proxy_health: Some(([127, 0, 0, 1], 10256).into()),
            heartbeat_interval: Some(Duration::from_millis(100)),
            heartbeat_port: 7470,
            preserves_vip: false,
            services_holdover: true,
            services_lease: None,
            priority: Priority::default(),
            hooks: None,
            egress: super::EgressConfig::default(),
        }
    }
}
