//! One read or write through a quorum, with its retries. Pure: the caller sends the requests and enforces the deadline.
//!
//! An *attempt* runs the operation with one ballot, and is *preempted* if an acceptor has promised a higher one.

use std::ops::Range;
use std::time::Duration;

use super::message::{MemberRequest, MemberResponse};
use super::replica::{Replica, Write, is_far_ahead};
use super::{Ballot, Operation, Proposer, Reply, Request, Step, Versioned};
use vipcast_base::time::Instant;

/// A random delay between attempts separates duelling proposers.
const RETRY_JITTER_MILLIS: Range<u64> = 5..40;
/// The delay grows, because a stopped member refuses connections immediately, and because proposers keep preempting
/// each other while it is shorter than an attempt.
const MAX_BACKOFF_DOUBLINGS: u32 = 3;
/// An accepted value is announced as chosen within this time, unless its proposer has failed or is slow.
const LEARN_TIMEOUT: Duration = Duration::from_millis(200);
/// How long a member tries to complete another proposer's write.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a read or write failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposalError {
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

impl ProposalError {
    pub const fn no_majority(members: usize, voting: usize) -> Self {
        Self::NoMajority { needed: quorum(members), members, voting }
    }
}

/// How many members make a majority.
pub const fn quorum(members: usize) -> usize {
    members / 2 + 1
}

/// The version for a write that replaces `expected`. Versions follow the wall clock, so none is reused after all
/// members have restarted. They still rise if the clock is behind the previous version.
pub fn next_version(expected: Option<u64>, wall_micros: u64) -> u64 {
    expected.map_or(wall_micros, |previous| wall_micros.max(previous.saturating_add(1)))
}

/// The value of the register after an operation.
pub type ProposalResult<V> = Result<Option<Versioned<V>>, ProposalError>;

/// What each step reads from the host.
#[derive(Clone, Copy)]
pub struct HostInputs {
    pub now: Instant,
    pub wall_micros: u64,
    /// A new random number.
    pub random: u64,
}

/// What the caller does next.
#[derive(Debug, PartialEq, Eq)]
pub enum Action<V> {
    /// Send this to all members. Pass their responses to [`Proposal::handle_response`] until it returns an action, and
    /// call [`Proposal::handle_end_of_responses`] if none does.
    Broadcast(MemberRequest<V>),
    /// Call [`Proposal::start_attempt`] at this time.
    AttemptAt(Instant),
    /// Send the announcements to all members. One that misses a chosen value learns the next.
    Finish { announcements: Vec<MemberRequest<V>>, result: ProposalResult<V> },
    /// The deadline has passed. A process that was frozen may hold promises that restarted acceptors have forgotten, so
    /// it sends nothing more.
    Expire,
}

/// An operation on one register.
#[derive(Clone)]
pub struct Proposal<V> {
    name: String,
    operation: Operation<V>,
    /// The write of another proposer that this one completes.
    abandoned: Option<Write<V>>,
    pub deadline: Instant,
    /// Whether any attempt has reached phase 2.
    has_sent_value: bool,
    retries: Retries,
    attempt: Option<Attempt<V>>,
}

/// The attempt in progress, and the responses to its last request.
#[derive(Clone)]
struct Attempt<V> {
    ballot: Ballot,
    proposer: Proposer<V>,
    /// Whether the request is that of phase 2.
    is_write: bool,
    votes: usize,
    far_ahead_promises: usize,
}

impl<V: Clone + PartialEq> Proposal<V> {
    /// Returns the proposal and its first action.
    pub fn new(
        now: Instant,
        members: usize,
        name: String,
        operation: Operation<V>,
        time_limit: Duration,
    ) -> (Self, Action<V>) {
        let proposal = Self {
            name,
            operation,
            abandoned: None,
            deadline: now + time_limit,
            has_sent_value: false,
            retries: Retries::new(members),
            attempt: None,
        };
        (proposal, Action::AttemptAt(now))
    }

    /// Completes a write that this member has accepted, if its proposer has failed. Followers time the lease from when
    /// they learn of a renewal, so discovering it only at takeover would double the outage.
    pub fn completion(now: Instant, members: usize, accepted: Write<V>) -> (Self, Action<V>) {
        // A read completes a write that only a minority has accepted.
        let (read, _) = Self::new(now, members, accepted.name.clone(), Operation::Read, COMPLETION_TIMEOUT);
        (Self { abandoned: Some(accepted), ..read }, Action::AttemptAt(now + LEARN_TIMEOUT))
    }

    /// When the caller gives up with [`Self::timeout_error`].
    pub const fn deadline(&self) -> Instant {
        self.deadline
    }

    pub fn timeout_error(&self) -> ProposalError {
        self.retries.last_error.clone()
    }

