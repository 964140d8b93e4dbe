//! Watches Services, their endpoints and the address pool, and publishes the desired state for this node.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _};
use ipnetwork::IpNetwork;
use k8s_openapi::api::core::v1::ConfigMap;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::egress::Pods;
use super::ipam::pool::Pool;
use super::ipam::source::PoolSource;
use super::metrics::Metrics;
use super::names::Lookup;
use super::objects::{EndpointObject, WatchedService};
use super::reconciled::Reconciled;
use super::{HostState, Service, ServiceCache};
use crate::base::clock::{Timer, now};
use crate::base::memory;
use crate::base::publish;
use crate::host::net::Links;
use crate::integrations::kube::follow::{Fallback, ListError, Source, Updates};
use crate::integrations::kube::{Endpoints, Selector, WatchScope, WatchUpdate, Watcher};
use crate::protocols::dns;
use crate::settings::PoolName;

/// Time after which an unresponsive API server is given up.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum interval between two results of watch updates, so that a series shares BGP updates and writes of the plan.
const BATCH_INTERVAL: Duration = Duration::from_millis(20);
/// The time from a list until its memory is released. By then other tasks have processed the result.
const RELEASE_DELAY: Duration = Duration::from_secs(3);
/// Capacity of the update queue. The watches block when it is full.
const QUEUE_DEPTH: usize = 256;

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

impl Update {
    fn is_list(&self) -> bool {
        match self {
            Self::Services(seen) => matches!(**seen, WatchUpdate::All { .. }),
            Self::Endpoints(seen) => matches!(seen, WatchUpdate::All { .. }),
            Self::EndpointsDenied | Self::Names(_) => false,
        }
    }
}

/// Reconciles Services until the process exits. The last known state is kept during an API outage.
pub(crate) async fn run_reconciler(
    mut services: ServiceCache,
    api: Endpoints,
    mut host: publish::Receiver<HostState>,
    mut links: publish::Receiver<Links>,
    pools: Option<PoolSource>,
    reconciled: publish::Sender<Reconciled>,
) -> io::Result<()> {
    let (queue_tx, mut queue) = mpsc::channel(QUEUE_DEPTH);
    let relist = publish::Sender::new(());
    let names = publish::Sender::new(Vec::new());
    // Dropping the set stops the watches.
    let mut watches = watches(&services, &api, &queue_tx, relist.subscribe());
    watches.spawn(watch_names(names.subscribe(), queue_tx.clone()));

    let mut timer = Timer::new()?;
    let mut release_timer = Timer::new()?;
    let mut metrics = Metrics::new(prometheus::default_registry()).map_err(io::Error::other)?;
    let mut published_at = now();
    let mut due = Some(now());
    let mut release_at = None;

    services.admission.awaits_pool = pools.is_some();
    let mut pools = pools.unwrap_or_else(|| PoolSource::ConfigMap(publish::constant(Pool::default())));
    services.set_attachments(attachments(&links.get_and_update()));

    loop {
        tokio::select! {
            Some(update) = queue.recv() => {
                if let Update::Services(seen) = &update {
                    metrics.count_event(seen);
                    // Even an event without an effect has to leave the list of those that await reconciliation.
                    due = due.or(Some(published_at + BATCH_INTERVAL));
                }
                if release_at.is_none() && update.is_list() {
                    release_at = Some(now() + RELEASE_DELAY);
                }
                apply(&mut services, update);
                if services.is_dirty() {
                    // Later updates do not postpone a reconciliation that is already scheduled.
                    due = due.or(Some(published_at + BATCH_INTERVAL));
                }
            }
            Ok(()) = host.changed() => due = Some(now()),
            Ok(()) = pools.changed() => {
                apply_pools(&mut services, &mut pools);
                due = Some(now());
            }
            Ok(()) = links.changed() => {
                services.set_attachments(attachments(&links.get_and_update()));
                due = Some(now());
            }
            () = release_timer.until(release_at) => {
                release_at = None;
                memory::release();
            }
            () = timer.until(due) => {
                due = None;
                let needs_relist = services.update_pod_cache();
                if needs_relist {
                    relist.send(());
                }
                names.set(services.names.all());
                let result = services.reconcile(&host.get_and_update());
                metrics.reconciled(&reconciled.get().desired, &result.desired);
                if reconciled.set(result) {
                    published_at = now();
                }
                // A task whose inputs are always ready keeps its worker, and with it the task that it woke last.
                tokio::task::yield_now().await;
            }
        }
    }
}

