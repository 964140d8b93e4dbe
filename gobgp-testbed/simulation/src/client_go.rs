//! A model of client-go's `leaderelection`: it polls, truncates timestamps to seconds and preserves annotations.

use vipcast::election::record::{MicroTime, Record, Spec};

use crate::api::Request;
use crate::clock::{Ms, millis, to_duration};

/// The candidate's holder identity.
pub(crate) const NAME: &str = "go";

/// One candidate that runs client-go's algorithm.
#[derive(Debug, Default)]
pub(crate) struct GoCandidate {
    /// The last spec that it has seen, in whole seconds, and when it first saw it.
    observed: Option<(Spec, Ms)>,
    /// When its leadership ends unless it is renewed. A time in the past means that it is a follower.
    pub leads_until: Ms,
}

impl GoCandidate {
    pub(crate) fn is_leader(&self, now: Ms) -> bool {
        now < self.leads_until
    }

    /// Applies the response to a GET, and returns the write that follows, if any. `duration` is its lease duration.
    pub(crate) fn handle_read(
        &mut self,
        now: Ms,
        wall: MicroTime,
        object: Option<&Record>,
        duration: Ms,
    ) -> Option<Request> {
        let Some(object) = object else {
            // client-go creates a missing Lease at once, even if it knew a holder.
            return Some(Request::Create(Record { spec: next_spec(None, wall, duration), ..Record::default() }));
        };
        let unchanged_since = self.observe(now, &object.spec);
        let expires_at = unchanged_since + object.spec.duration().map_or(duration, millis);

        let holder = object.spec.holder();
        // Reading another holder only fails the renewal. A leader goes on until its deadline.
        let is_held_by_other = holder.is_some_and(|holder| holder != NAME);
        if is_held_by_other && now < expires_at {
            return None;
        }
        Some(Request::Update(Record { spec: next_spec(Some(&object.spec), wall, duration), ..object.clone() }))
    }

    /// Records a spec that was read, and returns when it was first seen.
    fn observe(&mut self, now: Ms, spec: &Spec) -> Ms {
        let spec = truncate_to_seconds(spec.clone());
        if let Some((previous, since)) = &self.observed
            && *previous == spec
        {
            return *since;
        }
        self.observed = Some((spec, now));
        now
    }

    /// Applies the response to a write that was stored as `record`.
    pub(crate) fn handle_write(&mut self, now: Ms, record: &Record, retry_period: Ms, renew_deadline: Ms) {
        self.observed = Some((truncate_to_seconds(record.spec.clone()), now));
        // client-go sleeps for a retry period after the response. Only then does the deadline of the next renewal start.
        self.leads_until = now + retry_period + renew_deadline;
    }
}

/// The spec of a claim or a renewal that replaces `old`.
fn next_spec(old: Option<&Spec>, wall: MicroTime, duration: Ms) -> Spec {
    let is_renewal = old.and_then(Spec::holder) == Some(NAME);
    let acquired = if is_renewal { old.and_then(|spec| spec.acquire_time) } else { None };
    let transitions = old.and_then(|spec| spec.transitions).unwrap_or(0);
    // Creating the Lease is not a transition.
    let is_transition = old.is_some() && !is_renewal;
    Spec {
        holder: Some(NAME.to_owned()),
        duration_seconds: i32::try_from(to_duration(duration).as_secs()).ok(),
        acquire_time: acquired.or(Some(wall)),
        renew_time: Some(wall),
        transitions: Some(if is_transition { transitions + 1 } else { transitions }),
        ..Spec::default()
    }
}

/// client-go compares the record as JSON, where times have whole seconds.
fn truncate_to_seconds(mut spec: Spec) -> Spec {
    const MICROS_PER_SECOND: i64 = 1_000_000;
    for time in [&mut spec.renew_time, &mut spec.acquire_time].into_iter().flatten() {
        time.0 /= MICROS_PER_SECOND;
    }
    spec
}
