//! The lease record: the fields that client-go compares, and vipcast's annotations.
//!
//! client-go, and thus kube-vip, preserves annotations when it takes over. They describe the current holder only if
//! [`INSTANCE`] names that holder's node.
//!
//! A handover leaves three annotations in turn: the leader writes [`OFFER`], the successor's claim replaces it by
//! [`FROM`], and the successor adds [`ACKNOWLEDGED`] once it advertises the VIPs.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;

/// The annotation with the holder's term, a decimal number. Under a foreign holder it is only a lower bound.
pub const TERM: &str = "vipcast.io/term";
/// The highest valid term. Earlier releases send the term in 32-bit route attributes.
pub(crate) const LAST_TERM: u64 = u32::MAX as u64;
/// The annotation with the instance ID of the process that holds the lease.
pub const INSTANCE: &str = "vipcast.io/instance";
/// The annotation with a handover offer: "term renewTime instance", with renewTime in Unix microseconds. The timestamp
/// ties the offer to one record, because client-go preserves annotations but changes renewTime.
pub const OFFER: &str = "vipcast.io/offer";
/// A copy of [`OFFER`] if the leader knows that the recipient is degraded. A degraded node declines any other offer.
pub(super) const DEGRADED_OFFER: &str = "vipcast.io/degraded-offer";
/// The annotation of a holder that took an offer: "term instance" of the holder before it.
pub(crate) const FROM: &str = "vipcast.io/from";
/// The annotation with the term whose routes are advertised. It lets the previous leader withdraw.
pub(crate) const ACKNOWLEDGED: &str = "vipcast.io/acknowledged";
/// The annotation that marks a new Lease until a holder first advertises its VIPs.
pub(crate) const UNSERVED: &str = "vipcast.io/unserved";
/// The annotation that marks a lease resumed after a crash. It prevents a second resumption.
pub const RESUMED: &str = "vipcast.io/resumed";

/// The annotation with the holder's local AS number.
pub(crate) const AS: &str = "vipcast.io/as";
/// The annotation with the holder's route and the routes that may be stale, as JSON.
pub(super) const ROUTES: &str = "vipcast.io/routes";
/// The annotation with the lowest prepend count that a router may still have, if AS path fencing is on.
pub(crate) const PREPEND: &str = "vipcast.io/prepend";
/// The annotation with the number of seconds that routers may keep this or an earlier holder's routes after a failure.
pub(crate) const STALE: &str = "vipcast.io/stale";

/// A record timestamp in Unix microseconds. It is written for operators and for client-go, which only checks whether it
/// changed, and is never used for expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MicroTime(pub i64);

impl MicroTime {
    pub const PER_SECOND: i64 = 1_000_000;

    /// Whole seconds since 1970, zero before.
    #[must_use]
    pub fn seconds(self) -> u64 {
        u64::try_from(self.0 / Self::PER_SECOND).unwrap_or(0)
    }
}

/// The Lease's `spec`: the fields that client-go compares to see whether a record changed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Spec {
    /// The holder's identity. Absent or empty if the lease is vacant.
    pub holder: Option<String>,
    /// For how many seconds after the last change others must wait.
    pub duration_seconds: Option<i32>,
    /// When the holder took it.
    pub acquire_time: Option<MicroTime>,
    /// When the holder last renewed it.
    pub renew_time: Option<MicroTime>,
    /// The number of holder changes.
    pub transitions: Option<i32>,
    /// Coordinated election's strategy: compared, otherwise ignored.
    pub strategy: Option<String>,
    /// Coordinated election's preferred holder: compared, otherwise ignored.
    pub preferred_holder: Option<String>,
}

impl Spec {
    /// The holder. `None` if the lease was released (client-go writes an empty name) or never acquired.
    #[must_use]
    pub fn holder(&self) -> Option<&str> {
        self.holder.as_deref().filter(|name| !name.is_empty())
    }

    /// The record's lease duration. `None` if it is absent or not positive.
    #[must_use]
    pub fn duration(&self) -> Option<Duration> {
        let seconds = u64::try_from(self.duration_seconds?).ok().filter(|&seconds| seconds > 0)?;
        Some(Duration::from_secs(seconds))
    }
}

/// The fencing annotations that a holder leaves for its successor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct FenceAnnotations {
    /// See [`AS`].
    pub asn: Option<u32>,
    /// See [`PREPEND`]. `None` if fencing is off.
    pub prepend: Option<u8>,
    /// See [`STALE`]. Whole seconds.
    pub stale: Option<Duration>,
}

