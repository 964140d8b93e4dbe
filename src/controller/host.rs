//! Publishes the state of this host that reconciliation reads, including the addresses that Services must not use.

mod conflicts;
pub(super) mod prober;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use self::conflicts::Conflicts;
use self::prober::Probes;
use super::admission::ClusterReserved;
use super::{HostState, ReservedBy};
use crate::base::clock::{now, sleep_until};
use crate::base::keyed::Map;
use crate::base::observed::AnnouncerState;
use crate::base::publish;
use crate::base::vip::PeerHost;
use crate::host::net::{Link, Links, gateways};
use crate::integrations::kube::Endpoints;
use crate::integrations::kube::nodes::NodeAddresses;
use crate::ownership::placement::Placements;
use crate::protocols::bgp::{PeerKey, PeerStatus};

/// Interval between reads of the default routes.
pub(super) const GATEWAY_POLL_INTERVAL: Duration = Duration::from_secs(60);

/// The task that publishes the [`HostState`], and its inputs.
pub(super) struct HostWatch {
    pub(super) api: Endpoints,
    pub(super) nodes: publish::Receiver<NodeAddresses>,
    pub(super) placements: publish::Receiver<Placements>,
    pub(super) announcer: publish::Receiver<AnnouncerState>,
    pub(super) links: publish::Receiver<Links>,
    pub(super) peers: publish::Receiver<BTreeMap<PeerKey, PeerStatus>>,
    /// The virtual IPs of the control plane.
    pub(super) vips: publish::Receiver<Vec<IpAddr>>,
    pub(super) cluster: publish::Receiver<Option<ClusterReserved>>,
    pub(super) probes: publish::Receiver<Probes>,
}

impl HostWatch {
    /// Runs until an input closes. The parts of the state that grow with the cluster are read only when they change.
    pub(super) async fn run(mut self, node: String, host: publish::Sender<HostState>) {
        let mut state = HostState { node, ..HostState::default() };
        let mut conflicts = Conflicts::default();
        let mut last_gateways = BTreeSet::new();
        let mut poll_at = now();
        self.read_links(&mut state);
        self.read_nodes(&mut state);
        loop {
            if now() >= poll_at {
                // If the gateways cannot be read, they are not reserved.
                last_gateways = gateways().await.unwrap_or_default();
                poll_at = now() + GATEWAY_POLL_INTERVAL;
            }

            state.peers = self.peers.get_and_update().keys().map(|key| key.host.clone()).collect();
            state.reserved = self.reserved_addresses(&state.peers, &last_gateways);
            state.bound = self.announcer.get_and_update().bound.clone();
            let probes = self.probes.get_and_update();
            state.vacant = probes.vacant.clone();
            let mut reported = self.placements.get_and_update().conflicts.clone();
            reported.extend(probes.taken.clone());
            conflicts.update(now(), &self.announcer.get().failures, &reported);
            state.answered_elsewhere = conflicts.lasting.clone();
            host.set(state.clone());

            let wake_at = conflicts.next_deadline().map_or(poll_at, |at| at.min(poll_at));
            let result = tokio::select! {
                result = self.links.changed() => {
                    self.read_links(&mut state);
                    poll_at = now();
                    result
                }
                result = self.nodes.changed() => {
                    self.read_nodes(&mut state);
                    result
                }
                result = self.cluster.changed() => {
                    self.read_nodes(&mut state);
                    result
                }
                // Only ARP mode has a prober.
                Ok(()) = self.probes.changed() => Ok(()),
                result = self.announcer.changed() => result,
                result = self.placements.changed() => result,
                result = self.vips.changed() => result,
                result = self.peers.changed() => result,
                result = self.api.changed() => result,
                () = sleep_until(wake_at) => Ok(()),
            };
            if result.is_err() {
                return;
            }
        }
    }

    fn read_links(&mut self, state: &mut HostState) {
        let links = self.links.get_and_update();
        state.addresses = links.values().flat_map(Link::own).collect();
        // The interface of IPVS has the address of every Service, and none that floats.
        state.floating = links.values().filter(|link| !link.is_for_ipvs()).flat_map(Link::floating).collect();
        state.interfaces = links.values().flat_map(Link::names).cloned().collect();
    }

    fn read_nodes(&mut self, state: &mut HostState) {
        let nodes = self.nodes.get_and_update();
        // Reconciliation waits for the Nodes, and so for this list too.
        let Some(cluster) = Option::clone(&self.cluster.get_and_update()) else { return };
        state.cluster = cluster;
        state.nodes = Option::as_ref(&nodes).map(|nodes| nodes.values().flatten().copied().collect());
    }

    /// The addresses of the API servers, the routers and the control plane. Of several reasons, the last applies.
    fn reserved_addresses(
        &mut self,
        peers: &BTreeSet<PeerHost>,
        gateways: &BTreeSet<IpAddr>,
    ) -> Map<IpAddr, ReservedBy> {
        let mut reserved = Map::new();
        // A namespaced endpoint watch does not include the API servers.
        let servers = self.api.servers().into_iter().filter_map(|server| server.parse::<SocketAddr>().ok());
        reserved.extend(servers.map(|server| (server.ip(), ReservedBy::ApiServer)));
        let routers = peers.iter().filter_map(PeerHost::address).chain(gateways.iter().copied());
        reserved.extend(routers.map(|router| (router, ReservedBy::Router)));
        reserved.extend(self.vips.get_and_update().iter().map(|vip| (*vip, ReservedBy::ControlPlane)));
        reserved
    }
}
