//! The event history of `vipcast status`.
//!
//! Components do not report events. This task takes an [`Observation`] of their state after each change, and derives
//! the events from its difference to the previous one. It can therefore miss a transient state.

pub(super) mod messages;

use std::collections::BTreeMap;

use crate::base::clock::{Timer, now};
use crate::base::keyed::Change;
use crate::base::publish;
use crate::base::tasks::Error;
use crate::base::time::Instant;
use crate::base::vip::ObjectName;
use crate::daemon::status::events::{Event, EventKind, Events};
use crate::daemon::status::kube_events::EventRecorder;
use crate::daemon::status::snapshot::{Observation, Sources};
use crate::ownership::election::Leadership;
use crate::ownership::election::groups::ElectionState;
use messages::diff;

/// The event history and the times of the last state changes.
#[derive(Clone, Debug)]
pub(crate) struct EventLog {
    pub(crate) events: Events,
    /// When the role or holder of each lease last changed. A missing entry means at startup.
    pub(crate) leadership_since: BTreeMap<ObjectName, Instant>,
    /// When the node's health last changed.
    pub(crate) health_since: Instant,
}

impl EventLog {
    /// Records the changes between two observations. Returns whether they produced an event.
    fn update(
        &mut self,
        at: Instant,
        before: &Observation,
        after: &Observation,
        events: Vec<(EventKind, String)>,
    ) -> bool {
        for Change { key: lease, old, new } in after.elections.all.changes_since(&before.elections.all) {
            if new.is_none() {
                self.leadership_since.remove(lease);
            } else if old.map(holder_of) != new.map(holder_of) {
                self.leadership_since.insert(lease.clone(), at);
            }
        }
        if before.condition.health != after.condition.health {
            self.health_since = at;
        }

        let has_events = !events.is_empty();
        for (kind, text) in events {
            self.events.push(Event { at, kind, text });
        }
        has_events
    }
}

/// Creates an empty log.
pub(crate) fn channel() -> (publish::Sender<EventLog>, publish::Receiver<EventLog>) {
    publish::channel(EventLog { events: Events::default(), leadership_since: BTreeMap::new(), health_since: now() })
}

/// Records events until all sources close. `recorder` also publishes them as Kubernetes Events.
pub(crate) async fn record_events(
    mut sources: Sources,
    log: publish::Sender<EventLog>,
    mut recorder: Option<EventRecorder>,
) -> Result<(), Error> {
    let mut before = Observation::default();
    let mut timer = Timer::new()?;
    loop {
        let after = sources.observe();
        let at = now();
        let events = diff(&before, &after);
        log.update_if(|log| log.update(at, &before, &after, events));
        if let Some(recorder) = &mut recorder {
            recorder.record(&before, &after);
        }
        before = after;

        let next_deferred_event = recorder.as_ref().and_then(EventRecorder::next_due);
        tokio::select! {
            is_open = sources.changed() => if !is_open { return Ok(()) },
            () = timer.until(next_deferred_event) => {}
        }
    }
}

/// Who holds a lease, regardless of the term.
#[derive(PartialEq, Eq)]
enum Holder<'a> {
    ThisNode,
    /// `None` if no holder is known.
    Other(Option<&'a str>),
}

fn holder_of(election: &ElectionState) -> Holder<'_> {
    match &election.leadership {
        Leadership::Held { .. } => Holder::ThisNode,
        Leadership::Follower { holder, .. } => Holder::Other(holder.as_deref()),
    }
}
