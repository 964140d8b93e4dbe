//! The task for one lease. It connects the [`Participant`], which makes all decisions, to the lease store, the clocks
//! and the failure detector.
//!
//! Each turn of [`LeaseElection::run`] executes the participant's actions, publishes a [`Report`], and waits for the
//! next response, watch event, input or deadline.

mod convert;
mod inputs;
mod log;
mod observe;
mod requests;
mod shutdown;

use std::io;

use futures::StreamExt as _;

use crate::election::store::{RENEWALS, SharedStore};
use crate::liveness::{Client, Incident};
pub(crate) use inputs::{ElectionInputs, FailoverInputs, Withdrawal};
use requests::Requests;
pub(crate) use shutdown::{Releaser, ShutdownCommand, ShutdownListener};
use vipcast_base::time::Instant;
use vipcast_base::vip::Grant;
use vipcast_integrations::kube::Endpoints;
use vipcast_ownership_core::election::directory::Confirmation;
use vipcast_ownership_core::election::elector::{Action, Event, Input, Moment};
use vipcast_ownership_core::election::participant::{Observation, Participant};
use vipcast_ownership_core::election::policy::Policy;
use vipcast_ownership_core::election::record::MicroTime;
use vipcast_ownership_core::election::response::Response;
use vipcast_ownership_core::election::state::ElectionState;
use vipcast_runtime::clock::{self, Timer};
use vipcast_settings::LeaseConfig;

/// The outcome of an election so far. Its parts belong to one instant, so no reader pairs a new holder with an old
/// role.
pub(crate) struct Report {
    pub(crate) grant: Grant,
    pub(crate) state: ElectionState,
}

/// The election for one lease.
#[derive(Debug)]
pub(crate) struct LeaseElection {
    config: LeaseConfig,
    /// This node's name in the Lease.
    identity: String,
    /// Makes all decisions.
    participant: Participant,
    store: SharedStore,
    /// The API servers behind the store. An unhealthy leader yields only if another node runs one.
    endpoints: Endpoints,
    inputs: ElectionInputs,
    failover: FailoverInputs,
    /// This election's connection to the failure detector.
    detector: Client,
    /// Receives the commands of the [`Releaser`].
    shutdown: ShutdownListener,
}

impl LeaseElection {
    /// `identity` is the node's name, and `instance` is this process's ID.
    pub(crate) fn new(
        config: LeaseConfig,
        identity: &str,
        instance: String,
        store: SharedStore,
        inputs: ElectionInputs,
        failover: FailoverInputs,
        policy: Policy,
    ) -> (Self, Releaser) {
        let (releaser, shutdown) = Releaser::new();
        let identity = identity.to_lowercase();
        let participant = Participant::new(config.clone(), &identity, instance, inputs.fence.clone(), policy);
        let election = Self {
            detector: failover.liveness.client(config.lease().to_string()),
            config,
            identity,
            participant,
            endpoints: store.api_servers(),
            store,
            inputs,
            failover,
            shutdown,
        };
        (election, releaser)
    }

    /// Campaigns until the [`Releaser`] ends the election, and calls `publish` after each step.
    ///
    /// # Errors
    /// If a timer cannot be created.
    pub(crate) async fn run(mut self, mut publish: impl FnMut(Report)) -> io::Result<()> {
        let mut timer = Timer::new()?;
        let mut watch = observe::watch(&self.config, self.store.session("lease watch"));
        let mut requests = Requests::new(self.config.clone(), self.store.session(RENEWALS));

        self.update_inputs();
        loop {
            let at = moment();
            self.participant.handle_timeout(at);
            let is_released = self.execute_actions(at.now, &mut requests);
            // The detector must know of a self-fencing before the grant changes, because that decides whether
            // unbinding resets connections.
            self.update_detector(at.now);
            let report = self.build_report(at.now);
            let is_unconfirmed = self.confirm_withdrawal(at.now, report.grant);
            publish(report);

            let release_by = match *self.shutdown.command.get() {
                ShutdownCommand::Release(deadline) => Some(deadline),
                ShutdownCommand::Run | ShutdownCommand::HandOver => None,
            };
            if is_released || release_by.is_some_and(|deadline| at.now >= deadline) {
                return Ok(());
            }

            let deadline = [self.participant.next_deadline(at.now), release_by].into_iter().flatten().min();
            let awaits_withdrawal = is_unconfirmed || self.participant.elector().awaits_withdrawal();
            let awaits_check = self.participant.elector().awaits_check();
            // The order is fixed, so that the detector's evidence, which may fence the leader, is applied first.
            tokio::select! {
                biased;
                () = self.failover.changed(awaits_check) => self.update_inputs(),
                response = requests.response() => self.handle_response(response),
                Some(input) = watch.next() => self.participant.handle(moment(), input),
                Ok(()) = self.shutdown.command.changed() => self.apply_command(),
                Ok(()) = self.inputs.condition.changed() => self.update_inputs(),
                Ok(()) = self.inputs.others.changed() => self.update_inputs(),
                Ok(()) = self.endpoints.changed() => self.update_inputs(),
                () = self.inputs.withdrawal.changed(), if awaits_withdrawal => self.update_inputs(),
                Ok(()) = self.inputs.announced_term.changed() => self.update_inputs(),
                Ok(()) = self.inputs.stale_bound.changed() => self.update_inputs(),
                () = timer.until(deadline) => {}
            }
        }
    }

    /// Passes the leader's protection and the heartbeats that the election needs to the failure detector.
    fn update_detector(&mut self, now: Instant) {
        self.detector.report(self.participant.elector().protection(now));
        self.detector.set_interest(self.participant.interest(now));
    }

