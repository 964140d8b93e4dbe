//! The parts of a Kubernetes Service that vipcast reads.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Deserializer};

use crate::base::vip::ObjectName;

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
    /// Whether deletion is blocked by the load balancer finalizer.
    pub awaits_cleanup: bool,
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

    /// The distinct addresses in the status, in its order.
    pub(in crate::controller) fn ingress(&self) -> Vec<IpAddr> {
        let entries = self.status.load_balancer.ingress.iter();
        let mut addresses: Vec<IpAddr> = entries.filter_map(|ingress| ingress.ip.as_ref()?.parse().ok()).collect();
        // The status may come from another controller, which can repeat an address.
        let mut seen = BTreeSet::new();
        addresses.retain(|address| seen.insert(*address));
        addresses
    }
}

/// Deserializes `null`, which Go writes for an empty list, as the default value.
pub(in crate::controller) fn or_default<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(
    from: D,
) -> Result<T, D::Error> {
    Ok(Option::deserialize(from)?.unwrap_or_default())
}

/// `ServiceSpec`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ServiceSpec {
    /// The Service type. Only `LoadBalancer` is managed.
    #[serde(rename = "type")]
    pub kind: String,
    /// The deprecated field for requesting one address.
    #[serde(rename = "loadBalancerIP")]
    pub load_balancer_ip: Option<String>,
    /// The ClusterIPs, or the string `None`.
    #[serde(rename = "clusterIPs", deserialize_with = "or_default")]
    pub cluster_ips: Vec<String>,
    /// The load balancer implementation that manages the Service.
    pub load_balancer_class: Option<String>,
    /// `Local`: only nodes with an endpoint serve it.
    pub external_traffic_policy: Option<String>,
    /// The labels of its pods.
    #[serde(deserialize_with = "or_default")]
    pub selector: BTreeMap<String, String>,
    /// `IPv4`, `IPv6` or both.
    #[serde(deserialize_with = "or_default")]
    pub ip_families: Vec<String>,
    /// The dual-stack policy.
    pub ip_family_policy: Option<String>,
    /// The ports.
    #[serde(deserialize_with = "or_default")]
    pub ports: Vec<Port>,
}

/// `ServicePort`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub struct Port {
    /// `TCP`, `UDP` or `SCTP`.
    #[serde(default)]
    pub protocol: String,
    /// The number.
    pub port: u16,
}

impl Port {
    /// The protocol's number in IP.
    #[must_use]
    pub fn number(&self) -> u8 {
        match self.protocol.as_str() {
            "UDP" => 17,
            "SCTP" => 132,
            _ => 6,
        }
    }
}

/// `ServiceStatus`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ServiceStatus {
    /// The load balancer status.
    #[serde(deserialize_with = "or_default")]
    pub load_balancer: LoadBalancer,
    /// The conditions.
    #[serde(deserialize_with = "or_default")]
    pub conditions: Vec<StatusCondition>,
}

/// `LoadBalancerStatus`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct LoadBalancer {
    /// The addresses.
    #[serde(deserialize_with = "or_default")]
    pub ingress: Vec<Ingress>,
}

/// `LoadBalancerIngress`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Ingress {
    /// An address.
    pub ip: Option<String>,
}

/// `Condition`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct StatusCondition {
    /// The condition type.
    #[serde(rename = "type")]
    pub kind: String,
}
