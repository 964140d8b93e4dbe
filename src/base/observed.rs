//! What the announcer has observed of this node's VIPs. Elections, placement and the status read it.
//!
//! A *backend* is one mechanism that announces VIPs: BGP, ARP and NDP, a routing table or Elastic IPs.

mod combined;

use std::fmt;

use super::keyed::{Map, Set};
use super::time::Instant;
use super::vip::Vip;
pub(crate) use combined::{Agreement, CombinedStatus};

/// The current state of this node's VIPs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AnnouncerState {
    /// The VIPs that are on this node: bound, or answered for by the process instead.
    pub(crate) bound: Set<Vip>,
    /// The last bind or unbind error of each VIP.
    pub(crate) failures: Map<Vip, BindFailure>,
    /// The advertisement state.
    pub(crate) backend: BackendStatus,
}

/// A failure to bind or unbind an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BindFailure {
    /// A fragment that fits after "failed to ".
    pub text: String,
    /// Whether every node would fail in the same way, as with an address conflict.
    pub is_everywhere: bool,
}

impl BindFailure {
    /// A failure of this node alone, which a failover may fix.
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
    pub(crate) outstanding: Set<Vip>,
    /// VIPs advertised to all reachable recipients, with the term of the advertisement.
    pub(crate) advertised: Map<Vip, u64>,
    /// VIPs that another host has claimed since this node last announced them.
    pub(crate) contested: Set<Vip>,
    /// Where each VIP is advertised.
    pub(crate) recipients: Map<Vip, Vec<Recipient>>,
    /// VIPs that this node cannot announce on the LAN although another node might, with the reason.
    pub(crate) lan_errors: Map<Vip, String>,
    /// Problems to show in the status.
    pub(crate) warnings: Map<Vip, String>,
}

impl BackendStatus {
    /// The VIPs whose state differs in `earlier`. One may be listed several times.
    fn changed_vips<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = &'a Vip> {
        self.outstanding
            .changed_keys(&earlier.outstanding)
            .chain(self.advertised.changed_keys(&earlier.advertised))
            .chain(self.contested.changed_keys(&earlier.contested))
            .chain(self.recipients.changed_keys(&earlier.recipients))
            .chain(self.lan_errors.changed_keys(&earlier.lan_errors))
            .chain(self.warnings.changed_keys(&earlier.warnings))
    }
}
