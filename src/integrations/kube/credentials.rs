//! Loads and validates the API server address and credentials, from a kubeconfig or a service account.
//!
//! They are found in the configured kubeconfig, in another well-known one, or in the pod's service account.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::net::Ipv6Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kube::config::InClusterError;

use super::auth::{self, UserAuthenticator};
use super::kubeconfig::{self, Cluster, CurrentContext, KubeconfigError, Text, User};
use crate::http::ClientOptions;
use crate::http::tls::{self, Identity, Trust};
use crate::http::url::{self, BaseUrl};
use vipcast_runtime::files;
use vipcast_runtime::sandbox::{Restriction, Sandbox};

/// The default kubeconfig.
pub(super) const KUBEADM_KUBECONFIG: &str = "/etc/kubernetes/admin.conf";
/// The kubeconfig that bypasses RBAC, which kubeadm 1.29 and later writes next to `admin.conf`.
const SUPER_ADMIN: &str = "super-admin.conf";
/// The kubeconfigs of k3s and RKE2, tried if the default does not exist.
pub const RANCHER_KUBECONFIGS: [&str; 2] = ["/etc/rancher/k3s/k3s.yaml", "/etc/rancher/rke2/rke2.yaml"];
/// Tried next, relative to the home directory, as in kube-vip.
const HOME_KUBECONFIG: &str = ".kube/config";
/// Where the kubelet mounts a pod's service account.
const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const HTTPS_PORT: &str = "443";

/// How to reach and authenticate to the cluster.
#[derive(Clone, Debug)]
pub(crate) struct Credentials {
    /// The kubeconfig's server, with its TLS settings, proxy and authentication.
    pub(crate) options: ClientOptions,
    /// The default namespace of API clients.
    pub(crate) namespace: String,
    /// Changes when the kubeconfig or a certificate does.
    pub(crate) fingerprint: u64,
}

/// Why no credentials could be loaded. Callers retry, because kubeadm or kubelet may not have written the file yet.
/// Each message completes "failed to ".
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    /// The file cannot be read.
    #[error("read the kubeconfig {}: {}{}", .0.display(), .1, read_remedy(.1))]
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

/// Empty if the error is a restriction of the sandbox, which has its own remedy.
fn read_remedy(error: &io::Error) -> &'static str {
    if matches!(error.get_ref(), Some(cause) if cause.is::<Restriction>()) {
        ""
    } else {
        "; give vipcast read access to it"
    }
}

impl CredentialsError {
    pub(super) fn invalid(path: &Path, reason: impl ToString) -> Self {
        Self::Invalid(path.to_owned(), reason.to_string())
    }
}

/// A kubeconfig or service account that has been read but not validated.
pub(super) struct Source {
    /// Where the credentials were found, which may differ from the configured path.
    pub(crate) path: PathBuf,
    pub(crate) context: CurrentContext,
    /// The bytes of the kubeconfig, for the fingerprint. Empty for a service account.
    content: String,
}

impl Source {
    /// A context that no single file selects, so it is never read again.
    pub(crate) fn fixed(context: CurrentContext) -> Self {
        Self { path: PathBuf::new(), context, content: String::new() }
    }

