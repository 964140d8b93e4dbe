//! Stores Leases in etcd, as JSON under `/vipcast/leases/NAMESPACE/NAME`.
//!
//! A Lease's `resourceVersion` is the key's modification revision, and its `uid` is the creation revision.
//!
//! kube-vip holds its etcd election under other keys. Writes of the control-plane Lease therefore go through the
//! [`Interlock`], which keeps both programs from leading at once.

pub(crate) mod client;
mod endpoint;
pub(crate) mod proto;

use std::time::Duration;

use futures::future::join_all;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryFutureExt as _};
use k8s_openapi::api::coordination::v1::Lease;

use super::failover::{Events, Failover};
use super::{Call, LeaseStore, OpenError, conflict, is_selected, name_of, to_json};
use crate::kube_vip::Interlock;
pub use client::EtcdError;
use client::{Client, call_error};
use endpoint::Endpoint;
use proto::{
    Compare, DELETE, Event, KeyValue, RangeRequest, RequestOp, TxnRequest, TxnResponse, WatchCreateRequest,
    WatchResponse,
};
use vipcast_base::call::{CallError, Rejection};
use vipcast_base::vip::ObjectName;
use vipcast_integrations::kube::{Selector, Vips, WatchScope, WatchUpdate};
use vipcast_runtime::publish;
use vipcast_settings::{EtcdConfig, LeaseConfig};

/// The directory of all Leases.
const ROOT: &str = "/vipcast/leases";

/// A [`LeaseStore`] on an etcd cluster.
#[derive(Debug)]
pub struct EtcdStore {
    /// Chooses the etcd member for each request.
    failover: Failover<Endpoint>,
    /// Keeps the control-plane lease and kube-vip's etcd election from having two leaders.
    interlock: Option<Interlock>,
}

/// What a preflight check found at one endpoint.
pub struct Probe {
    /// The control-plane lease.
    pub lease: Option<Lease>,
    /// The node that leads kube-vip's election for that lease.
    pub kube_vip_leader: Option<String>,
}

impl EtcdStore {
    /// `control_plane` is the only lease for which kube-vip can run an etcd election.
    pub fn new(config: &EtcdConfig, control_plane: Option<&LeaseConfig>, vips: &Vips) -> Result<Self, OpenError> {
        let endpoints = Endpoint::from_config(config, vips)?;
        Ok(Self { failover: Failover::new(endpoints), interlock: control_plane.map(Interlock::new) })
    }

    /// The key prefixes that the etcd user must be able to read and write.
    pub fn prefixes(&self) -> Vec<String> {
        let kube_vip_directories = self.interlock.iter().flat_map(Interlock::directories);
        [ROOT.to_owned()].into_iter().chain(kube_vip_directories).map(|directory| directory + "/").collect()
    }

    /// Checks quorum and permissions at every endpoint without modifying a key. Returns each URL with its result.
    pub async fn probe(&self, timeout: Duration) -> Vec<(String, Result<Probe, EtcdError>)> {
        let probes = self.failover.endpoints().iter().map(async |endpoint: &Endpoint| {
            let result = endpoint.clone().run(timeout, |client| self.probe_with(client)).await;
            (endpoint.to_string(), result)
        });
        join_all(probes).await
    }

    async fn probe_with(&self, client: Client) -> Result<Probe, EtcdError> {
        // etcd authorizes both branches of a transaction. Without comparisons it never executes the failure branch.
        let failure = self.prefixes().iter().map(|prefix| RequestOp::put(prefix, "", None)).collect();
        client.txn(TxnRequest { failure, ..TxnRequest::default() }).await?;

        // Without a control-plane lease there is nothing to read.
        let Some(interlock) = &self.interlock else { return Ok(Probe { lease: None, kube_vip_leader: None }) };
        let kube_vip_leader = interlock.leader(&client).await?;
        let lease = read(client, key_of(&interlock.name)).await?;
        Ok(Probe { lease, kube_vip_leader })
    }
}

impl LeaseStore for EtcdStore {
    fn session(&self, purpose: &'static str) -> Box<dyn LeaseStore> {
        Box::new(Self { failover: self.failover.session(purpose), interlock: self.interlock.clone() })
    }

    fn get(&mut self, name: ObjectName, timeout: Duration) -> Call<'_, Option<Lease>> {
        Box::pin(self.failover.call(timeout, move |endpoint| {
            let key = key_of(&name);
            endpoint.run(timeout, |client| read(client, key)).map_err(CallError::from)
        }))
    }

    fn put(&mut self, lease: Lease, timeout: Duration) -> Call<'_, Lease> {
        let interlock = self.interlock.clone().filter(|interlock| interlock.name == name_of(&lease));
        Box::pin(self.failover.call(timeout, move |endpoint| {
            let lease = lease.clone();
            let interlock = interlock.clone();
            endpoint.run(timeout, |client| write(client, lease, interlock)).map_err(CallError::from)
        }))
    }

    fn watch(
        self: Box<Self>,
        scope: WatchScope,
        timeout: Duration,
        idle: publish::Receiver<Duration>,
    ) -> BoxStream<'static, WatchUpdate<Lease>> {
        self.failover.watch(timeout, idle, move |endpoint| {
            let scope = scope.clone();
            // Watches must not use up the server's stream limit on the connection that carries renewals.
            endpoint.dedicated().run(timeout, |client| list_and_watch(client, scope)).map_err(CallError::from)
        })
    }
}

