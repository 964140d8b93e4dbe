//! The interface of advertisement backends.
//!
//! Preserves the released `vipcast::announce::Medium`, which the daemon calls `Backend`. `tell` is its `apply`, and
//! `told` its `status`.

use super::orders::from_directives;
use super::{Orders, Told};
use crate::announcer::{Backend, Directives};
use crate::base::observed::{Agreement, BackendStatus, CombinedStatus};
use crate::compat::convert::Released;

/// A backend that advertises VIPs.
pub trait Medium: Send + 'static {
    /// Applies orders. On return, [`Medium::told`] covers every advertisement that they may cause.
    fn tell(&mut self, orders: &Orders);
    /// The advertisement state, or `None` if the backend is disabled.
    fn told(&mut self) -> Option<Told>;
    /// Waits until the state may have changed. Returns `false` if the backend has stopped.
    fn changed(&mut self) -> impl Future<Output = bool> + Send;
}

impl<M: Medium> Medium for Option<M> {
    fn tell(&mut self, orders: &Orders) {
        if let Some(medium) = self {
            medium.tell(orders);
        }
    }

    fn told(&mut self) -> Option<Told> {
        self.as_mut().and_then(Medium::told)
    }

    async fn changed(&mut self) -> bool {
        match self {
            Some(medium) => medium.changed().await,
            None => std::future::pending().await,
        }
    }
}

/// Combines two backends.
impl<A: Medium, B: Medium> Medium for (A, B) {
    fn tell(&mut self, orders: &Orders) {
        self.0.tell(orders);
        self.1.tell(orders);
    }

    fn told(&mut self) -> Option<Told> {
        let first = self.0.told().to_internal();
        let second = self.1.told().to_internal();
        let combined = CombinedStatus::new(Agreement::All).update(first.into_iter().chain(second));
        Released::from_internal(&combined)
    }

    async fn changed(&mut self) -> bool {
        tokio::select! {
            is_running = self.0.changed() => is_running,
            is_running = self.1.changed() => is_running,
        }
    }
}

/// Presents a [`Medium`] as a backend.
#[derive(Debug)]
pub(super) struct MediumBackend<M>(pub(super) M);

impl<M: Medium> Backend for MediumBackend<M> {
    fn apply(&mut self, directives: &Directives) {
        self.0.tell(&from_directives(directives));
    }

    fn status(&mut self) -> Option<BackendStatus> {
        self.0.told().to_internal()
    }

    fn changed(&mut self) -> impl Future<Output = bool> + Send {
        self.0.changed()
    }
}
