//! Supervision of the long-running tasks: the daemon shuts down if one of them exits.

use std::convert::Infallible;
use std::future::Future;
use std::time::Duration;

use tokio::task::{AbortHandle, JoinSet};

/// How long to wait for aborted tasks to exit.
const ABORT_TIMEOUT: Duration = Duration::from_millis(200);

/// Why a task exited.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("task \"{0}\" failed: {1}")]
    TaskFailed(&'static str, std::io::Error),
    #[error("task \"{0}\" exited unexpectedly; please report this bug")]
    TaskEnded(&'static str),
}

/// Converts a task's return value into a result.
pub(crate) trait TaskOutput {
    fn outcome(self) -> Result<(), Error>;
}

impl TaskOutput for () {
    fn outcome(self) -> Result<(), Error> {
        Ok(())
    }
}

impl TaskOutput for Infallible {
    fn outcome(self) -> Result<(), Error> {
        match self {}
    }
}

impl<E: Into<Error>> TaskOutput for Result<(), E> {
    fn outcome(self) -> Result<(), Error> {
        self.map_err(Into::into)
    }
}

/// Named tasks that must run until shutdown. An early exit is an error.
#[derive(Default)]
pub(crate) struct Tasks(JoinSet<(&'static str, Result<(), Error>)>);

impl Tasks {
    pub(crate) fn spawn(
        &mut self,
        name: &'static str,
        task: impl Future<Output: TaskOutput> + Send + 'static,
    ) -> AbortHandle {
        self.0.spawn(async move { (name, task.await.outcome()) })
    }

    /// Waits for a task to exit unexpectedly.
    pub(crate) async fn ended(&mut self) -> Error {
        match self.0.join_next().await {
            Some(Ok((name, Ok(())))) => Error::TaskEnded(name),
            Some(Ok((name, Err(Error::Io(error))))) => Error::TaskFailed(name, error),
            Some(Ok((_, Err(error)))) => error,
            Some(Err(_)) | None => Error::TaskEnded("unknown"),
        }
    }

    /// Aborts all tasks, which releases their resources, including the control socket file.
    pub(crate) async fn end(mut self) {
        // A hung task must not block process exit.
        let _ = tokio::time::timeout(ABORT_TIMEOUT, self.0.shutdown()).await;
    }

    /// Waits until `name` has ended, or none is left.
    pub(crate) async fn end_of(&mut self, name: &'static str) {
        while let Some(ended) = self.0.join_next().await {
            if ended.is_ok_and(|(ended, _)| ended == name) {
                return;
            }
        }
    }
}
