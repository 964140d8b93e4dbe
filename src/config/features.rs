//! Settings that are fixed at startup and kept apart from [`super::Config`], whose fields are a public interface.

use std::net::SocketAddr;
use std::time::Duration;

/// Optional features of the daemon. The default is what an empty configuration yields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Features {
    /// The maximum rate of gratuitous ARP and Neighbor Advertisements after a takeover, per second and interface.
    pub(crate) arp_burst_rate: u32,
    /// The restart time of BGP Graceful Restart (RFC 4724), if it is enabled.
    pub(crate) graceful_restart: Option<Duration>,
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
    /// The settings of the Services lease, which also name the member Leases if there is no election.
    pub(crate) services_lease: Option<super::LeaseConfig>,
}

impl Features {
    /// The options whose values differ in `other`.
    #[cfg(feature = "daemon")]
    pub(crate) fn differences(&self, other: &Self) -> Vec<&'static super::options::Spec> {
        use super::options::{
            ARP_BURST_RATE, EXCLUDE_LABEL, GRACEFUL_RESTART, KUBE_PROXY_HEALTH, RETURN_PATH, SERVICES_INTERFACE,
            SHARE_VIP,
        };
        let all = [
            (self.arp_burst_rate != other.arp_burst_rate, &ARP_BURST_RATE),
            (self.graceful_restart != other.graceful_restart, &GRACEFUL_RESTART),
            (self.symmetric_return_path != other.symmetric_return_path, &RETURN_PATH),
            (self.selects_interface != other.selects_interface, &SERVICES_INTERFACE),
            (self.honors_exclude_label != other.honors_exclude_label, &EXCLUDE_LABEL),
            (self.shares_control_plane_vip != other.shares_control_plane_vip, &SHARE_VIP),
            (self.kube_proxy_health != other.kube_proxy_health, &KUBE_PROXY_HEALTH),
        ];
        all.into_iter().filter_map(|(differs, spec)| differs.then_some(spec)).collect()
    }
}

impl Default for Features {
    fn default() -> Self {
        Self {
            arp_burst_rate: 2000,
            graceful_restart: None,
            symmetric_return_path: false,
            selects_interface: false,
            honors_exclude_label: false,
            shares_control_plane_vip: false,
            kube_proxy_health: Some(([127, 0, 0, 1], 10256).into()),
            services_lease: None,
        }
    }
}
