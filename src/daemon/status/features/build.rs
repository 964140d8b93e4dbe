//! Builds the status of the node priority and the hooks from the daemon's state. Pure.

use super::{Failback, FailingHook, Hooks, Priority};
use crate::daemon::hooks::{Event, Outcome, Progress};
use crate::daemon::status::document::seconds;
use vipcast_base::time::Instant;
use vipcast_ownership::election::groups::Elections;
use vipcast_settings as settings;

impl Priority {
    /// `None` if this node has the default priority and is not about to fail back.
    pub(crate) fn new(own: settings::Priority, elections: &Elections, now: Instant) -> Option<Self> {
        let pending = elections.all.values().filter_map(|election| election.failback.as_ref());
        let next = pending.min_by_key(|failback| failback.at);
        if own == settings::Priority::default() && next.is_none() {
            return None;
        }

        let failback = next
            .map(|next| Failback { to: next.to.node.clone(), seconds_left: seconds(next.at.saturating_since(now)) });
        let failback_delay_seconds = own.failback.map(|delay| delay.as_secs());
        Some(Self { value: own.value, failback_delay_seconds, failback })
    }
}

impl Hooks {
    pub(crate) fn new(hooks: &settings::hooks::Hooks, progress: &Progress) -> Self {
        let mut status = Self { pending: progress.pending, ..Self::default() };
        for event in Event::ALL {
            let Some(hook) = event.hook(hooks) else { continue };
            let attempts = Outcome::ALL.map(|outcome| {
                let count = progress.attempts.get(&(event, outcome)).copied().unwrap_or_default();
                (outcome.name().to_owned(), count)
            });
            status.targets.insert(event.name().to_owned(), hook.to_string());
            status.attempts.insert(event.name().to_owned(), attempts.into());
        }

        status.failing.extend(progress.failing.values().map(|hook| FailingHook {
            address: hook.vip.address().to_string(),
            event: hook.event.name().to_owned(),
            attempts: hook.attempts,
            reason: hook.reason.to_string(),
            will_retry: hook.will_retry,
        }));
        status
    }
}
