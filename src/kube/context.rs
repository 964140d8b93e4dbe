//! The Kubernetes client and Event queue that the daemon's tasks share.

use std::time::Duration;

use tokio::sync::mpsc;

use super::events::{self, Notice};
use super::{Endpoints, Settings, Vips};
use crate::config::Config;
use crate::tasks::Tasks;

/// How long an answer may take where no lease hangs on it.
const PATIENCE: Duration = Duration::from_secs(5);

/// What its users share.
#[derive(Clone, Debug)]
pub(crate) struct Kubernetes {
    /// The API servers.
    pub(crate) api: Endpoints,
    /// What is to be an Event.
    pub(crate) notices: mpsc::Sender<Notice>,
}

impl Kubernetes {
    /// Starts what keeps the list of API servers and writes Events. `None`: nothing is asked of any.
    pub(crate) fn connect(tasks: &mut Tasks, config: &Config, vips: Vips) -> Option<Self> {
        if !config.needs_kubernetes() {
            return None;
        }
        let lease = config.lease_in_kubernetes();
        let (api, keeper) = Endpoints::new(Settings {
            kubeconfig: config.kubeconfig.clone(),
            api_port: config.api_port,
            vips,
            call_limit: lease.map_or(PATIENCE, |lease| lease.renew_deadline),
            leases_in: lease.map(|lease| lease.namespace.clone()),
        });
        tasks.spawn("the list of API endpoints", keeper.run());
        let (notices, writer) = events::writer(api.clone(), config.node_name.clone());
        tasks.spawn("the Events in Kubernetes", writer);
        Some(Self { api, notices })
    }
}
