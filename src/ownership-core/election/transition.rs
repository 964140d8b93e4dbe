//! Why the lease has passed to this node, for its Event and the status. Pure.
//!
//! Only a leader knows why it gives the lease up, and it may exit before it can record an Event. It therefore leaves a
//! note in the record that offers or releases the lease.

use std::fmt;
use std::ops::Not;

use serde::{Deserialize, Serialize};

use super::record::Record;
use vipcast_base::text::elide;

const DEPARTURE: &str = "vipcast.io/departure";
/// The most bytes of the reason in a note. It may quote a server's error.
const MAX_REASON: usize = 256;

/// A leader's note in the record that offers or releases the lease. It is stored as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Departure {
    /// The record's `renewTime` in Unix microseconds. Other programs copy the annotation, but change the time.
    renewed: i64,
    node: String,
    /// Text for humans.
    reason: String,
    /// Whether the leader hands over only because it has no BGP session.
    #[serde(default, skip_serializing_if = "Not::not")]
    needs_session: bool,
}

impl Departure {
    /// Whether the offer in `record` is meant only for a node with a BGP session.
    pub(super) fn needs_session(record: &Record) -> bool {
        Self::of(record).is_some_and(|note| note.needs_session)
    }

    /// The note that was written for this very record.
    fn of(record: &Record) -> Option<Self> {
        let note: Self = serde_json::from_str(record.annotations.get(DEPARTURE)?).ok()?;
        if record.spec.renew_time?.0 == note.renewed { Some(note) } else { None }
    }

    /// Stores the note of `node` in a record, or removes an earlier one if there is no `reason`.
    pub(super) fn write(record: &mut Record, node: &str, reason: Option<&str>, needs_session: bool) {
        record.annotations.remove(DEPARTURE);
        let (Some(reason), Some(renew_time)) = (reason, record.spec.renew_time) else { return };
        let reason = elide(reason, MAX_REASON).into_owned();
        let note = Self { renewed: renew_time.0, node: node.to_owned(), reason, needs_session };
        if let Ok(text) = serde_json::to_string(&note) {
            record.annotations.insert(DEPARTURE.to_owned(), text);
        }
    }
}

/// What has allowed this node to acquire the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Basis {
    /// The Lease did not exist.
    Absent,
    Offered,
    Released,
    /// Heartbeats have shown that the holder has failed.
    Failed,
    Expired,
    /// An etcd restore has brought back an old record.
    RolledBack,
    /// A previous process on this node held it.
    Resumed,
    /// Another process on this node holds it too.
    Joined,
    /// This process was still the stored holder, after its leadership had lapsed.
    Renewed,
}

/// How this node has become the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transition {
    pub basis: Basis,
    /// The former holder, if one is known.
    pub from: Option<String>,
    /// Why it gave the lease up, if it has left a note.
    pub reason: Option<String>,
}

impl Transition {
    /// `replaced` is the record that the claim replaces, and `last_holder` the last one that this process has seen.
    pub(super) fn new(basis: Basis, replaced: Option<&Record>, last_holder: Option<&str>) -> Self {
        match replaced.and_then(Departure::of) {
            Some(Departure { node, reason, .. }) if matches!(basis, Basis::Offered | Basis::Released) => {
                Self { basis, from: Some(node), reason: Some(elide(&reason, MAX_REASON).into_owned()) }
            }
            Some(_) | None => Self { basis, from: last_holder.map(str::to_owned), reason: None },
        }
    }
}

impl fmt::Display for Transition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let from = self.from.as_deref().unwrap_or("an unknown holder");
        match self.basis {
            Basis::Absent if self.from.is_none() => f.write_str("the lease is new"),
            Basis::Absent => write!(f, "takeover from {from} (its lease no longer existed)"),
            Basis::Offered => write!(f, "handover from {from}"),
            Basis::Released => write!(f, "released by {from}"),
            Basis::Failed => write!(f, "takeover from {from} (its heartbeats stopped)"),
            Basis::Expired => write!(f, "takeover from {from} (it did not renew the lease in time)"),
            Basis::RolledBack => write!(f, "takeover from {from} (etcd was restored)"),
            Basis::Resumed => write!(f, "resumed from {from} (vipcast was restarted)"),
            Basis::Joined => write!(f, "shared with another process on {from}"),
            Basis::Renewed => write!(f, "kept by {from} (a renewal succeeded again)"),
        }?;
        match &self.reason {
            Some(reason) => write!(f, " ({reason})"),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::election::record::MicroTime;

    #[test]
    fn a_note_applies_only_to_its_record_and_to_a_voluntary_move() {
        let describe = |basis, record: &Record| Transition::new(basis, Some(record), Some("n3")).to_string();
        let mut record = Record::default();
        record.spec.renew_time = Some(MicroTime(7));
        Departure::write(&mut record, "n1", Some("drained"), false);
        assert_eq!(record.annotations[DEPARTURE], r#"{"renewed":7,"node":"n1","reason":"drained"}"#);
        assert_eq!(describe(Basis::Offered, &record), "handover from n1 (drained)");
        assert_eq!(describe(Basis::Released, &record), "released by n1 (drained)");
        assert_eq!(describe(Basis::Expired, &record), "takeover from n3 (it did not renew the lease in time)");

        // kube-vip or an older release has written the record since.
        record.spec.renew_time = Some(MicroTime(8));
        assert_eq!(describe(Basis::Offered, &record), "handover from n3");
        record.annotations.insert(DEPARTURE.to_owned(), "{".to_owned());
        assert_eq!(describe(Basis::Released, &record), "released by n3");

        Departure::write(&mut record, "n1", None, false);
        assert!(record.annotations.is_empty());
    }

    #[test]
    fn an_offer_needs_a_session_only_if_its_own_note_says_so() {
        let mut record = Record::default();
        record.spec.renew_time = Some(MicroTime(7));
        assert!(!Departure::needs_session(&record));
        Departure::write(&mut record, "n1", Some("drained"), false);
        assert!(!Departure::needs_session(&record));

        Departure::write(&mut record, "n1", Some("drained"), true);
        assert_eq!(
            record.annotations[DEPARTURE],
            r#"{"renewed":7,"node":"n1","reason":"drained","needsSession":true}"#
        );
        assert!(Departure::needs_session(&record));

        // An older release has copied the note into an offer of its own.
        record.spec.renew_time = Some(MicroTime(8));
        assert!(!Departure::needs_session(&record));
    }
}
