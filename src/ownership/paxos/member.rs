//! The local member of the election: connects its [`Replica`], [`Proposal`]s, [`Startup`] and [`Survey`] to the clocks
//! and to the other members.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use serde_json::Value;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::connection::wall_micros;
use super::link::Link;
use super::secret::MemberTls;
use super::server;
use vipcast_base::time::Instant;
use vipcast_ownership_core::paxos::message::{MemberRequest, MemberResponse};
use vipcast_ownership_core::paxos::proposal::{
    Action, HostInputs, Proposal, ProposalError, ProposalResult, Retries, quorum,
};
use vipcast_ownership_core::paxos::replica::{Effect, Replica, Write};
use vipcast_ownership_core::paxos::startup::{Startup, Verdict};
use vipcast_ownership_core::paxos::survey::{Round, Survey};
use vipcast_ownership_core::paxos::voting::Greeting;
use vipcast_ownership_core::paxos::{Ballot, Operation, Versioned};
use vipcast_protocols::dns::Directory;
use vipcast_runtime::clock::{now, sleep_until};
use vipcast_runtime::publish;
use vipcast_settings::{MemberConfig, MembersConfig};

/// The minimum length of the shared secret, which is the length of the key derived from it.
const MIN_KEY_BYTES: usize = 32;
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
pub(crate) type Learned = BTreeMap<String, (Ballot, Versioned<Value>)>;

/// A handle on the local member.
#[derive(Clone)]
pub struct Member(Arc<Inner>);

/// The state that all handles on the member share.
struct Inner {
    /// The clients for the other members.
    links: Vec<Arc<Link>>,
    replica: Mutex<Replica<Value>>,
    /// Whether the replica votes.
    votes: publish::Sender<bool>,
    /// The values that are known to be chosen. Watches on the lease store follow them.
    learned: publish::Sender<Learned>,
    /// What this member has found out about the others before its first quorum.
    survey: publish::Sender<Survey>,
    /// This member creates no register before this time, which lets the preferred leader win.
    head_start_ends: OnceLock<Instant>,
}

