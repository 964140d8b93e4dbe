//! Carries out the agent's requests: reads and writes this node's member Lease, stores the plan, and revokes epochs.
//!
//! Every write is a compare-and-swap, and sets the labels by which other nodes watch the Lease.

use std::collections::BTreeMap;

use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1 as meta;
use k8s_openapi::jiff::Timestamp;

use super::super::agent::{Command, WatchScope};
use super::super::membership::{Request, RequestFailure, Response};
use super::super::report::Report;
use super::super::storage::PlanWrite;
use super::{PLAN, PlanVersion, REPORT, Records, SHARD, decode_report, resource_version, with_version};
use crate::base::vip::ObjectName;
use crate::integrations::kube::{CallError, Rejection};
use crate::ownership::election::names::label_value;
use crate::ownership::election::record::Version;
use crate::ownership::election::store::LeaseStore;

impl Records {
    /// Sends a request for this node's member Lease. `stored_lease` holds the Lease as last read or written, so that a
    /// write preserves the metadata that others have added.
    pub(crate) async fn send(
        &self,
        store: &mut dyn LeaseStore,
        stored_lease: &mut Option<Lease>,
        node: &str,
        is_coordinator: bool,
        request: Request,
    ) -> Response {
        let result = match request {
            Request::Read => self.read_member(store, stored_lease, node).await,
            Request::Write { version, report } => {
                let previous_lease = stored_lease.clone().unwrap_or_default();
                let lease = self.member_lease(previous_lease, version, &report, is_coordinator);
                self.write_member(store, stored_lease, lease).await
            }
        };
        result.unwrap_or_else(|error| Response::Failed(classify_error(error)))
    }

    async fn read_member(
        &self,
        store: &mut dyn LeaseStore,
        stored_lease: &mut Option<Lease>,
        node: &str,
    ) -> Result<Response, CallError> {
        *stored_lease = store.get(self.member(node), self.timeout).await?;
        let Some(lease) = stored_lease else { return Ok(Response::Read(None)) };
        let report = decode_report(lease).map(Box::new);
        Ok(Response::Read(Some(with_version(lease, report))))
    }

    async fn write_member(
        &self,
        store: &mut dyn LeaseStore,
        stored_lease: &mut Option<Lease>,
        lease: Lease,
    ) -> Result<Response, CallError> {
        let written_lease = self.put(store, lease).await?;
        let version = resource_version(&written_lease);
        *stored_lease = Some(written_lease);
        Ok(Response::Wrote(version))
    }

    /// Executes a command of the coordinator or a successor.
    pub(crate) async fn execute(&self, store: &mut dyn LeaseStore, command: Command) -> Result<(), RequestFailure> {
        match command {
            Command::Plan(write) => self.write_plan(store, *write).await,
            Command::Revoke { version, report } => {
                // The Lease is read for its owner reference; the write still requires the version that expired.
                let lease = store.get(self.member(&report.node), self.timeout).await.map_err(classify_error)?;
                let lease = lease.ok_or(RequestFailure::Conflict)?;
                // A revoked member leaves the narrower watches, whatever its role was.
                let is_coordinator = false;
                let lease = self.member_lease(lease, Some(version), &report, is_coordinator);
                // A member restores its own labels with each write, so a conflict leaves only the plan's to check.
                self.put_or_relabel(store, lease, self.plan()).await
            }
        }
    }

    /// Writes the shards first, because they have no effect until the head names them.
    async fn write_plan(&self, store: &mut dyn LeaseStore, write: PlanWrite) -> Result<(), RequestFailure> {
        for shard in write.shards {
            let name = self.shard(shard.slot);
            let lease = self.plan_lease(&name, SHARD, shard.text, shard.version.as_ref());
            self.put_or_relabel(store, lease, name).await?;
        }
        let lease = self.plan_lease(&self.plan(), PLAN, write.head.encode(), write.version.as_ref());
        self.put_or_relabel(store, lease, self.plan()).await
    }

    /// Writes a Lease. A conflict may mean that the watch does not show the Lease `name`, because that has lost its
    /// labels, so they are restored.
    async fn put_or_relabel(
        &self,
        store: &mut dyn LeaseStore,
        lease: Lease,
        name: ObjectName,
    ) -> Result<(), RequestFailure> {
        match self.put(store, lease).await.map_err(classify_error) {
            Err(RequestFailure::Conflict) => {
                self.relabel(store, name).await?;
                Err(RequestFailure::Conflict)
            }
            result => result.map(drop),
        }
    }

