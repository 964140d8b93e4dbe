//! The local member of the election: its state, and its connections to the other members.
//!
//! Each Lease is one *register*, with an acceptor of its own on every member. A value is *chosen* once a majority has
//! accepted it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use serde_json::Value;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::link::Link;
use super::message::{MemberRequest, MemberResponse, wall_micros};
use super::secret::MemberTls;
use super::voting::{Greeting, VotingState, founders};
use super::{Acceptor, Ballot, Operation, Proposer, Reply, Request, Step, Versioned, server};
use crate::base::clock::{now, sleep_until};
use crate::base::publish;
use crate::base::time::Instant;
use crate::protocols::dns::Directory;
use crate::settings::{MemberConfig, MembersConfig};

/// Ballots more than a day ahead of the local clock are ignored, because they would preempt all other proposers.
pub(super) const MAX_CLOCK_LEAD_MICROS: u64 = 24 * 3600 * 1_000_000;
/// The minimum length of the shared secret, which is the length of the key derived from it.
const MIN_KEY_BYTES: usize = 32;
/// The delay grows, because a stopped member refuses connections immediately, and because proposers keep preempting
/// each other while it is shorter than an attempt.
const MAX_BACKOFF_DOUBLINGS: u32 = 3;
/// An accepted value is announced as chosen within this time, unless its proposer has failed or is slow.
const LEARN_TIMEOUT: Duration = Duration::from_millis(200);
/// How long a member tries to complete another proposer's write.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_NAME_BYTES: usize = 512;
/// The preferred initial leader's lead over the other members.
const HEAD_START: Duration = Duration::from_millis(500);
/// How often clocks are compared.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Why the members' shared key cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KeyError {
    #[error("has {0} bytes; at least {MIN_KEY_BYTES} are required. Generate a key with `openssl rand -hex 32`")]
    TooShort(usize),
    #[error(transparent)]
    Tls(#[from] tokio_rustls::rustls::Error),
}

/// The chosen values by register name, each with the ballot in which it was chosen.
pub type Learned = BTreeMap<String, (Ballot, Versioned<Value>)>;

/// A handle on the local member.
#[derive(Clone)]
pub(crate) struct Member(Arc<Inner>);

/// The state that all handles on the member share.
struct Inner {
    /// A random ID that distinguishes this member from its earlier runs.
    process: AtomicU64,
    /// Whether this member should be the first leader of a new cluster.
    is_preferred_leader: bool,
    /// The clients for the other members.
    links: Vec<Arc<Link>>,
    /// This member's acceptor of each register, by register name.
    acceptors: Mutex<BTreeMap<String, Acceptor<Value>>>,
    /// Whether this member votes.
    state: publish::Sender<VotingState>,
    /// The values that are known to be chosen. Watches on the lease store follow them.
    learned: publish::Sender<Learned>,
    /// The highest round that this member has used or been preempted by.
    round: AtomicU64,
    /// This member creates no register before this time, which lets the preferred leader win.
    head_start_ends: OnceLock<Instant>,
}

impl std::fmt::Debug for Member {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Member").field("process", &self.0.process).finish_non_exhaustive()
    }
}

impl Member {
    /// Returns the member and the task that runs it. `secret` is the shared key, `lease_duration` is that of the
    /// longest lease, and `is_clean` is false if a previous process left a VIP on this node.
    pub(crate) fn create(
        config: MembersConfig,
        secret: Option<&[u8]>,
        lease_duration: Duration,
        is_clean: bool,
    ) -> Result<(Self, impl Future<Output = ()> + Send + use<>), KeyError> {
        let tls = match secret {
            Some(secret) if secret.len() < MIN_KEY_BYTES => return Err(KeyError::TooShort(secret.len())),
            Some(secret) => Some(MemberTls::new(secret)?),
            None => None,
        };
        let directory = Directory::default();
        let mut links = Vec::new();
        for other in &config.others {
            links.push(Arc::new(Link::new(other.clone(), config.own.clone(), directory.clone(), tls.clone())));
        }
        // A leftover VIP shows that a lease has existed, so the cluster is not new.
        let state = if is_clean { VotingState::New } else { VotingState::Waiting };
        let member = Self(Arc::new(Inner {
            process: AtomicU64::new(rand::random()),
            is_preferred_leader: config.leads,
            links,
            acceptors: Mutex::default(),
            state: publish::Sender::new(state),
            learned: publish::Sender::default(),
            round: AtomicU64::new(0),
            head_start_ends: OnceLock::new(),
        }));
        Ok((member.clone(), member.run(config, directory, tls, lease_duration)))
    }

