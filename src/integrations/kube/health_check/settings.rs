//! Reads the health check's CA and credentials, from the configured CA file and the kubeconfig.

use super::request::origin;
use super::{ProbeError, ProbeTarget};
use crate::integrations::http::ClientOptions;
use crate::integrations::http::tls::{TlsError, Trust};
use crate::integrations::http::url::{BaseUrl, UrlError, server_name};
use crate::integrations::kube::credentials::{self, CredentialsError};
use crate::integrations::kube::local::{self, SERVER_NAME};

/// Why the settings of a check are unusable.
#[derive(Debug, thiserror::Error)]
enum LoadError {
    #[error("failed to read --controlPlaneHealthCheckCAPath (control_plane_health_check_ca_path) {0}")]
    CaFile(TlsError),
    #[error(
        "failed to {0}; or set --controlPlaneHealthCheckCAPath (control_plane_health_check_ca_path) to the API \
         server's CA (kubeadm: /etc/kubernetes/pki/ca.crt); or disable the check with \
         --controlPlaneHealthCheckAddress off"
    )]
    NoCa(CredentialsError),
    #[error(transparent)]
    ServerName(#[from] UrlError),
}

/// The client options that result from the files.
#[derive(Debug)]
pub(super) struct ProbeSettings {
    pub(super) options: ClientOptions,
    /// Changes when the files or the server's address do.
    pub(super) fingerprint: u64,
}

/// Locates the server and reads the files.
pub(super) async fn load(target: ProbeTarget) -> Result<ProbeSettings, ProbeError> {
    let mut url = origin(&target.url)?;
    // The local API server may listen only at the address that `kubernetes_addr` names.
    if target.kubeconfig.is_some() && local::is_loopback_api(&target.url, url.port()) {
        let address = local::api_address(url.port(), target.kubernetes_addr.as_ref(), &target.vips).await;
        // This is the default result, which must not replace `localhost` or `[::1]` in the URL.
        if address.ip() != std::net::Ipv4Addr::LOCALHOST {
            url = origin(&address.to_string())?;
        }
    }

    let task = tokio::task::spawn_blocking(move || read_files(&target, url));
    let settings = task.await.map_err(|error| ProbeError::Failed(error.to_string()))?;
    settings.map_err(|error| ProbeError::Fault(error.to_string()))
}

/// Reads the CA and the kubeconfig. Blocks.
fn read_files(target: &ProbeTarget, url: BaseUrl) -> Result<ProbeSettings, LoadError> {
    let ca = target.ca.as_deref().map(Trust::from_file).transpose().map_err(LoadError::CaFile)?;
    let configured_name = target.server_name.as_deref();
    let credentials = match target.kubeconfig.as_deref().map(credentials::load_cluster) {
        Some(Ok(credentials)) => Some(credentials),
        // The kubeconfig was the only source of the CA, because no public CA issues a certificate for this name.
        Some(Err(error)) if ca.is_none() && configured_name == Some(SERVER_NAME) => return Err(LoadError::NoCa(error)),
        // Any other check can run anonymously without the kubeconfig.
        Some(Err(_)) | None => None,
    };
    let cluster_fingerprint = credentials.as_ref().map(|credentials| credentials.fingerprint);
    let cluster = credentials.map(|credentials| credentials.options);

    // The configured CA file takes precedence over the kubeconfig's CA, and both over the system's.
    let cluster_trust = cluster.as_ref().map(|cluster| cluster.trust.clone());
    let trust = ca.or(cluster_trust).unwrap_or(Trust::System);
    let fingerprint = credentials::hash((cluster_fingerprint, &trust, url.uri()));

    let mut options = ClientOptions::new(url, trust);
    // Distributions differ in which of these names they put into the API server's certificate.
    let has_custom_name = configured_name.is_some_and(|name| name != SERVER_NAME);
    if target.kubeconfig.is_some() && !has_custom_name {
        let kubeconfig_name = cluster.as_ref().and_then(ClientOptions::verified_name);
        let names = [server_name(SERVER_NAME).ok(), options.verified_name(), kubeconfig_name];
        options.aliases = names.into_iter().flatten().collect();
    }
    options.server_name = configured_name.map(server_name).transpose()?;
    options.auth = cluster.and_then(|cluster| cluster.auth);
    Ok(ProbeSettings { options, fingerprint })
}
