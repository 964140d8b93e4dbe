//! The content of a member Lease: a node's liveness, its health and networks, and its progress on the plan.
//!
//! The types are stored as JSON that other releases read too, so their fields cannot be renamed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use super::succession::CellReport;
use crate::election::record::Version;
use crate::liveness::{Contact, Group};
use crate::session::PatienceNotice;
use vipcast_base::vip::Peering;

/// A record with its `resourceVersion`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored<T> {
    pub version: Version,
    pub value: T,
}

/// What a node publishes about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    pub node: String,
    /// The process that writes the Lease.
    pub instance: String,
    pub epoch: Epoch,
    pub state: MemberState,
    /// How long an active epoch must go without renewal before it may be revoked.
    pub duration_seconds: u64,
    pub profile: Profile,
    #[serde(default)]
    pub progress: Progress,
    /// Where the process receives heartbeats.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub contact: Option<Contact>,
    /// The node and its successors, which receive its heartbeats and may revoke the epoch before it expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<Group>,
    /// The group of members that the node watches. It is set only in a large cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cell: Option<CellReport>,
    /// What the members that trade addresses with this one inherit from a false alarm.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub patience: Option<PatienceNotice>,
}

impl Report {
    pub(crate) const fn duration(&self) -> Duration {
        Duration::from_secs(self.duration_seconds)
    }

    /// Whether neither the node's gateway nor its peers answer, although the gateway used to.
    pub(crate) fn has_lost_path(&self) -> bool {
        self.contact.as_ref().is_some_and(|contact| contact.is_path_lost)
    }
}

/// One uninterrupted membership of a node. Assignments are valid only for the epoch that they name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Epoch(pub u64);

/// Whether a member may serve addresses, which also decides how often it renews its Lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum MemberState {
    /// The node serves nothing and renews rarely. Its epoch may be revoked at any time.
    Idle,
    /// The node may serve addresses, and renews every retry period.
    Active,
    /// The epoch has ended, by release or by revocation.
    Revoked,
}

/// The properties that decide which addresses a node can serve.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Profile {
    /// The reasons to prefer other nodes.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub impairments: BTreeSet<Impairment>,
    /// Impairments that the node observes, but that have not lasted long enough to count.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub suspected: BTreeSet<Impairment>,
    /// Impairments and suspicions that have ended in the last seconds.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub recovered: BTreeSet<Impairment>,
    /// The default interface for Service addresses. Empty without ARP.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub interface: String,
    /// The interfaces that have a subnet or that a Service names.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub links: Vec<Attachment>,
    /// What the node's probes show on the links for Services, by interface name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub link_reports: BTreeMap<String, LinkReport>,
    /// The local AS, with BGP.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub asn: Option<u32>,
    /// The ASes on both sides of the BGP sessions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peering: Option<Peering>,
    /// What decides the ORIGIN of the node's routes. `None` without BGP, and before format 5.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub origin: Option<OriginSource>,
    /// How long the node's own routers may keep its routes after it fails.
    pub stale_seconds: u64,
    /// Always set, because the release 1f4b0e4 keeps the plan whole for a member without it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub reads_shards: bool,
    /// Whether the node has no BGP session, if that is no impairment because only ARP addresses are placed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_session: bool,
    /// Softens [`Impairment::NoProxy`]: Cilium's agent runs, and may replace kube-proxy.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_only_agent: bool,
}

impl Profile {
    pub fn penalty(&self) -> Penalty {
        let penalty = self.impairments.iter().fold(Penalty::NONE, |penalty, impairment| penalty.with(*impairment));
        if self.has_only_agent { penalty.softened(Impairment::NoProxy) } else { penalty }
    }

    /// Whether the node announces addresses by ARP and NDP. Otherwise it has only routes.
    pub(crate) const fn uses_arp(&self) -> bool {
        !self.interface.is_empty()
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.impairments.contains(&Impairment::Leaving)
    }

    /// Whether the node is connected and neither drained nor shutting down.
    pub fn is_available(&self) -> bool {
        let disqualifying = [Impairment::Disconnected, Impairment::Drained, Impairment::Leaving];
        !disqualifying.iter().any(|impairment| self.impairments.contains(impairment))
    }

    pub(crate) fn link(&self, name: &str) -> Option<&Attachment> {
        self.links.iter().find(|link| link.names.iter().any(|link_name| link_name == name))
    }

    /// The links on which the node announces by ARP and NDP, unless a Service names an interface.
    pub(crate) fn default_links(&self) -> Vec<&Attachment> {
        // Only a control plane with BGP uses `lo`. L2 advertisements then use the interface of each address's subnet.
        if self.interface == "lo" {
            return self.links.iter().collect();
        }
        self.link(&self.interface).into_iter().collect()
    }
}

