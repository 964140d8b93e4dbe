//! Publishes the state of this host that reconciliation reads, including the addresses that Services must not use.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::future::OptionFuture;

use crate::base::clock::{now, sleep_until};
use crate::base::keyed::{Map, Set};
use crate::base::observed::{AnnouncerState, BindFailure};
use crate::base::publish;
use crate::base::time::{Instant, LogThrottle};
use crate::base::vip::{ObjectName, PeerHost, Vip};
use crate::controller::admission::ClusterReserved;
use crate::controller::index::AddressIndex;
use crate::controller::schedule::Schedule;
use crate::controller::writer::view::View;
use crate::controller::writer_watch::ViewWatch;
use crate::controller::{HostState, ReservedBy};
use crate::host::net::{Error, Lan, Link, Links, Mac, gateways};
use crate::integrations::kube::Endpoints;
use crate::integrations::kube::nodes::NodeAddresses;
use crate::ownership::placement::Placements;
use crate::protocols::bgp::{PeerKey, PeerStatus};

/// Interval between reads of the default routes.
pub(super) const GATEWAY_POLL_INTERVAL: Duration = Duration::from_secs(60);
const PROBE_COUNT: u32 = 3;
const PROBE_SPACING: Duration = Duration::from_millis(100);
/// `--arpBurstRate` divided by this is the size of a batch, which then takes a quarter of that rate.
const RATE_PER_ADDRESS: usize = 40;
/// The time until a vacant address is probed again, and until any other is.
const VACANT_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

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

            let peers = self.peers.get_and_update();
            let announcer = self.announcer.get_and_update();
            state.peers = peers.keys().map(|key| key.host.clone()).collect();
            state.reserved = self.reserved_addresses(&state.peers, &last_gateways);
            state.bound = announcer.bound.clone();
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

// Tracks the Service addresses that another host on the LAN uses. Performs no I/O.
//
// The previous owner of an address also answers for it during a handover, so a conflict counts only once it has
// lasted.

/// An address conflict that lasts this long is not caused by a handover.
const CONFLICT_GRACE: Duration = Duration::from_secs(5);

/// The addresses for which another host answers.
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
            Some(failure) if failure.is_everywhere => Some(format!("failed to {failure}")),
            Some(_) | None => self.remote.get(&address).cloned(),
        }
    }
}

// Probes the addresses of new Services that no node is about to announce, such as those without pods.
//
// Some operators start their pods only once the Service has an address, so the status cannot wait for the probe that
// precedes an announcement. The node that writes the status probes instead.

/// The endpoints of a Service whose pods are running arrive within this time, which saves the probe.
const FIRST_DELAY: Duration = Duration::from_millis(500);

/// The results of the probes. An address that could not be probed is in neither collection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Probes {
    vacant: Set<IpAddr>,
    /// The addresses for which another host answers, each with its error message.
    taken: Map<IpAddr, String>,
}

enum Finding {
    Vacant,
    Taken(Mac),
    /// This node cannot reach the address's LAN.
    Unknown,
}

pub(super) struct Prober {
    pub(super) inputs: ViewWatch,
    pub(super) links: publish::Receiver<Links>,
    pub(super) cluster: publish::Receiver<Option<ClusterReserved>>,
    /// The ARP packets per second that an interface may send.
    pub(super) burst_rate: usize,
}

impl Prober {
    /// Runs until the process exits.
    pub(super) async fn run(mut self, output: publish::Sender<Probes>) {
        let mut idle = AddressIndex::default();
        let mut due = Schedule::default();
        let mut probes = Probes::default();
        let mut log_throttle = LogThrottle::default();
        loop {
            let owners_before = self.inputs.view.placements.owners.clone();
            let mut changed = BTreeSet::new();
            for service in self.inputs.update() {
                changed.extend(idle.put(&service, idle_addresses(&self.inputs.view, &service)));
            }
            let owners = &self.inputs.view.placements.owners;
            changed.extend(owners.changed_keys(&owners_before));
            for address in changed {
                // A node that announces the address for another Service would answer the probe.
                if !idle.by_address.contains(&address) || owners.contains_key(&address) {
                    due.remove(&address);
                    probes.vacant.remove(&address);
                    probes.taken.remove(&address);
                } else if due.get(&address).is_none() {
                    due.insert(address, now() + FIRST_DELAY);
                }
            }
            output.set(probes.clone());

            let batch_size = (self.burst_rate / RATE_PER_ADDRESS).max(1);
            let batch: Vec<IpAddr> = std::iter::from_fn(|| due.pop_due(now())).take(batch_size).collect();
            if batch.is_empty() {
                tokio::select! {
                    () = self.inputs.changed() => {}
                    Some(()) = OptionFuture::from(due.next().map(sleep_until)) => {}
                }
                continue;
            }

            // However many addresses wait, the repetitions average one address per second at most.
            let round = Duration::from_secs(idle.by_address.keys().count() as u64);
            for (address, finding) in self.probe(&batch, &mut log_throttle).await {
                probes.vacant.put(address, matches!(finding, Finding::Vacant));
                let (conflict, interval) = match finding {
                    Finding::Vacant => (None, VACANT_INTERVAL),
                    Finding::Taken(mac) => (Some(format!("failed to {}", Error::Taken(address, mac))), RETRY_INTERVAL),
                    Finding::Unknown => (None, RETRY_INTERVAL),
                };
                probes.taken.put(address, conflict);
                due.insert(address, now() + interval.max(round));
            }
        }
    }

