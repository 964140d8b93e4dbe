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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kube::nodes::LocalNode;
    use vipcast_settings::testing::config;

    fn found(node_asn: &str) -> Lookup {
        let annotations = json!({
            "x.io/node-asn": node_asn, "x.io/src-ip": "10.0.0.11", "x.io/peer-asn": "65001", "x.io/peer-ip": "10.0.0.1",
        });
        let annotations = serde_json::from_value(annotations).unwrap();
        let labels = [("rack".to_owned(), "a".to_owned())].into();
        Lookup::Found(LocalNode { name: "n1".to_owned(), labels, annotations, is_cordoned: false })
    }

    /// What the provider reads of the Node. It does not run.
    fn dependencies(prefix: Option<&str>, depends_on_labels: bool) -> Option<NodeDependencies> {
        let provider = prefix.map(|prefix| ProviderConfig::Annotations { prefix: prefix.to_owned() });
        let config = Config { provider, depends_on_labels, ..config(&[], &[]) };
        let (nodes, _task) = NodeWatch::new("n1".to_owned());
        NodeProvider::new(&config, publish::constant(Vec::new()), &nodes).map(|provider| provider.dependencies)
    }

    #[test]
    fn only_the_parts_of_the_node_that_the_configuration_needs_are_published() {
        let published = |(prefix, depends_on_labels)| {
            let mut reported = Reported::default();
            dependencies(prefix, depends_on_labels)?.report(found("65010"), &mut reported);
            Some((reported.learned.provided.is_some(), reported.learned.node_labels.is_some()))
        };
        let cases = [(None, false), (Some("x.io"), false), (None, true)];
        assert_eq!(cases.map(published), [None, Some((true, false)), Some((false, true))]);
    }

    #[test]
    fn the_last_valid_peers_outlast_a_deleted_node_and_an_invalid_annotation() {
        let dependencies = dependencies(Some("x.io"), true).unwrap();
        let mut reported = Reported::default();
        for (lookup, local_as, sources_of_errors) in [
            (Lookup::Pending("no answer".into()), None, &[NODE][..]),
            (found("65010"), Some(65010), &[]),
            (Lookup::Failed("deleted".into()), Some(65010), &[NODE]),
            (found("x"), Some(65010), &[ANNOTATIONS]),
            (found("65011"), Some(65011), &[]),
        ] {
            dependencies.report(lookup, &mut reported);
            assert_eq!(reported.learned.provided.as_ref().and_then(|provided| provided.local_as), local_as);
            assert_eq!(Vec::from_iter(reported.errors.keys()), sources_of_errors);
        }
    }
}
