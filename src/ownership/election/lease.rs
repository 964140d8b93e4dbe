//! Drives the [`Elector`] for one lease: connects it to the lease store and the clocks, and logs its events.

mod convert;
pub(super) mod failover;
pub(super) mod failure;
mod log;
mod observe;
mod requests;

use std::io;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use crate::base::clock::{self, Timer};
use crate::base::publish;
use crate::base::time::Instant;
use crate::base::vip::Condition;
use crate::integrations::kube::{CallError, Endpoints};
use crate::ownership::election::access::Access;
use crate::ownership::election::elector::{Action, Elector, Event, Input, Moment};
use crate::ownership::election::fence::Fence;
use crate::ownership::election::history::History;
use crate::ownership::election::record::{MicroTime, Record};
use crate::ownership::election::store::{RENEWALS, SharedStore};
use crate::ownership::election::{Leadership, Others};
use crate::ownership::legacy::releases::Holder;
use crate::settings::LeaseConfig;
use failover::Failover;
use failure::FailedCall;
use requests::{Requests, Response};

/// Watch events waiting for the elector. The watch blocks when the queue is full.
const WATCH_QUEUE_DEPTH: usize = 4;

/// The election's inputs from the rest of the daemon.
#[derive(Clone, Debug)]
pub struct ElectionInputs {
    /// This node's health.
    pub condition: watch::Receiver<Condition>,
    /// The other candidates.
    pub others: watch::Receiver<Others>,
    /// Whether all of the lease's VIPs are withdrawn and unbound on this node.
    pub silent: watch::Receiver<bool>,
    /// The term for which the VIPs are bound and advertised to every established peer.
    pub announced: watch::Receiver<Option<u64>>,
    /// How long routers may keep this node's routes after it fails.
    pub stale: watch::Receiver<Duration>,
    /// The AS path fence.
    pub fence: Fence,
}

/// The election for one lease.
#[derive(Debug)]
pub struct LeaseElection {
    config: LeaseConfig,
    elector: Elector,
    store: SharedStore,
    /// The API servers behind the store.
    endpoints: Endpoints,
    inputs: ElectionInputs,
    command: watch::Receiver<ShutdownCommand>,
    identity: String,
    /// The last other holder, if it is not a vipcast and has not released the lease. Its routes carry no term.
    foreign_holder: Option<String>,
    /// The last rejection, to log it only once.
    rejection: Option<String>,
    /// Signals that a requested handover has finished.
    handed_over: watch::Sender<bool>,
    /// Published for status output.
    history: watch::Sender<History>,
    /// Whether this account may read the lease.
    access: watch::Sender<Access>,
    failure: watch::Sender<Option<FailedCall>>,
    /// The holder in the last record that had one, and its kind.
    last_holder: Option<(String, Holder)>,
    holder: watch::Sender<Holder>,
    failover: Failover,
}

/// A shutdown command for one or more elections.
#[derive(Clone, Copy, Debug)]
pub enum ShutdownCommand {
    /// Keep running.
    Stand,
    /// Hand held leases over to a successor.
    HandOver,
    /// Release held leases by this deadline.
    Release(Instant),
}

/// Ends an election, or several.
#[derive(Clone, Debug)]
pub struct Releaser {
    command: watch::Sender<ShutdownCommand>,
    handed_over: watch::Receiver<bool>,
}

impl Releaser {
    /// Also returns the election's ends of the channels: the commands, and the signal that the handover has finished.
    #[must_use]
    pub fn new() -> (Self, watch::Receiver<ShutdownCommand>, watch::Sender<bool>) {
        let (command, command_rx) = watch::channel(ShutdownCommand::Stand);
        let (handed_over, handed_over_rx) = watch::channel(false);
        (Self { command, handed_over: handed_over_rx }, command_rx, handed_over)
    }

    /// Stops campaigning and offers a held lease to a healthy candidate. Returns when the successor advertises, or when
    /// no candidate accepts; in that case this node keeps renewing the lease.
    pub async fn hand_over(&mut self) {
        self.command.send_replace(ShutdownCommand::HandOver);
        // An error means that the election has ended, so nothing is left to hand over.
        let _ = self.handed_over.wait_for(|handed_over| *handed_over).await;
    }

    /// Ends the election and releases a held lease, waiting until `deadline` at most. Call it after withdrawing the
    /// VIPs.
    pub async fn release(mut self, deadline: Instant) {
        self.command.send_replace(ShutdownCommand::Release(deadline));
        // The sender is dropped when the election ends.
        while self.handed_over.changed().await.is_ok() {}
    }
}

