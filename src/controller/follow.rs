//! The reconciler task: applies the updates of the watches to the [`ServiceCache`], and publishes the desired state for
//! this node.
//!
//! Updates of Services and endpoints come in bursts, so they are reconciled in batches. Other inputs apply at once.

mod watches;

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnetwork::IpNetwork;
use tokio::sync::mpsc;

use self::watches::{Update, start_watches, watch_names};
use super::egress::Pods;
use super::ipam::pool::Pool;
use super::ipam::source::PoolSource;
use super::metrics::Metrics;
use super::objects::endpoints::EndpointObject;
use super::reconcile::LanInterface;
use super::reconciled::Reconciled;
use super::{HostState, ServiceCache};
use crate::base::clock::{Timer, now};
use crate::base::{memory, publish};
use crate::host::net::Links;
use crate::integrations::kube::{Endpoints, WatchUpdate};

/// Minimum interval between two results of watch updates, so that a series shares BGP updates and writes of the plan.
const BATCH_INTERVAL: Duration = Duration::from_millis(20);
/// The time from a list until its memory is released. By then other tasks have processed the result.
const RELEASE_DELAY: Duration = Duration::from_secs(3);
/// Capacity of the update queue. The watches block when it is full.
const QUEUE_DEPTH: usize = 256;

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
    // Requests to the watches: to list the endpoints again, and which DNS names to resolve.
    let relist = publish::Sender::new(());
    let names = publish::Sender::new(Vec::new());
    // Dropping the set stops the watches.
    let mut watches = start_watches(&services, &api, &queue_tx, relist.subscribe());
    watches.spawn(watch_names(names.subscribe(), queue_tx.clone()));

    let mut timer = Timer::new()?;
    let mut release_timer = Timer::new()?;
    let mut metrics = Metrics::new(prometheus::default_registry()).map_err(io::Error::other)?;
    let mut published_at = now();
    let mut reconcile_at = Some(now());
    let mut release_at = None;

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
                if release_at.is_none() && update.is_list() {
                    release_at = Some(now() + RELEASE_DELAY);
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
            () = release_timer.until(release_at) => {
                release_at = None;
                memory::release();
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

pub(super) fn set_links(services: &mut ServiceCache, links: &Links) {
    services.set_attachments(subnet_interfaces(links));
    services.set_lan_interfaces(links.values().filter(|link| link.is_on_a_lan()).map(|link| LanInterface {
        name: link.name.as_str().into(),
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
            WatchUpdate::All { items, .. } => {
                services.replace_labelled(items.into_iter().map(|service| (service.object, service.labels)));
            }
            WatchUpdate::New(item) | WatchUpdate::Changed(item) => services.apply_labelled(&item.object, item.labels),
            WatchUpdate::Gone(item) => services.remove(&item.object.full_name()),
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
        WatchUpdate::All { items, .. } => {
            services.clear_pods();
            // This marks the endpoints as listed. The items are added below, together with their pods.
            services.replace_endpoints(std::iter::empty());
            items
        }
        WatchUpdate::New(item) | WatchUpdate::Changed(item) => vec![item],
        WatchUpdate::Gone(item) => {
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
