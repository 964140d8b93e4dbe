//! Supervision of the long-running tasks: the daemon shuts down if one of them exits.

use std::convert::Infallible;
use std::future::Future;
use std::time::Duration;

use tokio::task::{AbortHandle, JoinSet};

/// How long to wait for aborted tasks to exit. Some change the kernel's state as they do, which is slow on a busy node.
const ABORT_TIMEOUT: Duration = Duration::from_secs(3);

/// Why a task exited.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("task \"{0}\" failed: {1}")]
    TaskFailed(&'static str, std::io::Error),
    #[error("task \"{0}\" exited unexpectedly; please report this bug")]
    TaskEnded(&'static str),
}

/// Converts a task's return value into a result.
pub trait TaskOutput {
    fn into_result(self) -> Result<(), Error>;
}

impl TaskOutput for () {
    fn into_result(self) -> Result<(), Error> {
        Ok(())
    }
}

impl TaskOutput for Infallible {
    fn into_result(self) -> Result<(), Error> {
        match self {}
    }
}

impl<E: Into<Error>> TaskOutput for Result<(), E> {
    fn into_result(self) -> Result<(), Error> {
        self.map_err(Into::into)
    }
}

/// Named tasks that must run until shutdown. An early exit is an error.
#[derive(Default)]
pub struct Tasks(JoinSet<(&'static str, Result<(), Error>)>);

impl Tasks {
    pub fn spawn(&mut self, name: &'static str, task: impl Future<Output: TaskOutput> + Send + 'static) -> AbortHandle {
        self.0.spawn(async move { (name, task.await.into_result()) })
    }

    /// Waits for a task to exit unexpectedly.
    pub async fn next_failure(&mut self) -> Error {
        match self.0.join_next().await {
            Some(Ok((name, Ok(())))) => Error::TaskEnded(name),
            Some(Ok((name, Err(Error::Io(error))))) => Error::TaskFailed(name, error),
            Some(Ok((_, Err(error)))) => error,
            // A task that was aborted or has panicked does not return its name.
            Some(Err(_)) | None => Error::TaskEnded("unknown"),
        }
    }

    /// Aborts all tasks, which releases their resources, including the control socket file.
    pub async fn abort_all(mut self) {
        // A hung task must not block process exit.
        let _ = tokio::time::timeout(ABORT_TIMEOUT, self.0.shutdown()).await;
    }

    /// Waits until the task `name` has exited, or none is left. The results of other tasks are discarded.
    pub async fn wait_for_exit(&mut self, name: &'static str) {
        while let Some(exit) = self.0.join_next().await {
            if exit.is_ok_and(|(task_name, _)| task_name == name) {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{SyncSender, sync_channel};

    use super::*;

    struct SlowCleanup(SyncSender<()>);

    impl Drop for SlowCleanup {
        fn drop(&mut self) {
            std::thread::sleep(Duration::from_millis(400));
            let _ = self.0.send(());
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn the_exit_waits_for_a_slow_cleanup() {
        let (done_tx, done) = sync_channel(1);
        let cleanup = SlowCleanup(done_tx);
        let mut tasks = Tasks::default();
        tasks.spawn("slow", async move {
            let _cleanup = cleanup;
            std::future::pending::<()>().await;
        });
        tasks.abort_all().await;
        assert_eq!(done.try_recv(), Ok(()));
    }
}