/// What decides the ORIGIN of a node's routes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum OriginSource {
    Plan,
    /// The settings pin it, or leave the ORIGIN fence off.
    Setting,
}

/// A reason to prefer other nodes, from least to most severe. None of them stops the last node from serving.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Impairment {
    /// The Node has the label `exclude-from-external-load-balancers`.
    Excluded,
    /// kube-proxy is unhealthy or absent.
    NoProxy,
    /// The Node is NotReady, NetworkUnavailable or deleted.
    NotReady,
    /// The node failed to announce the address in question.
    Failed,
    /// The node has no BGP session, or no carrier on its default interface.
    Disconnected,
    /// The operator has drained the node.
    Drained,
    /// The process is shutting down.
    Leaving,
}

/// Ranks nodes by their impairments; lower is better. A more severe impairment outweighs all lesser ones.
///
/// Each impairment is two bits, at its position in [`Impairment`]. A softened one has only the lower bit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Penalty(u16);

impl Penalty {
    pub(crate) const NONE: Self = Self(0);

    pub(crate) const fn with(self, impairment: Impairment) -> Self {
        Self(self.0 | Self::bits(impairment))
    }

    pub const fn without(self, impairment: Impairment) -> Self {
        Self(self.0 & !Self::bits(impairment))
    }

    /// The part that is due to one impairment.
    pub const fn only(self, impairment: Impairment) -> Self {
        Self(self.0 & Self::bits(impairment))
    }

    const fn softened(self, impairment: Impairment) -> Self {
        Self(self.0 & !(0b10 << (2 * impairment as u16)))
    }

    const fn bits(impairment: Impairment) -> u16 {
        0b11 << (2 * impairment as u16)
    }
}

/// A network address and its prefix length.
pub(crate) type Subnet = (IpAddr, u8);

/// An interface of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Attachment {
    /// The name and the altnames.
    pub names: Vec<String>,
    /// Also unset while probes show that the link drops all packets.
    pub has_carrier: bool,
    pub subnets: BTreeSet<Subnet>,
}

impl Attachment {
    pub fn contains(&self, address: IpAddr) -> bool {
        self.subnet_of(address).is_some()
    }

    /// The first subnet that contains `address`.
    pub(super) fn subnet_of(&self, address: IpAddr) -> Option<Subnet> {
        let mut subnets = self.subnets.iter().copied();
        subnets.find(|(ip, length)| IpNetwork::new(*ip, *length).is_ok_and(|subnet| subnet.contains(address)))
    }
}

/// What the members on one LAN tell each other, so that a node can tell its own dead link from its neighbors' failure.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LinkReport {
    /// Where the other nodes can probe this one, in order of preference.
    pub(crate) addresses: Vec<IpAddr>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) silence: Option<Silence>,
    /// The silences whose neighbors answer this node, by the name of the node that reports each.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) confirms: BTreeMap<String, SilenceId>,
}

/// No neighbor answers on a link, although one used to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Silence {
    pub(crate) id: SilenceId,
    /// The neighbors that the node has tried.
    pub(crate) neighbors: Vec<IpAddr>,
}

/// The start of a silence on its node's wall clock, in microseconds. It keeps a confirmation from covering a later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SilenceId(pub(crate) i64);

/// How far a node has carried out the plan.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Progress {
    /// The last revision of the plan that the node had to acknowledge.
    pub applied: u64,
    /// Set while the node follows per-Service leases, to the revision of the plan that it ignores.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub follows_leases: Option<u64>,
    /// The failed owners whose addresses the node has taken during an API outage.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub replaces: BTreeSet<String>,
    /// Whether the node has stopped serving, and waits to learn if a successor has taken its addresses.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_absent: bool,
    /// Whether the node's routers have no route to an address that the plan has taken from it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_withdrawn: bool,
    /// Addresses that, as of `applied`, are not yet announced or not yet withdrawn.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub pending: BTreeSet<IpAddr>,
    /// If too many are pending to list them, this address and all higher ones count as pending.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pending_from: Option<IpAddr>,
    /// Addresses that the node has recently failed to announce.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub failed: BTreeSet<IpAddr>,
    /// The reason for the first of those failures.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub failure: String,
    /// Addresses that another host on the LAN uses, each with its error message.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub conflicts: BTreeMap<IpAddr, String>,
}

impl Progress {
    pub(crate) fn is_pending(&self, address: IpAddr) -> bool {
        self.pending.contains(&address) || self.pending_from.is_some_and(|first| first <= address)
    }
}