    /// Keeps the members' host names resolved, answers their requests, and decides when to vote. It never returns.
    async fn run(self, config: MembersConfig, directory: Directory, tls: Option<MemberTls>, lease_duration: Duration) {
        let MembersConfig { own, others, .. } = config;
        let hosts = others.iter().chain([&own]).map(|member| member.host.clone()).collect();
        let participate = async {
            // Vote only while holding the port, so that two processes on one node never have two votes.
            let listener = server::listen(&own).await;
            let member = self.clone();
            let serve = server::serve(listener, others, directory.clone(), tls, move |request| member.handle(request));
            tokio::join!(serve, self.maintain_vote(lease_duration));
        };
        // Connections read the directory when they need it, so a lookup needs no reaction.
        let resolve_hosts = directory.follow(hosts, || {});
        tokio::join!(resolve_hosts, participate);
    }

    /// How many members there are.
    pub(crate) fn members(&self) -> usize {
        self.0.links.len() + 1
    }

    /// How many members make a majority.
    fn quorum(&self) -> usize {
        self.members() / 2 + 1
    }

    /// Probes the other members and returns those that fail, with the error.
    pub(crate) async fn probe_members(&self) -> Vec<(MemberConfig, io::Error)> {
        let results = join_all(self.0.links.iter().map(|link| link.probe())).await;
        let mut failures = Vec::new();
        for (link, result) in self.0.links.iter().zip(results) {
            if let Err(error) = result {
                failures.push((link.member.clone(), error));
            }
        }
        failures
    }

    /// Whether this member votes. After a restart it abstains for one lease duration.
    pub(crate) fn votes(&self) -> bool {
        matches!(&*self.0.state.get(), VotingState::Open(_))
    }

    /// Describes each member to which the last request failed.
    pub(crate) fn link_errors(&self) -> Vec<String> {
        self.0.links.iter().filter_map(|link| Some(format!("{}: {}", link.member.id, link.last_error()?))).collect()
    }

    /// Describes the missing quorum, if too few members are reachable.
    pub(crate) fn quorum_error(&self) -> Option<String> {
        let link_errors = self.link_errors();
        let members = self.members();
        let needed = self.quorum();
        if members - link_errors.len() >= needed {
            return None;
        }
        Some(format!("no quorum: {needed} of {members} election members must be reachable; {}", link_errors.join("; ")))
    }

    /// The chosen values that this member has learned. They may lag.
    pub(crate) fn learned(&self) -> publish::Receiver<Learned> {
        self.0.learned.subscribe()
    }

    fn acceptors(&self) -> MutexGuard<'_, BTreeMap<String, Acceptor<Value>>> {
        self.0.acceptors.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn greeting(&self) -> Greeting {
        let process = self.0.process.load(Ordering::Relaxed);
        let state = VotingState::clone(&self.0.state.get());
        Greeting { process, state, leads: self.0.is_preferred_leader }
    }

    /// Sends a request to all members, including this one, and returns the responses as they arrive.
    fn broadcast(&self, request: &MemberRequest) -> mpsc::Receiver<MemberResponse> {
        // The channel has room for one response from each member, so no send waits.
        let (sender, responses) = mpsc::channel(self.members());
        let _ = sender.try_send(self.handle(request.clone()));
        for link in &self.0.links {
            let link = link.clone();
            let request = request.clone();
            let sender = sender.clone();
            // Let a slow request finish after the quorum is reached, to keep its connection.
            tokio::spawn(async move {
                if let Ok(response) = link.call(&request).await {
                    let _ = sender.send(response).await;
                }
            });
        }
        responses
    }

    /// Sends a chosen value to all members. A member that misses it learns the next one.
    fn announce_chosen(&self, name: &str, ballot: Ballot, value: Versioned<Value>) {
        drop(self.broadcast(&MemberRequest::Learn(name.to_owned(), ballot, value)));
    }