    /// Writes a Lease. A creation that is "not found" lacks its namespace, which no retry fixes.
    async fn put(&self, store: &mut dyn LeaseStore, lease: Lease) -> Result<Lease, CallError> {
        let is_new = lease.metadata.resource_version.is_none();
        store.put(lease, self.timeout).await.map_err(|error| match error {
            CallError::Answer(Rejection::NotFound(message)) if is_new => CallError::Denied(message),
            error => error,
        })
    }

    /// Restores the labels by which all nodes watch the head or a shard.
    async fn relabel(&self, store: &mut dyn LeaseStore, name: ObjectName) -> Result<(), RequestFailure> {
        let Some(mut lease) = store.get(name, self.timeout).await.map_err(classify_error)? else { return Ok(()) };
        let labels = lease.metadata.labels.get_or_insert_default();
        let previous_labels = labels.clone();
        for scope in WatchScope::WITH_PLAN {
            labels.insert(scope.label().to_owned(), label_value(&self.name_prefix));
        }
        if *labels != previous_labels {
            store.put(lease, self.timeout).await.map_err(classify_error)?;
        }
        Ok(())
    }

    /// The Lease of the head or a shard, which all nodes watch.
    pub(super) fn plan_lease(&self, name: &ObjectName, key: &str, text: String, replaced: Option<&Version>) -> Lease {
        let mut lease = Lease::default();
        if let Some(PlanVersion { version, uid }) = replaced.map(PlanVersion::decode) {
            lease.metadata.resource_version = Some(version.0);
            lease.metadata.uid = Some(uid);
        }
        self.fill_lease(lease, name, key, text, |scope| WatchScope::WITH_PLAN.contains(&scope))
    }

    /// Updates `lease`, the stored member Lease, to hold `report` and to replace `version`.
    pub(super) fn member_lease(
        &self,
        mut lease: Lease,
        version: Option<Version>,
        report: &Report,
        is_coordinator: bool,
    ) -> Lease {
        lease.metadata.resource_version = version.map(|version| version.0);
        let text = serde_json::to_string(report).unwrap_or_default();
        let name = self.member(&report.node);
        let mut lease = self.fill_lease(lease, &name, REPORT, text, |scope| scope.includes(report, is_coordinator));
        if let Some(cell) = report.cell() {
            let labels = lease.metadata.labels.get_or_insert_default();
            // The coordinator keeps the label's broadcast value, because all nodes watch it.
            labels.entry(WatchScope::Cell(cell).label().to_owned()).or_insert_with(|| self.cell_value(cell));
        }
        lease
    }

    /// Sets the name, content and labels of `lease`. `text` goes into the annotation `key`, and `is_in_scope` selects
    /// the scopes whose watches are to show the Lease.
    fn fill_lease(
        &self,
        mut lease: Lease,
        name: &ObjectName,
        key: &str,
        text: String,
        is_in_scope: impl Fn(WatchScope) -> bool,
    ) -> Lease {
        let metadata = &mut lease.metadata;
        metadata.namespace = Some(self.namespace.clone());
        let (_, name) = name.parts();
        metadata.name = Some(name.to_owned());
        metadata.managed_fields = None;
        metadata.annotations.get_or_insert_default().insert(key.to_owned(), text);

        let labels: &mut BTreeMap<String, String> = metadata.labels.get_or_insert_default();
        for scope in WatchScope::LABELED {
            if is_in_scope(scope) {
                labels.insert(scope.label().to_owned(), label_value(&self.name_prefix));
            } else {
                labels.remove(scope.label());
            }
        }

        // A holder would look like a leader in `kubectl get leases`.
        lease.spec = Some(LeaseSpec { renew_time: Some(meta::MicroTime(Timestamp::now())), ..LeaseSpec::default() });
        lease
    }
}

/// A Lease that was created, changed or deleted meanwhile is a conflict. Any other rejection is a denial.
fn classify_error(error: CallError) -> RequestFailure {
    match error {
        // `Doubled` is a conflict of a request that was sent twice, possibly with its own copy.
        CallError::Answer(
            Rejection::Conflict | Rejection::AlreadyExists | Rejection::Doubled | Rejection::NotFound(_),
        ) => RequestFailure::Conflict,
        CallError::Answer(_) | CallError::Denied(_) => RequestFailure::Denied(error.to_string()),
        // The server has failed or has not responded.
        CallError::Failed(text) => RequestFailure::Unavailable(text),
    }
}
