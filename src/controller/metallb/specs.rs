//! The specs and statuses of MetalLB's objects. A schema is never stricter than MetalLB's, so some ranges are checked
//! only in translation. Pure.
//!
//! In `specs!`, each field has its JSON name, its Rust name and type, and optionally further schema keywords.

use std::collections::BTreeMap;

use super::schema::{Invalid, specs};
use crate::pools::model::AnyOf;
use vipcast_base::labels::{Requirement, Selector};
use vipcast_settings::shortened;

specs! {
    /// The spec of an IPAddressPool.
    struct PoolSpec {
        "addresses" addresses: Vec<String>,
        "autoAssign" auto_assign: Option<bool> = {"default": true},
        "avoidBuggyIPs" avoids_ends: bool = {"default": false},
        "serviceAllocation" allocation: Option<AllocationSpec>,
    }

    /// Which Services may use a pool, and in which order pools are tried.
    struct AllocationSpec {
        "priority" priority: i64,
        "namespaces" namespaces: Vec<String>,
        "namespaceSelectors" namespace_selectors: Vec<LabelSelector>,
        "serviceSelectors" service_selectors: Vec<LabelSelector>,
    }

    /// The spec of an L2Advertisement.
    struct L2Spec {
        "ipAddressPools" pools: Vec<String>,
        "ipAddressPoolSelectors" pool_selectors: Vec<LabelSelector>,
        "nodeSelectors" node_selectors: Vec<LabelSelector>,
        "serviceSelectors" service_selectors: Vec<LabelSelector>,
        "interfaces" interfaces: Vec<String>,
        "preferredNodeSelectors" preferences: Vec<PreferenceSpec>,
    }

    /// Makes the selected nodes more likely to announce an address.
    struct PreferenceSpec {
        "weight" weight: u32 = {"minimum": 1, "maximum": 100},
        "preference" selector: LabelSelector,
    }

    /// The spec of a BGPAdvertisement.
    struct BgpSpec {
        "ipAddressPools" pools: Vec<String>,
        "ipAddressPoolSelectors" pool_selectors: Vec<LabelSelector>,
        "nodeSelectors" node_selectors: Vec<LabelSelector>,
        "serviceSelectors" service_selectors: Vec<LabelSelector>,
        "aggregationLength" length_v4: Option<i64> = {"default": 32},
        "aggregationLengthV6" length_v6: Option<i64> = {"default": 128},
        "localPref" local_pref: i64,
        "asPathPrepend" prepend: Option<u8> = {"minimum": 1, "maximum": 10},
        "communities" communities: Vec<String>,
        "peers" peers: Vec<String>,
    }

    /// The spec of a BGPPeer.
    struct PeerSpec {
        "myASN" my_asn: u32 = {"minimum": 0, "maximum": 4294967295},
        "localASN" local_asn: Option<u32> = {"minimum": 1, "maximum": 4294967295},
        "peerASN" peer_asn: u32 = {"minimum": 0, "maximum": 4294967295},
        "dynamicASN" dynamic_asn: String = {"enum": ["internal", "external"]},
        "peerAddress" address: String,
        "interface" interface: String,
        "peerPort" port: u16 = {"minimum": 0, "maximum": 65535, "default": 179},
        "sourceAddress" source: String,
        "routerID" router_id: String,
        "nodeSelectors" node_selectors: Vec<LabelSelector>,
        "holdTime" hold_time: String,
        "keepaliveTime" keepalive: String,
        "connectTime" connect_time: String,
        "password" password: String,
        "passwordSecret" secret: SecretReference,
        "bfdProfile" bfd_profile: String,
        "ebgpMultiHop" is_multihop: bool,
        "enableGracefulRestart" graceful_restart: bool,
        "vrf" vrf: String,
        "dualStackAddressFamily" is_dual_stack: bool,
        "disableMP" disables_multiprotocol: bool,
    }

    /// The Secret that holds the password of a peer.
    struct SecretReference {
        "name" name: String,
        "namespace" namespace: String,
    }

    /// The spec of a BFDProfile. Intervals are in milliseconds.
    struct BfdSpec {
        "receiveInterval" receive_interval: Option<u16> = {"minimum": 10, "maximum": 60000},
        "transmitInterval" transmit_interval: Option<u16> = {"minimum": 10, "maximum": 60000},
        "detectMultiplier" multiplier: Option<u8> = {"minimum": 2, "maximum": 255},
        "echoMode" has_echo: bool,
        "echoInterval" echo_interval: Option<u16> = {"minimum": 10, "maximum": 60000},
        "passiveMode" is_passive: bool,
        "minimumTtl" minimum_ttl: Option<u8> = {"minimum": 1, "maximum": 254},
    }

    /// The spec of a Community.
    struct CommunitySpec {
        "communities" aliases: Vec<AliasSpec>,
    }

    /// A name for one community.
    struct AliasSpec {
        "name" name: String,
        "value" value: String,
    }

    /// The status of an IPAddressPool.
    #[derive(serde::Serialize)]
    struct PoolStatus {
        "assignedIPv4" assigned_v4: i64,
        "assignedIPv6" assigned_v6: i64,
        "availableIPv4" available_v4: i64,
        "availableIPv6" available_v6: i64,
    }

    /// The status of a ServiceL2Status.
    #[derive(serde::Serialize)]
    struct L2Status {
        "node" node: String,
        "serviceName" name: String,
        "serviceNamespace" namespace: String,
        "interfaces" interfaces: Vec<InterfaceStatus>,
    }

    #[derive(serde::Serialize)]
    struct InterfaceStatus {
        "name" name: String,
    }

    /// The status of a ServiceBGPStatus.
    #[derive(serde::Serialize)]
    struct BgpStatus {
        "node" node: String,
        "serviceName" name: String,
        "serviceNamespace" namespace: String,
        "peers" peers: Vec<String>,
    }

    /// Kubernetes' `LabelSelector`.
    struct LabelSelector {
        "matchLabels" labels: BTreeMap<String, String>,
        "matchExpressions" expressions: Vec<Expression>,
    }

    /// Kubernetes' `LabelSelectorRequirement`.
    struct Expression {
        "key" key: String,
        "operator" operator: String,
        "values" values: Vec<String>,
    }
}

/// Converts the selectors of `field`.
pub(super) fn any_of(field: &str, selectors: Vec<LabelSelector>) -> Result<AnyOf, Invalid> {
    let converted: Result<_, Invalid> = selectors.into_iter().map(|selector| selector.convert(field)).collect();
    converted.map(AnyOf)
}

impl LabelSelector {
    /// Validates the selector. `field` names it in an error.
    pub(super) fn convert(self, field: &str) -> Result<Selector, Invalid> {
        let mut requirements = Vec::new();
        for (key, value) in self.labels {
            requirements.push(Requirement { key, values: Some([value].into()), is_negated: false });
        }
        for Expression { key, operator, values } in self.expressions {
            let has_values = !values.is_empty();
            let is_negated = match operator.as_str() {
                "In" if has_values => false,
                "NotIn" if has_values => true,
                "Exists" if !has_values => false,
                "DoesNotExist" if !has_values => true,
                _ => {
                    return Err(Invalid::new(
                        format!("{field} has an invalid expression with the operator {}", shortened(&operator)),
                        "expected In or NotIn with values, or Exists or DoesNotExist without",
                    ));
                }
            };
            let values = if has_values { Some(values.into_iter().collect()) } else { None };
            requirements.push(Requirement { key, values, is_negated });
        }
        Ok(Selector(requirements))
    }
}
