//! Drives the [`Elector`] for one lease: connects it to the lease store and the clocks, and logs its events.

mod convert;
pub(super) mod failover;
pub(super) mod failure;
mod log;
mod observe;
mod requests;

use std::io;
use std::sync::Arc;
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
use crate::ownership::election::record::MicroTime;
use crate::ownership::election::store::kubernetes::KubernetesStore;
use crate::ownership::election::store::{RENEWALS, SharedStore};
use crate::ownership::election::{Leadership, Others};
use crate::ownership::legacy::releases::{Holder, is_placing};
use crate::settings::LeaseConfig;
use failover::Failover;
use failure::FailedCall;
use requests::{Requests, Response};

/// Watch events waiting for the elector. The watch blocks when the queue is full.
const WATCH_QUEUE_DEPTH: usize = 4;

/// The election's inputs from the rest of the daemon.
#[derive(Clone, Debug)]
pub struct Circumstances {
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
    circumstances: Circumstances,
    order: watch::Receiver<Order>,
    identity: String,
    /// The last other holder, unless it released the lease, and whether it was a vipcast. kube-vip writes no term.
    other: Option<(String, bool)>,
    /// The last rejection, to log it only once.
    refused: Option<String>,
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
pub enum Order {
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
    order: watch::Sender<Order>,
    handed_over: watch::Receiver<bool>,
}

impl Releaser {
    /// Also returns the election's ends of the channels: the commands, and the signal that the handover has finished.
    #[must_use]
    pub fn new() -> (Self, watch::Receiver<Order>, watch::Sender<bool>) {
        let (order, order_rx) = watch::channel(Order::Stand);
        let (handed_over, handed_over_rx) = watch::channel(false);
        (Self { order, handed_over: handed_over_rx }, order_rx, handed_over)
    }

    /// Stops campaigning and offers a held lease to a healthy candidate. Returns when the successor advertises, or when
    /// no candidate accepts; in that case this node keeps renewing the lease.
    pub async fn hand_over(&mut self) {
        self.order.send_replace(Order::HandOver);
        // The election is over: nothing is left to hand over.
        let _ = self.handed_over.wait_for(|handed_over| *handed_over).await;
    }

    /// Ends the election and releases a held lease, waiting until `deadline` at most. Call it after withdrawing the
    /// VIPs.
    pub async fn release(mut self, deadline: Instant) {
        self.order.send_replace(Order::Release(deadline));
        // The sender is dropped when the election ends.
        while self.handed_over.changed().await.is_ok() {}
    }
}

impl LeaseElection {
    /// A candidate: `identity` is the node's name, `instance` the id of this process ([`crate::ownership::election::instance`]).
    #[must_use]
    pub fn new(
        config: LeaseConfig,
        identity: &str,
        instance: String,
        endpoints: Endpoints,
        circumstances: Circumstances,
    ) -> (Self, Releaser) {
        Self::in_store(config, identity, instance, Arc::new(KubernetesStore::new(endpoints)), circumstances)
    }

