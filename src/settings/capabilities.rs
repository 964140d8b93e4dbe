//! The Linux capabilities that a configuration needs.

use super::{Config, Connect, PeerHost};

/// A Linux capability (`linux/capability.h`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Capability {
    /// The capability number.
    pub bit: u8,
    /// The name used in manifests.
    pub name: &'static str,
    /// The feature that needs it, as a noun phrase.
    pub purpose: &'static str,
    /// Whether the feature fails without it.
    pub is_vital: bool,
}

// `Capability::needed_for` fills in the purpose of these.
const NET_BIND_SERVICE: Capability = Capability { bit: 10, name: "NET_BIND_SERVICE", purpose: "", is_vital: true };
const NET_ADMIN: Capability = Capability { bit: 12, name: "NET_ADMIN", purpose: "", is_vital: true };
const NET_RAW: Capability = Capability { bit: 13, name: "NET_RAW", purpose: "", is_vital: true };
/// BFD works without real-time scheduling, but is more likely to miss a deadline under load.
const SYS_NICE: Capability = Capability { bit: 23, name: "SYS_NICE", purpose: "", is_vital: false };

const FIRST_UNPRIVILEGED_PORT: u16 = 1024;

impl Capability {
    const fn needed_for(self, purpose: &'static str) -> Self {
        Self { purpose, ..self }
    }
}

impl Config {
    /// Whether the open connections of a Service without annotations outlast a planned move.
    pub fn keeps_connections(&self) -> bool {
        self.places_services() && self.keep_connections.port != 0 && !self.keep_connections.limit.is_zero()
    }

    /// The required capabilities, with one entry per purpose.
    pub fn capabilities(&self) -> Vec<Capability> {
        let peers = &self.bgp.peers;
        let accepts_connections = peers.iter().any(|peer| peer.connect != Connect::Active);
        let is_unnumbered = peers.iter().any(|peer| matches!(peer.host, PeerHost::Interface(_)));
        // A load balancer that is restricted to the VIPs listens on an ephemeral port.
        let has_low_port =
            self.balancers.iter().any(|balancer| !balancer.at_vips && balancer.port < FIRST_UNPRIVILEGED_PORT);
        let by_dhcp = self.names.as_ref().is_some_and(|names| names.by_dhcp);

        let mut needed = vec![NET_ADMIN.needed_for("addresses and TCP-MD5")];
        if accepts_connections && self.bgp.listen_port < FIRST_UNPRIVILEGED_PORT {
            needed.push(NET_BIND_SERVICE.needed_for("incoming BGP connections"));
        }
        if has_low_port {
            needed.push(NET_BIND_SERVICE.needed_for("load balancers at ports below 1024"));
        }
        if is_unnumbered {
            needed.push(NET_RAW.needed_for("unnumbered peers"));
        }

        // MetalLB's objects can turn on ARP or BFD at run time, when no capability can be added.
        let has_metallb = self.metallb_namespace.is_some();
        if self.arp.is_some() || has_metallb {
            needed.push(NET_RAW.needed_for("ARP and NDP"));
        }
        if self.keeps_connections() && self.arp.is_none() && !has_metallb {
            needed.push(Capability { is_vital: false, ..NET_RAW.needed_for("keeping open connections") });
        }
        if by_dhcp {
            needed.push(NET_RAW.needed_for("DHCP"));
        }
        if has_metallb || peers.iter().any(|peer| peer.bfd.is_some()) {
            needed.push(SYS_NICE.needed_for("real-time scheduling for BFD"));
        }
        needed
    }
}