impl LeaseElection {
    /// Creates the election on `store`. `identity` is the node's name, and `instance` is this process's ID.
    pub(crate) fn in_store(
        config: LeaseConfig,
        identity: &str,
        instance: String,
        store: SharedStore,
        inputs: ElectionInputs,
    ) -> (Self, Releaser) {
        let (releaser, command, handed_over) = Releaser::new();
        let identity = identity.to_lowercase();
        let mut elector = Elector::new(config.clone(), &identity, instance);
        elector.set_fence(inputs.fence.clone());
        let election = Self {
            failover: Failover::new(config.lease().to_string()),
            config,
            elector,
            endpoints: store.api_servers(),
            store,
            inputs,
            command,
            identity,
            foreign_holder: None,
            rejection: None,
            handed_over,
            history: watch::Sender::default(),
            access: watch::Sender::default(),
            failure: watch::Sender::default(),
            last_holder: None,
            holder: watch::Sender::default(),
        };
        (election, releaser)
    }

    /// The observed history of the lease.
    #[must_use]
    pub fn history(&self) -> watch::Receiver<History> {
        self.history.subscribe()
    }

    /// Whether this account may read the lease.
    #[must_use]
    pub fn access(&self) -> watch::Receiver<Access> {
        self.access.subscribe()
    }

    /// The last failed request, until the election recovers from it.
    pub(crate) fn failure(&self) -> watch::Receiver<Option<FailedCall>> {
        self.failure.subscribe()
    }

    /// The kind of process that holds or last held the lease.
    pub(crate) fn holder(&self) -> watch::Receiver<Holder> {
        self.holder.subscribe()
    }

    /// Publishes the holder's kind once the elector has accepted its record, because watch events can be stale.
    fn publish_holder(&self, leadership: &Leadership) {
        let node = match leadership {
            Leadership::Held { successor, .. } => Some(successor.as_ref().unwrap_or(&self.identity)),
            Leadership::Follower { holder, .. } => holder.as_ref(),
        };
        if let Some((_, kind)) = self.last_holder.as_ref().filter(|(name, _)| Some(name) == node) {
            publish::set(&self.holder, *kind);
        }
    }

    /// Campaigns and publishes the leadership until the [`Releaser`] ends the election.
    ///
    /// # Errors
    /// If a timer cannot be created.
    pub async fn run(mut self, tx: watch::Sender<Leadership>) -> io::Result<()> {
        let mut elector_timer = Timer::new()?;
        let mut release_timer = Timer::new()?;
        let (seen_tx, mut seen) = mpsc::channel(WATCH_QUEUE_DEPTH);
        // The tasks end with the run.
        let mut tasks = JoinSet::new();
        tasks.spawn(observe::run(self.config.clone(), self.store.session("lease watch"), seen_tx));
        let mut requests = Requests::new(self.config.clone(), self.store.session(RENEWALS));

        self.update_inputs();
        loop {
            let polled_at = clock::now();
            self.elector.handle_timeout(moment());
            let is_released = self.execute_actions(&mut requests);
            self.publish(&tx);

            let release_by = match *self.command.borrow() {
                ShutdownCommand::Release(deadline) => Some(deadline),
                ShutdownCommand::Stand | ShutdownCommand::HandOver => None,
            };
            if is_released || release_by.is_some_and(|deadline| clock::now() >= deadline) {
                return Ok(());
            }

            // A failover deadline that has passed since the poll must still wake the loop.
            let failover_at = self.elector.failover_deadline(polled_at);
            let next = self.elector.next_deadline().into_iter().chain(failover_at).min();
            tokio::select! {
                biased;
                () = self.failover.changed() => self.update_inputs(),
                response = requests.response() => self.handle_response(response),
                Some(input) = seen.recv() => self.handle_input(input),
                Ok(()) = self.command.changed() => self.apply_command(),
                Ok(()) = self.inputs.condition.changed() => self.update_inputs(),
                Ok(()) = self.inputs.others.changed() => self.update_inputs(),
                Ok(()) = self.endpoints.changed() => self.update_inputs(),
                Ok(()) = self.inputs.silent.changed() => self.update_inputs(),
                Ok(()) = self.inputs.announced.changed() => self.update_inputs(),
                Ok(()) = self.inputs.stale.changed() => self.update_inputs(),
                () = elector_timer.until(next) => {}
                () = release_timer.until(release_by) => {}
            }
        }
    }

    /// Publishes the elector's state. The holder comes last, so that no reader pairs a new holder with an old role.
    fn publish(&mut self, tx: &watch::Sender<Leadership>) {
        let is_ending = self.elector.is_ending();
        publish::change(&self.history, |history| history.is_ending = is_ending);

        let leadership = self.elector.leadership(clock::now());
        publish::set(tx, leadership.clone());
        self.publish_failover(leadership.clone());
        self.publish_holder(&leadership);
    }