    /// Lists the register names from a quorum within `time_limit`.
    ///
    /// # Errors
    /// If there is no quorum.
    pub(crate) async fn names(&self, time_limit: Duration) -> Result<BTreeSet<String>, ProposalError> {
        let mut retries = self.retries();
        let attempts = async {
            loop {
                match self.try_list_names().await {
                    Ok(names) => return names,
                    Err(error) => retries.back_off(error).await,
                }
            }
        };
        let result = timeout(time_limit, attempts).await;
        result.map_err(|_| retries.last_error)
    }

    async fn try_list_names(&self) -> Result<BTreeSet<String>, ProposalError> {
        let mut responses = self.broadcast(&MemberRequest::Names);
        let mut names = BTreeSet::new();
        let mut votes = 0;
        while let Some(response) = responses.recv().await {
            if let MemberResponse::Names(member_names) = response {
                names.extend(member_names);
                votes += 1;
            }
            if votes >= self.quorum() {
                return Ok(names);
            }
        }
        Err(self.no_quorum(votes))
    }

    /// Runs an operation on the named register within `time_limit`, and returns the resulting value.
    ///
    /// # Errors
    /// On a version mismatch, contention or a missing quorum. Only [`ProposalError::Mismatch`] rules out that the write
    /// is applied.
    pub(crate) async fn propose(
        &self,
        name: &str,
        operation: Operation<Value>,
        time_limit: Duration,
    ) -> Result<Option<Versioned<Value>>, ProposalError> {
        // The member that creates a Lease is its first leader, so the preferred one goes first.
        if let Operation::Replace(None, _) = &operation {
            self.wait_for_head_start().await;
        }

        let deadline = now() + time_limit;
        let mut retries = self.retries();
        let mut has_sent_value = false;
        let attempts = async {
            loop {
                match self.attempt(name, &operation, deadline, &mut has_sent_value).await {
                    Err(error @ (ProposalError::Contended | ProposalError::NoMajority { .. })) => {
                        retries.back_off(error).await
                    }
                    result @ (Ok(_) | Err(ProposalError::Mismatch | ProposalError::UncertainMismatch)) => {
                        return result;
                    }
                }
            }
        };
        let result = timeout(time_limit, attempts).await;
        result.unwrap_or(Err(retries.last_error))
    }

    /// Completes a write that this member has accepted, if its proposer has failed. Followers time the lease from when
    /// they learn of a renewal, so discovering it only at takeover would double the outage.
    ///
    /// Completing a write is a write too, which starts this task again on every member. Only the task for the latest
    /// ballot goes on, or on slow members the tasks would multiply and preempt every renewal.
    async fn complete_abandoned_write(self, name: String, ballot: Ballot, value: Versioned<Value>) {
        let deadline = now() + COMPLETION_TIMEOUT;
        let attempts = async {
            loop {
                sleep(LEARN_TIMEOUT).await;
                if !self.is_unfinished(&name, ballot) {
                    return None;
                }
                // A read completes a write that only a minority has accepted.
                if let Ok(chosen_value) = self.attempt(&name, &Operation::Read, deadline, &mut false).await {
                    return chosen_value;
                }
            }
        };
        let chosen_value = timeout(COMPLETION_TIMEOUT, attempts).await.unwrap_or_default();
        // If a majority had accepted the value already, the read has announced nothing.
        if chosen_value.as_ref() == Some(&value) {
            self.announce_chosen(&name, ballot, value);
        }
    }

    /// Whether `ballot` is the latest that this member has accepted, and its value is not known to be chosen.
    fn is_unfinished(&self, name: &str, ballot: Ballot) -> bool {
        let accepted_ballot = self.acceptors().get(name).and_then(Acceptor::accepted_ballot);
        let is_learned = self.0.learned.get().get(name).is_some_and(|(learned_ballot, _)| *learned_ballot >= ballot);
        accepted_ballot == Some(ballot) && !is_learned
    }

