//! Model-checks two shipped electors, an API and a client-go candidate, for a few steps of time and a few faults of
//! each kind. It enumerates what the simulation samples: the order of requests, responses and watch events, their loss,
//! and crashes.
//!
//! Time advances by one second or by a whole lease. The lease lasts 3 s, and renewals are due every second and are
//! valid for 2 s. At the start, one elector holds the lease and the other has seen it.

#![expect(clippy::expect_used, clippy::indexing_slicing, reason = "a test may panic, and says where")]

use std::time::Duration;

use stateright::{Checker, Model, Property};
use vipcast::config::LeaseConfig;
use vipcast::election::elector::{Action as ElectorAction, Attempt, Elector, Input, Moment, WriteError};
use vipcast::election::record::{MicroTime, OFFER, Record, Spec, Version};
use vipcast::election::{Candidate, Leadership, Others, instance};
use vipcast::time::Instant;
use vipcast::vip::Fitness as NodeHealth;
use vipcast_simulation::as_if_offered;

const NODES: usize = 2;
const DURATION: u64 = 3;
const CLIENT_GO: &str = "go";

const SINGLE_LEADER: &str = "at most one node is entitled, apart from one that has handed over";
const SUCCESSOR_IS_NAMED: &str = "a node that has handed over names its successor";
const NOT_STOLEN: &str = "an unexpired lease is taken only by an offer";
const HANDED_OVER: &str = "a handover occurs";
const CLIENT_GO_HOLDS: &str = "client-go holds the lease";

/// The remaining number of steps of each kind.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Budget {
    seconds: u8,
    /// Jumps of a whole lease duration.
    leaps: u8,
    /// Lost requests or responses.
    losses: u8,
    /// Processes that are killed and restarted.
    kills: u8,
    /// Graceful shutdowns.
    shutdowns: u8,
    /// Claims of an expired lease by client-go.
    claims: u8,
    /// A deliberate defect: candidates see old offers as if they were made in the current record.
    accepts_stale_offers: bool,
}

