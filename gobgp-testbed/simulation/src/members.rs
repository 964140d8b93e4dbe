//! The member election, in which nodes store the Lease with `paxos`. A member loses its state when its process exits,
//! and its messages suffer the same network faults as API requests.

use std::collections::BTreeMap;
use std::time::Duration;

use vipcast::election::elector::WriteError;
use vipcast::election::record::{Record, Version};
use vipcast::paxos::opening::{Greeting, State, founders};
use vipcast::paxos::{Acceptor, Ballot, Numbered, Proposer, Reply, Request as Question, Step, Wish};
use vipcast::time::Instant;

use crate::Broken;
use crate::api::{Answer, Request};
use crate::clock::Ms;
use crate::plan::NODES;
use crate::world::{Asker, Event, World};

/// Between two looks whether all members are new.
const GREETINGS: Ms = 250;
/// How long an attempt waits for a majority.
const PATIENCE: Ms = 1000;
/// What was accepted should be known to all members within this.
const UNHEARD: Ms = 200;
/// The delay before a failed list is retried.
const RETRY_INTERVAL: Ms = 1000;

/// What a process has in mind as a member.
#[derive(Debug)]
pub(crate) struct Member {
    acceptor: Acceptor<Record>,
    state: State,
    /// When it votes at the latest.
    opens: Instant,
    /// Who was new with it at the last look.
    founders: Option<Vec<u64>>,
    /// The last value that it knows to be a majority's.
    learned: Ballot,
    round: u64,
    proposals: BTreeMap<u64, Proposal>,
    /// Counts them.
    last: u64,
}

impl Default for Member {
    fn default() -> Self {
        Self {
            acceptor: Acceptor::default(),
            state: State::New,
            opens: Instant::from_boot(Duration::ZERO),
            founders: None,
            learned: Ballot::default(),
            round: 0,
            proposals: BTreeMap::new(),
            last: 0,
        }
    }
}

impl Member {
    /// Whoever knows a value may rely on it, and counts as new no more.
    fn note_value(&mut self) {
        if self.state == State::New {
            self.state = State::Waiting;
        }
    }
}

/// What a member wants of the others.
#[derive(Debug)]
struct Proposal {
    purpose: Purpose,
    wish: Wish<Record>,
    until: Instant,
    /// Counts questions: who answers an earlier one is not heard.
    question: u32,
    ballot: Ballot,
    proposer: Option<Proposer<Record>>,
    is_write: bool,
}

#[derive(Clone, Debug)]
enum Purpose {
    /// What the elector asks for.
    Election(Asker, Request),
    /// A watch begins with a list.
    List,
    /// To finish what another member began.
    Finish(Ballot, Numbered<Record>),
}

/// A question: of which process, of which of its proposals, and which.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Asked {
    node: usize,
    life: u32,
    proposal: u64,
    question: u32,
}

/// What happens to a member.
#[derive(Debug)]
pub(crate) enum Happens {
    Question(Asked, Question<Record>),
    Reply(Asked, Reply<Record>),
    /// A majority has this.
    Learns(Ballot, Numbered<Record>),
    /// It accepted this a while ago.
    Remembers(Ballot, Numbered<Record>),
    /// A proposal is to begin, or to begin anew if nobody answered this question.
    Attempt(u64, u32),
    LooksRound,
}

/// What all of them did, seen from above.
#[derive(Debug, Default)]
pub(crate) struct Ballots {
    /// How many members accepted each.
    accepted: BTreeMap<Ballot, usize>,
    /// The highest that a majority accepted: who wakes up may accept one that others went on from.
    highest: Ballot,
    /// Who wrote each value, by its number and process: two who are behind the last writer's clock give the same number.
    authors: BTreeMap<(u64, String), Asker>,
}

fn process(node: usize, life: u32) -> u64 {
    (u64::from(life) << 8) | u64::try_from(node).unwrap_or(0)
}

/// Whether members that have `now` have forgotten `before`: it was made anew, or who was away brought back an older one.
pub(crate) fn is_forgotten(before: &Record, now: &Record) -> bool {
    before.uid != now.uid || before.term() > now.term()
}