    /// Runs an operation with one ballot. `has_sent_value` records whether any attempt at it has reached phase 2.
    async fn attempt(
        &self,
        name: &str,
        operation: &Operation<Value>,
        deadline: Instant,
        has_sent_value: &mut bool,
    ) -> Result<Option<Versioned<Value>>, ProposalError> {
        let ballot = self.next_ballot();
        let (mut proposer, mut request) = Proposer::new(self.members(), ballot, operation.clone());
        loop {
            // A process that was frozen may hold promises that restarted acceptors have forgotten. It sends nothing
            // more, and leaves it to the caller's timeout to end the operation.
            if now() >= deadline {
                return std::future::pending().await;
            }

            let is_write = matches!(request, Request::Accept(..));
            *has_sent_value |= is_write;
            match self.run_phase(name, &mut proposer, request).await? {
                Step::Send(next) => request = next,
                Step::Done(None) => return Ok(None),
                Step::Done(Some(value)) => {
                    if is_write {
                        self.announce_chosen(name, ballot, value.clone());
                    }
                    self.mark_not_new();
                    return Ok(Some(value));
                }
                Step::Mismatch if *has_sent_value => return Err(ProposalError::UncertainMismatch),
                Step::Mismatch => return Err(ProposalError::Mismatch),
                Step::Preempted(higher) => {
                    self.0.round.fetch_max(higher.round, Ordering::Relaxed);
                    return Err(ProposalError::Contended);
                }
            }
        }
    }

    /// Sends one request to all members, and passes their replies to `proposer` until it can go on.
    async fn run_phase(
        &self,
        name: &str,
        proposer: &mut Proposer<Value>,
        request: Request<Value>,
    ) -> Result<Step<Value>, ProposalError> {
        let mut responses = self.broadcast(&MemberRequest::Paxos(name.to_owned(), request));
        let mut votes = 0;
        let mut far_ahead_promises = 0;
        while let Some(response) = responses.recv().await {
            // A member that abstains counts like one that is unreachable.
            let MemberResponse::Reply(reply) = response else { continue };
            // Ignore a promise made to a proposer whose clock is days ahead. If a majority made one, the local clock is
            // behind.
            if matches!(&reply, Reply::Promised(higher) if is_far_ahead(higher.round)) {
                far_ahead_promises += 1;
                if far_ahead_promises < self.quorum() {
                    continue;
                }
            }

            votes += 1;
            if let Some(step) = proposer.handle_reply(reply) {
                return Ok(step);
            }
        }
        Err(self.no_quorum(votes))
    }

    fn next_ballot(&self) -> Ballot {
        // Rounds follow the wall clock, so they keep increasing after all members have restarted.
        self.0.round.fetch_max(wall_micros(), Ordering::Relaxed);
        let round = self.0.round.fetch_add(1, Ordering::Relaxed) + 1;
        Ballot { round, by: self.0.process.load(Ordering::Relaxed) }
    }

    fn retries(&self) -> Retries {
        Retries { last_error: self.no_quorum(0), count: 0 }
    }

    fn no_quorum(&self, voting: usize) -> ProposalError {
        ProposalError::NoMajority { needed: self.quorum(), members: self.members(), voting }
    }

    /// Responds to a request from any member, including this one.
    fn handle(&self, request: MemberRequest) -> MemberResponse {
        // The lock is held throughout, so that a reset after a clock step cannot interleave.
        let mut acceptors = self.acceptors();
        if is_out_of_bounds(&request, &acceptors) {
            return MemberResponse::Abstain;
        }

        match request {
            MemberRequest::Greet => MemberResponse::Greeting(self.greeting(), wall_micros()),
            // Learning a chosen value is safe even without a vote.
            MemberRequest::Learn(name, ballot, value) => {
                acceptors.entry(name.clone()).or_default().learn(ballot, value.clone());
                self.publish_chosen(name, ballot, value);
                MemberResponse::Learned
            }
            // A member that has restarted has lost its promises and values, so it must not be part of a majority yet.
            MemberRequest::Names | MemberRequest::Paxos(..) if !self.votes() => MemberResponse::Abstain,
            MemberRequest::Names => MemberResponse::Names(acceptors.keys().cloned().collect()),
            // A read creates no register.
            MemberRequest::Paxos(name, Request::Read) if !acceptors.contains_key(&name) => {
                MemberResponse::Reply(Reply::Current(None))
            }
            MemberRequest::Paxos(name, request) => {
                let reply = acceptors.entry(name.clone()).or_default().handle(request.clone());
                if let (Request::Accept(ballot, value), Reply::Accepted) = (request, &reply) {
                    // The proposer may fail before it announces the value as chosen.
                    tokio::spawn(self.clone().complete_abandoned_write(name, ballot, value));
                }
                MemberResponse::Reply(reply)
            }
        }
    }

