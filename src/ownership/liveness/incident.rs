//! The failover events that an operator has to know about, with their names and messages.

/// Something that the status counts and that becomes a Kubernetes Event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Incident {
    /// This node has taken over before the silent owner's lease expired.
    EarlyTakeover,
    /// This node has stopped using a lease, because no successor acknowledges its heartbeats.
    SelfFenced,
    /// This node keeps serving although it cannot renew its lease.
    Holdover,
    /// This node serves a failed owner's addresses while the API is unreachable.
    OutageTakeover,
}

impl Incident {
    pub const ALL: [Self; 4] = [Self::EarlyTakeover, Self::SelfFenced, Self::Holdover, Self::OutageTakeover];

    /// The name in the status, in metrics and in the log.
    pub const fn name(self) -> &'static str {
        match self {
            Self::EarlyTakeover => "early_takeover",
            Self::SelfFenced => "self_fenced",
            Self::Holdover => "holdover_started",
            Self::OutageTakeover => "outage_takeover",
        }
    }

    pub const fn describe(self) -> &'static str {
        match self {
            Self::EarlyTakeover => "the owner stopped sending heartbeats; taking over before its lease expires",
            Self::SelfFenced => "no successor acknowledges heartbeats; the lease is not used until it is renewed",
            Self::Holdover => "the lease cannot be renewed; keeping its addresses until a new owner announces them",
            Self::OutageTakeover => "the owner failed while the API is unreachable; serving its Service addresses",
        }
    }

    /// Logs the incident for `lease`.
    pub(super) fn log(self, lease: &str) {
        let text = self.describe();
        match self {
            Self::EarlyTakeover => tracing::info!(lease, event = "early_takeover", "{text}"),
            Self::SelfFenced => tracing::warn!(lease, event = "self_fenced", "{text}"),
            Self::Holdover => tracing::warn!(lease, event = "holdover_started", "{text}"),
            Self::OutageTakeover => tracing::warn!(lease, event = "outage_takeover", "{text}"),
        }
    }
}
