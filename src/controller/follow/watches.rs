//! Watches Services and their endpoints, and resolves their DNS names. All updates go into one queue.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::base::publish;
use crate::controller::names::Lookup;
use crate::controller::objects::WatchedService;
use crate::controller::objects::endpoints::EndpointObject;
use crate::controller::{Service, ServiceCache};
use crate::integrations::kube::follow::{Fallback, ListError, Source, Updates};
use crate::integrations::kube::{Endpoints, Selector, WatchScope, WatchUpdate, Watcher};
use crate::protocols::dns;

/// Time after which an unresponsive API server is given up.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Leaves out the endpoints of headless Services, which have no load balancer and are the majority in some clusters.
const NOT_HEADLESS: &str = "!service.kubernetes.io/headless";

/// An update from one of the watches.
pub(super) enum Update {
    Services(Box<WatchUpdate<WatchedService>>),
    /// `None` stands for an object that belongs to no Service.
    Endpoints(WatchUpdate<Option<EndpointObject>>),
    /// The account can list neither EndpointSlices nor Endpoints.
    EndpointsDenied,
    /// A round of DNS lookups.
    Names(Vec<(String, Lookup)>),
}

impl Update {
    pub(super) fn is_list(&self) -> bool {
        match self {
            Self::Services(update) => matches!(**update, WatchUpdate::All { .. }),
            Self::Endpoints(update) => matches!(update, WatchUpdate::All { .. }),
            Self::EndpointsDenied | Self::Names(_) => false,
        }
    }
}

/// Starts the watches of Services and endpoints. A change of `relist` restarts the latter.
pub(super) fn start_watches(
    services: &ServiceCache,
    api: &Endpoints,
    queue: &mpsc::Sender<Update>,
    mut relist: publish::Receiver<()>,
) -> JoinSet<()> {
    let config = services.config();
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
pub(super) async fn watch_names(mut names: publish::Receiver<Vec<String>>, queue: mpsc::Sender<Update>) {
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
    let services = Watcher::new(api.route("services"), scope, REQUEST_TIMEOUT);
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