    /// Once a value exists a lease may depend on it, so this member is no longer new.
    fn mark_not_new(&self) {
        self.0.state.update_if(|state| {
            let is_new = *state == VotingState::New;
            if is_new {
                *state = VotingState::Waiting;
            }
            is_new
        });
    }

    /// Publishes a chosen value, unless a newer one is known.
    fn publish_chosen(&self, name: String, ballot: Ballot, value: Versioned<Value>) {
        self.mark_not_new();
        self.0.learned.update_if(|learned| {
            let is_newer = learned.get(&name).is_none_or(|(learned_ballot, _)| *learned_ballot < ballot);
            if is_newer {
                learned.insert(name, (ballot, value));
            }
            is_newer
        });
    }

    /// Runs forever. `lease_duration` is the longest lease duration.
    async fn maintain_vote(&self, lease_duration: Duration) {
        loop {
            self.start_voting(lease_duration).await;
            self.watch_clocks().await;
        }
    }

    /// Starts voting once no lease can depend on this member's lost state.
    async fn start_voting(&self, lease_duration: Duration) {
        let leases_expire_at = now() + lease_duration;
        let mut previous_founders = None;
        loop {
            let own = self.greeting();
            let others = self.greet_others(&own).await;
            let mut current_founders = founders(&own, &others, self.members());
            // Greetings arrive in any order, and the rounds are compared.
            if let Some(founders) = &mut current_founders {
                founders.sort_unstable();
            }

            // Require the same result twice, because a member may restart during one round.
            if let Some(founders) = &current_founders
                && current_founders == previous_founders
            {
                self.vote_as_founder(founders.clone(), &own, &others);
                return;
            }
            if now() >= leases_expire_at {
                self.vote_after_waiting(lease_duration);
                return;
            }

            previous_founders = current_founders;
            sleep(GREETING_INTERVAL).await;
        }
    }

    /// Starts voting in a new cluster. If another member is the preferred leader, it gets a head start.
    fn vote_as_founder(&self, founders: Vec<u64>, own: &Greeting, others: &[Greeting]) {
        tracing::info!(
            count = self.members(),
            event = "members_bootstrapped",
            "all election members are new; voting starts immediately"
        );
        // `leads` marks the preferred leader.
        if !own.leads && others.iter().any(|other| other.leads) {
            let _ = self.0.head_start_ends.set(now() + HEAD_START);
        }
        self.0.state.send(VotingState::Open(founders));
    }

    /// Starts voting after this member has abstained for `lease_duration`.
    fn vote_after_waiting(&self, lease_duration: Duration) {
        tracing::info!(
            seconds = lease_duration.as_secs(),
            event = "member_voting",
            "voting started; leases granted before this member started have expired"
        );
        let founders = Vec::new();
        self.0.state.send(VotingState::Open(founders));
    }

    /// The greetings of the other members that respond.
    async fn greet_others(&self, own: &Greeting) -> Vec<Greeting> {
        let mut responses = self.broadcast(&MemberRequest::Greet);
        let mut others = Vec::new();
        while let Some(response) = responses.recv().await {
            // A broadcast also reaches this member.
            if let MemberResponse::Greeting(greeting, _wall_micros) = response
                && greeting.process != own.process
            {
                others.push(greeting);
            }
        }
        others
    }

    /// Waits for the preferred leader's head start, which is known only once this member votes.
    async fn wait_for_head_start(&self) {
        let mut state = self.0.state.subscribe();
        let starts_voting = state.wait_for(|state| matches!(state, VotingState::Open(_)));
        let _ = timeout(HEAD_START, starts_voting).await;
        if let Some(end) = self.0.head_start_ends.get() {
            sleep_until(*end).await;
        }
    }

    /// Checks the clocks periodically. Returns after a reset.
    async fn watch_clocks(&self) {
        loop {
            sleep(CLOCK_CHECK_INTERVAL).await;
            let was_reset = self.reset_after_clock_step();
            if was_reset {
                return;
            }
            // The link logs any clock skew in the response.
            drop(self.broadcast(&MemberRequest::Greet));
        }
    }