fn key_of(name: &ObjectName) -> String {
    format!("{ROOT}/{name}")
}

async fn read(client: Client, key: String) -> Result<Option<Lease>, EtcdError> {
    let response = client.range(RangeRequest::single(&key)).await?;
    let lease = response.kvs.first().map(decode).transpose();
    lease.map_err(|error| {
        CallError::unavailable(format!("etcd key {key} is not a valid Lease ({error}); delete the key")).into()
    })
}

/// Stores `lease`. `interlock` is set if it is the control-plane Lease.
async fn write(client: Client, lease: Lease, interlock: Option<Interlock>) -> Result<Lease, EtcdError> {
    if let Some(interlock) = interlock {
        return interlock.write(&client, lease).await;
    }
    let response = client.txn(compare_and_swap(&lease)?).await?;
    Ok(stored_lease(&response, lease)?)
}

/// The transaction that stores `lease` if its key is still at the lease's `resourceVersion`.
pub(crate) fn compare_and_swap(lease: &Lease) -> Result<TxnRequest, CallError> {
    let key = key_of(&name_of(lease));
    let revision: i64 = match &lease.metadata.resource_version {
        // A version that is not a revision cannot match the key's.
        Some(version) => version.parse().map_err(|_| conflict(lease))?,
        // A missing key has revision 0.
        None => 0,
    };
    Ok(TxnRequest {
        compare: vec![Compare::modified_at(&key, revision)],
        success: vec![RequestOp::put(&key, &to_json(lease)?.to_string(), None)],
        failure: Vec::new(),
    })
}

/// Returns `lease` with its new version if its [`compare_and_swap`] has succeeded.
pub(crate) fn stored_lease(response: &TxnResponse, mut lease: Lease) -> Result<Lease, CallError> {
    if !response.succeeded {
        return Err(conflict(&lease));
    }
    let revision = response.header.revision.to_string();
    // The write has created the key, so this is also its creation revision.
    if lease.metadata.resource_version.is_none() {
        lease.metadata.uid = Some(revision.clone());
    }
    lease.metadata.resource_version = Some(revision);
    Ok(lease)
}

/// Lists the Leases, and watches them from the next revision, so that no change is missed.
async fn list_and_watch(client: Client, WatchScope { namespace, select }: WatchScope) -> Result<Events, EtcdError> {
    let range = match &select {
        Selector::Named(name) => RangeRequest::single(&key_of(&ObjectName::new(&namespace, name))),
        Selector::Labels(_) | Selector::All => RangeRequest::under(&format!("{ROOT}/{namespace}")),
    };
    let listing = client.range(range.clone()).await?;
    // A key that is not a valid Lease is skipped here. Reading it reports the error.
    let leases = listing.kvs.iter().filter_map(|stored| decode(stored).ok());
    let items = leases.filter(|lease| is_selected(&select, lease)).collect();
    let list = WatchUpdate::Listed { version: listing.header.revision.to_string(), items };

    let RangeRequest { key, range_end } = range;
    let start_revision = listing.header.revision.saturating_add(1);
    // `prev_kv` adds the previous value to each event, which `watch_update` needs for deletions.
    let responses = client.watch(WatchCreateRequest { key, range_end, start_revision, prev_kv: true }).await?;
    let changes = responses.map(move |response| match response {
        Ok(response) => watch_updates(response, &select),
        Err(status) => vec![Err(call_error(status).into())],
    });
    let updates = changes.flat_map(stream::iter);
    Ok(stream::iter([Ok(list)]).chain(updates).boxed())
}

/// The selected changes in `response`, or the reason why etcd has ended the watch.
fn watch_updates(response: WatchResponse, select: &Selector) -> Vec<Result<WatchUpdate<Lease>, CallError>> {
    // The start revision has been compacted, so the caller must list again.
    if response.compact_revision > 0 {
        return vec![Err(CallError::Rejected(Rejection::Expired))];
    }
    if response.canceled {
        return vec![Err(CallError::unavailable(response.cancel_reason))];
    }
    response.events.iter().filter_map(|event| watch_update(event, select)).map(Ok).collect()
}

/// Converts one event. `None` if its value is not a valid Lease, or is not selected.
fn watch_update(event: &Event, select: &Selector) -> Option<WatchUpdate<Lease>> {
    let is_deleted = event.r#type == DELETE;
    // A deletion has no value, so the selector is matched against the previous one.
    let stored = if is_deleted { event.prev_kv.as_ref()? } else { &event.kv };
    let mut lease = decode(stored).ok().filter(|lease| is_selected(select, lease))?;
    lease.metadata.resource_version = Some(event.kv.mod_revision.to_string());
    Some(if is_deleted { WatchUpdate::Deleted(lease) } else { WatchUpdate::Modified(lease) })
}

/// Parses a stored Lease, and derives its UID and version from the key's revisions.
fn decode(stored: &KeyValue) -> serde_json::Result<Lease> {
    let mut lease: Lease = serde_json::from_slice(&stored.value)?;
    lease.metadata.uid = Some(stored.create_revision.to_string());
    lease.metadata.resource_version = Some(stored.mod_revision.to_string());
    Ok(lease)
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod stored_tests;