/// The process that wrote a record.
fn author(record: &Record) -> String {
    record.instance().unwrap_or_default().to_owned()
}

/// The record as the others read it.
fn shown(Numbered { number, value }: Numbered<Record>) -> Record {
    Record { version: Version(number.to_string()), ..value }
}

impl World {
    /// A process begins as a member.
    pub(crate) fn join(&mut self, node: usize) {
        // What an earlier process left speaks for a lease that may hold still.
        let state = match self.has_address(node) {
            _ if self.broken == Some(Broken::HastyMember) => State::Open(Vec::new()),
            true => State::Waiting,
            false => State::New,
        };
        let it = &mut self.nodes[node];
        let opens = it.clock.now(self.now) + self.setting.lease.duration;
        it.member = Member { state, opens, ..Member::default() };
        self.happens(node, 0, Happens::LooksRound);
    }

    fn happens(&mut self, node: usize, delay: Ms, what: Happens) {
        let life = self.nodes[node].life;
        self.after(delay, Event::Member { node, life, what: Box::new(what) });
    }

    /// The same, said by another node.
    fn reaches(&mut self, from: usize, to: usize, what: Happens) {
        if from == to {
            return self.happens(to, 0, what);
        }
        let now = self.now;
        let (sender, receiver) = (self.nodes[from].api, self.nodes[to].api);
        let it = &mut self.nodes[from];
        let stormy = now < sender.storm_until;
        let is_lost = (now < sender.cut_until && !sender.heard)
            || now < receiver.cut_until
            || (stormy && it.random.chance(sender.lost));
        let late = if stormy && it.random.chance(sender.late) { PATIENCE * 2 } else { 20 };
        let delay = 1 + it.random.below(late);
        if !is_lost && self.nodes[to].elector.is_some() {
            self.happens(to, delay, what);
        }
    }

    pub(crate) fn member(&mut self, node: usize, life: u32, what: Happens) {
        if self.nodes[node].life != life || self.nodes[node].elector.is_none() {
            return;
        }
        match what {
            Happens::Question(by, question) => self.vote(node, by, question),
            Happens::Reply(to, reply) => self.count(to, reply),
            Happens::Learns(ballot, value) => self.learn(node, ballot, value),
            Happens::Remembers(ballot, value) if self.nodes[node].member.learned < ballot => {
                self.propose(node, Purpose::Finish(ballot, value), Wish::Read, UNHEARD * 10);
            }
            Happens::Remembers(..) => {}
            Happens::Attempt(proposal, question) => self.attempt(node, proposal, question),
            Happens::LooksRound => self.look_round(node),
        }
    }

    /// Begins to vote, or looks again later.
    fn look_round(&mut self, node: usize) {
        let greeting = |it: &crate::node::Node, node| Greeting {
            process: process(node, it.life),
            state: it.member.state.clone(),
            leads: false,
        };
        let answers = |other: &usize| {
            let it = &self.nodes[*other];
            *other != node && it.runs(self.now) && self.now >= it.api.cut_until
        };
        let is_cut = self.now < self.nodes[node].api.cut_until;
        let others = (0..NODES).filter(answers).filter(|_| !is_cut);
        let others: Vec<Greeting> = others.map(|other| greeting(&self.nodes[other], other)).collect();
        let own = greeting(&self.nodes[node], node);
        let mut all = founders(&own, &others, NODES);
        all.iter_mut().for_each(|all| all.sort_unstable());
        let it = &mut self.nodes[node];
        let is_sure = all.is_some() && all == it.member.founders;
        if is_sure || it.clock.now(self.now) >= it.member.opens {
            it.member.state = State::Open(all.filter(|_| is_sure).unwrap_or_default());
            return self.note(|| format!("node-{node} votes"));
        }
        it.member.founders = all;
        self.happens(node, GREETINGS, Happens::LooksRound);
    }

