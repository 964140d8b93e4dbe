//! Finds and validates the API server address and credentials: in a kubeconfig, or else in the pod's service account.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kube::config::InClusterError;

use super::auth::{self, Authenticator};
use super::client::{self, ClientOptions};
use super::kubeconfig::{self, CurrentContext, Text, User};
use super::tls::{self, Identity, Trust};
use super::url::BaseUrl;
use crate::base::files;

/// Why no credentials could be loaded. Callers retry, because kubeadm or kubelet may not have written the file yet.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    /// The file cannot be read.
    #[error("read the kubeconfig {}: {}; give vipcast read access to it", .0.display(), .1)]
    Read(PathBuf, io::Error),
    /// The path is a directory, and there is no service account.
    #[error("read the kubeconfig {}: it is a directory (kubelet creates one if a hostPath volume without `type: File` does not exist); replace it with the file", .0.display())]
    Directory(PathBuf),
    /// The file is empty, and there is no service account.
    #[error("read the kubeconfig {}: it is empty; provide a kubeconfig such as kubeadm's /etc/kubernetes/admin.conf", .0.display())]
    Empty(PathBuf),
    /// The content is invalid. The message never quotes a secret.
    #[error("use the kubeconfig {}: {}", .0.display(), .1)]
    Invalid(PathBuf, String),
    /// There is neither a file nor a service account.
    #[error("find credentials for the Kubernetes API: there is no kubeconfig {}, and no service account ({}); mount one of them", .0.display(), .1)]
    Nothing(PathBuf, InClusterError),
}

/// How to reach and authenticate to the cluster.
#[derive(Clone, Debug)]
pub(super) struct Credentials {
    pub options: ClientOptions,
    /// Changes when the kubeconfig or a certificate does.
    pub fingerprint: u64,
}

/// The default kubeconfig.
pub(super) const KUBEADM: &str = "/etc/kubernetes/admin.conf";
/// The kubeconfigs of k3s and RKE2, tried if the default does not exist.
const RANCHER: [&str; 2] = ["/etc/rancher/k3s/k3s.yaml", "/etc/rancher/rke2/rke2.yaml"];
/// Tried next, relative to the home directory, as in kube-vip.
const IN_HOME: &str = ".kube/config";
/// The kubeconfig that bypasses RBAC, which kubeadm 1.29 and later writes next to `admin.conf`.
const SUPER_ADMIN: &str = "super-admin.conf";
const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// A kubeconfig or service account that has been read but not validated.
pub(super) struct Source {
    pub path: PathBuf,
    pub context: CurrentContext,
    content: Vec<u8>,
}

/// Loads the credentials and validates every field in use. Credential plugins are not run. Blocks.
pub(super) fn load(path: &Path) -> Result<Credentials, CredentialsError> {
    let source = find(path)?;
    let invalid = |reason| CredentialsError::Invalid(source.path.clone(), reason);
    let Credentials { options, fingerprint } = source.credentials().map_err(invalid)?;
    let identity = auth::from_files(&source.context).map_err(invalid)?.identity;
    Ok(Credentials { options, fingerprint: hash((fingerprint, identity.as_ref().map(Identity::chain))) })
}

/// Like [`load`], but validates the user's certificate and token only when a request needs them. Blocks.
pub(super) fn load_cluster(path: &Path) -> Result<Credentials, CredentialsError> {
    let source = find(path)?;
    source.credentials().map_err(|reason| CredentialsError::Invalid(source.path.clone(), reason))
}

/// Loads `super-admin.conf`, if it exists next to `path`. Blocks.
pub(super) fn load_super_admin(path: &Path) -> Option<Result<Credentials, CredentialsError>> {
    let sibling = path.with_file_name(SUPER_ADMIN);
    (sibling != path && sibling.is_file()).then(|| load(&sibling))
}

