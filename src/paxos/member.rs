//! This node as a member: it votes, and proposes what its own election wants.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use serde_json::Value;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use super::link::{self, Answer, Link, Question, micros};
use super::opening::{Greeting, State, founders};
use super::secret::Secured;
use super::{Acceptor, Ballot, Numbered, Proposer, Reply, Request, Step, Wish};
use crate::clock::{now, sleep_until};
use crate::config::{MemberConfig, MembersConfig};
use crate::names::Directory;
use crate::time::Instant;

/// Between two questions whether all members are new.
const GREETINGS: Duration = Duration::from_millis(50);
/// How much later than the one that is to lead the others begin.
const HEAD_START: Duration = Duration::from_millis(500);
/// What was accepted here is known to be accepted by a majority within this, unless its proposer is gone.
const UNHEARD: Duration = Duration::from_millis(200);
/// Between two attempts, by chance, so that two who get in each other's way do so once.
const PAUSE: std::ops::Range<u64> = 5..40;
/// So often that is doubled where too few members answer: who is down refuses at once.
const DOUBLED: u32 = 3;
/// How far another member's clock may be ahead, in microseconds: a day. Whoever is farther ahead would number its proposals so that
/// nobody else's count any more.
pub(super) const AHEAD: u64 = 24 * 3600 * 1_000_000;
/// How often clocks are compared.
const CLOCKS: Duration = Duration::from_secs(30);
/// So many values are kept, each of a name of this length at most.
const NAMES: usize = 1000;
const LONGEST_NAME: usize = 512;
/// The shortest secret: as long as the keys that are made of it.
const SECRET: usize = 32;

/// Why a value was not written, or is not known.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Trouble {
    /// Another one is there.
    #[error("another value was written meanwhile")]
    Differs,
    /// Others wrote all the time.
    #[error("other members of the election write at the same time")]
    Contended,
    /// Too few members vote.
    #[error("{needed} of {members} members must answer, and {voting} did")]
    NoMajority {
        /// How many are enough.
        needed: usize,
        /// Of so many.
        members: usize,
        /// So many did.
        voting: usize,
    },
}

/// What is known to be accepted by a majority, by name.
pub type Learned = BTreeMap<String, (Ballot, Numbered<Value>)>;

/// This node's member, by any of its handles.
#[derive(Clone)]
pub struct Member(Arc<Inner>);

struct Inner {
    process: AtomicU64,
    leads: bool,
    links: Vec<Arc<Link>>,
    acceptors: Mutex<BTreeMap<String, Acceptor<Value>>>,
    state: watch::Sender<State>,
    learned: watch::Sender<Learned>,
    /// The highest round that was heard of.
    round: AtomicU64,
    /// Before that it writes no value where there was none: another member is to lead.
    begins: OnceLock<Instant>,
}

impl std::fmt::Debug for Member {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Member").field("process", &self.0.process).finish_non_exhaustive()
    }
}

impl Member {
    /// With what it does for as long as it is one. `secret`: what all of them know; `lease`: how long a lease lasts at most;
    /// `is_clean`: whether nothing of an earlier process is left on this node.
    ///
    /// # Errors
    /// What is wrong with the secret.
    pub fn new(
        config: MembersConfig,
        secret: Option<&[u8]>,
        lease: Duration,
        is_clean: bool,
    ) -> Result<(Self, impl Future<Output = ()> + Send + use<>), String> {
        let secured = match secret {
            Some(secret) if secret.len() < SECRET => {
                return Err(format!(
                    "has {} bytes; expected {SECRET} or more, as `openssl rand -hex 32` writes them",
                    secret.len()
                ));
            }
            Some(secret) => Some(Secured::new(secret).map_err(|error| error.to_string())?),
            None => None,
        };
        let MembersConfig { own, others, leads, key_file: _ } = config;
        let directory = Directory::default();
        let link = |other| Arc::new(Link::new(other, own.clone(), directory.clone(), secured.clone()));
        let hosts = others.iter().chain([&own]).map(|member| member.host.clone()).collect();
        let inner = Inner {
            process: AtomicU64::new(rand::random()),
            leads,
            links: others.iter().cloned().map(link).collect(),
            acceptors: Mutex::default(),
            state: watch::Sender::new(if is_clean { State::New } else { State::Waiting }),
            learned: watch::Sender::default(),
            round: AtomicU64::new(0),
            begins: OnceLock::new(),
        };
        let member = Self(Arc::new(inner));
        let (voting, opening) = (member.clone(), member.clone());
        let run = async move {
            let votes = async {
                // Where another vipcast of this node has the port it is the member. Two would have one vote too many.
                let listener = link::listen(&own).await;
                let answer = move |question| voting.answer(question);
                let takes_part = async {
                    loop {
                        opening.open(lease).await;
                        opening.watch_clocks().await;
                    }
                };
                tokio::join!(link::serve(listener, others, directory.clone(), secured, answer), takes_part);
            };
            tokio::join!(directory.follow(hosts, || {}), votes);
        };
        Ok((member, run))
    }

