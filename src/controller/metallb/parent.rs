//! Tells whether an object was deleted by itself, or together with its CRD or namespace.
//!
//! A watch reports both alike. The second must not withdraw anything, because nobody has asked to remove that object.

use super::object::{Kind, Object};
use super::watch::REQUEST_TIMEOUT;
use vipcast_base::call::{CallError, Rejection};
use vipcast_integrations::kube::Route;
use vipcast_runtime::clock::sleep_until;

/// The state of a CRD or namespace, whose deletion deletes its objects.
pub(super) enum Parent {
    Present(Box<Object>),
    /// Deleted or terminating.
    Gone,
    /// It cannot be read.
    Unknown,
}

impl Parent {
    /// Reads a CRD or namespace. Retries until an API server responds, so that nothing is withdrawn on a guess.
    pub(super) async fn read(route: &mut Route, kind: Kind, name: String) -> Self {
        loop {
            let read = route.call(REQUEST_TIMEOUT, |client| {
                let name = name.clone();
                // Both kinds are cluster-scoped.
                async move { kind.api(client, "").get(&name).await }
            });
            match read.await {
                Ok(object) if object.metadata.deletion_timestamp.is_none() => return Self::Present(object.into()),
                // A terminating parent is deleting its objects already.
                Ok(_) | Err(CallError::Rejected(Rejection::NotFound(_))) => return Self::Gone,
                // The route logs the missing permission.
                Err(CallError::Forbidden(_) | CallError::Rejected(_)) => return Self::Unknown,
                Err(CallError::Unavailable(_)) => sleep_until(route.back_off()).await,
            }
        }
    }

    /// Whether `object` was deleted together with this CRD or namespace.
    pub(super) fn has_removed(&self, object: &Object) -> bool {
        match self {
            // A parent that is younger than the object has been deleted and recreated since.
            Self::Present(parent) => parent.metadata.creation_timestamp > object.metadata.creation_timestamp,
            Self::Gone => true,
            // Without evidence the deletion counts as deliberate, or no object could ever be removed.
            Self::Unknown => false,
        }
    }
}
