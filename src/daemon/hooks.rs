//! Runs a command or an HTTP call when this node gains or loses a VIP. See docs/hooks.md.
//!
//! The task only observes the desired and the bound VIPs. No other component waits for it, except the last step of a
//! shutdown, so a slow or failing hook cannot delay a failover.

mod command;
mod owned;
mod request;
mod schedule;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use futures::StreamExt as _;
use futures::future::{AbortHandle, Aborted, abortable};
use futures::stream::FuturesUnordered;

use crate::base::clock::{Timer, now, timeout_at};
use crate::base::observed::AnnouncerState;
use crate::base::publish;
use crate::base::tasks::Tasks;
use crate::base::vip::{Facts, Vip};
use crate::settings::Config;
use crate::settings::hooks::{Hook, Hooks};
use owned::OwnedVips;
use schedule::{Action, AttemptResult, Call, Schedule};
pub(crate) use schedule::{Event, Outcome, Progress};

/// The number of bytes of a command's output or of a response that are captured.
const MAX_OUTPUT: usize = 2048;
/// The number of characters of that output that are logged, after secrets have been redacted.
const MAX_LOGGED_CHARS: usize = MAX_OUTPUT / 2;
/// Shorter strings, such as `Bearer` or `assign`, are not treated as secrets.
const MIN_SECRET_LENGTH: usize = 8;

/// Why an attempt failed.
#[derive(Debug, PartialEq, Eq)]
struct Failure {
    /// Contains no secret and no output of the hook, because it appears in the unauthenticated status.
    reason: String,
    /// What the command or the server wrote, without the secrets that vipcast passed to it.
    output: String,
}

impl Failure {
    fn new(reason: impl ToString) -> Self {
        Self { reason: reason.to_string(), output: String::new() }
    }

    fn with_output(reason: String, output: &[u8], secrets: &[String]) -> Self {
        let mut secrets: Vec<&String> = secrets.iter().filter(|secret| !secret.is_empty()).collect();
        // One secret may contain another, so the longest are replaced first.
        secrets.sort_by_key(|secret| Reverse(secret.len()));
        let mut text = String::from_utf8_lossy(output).trim().to_owned();
        for secret in secrets {
            text = text.replace(secret, "***");
        }
        Self { reason, output: text.chars().take(MAX_LOGGED_CHARS).collect() }
    }
}

/// The parts of an argument, URL or header value that are long enough to be credentials.
fn secret_parts(text: &str) -> impl Iterator<Item = String> {
    text.split([' ', '/', '?', '&', '=', ':', '"']).filter(|part| part.len() >= MIN_SECRET_LENGTH).map(str::to_owned)
}

/// The daemon's handle on the hooks.
pub(crate) struct Handle {
    pub(crate) progress: publish::Receiver<Progress>,
    /// Asks the task to close this channel once no hook is pending.
    finish: publish::Sender<bool>,
}

impl Handle {
    /// Waits until the hooks for the current state of the VIPs have ended.
    pub(crate) async fn finish(self) {
        self.finish.send(true);
        self.finish.closed().await;
    }
}

/// Starts the task, if a hook is configured.
pub(crate) fn start(
    tasks: &mut Tasks,
    config: &Config,
    facts: publish::Receiver<Facts>,
    announcer: publish::Receiver<AnnouncerState>,
) -> Option<Handle> {
    let hooks = config.hooks.clone()?;
    let progress = publish::Sender::default();
    let (finish, finishing) = publish::channel(false);
    let handle = Handle { progress: progress.subscribe(), finish };
    let runner = Arc::new(Runner { hooks, node: config.node_name.clone() });
    tasks.spawn("hooks", runner.run(facts, announcer, progress, finishing));
    Some(handle)
}

