//! The parts of a Kubernetes Service that vipcast reads. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Deserializer};

use super::ASSIGNED;
use vipcast_base::ip_version::IpVersion;
use vipcast_base::vip::ObjectName;

/// The protocols that have ports, with their IANA numbers.
pub(crate) const PROTOCOLS: [(&str, u8); 3] = [(TCP, IPPROTO_TCP), ("UDP", 17), ("SCTP", 132)];
pub(crate) const TCP: &str = "TCP";
const IPPROTO_TCP: u8 = 6;

/// The fields of a Service that vipcast reads.
#[derive(Clone, Debug, Default)]
pub struct ServiceObject {
    /// The name.
    pub name: String,
    /// The namespace.
    pub namespace: String,
    /// Distinguishes the Service from a later one with the same name.
    pub uid: String,
    /// The creation time, in seconds since 1970.
    pub created: i64,
    /// The annotations.
    pub annotations: BTreeMap<String, String>,
    /// Whether it is being deleted.
    pub is_deleted: bool,
    /// Whether it has the finalizer of a cloud provider or of ServiceLB.
    pub has_cleanup_finalizer: bool,
    /// The spec.
    pub spec: ServiceSpec,
    /// The status.
    pub status: ServiceStatus,
}

impl ServiceObject {
    /// The namespace and name.
    #[must_use]
    pub fn full_name(&self) -> ObjectName {
        ObjectName::new(&self.namespace, &self.name)
    }

    /// The trimmed value of an annotation, unless it is empty.
    pub(super) fn annotation(&self, key: &str) -> Option<&str> {
        self.annotations.get(key).map(|text| text.trim()).filter(|text| !text.is_empty())
    }

    /// Whether an annotation is `true`.
    pub(super) fn is_enabled(&self, key: &str) -> bool {
        self.annotation(key) == Some("true")
    }

    /// Whether vipcast wrote the addresses in the status.
    pub(crate) fn is_status_ours(&self) -> bool {
        self.status.conditions.iter().any(|condition| condition.kind == ASSIGNED)
    }

    /// The distinct addresses in the status, in its order.
    pub(crate) fn ingress(&self) -> Vec<IpAddr> {
        let entries = self.status.load_balancer.ingress.iter();
        let mut addresses: Vec<IpAddr> = entries.filter_map(|ingress| ingress.ip.as_ref()?.parse().ok()).collect();
        // The status may come from another controller, which can repeat an address.
        let mut seen = BTreeSet::new();
        addresses.retain(|address| seen.insert(*address));
        addresses.shrink_to_fit();
        addresses
    }
}

/// Deserializes `null`, which Go writes for an empty list, as the default value.
pub(crate) fn or_default<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(from: D) -> Result<T, D::Error> {
    Ok(Option::deserialize(from)?.unwrap_or_default())
}

/// `ServiceSpec`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ServiceSpec {
    /// The Service type. Only `LoadBalancer` is managed.
    #[serde(rename = "type")]
    pub(crate) kind: String,
    /// The deprecated field for requesting one address.
    #[serde(rename = "loadBalancerIP")]
    pub(crate) load_balancer_ip: Option<String>,
    /// The ClusterIPs, or the string `None`.
    #[serde(rename = "clusterIPs", deserialize_with = "or_default")]
    pub(crate) cluster_ips: Vec<String>,
    /// The load balancer implementation that manages the Service.
    pub(crate) load_balancer_class: Option<String>,
    /// `Local`: only nodes with an endpoint serve it.
    pub(crate) external_traffic_policy: Option<String>,
    /// The labels of its pods.
    #[serde(deserialize_with = "or_default")]
    pub(crate) selector: BTreeMap<String, String>,
    /// `IPv4`, `IPv6` or both.
    #[serde(deserialize_with = "or_default")]
    pub(crate) ip_families: Vec<String>,
    /// The dual-stack policy.
    pub(crate) ip_family_policy: Option<String>,
    /// The ports.
    #[serde(deserialize_with = "or_default")]
    pub(crate) ports: Vec<Port>,
    /// The only networks whose clients may connect.
    #[serde(rename = "loadBalancerSourceRanges", deserialize_with = "or_default")]
    pub(crate) source_ranges: Vec<String>,
    /// Addresses that kube-proxy captures, and that vipcast does not announce.
    #[serde(rename = "externalIPs", deserialize_with = "or_default")]
    pub(crate) external_ips: Vec<String>,
}

impl ServiceSpec {
    pub(crate) fn is_load_balancer(&self) -> bool {
        self.kind == "LoadBalancer"
    }

    /// Whether only nodes with an endpoint serve the Service.
    pub(crate) fn is_local(&self) -> bool {
        self.external_traffic_policy.as_deref() == Some("Local")
    }

    /// Whether the Service can use an IP family. One that lists none can use both.
    pub(crate) fn has_family(&self, family: IpVersion) -> bool {
        self.ip_families.is_empty() || self.ip_families.iter().any(|name| name == family.name())
    }

    /// The trimmed `loadBalancerIP`, unless it is empty.
    pub(super) fn requested_address(&self) -> Option<&str> {
        self.load_balancer_ip.as_deref().map(str::trim).filter(|text| !text.is_empty())
    }
}

/// `ServicePort`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub struct Port {
    /// `TCP`, `UDP` or `SCTP`.
    #[serde(default)]
    pub(crate) protocol: String,
    /// The number.
    pub(crate) port: u16,
}

impl Port {
    /// The protocol's number in IP. As in Kubernetes, the default is TCP.
    #[must_use]
    pub(crate) fn number(&self) -> u8 {
        let known = PROTOCOLS.into_iter().find(|(name, _)| *name == self.protocol);
        known.map_or(IPPROTO_TCP, |(_, number)| number)
    }
}

/// `ServiceStatus`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ServiceStatus {
    /// The load balancer status.
    #[serde(deserialize_with = "or_default")]
    pub(crate) load_balancer: LoadBalancer,
    /// The conditions.
    #[serde(deserialize_with = "or_default")]
    pub(crate) conditions: Vec<StatusCondition>,
}

/// `LoadBalancerStatus`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct LoadBalancer {
    /// The addresses.
    #[serde(deserialize_with = "or_default")]
    pub(crate) ingress: Vec<Ingress>,
}

/// `LoadBalancerIngress`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Ingress {
    /// An address.
    pub(crate) ip: Option<String>,
}

/// `Condition`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct StatusCondition {
    /// The condition type.
    #[serde(rename = "type")]
    pub(crate) kind: String,
}
