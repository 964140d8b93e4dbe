//! Sends one task's requests as the [`policy`](super::policy) decides, and logs their failures.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use kube::Client;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{sleep, timeout};

use super::call_error;
use super::client::CONNECTION;
use super::endpoints::RefreshTrigger;
use super::policy::{Call, Caller, Class, Connection, Operation, Retry, Step, Table};
use super::servers::{Servers, log_failover};
use super::staleness::Staleness;
use vipcast_base::call::{CallError, Fault, Rejection};
use vipcast_base::time::{Instant, LogThrottle};
use vipcast_runtime::clock::now;
use vipcast_runtime::publish;

/// Reads the object that a call writes.
pub(crate) type ReadBack<'a> = &'a (dyn Fn(Client) -> BoxFuture<'static, kube::Result<()>> + Sync);

/// One task's handle for calls to whichever API server works.
#[derive(Debug)]
pub struct Route {
    /// What the calls are for, in log lines.
    purpose: &'static str,
    caller: Caller,
    retry: Retry,
    servers: Servers,
    /// Requests a new endpoint list after a failure.
    trigger: RefreshTrigger,
    staleness: Staleness,
    /// The server that answered the last call.
    last_server: Option<String>,
    /// The last logged errors of each failing endpoint.
    errors: BTreeMap<String, ErrorLog>,
}

impl Route {
    pub(super) fn new(
        purpose: &'static str,
        class: Class,
        servers: Servers,
        trigger: RefreshTrigger,
        staleness: Staleness,
    ) -> Self {
        let caller = Caller::new(class);
        let retry = Retry::new(rand::random());
        Self { purpose, caller, retry, servers, trigger, staleness, last_server: None, errors: BTreeMap::new() }
    }

    /// Marks the route as renewing a lease, with the renew deadline as the timeout of its calls. For one deadline after
    /// its last answer it shortens `Retry-After`, because waiting in full would withdraw the VIP.
    #[must_use]
    pub fn for_lease_renewal(self) -> Self {
        Self { caller: Caller::renewing(), ..self }
    }

    /// Calls the API with the timeout `limit`, honouring `Retry-After`. If the server fails or is late, the request may
    /// also be sent to another one. The first answer wins, and cancels the other request.
    ///
    /// # Errors
    /// [`CallError::Rejected`] if the API rejected the request. After a server error the next call prefers another
    /// endpoint.
    pub async fn call<T, F>(&mut self, limit: Duration, request: impl Fn(Client) -> F) -> Result<T, CallError>
    where
        T: Send + 'static,
        F: Future<Output = kube::Result<T>> + Send + 'static,
    {
        self.send(Operation::Object, limit, request).await
    }

    /// Like [`Self::call`], for a write that etcd may drop during an election. `read` must be a consistent read.
    pub async fn write<T, F>(
        &mut self,
        limit: Duration,
        request: impl Fn(Client) -> F,
        read: ReadBack<'_>,
    ) -> Result<T, CallError>
    where
        T: Send + 'static,
        F: Future<Output = kube::Result<T>> + Send + 'static,
    {
        let (call, _slot) = self.admit(Operation::Object, limit).await?;
        self.run(call.for_write(), move |client| request(client).boxed(), Some(read)).await
    }

    /// When the task should try again after a failure. Each use lengthens the delay.
    pub fn back_off(&mut self) -> Instant {
        self.retry.after_failure(now())
    }

    /// Waits until the request may be sent, and runs the call.
    pub(super) async fn send<T, F>(
        &mut self,
        operation: Operation,
        limit: Duration,
        request: impl Fn(Client) -> F,
    ) -> Result<T, CallError>
    where
        T: Send + 'static,
        F: Future<Output = kube::Result<T>> + Send + 'static,
    {
        let (call, _slot) = self.admit(operation, limit).await?;
        self.run(call, move |client| request(client).boxed(), None).await
    }

    /// Waits for a server, for `Retry-After`, and for a slot if the request needs one.
    async fn admit(
        &mut self,
        operation: Operation,
        limit: Duration,
    ) -> Result<(Call, Option<OwnedSemaphorePermit>), CallError> {
        let started_at = now();
        // After a timeout the list is still empty, which the call reports.
        let _ = timeout(limit, self.servers.wait_for_any()).await;
        let throttled_for = self.await_retry_after(limit).await?;

        let needs_slot = self.caller.class() == Class::Background && operation == Operation::Object;
        let slot = if needs_slot {
            let slot = timeout(limit / 2, self.servers.acquire_slot()).await;
            slot.map_err(|_| CallError::not_sent("not sent, because the API is slow and other requests wait"))?
        } else {
            None
        };

        // The wait for a slot does not shorten a request, because one that is cancelled only adds load.
        let spent = match self.caller.class() {
            Class::Lease | Class::Background => throttled_for,
            // The right to allocate expires.
            Class::Allocation => now() - started_at,
        };
        if spent >= limit {
            return Err(CallError::not_sent("timed out before it was sent"));
        }
        let limit = limit.saturating_sub(spent);
        let call = self.servers.edit(|table| Call::new(now(), table, &self.caller, operation, limit));
        Ok((call, slot))
    }

    /// Executes the steps of `call`. Returning cancels the requests in flight.
    async fn run<T, F>(
        &mut self,
        mut call: Call,
        request: impl Fn(Client) -> F,
        read: Option<ReadBack<'_>>,
    ) -> Result<T, CallError>
    where
        F: Future<Output = kube::Result<T>>,
    {
        let mut table_changes = self.servers.subscribe();
        let mut in_flight = FuturesUnordered::new();
        let mut reads = FuturesUnordered::new();
        let mut last_error = None;
        loop {
            let step = self.servers.edit(|table| call.poll(now(), table, &mut self.caller));
            if matches!(step, Step::Move(_)) {
                in_flight.clear();
                reads.clear();
            }
            let connection = if let Step::Send(_, connection) = step { connection } else { Connection::Open };
            let poll_at = match step {
                Step::Send(server, _) | Step::Move(server) => {
                    match self.servers.endpoint(&server) {
                        Some(endpoint) => {
                            let response = CONNECTION.scope(connection, request(endpoint.client));
                            in_flight.push(response.map(|result| (server, result)));
                        }
                        // It has just left the list.
                        None => self.record_failure(&mut call, &server, Fault::Unreachable),
                    }
                    continue;
                }
                Step::Read(server, connection) => {
                    match (self.servers.endpoint(&server), read) {
                        (Some(endpoint), Some(read)) => reads.push(CONNECTION.scope(connection, read(endpoint.client))),
                        (None, _) | (_, None) => self.record_read(&mut call, Err(Fault::Unreachable)),
                    }
                    continue;
                }
                Step::Wait(at) => at,
                Step::TimedOut(server, limit) => return Err(self.report_timeout(&server, limit)),
                Step::GiveUp => {
                    return Err(last_error.unwrap_or(CallError::not_sent("no API endpoint is known yet")));
                }
            };

            // A response that has arrived takes precedence over the deadline and over a copy.
            let (server, result) = tokio::select! {
                biased;
                Some(response) = in_flight.next() => response,
                Some(result) = reads.next() => {
                    self.record_read(&mut call, read_outcome(result));
                    continue;
                }
                Ok(()) = table_changes.changed() => continue,
                () = sleep(poll_at - now()) => continue,
            };
            match self.record_result(&mut call, server, result) {
                answer @ (Ok(_) | Err(CallError::Rejected(_))) => return answer,
                Err(error) => last_error = Some(error),
            }
        }
    }

    /// Classifies the result of one attempt, and passes it to the policy.
    fn record_result<T>(&mut self, call: &mut Call, server: String, result: kube::Result<T>) -> Result<T, CallError> {
        match result.map_err(call_error) {
            Ok(value) => {
                self.record_answer(call, server);
                Ok(value)
            }
            Err(CallError::Rejected(rejection)) => {
                self.record_answer(call, server);
                Err(CallError::Rejected(qualify_conflict(rejection, call)))
            }
            Err(ref error @ (CallError::Unavailable(ref failure) | CallError::Forbidden(ref failure))) => {
                self.record_failure(call, &server, failure.fault);
                self.log_failure(&server, failure.fault, &failure.to_string());
                Err(error.clone())
            }
        }
    }

    /// Waits until some server's `Retry-After` has passed, and returns the time spent. Fails if that would leave the
    /// request less than half of `limit`.
    async fn await_retry_after(&self, limit: Duration) -> Result<Duration, CallError> {
        let wait = self.servers.edit(|table| table.throttled_for(now(), &self.caller));
        if wait.is_zero() {
            return Ok(Duration::ZERO);
        }
        // Even a call that is going to fail waits, so that its caller does not retry in a busy loop.
        sleep(wait.min(limit)).await;
        if wait > limit / 2 {
            return Err(CallError::not_sent("throttled by the API server; waiting for Retry-After to pass"));
        }
        Ok(wait)
    }

    fn report_timeout(&mut self, server: &str, limit: Duration) -> CallError {
        let error = CallError::timeout(limit);
        self.trigger.fire();
        self.log_failure(server, Fault::Other, &error.to_string());
        error
    }

    fn record_answer(&mut self, call: &Call, server: String) {
        self.servers.edit(|table| call.record_answer(now(), table, &mut self.caller, &server));
        let had_failed = self.errors.remove(&server).is_some();
        if had_failed {
            let purpose = self.purpose;
            tracing::info!(purpose, endpoint = server, event = "api_recovered", "API endpoint recovered");
        }
        self.last_server = Some(server);
    }

    fn record_read(&mut self, call: &mut Call, result: Result<(), Fault>) {
        self.servers.edit(|table| call.record_read(now(), table, &mut self.caller, result));
    }

    fn record_failure(&mut self, call: &mut Call, server: &str, fault: Fault) {
        self.servers.edit(|table| call.record_failure(now(), table, &mut self.caller, server, fault));
        // Other servers or new credentials may help, but not against an overload.
        if !matches!(fault, Fault::Throttled(_)) {
            self.trigger.fire();
        }
    }

    /// Reports that a `resourceVersion` went back, which restarts all watches.
    pub fn report_restore(&self) {
        self.staleness.report_restore();
    }

    pub(super) const fn staleness(&self) -> &Staleness {
        &self.staleness
    }

    pub(super) fn table(&self) -> publish::Receiver<Table> {
        self.servers.subscribe()
    }

    /// Completes once the server of the last answer has failed, and another one is ready. Cancel safe.
    pub(super) async fn server_abandoned(&self) {
        let Some(server) = &self.last_server else { return std::future::pending().await };
        // This route holds a sender, so the channel stays open.
        let _ = self.table().wait_for(|table| table.is_abandoned(server)).await;
        self.trigger.fire();
    }

    /// Fails over to the next endpoint and logs `reason`.
    pub(crate) fn leave(&mut self, reason: &str) {
        let Some(server) = self.avoid_last_server() else { return };
        self.trigger.fire();
        self.log_failure(&server, Fault::Other, reason);
    }

    /// Like [`Self::leave`], but without a warning, because the endpoint has not failed and may only be stale.
    pub(crate) fn leave_stale(&mut self, reason: &str) {
        let Some(server) = self.avoid_last_server() else { return };
        if let Some(next) = self.next_server().filter(|next| *next != server) {
            log_failover(self.purpose, &server, &next, reason);
        }
    }

    /// Has the servers probed, so that the watches of all routes leave one that is down.
    pub(super) fn suspect(&self) {
        self.servers.edit(|table| table.suspect(now()));
    }

    fn avoid_last_server(&mut self) -> Option<String> {
        let server = self.last_server.take().or_else(|| self.next_server())?;
        self.caller.avoid(now(), &server);
        Some(server)
    }

    fn next_server(&self) -> Option<String> {
        self.servers.edit(|table| table.choose(now(), &self.caller))
    }

    fn log_failure(&mut self, endpoint: &str, fault: Fault, reason: &str) {
        let errors = self.errors.entry(endpoint.to_owned()).or_default();
        if errors.should_log(now(), fault, reason) {
            let purpose = self.purpose;
            let next = self.next_server().unwrap_or_else(|| endpoint.to_owned());
            tracing::warn!(purpose, %endpoint, %next, reason, event = "api_call_failed", "API call failed");
        }
    }
}

fn read_outcome(result: kube::Result<()>) -> Result<(), Fault> {
    match result.map_err(call_error) {
        Ok(()) | Err(CallError::Rejected(_)) => Ok(()),
        Err(CallError::Unavailable(failure) | CallError::Forbidden(failure)) => Err(failure.fault),
    }
}

/// A write that was sent twice may have conflicted with itself, so its outcome is unknown.
fn qualify_conflict(rejection: Rejection, call: &Call) -> Rejection {
    let is_conflict = matches!(rejection, Rejection::Conflict | Rejection::AlreadyExists);
    if is_conflict && call.is_duplicated() { Rejection::OutcomeUnknown } else { rejection }
}

/// Rate-limits the two kinds of error separately, so that an outage does not delay the report of a missing permission.
#[derive(Debug, Default)]
struct ErrorLog {
    /// Limits the messages about rejected credentials and missing permissions (401 and 403).
    account: LogThrottle,
    /// Limits the messages about all other failures.
    server: LogThrottle,
}

impl ErrorLog {
    fn should_log(&mut self, now: Instant, fault: Fault, reason: &str) -> bool {
        let throttle = if fault == Fault::Account { &mut self.account } else { &mut self.server };
        throttle.should_log(now, reason)
    }
}

#[cfg(test)]
mod tests;