    /// What an elector asks for.
    pub(crate) fn ask_members(&mut self, from: Asker, request: Request) {
        let wall = u64::try_from(self.nodes[from.node].clock.wall(self.now).0).unwrap_or(0);
        let mut numbered = |record: &Record, over: Option<u64>| {
            let number = over.map_or(wall, |over| wall.max(over + 1));
            self.ballots.authors.insert((number, author(record)), from);
            let uid = if over.is_none() { number.to_string() } else { record.uid.clone() };
            Wish::Replace(
                over,
                Numbered { number, value: Record { version: Version::default(), uid, ..record.clone() } },
            )
        };
        let wish = match &request {
            Request::Get => Wish::Read,
            Request::Create(record) => numbered(record, None),
            Request::Update(record) => numbered(record, record.version.0.parse().ok()),
        };
        self.propose(from.node, Purpose::Election(from, request), wish, self.setting.renew_deadline());
    }

    /// What a watch begins with.
    pub(crate) fn list_of_members(&mut self, node: usize) {
        self.propose(node, Purpose::List, Wish::Read, self.setting.renew_deadline());
    }

    fn propose(&mut self, node: usize, purpose: Purpose, wish: Wish<Record>, limit: Ms) {
        let it = &mut self.nodes[node];
        let until = it.clock.now(self.now) + Duration::from_millis(u64::try_from(limit).unwrap_or(0));
        it.member.last += 1;
        let number = it.member.last;
        let (question, ballot, proposer) = (0, Ballot::default(), None);
        let proposal = Proposal { purpose, wish, until, question, ballot, proposer, is_write: false };
        it.member.proposals.insert(number, proposal);
        self.attempt(node, number, 0);
    }

    /// Begins, if nothing came of this question.
    fn attempt(&mut self, node: usize, number: u64, question: u32) {
        let it = &mut self.nodes[node];
        let now = it.clock.now(self.now);
        let wall = u64::try_from(it.clock.wall(self.now).0).unwrap_or(0);
        let Some(proposal) = it.member.proposals.get_mut(&number).filter(|it| it.question == question) else { return };
        if now >= proposal.until {
            let given_up = it.member.proposals.remove(&number);
            if matches!(given_up, Some(Proposal { purpose: Purpose::List, .. })) {
                self.after(RETRY_INTERVAL, Event::Relist { node });
            }
            return;
        }
        it.member.round = it.member.round.max(wall) + 1;
        proposal.ballot = Ballot { round: it.member.round, by: process(node, it.life) };
        let (proposer, first) = Proposer::new(NODES, proposal.ballot, proposal.wish.clone());
        proposal.proposer = Some(proposer);
        self.question(node, number, first);
    }

    /// Asks every member, this one too.
    fn question(&mut self, node: usize, number: u64, question: Question<Record>) {
        let it = &mut self.nodes[node];
        let (now, life) = (it.clock.now(self.now), it.life);
        let Some(proposal) = it.member.proposals.get_mut(&number) else { return };
        proposal.question += 1;
        proposal.is_write = matches!(question, Question::Accept(..));
        let asked = Asked { node, life, proposal: number, question: proposal.question };
        // Who was frozen meanwhile may hold promises that are forgotten.
        if now < proposal.until {
            for to in 0..NODES {
                self.reaches(node, to, Happens::Question(asked, question.clone()));
            }
        }
        self.happens(node, PATIENCE, Happens::Attempt(number, asked.question));
    }

    /// Answers, where it votes.
    fn vote(&mut self, node: usize, by: Asked, question: Question<Record>) {
        let member = &mut self.nodes[node].member;
        if !matches!(member.state, State::Open(_)) {
            return;
        }
        let reply = member.acceptor.answer(question.clone());
        if let (Question::Accept(ballot, value), Reply::Accepted) = (question, &reply) {
            self.happens(node, UNHEARD, Happens::Remembers(ballot, value.clone()));
            self.accepted(ballot, value);
        }
        self.reaches(node, by.node, Happens::Reply(by, reply));
    }

