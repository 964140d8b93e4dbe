//! The reconciler task: applies the updates of the watches to the [`ServiceCache`], and publishes the desired state for
//! this node.
//!
//! Updates of Services and endpoints come in bursts, so they are reconciled in batches. Other inputs apply at once.
//!
//! The watches of Services and endpoints, and the resolver of their DNS names, put all updates into one queue.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _};
use ipnetwork::IpNetwork;
use prometheus::Registry;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::metrics::Metrics;
use crate::ipam::source::PoolSource;
use crate::pools::config_map::Pool;
use crate::reconcile::{HostState, LanInterface, Reconciled, ServiceCache};
use crate::request::egress::Pods;
use crate::request::names::Lookup;
use crate::request::watched::{EndpointObject, Service, WatchedService};
use vipcast_host::net::Links;
use vipcast_integrations::kube::follow::{Fallback, ListError, Source, Updates};
use vipcast_integrations::kube::{Endpoints, Selector, WatchScope, WatchUpdate, Watcher};
use vipcast_protocols::dns;
use vipcast_runtime::clock::{Timer, now};
use vipcast_runtime::publish;
use vipcast_settings::{Config, ServicesConfig};

/// Minimum interval between two results of watch updates, so that a series shares BGP updates and writes of the plan.
const BATCH_INTERVAL: Duration = Duration::from_millis(20);
/// Capacity of the update queue. The watches block when it is full.
const QUEUE_DEPTH: usize = 256;

/// Time after which an unresponsive API server is given up.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Leaves out the endpoints of headless Services, which have no load balancer and are the majority in some clusters.
const NOT_HEADLESS: &str = "!service.kubernetes.io/headless";

/// Reconciles Services until the process exits. The last known state is kept during an API outage.
pub(crate) async fn run_reconciler(
    mut services: ServiceCache,
    api: Endpoints,
    mut host: publish::Receiver<HostState>,
    mut links: publish::Receiver<Links>,
    pools: Option<PoolSource>,
    reconciled: publish::Sender<Reconciled>,
    registry: Registry,
) -> io::Result<()> {
    let (queue_tx, mut queue) = mpsc::channel(QUEUE_DEPTH);
    // Requests to the watches: to list the endpoints again, and which DNS names to resolve.
    let relist = publish::Sender::new(());
    let names = publish::Sender::new(Vec::new());
    // Dropping the set stops the watches.
    let mut watches = start_watches(&services, &api, &queue_tx, relist.subscribe());
    watches.spawn(watch_names(names.subscribe(), queue_tx.clone()));

    let mut timer = Timer::new()?;
    let mut metrics = Metrics::new(&registry).map_err(io::Error::other)?;
    let mut published_at = now();
    let mut reconcile_at = Some(now());

    services.admission.awaits_pool = pools.is_some();
    // Without pools, a source that never changes takes their place in the loop.
    let mut pools = pools.unwrap_or_else(|| PoolSource::ConfigMap(publish::constant(Pool::default())));
    set_links(&mut services, &links.get_and_update());

    loop {
        tokio::select! {
            Some(update) = queue.recv() => {
                // The metrics time each event of a Service until its reconciliation, so even one without an effect
                // needs that.
                let is_timed = matches!(update, Update::Services(_));
                if let Update::Services(event) = &update {
                    metrics.count_event(event);
                }
                apply_update(&mut services, update);
                // Later updates do not postpone a reconciliation that is already scheduled.
                if reconcile_at.is_none() && (is_timed || services.is_dirty()) {
                    reconcile_at = Some(published_at + BATCH_INTERVAL);
                }
            }
            Ok(()) = host.changed() => reconcile_at = Some(now()),
            Ok(()) = pools.changed() => {
                apply_pools(&mut services, &mut pools);
                reconcile_at = Some(now());
            }
            Ok(()) = links.changed() => {
                set_links(&mut services, &links.get_and_update());
                reconcile_at = Some(now());
            }
            () = timer.until(reconcile_at) => {
                reconcile_at = None;
                update_watches(&mut services, &relist, &names);
                let result = services.reconcile(&host.get_and_update());
                metrics.record_reconciliation(&reconciled.get().desired, &result.desired);
                let is_changed = reconciled.set(result);
                if is_changed {
                    published_at = now();
                }
                // While its inputs are always ready, this task would keep its worker thread from the task it woke.
                tokio::task::yield_now().await;
            }
        }
    }
}

