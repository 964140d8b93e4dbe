//! Route collectors: BIRDs that receive large tables, but install no kernel routes and forward no traffic.

use std::net::IpAddr;

use anyhow::Result;

use crate::host::Host;
use crate::lab::{Lab, Net};
use crate::parts::router::{Neighbor, Router, RouterConfig, RouterKind};
use crate::parts::vipcast::VipcastSpec;

/// The hold time on both sides of a collector's sessions, in seconds.
pub(super) const HOLD: u16 = 90;
/// The host number of the first collector.
const FIRST_HOST: u8 = 201;

/// One of the collectors on the data network. All are in BIRD's default AS.
#[derive(Debug, Clone, Copy)]
pub(super) struct Collector {
    index: u8,
}

impl Collector {
    /// The first `count` collectors.
    pub(super) fn first(count: u8) -> impl Iterator<Item = Self> {
        (0..count).map(|index| Self { index })
    }

    fn host_number(self) -> u8 {
        FIRST_HOST + self.index
    }

    pub(super) fn address(self) -> IpAddr {
        IpAddr::V4(Net::Data.v4(self.host_number()))
    }

    /// Creates its host, whose name is `prefix` followed by the collector's index.
    pub(super) fn create_host(self, lab: &Lab, prefix: &str) -> Result<Host> {
        lab.host(&format!("{prefix}{}", self.index), &[(Net::Data, self.host_number())])
    }

    /// Starts BIRD on that host, with these nodes as its peers.
    pub(super) fn start(self, host: &Host, nodes: &[IpAddr]) -> Result<Router> {
        let conf = RouterConfig {
            router_id: Net::Data.v4(self.host_number()),
            hold: HOLD,
            no_kernel_routes: true,
            neighbors: nodes.iter().copied().map(Neighbor::new).collect(),
            ..RouterConfig::new(RouterKind::Bird)
        };
        Router::start(RouterKind::Bird, host, conf)
    }
}

/// Adds the first `count` collectors to vipcast's peers.
pub(super) fn add_peers(spec: VipcastSpec, count: u8) -> VipcastSpec {
    let mut spec = spec.flag("bgpHoldTimer", HOLD);
    for collector in Collector::first(count) {
        spec = spec.plain_peer(collector.address(), RouterKind::Bird.asn());
    }
    spec
}
