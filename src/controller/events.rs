//! Records Events on Services when they are announced, not announced or misconfigured.
//!
//! [`notices`] decides which Events apply, and [`scheduler`] when they are recorded.

pub(super) mod notices;
mod scheduler;

use futures::future::OptionFuture;

use self::scheduler::{EventScheduler, Round};
use super::ServiceVerdict;
use super::reporting::Reporting;
use super::writer::ServiceWriter;
use crate::base::clock::{now, sleep_until, wall};
use crate::integrations::kube::events::Subject;

impl ServiceVerdict {
    /// The Service as the involved object of an Event.
    pub(super) fn subject(&self) -> Subject {
        let (namespace, name) = self.name.parts();
        Subject::service(namespace, name, &self.request.uid)
    }
}

impl ServiceWriter {
    /// Records an Event for each change in the state of a Service, until the process exits.
    pub(crate) async fn record_events(self, reporting: Reporting) {
        let mut inputs = self.watch_view(&reporting);
        let mut scheduler = EventScheduler::default();
        loop {
            let changed = inputs.update();
            let round = Round {
                now: now(),
                minute: wall().as_secs() / 60,
                view: &inputs.view,
                records_shared: reporting.records_shared_events(),
            };
            for notice in scheduler.update(&round, changed) {
                self.notice(notice);
            }

            tokio::select! {
                () = inputs.changed() => {}
                Some(()) = OptionFuture::from(scheduler.next().map(sleep_until)) => {}
            }
        }
    }
}
