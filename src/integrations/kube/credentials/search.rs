//! Finds the credentials: in the configured kubeconfig, in another well-known one, or in the pod's service account.

use std::io;
use std::net::Ipv6Addr;
use std::path::{Path, PathBuf};

use kube::config::InClusterError;

use super::{CredentialsError, Source};
use crate::base::files;
use crate::integrations::kube::kubeconfig::{self, CurrentContext, KubeconfigError, Text};

/// The default kubeconfig.
pub(in crate::integrations::kube) const KUBEADM_KUBECONFIG: &str = "/etc/kubernetes/admin.conf";
/// The kubeconfigs of k3s and RKE2, tried if the default does not exist.
const RANCHER_KUBECONFIGS: [&str; 2] = ["/etc/rancher/k3s/k3s.yaml", "/etc/rancher/rke2/rke2.yaml"];
/// Tried next, relative to the home directory, as in kube-vip.
const HOME_KUBECONFIG: &str = ".kube/config";
/// Where the kubelet mounts a pod's service account.
const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const HTTPS_PORT: &str = "443";

/// Reads the kubeconfig. Like client-go, falls back to the service account if the file selects no cluster. Blocks.
pub(in crate::integrations::kube) fn find(path: &Path) -> Result<Source, CredentialsError> {
    let content = match files::read(path, kubeconfig::MAX_BYTES.into()) {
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
            None => service_account(path),
        },
        // kubelet creates a directory in place of a missing hostPath file.
        io::ErrorKind::IsADirectory => service_account(path).map_err(|_| CredentialsError::Directory(path.to_owned())),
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
    Ok(Source { path: SERVICE_ACCOUNT.into(), context, content: Vec::new() })
}

/// The URL of the `kubernetes` Service, without the port if that is the default.
fn server_url(host: &str, port: &str) -> String {
    let host = if host.parse::<Ipv6Addr>().is_ok() { format!("[{host}]") } else { host.to_owned() };
    if port == HTTPS_PORT { format!("https://{host}") } else { format!("https://{host}:{port}") }
}