/// Reads the kubeconfig. Like client-go, falls back to the service account if the file selects no cluster. Blocks.
pub(super) fn find(path: &Path) -> Result<Source, CredentialsError> {
    let invalid = |reason| CredentialsError::Invalid(path.to_owned(), reason);
    let content = match files::read(path, kubeconfig::MAX_BYTES.into()) {
        Ok(content) => content,
        Err(error) => {
            return match error.kind() {
                io::ErrorKind::NotFound => alternative(path).map_or_else(|| service_account(path), |path| find(&path)),
                io::ErrorKind::IsADirectory => {
                    service_account(path).map_err(|_| CredentialsError::Directory(path.to_owned()))
                }
                io::ErrorKind::FileTooLarge => Err(invalid(error.to_string())),
                _ => Err(CredentialsError::Read(path.to_owned(), error)),
            };
        }
    };
    if content.trim_ascii().is_empty() {
        return service_account(path).map_err(|_| CredentialsError::Empty(path.to_owned()));
    }
    match kubeconfig::parse(&content, path).map_err(invalid)? {
        Some(context) => Ok(Source { path: path.to_owned(), context, content }),
        None => service_account(path).map_err(|_| {
            invalid("no cluster is selected; set current-context to a context whose cluster is defined".to_owned())
        }),
    }
}

fn alternative(path: &Path) -> Option<PathBuf> {
    // A container may have no home directory.
    let in_home = [files::home_dir().unwrap_or_default().join(IN_HOME), Path::new("/").join(IN_HOME)];
    let candidates = RANCHER.map(PathBuf::from).into_iter().chain(in_home);
    candidates.filter(|_| path == Path::new(KUBEADM)).find(|candidate| candidate.is_file())
}

fn service_account(path: &Path) -> Result<Source, CredentialsError> {
    let missing = |error| CredentialsError::Nothing(path.to_owned(), error);
    #[expect(clippy::disallowed_methods, reason = "kubelet sets these variables; they are not vipcast options")]
    let variable = |name| std::env::var(name).map_err(|error| missing(InClusterError::ReadEnvironmentVariable(error)));
    let (host, port) = (variable("KUBERNETES_SERVICE_HOST")?, variable("KUBERNETES_SERVICE_PORT")?);
    // kubelet also sets the variables in static pods, which have no service account.
    std::fs::metadata(SERVICE_ACCOUNT).map_err(|error| missing(InClusterError::ReadCertificateBundle(error)))?;
    let host = if host.parse::<std::net::Ipv6Addr>().is_ok() { format!("[{host}]") } else { host };
    let port = if port == "443" { String::new() } else { format!(":{port}") };
    let mut context = CurrentContext::default();
    context.cluster.server = Text(format!("https://{host}{port}"));
    let ca = Some(format!("{SERVICE_ACCOUNT}/ca.crt"));
    context.cluster.certificate_authority = ca.filter(|ca| Path::new(ca).exists()).into();
    context.user.token_file = Text(format!("{SERVICE_ACCOUNT}/token"));
    Ok(Source { path: SERVICE_ACCOUNT.into(), context, content: Vec::new() })
}

impl Source {
    /// A context that no single file selects, so it is never read again.
    pub fn fixed(context: CurrentContext) -> Self {
        Self { path: PathBuf::new(), context, content: Vec::new() }
    }

    pub fn credentials(&self) -> Result<Credentials, String> {
        let CurrentContext { cluster, user, namespace } = &self.context;
        let trust = match cluster.ca()?.filter(|pem| !pem.is_empty()) {
            _ if cluster.insecure_skip_tls_verify == Some(true) => Trust::Insecure,
            Some(pem) => Trust::Cas(tls::parse_cas(&pem).map_err(|error| format!("certificate-authority: {error}"))?),
            None => Trust::System,
        };
        // client-go assumes HTTP for `host:port`, but credentials must not be sent in the clear on a guess.
        let has_user = *user != User::default();
        let scheme = if has_user || trust != Trust::System { "https" } else { "http" };
        let url = BaseUrl::server(&cluster.server.0, scheme).map_err(|error| format!("server {error}"))?;
        let server_name = cluster.tls_server_name.get().map(client::server_name).transpose();
        let proxy = cluster.proxy_url.get().map(BaseUrl::proxy).transpose();
        let authenticator = || Arc::new(Authenticator::new(self.path.clone(), self.context.clone()));
        let fingerprint = hash((&self.content, &trust));
        let options = ClientOptions {
            server_name: server_name.map_err(|error| format!("tls-server-name {error}"))?,
            proxy: proxy.map_err(|error| format!("proxy-url {error}"))?,
            auth: (has_user || url.login.is_some()).then(authenticator),
            namespace: namespace.get().map(str::to_owned),
            ..ClientOptions::new(url, trust)
        };
        Ok(Credentials { options, fingerprint })
    }
}

pub(super) fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests;
