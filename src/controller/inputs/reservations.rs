//! Keeps the cluster-wide list of what no Service can have.
//!
//! No Kubernetes object names a node's routers, its further addresses or the control-plane VIP. Each process therefore
//! publishes its own in a Lease. Unlike a member Lease it is written rarely, so every node can watch all of them.
//! Every process with Services has this Lease, so it also holds the key of the status page.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::select_all;
use futures::{FutureExt as _, StreamExt as _};
use ipnetwork::IpNetwork;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::api::{Api, ListParams, ObjectMeta};
use kube::{Client, ResourceExt as _};
use serde::{Deserialize, Serialize};

use super::host::GATEWAY_POLL_INTERVAL;
use crate::reconcile::ReservedBy;
use crate::reconcile::admission::{ClusterNetwork, ClusterReserved};
use crate::writer::service_api::REQUEST_TIMEOUT;
use vipcast_base::call::CallError;
use vipcast_base::inventory::Inventory;
use vipcast_base::keyed::Set;
use vipcast_base::time::LogThrottle;
use vipcast_base::vip::ObjectName;
use vipcast_host::net::{GatewayCache, Link, Links, is_routable};
use vipcast_integrations::kube::follow::{ListError, Updates};
use vipcast_integrations::kube::partial::{metadata, resource};
use vipcast_integrations::kube::{Endpoints, Retry, Selector, WatchScope, WatchUpdate, Watcher};
use vipcast_ownership::election::names::candidate_lease;
use vipcast_ownership::election::store::LeaseStore;
use vipcast_ownership::election::store::kubernetes::KubernetesStore;
use vipcast_ownership::election::store::owned::{OwnedStore, Owners};
use vipcast_ownership::status_page::PublishedKey;
use vipcast_protocols::bgp::{PeerKey, PeerStatus};
use vipcast_runtime::clock::{now, sleep_until};
use vipcast_runtime::publish;
use vipcast_settings::options::SERVICES_LEASE;
use vipcast_settings::{Config, LeaseConfig, ServicesConfig};

/// The label of these Leases, and the annotation with their [`HostRecord`].
const RESERVED: &str = "vipcast.io/reserved";
/// Follows the election's name in the name of such a Lease. A dot and the node's name follow it.
const NAME_SUFFIX: &str = "-reserved";
/// Where static pods have their Leases. Other namespaces are not watched, because tenants can create Leases too.
const STATIC_POD_NAMESPACE: &str = "kube-system";
const RENEW_INTERVAL: Duration = Duration::from_secs(3600);
/// A stopped process still has its addresses, so its record outlasts any restart or repair.
const LIFETIME: SignedDuration = SignedDuration::from_hours(24);
/// The minimum time between two reads of the host, whose links change with every pod.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum length of each list in a record.
const MAX_ITEMS: usize = 256;

/// What one process knows about its host. Other releases read it, so the fields cannot be renamed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct HostRecord {
    addresses: BTreeSet<IpAddr>,
    /// Host addresses beside a regular one, such as a provider's floating IP.
    floating: BTreeSet<IpAddr>,
    /// Those of `addresses` that are host addresses on `lo` or a dummy interface.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    loopback: BTreeSet<IpAddr>,
    subnets: BTreeSet<(IpAddr, u8)>,
    routers: BTreeSet<IpAddr>,
    control_plane: BTreeSet<IpAddr>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    ipvs: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    status_key: Option<PublishedKey>,
}

impl HostRecord {
    fn of_lease(lease: &Lease) -> Option<Self> {
        serde_json::from_str(lease.annotations().get(RESERVED)?).ok()
    }

    fn of_links(links: &Links) -> Self {
        let ipvs = links.values().any(Link::is_for_ipvs);
        let links = links.values().filter(|link| !link.is_for_ipvs());
        let floating: BTreeSet<IpAddr> = links.clone().flat_map(Link::floating).collect();
        let own: BTreeSet<IpAddr> = links.clone().flat_map(Link::own).filter(is_routable).collect();
        let loopback = links.clone().flat_map(Link::loopback_addresses).take(MAX_ITEMS).collect();
        let subnets = links.flat_map(Link::subnet_addresses);
        Self {
            addresses: own.difference(&floating).copied().take(MAX_ITEMS).collect(),
            floating: own.intersection(&floating).copied().take(MAX_ITEMS).collect(),
            loopback,
            subnets: subnets.map(|subnet| (subnet.network(), subnet.prefix())).take(MAX_ITEMS).collect(),
            ipvs,
            ..Self::default()
        }
    }
}

