//! Publishes the state of this host that reconciliation reads, including the addresses that Services must not use.
//!
//! [`Conflicts`] tracks the Service addresses that another host on the LAN uses. The [`prober`] checks those that no
//! node is about to announce.

mod prober;
mod vacancy;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

pub(crate) use self::prober::Prober;
use self::prober::Probes;
pub(crate) use self::vacancy::VacancyWatch;
use crate::reconcile::admission::ClusterReserved;
use crate::reconcile::{HostState, ReservedBy};
use vipcast_base::keyed::{Map, Set};
use vipcast_base::observed::{AnnouncerState, BindFailure};
use vipcast_base::schedule::Schedule;
use vipcast_base::time::Instant;
use vipcast_base::vip::{KubeVipMasks, PeerHost, Vip};
use vipcast_host::net::{GatewayCache, Link, Links};
use vipcast_integrations::kube::Endpoints;
use vipcast_integrations::kube::nodes::NodeAddresses;
use vipcast_ownership::placement::Placements;
use vipcast_protocols::bgp::{PeerKey, PeerStatus};
use vipcast_runtime::clock::{now, sleep_until};
use vipcast_runtime::publish;

/// Interval between reads of the default routes.
pub(crate) const GATEWAY_POLL_INTERVAL: Duration = Duration::from_secs(60);
/// An address conflict that lasts this long is not caused by a handover.
const CONFLICT_GRACE: Duration = Duration::from_secs(5);

/// The task that publishes the [`HostState`], and its inputs.
pub(crate) struct HostWatch {
    pub(crate) api: Endpoints,
    pub(crate) nodes: publish::Receiver<NodeAddresses>,
    pub(crate) placements: publish::Receiver<Placements>,
    pub(crate) announcer: publish::Receiver<AnnouncerState>,
    pub(crate) links: publish::Receiver<Links>,
    pub(crate) peers: publish::Receiver<BTreeMap<PeerKey, PeerStatus>>,
    /// The virtual IPs of the control plane.
    pub(crate) vips: publish::Receiver<Vec<IpAddr>>,
    pub(crate) cluster: publish::Receiver<Option<ClusterReserved>>,
    pub(crate) probes: publish::Receiver<Probes>,
    pub(crate) vacant_vips: publish::Receiver<Option<Set<IpAddr>>>,
    pub(crate) kube_vip_masks: KubeVipMasks,
}