    /// Takes an answer to a question of this node's.
    fn count(&mut self, to: Asked, reply: Reply<Record>) {
        let it = &mut self.nodes[to.node];
        // An answer goes the way its question came, which ended with the process that asked.
        let is_its = it.life == to.life;
        let proposal = it.member.proposals.get_mut(&to.proposal);
        let Some(proposal) = proposal.filter(|it| is_its && it.question == to.question) else { return };
        let (ballot, is_write) = (proposal.ballot, proposal.is_write);
        let Some(step) = proposal.proposer.as_mut().and_then(|proposer| proposer.hear(reply)) else { return };
        match step {
            Step::Ask(next) => self.question(to.node, to.proposal, next),
            Step::Late(later) => {
                it.member.round = it.member.round.max(later.round);
                proposal.question += 1;
                let (question, pause) = (proposal.question, it.random.between(5, 40));
                self.happens(to.node, pause, Happens::Attempt(to.proposal, question));
            }
            Step::Is(value) => {
                if value.is_some() {
                    it.member.note_value();
                }
                if let Some(value) = value.clone().filter(|_| is_write) {
                    self.tell_members(to.node, ballot, &value);
                }
                self.reached(to, Some(value));
            }
            Step::Differs => self.reached(to, None),
        }
    }

    /// A proposal is over; `None`: another value was there.
    fn reached(&mut self, Asked { node, life, proposal, .. }: Asked, value: Option<Option<Numbered<Record>>>) {
        let Some(Proposal { purpose, .. }) = self.nodes[node].member.proposals.remove(&proposal) else { return };
        match (purpose, value) {
            (Purpose::Election(from, request), value) => {
                let record = value.map(|value| value.map(shown));
                let answer = match (request, record) {
                    (Request::Get, record) => Answer::Got(record.flatten()),
                    (_, Some(Some(record))) => Answer::Wrote(Ok(record)),
                    (Request::Create(_), _) => Answer::Wrote(Err(WriteError::AlreadyExists)),
                    (Request::Update(_), _) => Answer::Wrote(Err(WriteError::Conflict)),
                };
                self.answer(from, answer);
            }
            (Purpose::List, value) => {
                let record = value.flatten().map(shown);
                let version = record.as_ref().map_or_else(|| Version("0".to_owned()), |record| record.version.clone());
                self.see(node, life, version, record);
            }
            (Purpose::Finish(ballot, value), now) => {
                if now.flatten().as_ref() == Some(&value) {
                    self.tell_members(node, ballot, &value);
                }
            }
        }
    }

    fn tell_members(&mut self, from: usize, ballot: Ballot, value: &Numbered<Record>) {
        for to in 0..NODES {
            self.reaches(from, to, Happens::Learns(ballot, value.clone()));
        }
    }

    fn learn(&mut self, node: usize, ballot: Ballot, value: Numbered<Record>) {
        let it = &mut self.nodes[node];
        it.member.note_value();
        it.member.acceptor.learn(ballot, value.clone());
        if it.member.learned < ballot {
            it.member.learned = ballot;
            let (life, record) = (it.life, shown(value));
            self.see(node, life, record.version.clone(), Some(record));
        }
    }

    /// One more member has it. With a majority it is the Lease.
    fn accepted(&mut self, ballot: Ballot, value: Numbered<Record>) {
        let count = self.ballots.accepted.entry(ballot).or_default();
        *count += 1;
        if *count != NODES / 2 + 1 || ballot < self.ballots.highest {
            return;
        }
        self.ballots.highest = ballot;
        let number = value.number;
        let record = shown(value);
        let is_news = self.api.object.as_ref().is_none_or(|known| known.version != record.version);
        let author = self.ballots.authors.get(&(number, author(&record))).copied();
        if let Some(author) = author.filter(|_| is_news) {
            let before = self.api.object.replace(record.clone());
            self.judge.is_forgotten |= before.as_ref().is_some_and(|before| is_forgotten(before, &record));
            self.written(author, before.as_ref());
            self.look_up_newest();
        }
    }
}
