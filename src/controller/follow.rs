//! Watches Services, their endpoints and the address pool, and publishes the desired state for this node.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _};
use ipnetwork::IpNetwork;
use k8s_openapi::api::core::v1::ConfigMap;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::egress::Pods;
use super::ipam::pool::Pool;
use super::metrics::Metrics;
use super::names::Lookup;
use super::needs::PodCache;
use super::pacer::Pacer;
use super::reconciled::Reconciled;
use super::{HostState, Readiness, Service, ServiceCache, Slice, object, objects, ready_of_endpoints, ready_of_slice};
use crate::base::clock::{Timer, now};
use crate::base::memory;
use crate::base::publish;
use crate::base::vip::ObjectName;
use crate::host::net::{Link, Links};
use crate::integrations::kube::follow::{Fallback, ListError, Source, Updates};

use crate::integrations::kube::{Endpoints, Selector, WatchScope, WatchUpdate, Watcher};
use crate::protocols::dns;
use crate::settings::{PoolName, ServicesConfig};

/// Time after which an unresponsive API server is given up.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum interval between two reconciliations.
const BATCH_INTERVAL: Duration = Duration::from_millis(20);
/// The time from a list until its memory is released. By then other tasks have processed the result.
const RELEASE_DELAY: Duration = Duration::from_secs(3);
/// Capacity of the update queue. The watches block when it is full.
const QUEUE_DEPTH: usize = 256;

/// An update from one of the watches.
enum Update {
    Services(Box<WatchUpdate<Service>>),
    Slices(WatchUpdate<Slice>),
    Endpoints(WatchUpdate<objects::Endpoints>),
    /// The account can list neither EndpointSlices nor Endpoints.
    EndpointsDenied,
    /// A round of DNS lookups.
    Names(Vec<(String, Lookup)>),
}

impl Update {
    fn is_list(&self) -> bool {
        match self {
            Self::Services(seen) => matches!(**seen, WatchUpdate::All { .. }),
            Self::Slices(seen) => matches!(seen, WatchUpdate::All { .. }),
            Self::Endpoints(seen) => matches!(seen, WatchUpdate::All { .. }),
            Self::EndpointsDenied | Self::Names(_) => false,
        }
    }
}

/// Reconciles Services until the process exits. The last known state is kept during an API outage.
pub(crate) async fn run_reconciler(
    mut services: ServiceCache,
    api: Endpoints,
    mut host: watch::Receiver<HostState>,
    mut links: watch::Receiver<Links>,
    pool: Option<watch::Receiver<Pool>>,
    reconciled: watch::Sender<Arc<Reconciled>>,
) -> io::Result<()> {
    let (queue_tx, mut queue) = mpsc::channel(QUEUE_DEPTH);
    let relist = watch::Sender::new(());
    let names = watch::Sender::new(Vec::new());
    // Dropping the set stops the watches.
    let mut watches = watches(services.config(), &api, &queue_tx, relist.subscribe());
    watches.spawn(watch_names(names.subscribe(), queue_tx.clone()));

    let mut timer = Timer::new()?;
    let mut release_timer = Timer::new()?;
    let mut metrics = Metrics::new(prometheus::default_registry()).map_err(io::Error::other)?;
    let mut last = now();
    let mut pacer = Pacer::new();
    let mut due = None;
    let mut release_at = None;
    services.admission.awaits_pool = pool.is_some();
    let mut pool = pool.unwrap_or_else(|| watch::channel(Pool::default()).1);
    attach(&mut services, &links.borrow_and_update());

    loop {
        tokio::select! {
            Some(one) = queue.recv() => {
                if let Update::Services(seen) = &one {
                    metrics.count_event(seen);
                }
                if release_at.is_none() && one.is_list() {
                    release_at = Some(now() + RELEASE_DELAY);
                }
                if apply(&mut services, one) {
                    // Later updates do not postpone a reconciliation that is already scheduled.
                    due = due.or(Some(last + BATCH_INTERVAL));
                }
            }
            Ok(()) = host.changed() => due = Some(now()),
            Ok(()) = pool.changed() => {
                services.admission.pool = pool.borrow_and_update().clone();
                services.admission.awaits_pool = false;
                due = Some(now());
            }
            Ok(()) = links.changed() => {
                if attach(&mut services, &links.borrow_and_update()) {
                    due = Some(now());
                }
            }
            () = release_timer.until(release_at) => {
                release_at = None;
                memory::release();
            }
            () = timer.until(due.map(|due| pacer.end().max(due))) => {
                last = now();
                due = None;
                if services.update_pod_cache() {
                    relist.send_replace(());
                }
                publish::set(&names, services.names.all());
                let host = host.borrow_and_update().clone();
                publish_result(services.reconcile(&host), &mut metrics, &reconciled);
                pacer.record(last, now());
                // A task whose inputs are always ready keeps its worker, and with it the task that it woke last.
                tokio::task::yield_now().await;
            }
        }
    }
}

fn publish_result(result: Reconciled, metrics: &mut Metrics, reconciled: &watch::Sender<Arc<Reconciled>>) {
    let before = reconciled.borrow().desired.clone();
    metrics.reconciled(&before, &result.desired);
    publish::set(reconciled, Arc::new(result));
}