impl HostWatch {
    /// Runs until an input closes. The parts of the state that grow with the cluster are read only when they change.
    pub(crate) async fn run(mut self, node: String, host: publish::Sender<HostState>) {
        let mut state = HostState { node, ..HostState::default() };
        let mut conflicts = Conflicts::default();
        let mut gateways = GatewayCache::default();
        let mut last_gateways = BTreeSet::new();
        let mut poll_at = now();
        self.read_links(&mut state);
        self.read_nodes(&mut state);
        loop {
            if now() >= poll_at {
                // If the gateways cannot be read, they are not reserved.
                last_gateways = gateways.get(&self.links.get()).await.unwrap_or_default();
                poll_at = now() + GATEWAY_POLL_INTERVAL;
            }

            let peers = self.peers.get_and_update();
            let announcer = self.announcer.get_and_update();
            state.peers = peers.keys().map(|key| key.host.clone()).collect();
            state.reserved = self.reserved_addresses(&state.peers, &last_gateways);
            state.bound = announcer.bound_or_retained();
            let probes = self.probes.get_and_update();
            state.vacant = probes.vacant.clone();
            let mut reported = self.placements.get_and_update().conflicts.clone();
            reported.extend(probes.taken.clone());
            conflicts.update(now(), &announcer.failures, &reported);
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
                Ok(()) = self.vacant_vips.changed() => {
                    self.read_nodes(&mut state);
                    Ok(())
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
        // These look like VIPs too, and the same evidence decides whether they are.
        state.floating.extend(links.values().flat_map(|link| link.kube_vip_service_leftovers(&self.kube_vip_masks)));
        state.loopback = links.values().flat_map(Link::loopback_addresses).collect();
        state.interfaces = links.values().flat_map(Link::names).cloned().collect();
        self.read_ipvs(state);
    }

    fn read_nodes(&mut self, state: &mut HostState) {
        let nodes = self.nodes.get_and_update();
        let cluster = Option::clone(&self.cluster.get_and_update());
        let vacant_vips = Option::clone(&self.vacant_vips.get_and_update());
        // Reconciliation waits for the Nodes, and so for these lists too.
        let (Some(cluster), Some(vacant_vips)) = (cluster, vacant_vips) else { return };
        state.cluster = cluster;
        state.vacant_vips = vacant_vips;
        state.nodes = Option::as_ref(&nodes).map(|nodes| nodes.values().flatten().copied().collect());
        self.read_ipvs(state);
    }

    /// This node counts even if it cannot publish its record.
    fn read_ipvs(&self, state: &mut HostState) {
        let is_published = Option::as_ref(&self.cluster.get()).is_some_and(|cluster| cluster.has_ipvs);
        state.cluster.has_ipvs = is_published || self.links.get().values().any(Link::is_for_ipvs);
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

/// The addresses for which another host answers.
///
/// The previous owner of an address also answers for it during a handover, so a conflict counts only once it has
/// lasted.
#[derive(Debug, Default)]
struct Conflicts {
    /// This node's failures to bind.
    local: Map<Vip, BindFailure>,
    /// The conflicts that other nodes or the prober have detected.
    remote: Map<IpAddr, String>,
    /// When each recent conflict becomes a lasting one.
    in_grace: Schedule<IpAddr>,
    /// The message of each conflict that has outlasted the grace period.
    lasting: Map<IpAddr, String>,
}

impl Conflicts {
    fn update(&mut self, now: Instant, local: &Map<Vip, BindFailure>, remote: &Map<IpAddr, String>) {
        let mut changed: BTreeSet<IpAddr> = remote.changed_keys(&self.remote).copied().collect();
        changed.extend(local.changed_keys(&self.local).map(|vip| vip.address()));
        self.local = local.clone();
        self.remote = remote.clone();

        for address in changed {
            let message = self.message(address);
            // Only a new conflict waits for the grace period. Its end, or a new message for it, applies at once.
            if message.is_none() || self.lasting.contains_key(&address) {
                self.in_grace.remove(&address);
                self.lasting.put(address, message);
            } else if self.in_grace.get(&address).is_none() {
                self.in_grace.insert(address, now + CONFLICT_GRACE);
            }
        }
        while let Some(address) = self.in_grace.pop_due(now) {
            self.lasting.put(address, self.message(address));
        }
    }

    /// When the next conflict becomes a lasting one.
    fn next_deadline(&self) -> Option<Instant> {
        self.in_grace.next()
    }

    /// Describes the conflict at an address, if there is one. This node's own observation takes precedence.
    fn message(&self, address: IpAddr) -> Option<String> {
        match self.local.get(&Vip::new(address)) {
            Some(failure) if failure.is_everywhere() => Some(format!("failed to {failure}")),
            Some(_) | None => self.remote.get(&address).cloned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_conflict_counts_once_it_has_lasted_whoever_reports_it() {
        let address = IpAddr::from([10, 0, 0, 1]);
        let local = Map::from([(Vip::new(address), BindFailure::everywhere("bind"))]);
        let remote = Map::from([(address, "remote".to_owned())]);
        let mut conflicts = Conflicts::default();
        let mut lasting = |second, local: &Map<_, _>, remote: &Map<_, _>| {
            conflicts.update(Instant::from_boot(Duration::from_secs(second)), local, remote);
            conflicts.lasting.get(&address).cloned()
        };
        assert_eq!(lasting(0, &local, &Map::new()), None);
        assert_eq!(lasting(4, &Map::new(), &remote), None);
        assert_eq!(lasting(5, &Map::new(), &remote).as_deref(), Some("remote"));
        assert_eq!(lasting(6, &local, &remote).as_deref(), Some("failed to bind"));
        assert_eq!(lasting(7, &Map::new(), &Map::new()), None);
        assert_eq!(lasting(8, &local, &Map::new()), None);
    }
}

#[cfg(test)]
mod stored_tests;