    pub fn start_attempt(&mut self, replica: &mut Replica<V>, host: HostInputs) -> Action<V> {
        // Completing a write is a write too, which starts another completion on every member. Only the one for the
        // latest ballot goes on, or on slow members they would multiply and preempt every renewal.
        if let Some(abandoned) = &self.abandoned
            && !replica.is_unfinished(&abandoned.name, abandoned.ballot)
        {
            return Action::Finish { announcements: Vec::new(), result: Ok(None) };
        }

        let ballot = replica.next_ballot(host.wall_micros);
        let (proposer, request) = Proposer::new(replica.members(), ballot, self.operation.clone());
        self.send(host.now, ballot, proposer, request)
    }

    fn send(&mut self, now: Instant, ballot: Ballot, proposer: Proposer<V>, request: Request<V>) -> Action<V> {
        if now >= self.deadline {
            return Action::Expire;
        }
        let is_write = matches!(request, Request::Accept(..));
        if is_write {
            self.has_sent_value = true;
        }
        self.attempt = Some(Attempt { ballot, proposer, is_write, votes: 0, far_ahead_promises: 0 });
        Action::Broadcast(MemberRequest::Paxos(self.name.clone(), request))
    }

    /// Handles one response to the last broadcast. Returns `None` until enough have arrived.
    pub fn handle_response(
        &mut self,
        replica: &mut Replica<V>,
        host: HostInputs,
        response: MemberResponse<V>,
    ) -> Option<Action<V>> {
        // A member that abstains counts like one that is unreachable.
        let MemberResponse::Reply(reply) = response else { return None };
        let step = self.attempt.as_mut()?.handle_reply(replica.members(), host.wall_micros, reply)?;
        let attempt = self.attempt.take()?;

        Some(match step {
            Step::Send(request) => self.send(host.now, attempt.ballot, attempt.proposer, request),
            Step::Done(None) => Action::Finish { announcements: Vec::new(), result: Ok(None) },
            Step::Done(Some(value)) => {
                replica.mark_not_new();
                Action::Finish { announcements: self.announcements(&attempt, &value), result: Ok(Some(value)) }
            }
            Step::Mismatch => {
                let error =
                    if self.has_sent_value { ProposalError::UncertainMismatch } else { ProposalError::Mismatch };
                Action::Finish { announcements: Vec::new(), result: Err(error) }
            }
            Step::Preempted(higher) => {
                replica.record_preemption(higher);
                self.retry(host, ProposalError::Contended)
            }
        })
    }

    /// Ends an attempt after every member has responded or failed.
    pub fn handle_end_of_responses(&mut self, replica: &Replica<V>, host: HostInputs) -> Action<V> {
        let votes = self.attempt.take().map_or(0, |attempt| attempt.votes);
        self.retry(host, ProposalError::no_majority(replica.members(), votes))
    }

    fn retry(&mut self, host: HostInputs, error: ProposalError) -> Action<V> {
        if self.abandoned.is_some() {
            return Action::AttemptAt(host.now + LEARN_TIMEOUT);
        }
        Action::AttemptAt(self.retries.back_off(host, error))
    }

    /// What the members have to learn after `attempt` has found that `chosen` is.
    fn announcements(&self, attempt: &Attempt<V>, chosen: &Versioned<V>) -> Vec<MemberRequest<V>> {
        let mut announcements = Vec::new();
        if attempt.is_write {
            announcements.push(MemberRequest::Learn(self.name.clone(), attempt.ballot, chosen.clone()));
        }
        // If a majority had accepted the abandoned value already, the read has written nothing.
        if let Some(abandoned) = &self.abandoned
            && abandoned.value == *chosen
        {
            announcements.push(MemberRequest::Learn(self.name.clone(), abandoned.ballot, chosen.clone()));
        }
        announcements
    }
}

impl<V: Clone + PartialEq> Attempt<V> {
    fn handle_reply(&mut self, members: usize, wall_micros: u64, reply: Reply<V>) -> Option<Step<V>> {
        // Ignore a promise made to a proposer whose clock is days ahead. If a majority made one, the local clock is
        // behind.
        if matches!(&reply, Reply::Promised(higher) if is_far_ahead(higher.round, wall_micros)) {
            self.far_ahead_promises += 1;
            if self.far_ahead_promises < quorum(members) {
                return None;
            }
        }
        self.votes += 1;
        self.proposer.handle_reply(reply)
    }
}

/// The failed attempts at one operation.
#[derive(Clone)]
pub struct Retries {
    /// What the operation reports if it times out.
    pub last_error: ProposalError,
    count: u32,
}

impl Retries {
    pub const fn new(members: usize) -> Self {
        Self { last_error: ProposalError::no_majority(members, 0), count: 0 }
    }

    /// Records a failed attempt, and returns when to start the next one.
    pub fn back_off(&mut self, host: HostInputs, error: ProposalError) -> Instant {
        let Range { start, end } = RETRY_JITTER_MILLIS;
        let millis = start + host.random % (end - start);
        let doublings = self.count.min(MAX_BACKOFF_DOUBLINGS);
        self.count += 1;
        self.last_error = error;
        host.now + Duration::from_millis(millis << doublings)
    }
}

#[cfg(test)]
mod tests;