impl std::fmt::Debug for Member {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Member").field("process", &self.greeting().process).finish_non_exhaustive()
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
        let replica = Replica::new(links.len() + 1, rand::random(), config.leads, is_clean);
        let member = Self(Arc::new(Inner {
            links,
            replica: Mutex::new(replica),
            votes: publish::Sender::new(false),
            learned: publish::Sender::default(),
            survey: publish::Sender::default(),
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
            tokio::join!(serve, self.maintain_vote(lease_duration), self.run_survey());
        };
        // Connections read the directory when they need it, so a lookup needs no reaction.
        let resolve_hosts = directory.follow(hosts, || {});
        tokio::join!(resolve_hosts, participate);
    }

    /// How many members there are.
    pub(crate) fn members(&self) -> usize {
        self.0.links.len() + 1
    }

    /// Probes the other members and returns those that fail, with the error.
    pub async fn probe_members(&self) -> Vec<(MemberConfig, io::Error)> {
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
    pub fn votes(&self) -> bool {
        *self.0.votes.get()
    }

    /// Describes each member to which the last request failed.
    pub fn link_errors(&self) -> Vec<String> {
        self.0.links.iter().filter_map(|link| Some(format!("{}: {}", link.member.id, link.last_error()?))).collect()
    }

    /// Describes the missing quorum, if too few members are reachable.
    pub fn quorum_error(&self) -> Option<String> {
        let link_errors = self.link_errors();
        let members = self.members();
        let needed = quorum(members);
        if members - link_errors.len() >= needed {
            return None;
        }
        Some(format!("no quorum: {needed} of {members} election members must be reachable; {}", link_errors.join("; ")))
    }

    /// The chosen values that this member has learned. They may lag.
    pub(crate) fn learned(&self) -> publish::Receiver<Learned> {
        self.0.learned.subscribe()
    }

    /// What this member has found out about the others before its first quorum.
    pub fn survey(&self) -> publish::Receiver<Survey> {
        self.0.survey.subscribe()
    }

    /// Runs `step` under the lock, so that what it publishes cannot interleave with a reset after a clock step.
    fn with_replica<T>(&self, step: impl FnOnce(&mut Replica<Value>) -> T) -> T {
        let mut replica = self.0.replica.lock().unwrap_or_else(PoisonError::into_inner);
        let result = step(&mut replica);
        self.0.votes.set(replica.votes());
        result
    }

    fn greeting(&self) -> Greeting {
        self.with_replica(|replica| replica.greeting().clone())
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

    /// Lists the register names from a quorum within `time_limit`.
    ///
    /// # Errors
    /// If there is no quorum.
    pub(crate) async fn names(&self, time_limit: Duration) -> Result<BTreeSet<String>, ProposalError> {
        let mut retries = Retries::new(self.members());
        let attempts = async {
            loop {
                match self.try_list_names().await {
                    Ok(names) => return names,
                    Err(error) => pause_until(retries.back_off(host_inputs(), error)).await,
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
            if votes >= quorum(self.members()) {
                return Ok(names);
            }
        }
        Err(ProposalError::no_majority(self.members(), votes))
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
    ) -> ProposalResult<Value> {
        // The member that creates a Lease is its first leader, so the preferred one goes first.
        if let Operation::Replace(None, _) = &operation {
            self.wait_for_head_start().await;
        }

        let (proposal, action) = Proposal::new(now(), self.members(), name.to_owned(), operation, time_limit);
        self.run_proposal(proposal, action).await
    }

    async fn complete_abandoned_write(self, accepted: Write<Value>) {
        let (proposal, action) = Proposal::completion(now(), self.members(), accepted);
        // If this fails, the next read completes the write.
        let _ = self.run_proposal(proposal, action).await;
    }

    /// Executes the actions of a proposal, starting with `action`, until it finishes or its deadline passes.
    async fn run_proposal(&self, mut proposal: Proposal<Value>, mut action: Action<Value>) -> ProposalResult<Value> {
        let time_limit = proposal.deadline().saturating_since(now());
        let actions = async {
            loop {
                action = match action {
                    Action::Broadcast(request) => self.run_phase(&mut proposal, &request).await,
                    Action::AttemptAt(start) => {
                        pause_until(start).await;
                        self.with_replica(|replica| proposal.start_attempt(replica, host_inputs()))
                    }
                    Action::Finish { announcements, result } => {
                        for announcement in &announcements {
                            drop(self.broadcast(announcement));
                        }
                        return result;
                    }
                    Action::Expire => std::future::pending().await,
                };
            }
        };
        let result = timeout(time_limit, actions).await;
        result.unwrap_or_else(|_| Err(proposal.timeout_error()))
    }

    /// Sends one request to all members, and passes their responses to `proposal` until it can go on.
    async fn run_phase(&self, proposal: &mut Proposal<Value>, request: &MemberRequest) -> Action<Value> {
        let mut responses = self.broadcast(request);
        while let Some(response) = responses.recv().await {
            let action = self.with_replica(|replica| proposal.handle_response(replica, host_inputs(), response));
            if let Some(action) = action {
                return action;
            }
        }
        self.with_replica(|replica| proposal.handle_end_of_responses(replica, host_inputs()))
    }

    /// Responds to a request from any member, including this one.
    fn handle(&self, request: MemberRequest) -> MemberResponse {
        self.with_replica(|replica| {
            let (response, effect) = replica.handle(wall_micros(), request);
            match effect {
                Some(Effect::Publish(chosen)) => self.publish_chosen(chosen),
                Some(Effect::Complete(accepted)) => drop(tokio::spawn(self.clone().complete_abandoned_write(accepted))),
                None => {}
            }
            response
        })
    }

    fn publish_chosen(&self, Write { name, ballot, value }: Write<Value>) {
        self.0.learned.update_if(|learned| {
            learned.insert(name, (ballot, value));
            true
        });
        self.0.survey.update(Survey::record_quorum);
    }

    /// Greets the other members in rounds, until the first quorum.
    async fn run_survey(&self) {
        loop {
            let started_at = now();
            let own = self.greeting();
            let greetings = self.0.links.iter().map(|link| async { (link.member.to_string(), link.greet().await) });
            let round = Round { started_at, own, outcomes: join_all(greetings).await };
            self.0.survey.update(|survey| survey.record_round(now(), round));

            let Some(next_round) = self.0.survey.get().next_round(now(), rand::random()) else { return };
            pause_until(next_round).await;
        }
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
        let mut startup = Startup::new(now(), self.members(), lease_duration);
        loop {
            let own = self.greeting();
            let greetings = self.greet_all().await;
            match startup.evaluate(now(), &own, &greetings) {
                Verdict::Found(founders) => return self.vote_as_founder(founders, &own, &greetings),
                Verdict::Join => return self.vote_after_waiting(lease_duration),
                Verdict::GreetAt(next_round) => pause_until(next_round).await,
            }
        }
    }

    /// Starts voting in a new cluster. If another member is the preferred leader, it gets a head start.
    fn vote_as_founder(&self, founders: Vec<u64>, own: &Greeting, greetings: &[Greeting]) {
        tracing::info!(
            count = self.members(),
            event = "members_bootstrapped",
            "all election members are new; voting starts immediately"
        );
        // `leads` marks the preferred leader.
        if !own.leads && greetings.iter().any(|other| other.leads) {
            let _ = self.0.head_start_ends.set(now() + HEAD_START);
        }
        self.with_replica(|replica| replica.start_voting(founders));
    }

    /// Starts voting after this member has abstained for `lease_duration`.
    fn vote_after_waiting(&self, lease_duration: Duration) {
        tracing::info!(
            seconds = lease_duration.as_secs(),
            event = "member_voting",
            "voting started; leases granted before this member started have expired"
        );
        let founders = Vec::new();
        self.with_replica(|replica| replica.start_voting(founders));
    }

    /// The greetings of the members that respond, including this one.
    async fn greet_all(&self) -> Vec<Greeting> {
        let mut responses = self.broadcast(&MemberRequest::Greet);
        let mut greetings = Vec::new();
        while let Some(response) = responses.recv().await {
            if let MemberResponse::Greeting(greeting, _wall_micros) = response {
                greetings.push(greeting);
            }
        }
        greetings
    }

    /// Waits for the preferred leader's head start, which is known only once this member votes.
    async fn wait_for_head_start(&self) {
        let mut votes = self.0.votes.subscribe();
        let starts_voting = votes.wait_for(|votes| *votes);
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

    /// Returns whether the replica was reset, because the clock has stepped back.
    fn reset_after_clock_step(&self) -> bool {
        self.with_replica(|replica| {
            let was_reset = replica.reset_after_clock_step(wall_micros(), rand::random());
            if !was_reset {
                return false;
            }

            tracing::warn!(
                event = "clock_stepped_back",
                "the system clock stepped back by more than a day; resetting this member's election state"
            );
            // Values chosen from now on have lower ballots, and must not look older than the learned ones.
            self.0.learned.update(|learned| {
                for (ballot, _) in learned.values_mut() {
                    *ballot = Ballot::default();
                }
            });
            true
        })
    }
}

fn host_inputs() -> HostInputs {
    HostInputs { now: now(), wall_micros: wall_micros(), random: rand::random() }
}

/// Unlike [`sleep_until`], this opens no file descriptor, which every accepted write would need.
async fn pause_until(end: Instant) {
    let remaining = end.saturating_since(now());
    // Even an empty sleep lasts until the runtime's next tick.
    if !remaining.is_zero() {
        sleep(remaining).await;
    }
}

#[cfg(test)]
mod tests;
