//! Something that the kernel is asked for, beside the announcer.

use std::fmt;
use std::future::Future;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;

use super::announcer::{Binder, Outcomes};
use crate::net::Binding;
use crate::vip::Vip;

/// How long the kernel may take. It answers within milliseconds, but for who else holds its lock.
pub(super) const LIMIT: Duration = Duration::from_secs(10);

/// What is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Work {
    /// That addresses are there; also of those that are, to be sure.
    Bind,
    /// That those that are there stay longer.
    Renew,
    /// That they are not.
    Unbind,
    /// Whether an earlier program left them.
    Look,
}

impl fmt::Display for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Bind | Self::Renew => "bind",
            Self::Unbind => "unbind",
            Self::Look => "look for",
        })
    }
}

/// Why an address is not as it should be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// A fragment that fits after "failed to ".
    pub text: String,
    /// Whether it is so on every node, and no other could do better.
    pub is_everywhere: bool,
}

impl Failure {
    fn here(text: impl Into<String>) -> Self {
        Self { text: text.into(), is_everywhere: false }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// What the kernel does not do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Trouble {
    /// It says no.
    Refused(Failure),
    /// It does not say what is there.
    Unknown(Failure),
}

/// What became of each address, or why nobody knows.
type Answer = Result<Vec<Result<bool, Failure>>, Failure>;

/// One that runs.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) work: Work,
    pub(super) vips: Vec<Vip>,
    answer: JoinHandle<Answer>,
}

/// One that is over.
#[derive(Debug)]
pub(super) struct Done {
    pub(super) work: Work,
    pub(super) vips: Vec<Vip>,
    /// In their order, `true`: that changed something.
    pub(super) outcomes: Vec<Result<bool, Trouble>>,
}

impl Job {
    /// In the order of `vips`; `work`: to bind them, or to renew that.
    pub(super) fn bind<B: Binder>(binder: &Arc<B>, work: Work, vips: Vec<Vip>, bindings: Vec<Binding>) -> Self {
        let binder = binder.clone();
        let answer = tokio::spawn(async move {
            match work == Work::Renew {
                true => answer::<B>(binder.renew(&bindings)).await,
                false => answer::<B>(binder.bind(&bindings)).await,
            }
        });
        Self { work, vips, answer }
    }

    pub(super) fn unbind<B: Binder>(binder: &Arc<B>, vips: Vec<Vip>) -> Self {
        let binder = binder.clone();
        let addresses: Vec<IpAddr> = vips.iter().map(|vip| vip.address()).collect();
        let answer = tokio::spawn(async move { answer::<B>(binder.unbind(&addresses)).await });
        Self { work: Work::Unbind, vips, answer }
    }

    pub(super) fn look<B: Binder>(binder: &Arc<B>, vips: Vec<Vip>) -> Self {
        let binder = binder.clone();
        let addresses: Vec<IpAddr> = vips.iter().map(|vip| vip.address()).collect();
        let answer = tokio::spawn(async move { answer::<B>(binder.left(&addresses)).await });
        Self { work: Work::Look, vips, answer }
    }

    /// Waits for its end; for ever where there is none. Cancel-safe.
    pub(super) async fn done(running: &mut Option<Self>) -> Done {
        let Some(job) = running else { return std::future::pending().await };
        let defect = |_| Err(Failure::here("go on: a defect of vipcast ended it"));
        let answer = (&mut job.answer).await.unwrap_or_else(defect);
        let (work, vips) = (job.work, std::mem::take(&mut job.vips));
        *running = None;
        let outcomes = match answer {
            Ok(outcomes) => outcomes.into_iter().map(|outcome| outcome.map_err(Trouble::Refused)).collect(),
            Err(error) => vips.iter().map(|_| Err(Trouble::Unknown(error.clone()))).collect(),
        };
        Done { work, vips, outcomes }
    }
}

async fn answer<B: Binder>(work: impl Future<Output = Outcomes<B::Error>>) -> Answer {
    let failure = |error: B::Error| Failure { text: error.to_string(), is_everywhere: B::is_everywhere(&error) };
    match in_time(LIMIT, work).await {
        Ok(Ok(outcomes)) => Ok(outcomes.into_iter().map(|outcome| outcome.map_err(failure)).collect()),
        Ok(Err(error)) => Err(failure(error)),
        Err(silent) => Err(Failure::here(silent)),
    }
}

/// What the kernel answers. It may never: then that is said, after "failed to ".
pub(super) async fn in_time<T>(limit: Duration, work: impl Future<Output = T>) -> Result<T, String> {
    let answer = tokio::time::timeout(limit, work).await;
    answer.map_err(|_| format!("get an answer of the kernel within {} s", limit.as_secs()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_kernel_that_never_answers_is_not_waited_for() {
        let silent = in_time(Duration::from_millis(1), std::future::pending::<()>()).await;
        assert_eq!(silent, Err("get an answer of the kernel within 0 s".to_owned()));
    }
}