    /// Passes the current [`ElectionInputs`] to the elector.
    fn update_inputs(&mut self) {
        let condition = self.inputs.condition.borrow_and_update().clone();
        let others = self.inputs.others.borrow_and_update().clone();
        let rivals = self.failover.rivals();

        // The grace must be known before the elector learns of a successor.
        let healthy = self.assess_candidates(&condition, others.fit, &rivals);
        self.update_fence(&rivals);
        self.update_role();

        let ElectionInputs { silent, announced, stale, .. } = &mut self.inputs;
        self.elector.set_stale(*stale.borrow_and_update());
        // If this node runs the only API server, yielding the lease cannot help.
        let are_unknown = others.are_unknown && self.endpoints.has_others();
        self.elector.set_fitness(moment(), condition.fitness);
        self.elector.set_others(moment(), Others { fit: healthy.clone(), are_unknown });
        if *silent.borrow_and_update() {
            self.elector.withdrawn(moment());
        }
        if let Some(term) = *announced.borrow_and_update() {
            self.elector.announced(moment(), term);
        }

        self.update_failover(&condition, &healthy, &rivals);
    }

    fn apply_command(&mut self) {
        let command = *self.command.borrow_and_update();
        match command {
            ShutdownCommand::Stand => {}
            ShutdownCommand::HandOver => {
                // The candidates may have changed together with the command.
                self.update_inputs();
                self.elector.hand_over(moment());
            }
            ShutdownCommand::Release(_) => self.elector.release(moment()),
        }
    }

    fn handle_response(&mut self, Response { sent, input, outcome }: Response) {
        let rejection = outcome.error.as_ref().filter(|error| matches!(error, CallError::Answer(_)));
        self.log_rejection(rejection.map(ToString::to_string));
        if let Some(denied) = outcome.is_read_denied() {
            self.access.send_modify(|access| access.record_read(sent, denied));
        }
        publish::change(&self.failure, |last| outcome.record(clock::now(), last));
        self.handle_input(input);
    }

    fn handle_input(&mut self, input: Input) {
        match &input {
            Input::Wrote { result: Ok(record), .. } => {
                if record.spec.holder() == Some(&self.identity) {
                    tracing::debug!(lease = self.config.name, event = "lease_renewed", "lease renewed");
                }
                self.track_record(record);
            }
            Input::Seen { record: Some(record), .. } | Input::Got { result: Ok(Some(record)), .. } => {
                self.track_record(record);
            }
            Input::Seen { .. } | Input::Got { .. } | Input::Wrote { .. } => {}
        }
        self.elector.handle(moment(), input);
    }

    /// Updates what the status and the log know about the lease.
    fn track_record(&mut self, record: &Record) {
        let renewed = self.history.borrow().renewed.clone();
        publish::change(&self.history, |history| history.observe(clock::now(), record));
        // A follower sends no further request that could clear its failure.
        if self.history.borrow().renewed != renewed {
            publish::set(&self.failure, None);
        }

        let Some(holder) = record.spec.holder() else {
            self.foreign_holder = None;
            return;
        };
        self.last_holder = Some((holder.to_owned(), Holder::of(record)));
        if holder != self.identity {
            self.foreign_holder = if record.is_of_vipcast() { None } else { Some(holder.to_owned()) };
        }
    }

    /// Logs a rejection unless it repeats the previous one.
    fn log_rejection(&mut self, rejection: Option<String>) {
        if let Some(reason) = &rejection
            && self.rejection != rejection
        {
            let lease = format!("{}/{}", self.config.namespace, self.config.name);
            tracing::warn!(
                lease,
                reason,
                event = "lease_denied",
                "lease request rejected; retrying. Check that the namespace exists and that the account may get, \
                 list, watch, create and update leases in it"
            );
        }
        self.rejection = rejection;
    }

    /// Executes the elector's actions. Returns `true` when the election has ended.
    fn execute_actions(&mut self, requests: &mut Requests) -> bool {
        let mut is_released = false;
        while let Some(action) = self.elector.poll_action() {
            match action {
                Action::Get { attempt } => requests.start(attempt, None),
                Action::Create { attempt, record } | Action::Update { attempt, record } => {
                    requests.start(attempt, Some(record));
                }
                Action::Report(event) => {
                    if matches!(event, Event::Released { .. }) {
                        is_released = true;
                    }
                    if matches!(event, Event::HandedOver { .. }) {
                        self.handed_over.send_replace(true);
                    }
                    publish::change(&self.history, |history| history.handle_event(&event));
                    self.log(&event);
                }
            }
        }
        is_released
    }

    fn log(&mut self, event: &Event) {
        let lease = format!("{}/{}", self.config.namespace, self.config.name);
        if !self.log_failover(event) {
            log::event(&lease, event);
        }
        if matches!(event, Event::BecameHolder { .. })
            && let Some(holder) = self.foreign_holder.take()
        {
            log::foreign_predecessor(&lease, &holder);
        }
    }
}

/// The current monotonic and wall-clock time.
pub(crate) fn moment() -> Moment {
    let wall = clock::wall();
    Moment { now: clock::now(), wall: MicroTime(i64::try_from(wall.as_micros()).unwrap_or(i64::MAX)) }
}

#[cfg(test)]
mod tests;
