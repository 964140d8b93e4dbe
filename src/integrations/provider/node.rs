//! Publishes the BGP annotations and the labels of the local Node.

use std::net::IpAddr;
use std::time::Duration;

use super::annotations;
use super::publisher::{Publisher, Reported};
use crate::kube::nodes::{Lookup, NodeWatch};
use crate::kube::{EndpointSettings, EndpointUpdater, Endpoints};
use vipcast_base::message::Message;
use vipcast_runtime::publish;
use vipcast_settings::{Config, ProviderConfig};

/// Timeout of one API request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Keys under which problems are reported.
const NODE: &str = "node";
const ANNOTATIONS: &str = "annotations";

/// Follows the local Node, with an API client of its own.
#[derive(Debug)]
pub(super) struct NodeProvider {
    endpoints: Endpoints,
    /// Maintains `endpoints` while the provider runs.
    updater: EndpointUpdater,
    nodes: NodeWatch,
    dependencies: NodeDependencies,
}

impl NodeProvider {
    /// Returns `None` if the configuration does not depend on the Node. API requests never go through `vips`.
    pub(super) fn new(config: &Config, vips: publish::Receiver<Vec<IpAddr>>, nodes: &NodeWatch) -> Option<Self> {
        let prefix = match &config.provider {
            Some(ProviderConfig::Annotations { prefix }) => Some(prefix.clone()),
            Some(ProviderConfig::Metal(_)) | None => None,
        };
        if prefix.is_none() && !config.depends_on_labels {
            return None;
        }
        // The daemon's shared client is created later, from the configuration that this provider completes.
        let (endpoints, updater) = EndpointUpdater::new(EndpointSettings::new(config, vips, REQUEST_TIMEOUT));
        let dependencies = NodeDependencies { prefix, wants_labels: config.depends_on_labels };
        Some(Self { endpoints, updater, nodes: nodes.clone(), dependencies })
    }

    /// Runs until the process exits. The last valid settings are kept during an API outage and if the Node is deleted.
    pub(super) async fn run(self, publisher: Publisher) {
        let Self { endpoints, updater, nodes, dependencies } = self;
        let mut local_node = nodes.local(&endpoints);
        local_node.mark_changed();

        let publish = async {
            while local_node.changed().await.is_ok() {
                let lookup = Lookup::clone(&local_node.get_and_update());
                publisher.change(|reported| dependencies.report(lookup, reported));
            }
        };
        tokio::join!(updater.run(), publish);
    }
}

/// Which parts of the Node the configuration depends on.
#[derive(Debug)]
struct NodeDependencies {
    /// The prefix of the annotations to read, if any.
    prefix: Option<String>,
    wants_labels: bool,
}

impl NodeDependencies {
    /// Stores the selected parts of the Node, or else why it was not found.
    fn report(&self, lookup: Lookup, reported: &mut Reported) {
        let node = match lookup {
            Lookup::Found(node) => node,
            Lookup::Pending(reason) | Lookup::Failed(reason) => return reported.set_errors(NODE, vec![reason]),
        };
        reported.set_errors(NODE, Vec::new());
        if let Some(prefix) = &self.prefix {
            let provided = annotations::read(prefix, &node.name, &node.annotations);
            let provided = provided.map_err(|errors| errors.into_iter().map(Message::plain).collect());
            reported.set_provided(ANNOTATIONS, provided);
        }
        if self.wants_labels {
            reported.learned.node_labels = Some(node.labels);
        }
    }
}