/// The Lease with the record of the process that takes part in `election` on this node.
pub(crate) fn lease_name(election: &LeaseConfig, node: &str) -> ObjectName {
    ObjectName::new(&election.namespace, &candidate_lease(&format!("{}{NAME_SUFFIX}", election.name), node))
}

/// The status key in a Lease, and the addresses of its host.
pub fn status_key(lease: &Lease) -> Option<(PublishedKey, BTreeSet<IpAddr>)> {
    let record = HostRecord::of_lease(lease)?;
    Some((record.status_key?, &record.addresses | &record.floating))
}

/// Keeps the record of this process current until it exits.
pub(crate) fn publish_host(
    config: &Config,
    election: &LeaseConfig,
    api: &Endpoints,
    mut owners: publish::Receiver<Owners>,
    mut links: publish::Receiver<Links>,
    mut peers: publish::Receiver<BTreeMap<PeerKey, PeerStatus>>,
    mut vips: publish::Receiver<Vec<IpAddr>>,
) -> impl Future<Output = ()> + use<> {
    let name = lease_name(election, &config.node_name);
    let status_key = PublishedKey::of_process(config);
    let mut store =
        OwnedStore::new(KubernetesStore::background_session(api.clone(), "reserved addresses"), owners.clone());
    async move {
        let mut stored = None;
        let mut stored_owner = None;
        let mut renew_at = now();
        let mut retry = Retry::new(rand::random());
        let mut log_throttle = LogThrottle::default();
        let mut gateways = GatewayCache::default();
        let mut routers = BTreeSet::new();
        loop {
            let mut record = HostRecord::of_links(&links.get_and_update());
            let peer_addresses: Vec<_> = peers.get_and_update().keys().filter_map(|key| key.host.address()).collect();
            routers = gateways.get(&links.get()).await.unwrap_or(routers);
            record.routers = routers.iter().chain(&peer_addresses).copied().take(MAX_ITEMS).collect();
            record.control_plane = vips.get_and_update().iter().copied().collect();
            record.status_key.clone_from(&status_key);

            let owner = owners.get_and_update().get(&name).cloned();
            if stored.as_ref() != Some(&record) || stored_owner != owner || now() >= renew_at {
                if let Err(error) = write_record(&mut store, &name, RESERVED, serde_json::json!(record)).await {
                    // The route logs the failures of API servers.
                    let reason = error.to_string();
                    if !matches!(error, CallError::Unavailable(_)) && log_throttle.should_log(now(), &reason) {
                        let impact = "other nodes may give this node's addresses and routers to a Service";
                        tracing::warn!(reason, event = "reservation_failed", "cannot write Lease {name}; {impact}");
                    }
                    stored = None;
                    sleep_until(retry.after_failure(now())).await;
                    continue;
                }
                stored = Some(record);
                stored_owner = owner;
                renew_at = now() + RENEW_INTERVAL;
            }

            sleep_until(now() + MIN_INTERVAL).await;
            tokio::select! {
                Ok(()) = links.changed() => {}
                Ok(_) = owners.wait_for(|all| all.get(&name) != stored_owner.as_ref()) => {}
                Ok(()) = vips.changed() => {}
                Ok(_) = peers.wait_for(|all| {
                    all.keys().filter_map(|key| key.host.address()).ne(peer_addresses.iter().copied())
                }) => {}
                () = sleep_until(now() + GATEWAY_POLL_INTERVAL) => {}
            }
        }
    }
}

