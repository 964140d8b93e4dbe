//! The elector's shell: the Lease through the Kubernetes API, the two clocks, the log.

mod convert;
pub(super) mod failure;
mod observe;
mod requests;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use crate::clock::{self, Timer};
use crate::config::LeaseConfig;
use crate::election::access::Access;
use crate::election::elector::{Action, Elector, Event, Input, Loss, Moment};
use crate::election::fence::{Fence, Notice};
use crate::election::history::History;
use crate::election::record::MicroTime;
use crate::election::store::kubernetes::KubernetesStore;
use crate::election::store::{RENEWALS, SharedStore};
use crate::election::{Leadership, Others};
use crate::kube::{CallError, Endpoints};
use crate::publish;
use crate::time::Instant;
use crate::vip::Condition;
use failure::FailedCall;
use requests::{Requests, Response};

/// What the watch saw and the elector did not take yet. When it is full the watch waits: the elector takes at once.
const SEEN: usize = 4;

/// What the election has to know of this node and of others.
#[derive(Clone, Debug)]
pub struct Circumstances {
    /// How this node is.
    pub condition: watch::Receiver<Condition>,
    /// How the others are.
    pub others: watch::Receiver<Others>,
    /// Whether nothing is bound here, so that nothing of ours is announced any more.
    pub silent: watch::Receiver<bool>,
    /// The term whose routes are out: bound, and told to every peer whose session is up.
    pub announced: watch::Receiver<Option<u64>>,
    /// For how long routers may keep its routes when it falls silent.
    pub stale: watch::Receiver<Duration>,
    /// Its fence by AS path.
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
    /// The last other holder that did not give the lease back, and whether its terms are in the record: kube-vip
    /// leaves a vipcast's annotations as they are, or has none.
    other: Option<(String, bool)>,
    /// What the API last refused, so that it is said once.
    refused: Option<String>,
    /// Where a handover that was asked for ends.
    handed_over: watch::Sender<bool>,
    /// For people.
    history: watch::Sender<History>,
    /// Whether this account may read the lease.
    access: watch::Sender<Access>,
    failure: watch::Sender<Option<FailedCall>>,
}

/// What the end of this process asks of an election, or of several.
#[derive(Clone, Copy, Debug)]
pub enum Order {
    /// Nothing: it goes on.
    Stand,
    /// Hand over what is held.
    HandOver,
    /// Give back what is held, by then.
    Release(Instant),
}

/// Ends an election, or several.
#[derive(Clone, Debug)]
pub struct Releaser {
    order: watch::Sender<Order>,
    handed_over: watch::Receiver<bool>,
}

impl Releaser {
    /// With where its orders are read, and where it is said that all is handed over; that one goes with the election.
    #[must_use]
    pub fn new() -> (Self, watch::Receiver<Order>, watch::Sender<bool>) {
        let (order, order_rx) = watch::channel(Order::Stand);
        let (handed_over, handed_over_rx) = watch::channel(false);
        (Self { order, handed_over: handed_over_rx }, order_rx, handed_over)
    }

    /// Stands no more. Where the lease is ours it is offered to whoever is fit; done when that node speaks, or when
    /// nobody takes it. Then the lease is still ours, and renewed.
    pub async fn hand_over(&mut self) {
        self.order.send_replace(Order::HandOver);
        // The election is over: nothing is left to hand over.
        let _ = self.handed_over.wait_for(|handed_over| *handed_over).await;
    }

    /// Ends the election: the lease is given back if it is ours, until `deadline` at the latest. Call it when nothing
    /// is announced any more; until then a held lease is renewed.
    pub async fn release(mut self, deadline: Instant) {
        self.order.send_replace(Order::Release(deadline));
        // The sender goes when the run is over: an error is what is awaited.
        while self.handed_over.changed().await.is_ok() {}
    }
}

