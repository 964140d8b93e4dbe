//! A model of client-go's `leaderelection`: it polls, truncates timestamps to seconds and preserves annotations.

use vipcast::election::record::{MicroTime, Record, Spec};

use crate::api::{Request, Response};
use crate::clock::Ms;

pub(crate) const NAME: &str = "go";

/// client-go's state.
#[derive(Debug, Default)]
pub(crate) struct GoCandidate {
    observed: Option<(Spec, Ms)>,
    /// When it sent its last write.
    wrote_at: Option<Ms>,
    pub leads_until: Ms,
}

impl GoCandidate {
    pub(crate) fn leads(&self, now: Ms) -> bool {
        now < self.leads_until
    }

    /// Applies the response to a GET, and returns the write that follows, if any. Durations are in milliseconds.
    pub(crate) fn got(&mut self, now: Ms, wall: MicroTime, object: Option<&Record>, duration: Ms) -> Option<Request> {
        let Some(object) = object else {
            // client-go creates a missing Lease at once, even if it knew a holder.
            self.wrote_at = Some(now);
            return Some(Request::Create(Record { spec: spec(None, wall, duration), ..Record::default() }));
        };
        let raw = truncate(object.spec.clone());
        if self.observed.as_ref().map(|(spec, _)| spec) != Some(&raw) {
            self.observed = Some((raw, now));
        }

        let since = self.observed.as_ref().map_or(now, |(_, at)| *at);
        let wait = object.spec.duration().map_or(duration, |d| Ms::try_from(d.as_millis()).unwrap_or(Ms::MAX));
        let holder = object.spec.holder();
        if holder != Some(NAME) {
            self.leads_until = 0;
        }
        if holder.is_some_and(|holder| holder != NAME) && now < since + wait {
            return None;
        }
        self.wrote_at = Some(now);
        Some(Request::Update(Record { spec: spec(Some(&object.spec), wall, duration), ..object.clone() }))
    }

    /// Applies the response to a write.
    pub(crate) fn wrote(&mut self, now: Ms, response: &Response, renew_deadline: Ms) {
        if let Response::Wrote(Ok(record)) = response
            && let Some(sent) = self.wrote_at
        {
            self.observed = Some((truncate(record.spec.clone()), now));
            self.leads_until = sent + renew_deadline;
        }
    }
}

fn spec(old: Option<&Spec>, wall: MicroTime, duration: Ms) -> Spec {
    let is_renewal = old.and_then(Spec::holder) == Some(NAME);
    let acquired = if is_renewal { old.and_then(|spec| spec.acquire_time) } else { None };
    let transitions = old.and_then(|spec| spec.transitions).unwrap_or(0);
    Spec {
        holder: Some(NAME.to_owned()),
        duration_seconds: i32::try_from(duration / 1000).ok(),
        acquire_time: acquired.or(Some(wall)),
        renew_time: Some(wall),
        transitions: Some(if is_renewal || old.is_none() { transitions } else { transitions + 1 }),
        ..Spec::default()
    }
}

/// client-go compares the record as JSON, where times have whole seconds.
fn truncate(mut spec: Spec) -> Spec {
    let seconds = |time: MicroTime| MicroTime(time.0 / 1_000_000);
    spec.renew_time = spec.renew_time.map(seconds);
    spec.acquire_time = spec.acquire_time.map(seconds);
    spec
}