/// Has the endpoints listed again if a Service has come to need its pods, and publishes the DNS names to resolve.
fn update_watches(services: &mut ServiceCache, relist: &publish::Sender<()>, names: &publish::Sender<Vec<String>>) {
    let needs_relist = services.update_pod_cache();
    if needs_relist {
        relist.send(());
    }
    names.set(services.names.all());
}

pub(crate) fn set_links(services: &mut ServiceCache, links: &Links) {
    services.set_attachments(subnet_interfaces(links));
    services.set_lan_interfaces(links.values().filter(|link| link.is_on_a_lan()).map(|link| LanInterface {
        name: link.name.as_str().into(),
        device: link.device(links).name.as_str().into(),
        has_subnet: link.subnet_addresses().next().is_some(),
        has_ipv6: link.addresses().iter().any(IpNetwork::is_ipv6),
    }));
}

/// The interface that is attached to each of this host's subnets.
fn subnet_interfaces(links: &Links) -> BTreeMap<IpNetwork, Arc<str>> {
    let mut attachments = BTreeMap::new();
    for link in links.values().filter(|link| link.name != "lo" && !link.is_for_ipvs()) {
        for subnet in link.addresses() {
            let is_host = subnet == IpNetwork::from(subnet.ip());
            // The interface of each new pod has a link-local subnet, which must not affect all Services.
            let is_link_local = matches!(subnet.ip(), IpAddr::V6(ip) if ip.is_unicast_link_local());
            if !is_host && !is_link_local {
                attachments.insert(subnet, link.name.as_str().into());
            }
        }
    }
    attachments
}

fn apply_update(services: &mut ServiceCache, update: Update) {
    match update {
        Update::Services(update) => match *update {
            WatchUpdate::Listed { items, .. } => {
                services.replace_labelled(items.into_iter().map(|service| (service.object, service.labels)));
            }
            WatchUpdate::Added(item) | WatchUpdate::Modified(item) => {
                services.apply_labelled(&item.object, item.labels)
            }
            WatchUpdate::Deleted(item) => services.remove(&item.object.full_name()),
        },
        Update::Endpoints(update) => apply_endpoints(services, update),
        Update::EndpointsDenied => services.mark_endpoints_denied(),
        Update::Names(lookups) => {
            for object in services.names.update(now(), lookups) {
                services.apply(&object);
            }
        }
    }
}

fn apply_pools(services: &mut ServiceCache, source: &mut PoolSource) {
    if let Some(pools) = source.get_and_update() {
        services.set_pools(&pools);
    }
}

fn apply_endpoints(services: &mut ServiceCache, update: WatchUpdate<Option<EndpointObject>>) {
    let upserted = match update {
        WatchUpdate::Listed { items, .. } => {
            services.clear_pods();
            // This marks the endpoints as listed. The items are added below, together with their pods.
            services.replace_endpoints(std::iter::empty());
            items
        }
        WatchUpdate::Added(item) | WatchUpdate::Modified(item) => vec![item],
        WatchUpdate::Deleted(item) => {
            if let Some(EndpointObject { service, summary, .. }) = item {
                services.apply_pods(&service, &summary.name, Pods::new);
                services.apply_endpoints(service, summary.name.into(), None);
            }
            return;
        }
    };
    for EndpointObject { service, summary, pods } in upserted.into_iter().flatten() {
        services.apply_pods(&service, &summary.name, || pods.into_iter().collect());
        services.apply_slice(service, summary);
    }
}

/// An update from one of the watches.
enum Update {
    Services(Box<WatchUpdate<WatchedService>>),
    /// `None` stands for an object that belongs to no Service.
    Endpoints(WatchUpdate<Option<EndpointObject>>),
    /// The account can list neither EndpointSlices nor Endpoints.
    EndpointsDenied,
    /// A round of DNS lookups.
    Names(Vec<(String, Lookup)>),
}

