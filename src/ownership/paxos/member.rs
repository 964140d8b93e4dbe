//! The local member of the election: a Paxos acceptor, learner and proposer.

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
use super::secret::MemberTls;
use super::{Acceptor, Ballot, Numbered, Proposer, Reply, Request, Step, Wish};
use crate::base::clock::{now, sleep_until};
use crate::base::time::Instant;
use crate::protocols::dns::Directory;
use crate::settings::{MemberConfig, MembersConfig};

/// How often a starting member checks whether all members are new.
const GREETING_INTERVAL: Duration = Duration::from_millis(50);
/// The preferred initial leader's lead over the other members.
const HEAD_START: Duration = Duration::from_millis(500);
/// An accepted value is announced as chosen within this time, unless its proposer has failed.
const LEARN_TIMEOUT: Duration = Duration::from_millis(200);
/// A random delay between attempts separates duelling proposers.
const RETRY_JITTER_MILLIS: std::ops::Range<u64> = 5..40;
/// Backoff without a quorum, because a stopped member refuses connections immediately.
const MAX_BACKOFF_DOUBLINGS: u32 = 3;
/// Ballots more than a day ahead of the local clock are ignored, because they would preempt all other proposers.
pub(super) const MAX_CLOCK_LEAD_MICROS: u64 = 24 * 3600 * 1_000_000;
/// How often clocks are compared.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Bounds the memory that other members can make this one use.
const MAX_REGISTERS: usize = 1000;
const MAX_NAME_BYTES: usize = 512;
/// The length of the derived key.
const MIN_KEY_BYTES: usize = 32;

/// Why a read or write failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Trouble {
    /// The version did not match.
    #[error("the value was modified concurrently")]
    Differs,
    /// Other proposers preempted every attempt.
    #[error("the proposal was preempted by other members")]
    Contended,
    /// Too few members vote.
    #[error("no quorum: {needed} of {members} members are required, but {voting} responded")]
    NoMajority {
        /// The quorum size.
        needed: usize,
        /// The cluster size.
        members: usize,
        /// The members that voted.
        voting: usize,
    },
}

/// The chosen values, by register name.
pub type Learned = BTreeMap<String, (Ballot, Numbered<Value>)>;

/// A handle on the local member.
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
    /// This member creates no register before this time, which lets the preferred leader win.
    begins: OnceLock<Instant>,
}

impl std::fmt::Debug for Member {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Member").field("process", &self.0.process).finish_non_exhaustive()
    }
}

