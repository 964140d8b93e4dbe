//! Shares the addresses that each node carries, in one Lease per node.
//!
//! The record outlasts a restart of its node and of the owner. A member Lease would not do, because not every node
//! watches it.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt as _;
use k8s_openapi::api::coordination::v1::Lease;
use kube::ResourceExt as _;
use serde::{Deserialize, Serialize};

use super::ledger::Carried;
use crate::inputs::reservations::write_record;
use crate::writer::service_api::REQUEST_TIMEOUT;
use vipcast_base::call::CallError;
use vipcast_base::vip::ObjectName;
use vipcast_integrations::kube::follow::ListError;
use vipcast_integrations::kube::{Endpoints, Selector, WatchScope, WatchUpdate, Watcher};
use vipcast_ownership::election::store::LeaseStore;
use vipcast_runtime::clock::{now, sleep_until};
use vipcast_runtime::publish;

/// The label of these Leases, and the annotation with their [`Record`].
const CONNECTIONS: &str = "vipcast.io/connections";
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum time between writes that only shorten a record, because every node receives each of them.
const SHORTENING_INTERVAL: Duration = Duration::from_secs(20);

/// Other releases read it, so the fields cannot be renamed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    pub(super) node: String,
    pub(super) addresses: Carried,
}

/// The record that this node wants to have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Desired {
    pub(super) record: Record,
    /// Whether the write must not wait, even if it only removes addresses.
    pub(super) is_urgent: bool,
}

impl Desired {
    /// Whether the write can wait. It cannot if it adds an address, or lets the tunnel be removed.
    pub(super) fn can_wait(&self, stored: &Carried) -> bool {
        let addresses = &self.record.addresses;
        let is_subset = addresses.iter().all(|(address, period)| stored.get(address) == Some(period));
        !self.is_urgent && is_subset && stored.is_empty() == addresses.is_empty()
    }
}

/// The records by the name of their Lease. `None` until the API has answered.
pub(super) type Records = Option<BTreeMap<String, Record>>;

pub(super) async fn watch(api: Endpoints, namespace: String, output: publish::Sender<Records>) {
    let scope = WatchScope { namespace, select: Selector::Labels(CONNECTIONS.to_owned()) };
    // Placement reports a missing permission for Leases.
    let mut updates =
        Watcher::new(api.background_route("open connections"), scope, REQUEST_TIMEOUT).into_converted(None, parse);
    let mut records = BTreeMap::new();
    while let Some(update) = updates.next().await {
        match update {
            Ok(WatchUpdate::Listed { items, .. }) => records = items.into_iter().collect(),
            Ok(WatchUpdate::Added(record) | WatchUpdate::Modified(record)) => records.extend([record]),
            Ok(WatchUpdate::Deleted((name, _))) => drop(records.remove(&name)),
            Err(ListError::Transient(CallError::Unavailable(_))) => continue,
            Err(_) => {}
        }
        output.set(Some(records.clone()));
    }
}

/// A damaged Lease names no address.
fn parse(lease: Lease) -> (String, Record) {
    let record = lease.annotations().get(CONNECTIONS).and_then(|text| serde_json::from_str(text).ok());
    (lease.name_any(), record.unwrap_or_default())
}

/// What the Lease `name` holds.
pub(super) fn stored(records: &Records, name: &ObjectName) -> Carried {
    let (_, name) = name.parts();
    records.as_ref().and_then(|all| all.get(name)).map(|record| record.addresses.clone()).unwrap_or_default()
}

/// Writes the `desired` record whenever the watch shows another one.
pub(super) async fn publish(
    mut store: Box<dyn LeaseStore>,
    name: ObjectName,
    mut desired: publish::Receiver<Option<Desired>>,
    mut records: publish::Receiver<Records>,
) {
    let mut written_at = now();
    loop {
        let current = stored(&records.get_and_update(), &name);
        let outdated = Option::clone(&desired.get_and_update()).filter(|wanted| wanted.record.addresses != current);
        if let Some(wanted) = &outdated
            && (!wanted.can_wait(&current) || now() >= written_at + SHORTENING_INTERVAL)
        {
            written_at = now();
            if let Err(error) = write_record(store.as_mut(), &name, CONNECTIONS, serde_json::json!(wanted.record)).await
            {
                // The route logs the failures of API servers.
                tracing::debug!(event = "connections_record_failed", "failed to write Lease {name}: {error}");
            }
        }
        tokio::select! {
            Ok(()) = desired.changed() => {}
            Ok(()) = records.changed(), if outdated.is_none() => {}
            () = sleep_until(now() + RETRY_INTERVAL), if outdated.is_some() => {}
            else => return,
        }
    }
}

#[cfg(test)]
mod stored_tests;

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use vipcast_host::namespace::expect;
    use vipcast_integrations::kube::mock::{Etcd, ServerMode};
    use vipcast_ownership::election::store::kubernetes::KubernetesStore;

    /// The last byte of each address, and the end of its period.
    fn desired(periods: &[(u8, u64)], is_urgent: bool) -> Desired {
        let period = |until| serde_json::from_value(json!({"since": 0, "until": until})).unwrap();
        let addresses = periods.iter().map(|&(last, until)| ([10, 0, 0, last].into(), period(until))).collect();
        Desired { record: Record { node: "n1".to_owned(), addresses }, is_urgent }
    }

    #[test]
    fn only_a_write_that_removes_some_of_the_addresses_can_wait() {
        let stored = desired(&[(1, 10), (2, 10)], false).record.addresses;
        for (wanted, can_wait) in [
            (desired(&[(1, 10)], false), true),
            (desired(&[(1, 10)], true), false),
            (desired(&[(1, 20)], false), false),
            (desired(&[(1, 10), (3, 10)], false), false),
            (desired(&[], false), false),
        ] {
            assert_eq!(wanted.can_wait(&stored), can_wait, "{wanted:?}");
        }
    }

    #[tokio::test]
    async fn a_record_reaches_the_watches_and_is_written_again_after_its_deletion() {
        let etcd = Etcd::empty();
        let api = Endpoints::fixed(vec![etcd.serve(publish::constant(ServerMode::Serves)).await]);
        let name = ObjectName::new("kube-system", "record.n1");
        let (output, mut records) = publish::channel(None);
        tokio::spawn(watch(api.clone(), "kube-system".to_owned(), output));
        let wanted = desired(&[(1, 10)], false);
        let addresses = wanted.record.addresses.clone();
        let store = KubernetesStore::background_session(api, "test");
        tokio::spawn(publish(store, name.clone(), publish::constant(Some(wanted)), records.clone()));
        expect("the record", records.wait_for(|records| stored(records, &name) == addresses)).await.unwrap();

        etcd.delete_named("record.n1");
        expect("the second write", etcd.until("record.n1", |_| true)).await;
    }
}