    /// How many members there are.
    #[must_use]
    pub fn members(&self) -> usize {
        self.0.links.len() + 1
    }

    /// Which others do not answer this node as a member, and why.
    pub async fn silent(&self) -> Vec<(MemberConfig, io::Error)> {
        let greet = async |link: &Arc<Link>| Some((link.member.clone(), link.greet().await.err()?));
        join_all(self.0.links.iter().map(greet)).await.into_iter().flatten().collect()
    }

    /// Whether it votes: not for as long as a lease lasts, where it may have forgotten what it promised.
    #[must_use]
    pub fn votes(&self) -> bool {
        matches!(&*self.0.state.borrow(), State::Open(_))
    }

    /// Why nobody can hold a lease as far as this member sees: too few others answer it.
    #[must_use]
    pub fn lacks(&self) -> Option<String> {
        let silent = self.0.links.iter().filter_map(|link| Some(format!("{}: {}", link.member.id, link.trouble()?)));
        let (silent, needed): (Vec<String>, usize) = (silent.collect(), self.members() / 2 + 1);
        let (members, silence) = (self.members(), silent.join("; "));
        (members - silent.len() < needed)
            .then(|| format!("{needed} of {members} members of the election must answer each other; {silence}"))
    }

    /// What is known to be accepted by a majority; it may be late.
    #[must_use]
    pub fn learned(&self) -> watch::Receiver<Learned> {
        self.0.learned.subscribe()
    }

    fn answer(&self, question: Question) -> Answer {
        let Inner { process, leads, state, acceptors, .. } = &*self.0;
        let mut acceptors = acceptors.lock().unwrap_or_else(PoisonError::into_inner);
        let is_known = |name: &String| acceptors.contains_key(name);
        match question {
            // No proposer is so far ahead, and no election has so many Leases.
            Question::Learn(_, ballot, _) | Question::On(_, Request::Prepare(ballot) | Request::Accept(ballot, _))
                if ballot.round > micros() + AHEAD =>
            {
                Answer::Silent
            }
            Question::Learn(name, ..) | Question::On(name, _)
                if !is_known(&name) && (acceptors.len() >= NAMES || name.len() > LONGEST_NAME) =>
            {
                Answer::Silent
            }
            Question::Greet => {
                let process = process.load(Ordering::Relaxed);
                let greeting = Greeting { process, state: state.borrow().clone(), leads: *leads };
                Answer::Greeting(greeting, micros())
            }
            Question::Learn(name, ballot, value) => {
                acceptors.entry(name.clone()).or_default().learn(ballot, value.clone());
                self.learn(name, ballot, value);
                Answer::Learned
            }
            Question::Names | Question::On(..) if !self.votes() => Answer::Silent,
            Question::Names => Answer::Names(acceptors.keys().cloned().collect()),
            Question::On(name, Request::Read) if !is_known(&name) => Answer::Reply(Reply::Has(None)),
            Question::On(name, request) => {
                let reply = acceptors.entry(name.clone()).or_default().answer(request.clone());
                if let (Request::Accept(ballot, value), Reply::Accepted) = (request, &reply) {
                    tokio::spawn(self.clone().finish(name, ballot, value));
                }
                Answer::Reply(reply)
            }
        }
    }

    /// Finishes what another member began, where that one does not. Whoever waits for a lease to end counts from when he heard
    /// of its last renewal: that is not to be when he takes it.
    async fn finish(self, name: String, ballot: Ballot, value: Numbered<Value>) {
        sleep(UNHEARD).await;
        if self.0.learned.borrow().get(&name).is_some_and(|(known, _)| *known >= ballot) {
            return;
        }
        let chosen = self.propose(&name, Wish::Read, 10 * UNHEARD).await;
        if chosen.is_ok_and(|chosen| chosen.as_ref() == Some(&value)) {
            self.tell(&name, ballot, value);
        }
    }

    /// There is a value, and somebody may rely on it: this member counts as new no more.
    fn note_value(&self) {
        self.0.state.send_if_modified(|state| {
            let is_new = *state == State::New;
            if is_new {
                *state = State::Waiting;
            }
            is_new
        });
    }

