//! Finds the addresses through which this node reaches its cluster. `vipcast check` and a reload guard them.
//!
//! Nothing else reveals the loss of one in time. Each changed node is healthy, and the address goes with the last one.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::timeout;

use vipcast_integrations::kube::locate;
use vipcast_protocols::dns;
use vipcast_settings::Config;

/// The kubeconfigs with which kubeadm's administrator and the node's components reach the API.
const KUBEADM_KUBECONFIGS: [&str; 4] = [
    "/etc/kubernetes/admin.conf",
    "/etc/kubernetes/kubelet.conf",
    "/etc/kubernetes/controller-manager.conf",
    "/etc/kubernetes/scheduler.conf",
];
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// For each address, the paths of the kubeconfigs whose server it is.
pub(crate) type Endpoints = BTreeMap<IpAddr, BTreeSet<String>>;

/// The kubeconfigs that may exist on this node.
pub(crate) fn kubeconfigs(config: &Config) -> Vec<PathBuf> {
    let paths = KUBEADM_KUBECONFIGS.map(Path::new).into_iter().chain([config.kubeconfig.as_path()]);
    paths.map(Path::to_path_buf).collect()
}

/// Omits a file that is missing or invalid, because no client uses it.
pub(crate) async fn read(kubeconfigs: Vec<PathBuf>) -> Endpoints {
    let mut endpoints = Endpoints::new();
    for path in kubeconfigs {
        let Ok(Some(location)) = spawn_blocking(move || locate(&path)).await else { continue };
        let Some(host) = &location.host else { continue };
        for address in resolve(host).await {
            endpoints.entry(address).or_default().insert(location.path.display().to_string());
        }
    }
    endpoints
}

/// A failed lookup yields no addresses.
pub(crate) async fn resolve(host: &str) -> Vec<IpAddr> {
    let Ok(Ok(addresses)) = timeout(LOOKUP_TIMEOUT, dns::lookup(host)).await else { return Vec::new() };
    addresses
}
