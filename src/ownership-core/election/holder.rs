//! Tracks what kind of program holds the lease: a vipcast that places Service addresses, or another one. Pure.
//!
//! The elector does not publish this. Service placement and the log need it, so the participant records it.

use crate::election::Leadership;
use crate::election::record::Record;
use crate::kube_vip::holder::Holder;

/// The kind of the current holder, and of this node's predecessor.
#[derive(Clone, Debug, Default)]
pub(super) struct HolderTracker {
    /// The holder in the last record that had one. That record may be a stale watch event.
    last_seen: Option<SeenHolder>,
    /// The kind of the last holder that the elector has accepted.
    accepted_kind: Holder,
    /// The last other holder, if it is not a vipcast and has not released the lease. Its routes carry no term.
    foreign_predecessor: Option<String>,
}

#[derive(Clone, Debug)]
struct SeenHolder {
    node: String,
    kind: Holder,
}

impl HolderTracker {
    /// Applies a record from a watch event or a response. `own_node` is this node's name.
    pub(super) fn observe(&mut self, record: &Record, own_node: &str) {
        let Some(holder) = record.spec.holder() else {
            self.foreign_predecessor = None;
            return;
        };
        self.last_seen = Some(SeenHolder { node: holder.to_owned(), kind: Holder::of(record) });
        if holder != own_node {
            self.foreign_predecessor = if record.is_of_vipcast() { None } else { Some(holder.to_owned()) };
        }
    }

    /// Returns the kind of the holder. It changes only once `leadership` shows that the elector has accepted the
    /// holder's record.
    pub(super) fn update_kind(&mut self, leadership: &Leadership, own_node: &str) -> Holder {
        let holder = match leadership {
            // During a handover the record already names the successor.
            Leadership::Held { successor, .. } => Some(successor.as_deref().unwrap_or(own_node)),
            Leadership::Follower { holder, .. } => holder.as_deref(),
        };
        if let Some(seen) = &self.last_seen
            && holder == Some(seen.node.as_str())
        {
            self.accepted_kind = seen.kind;
        }
        self.accepted_kind
    }

    /// The previous holder's name if it was not a vipcast. It is returned once.
    pub(super) fn take_foreign_predecessor(&mut self) -> Option<String> {
        self.foreign_predecessor.take()
    }
}
