//! The Kubernetes client.

pub(super) mod adapter;
mod etcd;
pub mod leases;

use std::time::Duration;

pub use etcd::Etcd;

pub use crate::integrations::http::json::{
    JsonClient as Https, JsonError as HttpsError, JsonRequest as HttpsRequest, JsonResponse as HttpsAnswer,
};
pub use crate::integrations::kube::{
    BackendProber as Pulse, CallError, CredentialsError, Endpoint, EndpointSettings as Settings,
    EndpointUpdater as Keeper, Endpoints, HttpProber as Asker, ProbeError as Trouble, ProbeTarget as Question,
    Rejection as Refusal, Route, Selector as Select, Validity, Vips, WATCH_IDLE_TIMEOUT as QUIET, WatchScope as Scope,
    WatchUpdate as Seen, Watcher as Follow, validity,
};

/// Records Kubernetes Events through a rate-limited queue.
pub mod events {
    pub use crate::integrations::kube::events::{Notice, Subject, writer};
}

/// RBAC permissions.
pub mod rights {
    pub use crate::integrations::kube::rbac::{EVENT_CREATE, LEASE_WRITE, Permission as Right, is_allowed as may};

    impl Right {
        /// The access review for this permission, in one namespace or in all.
        #[must_use]
        pub fn question(self, namespace: Option<&str>) -> k8s_openapi::api::authorization::v1::SelfSubjectAccessReview {
            self.access_review(namespace)
        }
    }
}

/// The initial endpoint list, without discovery.
///
/// # Errors
/// If the credentials cannot be loaded.
pub async fn endpoints_now(settings: Settings) -> Result<Vec<Endpoint>, String> {
    crate::integrations::kube::initial_endpoints(settings).await.map_err(|error| error.to_string())
}

impl Route {
    /// Switches to the next endpoint without a warning, because this one may be stale.
    pub fn doubt(&mut self, reason: &str) {
        self.leave_stale(reason);
    }
}

impl Https {
    /// Sends one request with the timeout `limit`. Cancel-safe, but a cancelled request may have been processed.
    ///
    /// # Errors
    /// If there is no response. An error status is a response.
    pub async fn ask(&self, request: HttpsRequest<'_>, limit: Duration) -> Result<HttpsAnswer, HttpsError> {
        self.request(request, limit).await
    }
}

impl Asker {
    /// Runs one check. Cancel-safe.
    ///
    /// # Errors
    /// If the status is not 200.
    pub async fn ask(&mut self) -> Result<(), Trouble> {
        self.check().await
    }
}

impl Pulse {
    /// Requests `path` and returns the status.
    ///
    /// # Errors
    /// If there is no HTTP response.
    pub async fn take(&self, path: &str) -> Result<http::StatusCode, Trouble> {
        self.status(path).await
    }
}