    fn learn(&self, name: String, ballot: Ballot, value: Numbered<Value>) {
        self.note_value();
        self.0.learned.send_if_modified(|learned| {
            let is_news = learned.get(&name).is_none_or(|(known, _)| *known < ballot);
            if is_news {
                learned.insert(name, (ballot, value));
            }
            is_news
        });
    }

    /// Begins to vote once nothing hangs on what it may have forgotten.
    async fn open(&self, lease: Duration) {
        let (until, mut last) = (now() + lease, None);
        loop {
            let process = self.0.process.load(Ordering::Relaxed);
            let own = Greeting { process, state: self.0.state.borrow().clone(), leads: self.0.leads };
            let mut answers = self.ask(&Question::Greet);
            let mut others = Vec::new();
            while let Some(answer) = answers.recv().await {
                others.extend(match answer {
                    Answer::Greeting(greeting, _) if greeting.process != own.process => Some(greeting),
                    _ => None,
                });
            }
            let mut all = founders(&own, &others, self.members());
            all.iter_mut().for_each(|all| all.sort_unstable());
            // Seen twice: one of them may have been restarted while another one answered.
            if let Some(founders) = all.clone().filter(|_| all == last) {
                tracing::info!(
                    count = self.members(),
                    event = "members_bootstrapped",
                    "all members of the election are new: they begin at once"
                );
                if !own.leads && others.iter().any(|other| other.leads) {
                    let _ = self.0.begins.set(now() + HEAD_START);
                }
                self.0.state.send_replace(State::Open(founders));
                return;
            }
            if now() >= until {
                tracing::info!(
                    seconds = lease.as_secs(),
                    event = "member_voting",
                    "this member of the election votes: no lease of before its start can hold any more"
                );
                self.0.state.send_replace(State::Open(Vec::new()));
                return;
            }
            last = all;
            sleep(GREETINGS).await;
        }
    }

    /// Ends when this member has begun anew.
    async fn watch_clocks(&self) {
        loop {
            sleep(CLOCKS).await;
            if self.begins_anew() {
                return;
            }
            // Whose clock is another one is said there.
            drop(self.ask(&Question::Greet));
        }
    }

    /// Forgets all, as if it had been restarted, where this node's clock was set back so far that nobody takes this member's numbers
    /// any more.
    fn begins_anew(&self) -> bool {
        let Inner { process, acceptors, learned, state, round, .. } = &*self.0;
        let (last, mut acceptors) = (micros() + AHEAD, acceptors.lock().unwrap_or_else(PoisonError::into_inner));
        let is_ahead = round.load(Ordering::Relaxed) > last || acceptors.values().any(|one| one.promised.round > last);
        if is_ahead {
            tracing::warn!(
                event = "clock_stepped_back",
                "this node's clock was set back by more than a day: this member of the election begins anew"
            );
            process.store(rand::random(), Ordering::Relaxed);
            state.send_replace(State::Waiting);
            acceptors.clear();
            round.store(0, Ordering::Relaxed);
            learned.send_modify(|all| all.values_mut().for_each(|(ballot, _)| *ballot = Ballot::default()));
        }
        is_ahead
    }

    /// Asks all members, this one too; each answer that comes.
    fn ask(&self, question: &Question) -> mpsc::Receiver<Answer> {
        let (answers, heard) = mpsc::channel(self.members());
        // There is room for each.
        let _ = answers.try_send(self.answer(question.clone()));
        for link in &self.0.links {
            let (link, question, answers) = (link.clone(), question.clone(), answers.clone());
            // Who is slow goes on answering when the others were enough: its connection stays.
            tokio::spawn(async move {
                if let Ok(answer) = link.ask(&question).await {
                    let _ = answers.send(answer).await;
                }
            });
        }
        heard
    }

    /// The names of all values, where a majority says them within `limit`.
    ///
    /// # Errors
    /// Where there is none.
    pub async fn names(&self, limit: Duration) -> Result<BTreeSet<String>, Trouble> {
        let (mut trouble, mut alone) = (self.too_few(0), 0);
        let attempts = async {
            loop {
                match self.list().await {
                    Ok(names) => return names,
                    Err(lacking) => trouble = lacking,
                }
                pause(&trouble, &mut alone).await;
            }
        };
        let names = timeout(limit, attempts).await;
        names.map_err(|_| trouble)
    }

