//! Model-checks two shipped electors, an API and a client-go candidate, for a few steps of time and a few faults of
//! each kind. It enumerates what the simulation samples: the order of requests, responses and watch events, their loss,
//! and crashes.
//!
//! Time advances by one second or by a whole lease. The lease lasts 3 s, and renewals are due every second and are
//! valid for 2 s. At the start, one elector holds the lease and the other has seen it.

#![expect(clippy::expect_used, clippy::indexing_slicing, reason = "a test may panic, and says where")]

use std::time::Duration;

use stateright::{Checker, Model, Property};
use vipcast_base::time::Instant;
use vipcast_base::vip::NodeHealth;
use vipcast_ownership_core::election::elector::{
    Action as ElectorAction, Attempt, Elector, ElectorPolicy, Input, Moment, ReadFailed, Situation, WriteError,
};
use vipcast_ownership_core::election::fence::Fence;
use vipcast_ownership_core::election::record::{INSTANCE, MicroTime, OFFER, Record, Spec, Version};
use vipcast_ownership_core::election::{Candidate, Leadership, OtherCandidates, instance};
use vipcast_settings::LeaseConfig;

const NODES: usize = 2;
/// The node that acquires the lease in the initial state.
const FIRST_LEADER: usize = 0;
const FIRST_FOLLOWER: usize = 1;
const LEASE_SECONDS: u64 = 3;
/// The holder identity of the client-go candidate.
const CLIENT_GO: &str = "go";
/// What the clocks of all nodes show at the start. The values are arbitrary.
const INITIAL_UNIX_SECONDS: u64 = 1000;
const INITIAL_UPTIME_SECONDS: u64 = 100;
const MICROS_PER_SECOND: u64 = 1_000_000;

const SINGLE_LEADER: &str = "at most one node is entitled, apart from one that has handed over";
const SUCCESSOR_IS_NAMED: &str = "a node that has handed over names its successor";
const LEGITIMATE_TAKEOVER: &str = "an unexpired lease is taken only by an offer";
const HANDED_OVER: &str = "a handover occurs";
const CLIENT_GO_HOLDS: &str = "client-go holds the lease";

/// The remaining number of steps of each kind. It keeps the state space finite.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Budget {
    /// Ticks of one second.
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
    /// The API has not executed it yet.
    Request(Attempt, Request),
    /// The API has executed it, and the elector has not received the result.
    Response(Input),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Request {
    Get,
    Create(Record),
    Update(Record),
}

/// A node's vipcast process.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Node {
    elector: Elector,
    /// How often the node's process has been restarted.
    incarnation: u8,
    in_flight: Option<InFlight>,
    /// The version that its watch showed last.
    watched_version: u64,
    /// The last term in which it has reported its routes as advertised.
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
    /// The Lease in the API.
    object: Option<Record>,
    /// The number of stored writes, which is the Lease's resourceVersion.
    version: u64,
    /// When the object's spec last changed.
    spec_changed_at: u64,
    /// Requests whose callers gave up; they may still arrive.
    late_requests: Vec<Request>,
    budget: Budget,
    /// Whether a process took a lease that was not free, expired, offered to it, or held by its own node.
    has_illegitimate_takeover: bool,
    /// Whether a handover has occurred.
    has_handover: bool,
}

/// A transition of the model. An index selects the node.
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

/// The model, with the budget of its initial state.
struct Cluster {
    budget: Budget,
}

fn lease_config() -> LeaseConfig {
    LeaseConfig {
        name: "lease".to_owned(),
        namespace: "kube-system".to_owned(),
        duration: Duration::from_secs(LEASE_SECONDS),
        renew_deadline: Duration::from_secs(2),
        retry_period: Duration::from_secs(1),
    }
}

fn node_name(node: usize) -> String {
    format!("n{node}")
}

fn other_node(node: usize) -> usize {
    (node + 1) % NODES
}

/// Whether `record` has an offer for `instance` that belongs to this record. It does not use the elector's parser.
fn is_offered_to(record: &Record, instance: &str) -> bool {
    let Some(offer) = record.annotations.get(OFFER) else { return false };
    let Some(renewed) = record.spec.renew_time else { return false };
    let Some(term) = record.term() else { return false };
    record.is_of_vipcast() && *offer == format!("{term} {} {instance}", renewed.0)
}