    /// Like [`Self::new`], for any lease store.
    pub(crate) fn in_store(
        config: LeaseConfig,
        identity: &str,
        instance: String,
        store: SharedStore,
        circumstances: Circumstances,
    ) -> (Self, Releaser) {
        let (releaser, order, handed_over) = Releaser::new();
        let identity = identity.to_lowercase();
        let mut elector = Elector::new(config.clone(), &identity, instance);
        elector.set_fence(circumstances.fence.clone());
        let election = Self {
            failover: Failover::new(config.lease().to_string()),
            config,
            elector,
            endpoints: store.api_servers(),
            store,
            circumstances,
            order,
            identity,
            other: None,
            refused: None,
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
        let (mut due, mut grace) = (Timer::new()?, Timer::new()?);
        let (seen_tx, mut seen) = mpsc::channel(WATCH_QUEUE_DEPTH);
        // The tasks end with the run.
        let mut tasks = JoinSet::new();
        tasks.spawn(observe::run(self.config.clone(), self.store.session("lease watch"), seen_tx));
        let mut requests = Requests::new(self.config.clone(), self.store.session(RENEWALS));
        self.update_inputs();
        loop {
            let polled = clock::now();
            self.elector.handle_timeout(moment());
            let released = self.drain(&mut requests);
            let is_ending = self.elector.is_ending();
            publish::change(&self.history, |history| history.is_ending = is_ending);
            publish::set(&tx, self.elector.leadership(clock::now()));
            self.publish_failover(tx.borrow().clone());
            self.publish_holder(&tx.borrow());
            let deadline = match *self.order.borrow() {
                Order::Release(deadline) => Some(deadline),
                Order::Stand | Order::HandOver => None,
            };
            if released || deadline.is_some_and(|deadline| clock::now() >= deadline) {
                return Ok(());
            }
            let next = self.elector.next_deadline().into_iter().chain(self.elector.failover_deadline(polled)).min();
            tokio::select! {
                biased;
                () = self.failover.changed() => self.update_inputs(),
                response = requests.response() => self.handle_response(response),
                Some(input) = seen.recv() => self.take(input),
                Ok(()) = self.order.changed() => self.apply_order(),
                Ok(()) = self.circumstances.condition.changed() => self.update_inputs(),
                Ok(()) = self.circumstances.others.changed() => self.update_inputs(),
                Ok(()) = self.endpoints.changed() => self.update_inputs(),
                Ok(()) = self.circumstances.silent.changed() => self.update_inputs(),
                Ok(()) = self.circumstances.announced.changed() => self.update_inputs(),
                Ok(()) = self.circumstances.stale.changed() => self.update_inputs(),
                () = due.until(next) => {}
                () = grace.until(deadline) => {}
            }
        }
    }

    /// Passes the current [`Circumstances`] to the elector.
    fn update_inputs(&mut self) {
        let condition = self.circumstances.condition.borrow_and_update().clone();
        let others = self.circumstances.others.borrow_and_update().clone();
        let rivals = self.failover.rivals();
        // The grace must be known before the elector learns of a successor.
        let fit = self.assess_candidates(&condition, others.fit, &rivals);
        self.update_fence(&rivals);
        self.update_role();
        let Circumstances { silent, announced, stale, .. } = &mut self.circumstances;
        self.elector.set_stale(*stale.borrow_and_update());
        // If this node runs the only API server, yielding the lease cannot help.
        let are_unknown = others.are_unknown && self.endpoints.has_others();
        self.elector.set_fitness(moment(), condition.fitness);
        self.elector.set_others(moment(), Others { fit: fit.clone(), are_unknown });
        if *silent.borrow_and_update() {
            self.elector.silent(moment());
        }
        if let Some(term) = *announced.borrow_and_update() {
            self.elector.announced(moment(), term);
        }
        self.update_failover(&condition, &fit, &rivals);
    }

    fn apply_order(&mut self) {
        let order = *self.order.borrow_and_update();
        match order {
            Order::Stand => {}
            Order::HandOver => {
                // The candidates may have changed together with the order.
                self.update_inputs();
                self.elector.hand_over(moment());
            }
            Order::Release(_) => self.elector.release(moment()),
        }
    }

    fn handle_response(&mut self, Response { sent, input, outcome }: Response) {
        let rejection = outcome.error.as_ref().filter(|error| matches!(error, CallError::Answer(_)));
        self.log_rejection(rejection.map(ToString::to_string));
        if let Some(denied) = outcome.is_read_denied() {
            self.access.send_modify(|access| access.hear(sent, denied));
        }
        publish::change(&self.failure, |last| outcome.record(clock::now(), last));
        self.take(input);
    }

    fn take(&mut self, input: Input) {
        if let Input::Seen { record: Some(record), .. }
        | Input::Got { result: Ok(Some(record)), .. }
        | Input::Wrote { result: Ok(record), .. } = &input
        {
            let is_renewal = matches!(input, Input::Wrote { .. }) && record.spec.holder() == Some(&self.identity);
            if is_renewal {
                tracing::debug!(lease = self.config.name, event = "lease_renewed", "lease renewed");
            }
            let renewed = self.history.borrow().renewed.clone();
            publish::change(&self.history, |history| history.see(clock::now(), record));
            // A follower sends no further request that could clear its failure.
            if self.history.borrow().renewed != renewed {
                publish::set(&self.failure, None);
            }
            let is_placing = record.is_of_vipcast() && record.instance().is_some_and(is_placing);
            let kind = if is_placing { Holder::Placing } else { Holder::Foreign };
            self.last_holder = record.spec.holder().map(|holder| (holder.to_owned(), kind)).or(self.last_holder.take());
            match record.spec.holder() {
                Some(holder) if holder == self.identity => {}
                Some(holder) => {
                    self.other = Some((holder.to_owned(), record.is_of_vipcast()));
                }
                None => self.other = None,
            }
        }
        self.elector.handle(moment(), input);
    }

    /// Logs a rejection unless it repeats the previous one.
    fn log_rejection(&mut self, refused: Option<String>) {
        if let Some(reason) = refused.as_ref().filter(|_| self.refused != refused) {
            let lease = format!("{}/{}", self.config.namespace, self.config.name);
            tracing::warn!(
                lease,
                reason,
                event = "lease_denied",
                "lease request rejected; retrying. Check that the namespace exists and that the account may get, \
                 list, watch, create and update leases in it"
            );
        }
        self.refused = refused;
    }

    /// Executes the elector's actions. Returns `true` when the election has ended.
    fn drain(&mut self, requests: &mut Requests) -> bool {
        let mut released = false;
        while let Some(action) = self.elector.poll_action() {
            match action {
                Action::Get { attempt } => requests.start(attempt, None),
                Action::Create { attempt, record } | Action::Update { attempt, record } => {
                    requests.start(attempt, Some(record));
                }
                Action::Report(event) => {
                    released |= matches!(event, Event::Released { .. });
                    if matches!(event, Event::HandedOver { .. }) {
                        self.handed_over.send_replace(true);
                    }
                    publish::change(&self.history, |history| history.hear(&event));
                    self.log(&event);
                }
            }
        }
        released
    }

    fn log(&mut self, event: &Event) {
        let lease = format!("{}/{}", self.config.namespace, self.config.name);
        if !self.note_failover(event) {
            log::event(&lease, event);
        }
        if matches!(event, Event::BecameHolder { .. })
            && let Some((holder, false)) = self.other.take()
        {
            log::foreign_predecessor(&lease, &holder);
        }
    }
}

/// Now, on both clocks.
pub(crate) fn moment() -> Moment {
    let wall = clock::wall();
    Moment { now: clock::now(), wall: MicroTime(i64::try_from(wall.as_micros()).unwrap_or(i64::MAX)) }
}

#[cfg(test)]
mod tests;
