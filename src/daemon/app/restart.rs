//! Replaces the process by a new one, in order to make a decision of the start again.
//!
//! The process shuts down gracefully and executes its own binary. It keeps its ID, so it needs no supervisor, and a
//! kubelet neither counts a restart nor backs off.

use std::convert::Infallible;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use super::systemd;
use crate::daemon::shutdown::Signals;
use crate::daemon::status::snapshot::Sources;
use crate::daemon::telemetry;
use vipcast_base::vip::{Grant, Tenure};
use vipcast_runtime::publish;

/// The reason for a restart, once there is one.
#[derive(Default)]
pub(super) struct RestartRequest(publish::Sender<Option<String>>);

impl RestartRequest {
    /// A task that requests a restart once `cause` yields a reason.
    pub(super) fn after<F: Future<Output = String>>(&self, cause: F) -> impl Future<Output = Infallible> + use<F> {
        let request = self.0.clone();
        async move {
            request.send(Some(cause.await));
            std::future::pending().await
        }
    }

    /// Waits for a request. Cancel-safe.
    pub(super) async fn reason(&self) -> String {
        let request = self.0.subscribe().wait_for(Option::is_some).await;
        // The channel stays open, because `self` is a sender.
        request.ok().and_then(|reason| Option::clone(&reason)).unwrap_or_default()
    }
}

/// Whether a new process would have the same settings and drain, and could serve what this one does.
pub(super) fn is_harmless(sources: &Sources) -> bool {
    let reload = sources.reload.get();
    let has_same_settings =
        reload.rejected.is_none() && reload.needs_restart.is_empty() && reload.kept_endpoints.is_empty();
    let facts = sources.facts.get();
    let mut grants = facts.all_grants();
    let is_in_holdover = grants.any(|(_, grant)| matches!(grant, Grant::Advertise { tenure: Tenure::Holdover, .. }));
    has_same_settings && !sources.drains.get().is_temporary() && !is_in_holdover
}

/// A restart whose shutdown is in progress.
pub(super) struct Restart {
    is_cancelled: publish::Receiver<bool>,
}

impl Restart {
    /// From now on, a signal turns the restart into an ordinary shutdown.
    pub(super) fn begin(mut signals: Signals) -> Self {
        let (cancel, is_cancelled) = publish::channel(false);
        tokio::spawn(async move {
            let signal = signals.next().await;
            cancel.send(true);
            tracing::info!(signal, event = "restart_cancelled", "shutting down instead of restarting");
            systemd::stopping();
            signals.exit_at_next().await;
        });
        Self { is_cancelled }
    }

    /// Executes `own_command`. Returns only if that fails, or if the restart was cancelled.
    pub(super) fn finish(self, mut own_command: Command) -> io::Result<()> {
        telemetry::flush();
        if *self.is_cancelled.get() {
            return Ok(());
        }
        Err(own_command.exec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::reload::{Rejection, ReloadStatus};
    use crate::daemon::status::snapshot::tests::idle_sources;
    use vipcast_base::time::Until;
    use vipcast_base::vip::{Facts, Nodes, Preference};
    use vipcast_ownership::drain::{DrainState, ManualDrain};
    use vipcast_runtime::clock::now;

    #[test]
    fn a_restart_is_harmless_only_if_the_next_process_can_continue() {
        let reload = |edit: fn(&mut ReloadStatus)| {
            let mut status = ReloadStatus::initial(now());
            edit(&mut status);
            Sources { reload: publish::constant(status), ..idle_sources() }
        };
        let drained = |persistent| {
            let drains = DrainState { manual: Some(ManualDrain { persistent }), ..DrainState::default() };
            Sources { drains: publish::constant(drains), ..idle_sources() }
        };
        let leading = |tenure| {
            let grant =
                Grant::Advertise { until: Until::Forever, term: Some(7), tenure, preference: Preference::default() };
            let facts = Facts { grants: [(Nodes::Healthy, grant)].into(), ..Facts::default() };
            Sources { facts: publish::constant(facts), ..idle_sources() }
        };
        let harmless = [idle_sources(), drained(true), leading(Tenure::Settled)];
        assert_eq!(harmless.each_ref().map(is_harmless), [true; 3]);

        let harmful = [
            reload(|it| {
                it.rejected = Some(Rejection { since: now(), errors: Vec::new(), provider_errors: Vec::new() })
            }),
            reload(|it| it.needs_restart.push("--interface".to_owned())),
            reload(|it| it.kept_endpoints = [([192, 0, 2, 40].into(), [].into())].into()),
            drained(false),
            leading(Tenure::Holdover),
        ];
        assert_eq!(harmful.each_ref().map(is_harmless), [false; 5]);
    }

    #[test]
    fn a_cancelled_restart_executes_nothing() {
        let finish = |is_cancelled| {
            let restart = Restart { is_cancelled: publish::constant(is_cancelled) };
            // The NUL byte makes the attempt fail before it changes this process.
            restart.finish(Command::new("\0"))
        };
        assert_eq!([true, false].map(|is_cancelled| finish(is_cancelled).is_ok()), [true, false]);
    }
}
