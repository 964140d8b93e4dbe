//! Runs the [`Reconciler`] against the kernel and the backends.
//!
//! Kernel requests run in a separate task, one at a time, so a slow kernel never delays a lease renewal on its way to
//! the BGP speaker.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt};

use super::backend::Backend;
use super::binder::Binder;
use super::change_log::{log_changes, log_failures};
use super::job::Job;
use super::operation::FinishedJob;
use super::reconciler::{BindPolicy, Reconciler};
use vipcast_base::keyed::Set;
use vipcast_base::observed::{AnnouncerState, BackendStatus};
use vipcast_base::time::Instant;
use vipcast_base::vip::{Facts, Vip};
use vipcast_runtime::clock::{Timer, now};
use vipcast_runtime::publish;

/// How long a shutdown waits for withdrawals before it unbinds the VIPs regardless. The process then exits, which
/// closes its sessions.
const FINAL_WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The task that reconciles VIPs with [`Facts`] and publishes their [`AnnouncerState`].
#[derive(Debug)]
pub struct Announcer<B, M, R> {
    reconciler: Reconciler,
    /// Performs the kernel requests.
    binder: Arc<B>,
    facts: publish::Receiver<Facts>,
    /// All enabled backends, combined into one.
    backend: M,
    /// Addresses removed from this host. `None` requests verification of all VIPs.
    removals: R,
    state: publish::Sender<AnnouncerState>,
    /// The running kernel job.
    job: Option<Job>,
    /// A renewal of the shared lifetime that runs beside `job`, so that one slow job does not cost all addresses.
    anchor_job: Option<Job>,
    /// Passes renewals of the shared lifetime to the jobs that are already running.
    shared_deadline: publish::Sender<Option<Instant>>,
    /// When the shutdown stops waiting for withdrawals. `None` until the announcer has seen it begin.
    withdraw_by: Option<Instant>,
}

impl<B: Binder, M: Backend, R: Stream<Item = Option<IpAddr>> + Unpin> Announcer<B, M, R> {
    /// `leftover` holds the VIPs that a previous run left bound. The policy must agree with how `binder` lets them
    /// expire.
    pub fn new(
        binder: B,
        leftover: BTreeSet<Vip>,
        policy: BindPolicy,
        facts: publish::Receiver<Facts>,
        backend: M,
        removals: R,
    ) -> (Self, publish::Receiver<AnnouncerState>) {
        let reconciler = Reconciler::new(now(), policy, leftover);
        let (state, state_rx) = publish::channel(reconciler.state().clone());

        let shared_deadline = binder.shared_deadline();
        let binder = Arc::new(binder);
        let announcer = Self {
            reconciler,
            binder,
            facts,
            backend,
            removals,
            state,
            job: None,
            anchor_job: None,
            shared_deadline,
            withdraw_by: None,
        };
        (announcer, state_rx)
    }

    /// Runs until the facts' sender is gone.
    ///
    /// # Errors
    /// If a timer cannot be created.
    pub async fn run(mut self) -> std::io::Result<()> {
        let mut timer = Timer::new()?;
        let mut deadline = self.advance();
        loop {
            tokio::select! {
                changed = self.facts.changed() => if changed.is_err() { return Ok(()) },
                is_running = self.backend.changed() => if !is_running { return Ok(()) },
                job = Job::finished(&mut self.job) => self.finish(job),
                job = Job::finished(&mut self.anchor_job) => self.reconciler.finish_anchor_job(&job),
                Some(removed) = self.removals.next() => {
                    // Thousands of addresses may be removed at once, so expected removals skip reconciliation.
                    if !self.reconciler.handle_removal(removed.map(Vip::new)) {
                        continue;
                    }
                }
                () = timer.until(deadline) => {}
            }
            deadline = self.advance();

            // A task whose inputs are always ready keeps its worker, and the job that it has just started would wait.
            tokio::task::yield_now().await;
        }
    }

    /// Updates the backends, and starts the next kernel job unless one is running. Returns the next deadline.
    fn advance(&mut self) -> Option<Instant> {
        let facts = self.facts.get_and_update();
        self.reconciler.set_facts(&facts);
        let reconciled_at = now();
        let begins_shutdown = facts.is_leaving && self.withdraw_by.is_none();
        if begins_shutdown {
            self.withdraw_by = Some(reconciled_at + FINAL_WITHDRAWAL_TIMEOUT);
        }

        let is_withdrawal_overdue = self.withdraw_by.is_some_and(|deadline| reconciled_at >= deadline);
        self.reconciler.reconcile(reconciled_at, |directives| {
            if let Some(directives) = directives {
                self.backend.apply(directives);
            }
            let status = self.backend.status().unwrap_or_default();
            if is_withdrawal_overdue { BackendStatus { outstanding: Set::new(), ..status } } else { status }
        });
        let state = self.reconciler.state().clone();
        if begins_shutdown {
            // The shutdown waits for this state, even if it equals the last one.
            self.state.send(state);
        } else {
            self.state.set(state);
        }

        // The backends may have taken a while, and lifetimes are counted from here.
        let at = now();
        let anchor_request = self.reconciler.next_anchor_job(at);
        let request = self.reconciler.next_job(at, self.binder.max_probes());
        // The VIPs of a new job may have an earlier deadline, which must apply before the job adds them.
        self.shared_deadline.set(self.reconciler.shared_deadline());
        if let Some(request) = anchor_request {
            self.anchor_job = Some(Job::start(&self.binder, request));
        }
        if let Some(request) = request {
            self.job = Some(Job::start(&self.binder, request));
        }
        let withdraw_by = if is_withdrawal_overdue { None } else { self.withdraw_by };
        [self.reconciler.deadline(reconciled_at), withdraw_by].into_iter().flatten().min()
    }

    fn finish(&mut self, job: FinishedJob) {
        log_changes(&job);
        let operation = job.operation;
        let vips = job.vips.iter().copied().collect();
        let failures = self.reconciler.state().failures.clone();
        self.reconciler.finish(now(), job, |vip| self.binder.is_shared(vip.address()));
        log_failures(operation, &vips, &failures, &self.reconciler.state().failures);
    }
}