impl FenceAnnotations {
    /// Sets the fencing annotations and removes those without a value.
    pub(crate) fn write(self, annotations: &mut BTreeMap<String, String>) {
        let values = [
            (AS, self.asn.map(|asn| asn.to_string())),
            (PREPEND, self.prepend.map(|prepend| prepend.to_string())),
            (STALE, self.stale.map(|stale| stale.as_secs().to_string())),
        ];
        for (key, value) in values {
            match value {
                Some(value) => annotations.insert(key.to_owned(), value),
                None => annotations.remove(key),
            };
        }
    }
}

/// One version of the Lease object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Record {
    /// `metadata.resourceVersion`; empty in a record that is to be created.
    pub version: Version,
    /// `metadata.uid`, which changes if the Lease is recreated. Empty in a record that is to be created.
    pub uid: String,
    /// The Lease's `spec`.
    pub spec: Spec,
    /// All annotations, including foreign ones, which are preserved.
    pub annotations: BTreeMap<String, String>,
    /// The remaining metadata as JSON, sent back unchanged in updates.
    pub metadata: String,
}

impl Record {
    /// Whether writing this record creates the Lease, because it replaces no stored version.
    pub const fn is_new(&self) -> bool {
        self.version.0.is_empty()
    }

    /// The annotated term. `None` if it is missing, invalid or too large for a route attribute.
    #[must_use]
    pub fn term(&self) -> Option<u64> {
        self.annotations.get(TERM)?.parse().ok().filter(|term| *term <= LAST_TERM)
    }

    /// The process instance in the annotations.
    #[must_use]
    pub fn instance(&self) -> Option<&str> {
        self.annotations.get(INSTANCE).map(String::as_str)
    }

    /// The fencing annotations of the last vipcast that wrote the record. Invalid numbers count as absent.
    pub fn fence_annotations(&self) -> FenceAnnotations {
        fn number<N: FromStr>(record: &Record, key: &str) -> Option<N> {
            record.annotations.get(key)?.parse().ok()
        }
        let stale = number::<u32>(self, STALE).map(|seconds| Duration::from_secs(seconds.into()));
        FenceAnnotations { asn: number(self, AS), prepend: number(self, PREPEND), stale }
    }

    /// Whether the holder is the vipcast that wrote the annotations. Other clients leave them unchanged.
    #[must_use]
    pub fn is_of_vipcast(&self) -> bool {
        self.author().is_some_and(|node| Some(node) == self.spec.holder())
    }

    /// The node of the last vipcast that wrote the record.
    pub(super) fn author(&self) -> Option<&str> {
        let (node, _) = self.instance()?.rsplit_once('/')?;
        Some(node)
    }

    /// The instance that the lease is offered to, if the offer belongs to this exact record.
    #[must_use]
    pub fn offered_to(&self) -> Option<&str> {
        let offer = self.annotations.get(OFFER)?;
        let (term, rest) = offer.split_once(' ')?;
        let (renewed, instance) = rest.split_once(' ')?;
        let is_same_term = term.parse().ok() == self.term();
        let is_same_renewal = renewed.parse().ok().map(MicroTime) == self.spec.renew_time;

        // Annotations survive a takeover by client-go, and timestamps can repeat.
        let holder = self.spec.holder()?;
        let is_from_holder = self.author().is_none_or(|author| author == holder);
        (is_same_term && is_same_renewal && is_from_holder).then_some(instance)
    }

    /// Offers the lease to `instance` in this record only. The record's `renewTime` must already be set.
    pub(super) fn set_offer(&mut self, term: u64, instance: &str) {
        if let Some(MicroTime(renewed)) = self.spec.renew_time {
            self.annotations.insert(OFFER.to_owned(), format!("{term} {renewed} {instance}"));
        }
    }

    /// Marks this record's offer as meant for a degraded node.
    pub(super) fn mark_degraded_offer(&mut self) {
        if let Some(offer) = self.annotations.get(OFFER).cloned() {
            self.annotations.insert(DEGRADED_OFFER.to_owned(), offer);
        }
    }

    pub fn has_degraded_offer(&self) -> bool {
        self.annotations.get(DEGRADED_OFFER).is_some_and(|copy| Some(copy) == self.annotations.get(OFFER))
    }

    /// The instance whose offer the holder has accepted, if that offer was made in `term`.
    pub fn predecessor_in(&self, term: u64) -> Option<&str> {
        self.annotations.get(FROM)?.strip_prefix(&format!("{term} "))
    }

    /// Records that the holder accepts the offer that `instance` made in `term`.
    pub(super) fn set_predecessor(&mut self, term: u64, instance: &str) {
        self.annotations.insert(FROM.to_owned(), format!("{term} {instance}"));
    }