/// Stores a record in the annotation `key` of a Lease, which also gets a label of that name.
pub(crate) async fn write_record(
    store: &mut dyn LeaseStore,
    name: &ObjectName,
    key: &str,
    record: serde_json::Value,
) -> Result<(), CallError> {
    let mut lease = store.get(name.clone(), REQUEST_TIMEOUT).await?.unwrap_or_default();
    let (namespace, name) = name.parts();
    lease.metadata.namespace = Some(namespace.to_owned());
    lease.metadata.name = Some(name.to_owned());
    lease.labels_mut().insert(key.to_owned(), "true".to_owned());
    lease.annotations_mut().insert(key.to_owned(), record.to_string());
    lease.spec = Some(LeaseSpec { renew_time: Some(MicroTime(Timestamp::now())), ..LeaseSpec::default() });
    store.put(lease, REQUEST_TIMEOUT).await.map(drop)
}

#[derive(Clone, Debug, Deserialize)]
pub struct ServiceCidr {
    #[serde(deserialize_with = "metadata")]
    pub metadata: ObjectMeta,
    #[serde(default)]
    spec: ServiceCidrSpec,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct ServiceCidrSpec {
    cidrs: Vec<String>,
}

resource!(ServiceCidr, ClusterResourceScope, "ServiceCIDR", "networking.k8s.io", "servicecidrs");

/// What one watched object adds to the list.
enum Entry {
    Host { node: String, record: Box<HostRecord>, renewed: Timestamp },
    ServiceNetworks(Vec<IpNetwork>),
}

impl Entry {
    /// A damaged Lease reserves nothing.
    fn of_lease(lease: Lease) -> (String, Self) {
        let record = HostRecord::of_lease(&lease);
        let renewed = lease.spec.and_then(|spec| spec.renew_time).map_or(Timestamp::UNIX_EPOCH, |time| time.0);
        let name = lease.metadata.name.unwrap_or_default();
        let node = name.split_once(&format!("{NAME_SUFFIX}.")).map(|(_, node)| node).unwrap_or_default().to_owned();
        (name, Self::Host { node, record: Box::new(record.unwrap_or_default()), renewed })
    }