    async fn list(&self) -> Result<BTreeSet<String>, Trouble> {
        let (mut names, mut voting, mut answers) = (BTreeSet::new(), 0, self.ask(&Question::Names));
        while let Some(answer) = answers.recv().await {
            if let Answer::Names(some) = answer {
                names.extend(some);
                voting += 1;
            }
            if voting > self.members() / 2 {
                return Ok(names);
            }
        }
        Err(self.too_few(voting))
    }

    fn too_few(&self, voting: usize) -> Trouble {
        Trouble::NoMajority { needed: self.members() / 2 + 1, members: self.members(), voting }
    }

    /// Gets what is wished for the value of this name, for `limit` at most: the value it has then.
    ///
    /// # Errors
    /// Why not. Whether something was written is not known where there was no majority.
    pub async fn propose(
        &self,
        name: &str,
        wish: Wish<Value>,
        limit: Duration,
    ) -> Result<Option<Numbered<Value>>, Trouble> {
        if let Wish::Replace(None, _) = &wish {
            self.give_way().await;
        }
        let (mut trouble, mut alone, end) = (self.too_few(0), 0, now() + limit);
        let attempts = async {
            loop {
                match self.attempt(name, &wish, end).await {
                    Ok(Step::Is(value)) => {
                        if value.is_some() {
                            self.note_value();
                        }
                        return Ok(value);
                    }
                    Ok(Step::Differs) => return Err(Trouble::Differs),
                    Ok(Step::Late(ballot)) => {
                        self.0.round.fetch_max(ballot.round, Ordering::Relaxed);
                        trouble = Trouble::Contended;
                    }
                    Ok(Step::Ask(_)) => {}
                    Err(lacking) => trouble = lacking,
                }
                pause(&trouble, &mut alone).await;
            }
        };
        let result = timeout(limit, attempts).await;
        result.unwrap_or(Err(trouble))
    }

    /// Waits where another member is to lead: that is known once this one votes, and others may vote before it.
    async fn give_way(&self) {
        let mut state = self.0.state.subscribe();
        let _ = timeout(HEAD_START, state.wait_for(|state| matches!(state, State::Open(_)))).await;
        if let Some(begins) = self.0.begins.get() {
            sleep_until(*begins).await;
        }
    }

    async fn attempt(&self, name: &str, wish: &Wish<Value>, end: Instant) -> Result<Step<Value>, Trouble> {
        // By the clock, rounds go on where all members have forgotten the last one, and who was away is not ahead of them.
        self.0.round.fetch_max(micros(), Ordering::Relaxed);
        let round = self.0.round.fetch_add(1, Ordering::Relaxed) + 1;
        let ballot = Ballot { round, by: self.0.process.load(Ordering::Relaxed) };
        let (mut proposer, mut request) = Proposer::new(self.members(), ballot, wish.clone());
        loop {
            let is_write = matches!(request, Request::Accept(..));
            // Who was frozen meanwhile may hold promises that are forgotten.
            if now() >= end {
                return std::future::pending().await;
            }
            let mut answers = self.ask(&Question::On(name.to_owned(), request));
            let (mut voting, mut ahead) = (0, 0);
            let step = loop {
                let Some(answer) = answers.recv().await else { return Err(self.too_few(voting)) };
                let Answer::Reply(reply) = answer else { continue };
                // Promised to one whose clock is days ahead, whom others refused; where most did, it is this node's that is behind.
                if matches!(&reply, Reply::Promised(later) if later.round > micros() + AHEAD) {
                    ahead += 1;
                    if ahead <= self.members() / 2 {
                        continue;
                    }
                }
                voting += 1;
                if let Some(step) = proposer.hear(reply) {
                    break step;
                }
            };
            match step {
                Step::Ask(next) => request = next,
                Step::Is(Some(value)) if is_write => {
                    self.tell(name, ballot, value.clone());
                    return Ok(Step::Is(Some(value)));
                }
                other => return Ok(other),
            }
        }
    }

    /// Tells all members what was accepted. Whoever does not hear it hears the next.
    fn tell(&self, name: &str, ballot: Ballot, value: Numbered<Value>) {
        drop(self.ask(&Question::Learn(name.to_owned(), ballot, value)));
    }
}

/// `alone`: how often in a row too few answered.
async fn pause(after: &Trouble, alone: &mut u32) {
    *alone = if matches!(after, Trouble::NoMajority { .. }) { *alone + 1 } else { 0 };
    sleep(Duration::from_millis(rand::random_range(PAUSE) << (*alone).min(DOUBLED))).await;
}

#[cfg(test)]
mod tests;