impl LeaseElection {
    /// A candidate: `identity` is the node's name, `instance` the id of this process ([`crate::election::instance`]).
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
        };
        (election, releaser)
    }

    /// How the lease came to whoever holds it.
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

    /// Stands for election and publishes the leadership, until it was released through the [`Releaser`].
    ///
    /// # Errors
    /// When the kernel gives no timer.
    pub async fn run(mut self, tx: watch::Sender<Leadership>) -> io::Result<()> {
        let (mut due, mut grace) = (Timer::new()?, Timer::new()?);
        let (seen_tx, mut seen) = mpsc::channel(SEEN);
        // The tasks end with the run.
        let mut tasks = JoinSet::new();
        tasks.spawn(observe::run(self.config.clone(), self.store.session("lease watch"), seen_tx));
        let mut requests = Requests::new(self.config.clone(), self.store.session(RENEWALS));
        self.tell();
        loop {
            let released = self.drain(&mut requests);
            let is_ending = self.elector.is_ending();
            publish::change(&self.history, |history| history.is_ending = is_ending);
            publish::set(&tx, self.elector.leadership(clock::now()));
            let deadline = match *self.order.borrow() {
                Order::Release(deadline) => Some(deadline),
                Order::Stand | Order::HandOver => None,
            };
            if released || deadline.is_some_and(|deadline| clock::now() >= deadline) {
                return Ok(());
            }
            let next = self.elector.next_deadline();
            tokio::select! {
                biased;
                response = requests.response() => self.handle_response(response),
                Some(input) = seen.recv() => self.take(input),
                Ok(()) = self.order.changed() => self.obey(),
                Ok(()) = self.circumstances.condition.changed() => self.tell(),
                Ok(()) = self.circumstances.others.changed() => self.tell(),
                Ok(()) = self.endpoints.changed() => self.tell(),
                Ok(()) = self.circumstances.silent.changed() => self.tell(),
                Ok(()) = self.circumstances.announced.changed() => self.tell(),
                Ok(()) = self.circumstances.stale.changed() => self.tell(),
                () = due.until(next) => self.elector.handle_timeout(moment()),
                () = grace.until(deadline) => {}
            }
        }
    }

    /// Tells the elector how this node and the others stand.
    fn tell(&mut self) {
        let Circumstances { condition, others, silent, announced, stale, fence: _ } = &mut self.circumstances;
        self.elector.set_stale(*stale.borrow_and_update());
        self.elector.set_fitness(moment(), condition.borrow_and_update().fitness);
        let others = others.borrow_and_update().clone();
        // Where this node has the only API server nobody could do better.
        let are_unknown = others.are_unknown && self.endpoints.has_others();
        self.elector.set_others(moment(), Others { are_unknown, ..others });
        if *silent.borrow_and_update() {
            self.elector.silent(moment());
        }
        if let Some(term) = *announced.borrow_and_update() {
            self.elector.announced(moment(), term);
        }
    }

    fn obey(&mut self) {
        let order = *self.order.borrow_and_update();
        match order {
            Order::Stand => {}
            Order::HandOver => {
                // Whom there is to hand over to may be as new as the order.
                self.tell();
                self.elector.hand_over(moment());
            }
            Order::Release(_) => self.elector.release(moment()),
        }
    }

    fn handle_response(&mut self, Response { sent, input, outcome }: Response) {
        let rejection = outcome.error.as_ref().filter(|error| matches!(error, CallError::Answer(_)));
        self.complain(rejection.map(ToString::to_string));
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
                tracing::debug!(
                    lease = self.config.name,
                    event = "lease_renewed",
                    "the lease is written: this node holds it"
                );
            }
            let renewed = self.history.borrow().renewed.clone();
            publish::change(&self.history, |history| history.see(clock::now(), record));
            // A follower sends no further request that could clear its failure.
            if self.history.borrow().renewed != renewed {
                publish::set(&self.failure, None);
            }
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

    /// Says once what the API refuses.
    fn complain(&mut self, refused: Option<String>) {
        if let Some(reason) = refused.as_ref().filter(|_| self.refused != refused) {
            let lease = format!("{}/{}", self.config.namespace, self.config.name);
            tracing::warn!(
                lease,
                reason,
                event = "lease_denied",
                "the API refuses access to the lease; trying again (may this account get, list, watch, create and update \
                 leases here, and is there such a namespace?)"
            );
        }
        self.refused = refused;
    }

    /// Does what the elector wants; `true` when it has nothing left to do.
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
        match event {
            Event::BecameHolder { term } => {
                tracing::info!(lease, term, event = "lease_acquired", "became the holder of the lease");
                if let Some((holder, false)) = self.other.take() {
                    tracing::warn!(
                        lease,
                        holder,
                        event = "foreign_predecessor",
                        "the last holder writes no term, so it is kube-vip or another stranger: its routes carry no MED, \
                         which routers read as the best; should it still stand, only the router's timers clear its route"
                    );
                }
            }
            Event::TookOver { from } => {
                tracing::info!(
                    lease,
                    from,
                    event = "handover_accepted",
                    "the last holder offered it to us, and speaks until our routes are out"
                );
            }
            Event::Offered { to } => tracing::info!(lease, to, event = "handover_offered", "offering the lease"),
            Event::HandingOver { to } => {
                tracing::info!(
                    lease,
                    to,
                    event = "handover_taken",
                    "the lease is taken; speaking until its routes are out"
                )
            }
            Event::HandedOver { to: Some(_) } => {}
            Event::HandedOver { to: None } => {
                tracing::info!(lease, event = "handover_no_successor", "there is nobody to hand the lease to")
            }
            Event::Lost(loss @ Loss::HandedOver { .. }) => {
                tracing::info!(lease, reason = %loss, event = "handover_complete", "the lease is handed over")
            }
            Event::Fence(notice) => tell_of_fence(&lease, *notice),
            Event::Lost(loss @ (Loss::Released | Loss::GivesWay)) => {
                tracing::info!(lease, reason = %loss, event = "lease_leaving", "leaving the lease")
            }
            Event::Lost(loss) => tracing::warn!(lease, reason = %loss, event = "lease_lost", "lost the lease"),
            Event::Twin { instance } => tracing::error!(
                lease,
                instance,
                event = "duplicate_identity",
                "another process on this node (a second vipcast, or kube-vip) stands for election under this node's \
                 name; standing down: stop one of them"
            ),
            Event::ConfigDiffers { record: theirs, ours } => tracing::warn!(
                lease,
                theirs,
                ours,
                event = "lease_duration_mismatch",
                "the holder's lease duration (seconds) is not ours; everybody waits for the longer: make them equal"
            ),
            Event::NewHolder { holder: Some(holder) } => {
                tracing::info!(lease, holder, event = "leader_changed", "the lease has a new holder")
            }
            Event::NewHolder { holder: None } => tracing::info!(lease, event = "lease_vacant", "the lease is free"),
            Event::GaveWay => tracing::info!(
                lease,
                event = "lease_yielded",
                "gave the lease back; standing again when this node is fit, or when nobody takes it"
            ),
            Event::Released { given_back: true } => {
                tracing::info!(lease, event = "lease_released", "gave the lease back")
            }
            Event::Released { given_back: false } => {
                tracing::info!(lease, event = "lease_not_held", "the lease is not ours to give back")
            }
        }
    }
}

fn tell_of_fence(lease: &str, notice: Notice) {
    match notice {
        Notice::Spent { clear_in } => tracing::error!(
            lease,
            seconds = clear_in.as_secs(),
            event = "path_fence_exhausted",
            "the fence by AS path is spent: a route as short as ours may still stand from holders before us, so routers may \
             stay with it for that long; then the margin is restored"
        ),
        Notice::OtherAs { theirs, ours } => tracing::warn!(
            lease,
            theirs,
            ours,
            event = "predecessor_other_as",
            "the last holder is in another AS, and routers do not compare MED between ASes: the fence by AS path is on; \
             set --bgpASPathFence (bgp_as_path_fence) on every node, so that it holds from the first take-over on"
        ),
        Notice::Restored => {
            tracing::info!(lease, event = "path_fence_restored", "the margin of the fence by AS path is restored")
        }
    }
}

/// Now, on both clocks.
pub(super) fn moment() -> Moment {
    let wall = clock::wall();
    Moment { now: clock::now(), wall: MicroTime(i64::try_from(wall.as_micros()).unwrap_or(i64::MAX)) }
}

#[cfg(test)]
mod tests;
