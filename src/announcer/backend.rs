//! The interface of advertisement backends. The announcer calls them directly, so it always knows which VIPs may still
//! attract traffic.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;

use crate::base::time::Instant;
use crate::base::vip::{Announcement, Vip};

/// The instruction for one VIP. A VIP without a directive is withdrawn completely.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Directive {
    /// Advertise the VIP.
    Announce(Announcement),
    /// Withdraw this process's advertisement. One from a previous run may stay, because no other owner is known.
    KeepLeftover,
    /// Do not advertise the VIP, and leave persistent state unchanged: the VIP is about to be bound, is bound only for
    /// bootstrap, or belongs to another process.
    HandsOff,
}

/// The instructions for all VIPs.
pub type Directives = BTreeMap<Vip, Directive>;

/// A LAN or routing table to which a VIP is advertised. BGP peers are reported in their own status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Recipient {
    /// Its display name.
    pub(crate) name: String,
    /// When the advertisement began.
    pub(crate) since: Instant,
}

/// The advertisement state that a backend reports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BackendStatus {
    /// VIPs that may still attract traffic: advertised, or withdrawn without confirmation.
    pub(crate) outstanding: BTreeSet<Vip>,
    /// VIPs advertised to all reachable recipients, with the term of the advertisement.
    pub(crate) advertised: BTreeMap<Vip, u64>,
    /// VIPs that another host has claimed since this node last announced them.
    pub(crate) contested: BTreeSet<Vip>,
    /// Where each VIP is advertised.
    pub(crate) recipients: BTreeMap<Vip, Vec<Recipient>>,
    /// VIPs that this node cannot announce on the LAN although another node might, with the reason.
    pub(crate) lan_errors: BTreeMap<Vip, String>,
    /// Problems to show in the status.
    pub(crate) warnings: BTreeMap<Vip, String>,
}

impl BackendStatus {
    /// The state of two backends together, either of which may be disabled.
    pub(crate) fn combine(first: Option<Self>, second: Option<Self>) -> Option<Self> {
        match (first, second) {
            (Some(first), Some(second)) => Some(first.merge(second)),
            (first, second) => first.or(second),
        }
    }

    /// Merges two backends' states. A VIP counts as advertised, or as taken over, only if both agree.
    fn merge(mut self, other: Self) -> Self {
        self.outstanding.extend(other.outstanding);
        self.advertised.retain(|vip, term| other.advertised.get(vip) == Some(term));
        self.contested.retain(|vip| other.contested.contains(vip));
        self.lan_errors.extend(other.lan_errors);
        for (vip, recipients) in other.recipients {
            self.recipients.entry(vip).or_default().extend(recipients);
        }
        for (vip, addition) in other.warnings {
            let warning = self.warnings.entry(vip).or_default();
            if !warning.is_empty() {
                warning.push_str("; ");
            }
            warning.push_str(&addition);
        }
        self
    }
}

/// A backend that advertises VIPs.
pub(crate) trait Backend: Send + 'static {
    /// Applies directives. On return, [`Backend::status`] covers every advertisement that they may cause.
    fn apply(&mut self, directives: &Directives);
    /// The advertisement state, or `None` if the backend is disabled.
    fn status(&mut self) -> Option<BackendStatus>;
    /// Waits until the state may have changed. Returns `false` if the backend has stopped.
    fn changed(&mut self) -> impl Future<Output = bool> + Send;
}

impl<M: Backend> Backend for Option<M> {
    fn apply(&mut self, directives: &Directives) {
        if let Some(backend) = self {
            backend.apply(directives);
        }
    }

    fn status(&mut self) -> Option<BackendStatus> {
        self.as_mut().and_then(Backend::status)
    }

    async fn changed(&mut self) -> bool {
        match self {
            Some(backend) => backend.changed().await,
            None => std::future::pending().await,
        }
    }
}

/// Combines two backends.
impl<A: Backend, B: Backend> Backend for (A, B) {
    fn apply(&mut self, directives: &Directives) {
        self.0.apply(directives);
        self.1.apply(directives);
    }

    fn status(&mut self) -> Option<BackendStatus> {
        BackendStatus::combine(self.0.status(), self.1.status())
    }

    async fn changed(&mut self) -> bool {
        tokio::select! {
            is_running = self.0.changed() => is_running,
            is_running = self.1.changed() => is_running,
        }
    }
}