    /// The election's current outcome. It also updates the kind of the holder and the bootstrap rule.
    fn build_report(&mut self, now: Instant) -> Report {
        let leadership = self.participant.elector().leadership(now);
        let holder = self.participant.holder_kind(&leadership);
        let state = ElectionState {
            leadership,
            history: self.participant.history().clone(),
            candidates: self.inputs.others.get().healthy.clone(),
            failure: self.participant.failure().cloned(),
            holder,
            failback: self.participant.elector().failback(),
            incomparable_node: self.participant.incomparable_node().map(str::to_owned),
            slow_lapse_at: self.participant.slow_lapse_at(),
        };
        Report { grant: self.participant.grant(now), state }
    }

    /// Passes the node's current state to the participant.
    fn update_inputs(&mut self) {
        let condition = self.inputs.condition.get_and_update();
        let others = self.inputs.others.get_and_update();
        let rivals = self.failover.rivals.get_and_update();
        let is_synced = *self.failover.is_synced.get_and_update();
        let peering = self.failover.peering.get_and_update();
        let api_health = self.failover.api_health.as_mut().map(|health| health.get_and_update());
        let survey = self.failover.survey.as_mut().map(|survey| survey.get_and_update());
        let observation = Observation {
            condition: &condition,
            is_worker: api_health.as_ref().is_some_and(|health| health.is_worker()),
            refused_at: api_health.as_ref().and_then(|health| health.refused_at()),
            has_other_servers: self.endpoints.has_others(),
            others: &others,
            rivals: &rivals,
            evidence: self.failover.liveness.evidence.get_and_update(),
            peering: Option::as_ref(&peering),
            is_synced,
            stale: *self.inputs.stale_bound.get_and_update(),
            is_withdrawn: self.inputs.withdrawal.is_complete(),
            announced: *self.inputs.announced_term.get_and_update(),
            survey: survey.as_deref(),
        };
        if let Some(node) = self.participant.observe(moment(), &observation) {
            log::fence_enabled(&self.config.lease().to_string(), node);
        }
    }

    /// Confirms in this node's candidate Lease that its route is gone, if the leader still has to beat it. Returns whether
    /// the confirmation waits for the withdrawal.
    fn confirm_withdrawal(&mut self, now: Instant, grant: Grant) -> bool {
        let confirmation = self.participant.confirmation(now, grant, || self.inputs.withdrawal.is_complete());
        // A session that was reset also completes a withdrawal, so this is read afterwards.
        let is_synced = *self.failover.is_synced.get();
        let lease = self.config.lease().to_string();
        self.failover.withdrawn.update_if(|terms| confirmation.apply(terms, &lease, is_synced));
        confirmation == Confirmation::Pending
    }

    fn apply_command(&mut self) {
        let command = *self.shutdown.command.get_and_update();
        match command {
            ShutdownCommand::Run => {}
            ShutdownCommand::HandOver => {
                // The candidates may have changed together with the command.
                self.update_inputs();
                self.participant.elector_mut().hand_over(moment());
            }
            ShutdownCommand::Release(_) => {
                // Closing the sessions may have left routes behind, which the release has to record.
                self.update_inputs();
                self.participant.elector_mut().release(moment());
            }
        }
    }

    /// Passes a response to the participant, and logs a renewal or a new rejection.
    fn handle_response(&mut self, response: Response) {
        if let Input::Written { result: Ok(record), .. } = &response.input
            && record.spec.holder() == Some(&self.identity)
        {
            tracing::debug!(lease = self.config.name, event = "lease_renewed", "lease renewed");
        }
        // The store logs the failures of its servers.
        if let Some(reason) = self.participant.handle_response(moment(), response) {
            log::request_rejected(&self.config.lease().to_string(), reason);
        }
    }

    /// Executes the elector's actions. Returns `true` when the election has ended.
    fn execute_actions(&mut self, now: Instant, requests: &mut Requests) -> bool {
        let mut is_released = false;
        while let Some(action) = self.participant.poll_action(now) {
            match action {
                Action::Get { attempt } => requests.start_read(attempt),
                Action::Create { attempt, record } | Action::Update { attempt, record } => {
                    requests.start_write(attempt, record);
                }
                Action::Report(event) => {
                    if matches!(event, Event::Released { .. }) {
                        is_released = true;
                    }
                    if matches!(event, Event::HandedOver { .. }) {
                        self.shutdown.handed_over.send(true);
                    }
                    self.log_event(now, &event);
                }
            }
        }
        is_released
    }

    /// Logs an event, with the reasons that the event itself does not carry.
    fn log_event(&mut self, now: Instant, event: &Event) {
        let lease = self.config.lease().to_string();
        if let Event::BecameHolder { .. } = event {
            self.log_acquisition(&lease, event);
        } else if self.participant.is_self_fencing(now, event) {
            log::self_fenced(&lease);
        } else if let Event::Offered { to } = event
            && self.participant.elector().failback().is_some()
        {
            log::failback_offered(&lease, to);
        } else {
            log::event(&lease, event);
        }
    }

    /// Logs that this node leads. It also counts an early takeover, and warns if the predecessor was not a vipcast.
    fn log_acquisition(&mut self, lease: &str, event: &Event) {
        let is_early_takeover = self.participant.elector_mut().take_early_takeover();
        if is_early_takeover {
            self.detector.record(Incident::EarlyTakeover, None);
        }
        log::event(lease, event);
        if let Some(holder) = self.participant.take_foreign_predecessor() {
            log::foreign_predecessor(lease, &holder);
        }
    }
}

/// The current monotonic and wall-clock time.
pub fn moment() -> Moment {
    let wall = clock::wall();
    Moment { now: clock::now(), wall: MicroTime(i64::try_from(wall.as_micros()).unwrap_or(i64::MAX)) }
}

#[cfg(test)]
mod tests;

#[cfg(test)]
pub(super) mod stored_tests;
