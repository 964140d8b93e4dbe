//! What the announcer has observed of this node's VIPs. Elections, placement and the status read it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::time::Instant;
use super::vip::Vip;

/// The current state of this node's VIPs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AnnouncerState {
    /// The bound VIPs.
    pub(crate) bound: BTreeSet<Vip>,
    /// The last bind or unbind error of each VIP.
    pub(crate) failures: BTreeMap<Vip, BindFailure>,
    /// The advertisement state.
    pub(crate) backend: BackendStatus,
}

/// A failure to bind or unbind an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BindFailure {
    /// A fragment that fits after "failed to ".
    pub text: String,
    /// Whether every node would fail in the same way.
    pub is_everywhere: bool,
}

impl BindFailure {
    pub(crate) fn local(text: impl Into<String>) -> Self {
        Self { text: text.into(), is_everywhere: false }
    }
}

impl fmt::Display for BindFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// A LAN or routing table to which a VIP is advertised. BGP peers are reported in their own status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Recipient {
    /// Its display name.
    pub(crate) name: String,
    /// When the advertisement began.
    pub(crate) since: Instant,
}

/// The advertisement state that a backend reports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BackendStatus {
    /// VIPs that may still attract traffic: advertised, or withdrawn without confirmation.
    pub(crate) outstanding: BTreeSet<Vip>,
    /// VIPs advertised to all reachable recipients, with the term of the advertisement.
    pub(crate) advertised: BTreeMap<Vip, u64>,
    /// VIPs that another host has claimed since this node last announced them.
    pub(crate) contested: BTreeSet<Vip>,
    /// Where each VIP is advertised.
    pub(crate) recipients: BTreeMap<Vip, Vec<Recipient>>,
    /// VIPs that this node cannot announce on the LAN although another node might, with the reason.
    pub(crate) lan_errors: BTreeMap<Vip, String>,
    /// Problems to show in the status.
    pub(crate) warnings: BTreeMap<Vip, String>,
}

impl BackendStatus {
    /// The state of two backends together, either of which may be disabled.
    pub(crate) fn combine(first: Option<Self>, second: Option<Self>) -> Option<Self> {
        match (first, second) {
            (Some(first), Some(second)) => Some(first.merge(second)),
            (first, second) => first.or(second),
        }
    }

    /// Merges two backends' states. A VIP counts as advertised, or as taken over, only if both agree.
    fn merge(mut self, other: Self) -> Self {
        self.outstanding.extend(other.outstanding);
        self.advertised.retain(|vip, term| other.advertised.get(vip) == Some(term));
        self.contested.retain(|vip| other.contested.contains(vip));
        self.lan_errors.extend(other.lan_errors);
        for (vip, recipients) in other.recipients {
            self.recipients.entry(vip).or_default().extend(recipients);
        }
        for (vip, addition) in other.warnings {
            let warning = self.warnings.entry(vip).or_default();
            if !warning.is_empty() {
                warning.push_str("; ");
            }
            warning.push_str(&addition);
        }
        self
    }
}
