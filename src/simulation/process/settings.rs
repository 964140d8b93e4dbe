//! The configuration that all nodes share. The shipped parser supplies the defaults.

use std::net::{IpAddr, Ipv6Addr};
use std::rc::Rc;
use std::time::Duration;

use crate::api::Purpose;
use crate::scenario::{ADDRESSES, CONTROL_PLANE, HealthCheck, LeaseStore, Protocol, Timers, Topology};
use vipcast_base::vip::{Claim, Nodes, Peering, Vip};
use vipcast_settings::{
    self as settings, Command, Config, LeaseConfig, LeaseStoreKind, RawConfig, ServicesConfig, options,
};

pub(super) const INTERFACE: &str = "eth0";
/// The interface of `Topology::has_second_link`. Like a VLAN that vipcast creates, it has only a link-local address.
pub(super) const SECOND_INTERFACE: &str = "eth1";
/// The LAN.
pub(super) const SUBNET: [u8; 4] = [10, 0, 0, 0];
pub(super) const SUBNET_PREFIX: u8 = 24;
/// The host number of the first address.
const FIRST_VIP: usize = 100;

pub(crate) struct Settings {
    pub(super) topology: Topology,
    pub(super) config: Config,
}

impl Settings {
    pub(crate) fn of(topology: &Topology) -> Rc<Self> {
        let vip = Self::vip(CONTROL_PLANE).address().to_string();
        let mut flags = vec![("controlplane", "true"), ("leaderElection", "true"), ("address", &vip)];
        if topology.protocol == Protocol::Arp {
            flags.extend([("arp", "true"), ("interface", INTERFACE)]);
        }
        if topology.has_bgp {
            flags.extend([("bgp", "true"), ("bgppeers", "10.0.0.254:65001")]);
        }
        let optional_flags = [
            (topology.has_services, ("services", "true")),
            (topology.has_services && topology.spreads_services, ("servicesElection", "true")),
            (topology.has_fast_heartbeats, ("heartbeatInterval", "100")),
            (topology.has_origin_fence, ("bgpFence", "origin")),
            (topology.has_path_fence, ("bgpASPathFence", "3")),
            (topology.has_standby, ("bgpStandby", "true")),
        ];
        flags.extend(optional_flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)));
        if topology.timers == Timers::Long {
            flags.extend([("leaseDuration", "15"), ("leaseRenewDuration", "10"), ("leaseRetry", "2")]);
        }
        if topology.store == LeaseStore::Members {
            flags.extend([
                ("leaderElectionType", "members"),
                ("localPeer", "n0:10.0.0.1:10000"),
                ("remotePeers", "n1:10.0.0.2:10000,n2:10.0.0.3:10000"),
                ("controlPlaneHealthCheckAddress", "http://localhost/readyz"),
                ("controlPlaneHealthCheckPeriodSeconds", "1"),
                ("controlPlaneHealthCheckTimeoutSeconds", "1"),
            ]);
        }

        let flags = flags.into_iter().map(|(name, value)| (name, value.to_owned()));
        let flags = flags.chain(health_flags(topology.health_check));
        let flags = flags.map(|(name, value)| (options::named(name).unwrap(), value));
        let raw = RawConfig::new(flags, []);
        let config = settings::check(&raw, Command::Manager, &settings::HostFacts::elsewhere(&raw)).unwrap().config;
        Rc::new(Self { topology: *topology, config })
    }

    pub(crate) fn vip(index: usize) -> Vip {
        Vip::new(host_address(FIRST_VIP + index))
    }

    pub(crate) fn index_of(vip: Vip) -> usize {
        (0..ADDRESSES).position(|index| Self::vip(index) == vip).unwrap()
    }

    pub(crate) fn request_timeout(&self) -> Duration {
        self.lease(Purpose::ControlPlane).renew_deadline
    }

    /// The configuration with the name, the AS and `--startAsLeader` of one node.
    pub(super) fn node_config(&self, node: usize) -> Config {
        let mut config = self.config.clone();
        config.node_name = node_name(node);
        config.bgp.local_as = self.topology.node_as(node);
        if let LeaseStoreKind::Members(members) = &mut config.lease_store {
            members.leads = node < self.topology.preferred_leaders;
        }
        for peer in &mut config.bgp.peers {
            peer.asn = Some(self.topology.router_as(node));
        }
        config
    }

    /// `None` without BGP.
    pub(super) fn peering(&self, node: usize) -> Option<Peering> {
        if !self.config.bgp.is_on {
            return None;
        }
        let router_as = [self.topology.router_as(node)].into();
        Some(Peering { local_as: self.topology.node_as(node), router_as, ..Peering::default() })
    }

    pub(super) fn services(&self) -> &ServicesConfig {
        self.config.services.as_ref().unwrap()
    }

    pub(super) fn lease(&self, purpose: Purpose) -> &LeaseConfig {
        match purpose {
            Purpose::ControlPlane => self.config.election.as_ref().unwrap(),
            Purpose::Services => self.services().lease.as_ref().unwrap(),
        }
    }

    pub(super) fn control_plane_claim(&self) -> Claim {
        Claim::new(Self::vip(CONTROL_PLANE), Nodes::Holder(self.lease(Purpose::ControlPlane).lease()))
    }
}

fn health_flags(check: HealthCheck) -> Vec<(&'static str, String)> {
    let (timer, seconds) = match check {
        HealthCheck::Default => return Vec::new(),
        HealthCheck::UrlWithPeriod(seconds) => ("controlPlaneHealthCheckPeriodSeconds", seconds),
        HealthCheck::UrlWithTimeout(seconds) => ("controlPlaneHealthCheckTimeoutSeconds", seconds),
    };
    vec![("controlPlaneHealthCheckAddress", "https://localhost:6443/readyz".to_owned()), (timer, seconds.to_string())]
}

pub(super) fn node_name(node: usize) -> String {
    format!("n{node}")
}

pub(super) fn node_index(name: &str) -> usize {
    name.trim_start_matches('n').parse().unwrap()
}

pub(super) fn node_address(node: usize) -> IpAddr {
    host_address(node + 1)
}

pub(super) fn second_link_address(node: usize) -> IpAddr {
    Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, u16::try_from(node + 1).unwrap()).into()
}

fn host_address(number: usize) -> IpAddr {
    let mut octets = SUBNET;
    octets[3] = u8::try_from(number).unwrap();
    octets.into()
}