/// Starts the watches of Services and endpoints. A change of `relist` restarts the latter.
fn start_watches(
    services: &ServiceCache,
    api: &Endpoints,
    queue: &mpsc::Sender<Update>,
    mut relist: publish::Receiver<()>,
) -> JoinSet<()> {
    let config = &services.config;
    let mut tasks = JoinSet::new();
    let namespace = config.namespace.clone().unwrap_or_default();
    let scope = WatchScope { namespace: namespace.clone(), select: Selector::All };
    let convert = if services.needs_labels() { WatchedService::with_labels } else { WatchedService::without_labels };
    tasks.spawn(watch_services(api.clone(), scope, convert, queue.clone()));

    let scope = WatchScope { namespace, select: Selector::Labels(NOT_HEADLESS.to_owned()) };
    let order = if config.reads_endpoints {
        [EndpointApi::Endpoints, EndpointApi::Slices]
    } else {
        [EndpointApi::Slices, EndpointApi::Endpoints]
    };
    let api = api.clone();
    let queue = queue.clone();
    tasks.spawn(async move {
        loop {
            tokio::select! {
                () = watch_endpoints(api.clone(), scope.clone(), order, queue.clone()) => return,
                Ok(()) = relist.changed() => {}
            }
        }
    });
    tasks
}

/// Resolves the DNS names of Services, while there are any.
async fn watch_names(mut names: publish::Receiver<Vec<String>>, queue: mpsc::Sender<Update>) {
    loop {
        let current_names = names.get_and_update();
        let report = |results: Vec<io::Result<Vec<IpAddr>>>| {
            // If the queue is full, the next round delivers the answers.
            let _ = queue.try_send(Update::Names(current_names.iter().cloned().zip(results).collect()));
        };
        tokio::select! {
            () = dns::watch(&current_names, report), if !current_names.is_empty() => {}
            changed = names.changed() => if changed.is_err() { return },
        }
    }
}

async fn watch_services(
    api: Endpoints,
    scope: WatchScope,
    convert: fn(Service) -> WatchedService,
    queue: mpsc::Sender<Update>,
) {
    let services = Watcher::new(api.background_route("services"), scope, REQUEST_TIMEOUT);
    let mut updates = services.into_converted(Some("LoadBalancer Services are not reconciled"), convert);
    while let Some(update) = updates.next().await {
        // The watcher logs its errors and lists again.
        let Ok(update) = update else { continue };
        if queue.send(Update::Services(Box::new(update))).await.is_err() {
            return;
        }
    }
}

/// The two APIs that report the endpoints of a Service.
#[derive(Clone, Copy)]
enum EndpointApi {
    Slices,
    Endpoints,
}

impl EndpointApi {
    const fn resource(self) -> &'static str {
        match self {
            Self::Slices => "endpointslices",
            Self::Endpoints => "endpoints",
        }
    }

    fn watch(self, api: &Endpoints, scope: &WatchScope) -> Updates<Update> {
        let route = api.background_route(self.resource());
        let scope = scope.clone();
        let updates = match self {
            Self::Slices => Watcher::new(route, scope, REQUEST_TIMEOUT).into_converted(None, EndpointObject::of_slice),
            Self::Endpoints => {
                Watcher::new(route, scope, REQUEST_TIMEOUT).into_converted(None, EndpointObject::of_endpoints)
            }
        };
        updates.map_ok(Update::Endpoints).boxed()
    }
}

/// Watches the first API that the account can list. kube-vip's ClusterRole before 1.0 grants only Endpoints.
async fn watch_endpoints(
    api: Endpoints,
    scope: WatchScope,
    [preferred, alternative]: [EndpointApi; 2],
    queue: mpsc::Sender<Update>,
) {
    let mut updates = Fallback::new(preferred.watch(&api, &scope), || Some(alternative.watch(&api, &scope)));
    let kind = preferred.resource();
    let other = alternative.resource();
    let mut active = Some(Source::Preferred);
    // Why the preferred API was last denied.
    let mut reason = String::new();
    loop {
        // The source is `None` if both APIs are denied.
        let (source, update) = match updates.next().await {
            (source, Ok(update)) => (Some(source), update),
            (Source::Alternative, Err(ListError::Denied(_))) => (None, Update::EndpointsDenied),
            (Source::Preferred, Err(ListError::Denied(error))) => {
                reason = error.to_string();
                continue;
            }
            (_, Err(ListError::Transient(_))) => continue,
        };

        if active != source {
            active = source;
            log_endpoint_source(source, kind, other, &reason);
        }
        if queue.send(update).await.is_err() {
            return;
        }
    }
}

