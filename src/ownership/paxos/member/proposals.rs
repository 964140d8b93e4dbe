//! The member's role as proposer: reads and writes through a quorum, with retries.
//!
//! Each Lease is one *register*. An *attempt* runs one operation on it with one ballot, and is *preempted* if an
//! acceptor has promised a higher one. A value is *chosen* once a majority has accepted it.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::{Member, is_far_ahead};
use crate::base::clock::now;
use crate::base::time::Instant;
use crate::ownership::paxos::message::{MemberRequest, MemberResponse, wall_micros};
use crate::ownership::paxos::{Acceptor, Ballot, Operation, Proposer, Reply, Request, Step, Versioned};

/// A random delay between attempts separates duelling proposers.
const RETRY_JITTER_MILLIS: std::ops::Range<u64> = 5..40;
/// The delay grows, because a stopped member refuses connections immediately, and because proposers keep preempting
/// each other while it is shorter than an attempt.
const MAX_BACKOFF_DOUBLINGS: u32 = 3;
/// An accepted value is announced as chosen within this time, unless its proposer has failed or is slow.
const LEARN_TIMEOUT: Duration = Duration::from_millis(200);
/// How long a member tries to complete another proposer's write.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a read or write failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ProposalError {
    /// The version did not match.
    #[error("the value was modified concurrently")]
    Mismatch,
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

impl Member {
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
    /// On a version mismatch, contention or a missing quorum. Without a quorum the write may still have been applied.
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
        let attempts = async {
            loop {
                match self.attempt(name, &operation, deadline).await {
                    Err(error @ (ProposalError::Contended | ProposalError::NoMajority { .. })) => {
                        retries.back_off(error).await
                    }
                    result @ (Ok(_) | Err(ProposalError::Mismatch)) => return result,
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
    pub(super) async fn complete_abandoned_write(self, name: String, ballot: Ballot, value: Versioned<Value>) {
        let deadline = now() + COMPLETION_TIMEOUT;
        let attempts = async {
            loop {
                sleep(LEARN_TIMEOUT).await;
                if !self.is_unfinished(&name, ballot) {
                    return None;
                }
                // A read completes a write that only a minority has accepted.
                if let Ok(chosen_value) = self.attempt(&name, &Operation::Read, deadline).await {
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

    /// Runs an operation with one ballot.
    async fn attempt(
        &self,
        name: &str,
        operation: &Operation<Value>,
        deadline: Instant,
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
}
