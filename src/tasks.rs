//! Supervision of the long-running tasks: the daemon shuts down if one of them exits.

use std::convert::Infallible;
use std::future::Future;
use std::time::Duration;

use tokio::task::{AbortHandle, JoinSet};

/// How long the tasks may take to end after all that.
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

/// What a task leaves that should never have ended.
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

/// Tasks that never end before the process does; one that does is an error with its name.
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

    /// Waits until one of them ends, which none should.
    pub(crate) async fn ended(&mut self) -> Error {
        match self.0.join_next().await {
            Some(Ok((name, Ok(())))) => Error::TaskEnded(name),
            Some(Ok((name, Err(Error::Io(error))))) => Error::TaskFailed(name, error),
            Some(Ok((_, Err(error)))) => error,
            Some(Err(_)) | None => Error::TaskEnded("unknown"),
        }
    }

    /// Ends all: what they hold, the control socket's file among it, is given up.
    pub(crate) async fn end(mut self) {
        // One that hangs does not keep the process.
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
