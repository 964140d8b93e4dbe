//! Runs the announcer's kernel requests in a background task.

use std::future::Future;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;

use super::binder::{Binder, Outcomes};
use super::operation::{FinishedJob, JobError, Operation, Request};
use vipcast_base::observed::BindFailure;
use vipcast_base::vip::Vip;

/// The timeout for kernel requests. They take milliseconds unless another program holds the RTNL lock.
pub(super) const KERNEL_TIMEOUT: Duration = Duration::from_secs(10);

/// One operation on a batch of VIPs that is running in a background task.
#[derive(Debug)]
pub(super) struct Job {
    operation: Operation,
    vips: Vec<Vip>,
    task: JoinHandle<Outcomes>,
}

impl Job {
    pub(super) fn start(binder: &Arc<impl Binder>, request: Request) -> Self {
        let Request { operation, vips, bindings } = request;
        let binder = binder.clone();
        let addresses: Vec<IpAddr> = vips.iter().map(|vip| vip.address()).collect();
        let task = tokio::spawn(async move {
            match operation {
                Operation::Bind => await_kernel(binder.bind(&bindings)).await,
                Operation::Share(until) => await_kernel(binder.bind_shared(&bindings, until)).await,
                Operation::Renew => await_kernel(binder.renew(&bindings)).await,
                Operation::Probe => await_kernel(binder.probe(&bindings)).await,
                Operation::Refresh | Operation::Retain => await_kernel(binder.limit_lifetimes(&bindings)).await,
                Operation::Unbind => await_kernel(binder.unbind(&addresses)).await,
                // `left` reports which addresses a previous run left bound.
                Operation::Check => await_kernel(binder.left(&addresses)).await,
            }
        });
        Self { operation, vips, task }
    }

    /// Waits for the job to finish, or forever if there is none. Cancel-safe.
    pub(super) async fn finished(running: &mut Option<Self>) -> FinishedJob {
        let Some(job) = running else { return std::future::pending().await };
        let result = match (&mut job.task).await {
            Ok(result) => result,
            // The task has panicked or was cancelled.
            Err(_) => Err(BindFailure::local(("update addresses: internal error", "please report this bug"))),
        };
        let operation = job.operation;
        let vips = std::mem::take(&mut job.vips);
        *running = None;

        let outcomes = match result {
            Ok(outcomes) => outcomes.into_iter().map(|outcome| outcome.map_err(JobError::Refused)).collect(),
            // The job may have stopped anywhere, so some of its requests may have taken effect.
            Err(error) => vips.iter().map(|_| Err(JobError::Unknown(error.clone()))).collect(),
        };
        FinishedJob { operation, vips, outcomes }
    }
}

/// Awaits a request of the binder with [`KERNEL_TIMEOUT`].
async fn await_kernel(request: impl Future<Output = Outcomes>) -> Outcomes {
    with_timeout(KERNEL_TIMEOUT, request).await.map_err(|timeout| BindFailure::timeout(timeout.to_string()))?
}

/// The kernel did not answer in time. The text follows "failed to ".
#[derive(Debug, thiserror::Error)]
#[error("complete a netlink request: timed out after {} s", .0.as_secs())]
pub(super) struct KernelTimeout(Duration);

/// Applies a timeout to a kernel request.
pub(super) async fn with_timeout<T>(limit: Duration, request: impl Future<Output = T>) -> Result<T, KernelTimeout> {
    tokio::time::timeout(limit, request).await.map_err(|_| KernelTimeout(limit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_unanswered_request_times_out() {
        let error = with_timeout(Duration::from_millis(1), std::future::pending::<()>()).await.unwrap_err();
        assert_eq!(error.to_string(), "complete a netlink request: timed out after 0 s");
    }

    #[tokio::test]
    async fn a_request_that_the_kernel_does_not_answer_times_out() {
        let request = with_timeout(Duration::from_millis(100), std::future::pending::<()>());
        assert!(vipcast_host::namespace::expect("the timeout", request).await.is_err());
    }
}
