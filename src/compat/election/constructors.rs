//! The released constructors, which take Kubernetes endpoints instead of a lease store.

use std::sync::Arc;

use crate::integrations::kube::Endpoints;
use crate::ownership::election::store::OpenError;
use crate::ownership::election::store::kubernetes::KubernetesStore;
use crate::ownership::election::{Candidacy, ElectionInputs, LeaseElection, Releaser};
use crate::settings::LeaseConfig;

impl LeaseElection {
    /// Creates the election. `identity` is the node's name, and `instance` is this process's ID
    /// ([`super::instance`]).
    #[must_use]
    pub fn new(
        config: LeaseConfig,
        identity: &str,
        instance: String,
        endpoints: Endpoints,
        inputs: ElectionInputs,
    ) -> (Self, Releaser) {
        Self::in_store(config, identity, instance, Arc::new(KubernetesStore::new(endpoints)), inputs)
    }
}

impl Candidacy {
    /// Creates the candidacy. The arguments are those of [`LeaseElection::new`].
    #[must_use]
    pub fn new(config: LeaseConfig, identity: &str, instance: String, endpoints: Endpoints) -> Self {
        Self::in_store(config, identity, instance, Arc::new(KubernetesStore::new(endpoints)))
    }
}

/// The released functions that open a store return their errors as text.
impl From<OpenError> for String {
    fn from(error: OpenError) -> Self {
        error.to_string()
    }
}
