//! The task that runs hooks: it starts and cancels attempts as the schedule decides, and reports their results to it.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use futures::StreamExt as _;
use futures::future::{AbortHandle, Aborted, abortable};
use futures::stream::FuturesUnordered;

use super::owned::OwnedVips;
use super::schedule::{Action, AttemptResult, Call, Schedule};
use super::{Event, Progress, inspect, request};
use vipcast_base::observed::AnnouncerState;
use vipcast_base::vip::{Facts, Vip};
use vipcast_integrations::command;
use vipcast_integrations::failure::Failure;
use vipcast_runtime::clock::{Timer, now, timeout_at};
use vipcast_runtime::publish;
use vipcast_settings::hooks::{Hook, Hooks, Placeholder};

/// Executes the attempts that the [`Schedule`] starts.
pub(super) struct Runner {
    pub(super) hooks: Hooks,
    /// This node's name, which the hooks receive.
    pub(super) node: String,
}

impl Runner {
    /// Follows the owned VIPs and runs their hooks. It goes idle once `finish_requested` is set and no hook is pending.
    pub(super) async fn run(
        self: Arc<Self>,
        mut facts: publish::Receiver<Facts>,
        mut announcer: publish::Receiver<AnnouncerState>,
        progress: publish::Sender<Progress>,
        mut finish_requested: publish::Receiver<bool>,
    ) -> io::Result<()> {
        tokio::task::spawn_blocking({
            let runner = self.clone();
            move || runner.warn_of_problems()
        });

        let mut schedule = Schedule::new(&self.hooks);
        let mut owned_vips = OwnedVips::default();
        let mut timer = Timer::new()?;
        let mut attempts = FuturesUnordered::new();
        let mut abort_handles = BTreeMap::<Vip, AbortHandle>::new();

        loop {
            let time = now();
            // Read the flag first, so that the state below is at least as new as the request to finish.
            let is_finishing = *finish_requested.get_and_update();
            let bound = announcer.get_and_update().bound.clone();
            owned_vips.update(time, &facts.get_and_update(), &bound, &self.hooks);

            // At most one attempt runs for each VIP. A cancelled one still ends in `attempts`, as `Aborted`.
            for action in schedule.update(time, owned_vips.all()) {
                match action {
                    Action::Start(call) => {
                        let vip = call.vip;
                        let (attempt, abort) = abortable(self.clone().attempt(call));
                        abort_handles.insert(vip, abort);
                        attempts.push(async move { (vip, attempt.await) });
                    }
                    Action::Cancel(vip) => {
                        if let Some(abort) = abort_handles.remove(&vip) {
                            abort.abort();
                        }
                    }
                }
            }

            progress.set(schedule.progress());
            if is_finishing && schedule.is_idle() {
                // Closing the channel releases `Handle::finish`. Returning would count as a task failure.
                drop(finish_requested);
                return std::future::pending().await;
            }

            let wake_at = owned_vips.next_end().into_iter().chain(schedule.next_retry(time)).min();
            tokio::select! {
                Some((vip, result)) = attempts.next() => {
                    abort_handles.remove(&vip);
                    record_result(&mut schedule, vip, result);
                }
                Ok(()) = facts.changed() => {}
                Ok(()) = announcer.changed() => {}
                Ok(()) = finish_requested.changed() => {}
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
                Some(Hook::Command(program)) => {
                    let values = Placeholder::ALL.map(|placeholder| (placeholder, call.value(placeholder, &self.node)));
                    let permit = None;
                    command::run(program, &values, permit).await
                }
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
                tracing::warn!(hook, vip, reason = reason.to_string(), event = "hook_failed", "hook failed");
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
