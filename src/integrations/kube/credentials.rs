//! Loads and validates the API server address and credentials. `search` decides which kubeconfig or service account
//! they come from.

mod search;

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kube::config::InClusterError;

use super::auth::{self, UserAuthenticator};
use super::kubeconfig::{Cluster, CurrentContext, KubeconfigError, User};
use crate::integrations::http::ClientOptions;
use crate::integrations::http::tls::{self, Identity, Trust};
use crate::integrations::http::url::{self, BaseUrl};
pub(super) use search::{KUBEADM_KUBECONFIG, find};

/// Why no credentials could be loaded. Callers retry, because kubeadm or kubelet may not have written the file yet.
/// Each message completes "failed to ".
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    /// The file cannot be read.
    #[error("read the kubeconfig {}: {}; give vipcast read access to it", .0.display(), .1)]
    Read(PathBuf, io::Error),
    /// The path is a directory, and there is no service account.
    #[error(
        "read the kubeconfig {}: it is a directory (kubelet creates one if a hostPath volume without `type: File` \
         does not exist); replace it with the file",
        .0.display()
    )]
    Directory(PathBuf),
    /// The file is empty, and there is no service account.
    #[error(
        "read the kubeconfig {}: it is empty; provide a kubeconfig such as kubeadm's /etc/kubernetes/admin.conf",
        .0.display()
    )]
    Empty(PathBuf),
    /// The content is invalid. The message never quotes a secret.
    #[error("use the kubeconfig {}: {}", .0.display(), .1)]
    Invalid(PathBuf, String),
    /// There is neither a file nor a service account.
    #[error(
        "find credentials for the Kubernetes API: there is no kubeconfig {}, and no service account ({}); mount one \
         of them",
        .0.display(),
        .1
    )]
    Nothing(PathBuf, InClusterError),
}

impl CredentialsError {
    pub(super) fn invalid(path: &Path, reason: impl ToString) -> Self {
        Self::Invalid(path.to_owned(), reason.to_string())
    }
}

/// How to reach and authenticate to the cluster.
#[derive(Clone, Debug)]
pub(super) struct Credentials {
    /// The kubeconfig's server, with its TLS settings, proxy and authentication.
    pub options: ClientOptions,
    /// The default namespace of API clients.
    pub namespace: String,
    /// Changes when the kubeconfig or a certificate does.
    pub fingerprint: u64,
}

/// The kubeconfig that bypasses RBAC, which kubeadm 1.29 and later writes next to `admin.conf`.
const SUPER_ADMIN: &str = "super-admin.conf";

/// A kubeconfig or service account that has been read but not validated.
pub(super) struct Source {
    /// Where the credentials were found, which may differ from the configured path.
    pub path: PathBuf,
    pub context: CurrentContext,
    /// The bytes of the kubeconfig, for the fingerprint. Empty for a service account.
    content: Vec<u8>,
}

/// Loads the credentials and validates every field in use. Credential plugins are not run. Blocks.
pub(super) fn load(path: &Path) -> Result<Credentials, CredentialsError> {
    let source = find(path)?;
    let credentials = source.credentials().map_err(|error| CredentialsError::invalid(&source.path, error))?;
    let secrets = auth::from_files(&source.context).map_err(|error| CredentialsError::invalid(&source.path, error))?;
    // The certificate may be in a file of its own, whose renewal leaves the kubeconfig unchanged.
    let fingerprint = hash((credentials.fingerprint, secrets.identity.as_ref().map(Identity::chain)));
    Ok(Credentials { fingerprint, ..credentials })
}

/// Like [`load`], but validates the user's certificate and token only when a request needs them. Blocks.
pub(super) fn load_cluster(path: &Path) -> Result<Credentials, CredentialsError> {
    let source = find(path)?;
    source.credentials().map_err(|error| CredentialsError::invalid(&source.path, error))
}

/// Loads `super-admin.conf`, if it exists next to `path`. Blocks.
pub(super) fn load_super_admin(path: &Path) -> Option<Result<Credentials, CredentialsError>> {
    let sibling = path.with_file_name(SUPER_ADMIN);
    if sibling == path || !sibling.is_file() {
        return None;
    }
    Some(load(&sibling))
}

impl Source {
    /// A context that no single file selects, so it is never read again.
    pub fn fixed(context: CurrentContext) -> Self {
        Self { path: PathBuf::new(), context, content: Vec::new() }
    }

    /// Validates the cluster's settings, and builds the client options. Blocks.
    pub fn credentials(&self) -> Result<Credentials, KubeconfigError> {
        let CurrentContext { cluster, user, namespace, .. } = &self.context;
        let invalid = |field, reason| KubeconfigError::Url { field, reason };
        let trust = load_trust(cluster)?;
        let fingerprint = hash((&self.content, &trust));

        // client-go assumes HTTP for `host:port`, but credentials must not be sent in the clear on a guess.
        let has_user = *user != User::default();
        let scheme = if has_user || trust != Trust::System { "https" } else { "http" };
        let url = BaseUrl::server(&cluster.server.0, scheme).map_err(|error| invalid("server", error))?;

        let mut options = ClientOptions::new(url, trust);
        if let Some(name) = cluster.tls_server_name.get() {
            options.server_name = Some(url::server_name(name).map_err(|error| invalid("tls-server-name", error))?);
        }
        if let Some(proxy) = cluster.proxy_url.get() {
            options.proxy = Some(BaseUrl::proxy(proxy).map_err(|error| invalid("proxy-url", error))?);
        }
        if has_user || options.url.login.is_some() {
            options.auth = Some(Arc::new(UserAuthenticator::new(self.path.clone(), self.context.clone())));
        }
        let namespace = namespace.get().unwrap_or("default").to_owned();
        Ok(Credentials { options, namespace, fingerprint })
    }
}

/// Which server certificates the cluster's clients accept. Blocks.
fn load_trust(cluster: &Cluster) -> Result<Trust, KubeconfigError> {
    let ca = cluster.ca()?.unwrap_or_default();
    if cluster.insecure_skip_tls_verify == Some(true) {
        return Ok(Trust::Insecure);
    }
    if ca.is_empty() {
        return Ok(Trust::System);
    }
    tls::parse_cas(&ca).map(Trust::Cas).map_err(KubeconfigError::Ca)
}

/// A fingerprint, which only this process compares.
pub(super) fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests;