/// A request between a candidate and the API.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum InFlight {
    Request(Attempt, Request),
    Response(Input),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Request {
    Get,
    Create(Record),
    Update(Record),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Node {
    elector: Elector,
    incarnation: u8,
    in_flight: Option<InFlight>,
    /// The version that its watch showed last.
    watched_version: u64,
    announced_term: Option<u64>,
    is_shutting_down: bool,
    /// The record shows that it has handed the lease over. It advertises until its successor does.
    has_handed_over: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct ModelState {
    /// In seconds.
    now: u64,
    nodes: Vec<Node>,
    object: Option<Record>,
    version: u64,
    /// When the object's spec last changed.
    spec_changed_at: u64,
    /// Requests whose callers gave up; they may still arrive.
    late_requests: Vec<Request>,
    budget: Budget,
    /// Whether a process took a lease that was not free, expired, offered to it, or held by its own node.
    was_stolen: bool,
    /// Whether a handover has occurred.
    was_handed_over: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Step {
    /// A second passes.
    Tick,
    /// A lease duration passes.
    Leap,
    /// A node handles its deadline.
    Wake(usize),
    /// A node's request reaches the API.
    Arrive(usize),
    /// The response reaches the node.
    Respond(usize),
    /// The caller gives up, because the request or its response is lost or late.
    Lose(usize),
    /// A late request arrives.
    ArriveLate,
    /// The watch shows the object as it is now.
    Watch(usize),
    /// A leader's routes have been advertised.
    Announced(usize),
    /// A process crashes and restarts.
    Kill(usize),
    /// A process starts its graceful shutdown.
    Shutdown(usize),
    /// client-go takes the lease, and preserves its annotations.
    Claim,
}

struct Cluster {
    budget: Budget,
}

fn config() -> LeaseConfig {
    LeaseConfig {
        name: "lease".to_owned(),
        namespace: "kube-system".to_owned(),
        duration: Duration::from_secs(DURATION),
        renew_deadline: Duration::from_secs(2),
        retry_period: Duration::from_secs(1),
    }
}

fn name(node: usize) -> String {
    format!("n{node}")
}

/// Whether `record` has an offer for `instance` that belongs to this record. It does not use the elector's parser.
fn is_offered_to(record: &Record, instance: &str) -> bool {
    let Some(offer) = record.annotations.get(OFFER) else { return false };
    let Some(renewed) = record.spec.renew_time else { return false };
    let Some(term) = record.term() else { return false };
    record.is_of_vipcast() && *offer == format!("{term} {} {instance}", renewed.0)
}

impl ModelState {
    fn moment(&self) -> Moment {
        let wall = MicroTime(i64::try_from((1_000 + self.now) * 1_000_000).expect("small"));
        Moment { now: Instant::from_boot(Duration::from_secs(100 + self.now)), wall }
    }

    /// A new process. It knows the other node's first process, and no later one.
    fn start(&self, node: usize, incarnation: u8) -> Node {
        let mut elector = Elector::new(config(), &name(node), instance(&name(node), &incarnation.to_string()));
        let other = 1 - node;
        let known = Candidate { node: name(other), instance: instance(&name(other), "0") };
        elector.set_others(self.moment(), Others { fit: vec![known], ..Others::default() });
        elector.set_fitness(self.moment(), NodeHealth::Fit);
        let mut node = Node {
            elector,
            incarnation,
            in_flight: None,
            watched_version: 0,
            announced_term: None,
            is_shutting_down: false,
            has_handed_over: false,
        };
        node.take_requests();
        node
    }

    fn leadership(&self, node: usize) -> Leadership {
        self.nodes[node].elector.leadership(self.moment().now)
    }

    /// Executes a request in the API.
    fn perform(&mut self, author: Option<usize>, request: Request) -> Result<Option<Record>, WriteError> {
        let record = match (request, &self.object) {
            (Request::Get, object) => return Ok(object.clone()),
            (Request::Create(_), Some(_)) => return Err(WriteError::AlreadyExists),
            (Request::Update(_), None) => return Err(WriteError::NotFound),
            (Request::Update(record), Some(object)) if record.version != object.version => {
                return Err(WriteError::Conflict);
            }
            (Request::Create(record) | Request::Update(record), _) => record,
        };
        self.check_write(author, &record);
        self.version += 1;
        if self.object.as_ref().map(|object| &object.spec) != Some(&record.spec) {
            self.spec_changed_at = self.now;
        }
        let stored = Record { version: Version(self.version.to_string()), ..record };
        self.object = Some(stored.clone());
        Ok(Some(stored))
    }

    /// Records whether a write changes the holding process, and with what right. `author` is `None` for client-go and
    /// for a late request.
    fn check_write(&mut self, author: Option<usize>, record: &Record) {
        let Some(before) = self.object.as_ref() else { return };
        let Some(previous_holder) = before.spec.holder() else { return };
        let Some(holder) = record.spec.holder() else { return };
        let is_renewal = before.instance() == record.instance() && holder == previous_holder;
        if is_renewal {
            return;
        }

        let is_offered = is_offered_to(before, record.instance().unwrap_or_default());
        let has_expired = self.now >= self.spec_changed_at + DURATION;
        // A restarted process may resume its node's lease once.
        let resumes = author.is_some_and(|node| name(node) == previous_holder) && !before.is_resumed();
        // Its request may also arrive after it has given up.
        let resumes_late = author.is_none() && holder != CLIENT_GO && holder == previous_holder;

        for (index, node) in self.nodes.iter_mut().enumerate() {
            if holder == name(index) {
                node.has_handed_over = false;
            } else if is_offered && previous_holder == name(index) {
                node.has_handed_over = true;
            }
        }
        if is_offered {
            self.was_handed_over = true;
        } else if !has_expired && !resumes && !resumes_late {
            self.was_stolen = true;
        }
    }

    /// Whether the node leads, and has not handed the lease over.
    fn is_sole_leader(&self, node: usize) -> bool {
        !self.nodes[node].has_handed_over && matches!(self.leadership(node), Leadership::Held { .. })
    }

    /// Takes a step. Returns `None` if it is not possible.
    fn apply(&mut self, step: &Step) -> Option<()> {
        let at = self.moment();
        match *step {
            Step::Tick => {
                self.budget.seconds -= 1;
                self.now += 1;
            }
            Step::Leap => {
                self.budget.leaps -= 1;
                self.now += DURATION;
            }
            Step::Wake(node) => self.nodes[node].call_elector(|elector| elector.handle_timeout(at)),
            Step::Arrive(node) => {
                let InFlight::Request(attempt, request) = self.nodes[node].in_flight.clone()? else { return None };
                let is_read = request == Request::Get;
                let response = self.perform(Some(node), request);
                let input = if is_read {
                    Input::Got { attempt, result: Ok(response.ok()?) }
                } else {
                    Input::Wrote { attempt, result: response.map(Option::unwrap_or_default) }
                };
                self.nodes[node].in_flight = Some(InFlight::Response(input));
            }
            Step::Respond(node) => {
                let InFlight::Response(input) = self.nodes[node].in_flight.take()? else { return None };
                self.nodes[node].call_elector(|elector| elector.handle(at, input));
            }
            Step::Lose(node) => self.lose(node)?,
            Step::ArriveLate => {
                let request = self.late_requests.pop()?;
                let _ = self.perform(None, request);
            }
            Step::Watch(node) => {
                let version = Version(self.version.to_string());
                let record = self.object.clone();
                let version = record.as_ref().map_or(version, |record| record.version.clone());
                let record = record.map(|record| self.with_offer_defect(record));
                self.nodes[node].watched_version = self.version;
                self.nodes[node].call_elector(|elector| elector.handle(at, Input::Seen { version, record }));
            }
            Step::Announced(node) => {
                let Leadership::Held { term, .. } = self.leadership(node) else { return None };
                self.nodes[node].announced_term = Some(term);
                self.nodes[node].call_elector(|elector| elector.announced(at, term));
            }
            Step::Kill(node) => {
                self.budget.kills -= 1;
                self.nodes[node] = self.start(node, self.nodes[node].incarnation + 1);
            }
            Step::Shutdown(node) => {
                self.budget.shutdowns -= 1;
                self.nodes[node].is_shutting_down = true;
                self.nodes[node].call_elector(|elector| elector.hand_over(at));
            }
            Step::Claim => self.claim()?,
        }
        Some(())
    }

    fn with_offer_defect(&self, record: Record) -> Record {
        if self.budget.accepts_stale_offers { as_if_offered(record) } else { record }
    }

    /// Fails the node's request. A write that has not arrived yet may still do so later.
    fn lose(&mut self, node: usize) -> Option<()> {
        self.budget.losses -= 1;
        let at = self.moment();
        let failed = |attempt: Attempt| Input::Wrote { attempt, result: Err(WriteError::Failed(String::new())) };
        let input = match self.nodes[node].in_flight.take()? {
            InFlight::Request(attempt, Request::Get) | InFlight::Response(Input::Got { attempt, .. }) => {
                Input::Got { attempt, result: Err(String::new()) }
            }
            InFlight::Request(attempt, request) => {
                self.late_requests.push(request);
                failed(attempt)
            }
            InFlight::Response(Input::Wrote { attempt, .. }) => failed(attempt),
            InFlight::Response(Input::Seen { .. }) => return None,
        };
        self.nodes[node].call_elector(|elector| elector.handle(at, input));
        Some(())
    }

    /// Lets client-go take the expired lease.
    fn claim(&mut self) -> Option<()> {
        self.budget.claims -= 1;
        let known = self.object.clone()?;
        let wall = Some(self.moment().wall);
        let spec = Spec {
            holder: Some(CLIENT_GO.to_owned()),
            duration_seconds: i32::try_from(DURATION).ok(),
            acquire_time: wall,
            renew_time: wall,
            ..Spec::default()
        };
        self.perform(None, Request::Update(Record { spec, ..known })).ok()?;
        Some(())
    }
}

impl Node {
    fn call_elector(&mut self, call: impl FnOnce(&mut Elector)) {
        call(&mut self.elector);
        self.take_requests();
    }

    /// Moves the elector's next request into the network.
    fn take_requests(&mut self) {
        while let Some(action) = self.elector.poll_action() {
            let (attempt, request) = match action {
                ElectorAction::Get { attempt } => (attempt, Request::Get),
                ElectorAction::Create { attempt, record } => (attempt, Request::Create(record)),
                ElectorAction::Update { attempt, record } => (attempt, Request::Update(record)),
                ElectorAction::Report(_) => continue,
            };
            self.in_flight = Some(InFlight::Request(attempt, request));
        }
    }
}

impl Model for Cluster {
    type State = ModelState;
    type Action = Step;

    fn init_states(&self) -> Vec<ModelState> {
        let mut state = ModelState {
            now: 0,
            nodes: Vec::new(),
            object: None,
            version: 0,
            spec_changed_at: 0,
            late_requests: Vec::new(),
            budget: self.budget.clone(),
            was_stolen: false,
            was_handed_over: false,
        };
        state.nodes = (0..NODES).map(|node| state.start(node, 0)).collect();

        // The first node acquires the lease, and both see that.
        let read_then_create =
            [Step::Arrive(0), Step::Respond(0), Step::Arrive(0), Step::Respond(0), Step::Announced(0)];
        let the_other_reads = [Step::Arrive(1), Step::Respond(1), Step::Watch(0), Step::Watch(1)];
        for step in read_then_create.into_iter().chain(the_other_reads) {
            state.apply(&step).expect("the initial steps are possible");
        }
        vec![state]
    }

    fn actions(&self, state: &ModelState, steps: &mut Vec<Step>) {
        let now = state.moment().now;
        for (index, node) in state.nodes.iter().enumerate() {
            match &node.in_flight {
                Some(InFlight::Request(..)) => steps.push(Step::Arrive(index)),
                Some(InFlight::Response(_)) => steps.push(Step::Respond(index)),
                None => {}
            }
            if node.in_flight.is_some() && state.budget.losses > 0 {
                steps.push(Step::Lose(index));
            }
            if node.elector.next_deadline().is_some_and(|due| due <= now) {
                steps.push(Step::Wake(index));
            }

            if node.watched_version < state.version {
                steps.push(Step::Watch(index));
            }
            if let Leadership::Held { term, successor: None, .. } = state.leadership(index)
                && node.announced_term != Some(term)
            {
                steps.push(Step::Announced(index));
            }
            if state.budget.kills > 0 {
                steps.push(Step::Kill(index));
            }
            if state.budget.shutdowns > 0 && !node.is_shutting_down {
                steps.push(Step::Shutdown(index));
            }
        }
        if !state.late_requests.is_empty() {
            steps.push(Step::ArriveLate);
        }

        let holder = state.object.as_ref().and_then(|object| object.spec.holder());
        let expired = state.now >= state.spec_changed_at + DURATION && holder.is_some_and(|holder| holder != CLIENT_GO);
        if expired && state.budget.claims > 0 {
            steps.push(Step::Claim);
        }
        if state.budget.seconds > 0 {
            steps.push(Step::Tick);
        }
        if state.budget.leaps > 0 {
            steps.push(Step::Leap);
        }
    }

    fn next_state(&self, last: &ModelState, step: Step) -> Option<ModelState> {
        let mut state = last.clone();
        state.apply(&step)?;
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(SINGLE_LEADER, |_, state: &ModelState| {
                !(state.is_sole_leader(0) && state.is_sole_leader(1))
            }),
            Property::always(SUCCESSOR_IS_NAMED, |_, state: &ModelState| {
                (0..NODES).all(|node| match state.leadership(node) {
                    Leadership::Held { successor: Some(to), .. } => to == name(1 - node),
                    Leadership::Held { .. } | Leadership::Follower { .. } => true,
                })
            }),
            Property::always(NOT_STOLEN, |_, state: &ModelState| !state.was_stolen),
            Property::sometimes(HANDED_OVER, |_, state: &ModelState| state.was_handed_over),
            Property::sometimes(CLIENT_GO_HOLDS, |_, state: &ModelState| {
                state.object.as_ref().and_then(|object| object.spec.holder()) == Some(CLIENT_GO)
            }),
        ]
    }
}

/// Explores all states within this budget, and prints their number.
fn explore(label: &str, budget: Budget) -> impl Checker<Cluster> {
    let checker = Cluster { budget }.checker().threads(2).spawn_bfs().join();
    println!("{label}: {} states, the longest history has {} steps", checker.unique_state_count(), checker.max_depth());
    checker
}

/// Asserts that every property holds, and that the budget's handover or claim occurs.
fn assert_holds(label: &str, budget: Budget) {
    let expected_discoveries = [(HANDED_OVER, budget.shutdowns > 0), (CLIENT_GO_HOLDS, budget.claims > 0)];
    let checker = explore(label, budget);
    for property in [SINGLE_LEADER, SUCCESSOR_IS_NAMED, NOT_STOLEN] {
        checker.assert_no_discovery(property);
    }
    for (property, expected) in expected_discoveries {
        assert_eq!(checker.discovery(property).is_some(), expected, "{property}");
    }
}

const NOTHING: Budget =
    Budget { seconds: 0, leaps: 0, losses: 0, kills: 0, shutdowns: 0, claims: 0, accepts_stale_offers: false };

#[test]
fn shutdown_with_a_tick() {
    assert_holds("leave", Budget { seconds: 1, shutdowns: 1, ..NOTHING });
}

#[test]
fn shutdown_with_a_crash() {
    assert_holds("leave, kill", Budget { kills: 1, shutdowns: 1, ..NOTHING });
}

#[test]
fn crash_with_a_lost_response_and_a_claim_by_client_go() {
    assert_holds("kill, lose, expire, claim", Budget { leaps: 1, losses: 1, kills: 1, claims: 1, ..NOTHING });
}

#[test]
fn shutdown_with_a_claim_by_client_go() {
    assert_holds("leave, expire, claim", Budget { leaps: 1, shutdowns: 1, claims: 1, ..NOTHING });
}

#[test]
fn a_stale_offer_is_found_to_steal_the_lease() {
    let budget = Budget { leaps: 1, shutdowns: 1, claims: 1, accepts_stale_offers: true, ..NOTHING };
    explore("stale offer", budget).assert_any_discovery(NOT_STOLEN);
}