    /// Probes each address on the links that are attached to its subnet. The Service has no say in that choice.
    async fn probe(&self, addresses: &[IpAddr], log_throttle: &mut LogThrottle) -> BTreeMap<IpAddr, Finding> {
        let links = self.links.get();
        let cluster = self.cluster.get();
        let mut findings = BTreeMap::new();
        let mut unbound = Vec::new();
        for &address in addresses {
            // IPVS binds the addresses of a status on all nodes, which answer for them without `strictARP`.
            if links.values().any(|link| link.is_for_ipvs() && link.has(address)) {
                findings.insert(address, Finding::Vacant);
                continue;
            }
            unbound.push(address);
            let mut subnets = cluster.iter().flat_map(|cluster| &cluster.subnets);
            let is_on_a_lan =
                subnets.any(|subnet| subnet.contains(address)) || links.values().any(|link| is_attached(link, address));
            findings.insert(address, if is_on_a_lan { Finding::Unknown } else { Finding::Vacant });
        }

        for (index, link) in links.iter().filter(|(_, link)| link.has_carrier) {
            let Some(mac) = link.mac else { continue };
            let mut targets = unbound.clone();
            targets.retain(|ip| is_attached(link, *ip) && !matches!(findings.get(ip), Some(Finding::Taken(_))));
            if targets.is_empty() {
                continue;
            }
            match probe_link(*index, mac, &targets).await {
                Ok(found) => findings.extend(found),
                Err(error) => {
                    let reason = format!("cannot probe on {}: {error}", link.name);
                    if log_throttle.should_log(now(), &reason) {
                        tracing::warn!(reason, event = "service_status_failed", "a new address stays pending");
                    }
                }
            }
        }
        findings
    }
}

/// The addresses of a Service that this node has to probe.
fn idle_addresses(view: &View, service: &ObjectName) -> Vec<IpAddr> {
    let Some(verdict) = view.desired.verdicts.get(service) else { return Vec::new() };
    if !view.terms.contains_key(&verdict.nodes) {
        return Vec::new();
    }
    verdict.evidence.unannounced.iter().filter(|one| one.is_idle).map(|one| one.address).collect()
}

fn is_attached(link: &Link, address: IpAddr) -> bool {
    !link.is_for_ipvs() && link.subnet_addresses().any(|subnet| subnet.contains(address))
}

async fn probe_link(index: u32, mac: Mac, addresses: &[IpAddr]) -> std::io::Result<Vec<(IpAddr, Finding)>> {
    let lan = Lan::on_link(index, mac)?;
    lan.listen_for(addresses)?;
    let mut hosts = BTreeMap::new();
    for _ in 0..PROBE_COUNT {
        for address in addresses.iter().filter(|address| !hosts.contains_key(*address)) {
            lan.probe(*address)?;
        }
        hosts.extend(lan.collect_claims(PROBE_SPACING).await);
    }
    let findings = addresses.iter().map(|address| match hosts.get(address).into_iter().flatten().min() {
        Some(mac) => (*address, Finding::Taken(*mac)),
        None => (*address, Finding::Vacant),
    });
    Ok(findings.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_conflict_counts_once_it_has_lasted_whoever_reports_it() {
        let address = IpAddr::from([10, 0, 0, 1]);
        let local = Map::from([(Vip::new(address), BindFailure { text: "bind".to_owned(), is_everywhere: true })]);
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
