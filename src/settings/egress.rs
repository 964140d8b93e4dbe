//! The node's settings for egress. Services turn it on by annotation.

use ipnetwork::IpNetwork;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EgressConfig {
    /// Excluded from translation, like the `podCIDRs` of the Nodes.
    pub(crate) pod_networks: Vec<IpNetwork>,
    pub(crate) service_networks: Vec<IpNetwork>,
    /// Whether pods and Services stay excluded whatever a Service requests.
    pub(crate) always_excludes_cluster: bool,
    /// Whether kube-vip's nftables tables are removed at startup.
    pub(crate) removes_kube_vip_tables: bool,
    /// The instance name in the names of those tables.
    pub(crate) kube_vip_instance: Option<String>,
    pub(crate) tunnel_port: u16,
    /// The bits of packet and connection marks that vipcast may use. The return path shares them.
    pub(crate) fwmark_mask: u32,
}

impl Default for EgressConfig {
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

#[cfg(feature = "daemon")]
impl EgressConfig {
    /// The options whose values differ in `other`. Those that act only at startup do not count.
    pub(super) fn differences(&self, other: &Self) -> impl Iterator<Item = &'static super::options::Spec> {
        use super::options::{EGRESS_PODS, EGRESS_PORT, EGRESS_SERVICES, EGRESS_SNAT, FWMARK_MASK};
        let all = [
            (self.pod_networks != other.pod_networks, &EGRESS_PODS),
            (self.service_networks != other.service_networks, &EGRESS_SERVICES),
            (self.always_excludes_cluster != other.always_excludes_cluster, &EGRESS_SNAT),
            (self.tunnel_port != other.tunnel_port, &EGRESS_PORT),
            (self.fwmark_mask != other.fwmark_mask, &FWMARK_MASK),
        ];
        all.into_iter().filter_map(|(differs, spec)| differs.then_some(spec))
    }
}
