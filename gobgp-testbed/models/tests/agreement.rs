//! Model-checks the shipped Paxos proposer and acceptor with three members that store one value.
//!
//! Two clients try to create the value, and a third reads it after one has succeeded. Requests and replies arrive in
//! any order, or never. In one configuration a member restarts and loses its state, and the value is a lease that
//! expires.
//!
//! The released API has older names than the daemon. A proposer's next step is `Ask` (send a request), or it ends with
//! `Is` (the register's value), `Differs` (a version mismatch) or `Late` (preempted by a higher ballot). An acceptor
//! handles a request in `answer`, and a proposer handles a reply in `hear`.

#![expect(clippy::indexing_slicing, reason = "a test may panic, and says where")]

use std::collections::{BTreeMap, BTreeSet};

use stateright::{Checker, Model, Property};
use vipcast_ownership_core::paxos::{Acceptor, Ballot, Operation, Proposer, Request, Step, Versioned};

const MEMBERS: usize = 3;
/// The lease duration in ticks, counted from the request. A restarted member abstains for as long.
const LEASE_DURATION: u8 = 2;
/// The last tick that is explored. It keeps the state space finite.
const LAST_TICK: u8 = 4;

// The indices of the clients, which start in this order.
const FIRST_WRITER: usize = 0;
const SECOND_WRITER: usize = 1;
const READER: usize = 2;

const SINGLE_WRITER: &str = "at most one client creates the value";
const READ_SEES_WRITE: &str = "a read returns the written value";
const WRITE_SUCCEEDS: &str = "a write succeeds";
const READ_COMPLETES: &str = "a read completes";

/// A client, which reads or writes the value as a Paxos proposer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Client {
    operation: Operation<u8>,
    /// The number of its attempt, which is also its ballot's round.
    attempt: u8,
    /// When the attempt began.
    started_at: u8,
    /// The number of requests that it has sent to all members.
    request_count: u8,
    proposer: Proposer<u8>,
    /// `None` while the attempt is in progress.
    outcome: Option<Step<u8>>,
}

impl Client {
    /// Whether an acceptor has rejected its attempt in favor of a higher ballot.
    fn is_preempted(&self) -> bool {
        matches!(self.outcome, Some(Step::Preempted(_)))
    }
}

/// The member that has lost its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Restart {
    member: usize,
    /// It ignores all requests until any lease that it may have accepted has expired.
    abstains_until: u8,
}

