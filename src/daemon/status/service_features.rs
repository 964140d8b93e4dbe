//! The `service_features` object of the status: egress, VLANs and conntrack flushes on this node. Pure.

use serde::{Deserialize, Serialize};

/// The number of egress addresses, and of problems, that the text and the web page list.
const MAX_SHOWN: usize = 10;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ServiceFeatures {
    pub(crate) egress: Vec<Egress>,
    /// The requested VLAN interfaces that this node has.
    pub(crate) vlans: Vec<String>,
    pub(crate) conntrack_entries_deleted: u64,
    pub(crate) problems: Vec<String>,
}

/// One address of a Service with egress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Egress {
    pub(crate) service: String,
    pub(crate) address: Option<String>,
    pub(crate) owner: Option<String>,
    /// What this node does with the pods' connections.
    pub(crate) state: String,
    /// The number of pods whose connections this node handles.
    pub(crate) pods: usize,
}

impl ServiceFeatures {
    /// The lines for the text and the web page, each with its label.
    pub(crate) fn describe(&self) -> Vec<(&'static str, String)> {
        let line = |Egress { service, address, owner, state, pods }: &Egress| {
            let owner = owner.as_ref().map_or("no owner".to_owned(), |owner| format!("owner {owner}"));
            let plural = if *pods == 1 { "" } else { "s" };
            format!(
                "{service} as {}, {owner}: {pods} pod{plural} {state}",
                address.as_deref().unwrap_or("(no address)")
            )
        };
        let mut lines = shortened("egress", self.egress.iter().map(line));
        lines.extend((!self.vlans.is_empty()).then(|| ("VLANs", self.vlans.join(", "))));
        let deleted = self.conntrack_entries_deleted;
        lines.extend((deleted > 0).then(|| ("flush", format!("conntrack entries deleted: {deleted}"))));
        lines.extend(shortened("issues", self.problems.iter().cloned()));
        lines
    }
}

/// The first lines, of which only the very first has the label.
fn shortened(label: &'static str, lines: impl ExactSizeIterator<Item = String>) -> Vec<(&'static str, String)> {
    let more = lines.len().checked_sub(MAX_SHOWN).filter(|more| *more > 0);
    let lines = lines.take(MAX_SHOWN).chain(more.map(|more| format!("{more} more; use --json for all")));
    std::iter::once(label).chain(std::iter::repeat("")).zip(lines).collect()
}

#[cfg(feature = "daemon")]
impl ServiceFeatures {
    /// `None` if no Service uses these features.
    pub(crate) fn new(effects: &crate::controller::effects::Effects) -> Option<Self> {
        let egress = effects.egress.iter().map(|one| Egress {
            service: one.service.to_string(),
            address: one.address.map(|address| address.to_string()),
            owner: one.owner.clone(),
            state: one.treatment.name().to_owned(),
            pods: one.pods,
        });
        let all = Self {
            egress: egress.collect(),
            vlans: effects.vlans.clone(),
            conntrack_entries_deleted: effects.flushed,
            problems: effects.problems.values().flatten().cloned().collect(),
        };
        (all != Self::default()).then_some(all)
    }
}
