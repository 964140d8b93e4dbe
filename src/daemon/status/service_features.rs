//! The `service_features` object of the status: egress, VLANs, conntrack flushes and open connections on this node. Pure.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::features::{CONTINUATION, LabelledLine};
use super::timestamps::Utc;
use crate::daemon::checks::cilium::DataPlane;
use vipcast_controller::dataplane::effects::Effects;

/// The number of egress addresses, and of problems, that the text and the web page list.
const MAX_SHOWN: usize = 10;

/// What the optional features of Services have changed on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ServiceFeatures {
    pub(crate) egress: Vec<Egress>,
    /// The requested VLAN interfaces that this node has.
    pub(crate) vlans: Vec<String>,
    pub(crate) conntrack_entries_deleted: u64,
    pub(crate) problems: Vec<String>,
    /// The number of connections that this node still has to each address that has left it.
    pub(crate) kept_connections: BTreeMap<IpAddr, usize>,
    /// The nodes to which this one forwards the open connections of each address.
    pub(crate) forwarded_connections: BTreeMap<IpAddr, Vec<String>>,
    /// Whether other nodes may forward connections to this one.
    pub(crate) keeps_connections: bool,
    /// Whether this node may have connections that `kept_connections` does not show yet.
    pub(crate) has_uncounted_connections: bool,
    /// When the kept connections of each Service are reset.
    pub(crate) kept_until: BTreeMap<String, String>,
    /// Whether Cilium replaces kube-proxy, so that connections can be neither counted nor kept.
    pub(crate) bypasses_conntrack: bool,
}

/// One address of a Service with egress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Egress {
    pub(crate) service: String,
    pub(crate) address: Option<String>,
    /// The node that serves the address.
    pub(crate) owner: Option<String>,
    /// What this node does with the pods' connections.
    pub(crate) state: String,
    /// The number of pods whose connections this node handles.
    pub(crate) pods: usize,
}

impl Egress {
    /// Whether the node forwards the pods' connections to an owner that does not answer.
    pub(crate) fn is_blocked(&self) -> bool {
        self.state == "blocked"
    }

    fn describe(&self) -> String {
        let Self { service, address, owner, state, pods } = self;
        let address = address.as_deref().unwrap_or("(no address)");
        let owner = owner.as_ref().map_or("no owner".to_owned(), |owner| format!("owner {owner}"));
        let plural = if *pods == 1 { "" } else { "s" };
        format!("{service} as {address}, {owner}: {pods} pod{plural} {state}")
    }
}

impl ServiceFeatures {
    /// The lines for the text and the web page.
    pub(crate) fn describe(&self) -> Vec<LabelledLine> {
        let mut lines = truncated_lines("egress", self.egress.iter().map(Egress::describe));
        if !self.vlans.is_empty() {
            lines.push(("VLANs", self.vlans.join(", ")));
        }
        if self.conntrack_entries_deleted > 0 {
            lines.push(("flush", format!("conntrack entries deleted: {}", self.conntrack_entries_deleted)));
        }
        let kept = self.kept_connections.iter().map(|(address, count)| format!("{address}: open connections: {count}"));
        lines.extend(truncated_lines("kept", kept));
        let forwarded = self.forwarded_connections.iter();
        let forwarded =
            forwarded.map(|(address, nodes)| format!("{address}: open connections go to {}", nodes.join(", ")));
        lines.extend(truncated_lines("relay", forwarded));
        lines.extend(truncated_lines("issues", self.problems.iter().cloned()));
        lines
    }
}

/// The first lines, of which only the very first has the label.
fn truncated_lines(label: &'static str, lines: impl ExactSizeIterator<Item = String>) -> Vec<LabelledLine> {
    let hidden = lines.len().saturating_sub(MAX_SHOWN);
    let labels = std::iter::once(label).chain(std::iter::repeat(CONTINUATION));
    let mut shown: Vec<LabelledLine> = labels.zip(lines.take(MAX_SHOWN)).collect();
    if hidden > 0 {
        shown.push((CONTINUATION, format!("{hidden} more; use --json for all")));
    }
    shown
}

impl ServiceFeatures {
    /// `None` if no Service uses these features.
    pub(crate) fn new(effects: &Effects, data_plane: DataPlane) -> Option<Self> {
        let egress = effects.egress.iter().map(|egress| Egress {
            service: egress.service.to_string(),
            address: egress.address.map(|address| address.to_string()),
            owner: egress.owner.clone(),
            state: egress.treatment.name().to_owned(),
            pods: egress.pods,
        });
        let forwarded = effects.connections.forwarded.iter();
        let forwarded = forwarded.map(|(address, nodes)| (*address, nodes.iter().map(ToString::to_string).collect()));
        let deadlines = effects.connections.deadlines.iter();
        let features = Self {
            bypasses_conntrack: data_plane.is_cilium,
            has_uncounted_connections: effects.connections.is_uncounted,
            kept_until: deadlines.map(|(service, until)| (service.to_string(), Utc(*until).to_string())).collect(),
            kept_connections: effects.connections.carried.clone(),
            forwarded_connections: forwarded.collect(),
            keeps_connections: effects.connections.is_carrier,
            egress: egress.collect(),
            vlans: effects.vlans.clone(),
            conntrack_entries_deleted: effects.flushed,
            problems: effects.problems.values().flatten().cloned().collect(),
        };
        if features == Self::default() { None } else { Some(features) }
    }
}
