//! The node's settings for egress, which gives the outgoing connections of a Service's pods its VIP as their source.
//! Services turn it on by annotation.

use std::time::Duration;

use ipnetwork::IpNetwork;

/// The settings that apply to the egress of all Services on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EgressConfig {
    /// The pod networks besides the `podCIDRs` of the Nodes. Traffic to them is excluded from source translation.
    pub pod_networks: Vec<IpNetwork>,
    /// The Service networks, which are excluded in the same way.
    pub service_networks: Vec<IpNetwork>,
    /// Whether pods and Services stay excluded whatever a Service requests.
    pub always_excludes_cluster: bool,
    /// Whether kube-vip's nftables tables are removed at startup.
    pub removes_kube_vip_tables: bool,
    /// The instance name in the names of those tables.
    pub kube_vip_instance: Option<String>,
    /// The UDP port on which other nodes forward egress traffic to the owner of the VIP.
    pub tunnel_port: u16,
    /// The bits of packet and connection marks that vipcast may use. The return path shares them.
    pub fwmark_mask: u32,
}

impl Default for EgressConfig {
    /// The same values as the defaults in the option table.
    fn default() -> Self {
        Self {
            pod_networks: Vec::new(),
            service_networks: Vec::new(),
            always_excludes_cluster: false,
            removes_kube_vip_tables: false,
            kube_vip_instance: None,
            tunnel_port: 7480,
            fwmark_mask: 0x101e,
        }
    }
}

/// How open connections outlast a planned move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeepConnectionsConfig {
    /// How long they are kept, unless their Service says otherwise.
    pub limit: Duration,
    /// The UDP port of their tunnel. With 0, none is kept.
    pub port: u16,
}

impl KeepConnectionsConfig {
    /// The limit of a Service that asks for it with `"true"`, if none is configured.
    pub const ANNOTATION_LIMIT: Duration = Duration::from_secs(300);
    /// After a day, kube-proxy's conntrack setting has removed an idle connection anyway.
    pub const MAX_SECONDS: u64 = 86_400;
}
