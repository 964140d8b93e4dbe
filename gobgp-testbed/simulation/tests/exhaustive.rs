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
    leaves: u8,
    /// Claims of an expired lease by client-go.
    claims: u8,
    /// A deliberate defect: candidates see old offers as if they were made in the current record.
    stale_offers_stand: bool,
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
    seen: u64,
    announced_term: Option<u64>,
    left: bool,
    /// The record shows that it has handed the lease over. It advertises until its successor does.
    has_handed_over: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct ModelState {
    now: u64,
    nodes: Vec<Node>,
    object: Option<Record>,
    version: u64,
    /// When the object's spec last changed.
    changed: u64,
    /// Requests whose callers gave up; they may still arrive.
    late_requests: Vec<Request>,
    budget: Budget,
    /// Whether a process took a lease that was not free, expired, offered to it, or held by its own node.
    stolen: bool,
    /// Whether a handover has occurred.
    handed_over: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Step {
    /// A second passes.
    Tick,
    /// A lease duration passes.
    Leap,
    /// A node handles its deadline.
    Wake(usize),
    Arrive(usize),
    Respond(usize),
    /// The caller gives up, because the request or its response is lost or late.
    Lose(usize),
    /// A late request arrives.
    ArriveLate,
    /// The watch shows the object as it is now.
    Watch(usize),
    Announced(usize),
    Kill(usize),
    Leave(usize),
    /// client-go takes the lease, and preserves its annotations.
    Claim,
}

struct Instance {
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
            seen: 0,
            announced_term: None,
            left: false,
            has_handed_over: false,
        };
        node.send();
        node
    }

    fn leadership(&self, node: usize) -> Leadership {
        self.nodes[node].elector.leadership(self.moment().now)
    }

    /// Executes a request in the API.
    fn perform(&mut self, by: Option<usize>, request: Request) -> Result<Option<Record>, WriteError> {
        let record = match (request, &self.object) {
            (Request::Get, object) => return Ok(object.clone()),
            (Request::Create(_), Some(_)) => return Err(WriteError::AlreadyExists),
            (Request::Update(_), None) => return Err(WriteError::NotFound),
            (Request::Update(record), Some(object)) if record.version != object.version => {
                return Err(WriteError::Conflict);
            }
            (Request::Create(record) | Request::Update(record), _) => record,
        };
        self.check_write(by, &record);
        self.version += 1;
        if self.object.as_ref().map(|object| &object.spec) != Some(&record.spec) {
            self.changed = self.now;
        }
        let stored = Record { version: Version(self.version.to_string()), ..record };
        self.object = Some(stored.clone());
        Ok(Some(stored))
    }

    fn check_write(&mut self, by: Option<usize>, record: &Record) {
        let Some(before) = self.object.as_ref() else { return };
        let (Some(was), Some(_)) = (before.spec.holder(), record.spec.holder()) else { return };
        if before.instance() == record.instance() && before.spec.holder() == record.spec.holder() {
            return;
        }

        let offer = before.annotations.get(OFFER).zip(before.spec.renew_time.zip(before.term()));
        let offered = before.is_of_vipcast()
            && offer.is_some_and(|(offer, (renewed, term))| {
                *offer == format!("{term} {} {}", renewed.0, record.instance().unwrap_or_default())
            });
        let waited_out = self.now >= self.changed + DURATION;
        let resumes = by.is_some_and(|node| name(node) == was) && !before.is_resumed();
        let is_late_request =
            by.is_none() && record.spec.holder() != Some(CLIENT_GO) && record.spec.holder() == Some(was);

        for (index, node) in self.nodes.iter_mut().enumerate() {
            let is_new = record.spec.holder() == Some(&name(index));
            node.has_handed_over = !is_new && (node.has_handed_over || (offered && was == name(index)));
        }
        self.handed_over |= offered;
        self.stolen |= !offered && !waited_out && !resumes && !is_late_request;
    }

    /// Takes a step. Returns `None` if it is not possible.
    fn take(&mut self, step: &Step) -> Option<()> {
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
            Step::Wake(node) => self.nodes[node].act(|elector| elector.handle_timeout(at)),
            Step::Arrive(node) => {
                let InFlight::Request(attempt, request) = self.nodes[node].in_flight.clone()? else { return None };
                let get = request == Request::Get;
                let response = self.perform(Some(node), request);
                let input = match (get, response) {
                    (true, response) => Input::Got { attempt, result: Ok(response.ok()?) },
                    (false, response) => Input::Wrote { attempt, result: response.map(Option::unwrap_or_default) },
                };
                self.nodes[node].in_flight = Some(InFlight::Response(input));
            }
            Step::Respond(node) => {
                let InFlight::Response(input) = self.nodes[node].in_flight.take()? else { return None };
                self.nodes[node].act(|elector| elector.handle(at, input));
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
                let record = record.map(|record| self.presented(record));
                self.nodes[node].seen = self.version;
                self.nodes[node].act(|elector| elector.handle(at, Input::Seen { version, record }));
            }
            Step::Announced(node) => {
                let Leadership::Held { term, .. } = self.leadership(node) else { return None };
                self.nodes[node].announced_term = Some(term);
                self.nodes[node].act(|elector| elector.announced(at, term));
            }
            Step::Kill(node) => {
                self.budget.kills -= 1;
                self.nodes[node] = self.start(node, self.nodes[node].incarnation + 1);
            }
            Step::Leave(node) => {
                self.budget.leaves -= 1;
                self.nodes[node].left = true;
                self.nodes[node].act(|elector| elector.hand_over(at));
            }
            Step::Claim => self.claim()?,
        }
        Some(())
    }

    fn presented(&self, record: Record) -> Record {
        if self.budget.stale_offers_stand { as_if_offered(record) } else { record }
    }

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
        self.nodes[node].act(|elector| elector.handle(at, input));
        Some(())
    }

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
    fn act(&mut self, act: impl FnOnce(&mut Elector)) {
        act(&mut self.elector);
        self.send();
    }

    fn send(&mut self) {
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

impl Model for Instance {
    type State = ModelState;
    type Action = Step;

    fn init_states(&self) -> Vec<ModelState> {
        let mut state = ModelState {
            now: 0,
            nodes: Vec::new(),
            object: None,
            version: 0,
            changed: 0,
            late_requests: Vec::new(),
            budget: self.budget.clone(),
            stolen: false,
            handed_over: false,
        };
        state.nodes = (0..NODES).map(|node| state.start(node, 0)).collect();

        // The first node acquires the lease, and both see that.
        let read_then_create =
            [Step::Arrive(0), Step::Respond(0), Step::Arrive(0), Step::Respond(0), Step::Announced(0)];
        let the_other_reads = [Step::Arrive(1), Step::Respond(1), Step::Watch(0), Step::Watch(1)];
        for step in read_then_create.into_iter().chain(the_other_reads) {
            state.take(&step).expect("the initial steps are possible");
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

            if node.seen < state.version {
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
            if state.budget.leaves > 0 && !node.left {
                steps.push(Step::Leave(index));
            }
        }
        if !state.late_requests.is_empty() {
            steps.push(Step::ArriveLate);
        }

        let holder = state.object.as_ref().and_then(|object| object.spec.holder());
        let expired = state.now >= state.changed + DURATION && holder.is_some_and(|holder| holder != CLIENT_GO);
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
        state.take(&step)?;
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(SINGLE_LEADER, |_, state: &ModelState| {
                let alone = |node: usize| {
                    !state.nodes[node].has_handed_over && matches!(state.leadership(node), Leadership::Held { .. })
                };
                !(alone(0) && alone(1))
            }),
            Property::always(SUCCESSOR_IS_NAMED, |_, state: &ModelState| {
                (0..NODES).all(|node| match state.leadership(node) {
                    Leadership::Held { successor: Some(to), .. } => to == name(1 - node),
                    Leadership::Held { .. } | Leadership::Follower { .. } => true,
                })
            }),
            Property::always(NOT_STOLEN, |_, state: &ModelState| !state.stolen),
            Property::sometimes(HANDED_OVER, |_, state: &ModelState| state.handed_over),
            Property::sometimes(CLIENT_GO_HOLDS, |_, state: &ModelState| {
                state.object.as_ref().and_then(|object| object.spec.holder()) == Some(CLIENT_GO)
            }),
        ]
    }
}

/// Explores all states within this budget, and prints their number.
fn exhaust(label: &str, budget: Budget) -> impl Checker<Instance> {
    let checker = Instance { budget }.checker().threads(2).spawn_bfs().join();
    println!("{label}: {} states, the longest history has {} steps", checker.unique_state_count(), checker.max_depth());
    checker
}

/// Asserts that every property holds, and that the budget's handover or claim occurs.
fn holds(label: &str, budget: Budget) {
    let happens = [(HANDED_OVER, budget.leaves > 0), (CLIENT_GO_HOLDS, budget.claims > 0)];
    let checker = exhaust(label, budget);
    for property in [SINGLE_LEADER, SUCCESSOR_IS_NAMED, NOT_STOLEN] {
        checker.assert_no_discovery(property);
    }
    for (property, expected) in happens {
        assert_eq!(checker.discovery(property).is_some(), expected, "{property}");
    }
}

const NOTHING: Budget =
    Budget { seconds: 0, leaps: 0, losses: 0, kills: 0, leaves: 0, claims: 0, stale_offers_stand: false };

#[test]
fn shutdown_with_a_tick() {
    holds("leave", Budget { seconds: 1, leaves: 1, ..NOTHING });
}

#[test]
fn shutdown_with_a_crash() {
    holds("leave, kill", Budget { kills: 1, leaves: 1, ..NOTHING });
}

#[test]
fn crash_with_a_lost_response_and_a_claim_by_client_go() {
    holds("kill, lose, expire, claim", Budget { leaps: 1, losses: 1, kills: 1, claims: 1, ..NOTHING });
}

#[test]
fn shutdown_with_a_claim_by_client_go() {
    holds("leave, expire, claim", Budget { leaps: 1, leaves: 1, claims: 1, ..NOTHING });
}

#[test]
fn a_stale_offer_is_found_to_steal_the_lease() {
    let budget = Budget { leaps: 1, leaves: 1, claims: 1, stale_offers_stand: true, ..NOTHING };
    exhaust("stale offer", budget).assert_any_discovery(NOT_STOLEN);
}