    /// Resets the state as a restart would, if the clock stepped back so far that other members reject this one's
    /// ballots. Returns whether it did.
    fn reset_after_clock_step(&self) -> bool {
        let mut acceptors = self.acceptors();
        let has_stepped_back = is_far_ahead(self.0.round.load(Ordering::Relaxed))
            || acceptors.values().any(|acceptor| is_far_ahead(acceptor.promised.round));
        if !has_stepped_back {
            return false;
        }

        tracing::warn!(
            event = "clock_stepped_back",
            "the system clock stepped back by more than a day; resetting this member's election state"
        );
        // With a new ID the member is no founder, so it waits for a lease duration.
        self.0.process.store(rand::random(), Ordering::Relaxed);
        self.0.state.send(VotingState::Waiting);
        acceptors.clear();
        self.0.round.store(0, Ordering::Relaxed);

        // Values chosen from now on have lower ballots, and must still replace the learned ones.
        self.0.learned.update(|learned| {
            for (ballot, _) in learned.values_mut() {
                *ballot = Ballot::default();
            }
        });
        true
    }
}

/// Whether a round is more than [`MAX_CLOCK_LEAD_MICROS`] ahead of the local clock. Rounds are Unix microseconds.
fn is_far_ahead(round: u64) -> bool {
    round > wall_micros() + MAX_CLOCK_LEAD_MICROS
}

// The member's role as proposer: reads and writes through a quorum, with retries.
//
// Each Lease is one *register*. An *attempt* runs one operation on it with one ballot, and is *preempted* if an
// acceptor has promised a higher one. A value is *chosen* once a majority has accepted it.

/// A random delay between attempts separates duelling proposers.
const RETRY_JITTER_MILLIS: std::ops::Range<u64> = 5..40;

/// Why a read or write failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ProposalError {
    /// The version did not match.
    #[error("the value was modified concurrently")]
    Mismatch,
    /// The version did not match in a retry. The value of an earlier attempt may have been chosen, or may yet be.
    #[error("the value was modified concurrently, perhaps after this write")]
    UncertainMismatch,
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

/// The failed attempts at one operation.
struct Retries {
    /// What the operation reports if it times out.
    last_error: ProposalError,
    count: u32,
}

impl Retries {
    /// Records a failed attempt, and sleeps until the next one.
    async fn back_off(&mut self, error: ProposalError) {
        let doublings = self.count.min(MAX_BACKOFF_DOUBLINGS);
        let millis = rand::random_range(RETRY_JITTER_MILLIS) << doublings;
        self.count += 1;
        self.last_error = error;
        sleep(Duration::from_millis(millis)).await;
    }
}

// The member's roles as Paxos acceptor and learner: it responds to the requests of proposers.
//
// Each Lease is one *register*. A value is *chosen* once a majority has accepted it, and the proposer then tells all
// members, which *learn* it.

// These limits bound the memory that other members can make this one use.
const MAX_REGISTERS: usize = 1000;

/// Whether a request has a ballot from the far future, or would create a register that no election needs.
fn is_out_of_bounds(request: &MemberRequest, acceptors: &BTreeMap<String, Acceptor<Value>>) -> bool {
    let (name, ballot) = match request {
        MemberRequest::Greet | MemberRequest::Names => return false,
        MemberRequest::Paxos(name, Request::Read) => (name, None),
        MemberRequest::Paxos(name, Request::Prepare(ballot) | Request::Accept(ballot, _))
        | MemberRequest::Learn(name, ballot, _) => (name, Some(ballot)),
    };
    if ballot.is_some_and(|ballot| is_far_ahead(ballot.round)) {
        return true;
    }
    let is_new = !acceptors.contains_key(name);
    is_new && (acceptors.len() >= MAX_REGISTERS || name.len() > MAX_NAME_BYTES)
}

// When the member starts to vote: after its start, and again after the system clock has stepped back.
//
// A starting member exchanges *greetings* with the others. If all are new, they are the cluster's *founders* and vote
// at once. Otherwise it waits one lease duration. [`crate::ownership::paxos::voting`] explains why.
// A member that votes is in the state [`VotingState::Open`].

/// How often a starting member checks whether all members are new.
const GREETING_INTERVAL: Duration = Duration::from_millis(50);

#[cfg(test)]
mod tests;