    /// Whether the holder has confirmed that its routes are advertised.
    #[must_use]
    pub fn is_acknowledged(&self) -> bool {
        let acknowledged_term = self.annotations.get(ACKNOWLEDGED).and_then(|text| text.parse().ok());
        acknowledged_term.is_some() && acknowledged_term == self.term()
    }

    /// Whether no holder of this Lease is known to have advertised the VIPs.
    #[must_use]
    pub fn is_unserved(&self) -> bool {
        self.annotations.contains_key(UNSERVED)
    }

    /// Whether the holder recently resumed the lease after a crash.
    #[must_use]
    pub fn is_resumed(&self) -> bool {
        self.annotations.contains_key(RESUMED)
    }

    /// Whether this record is the result of `written`, ignoring the version and foreign annotations.
    pub(crate) fn is_result_of(&self, written: &Self) -> bool {
        self.spec == written.spec && self.term() == written.term() && self.instance() == written.instance()
    }
}

/// A `resourceVersion`, which is sent back unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Version(pub String);

impl Version {
    /// Whether `self` was written before `other`. `None` if they cannot be compared. API servers number all writes
    /// with one counter (KEP-5504), but a restored etcd counts from the snapshot again.
    #[must_use]
    pub(crate) fn is_before(&self, other: &Self) -> Option<bool> {
        let this: u64 = self.0.parse().ok()?;
        let other: u64 = other.0.parse().ok()?;
        Some(this < other)
    }

    /// Whether `self` is known to have been written before `other`. Versions that cannot be compared are not.
    pub(crate) fn is_older_than(&self, other: &Self) -> bool {
        self.is_before(other) == Some(true)
    }
}

/// The annotations, the holder and the renewal time of a stored Lease.
#[cfg(test)]
pub(super) fn read_sample(json: &str) -> Record {
    let lease: serde_json::Value = serde_json::from_str(json).unwrap();
    let annotations = serde_json::from_value(lease["metadata"]["annotations"].clone()).unwrap();
    let renewed: jiff::Timestamp = lease["spec"]["renewTime"].as_str().unwrap().parse().unwrap();
    let holder = lease["spec"]["holderIdentity"].as_str().map(str::to_owned);
    let spec = Spec { holder, renew_time: Some(MicroTime(renewed.as_microsecond())), ..Spec::default() };
    Record { annotations, spec, ..Record::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fence_annotations_round_trip_and_invalid_numbers_are_absent() {
        let annotated =
            FenceAnnotations { asn: Some(4_200_000_000), prepend: Some(9), stale: Some(Duration::from_secs(18)) };
        let mut record = Record::default();
        record.annotations.insert(TERM.to_owned(), "7".to_owned());
        annotated.write(&mut record.annotations);
        assert_eq!((record.fence_annotations(), record.term()), (annotated, Some(7)));
        record.annotations.insert(PREPEND.to_owned(), "256".to_owned());
        assert_eq!(record.fence_annotations(), FenceAnnotations { prepend: None, ..annotated });
        FenceAnnotations::default().write(&mut record.annotations);
        assert_eq!(record.annotations, [(TERM.to_owned(), "7".to_owned())].into());
    }

    #[test]
    fn offer_is_void_under_another_holder_even_with_the_same_timestamp() {
        let offered = |holder: &str| {
            let spec = Spec { holder: Some(holder.to_owned()), renew_time: Some(MicroTime(5)), ..Spec::default() };
            let annotated = [(TERM, "7"), (INSTANCE, "n1/1f"), (OFFER, "7 5 n2/2f")];
            let annotations = annotated.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
            Record { spec, annotations, ..Record::default() }.offered_to().map(str::to_owned)
        };
        assert_eq!([offered("n1"), offered("kube-vip")], [Some("n2/2f".to_owned()), None]);
    }

    #[test]
    fn record_is_of_vipcast_only_if_the_instance_names_the_holder() {
        let record = |holder: Option<&str>, instance: Option<&str>| Record {
            spec: Spec { holder: holder.map(str::to_owned), ..Spec::default() },
            annotations: instance.map(|id| (INSTANCE.to_owned(), id.to_owned())).into_iter().collect(),
            ..Record::default()
        };
        let cases = [
            (record(Some("n1"), Some("n1/1f")), true),
            (record(Some("n2"), Some("n1/1f")), false),
            (record(Some("n1"), None), false),
            (record(None, Some("n1/1f")), false),
        ];
        assert!(cases.into_iter().all(|(record, expected)| record.is_of_vipcast() == expected));
    }
}
