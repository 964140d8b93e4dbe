//! The parts of a Node object that vipcast reads. Omitting the rest saves memory in a large cluster.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::NodeAddress;
use kube::ResourceExt as _;
use kube::api::ObjectMeta;
use serde::Deserialize;

use crate::integrations::kube::inventory::NodeInfo;
use crate::integrations::kube::partial::{metadata, resource};

/// The fields of a Node that vipcast reads.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Node {
    #[serde(deserialize_with = "metadata")]
    pub(super) metadata: ObjectMeta,
    spec: Option<NodeSpec>,
    status: Option<NodeStatus>,
}

#[derive(Clone, Debug, Deserialize)]
struct NodeSpec {
    unschedulable: Option<bool>,
    #[serde(rename = "podCIDRs")]
    pod_networks: Option<Vec<String>>,
}

#[derive(Clone, Debug, Deserialize)]
struct NodeStatus {
    addresses: Option<Vec<NodeAddress>>,
    conditions: Option<Vec<NodeCondition>>,
}

#[derive(Clone, Debug, Deserialize)]
struct NodeCondition {
    #[serde(rename = "type")]
    kind: String,
    status: String,
}

resource!(Node, ClusterResourceScope, "Node", "", "nodes");

impl Node {
    /// Its IP addresses, without the hostnames in the same list. InternalIPs come first, because other nodes may
    /// have no route to an ExternalIP.
    pub(crate) fn addresses(&self) -> Vec<IpAddr> {
        let all = self.status.iter().flat_map(|status| status.addresses.iter().flatten());
        let (internal, others): (Vec<_>, Vec<_>) = all.partition(|entry| entry.type_ == "InternalIP");
        internal.into_iter().chain(others).filter_map(|entry| entry.address.parse().ok()).collect()
    }

    /// Whether a condition is true. `None` if the Node does not report it.
    fn condition(&self, kind: &str) -> Option<bool> {
        let conditions = self.status.as_ref()?.conditions.as_ref()?;
        let condition = conditions.iter().find(|condition| condition.kind == kind)?;
        Some(condition.status == "True")
    }

    pub(super) fn is_cordoned(&self) -> bool {
        self.spec.as_ref().and_then(|spec| spec.unschedulable).unwrap_or_default()
    }

    pub(crate) fn info(&self) -> NodeInfo {
        let is_network_unavailable = self.condition("NetworkUnavailable") == Some(true);
        // A Node that does not report the condition counts as ready.
        let is_ready = self.condition("Ready") != Some(false) && !is_network_unavailable;
        let pod_networks = self.spec.iter().flat_map(|spec| spec.pod_networks.iter().flatten());
        let pod_networks = pod_networks.filter_map(|text| text.parse().ok()).collect();
        NodeInfo {
            uid: self.uid().unwrap_or_default(),
            labels: self.labels().clone(),
            is_ready,
            is_network_unavailable,
            pod_networks,
        }
    }
}