impl Member {
    /// Returns the member and the task that runs it. `secret` is the shared key, `lease` the longest lease duration,
    /// and `is_clean` is false if a previous process left a VIP on this node.
    ///
    /// # Errors
    /// If the key is too short.
    pub fn new(
        config: MembersConfig,
        secret: Option<&[u8]>,
        lease: Duration,
        is_clean: bool,
    ) -> Result<(Self, impl Future<Output = ()> + Send + use<>), String> {
        let tls = match secret {
            Some(secret) if secret.len() < MIN_KEY_BYTES => {
                return Err(format!(
                    "has {} bytes; at least {MIN_KEY_BYTES} are required. Generate a key with `openssl rand -hex 32`",
                    secret.len()
                ));
            }
            Some(secret) => Some(MemberTls::new(secret).map_err(|error| error.to_string())?),
            None => None,
        };
        let MembersConfig { own, others, leads, key_file: _ } = config;
        let directory = Directory::default();
        let link = |other| Arc::new(Link::new(other, own.clone(), directory.clone(), tls.clone()));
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
                // Vote only while holding the port, so that two processes on one node never have two votes.
                let listener = link::listen(&own).await;
                let answer = move |question| voting.answer(question);
                let takes_part = async {
                    loop {
                        opening.open(lease).await;
                        opening.watch_clocks().await;
                    }
                };
                tokio::join!(link::serve(listener, others, directory.clone(), tls, answer), takes_part);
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

    /// Probes the other members and returns those that fail, with the error.
    pub async fn silent(&self) -> Vec<(MemberConfig, io::Error)> {
        let greet = async |link: &Arc<Link>| Some((link.member.clone(), link.greet().await.err()?));
        join_all(self.0.links.iter().map(greet)).await.into_iter().flatten().collect()
    }

    /// Whether this member votes. After a restart it abstains for one lease duration.
    #[must_use]
    pub fn votes(&self) -> bool {
        matches!(&*self.0.state.borrow(), State::Open(_))
    }

    /// Describes the missing quorum, if too few members are reachable.
    #[must_use]
    pub fn lacks(&self) -> Option<String> {
        let silent = self.0.links.iter().filter_map(|link| Some(format!("{}: {}", link.member.id, link.trouble()?)));
        let (silent, needed): (Vec<String>, usize) = (silent.collect(), self.members() / 2 + 1);
        let (members, silence) = (self.members(), silent.join("; "));
        (members - silent.len() < needed)
            .then(|| format!("no quorum: {needed} of {members} election members must be reachable; {silence}"))
    }

    /// The chosen values that this member has learned. They may lag.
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
                if ballot.round > micros() + MAX_CLOCK_LEAD_MICROS =>
            {
                Answer::Silent
            }
            Question::Learn(name, ..) | Question::On(name, _)
                if !is_known(&name) && (acceptors.len() >= MAX_REGISTERS || name.len() > MAX_NAME_BYTES) =>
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

    /// Completes a write whose proposer has failed. Followers time the lease from when they learn of a renewal, so
    /// discovering it only at takeover would double the outage.
    async fn finish(self, name: String, ballot: Ballot, value: Numbered<Value>) {
        sleep(LEARN_TIMEOUT).await;
        if self.0.learned.borrow().get(&name).is_some_and(|(known, _)| *known >= ballot) {
            return;
        }
        let chosen = self.propose(&name, Wish::Read, 10 * LEARN_TIMEOUT).await;
        if chosen.is_ok_and(|chosen| chosen.as_ref() == Some(&value)) {
            self.announce_chosen(&name, ballot, value);
        }
    }

    /// Once a value exists a lease may depend on it, so this member is no longer new.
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

    /// Starts voting once no lease can depend on this member's lost state.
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
            // Require the same result twice, because a member may restart during one round.
            if let Some(founders) = all.clone().filter(|_| all == last) {
                tracing::info!(
                    count = self.members(),
                    event = "members_bootstrapped",
                    "all election members are new; voting starts immediately"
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
                    "voting started; leases granted before this member started have expired"
                );
                self.0.state.send_replace(State::Open(Vec::new()));
                return;
            }
            last = all;
            sleep(GREETING_INTERVAL).await;
        }
    }

    /// Checks the clocks periodically. Returns after a reset.
    async fn watch_clocks(&self) {
        loop {
            sleep(CLOCK_CHECK_INTERVAL).await;
            if self.reset_after_clock_step() {
                return;
            }
            // The link logs any clock skew in the response.
            drop(self.ask(&Question::Greet));
        }
    }

    /// Resets the state as a restart would, if the clock stepped back so far that other members reject this one's
    /// ballots.
    fn reset_after_clock_step(&self) -> bool {
        let Inner { process, acceptors, learned, state, round, .. } = &*self.0;
        let (last, mut acceptors) =
            (micros() + MAX_CLOCK_LEAD_MICROS, acceptors.lock().unwrap_or_else(PoisonError::into_inner));
        let is_ahead = round.load(Ordering::Relaxed) > last || acceptors.values().any(|one| one.promised.round > last);
        if is_ahead {
            tracing::warn!(
                event = "clock_stepped_back",
                "the system clock stepped back by more than a day; resetting this member's election state"
            );
            process.store(rand::random(), Ordering::Relaxed);
            state.send_replace(State::Waiting);
            acceptors.clear();
            round.store(0, Ordering::Relaxed);
            learned.send_modify(|all| all.values_mut().for_each(|(ballot, _)| *ballot = Ballot::default()));
        }
        is_ahead
    }

    /// Sends a request to all members, including this one, and returns the responses as they arrive.
    fn ask(&self, question: &Question) -> mpsc::Receiver<Answer> {
        let (answers, heard) = mpsc::channel(self.members());
        // There is room for each.
        let _ = answers.try_send(self.answer(question.clone()));
        for link in &self.0.links {
            let (link, question, answers) = (link.clone(), question.clone(), answers.clone());
            // Let a slow request finish after the quorum is reached, to keep its connection.
            tokio::spawn(async move {
                if let Ok(answer) = link.ask(&question).await {
                    let _ = answers.send(answer).await;
                }
            });
        }
        heard
    }

    /// Lists the register names from a quorum within `limit`.
    ///
    /// # Errors
    /// If there is no quorum.
    pub async fn names(&self, limit: Duration) -> Result<BTreeSet<String>, Trouble> {
        let (mut trouble, mut alone) = (self.no_quorum(0), 0);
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
        Err(self.no_quorum(voting))
    }

    fn no_quorum(&self, voting: usize) -> Trouble {
        Trouble::NoMajority { needed: self.members() / 2 + 1, members: self.members(), voting }
    }

    /// Runs an operation on the named register within `limit`, and returns the resulting value.
    ///
    /// # Errors
    /// On a version mismatch, contention or a missing quorum. Without a quorum the write may still have been applied.
    pub async fn propose(
        &self,
        name: &str,
        wish: Wish<Value>,
        limit: Duration,
    ) -> Result<Option<Numbered<Value>>, Trouble> {
        if let Wish::Replace(None, _) = &wish {
            self.wait_for_head_start().await;
        }
        let (mut trouble, mut alone, end) = (self.no_quorum(0), 0, now() + limit);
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

    /// Waits for the preferred leader's head start, which is known only once this member votes.
    async fn wait_for_head_start(&self) {
        let mut state = self.0.state.subscribe();
        let _ = timeout(HEAD_START, state.wait_for(|state| matches!(state, State::Open(_)))).await;
        if let Some(begins) = self.0.begins.get() {
            sleep_until(*begins).await;
        }
    }

    async fn attempt(&self, name: &str, wish: &Wish<Value>, end: Instant) -> Result<Step<Value>, Trouble> {
        // Rounds follow the wall clock, so they keep increasing after all members have restarted.
        self.0.round.fetch_max(micros(), Ordering::Relaxed);
        let round = self.0.round.fetch_add(1, Ordering::Relaxed) + 1;
        let ballot = Ballot { round, by: self.0.process.load(Ordering::Relaxed) };
        let (mut proposer, mut request) = Proposer::new(self.members(), ballot, wish.clone());
        loop {
            let is_write = matches!(request, Request::Accept(..));
            // A process that was frozen may hold promises that restarted acceptors have forgotten.
            if now() >= end {
                return std::future::pending().await;
            }
            let mut answers = self.ask(&Question::On(name.to_owned(), request));
            let (mut voting, mut ahead) = (0, 0);
            let step = loop {
                let Some(answer) = answers.recv().await else { return Err(self.no_quorum(voting)) };
                let Answer::Reply(reply) = answer else { continue };
                // Ignore a promise made to a proposer whose clock is days ahead. If a majority made one, the local
                // clock is behind.
                if matches!(&reply, Reply::Promised(later) if later.round > micros() + MAX_CLOCK_LEAD_MICROS) {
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
                    self.announce_chosen(name, ballot, value.clone());
                    return Ok(Step::Is(Some(value)));
                }
                other => return Ok(other),
            }
        }
    }

    /// Announces a chosen value. A member that misses it learns the next one.
    fn announce_chosen(&self, name: &str, ballot: Ballot, value: Numbered<Value>) {
        drop(self.ask(&Question::Learn(name.to_owned(), ballot, value)));
    }
}

/// Sleeps before a retry. `alone` counts consecutive attempts without a quorum.
async fn pause(after: &Trouble, alone: &mut u32) {
    *alone = if matches!(after, Trouble::NoMajority { .. }) { *alone + 1 } else { 0 };
    sleep(Duration::from_millis(rand::random_range(RETRY_JITTER_MILLIS) << (*alone).min(MAX_BACKOFF_DOUBLINGS))).await;
}

#[cfg(test)]
mod tests;
