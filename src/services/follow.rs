//! Follows all that Services are made of, and says what they ask for on this host.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{ConfigMap, Endpoints as EndpointsObject};
use kube::api::{Api, ListParams};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::ipam::pool::Pool;
use super::metrics::Metrics;
use super::{
    Asked, Host, Node, Readiness, Service, Services, Slice, addresses_of, object, ready_of_endpoints, ready_of_slice,
};
use crate::clock::{Timer, now};
use crate::config::{PoolName, ServicesConfig};
use crate::kube::{CallError, Endpoints, Follow, QUIET, Scope, Seen, Select};
use crate::publish;
use crate::vip::ObjectName;

/// The longest a list or the beginning of a watch may take: there may be thousands.
const LIMIT: Duration = Duration::from_secs(10);
/// What changes within this time is taken up together.
const TOGETHER: Duration = Duration::from_millis(20);
/// How long Services wait for the Nodes where the API refuses to show these, as one does that has just started.
const PATIENCE: Duration = Duration::from_secs(15);
/// When it is asked again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// What was seen and is not taken up yet. When it is full the watch waits.
const WAITING: usize = 256;

/// What was seen.
enum News {
    Services(Box<Seen<Service>>),
    Slices(Seen<Slice>),
    Endpoints(Seen<EndpointsObject>),
}

/// Follows them for as long as the process runs. Where the API is gone all stays as it is.
///
/// # Errors
/// When the kernel gives no timer.
pub async fn follow(
    config: ServicesConfig,
    api: Endpoints,
    mut host: watch::Receiver<Host>,
    asked: watch::Sender<Arc<Asked>>,
) -> io::Result<()> {
    let (news_tx, mut news) = mpsc::channel(WAITING);
    // They end with this task.
    let _watches = watches(&config, &api, &news_tx);
    let (mut services, mut timer) = (Services::new(config), Timer::new()?);
    let mut metrics = Metrics::new(prometheus::default_registry()).map_err(io::Error::other)?;
    let (mut last, mut due) = (now(), None);
    loop {
        tokio::select! {
            Some(one) = news.recv() => {
                if let News::Services(seen) = &one {
                    metrics.seen(seen);
                }
                take(&mut services, one);
                // Who comes first is not kept waiting by those who may follow.
                due = due.or(Some(last + TOGETHER));
            }
            Ok(()) = host.changed() => due = Some(now()),
            () = timer.until(due) => {
                (last, due) = (now(), None);
                let host = host.borrow_and_update().clone();
                let all = services.asked(&host);
                metrics.taken_up(&asked.borrow(), &all);
                publish::set(&asked, Arc::new(all));
            }
        }
    }
}

fn watches(config: &ServicesConfig, api: &Endpoints, news: &mpsc::Sender<News>) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    let scope = |select| Scope { namespace: config.namespace.clone().unwrap_or_default(), select };
    let services = Follow::new(api.route("services"), scope(Select::All), LIMIT);
    tasks.spawn(forward(services, |seen| News::Services(Box::new(seen)), news.clone()));
    // What belongs to no address of a Service is most of them in some clusters.
    let with_address = || scope(Select::Labels("!service.kubernetes.io/headless".to_owned()));
    if config.reads_endpoints {
        let endpoints = Follow::new(api.route("endpoints"), with_address(), LIMIT);
        tasks.spawn(forward(endpoints, News::Endpoints, news.clone()));
    } else {
        let slices = Follow::new(api.route("endpoint slices"), with_address(), LIMIT);
        tasks.spawn(forward(slices, News::Slices, news.clone()));
    }
    tasks
}

async fn forward<K>(mut follow: Follow<K>, news: fn(Seen<K>) -> News, to: mpsc::Sender<News>)
where
    K: kube::Resource + Clone + std::fmt::Debug + serde::de::DeserializeOwned + Send + 'static,
    K::DynamicType: Default,
{
    while to.send(news(follow.next(QUIET).await)).await.is_ok() {}
}

fn take(services: &mut Services, news: News) {
    match news {
        News::Services(seen) => match *seen {
            Seen::All { items, .. } => services.replace(items.into_iter().map(object)),
            Seen::New(one) | Seen::Changed(one) => services.see(&object(one)),
            Seen::Gone(one) => services.forget(&object(one).full_name()),
        },
        News::Slices(seen) => take_endpoints(services, seen, ready_of_slice),
        News::Endpoints(seen) => take_endpoints(services, seen, ready_of_endpoints),
    }
}

fn take_endpoints<K>(services: &mut Services, seen: Seen<K>, read: fn(&K) -> Option<(ObjectName, String, Readiness)>) {
    match seen {
        Seen::All { items, .. } => services.replace_endpoints(items.iter().filter_map(read)),
        Seen::New(one) | Seen::Changed(one) => {
            if let Some((service, name, readiness)) = read(&one) {
                services.see_endpoints(service, name, Some(readiness));
            }
        }
        Seen::Gone(one) => {
            if let Some((service, name, _)) = read(&one) {
                services.see_endpoints(service, name, None);
            }
        }
    }
}

/// Follows the ConfigMap with the addresses that can be given; nothing where there is none.
pub async fn follow_pool(name: PoolName, api: Endpoints, pool: watch::Sender<Pool>) {
    let scope = Scope { namespace: name.namespace, select: Select::Named(name.name) };
    let mut follow = Follow::<ConfigMap>::new(api.route("pool"), scope, LIMIT);
    loop {
        let data = follow.next(QUIET).await.only().and_then(|map| map.data).unwrap_or_default();
        publish::set(&pool, Pool::new(data));
    }
}

/// Follows the addresses of all nodes, by name. Where this account may not see them there are none, as far as is known here.
pub async fn follow_nodes(api: Endpoints, addresses: watch::Sender<Option<BTreeMap<String, Vec<IpAddr>>>>) {
    let (mut route, end) = (api.route("addresses of nodes"), now() + PATIENCE);
    let one = |client| async move { Api::<Node>::all(client).list(&ListParams::default().limit(1)).await };
    while let Err(error) = route.call(LIMIT, one).await {
        if !matches!(error, CallError::Failed(_)) && now() >= end {
            publish::set(&addresses, Some(BTreeMap::new()));
            break;
        }
        sleep(RETRY_INTERVAL).await;
    }
    let (mut follow, mut known) = (Follow::<Node>::of_cluster(route, Select::All, LIMIT), BTreeMap::new());
    loop {
        match follow.next(QUIET).await {
            Seen::All { items, .. } => known = items.into_iter().map(addresses_of).collect(),
            Seen::New(node) | Seen::Changed(node) => known.extend([addresses_of(node)]),
            Seen::Gone(node) => drop(known.remove(&addresses_of(node).0)),
        }
        publish::set(&addresses, Some(known.clone()));
    }
}
