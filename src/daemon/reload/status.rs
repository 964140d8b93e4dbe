//! What `vipcast status` shows about reloads.

use crate::daemon::endpoint::Endpoints;
use vipcast_base::message::Message;
use vipcast_base::time::Instant;
use vipcast_settings::Diagnostic;

/// The reload state, for status output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReloadStatus {
    /// When the running configuration last changed.
    pub(crate) since: Instant,
    pub(crate) last_event: ReloadEvent,
    /// The latest configuration, if it was rejected.
    pub(crate) rejected: Option<Rejection>,
    /// The changed settings that require a restart.
    pub(crate) needs_restart: Vec<String>,
    /// The VIPs that are served although the configuration has dropped them. A restart ends them.
    pub(crate) kept_endpoints: Endpoints,
    /// The warnings about the last valid configuration.
    pub(crate) warnings: Vec<Diagnostic>,
}

/// An entry for the event history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReloadEvent {
    /// Distinguishes consecutive events that have the same text.
    sequence: u64,
    pub(crate) text: String,
}

/// When and why a configuration was rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rejection {
    pub(crate) since: Instant,
    pub(crate) errors: Vec<String>,
    /// Those of the errors that a provider has reported, such as a name server. The settings may be correct.
    pub(crate) provider_errors: Vec<Message>,
}

impl ReloadStatus {
    /// The state at startup.
    pub(crate) fn initial(now: Instant) -> Self {
        Self {
            since: now,
            last_event: ReloadEvent::default(),
            rejected: None,
            needs_restart: Vec::new(),
            kept_endpoints: Endpoints::new(),
            warnings: Vec::new(),
        }
    }

    pub(super) fn record_event(&mut self, text: String) {
        self.last_event.sequence += 1;
        self.last_event.text = text;
    }
}
