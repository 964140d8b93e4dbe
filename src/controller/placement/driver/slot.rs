//! Runs one request at a time on a store session, without blocking the driver.

use futures::future::BoxFuture;

/// A store session that is either idle or busy with one request.
pub(super) enum Slot<S, R> {
    Idle(S),
    Busy(BoxFuture<'static, (S, R)>),
}

impl<S: Send + 'static, R: 'static> Slot<S, R> {
    /// Starts a request. The agent never issues one while another is in flight.
    pub(super) fn start(&mut self, request: impl FnOnce(S) -> BoxFuture<'static, (S, R)>) {
        // The request takes ownership of the session, so the slot needs another value meanwhile.
        let placeholder = Self::Busy(Box::pin(std::future::pending()));
        *self = match std::mem::replace(self, placeholder) {
            Self::Idle(session) => Self::Busy(request(session)),
            busy @ Self::Busy(_) => busy,
        };
    }

    /// Waits for the result, or forever if there is no request. Cancel-safe.
    pub(super) async fn result(&mut self) -> R {
        let Self::Busy(request) = self else { return std::future::pending().await };
        let (session, result) = request.await;
        *self = Self::Idle(session);
        result
    }
}
