//! When the member starts to vote: after its start, and again after the system clock has stepped back.
//!
//! A starting member exchanges *greetings* with the others. If all are new, they are the cluster's *founders* and vote
//! at once. Otherwise it waits one lease duration. [`crate::ownership::paxos::voting`] explains why.
//! A member that votes is in the state [`VotingState::Open`].

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::{Member, is_far_ahead};
use crate::base::clock::{now, sleep_until};
use crate::ownership::paxos::Ballot;
use crate::ownership::paxos::message::{MemberRequest, MemberResponse};
use crate::ownership::paxos::voting::{Greeting, VotingState, founders};

/// How often a starting member checks whether all members are new.
const GREETING_INTERVAL: Duration = Duration::from_millis(50);
/// The preferred initial leader's lead over the other members.
const HEAD_START: Duration = Duration::from_millis(500);
/// How often clocks are compared.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(30);

impl Member {
    /// Runs forever. `lease_duration` is the longest lease duration.
    pub(super) async fn maintain_vote(&self, lease_duration: Duration) {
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
    pub(super) async fn wait_for_head_start(&self) {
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
    pub(super) fn reset_after_clock_step(&self) -> bool {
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
