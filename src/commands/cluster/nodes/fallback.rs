//! Tries several paths to one process in order of preference, without waiting for a slow one to time out.
//!
//! This is a policy for [`hedge::call`], whose "servers" are the indexes of the attempts here.

use std::collections::BTreeMap;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::time::Sleep;

use super::NodeError;
use crate::commands::cluster::api;
use crate::integrations::hedge::{self, AttemptError, Next, Policy};
use crate::integrations::kube::CallError;

/// How long the first request may take before the other paths are tried as well.
const FALLBACK_DELAY: Duration = Duration::from_millis(500);

/// One way to get a `T`. Each call starts a new request.
pub(in crate::commands::cluster) type Attempt<T> = Box<dyn Fn() -> BoxFuture<'static, Result<T, NodeError>>>;

/// The first success, or all errors. Each attempt must end within `timeout`.
pub(in crate::commands::cluster) async fn first_success<T: Send + 'static>(
    attempts: &[Attempt<T>],
    timeout: Duration,
) -> Result<T, NodeError> {
    if attempts.is_empty() {
        return Err(NodeError::NoAddress);
    }

    // The last attempt starts after one delay at most. With a second one as a margin, the attempts time out first, with
    // errors that name their paths.
    let limit = timeout + 2 * FALLBACK_DELAY;
    // The first attempt starts at once, and the policy schedules the others.
    let first_index = 0;
    let mut policy = InOrder::new(first_index + 1..attempts.len());
    let response =
        hedge::call(&mut policy, first_index, limit, |index: usize| start_attempt(attempts.get(index))).await;
    match response.map(|response| response.result) {
        Some(Ok(value)) => Ok(value),
        // The response has only one error, but the policy has collected them all.
        Some(Err(_)) => Err(NodeError::AllPaths(policy.errors.into_values().collect())),
        None => Err(NodeError::Client(api::Error::Timeout(timeout))),
    }
}

/// Starts an attempt, with the error type that [`hedge::call`] expects. The policy yields only valid indexes, so
/// `attempt` is never `None`.
fn start_attempt<T>(attempt: Option<&Attempt<T>>) -> impl Future<Output = Result<T, AttemptError>> + use<T> {
    let request = attempt.map(|attempt| attempt());
    async move {
        let result = match request {
            Some(request) => request.await,
            None => Err(NodeError::NoAddress),
        };
        result.map_err(|error| AttemptError::from(CallError::Failed(error.to_string())))
    }
}

/// Starts the next attempt after a failure, and all remaining ones after [`FALLBACK_DELAY`].
struct InOrder {
    /// The indexes of the attempts that have not started.
    untried: Range<usize>,
    delay: Pin<Box<Sleep>>,
    /// By index, so that they are reported in the order of the paths.
    errors: BTreeMap<usize, String>,
}

impl InOrder {
    fn new(untried: Range<usize>) -> Self {
        Self { untried, delay: Box::pin(tokio::time::sleep(FALLBACK_DELAY)), errors: BTreeMap::new() }
    }
}

impl Policy<usize> for InOrder {
    fn poll_next_server(&mut self, cx: &mut Context<'_>) -> Poll<usize> {
        ready!(self.delay.poll_unpin(cx));
        self.untried.next().map_or(Poll::Pending, Poll::Ready)
    }

    fn on_failure(&mut self, index: &usize, error: &CallError, has_pending: bool) -> Next<usize> {
        self.errors.insert(*index, error.to_string());
        match self.untried.next() {
            Some(next) => Next::Send(next),
            None if has_pending => Next::Wait,
            None => Next::GiveUp,
        }
    }
}