    fn of_service_cidr(ServiceCidr { metadata, spec }: ServiceCidr) -> (String, Self) {
        let networks = spec.cidrs.iter().filter_map(|text| text.parse().ok());
        (metadata.name.unwrap_or_default(), Self::ServiceNetworks(networks.collect()))
    }
}

/// The objects of one watch by name.
type Entries = BTreeMap<String, Entry>;

/// Publishes the list until the process exits. It is `None` until the API has answered each watch.
pub(crate) fn follow(
    config: &Config,
    election: &LeaseConfig,
    api: &Endpoints,
    mut inventory: publish::Receiver<Option<Arc<Inventory>>>,
    output: publish::Sender<Option<ClusterReserved>>,
) -> impl Future<Output = ()> + use<> {
    let watches = start_watches(&election.namespace, api);
    let watch_count = watches.len();
    let numbered = watches.into_iter().enumerate().map(|(number, watch)| watch.map(move |update| (number, update)));
    let mut updates = select_all(numbered);
    let egress = config.egress.clone();
    async move {
        let mut answered = BTreeMap::<usize, Entries>::new();
        loop {
            let mut next = tokio::select! {
                next = updates.next() => next,
                Ok(()) = inventory.changed() => None,
            };
            // When all nodes start together, their records share one merge.
            while let Some((number, update)) = next {
                // A server that is not ready cannot confirm that it has no ServiceCIDRs, which must not block Services.
                let is_unanswered = matches!(update, Err(ListError::Transient(CallError::Unavailable(_))));
                if !is_unanswered || number == SERVICE_CIDR_WATCH {
                    apply(answered.entry(number).or_default(), update.ok());
                }
                next = updates.next().now_or_never().flatten();
            }
            let Some(nodes) = Option::clone(&inventory.get_and_update()) else { continue };
            if answered.len() < watch_count {
                continue;
            }

            let mut cluster = merge(answered.values().flat_map(Entries::values), Timestamp::now());
            let pod_cidrs = nodes.values().flat_map(|node| &node.pod_networks);
            cluster.networks.extend(pod_cidrs.map(|network| (*network, ClusterNetwork::PodCidr)));
            cluster.networks.extend(egress.pod_networks.iter().map(|network| (*network, ClusterNetwork::Pods)));
            cluster.networks.extend(egress.service_networks.iter().map(|network| (*network, ClusterNetwork::Services)));
            cluster.node_names = nodes.by_any_name().map(|(name, _)| name.clone()).collect();
            output.set(Some(cluster));
        }
    }
}

/// Reads the records in the namespace of `election` once.
pub(crate) async fn list(election: &LeaseConfig, client: Client) -> kube::Result<ClusterReserved> {
    let leases = Api::namespaced(client, &election.namespace).list(&ListParams::default().labels(RESERVED)).await?;
    let entries: Entries = leases.into_iter().map(Entry::of_lease).collect();
    Ok(merge(entries.values(), Timestamp::now()))
}

/// The position of that watch in the result of [`start_watches`].
const SERVICE_CIDR_WATCH: usize = 0;

fn start_watches(own_namespace: &str, api: &Endpoints) -> Vec<Updates<WatchUpdate<(String, Entry)>>> {
    // A denial is not logged, because it is normal: Kubernetes has ServiceCIDRs only since 1.33.
    let service_cidrs = Watcher::of_cluster(api.background_route("servicecidrs"), Selector::All, REQUEST_TIMEOUT);
    let mut watches = vec![service_cidrs.into_converted(None, Entry::of_service_cidr)];
    for namespace in BTreeSet::from([own_namespace, STATIC_POD_NAMESPACE]) {
        let scope = WatchScope { namespace: namespace.to_owned(), select: Selector::Labels(RESERVED.to_owned()) };
        let leases = Watcher::new(api.background_route("reserved addresses"), scope, REQUEST_TIMEOUT);
        let impact = "the addresses, routers and control-plane VIPs that vipcast publishes there are not reserved";
        watches.push(leases.into_converted(Some(impact), Entry::of_lease));
    }
    watches
}

/// `update` is `None` if the list was denied, which leaves the last known objects in force.
fn apply(entries: &mut Entries, update: Option<WatchUpdate<(String, Entry)>>) {
    match update {
        Some(WatchUpdate::Listed { items, .. }) => *entries = items.into_iter().collect(),
        Some(WatchUpdate::Added((name, entry)) | WatchUpdate::Modified((name, entry))) => {
            entries.insert(name, entry);
        }
        Some(WatchUpdate::Deleted((name, _))) => {
            entries.remove(&name);
        }
        None => {}
    }
}

fn merge<'a>(entries: impl Iterator<Item = &'a Entry>, now: Timestamp) -> ClusterReserved {
    let mut cluster = ClusterReserved::default();
    let mut all = HostRecord::default();
    let mut hosts = Vec::new();
    for entry in entries {
        match entry {
            Entry::ServiceNetworks(networks) => {
                cluster.networks.extend(networks.iter().map(|network| (*network, ClusterNetwork::Services)));
            }
            Entry::Host { renewed, .. } if now.duration_since(*renewed) > LIFETIME => {}
            Entry::Host { node, record, .. } => {
                hosts.push((node.as_str(), &**record));
                cluster.has_ipvs |= record.ipvs;
                all.addresses.extend(&record.addresses);
                all.floating.extend(&record.floating);
                all.subnets.extend(&record.subnets);
                all.routers.extend(&record.routers);
                all.control_plane.extend(&record.control_plane);
            }
        }
    }

    cluster.subnets = all.subnets.iter().filter_map(|(ip, length)| IpNetwork::new(*ip, *length).ok()).collect();
    cluster.floating = all.floating.difference(&all.addresses).copied().collect();
    cluster.shared_loopback = shared_loopback(&hosts);
    // Of several reasons, the last applies.
    cluster.addresses.extend(all.addresses.union(&all.floating).map(|address| (*address, ReservedBy::Node)));
    cluster.addresses.extend(all.routers.iter().map(|address| (*address, ReservedBy::Router)));
    cluster.addresses.extend(all.control_plane.iter().map(|address| (*address, ReservedBy::ControlPlane)));
    cluster
}

