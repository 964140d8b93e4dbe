//! Preflight checks of the node priority and the hooks. No hook is run.

use super::{Check, PreflightReport};
use crate::daemon::hooks::{self, Event};
use crate::settings::{Features, Priority};

impl PreflightReport {
    /// Adds the checks of the optional features that are on. If `offline`, local files are not examined.
    pub(crate) fn with_features(mut self, features: &Features, offline: bool) -> Self {
        let Priority { value, failback } = features.priority;
        if features.priority != Priority::default() {
            let failback = failback.map_or("does not replace a healthy leader".to_owned(), |delay| {
                format!("replaces a leader with a lower priority after {} s of health", delay.as_secs())
            });
            self.checks.push(Check::good("priority", format!("{value}; this node {failback}")));
        }
        let Some(all) = &features.hooks else { return self };
        // The HTTP client needs a runtime, although it sends nothing.
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        let _context = runtime.as_ref().map(tokio::runtime::Runtime::enter);
        for event in Event::ALL {
            let Some(hook) = event.hook(all) else { continue };
            let name = format!("{} hook", event.name());
            let result = if offline { Ok(()) } else { hooks::inspect(all, hook) };
            let check = match result {
                Ok(()) => Check::good(name, format!("{hook} (not run)")),
                Err(error) => Check::wrong(name, error.to_string()),
            };
            self.checks.push(check);
        }
        self
    }
}
