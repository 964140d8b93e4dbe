//! Stores a node's [`Record`] in a Lease of its own, because a pod has no file that survives a reboot.

use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use kube::ResourceExt as _;

use super::plan::Record;
use vipcast_base::call::CallError;
use vipcast_base::vip::ObjectName;
use vipcast_integrations::kube::Endpoints;
use vipcast_ownership::election::names::candidate_lease;
use vipcast_ownership::election::store::LeaseStore;
use vipcast_ownership::election::store::kubernetes::KubernetesStore;
use vipcast_settings::LeaseConfig;

const ANNOTATION: &str = "vipcast.io/sharing";
const TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct RecordStore {
    store: Box<dyn LeaseStore>,
    name: ObjectName,
    /// What the Lease has, once it has been read.
    stored: Option<Record>,
}

impl RecordStore {
    pub(super) fn new(api: Endpoints, services_lease: &LeaseConfig, node: &str) -> Self {
        let name = candidate_lease(&format!("{}-sharing", services_lease.name), node);
        Self {
            store: KubernetesStore::background_session(api, "session sharing"),
            name: ObjectName::new(&services_lease.namespace, &name),
            stored: None,
        }
    }

    pub(super) const fn is_loaded(&self) -> bool {
        self.stored.is_some()
    }

    /// Whether the next process would read `record`, or reads none.
    pub(super) fn has(&self, record: &Record) -> bool {
        self.stored.as_ref().is_none_or(|stored| stored == record)
    }

    /// `None` if the API does not answer. An account that may not read the Lease has no record.
    pub(super) async fn load(&mut self) -> Option<Record> {
        let lease = match self.store.get(self.name.clone(), TIMEOUT).await {
            Ok(lease) => lease,
            Err(CallError::Unavailable(_)) => return None,
            Err(CallError::Rejected(_) | CallError::Forbidden(_)) => None,
        };
        let text = lease.as_ref().and_then(|lease| lease.annotations().get(ANNOTATION));
        self.stored = Some(text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default());
        self.stored.clone()
    }

    pub(super) async fn save(&mut self, record: &Record) -> Result<(), CallError> {
        let mut lease: Lease = self.store.get(self.name.clone(), TIMEOUT).await?.unwrap_or_default();
        let (namespace, name) = self.name.parts();
        lease.metadata.namespace = Some(namespace.to_owned());
        lease.metadata.name = Some(name.to_owned());
        lease.annotations_mut().insert(ANNOTATION.to_owned(), serde_json::to_string(record).unwrap_or_default());
        self.store.put(lease, TIMEOUT).await?;
        self.stored = Some(record.clone());
        Ok(())
    }
}