/// Records the subnets that this host is attached to, and returns whether they changed. Host addresses and prefixes on
/// the loopback interface are not subnets.
fn attach(services: &mut ServiceCache, links: &Links) -> bool {
    let of = |link: &Link| {
        let name: Arc<str> = link.name.as_str().into();
        link.addresses().into_iter().map(move |address| (address, name.clone()))
    };
    let addresses = links.values().filter(|link| link.name != "lo").flat_map(of);
    let attachments: BTreeMap<_, _> =
        addresses.filter(|(address, _)| *address != IpNetwork::from(address.ip())).collect();

    if attachments == services.attachments {
        return false;
    }
    services.admission.subnets = attachments.keys().copied().collect();
    services.attachments = attachments;
    true
}

/// A change of `relist` restarts the watch of the endpoints.
fn watches(
    config: &ServicesConfig,
    api: &Endpoints,
    queue: &mpsc::Sender<Update>,
    mut relist: watch::Receiver<()>,
) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    let scope = |select| WatchScope { namespace: config.namespace.clone().unwrap_or_default(), select };
    tasks.spawn(watch_services(api.clone(), scope(Selector::All), queue.clone()));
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
async fn watch_names(mut names: watch::Receiver<Vec<String>>, queue: mpsc::Sender<Update>) {
    loop {
        let all = names.borrow_and_update().clone();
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

async fn watch_services(api: Endpoints, scope: WatchScope, queue: mpsc::Sender<Update>) {
    let services = Watcher::new(api.route("services"), scope, REQUEST_TIMEOUT);
    let mut updates = services.into_updates(Some("LoadBalancer Services are not reconciled"));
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
        match self {
            Self::Slices => {
                Watcher::new(route, scope, REQUEST_TIMEOUT).into_updates(None).map_ok(Update::Slices).boxed()
            }
            Self::Endpoints => {
                Watcher::new(route, scope, REQUEST_TIMEOUT).into_updates(None).map_ok(Update::Endpoints).boxed()
            }
        }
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
            match source {
                Some(Source::Preferred) => tracing::info!(kind, event = "endpoints_restored", "now watching {kind}"),
                Some(Source::Alternative) => {
                    tracing::info!(
                        kind,
                        reason,
                        event = "endpoints_fallback",
                        "cannot list {kind}; watching {other} instead"
                    );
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
        if queue.send(update).await.is_err() {
            return;
        }
    }
}

/// Applies an update, and returns whether it can change the result of reconciliation.
fn apply(services: &mut ServiceCache, update: Update) -> bool {
    match update {
        Update::Services(seen) => match *seen {
            WatchUpdate::All { items, .. } => services.replace(items.into_iter().map(object)),
            WatchUpdate::New(one) | WatchUpdate::Changed(one) => services.apply(&object(one)),
            WatchUpdate::Gone(one) => services.remove(&object(one).full_name()),
        },
        Update::Slices(seen) => return apply_endpoints(services, seen, ready_of_slice, objects::pods_of_slice),
        Update::Endpoints(seen) => {
            return apply_endpoints(services, seen, ready_of_endpoints, objects::pods_of_endpoints);
        }
        Update::EndpointsDenied => services.mark_endpoints_denied(),
        Update::Names(lookups) => {
            let outdated = services.names.update(now(), lookups);
            for object in &outdated {
                services.apply(object);
            }
            return !outdated.is_empty();
        }
    }
    true
}

/// Most endpoint changes affect no address, so their cost does not depend on the number of Services.
fn apply_endpoints<K>(
    services: &mut ServiceCache,
    seen: WatchUpdate<K>,
    read: fn(&K) -> Option<(ObjectName, String, Readiness)>,
    pods: fn(&K) -> Pods,
) -> bool {
    let exists = !matches!(seen, WatchUpdate::Gone(_));
    let one = match seen {
        WatchUpdate::All { items, .. } => {
            let mut cache = std::mem::replace(&mut services.pods, PodCache::new());
            cache.clear();
            let note = |item| read(item).inspect(|(service, name, _)| cache.apply(service, name, || pods(item)));
            services.replace_endpoints(items.iter().filter_map(note));
            services.pods = cache;
            return true;
        }
        WatchUpdate::New(one) | WatchUpdate::Changed(one) | WatchUpdate::Gone(one) => one,
    };

    let Some((service, name, readiness)) = read(&one) else { return false };
    let before = services.endpoint_summary(&service);
    services.pods.apply(&service, &name, || if exists { pods(&one) } else { Pods::new() });
    services.apply_endpoints(service.clone(), name, exists.then_some(readiness));
    before != services.endpoint_summary(&service)
}

/// Watches the pool ConfigMap. A missing ConfigMap is an empty pool.
pub async fn watch_pool(name: PoolName, api: Endpoints, pool: watch::Sender<Pool>) {
    let scope = WatchScope { namespace: name.namespace, select: Selector::Named(name.name) };
    let maps = Watcher::<ConfigMap>::new(api.route("pool"), scope, REQUEST_TIMEOUT);
    let mut updates = maps.into_updates(Some("the address pool cannot be read"));
    while let Some(update) = updates.next().await {
        // Notify even if nothing changed: reconciliation waits for the first result.
        match update {
            Ok(seen) => drop(pool.send_replace(Pool::new(seen.only().and_then(|map| map.data).unwrap_or_default()))),
            Err(ListError::Denied(_)) => pool.send_modify(|_| {}),
            Err(ListError::Transient(_)) => {}
        }
    }
}
