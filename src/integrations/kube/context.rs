//! The Kubernetes client and Event queue that the daemon's tasks share.

use std::time::Duration;

use tokio::sync::mpsc;

use super::events::{self, Notice};
use super::{EndpointSettings, EndpointUpdater, Endpoints, Vips};
use vipcast_runtime::tasks::Tasks;
use vipcast_settings::Config;

/// The timeout of API calls if there is no Kubernetes Lease.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

/// Shared handles for the Kubernetes API.
#[derive(Clone, Debug)]
pub struct Kubernetes {
    /// The API servers.
    pub api: Endpoints,
    /// The queue of Events to write.
    pub notices: mpsc::Sender<Notice>,
}

impl Kubernetes {
    /// Starts API server discovery and the Event writer. Returns `None` if the configuration needs no Kubernetes API.
    pub fn connect(tasks: &mut Tasks, config: &Config, vips: Vips) -> Option<Self> {
        if !config.needs_kubernetes() {
            return None;
        }
        let lease = config.lease_in_kubernetes();
        let call_limit = lease.map_or(DEFAULT_TIMEOUT, |lease| lease.renew_deadline);
        let leases_in = lease.map(|lease| lease.namespace.clone());
        let settings = EndpointSettings { leases_in, ..EndpointSettings::new(config, vips, call_limit) };
        let (api, updater) = EndpointUpdater::new(settings);
        tasks.spawn("API server discovery", updater.run());
        let (notices, writer) = events::writer(api.clone(), config.node_name.clone());
        tasks.spawn("Kubernetes Event writer", writer);
        Some(Self { api, notices })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kube::client::tests::{Dir, Server, get, kubeconfig};
    use vipcast_host::namespace::expect;
    use vipcast_runtime::publish;
    use vipcast_settings::testing::config;

    #[tokio::test]
    async fn the_api_is_used_only_if_needed_and_an_election_can_start_with_super_admin_conf() {
        for (flag, expected) in [("bgp", None), ("services", Some("admin")), ("leaderElection", Some("super"))] {
            let dir = Dir::new("context");
            let server = Server::start(|_, _| "200 OK").await;
            std::fs::rename(kubeconfig(&dir, &server.url, "token: super"), dir.0.join("super-admin.conf")).unwrap();
            // A kubeconfig that cannot be loaded counts as denied.
            let user = if expected == Some("super") { "tokenFile: absent" } else { "token: admin" };
            let config = Config {
                kubeconfig: kubeconfig(&dir, &server.url, user),
                api_port: server.url.rsplit(':').next().unwrap().parse().unwrap(),
                ..config(&[(flag, "true")], &[])
            };
            let mut tasks = Tasks::default();
            let kubernetes = Kubernetes::connect(&mut tasks, &config, publish::constant(Vec::new()));
            assert_eq!(kubernetes.is_some(), expected.is_some(), "{flag}");
            let Some(Kubernetes { mut api, .. }) = kubernetes else { continue };

            let list = expect("the list", api.list.wait_for(|list| !list.is_empty())).await.unwrap();
            get(&list[0].client).await.unwrap();
            assert_eq!(server.headers("authorization").pop(), expected.map(|token| format!("Bearer {token}")));
        }
    }
}
