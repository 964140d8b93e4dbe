//! Model-checks the shipped Paxos proposer and acceptor with three members that store one value.
//!
//! Two clients try to create the value, and a third reads it after one has succeeded. Requests and replies arrive in
//! any order, or never. In one configuration a member restarts and loses its state, and the value is a lease that
//! expires.
//!
//! In the released API, a proposal ends with `Step::Is` (the register's value), `Differs` (a version mismatch) or
//! `Late` (preempted by a higher ballot).

#![expect(clippy::indexing_slicing, reason = "a test may panic, and says where")]

use std::collections::{BTreeMap, BTreeSet};

use stateright::{Checker, Model, Property};
use vipcast::paxos::{Acceptor, Ballot, Numbered, Proposer, Request, Step, Wish as Operation};

const MEMBERS: usize = 3;
/// The lease duration, counted from the request. A restarted member abstains for as long.
const LEASE: u8 = 2;
/// The last point in time that is explored.
const END: u8 = 4;

/// The indices of the clients.
const FIRST_WRITER: usize = 0;
const SECOND_WRITER: usize = 1;
const READER: usize = 2;

const SINGLE_WRITER: &str = "at most one client creates the value";
const READ_SEES_WRITE: &str = "a read returns the written value";
const WRITE_SUCCEEDS: &str = "a write succeeds";

/// A proposer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Client {
    operation: Operation<u8>,
    /// The number of its attempt, which is also its ballot's round.
    attempt: u8,
    /// When it began.
    started_at: u8,
    /// The number of requests that it has sent to all members.
    request_count: u8,
    proposer: Proposer<u8>,
    /// `None` while the attempt is in progress.
    outcome: Option<Step<u8>>,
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
    clients: Vec<Client>,
    /// The requests that have not arrived, including earlier ones of a client that has sent another.
    in_flight: BTreeSet<MessageId>,
    /// Every request so far, by client and number.
    requests: BTreeMap<(usize, u8), Request<u8>>,
    now: u8,
    /// The member that was restarted, and when it votes again.
    restarted: Option<(usize, u8)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Action {
    /// A request arrives and its reply is received at once, because a delay would affect no other party. A lost request
    /// never arrives.
    Deliver(MessageId),
    Retry(usize),
    BeginWrite(usize),
    Restart(usize),
    Tick,
    Read,
}

impl ModelState {
    /// Starts a new attempt of the client with this index.
    fn begin(&mut self, index: usize, operation: Operation<u8>, attempt: u8) {
        let ballot = Ballot { round: u64::from(attempt), by: index as u64 };
        let (proposer, request) = Proposer::new(MEMBERS, ballot, operation.clone());
        let request_count = self.clients.get(index).map_or(0, |client| client.request_count);
        let client = Client { operation, attempt, started_at: self.now, request_count, proposer, outcome: None };
        if index == self.clients.len() {
            self.clients.push(client)
        } else {
            self.clients[index] = client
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
        let abstains = self.restarted.is_some_and(|(member, until)| member == id.member && self.now < until);
        if abstains {
            return;
        }
        let request = self.requests[&(id.client, id.request)].clone();
        let reply = self.acceptors[id.member].answer(request);

        let client = &mut self.clients[id.client];
        if client.request_count != id.request || client.outcome.is_some() {
            return;
        }
        match client.proposer.hear(reply) {
            Some(Step::Ask(next)) => self.broadcast(id.client, &next),
            outcome => client.outcome = outcome,
        }
    }

    /// Lets a client try to create the value, with its own index as the content.
    fn write(&mut self, index: usize) {
        let value = u8::try_from(index).unwrap_or_default();
        let first_attempt = 1;
        self.begin(index, Operation::Replace(None, Numbered { number: u64::from(value) + 1, value }), first_attempt);
    }

    /// The written values on which their writers may still rely.
    fn written(&self) -> Vec<u8> {
        let mut values = Vec::new();
        for client in &self.clients {
            let is_writer = matches!(client.operation, Operation::Replace(..));
            let has_expired = self.now >= client.started_at + LEASE;
            if is_writer
                && !has_expired
                && let Some(Step::Is(Some(stored))) = &client.outcome
            {
                values.push(stored.value);
            }
        }
        values
    }

    /// Whether the reader has returned the written value, or has no result.
    fn read_sees_write(&self) -> bool {
        let Some(reader) = self.clients.get(READER) else { return true };
        let Some(Step::Is(read)) = &reader.outcome else { return true };
        read.as_ref().map(|read| read.value) == self.written().first().copied()
    }
}

/// Which clients and faults one model has.
struct Cluster {
    /// How often the first writer may try, if the second one overtakes it.
    attempts: u8,
    /// Whether a client reads.
    has_reader: bool,
    /// Whether time passes and a member is restarted.
    restarts: bool,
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
            restarted: None,
        };
        state.write(FIRST_WRITER);
        if !self.restarts {
            state.write(SECOND_WRITER);
        }
        vec![state]
    }

    fn actions(&self, state: &ModelState, actions: &mut Vec<Action>) {
        actions.extend(state.in_flight.iter().copied().map(Action::Deliver));
        let first_writer = &state.clients[FIRST_WRITER];
        let is_preempted = matches!(first_writer.outcome, Some(Step::Late(_)));
        if is_preempted && first_writer.attempt < self.attempts {
            actions.push(Action::Retry(FIRST_WRITER));
        }
        if self.has_reader && state.clients.len() == 2 && !state.written().is_empty() {
            actions.push(Action::Read);
        }

        if self.restarts {
            if state.clients.len() == 1 {
                actions.push(Action::BeginWrite(SECOND_WRITER));
            }
            if state.now < END {
                actions.push(Action::Tick);
            }
            if state.restarted.is_none() {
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
                state.restarted = Some((member, state.now + LEASE));
            }
            Action::Tick => state.now += 1,
            Action::Read => state.begin(READER, Operation::Read, self.attempts + 1),
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(SINGLE_WRITER, |_, state: &ModelState| state.written().len() < 2),
            Property::always(READ_SEES_WRITE, |_, state: &ModelState| state.read_sees_write()),
            Property::sometimes(WRITE_SUCCEEDS, |_, state: &ModelState| !state.written().is_empty()),
        ]
    }
}

#[test]
fn members_agree() {
    let basic = Cluster { attempts: 1, has_reader: false, restarts: false };
    let clusters =
        [Cluster { attempts: 2, ..basic }, Cluster { has_reader: true, ..basic }, Cluster { restarts: true, ..basic }];
    for cluster in clusters {
        let checker = cluster.checker().threads(2).spawn_bfs().join();
        println!("{} states", checker.unique_state_count());
        checker.assert_properties();
    }
}
