//! The interface of advertisement backends. The announcer calls them directly, so it always knows which VIPs may still
//! attract traffic.

use std::collections::BTreeMap;
use std::future::Future;

use crate::base::observed::BackendStatus;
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