/// The copy of a request that goes to one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct MessageId {
    client: usize,
    /// Counts the client's requests.
    request: u8,
    member: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct ModelState {
    acceptors: [Acceptor<u8>; MEMBERS],
    /// The clients that have started.
    clients: Vec<Client>,
    /// The requests that have not arrived, including earlier ones of a client that has sent another.
    in_flight: BTreeSet<MessageId>,
    /// Every request so far, by client and number.
    requests: BTreeMap<(usize, u8), Request<u8>>,
    now: u8,
    restart: Option<Restart>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Action {
    /// A request arrives and its reply is received at once, because a delay would affect no other party. A lost request
    /// never arrives.
    Deliver(MessageId),
    /// This client repeats its operation with a higher ballot.
    Retry(usize),
    /// This client tries to create the value.
    BeginWrite(usize),
    /// This member loses its state.
    Restart(usize),
    /// Time advances by one.
    Tick,
    /// The reader starts.
    Read,
}

impl ModelState {
    fn has_started(&self, client: usize) -> bool {
        client < self.clients.len()
    }

    fn abstains(&self, member: usize) -> bool {
        self.restart.is_some_and(|restart| restart.member == member && self.now < restart.abstains_until)
    }

    /// Starts a new attempt of the client with this index.
    fn begin(&mut self, index: usize, operation: Operation<u8>, attempt: u8) {
        let ballot = Ballot { round: u64::from(attempt), by: index as u64 };
        let (proposer, request) = Proposer::new(MEMBERS, ballot, operation.clone());
        // The numbering continues across attempts, so that a reply to an earlier one is recognized.
        let request_count = self.clients.get(index).map_or(0, |client| client.request_count);
        let client = Client { operation, attempt, started_at: self.now, request_count, proposer, outcome: None };
        if self.has_started(index) {
            self.clients[index] = client;
        } else {
            self.clients.push(client);
        }
        self.broadcast(index, &request);
    }

    fn broadcast(&mut self, index: usize, request: &Request<u8>) {
        self.clients[index].request_count += 1;
        let request_count = self.clients[index].request_count;
        self.requests.insert((index, request_count), request.clone());
        self.in_flight.extend((0..MEMBERS).map(|member| MessageId { client: index, request: request_count, member }));
    }

    /// Delivers a request, and the member's reply unless it abstains or the client has moved on.
    fn deliver(&mut self, id: MessageId) {
        self.in_flight.remove(&id);
        if self.abstains(id.member) {
            return;
        }
        let request = self.requests[&(id.client, id.request)].clone();
        let reply = self.acceptors[id.member].handle(request);

        let client = &mut self.clients[id.client];
        if client.request_count != id.request || client.outcome.is_some() {
            return;
        }
        match client.proposer.handle_reply(reply) {
            Some(Step::Send(next)) => self.broadcast(id.client, &next),
            outcome => client.outcome = outcome,
        }
    }

    /// Lets a client try to create the value, with its own index as the content.
    fn write(&mut self, index: usize) {
        let value = u8::try_from(index).unwrap_or_default();
        let first_attempt = 1;
        // Each writer has its own version. It expects none to be stored, so only one of them may succeed.
        let version = u64::from(value) + 1;
        let create = Operation::Replace(None, Versioned { number: version, value });
        self.begin(index, create, first_attempt);
    }

    /// The written values on which their writers may still rely.
    fn unexpired_writes(&self) -> Vec<u8> {
        let mut values = Vec::new();
        for client in &self.clients {
            let is_writer = matches!(client.operation, Operation::Replace(..));
            let has_expired = self.now >= client.started_at + LEASE_DURATION;
            if is_writer
                && !has_expired
                && let Some(Step::Done(Some(stored))) = &client.outcome
            {
                values.push(stored.value);
            }
        }
        values
    }

    fn has_completed_read(&self) -> bool {
        self.clients.get(READER).is_some_and(|reader| matches!(reader.outcome, Some(Step::Done(_))))
    }

    /// Whether the reader has returned the written value, or has no result.
    fn read_sees_write(&self) -> bool {
        let Some(reader) = self.clients.get(READER) else { return true };
        let Some(Step::Done(read)) = &reader.outcome else { return true };
        let read_value = read.as_ref().map(|read| read.value);
        let written_value = self.unexpired_writes().first().copied();
        read_value == written_value
    }
}

/// Which clients and faults one model has.
struct Cluster {
    /// How often the first writer may try, if the second one overtakes it.
    max_attempts: u8,
    /// Whether a client reads.
    has_reader: bool,
    /// Whether time passes and a member is restarted.
    has_restart: bool,
}

impl Model for Cluster {
    type State = ModelState;
    type Action = Action;

    fn init_states(&self) -> Vec<ModelState> {
        let mut state = ModelState {
            acceptors: Default::default(),
            clients: Vec::new(),
            in_flight: BTreeSet::new(),
            requests: BTreeMap::new(),
            now: 0,
            restart: None,
        };
        state.write(FIRST_WRITER);
        // If time passes, the second writer's start is an action, so that it can fall before or after an expiry.
        if !self.has_restart {
            state.write(SECOND_WRITER);
        }
        vec![state]
    }

    fn actions(&self, state: &ModelState, actions: &mut Vec<Action>) {
        actions.extend(state.in_flight.iter().copied().map(Action::Deliver));

        // Within a round the second writer has the higher ballot, so the first is the one that needs a retry.
        let first_writer = &state.clients[FIRST_WRITER];
        if first_writer.is_preempted() && first_writer.attempt < self.max_attempts {
            actions.push(Action::Retry(FIRST_WRITER));
        }

        // Only a read that starts after a write has succeeded is guaranteed to see it.
        let has_write = !state.unexpired_writes().is_empty();
        if self.has_reader && has_write && !state.has_started(READER) {
            actions.push(Action::Read);
        }

        if self.has_restart {
            if !state.has_started(SECOND_WRITER) {
                actions.push(Action::BeginWrite(SECOND_WRITER));
            }
            if state.now < LAST_TICK {
                actions.push(Action::Tick);
            }
            // Each history has at most one restart, of any member and at any time.
            if state.restart.is_none() {
                actions.extend((0..MEMBERS).map(Action::Restart));
            }
        }
    }

    fn next_state(&self, last: &ModelState, action: Action) -> Option<ModelState> {
        let mut state = last.clone();
        match action {
            Action::Deliver(id) => state.deliver(id),
            Action::Retry(index) => {
                let operation = state.clients[index].operation.clone();
                let attempt = state.clients[index].attempt + 1;
                state.begin(index, operation, attempt);
            }
            Action::BeginWrite(index) => state.write(index),
            Action::Restart(member) => {
                state.acceptors[member] = Acceptor::default();
                state.restart = Some(Restart { member, abstains_until: state.now + LEASE_DURATION });
            }
            Action::Tick => state.now += 1,
            Action::Read => {
                // A round above those of the writers cannot be preempted.
                let round = self.max_attempts + 1;
                state.begin(READER, Operation::Read, round);
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always(SINGLE_WRITER, |_, state: &ModelState| state.unexpired_writes().len() <= 1),
            Property::always(READ_SEES_WRITE, |_, state: &ModelState| state.read_sees_write()),
            // The `always` properties would hold vacuously if no operation ever completed.
            Property::sometimes(WRITE_SUCCEEDS, |_, state: &ModelState| !state.unexpired_writes().is_empty()),
        ];
        if self.has_reader {
            properties.push(Property::sometimes(READ_COMPLETES, |_, state: &ModelState| state.has_completed_read()));
        }
        properties
    }
}

#[test]
fn members_agree() {
    // Each model adds one feature to two competing writers.
    let basic = Cluster { max_attempts: 1, has_reader: false, has_restart: false };
    let clusters = [
        Cluster { max_attempts: 2, ..basic },
        Cluster { has_reader: true, ..basic },
        Cluster { has_restart: true, ..basic },
    ];
    for cluster in clusters {
        let checker = cluster.checker().threads(2).spawn_bfs().join();
        println!("{} states", checker.unique_state_count());
        checker.assert_properties();
    }
}
