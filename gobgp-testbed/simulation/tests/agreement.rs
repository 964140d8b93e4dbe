//! Model-checks three members that store one value. Two clients create it, and a third reads it after one has
//! succeeded. Requests and replies arrive in any order, or never. In one configuration a member restarts and loses its
//! state, and the value is a lease that expires.

#![expect(clippy::indexing_slicing, reason = "a test may panic, and says where")]

use std::collections::{BTreeMap, BTreeSet};

use stateright::{Checker, Model, Property};
use vipcast::paxos::{Acceptor, Ballot, Numbered, Proposer, Reply, Request, Step, Wish as Operation};

const MEMBERS: usize = 3;
/// The lease duration, counted from the request. A restarted member abstains for as long.
const LEASE: u8 = 2;
/// The last point in time that is explored.
const END: u8 = 4;

const SINGLE_WRITER: &str = "at most one client creates the value";
const READ_SEES_WRITE: &str = "a read returns the written value";
const WRITE_SUCCEEDS: &str = "a write succeeds";

/// A proposer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Client {
    operation: Operation<u8>,
    attempt: u8,
    /// When it began.
    since: u8,
    /// The number of requests that it has sent to all members.
    request_count: u8,
    proposer: Proposer<u8>,
    end: Option<Step<u8>>,
}

/// The client, the number of its request, and the receiving member.
type MessageId = (usize, u8, usize);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct ModelState {
    acceptors: [Acceptor<u8>; MEMBERS],
    clients: Vec<Client>,
    /// The requests that have not arrived, including earlier ones of a client that has sent another.
    in_flight: BTreeSet<MessageId>,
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
    fn begin(&mut self, index: usize, operation: Operation<u8>, attempt: u8) {
        let ballot = Ballot { round: u64::from(attempt), by: index as u64 };
        let (proposer, request) = Proposer::new(MEMBERS, ballot, operation.clone());
        let request_count = self.clients.get(index).map_or(0, |client| client.request_count);
        let client = Client { operation, attempt, since: self.now, request_count, proposer, end: None };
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
        self.in_flight.extend((0..MEMBERS).map(|member| (index, request_count, member)));
    }

    /// A member's reply to a request, or `None` if it abstains.
    fn answer(&mut self, id: MessageId) -> Option<Reply<u8>> {
        let (index, request_count, member) = id;
        self.in_flight.remove(&id);
        let is_silent = self.restarted.is_some_and(|(silent, until)| silent == member && self.now < until);
        (!is_silent).then(|| self.acceptors[member].answer(self.requests[&(index, request_count)].clone()))
    }

    fn write(&mut self, index: usize) {
        let value = u8::try_from(index).unwrap_or_default();
        self.begin(index, Operation::Replace(None, Numbered { number: u64::from(value) + 1, value }), 1);
    }

    /// The written values on which their writers may still rely.
    fn written(&self) -> Vec<u8> {
        let is_valid =
            |client: &&Client| matches!(client.operation, Operation::Replace(..)) && self.now < client.since + LEASE;
        let writers = self.clients.iter().filter(is_valid);
        writers
            .filter_map(|client| if let Some(Step::Is(Some(value))) = &client.end { Some(value.value) } else { None })
            .collect()
    }
}

struct Instance {
    /// How often the first writer may try, if the second one overtakes it.
    attempts: u8,
    /// Whether a client reads.
    has_reader: bool,
    /// Whether time passes and a member is restarted.
    restarts: bool,
}

impl Model for Instance {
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
        state.write(0);
        if !self.restarts {
            state.write(1);
        }
        vec![state]
    }

    fn actions(&self, state: &ModelState, actions: &mut Vec<Action>) {
        actions.extend(state.in_flight.iter().copied().map(Action::Deliver));
        let late = state
            .clients
            .first()
            .is_some_and(|client| matches!(client.end, Some(Step::Late(_))) && client.attempt < self.attempts);
        if late {
            actions.push(Action::Retry(0));
        }
        if self.has_reader && state.clients.len() == 2 && !state.written().is_empty() {
            actions.push(Action::Read);
        }

        if self.restarts {
            if state.clients.len() == 1 {
                actions.push(Action::BeginWrite(1));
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
            Action::Deliver(id) => {
                let reply = state.answer(id);
                let (index, request_count, _) = id;
                if let Some(reply) = reply
                    && state.clients[index].request_count == request_count
                    && state.clients[index].end.is_none()
                {
                    match state.clients[index].proposer.hear(reply) {
                        Some(Step::Ask(next)) => state.broadcast(index, &next),
                        end => state.clients[index].end = end,
                    }
                }
            }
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
            Action::Read => state.begin(2, Operation::Read, self.attempts + 1),
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(SINGLE_WRITER, |_, state: &ModelState| state.written().len() < 2),
            Property::always(READ_SEES_WRITE, |_, state: &ModelState| {
                match state.clients.get(2).and_then(|client| client.end.as_ref()) {
                    Some(Step::Is(read)) => read.as_ref().map(|read| read.value) == state.written().first().copied(),
                    _ => true,
                }
            }),
            Property::sometimes(WRITE_SUCCEEDS, |_, state: &ModelState| !state.written().is_empty()),
        ]
    }
}

#[test]
fn members_agree() {
    for (attempts, has_reader, restarts) in [(2, false, false), (1, true, false), (1, false, true)] {
        let checker = Instance { attempts, has_reader, restarts }.checker().threads(2).spawn_bfs().join();
        println!("{} states", checker.unique_state_count());
        checker.assert_properties();
    }
}
