//! Adds owner references to Leases, so that the garbage collector deletes them with their Node or Service.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::stream::BoxStream;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;

use super::{Call, LeaseStore, name_of};
use vipcast_base::call::CallError;
use vipcast_base::keyed::Map;
use vipcast_base::vip::ObjectName;
use vipcast_integrations::kube::{Endpoints, WatchScope, WatchUpdate};
use vipcast_runtime::publish;

/// The owner of each Lease that has one.
pub type Owners = Map<ObjectName, OwnerReference>;

/// A store that sets the owner of the Leases written through it.
#[derive(Debug)]
pub struct OwnedStore {
    inner: Box<dyn LeaseStore>,
    owners: publish::Receiver<Owners>,
    /// Whether the API forbids changing the owner of an existing Lease, as OwnerReferencesPermissionEnforcement does.
    is_forbidden: Arc<AtomicBool>,
}

impl OwnedStore {
    pub fn new(inner: Box<dyn LeaseStore>, owners: publish::Receiver<Owners>) -> Self {
        Self { inner, owners, is_forbidden: Arc::default() }
    }

    /// The owner to add to `lease`, if it lacks it and the API allows that.
    fn missing_owner(&self, lease: &Lease) -> Option<OwnerReference> {
        let exists = lease.metadata.resource_version.is_some();
        if exists && self.is_forbidden.load(Ordering::Relaxed) {
            return None;
        }

        let owner = self.owners.get().get(&name_of(lease)).cloned()?;
        let is_present = lease.metadata.owner_references.iter().flatten().any(|reference| reference.uid == owner.uid);
        if is_present { None } else { Some(owner) }
    }
}

impl LeaseStore for OwnedStore {
    fn session(&self, purpose: &'static str) -> Box<dyn LeaseStore> {
        Box::new(Self {
            inner: self.inner.session(purpose),
            owners: self.owners.clone(),
            is_forbidden: self.is_forbidden.clone(),
        })
    }

    fn get(&mut self, name: ObjectName, timeout: Duration) -> Call<'_, Option<Lease>> {
        self.inner.get(name, timeout)
    }

    fn put(&mut self, lease: Lease, timeout: Duration) -> Call<'_, Lease> {
        let Some(owner) = self.missing_owner(&lease) else { return self.inner.put(lease, timeout) };

        // An object that was recreated under its name has a new UID, and replaces its predecessor.
        let mut owned = lease.clone();
        let references = owned.metadata.owner_references.get_or_insert_default();
        references.retain(|reference| reference.kind != owner.kind || reference.name != owner.name);
        references.push(owner);

        Box::pin(async move {
            match self.inner.put(owned, timeout).await {
                // If the write succeeds without the owner, that was the reason for the denial.
                Err(CallError::Forbidden(_)) => {
                    let stored = self.inner.put(lease, timeout).await?;
                    self.is_forbidden.store(true, Ordering::Relaxed);
                    Ok(stored)
                }
                result => result,
            }
        })
    }

    fn watch(
        self: Box<Self>,
        scope: WatchScope,
        timeout: Duration,
        idle: publish::Receiver<Duration>,
    ) -> BoxStream<'static, WatchUpdate<Lease>> {
        self.inner.watch(scope, timeout, idle)
    }

    fn api_servers(&self) -> Endpoints {
        self.inner.api_servers()
    }
}
