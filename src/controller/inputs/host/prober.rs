//! Probes the addresses of new Services that no node is about to announce, such as those without pods.
//!
//! Some operators start their pods only once the Service has an address, so the status cannot wait for the probe that
//! precedes an announcement. The node that writes the status probes instead.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use futures::future::OptionFuture;

use crate::index::AddressIndex;
use crate::reconcile::admission::ClusterReserved;
use crate::writer::view::View;
use crate::writer::watch::ViewWatch;
use vipcast_base::keyed::{Map, Set};
use vipcast_base::schedule::Schedule;
use vipcast_base::time::LogThrottle;
use vipcast_base::vip::ObjectName;
use vipcast_host::net::{Error, Lan, Link, Links, Mac};
use vipcast_runtime::clock::{now, sleep_until};
use vipcast_runtime::publish;

/// The endpoints of a Service whose pods are running arrive within this time, which saves the probe.
const FIRST_DELAY: Duration = Duration::from_millis(500);
const PROBE_COUNT: u32 = 3;
const PROBE_SPACING: Duration = Duration::from_millis(100);
/// `--arpBurstRate` divided by this is the size of a batch, which then takes a quarter of that rate.
const RATE_PER_ADDRESS: usize = 40;
/// The time until a vacant address is probed again, and until any other is.
const VACANT_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct Prober {
    pub(crate) inputs: ViewWatch,
    pub(crate) links: publish::Receiver<Links>,
    pub(crate) cluster: publish::Receiver<Option<ClusterReserved>>,
    /// The ARP packets per second that an interface may send.
    pub(crate) burst_rate: usize,
}

impl Prober {
    /// Runs until the process exits.
    pub(crate) async fn run(mut self, output: publish::Sender<Probes>) {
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

/// The results of the probes. An address that could not be probed is in neither collection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Probes {
    pub(crate) vacant: Set<IpAddr>,
    /// The addresses for which another host answers, each with its error message.
    pub(crate) taken: Map<IpAddr, String>,
}

enum Finding {
    Vacant,
    Taken(Mac),
    /// This node cannot reach the address's LAN.
    Unknown,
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