    /// Validates the cluster's settings, and builds the client options. Blocks.
    pub(crate) fn credentials(&self) -> Result<Credentials, KubeconfigError> {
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

/// Reads the kubeconfig. Like client-go, falls back to the service account if the file selects no cluster. Blocks.
pub(super) fn find(path: &Path) -> Result<Source, CredentialsError> {
    let content = match files::read_to_string(path, kubeconfig::MAX_BYTES.into()) {
        Ok(content) => content,
        Err(error) => return fall_back(path, error),
    };
    if content.trim_ascii().is_empty() {
        return service_account(path).map_err(|_| CredentialsError::Empty(path.to_owned()));
    }
    match kubeconfig::parse(&content, path).map_err(|error| CredentialsError::invalid(path, error))? {
        Some(context) => Ok(Source { path: path.to_owned(), context, content }),
        None => service_account(path).map_err(|_| CredentialsError::invalid(path, KubeconfigError::NoCluster)),
    }
}

/// Looks for other credentials after reading `path` has failed, but only if there is no file at that path. Blocks.
fn fall_back(path: &Path, error: io::Error) -> Result<Source, CredentialsError> {
    match error.kind() {
        io::ErrorKind::NotFound => match fallback_kubeconfig(path) {
            Some(other) => find(&other),
            None => service_account(path).map_err(|error| hidden_fallback(path).unwrap_or(error)),
        },
        // kubelet creates a directory in place of a missing hostPath file.
        io::ErrorKind::IsADirectory => service_account(path).map_err(|_| CredentialsError::Directory(path.to_owned())),
        io::ErrorKind::InvalidData => Err(CredentialsError::invalid(path, KubeconfigError::Encoding)),
        io::ErrorKind::FileTooLarge => Err(CredentialsError::invalid(path, error)),
        _ => Err(CredentialsError::Read(path.to_owned(), error)),
    }
}

/// Another kubeconfig to use if `path` does not exist.
fn fallback_kubeconfig(path: &Path) -> Option<PathBuf> {
    // A path that the operator has chosen is never replaced.
    if path != Path::new(KUBEADM_KUBECONFIG) {
        return None;
    }

    // A container may have no home directory.
    let home = files::home_dir().unwrap_or_default();
    let in_home = [home.join(HOME_KUBECONFIG), Path::new("/").join(HOME_KUBECONFIG)];
    let mut candidates = RANCHER_KUBECONFIGS.map(PathBuf::from).into_iter().chain(in_home);
    candidates.find(|candidate| candidate.is_file())
}

/// The error if the kubeconfig in the home directory would replace `path`, but the sandbox hides that directory.
fn hidden_fallback(path: &Path) -> Option<CredentialsError> {
    if path != Path::new(KUBEADM_KUBECONFIG) {
        return None;
    }
    let fallback = files::home_dir()?.join(HOME_KUBECONFIG);
    let restriction = Sandbox::current()?.hiding(&fallback)?;
    let reason = format!("it does not exist; if you use {} instead, {restriction}", fallback.display());
    Some(CredentialsError::invalid(path, reason))
}

/// The pod's service account. `path` is the kubeconfig that it replaces, for the error message.
fn service_account(path: &Path) -> Result<Source, CredentialsError> {
    let not_in_pod = |error| CredentialsError::Nothing(path.to_owned(), error);
    #[expect(clippy::disallowed_methods, reason = "kubelet sets these variables; they are not vipcast options")]
    let read_variable = |name| std::env::var(name).map_err(InClusterError::ReadEnvironmentVariable);
    let host = read_variable("KUBERNETES_SERVICE_HOST").map_err(not_in_pod)?;
    let port = read_variable("KUBERNETES_SERVICE_PORT").map_err(not_in_pod)?;
    // kubelet also sets the variables in static pods, which have no service account.
    std::fs::metadata(SERVICE_ACCOUNT).map_err(|error| not_in_pod(InClusterError::ReadCertificateBundle(error)))?;

    let mut context = CurrentContext::default();
    context.cluster.server = Text(server_url(&host, &port));
    let ca = format!("{SERVICE_ACCOUNT}/ca.crt");
    // Without this file, the system's CAs apply.
    if Path::new(&ca).exists() {
        context.cluster.certificate_authority = Text(ca);
    }
    context.user.token_file = Text(format!("{SERVICE_ACCOUNT}/token"));
    Ok(Source { path: SERVICE_ACCOUNT.into(), context, content: String::new() })
}

/// The URL of the `kubernetes` Service, without the port if that is the default.
fn server_url(host: &str, port: &str) -> String {
    let host = if host.parse::<Ipv6Addr>().is_ok() { format!("[{host}]") } else { host.to_owned() };
    if port == HTTPS_PORT { format!("https://{host}") } else { format!("https://{host}:{port}") }
}

#[cfg(test)]
mod tests;
