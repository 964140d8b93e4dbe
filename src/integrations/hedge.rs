//! Hedged requests: one call sends copies of its request to several servers, and the first response wins.
//!
//! A request to a server that has just died gets no error, so waiting for one would use up a leader's renew deadline.
//! The caller's [`Policy`] chooses the servers. Requests to the Kubernetes API follow `kube::policy` instead.

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;

use vipcast_base::call::{CallError, Rejection};

/// The fractions of a call's timeout after which the second copy, and each further one, is sent.
const FIRST_DELAY_DIVISOR: u32 = 9;
const LATER_DELAY_DIVISOR: u32 = 3;

/// How long a call with this timeout waits for the first server alone: about half a second for a timeout of 5 s.
pub fn first_delay(timeout: Duration) -> Duration {
    timeout / FIRST_DELAY_DIVISOR
}

/// The interval between further copies. They are needed because etcd silently drops proposals while its leader changes.
pub fn later_delay(timeout: Duration) -> Duration {
    timeout / LATER_DELAY_DIVISOR
}

/// Chooses the servers `S` for one call.
pub trait Policy<S> {
    /// Returns a server when the next copy is due.
    fn poll_next_server(&mut self, cx: &mut Context<'_>) -> Poll<S>;

    /// Decides how the call goes on after `server` has failed. `has_pending` tells whether other copies are in flight.
    fn on_failure(&mut self, server: &S, error: &CallError, has_pending: bool) -> Next<S>;
}

/// What a call does after a server has failed.
#[derive(Debug)]
pub enum Next<S> {
    /// Sends a copy to this server at once.
    Send(S),
    /// Waits for the other copies.
    Wait,
    /// Returns the failure.
    GiveUp,
}

/// The result that ended a call, and the server that it came from.
#[derive(Debug)]
pub struct Response<S, T> {
    pub server: S,
    pub result: Result<T, CallError>,
}

/// Sends `request` to `first`, and then to the servers that `policy` chooses. Returns `None` after `timeout`.
///
/// Each copy outlives the call, and must end by itself.
pub async fn call<S, T, F>(
    policy: &mut impl Policy<S>,
    first: S,
    timeout: Duration,
    request: impl Fn(S) -> F,
) -> Option<Response<S, T>>
where
    S: Clone,
    T: Send + 'static,
    F: Future<Output = Result<T, CallError>> + Send + 'static,
{
    let mut deadline = pin!(tokio::time::sleep(timeout));
    let mut in_flight = FuturesUnordered::new();
    let mut next_server = Some(first);
    let mut copies_sent = 0_usize;
    loop {
        if let Some(server) = next_server.take() {
            in_flight.push(spawn_attempt(server.clone(), request(server)));
            copies_sent += 1;
        }

        // A response that has arrived takes precedence over the deadline, and both over another copy.
        let (server, result) = tokio::select! {
            biased;
            Some(attempt) = in_flight.next() => attempt,
            () = &mut deadline => return None,
            server = poll_fn(|cx| policy.poll_next_server(cx)) => {
                next_server = Some(server);
                continue;
            }
        };
        let error = match result {
            Ok(value) => return Some(Response { server, result: Ok(value) }),
            Err(error) => error,
        };

        let error = match error {
            // The write may have conflicted with its own copy, so its outcome is unknown.
            CallError::Rejected(Rejection::Conflict | Rejection::AlreadyExists) if copies_sent > 1 => {
                CallError::Rejected(Rejection::OutcomeUnknown)
            }
            // Any other server would reject the request too.
            CallError::Rejected(_) => error,
            CallError::Unavailable(_) | CallError::Forbidden(_) => {
                match policy.on_failure(&server, &error, !in_flight.is_empty()) {
                    Next::Send(next) => {
                        next_server = Some(next);
                        continue;
                    }
                    Next::Wait => continue,
                    Next::GiveUp => error,
                }
            }
        };
        return Some(Response { server, result: Err(error) });
    }
}

/// Runs one copy in its own task. Cancelling it would close the connection, and reconnecting to a slow server may take
/// longer than one call.
fn spawn_attempt<S, T, F>(server: S, request: F) -> impl Future<Output = (S, Result<T, CallError>)>
where
    T: Send + 'static,
    F: Future<Output = Result<T, CallError>> + Send + 'static,
{
    let task = tokio::spawn(request);
    async move {
        let result = task.await.unwrap_or_else(|error| Err(CallError::unavailable(error.to_string())));
        (server, result)
    }
}
