//! Why a node does not serve a Service. Performs no I/O.

use std::fmt;

use super::advertised::EXCLUSION_REMEDY;
use crate::findings::{NO_ENDPOINTS, service_error};
use crate::pools::model::EXCLUDE_LABEL;
use vipcast_base::annotations::OPTIONS;
use vipcast_base::findings::{Code, Finding};
use vipcast_base::ip_version::IpVersion;
use vipcast_base::message::Message;
use vipcast_base::vip::ObjectName;

/// Why this node does not serve an address. The variant decides who reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UnservedReason {
    /// No node can. Every verdict has room for a reason, so the largest is boxed.
    Everywhere(Box<(Code, Message)>),
    NoEndpoints {
        family: IpVersion,
    },
    /// The Service has no usable address.
    NoAddress(&'static str),
    /// The Service's BGP options are invalid.
    InvalidOptions,
    /// Placement sees this from the node's labels and interfaces, or from the Service's endpoints.
    Ineligible(String),
    /// Only this node knows.
    NodeLocal(String),
    /// This healthier node serves instead.
    YieldsTo(String),
    /// The plan has no entry for the address.
    Unplaced,
}

impl UnservedReason {
    pub(super) const AWAITS_POOL: Self = Self::NoAddress("waiting for an address from the pool");

    pub(crate) fn everywhere(code: Code, message: Message) -> Self {
        Self::Everywhere(Box::new((code, message)))
    }

    /// This node is excluded from load balancers, as kubeadm's control-plane nodes are.
    pub(crate) fn excluded() -> Self {
        Self::Ineligible(format!("this node has the label {EXCLUDE_LABEL}; to serve here, {EXCLUSION_REMEDY}"))
    }

    /// Whether the reason applies to all nodes, and so has a [finding](Self::finding) of its own.
    pub(crate) const fn is_cluster_wide(&self) -> bool {
        matches!(self, Self::Everywhere(_) | Self::NoEndpoints { .. })
    }

    /// The reason, if other nodes cannot see it.
    pub(crate) fn local_problem(&self) -> Option<String> {
        if let Self::NodeLocal(reason) = self { Some(reason.clone()) } else { None }
    }

    /// The finding about the Service. `None` if another check knows more.
    pub(crate) fn finding(&self, service: &ObjectName) -> Option<Finding> {
        match self {
            Self::Everywhere(reason) => {
                let (code, message) = &**reason;
                Some(service_error(code.clone(), service, message))
            }
            Self::NoEndpoints { .. } => {
                let remedy = "check the Service's selector and the readiness of its pods";
                Some(service_error(NO_ENDPOINTS, service, &Message::new(self.to_string(), remedy)))
            }
            // The refusals, the pool's error or the wait for an address become the finding.
            Self::NoAddress(_) | Self::InvalidOptions => None,
            // Another node may serve. The survey of the members reports it if none does.
            Self::Ineligible(_) | Self::NodeLocal(_) | Self::Unplaced => None,
            // The node has one finding for all its Services.
            Self::YieldsTo(_) => None,
        }
    }
}

impl fmt::Display for UnservedReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Everywhere(reason) => write!(f, "{}", reason.1),
            Self::NoEndpoints { family } => write!(f, "no ready {family} endpoints"),
            Self::NoAddress(reason) => f.write_str(reason),
            Self::InvalidOptions => write!(f, "annotation {OPTIONS} is invalid"),
            Self::Ineligible(reason) | Self::NodeLocal(reason) => f.write_str(reason),
            Self::YieldsTo(node) => write!(f, "this node is unhealthy and {node} is not"),
            Self::Unplaced => f.write_str("not assigned to any node; see the Service's Events"),
        }
    }
}