/// The loopback addresses that several nodes have, or the only one. A node can have one record per process.
fn shared_loopback(hosts: &[(&str, &HostRecord)]) -> Set<IpAddr> {
    let is_alone = hosts.iter().map(|(node, _)| node).collect::<BTreeSet<_>>().len() == 1;
    let mut nodes_by_address = BTreeMap::<IpAddr, BTreeSet<&str>>::new();
    for &(node, record) in hosts {
        for address in &record.loopback {
            nodes_by_address.entry(*address).or_default().insert(node);
        }
    }
    // A node may have the address in another form, or run a release that would refuse it.
    for address in hosts.iter().flat_map(|(_, record)| record.addresses.difference(&record.loopback)) {
        nodes_by_address.remove(address);
    }
    nodes_by_address.retain(|_, nodes| is_alone || nodes.len() > 1);
    nodes_by_address.into_keys().collect()
}

/// The Services lease. Member Leases are named after it, even if no election uses it.
pub fn services_lease(config: &Config, services: &ServicesConfig) -> LeaseConfig {
    services.lease.clone().or_else(|| config.services_lease.clone()).unwrap_or_else(default_lease)
}

/// The default lease settings. They name the member Leases if the configured ones are unused and invalid.
fn default_lease() -> LeaseConfig {
    LeaseConfig {
        name: SERVICES_LEASE.default.to_owned(),
        namespace: "kube-system".to_owned(),
        duration: Duration::from_secs(5),
        renew_deadline: Duration::from_secs(3),
        retry_period: Duration::from_secs(1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loopback_address_is_shared_unless_it_tells_one_node_from_the_others() {
        const ON_LOOPBACK: &str = r#"{"addresses": ["10.0.0.1"], "loopback": ["10.0.0.1"]}"#;
        const REGULAR: &str = r#"{"addresses": ["10.0.0.1"]}"#;
        let is_shared = |records: &[(&str, &str)]| {
            let leases = records.iter().map(|(name, record)| {
                let metadata = serde_json::json!({"name": name, "annotations": {RESERVED: record}});
                serde_json::from_value(serde_json::json!({"metadata": metadata})).unwrap()
            });
            let entries: Entries = leases.map(Entry::of_lease).collect();
            !merge(entries.values(), Timestamp::UNIX_EPOCH).shared_loopback.is_empty()
        };
        let [n1, n2] = [("a-reserved.n1", ON_LOOPBACK), ("a-reserved.n2", ON_LOOPBACK)];
        assert!(is_shared(&[n1]));
        assert!(is_shared(&[n1, n2, ("a-reserved.n3", "{}")]));
        assert!(!is_shared(&[n1, ("b-reserved.n1", ON_LOOPBACK), ("a-reserved.n3", "{}")]));
        assert!(!is_shared(&[n1, n2, ("a-reserved.n3", REGULAR)]));
    }

    #[test]
    fn the_list_leaves_out_damaged_and_expired_records() {
        let records = [
            (r#"{"addresses": ["10.0.0.1", "10.0.0.2"], "routers": ["10.0.0.3"], "later": 1}"#, "02T01"),
            (r#"{"controlPlane": ["10.0.0.2"], "subnets": [["10.0.0.0", 99]]}"#, "03T05"),
            (r#"{"addresses": ["10.0.0.4"]}"#, "01T23"),
            (r#"{"addresses": 5"#, "03T00"),
        ];
        let entries = records.map(|(record, day_and_hour)| {
            let spec = serde_json::json!({"renewTime": format!("2026-01-{day_and_hour}:00:00.000000Z")});
            let lease = serde_json::json!({"metadata": {"annotations": {RESERVED: record}}, "spec": spec});
            Entry::of_lease(serde_json::from_value(lease).unwrap()).1
        });
        let reserved = [(1, ReservedBy::Node), (2, ReservedBy::ControlPlane), (3, ReservedBy::Router)];
        let addresses = reserved.map(|(last, by)| (IpAddr::from([10, 0, 0, last]), by)).into();
        let cluster = merge(entries.iter(), "2026-01-03T00:00:00Z".parse().unwrap());
        assert_eq!(cluster, ClusterReserved { addresses, ..ClusterReserved::default() });
    }
}