/// Why a hook cannot run.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SetupError {
    #[error(transparent)]
    Program(#[from] command::ProgramError),
    #[error(transparent)]
    Request(#[from] request::PrepareError),
}

/// Checks a hook as far as local files allow. It runs nothing and sends nothing. Blocks.
pub(crate) fn inspect(hooks: &Hooks, hook: &Hook) -> Result<(), SetupError> {
    match hook {
        Hook::Command(program) => command::inspect(program)?,
        Hook::Http(call) => drop(request::prepare(hooks, call)?),
    }
    Ok(())
}

/// Executes the attempts that the [`Schedule`] starts.
struct Runner {
    hooks: Hooks,
    node: String,
}

impl Runner {
    async fn run(
        self: Arc<Self>,
        mut facts: publish::Receiver<Facts>,
        mut announcer: publish::Receiver<AnnouncerState>,
        progress: publish::Sender<Progress>,
        mut finishing: publish::Receiver<bool>,
    ) -> io::Result<()> {
        tokio::task::spawn_blocking({
            let runner = self.clone();
            move || runner.warn_of_problems()
        });

        let mut schedule = Schedule::new(&self.hooks);
        let mut owned = OwnedVips::default();
        let mut timer = Timer::new()?;
        let mut running = FuturesUnordered::new();
        let mut aborts = BTreeMap::<Vip, AbortHandle>::new();

        loop {
            let at = now();
            // Read the flag first, so that the state below is at least as new as the request to finish.
            let is_finishing = *finishing.get_and_update();
            let bound = announcer.get_and_update().bound.clone();
            owned.update(at, &facts.get_and_update(), &bound, &self.hooks);

            for action in schedule.update(at, owned.all()) {
                match action {
                    Action::Start(call) => {
                        let vip = call.vip;
                        let (attempt, abort) = abortable(self.clone().attempt(call));
                        aborts.insert(vip, abort);
                        running.push(async move { (vip, attempt.await) });
                    }
                    Action::Cancel(vip) => {
                        if let Some(abort) = aborts.remove(&vip) {
                            abort.abort();
                        }
                    }
                }
            }

            progress.set(schedule.progress());
            if is_finishing && schedule.is_idle() {
                // Closing the channel releases `Handle::finish`. Returning would count as a task failure.
                drop(finishing);
                return std::future::pending().await;
            }

            let wake_at = owned.next_end().into_iter().chain(schedule.next_retry(at)).min();
            tokio::select! {
                Some((vip, result)) = running.next() => {
                    aborts.remove(&vip);
                    record_result(&mut schedule, vip, result);
                }
                Ok(()) = facts.changed() => {}
                Ok(()) = announcer.changed() => {}
                Ok(()) = finishing.changed() => {}
                () = timer.until(wake_at) => {}
            }
        }
    }

    /// A missing file would otherwise go unnoticed until the first failover.
    fn warn_of_problems(&self) {
        for event in Event::ALL {
            let Some(hook) = event.hook(&self.hooks) else { continue };
            if let Err(error) = inspect(&self.hooks, hook) {
                let hook = event.name();
                let reason = error.to_string();
                tracing::warn!(hook, reason, event = "hook_unusable", "the hook will fail");
            }
        }
    }

    /// Runs a hook once. Dropping the future kills the command or abandons the request.
    async fn attempt(self: Arc<Self>, call: Call) -> Result<(), Failure> {
        let timeout = self.hooks.timeout;
        let started = now();
        let run = async {
            match call.event.hook(&self.hooks) {
                Some(Hook::Command(program)) => command::run(program, &call, &self.node).await,
                Some(Hook::Http(http)) => request::send(&self.hooks, http, &call, &self.node).await,
                None => Ok(()),
            }
        };
        let result = match timeout_at(started + timeout, run).await {
            Some(result) => result,
            None => Err(Failure::new(format!("timed out after {} s", timeout.as_secs()))),
        };

        let hook = call.event.name();
        let vip = call.vip.address().to_string();
        let seconds = (now() - started).as_secs_f64();
        match &result {
            Ok(()) => tracing::info!(hook, vip, seconds, event = "hook_succeeded", "hook succeeded"),
            Err(Failure { reason, output }) => {
                tracing::warn!(hook, vip, reason, event = "hook_failed", "hook failed");
                tracing::debug!(hook, vip, output, event = "hook_output", "output of the failed hook");
            }
        }
        result
    }
}

/// Passes the result of an attempt to the schedule, which decides on a retry.
fn record_result(schedule: &mut Schedule, vip: Vip, result: Result<Result<(), Failure>, Aborted>) {
    let result = match result {
        Ok(Ok(())) => AttemptResult::Success,
        Ok(Err(failure)) => AttemptResult::Failure(failure.reason),
        Err(Aborted) => AttemptResult::Cancelled,
    };
    let abandoned = schedule.finish(now(), vip, result);
    if let Some(event) = abandoned {
        let hook = event.name();
        let vip = vip.address().to_string();
        tracing::error!(hook, vip, event = "hook_abandoned", "giving up on the hook; no retries are left");
    }
}