/// Logs which API is watched now. `source` is `None` if neither the preferred `kind` nor the `other` can be listed.
fn log_endpoint_source(source: Option<Source>, kind: &str, other: &str, reason: &str) {
    match source {
        Some(Source::Preferred) => tracing::info!(kind, event = "endpoints_restored", "now watching {kind}"),
        Some(Source::Alternative) => {
            tracing::info!(kind, reason, event = "endpoints_fallback", "cannot list {kind}; watching {other} instead");
        }
        None => tracing::warn!(
            kind,
            reason,
            event = "endpoints_denied",
            "cannot list {kind} or {other}; Services with externalTrafficPolicy Cluster are announced without \
             checking their endpoints, and Services with Local cannot follow their pods"
        ),
    }
}

/// An empty cache with the optional features applied.
pub(crate) fn new_cache(config: &Config, services: &ServicesConfig) -> ServiceCache {
    let mut cache = ServiceCache::empty(services.clone());
    cache.interfaces.selects_by_subnet = config.selects_interface;
    if config.metallb_namespace.is_some() {
        cache.use_pool_objects();
    }
    let ports = config.balancers.iter().map(|balancer| balancer.port).chain([config.api_port]);
    cache.admission.control_plane_ports = ports.collect();
    cache.admission.shares_control_plane_vip = config.shares_control_plane_vip;
    cache
}

/// The `default` interface, if nothing but ARP and NDP attracts the traffic. A hook may move a provider's address.
pub(crate) fn lan_interface(config: &Config, default: &str) -> Option<Arc<str>> {
    let has_only_arp = config.arp.is_some() && !config.bgp.is_on && config.table.is_none();
    let has_provider = config.hooks.is_some() || config.eip.is_some();
    if (has_only_arp || config.metallb_namespace.is_some()) && !has_provider { Some(default.into()) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_host::net::Link;
    use vipcast_settings::testing::config;

    #[test]
    fn only_the_subnets_of_real_interfaces_count_as_attached() {
        let link = |name, networks: &[&str]| {
            Link::new(name, true, &Vec::from_iter(networks.iter().map(|text| text.parse().unwrap())))
        };
        let links = [
            link("lo", &["127.0.0.1/8"]),
            link("eth0", &["10.0.0.11/24", "10.0.1.1/32", "fe80::1/64", "fd00::11/64"]),
            link("kube-ipvs0", &["10.96.0.1/16"]),
        ];
        let expected = ["10.0.0.11/24", "fd00::11/64"].map(|subnet| (subnet.parse().unwrap(), "eth0".into()));
        assert_eq!(subnet_interfaces(&(1..).zip(links).collect()), expected.into());
    }

    #[test]
    fn addresses_have_to_be_on_the_lan_only_if_nothing_else_attracts_their_traffic() {
        let cases: [(&[_], _); 4] = [
            (&[("bgp", "false")], true),
            (&[], false),
            (&[("bgp", "false"), ("gainHookURL", "http://provider.test/")], false),
            (&[("metallbNamespace", "lb")], true),
        ];
        for (flags, needs_lan) in cases {
            let arp = [("arp", "true"), ("leaderElection", "true"), ("services", "true"), ("interface", "eth0")];
            let config = config(&[flags, &arp].concat(), &[]);
            assert_eq!(lan_interface(&config, "eth0").as_deref(), needs_lan.then_some("eth0"), "{flags:?}");
        }
    }

    #[test]
    fn a_control_plane_vip_is_shared_only_on_request_and_never_at_the_port_of_the_api() {
        let cases: [(&[_], _); 2] = [(&[], false), (&[("servicesShareControlPlaneVIP", "true")], true)];
        for (flags, is_shared) in cases {
            let config = config(&[flags, &[("services", "true"), ("port", "7443")]].concat(), &[]);
            let admission = new_cache(&config, config.services.as_ref().unwrap()).admission;
            assert_eq!((admission.shares_control_plane_vip, admission.control_plane_ports), (is_shared, [7443].into()));
        }
    }
}
