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
