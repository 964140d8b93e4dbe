//! Chooses between the kubeconfig and `super-admin.conf` during `kubeadm init`.
//!
//! kubeadm grants `admin.conf` its permissions through the VIP, so the first node needs `super-admin.conf` to acquire
//! the Lease. That file bypasses RBAC, so it is dropped for good once the kubeconfig may write Leases.

use tokio::task::spawn_blocking;

use super::{EndpointUpdater, UpdateError, build_endpoint};
use crate::integrations::kube::credentials::{self, Credentials};
use crate::integrations::kube::local::is_own;
use crate::integrations::kube::rbac;

/// Whether an account may write Leases.
enum LeaseAccess {
    Allowed,
    Denied,
    /// No API server has responded to the access review.
    Unknown,
}

impl EndpointUpdater {
    /// Loads the credentials to use: those of the kubeconfig, or `super-admin.conf` while they are not sufficient.
    pub(super) async fn credentials(&mut self) -> Result<Credentials, UpdateError> {
        let path = self.settings.kubeconfig.clone();
        let namespace = self.settings.leases_in.clone();
        let allows_super_admin = namespace.is_some();
        let task = spawn_blocking(move || {
            let super_admin = if allows_super_admin { credentials::load_super_admin(&path) } else { None };
            (credentials::load(&path), super_admin)
        });
        let (kubeconfig_credentials, super_admin) = task.await?;
        // Without the fallback, or without a usable super-admin.conf, there is nothing to choose.
        let Some(namespace) = namespace else { return Ok(kubeconfig_credentials?) };
        let Some(Ok(super_admin)) = super_admin else {
            // The operator may have deleted the file while it was in use.
            self.uses_super_admin = false;
            return Ok(kubeconfig_credentials?);
        };

        let access = match &kubeconfig_credentials {
            Ok(credentials) => self.review_lease_access(credentials, &namespace).await,
            // A kubeconfig that cannot be loaded permits nothing.
            Err(_) => LeaseAccess::Denied,
        };
        match access {
            LeaseAccess::Allowed => {
                // Bootstrap is over: never fall back to super-admin.conf again.
                self.settings.leases_in = None;
                self.set_super_admin(false);
            }
            LeaseAccess::Denied => self.set_super_admin(true),
            // An outage shows nothing about the permissions.
            LeaseAccess::Unknown => {}
        }
        if self.uses_super_admin { Ok(super_admin) } else { Ok(kubeconfig_credentials?) }
    }

    /// Switches to or from `super-admin.conf`, and logs the change.
    fn set_super_admin(&mut self, is_used: bool) {
        if is_used == self.uses_super_admin {
            return;
        }
        self.uses_super_admin = is_used;
        if is_used {
            tracing::warn!(
                event = "super_admin_used",
                "the kubeconfig has no permission to write Leases yet; using super-admin.conf until it does"
            );
        } else {
            tracing::info!(
                event = "super_admin_dropped",
                "the kubeconfig can now write Leases; no longer using super-admin.conf"
            );
        }
    }

    /// Asks the preferred API server whether this account may write Leases in `namespace`.
    async fn review_lease_access(&self, credentials: &Credentials, namespace: &str) -> LeaseAccess {
        let candidates = self.find_candidates(credentials).await;
        let Some(preferred_server) = candidates.ordered(is_own).into_iter().next() else { return LeaseAccess::Unknown };
        let credentials = credentials.clone();
        let vips = self.settings.vips.clone();
        let task = spawn_blocking(move || build_endpoint(&credentials, &preferred_server, vips));
        let Ok(Ok(endpoint)) = task.await else { return LeaseAccess::Unknown };
        match rbac::is_allowed(endpoint.client, rbac::LEASE_WRITE, Some(namespace), self.settings.call_limit).await {
            Ok(true) => LeaseAccess::Allowed,
            Ok(false) => LeaseAccess::Denied,
            Err(_) => LeaseAccess::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::base::publish;
    use crate::integrations::kube::client::tests::Dir;
    use crate::integrations::kube::endpoints::EndpointSettings;

    #[tokio::test]
    async fn a_deleted_super_admin_file_is_no_longer_in_use() {
        let dir = Dir::new("super-admin-deleted");
        let kubeconfig = dir.file("");
        let (_, mut updater) = EndpointUpdater::new(EndpointSettings {
            kubeconfig,
            api_port: 6443,
            kubernetes_addr: None,
            vips: publish::Sender::new(Vec::new()).subscribe(),
            call_limit: Duration::from_secs(1),
            leases_in: Some("kube-system".to_owned()),
        });
        updater.uses_super_admin = true;

        assert!(matches!(updater.credentials().await, Err(UpdateError::Credentials(_))));
        assert!(!updater.uses_super_admin);
    }
}
