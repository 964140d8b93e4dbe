//! The Kubernetes client.

pub(super) mod adapter;
mod etcd;
pub mod leases;

pub use etcd::Etcd;

pub use crate::integrations::kube::{
    Asker, CallError, CredentialsError, Endpoint, Endpoints, Follow, Https, HttpsAnswer, HttpsError, HttpsRequest,
    Keeper, Pulse, QUIET, Question, Refusal, Route, Scope, Seen, Select, Settings, Trouble, Validity, Vips,
    endpoints_now, validity,
};

/// Records Kubernetes Events through a rate-limited queue.
pub mod events {
    pub use crate::integrations::kube::events::{Notice, Subject, writer};
}

/// RBAC permissions.
pub mod rights {
    pub use crate::integrations::kube::rights::{EVENT_CREATE, LEASE_WRITE, Right, may};
}

impl Route {
    /// Switches to the next endpoint without a warning, because this one may be stale.
    pub fn doubt(&mut self, reason: &str) {
        self.leave_stale(reason);
    }
}