/// The interface that is attached to each of this host's subnets.
fn attachments(links: &Links) -> BTreeMap<IpNetwork, Arc<str>> {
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

/// A change of `relist` restarts the watch of the endpoints.
fn watches(
    services: &ServiceCache,
    api: &Endpoints,
    queue: &mpsc::Sender<Update>,
    mut relist: publish::Receiver<()>,
) -> JoinSet<()> {
    let config = services.config();
    let mut tasks = JoinSet::new();
    let scope = |select| WatchScope { namespace: config.namespace.clone().unwrap_or_default(), select };
    let convert = if services.needs_labels() { WatchedService::with_labels } else { WatchedService::without_labels };
    tasks.spawn(watch_services(api.clone(), scope(Selector::All), convert, queue.clone()));

    // Headless Services have no load balancer, and account for most endpoints in some clusters.
    let scope = scope(Selector::Labels("!service.kubernetes.io/headless".to_owned()));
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
        let all = names.get_and_update();
        let report = |results: Vec<io::Result<Vec<IpAddr>>>| {
            // If the queue is full, the next round delivers the answers.
            let _ = queue.try_send(Update::Names(all.iter().cloned().zip(results).collect()));
        };
        tokio::select! {
            () = dns::watch(&all, report), if !all.is_empty() => {}
            more = names.changed() => if more.is_err() { return },
        }
    }
}

async fn watch_services(
    api: Endpoints,
    scope: WatchScope,
    convert: fn(Service) -> WatchedService,
    queue: mpsc::Sender<Update>,
) {
    let services = Watcher::new(api.route("services"), scope, REQUEST_TIMEOUT);
    let mut updates = services.into_converted(Some("LoadBalancer Services are not reconciled"), convert);
    while let Some(update) = updates.next().await {
        if let Ok(seen) = update
            && queue.send(Update::Services(Box::new(seen))).await.is_err()
        {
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
        let route = api.route(self.resource());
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
    let mut reason = String::new();
    loop {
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

fn apply(services: &mut ServiceCache, update: Update) {
    match update {
        Update::Services(seen) => match *seen {
            WatchUpdate::All { items, .. } => {
                services.replace_labelled(items.into_iter().map(|service| (service.object, service.labels)));
            }
            WatchUpdate::New(one) | WatchUpdate::Changed(one) => services.apply_labelled(&one.object, one.labels),
            WatchUpdate::Gone(one) => services.remove(&one.object.full_name()),
        },
        Update::Endpoints(seen) => apply_endpoints(services, seen),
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

fn apply_endpoints(services: &mut ServiceCache, seen: WatchUpdate<Option<EndpointObject>>) {
    let existing = match seen {
        WatchUpdate::All { items, .. } => {
            services.clear_pods();
            services.replace_endpoints(std::iter::empty());
            items
        }
        WatchUpdate::New(one) | WatchUpdate::Changed(one) => vec![one],
        WatchUpdate::Gone(one) => {
            if let Some(EndpointObject { service, summary, .. }) = one {
                services.apply_pods(&service, &summary.name, Pods::new);
                services.apply_endpoints(service, summary.name.into(), None);
            }
            return;
        }
    };
    for EndpointObject { service, summary, pods } in existing.into_iter().flatten() {
        services.apply_pods(&service, &summary.name, || pods.into_iter().collect());
        services.apply_slice(service, summary);
    }
}

/// Watches the pool ConfigMap. A missing ConfigMap is an empty pool.
pub(crate) async fn watch_pool(name: PoolName, api: Endpoints, pool: publish::Sender<Pool>) {
    let scope = WatchScope { namespace: name.namespace, select: Selector::Named(name.name) };
    let maps = Watcher::<ConfigMap>::new(api.route("pool"), scope, REQUEST_TIMEOUT);
    let mut updates = maps.into_updates(Some("the address pool cannot be read"));
    while let Some(update) = updates.next().await {
        // Notify even if nothing changed: reconciliation waits for the first result.
        match update {
            Ok(seen) => {
                let data = seen.only().and_then(|map| map.data).unwrap_or_default();
                let current = Pool::new(data);
                let known = pool.get().warnings();
                for warning in current.warnings().iter().filter(|warning| !known.contains(warning)) {
                    tracing::warn!(event = "service_warning", "{warning}");
                }
                pool.send(current);
            }
            Err(ListError::Denied(_)) => pool.send(Pool::clone(&pool.get())),
            Err(ListError::Transient(_)) => {}
        }
    }
}
