//! Runs a command or an HTTP call when this node gains or loses a VIP. See docs/configure/hooks.md.
//!
//! `owned` derives the VIPs that this node owns, `schedule` decides which hook is due, and `runner` executes it through
//! [`command`] or `request`. No other component waits for a hook, except the last step of a shutdown, so a slow or
//! failing one cannot delay a failover.

mod owned;
mod request;
mod runner;
mod schedule;

use std::sync::Arc;

use runner::Runner;
use vipcast_base::observed::AnnouncerState;
use vipcast_base::vip::Facts;
use vipcast_integrations::command;
use vipcast_runtime::publish;
use vipcast_runtime::tasks::Tasks;
use vipcast_settings::Config;
use vipcast_settings::hooks::{Hook, Hooks};

pub(crate) use schedule::{Event, Outcome, Progress};

/// The daemon's handle on the hooks.
pub(crate) struct Handle {
    /// The counters and failures that the status shows.
    pub(crate) progress: publish::Receiver<Progress>,
    /// Set to true at shutdown. The task confirms by dropping its receiver once no hook is pending.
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
    let (finish, finish_rx) = publish::channel(false);
    let handle = Handle { progress: progress.subscribe(), finish };
    let runner = Arc::new(Runner { hooks, node: config.node_name.clone() });
    tasks.spawn("hooks", runner.run(facts, announcer, progress, finish_rx));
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

#[cfg(test)]
mod tests;
