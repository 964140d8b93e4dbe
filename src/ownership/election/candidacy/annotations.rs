//! The annotations of a candidate Lease that are valid for one process only.
//!
//! An older release preserves annotations that it does not know. Each value therefore includes the instance ID of its
//! writer, and is ignored if the Lease names another instance.

use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use vipcast_settings::Priority;

/// The annotation with the candidate's instance ID and heartbeat addresses, as JSON.
pub(super) const HEARTBEAT: &str = "vipcast.io/heartbeat";
/// The annotation with the candidate's instance ID and peering, as JSON. It is absent without BGP.
pub(super) const PEERING: &str = "vipcast.io/peering";
/// The annotation with the candidate's instance ID and confirmed withdrawals, as JSON. It is absent if there are none.
pub(super) const WITHDRAWN: &str = "vipcast.io/withdrawn";
/// The annotation with the candidate's instance ID and the settings on which all candidates must agree, as JSON.
pub(super) const SETTINGS: &str = "vipcast.io/settings";
/// The annotation with the candidate's instance ID and impairment, as JSON. It is absent if there is none.
pub(super) const IMPAIRMENT: &str = "vipcast.io/impairment";
/// The annotation with a [`StoredPriority`]. It is absent for the default priority without fail-back.
pub(super) const PRIORITY: &str = "vipcast.io/priority";

/// The JSON form of a [`Priority`].
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct StoredPriority {
    /// The process that it applies to.
    instance: String,
    priority: u8,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    failback_seconds: Option<u32>,
}

impl StoredPriority {
    /// The annotation's value. `None` for the default priority, which is not stored.
    pub(super) fn encode(instance: &str, priority: Priority) -> Option<String> {
        if priority == Priority::default() {
            return None;
        }
        let failback_seconds = priority.failback.and_then(|delay| delay.as_secs().try_into().ok());
        let stored = Self { instance: instance.to_owned(), priority: priority.value, failback_seconds };
        serde_json::to_string(&stored).ok()
    }

    /// Parses the annotation, unless a process other than `instance` wrote it.
    pub(super) fn decode(instance: &str, text: &str) -> Option<Priority> {
        let stored = serde_json::from_str::<Self>(text).ok()?;
        if stored.instance != instance {
            return None;
        }
        let failback = stored.failback_seconds.map(|seconds| Duration::from_secs(seconds.into()));
        Some(Priority { value: stored.priority, failback })
    }
}

/// Encodes `value` as the JSON pair `[instance, value]`. Returns `None` if there is no value.
pub(super) fn encode_for(instance: &str, value: Option<&impl Serialize>) -> Option<String> {
    serde_json::to_string(&(instance, value?)).ok()
}

/// Decodes an annotation, unless a process other than `instance` wrote it.
pub(super) fn decode_for<T: DeserializeOwned>(instance: &str, text: Option<&String>) -> Option<T> {
    let (author, value): (String, T) = serde_json::from_str(text?).ok()?;
    (author == instance).then_some(value)
}