/// The result of a write whose outcome the elector does not learn.
fn failed_write(attempt: Attempt) -> Input {
    Input::Written { attempt, result: Err(WriteError::Failed(String::new())) }
}

impl ModelState {
    fn moment(&self) -> Moment {
        let unix_micros = (INITIAL_UNIX_SECONDS + self.now) * MICROS_PER_SECOND;
        let wall = MicroTime(i64::try_from(unix_micros).expect("a history lasts only seconds"));
        let uptime = Duration::from_secs(INITIAL_UPTIME_SECONDS + self.now);
        Moment { now: Instant::from_boot(uptime), wall }
    }

    fn holder(&self) -> Option<&str> {
        self.object.as_ref()?.spec.holder()
    }

    /// Whether the Lease has not been renewed for its duration.
    fn has_lease_expired(&self) -> bool {
        self.now >= self.spec_changed_at + LEASE_SECONDS
    }

    /// A new process. It knows the other node's first process, and no later one.
    fn start(&self, node: usize, incarnation: u8) -> Node {
        let name = node_name(node);
        let own_instance = instance(&name, &incarnation.to_string());
        let mut elector = Elector::new(lease_config(), &name, own_instance, Fence::default(), ElectorPolicy::default());
        let other = other_node(node);
        let other_candidate = Candidate { node: node_name(other), instance: instance(&node_name(other), "0") };
        let mut situation = Situation::default();
        situation.health = NodeHealth::Healthy;
        situation.others = OtherCandidates { healthy: vec![other_candidate], ..OtherCandidates::default() };
        elector.observe(self.moment(), situation);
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

    /// Executes a request in the API, and returns the Lease as read or stored. See [`Self::check_write`] for `author`.
    fn execute(&mut self, author: Option<usize>, request: Request) -> Result<Option<Record>, WriteError> {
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
        let has_expired = self.has_lease_expired();
        // A restarted process may resume its node's lease once.
        let is_resumption = author.is_some_and(|node| node_name(node) == previous_holder) && !before.is_resumed();
        // Its request may also arrive after it has given up.
        let is_late_resumption = author.is_none() && holder != CLIENT_GO && holder == previous_holder;

        // A node that has handed over may overlap with its successor, until it holds the lease again.
        for (index, node) in self.nodes.iter_mut().enumerate() {
            if holder == node_name(index) {
                node.has_handed_over = false;
            } else if is_offered && previous_holder == node_name(index) {
                node.has_handed_over = true;
            }
        }
        if is_offered {
            self.has_handover = true;
        } else if !has_expired && !is_resumption && !is_late_resumption {
            self.has_illegitimate_takeover = true;
        }
    }

    /// Whether the node leads, and has not handed the lease over.
    fn leads_without_handover(&self, node: usize) -> bool {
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
                self.now += LEASE_SECONDS;
            }
            Step::Wake(node) => self.nodes[node].call_elector(|elector| elector.handle_timeout(at)),
            Step::Arrive(node) => self.execute_request_of(node)?,
            Step::Respond(node) => {
                let InFlight::Response(input) = self.nodes[node].in_flight.take()? else { return None };
                self.nodes[node].call_elector(|elector| elector.handle(at, input));
            }
            Step::Lose(node) => self.lose(node)?,
            Step::ArriveLate => {
                let request = self.late_requests.pop()?;
                // Nobody waits for the result.
                let _ = self.execute(None, request);
            }
            Step::Watch(node) => self.deliver_watch_event(node),
            Step::Announced(node) => {
                let Leadership::Held { term, .. } = self.leadership(node) else { return None };
                self.nodes[node].announced_term = Some(term);
                let mut situation = self.nodes[node].elector.situation().clone();
                situation.announced = Some(term);
                self.nodes[node].call_elector(|elector| elector.observe(at, situation));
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

    /// Executes the node's request, and puts the response in flight.
    fn execute_request_of(&mut self, node: usize) -> Option<()> {
        let InFlight::Request(attempt, request) = self.nodes[node].in_flight.clone()? else { return None };
        let is_read = request == Request::Get;
        let response = self.execute(Some(node), request);
        let input = if is_read {
            Input::Read { attempt, result: Ok(response.ok()?) }
        } else {
            Input::Written { attempt, result: response.map(Option::unwrap_or_default) }
        };
        self.nodes[node].in_flight = Some(InFlight::Response(input));
        Some(())
    }

    /// Shows the node the current Lease. Its watch skips the versions in between.
    fn deliver_watch_event(&mut self, node: usize) {
        let at = self.moment();
        let version = Version(self.version.to_string());
        let mut record = self.object.clone();
        if self.budget.accepts_stale_offers {
            record = record.map(as_if_offered);
        }
        self.nodes[node].watched_version = self.version;
        self.nodes[node].call_elector(|elector| elector.handle(at, Input::Watched { version, record }));
    }

    /// Adds the steps that this node, or the network between it and the API, can take.
    fn add_node_steps(&self, index: usize, steps: &mut Vec<Step>) {
        let node = &self.nodes[index];

        // A message in flight is either delivered or lost.
        match &node.in_flight {
            Some(InFlight::Request(..)) => steps.push(Step::Arrive(index)),
            Some(InFlight::Response(_)) => steps.push(Step::Respond(index)),
            None => {}
        }
        if node.in_flight.is_some() && self.budget.losses > 0 {
            steps.push(Step::Lose(index));
        }

        // Timers and watch events are steps of their own, so that they can be arbitrarily late.
        let now = self.moment().now;
        if node.elector.next_deadline().is_some_and(|deadline| deadline <= now) {
            steps.push(Step::Wake(index));
        }
        if node.watched_version < self.version {
            steps.push(Step::Watch(index));
        }

        // A leader reports its advertisement once in each term, which acknowledges a handover to it.
        if let Leadership::Held { term, successor: None, .. } = self.leadership(index)
            && node.announced_term != Some(term)
        {
            steps.push(Step::Announced(index));
        }

        if self.budget.kills > 0 {
            steps.push(Step::Kill(index));
        }
        if self.budget.shutdowns > 0 && !node.is_shutting_down {
            steps.push(Step::Shutdown(index));
        }
    }

    /// Fails the node's request. A write that has not arrived yet may still do so later.
    fn lose(&mut self, node: usize) -> Option<()> {
        self.budget.losses -= 1;
        let at = self.moment();
        let input = match self.nodes[node].in_flight.take()? {
            InFlight::Request(attempt, Request::Get) | InFlight::Response(Input::Read { attempt, .. }) => {
                Input::Read { attempt, result: Err(ReadFailed) }
            }
            InFlight::Request(attempt, request) => {
                self.late_requests.push(request);
                failed_write(attempt)
            }
            InFlight::Response(Input::Written { attempt, .. }) => failed_write(attempt),
            // Watch events are never in flight.
            InFlight::Response(Input::Watched { .. }) => return None,
        };
        self.nodes[node].call_elector(|elector| elector.handle(at, input));
        Some(())
    }

    /// Lets client-go take the expired lease.
    fn claim(&mut self) -> Option<()> {
        self.budget.claims -= 1;
        let stored = self.object.clone()?;
        let wall = Some(self.moment().wall);
        let spec = Spec {
            holder: Some(CLIENT_GO.to_owned()),
            duration_seconds: i32::try_from(LEASE_SECONDS).ok(),
            acquire_time: wall,
            renew_time: wall,
            ..Spec::default()
        };
        self.execute(None, Request::Update(Record { spec, ..stored })).ok()?;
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
            has_illegitimate_takeover: false,
            has_handover: false,
        };
        state.nodes = (0..NODES).map(|node| state.start(node, 0)).collect();

        let initial_steps = [
            // The leader reads that there is no Lease, creates it, and advertises.
            Step::Arrive(FIRST_LEADER),
            Step::Respond(FIRST_LEADER),
            Step::Arrive(FIRST_LEADER),
            Step::Respond(FIRST_LEADER),
            Step::Announced(FIRST_LEADER),
            // The follower reads it, and both watches deliver it.
            Step::Arrive(FIRST_FOLLOWER),
            Step::Respond(FIRST_FOLLOWER),
            Step::Watch(FIRST_LEADER),
            Step::Watch(FIRST_FOLLOWER),
        ];
        for step in initial_steps {
            state.apply(&step).expect("the initial steps are possible");
        }
        vec![state]
    }

    fn actions(&self, state: &ModelState, steps: &mut Vec<Step>) {
        for node in 0..NODES {
            state.add_node_steps(node, steps);
        }
        if !state.late_requests.is_empty() {
            steps.push(Step::ArriveLate);
        }

        // client-go does not read offers, so it takes the lease from vipcast only after expiry.
        let is_held_by_vipcast = state.holder().is_some_and(|holder| holder != CLIENT_GO);
        if is_held_by_vipcast && state.has_lease_expired() && state.budget.claims > 0 {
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
                !(state.leads_without_handover(FIRST_LEADER) && state.leads_without_handover(FIRST_FOLLOWER))
            }),
            Property::always(SUCCESSOR_IS_NAMED, |_, state: &ModelState| {
                (0..NODES).all(|node| match state.leadership(node) {
                    Leadership::Held { successor: Some(to), .. } => to == node_name(other_node(node)),
                    Leadership::Held { .. } | Leadership::Follower { .. } => true,
                })
            }),
            Property::always(LEGITIMATE_TAKEOVER, |_, state: &ModelState| !state.has_illegitimate_takeover),
            // These show that a budget reaches the situations that it is meant to test.
            Property::sometimes(HANDED_OVER, |_, state: &ModelState| state.has_handover),
            Property::sometimes(CLIENT_GO_HOLDS, |_, state: &ModelState| state.holder() == Some(CLIENT_GO)),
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
    for property in [SINGLE_LEADER, SUCCESSOR_IS_NAMED, LEGITIMATE_TAKEOVER] {
        checker.assert_no_discovery(property);
    }
    for (property, expected) in expected_discoveries {
        assert_eq!(checker.discovery(property).is_some(), expected, "{property}");
    }
}

const EMPTY_BUDGET: Budget =
    Budget { seconds: 0, leaps: 0, losses: 0, kills: 0, shutdowns: 0, claims: 0, accepts_stale_offers: false };

#[test]
fn shutdown_with_a_tick() {
    assert_holds("shutdown", Budget { seconds: 1, shutdowns: 1, ..EMPTY_BUDGET });
}

#[test]
fn shutdown_with_a_crash() {
    assert_holds("shutdown, kill", Budget { kills: 1, shutdowns: 1, ..EMPTY_BUDGET });
}

#[test]
fn crash_with_a_lost_response_and_a_claim_by_client_go() {
    assert_holds("kill, lose, expire, claim", Budget { leaps: 1, losses: 1, kills: 1, claims: 1, ..EMPTY_BUDGET });
}

#[test]
fn shutdown_with_a_claim_by_client_go() {
    assert_holds("shutdown, expire, claim", Budget { leaps: 1, shutdowns: 1, claims: 1, ..EMPTY_BUDGET });
}

#[test]
fn a_stale_offer_is_found_to_steal_the_lease() {
    let budget = Budget { leaps: 1, shutdowns: 1, claims: 1, accepts_stale_offers: true, ..EMPTY_BUDGET };
    explore("stale offer", budget).assert_any_discovery(LEGITIMATE_TAKEOVER);
}

/// A deliberate defect: rewrites an old offer as if the holder had made it in this record.
fn as_if_offered(mut record: Record) -> Record {
    let Some(offer) = record.annotations.get(OFFER) else { return record };
    // An offer is the term, the renewal time and the successor's instance, separated by spaces.
    let to = offer.rsplit(' ').next().unwrap_or_default();
    let Some(term) = record.term() else { return record };
    let Some(renewed) = record.spec.renew_time else { return record };
    let Some(holder) = record.spec.holder() else { return record };
    let offer = format!("{term} {} {to}", renewed.0);

    // An offer counts only in a record that vipcast wrote.
    if !record.is_of_vipcast() {
        let instance = format!("{holder}/stale");
        record.annotations.insert(INSTANCE.to_owned(), instance);
    }
    record.annotations.insert(OFFER.to_owned(), offer);
    record
}
